"""Dead letters over HTTP, on pages and by command line: grouped, replayed, replayed with changes."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.lifecycle.status import TaskPage, TaskQuery
from accord.core.model.result import ErrorClass, ExceptionInfo, StepResult, Verdict
from accord.core.model.user import Role
from accord.gateway.api import dead_letters
from tests.support.builders import make_failure, make_result
from tests.support.site import Site

DEAD_LETTERS_URL = "/api/v1/dead-letters"
PROGRAM = {"language": "python", "source": "import sys"}


def submit_and_fail(site: Site, code: int = 75, **document: Any) -> dict[str, Any]:
    """Submit a task whose program fails until its one retry is used up."""
    defaults: dict[str, Any] = {**PROGRAM, "retry": {"exit:75": {"attempts": 1, "delay": 0}}}
    task = site.submit(**defaults | document)
    return run_until_failed(site, task["id"], code)


def run_until_failed(site: Site, id_: str, code: int = 75) -> dict[str, Any]:
    """Fail both runs of the pending task, and return the task."""
    raised = ExceptionInfo(type="ValueError", message=f"no {id_}", classes=("ValueError",))
    step = StepResult(exit_code=code, exception=raised)
    for _ in range(2):
        job = site.executor.take()
        site.executor.finish(job, make_result(verdict=Verdict.RUNTIME_ERROR, execute=step))
    task: dict[str, Any] = site.get(f"/api/v1/tasks/{id_}").json or {}
    assert task["status"] == "run_failed"
    return task


def test_tasks_out_of_attempts_are_grouped_and_replayed(site: Site) -> None:
    first, second = submit_and_fail(site), submit_and_fail(site)
    (group,) = (site.get(DEAD_LETTERS_URL).json or {})["items"]
    assert (group["error_class"], group["error_code"]) == ("runtime_error", "exception")
    assert (group["count"], group["latest"]["id"]) == (2, second["id"])
    assert "ValueError: no " in group["failure_message"]
    listed = (site.get(f"/api/v1/tasks?dead_letter_group={group['name']}").json or {})["items"]
    assert [item["id"] for item in listed] == [second["id"], first["id"]]
    assert "exit:75: 1 more" in site.get(f"/tasks/{first['id']}").text
    page = site.get("/dead-letters").text
    assert "ValueError" in page
    assert f"/dead-letters/{group['name']}/replay" in page

    replay = site.post(f"{DEAD_LETTERS_URL}/{group['name']}/replay").json or {}
    assert (len(replay["tasks"]), replay["remaining"]) == (2, 0)
    assert (site.get(DEAD_LETTERS_URL).json or {})["items"] == []
    old = site.get(first["links"]["self"]).json or {}
    assert (old["status"], old["replayed_by"]) == ("run_failed", replay["tasks"][0])
    assert site.post(f"{DEAD_LETTERS_URL}/{group['name']}/replay").status_code == 404


def test_paged_replay_skips_tasks_created_by_an_earlier_page(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dead_letters, "MAX_TASKS_PER_REPLAY", 1)
    first, second = submit_and_fail(site), submit_and_fail(site)
    (group,) = (site.get(DEAD_LETTERS_URL).json or {})["items"]
    url = f"{DEAD_LETTERS_URL}/{group['name']}/replay"
    replay = site.post(url).json or {}
    assert replay["remaining"] == 1
    again = run_until_failed(site, replay["tasks"][0])
    assert again["retry_of"] == first["id"]
    assert (site.get(DEAD_LETTERS_URL).json or {})["items"][0]["count"] == 2
    replay = site.post(f"{url}?until={replay['until']}").json or {}
    assert replay["remaining"] == 0
    retried = site.get(f"/api/v1/tasks/{replay['tasks'][0]}").json or {}
    assert retried["retry_of"] == second["id"]


def test_a_replay_may_have_changes(site: Site) -> None:
    submit_and_fail(site, execute={"env": {"A": "1"}})
    (group,) = (site.get(DEAD_LETTERS_URL).json or {})["items"]
    edit = {"limits": {"memory": 1 << 30}, "env": {"B": "2"}, "source": "print(1)", "priority": 3}
    replay = site.post(f"{DEAD_LETTERS_URL}/{group['name']}/replay", json=edit).json or {}
    retried = site.get(f"/api/v1/tasks/{replay['tasks'][0]}").json or {}
    execute = retried["spec"]["execute"]
    assert execute["limits"]["memory"] == 1 << 30
    assert execute["limits"]["wall"] == 60
    assert execute["env"] == {"A": "1", "B": "2"}
    assert retried["spec"]["source"]["files"]["main.py"]["size"] == 8
    assert retried["priority"] == 3


def test_a_group_is_replayed_from_its_page_with_more_memory(site: Site) -> None:
    task = submit_and_fail(site)
    (group,) = (site.get(DEAD_LETTERS_URL).json or {})["items"]
    url = f"/dead-letters/{group['name']}/replay"
    assert site.post(url, data={"memory": "much", "wall": ""}).status_code == 422
    page = site.post(url, data={"memory": "1024MB", "wall": ""}).text
    old = site.get(task["links"]["self"]).json or {}
    assert f'href="/tasks/{old["replayed_by"]}"' in page
    retried = site.get(f"/api/v1/tasks/{old['replayed_by']}").json or {}
    assert retried["spec"]["execute"]["limits"]["memory"] == 1 << 30


def test_a_single_task_is_replayed_with_changes_too(site: Site) -> None:
    task = submit_and_fail(site)
    url = f"{task['links']['self']}/retry"
    refused = site.post(url, json={"limits": {"memory": 1 << 50}})
    assert (refused.status_code, (refused.json or {})["field"]) == (422, "limits.memory")
    retried = site.post(url, json={"args": ["x"], "retry": {"exit:75": 20}}).json or {}
    assert retried["spec"]["execute"]["args"] == ["x"]
    assert retried["retry_of"] == task["id"]
    assert retried["spec"]["redundancy"]["max_total_replicas"] > 20


def test_failed_task_is_a_dead_letter_but_a_plain_runtime_error_is_not(
    site: Site,
) -> None:
    site.submit(**PROGRAM, retry={"internal_fail": 0})
    site.executor.finish(site.executor.take(), make_failure())
    site.submit()
    step = StepResult(exit_code=1)
    ended = make_result(verdict=Verdict.RUNTIME_ERROR, execute=step)
    site.executor.finish(site.executor.take(), ended)
    (group,) = (site.get(DEAD_LETTERS_URL).json or {})["items"]
    assert (group["error_class"], group["count"]) == ("internal_fail", 1)


def test_users_see_only_their_own_dead_letters(auth_site: Site) -> None:
    site = auth_site
    alice, bob = (site.token(name, Role.SUBMITTER) for name in ("alice", "bob"))
    task = site.submit(alice, **PROGRAM, retry={"internal_fail": 0})
    site.executor.finish(site.executor.take(), make_failure())
    (group,) = (site.get(DEAD_LETTERS_URL, token=alice).json or {})["items"]
    assert group["latest"]["id"] == task["id"]
    assert (site.get(DEAD_LETTERS_URL, token=bob).json or {})["items"] == []
    url = f"{DEAD_LETTERS_URL}/{group['name']}/replay"
    assert site.post(url, token=bob).status_code == 404
    assert site.post(url, token=site.token("alice", Role.READER)).status_code == 403


def test_invalid_check_is_fixed_in_a_replay(site: Site) -> None:
    checks = [{"type": "regex", "pattern": "("}, {"type": "size", "max": 9}]
    submitted = site.submit(**PROGRAM, check=checks, expected="1")
    site.executor.finish(site.executor.take(), make_failure(ErrorClass.BAD_INPUT))
    url = f"{submitted['links']['self']}/retry"

    def spec(**edit: Any) -> dict[str, Any]:
        task: dict[str, Any] = (site.post(url, json=edit).json or {})["spec"]
        return task

    assert site.post(url, json={"check": {"type": "regex"}}).status_code == 422
    fixed = spec(check={"type": "regex", "pattern": "."})
    assert [check["type"] for check in fixed["check"]] == ["regex"]
    assert fixed["expected"] == submitted["spec"]["expected"]
    assert spec(check=[])["check"] == []
    other = spec(expected={"type": "tokens", "text": "2"})
    assert (other["expected"]["type"], other["check"]) == ("tokens", submitted["spec"]["check"])


def test_a_task_is_changed_on_its_page_and_run_again(site: Site) -> None:
    task = site.submit(language="python", source="import sys\n", stdin="1\n", args=["a", "b"])
    site.executor.finish(site.executor.take(), make_result())
    url = f"/tasks/{task['id']}/retry"
    assert url in site.get(f"/tasks/{task['id']}").text

    page = site.get(url).text
    assert "import sys" in page
    assert 'placeholder="512" value=""' in page

    same = {"source": "import sys\r\n", "stdin": "1\r\n", "args": "a\r\nb", "memory": "512"}
    wrong = site.post(url, data=same | {"source": "print(1)", "memory": "much"})
    assert wrong.status_code == 422
    assert "print(1)" in wrong.text  # what was written is kept

    responses = [
        site.post(url, data=same | {"wall": ""}),
        site.post(url, data=same | {"source": "print(1)\r\n", "args": "", "memory": "1024"}),
    ]
    assert [response.status_code for response in responses] == [303, 303]

    unchanged, changed = [
        site.get(f"/api/v1{response.headers['Location']}").json or {} for response in responses
    ]
    assert unchanged["spec"] == task["spec"]
    assert unchanged["retry_of"] == changed["retry_of"] == task["id"]
    assert site.get(f"{changed['links']['files']}/source/main.py").data == b"print(1)\n"
    assert changed["spec"]["execute"]["args"] == []
    assert changed["spec"]["execute"]["limits"]["memory"] == 1 << 30
    assert site.get(f"{changed['links']['files']}/stdin").data == b"1\n"


def test_expected_output_is_fixed_on_the_retry_page(site: Site) -> None:
    numbers = {"type": "numbers", "text": "3\n", "abs": 0.5}
    task = site.submit(**PROGRAM, expected=numbers)
    site.executor.finish(site.executor.take(), make_failure(ErrorClass.BAD_INPUT))
    url = f"/tasks/{task['id']}/retry"
    assert "Expected output" in site.get(url).text
    response = site.post(url, data={"expected": "4\r\n"})
    retried = site.get(f"/api/v1{response.headers['Location']}").json or {}
    assert (retried["spec"]["expected"]["type"], retried["spec"]["expected"]["abs"]) == (
        "numbers",
        0.5,
    )
    assert site.get(f"{retried['links']['files']}/expected").data == b"4\n"


def test_binary_or_multi_file_input_is_not_editable_on_the_page(site: Site) -> None:
    files = {"a.py": "1", "b.py": "2"}
    task = site.submit(
        source={"files": files}, execute={"command": "x", "stdin": {"base64": "/w=="}}
    )
    site.executor.finish(site.executor.take(), make_result())
    page = site.get(f"/tasks/{task['id']}/retry").text
    assert "not a single text file" in page
    assert 'name="stdin"' not in page


def stop_searches_early(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each search run out of time on its first page, before it has found anything."""
    search = site.store.search

    def search_slowly(query: TaskQuery) -> TaskPage:
        if query.cursor:
            return search(query)
        start = ("0" if query.oldest_first else "7").ljust(26, "0")
        return TaskPage(items=(), total=0, total_is_lower_bound=True, next=start)

    monkeypatch.setattr(site.store, "search", search_slowly)


def test_a_replay_continues_a_search_that_ran_out_of_time(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    submit_and_fail(site)
    (group,) = (site.get(DEAD_LETTERS_URL).json or {})["items"]
    stop_searches_early(site, monkeypatch)
    replay = site.post(f"{DEAD_LETTERS_URL}/{group['name']}/replay").json or {}
    assert (len(replay["tasks"]), replay["remaining"]) == (1, 0)

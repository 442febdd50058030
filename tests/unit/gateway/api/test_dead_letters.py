"""Dead letters over HTTP, on pages and by command line: grouped, replayed, replayed with changes."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.model.result import ErrorClass, Raised, StepResult, Verdict
from accord.core.model.user import Role
from accord.gateway.api import dead_letters
from tests.support.builders import a_failure, a_result
from tests.support.site import Site

DEAD = "/api/v1/dead"
PROGRAM = {"language": "python", "source": "import sys"}


def fails(site: Site, code: int = 75, **document: Any) -> dict[str, Any]:
    """A task whose program uses up its one attempt."""
    again = {"exit:75": {"attempts": 1, "delay": 0}}
    made = site.submit(**PROGRAM | {"retry": again} | document)
    return ends(site, made["id"], code)


def ends(site: Site, id_: str, code: int = 75) -> dict[str, Any]:
    """Run the task that waits, up to its end."""
    raised = Raised(type="ValueError", message=f"no {id_}", kinds=("ValueError",))
    step = StepResult(exit_code=code, raised=raised)
    for _ in range(2):
        job = site.executor.take()
        site.executor.finish(job, a_result(verdict=Verdict.RUNTIME_ERROR, execute=step))
    found: dict[str, Any] = site.get(f"/api/v1/tasks/{id_}").json or {}
    assert found["status"] == "run_failed"
    return found


def test_what_is_out_of_attempts_is_grouped_and_replayed(site: Site) -> None:
    first, second = fails(site), fails(site)
    (group,) = (site.get(DEAD).json or {})["items"]
    assert (group["error_class"], group["error_code"]) == ("runtime_error", "exception")
    assert (group["number"], group["latest"]["id"]) == (2, second["id"])
    assert "ValueError: no " in group["why"]
    listed = (site.get(f"/api/v1/tasks?dead={group['name']}").json or {})["items"]
    assert [one["id"] for one in listed] == [second["id"], first["id"]]
    assert "exit:75: 1 more" in site.get(f"/tasks/{first['id']}").text
    page = site.get("/dead").text
    assert "ValueError" in page
    assert f"/dead/{group['name']}/replay" in page

    done = site.post(f"{DEAD}/{group['name']}/replay").json or {}
    assert (len(done["tasks"]), done["left"]) == (2, 0)
    assert (site.get(DEAD).json or {})["items"] == []
    old = site.get(first["links"]["self"]).json or {}
    assert (old["status"], old["replayed_by"]) == ("run_failed", done["tasks"][0])
    assert site.post(f"{DEAD}/{group['name']}/replay").status_code == 404


def test_of_a_large_group_no_replay_takes_what_an_earlier_one_made(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dead_letters, "PORTION", 1)
    first, second = fails(site), fails(site)
    (group,) = (site.get(DEAD).json or {})["items"]
    where = f"{DEAD}/{group['name']}/replay"
    done = site.post(where).json or {}
    assert done["left"] == 1
    again = ends(site, done["tasks"][0])
    assert again["retry_of"] == first["id"]
    assert (site.get(DEAD).json or {})["items"][0]["number"] == 2
    done = site.post(f"{where}?until={done['until']}").json or {}
    assert done["left"] == 0
    fresh = site.get(f"/api/v1/tasks/{done['tasks'][0]}").json or {}
    assert fresh["retry_of"] == second["id"]


def test_a_replay_may_have_changes(site: Site) -> None:
    fails(site, execute={"env": {"A": "1"}})
    (group,) = (site.get(DEAD).json or {})["items"]
    edit = {"limits": {"memory": 1 << 30}, "env": {"B": "2"}, "source": "print(1)", "priority": 3}
    done = site.post(f"{DEAD}/{group['name']}/replay", json=edit).json or {}
    fresh = site.get(f"/api/v1/tasks/{done['tasks'][0]}").json or {}
    execute = fresh["spec"]["execute"]
    assert execute["limits"]["memory"] == 1 << 30
    assert execute["limits"]["wall"] == 60
    assert execute["env"] == {"A": "1", "B": "2"}
    assert fresh["spec"]["source"]["files"]["main.py"]["size"] == 8
    assert fresh["priority"] == 3


def test_a_group_is_replayed_from_its_page_with_more_memory(site: Site) -> None:
    made = fails(site)
    (group,) = (site.get(DEAD).json or {})["items"]
    where = f"/dead/{group['name']}/replay"
    assert site.post(where, data={"memory": "much", "wall": ""}).status_code == 422
    assert site.post(where, data={"memory": "1024", "wall": ""}).status_code == 303
    old = site.get(made["links"]["self"]).json or {}
    fresh = site.get(f"/api/v1/tasks/{old['replayed_by']}").json or {}
    assert fresh["spec"]["execute"]["limits"]["memory"] == 1 << 30


def test_a_single_task_is_replayed_with_changes_too(site: Site) -> None:
    made = fails(site)
    where = f"{made['links']['self']}/retry"
    refused = site.post(where, json={"limits": {"memory": 1 << 50}})
    assert (refused.status_code, (refused.json or {})["field"]) == (422, "limits.memory")
    fresh = site.post(where, json={"args": ["x"], "retry": {"exit:75": 20}}).json or {}
    assert fresh["spec"]["execute"]["args"] == ["x"]
    assert fresh["retry_of"] == made["id"]
    assert fresh["spec"]["redundancy"]["max_total_replicas"] > 20


def test_a_task_that_failed_is_a_dead_letter_and_one_that_merely_ended_badly_is_not(
    site: Site,
) -> None:
    site.submit(**PROGRAM, retry={"internal_fail": 0})
    site.executor.finish(site.executor.take(), a_failure())
    site.submit()
    step = StepResult(exit_code=1)
    ended = a_result(verdict=Verdict.RUNTIME_ERROR, execute=step)
    site.executor.finish(site.executor.take(), ended)
    (group,) = (site.get(DEAD).json or {})["items"]
    assert (group["error_class"], group["number"]) == ("internal_fail", 1)


def test_others_see_their_own_only(guarded: Site) -> None:
    site = guarded
    alice, bob = (site.token(name, Role.SUBMITTER) for name in ("alice", "bob"))
    made = site.submit(alice, **PROGRAM, retry={"internal_fail": 0})
    site.executor.finish(site.executor.take(), a_failure())
    (group,) = (site.get(DEAD, token=alice).json or {})["items"]
    assert group["latest"]["id"] == made["id"]
    assert (site.get(DEAD, token=bob).json or {})["items"] == []
    where = f"{DEAD}/{group['name']}/replay"
    assert site.post(where, token=bob).status_code == 404
    assert site.post(where, token=site.token("alice", Role.READER)).status_code == 403


def test_a_check_that_was_no_good_is_mended_in_a_replay(site: Site) -> None:
    checks = [{"type": "regex", "pattern": "("}, {"type": "size", "max": 9}]
    made = site.submit(**PROGRAM, check=checks, expected="1")
    site.executor.finish(site.executor.take(), a_failure(ErrorClass.BAD_INPUT))
    where = f"{made['links']['self']}/retry"

    def spec(**edit: Any) -> dict[str, Any]:
        found: dict[str, Any] = (site.post(where, json=edit).json or {})["spec"]
        return found

    assert site.post(where, json={"check": {"type": "regex"}}).status_code == 422
    mended = spec(check={"type": "regex", "pattern": "."})
    assert [check["type"] for check in mended["check"]] == ["regex"]
    assert mended["expected"] == made["spec"]["expected"]
    assert spec(check=[])["check"] == []
    other = spec(expected={"type": "tokens", "text": "2"})
    assert (other["expected"]["type"], other["check"]) == ("tokens", made["spec"]["check"])


def test_a_task_is_changed_on_its_page_and_run_again(site: Site) -> None:
    made = site.submit(language="python", source="import sys\n", stdin="1\n", args=["a", "b"])
    site.executor.finish(site.executor.take(), a_result())
    where = f"/tasks/{made['id']}/retry"
    assert where in site.get(f"/tasks/{made['id']}").text
    page = site.get(where).text
    assert "import sys" in page
    assert 'value="512"' in page
    same = {"source": "import sys\r\n", "stdin": "1\r\n", "args": "a\r\nb", "memory": "512"}
    wrong = site.post(where, data=same | {"source": "print(1)", "memory": "much"})
    assert wrong.status_code == 422
    assert "print(1)" in wrong.text  # what was written is kept
    answers = [
        site.post(where, data=same | {"wall": "60"}),
        site.post(where, data=same | {"source": "print(1)\r\n", "args": "", "memory": "1024"}),
    ]
    assert [answer.status_code for answer in answers] == [303, 303]
    alike, other = [
        site.get(f"/api/v1{answer.headers['Location']}").json or {} for answer in answers
    ]
    assert alike["spec"] == made["spec"]
    assert alike["retry_of"] == other["retry_of"] == made["id"]
    assert site.get(f"{other['links']['files']}/source/main.py").data == b"print(1)\n"
    assert other["spec"]["execute"]["args"] == []
    assert other["spec"]["execute"]["limits"]["memory"] == 1 << 30
    assert site.get(f"{other['links']['files']}/stdin").data == b"1\n"


def test_a_wrong_answer_is_mended_on_the_page(site: Site) -> None:
    numbers = {"type": "numbers", "text": "3\n", "abs": 0.5}
    made = site.submit(**PROGRAM, expected=numbers)
    site.executor.finish(site.executor.take(), a_failure(ErrorClass.BAD_INPUT))
    where = f"/tasks/{made['id']}/retry"
    assert "Expected output" in site.get(where).text
    answer = site.post(where, data={"expected": "4\r\n"})
    fresh = site.get(f"/api/v1{answer.headers['Location']}").json or {}
    assert (fresh["spec"]["expected"]["type"], fresh["spec"]["expected"]["abs"]) == ("numbers", 0.5)
    assert site.get(f"{fresh['links']['files']}/expected").data == b"4\n"


def test_what_is_no_text_cannot_be_changed_on_a_page(site: Site) -> None:
    files = {"a.py": "1", "b.py": "2"}
    made = site.submit(
        source={"files": files}, execute={"command": "x", "stdin": {"base64": "/w=="}}
    )
    site.executor.finish(site.executor.take(), a_result())
    page = site.get(f"/tasks/{made['id']}/retry").text
    assert "not one text file" in page
    assert 'name="stdin"' not in page

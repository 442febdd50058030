"""The pages show what the API tells, escape what users wrote, and take forms in."""

from __future__ import annotations

import html
import io
import json
import re
from typing import Any

import msgspec
import pytest

from accord.core.model.result import CaseResult, Verdict, content
from accord.core.model.spec import NumbersComparator
from accord.core.model.user import Role, hash_of
from accord.core.scheduling.activity import Activity, Ended, Run, RunSum
from accord.gateway.web.pages import task_list
from tests.support.builders import a_result, a_step_result
from tests.support.site import Executor, Site
from tests.unit.gateway.api.test_archives import a_zip

HOSTILE = "<script>alert(1)</script>&\"'"


def submit(site: Site, **fields: Any) -> Any:
    """Post the form of ``/submit``."""
    empty = {"source": "", "stdin": "", "args": "", "wall": "", "cpu": "", "memory": "", "name": ""}
    return site.post("/submit", data={"language": "python", **empty, **fields})


def test_home_says_what_to_do_where_there_is_nothing(site: Site) -> None:
    page = site.get("/").text
    assert "There is no executor" in page
    assert "Run the first one" in page


def test_home_shows_what_runs_and_why_others_wait(site: Site) -> None:
    ended = site.submit(execute={"command": "true"})
    site.executor.finish(site.executor.take(), a_result())
    running = site.submit(execute={"command": "true"})
    site.executor.take()
    waiting = site.submit(language="rust", source="x")
    page = site.get("/").text
    for task, kind in ((ended, "success"), (running, "running")):
        assert f'<a href="/tasks/{task["id"]}" tabindex="-1"><rect class="ended-{kind}"' in page
    assert "1 of 2</strong> slots free" in page
    assert re.search(f'No executor has language rust.*<a href="/tasks/{waiting["id"]}">', page)


def test_the_form_submits_exactly_what_was_typed(site: Site) -> None:
    response = submit(
        site,
        source="a = 1\r\nprint('é + &', a)\r\n",
        stdin="1\r\n2",
        args="--x\r\na b\r\n",
        wall="2.5",
        memory="64",
        name="mine",
    )
    assert response.status_code == 303
    task = site.executor.take().task
    assert response.headers["Location"] == f"/tasks/{task.id}"
    assert task.spec.source is not None
    assert task.spec.source.files["main.py"].inline == "a = 1\nprint('é + &', a)\n".encode()
    assert task.spec.execute.stdin is not None
    assert task.spec.execute.stdin.inline == b"1\n2"
    assert task.spec.execute.args == ("--x", "a b")
    assert (task.spec.execute.limits.wall, task.spec.execute.limits.memory) == (2.5, 64 << 20)
    assert task.name == "mine"


def test_the_form_takes_a_zip_with_own_commands(site: Site) -> None:
    packed = (io.BytesIO(a_zip({"Makefile": b"all:"})), "p.zip")
    response = submit(site, language="", files=packed, compile="make", execute="./main")
    assert response.status_code == 303
    spec = site.executor.take().task.spec
    assert spec.source is not None
    assert spec.source.zip is not None
    assert spec.compile is not None
    assert (spec.language, spec.compile.command, spec.execute.command) == (None, "make", "./main")


def test_files_are_taken_as_what_they_are(site: Site) -> None:
    assert (
        submit(site, files=(io.BytesIO(b"int main() {}"), "sum.cc"), source="old").status_code
        == 303
    )
    spec = site.executor.take().task.spec
    assert spec.language == "cpp"
    assert spec.source is not None
    assert {n: c.inline for n, c in spec.source.files.items()} == {"main.cpp": b"int main() {}"}
    several = [(io.BytesIO(b"int f();"), "f.h"), (io.BytesIO(b"print(1)"), "main.py")]
    assert submit(site, language="c", files=several).status_code == 303
    spec = site.executor.take().task.spec
    assert spec.source is not None
    assert (spec.language, set(spec.source.files)) == ("python", {"f.h", "main.py"})


@pytest.mark.parametrize(
    ("fields", "told"),
    [
        ({}, "Add the source"),
        ({"source": "x", "wall": "abc"}, "wall must be a number"),
        ({"source": "x", "wall": "-1"}, "wall must be a positive number"),
        ({"source": "x", "wall": "nan"}, "wall must be a positive number"),
        ({"source": "x", "memory": "1e11"}, "limits.memory must lie between"),
        ({"source": "x", "language": "cobol"}, "There is no language"),
        ({"files": (io.BytesIO(b"nonsense"), "x.zip")}, "not a zip file"),
        ({"source": "x", "name": "a\x00"}, "name must"),
    ],
    ids=lambda value: value if isinstance(value, str) else "form",
)
def test_a_wrong_form_comes_back_with_what_to_change(
    site: Site, fields: dict[str, Any], told: str
) -> None:
    response = submit(site, **{"args": HOSTILE, **fields})
    assert response.status_code == 422
    assert told in response.text
    assert "&lt;script&gt;" in response.text  # what was typed is kept, and escaped
    assert HOSTILE not in response.text


def test_a_page_of_a_task_tells_how_it_went(site: Site) -> None:
    made = site.submit(language="python", source="x", name=HOSTILE, labels={"k": HOSTILE})
    page = site.get(f"/tasks/{made['id']}").text
    assert "pending" in page
    assert f"/api/v1/tasks/{made['id']}/events" in page
    step = a_step_result(HOSTILE.encode(), b"\xff", exit_code=3, limit="wall")
    kept = {f"out/{HOSTILE}": content(b"1")}
    result = a_result(verdict=Verdict.TIME_LIMIT, execute=step, kept=kept)
    site.executor.finish(site.executor.take(), result)
    page = site.get(f"/tasks/{made['id']}").text
    assert HOSTILE not in page
    assert "&lt;script&gt;alert(1)&lt;/script&gt;" in page
    for told in (
        "exit code 3",
        "limit hit: wall",
        "Run again",
        "box1",
        "\N{REPLACEMENT CHARACTER}",
    ):
        assert told in page
    assert "task.js" not in page


def test_a_page_shows_a_wrong_output_beside_the_expected_one(site: Site) -> None:
    wanted = {"type": "lines", "text": "1\n<4>\n9\n"}
    made = site.submit(execute={"command": "true"}, expected=wanted)
    end = a_result(b"1\n<5>\n9\n", verdict=Verdict.WRONG_ANSWER)
    site.executor.finish(site.executor.take(), end)
    page = site.get(f"/tasks/{made['id']}").text
    (differs,) = re.findall(r'<tr class="differs">(.*?)</tr>', page)
    assert "<td>&lt;<mark>4</mark>&gt;</td><td>&lt;<mark>5</mark>&gt;</td>" in differs


def test_a_page_shows_that_a_task_runs_and_what_its_time_went_for(site: Site) -> None:
    made = site.submit(execute={"command": "true"})
    assert "no executor yet" in site.get(f"/tasks/{made['id']}").text
    job = site.executor.take()
    assert re.search(r'box1 <span class="live">', site.get(f"/tasks/{made['id']}").text)
    site.executor.finish(job, a_result())
    page = site.get(f"/tasks/{made['id']}").text
    assert "waited" in page
    assert '<span class="live">' not in page


def test_what_a_compiler_used_is_shown_of_the_compilers_limits(site: Site) -> None:
    made = site.submit(language="cpp", source="x")
    end = a_result(verdict=Verdict.COMPILE_ERROR, compile=a_step_result(exit_code=1), execute=None)
    site.executor.finish(site.executor.take(), end)
    page = site.get(f"/tasks/{made['id']}").text
    assert "of 2 GiB" in page
    assert "of 512 MiB" not in page


def test_a_page_says_that_nothing_was_printed_only_of_a_program_that_ended(site: Site) -> None:
    made = site.submit()
    job = site.executor.take()
    site.executor.print(job, 0, b"on")
    site.post(f"/tasks/{made['id']}/cancel")
    site.executor.finish(job, None, killed=True)
    page = site.get(f"/tasks/{made['id']}").text
    assert "cancelled" in page
    assert "printed nothing" not in page


def test_a_page_shows_each_replica_and_whether_it_agrees(site: Site) -> None:
    made = site.submit(
        execute={"command": "true"},
        redundancy={
            "min_quorum": 2,
            "target_replicas": 3,
            "distinct": "none",
            "comparator": {"type": "numbers", "rel": 1e-9},
        },
    )
    for text in (b"1.0\n", b"2.0\n", b"1.00\n"):
        site.executor.finish(site.executor.take(), a_result(text))
    page = site.get(f"/tasks/{made['id']}").text
    table = page[page.index(">Replicas</h2>") :]
    rows = re.findall(r"<tr><td>(\d)</td>(.*?)</tr>", table, re.DOTALL)
    words = ["agrees" in row or "differs" in row for _, row in rows]
    assert [number for number, _ in rows] == ["0", "1", "2"]
    assert all(words)
    assert ("differs" in rows[1][1], "result of the task" in rows[0][1]) == (True, True)
    assert [row.count("result of the task") for _, row in rows] == [1, 0, 0]
    digest = content(b"2.0\n").digest
    assert f'stdout?replica=1" title="SHA-256 {digest}"' in rows[1][1]
    assert f">{digest[:8]}<" in rows[1][1]
    assert "2 of 2 must agree" in page
    assert "numbers within 1e-09 of the larger" in page


def test_a_page_of_a_single_run_says_nothing_of_a_quorum(site: Site) -> None:
    made = site.submit()
    assert "must agree" not in site.get(f"/tasks/{made['id']}").text


def test_a_page_tells_by_explain_what_a_replica_waits_for(site: Site) -> None:
    made = site.submit(execute={"command": "true"}, redundancy={"min_quorum": 2})
    site.executor.finish(site.executor.take(), a_result())
    why = (site.get(made["links"]["explain"]).json or {})["explanation"]
    assert why
    assert why in html.unescape(site.get(f"/tasks/{made['id']}").text)


def test_the_form_asks_for_a_quorum(site: Site) -> None:
    wish = {"quorum": "2", "comparator": "numbers", "tolerance": "1e-9", "distinct": "none"}
    assert submit(site, source="print(1)", **wish).status_code == 303
    policy = site.executor.take().task.spec.redundancy
    assert (policy.min_quorum, policy.target_replicas, policy.distinct) == (2, 2, "none")
    assert policy.comparator == NumbersComparator(rel=1e-9)


@pytest.mark.parametrize(
    ("fields", "told"),
    [
        ({"quorum": "two"}, "quorum must be a number"),
        ({"quorum": "1.5"}, "quorum must be a whole number"),
        ({"quorum": "500"}, "redundancy.min_quorum must"),
        ({"quorum": "2", "comparator": "fuzzy"}, "redundancy.comparator.type must be one of"),
        ({"quorum": "2", "comparator": "numbers", "tolerance": "-1"}, "tolerance must be"),
    ],
    ids=str,
)
def test_a_wrong_quorum_comes_back_with_what_to_change(
    site: Site, fields: dict[str, str], told: str
) -> None:
    response = submit(site, source="print(1)", **fields)
    assert response.status_code == 422
    assert told in response.text
    assert f'value="{fields["quorum"]}"' in response.text  # it is kept, and the part is open
    assert "<details open>" in response.text


def test_cancel_and_retry_by_button(site: Site) -> None:
    made = site.submit()
    response = site.post(f"/tasks/{made['id']}/cancel")
    assert (response.status_code, response.headers["Location"]) == (303, f"/tasks/{made['id']}")
    assert "cancelled" in site.get(f"/tasks/{made['id']}").text
    response = site.post(f"/tasks/{made['id']}/retry")
    fresh = response.headers["Location"]
    assert made["id"] in site.get(fresh).text


def test_a_cancel_that_comes_too_late_shows_the_end(site: Site) -> None:
    made = site.submit()
    site.executor.finish(site.executor.take(), a_result())
    response = site.post(f"/tasks/{made['id']}/cancel")
    assert (response.status_code, response.headers["Location"]) == (303, f"/tasks/{made['id']}")


def test_the_list_filters_and_pages(site: Site) -> None:
    ids = [site.submit(execute={"command": "true"}, name=f"run {n}")["id"] for n in range(3)]
    page = site.get("/tasks?status=pending&text=run&limit=2&label=&since=&order=newest").text
    assert ids[2] in page
    assert ids[0] not in page.partition("<table")[2]
    (onward,) = re.findall(r'rel="next" href="([^"]+)"', page)
    assert ids[0] in site.get(onward.replace("&amp;", "&")).text
    assert "No tasks found" in site.get("/tasks?status=success").text
    assert site.get("/tasks?limit=0").status_code == 422


@pytest.mark.parametrize("path", ["/tasks", "/batches"])
def test_a_wrong_filter_is_told_and_the_others_stay(shared: Site, path: str) -> None:
    response = shared.get(f"{path}?label=nonsense&label=a:b&text=mine")
    assert response.status_code == 422
    assert 'role="alert"' in response.text
    assert 'value="mine"' in response.text
    assert 'value="nonsense"' in response.text


def change_all(site: Site, address: str, verb: str, token: str) -> str:
    """Press a button of the list, and go on as a browser does. Return the last page."""
    page = site.post(address, data={"verb": verb}, token=token).text
    while onward := re.search(r'action="([^"]+)" data-continue', page):
        fields = dict(re.findall(r'type="hidden" name="(\w+)" value="(\w+)"', page))
        page = site.post(html.unescape(onward[1]), data=fields, token=token).text
    return page


def test_all_own_tasks_that_match_are_cancelled_run_again_and_downloaded(
    guarded: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_list, "PORTION", 2)
    ann, bob = (guarded.token(name, Role.SUBMITTER) for name in ("ann", "bob"))
    for token, name in [*[(ann, "wanted")] * 5, (ann, "other"), (bob, "wanted")]:
        guarded.submit(token, execute={"command": "true"}, name=name)
    query = "text=wanted&order=oldest&limit=1"
    assert "5 tasks cancelled" in change_all(guarded, f"/tasks?{query}", "cancel", ann)
    assert "5 tasks started again" in change_all(guarded, f"/tasks?{query}", "retry", ann)
    with guarded.get(f"/tasks.jsonl?{query}", token=ann) as download:
        found = [json.loads(line)["status"] for line in download.data.splitlines()]
    assert sorted(found) == ["cancelled"] * 5 + ["pending"] * 5


def test_a_dot_leads_to_the_tasks_that_ended_alike_however_many_wait(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_list, "PORTION", 5)
    for verdict in [Verdict.OK] * 4 + [Verdict.RUNTIME_ERROR]:
        site.submit(execute={"command": "true"}, name="mine")
        site.executor.finish(site.executor.take(), a_result(verdict=verdict))
    site.submit(execute={"command": "true"}, name="mine")
    page = site.get("/tasks?limit=5&text=mine").text
    assert 'text=mine&amp;status=run_failed" tabindex="-1"><circle class="dot-danger"' in page


def test_the_list_has_the_points_of_a_task(site: Site) -> None:
    site.submit(execute={"command": "true"}, cases=[{"stdin": "", "expected": "", "points": 7.5}])
    site.executor.finish(site.executor.take(), a_result(cases=(CaseResult(verdict=Verdict.OK),)))
    assert ">7.5</td>" in site.get("/tasks").text


def test_the_list_says_why_own_tasks_cannot_start(guarded: Site) -> None:
    ann, bob = (guarded.token(name, Role.SUBMITTER) for name in ("ann", "bob"))
    guarded.submit(ann)
    assert "1 task in the queue cannot start" in guarded.get("/tasks", token=ann).text
    assert "cannot start" not in guarded.get("/tasks", token=bob).text


def test_only_an_administrator_sees_users_sets_quotas_and_revokes_tokens(guarded: Site) -> None:
    ada, tina = guarded.token("ada", Role.ADMIN), guarded.token("tina", Role.TEACHER)
    page = guarded.get("/users", token=ada).text
    assert "<summary>teacher" in page
    assert 'href="/pools"' in page
    assert guarded.get("/users", token=tina).status_code == 403
    for wrong in ({"weight": "0"}, {"storage": "1e11"}, {"storage": "much"}):
        assert guarded.post("/users/tina", data=wrong, token=ada).status_code == 422
    for token, status in ((tina, 403), (ada, 303)):
        for path in ("/users/tina", "/users/tokens/tina-teacher/revoke"):
            answer = guarded.post(path, data={"weight": "2", "storage": "0.5"}, token=token)
            assert answer.status_code == status
    assert [(u.weight, u.storage) for u in guarded.store.users()] == [(1, None), (2, 1 << 29)]
    assert guarded.judicator.authenticate(hash_of(tina)) is None


def test_executors_are_shown_and_steered(site: Site) -> None:
    assert "There is no executor" in site.get("/executors").text
    site.submit()
    site.executor.take()
    page = site.get("/executors").text
    for told in ("box1", "online", "bwrap+cgv2", "Python 3.11.2", "held", "ago"):
        assert told in page
    assert site.post("/executors/box1/drain").status_code == 303
    assert "draining" in site.get("/executors").text


def test_languages_say_whether_anybody_has_them(site: Site) -> None:
    site.submit()
    site.executor.take()
    page = site.get("/submit").text
    assert re.search(r'value="python"[^>]* selected>\s*Python\W+Python 3.11.2', page)
    assert re.search(r"Rust\W+not available now", page)


@pytest.mark.parametrize("path", ["/nothing", "/tasks/01ARZ3NDEKTSV4RRFFQ69G5FAV", "/tasks?x=1"])
def test_an_error_is_a_page_for_people_and_a_document_for_programs(shared: Site, path: str) -> None:
    browser = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"
    page = shared.get(path, headers={"Accept": browser})
    document = shared.get(path, headers={"Accept": "*/*"})
    assert page.status_code == document.status_code
    assert page.content_type.startswith("text/html")
    assert document.content_type == "application/problem+json"


def test_pages_need_no_other_site_and_no_inline_script(site: Site) -> None:
    made = site.submit()
    for path in ("/submit", "/tasks", f"/tasks/{made['id']}", "/executors", "/sign-in"):
        page = site.get(path).text
        assert not re.search(r'(?:src|href|action)="(?:https?:)?//', page)
        assert not re.search(r"<script(?![^>]* src=)|<style|\son\w+=|\sstyle=", page)
        for asset in re.findall(r'(?:src|href)="(/(?:static|bootstrap)[^"]+)"', page):
            with site.get(asset) as response:
                assert response.status_code == 200, asset


def test_a_machine_without_slots_breaks_no_page(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    idle = Executor(site.judicator, "idle")
    about = msgspec.structs.replace(idle._info(), slots=0)
    monkeypatch.setattr(idle, "_info", lambda: about)
    idle._report(poll=False)
    assert [site.get(page).status_code for page in ("/", "/executors")] == [200, 200]


def test_home_draws_sums_as_columns_and_joins_a_fault_with_the_next_try(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.submit()
    task, name = site.executor.take().task, site.executor.name
    fault = Run(executor=name, begin=0, end=6, kind=Ended.FAULT, task=task.id, user=task.user)
    again = msgspec.structs.replace(fault, begin=30, end=60, kind=Ended.RUNNING)
    many = RunSum(executor=name, begin=12, end=15, kind=Ended.SUCCESS, number=999, seconds=6)
    seen = Activity(now=60, runs=(fault, again), sums=(many,))
    monkeypatch.setattr(site.judicator.shared.runs, "read", lambda _: seen)
    page = site.get("/").text
    assert '<line x1="10.0%" x2="50.0%"' in page
    assert '<path class="ended-success" d="M20.00 2.00' in page
    assert "1,000</strong> runs a minute" in page

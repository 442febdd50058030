"""Pages show the API's data, escape user input and accept forms."""

from __future__ import annotations

import html
import io
import json
import re
from typing import Any

import msgspec
import pytest
from markupsafe import Markup

from accord.core.lifecycle.status import TaskPage
from accord.core.model.result import CaseResult, ExceptionInfo, StepResult, Verdict, inline_content
from accord.core.model.spec import NumbersComparator
from accord.core.model.user import Role, hash_token
from accord.core.scheduling.activity import Activity, RunAggregate, RunCategory, RunInterval
from accord.gateway.web.pages import task_list
from tests.support.builders import make_result, make_step_result
from tests.support.site import Executor, Site
from tests.unit.gateway.api.test_archives import make_zip

HOSTILE = "<script>alert(1)</script>&\"'"


def submit(site: Site, **fields: Any) -> Any:
    """Post the form of ``/submit``."""
    empty = {"source": "", "stdin": "", "args": "", "wall": "", "cpu": "", "memory": "", "name": ""}
    return site.post("/submit", data={"language": "python", **empty, **fields})


def test_empty_home_page_says_what_accord_is_and_offers_first_steps(site: Site) -> None:
    page = site.get("/").text
    assert "There is no executor" in page
    assert "runs programs in sandboxes" in page
    steps = re.findall(r'href="([^"]+)"', page.partition("First steps")[2].partition("</ul>")[0])
    assert [site.get(step).status_code for step in steps] == [200] * 5
    site.submit()
    assert "First steps" not in site.get("/").text


@pytest.mark.parametrize(("period", "failures", "x"), [("hour", 1, "98.33"), ("day", 6, "98.96")])
def test_the_activity_chart_covers_an_hour_and_a_day(
    site: Site, period: str, failures: int, x: str
) -> None:
    counter, now = site.judicator.context.run_counter, site.store.now()
    for age in (1800, *[7200] * 5, 90000):
        counter.count(RunCategory.FAILED, now - age)
    counter.run(now)
    counter.count(RunCategory.CANCELLED, now + 900)  # a clock that is ahead
    site.submit(execute={"command": "true"})
    site.executor.finish(site.executor.take(), make_result())
    page = site.get(f"/?period={period}").text
    assert f"program failure: {failures}<" in page
    assert "success: 1<" in page
    assert f'<rect class="ended-cancelled" x="{x}%"' in page
    assert site.get("/?period=year").status_code == 422


def test_home_shows_what_runs_and_why_others_wait(site: Site) -> None:
    ended = site.submit(execute={"command": "true"})
    site.executor.finish(site.executor.take(), make_result())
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


def test_the_form_takes_an_environment_flags_variables_and_output_files(site: Site) -> None:
    digest = inline_content(b"packages").digest
    site.call("PUT", f"/api/v1/blobs/{digest}", data=b"packages")
    site.call("PUT", "/api/v1/environments/sci", json={"sha256": digest})
    assert '<option value="sci">' in site.get("/submit").text
    fields = {"flags": "-Wall '-DA=b c'", "env": "A=b=c\r\n\r\n", "outputs": "*.png 'a b'"}
    assert submit(site, language="cpp", source="x", environment="sci", **fields).status_code == 303
    spec = site.executor.take().task.spec
    assert spec.compile is not None
    assert spec.environment is not None
    assert (spec.environment.name, spec.compile.args) == ("sci", ("-Wall", "-DA=b c"))
    assert (spec.execute.env, spec.outputs) == ({"A": "b=c"}, ("*.png", "a b"))


def test_form_accepts_a_zip_with_custom_commands(site: Site) -> None:
    packed = (io.BytesIO(make_zip({"Makefile": b"all:"})), "p.zip")
    response = submit(site, language="", files=packed, compile="make", execute="./main")
    assert response.status_code == 303
    spec = site.executor.take().task.spec
    assert spec.source is not None
    assert spec.source.zip is not None
    assert spec.compile is not None
    assert (spec.language, spec.compile.command, spec.execute.command) == (None, "make", "./main")


def test_with_custom_commands_the_files_of_the_form_keep_their_paths(site: Site) -> None:
    def list_paths(**fields: Any) -> set[str]:
        assert submit(site, **fields).status_code == 303
        source = site.executor.take().task.spec.source
        assert source is not None
        return set(source.files)

    uploads = [(io.BytesIO(b"1"), path) for path in ("src/job.py", "../data.csv")]
    assert list_paths(files=uploads, execute="true") == {"src/job.py", "data.csv"}
    assert list_paths(source="1", file_name="test_a.py", execute="true") == {"test_a.py"}
    assert list_paths(source="1", file_name="test_a.py") == {"main.py"}


def test_language_is_detected_from_uploaded_files(site: Site) -> None:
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
    ("fields", "message"),
    [
        ({}, "Add the source"),
        ({"source": "x", "wall": "abc"}, "is not a time"),
        ({"source": "x", "wall": "-1"}, "is not a time"),
        ({"source": "x", "wall": "nan"}, "is not a time"),
        ({"source": "x", "memory": "99999G"}, "limits.memory must lie between"),
        ({"source": "x", "language": "cobol"}, "There is no language"),
        ({"files": (io.BytesIO(b"nonsense"), "x.zip")}, "not a zip file"),
        ({"files": [(io.BytesIO(b"1"), f"{d}/main.py") for d in "ab"]}, "the same name"),
        ({"source": "x", "flags": "-O2"}, "This language has no compiler"),
        ({"source": "x", "language": "c", "flags": "'"}, "close the quotation mark"),
        ({"source": "x", "compile": "make", "flags": "-O2"}, "into your compile command"),
        ({"source": "x", "env": "DEBUG"}, "as NAME=value"),
        ({"source": "x", "case_points": "many"}, "points of test case 1 must be a number"),
        ({"source": "x", "expected": "1", "max_error": "1"}, "needs the comparison"),
        ({"source": "x", "name": "a\x00"}, "name must"),
    ],
    ids=lambda value: value if isinstance(value, str) else "form",
)
def test_invalid_form_is_shown_again_with_the_error(
    site: Site, fields: dict[str, Any], message: str
) -> None:
    response = submit(site, **{"args": HOSTILE, **fields})
    assert response.status_code == 422
    assert message in response.text
    assert "&lt;script&gt;" in response.text  # what was typed is kept, and escaped
    assert HOSTILE not in response.text


def test_task_page_shows_the_result(site: Site) -> None:
    task = site.submit(language="python", source="x", name=HOSTILE, labels={"k": HOSTILE})
    page = site.get(f"/tasks/{task['id']}").text
    assert "Pending" in page
    assert f"/api/v1/tasks/{task['id']}/events" in page
    step = make_step_result(HOSTILE.encode(), b"\xff", exit_code=3, limit="wall")
    kept = {f"out/{HOSTILE}": inline_content(b"1")}
    result = make_result(verdict=Verdict.TIME_LIMIT, execute=step, output_files=kept)
    site.executor.finish(site.executor.take(), result)
    page = site.get(f"/tasks/{task['id']}").text
    assert HOSTILE not in page
    assert "&lt;script&gt;alert(1)&lt;/script&gt;" in page
    for message in (
        "Time limit",
        "Retry",
        "box1",
        "\N{REPLACEMENT CHARACTER}",
    ):
        assert message in page
    assert "task.js" not in page


COMPILER_ERROR = b"main.cpp:1:1: warning: unused\nmain.cpp:2:3: error: no 'x'\n"
RAISED = make_step_result(
    b"",
    b'File "/box/main.cpp", line 4, in f',
    exit_code=1,
    exception=ExceptionInfo(type="KeyError", message="1"),
)


@pytest.mark.parametrize(
    ("verdict", "step", "words"),
    [
        (Verdict.OK, make_step_result(wall_time=0.012), "Success It ran for 12 ms."),
        (
            Verdict.COMPILE_ERROR,
            make_step_result(b"", COMPILER_ERROR, exit_code=1),
            "Compile error Line 2: no 'x'",
        ),
        (Verdict.RUNTIME_ERROR, RAISED, "Runtime error Line 4: KeyError: 1"),
        (
            Verdict.RUNTIME_ERROR,
            make_step_result(exit_code=3),
            "Runtime error The program returned exit code 3.",
        ),
        (
            Verdict.RUNTIME_ERROR,
            make_step_result(exit_code=None, signal=13),
            "Runtime error The program wrote to a closed pipe: SIGPIPE (13).",
        ),
        (
            Verdict.MEMORY_LIMIT,
            make_step_result(exit_code=None, signal=9, limit="memory"),
            "Memory limit The program was stopped at its limit of 512 MiB.",
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_verdict_is_said_once_in_plain_words(
    site: Site, verdict: Verdict, step: StepResult, words: str
) -> None:
    task = site.submit(language="cpp", source="")
    steps: dict[str, Any] = {"compile": make_step_result(), "execute": step}
    if verdict is Verdict.COMPILE_ERROR:
        steps = {"compile": step, "execute": None}
    assignment = site.executor.take()
    site.pass_time(1.0)  # the judicator accepts no time longer than the replica was out
    site.executor.finish(assignment, make_result(verdict=verdict, **steps))
    outcome = site.get(f"/tasks/{task['id']}").text.partition('id="verdict">')[2]
    assert Markup(outcome.partition("</section>")[0]).striptags() == words  # noqa: S704  # not rendered


def test_a_page_shows_a_wrong_output_beside_the_expected_one(site: Site) -> None:
    expected = {"type": "lines", "text": "1\n<4>\n9\n"}
    task = site.submit(execute={"command": "true"}, expected=expected)
    result = make_result(b"1\n<5>\n9\n", verdict=Verdict.WRONG_ANSWER)
    site.executor.finish(site.executor.take(), result)
    page = site.get(f"/tasks/{task['id']}").text
    (differs,) = re.findall(r'<tr class="differs">(.*?)</tr>', page)
    assert "<td>&lt;<mark>4</mark>&gt;</td><td>&lt;<mark>5</mark>&gt;</td>" in differs


def test_a_wrong_test_case_is_shown_with_its_input_and_expected_output(site: Site) -> None:
    task = site.submit(execute={"command": "true"}, cases=[{"stdin": "question", "expected": "4"}])
    case = CaseResult(verdict=Verdict.WRONG_ANSWER, stdout=(0, 1))
    result = make_result(b"5", verdict=Verdict.WRONG_ANSWER, cases=(case,), points=0)
    site.executor.finish(site.executor.take(), result)
    page = site.get(f"/tasks/{task['id']}").text
    assert "<td><mark>4</mark></td><td><mark>5</mark></td>" in page
    assert ">\nquestion</pre>" in page


def test_task_page_shows_running_state_and_timing(site: Site) -> None:
    task = site.submit(execute={"command": "true"})
    assert "no executor yet" in site.get(f"/tasks/{task['id']}").text
    job = site.executor.take()
    assert re.search(r'box1 <span class="live">', site.get(f"/tasks/{task['id']}").text)
    site.executor.finish(job, make_result())
    page = site.get(f"/tasks/{task['id']}").text
    assert "<title>pending " in page
    assert '<span class="live">' not in page


def test_compiler_usage_is_shown_against_the_compile_limits(site: Site) -> None:
    task = site.submit(language="cpp", source="x")
    result = make_result(
        verdict=Verdict.COMPILE_ERROR, compile=make_step_result(exit_code=1), execute=None
    )
    site.executor.finish(site.executor.take(), result)
    page = site.get(f"/tasks/{task['id']}").text
    assert "of 2 GiB" in page
    assert "of 512 MiB" not in page


def test_cancelled_task_page_does_not_claim_empty_output(site: Site) -> None:
    task = site.submit()
    job = site.executor.take()
    site.executor.print(job, 0, b"on")
    site.post(f"/tasks/{task['id']}/cancel")
    site.executor.finish(job, None, killed=True)
    page = site.get(f"/tasks/{task['id']}").text
    assert "Cancelled" in page
    assert "printed nothing" not in page


def test_a_page_shows_each_replica_and_whether_it_agrees(site: Site) -> None:
    task = site.submit(
        execute={"command": "true"},
        redundancy={
            "min_quorum": 2,
            "target_replicas": 3,
            "distinct": "none",
            "comparator": {"type": "numbers", "rel": 1e-9},
        },
    )

    for text in (b"1.0\n", b"2.0\n", b"1.00\n"):
        site.executor.finish(site.executor.take(), make_result(text))

    page = site.get(f"/tasks/{task['id']}").text
    table = page[page.index(">Replicas</h2>") :]
    rows = re.findall(r"<tr><td>(\d)</td>(.*?)</tr>", table, re.DOTALL)
    words = ["agrees" in row or "differs" in row for _, row in rows]
    assert [number for number, _ in rows] == ["0", "1", "2"]
    assert all(words)
    assert ("differs" in rows[1][1], "canonical" in rows[0][1]) == (True, True)
    assert [row.count("canonical") for _, row in rows] == [1, 0, 0]

    digest = inline_content(b"2.0\n").digest
    assert f'stdout?replica=1" title="SHA-256 {digest}"' in rows[1][1]
    assert f">{digest[:8]}<" in rows[1][1]
    assert "2 of 2 must agree" in page
    assert "numbers within 1e-09 of the larger" in page


def test_a_page_of_a_single_run_says_nothing_of_a_quorum(site: Site) -> None:
    task = site.submit()
    assert "must agree" not in site.get(f"/tasks/{task['id']}").text


def test_task_page_explains_why_a_replica_is_pending(site: Site) -> None:
    task = site.submit(execute={"command": "true"}, redundancy={"min_quorum": 2})
    site.executor.finish(site.executor.take(), make_result())
    explanation = (site.get(task["links"]["explain"]).json or {})["explanation"]
    assert explanation
    assert explanation in html.unescape(site.get(f"/tasks/{task['id']}").text)


def test_the_form_asks_for_a_quorum(site: Site) -> None:
    fields = {"quorum": "2", "comparator": "numbers", "tolerance": "1e-9", "distinct": "none"}
    assert submit(site, source="print(1)", **fields).status_code == 303
    policy = site.executor.take().task.spec.redundancy
    assert (policy.min_quorum, policy.target_replicas, policy.distinct) == (2, 2, "none")
    assert policy.comparator == NumbersComparator(rel=1e-9)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"quorum": "two"}, "quorum must be a number"),
        ({"quorum": "1.5"}, "quorum must be an integer"),
        ({"quorum": "500"}, "redundancy.min_quorum must"),
        ({"quorum": "2", "comparator": "fuzzy"}, "redundancy.comparator.type must be one of"),
        ({"quorum": "2", "comparator": "numbers", "tolerance": "-1"}, "tolerance must be"),
    ],
    ids=str,
)
def test_invalid_quorum_is_shown_again_with_the_error(
    site: Site, fields: dict[str, str], message: str
) -> None:
    response = submit(site, source="print(1)", **fields)
    assert response.status_code == 422
    assert message in response.text
    assert f'value="{fields["quorum"]}"' in response.text  # it is kept, and the part is open
    assert "<details open>" in response.text


def test_cancel_and_retry_by_button(site: Site) -> None:
    task = site.submit()
    response = site.post(f"/tasks/{task['id']}/cancel")
    assert (response.status_code, response.headers["Location"]) == (303, f"/tasks/{task['id']}")
    assert "Cancelled" in site.get(f"/tasks/{task['id']}").text
    response = site.post(f"/tasks/{task['id']}/retry")
    retried = response.headers["Location"]
    assert task["id"] in site.get(retried).text


def test_late_cancel_redirects_to_the_finished_task(site: Site) -> None:
    task = site.submit()
    site.executor.finish(site.executor.take(), make_result())
    response = site.post(f"/tasks/{task['id']}/cancel")
    assert (response.status_code, response.headers["Location"]) == (303, f"/tasks/{task['id']}")


def test_the_list_filters_and_pages(site: Site) -> None:
    ids = [site.submit(execute={"command": "true"}, name=f"run {n}")["id"] for n in range(3)]
    page = site.get("/tasks?status=pending&search=run&limit=2&label=&since=&order=newest").text
    assert ids[2] in page
    assert ids[0] not in page.partition("<table")[2]
    (next_url,) = re.findall(r'rel="next" href="([^"]+)"', page)
    assert ids[0] in site.get(next_url.replace("&amp;", "&")).text
    assert "No tasks found" in site.get("/tasks?status=success").text
    assert site.get("/tasks?limit=0").status_code == 422


@pytest.mark.parametrize("path", ["/tasks", "/batches"])
def test_invalid_filter_is_reported_and_other_filters_are_preserved(
    shared_site: Site, path: str
) -> None:
    response = shared_site.get(f"{path}?label=nonsense&label=a:b&search=mine")
    assert response.status_code == 422
    assert 'role="alert"' in response.text
    assert 'value="mine"' in response.text
    assert 'value="nonsense"' in response.text


def apply_bulk_action(site: Site, url: str, verb: str, token: str) -> str:
    """Press a bulk action button and follow the continuation forms. Return the last page."""
    page = site.post(url, data={"action_name": verb}, token=token).text
    while next_url := re.search(r'action="([^"]+)" data-continue', page):
        fields = dict(re.findall(r'type="hidden" name="(\w+)" value="(\w+)"', page))
        page = site.post(html.unescape(next_url[1]), data=fields, token=token).text
    return page


def test_all_own_tasks_that_match_are_cancelled_run_again_and_downloaded(
    auth_site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_list, "PAGE_SIZE", 2)
    ann, bob = (auth_site.token(name, Role.SUBMITTER) for name in ("ann", "bob"))
    for token, name in [*[(ann, "wanted")] * 5, (ann, "other"), (bob, "wanted")]:
        auth_site.submit(token, execute={"command": "true"}, name=name)
    query = "search=wanted&order=oldest&limit=1"
    assert "5 tasks cancelled" in apply_bulk_action(auth_site, f"/tasks?{query}", "cancel", ann)
    assert "5 tasks retried" in apply_bulk_action(auth_site, f"/tasks?{query}", "retry", ann)
    with auth_site.get(f"/tasks.jsonl?{query}", token=ann) as download:
        statuses = [json.loads(line)["status"] for line in download.data.splitlines()]
    assert sorted(statuses) == ["cancelled"] * 5 + ["pending"] * 5


def test_chart_dot_links_to_tasks_with_that_status_despite_pending_tasks(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_list, "PAGE_SIZE", 5)
    for verdict in [Verdict.OK] * 4 + [Verdict.RUNTIME_ERROR]:
        site.submit(execute={"command": "true"}, name="mine")
        site.executor.finish(site.executor.take(), make_result(verdict=verdict))
    site.submit(execute={"command": "true"}, name="mine")
    page = site.get("/tasks?limit=5&search=mine").text
    assert 'search=mine&amp;status=runtime_error" tabindex="-1"><circle class="dot-warning"' in page


def test_the_list_has_the_points_of_a_task(site: Site) -> None:
    site.submit(execute={"command": "true"}, cases=[{"stdin": "", "expected": "", "points": 7.5}])
    site.executor.finish(
        site.executor.take(), make_result(cases=(CaseResult(verdict=Verdict.OK),), points=7.5)
    )
    assert ">7.5</td>" in site.get("/tasks").text


def test_the_list_says_why_own_tasks_cannot_start(auth_site: Site) -> None:
    ann, bob = (auth_site.token(name, Role.SUBMITTER) for name in ("ann", "bob"))
    auth_site.submit(ann)
    assert "1 task cannot start" in auth_site.get("/tasks", token=ann).text
    assert "cannot start" not in auth_site.get("/tasks", token=bob).text


def test_only_an_administrator_sees_users_sets_quotas_and_revokes_tokens(auth_site: Site) -> None:
    ada, tina = auth_site.token("ada", Role.ADMIN), auth_site.token("tina", Role.TEACHER)
    page = auth_site.get("/users", token=ada).text
    assert "<summary>teacher" in page
    assert 'href="/pools"' in page
    assert auth_site.get("/users", token=tina).status_code == 403
    for wrong in ({"weight": "0"}, {"storage": "1e11"}, {"storage": "much"}):
        assert auth_site.post("/users/tina", data=wrong, token=ada).status_code == 422
    for token, status in ((tina, 403), (ada, 303)):
        for path in ("/users/tina", "/users/tokens/tina-teacher/revoke"):
            response = auth_site.post(path, data={"weight": "2", "storage": "0.5"}, token=token)
            assert response.status_code == status
    assert [(u.weight, u.storage) for u in auth_site.store.users()] == [(1, None), (2, 1 << 29)]
    assert auth_site.judicator.authenticate(hash_token(tina)) is None


def test_executors_are_shown_and_can_be_drained(site: Site) -> None:
    assert "There is no executor" in site.get("/executors").text
    site.submit()
    site.executor.take()
    page = site.get("/executors").text
    for message in ("box1", "online", "bubblewrap, with cgroup v2", "Python 3.11.2", "blocked"):
        assert message in page
    assert "bwrap" not in page
    assert "Credit" not in page, "there are no volunteers"
    assert site.post("/executors/box1/drain").status_code == 303
    assert "draining" in site.get("/executors").text


def test_language_list_shows_availability(site: Site) -> None:
    site.submit()
    site.executor.take()
    page = site.get("/submit").text
    installed, _, missing = page.partition(
        '<optgroup label="Not installed (accord language install)">'
    )
    assert " selected>Python 3.11</option>" in installed
    assert ">C++ 20</option>" in installed
    assert ">Rust</option>" in missing


@pytest.mark.parametrize("path", ["/nothing", "/tasks/01ARZ3NDEKTSV4RRFFQ69G5FAV", "/tasks?x=1"])
def test_an_error_is_a_page_for_people_and_a_document_for_programs(
    shared_site: Site, path: str
) -> None:
    browser = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"
    page = shared_site.get(path, headers={"Accept": browser})
    document = shared_site.get(path, headers={"Accept": "*/*"})
    assert page.status_code == document.status_code
    assert page.content_type.startswith("text/html")
    assert document.content_type == "application/problem+json"


def test_pages_need_no_other_site_and_no_inline_script(site: Site) -> None:
    task = site.submit()
    for path in ("/submit", "/tasks", f"/tasks/{task['id']}", "/executors", "/sign-in"):
        page = site.get(path).text
        assert not re.search(r'(?:src|href|action)="(?:https?:)?//', page)
        assert not re.search(r"<script(?![^>]* src=)|<style|\son\w+=|\sstyle=", page)
        for asset in re.findall(r'(?:src|href)="(/(?:static|bootstrap)[^"]+)"', page):
            with site.get(asset) as response:
                assert response.status_code == 200, asset


def test_executor_without_slots_breaks_no_page(site: Site) -> None:
    idle = Executor(site.judicator, "idle")
    idle.slots = 0
    idle.report()
    assert [site.get(page).status_code for page in ("/", "/executors")] == [200, 200]


def test_timeline_draws_aggregates_as_columns_and_links_a_fault_to_its_retry(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.submit()
    task, name = site.executor.take().task, site.executor.name
    fault = RunInterval(
        executor=name, begin=0, end=6, outcome=RunCategory.FAULT, task=task.id, user=task.user
    )
    retry = msgspec.structs.replace(fault, begin=30, end=60, outcome=RunCategory.RUNNING)
    aggregate = RunAggregate(
        executor=name, begin=12, end=15, outcome=RunCategory.SUCCESS, count=999, seconds=6
    )
    activity = Activity(now=60, runs=(fault, retry), aggregates=(aggregate,))
    monkeypatch.setattr(site.judicator.context.recent_runs, "activity", lambda _: activity)
    page = site.get("/").text
    assert '<line x1="10.0%" x2="50.0%"' in page
    assert '<path class="ended-success" d="M20.00 2.00' in page
    assert "1,000</strong> runs per minute" in page


def test_a_search_that_ran_out_of_time_offers_to_go_on(site, monkeypatch):
    page = TaskPage(items=(), total=0, total_is_lower_bound=True, next="0" * 26)
    monkeypatch.setattr(site.store, "search", lambda _: page)
    text = site.get("/tasks?search=x").text
    assert "No tasks found so far" in text
    assert f"search=x&amp;cursor={page.next}" in text

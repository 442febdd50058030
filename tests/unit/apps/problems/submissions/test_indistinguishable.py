"""Two submissions that differ only in what their problem does not show look the same on every route.

The command line and the Python client read only these routes.
"""

from __future__ import annotations

import io
import re
import zipfile
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from accord.core.grading.cases import combine_case_results, make_case_result
from accord.core.model.ids import TaskId
from accord.core.model.limits import MIB
from accord.core.model.result import EMPTY_CONTENT, Feedback, Result, StepResult, Verdict
from accord.core.model.user import Role
from accord.judicator.handlers.result_export import encode_record, result_record
from accord.system.clock import SystemClock
from tests.support.memory.blobs import MemoryBlobs
from tests.support.site import Site, open_site
from tests.unit.apps.problems.catalog.test_api import put_problem
from tests.unit.apps.problems.submissions.test_hidden_cases import (
    GROUP,
    PROGRAM,
    SAMPLE,
    LeakScenario,
    list_paths,
    read_path,
)

ASSIGNMENT = "/courses/algo/assignments/p"
GROUPS = [SAMPLE, GROUP, GROUP, GROUP]
VOLATILE_PATTERN = re.compile(
    r"[0-9A-Z]{26}"  # IDs
    r'|"form_key" value="\w+"'  # random
    r'|"key": ?"\w+"'  # it is derived from the assignment's random ID
    r"|\d{4}-\d\d-\d\d[T ][\d:.]+"  # the threat model names the times of a run's start and end
    r'|"rate": ?[\w.]+|>It took [^<]*'  # these follow from those times
    r"|(X-Request-Id|Content-Length|Date|Expires): .*",
)


def make_run(verdict: Verdict, message: str = "", **step: Any) -> Result:
    """Return the result of one test case."""
    defaults: dict[str, Any] = {
        "exit_code": 0,
        "wall_time": 0.1,
        "cpu_time": 0.1,
        "peak_memory": 10 * MIB,
    }
    feedback = Feedback(check="lines", message=message) if message else None
    return Result(verdict=verdict, execute=StepResult(**defaults | step), feedback=feedback)


RIGHT = make_run(Verdict.OK)
WRONG = make_run(Verdict.WRONG_ANSWER, "Line 1 differs.")
CRASH = make_run(Verdict.RUNTIME_ERROR, exit_code=1)
SLOW = make_run(
    Verdict.TIME_LIMIT, limit="cpu", wall_time=1.5, cpu_time=1.37, peak_memory=137 * MIB
)
OTHER_WRONG = make_run(Verdict.WRONG_ANSWER, "Line 137 differs." * 9)
OTHER_CRASH = make_run(
    Verdict.RUNTIME_ERROR,
    exit_code=137,
    cpu_time=0.099,
    peak_memory=10 * MIB - 137,
    processes=13,
    bytes_written=137,
    stderr_truncated=True,
)
ALTERNATIVES = {
    "score": (SLOW, OTHER_WRONG, RIGHT),
    "tests": (RIGHT, OTHER_WRONG, OTHER_CRASH),
    "differences": (RIGHT, WRONG, OTHER_CRASH),
}
"""For each mode, hidden runs that must look like RIGHT, WRONG and CRASH."""


def judge_next(site: Site, hidden: tuple[Result, ...]) -> None:
    runs = (RIGHT, *hidden)
    cases = [make_case_result(run, 1.0, (0, 0), (0, 0)) for run in runs]
    steps = [run.execute for run in runs if run.execute]
    result = combine_case_results(None, cases, steps, EMPTY_CONTENT, EMPTY_CONTENT)
    job = site.executor.take()
    site.pass_time(2)
    site.executor.finish(job, replace(result, points=2.0))


def open_course(site: Site, show: str) -> tuple[str, str]:
    """Return the tokens of a teacher, and of a student who has the assignment p."""
    tina = site.token("tina", Role.TEACHER)
    put_problem(site, tina, "p", groups=GROUPS, show=show)
    added = site.post("/api/v1/courses/algo/students", json={"students": ["sam"]}, token=tina)
    site.call("PUT", f"/api/v1{ASSIGNMENT}", json={}, token=tina)
    return tina, (added.json or {})["items"][0]["token"]


def submit(site: Site, token: str, document: object) -> TaskId:
    response = site.post(f"/api/v1{ASSIGNMENT}/submissions", json=document, token=token)
    return TaskId((response.json or {})["id"])


def collect_views(site: Site, show: str, hidden: tuple[Result, ...]) -> dict[str, str]:
    """Return all that a student can read about a submission and a batch of one, by request."""
    _, sam = open_course(site, show)
    task = submit(site, sam, PROGRAM)
    judge_next(site, hidden)
    batch = submit(site, sam, [PROGRAM])
    judge_next(site, hidden)
    site.get(f"/api/v1/batches/{batch}?wait=20", token=sam)

    ids: dict[str, list[str]] = {
        "task_id": [task],
        "token": [task],
        "batch_id": [batch],
        "course": ["algo"],
        "problem": ["p"],
        "assignment": ["p"],
        "name": ["p", "algo", "stdout", "stderr"],
    }
    scenario = LeakScenario(site, sam, ids, [])
    paths = [
        *list_paths(scenario),
        *(
            f"{root}/tasks?status={status}"
            for root in ("", "/api/v1")
            for status in ("run_failed", "wrong_answer", "time_limit")
        ),
        f"/api/v1/tasks/{task}/cases?failed=true",
        "/api/v1/courses/algo/scores?format=csv",
        "/api/v1/courses/algo/scores?problem=p",
        f"/submissions/{task}?fields=*",
    ]

    views = {}
    for path in paths:
        site.executor.report()  # on a slow machine it would be lost meanwhile, with its languages
        views[path] = read_path(scenario, path, stream_chunks=None)
    # These routes show a periodic measurement, so compare what it reads.
    views["/storage"] = views["/api/v1/storage"] = str(site.store.usage_by_user())
    views["credit"] = str([executor.credit for executor in site.judicator.executors()])

    views["cancel"] = site.call("DELETE", f"/api/v1/tasks/{task}", token=sam).text
    views["attach"] = site.post(f"/api/v1/tasks/{task}/attach", token=sam).text
    views["duplicate"] = site.post(f"/api/v1{ASSIGNMENT}/submissions", json=PROGRAM, token=sam).text
    for tool in ("wait", "explain", "read_file"):
        call = {
            "id": 1,
            "method": "tools/call",
            "params": {"name": tool, "arguments": {"task": task}},
        }
        views[tool] = site.post("/mcp", json=call, token=sam).text

    record = result_record(site.judicator.get(task).task, MemoryBlobs(SystemClock()))
    views["webhook"] = encode_record(record).decode()

    return {
        VOLATILE_PATTERN.sub("*", name): VOLATILE_PATTERN.sub("*", text)
        for name, text in views.items()
    }


@pytest.mark.parametrize("show", ALTERNATIVES)
def test_runs_that_differ_only_in_hidden_behavior_look_the_same(tmp_path: Path, show: str) -> None:
    views = []
    for hidden in ((RIGHT, WRONG, CRASH), ALTERNATIVES[show]):
        with open_site(tmp_path, tokens=True, compat_apis=("judge0", "mcp")) as site:
            views.append(collect_views(site, show, hidden))
    first, second = views
    assert "2 of 4 points" in first["/tasks/*"]
    for name, text in first.items():
        assert second[name] == text, name


def test_staff_see_how_a_submission_failed_although_its_student_does_not(auth_site: Site) -> None:
    tina, sam = open_course(auth_site, "score")
    task = submit(auth_site, sam, PROGRAM)
    judge_next(auth_site, ALTERNATIVES["score"])
    expected = {
        tina: ("run_failed", "time_limit", 137 * MIB),
        sam: ("wrong_answer", "wrong_answer", None),
    }
    for token, fields in expected.items():
        (listed,) = (auth_site.get(f"/api/v1{ASSIGNMENT}/submissions", token=token).json or {})[
            "items"
        ]
        for body in (listed, auth_site.get(f"/api/v1/tasks/{task}", token=token).json or {}):
            assert (body["status"], body["verdict"], body["peak_memory"]) == fields
    export = auth_site.get("/api/v1/courses/algo/submissions.zip", token=tina)
    with zipfile.ZipFile(io.BytesIO(export.data)) as archive:
        assert b",time_limit," in archive.read("submissions.csv")


def test_page_of_a_rejudge_tells_the_teacher_the_real_cause(auth_site: Site) -> None:
    tina, sam = open_course(auth_site, "score")
    submit(auth_site, sam, PROGRAM)
    judge_next(auth_site, (RIGHT, WRONG, CRASH))
    put_problem(auth_site, tina, "p", groups=GROUPS, show="score")
    batch = auth_site.post(f"/api/v1{ASSIGNMENT}/rejudge", json={}, token=tina).json or {}
    judge_next(auth_site, ALTERNATIVES["score"])
    assert "time limit" in auth_site.get(f"/batches/{batch['id']}", token=tina).text


def test_new_version_does_not_reveal_the_verdicts_of_an_older_one(auth_site: Site) -> None:
    tina, sam = open_course(auth_site, "score")
    submit(auth_site, sam, PROGRAM)
    judge_next(auth_site, ALTERNATIVES["score"])
    put_problem(auth_site, tina, "p", groups=GROUPS, show="tests")
    assert "Test case 2: time limit" in auth_site.get(ASSIGNMENT, token=tina).text
    assert "Test case 2" not in auth_site.get(ASSIGNMENT, token=sam).text

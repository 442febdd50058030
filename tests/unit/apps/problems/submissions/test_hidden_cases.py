"""Hidden test cases stay hidden, whatever a submitter requests.

The fake executor leaks everything a program could have learned into every field it can fill, so these
tests do not depend on what a real executor omits.
"""

from __future__ import annotations

import hashlib
import itertools
import json
import re
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from accord.apps.problems.client import ProblemStub
from accord.apps.problems.model.problem import ProblemVersion
from accord.core.model.ids import Digest
from accord.core.model.result import (
    CaseResult,
    Content,
    ErrorClass,
    ExceptionInfo,
    Failure,
    Feedback,
    Result,
    StackFrame,
    StepResult,
    Verdict,
    encode_cases,
    inline_content,
)
from accord.core.model.user import Role
from tests.support.site import Site
from tests.unit.apps.problems.catalog.test_api import put_problem

INPUT, EXPECTED_OUTPUT, CHECKER = "SECRET-INPUT-4711", "SECRET-ANSWER-0815", "# SECRET-CHECKER-1234"
GROUP = {"cases": [{"stdin": INPUT, "expected": EXPECTED_OUTPUT}]}
SAMPLE = {"sample": True, "cases": [{"stdin": "shown", "expected": "SHOWN"}]}
PROBLEM = {
    "audience": {"everyone": True},
    "groups": [GROUP, SAMPLE],
    "expected": {"type": "program", "language": "python", "source": CHECKER},
}
PROGRAM = {"language": "python", "source": "print(input())"}
PROBLEMS = "/api/v1/problems"


def leaky_result(text: str) -> Result:
    """Return a result that leaks ``text`` in every field of the second of two test cases."""
    feedback = Feedback(check="program", message=text, location=text, expected=text, actual=text)
    frame = StackFrame(file=text, line=1, function=text, locals={"x": text})
    raised = ExceptionInfo(
        type="ValueError", message=text, classes=("ValueError",), frames=(frame,)
    )
    printed = inline_content(f"SHOWN{text}".encode())
    step = StepResult(
        exit_code=71, stdout=printed, stderr=printed, exception=raised, wall_time=0.123456
    )

    ends = ((0, 5), (5, printed.size))
    cases = [
        CaseResult(
            verdict=verdict,
            exit_code=0 if verdict is Verdict.OK else 71,
            stdout=span,
            stderr=span,
            feedback=None if verdict is Verdict.OK else feedback,
        )
        for verdict, span in zip((Verdict.OK, Verdict.WRONG_ANSWER), ends, strict=True)
    ]

    return Result(
        verdict=Verdict.WRONG_ANSWER,
        execute=step,
        output_files={f"2/{text}": inline_content(text.encode()), f"2/large-{text}": LARGE},
        dropped_output_files=(text,),
        feedback=feedback,
        encoded_cases=encode_cases(cases),
        points=1.0,
    )


LARGE = Content(digest=Digest(hashlib.sha256(b"large").hexdigest()), size=5)


class LeakScenario(msgspec.Struct):
    """A server on which a problem's hidden test cases could have leaked."""

    site: Site
    token: str
    ids: dict[str, list[str]]
    """What stands for each parameter in a path."""
    secrets: list[str]


@pytest.fixture(params=["score", "tests", "tests, in a course"])
def scenario(auth_site: Site, request: pytest.FixtureRequest) -> LeakScenario:
    """What submitters see depends on the problem, and on whether their token is of a course."""
    show, _, course = request.param.partition(", in a ")
    teacher = auth_site.token("tina", Role.TEACHER)
    student = auth_site.token("sam", Role.SUBMITTER, course)
    document = PROBLEM | {"show": show}
    response = auth_site.call("PUT", f"{PROBLEMS}/p", json=document, token=teacher)
    assert response.status_code == 201, response.text
    version = ProblemStub(auth_site.judicator.channel).get_any_problem("p", 0)

    path = f"{PROBLEMS}/p/submissions"
    done = auth_site.post(path, json=PROGRAM, token=student).json or {}
    job = auth_site.executor.take()
    auth_site.executor.print(job, 0, INPUT.encode())
    auth_site.judicator.write_blob("large", 0, b"large")
    auth_site.judicator.commit_blob("large")
    auth_site.executor.finish(job, leaky_result(INPUT))

    failed = auth_site.post(path, json=PROGRAM, token=student).json or {}
    broken = Failure(error_class=ErrorClass.BAD_INPUT, message=f"The checker died on {INPUT}.")
    auth_site.executor.finish(auth_site.executor.take(), broken)

    batch = auth_site.post(path, json=[PROGRAM], token=student).json or {}
    auth_site.executor.finish(auth_site.executor.take(), leaky_result(INPUT))

    running = auth_site.post(path, json=PROGRAM, token=student).json or {}
    job = auth_site.executor.take()
    auth_site.executor.print(job, 0, INPUT.encode())

    digests = [*_digests(version), LARGE.digest]
    ids = {
        "task_id": [done["id"], failed["id"], running["id"]],
        "batch_id": [batch["id"]],
        "problem": ["p"],
        "sha256": digests,
        "name": ["p", "stdout", "stderr", "expected", "cases/1/stdin", f"outputs/2/{INPUT}"],
        "group": ["bad_input:bad_input:00000000"],
    }
    return LeakScenario(auth_site, student, ids, [INPUT, EXPECTED_OUTPUT, CHECKER, *digests])


def _digests(version: ProblemVersion) -> Iterator[str]:
    """Yield the digests that would confirm a guess or give access to the test cases."""
    yield version.case_pack.content.digest
    for text in (INPUT, EXPECTED_OUTPUT, CHECKER, f"SHOWN{INPUT}"):
        yield hashlib.sha256(text.encode()).hexdigest()


def list_paths(scenario: LeakScenario) -> list[str]:
    """Every path that can be read: of the API as its document has them, and all pages."""
    document = json.loads(scenario.site.get("/api/openapi.json", token=scenario.token).text)
    listed = {
        re.sub(r"{(\w+)}", r"<\1>", p) for p, item in document["paths"].items() if "get" in item
    }
    rules = {
        re.sub(r"<(?:\w+:)?(\w+)>", r"<\1>", rule.rule)
        for rule in scenario.site.app.url_map.iter_rules()
        if "GET" in (rule.methods or ()) and not rule.endpoint.endswith("static")
    }
    assert listed <= rules
    paths = []
    for rule in sorted(rules):
        names = re.findall(r"<(\w+)>", rule)
        for values in itertools.product(*(scenario.ids.get(name, ["1"]) for name in names)):
            path = rule
            for name, value in zip(names, values, strict=True):
                path = path.replace(f"<{name}>", value)
            paths.append(path)
    return paths


def read_path(scenario: LeakScenario, path: str, stream_chunks: int | None = 2) -> str:
    """Return the response's headers and body; of a stream, only the first chunks."""
    response = scenario.site.get(path, token=scenario.token, buffered=False)
    try:
        if response.mimetype == "text/event-stream":
            chunks = itertools.islice(response.response, stream_chunks)
            body = b"".join(p if isinstance(p, bytes) else str(p).encode() for p in chunks)
        else:
            body = response.get_data()
    finally:
        response.close()
    return f"{response.headers}{body.decode('utf-8', 'replace')}"


def test_no_route_leaks_hidden_cases_to_a_submitter(scenario: LeakScenario) -> None:
    paths = list_paths(scenario)
    assert f"/api/v1/tasks/{scenario.ids['task_id'][0]}/explain" in paths
    assert len(paths) > 50
    for path in paths:
        body = read_path(scenario, path)
        for secret in scenario.secrets:
            assert secret not in body.replace(path, ""), f"{path} tells {secret}"
        assert '"exit_code":71' not in body, path


def test_no_write_request_leaks_hidden_cases(scenario: LeakScenario) -> None:
    done, failed, _ = scenario.ids["task_id"]
    calls: list[tuple[str, str, Any]] = [
        ("POST", f"/api/v1/tasks/{done}/retry", None),
        ("POST", f"/api/v1/tasks/{done}/retry", {"stdin": "x"}),
        ("POST", f"/api/v1/tasks/{failed}/retry", {"limits": {"wall": 9}}),
        ("POST", f"/api/v1/tasks/{failed}/retry", None),
        ("POST", f"/api/v1/batches/{scenario.ids['batch_id'][0]}/replay", {"stdin": "x"}),
        ("POST", f"/api/v1/batches/{scenario.ids['batch_id'][0]}/retry", None),
        ("DELETE", f"/api/v1/tasks/{done}", None),
        ("POST", "/api/v1/tasks", {**PROGRAM, "stdin": {"sha256": scenario.ids["sha256"][0]}}),
        ("POST", "/api/v1/tasks", {**PROGRAM, "stdin": {"sha256": LARGE.digest}}),
    ]
    for method, path, body in calls:
        response = scenario.site.call(method, path, json=body, token=scenario.token)
        for secret in scenario.secrets[:-1]:
            asked_for = json.dumps(body)
            assert secret in asked_for or secret not in response.text, f"{path} tells {secret}"
        if isinstance(body, dict):
            assert response.status_code in {403, 404}, (path, response.text)


def test_problem_owner_sees_everything(scenario: LeakScenario) -> None:
    token = scenario.site.token("tina", Role.TEACHER)
    task = scenario.site.get(f"/api/v1/tasks/{scenario.ids['task_id'][0]}", token=token).json or {}
    assert task["feedback"]["actual"] == INPUT
    assert task["stdout"] == f"SHOWN{INPUT}"


def test_first_difference_is_shown_if_the_teacher_allows_it(auth_site: Site) -> None:
    teacher, student = auth_site.token("tina", Role.TEACHER), auth_site.token("sam", Role.SUBMITTER)
    document = PROBLEM | {"show": "differences"}
    auth_site.call("PUT", f"{PROBLEMS}/p", json=document, token=teacher)
    task = auth_site.post(f"{PROBLEMS}/p/submissions", json=PROGRAM, token=student).json or {}
    result = msgspec.structs.replace(leaky_result("difference"), output_files={})
    auth_site.executor.finish(auth_site.executor.take(), result)
    body = auth_site.get(task["links"]["self"], token=student).json or {}
    assert body["feedback"]["actual"] == "difference"
    assert (body["exit_code"], body["exception"], body["outputs"]) == (None, None, [])
    assert [case["verdict"] for case in body["cases"]] == ["ok", "wrong_answer"]


def test_problem_may_have_function_tests_and_shows_none(auth_site: Site) -> None:
    tina = auth_site.token("tina", Role.TEACHER)
    groups = [{"sample": True, "cases": [{"test": "assert f() == 'SECRET'"}]}]
    problem = put_problem(auth_site, tina, groups=groups, interactor={"protocol": "python"})
    assert (problem["max_score"], "SECRET" in str(problem)) == (1, False)

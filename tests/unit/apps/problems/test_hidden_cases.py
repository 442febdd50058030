"""What the tests of a problem are stays secret, whatever a submitter asks for.

The executor of this test tells everything that a program could have learned, in every field that it can
fill. So nothing here hangs on what a real one leaves out.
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
from accord.apps.problems.model import Version
from accord.core.model.ids import Digest
from accord.core.model.result import (
    CaseResult,
    Content,
    ErrorClass,
    Failure,
    Finding,
    Raised,
    Result,
    StackFrame,
    StepResult,
    Verdict,
    content,
)
from accord.core.model.user import Role
from tests.support.site import Site

INPUT, ANSWER, CHECKER = "SECRET-INPUT-4711", "SECRET-ANSWER-0815", "# SECRET-CHECKER-1234"
GROUP = {"cases": [{"stdin": INPUT, "expected": ANSWER}]}
SAMPLE = {"sample": True, "cases": [{"stdin": "shown", "expected": "SHOWN"}]}
PROBLEM = {
    "audience": {"everybody": True},
    "groups": [GROUP, SAMPLE],
    "expected": {"type": "program", "language": "python", "source": CHECKER},
}
PROGRAM = {"language": "python", "source": "print(input())"}
PROBLEMS = "/api/v1/problems"


def told(text: str) -> Result:
    """All that a program could tell of its input, in the second of two tests."""
    finding = Finding(check="program", message=text, where=text, expected=text, found=text)
    frame = StackFrame(file=text, line=1, function=text, locals={"x": text})
    raised = Raised(type="ValueError", message=text, kinds=("ValueError",), frames=(frame,))
    printed = content(f"SHOWN{text}".encode())
    step = StepResult(
        exit_code=71, stdout=printed, stderr=printed, raised=raised, wall_time=0.123456
    )
    ends = ((0, 5), (5, printed.size))
    cases = [
        CaseResult(
            verdict=verdict,
            exit_code=0 if verdict is Verdict.OK else 71,
            stdout=place,
            stderr=place,
            finding=None if verdict is Verdict.OK else finding,
        )
        for verdict, place in zip((Verdict.OK, Verdict.WRONG_ANSWER), ends, strict=True)
    ]
    return Result(
        verdict=Verdict.WRONG_ANSWER,
        execute=step,
        kept={f"2/{text}": content(text.encode()), f"2/large-{text}": LARGE},
        kept_dropped=(text,),
        finding=finding,
        cases=tuple(cases),
        points=1.0,
    )


LARGE = Content(digest=Digest(hashlib.sha256(b"large").hexdigest()), size=5)


class Asked(msgspec.Struct):
    """A platform on which the tests of a problem could have become known."""

    site: Site
    token: str
    ids: dict[str, list[str]]
    """What stands for each parameter in a path."""
    secrets: list[str]


@pytest.fixture(params=["score", "tests", "tests, in a course"])
def asked(guarded: Site, request: pytest.FixtureRequest) -> Asked:
    """What submitters see depends on the problem, and on whether their token is of a course."""
    show, _, course = request.param.partition(", in a ")
    teacher = guarded.token("tina", Role.TEACHER)
    student = guarded.token("sam", Role.SUBMITTER, course)
    document = PROBLEM | {"show": show}
    made = guarded.call("PUT", f"{PROBLEMS}/p", json=document, token=teacher)
    assert made.status_code == 201, made.text
    version = ProblemStub(guarded.judicator.channel).problem("p", 0, "")
    path = f"{PROBLEMS}/p/submissions"
    done = guarded.post(path, json=PROGRAM, token=student).json or {}
    job = guarded.executor.take()
    guarded.executor.print(job, 0, INPUT.encode())
    guarded.judicator.write_blob("large", 0, b"large")
    guarded.judicator.commit_blob("large")
    guarded.executor.finish(job, told(INPUT))
    failed = guarded.post(path, json=PROGRAM, token=student).json or {}
    broken = Failure(error_class=ErrorClass.BAD_INPUT, message=f"The checker died on {INPUT}.")
    guarded.executor.finish(guarded.executor.take(), broken)
    batch = guarded.post(path, json=[PROGRAM], token=student).json or {}
    guarded.executor.finish(guarded.executor.take(), told(INPUT))
    open_ = guarded.post(path, json=PROGRAM, token=student).json or {}
    job = guarded.executor.take()
    guarded.executor.print(job, 0, INPUT.encode())
    digests = [*_digests(version), LARGE.digest]
    ids = {
        "task_id": [done["id"], failed["id"], open_["id"]],
        "batch_id": [batch["id"]],
        "problem": ["p"],
        "sha256": digests,
        "name": ["p", "stdout", "stderr", "expected", "cases/1/stdin", f"outputs/2/{INPUT}"],
        "group": ["bad_input:bad_input:00000000"],
    }
    return Asked(guarded, student, ids, [INPUT, ANSWER, CHECKER, *digests])


def _digests(version: Version) -> Iterator[str]:
    """By these a guess could be confirmed, or the tests be read."""
    yield version.tests.pack.digest
    for text in (INPUT, ANSWER, CHECKER, f"SHOWN{INPUT}"):
        yield hashlib.sha256(text.encode()).hexdigest()


def _paths(asked: Asked) -> list[str]:
    """Every path that can be read: of the API as its document has them, and all pages."""
    document = json.loads(asked.site.get("/api/openapi.json", token=asked.token).text)
    listed = {
        re.sub(r"{(\w+)}", r"<\1>", p) for p, item in document["paths"].items() if "get" in item
    }
    rules = {
        re.sub(r"<(?:\w+:)?(\w+)>", r"<\1>", rule.rule)
        for rule in asked.site.app.url_map.iter_rules()
        if "GET" in (rule.methods or ()) and not rule.endpoint.endswith("static")
    }
    assert listed <= rules
    found = []
    for rule in sorted(rules):
        names = re.findall(r"<(\w+)>", rule)
        for values in itertools.product(*(asked.ids.get(name, ["1"]) for name in names)):
            path = rule
            for name, value in zip(names, values, strict=True):
                path = path.replace(f"<{name}>", value)
            found.append(path)
    return found


def _read(asked: Asked, path: str) -> str:
    """The answer, of a stream what comes at once."""
    answer = asked.site.get(path, token=asked.token, buffered=False)
    try:
        if answer.mimetype == "text/event-stream":
            pieces = itertools.islice(answer.response, 2)
            body = b"".join(p if isinstance(p, bytes) else str(p).encode() for p in pieces)
        else:
            body = answer.get_data()
    finally:
        answer.close()
    return f"{answer.headers}{body.decode('utf-8', 'replace')}"


def test_a_submitter_learns_nothing_of_hidden_tests_by_any_route(asked: Asked) -> None:
    paths = _paths(asked)
    assert f"/api/v1/tasks/{asked.ids['task_id'][0]}/certificate" in paths
    assert len(paths) > 50
    for path in paths:
        found = _read(asked, path)
        for secret in asked.secrets:
            assert secret not in found.replace(path, ""), f"{path} tells {secret}"
        assert '"exit_code":71' not in found, path


def test_what_a_submitter_asks_to_be_done_tells_nothing_either(asked: Asked) -> None:
    done, failed, _ = asked.ids["task_id"]
    calls: list[tuple[str, str, Any]] = [
        ("POST", f"/api/v1/tasks/{done}/retry", None),
        ("POST", f"/api/v1/tasks/{done}/retry", {"stdin": "x"}),
        ("POST", f"/api/v1/tasks/{failed}/retry", {"limits": {"wall": 9}}),
        ("POST", f"/api/v1/tasks/{failed}/retry", None),
        ("POST", f"/api/v1/batches/{asked.ids['batch_id'][0]}/replay", {"stdin": "x"}),
        ("POST", f"/api/v1/batches/{asked.ids['batch_id'][0]}/retry", None),
        ("DELETE", f"/api/v1/tasks/{done}", None),
        ("POST", "/api/v1/tasks", {**PROGRAM, "stdin": {"sha256": asked.ids["sha256"][0]}}),
        ("POST", "/api/v1/tasks", {**PROGRAM, "stdin": {"sha256": LARGE.digest}}),
    ]
    for method, path, body in calls:
        answer = asked.site.call(method, path, json=body, token=asked.token)
        for secret in asked.secrets[:-1]:
            asked_for = json.dumps(body)
            assert secret in asked_for or secret not in answer.text, f"{path} tells {secret}"
        if isinstance(body, dict):
            assert answer.status_code in {403, 404}, (path, answer.text)


def test_who_made_the_problem_sees_everything(asked: Asked) -> None:
    token = asked.site.token("tina", Role.TEACHER)
    task = asked.site.get(f"/api/v1/tasks/{asked.ids['task_id'][0]}", token=token).json or {}
    assert task["finding"]["found"] == INPUT
    assert task["stdout"] == f"SHOWN{INPUT}"


def test_a_first_difference_is_shown_where_the_teacher_says_so(guarded: Site) -> None:
    teacher, student = guarded.token("tina", Role.TEACHER), guarded.token("sam", Role.SUBMITTER)
    document = PROBLEM | {"show": "differences"}
    guarded.call("PUT", f"{PROBLEMS}/p", json=document, token=teacher)
    task = guarded.post(f"{PROBLEMS}/p/submissions", json=PROGRAM, token=student).json or {}
    result = msgspec.structs.replace(told("difference"), kept={})
    guarded.executor.finish(guarded.executor.take(), result)
    found = guarded.get(task["links"]["self"], token=student).json or {}
    assert found["finding"]["found"] == "difference"
    assert (found["exit_code"], found["exception"], found["outputs"]) == (None, None, [])
    assert [case["verdict"] for case in found["cases"]] == ["ok", "wrong_answer"]

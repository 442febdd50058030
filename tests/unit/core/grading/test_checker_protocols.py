"""The word of checker programs: what their exit codes, messages and files mean."""

from __future__ import annotations

import pytest

from accord.core.grading.checker_protocols import FEEDBACK, MESSAGE, JudgeAnswer, call_of, ruling_of
from accord.core.grading.checks import Asked, Ruling
from accord.core.model.errors import Invalid
from accord.core.model.result import StepResult, Verdict
from accord.core.model.spec import ProgramAnswer
from tests.support.builders import a_step


def ruled(
    protocol: str,
    code: int | None,
    complained: str = "",
    *,
    said: str = "",
    points: float = 1.0,
    limit: str | None = None,
    **left: str,
) -> Ruling | None:
    program = ProgramAnswer(execute=a_step(), protocol=protocol)
    answer = JudgeAnswer(
        verdict=Verdict.RUNTIME_ERROR if code or limit else Verdict.OK,
        step=StepResult(exit_code=code, limit=limit),
        said=said.encode(),
        complained=complained.encode(),
        left={f"{FEEDBACK}{name}.txt": text.encode() for name, text in left.items()},
    )
    return ruling_of(Asked(check=program, answers=True, points=points), program, answer)


def told(ruling: Ruling | None) -> tuple[str, str, float]:
    assert ruling is not None
    assert ruling.finding is not None
    return ruling.verdict, ruling.finding.message, ruling.share


@pytest.mark.parametrize(
    ("code", "complained", "expected"),
    [
        (1, "wrong answer 2nd words differ\n", ("wrong_answer", "2nd words differ", 1)),
        (1, "debugging\nwrong answer no", ("wrong_answer", "no", 1)),
        (2, "wrong output format Extra token", ("format_error", "Extra token", 1)),
        (8, "unexpected eof at the end", ("format_error", "at the end", 1)),
        (7, "points 5 half of it", ("ok", "half of it", 0.5)),
        (7, "points 0 nothing", ("wrong_answer", "nothing", 0)),
        (16, "partially correct (16) a bit", ("ok", "a bit", 0.16)),
        (0, "partially correct (0) nothing", ("wrong_answer", "nothing", 0)),
    ],
)
def test_a_testlib_checker_is_understood(code, complained, expected):
    assert told(ruled("testlib", code, complained, points=10)) == expected


def test_all_points_are_a_right_output():
    assert ruled("testlib", 0, "ok 3 numbers") is None
    assert ruled("testlib", 7, "points 10 all", points=10) is None
    assert ruled("testlib", 7, "points 12 more than there are", points=10) is None
    assert ruled("kattis", 42) is None
    assert ruled("kattis", 42, score="10", points=10) is None


@pytest.mark.parametrize(
    ("code", "left", "expected"),
    [
        (43, {"judgemessage": "31 is not 30\nmore"}, ("wrong_answer", "31 is not 30", 1)),
        (43, {}, ("wrong_answer", "The output validator rejected the output.", 1)),
        (42, {"score": "2.5"}, ("ok", "The output gets 25% of the points.", 0.25)),
        (42, {"score_multiplier": "0.5", "judgemessage": "slow"}, ("ok", "slow", 0.5)),
        (42, {"score": "0"}, ("wrong_answer", "The output gets 0% of the points.", 0)),
    ],
)
def test_an_output_validator_is_understood(code, left, expected):
    assert told(ruled("kattis", code, points=10, **left)) == expected


@pytest.mark.parametrize(
    ("protocol", "code", "complained", "more"),
    [
        ("testlib", 1, "Traceback (most recent call last):", {}),
        ("testlib", 3, "FAIL the answer is missing", {}),
        ("testlib", 7, "points many", {}),
        ("testlib", None, "wrong answer", {"limit": "cpu"}),
        ("kattis", 0, "", {}),
        ("kattis", 1, "Traceback", {}),
        ("kattis", 42, "", {"score": "many"}),
        ("accord", 1, "wrong answer", {}),
    ],
)
def test_a_checker_that_breaks_never_makes_a_wrong_answer(protocol, code, complained, more):
    with pytest.raises(Invalid, match="The program in expected failed"):
        ruled(protocol, code, complained, **more)


def test_each_protocol_has_its_arguments():
    own = a_step(command=("./judge",), args=("strict",))
    calls = {
        name: call_of(ProgramAnswer(execute=own, protocol=name), 0).execute.args
        for name in ("accord", "testlib", "kattis")
    }
    paths = ("results/stdin", "results/stdout", "results/answer")
    assert calls["accord"] == calls["testlib"] == ("strict", *paths)
    assert calls["kattis"] == ("results/stdin", "results/answer", "results/feedback/", "strict")
    assert MESSAGE.startswith("results/feedback/")

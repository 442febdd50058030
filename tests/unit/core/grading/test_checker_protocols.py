"""Checker protocols: the meaning of exit codes, messages and feedback files."""

from __future__ import annotations

import pytest

from accord.core.grading.checker_protocols import (
    FEEDBACK_DIR,
    JUDGE_MESSAGE_PATH,
    CheckerOutput,
    checker_spec,
    parse_custom_checker_output,
)
from accord.core.grading.checks import Check, CheckResult
from accord.core.model.errors import Invalid
from accord.core.model.result import StepResult, Verdict
from accord.core.model.spec import CustomChecker
from tests.support.builders import make_step


def check_result(
    protocol: str,
    code: int | None,
    stderr: str = "",
    *,
    stdout: str = "",
    points: float = 1.0,
    limit: str | None = None,
    **files: str,
) -> CheckResult | None:
    program = CustomChecker(execute=make_step(), protocol=protocol)
    checker_output = CheckerOutput(
        verdict=Verdict.RUNTIME_ERROR if code or limit else Verdict.OK,
        step=StepResult(exit_code=code, limit=limit),
        stdout=stdout.encode(),
        stderr=stderr.encode(),
        feedback_files={f"{FEEDBACK_DIR}{name}.txt": text.encode() for name, text in files.items()},
    )
    return parse_custom_checker_output(
        Check(config=program, checks_correctness=True, points=points), program, checker_output
    )


def summarize(result: CheckResult | None) -> tuple[str, str, float]:
    assert result is not None
    assert result.feedback is not None
    return result.verdict, result.feedback.message, result.share


@pytest.mark.parametrize(
    ("code", "stderr", "expected"),
    [
        (1, "wrong answer 2nd words differ\n", ("wrong_answer", "2nd words differ", 1)),
        (1, "debugging\nwrong answer no", ("wrong_answer", "no", 1)),
        (2, "wrong output format Extra token", ("format_error", "Extra token", 1)),
        (8, "unexpected eof at the end", ("format_error", "at the end", 1)),
        (1, "wrong answer partially correct (100)", ("wrong_answer", "partially correct (100)", 1)),
        (7, "points 5 partially correct (100)", ("ok", "partially correct (100)", 0.5)),
        (1, "read partially correct (100)\nwrong answer no", ("wrong_answer", "no", 1)),
        (7, "read points 10\npoints 5 half", ("ok", "half", 0.5)),
        (3, "partially correct (3) FAIL ", ("ok", "FAIL", 0.03)),
        (7, "points 5 half of it", ("ok", "half of it", 0.5)),
        (7, "points 0 nothing", ("wrong_answer", "nothing", 0)),
        (16, "partially correct (16) a bit", ("ok", "a bit", 0.16)),
        (0, "partially correct (0) nothing", ("wrong_answer", "nothing", 0)),
    ],
)
def test_testlib_checker_output_is_parsed(code, stderr, expected):
    assert summarize(check_result("testlib", code, stderr, points=10)) == expected


def test_full_points_mean_accepted():
    assert check_result("testlib", 0, "ok 3 numbers") is None
    assert check_result("testlib", 7, "points 10 all", points=10) is None
    assert check_result("kattis", 42) is None
    assert check_result("kattis", 42, score="10", points=10) == CheckResult(Verdict.OK, points=10)


@pytest.mark.parametrize(
    ("result", "share", "points"),
    [
        (check_result("testlib", 7, "points 12 more than there are", points=10), 1, 12),
        (check_result("testlib", 120, "partially correct (120)", points=10), 1, 12),
        (check_result("kattis", 42, score="12", points=10), 1, 12),
        (check_result("kattis", 42, score="-3", points=10), 0, -3),
    ],
)
def test_a_score_out_of_range_is_limited_with_a_warning(result, share, points):
    assert (result.verdict, result.share) == (Verdict.OK, share)
    assert f"awards {points} points, outside the range from 0 to 10" in result.score_warning


@pytest.mark.parametrize(
    ("code", "files", "expected"),
    [
        (43, {"judgemessage": "31 is not 30\nmore"}, ("wrong_answer", "31 is not 30", 1)),
        (43, {}, ("wrong_answer", "The output validator rejected the output.", 1)),
        (42, {"score": "2.5"}, ("ok", "The output gets 25% of the points.", 0.25)),
        (42, {"score_multiplier": "0.5", "judgemessage": "slow"}, ("ok", "slow", 0.5)),
        (42, {"score": "0"}, ("ok", "The output gets 0% of the points.", 0)),
    ],
)
def test_kattis_validator_output_is_parsed(code, files, expected):
    assert summarize(check_result("kattis", code, points=10, **files)) == expected


@pytest.mark.parametrize(
    ("protocol", "code", "stderr", "extra"),
    [
        ("testlib", 1, "Traceback (most recent call last):", {}),
        ("testlib", 3, "FAIL the answer is missing", {}),
        ("testlib", 3, "FAIL the jury lacks: partially correct (100)", {}),
        ("testlib", 7, "points many", {}),
        ("testlib", None, "wrong answer", {"limit": "cpu"}),
        ("kattis", 0, "", {}),
        ("kattis", 1, "Traceback", {}),
        ("kattis", 42, "", {"score": "many"}),
        ("kattis", 42, "", {"score": "inf"}),
        ("kattis", 42, "", {"score_multiplier": "1.5"}),
        ("kattis", 42, "", {"score_multiplier": "-1"}),
        ("kattis", 42, "", {"score": "1", "score_multiplier": "1"}),
        ("accord", 1, "wrong answer", {}),
    ],
)
def test_broken_checker_never_causes_wrong_answer(protocol, code, stderr, extra):
    with pytest.raises(Invalid, match="The program in expected failed"):
        check_result(protocol, code, stderr, **extra)


def test_each_protocol_has_its_arguments():
    own = make_step(command=("./judge",), args=("strict",))
    calls = {
        name: checker_spec(CustomChecker(execute=own, protocol=name), 0).execute.args
        for name in ("accord", "testlib", "kattis")
    }
    paths = ("results/stdin", "results/stdout", "results/answer")
    assert calls["accord"] == calls["testlib"] == ("strict", *paths)
    assert calls["kattis"] == ("results/stdin", "results/answer", "results/feedback/", "strict")
    assert JUDGE_MESSAGE_PATH.startswith("results/feedback/")

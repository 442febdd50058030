"""What the trials of a problem conclude from their outcomes."""

from __future__ import annotations

import pytest

from accord.grader.trials.decisions import Decision, DecisionCache, Flaw
from accord.grader.trials.validator import (
    _correct_by_empty_program,
    _find_checker_flaw,
    find_fixed_isolation,
)
from tests.unit.grader.builders import ASSERTIONS, make_outcome, make_problem, make_program

TRIAL_NAMES = ("expected output", "empty output", "larger numbers")


@pytest.mark.parametrize(
    ("verdicts", "flaw"),
    [
        (("ok", "format_error", "wrong_answer"), None),
        (("wrong_answer", "wrong_answer", "wrong_answer"), Flaw.CANNOT_RUN),
        (("ok", "ok", "wrong_answer"), Flaw.EMPTY_PASSES),
        (("ok", "wrong_answer", "ok"), Flaw.WRONG_PASSES),
        (("ok", "format_error", "format_error"), Flaw.CANNOT_RUN),
    ],
)
def test_a_checker_must_tell_right_from_wrong(verdicts, flaw):
    decision = _find_checker_flaw(dict(zip(TRIAL_NAMES, map(make_outcome, verdicts), strict=True)))
    assert (decision and decision.flaw) == flaw


@pytest.mark.parametrize(
    ("scores", "flaw"),
    [
        ((1, 0.01, 0.5), None),
        ((0.8, 0.01, 0.9), None),
        ((0, 0, 0), Flaw.CANNOT_RUN),
        ((1, 0, 1), Flaw.WRONG_PASSES),
        ((100, 0, 0.5), Flaw.CANNOT_RUN),
        ((1, 0, 2), Flaw.CANNOT_RUN),
    ],
)
def test_a_poor_output_may_earn_points_but_no_output_more_than_all(scores, flaw):
    outcomes = {
        name: make_outcome(
            score=min(score, 1),
            feedback_check="score_range" if score > 1 else None,
            labels={"max_points": "1"},
        )
        for name, score in zip(TRIAL_NAMES, scores, strict=True)
    }
    decision = _find_checker_flaw(outcomes)
    assert (decision and decision.flaw) == flaw


def test_testlibs_format_error_is_a_verdict_and_no_crash():
    outcomes = [
        make_outcome(v, score=1, labels={"max_points": "1"})
        for v in ("ok", "format_error", "format_error")
    ]
    assert _find_checker_flaw(dict(zip(TRIAL_NAMES, outcomes, strict=True))) is None


@pytest.mark.parametrize(("expected", "flaw"), [(None, None), ("ok", Flaw.CANNOT_RUN)])
def test_a_checker_may_fail_on_all_malformed_outputs_only_if_its_files_cannot_be_swapped(
    expected, flaw
):
    outcomes = [
        make_outcome(v, labels={"max_points": "1"}, score=1) for v in (expected, None, None)
    ]

    decision = _find_checker_flaw(
        dict(zip(TRIAL_NAMES, outcomes, strict=True)), may_have_only_scores=True
    )

    assert (decision and decision.flaw) == flaw


def test_a_checker_is_tried_only_on_alterations_that_change_the_outputs():
    row = {"inputs": [""], "outputs": ["a b c"], "checker": "exit(0)"}

    trials = make_problem(row).tests.plan_checker_trials()

    assert trials
    assert "other words" in trials.wrong
    assert "larger numbers" not in trials.wrong


@pytest.mark.parametrize(
    ("outcome", "flaw"),
    [
        (make_outcome("wrong_answer"), None),
        (make_outcome("ok"), Flaw.EMPTY_PASSES),
        (make_outcome(None, error_class="bad_input"), Flaw.CANNOT_RUN),
    ],
)
def test_an_empty_program_must_fail(outcome, flaw):
    program = make_program(ASSERTIONS, "")
    assert _correct_by_empty_program(Decision(), program, outcome).flaw == flaw


def test_a_solution_decides_whether_a_script_is_isolated():
    assert find_fixed_isolation(make_problem({**ASSERTIONS, "solution": "f = abs"})) is None
    assert find_fixed_isolation(make_problem(ASSERTIONS)) == Decision().isolation


def test_only_a_lasting_decision_is_remembered_and_only_for_its_context(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    lasting = Decision(flaw=Flaw.EMPTY_PASSES)
    cache = DecisionCache("python 3.11")

    cache.save("aa", lasting)
    cache.save("bb", Decision(flaw=Flaw.SOLUTION_FAILS, is_lasting=False))

    assert (cache.get("aa"), cache.get("bb")) == (lasting, None)
    assert DecisionCache("python 3.12").get("aa") is None

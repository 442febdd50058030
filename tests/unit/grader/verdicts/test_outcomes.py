"""What a line of a batch's results says about a sample."""

from __future__ import annotations

import pytest

from accord.core.lifecycle.status import Reason
from tests.unit.grader.builders import make_outcome


def test_a_failure_of_the_machine_is_no_verdict():
    assert not make_outcome(None, error_class="sandbox_fail", error="No space.").has_verdict


@pytest.mark.parametrize(
    ("verdict", "fields", "kind"),
    [
        ("wrong_answer", {}, "wrong answer"),
        (None, {"error_class": "bad_input"}, "bad input"),
        (None, {"reason": Reason.KILLS_EXECUTORS}, "kills executors"),
        ("wrong_answer", {"test_isolation": {"isolated": True, "unsupported": 1}}, "unsupported"),
        ("runtime_error", {"labels": {"refusal": "No code."}}, "no code"),
    ],
)
def test_what_a_sample_causes_is_a_failure_of_its_own_kind(verdict, fields, kind):
    outcome = make_outcome(verdict, **fields)
    assert (outcome.has_verdict, outcome.passed, outcome.failure_kind) == (True, False, kind)


def test_the_reason_for_a_limit_names_it_and_not_the_graders_own_call():
    outcome = make_outcome("time_limit", feedback="accord_call_all('f', b'') hit the time limit.")
    assert (outcome.reason, outcome.result) == (
        "Time limit. A call hit the time limit.",
        "timed out",
    )


@pytest.mark.parametrize(
    ("fields", "is_isolated"),
    [
        ({"isolation": "landlock"}, True),
        ({"isolation": "none"}, False),
        ({"labels": {"unisolated": "It is compiled with its tests."}}, False),
        ({"test_isolation": {"isolated": False}}, False),
    ],
)
def test_tests_are_isolated_only_in_a_sandbox_of_their_own(fields, is_isolated):
    assert make_outcome(**fields).is_isolated == is_isolated


def test_only_full_marks_pass():
    full, partial = (make_outcome(score=n, labels={"max_points": "2"}) for n in (2, 0.274))

    assert (full.passed, full.score) == (True, 1)
    assert (partial.passed, partial.score, partial.failure_kind) == (False, 0.137, "partial score")
    assert partial.result == "failed: Partial score: 0.137 of 1."


def test_a_score_out_of_range_is_no_pass():
    outcome = make_outcome(score=1, feedback_check="score_range", labels={"max_points": "1"})
    assert (outcome.passed, outcome.is_score_out_of_range) == (False, True)

"""Scores: which submission counts, by which version."""

from __future__ import annotations

from typing import Any

import pytest

from accord.apps.problems.model.assignment import Assignment
from accord.apps.problems.model.problem import ProblemEntry
from accord.apps.problems.model.scores import compute_scores, select_for_rejudge
from accord.apps.problems.model.target import Target
from accord.core.model.ids import ProblemName, TaskId, UserName
from accord.ports.store import TaskScore

SUM, SAM, TOM = ProblemName("sum"), UserName("sam"), UserName("tom")
MAX_POINTS = dict.fromkeys(range(1, 10), 10.0)


def make_target(version: int = 1, points: float = 0.0, **rules: Any) -> Target:
    entry = ProblemEntry(name=SUM, owner=TOM, version=version, latest_version=9, points=points)
    return Target(key=SUM, entry=entry, rules=Assignment(name=SUM, problem=SUM, **rules))


def make_attempt(
    id_: str, points: float | None, version: int = 1, of: str | None = None, **extra: Any
) -> TaskScore:
    """A task that judges a submission: its own, or that of another task."""
    status = "pending" if points is None else "wrong_answer"
    fields: dict[str, Any] = {"user": SAM, "status": status, "retry_of": of and TaskId(of)} | extra
    fields.setdefault("add_time", ord(id_))
    return TaskScore(task=TaskId(id_), problem=SUM, version=version, points=points, **fields)


@pytest.mark.parametrize(
    ("rules", "counts"),
    [
        ({}, "b"),
        ({"scoring_submission": "last"}, "c"),
        ({"max_attempts": 1}, "a"),
        ({"max_attempts": 2, "scoring_submission": "last"}, "b"),
    ],
)
def test_the_rules_say_which_submission_counts(rules: dict[str, Any], counts: str) -> None:
    attempts = [
        make_attempt("c", 2.0),
        make_attempt("a", 1.0),
        make_attempt("b", 3.0),
        make_attempt("d", None),
    ]
    (score,) = compute_scores(attempts, make_target(**rules), MAX_POINTS)
    assert (score.task, score.attempts) == (counts, 4)


def test_internal_failure_does_not_use_an_attempt() -> None:
    attempts = [
        make_attempt("a", None, status="failed"),
        make_attempt("b", 2.0),
        make_attempt("c", 3.0),
    ]
    (score,) = compute_scores(attempts, make_target(max_attempts=1), MAX_POINTS)
    assert (score.task, score.score, score.attempts) == ("b", 2.0, 2)


def test_nothing_has_a_score_until_there_is_a_verdict() -> None:
    (score,) = compute_scores(
        [make_attempt("a", None), make_attempt("b", None, status="failed")],
        make_target(),
        MAX_POINTS,
    )
    assert (score.score, score.attempts) == (None, 1)  # what a machine failed at is no attempt


@pytest.mark.parametrize(("used", "shown"), [(1, 1.0), (2, 2.0), (3, 2.0), (4, 4.0), (5, 4.0)])
def test_score_comes_from_the_active_version_or_the_latest_before_it(
    used: int, shown: float
) -> None:
    attempts = [
        make_attempt("a", 1.0),
        make_attempt("b", 2.0, 2, of="a"),
        make_attempt("c", 4.0, 4, of="b"),
        make_attempt("d", None, 5, of="a"),
    ]
    (score,) = compute_scores(attempts, make_target(version=used), MAX_POINTS, versions=True)
    assert (score.score, score.attempts) == (shown, 1)
    assert score.versions == {1: 1.0, 2: 2.0, 4: 4.0}


def test_submission_judged_only_by_a_later_version_counts() -> None:
    (score,) = compute_scores(
        [make_attempt("a", 3.0, 3), make_attempt("b", 4.0, 4, of="a")],
        make_target(version=2),
        MAX_POINTS,
    )
    assert (score.score, score.version) == (3.0, 3)


def test_rejudge_skips_submissions_already_judged_by_the_version() -> None:
    attempts = [
        make_attempt("a", 1.0),
        make_attempt("b", 1.0),
        make_attempt("c", 1.0, 2, of="a"),
        make_attempt("d", None, 2, of="b", status="failed"),
        make_attempt("e", None, 2),
    ]
    assert select_for_rejudge(attempts, 2) == ["b"]
    assert select_for_rejudge(
        [make_attempt("c", 1.0, of="gone"), make_attempt("d", 1.0, of="gone")], 2
    ) == ["c"]


def test_subtasks_are_combined_within_a_version_and_compared_as_fractions() -> None:
    attempts = [make_attempt("a", 1.0), make_attempt("b", 1.0), make_attempt("c", 7.0, 2)]
    (score,) = compute_scores(
        attempts,
        make_target(version=2),
        {1: 2.0, 2: 10.0},
        combine=lambda parts: sum(part.points or 0.0 for part, _ in parts),
    )
    assert (score.score, score.max_score, score.version) == (2, 2, 1)


def test_a_submission_that_no_rejudge_would_run_is_not_outdated() -> None:
    attempts = [
        make_attempt("a", None, status="cancelled"),
        make_attempt("b", 0.0, status="cancelled"),
        make_attempt("c", 1.0),
    ]
    (score,) = compute_scores(attempts, make_target(version=2), MAX_POINTS)
    assert score.outdated_submissions == len(select_for_rejudge(attempts, 2)) == 1

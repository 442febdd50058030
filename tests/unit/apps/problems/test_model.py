"""Scores: which submission counts, by which version."""

from __future__ import annotations

from typing import Any

import pytest

from accord.apps.problems.model import ProblemEntry, scores_of, to_judge
from accord.core.model.ids import ProblemName, TaskId, UserName
from accord.ports.store import Attempt

SUM, SAM, TOM = ProblemName("sum"), UserName("sam"), UserName("tom")


def an_entry(**changes: Any) -> ProblemEntry:
    fields: dict[str, Any] = {"name": SUM, "owner": TOM, "version": 1, "newest": 9}
    return ProblemEntry(**fields | changes)


def run(
    id_: str, points: float | None, version: int = 1, of: str | None = None, **more: Any
) -> Attempt:
    """A task that judges a submission: its own, or that of another task."""
    status = "pending" if points is None else "wrong_answer"
    fields: dict[str, Any] = {"user": SAM, "status": status, "retry_of": of and TaskId(of)} | more
    return Attempt(task=TaskId(id_), problem=SUM, version=version, points=points, **fields)


@pytest.mark.parametrize(
    ("rules", "counts"),
    [
        ({}, "b"),
        ({"counts": "last"}, "c"),
        ({"attempts": 1}, "a"),
        ({"attempts": 2, "counts": "last"}, "b"),
    ],
)
def test_the_rules_say_which_submission_counts(rules: dict[str, Any], counts: str) -> None:
    attempts = [run("c", 2.0), run("a", 1.0), run("b", 3.0), run("d", None)]
    (score,) = scores_of(attempts, an_entry(**rules))
    assert (score.task, score.attempts) == (counts, 4)


def test_what_a_machine_failed_at_takes_no_attempt_away() -> None:
    attempts = [run("a", None, status="failed"), run("b", 2.0), run("c", 3.0)]
    (score,) = scores_of(attempts, an_entry(attempts=1))
    assert (score.task, score.score, score.attempts) == ("b", 2.0, 2)


def test_nothing_has_a_score_until_there_is_a_verdict() -> None:
    (score,) = scores_of([run("a", None), run("b", None, status="failed")], an_entry())
    assert (score.score, score.attempts) == (None, 1)  # what a machine failed at is no attempt


@pytest.mark.parametrize(("used", "shown"), [(1, 1.0), (2, 2.0), (3, 2.0), (4, 4.0), (5, 4.0)])
def test_a_submission_counts_by_the_version_that_is_used_or_the_one_before(
    used: int, shown: float
) -> None:
    attempts = [
        run("a", 1.0),
        run("b", 2.0, 2, of="a"),
        run("c", 4.0, 4, of="b"),
        run("d", None, 5, of="a"),
    ]
    (score,) = scores_of(attempts, an_entry(version=used), versions=True)
    assert (score.score, score.attempts) == (shown, 1)
    assert score.versions == {1: 1.0, 2: 2.0, 4: 4.0}


def test_what_only_a_later_version_has_judged_counts_too() -> None:
    (score,) = scores_of([run("a", 3.0, 3), run("b", 4.0, 4, of="a")], an_entry(version=2))
    assert (score.score, score.version) == (3.0, 3)


def test_only_what_a_version_has_not_judged_is_judged_anew() -> None:
    attempts = [
        run("a", 1.0),
        run("b", 1.0),
        run("c", 1.0, 2, of="a"),
        run("d", None, 2, of="b", status="failed"),
        run("e", None, 2),
    ]
    assert to_judge(attempts, 2) == ["b"]
    assert to_judge([run("c", 1.0, of="gone"), run("d", 1.0, of="gone")], 2) == ["c"]

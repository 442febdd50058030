"""Audits: who erred together, who by chance, and tasks that have no one answer."""

from __future__ import annotations

import pytest

from accord.core.model.ids import ExecutorName
from accord.core.scheduling import reputation
from accord.core.scheduling.reputation import AuditPolicy

POLICY = AuditPolicy()


def answers(said: str) -> reputation.Answers:
    """Of executors x0, x1 and so on, a letter each."""
    return {ExecutorName(f"x{n}"): letter for n, letter in enumerate(said.replace(" ", ""))}


def wrong(said: str) -> set[str]:
    return set(reputation.findings(answers(said), POLICY).wrong)


def test_errors_by_chance_differ_and_end_an_audit() -> None:
    said = "l" + 20 * "t" + "m"
    assert wrong(said) == {"x0", "x21"}
    assert not reputation.erred_together(answers(said), POLICY)


def test_who_erred_alike_erred_together() -> None:
    said = "l" + 20 * "t" + "l"
    assert wrong(said) == {"x0", "x21"}
    assert reputation.erred_together(answers(said), POLICY)


def test_where_many_differ_the_task_is_to_blame_and_nobody_else() -> None:
    result = reputation.findings(answers(20 * "lt"), POLICY)
    assert (result.truth, result.right, result.wrong) == (None, frozenset(), frozenset())
    assert not reputation.erred_together(answers(20 * "lt"), POLICY)


def test_without_answers_nothing_is_found() -> None:
    assert reputation.findings({}, POLICY).truth is None


@pytest.mark.parametrize(
    ("said", "truth"),
    [("ll tt", None), ("l tt", "t"), ("lll tttt", None), ("lll tttttt", "t"), ("a b c d", None)],
)
def test_of_few_answers_at_most_a_third_may_differ(said: str, truth: str | None) -> None:
    assert reputation.findings(answers(said), POLICY).truth == truth

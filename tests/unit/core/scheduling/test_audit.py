"""Audits distinguish collusion, random errors and nondeterministic tasks."""

from __future__ import annotations

import pytest

from accord.core.model.ids import ExecutorName
from accord.core.scheduling import reputation


def audit_results(letters: str) -> reputation.AuditResults:
    """Return one result per letter, for executors x0, x1 and so on."""
    return {ExecutorName(f"x{n}"): letter for n, letter in enumerate(letters.replace(" ", ""))}


def wrong_executors(letters: str) -> set[str]:
    return set(reputation.evaluate_audit(audit_results(letters)).wrong)


def test_different_wrong_results_are_not_collusion() -> None:
    letters = "l" + 20 * "t" + "m"
    assert wrong_executors(letters) == {"x0", "x21"}
    assert not reputation.colluded(audit_results(letters))


def test_identical_wrong_results_are_collusion() -> None:
    letters = "l" + 20 * "t" + "l"
    assert wrong_executors(letters) == {"x0", "x21"}
    assert reputation.colluded(audit_results(letters))


def test_widespread_disagreement_blames_no_executor() -> None:
    result = reputation.evaluate_audit(audit_results(20 * "lt"))
    assert (result.majority_result, result.right, result.wrong) == (None, frozenset(), frozenset())
    assert not reputation.colluded(audit_results(20 * "lt"))


def test_no_results_establish_no_truth() -> None:
    assert reputation.evaluate_audit({}).majority_result is None


@pytest.mark.parametrize(
    ("letters", "truth"),
    [("ll tt", None), ("l tt", "t"), ("lll tttt", None), ("lll tttttt", "t"), ("a b c d", None)],
)
def test_small_audit_tolerates_at_most_a_third_dissenting(letters: str, truth: str | None) -> None:
    assert reputation.evaluate_audit(audit_results(letters)).majority_result == truth

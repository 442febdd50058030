"""What users had of the executors, and who is next by that."""

from __future__ import annotations

import pytest

from accord.core.model.ids import ExecutorName, TaskId, UserName
from accord.judicator.scheduler.evaluator import HALF_LIFE, SILENT, Shares

E1, E2 = ExecutorName("e1"), ExecutorName("e2")
ALICE, BOB = UserName("alice"), UserName("bob")
BOTH = (ALICE, BOB)


def run(shares: Shares, user: UserName, began: float, seconds: float, slots: int = 1) -> None:
    """One run from its beginning to its end."""
    key = (TaskId("t"), 0)
    shares.began(E1, [(key, user, slots)], began)
    shares.settle(E1, {key}, began + seconds / 2)
    shares.settle(E1, (), began + seconds)


def had(shares: Shares, now: float) -> dict[str, float]:
    return {str(u): c.had for u, c in shares.claimants(BOTH, now).items()}


@pytest.fixture
def shares() -> Shares:
    shares = Shares()
    shares.claimants(BOTH, 0.0)
    return shares


def test_users_are_charged_by_slots_and_time(shares: Shares) -> None:
    run(shares, ALICE, 0.0, 0.5)
    run(shares, BOB, 0.0, 0.5, slots=3)
    assert had(shares, 0.5) == {"alice": 0.5, "bob": 1.5}


def test_with_twice_the_weight_the_same_counts_half(shares: Shares) -> None:
    shares.weights = {BOB: 2.0}
    run(shares, ALICE, 0.0, 0.5)
    run(shares, BOB, 0.0, 0.5)
    assert had(shares, 0.5) == {"alice": 0.5, "bob": 0.25}


def test_what_runs_counts_as_long_as_it_is_expected_to_take_or_has_taken(shares: Shares) -> None:
    shares.began(E1, [((TaskId("a"), 0), ALICE, 1)], 0.0)
    assert had(shares, 0.1) == {"alice": 1.0, "bob": 0.0}
    assert had(shares, 9.0)["alice"] == 9.0


def test_half_of_what_is_over_is_forgotten_after_a_while(shares: Shares) -> None:
    run(shares, ALICE, 0.0, 0.5)
    had(shares, 1.0)
    assert had(shares, 1.0 + HALF_LIFE)["alice"] == pytest.approx(0.25, rel=0.01)


def test_who_comes_anew_waits_for_one_run_at_most_whatever_was_before(shares: Shares) -> None:
    for second in range(20):
        run(shares, ALICE, float(second), 1.0)
    run(shares, BOB, 20.0, 1.0)
    shares.wait(frozenset({BOB}), 21.0)
    assert had(shares, 21.0)["alice"] > 10.0
    shares.wait(frozenset(BOTH), 21.0)
    after = had(shares, 21.0)
    assert after["alice"] == pytest.approx(after["bob"] + 1.0, abs=0.01)


def test_who_had_least_is_next_and_of_the_same_who_is_named_first(shares: Shares) -> None:
    zoe = UserName("zoe")
    run(shares, ALICE, 0.0, 0.5)
    assert shares.least([ALICE, zoe, BOB], 1, 0.5) == [zoe]
    run(shares, zoe, 0.5, 0.2)
    assert shares.least([ALICE, zoe, BOB], 3, 0.7) == [BOB, zoe, ALICE]


def test_what_a_silent_executor_held_counts_no_longer(shares: Shares) -> None:
    shares.began(E2, [((TaskId("a"), 0), ALICE, 1)], 0.0)
    shares.settle(E2, {(TaskId("a"), 0)}, 0.0)
    assert had(shares, SILENT)["alice"] == SILENT
    gone = had(shares, SILENT + 2.0)["alice"]
    assert had(shares, 2 * SILENT)["alice"] < gone

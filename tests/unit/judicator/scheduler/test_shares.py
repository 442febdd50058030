"""Usage accounting per user, and the order that follows from it."""

from __future__ import annotations

import pytest

from accord.core.model.ids import TaskId, UserName
from accord.judicator.scheduler.fair_share import (
    USAGE_HALF_LIFE_SECONDS,
    FairShareTracker,
)

ALICE, BOB = UserName("alice"), UserName("bob")
BOTH = (ALICE, BOB)


def run(
    shares: FairShareTracker, user: UserName, began: float, seconds: float, slots: int = 1
) -> None:
    """One run from its beginning to its end."""
    key = (TaskId("t"), 0)
    shares.record_started(key, user, slots, began)
    shares.record_ended(key, began + seconds)


def usage(shares: FairShareTracker, now: float) -> dict[str, float]:
    return {str(u): c.usage for u, c in shares.claimants(BOTH, now).items()}


@pytest.fixture
def shares() -> FairShareTracker:
    shares = FairShareTracker()
    shares.claimants(BOTH, 0.0)
    return shares


def test_users_are_charged_by_slots_and_time(shares: FairShareTracker) -> None:
    run(shares, ALICE, 0.0, 0.5)
    run(shares, BOB, 0.0, 0.5, slots=3)
    assert usage(shares, 0.5) == {"alice": 0.5, "bob": 1.5}


def test_with_twice_the_weight_the_same_counts_half(shares: FairShareTracker) -> None:
    shares.weights = {BOB: 2.0}
    run(shares, ALICE, 0.0, 0.5)
    run(shares, BOB, 0.0, 0.5)
    assert usage(shares, 0.5) == {"alice": 0.5, "bob": 0.25}


def test_running_replica_is_charged_its_estimate_or_elapsed_time(shares: FairShareTracker) -> None:
    shares.record_started((TaskId("a"), 0), ALICE, 1, 0.0)
    assert usage(shares, 0.1) == {"alice": 1.0, "bob": 0.0}
    assert usage(shares, 9.0)["alice"] == 9.0


def test_past_usage_decays_with_the_half_life(shares: FairShareTracker) -> None:
    run(shares, ALICE, 0.0, 0.5)
    usage(shares, 1.0)
    assert usage(shares, 1.0 + USAGE_HALF_LIFE_SECONDS)["alice"] == pytest.approx(0.25, rel=0.01)


def test_returning_user_waits_at_most_one_run(shares: FairShareTracker) -> None:
    for second in range(20):
        run(shares, ALICE, float(second), 1.0)
    run(shares, BOB, 20.0, 1.0)
    shares.set_pending_users(frozenset({BOB}), 21.0)
    assert usage(shares, 21.0)["alice"] > 10.0
    shares.set_pending_users(frozenset(BOTH), 21.0)
    after = usage(shares, 21.0)
    assert after["alice"] == pytest.approx(after["bob"] + 1.0, abs=0.01)


def test_prefetched_runs_that_are_handed_back_delay_nobody(shares: FairShareTracker) -> None:
    keys = [(TaskId("t"), number) for number in range(300)]
    shares.set_pending_users(frozenset({ALICE}), 0.0)
    for key in keys:
        shares.record_started(key, ALICE, 1, 0.0)
    shares.set_pending_users(frozenset(BOTH), 0.9)
    for key in keys:
        shares.record_ended(key, 1.0, is_handed_back=True)
    assert usage(shares, 1.0) == {"alice": 0.0, "bob": 0.0}


def test_least_usage_goes_first_and_ties_keep_their_order(shares: FairShareTracker) -> None:
    zoe = UserName("zoe")
    run(shares, ALICE, 0.0, 0.5)
    assert shares.least_served([ALICE, zoe, BOB], 1, 0.5) == [zoe]
    run(shares, zoe, 0.5, 0.2)
    assert shares.least_served([ALICE, zoe, BOB], 3, 0.7) == [BOB, zoe, ALICE]

"""Under any faults, no task is lost, no replica has two results, and every task ends.

``cluster`` simulates the cluster and checks the invariants; ``trouble`` injects the faults. After each run
the faults stop, and every task must end within a bounded number of rounds.
"""

from __future__ import annotations

import random  # noqa: TID251 - seeded, and the seed is told
from collections import Counter

import pytest

from accord.core.lifecycle.status import Reason
from tests.unit.core.lifecycle.trouble import ACTIONS, POLICIES, FaultInjector

WALKS = 800
WALK_STEPS = 120


@pytest.mark.timeout(300)
@pytest.mark.parametrize("walks", [WALKS, pytest.param(20 * WALKS, marks=pytest.mark.soak)])
@pytest.mark.parametrize("quorum", [1, 2])
def test_invariants_hold_on_long_random_walks(quorum: int, walks: int) -> None:
    """Also checks that the walks reach every outcome."""
    coverage: Counter[str] = Counter()
    seed = random.randrange(2**32)
    for number in range(walks // quorum):
        print(f"seed {seed + number}, quorum {quorum}")  # noqa: T201 - shown when it fails
        random_walk(seed + number, quorum, coverage)
    assert coverage["runs of 40 steps"] == walks // quorum
    assert quorum == 1 or coverage["comparison runs"] >= 10
    # These are rare, or not of a single task.
    exempt = {Reason.NO_CONSENSUS, Reason.KILLS_EXECUTORS, Reason.DEPENDENCY_FAILED}
    for end in {"success", "cancelled", *Reason} - exempt:  # an unreached outcome is untested
        assert coverage[end] >= 1, (end, coverage)


def random_walk(seed: int, quorum: int, coverage: Counter[str]) -> None:
    rng = random.Random(seed)
    weights = [weight for weight, _, _ in ACTIONS]
    injector = FaultInjector(quorum)
    injector.submit(rng.choice(POLICIES))
    for _, action, choices in rng.choices(ACTIONS, weights, k=WALK_STEPS):
        injector.apply(action, {name: rng.choice(options) for name, options in choices.items()})
    injector.finish(coverage)

"""Under any faults, no task is lost, no replica has two results, and every task ends.

``cluster`` simulates the cluster and checks the invariants; ``trouble`` injects the faults. After each run
the faults stop, and every task must end within a bounded number of rounds.
"""

from __future__ import annotations

import random  # noqa: TID251 - seeded, and the seed is told
from collections import Counter
from itertools import product
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    rule,
    run_state_machine_as_test,
)

from accord.core.lifecycle.status import Reason
from tests.unit.core.lifecycle.trouble import ACTIONS, POLICIES, FaultInjector

RUNS, STEPS = 100, 50
WALKS, WALK_STEPS = 800, 120
COVERAGE: Counter[str] = Counter()

policies = st.sampled_from(POLICIES)
events = st.one_of(
    [
        st.sampled_from(
            [
                (action, dict(zip(strategy, args, strict=True)))
                for args in product(*strategy.values())
            ]
        )
        for weight, action, strategy in ACTIONS
        for _ in range(weight)
    ]
)


PHASES_WITHOUT_SHRINK = [phase for phase in Phase if phase is not Phase.shrink]
"""Shrinking a failure can take five minutes, so it is disabled."""


class Machine(RuleBasedStateMachine):
    """Fault injection driven by hypothesis."""

    quorum = 1

    def __init__(self) -> None:
        super().__init__()
        self.injector = FaultInjector(self.quorum)

    @initialize(policy=policies)
    def submit_first_task(self, policy: dict[str, Any]) -> None:
        self.injector.submit(policy)

    @rule(happening=events)
    def apply_action(self, happening: tuple[str, dict[str, Any]]) -> None:
        self.injector.apply(*happening)

    def teardown(self) -> None:
        self.injector.finish(COVERAGE)


class QuorumOfTwoMachine(Machine):
    """The same where two results must agree."""

    quorum = 2


def run_machine(machine: type[Machine], runs: int) -> None:
    COVERAGE.clear()
    run_state_machine_as_test(
        machine,
        settings=settings(
            max_examples=runs,
            stateful_step_count=STEPS,
            deadline=None,
            suppress_health_check=list(HealthCheck),
            phases=PHASES_WITHOUT_SHRINK,
        ),
    )


@pytest.mark.parametrize("runs", [RUNS, pytest.param(20 * RUNS, marks=pytest.mark.soak)])
def test_faults_never_lose_or_duplicate_results_and_every_task_ends(runs: int) -> None:
    run_machine(Machine, runs)
    assert COVERAGE["runs of 40 steps"] >= runs // 2, COVERAGE


@pytest.mark.parametrize("runs", [RUNS // 2, pytest.param(10 * RUNS, marks=pytest.mark.soak)])
def test_invariants_hold_with_a_quorum_of_two(runs: int) -> None:
    run_machine(QuorumOfTwoMachine, runs)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("walks", [WALKS, pytest.param(20 * WALKS, marks=pytest.mark.soak)])
@pytest.mark.parametrize("quorum", [1, 2])
def test_invariants_hold_on_long_random_walks(quorum: int, walks: int) -> None:
    """No shrinking, but far more steps. Also checks that the walks reach every outcome."""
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

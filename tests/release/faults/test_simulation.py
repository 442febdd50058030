"""About twenty minutes of simulated histories, and the proof that they notice a missing safeguard."""

from __future__ import annotations

import pytest

from accord.executor.jobs.state import JobState
from accord.judicator.scheduler.dispatch import Dispatcher
from accord.judicator.scheduler.fair_share import FairShareTracker
from accord.judicator.scheduler.sessions import Session
from tests.support.memory.store import MemoryStore
from tests.support.simulation.history import InvariantError, run_history, run_large_history

pytestmark = pytest.mark.timeout(600)

FIRST_SEED = 40
"""The earlier ones are in tests/unit and tests/integration."""
SEEDS_PER_TEST = 100
TEST_COUNT = 40
MAX_SEEDS_TO_NOTICE = 300


@pytest.mark.parametrize("number", range(TEST_COUNT))
def test_histories_keep_every_invariant(number):
    first = FIRST_SEED + number * SEEDS_PER_TEST
    for seed in range(first, first + SEEDS_PER_TEST):
        run_history(seed)


def test_large_history_keeps_every_invariant():
    run_large_history(1, executor_count=100, task_count=30_000)


def reconcile_nothing(self, session, held_replicas, finished, now):
    session.is_reconciled = True
    yield from ()


def assign_without_waking(self, now, assign=Dispatcher.assign):
    self._tasks.queues.woken.clear()
    return assign(self, now)


def confirm_everything(self, number):
    self.unconfirmed.clear()


@pytest.mark.parametrize(
    ("owner", "name", "replacement"),
    [
        pytest.param(MemoryStore, "_check_token", lambda *_: None, id="fence"),
        pytest.param(JobState, "schedule_report", lambda *_: None, id="executor's wake-up"),
        pytest.param(Dispatcher, "assign", assign_without_waking, id="leader's wake-up"),
        pytest.param(Dispatcher, "_reconcile", reconcile_nothing, id="reconciliation"),
        pytest.param(Session, "confirm", confirm_everything, id="resending"),
        pytest.param(FairShareTracker, "weight", lambda *_: 1.0, id="weights"),
    ],
)
def test_simulation_fails_without_a_safeguard(monkeypatch, owner, name, replacement):
    monkeypatch.setattr(owner, name, replacement)
    with pytest.raises(InvariantError, match="Replay it with"):  # noqa: PT012  # any seed
        for seed in range(MAX_SEEDS_TO_NOTICE):
            run_history(seed)

"""Executor reputation: updated in memory at once, flushed later and shared by all judicators."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from accord.core.lifecycle import state_machine
from accord.core.lifecycle.events import Claimed, Reported
from accord.core.model.errors import Unavailable
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.policy import Policy
from accord.core.model.result import ErrorClass, Failure
from accord.core.model.task import Task
from accord.core.scheduling.executor import Credit, Executor
from accord.core.scheduling.reputation import (
    ANY_TASK_CLASS,
    MAX_CLASSES_PER_EXECUTOR,
    Reliability,
    TrustPolicy,
)
from accord.judicator.state.executor_sessions import ExecutorCache
from accord.judicator.state.reputation import ReputationTracker
from tests.support.clock import FakeClock, FakeIds
from tests.support.judicator_helpers import make_result, make_task_request
from tests.support.memory.store import MemoryStore
from tests.support.samples import executor

E1 = ExecutorName("e1")
Pair = tuple[Reliability, Reliability | None]


class FaultyStore(MemoryStore):
    """A store that can fail, or let a concurrent write go first."""

    def __init__(self, clock: FakeClock) -> None:
        super().__init__(clock)
        self.down: set[str] = set()
        self.before_put: list[Any] = []
        self.puts = 0

    def put_reliability(self, records: Sequence[Pair]) -> list[bool]:
        if "reliability" in self.down:
            raise Unavailable
        self.puts += 1
        if self.before_put:
            self.before_put.pop(0)()
        return super().put_reliability(records)

    def add_credit(self, earned: Credit) -> None:
        if "credit" in self.down:
            raise Unavailable
        super().add_credit(earned)


class Bench:
    """A store with an executor, and as many judicators' reputations as a test wants."""

    def __init__(self) -> None:
        self.clock = FakeClock()
        self.store = FaultyStore(self.clock)
        self.ids = FakeIds()
        self.kicks = 0
        self.put("e1")

    def put(self, name: str, **changes: Any) -> Executor:
        """Store an executor."""
        stored = executor(name, **changes)
        self.store.put_executor(stored, None)
        return stored

    def reputation(self) -> ReputationTracker:
        """A new judicator's reputation, loaded from the store."""
        executors = ExecutorCache(self.store)
        executors.refresh()
        reputation = ReputationTracker(self.store, executors, TrustPolicy(), self._kick)
        reputation.flush()
        return reputation

    def _kick(self) -> None:
        self.kicks += 1

    def claimed(self, name: str = "e1", **changes: Any) -> Task:
        """A task that was sent to that executor."""
        now = self.store.now()
        task = state_machine.create_task(
            make_task_request(**changes), self.ids.new_task_id(now), now, Policy()
        )
        event = Claimed(
            number=0, executor=ExecutorName(name), registration=RegistrationId("s1"), owner="lab"
        )
        return state_machine.decide(task, event, now, Policy()).task

    def reported(self, task: Task, *, fails: bool = False) -> Task:
        """The task after its report."""
        replica = task.replicas[0]
        assert replica.executor
        assert replica.registration
        end = (
            Failure(error_class=ErrorClass.INTERNAL_FAIL, message="no") if fails else make_result()
        )
        event = Reported(
            number=0, executor=replica.executor, registration=replica.registration, end=end
        )
        return state_machine.decide(task, event, self.store.now(), Policy()).task

    def record_report(
        self, reputation: ReputationTracker, *, fails: bool = False, **changes: Any
    ) -> None:
        """Apply one report to ``reputation``."""
        before = self.claimed(**changes)
        reputation.observe_change(before, self.reported(before, fails=fails), self.store.now())

    def stored(self, class_: str = ANY_TASK_CLASS) -> Reliability:
        """The stored record of e1."""
        return next(
            r for r in self.store.reliability() if (r.executor, r.task_class) == (E1, class_)
        )


@pytest.fixture
def bench() -> Bench:
    return Bench()


def with_credit(task: Task, credit: float) -> Task:
    """The task with that credit for its replica."""
    replica = state_machine.replace(task.replicas[0], credit=credit)
    return state_machine.replace(task, replicas=(replica,))


def test_event_counts_at_once_and_is_written_on_flush(bench: Bench) -> None:
    reputation = bench.reputation()
    bench.record_report(reputation, fails=True)
    assert reputation.get_record(E1, ANY_TASK_CLASS).failures == 1
    assert bench.store.reliability() == []
    reputation.run(bench.store.now())
    assert bench.stored() == reputation.get_record(E1, ANY_TASK_CLASS)
    bench.record_report(reputation, fails=True)
    assert (reputation.get_record(E1, ANY_TASK_CLASS).failures, bench.stored().failures) == (2, 1)


def test_only_failures_trigger_an_early_flush(bench: Bench) -> None:
    reputation = bench.reputation()
    bench.record_report(reputation)
    assert bench.kicks == 0
    bench.record_report(reputation, fails=True)
    assert bench.kicks == 1
    bench.record_report(reputation, fails=True)
    assert bench.kicks == 1
    bench.clock.advance(1)
    bench.record_report(reputation, fails=True)
    assert bench.kicks == 2


def test_unchanged_replicas_record_nothing(bench: Bench) -> None:
    reputation = bench.reputation()
    task = bench.reported(bench.claimed())
    reputation.observe_change(task, task, bench.store.now())
    reputation.observe_change(task, state_machine.replace(task, name="x"), bench.store.now())
    reputation.flush()
    assert bench.store.reliability() == []
    assert bench.store.puts == 0


def test_classes_are_kept_apart(bench: Bench) -> None:
    reputation = bench.reputation()
    bench.record_report(reputation, fails=True, labels={"app": "seti"})
    bench.record_report(reputation)
    assert reputation.get_record(E1, "seti").failures == 1
    assert reputation.get_record(E1, ANY_TASK_CLASS).failures == 0
    assert reputation.get_record(E1, "never").failures == 0


def test_two_judicators_lose_nothing_of_each_other(bench: Bench) -> None:
    one, other = bench.reputation(), bench.reputation()
    for _ in range(2):
        bench.record_report(one, fails=True)
        bench.record_report(other, fails=True)
    one.flush()
    other.flush()  # its copy is stale, so it reapplies its events
    assert bench.stored().failures == 4
    assert bench.stored().quota == TrustPolicy().daily_quota - 4
    assert (
        one.get_record(E1, ANY_TASK_CLASS).failures,
        other.get_record(E1, ANY_TASK_CLASS).failures,
    ) == (2, 4)
    one.flush()
    assert one.get_record(E1, ANY_TASK_CLASS) == other.get_record(E1, ANY_TASK_CLASS)


def test_conflicted_flush_is_reapplied_to_the_winner(bench: Bench) -> None:
    one, other = bench.reputation(), bench.reputation()
    bench.record_report(other, fails=True)
    bench.store.before_put.append(other.flush)
    bench.record_report(one, fails=True)
    one.flush()
    assert bench.stored().failures == 2
    assert bench.store.puts == 3


def test_event_during_a_flush_is_kept_for_the_next(bench: Bench) -> None:
    reputation = bench.reputation()
    bench.store.before_put.append(lambda: bench.record_report(reputation, fails=True))
    bench.record_report(reputation, fails=True)
    reputation.flush()
    assert (bench.stored().failures, reputation.get_record(E1, ANY_TASK_CLASS).failures) == (1, 2)
    reputation.flush()
    assert bench.stored().failures == 2


def test_store_outage_loses_no_events_or_credit(bench: Bench) -> None:
    reputation = bench.reputation()
    before = bench.claimed()
    reputation.observe_change(before, with_credit(bench.reported(before), 2.5), bench.store.now())
    bench.store.down = {"reliability", "credit"}
    with pytest.raises(Unavailable):
        reputation.flush()
    bench.store.down = {"credit"}
    with pytest.raises(Unavailable):
        reputation.flush()
    bench.store.down = set()
    reputation.flush()
    reputation.flush()
    assert bench.stored().credit == 2.5
    assert bench.store.credit() == Credit(users={"alice": 2.5}, owners={"lab": 2.5})


def test_a_crash_loses_what_was_not_written_and_nothing_else(bench: Bench) -> None:
    reputation = bench.reputation()
    bench.record_report(reputation, fails=True)
    reputation.flush()
    bench.record_report(reputation, fails=True)
    assert bench.reputation().get_record(E1, ANY_TASK_CLASS).failures == 1


def test_a_crash_between_the_records_and_the_credit_loses_the_credit_of_users_alone(
    bench: Bench,
) -> None:
    reputation = bench.reputation()
    before = bench.claimed()
    reputation.observe_change(before, with_credit(bench.reported(before), 2.5), bench.store.now())
    bench.store.down = {"credit"}
    with pytest.raises(Unavailable):
        reputation.flush()
    assert (bench.stored().credit, bench.store.credit()) == (2.5, Credit())


def test_classes_over_the_limit_count_as_any(bench: Bench) -> None:
    reputation = bench.reputation()
    for number in range(MAX_CLASSES_PER_EXECUTOR + 5):
        bench.record_report(reputation, fails=True, labels={"app": f"a{number:04}"})
    reputation.flush()
    assert len(bench.store.reliability()) == MAX_CLASSES_PER_EXECUTOR + 1
    assert bench.stored().failures == 5
    assert reputation.get_record(E1, "yet another").failures == 5
    assert reputation.get_record(ExecutorName("e2"), "yet another").failures == 0
    assert bench.reputation().get_record(E1, "yet another").failures == 5


def test_forgotten_executor_is_cleared_on_all_judicators(bench: Bench) -> None:
    one, other = bench.reputation(), bench.reputation()
    bench.record_report(one, fails=True)
    one.flush()
    other.flush()
    bench.store.forget_executor(E1)
    one.forget(E1)
    assert one.get_record(E1, ANY_TASK_CLASS).failures == 0
    other.flush()
    assert other.get_record(E1, ANY_TASK_CLASS).failures == 0
    assert bench.store.reliability() == []


def test_events_of_unknown_executors_are_not_written(bench: Bench) -> None:
    reputation = bench.reputation()
    bench.record_report(reputation, fails=True)
    before = bench.claimed("gone")
    reputation.observe_change(before, bench.reported(before, fails=True), bench.store.now())
    reputation.flush()
    assert {r.executor for r in bench.store.reliability()} == {E1}


def test_release_ends_quarantine_and_suspension_of_every_class(bench: Bench) -> None:
    reputation = bench.reputation()
    for class_ in ("a", "b"):
        for _ in range(5):
            bench.record_report(reputation, fails=True, labels={"app": class_})
    reputation.release(E1)
    for class_ in ("a", "b"):
        record = bench.stored(class_)
        assert (record.failures, record.quarantined_until, record.suspended_until) == (0, 0.0, 0.0)
        assert record.quota < TrustPolicy().daily_quota


def test_new_installation_resets_the_record(bench: Bench) -> None:
    reputation = bench.reputation()
    bench.record_report(reputation, fails=True)
    reputation.reset(E1)
    assert bench.stored() == Reliability(executor=E1, task_class=ANY_TASK_CLASS)


def test_standings_explain_a_quarantine(bench: Bench) -> None:
    reputation = bench.reputation()
    for _ in range(5):
        bench.record_report(reputation, fails=True, labels={"app": "seti"})
    bench.record_report(reputation)
    stored_executor = next(iter(bench.store.executors()))
    any_, seti = reputation.reputations(stored_executor, bench.store.now())
    assert (any_.task_class, any_.note) == (ANY_TASK_CLASS, "")
    assert seti.note == (
        "quarantined for seti until 22:14 UTC after 5 failures in a row;"
        " then it gets one task as a test; only for the user whose tasks failed"
    )
    _, seti = reputation.reputations(stored_executor, bench.store.now() + 60)
    assert (
        seti.note
        == "gets one task of seti as a test, after 5 failures in a row; only for the user whose tasks failed"
    )


def test_what_was_sent_counts_against_the_days_quota(bench: Bench) -> None:
    bench.store.put_reliability(
        [(Reliability(executor=E1, task_class=ANY_TASK_CLASS, quota=1), None)]
    )
    reputation = bench.reputation()
    reputation.record_sent(E1, ANY_TASK_CLASS, 1, bench.store.now())
    stored_executor = next(iter(bench.store.executors()))
    (record,) = reputation.reputations(stored_executor, bench.store.now())
    assert (record.quota, record.sent_today) == (1, 1)
    assert record.note.startswith("has reached its quota of 1 tasks of any a day; ")

"""Everything that can happen in a simulated cluster, as named actions with plain arguments."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from accord.core.lifecycle.events import CancelRequested, Event, Lost, Tick, Unsendable
from accord.core.lifecycle.status import reason_of, status_of
from accord.core.model.ids import ExecutorName, TaskId
from accord.core.model.spec import LinesComparator, ProgramComparator, Spec
from tests.support.builders import make_spec, make_step
from tests.support.effects import Decision
from tests.unit.core.lifecycle.cluster import AFTER, BEFORE, Cluster, End

POLICIES: Sequence[dict[str, Any]] = (
    {},
    {"max_error_replicas": 1},
    {"max_lost_replicas": 1},
    {"max_total_replicas": 3},
    {"delay_bound": 10.0},
    {"deadline": 60.0},
    {"deadline": 50_000.0, "max_lost_replicas": 2},
    {"max_total_replicas": 4, "delay_bound": 10.0},
    {"comparator": ProgramComparator(execute=make_step()), "max_success_replicas": 4},
    {
        "comparator": ProgramComparator(execute=make_step()),
        "distinct": "executor",
        "deadline": 5000.0,
    },
    {"distinct": "executor"},
    {"homogeneous": "os", "max_total_replicas": 6},
    {"adaptive": True},
    {
        "adaptive": True,
        "comparator": LinesComparator(),
        "distinct": "executor",
        "max_success_replicas": 3,
    },
)

_INDEX = {"index": range(6)}
_FAULT = {"fault": ("", "", "", BEFORE, AFTER)}
_END = {
    "ending": ("result", "internal_fail", "hand back", "network_fail", "bad_input"),
    "stdout": (b"a", b"b", b"c"),
}

ACTIONS: Sequence[tuple[int, str, Mapping[str, Sequence[Any]]]] = (
    # weight, method name, choices for each argument
    (3, "submit", {"policy": POLICIES}),
    (5, "claim", {**_INDEX, **_FAULT, "arrives": (True, True, False)}),
    (1, "start", _INDEX),
    (4, "end", {**_INDEX, **_END}),
    (5, "deliver", {**_INDEX, **_FAULT}),
    (2, "run_one_replica", {**_INDEX, **_END, **_FAULT}),
    (3, "claim_comparison", {**_INDEX, **_FAULT, "arrives": (True, True, False)}),
    (3, "end_comparison", {**_INDEX, "ending": ("answer", "answer", "fail", "hand back")}),
    (1, "mark_comparison_unsendable", _INDEX),
    (3, "poll", _INDEX),
    (2, "run_periodic_jobs", {}),
    (
        3,
        "time_passes",
        {"seconds": (2.0, 8.0, 121.0, 3600.0, 20 * 86400.0), "swept": (False, True)},
    ),
    (1, "cancel", {**_INDEX, "fault": ("", BEFORE, AFTER)}),
    (1, "redeliver_old_message", {"index": range(30)}),
    (1, "report_from_clone", {"index": range(30), **_END}),
    (1, "claim_stale_replica", {**_INDEX, "number": range(4)}),
    (1, "restart", _INDEX),
    (1, "vanish", _INDEX),
    (1, "expire", {**_INDEX, **_FAULT}),
    (1, "mark_unsendable", _INDEX),
    (1, "slow_judicator_decides", {**_INDEX, "event_name": ("tick", "cancel", "lost", "message")}),
    (1, "slow_judicator_writes", _INDEX),
)


class NothingToPick(Exception):
    """The action has no possible target in the current state."""


def pick[T](items: Sequence[T], index: int) -> T:
    if not items:
        raise NothingToPick
    return items[index % len(items)]


def spec_of(quorum: int, **policy: Any) -> Spec:
    """Build a spec. With a quorum above one, replicas need not be distinct: a host may be needed twice."""
    quorum = max(quorum, 2) if policy.get("adaptive") else quorum  # fewer are refused
    distinct = "executor" if quorum == 1 else "none"
    policy = {"max_success_replicas": quorum, "distinct": distinct, **policy}
    return make_spec(min_quorum=quorum, target_replicas=quorum, **policy)


DELAYED_EVENTS: dict[str, Event] = {
    "tick": Tick(),
    "message": Tick(),
    "cancel": CancelRequested(),
    "lost": Lost(executor=ExecutorName("e0")),
}


class FaultInjector:
    """Applies actions to one simulated cluster."""

    def __init__(self, quorum: int = 1) -> None:
        self.quorum = quorum
        self.cluster = Cluster(hosts=3)
        self.delayed_decisions: list[Decision] = []
        self.steps = 0
        self.broken = False

    def apply(self, action: str, args: dict[str, Any]) -> None:
        self.steps += 1
        self.broken = True  # until this has gone well
        with contextlib.suppress(NothingToPick):
            getattr(self, action)(**args)
        self.broken = False

    # -- what goes on ----------------------------------------------------------------------

    def submit(self, policy: dict[str, Any]) -> None:
        if len(self.cluster.open_tasks()) < 3:
            self.cluster.submit(spec_of(self.quorum, **policy))

    def claim(self, index: int, fault: str, *, arrives: bool) -> None:
        host, task = pick(self.cluster.claimable(), index)
        self.cluster.claim(host, task, fault, arrives=arrives)

    def start(self, index: int) -> None:
        self.cluster.start(*pick(self.cluster.runs(), index))

    def end(self, index: int, ending: str, stdout: bytes) -> None:
        self.cluster.end(*pick(self.cluster.runs(), index), ending, stdout)

    def deliver(self, index: int, fault: str) -> None:
        self.cluster.deliver(*pick(self.cluster.messages(), index), fault)

    def poll(self, index: int) -> None:
        self.cluster.poll(pick(self.cluster.busy_hosts(), index))

    def run_one_replica(self, index: int, ending: str, stdout: bytes, fault: str) -> None:
        host, task = pick(self.cluster.claimable(), index)
        self.cluster.claim(host, task)
        if host.runs:
            self.cluster.end(host, list(host.runs)[-1], ending, stdout)
            self.cluster.deliver(host, host.spool[-1], fault)

    def claim_comparison(self, index: int, fault: str, *, arrives: bool) -> None:
        host, task = pick(self.cluster.claimable_comparisons(), index)
        self.cluster.claim_comparison(host, task, fault, arrives=arrives)

    def end_comparison(self, index: int, ending: str) -> None:
        self.cluster.end_comparison(*pick(self.cluster.running_comparisons(), index), ending)

    def mark_comparison_unsendable(self, index: int) -> None:
        _, task = pick(self.cluster.claimable_comparisons(), index)
        self.cluster.step(task, Unsendable(comparison=True))

    def run_periodic_jobs(self) -> None:
        self.cluster.sweep()
        self.cluster.assimilate()

    def time_passes(self, seconds: float, *, swept: bool) -> None:
        self.cluster.now += seconds
        if swept:
            self.cluster.sweep()

    def cancel(self, index: int, fault: str) -> None:
        self.cluster.step(pick(self.cluster.open_tasks(), index), CancelRequested(), fault)

    # -- what goes wrong -------------------------------------------------------------------

    def redeliver_old_message(self, index: int) -> None:
        message = pick(self.cluster.history[::-1], index)
        self.cluster.step(message.task, message.event)

    def report_from_clone(self, index: int, ending: str, stdout: bytes) -> None:
        """Repeat an earlier report under the same identity, with different contents."""
        delivered = [m for m in self.cluster.history[::-1] if isinstance(m.event, End)]
        message = pick(delivered, index)
        assert isinstance(message.event, End)
        self.cluster.step(message.task, self.cluster.end_event(message.event, ending, stdout))

    def claim_stale_replica(self, index: int, number: int) -> None:
        """A judicator claims from an outdated list of unsent replicas."""
        host = pick([h for h in self.cluster.hosts if h.alive], index)
        self.cluster.step(self.task(index), self.cluster.claim_event(host, number))

    def restart(self, index: int) -> None:
        self.cluster.restart(pick(self.cluster.dead_hosts() or self.cluster.busy_hosts(), index))

    def vanish(self, index: int) -> None:
        if len(self.cluster.dead_hosts()) < 2:
            self.cluster.vanish(pick(self.cluster.busy_hosts(), index))

    def expire(self, index: int, fault: str) -> None:
        self.cluster.expire(pick(self.cluster.busy_hosts(), index), fault)

    def mark_unsendable(self, index: int) -> None:
        if index == 0:  # keeps it rare
            self.cluster.step(pick(self.cluster.claimable(), 0)[1], Unsendable())

    def slow_judicator_decides(self, index: int, event_name: str) -> None:
        """Its write comes later, or never."""
        id_, event = self.task(index), DELAYED_EVENTS[event_name]
        if event_name == "message":
            message = pick(self.cluster.messages(), index)[1]
            id_, event = message.task, message.event
        self.delayed_decisions.append(self.cluster.decide(id_, event))

    def slow_judicator_writes(self, index: int) -> None:
        decision = pick(self.delayed_decisions, index)
        self.delayed_decisions.remove(decision)
        self.cluster.write(decision)

    # -- and in the end --------------------------------------------------------------------

    def finish(self, coverage: Counter[str]) -> None:
        """Stop the faults, assert that every task ends, and add what this run reached to ``coverage``."""
        if self.broken:
            return  # do not hide the original failure
        self.cluster.heal()
        coverage["runs of 40 steps"] += self.steps >= 40
        coverage["writes"] += self.cluster.writes
        coverage["comparison runs"] += sum(
            t.comparison.number for t in self.cluster.store.values() if t.comparison
        )
        for task in self.cluster.store.values():
            coverage[reason_of(task) or status_of(task)] += 1

    def task(self, index: int) -> TaskId:
        return pick(list(self.cluster.store), index)

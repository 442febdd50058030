"""What the loop knows about executors and stores only every few seconds: report times and reliability."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from accord.core.model.ids import ExecutorName
from accord.core.scheduling.executor import Executor, compute_reputation
from accord.core.scheduling.reputation import Reliability, TrustPolicy
from accord.judicator.loop.runner import SchedulerLoop
from accord.judicator.scheduler.messages import FlushRecords
from accord.ports.store import Store


class ExecutorPresence:
    """Reads the loop's memory on the leader, and the store on a follower. As a periodic job, it brings
    the store up to date.
    """

    name = "presence"
    interval_seconds = 0.0

    def __init__(self, loop: SchedulerLoop, store: Store, policy: TrustPolicy) -> None:
        self._loop = loop
        self._store = store
        self._policy = policy
        self._started_at = store.now()

    @property
    def up_since(self) -> float:
        """The end of the last known outage, during which executors could not report."""
        up_since = self._loop.peek_up_since()
        return self._started_at if up_since is None else up_since

    def last_report(self, executor: Executor) -> float:
        reported_at = self._loop.peek_last_report(executor)
        return executor.last_report if reported_at is None else reported_at

    def describe(self, executors: Iterable[Executor]) -> list[Executor]:
        """Return these executors with their last report, and their reputations sorted by task class."""
        now = self._store.now()
        executors = list(executors)
        records = self._read_reliability(executor.name for executor in executors)
        return [
            replace(
                executor,
                last_report=self.last_report(executor),
                reputations=tuple(
                    compute_reputation(record, self._policy, executor.info.slots, now)
                    for _, record in sorted(records.get(executor.name, {}).items())
                ),
            )
            for executor in executors
        ]

    def _read_reliability(
        self, names: Iterable[ExecutorName]
    ) -> Mapping[ExecutorName, Mapping[str, Reliability]]:
        if (in_memory := self._loop.peek_reliability(names)) is not None:
            return in_memory
        records: dict[ExecutorName, dict[str, Reliability]] = {}
        for record in self._store.reliability():
            records.setdefault(record.executor, {})[record.task_class] = record
        return records

    def run(self, now: float) -> int:  # noqa: ARG002  # required by PeriodicJob
        """Run one pass. Returns 0, to wait for the next interval."""
        if self._loop.is_leader:
            report_times = self._loop.call(FlushRecords())
            self._store.touch(report_times)
        return 0

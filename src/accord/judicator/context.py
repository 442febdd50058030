"""The objects shared by all parts of one judicator process."""

from __future__ import annotations

from collections.abc import Callable

from prometheus_client import CollectorRegistry

from accord.config import JudicatorSettings
from accord.core.model.policy import Policy
from accord.core.model.task import Task
from accord.core.scheduling.executor import LeaseTimeouts
from accord.core.scheduling.reputation import TrustPolicy
from accord.judicator.loop.listener import LoopListener
from accord.judicator.loop.presence import ExecutorPresence
from accord.judicator.loop.runner import SchedulerLoop
from accord.judicator.loop.task_updater import TaskUpdater
from accord.judicator.loop.watches import WatchRegistry
from accord.judicator.monitoring.recent_runs import RecentRunTracker
from accord.judicator.monitoring.run_history import RunCounter
from accord.judicator.records.blob_ledger import BlobLedger
from accord.judicator.records.executors import ExecutorCache
from accord.judicator.records.holds import HoldTracker
from accord.judicator.records.live_output import DropLiveOutput
from accord.judicator.records.pools import PoolRegistry
from accord.judicator.records.storage_quota import StorageQuota
from accord.judicator.records.submissions import SubmissionGate
from accord.judicator.records.toolchains import ToolchainRegistry
from accord.judicator.scheduler.turn import Rules
from accord.metrics.counters import ReplicaMetrics
from accord.ports.blobs import BlobStore
from accord.ports.clock import Clock
from accord.ports.store import Store


class JudicatorContext:
    """The ports, settings and shared state that handlers and periodic jobs depend on.

    Args:
        draw_random: Returns a random number in [0, 1).
        is_shared: Whether other judicators use the store.
    """

    def __init__(
        self,
        store: Store,
        blobs: BlobStore,
        clock: Clock,
        settings: JudicatorSettings,
        policy: Policy,
        trust_policy: TrustPolicy,
        draw_random: Callable[[], float],
        *,
        is_shared: bool,
    ) -> None:
        self.store = store
        self.blobs = BlobLedger(blobs, store, settings.blob_grace)
        self.clock = clock
        self.settings = settings
        self.policy = policy

        self.executors = ExecutorCache(store)
        self.submissions = SubmissionGate(lambda: self.pools.read_cached())
        self.pools: PoolRegistry = PoolRegistry(store, clock, self.submissions)
        self.toolchains = ToolchainRegistry(
            store, self.executors, self.pools, clock, settings.min_isolation
        )

        self.storage = StorageQuota(store, self.blobs, clock, settings)
        self.holds = HoldTracker(store, self.storage)
        self.watchers = WatchRegistry(clock)
        self.drop_output = DropLiveOutput(store)

        self.run_counter = RunCounter(store)
        self.recent_runs = RecentRunTracker(self.executors.get, self.run_counter.count)
        self.metrics_registry = CollectorRegistry()
        self._replica_metrics = ReplicaMetrics(
            self.metrics_registry, self.recent_runs.observe_change
        )

        self.listener = LoopListener(
            self.blobs, self.storage, self.executors, self.watchers, self._observe_change
        )
        rules = Rules(
            policy=policy,
            trust=trust_policy,
            lease=LeaseTimeouts(lease=settings.lease, reconnect=settings.reconnect),
            min_isolation=settings.min_isolation,
        )
        self.loop = SchedulerLoop(
            store, clock, rules, draw_random, self.listener, is_shared=is_shared
        )
        self.task_updater = TaskUpdater(self.loop)
        self.presence = ExecutorPresence(self.loop, store, trust_policy)

    def _observe_change(self, before: Task, after: Task, now: float) -> None:
        self._replica_metrics.observe_change(before, after, now)
        self.drop_output.observe_change(before, after, now)
        self.run_counter.observe_change(before, after, now)

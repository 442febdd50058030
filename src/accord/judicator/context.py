"""The objects shared by all parts of one judicator (scheduler) process. Their state is reloaded
from the store on restart.
"""

from __future__ import annotations

from collections.abc import Callable

from prometheus_client import CollectorRegistry

from accord.clock import BackgroundLoop
from accord.config import JudicatorSettings
from accord.core.model.policy import Policy
from accord.core.scheduling.reputation import TrustPolicy
from accord.judicator.state.executor_sessions import ExecutorCache, SessionRegistry
from accord.judicator.state.long_poll import PollRegistry, WatchRegistry
from accord.judicator.state.recent_runs import RecentRunTracker
from accord.judicator.state.reputation import ReputationTracker
from accord.judicator.state.run_history import RunCounter
from accord.judicator.state.storage_quota import StorageQuota
from accord.judicator.state.submissions import SubmissionGate
from accord.judicator.state.task_updater import TaskUpdater
from accord.judicator.state.toolchains import ToolchainRegistry
from accord.metrics.counters import ReplicaMetrics
from accord.ports.blobs import BlobStore
from accord.ports.clock import Clock
from accord.ports.store import Store

_IDLE_FLUSH_INTERVAL_SECONDS = 3600.0
"""The idle interval of the loop that stores executors' report times. It can be long, because each
newly connected executor wakes the loop.
"""


class JudicatorContext:
    """The ports, settings and shared state that handlers and periodic jobs depend on.

    ``request_flush`` is called when reputation changes should be stored without delay.
    """

    def __init__(
        self,
        store: Store,
        blobs: BlobStore,
        clock: Clock,
        settings: JudicatorSettings,
        policy: Policy,
        trust_policy: TrustPolicy,
        request_flush: Callable[[], None],
    ) -> None:
        self.store = store
        self.blobs = blobs
        self.clock = clock
        self.settings = settings
        self.policy = policy
        self.executors = ExecutorCache(store)
        self.reputation = ReputationTracker(store, self.executors, trust_policy, request_flush)
        self.toolchains = ToolchainRegistry(store, self.executors, clock, settings.min_isolation)
        self.run_counter = RunCounter(store)
        self.recent_runs = RecentRunTracker(
            self.executors.get, self.reputation.observe_change, self.run_counter.count
        )
        self.metrics_registry = CollectorRegistry()
        replica_metrics = ReplicaMetrics(self.metrics_registry, self.recent_runs.observe_change)
        self.storage = StorageQuota(store, blobs, clock, settings)
        self.task_updater = TaskUpdater(
            store, blobs, policy, replica_metrics.observe_change, self.executors.benchmarks
        )
        self.task_updater.on_grant = self.storage.record_result
        self.arrival_loop = BackgroundLoop("arrivals", self._flush_arrivals, clock)
        self.sessions = SessionRegistry(
            store, self.executors, settings.lease, self.reputation.reset, self.arrival_loop.wake
        )
        self.submissions = SubmissionGate()
        self.polls = PollRegistry(clock)
        self.watchers = WatchRegistry(clock)

    def _flush_arrivals(self) -> float:
        """Store the report times of newly connected executors, and return the seconds until the
        next call.

        The judicator to which they were connected before would otherwise declare them lost.
        """
        self.sessions.flush()
        return _IDLE_FLUSH_INTERVAL_SECONDS

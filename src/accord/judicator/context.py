"""The objects that all parts of one judicator use. After a restart they are filled from the store again."""

from __future__ import annotations

from collections.abc import Callable

from accord.clock import Loop
from accord.config import JudicatorSettings
from accord.core.model.policy import Policy
from accord.core.scheduling.reputation import TrustPolicy
from accord.judicator.state.executor_sessions import ExecutorCache, Registrations
from accord.judicator.state.long_poll import Polls, Watchers
from accord.judicator.state.recent_runs import RecentRuns
from accord.judicator.state.reputation import Reputation
from accord.judicator.state.storage_quota import StorageLimits
from accord.judicator.state.task_updater import Changes
from accord.metrics.counters import ReplicaMetrics
from accord.ports.blobs import Blobs
from accord.ports.clock import Clock
from accord.ports.store import Store

_NO_ARRIVAL = 3600.0
"""Seconds until arrivals are written down though there was none."""


class Shared:
    """See the module's docstring. ``learnt`` is called when there is much of executors to write down."""

    def __init__(
        self,
        store: Store,
        blobs: Blobs,
        clock: Clock,
        settings: JudicatorSettings,
        policy: Policy,
        trust: TrustPolicy,
        learnt: Callable[[], None],
    ) -> None:
        self.store = store
        self.blobs = blobs
        self.clock = clock
        self.settings = settings
        self.policy = policy
        self.executors = ExecutorCache(store)
        self.reputation = Reputation(store, self.executors, trust, learnt)
        self.runs = RecentRuns(self.executors.get, self.reputation.learn)
        self.tally = ReplicaMetrics(self.runs.learn)
        self.changes = Changes(store, blobs, policy, self.tally.learn, self.executors.benchmarks)
        self.arrivals = Loop("arrivals", self._write_arrivals, clock)
        self.registrations = Registrations(
            store, self.executors, settings.lease, self.reputation.renew, self.arrivals.kick
        )
        self.storage = StorageLimits(store, blobs, clock, settings)
        self.polls = Polls(clock)
        self.watchers = Watchers(clock)

    def _write_arrivals(self) -> float:
        """Write down at once who reports here now, lest the judicator that it left holds it for lost."""
        self.registrations.flush()
        return _NO_ARRIVAL

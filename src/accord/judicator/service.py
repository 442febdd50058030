"""Build a judicator (a scheduler node) from its RPC handlers and periodic jobs, and start and stop
it.

All state can be reloaded from the store, so any judicator on the same store can serve any call. Each call
is declared in a Protocol, and served by the handler that implements it.

The store's change feed wakes long polls (``state.long_poll``). Background threads run the periodic jobs of
the leader (``leader``) and of every judicator (``housekeeping``). All changes to stored tasks go through
``TaskUpdater``.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType

from accord import __version__, logs
from accord.config import JudicatorSettings
from accord.core.model.errors import NotRegistered, Unavailable
from accord.core.model.limits import DEFAULT_MAX_LIMITS, Limits
from accord.core.model.policy import Policy
from accord.core.scheduling.reputation import AuditPolicy, TrustPolicy
from accord.judicator.context import JudicatorContext
from accord.judicator.daemons.assimilator import AppendAssimilator
from accord.judicator.daemons.audits import Auditor
from accord.judicator.daemons.leader import LeaderJobs
from accord.judicator.daemons.periodic import JobRunner
from accord.judicator.daemons.transitioner import ExpireExecutors
from accord.judicator.extension import CompositeExtension, ExtensionFactory, Kernel
from accord.judicator.handlers.accounts import AccountHandler
from accord.judicator.handlers.batches import BatchHandler
from accord.judicator.handlers.cluster import ClusterHandler, NullCertificateAuthority, PeerCaller
from accord.judicator.handlers.environments import EnvironmentHandler, environment_bytes
from accord.judicator.handlers.executors import ExecutorAdminHandler
from accord.judicator.handlers.live_input import LiveInputHandler
from accord.judicator.handlers.schedulability import Schedulability
from accord.judicator.handlers.statistics import StatisticsHandler
from accord.judicator.handlers.task_reader import TaskReader
from accord.judicator.handlers.tasks import TaskFactory, TaskHandler
from accord.judicator.scheduler.claims import ReplicaClaimer
from accord.judicator.scheduler.evaluator import Evaluator, FairShareTracker
from accord.judicator.scheduler.intake import DropLiveOutput, ReportIntake
from accord.judicator.scheduler.reports import ReportHandler
from accord.judicator.state.dependencies import DependencyTracker
from accord.judicator.state.long_poll import ChangeFeedListener
from accord.judicator.state.storage_quota import UploadSpool
from accord.metrics import catalog
from accord.metrics.catalog import MetricSample
from accord.metrics.counters import SampleCollector
from accord.ports.assimilator import AUDIT_ASSIMILATOR, Assimilator
from accord.ports.blobs import BlobStore
from accord.ports.calls import HandlerChannel
from accord.ports.clock import Clock, IdGenerator
from accord.ports.judicator import JudicatorEndpoint, ServerStatus
from accord.ports.nodes import NodeCalls
from accord.ports.registry import RegisteredJudicator, Registry
from accord.ports.store import AccountStore, Store
from accord.ports.stub import JudicatorStub


class SyncExecutorPresence:
    """Stores when executors last reported, declares disconnected ones lost, and ends the sessions
    of those that are lost or have restarted.
    """

    name = "presence"
    interval_seconds = 0.0

    def __init__(self, context: JudicatorContext, expire_executors: ExpireExecutors) -> None:
        self._executors = context.executors
        self._sessions = context.sessions
        self._polls = context.polls
        self._expire_executors = expire_executors

    def run(self, now: float) -> int:
        """Run one pass. Returns 0, to wait for the next interval."""
        self._sessions.flush()
        self._executors.refresh_if_stale()
        self._expire_executors.expire_disconnected(now)
        for session in self._sessions.end_stale_sessions():
            self._polls.abort(session.name, NotRegistered(executor=session.name))
        return 0


class LoadUserWeights:
    """Loads the users' fair-share weights from the store."""

    name = "weights"
    interval_seconds = 5.0

    def __init__(self, store: AccountStore, *trackers: FairShareTracker) -> None:
        self._store = store
        self._trackers = trackers

    def run(self, now: float) -> int:  # noqa: ARG002  # required by PeriodicJob
        """Run one pass. Returns 0, to wait for the next interval."""
        users = self._store.users()
        weights = {user.name: user.weight for user in users if user.weight != 1.0}
        for tracker in self._trackers:
            tracker.weights = weights
        return 0


class DiscardStaleUploads:
    """Discards unfinished uploads that were abandoned."""

    name = "discard_stale_uploads"
    interval_seconds = 5.0

    def __init__(self, uploads: UploadSpool) -> None:
        self._uploads = uploads

    def run(self, now: float) -> int:  # noqa: ARG002  # required by PeriodicJob
        """Return the number of uploads discarded."""
        return self._uploads.discard_stale()


_log = logs.get_logger("judicator")


class JudicatorService(JudicatorStub):
    """Runs the handlers and periodic jobs. An RPC server exposes ``served``; local callers use the stub
    methods.

    ``start`` and ``stop`` are idempotent. The caller owns the store, the blob store and the registry, and
    closes them after ``stop``.

    Args:
        spool: A directory for unfinished uploads, used by this process alone.
        address: The address announced to the registry.
        assimilators: The handlers for finished tasks, by name.
        call_peer: Calls another judicator by address, with a timeout of a few seconds.
        servers: Returns the status of the etcd and MongoDB members.
        node_names: Returns the names of all judicator nodes, including those that are down.
        nodes: Issues certificates to nodes that join the cluster.
        apps: For each app, the function that creates its RPC handlers and jobs.
    """

    def __init__(
        self,
        *,
        store: Store,
        blobs: BlobStore,
        registry: Registry,
        clock: Clock,
        ids: IdGenerator,
        spool: Path,
        settings: JudicatorSettings = JudicatorSettings(),
        policy: Policy = Policy(),
        trust_policy: TrustPolicy = TrustPolicy(),
        audit_policy: AuditPolicy = AuditPolicy(),
        max_limits: Limits = DEFAULT_MAX_LIMITS,
        address: str = "",
        assimilators: Mapping[str, Assimilator] = MappingProxyType({}),
        call_peer: PeerCaller | None = None,
        servers: Callable[[], Sequence[ServerStatus]] = lambda: (),
        node_names: Callable[[], Sequence[str]] = lambda: (),
        nodes: NodeCalls | None = None,
        apps: Sequence[ExtensionFactory] = (),
    ) -> None:
        self._lock = threading.Lock()
        self._started = False
        self._stopped = False
        member = RegisteredJudicator(name=settings.name, address=address, version=__version__)
        self.context = context = JudicatorContext(
            store, blobs, clock, settings, policy, trust_policy, lambda: self.housekeeping.kick()
        )
        self.metrics_registry = context.metrics_registry
        self.metrics_registry.register(SampleCollector(self._read_samples))
        auditor = Auditor(context, ids, audit_policy)
        evaluator, volunteer_evaluator = (
            Evaluator(store, policy, settings.min_isolation, context.storage.filter_sendable)
            for _ in range(2)
        )
        dependencies = DependencyTracker(store, blobs, context.task_updater)
        task_factory = TaskFactory(
            store,
            blobs,
            ids,
            max_limits,
            policy,
            assimilators,
            context.storage.charge_tasks,
            context.submissions,
            dependencies,
            context.toolchains,
        )
        executor_admin = ExecutorAdminHandler(context)
        schedulability = Schedulability(context, lambda classes: self.extensions.forecast(classes))
        batches = BatchHandler(context, ids, task_factory, schedulability)
        accounts = AccountHandler(store, lambda token: self.extensions.check_token(token))
        kernel = Kernel(
            context=context,
            ids=ids,
            batches=batches,
            registry=registry,
            list_peer_addresses=lambda: [
                peer.address for peer in registry.judicators() if peer.name != member.name
            ],
            charge_usage=lambda user, usage: evaluator.shares.charge(user, usage, store.now()),
            accounts=accounts,
            list_running=lambda: self.extensions.list_running(),
        )
        self.extensions: CompositeExtension
        self.extensions = extensions = CompositeExtension(
            create_extension(kernel) for create_extension in apps
        )
        context.submissions.rules = extensions.submission_rules
        context.storage.get_other_usage = lambda: sum(
            (
                assimilator.storage_usage()
                for assimilator in assimilators.values()
                if isinstance(assimilator, AppendAssimilator)
            ),
            extensions.storage_usage() + environment_bytes(context.store),
        )
        self.leader = LeaderJobs(
            context,
            registry,
            member,
            task_factory,
            dependencies,
            {**assimilators, AUDIT_ASSIMILATOR: auditor},
            jobs=extensions.leader_jobs,
            blob_roots=extensions.blob_roots,
            forecast=extensions.forecast,
        )
        self._uploads = UploadSpool(blobs, clock, spool, settings.upload_space, context.storage)
        drop_output = DropLiveOutput(store)
        self.housekeeping = JobRunner(
            [
                SyncExecutorPresence(context, ExpireExecutors(context, settings.lease / 2)),
                # This job reads the cache of executors, which the previous job refreshes.
                context.reputation,
                auditor,
                DiscardStaleUploads(self._uploads),
                drop_output,
                LoadUserWeights(store, evaluator.shares, volunteer_evaluator.shares),
                context.storage,
                context.run_counter,
            ],
            store,
            clock,
            lambda: True,
            settings.lease / 5,
        )
        """The periodic jobs that every judicator runs."""
        self._feed_listener = ChangeFeedListener(
            store,
            context.polls,
            context.watchers,
            self.leader.batch_jobs.kick,
            self.leader.kick,
        )

        task_reader = TaskReader(context, schedulability)
        claimer = ReplicaClaimer(context, evaluator, ids.jitter)
        volunteer_claimer = ReplicaClaimer(context, volunteer_evaluator, ids.jitter)
        intake = ReportIntake(context, drop_output.schedule, max_limits.output)
        channel = HandlerChannel(
            [
                TaskHandler(
                    context,
                    task_factory,
                    task_reader,
                    executor_admin,
                    extensions.forecast,
                    evaluator,
                    dependencies,
                ),
                task_reader,
                LiveInputHandler(context, task_reader),
                batches,
                EnvironmentHandler(context),
                self._uploads,
                context.storage,
                ReportHandler(context, claimer, volunteer_claimer, intake),
                executor_admin,
                StatisticsHandler(context),
                accounts,
                ClusterHandler(
                    context,
                    self.leader.elector,
                    spool.parent,
                    call_peer,
                    servers,
                    node_names,
                    self._failing_jobs,
                ),
                nodes or NullCertificateAuthority(),
                *extensions.handlers,
            ]
        )
        super().__init__(channel)
        self.served = JudicatorEndpoint(channel, channel.calls, context.sessions)

    def start(self) -> None:
        """Subscribe to the change feed, so that no later write is missed, and start the threads."""
        with self._lock:
            if self._started or self._stopped:
                return
            self._started = True
        self._uploads.start()
        self._feed_listener.start()
        self.context.executors.refresh()
        self.context.reputation.flush()
        self.housekeeping.start()
        self.context.arrival_loop.start()
        self.leader.start()
        name = self.context.settings.name
        _log.info("The judicator started", extra={"action": "started", "judicator": name})

    def stop(self) -> None:
        """Release long polls, resign the leadership, stop the threads and flush buffered state."""
        with self._lock:
            if self._stopped:
                return
            self._stopped = True
        self.context.polls.close()
        self.context.watchers.close()
        if not self._started:
            return
        self.leader.stop()
        self.housekeeping.stop()
        self.context.arrival_loop.stop()
        self._feed_listener.stop()
        self.context.sessions.flush()
        self.context.reputation.flush()
        try:
            self.context.run_counter.run(self.context.clock.now())
        except Unavailable:
            _log.warning("The last run counts were not stored", extra={"action": "counts_lost"})
        _log.info("The judicator stopped", extra={"action": "stopped"})

    def _failing_jobs(self) -> dict[str, tuple[type[Exception], str]]:
        runners = (*self.leader.runners, self.housekeeping)
        return {name: error for runner in runners for name, error in runner.failing_jobs().items()}

    def _read_samples(self) -> list[MetricSample]:
        """Return the metrics that are computed at scrape time."""
        clock = self.context.clock
        store = self.context.store
        loops = (*self.leader.runners, self.housekeeping)
        jobs = [job for runner in loops for job in runner.counters.items()]
        return [
            MetricSample(catalog.IS_LEADER, self.leader.elector.is_leader),
            MetricSample(catalog.CLOCK_OFFSET, clock.now() - store.now()),
            *(
                MetricSample(catalog.PERIODIC_JOB_FAILURES, counters.failures, (name,))
                for name, counters in jobs
            ),
        ]

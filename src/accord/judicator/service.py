"""Build a judicator from its scheduler loop, RPC handlers and periodic jobs, and start and stop it.

Each call is declared in a Protocol, and served by the handler that implements it. Any judicator answers any
call: a follower forwards those that need the loop. Background threads run the periodic jobs of the leader
(``leader``) and of every judicator (``housekeeping``).
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType

from accord import __version__
from accord.config import JudicatorSettings
from accord.core.model.errors import Unavailable
from accord.core.model.ids import UserName
from accord.core.model.limits import DEFAULT_MAX_LIMITS, Limits
from accord.core.model.policy import Policy
from accord.core.scheduling.reputation import AuditPolicy, TrustPolicy
from accord.judicator.context import JudicatorContext
from accord.judicator.daemons.assimilator import AppendAssimilator
from accord.judicator.daemons.audits import Auditor
from accord.judicator.daemons.eviction import EvictionHandler
from accord.judicator.daemons.leader import LeaderJobs
from accord.judicator.daemons.periodic import JobRunner
from accord.judicator.extension import CompositeExtension, ExtensionFactory, Kernel
from accord.judicator.handlers.accounts import AccountHandler
from accord.judicator.handlers.batches import BatchHandler
from accord.judicator.handlers.cluster import ClusterHandler, NullCertificateAuthority, PeerCaller
from accord.judicator.handlers.dependencies import DependencyTracker
from accord.judicator.handlers.environments import (
    REFERENCE_READERS,
    EnvironmentHandler,
    describe_environment_storage,
)
from accord.judicator.handlers.executors import ExecutorAdminHandler
from accord.judicator.handlers.form_answers import FormAnswerHandler
from accord.judicator.handlers.live_input import LiveInputHandler
from accord.judicator.handlers.pools import PoolAssignmentHandler
from accord.judicator.handlers.reports import ExecutorConnections, ReportHandler
from accord.judicator.handlers.schedulability import Schedulability
from accord.judicator.handlers.statistics import StatisticsHandler
from accord.judicator.handlers.task_reader import TaskReader
from accord.judicator.handlers.tasks import TaskFactory, TaskHandler
from accord.judicator.loop.leadership import Leadership
from accord.judicator.loop.listener import LoopListener
from accord.judicator.loop.routing import LeaderRouter, PeerChannel
from accord.judicator.records.executors import ExecutorCache
from accord.judicator.records.storage_kinds import StorageKind, StorageKinds
from accord.judicator.records.storage_quota import UploadSpool
from accord.judicator.records.transfer_meter import TransferMeter
from accord.metrics import catalog
from accord.metrics.catalog import MetricSample
from accord.metrics.counters import SampleCollector
from accord.ports.assimilator import AUDIT_ASSIMILATOR, Assimilator
from accord.ports.blobs import BlobStore
from accord.ports.calls import HandlerChannel, remote_call_of
from accord.ports.clock import Clock, IdGenerator
from accord.ports.judicator import (
    JudicatorEndpoint,
    ServerStatus,
    ShareCalls,
    TransferCalls,
    TransferProgress,
)
from accord.ports.nodes import NodeCalls
from accord.ports.registry import RegisteredJudicator, Registry
from accord.ports.store import AccountStore, Store
from accord.ports.stub import JudicatorStub
from accord.system import logs


class RefreshExecutors:
    """Reloads the cache of executors."""

    name = "executors"
    interval_seconds = 0.0

    def __init__(self, executors: ExecutorCache) -> None:
        self._executors = executors

    def run(self, now: float) -> int:  # noqa: ARG002  # required by PeriodicJob
        """Run one pass. Returns 0, to wait for the next interval."""
        self._executors.refresh_if_stale()
        return 0


class LoadUserWeights:
    """Loads the users' fair-share weights from the store."""

    name = "weights"
    interval_seconds = 5.0

    def __init__(self, store: AccountStore, listener: LoopListener) -> None:
        self._store = store
        self._listener = listener

    def run(self, now: float) -> int:  # noqa: ARG002  # required by PeriodicJob
        """Run one pass. Returns 0, to wait for the next interval."""
        users = self._store.users()
        self._listener.weights = {user.name: user.weight for user in users if user.weight != 1.0}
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
        data_dir: The node's data directory, which the website names in commands for administrators.
        address: The address announced to the registry.
        assimilators: The handlers for finished tasks, by name.
        connect_peer: Returns a client for forwarding calls to the judicator at an address. None means
            that there is no other judicator.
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
        data_dir: str = "",
        address: str = "",
        assimilators: Mapping[str, Assimilator] = MappingProxyType({}),
        connect_peer: Callable[[str], PeerChannel] | None = None,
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
            store,
            blobs,
            clock,
            settings,
            policy,
            trust_policy,
            ids.jitter,
            is_shared=connect_peer is not None,
        )

        self.metrics_registry = context.metrics_registry
        self.metrics_registry.register(SampleCollector(self._read_samples))
        auditor = Auditor(context, ids, audit_policy)
        self.leadership = Leadership(
            store, registry, context.loop, clock, ids, member, self._observe_leader_change
        )

        dependencies = DependencyTracker(store, context.blobs, context.task_updater)
        task_factory = TaskFactory(context, ids, max_limits, assimilators, dependencies)
        # ``self.extensions`` is built below from these objects, so they reach it through lambdas.
        executor_admin = ExecutorAdminHandler(context, lambda: self.extensions.list_running())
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
            charge_usage=self._try_charge_usage,
            accounts=accounts,
            list_running=lambda: self.extensions.list_running(),
        )
        self.extensions: CompositeExtension
        self.extensions = extensions = CompositeExtension(
            create_extension(kernel) for create_extension in apps
        )

        reference_readers = {**REFERENCE_READERS, **extensions.reference_readers}
        store.index_values(reference_readers)
        context.submissions.rules = extensions.submission_rules
        context.submissions.lacks_language = schedulability.lacks_language
        storage_kinds = [
            describe_environment_storage(store),
            *extensions.storage_kinds,
            *(
                StorageKind(
                    name="results appended on the server", count_bytes=handler.storage_usage
                )
                for handler in assimilators.values()
                if isinstance(handler, AppendAssimilator)
            ),
        ]
        context.storage.kinds = StorageKinds(store, clock, storage_kinds, reference_readers)

        self.leader = LeaderJobs(
            context,
            task_factory,
            dependencies,
            {**assimilators, AUDIT_ASSIMILATOR: auditor},
            jobs=extensions.leader_jobs,
            value_prefixes=reference_readers.keys(),
            forecast=extensions.forecast,
        )

        self._uploads = UploadSpool(
            context.blobs, clock, spool, settings.upload_space, context.storage
        )
        self.transfers = TransferMeter(self._try_record_transfers)
        self.housekeeping = JobRunner(
            [
                self.transfers,
                context.presence,
                RefreshExecutors(context.executors),
                auditor,
                DiscardStaleUploads(self._uploads),
                context.drop_output,
                LoadUserWeights(store, context.listener),
                context.storage,
                context.holds,
                context.run_counter,
            ],
            store,
            clock,
            lambda: True,
            settings.lease / 5,
        )
        """The periodic jobs that every judicator runs."""

        context.listener.wake_batch_jobs = self.leader.batch_jobs.kick
        context.listener.wake_audits = self.housekeeping.kick

        task_reader = TaskReader(context, schedulability)
        handlers = HandlerChannel(
            [
                TaskHandler(
                    context,
                    task_factory,
                    task_reader,
                    executor_admin,
                    extensions.forecast,
                    dependencies,
                ),
                task_reader,
                LiveInputHandler(context, task_reader),
                batches,
                EnvironmentHandler(context),
                self._uploads,
                context.storage,
                context.holds,
                EvictionHandler(store, context.blobs),
                ReportHandler(context, max_limits.output),
                executor_admin,
                PoolAssignmentHandler(context, extensions.pools, self.leader.pool_jobs.kick),
                StatisticsHandler(context),
                accounts,
                FormAnswerHandler(store),
                ClusterHandler(
                    context,
                    self.leadership,
                    spool.parent,
                    data_dir,
                    call_peer,
                    servers,
                    node_names,
                    self._failing_jobs,
                    lambda: (context.blobs.warning(), extensions.describe_warnings()),
                ),
                nodes or NullCertificateAuthority(),
                *extensions.handlers,
            ]
        )

        self._router = LeaderRouter(handlers, context.loop, self.leadership, clock, connect_peer)
        super().__init__(self._router)
        self.served = JudicatorEndpoint(
            self._router, handlers.calls, ExecutorConnections(context.loop)
        )

    def start(self) -> None:
        """Start the threads. If there is no other leader, this judicator leads on return."""
        with self._lock:
            if self._started or self._stopped:
                return
            self._started = True
        self._uploads.start()
        self.context.executors.refresh()
        self.context.loop.start()
        self.leadership.start()
        self.housekeeping.start()
        self.leader.start()
        name = self.context.settings.name
        _log.info("The judicator started", extra={"action": "started", "judicator": name})

    def stop(self) -> None:
        """Stop the threads, flush buffered state, end the calls that wait, and hand over the leadership."""
        with self._lock:
            if self._stopped:
                return
            self._stopped = True
        self.leader.stop()
        self.housekeeping.stop()
        try:
            for job in (self.context.presence, self.context.run_counter):
                job.run(self.context.store.now())
            self.context.blobs.flush()
        except Unavailable:
            _log.warning("The last counts were not stored", extra={"action": "counts_lost"})
        self._router.close()
        self.context.watchers.close()
        self.leadership.stop()
        _log.info("The judicator stopped", extra={"action": "stopped"})

    def _observe_leader_change(self) -> None:
        self._router.observe_leader_change()
        self.leader.kick()

    def _try_charge_usage(self, user: UserName, slot_seconds: float) -> None:
        """Charge usage without waiting. A charge that meets no leader is lost, as is all usage then."""
        self._router.begin(remote_call_of(ShareCalls.charge_usage), (user, slot_seconds))

    def _try_record_transfers(self, transfers: Sequence[TransferProgress]) -> None:
        """Tell the leader without waiting. If there is none, ``policy.grace`` covers the lost seconds."""
        self._router.begin(remote_call_of(TransferCalls.record_transfers), (transfers,))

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
            MetricSample(catalog.IS_LEADER, self.context.loop.is_leader),
            MetricSample(catalog.CLOCK_OFFSET, clock.now() - store.now()),
            *(
                MetricSample(catalog.PERIODIC_JOB_FAILURES, counters.failures, (name,))
                for name, counters in jobs
            ),
        ]

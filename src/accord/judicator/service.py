"""The judicator keeps the tasks. This module puts its parts together.

It has no state that it could not read from the store again, so any judicator over the same store can answer
any call. Each call goes to the handler that inherits its Protocol; see ``ports.calls``.

Besides, threads pass on the store's notices (``polls``), and do the duties of the leader (``leader``) and
those of every judicator (``housekeeping``). ``changes`` is the one way to change a stored task.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType

from accord import logs
from accord.config import JudicatorSettings
from accord.core.model.errors import NotRegistered
from accord.core.model.limits import CAPS, Limits
from accord.core.model.policy import Policy
from accord.core.scheduling.reputation import AuditPolicy, TrustPolicy
from accord.judicator.context import Shared
from accord.judicator.daemons.assimilator import Append
from accord.judicator.daemons.audits import Audits
from accord.judicator.daemons.leader import Leader
from accord.judicator.daemons.periodic import Duties
from accord.judicator.daemons.transitioner import Expire
from accord.judicator.extension import Extend, Extensions, Kernel
from accord.judicator.handlers.accounts import AccountHandler
from accord.judicator.handlers.batches import BatchService
from accord.judicator.handlers.cluster import Ask, Members, NoAuthority
from accord.judicator.handlers.environments import EnvironmentService
from accord.judicator.handlers.executors import ExecutorControl
from accord.judicator.handlers.live_input import LiveInputs
from accord.judicator.handlers.statistics import Statistics
from accord.judicator.handlers.task_reader import TaskReader
from accord.judicator.handlers.tasks import Adding, Tasks
from accord.judicator.scheduler.claims import Claims
from accord.judicator.scheduler.evaluator import Evaluator, Shares
from accord.judicator.scheduler.reports import DropOutput, Reporting, ReportIntake
from accord.judicator.state.dependencies import Dependencies
from accord.judicator.state.long_poll import Notices
from accord.judicator.state.storage_quota import UploadSpool
from accord.metrics import catalog
from accord.metrics.catalog import Sample
from accord.ports.assimilator import AUDIT, Assimilator
from accord.ports.blobs import Blobs
from accord.ports.calls import HandlerChannel
from accord.ports.clock import Clock, Ids
from accord.ports.judicator import Served, Server
from accord.ports.nodes import Nodes, Signer
from accord.ports.registry import Member, Registry
from accord.ports.store import AccountStore, Store
from accord.ports.stub import JudicatorStub


class Presence:
    """Writes down who reported, and learns what became of executors elsewhere."""

    name = "presence"
    every = 0.0

    def __init__(self, shared: Shared, expire: Expire) -> None:
        self._executors = shared.executors
        self._registrations = shared.registrations
        self._polls = shared.polls
        self._expire = expire

    def run(self, now: float) -> int:
        """One pass. Never more to do at once."""
        self._registrations.flush()
        self._executors.recent()
        self._expire.run_cut_off(now)
        for reporter in self._registrations.drop_strangers():
            self._polls.end(reporter.name, NotRegistered(executor=reporter.name))
        return 0


class Weights:
    """Reads the weights of users from the store."""

    name = "weights"
    every = 5.0

    def __init__(self, store: AccountStore, shares: Shares) -> None:
        self._store = store
        self._shares = shares

    def run(self, now: float) -> int:  # noqa: ARG002  # part of the duty's shape
        """One pass. Never more to do at once."""
        users = self._store.users()
        self._shares.weights = {user.name: user.weight for user in users if user.weight != 1.0}
        return 0


class ForgetUploads:
    """UploadSpool that nobody goes on with."""

    name = "forget_uploads"
    every = 60.0

    def __init__(self, uploads: UploadSpool) -> None:
        self._uploads = uploads

    def run(self, now: float) -> int:  # noqa: ARG002  # part of the duty's shape
        """Forget those that are old enough; how many."""
        return self._uploads.forget()


_log = logs.get("judicator")


class JudicatorService(JudicatorStub):
    """Runs the handlers and the daemons. A server takes ``served``; callers in this process use the stub.

    ``start`` and ``stop`` may each be called twice. Store, blobs and registry belong to the
    caller, who closes them after ``stop``. ``spool`` is a directory for uploads, of this process
    alone; ``address`` is what the registry is told. ``ask`` asks another judicator by its address,
    within seconds; ``servers`` tells of what is below; ``nodes`` lets others into the cluster. ``apps``
    build the extensions; see ``extension``.
    """

    def __init__(
        self,
        *,
        store: Store,
        blobs: Blobs,
        registry: Registry,
        clock: Clock,
        ids: Ids,
        signer: Signer,
        spool: Path,
        settings: JudicatorSettings = JudicatorSettings(),
        policy: Policy = Policy(),
        trust: TrustPolicy = TrustPolicy(),
        audits: AuditPolicy = AuditPolicy(),
        caps: Limits = CAPS,
        address: str = "",
        handlers: Mapping[str, Assimilator] = MappingProxyType({}),
        ask: Ask | None = None,
        servers: Callable[[], Sequence[Server]] = lambda: (),
        nodes: Nodes | None = None,
        apps: Sequence[Extend] = (),
    ) -> None:
        self._lock = threading.Lock()
        self._started = self._stopped = False
        me = Member(name=settings.name, address=address)
        self.shared = shared = Shared(
            store, blobs, clock, settings, policy, trust, lambda: self.housekeeping.kick()
        )
        auditing = Audits(shared, ids, audits)
        evaluator = Evaluator(store, policy, settings.weakest_isolation, shared.storage.sendable)
        dependencies = Dependencies(store, blobs, shared.changes)
        adding = Adding(
            store, blobs, ids, caps, policy, handlers, shared.storage.admit, dependencies
        )
        control = ExecutorControl(shared)
        batches = BatchService(shared, ids, adding)
        kernel = Kernel(shared=shared, ids=ids, batches=batches)
        self.extensions = extensions = Extensions(extend(kernel) for extend in apps)
        shared.storage.besides = lambda: sum(
            (one.stored() for one in handlers.values() if isinstance(one, Append)),
            extensions.storage_usage(),
        )
        self.leader = Leader(
            shared,
            registry,
            me,
            adding,
            dependencies,
            {**handlers, AUDIT: auditing},
            jobs=extensions.leader_jobs,
            blob_roots=extensions.blob_roots,
            forecast=extensions.forecast,
        )
        self._uploads = UploadSpool(blobs, clock, spool, settings.upload_space, shared.storage)
        drop_output = DropOutput(store)
        self.housekeeping = Duties(
            [
                Presence(shared, Expire(shared, settings.lease / 2)),
                shared.reputation,  # after the executors are as the store has them
                auditing,
                ForgetUploads(self._uploads),
                drop_output,
                Weights(store, evaluator.shares),
                shared.storage,
            ],
            store,
            clock,
            lambda: True,
            settings.lease / 5,
        )
        """The duties of every judicator, with counters."""
        self._notices = Notices(
            store,
            clock,
            shared.polls,
            shared.watchers,
            self.leader.batch_duties.kick,
            self.leader.kick,
        )

        reading = TaskReader(shared, signer)
        statistics = Statistics(shared)
        claims = Claims(shared, evaluator, ids.jitter)
        results = ReportIntake(shared, drop_output.note, caps.output)
        channel = HandlerChannel(
            [
                Tasks(
                    shared, adding, reading, control, extensions.forecast, evaluator, dependencies
                ),
                reading,
                LiveInputs(shared, reading),
                batches,
                EnvironmentService(shared),
                self._uploads,
                shared.storage,
                Reporting(shared, claims, results),
                control,
                statistics,
                AccountHandler(store, extensions.check_token),
                Members(shared, self.leader.leadership, statistics, spool.parent, ask, servers),
                nodes or NoAuthority(),
                *extensions.handlers,
            ]
        )
        super().__init__(channel)
        self.served = Served(channel, channel.calls, shared.registrations)

    def start(self) -> None:
        """Begin: the feed first, so that no write after this goes unseen."""
        with self._lock:
            if self._started or self._stopped:
                return
            self._started = True
        self._uploads.start()
        self._notices.start()
        self.shared.executors.refresh()
        self.shared.reputation.flush()
        self.housekeeping.start()
        self.shared.arrivals.start()
        self.leader.start()
        name = self.shared.settings.name
        _log.info("The judicator serves", extra={"action": "started", "name_": name})

    def stop(self) -> None:
        """End: held calls are answered, the term is resigned, what is known is written down."""
        with self._lock:
            if self._stopped:
                return
            self._stopped = True
        self.shared.polls.close()
        self.shared.watchers.close()
        if not self._started:
            return
        self.leader.stop()
        self.housekeeping.stop()
        self.shared.arrivals.stop()
        self._notices.stop()
        self.shared.registrations.flush()
        self.shared.reputation.flush()
        _log.info("The judicator stopped", extra={"action": "stopped"})

    def samples(self) -> list[Sample]:
        """Return what this judicator counts of itself, for Prometheus."""
        clock, store = self.shared.clock, self.shared.store
        loops = (*self.leader.loops, self.housekeeping)
        jobs = [job for duties in loops for job in duties.counters.items()]
        return [
            Sample(catalog.LEADS, self.leader.leadership.leading),
            Sample(catalog.CLOCK_OFFSET, clock.now() - store.now()),
            *(Sample(catalog.DUTY_FAILURES, count.failures, (name,)) for name, count in jobs),
            *self.shared.tally.read(),
        ]

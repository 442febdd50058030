"""The executors known to this judicator (scheduler process): their sessions, their connections, and
a cache of their records.

An ``ExecutorSession`` is one registration that reports here. It holds no state that the store lacks, so an
executor may switch to another judicator at any time, which records its arrival at once.

A *registration* identifies one run of an executor process, from its start until it exits. The
executor keeps sending *reports*, of which the first carries its *hello*: a description of itself.
It is *lost* if it sends none within a timeout, the *lease*. A *replica* is one run of a task on one
executor.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress

import msgspec
from cachetools import LRUCache

from accord import logs
from accord.core.model.errors import (
    AccordError,
    DiskFull,
    Forbidden,
    Invalid,
    NameTaken,
    NotRegistered,
    Superseded,
    Unavailable,
)
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId, validate_name
from accord.core.model.serialization import encode
from accord.core.model.spec import ISOLATION_LEVELS
from accord.core.scheduling.executor import (
    MAX_BENCHMARK,
    MAX_SLOTS,
    Executor,
    ExecutorInfo,
    ExecutorState,
    LastContact,
)
from accord.judicator.state.versioned import cas_attempts
from accord.ports.reports import ConnectionListener, Report
from accord.ports.store import Store

POLL_CONNECTION = "poll"
PUSH_CONNECTION = "push"
"""An executor's two kinds of connection: one on which it polls for work, and one on which it pushes
results.
"""

ReplicaKey = tuple[TaskId, int]
"""The task id and the replica number."""

_log = logs.get_logger("judicator")
_replace = msgspec.structs.replace
MAX_EDIT_ATTEMPTS = 20
"""The attempts at updating an executor's record. They are fewer than for other records, because
each retry reads all executors.
"""
MAX_HELLO_BYTES = 32 << 10
"""The maximum size of an executor's description of itself. The records of all executors together
must fit into one response.
"""
MAX_EXECUTORS_PER_VOLUNTEER = 100
_MAX_DEFERRED_REGISTRATIONS = 1000
CACHE_MAX_AGE_SECONDS = 0.5
"""How long the list of executors is cached. This is shorter than the interval of the periodic jobs,
so that the jobs of one pass share one read.
"""


class ExecutorSession:
    """One registration of an executor. Only its active poll may touch ``cancel_sent_at`` and
    ``held_runs``.
    """

    def __init__(self, executor_name: ExecutorName, registration: RegistrationId) -> None:
        self.name = executor_name
        self.registration = registration
        self.last_report = 0.0
        self.is_disconnected = True
        """True if no report has arrived since the executor's last connection here closed."""
        self.last_sequences: dict[str, int] = {}
        self.is_ended = False
        self.cancel_sent_at: dict[ReplicaKey, float] = {}
        """By replica: when the executor was last told to stop it."""
        self.held_runs: frozenset[ReplicaKey] = frozenset()
        """The replicas known to be in progress on the executor. Live output is accepted for these."""


class _ConnectionState:
    """The connections of a registration. One may be counted before its first report is admitted."""

    def __init__(self) -> None:
        self.open_counts: Counter[str] = Counter()
        self.disconnected_at: float | None = None


class SessionRegistry(ConnectionListener):
    """Admits reports, and tracks the sessions, connections and report times of executors."""

    def __init__(
        self,
        store: Store,
        executors: ExecutorCache,
        lease: float,
        on_reinstalled: Callable[[ExecutorName], None],
        on_arrival: Callable[[], None] = lambda: None,
    ) -> None:
        self._on_reinstalled = on_reinstalled
        """Called with an executor name that a different installation has taken over."""
        self._on_arrival = on_arrival
        """Called when an executor starts reporting here. ``flush`` should follow soon."""
        self._store = store
        self._executors = executors
        self._lease = lease
        self._lock = threading.Lock()
        self._sessions: dict[ExecutorName, ExecutorSession] = {}
        self._connections: dict[tuple[ExecutorName, RegistrationId], _ConnectionState] = {}
        self._unflushed_report_times: dict[ExecutorName, float] = {}
        self._deferred_at: LRUCache[RegistrationId, float] = LRUCache(_MAX_DEFERRED_REGISTRATIONS)
        """When each registration was first told to wait, because it may come from a copy of a running
        executor's data directory.
        """
        self._needs_cleanup = False
        """True if a registration or its last connection ended since the last clean-up."""
        self.up_since = store.now()
        """The end of the last known outage, during which executors could not report."""

    # -- reports -------------------------------------------------------------------------

    def admit(self, report: Report, now: float) -> ExecutorSession:
        """Return the sender's session. Raises NotRegistered, NameTaken, Superseded or Invalid."""
        if report.hello is not None:
            session = self._register(report, report.hello, now)
        else:
            session = self._find_session(report) or self._adopt_registration(report)
        kind = POLL_CONNECTION if report.poll else PUSH_CONNECTION
        with self._lock:
            if session.is_ended:
                raise NotRegistered(executor=report.executor)
            if report.sequence < session.last_sequences.get(kind, report.sequence):
                raise Superseded(executor=report.executor)
            session.last_sequences[kind] = report.sequence
            has_arrived, session.is_disconnected = session.is_disconnected, False
            session.last_report = max(session.last_report, now)
            self._unflushed_report_times[session.name] = session.last_report
        if has_arrived:
            self._on_arrival()
        if report.draining:
            self._mark_draining(session)
        if report.poll:
            self._record_disk(report)
        return session

    def _record_disk(self, report: Report) -> None:
        def change(stored: Executor | None) -> Executor:
            if stored is None:
                raise NotRegistered(executor=report.executor)
            return _replace(stored, disk_full=report.disk_full)

        cached = self._executors.get(report.executor)
        if cached is not None and cached.disk_full != report.disk_full:
            with suppress(DiskFull):  # the store may share that disk; the next poll tries again
                self._executors.update(report.executor, change)

    def _find_session(self, report: Report) -> ExecutorSession | None:
        with self._lock:
            session = self._sessions.get(report.executor)
        return (
            session
            if session and session.registration == report.registration and not session.is_ended
            else None
        )

    def _adopt_registration(self, report: Report) -> ExecutorSession:
        """Create a session for a registration made at another judicator, or before this one started."""
        if not self._is_current(report.executor, report.registration):
            self._executors.refresh()
            if not self._is_current(report.executor, report.registration):
                raise NotRegistered(executor=report.executor)
        return self._get_or_create_session(report.executor, report.registration)

    def _get_or_create_session(
        self, executor_name: ExecutorName, registration: RegistrationId
    ) -> ExecutorSession:
        with self._lock:
            session = self._sessions.get(executor_name)
            if session is None or session.registration != registration or session.is_ended:
                if session is not None:
                    session.is_ended = True
                    self._needs_cleanup = True
                session = self._sessions[executor_name] = ExecutorSession(
                    executor_name, registration
                )
            return session

    # -- hello ---------------------------------------------------------------------------

    def _register(self, report: Report, info: ExecutorInfo, now: float) -> ExecutorSession:
        _validate_hello(report, info)
        if info.public:
            self._check_volunteer_limit(info)
        before, after = self._executors.update(
            info.name, lambda stored: self._apply_hello(stored, info, report.draining, now)
        )
        if before is not None and before.info.instance_key != after.info.instance_key:
            self._on_reinstalled(info.name)
        if before is not after:
            extra = {
                "action": "executor_registered",
                "executor": info.name,
                "registration": info.registration,
            }
            if before is not None and before.state is ExecutorState.LOST:
                extra["action"] = "executor_returned"
                _log.warning("Executor %s is back", info.name, extra=extra)
            else:
                _log.info("An executor registered", extra=extra)
        return self._get_or_create_session(info.name, info.registration)

    def _check_volunteer_limit(self, info: ExecutorInfo) -> None:
        others = [e for e in self._executors.all() if e.info.public and e.name != info.name]
        if sum(e.info.owner == info.owner for e in others) >= MAX_EXECUTORS_PER_VOLUNTEER:
            raise Forbidden(
                f"{info.owner} has reached the limit of {MAX_EXECUTORS_PER_VOLUNTEER} executors. Ask "
                "an administrator to forget those that are gone."
            )

    def _apply_hello(
        self,
        stored: Executor | None,
        info: ExecutorInfo,
        draining: bool,  # noqa: FBT001  # a field of the report
        now: float,
    ) -> Executor:
        state = ExecutorState.DRAINING if draining else ExecutorState.ONLINE
        if stored is None:
            return Executor(info=info, state=state, registered=now, last_report=now)
        if stored.info.instance_key != info.instance_key:
            if self._is_alive(stored, now):
                raise NameTaken(
                    f"Another executor named {info.name} is alive. Give this one another name.",
                    executor=info.name,
                )
            # A different installation took the name: it inherits nothing but a manual quarantine.
            state = ExecutorState.QUARANTINED if stored.manually_quarantined else state
            return Executor(
                info=info,
                state=state,
                registered=now,
                last_report=now,
                manually_quarantined=stored.manually_quarantined,
            )
        self._check_not_a_clone(stored, info, now)
        if stored.info == info and stored.state is not ExecutorState.LOST:
            return stored
        if stored.manually_quarantined:
            state = ExecutorState.QUARANTINED
        elif (
            stored.info.registration == info.registration and stored.state is ExecutorState.DRAINING
        ):
            state = ExecutorState.DRAINING
        return _replace(stored, info=info, state=state, last_report=now, departed=False)

    def _check_not_a_clone(self, stored: Executor, info: ExecutorInfo, now: float) -> None:
        """Raise NameTaken if the stored executor still runs on another copy of the data directory.

        A reboot also changes ``directory_id``, so at first it cannot be told from a copy. So this
        raises Unavailable until the stored executor has either reported again or missed its lease.
        """
        if not info.directory_id or stored.info.directory_id in ("", info.directory_id):
            return
        last_report = self.last_report(stored)
        if stored.state is ExecutorState.LOST or now - last_report >= self._lease:
            return
        with self._lock:
            deferred_at = self._deferred_at.setdefault(info.registration, now)
        if last_report <= deferred_at:
            raise Unavailable(f"Waiting to see whether another {info.name} is still running.")
        extra = {"action": "clone_refused", "executor": info.name, "address": info.address}
        _log.warning("A clone of executor %s was refused", info.name, extra=extra)
        raise NameTaken(
            f"This data directory is a copy of that of {info.name}, which is running on "
            f"{stored.info.address}. Join this machine with an empty data directory, a new token and "
            "another name.",
            executor=info.name,
        )

    def _is_alive(self, executor: Executor, now: float) -> bool:
        """Return whether the executor's lease is current.

        After a judicator outage every executor gets a full lease.
        """
        if executor.state is ExecutorState.LOST:
            return False
        is_draining = executor.state is ExecutorState.DRAINING
        last_contact = max(self.last_report(executor), 0.0 if is_draining else self.up_since)
        return now - last_contact < self._lease

    def _mark_draining(self, session: ExecutorSession) -> None:
        stored = self._executors.get(session.name)
        if stored is not None and stored.state is ExecutorState.ONLINE:
            self._executors.update(session.name, lambda current: _as_draining(current, session))

    # -- leases and connections ----------------------------------------------------------

    def last_report(self, executor: Executor) -> float:
        with self._lock:
            session = self._sessions.get(executor.name)
            local_report_time = (
                session.last_report
                if session and session.registration == executor.info.registration
                else 0.0
            )
        return max(executor.last_report, local_report_time)

    def reports_here(self, executor_name: ExecutorName) -> bool:
        """Return whether the executor's last report came to this judicator, as far as is known."""
        with self._lock:
            session = self._sessions.get(executor_name)
            return session is not None and not session.is_ended and not session.is_disconnected

    def flush(self) -> int:
        """Store the buffered report times, and return how many there were."""
        with self._lock:
            report_times, self._unflushed_report_times = self._unflushed_report_times, {}
        if not report_times:
            return 0
        try:
            self._store.touch(report_times)
        except BaseException:
            with self._lock:
                self._unflushed_report_times = {**report_times, **self._unflushed_report_times}
            raise
        return len(report_times)

    def connection_opened(
        self, executor: ExecutorName, registration: RegistrationId, kind: str
    ) -> None:
        with self._lock:
            connections = self._connections.setdefault((executor, registration), _ConnectionState())
            connections.open_counts[kind] += 1
            connections.disconnected_at = None

    def connection_closed(
        self, executor: ExecutorName, registration: RegistrationId, kind: str
    ) -> None:
        now = self._store.now()
        with self._lock:
            connections = self._connections.get((executor, registration))
            if connections is None or not connections.open_counts[kind]:
                return
            connections.open_counts[kind] -= 1
            if not connections.open_counts.total():
                connections.disconnected_at = now
                self._needs_cleanup = True
                session = self._sessions.get(executor)
                if session is not None and session.registration == registration:
                    session.is_disconnected = True

    def contact(self, executor: Executor) -> LastContact:
        """Return when the executor's current registration last reported, and since when it is
        disconnected.
        """
        last_report = self.last_report(executor)
        with self._lock:
            connections = self._connections.get((executor.name, executor.info.registration))
            disconnected_at = connections.disconnected_at if connections else None
            session = self._sessions.get(executor.name)
            local_report_time = (
                session.last_report
                if session and session.registration == executor.info.registration
                else 0.0
            )
        has_reconnected = disconnected_at is not None and (
            last_report > disconnected_at or executor.last_report > local_report_time
        )
        return LastContact(
            last_report=last_report, broken_since=None if has_reconnected else disconnected_at
        )

    def disconnected_executors(self) -> list[ExecutorName]:
        """Return the executors that have lost all their connections to this judicator."""
        with self._lock:
            return [
                executor_name
                for (executor_name, _), connections in self._connections.items()
                if connections.disconnected_at
            ]

    def end_session(self, executor_name: ExecutorName, registration: RegistrationId) -> None:
        """End the session of a registration that was declared lost. The executor must register again."""
        with self._lock:
            session = self._sessions.get(executor_name)
            if session is not None and session.registration == registration:
                session.is_ended = True
                self._needs_cleanup = True

    def end_stale_sessions(self) -> list[ExecutorSession]:
        """End and return the sessions whose registrations are no longer current in the store."""
        current = self._executors.current_registrations()
        with self._lock:
            sessions = [session for session in self._sessions.values() if not session.is_ended]
        stale = [
            session for session in sessions if current.get(session.name) != session.registration
        ]
        for session in stale:
            self.end_session(session.name, session.registration)
        self._remove_ended_sessions()
        return stale

    def _remove_ended_sessions(self) -> None:
        """Remove ended sessions and the state of their closed connections."""
        with self._lock:
            if not self._needs_cleanup:
                return
            self._needs_cleanup = False
            self._sessions = {
                executor_name: session
                for executor_name, session in self._sessions.items()
                if not session.is_ended
            }
            active = {(session.name, session.registration) for session in self._sessions.values()}
            ended_keys = [
                k
                for k, v in self._connections.items()
                if k not in active and not v.open_counts.total()
            ]
            for key in ended_keys:
                del self._connections[key]

    def _is_current(self, executor_name: ExecutorName, registration: RegistrationId) -> bool:
        """Return whether the registration is the stored one and is not lost, as of the last refresh."""
        stored = self._executors.get(executor_name)
        return (
            stored is not None
            and stored.info.registration == registration
            and stored.state is not ExecutorState.LOST
        )


def _as_draining(stored: Executor | None, session: ExecutorSession) -> Executor:
    if stored is None or stored.info.registration != session.registration:
        raise NotRegistered(executor=session.name)
    if stored.state is not ExecutorState.ONLINE:
        return stored
    return _replace(stored, state=ExecutorState.DRAINING)


def _validate_hello(report: Report, info: ExecutorInfo) -> None:
    validate_name(info.name, "executor")
    if len(encode(info)) > MAX_HELLO_BYTES:
        raise Invalid(
            f"An executor's hello can have at most {MAX_HELLO_BYTES >> 10} KiB. Use fewer "
            "languages and tags.",
            field="hello",
        )
    if info.name != report.executor or info.registration != report.registration:
        raise Invalid(
            "The hello names another executor or registration than the report.", field="hello"
        )
    if info.isolation.level not in ISOLATION_LEVELS:
        levels = ", ".join(ISOLATION_LEVELS)
        raise Invalid(f"isolation.level must be one of {levels}.", field="hello.isolation.level")
    if not info.registration or not info.instance_key:
        raise Invalid("The hello needs a registration and an instance key.", field="hello")
    if not 0 <= info.slots <= MAX_SLOTS:
        raise Invalid(
            f"An executor has at most {MAX_SLOTS} slots, not {info.slots}. Lower executor.slots.",
            field="hello.slots",
        )
    if not 0 < info.benchmark <= MAX_BENCHMARK:
        raise Invalid(
            f"benchmark must be above 0 and at most {MAX_BENCHMARK:g}.", field="hello.benchmark"
        )


class ExecutorCache:
    """A cache of the stored executors, at most a second old. All changes go through ``update``."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._lock = threading.Lock()
        self._by_name: dict[ExecutorName, Executor] = {}
        self._update_count = 0
        self._last_read: tuple[float, list[Executor]] = (0.0, [])
        """The time and result of the last full read."""
        self.benchmarks: dict[ExecutorName, float] = {}
        """Each executor's speed according to its own benchmark."""

    def refresh_if_stale(self) -> list[Executor]:
        """Return the result of the last full read, without later updates, or read again if it is too old."""
        with self._lock:
            read_at, executors = self._last_read
        return executors if self._store.now() < read_at + CACHE_MAX_AGE_SECONDS else self.refresh()

    def refresh(self) -> list[Executor]:
        """Reload all executors from the store and return them."""
        now = self._store.now()
        with self._lock:
            update_count = self._update_count
        executors = self._store.executors()
        with self._lock:
            self._last_read = now, executors
            # Keep the cache as it is if it was updated meanwhile, because this read may predate
            # that update.
            if self._update_count == update_count:
                self._by_name = {executor.info.name: executor for executor in executors}
                self.benchmarks.update({e.info.name: e.info.benchmark for e in executors})
        return executors

    def all(self) -> list[Executor]:
        with self._lock:
            return list(self._by_name.values())

    def get(self, name: ExecutorName) -> Executor | None:
        with self._lock:
            return self._by_name.get(name)

    def current_registrations(self) -> dict[ExecutorName, RegistrationId]:
        """Return the registrations of the executors that are not lost, as of the last refresh or update."""
        with self._lock:
            executors = list(self._by_name.values())
        return {
            e.info.name: e.info.registration for e in executors if e.state is not ExecutorState.LOST
        }

    def core_count(self, name: ExecutorName) -> int:
        executor = self.get(name)
        return executor.info.cores if executor else 1

    def update(
        self, name: ExecutorName, change: Callable[[Executor | None], Executor]
    ) -> tuple[Executor | None, Executor]:
        """Update an executor's record by compare-and-swap, and return the old and the new record.

        ``change`` is called again after each conflict, and may raise to refuse. Nothing is written if it
        returns its argument. Raises Unavailable after too many conflicts.

        The first attempt uses the cached record, so that thousands of executors that register at once do
        not each read all records. A refusal is final only if it is based on the stored record.
        """
        for attempt in cas_attempts("executor", MAX_EDIT_ATTEMPTS):
            current = self.get(name) if attempt == 0 else self._reload(name)
            try:
                updated = change(current)
            except AccordError:
                if attempt == 0:
                    continue
                raise
            if updated is current or self._store.put_executor(updated, current):
                break
        with self._lock:
            self._update_count += 1
            self._by_name[name] = updated
            self.benchmarks[name] = updated.info.benchmark
        return current, updated

    def _reload(self, name: ExecutorName) -> Executor | None:
        return next((e for e in self.refresh() if e.name == name), None)

    def forget(self, name: ExecutorName) -> None:
        self._store.forget_executor(name)
        with self._lock:
            self._update_count += 1
            self._by_name.pop(name, None)
            self.benchmarks.pop(name, None)

    def live_registrations(self) -> frozenset[tuple[ExecutorName, RegistrationId]]:
        """Return the registrations of executors that are not lost. A cancelled task waits for these
        executors to confirm that its runs have stopped.
        """
        return frozenset(
            (executor.name, executor.info.registration)
            for executor in self.all()
            if executor.state is not ExecutorState.LOST
        )

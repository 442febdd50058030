"""The executors that this judicator knows: registrations, connections, and a cache of their records.

A ``Reporter`` is one registration that reports here. It holds nothing that the store does not have, so an
executor may turn to another judicator at any time, which writes it down at once.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable

import msgspec

from accord import logs
from accord.core.model.errors import (
    AccordError,
    Forbidden,
    Invalid,
    NameTaken,
    NotRegistered,
    Superseded,
)
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId, name
from accord.core.model.serialization import encode
from accord.core.model.spec import ISOLATION_LEVELS
from accord.core.scheduling.executor import (
    FASTEST,
    MOST_SLOTS,
    Contact,
    Executor,
    ExecutorInfo,
    ExecutorState,
)
from accord.judicator.state.versioned import attempts
from accord.ports.reports import Connections, Report
from accord.ports.store import Store

POLL = "poll"
PUSH = "push"
"""The two kinds of connection."""

Key = tuple[TaskId, int]
"""A replica: its task and its number."""

_log = logs.get("judicator")
_replace = msgspec.structs.replace
MAX_EDIT_ATTEMPTS = 20
"""Fewer than for other records, because each retry reads all executors."""
LONGEST_HELLO = 32 << 10
"""Bytes that an executor can say of itself. All of them together must fit into one answer."""
MOST_MACHINES = 100
"""Executors of one stranger."""
RECENT = 0.5
"""Seconds; less than lie between two passes of the duties, which read all executors in turn."""


class Reporter:
    """The registration of one executor. ``told`` and ``holding`` belong to the poll whose turn it is."""

    def __init__(self, name_: ExecutorName, registration: RegistrationId) -> None:
        self.name = name_
        self.registration = registration
        self.last_report = 0.0
        self.away = True
        """True if nothing was heard since its last connection here was closed."""
        self.sequences: dict[str, int] = {}
        self.gone = False
        self.told: dict[Key, float] = {}
        """By replica: the time when the executor was last told to stop it."""
        self.holding: frozenset[Key] = frozenset()
        """Replicas that are known to be in progress there: what live output is taken of."""


class _Connections:
    """The connections of a registration. One may be there before the report that it brought is admitted."""

    def __init__(self) -> None:
        self.open: Counter[str] = Counter()
        self.broken_at: float | None = None


class Registrations(Connections):
    """See the module's docstring."""

    def __init__(
        self,
        store: Store,
        executors: ExecutorCache,
        lease: float,
        renewed: Callable[[ExecutorName], None],
        arrived: Callable[[], None] = lambda: None,
    ) -> None:
        self._renewed = renewed
        """Told of a name that another installation took."""
        self._arrived = arrived
        """Told that an executor reports here which did not; ``flush`` is to be called soon."""
        self._store = store
        self._executors = executors
        self._lease = lease
        self._lock = threading.Lock()
        self._reporters: dict[ExecutorName, Reporter] = {}
        self._connections: dict[tuple[ExecutorName, RegistrationId], _Connections] = {}
        self._seen: dict[ExecutorName, float] = {}
        self._has_remains = False
        """True if a registration or its last connection ended since the last clean-up."""
        self.up_since = store.now()
        """Since when executors could report without a break, as far as is known."""

    # -- reports -------------------------------------------------------------------------

    def admit(self, report: Report, now: float) -> Reporter:
        """Return who sent the report. Raises NotRegistered, NameTaken, Superseded, Invalid."""
        if report.hello is not None:
            reporter = self._greet(report, report.hello, now)
        else:
            reporter = self._known(report) or self._adopt(report)
        kind = POLL if report.poll else PUSH
        with self._lock:
            if reporter.gone:
                raise NotRegistered(executor=report.executor)
            if report.sequence < reporter.sequences.get(kind, report.sequence):
                raise Superseded(executor=report.executor)
            reporter.sequences[kind] = report.sequence
            arrived, reporter.away = reporter.away, False
            reporter.last_report = max(reporter.last_report, now)
            self._seen[reporter.name] = reporter.last_report
        if arrived:
            self._arrived()
        if report.draining:
            self._note_draining(reporter)
        return reporter

    def _known(self, report: Report) -> Reporter | None:
        with self._lock:
            reporter = self._reporters.get(report.executor)
        return (
            reporter
            if reporter and reporter.registration == report.registration and not reporter.gone
            else None
        )

    def _adopt(self, report: Report) -> Reporter:
        """Take up a registration that began at another judicator, or before this one started."""
        if not self._is_current(report.executor, report.registration):
            self._executors.refresh()
            if not self._is_current(report.executor, report.registration):
                raise NotRegistered(executor=report.executor)
        return self._reporter(report.executor, report.registration)

    def _reporter(self, name_: ExecutorName, registration: RegistrationId) -> Reporter:
        with self._lock:
            reporter = self._reporters.get(name_)
            if reporter is None or reporter.registration != registration or reporter.gone:
                if reporter is not None:
                    reporter.gone = self._has_remains = True
                reporter = self._reporters[name_] = Reporter(name_, registration)
            return reporter

    # -- hello ---------------------------------------------------------------------------

    def _greet(self, report: Report, info: ExecutorInfo, now: float) -> Reporter:
        _check(report, info)
        if info.public:
            self._check_number(info)
        before, after = self._executors.edit(
            info.name, lambda there: self._introduced(there, info, report.draining, now)
        )
        if before is not None and before.info.instance_key != after.info.instance_key:
            self._renewed(info.name)
        if before is not after:
            extra = {"action": "hello", "executor": info.name, "registration": info.registration}
            _log.info("An executor introduced itself", extra=extra)
        return self._reporter(info.name, info.registration)

    def _check_number(self, info: ExecutorInfo) -> None:
        others = [e for e in self._executors.all() if e.info.public and e.name != info.name]
        if sum(e.info.owner == info.owner for e in others) >= MOST_MACHINES:
            raise Forbidden(
                f"{info.owner} has {MOST_MACHINES} machines here, which is the most. Ask an administrator to "
                "forget those that are gone."
            )

    def _introduced(
        self,
        there: Executor | None,
        info: ExecutorInfo,
        draining: bool,  # noqa: FBT001  # as in the report
        now: float,
    ) -> Executor:
        state = ExecutorState.DRAINING if draining else ExecutorState.ONLINE
        if there is None:
            return Executor(info=info, state=state, registered=now, last_report=now)
        if there.info.instance_key != info.instance_key:
            if self._alive(there, now):
                raise NameTaken(
                    f"Another executor named {info.name} is alive. Give this one another name.",
                    executor=info.name,
                )
            # Another installation: what was known of the former one is not about this one.
            state = ExecutorState.QUARANTINED if there.held else state
            return Executor(
                info=info, state=state, registered=now, last_report=now, held=there.held
            )
        if there.info == info and there.state is not ExecutorState.LOST:
            return there
        if there.held:
            state = ExecutorState.QUARANTINED
        elif there.info.registration == info.registration and there.state is ExecutorState.DRAINING:
            state = ExecutorState.DRAINING
        return _replace(there, info=info, state=state, last_report=now, left=False)

    def _alive(self, there: Executor, now: float) -> bool:
        """Return whether it lives. After an outage of the judicators everybody has one lease."""
        if there.state is ExecutorState.LOST:
            return False
        stops = there.state is ExecutorState.DRAINING
        heard = max(self.last_report(there), 0.0 if stops else self.up_since)
        return now - heard < self._lease

    def _note_draining(self, reporter: Reporter) -> None:
        stored = self._executors.get(reporter.name)
        if stored is not None and stored.state is ExecutorState.ONLINE:
            self._executors.edit(reporter.name, lambda there: _draining(there, reporter))

    # -- leases and connections ----------------------------------------------------------

    def last_report(self, executor: Executor) -> float:
        with self._lock:
            reporter = self._reporters.get(executor.name)
            seen = (
                reporter.last_report
                if reporter and reporter.registration == executor.info.registration
                else 0.0
            )
        return max(executor.last_report, seen)

    def reports_here(self, name_: ExecutorName) -> bool:
        """Return whether its last report came to this judicator, as far as is known."""
        with self._lock:
            reporter = self._reporters.get(name_)
            return reporter is not None and not reporter.gone and not reporter.away

    def flush(self) -> int:
        """Write down who reported since the last time; how many those were."""
        with self._lock:
            seen, self._seen = self._seen, {}
        if not seen:
            return 0
        try:
            self._store.touch(seen)
        except BaseException:
            with self._lock:
                self._seen = {**seen, **self._seen}
            raise
        return len(seen)

    def connection_opened(
        self, executor: ExecutorName, registration: RegistrationId, kind: str
    ) -> None:
        with self._lock:
            connections = self._connections.setdefault((executor, registration), _Connections())
            connections.open[kind] += 1
            connections.broken_at = None

    def connection_closed(
        self, executor: ExecutorName, registration: RegistrationId, kind: str
    ) -> None:
        now = self._store.now()
        with self._lock:
            connections = self._connections.get((executor, registration))
            if connections is None or not connections.open[kind]:
                return
            connections.open[kind] -= 1
            if not connections.open.total():
                connections.broken_at = now
                self._has_remains = True
                reporter = self._reporters.get(executor)
                if reporter is not None and reporter.registration == registration:
                    reporter.away = True

    def contact(self, executor: Executor) -> Contact:
        """Return the last signs of life of the executor's present registration."""
        last = self.last_report(executor)
        with self._lock:
            connections = self._connections.get((executor.name, executor.info.registration))
            broken = connections.broken_at if connections else None
            reporter = self._reporters.get(executor.name)
            here = (
                reporter.last_report
                if reporter and reporter.registration == executor.info.registration
                else 0.0
            )
        heard_since = broken is not None and (last > broken or executor.last_report > here)
        return Contact(last_report=last, broken_since=None if heard_since else broken)

    def cut_off(self) -> list[ExecutorName]:
        """Those whose every connection to this judicator broke."""
        with self._lock:
            return [
                name_
                for (name_, _), connections in self._connections.items()
                if connections.broken_at
            ]

    def lose(self, name_: ExecutorName, registration: RegistrationId) -> None:
        """The registration was declared lost: whoever still reports by it must say hello."""
        with self._lock:
            reporter = self._reporters.get(name_)
            if reporter is not None and reporter.registration == registration:
                reporter.gone = self._has_remains = True

    def drop_strangers(self) -> list[Reporter]:
        """Let go of the reporters that the store no longer knows, and return them."""
        current = self._executors.registrations()
        with self._lock:
            reporters = [reporter for reporter in self._reporters.values() if not reporter.gone]
        strangers = [
            reporter
            for reporter in reporters
            if current.get(reporter.name) != reporter.registration
        ]
        for reporter in strangers:
            self.lose(reporter.name, reporter.registration)
        self._drop_remains()
        return strangers

    def _drop_remains(self) -> None:
        """Forget registrations that are over, and their connections."""
        with self._lock:
            if not self._has_remains:
                return
            self._has_remains = False
            self._reporters = {
                name_: reporter for name_, reporter in self._reporters.items() if not reporter.gone
            }
            here = {(reporter.name, reporter.registration) for reporter in self._reporters.values()}
            over = [k for k, v in self._connections.items() if k not in here and not v.open.total()]
            for key in over:
                del self._connections[key]

    def _is_current(self, name_: ExecutorName, registration: RegistrationId) -> bool:
        """Return whether the store, as of the last refresh, has the registration and it is not lost."""
        stored = self._executors.get(name_)
        return (
            stored is not None
            and stored.info.registration == registration
            and stored.state is not ExecutorState.LOST
        )


def _draining(there: Executor | None, reporter: Reporter) -> Executor:
    if there is None or there.info.registration != reporter.registration:
        raise NotRegistered(executor=reporter.name)
    if there.state is not ExecutorState.ONLINE:
        return there
    return _replace(there, state=ExecutorState.DRAINING)


def _check(report: Report, info: ExecutorInfo) -> None:
    name(info.name, "executor")
    if len(encode(info)) > LONGEST_HELLO:
        raise Invalid(
            f"An executor can say at most {LONGEST_HELLO >> 10} KiB of itself. Use fewer languages and tags.",
            field="hello",
        )
    if info.name != report.executor or info.registration != report.registration:
        raise Invalid(
            "The hello names another executor or registration than the report.", field="hello"
        )
    if info.isolation.level not in ISOLATION_LEVELS:
        known = ", ".join(ISOLATION_LEVELS)
        raise Invalid(f"isolation.level must be one of {known}.", field="hello.isolation.level")
    if not info.registration or not info.instance_key:
        raise Invalid("The hello needs a registration and an instance key.", field="hello")
    if not 0 <= info.slots <= MOST_SLOTS:
        raise Invalid(
            f"An executor has at most {MOST_SLOTS} slots, not {info.slots}. Lower executor.slots.",
            field="hello.slots",
        )
    if not 0 < info.benchmark <= FASTEST:
        raise Invalid(
            f"benchmark must lie above 0 and at most at {FASTEST:g}.", field="hello.benchmark"
        )


class ExecutorCache:
    """The executors as the store has them, at most a second old. Changes go through ``edit``."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._lock = threading.Lock()
        self._known: dict[ExecutorName, Executor] = {}
        self._edits = 0
        self._read: tuple[float, list[Executor]] = (0.0, [])
        """The time when all were read last, and what was found."""
        self.benchmarks: dict[ExecutorName, float] = {}
        """Their speed by their own benchmark."""

    def recent(self) -> list[Executor]:
        """All of them as they were a moment ago, edits aside; read anew where that is longer ago."""
        with self._lock:
            read_at, found = self._read
        return found if self._store.now() < read_at + RECENT else self.refresh()

    def refresh(self) -> list[Executor]:
        """Read all of them anew."""
        now = self._store.now()
        with self._lock:
            edits = self._edits
        found = self._store.executors()
        with self._lock:
            self._read = now, found
            if self._edits == edits:  # else this may be older than what the edit left here
                self._known = {executor.info.name: executor for executor in found}
                self.benchmarks.update({e.info.name: e.info.benchmark for e in found})
        return found

    def all(self) -> list[Executor]:
        with self._lock:
            return list(self._known.values())

    def get(self, name: ExecutorName) -> Executor | None:
        with self._lock:
            return self._known.get(name)

    def registrations(self) -> dict[ExecutorName, RegistrationId]:
        """The present registrations of those that are not lost, as of the last refresh or edit."""
        with self._lock:
            known = list(self._known.values())
        return {
            e.info.name: e.info.registration for e in known if e.state is not ExecutorState.LOST
        }

    def cores(self, name: ExecutorName) -> int:
        found = self.get(name)
        return found.info.cores if found else 1

    def edit(
        self, name: ExecutorName, change: Callable[[Executor | None], Executor]
    ) -> tuple[Executor | None, Executor]:
        """Replace what is stored of an executor by what ``change`` makes of it.

        ``change`` is called again where a race is lost, and may raise to refuse. Returns what was
        there and what is there now. Nothing is written where they are the same object.
        Unavailable where too many races are lost.

        The first attempt is made on what is at hand, so that thousands of executors that come at
        once do not each read all of them; a refusal counts only on what is stored.
        """
        for attempt in attempts("executor", MAX_EDIT_ATTEMPTS):
            there = self.get(name) if attempt == 0 else self._stored(name)
            try:
                wanted = change(there)
            except AccordError:
                if attempt == 0:
                    continue
                raise
            if wanted is there or self._store.put_executor(wanted, there):
                break
        with self._lock:
            self._edits += 1
            self._known[name] = wanted
            self.benchmarks[name] = wanted.info.benchmark
        return there, wanted

    def _stored(self, name: ExecutorName) -> Executor | None:
        return next((e for e in self.refresh() if e.name == name), None)

    def forget(self, name: ExecutorName) -> None:
        self._store.forget_executor(name)
        with self._lock:
            self._edits += 1
            self._known.pop(name, None)
            self.benchmarks.pop(name, None)

    def alive(self) -> frozenset[tuple[ExecutorName, RegistrationId]]:
        """Return the registrations of executors that are not lost, of which a cancellation wants word."""
        return frozenset(
            (executor.name, executor.info.registration)
            for executor in self.all()
            if executor.state is not ExecutorState.LOST
        )

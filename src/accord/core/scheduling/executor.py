"""The scheduler's model of an executor: its capabilities, reputation, liveness and prefetching.

An executor polls a judicator for work, and each poll carries a report of its state.

A registration is lost if it sends no report within its lease, or soon after its connections to the
judicator have broken. After a judicator outage, every executor gets a full lease to report. If runs are
shorter than two round trips, slots would sit idle between polls, so the executor prefetches tasks
(``PrefetchController``). For programs of 5 ms, that gives 2.2 times the throughput on one machine, and
4.9 times at a round trip of 20 ms.
"""

from __future__ import annotations

import enum
import math
import re
from collections.abc import Iterable, Mapping

import msgspec

from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.languages import HOST_SELECTORS
from accord.core.model.reruns import name_loss
from accord.core.model.result import ToolchainInfo
from accord.core.model.spec import Spec
from accord.core.scheduling import reputation
from accord.core.scheduling.reputation import DAY_SECONDS, Reliability, TrustPolicy

MAX_SLOTS = 1_000
"""The maximum number of slots of one executor. Higher slot numbers are reserved for checker sandboxes."""
SETUP_SLOT = 2 * MAX_SLOTS
"""The slot number for sandboxes that precompile libraries or unpack environments. If the executor
runs as root, each slot has its own uid, and this slot's uid owns the unpacked image layers.
"""
MAX_BENCHMARK = 1000.0


class ExecutorState(enum.StrEnum):
    """Determines whether an executor is sent work."""

    ONLINE = "online"
    DRAINING = "draining"
    QUARANTINED = "quarantined"
    LOST = "lost"


class ContainerFeature(enum.StrEnum):
    """What an executor's containers offer. The values name what an executor lacks."""

    ROOT = "containers"
    USERS = "a range of uids"
    NETWORK = "allowed hosts"


class Isolation(msgspec.Struct, frozen=True, kw_only=True):
    """The isolation level of an executor's sandbox, and why it is not higher."""

    level: str
    reason: str = ""
    checks: Mapping[str, str] = {}
    """The self-test's attacks by name: ``blocked`` or ``not run: …``. Any escape disables the executor."""


class ExecutorInfo(msgspec.Struct, frozen=True, kw_only=True):
    """What an executor reports about itself when it registers."""

    name: ExecutorName
    instance_key: str
    """A key that proves that two registrations with the same name are the same installation."""
    registration: RegistrationId
    directory_id: str = ""
    """Identifies the data directory until its machine reboots. A copy has another id. Empty if unknown."""
    owner: str = ""
    address: str = ""
    tags: tuple[str, ...] = ()
    languages: Mapping[str, str] = {}
    """Maps each toolchain to the version string that its probe printed. Additional toolchains are named
    LANGUAGE@VARIANT.
    """
    lost_languages: Mapping[str, str] = {}
    """Former entries of ``languages`` whose probe has begun to fail since the executor started. They may
    return, as after a package upgrade, so their tasks wait instead of being unschedulable.
    """
    os: str = ""
    cpu: str = ""
    cores: int = 1
    memory: int = 0
    """The bytes that the memory limits of its tasks may add up to. It excludes the executor's reserve."""
    disk: int | None = None
    """The bytes of disk space for large working directories. None if the executor keeps all working
    directories in memory.
    """
    slots: int = 1
    isolation: Isolation
    version: str = ""
    network: bool = False
    """True if the executor gives network access to tasks that request it."""
    no_route_reason: str = ""
    """Why its sandboxes cannot reach ``sandbox.allowed_hosts``. Empty if they can, or if that is not set."""
    image_architecture: str = ""
    """The CPU architecture of the images that the executor can run, such as amd64. Empty if it can
    run none.
    """
    toolchain_architecture: str = ""
    """The CPU architecture for which the executor can run toolchains that it fetches from the
    server. Empty if it can run none.
    """
    no_images_reason: str = ""
    """Why the executor can run no images."""
    container_features: tuple[str, ...] = ()
    """The values of ``ContainerFeature`` that the executor has."""
    public: bool = False
    """True if the executor belongs to a volunteer and gets only public tasks. Taken from its
    certificate.
    """
    pool: str = ""
    """The executor's pool, or empty if it has none. Taken from its certificate."""
    has_certificate: bool = False
    """False if the executor is trusted without one, because it uses a judicator's local socket."""
    benchmark: float = 1.0
    """The relative speed of one core; a typical core is 1. Used to compute credit."""


class Reputation(msgspec.Struct, frozen=True, kw_only=True):
    """An executor's current reputation for one task class: the tasks with the same ``app`` label, or
    else the same language.
    """

    task_class: str
    consecutive_valid: int = 0
    confirmed_results: int = 0
    invalid_results: int = 0
    error_rate: float = 0.0
    turnaround: float = 0.0
    """Mean seconds from sending a replica to its report."""
    quota: int = 0
    """The number of replicas that the executor may start today, across all slots."""
    sent_today: int = 0
    failures: int = 0
    """Consecutive infrastructure failures."""
    quarantined_until: float = 0.0
    suspended_until: float = 0.0
    trusted: bool = False
    """True if the executor's results may be accepted without replication for tasks that allow this."""
    credit: float = 0.0
    note: str = ""
    """Why the executor gets no tasks of this class, or only one. Empty if it is unrestricted."""


class Credit(msgspec.Struct, frozen=True, kw_only=True):
    """Granted credit, in CPU seconds on a core with benchmark 1."""

    users: dict[str, float] = {}
    """The credit granted for each user's tasks."""
    owners: dict[str, float] = {}
    """The credit earned by each owner's executors."""


class Executor(msgspec.Struct, frozen=True, kw_only=True):
    """The stored record of an executor."""

    info: ExecutorInfo
    state: ExecutorState = ExecutorState.ONLINE
    registered: float = 0.0
    last_report: float = 0.0
    manually_quarantined: bool = False
    """True if an operator quarantined the executor. This survives a new registration."""
    departed: bool = False
    """True if the executor was draining when it was lost."""
    is_stopping: bool = False
    """True once its process has reported that it is shutting down."""
    died_draining: bool = False
    """True if it has ``departed`` without shutting down, or before it had given up its tasks."""
    disk_full: bool = False
    """True if the executor's last poll said that its disk is too full to start tasks."""
    is_dedicated: bool = False
    """True if users or courses are assigned to the executor's pool. The scheduler keeps it current."""
    reputations: tuple[Reputation, ...] = ()
    """One per task class, filled in when executors are listed. The underlying records are stored
    separately.
    """

    @property
    def credit(self) -> float:
        """The credit that the executor's valid replicas earned."""
        return sum(reputation.credit for reputation in self.reputations)

    @property
    def name(self) -> ExecutorName:
        return self.info.name

    @property
    def is_drained(self) -> bool:
        """True if the executor is draining, or is lost and will be draining if its process returns."""
        return self.state is ExecutorState.DRAINING or self.departed

    @property
    def has_left(self) -> bool:
        """True after a planned stop. The executor is then not listed until it returns."""
        return self.departed and not self.died_draining

    @property
    def loss(self) -> str | None:
        """The value for ``TaskQuery.lost_with``, or None unless the executor is lost."""
        if self.state is not ExecutorState.LOST:
            return None
        return name_loss(self.name, self.info.registration)

    @property
    def served_pool(self) -> str:
        """The pool whose work the executor takes, or empty if it takes the shared work."""
        return self.info.pool if self.is_dedicated else ""


class RemainingWork(msgspec.Struct, frozen=True, kw_only=True):
    """What a draining executor would interrupt if it stopped now.

    The keys are kinds of work in the singular, such as ``task``. Kinds of which it has none are left out.
    """

    counts: Mapping[str, int] = {}
    ids: Mapping[str, tuple[str, ...]] = {}
    """The first few IDs of each kind."""


class Drains(msgspec.Struct, frozen=True):
    """The remaining work of each draining executor."""

    by_executor: Mapping[ExecutorName, RemainingWork]


def select_pool_executors(executors: Iterable[Executor], pool: str) -> list[Executor]:
    """Return those of ``own_executors`` that take a pool's work, or the shared work if ``pool`` is empty."""
    return [executor for executor in own_executors(executors) if executor.served_pool == pool]


def own_executors(executors: Iterable[Executor]) -> list[Executor]:
    """Return the executors that are not volunteers'. Only their self-reported properties are trusted."""
    return [executor for executor in executors if not executor.info.public]


# -- versions of toolchains --------------------------------------------------------------


VERSION_CONSTRAINT_PATTERN = re.compile(r"\d{1,9}(\.\d{1,9}){0,7}|[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
"""A version that a task may require: dotted numbers, or the name of a toolchain."""

_DOTTED_VERSION_PATTERN = re.compile(r"\d+(?:\.\d+)+")
_INTEGER_PATTERN = re.compile(r"\d+")


def update_languages(info: ExecutorInfo, languages: Mapping[str, str]) -> ExecutorInfo:
    """Return ``info`` with newly probed languages, and with those that are gone in ``lost_languages``."""
    earlier = {**info.lost_languages, **info.languages}
    lost = {name: version for name, version in earlier.items() if name not in languages}
    return msgspec.structs.replace(info, languages=languages, lost_languages=lost)


def toolchain_language(name: str) -> str:
    """Return the language part of a toolchain name.

    >>> toolchain_language("python@3.12"), toolchain_language("python")
    ('python', 'python')
    """
    return name.partition("@")[0]


def extract_version(probe_output: str) -> str:
    """Return the version number in a probe's output, or an empty string if there is none.

    >>> extract_version("g++ (Debian 12.2.0-14) 12.2.0"), extract_version("go version go1.22.1 linux/amd64")
    ('12.2.0', '1.22.1')
    >>> extract_version("javac 21"), extract_version("v18.19.0"), extract_version("unknown")
    ('21', '18.19.0', '')
    """
    match = _DOTTED_VERSION_PATTERN.search(probe_output) or _INTEGER_PATTERN.search(probe_output)
    return match[0] if match else ""


def matches_version(probe_output: str, constraint: str) -> bool:
    """Return whether the version in ``probe_output`` starts with the components of ``constraint``.

    An empty constraint matches every version.

    >>> matches_version("Python 3.11.2", "3.11")
    True
    >>> matches_version("Python 3.11.2", "3.1")
    False
    >>> matches_version("Python 3.11.2", "")
    True
    """
    prefix = constraint.split(".") if constraint else []
    return extract_version(probe_output).split(".")[: len(prefix)] == prefix


def toolchain_for(languages: Mapping[str, str], language: str, constraint: str) -> str | None:
    """Return the toolchain to use for a language and version constraint, or None if none matches.

    A toolchain named after the constraint is preferred, then the default one, then the first by name.

    >>> toolchain_for({"c": "gcc 12.2", "c@14": "gcc 14.1"}, "c", "14")
    'c@14'
    >>> toolchain_for({"python": "Python 3.11.2", "python@sci": "Python 3.11.2"}, "python", "sci")
    'python@sci'
    """
    if (exact_name := f"{language}@{constraint}") in languages:
        return exact_name
    if constraint in HOST_SELECTORS:
        constraint = ""
    matching = [
        name
        for name in languages
        if toolchain_language(name) == language and matches_version(languages[name], constraint)
    ]
    return min(matching, default=None)


def host_selector(pinned: ToolchainInfo) -> str:
    """Return the version constraint that selects, among an executor's own toolchains, the one that a
    problem or batch is fixed to.

    The constraint omits the patch level. Otherwise no executor would match after a security update
    of the compiler.

    >>> host_selector(ToolchainInfo(name="java", version="javac 17.0.15"))
    '17.0'
    """
    return pinned.variant or ".".join(extract_version(pinned.version).split(".")[:2])


def required_host_version(spec: Spec) -> str:
    """Return the version constraint of a task that uses one of the executor's own toolchains."""
    requested = spec.requires.language_version
    if spec.toolchain is None:
        return requested
    pinned = host_selector(spec.toolchain)
    return requested if requested.startswith(f"{pinned}.") else pinned


def versions_of(languages: Mapping[str, str], language: str) -> list[str]:
    return [
        extract_version(probe_output) or probe_output
        for name, probe_output in languages.items()
        if toolchain_language(name) == language
    ]


# -- reputation, for display -------------------------------------------------------------


def compute_reputation(
    record: Reliability, policy: TrustPolicy, slots: int, now: float
) -> Reputation:
    """Return the current reputation that follows from a reliability record."""
    note = _restriction_note(record, policy, slots, now)
    scope = "; only for the user whose tasks failed" if reputation.blamed_users(record) else ""
    return Reputation(
        task_class=record.task_class,
        consecutive_valid=record.consecutive_valid,
        confirmed_results=record.confirmed_results,
        invalid_results=record.invalid_results,
        error_rate=record.error_rate,
        turnaround=record.turnaround.mean,
        quota=reputation.daily_limit(record, slots, policy),
        sent_today=reputation.started_today(record, now),
        failures=record.failures,
        quarantined_until=record.quarantined_until,
        suspended_until=record.suspended_until,
        trusted=reputation.is_trusted(record, policy),
        credit=record.credit,
        note=note and note + scope,
    )


def _restriction_note(record: Reliability, policy: TrustPolicy, slots: int, now: float) -> str:
    class_ = record.task_class
    if now < record.suspended_until:
        until = format_future_time(record.suspended_until, now)
        return f"no tasks of {class_} until {until}, because it gave a wrong result"

    if reputation.is_quarantined(record, policy, now):
        until = format_future_time(record.quarantined_until, now)
        return (
            f"quarantined for {class_} until {until} after {record.failures} failures in a row;"
            " then it gets one task as a test"
        )
    if reputation.is_probing(record, policy):
        return f"gets one task of {class_} as a test, after {record.failures} failures in a row"

    daily_limit = reputation.daily_limit(record, slots, policy)
    if reputation.started_today(record, now) >= daily_limit:
        until = format_future_time(
            (record.day + 1) * DAY_SECONDS - reputation.day_offset(record.executor), now
        )
        return (
            f"has reached its limit of {daily_limit} tasks of {class_} a day; the "
            f"next day begins at {until}"
        )
    return ""


def format_future_time(time: float, now: float) -> str:
    """Format a time of day in UTC, adding the number of days if it is a day or more away.

    >>> format_future_time(43380.0, 0.0), format_future_time(172800.0, 0.0)
    ('12:03 UTC', '00:00 UTC in 2 days')
    """
    hour, minute = divmod(int(time % DAY_SECONDS) // 60, 60)
    days = int((time - now) // DAY_SECONDS)
    noun = "days" if days > 1 else "day"
    days_suffix = f" in {days} {noun}" if days > 0 else ""
    return f"{hour:02}:{minute:02} UTC{days_suffix}"


# -- when an executor is lost ------------------------------------------------------------


class LeaseTimeouts(msgspec.Struct, frozen=True, kw_only=True):
    """The timeouts after which an executor is lost, in seconds."""

    lease: float = 15.0
    """The timeout since the executor's last report. It is three times the default poll duration, so
    one late report is harmless.
    """
    reconnect: float = 3.0
    """The timeout since the executor's last connection broke. It is shorter than the lease, because
    a live executor reconnects immediately, to another judicator if necessary.
    """


class LastContact(msgspec.Struct, frozen=True, kw_only=True):
    """The latest signs of life from a registration. All times are from the same clock."""

    last_report: float
    broken_since: float | None = None
    """When the registration's last connection broke. None while one is open, or if none is known."""


def lease_expires_at(contact: LastContact, lease: LeaseTimeouts, up_since: float) -> float:
    """Return when the registration is lost. ``up_since`` is when the judicators last became reachable."""
    report_deadline = contact.last_report + lease.lease
    broken_since = contact.broken_since
    expires_at = (
        report_deadline
        if broken_since is None
        else min(report_deadline, broken_since + lease.reconnect)
    )
    return (
        expires_at if contact.last_report >= up_since else max(expires_at, up_since + lease.lease)
    )


def is_lost(contact: LastContact, lease: LeaseTimeouts, up_since: float, now: float) -> bool:
    """Return whether the registration's lease has expired.

    >>> quiet = LastContact(last_report=100.0)
    >>> is_lost(quiet, LeaseTimeouts(), up_since=0.0, now=114.9)
    False
    >>> is_lost(quiet, LeaseTimeouts(), up_since=0.0, now=115.0)
    True
    >>> is_lost(quiet, LeaseTimeouts(), up_since=110.0, now=124.9)
    False
    """
    return now >= lease_expires_at(contact, lease, up_since)


# -- prefetching -------------------------------------------------------------------------

SMOOTHING_FACTOR = 0.125
"""The weight of the newest sample, as in TCP's smoothed round-trip time."""
MIN_PREFETCH_TIMEOUT_SECONDS = 1.0
"""How long a prefetched task waits behind a long run before it is handed back for another executor."""
MAX_PREFETCH_PER_SLOT = 32
"""The most tasks that an executor prefetches per slot. The number is limited because a prefetched
task is unavailable to other executors.
"""
SHORT_RUN_SECONDS = 0.15
"""Runs below this count as short however low the latency is. Only short runs trigger prefetching, because
their slots would otherwise spend much of their time waiting for the next poll.
"""
MIN_PREFETCH_SECONDS = 0.2
"""The least amount of work to prefetch. A poll for many tasks costs little more than a poll for one."""


class PrefetchController:
    """Decides how many tasks to prefetch beyond the free slots. Not thread-safe: the caller holds a lock."""

    def __init__(self) -> None:
        self._mean_run_seconds: float | None = None
        self._mean_round_trip: float | None = None

    def record_run(self, seconds: float) -> None:
        """Record how long a run that reached a verdict occupied its slot."""
        self._mean_run_seconds = _moving_average(self._mean_run_seconds, seconds)

    def record_round_trip(self, seconds: float) -> None:
        """Record the duration of a poll, excluding the time that the judicator spent waiting for tasks."""
        self._mean_round_trip = _moving_average(self._mean_round_trip, max(0.0, seconds))

    @property
    def short_run_seconds(self) -> float:
        """The duration below which a run is short: at least two round trips. 0 before the first poll."""
        return (
            max(SHORT_RUN_SECONDS, 2 * self._mean_round_trip)
            if self._mean_round_trip is not None
            else 0.0
        )

    @property
    def prefetch_per_slot(self) -> int:
        """The number of tasks to prefetch for each slot. 0 unless runs are short."""
        return self._runs_within(max(MIN_PREFETCH_SECONDS, 4 * (self._mean_round_trip or 0.0)))

    @property
    def low_watermark(self) -> float:
        """Poll again when the prefetched tasks per slot fall to this number."""
        return self._runs_within(4 * (self._mean_round_trip or 0.0)) / 2

    def _runs_within(self, seconds: float) -> int:
        if self._mean_run_seconds is None or self._mean_run_seconds >= self.short_run_seconds:
            return 0
        return (
            MAX_PREFETCH_PER_SLOT
            if self._mean_run_seconds * MAX_PREFETCH_PER_SLOT <= seconds
            else math.ceil(seconds / self._mean_run_seconds)
        )

    @property
    def prefetch_timeout(self) -> float:
        """Seconds that a prefetched task may wait for a slot."""
        return max(MIN_PREFETCH_TIMEOUT_SECONDS, 2 * self.short_run_seconds)


def _moving_average(mean: float | None, sample: float) -> float:
    return sample if mean is None else mean + SMOOTHING_FACTOR * (sample - mean)

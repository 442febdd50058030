"""An executor: a machine that runs replicas, as the judicators know it.

Its registration is lost after a lease without a report, or when both connections broke. After an outage of
the judicators each executor gets one whole lease to report. Where runs are shorter than two round trips,
slots would be idle. Then an executor asks for tasks before there is a slot for them (``Pace``).
"""

from __future__ import annotations

import enum
import math
import re
from collections.abc import Mapping

import msgspec

from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.scheduling import reputation
from accord.core.scheduling.reputation import DAY, Reliability, TrustPolicy

MOST_SLOTS = 1_000
"""Replicas that one executor may run at once. Its further slots are those of its judges' boxes."""
FASTEST = 1000.0
"""The highest benchmark that is believed."""


class ExecutorState(enum.StrEnum):
    """The state that decides whether work is sent to it."""

    ONLINE = "online"
    DRAINING = "draining"
    QUARANTINED = "quarantined"
    LOST = "lost"


class Isolation(msgspec.Struct, frozen=True, kw_only=True):
    """The strength of an executor's box, and the reason why it is no better."""

    level: str
    why: str = ""
    checks: Mapping[str, str] = {}
    """Self-test attacks by name: ``held``, ``not run: …``; a failed one closes the executor."""


class ExecutorInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The facts that an executor tells of itself when it registers."""

    name: ExecutorName
    instance_key: str
    """Proves that two registrations of one name are the same installation (a fence against clones)."""
    registration: RegistrationId
    owner: str = ""
    address: str = ""
    tags: tuple[str, ...] = ()
    languages: Mapping[str, str] = {}
    """Preset name to the version that its probe printed; others of a preset are NAME@WHICH."""
    os: str = ""
    cpu: str = ""
    cores: int = 1
    memory: int = 0
    slots: int = 1
    isolation: Isolation
    version: str = ""
    network: bool = False
    """True if tasks that ask for the network get it there."""
    public: bool = False
    """True if it belongs to a stranger, and so gets only public tasks. Its certificate says so."""
    benchmark: float = 1.0
    """The speed of one of its cores; a typical one has 1. Credit goes by it."""


class Standing(msgspec.Struct, frozen=True, kw_only=True):
    """A record of reliability, and what follows from it at a moment."""

    task_class: str
    consecutive_valid: int = 0
    checked: int = 0
    caught: int = 0
    error_rate: float = 0.0
    turnaround: float = 0.0
    """Mean seconds from sending to the report."""
    quota: int = 0
    """Replicas that it may begin today, on all slots."""
    sent_today: int = 0
    failures: int = 0
    """Infrastructure failures in a row."""
    quarantined_until: float = 0.0
    rests_until: float = 0.0
    trusted: bool = False
    """True if a result of its own may stand alone where a task is adaptive."""
    credit: float = 0.0
    note: str = ""
    """The reason why it gets no work of the class, or only one task; empty if there is none."""


class Credit(msgspec.Struct, frozen=True, kw_only=True):
    """The credit that was granted: seconds of a processor of benchmark 1."""

    users: dict[str, float] = {}
    """By user: what was granted for replicas of tasks of theirs, that is what they had computed."""
    owners: dict[str, float] = {}
    """By owner: what their executors earned."""


class Executor(msgspec.Struct, frozen=True, kw_only=True):
    """An executor as the store keeps it."""

    info: ExecutorInfo
    state: ExecutorState = ExecutorState.ONLINE
    registered: float = 0.0
    last_report: float = 0.0
    held: bool = False
    """Quarantined by a person: it stays so when it comes back."""
    left: bool = False
    """True if it is lost because it was drained and then stopped. It is not listed until it comes back."""
    stalled_since: float = 0.0
    """Since when it is known to be idle while work that it could do waits; 0 where that is not so."""
    standings: tuple[Standing, ...] = ()
    """By task class, where a judicator lists it. The store keeps what they follow from apart."""

    @property
    def credit(self) -> float:
        """The credit that its valid replicas earned."""
        return sum(standing.credit for standing in self.standings)

    @property
    def name(self) -> ExecutorName:
        return self.info.name


# -- versions of toolchains --------------------------------------------------------------


WISH = re.compile(r"\d{1,9}(\.\d{1,9}){0,7}|[A-Za-z0-9][A-Za-z0-9._-]{0,31}")
"""The form of a version that a task may ask for: numbers between dots, or what a toolchain is called."""

_DOTTED = re.compile(r"\d+(?:\.\d+)+")
_PLAIN = re.compile(r"\d+")


def base_of(name: str) -> str:
    """Return the language of an announced toolchain.

    >>> base_of("python@3.12"), base_of("python")
    ('python', 'python')
    """
    return name.partition("@")[0]


def number_of(text: str) -> str:
    """Return the version's number in what a probe printed; empty where there is none.

    >>> number_of("g++ (Debian 12.2.0-14) 12.2.0"), number_of("go version go1.22.1 linux/amd64")
    ('12.2.0', '1.22.1')
    >>> number_of("javac 21"), number_of("v18.19.0"), number_of("unknown")
    ('21', '18.19.0', '')
    """
    found = _DOTTED.search(text) or _PLAIN.search(text)
    return found[0] if found else ""


def fits(text: str, wish: str) -> bool:
    """Return whether a toolchain that printed ``text`` is of the version that is wished, as far as the wish
    goes. An empty wish takes any.

    >>> fits("Python 3.11.2", "3.11"), fits("Python 3.11.2", "3.1"), fits("Python 3.11.2", "")
    (True, False, True)
    """
    wanted = wish.split(".") if wish else []
    return number_of(text).split(".")[: len(wanted)] == wanted


def toolchain_for(languages: Mapping[str, str], language: str, wish: str) -> str | None:
    """Return the announced toolchain that a task of that language gets: the one of that name, else the
    preset's own where it fits, else the first of the others that does, by name. None where none does.

    >>> toolchain_for({"c": "gcc 12.2", "c@14": "gcc 14.1"}, "c", "14")
    'c@14'
    >>> toolchain_for({"python": "Python 3.11.2", "python@sci": "Python 3.11.2"}, "python", "sci")
    'python@sci'
    """
    if (named := f"{language}@{wish}") in languages:
        return named
    fitting = [n for n in languages if base_of(n) == language and fits(languages[n], wish)]
    return min(fitting, default=None)


def versions_of(languages: Mapping[str, str], language: str) -> list[str]:
    return [number_of(text) or text for n, text in languages.items() if base_of(n) == language]


# -- what is known of it, for people -----------------------------------------------------


def standing(record: Reliability, policy: TrustPolicy, slots: int, now: float) -> Standing:
    """Return the present standing of a record's executor."""
    return Standing(
        task_class=record.task_class,
        consecutive_valid=record.consecutive_valid,
        checked=record.checked,
        caught=record.caught,
        error_rate=record.error_rate,
        turnaround=record.turnaround.mean,
        quota=reputation.limit(record, slots, policy),
        sent_today=reputation.begun_today(record, now),
        failures=record.failures,
        quarantined_until=record.quarantined_until,
        rests_until=record.rests_until,
        trusted=reputation.proven(record, policy),
        credit=record.credit,
        note=_note(record, policy, slots, now),
    )


def _note(record: Reliability, policy: TrustPolicy, slots: int, now: float) -> str:
    class_ = record.task_class
    if now < record.rests_until:
        until = moment(record.rests_until, now)
        return f"no tasks of {class_} until {until}, because it gave a wrong result"
    if reputation.quarantined(record, policy, now):
        until = moment(record.quarantined_until, now)
        return (
            f"quarantined for {class_} until {until} after {record.failures} failures in a row;"
            " then it gets one task as a test"
        )
    if reputation.probing(record, policy):
        return f"gets one task of {class_} as a test, after {record.failures} failures in a row"
    most = reputation.limit(record, slots, policy)
    if reputation.begun_today(record, now) >= most:
        until = moment((record.day + 1) * DAY - reputation.shift(record.executor), now)
        return f"has reached its quota of {most} tasks of {class_} a day; the next day begins at {until}"
    return ""


def moment(time: float, now: float) -> str:
    """Return a time for a person; with the days until then where it is not within one.

    >>> moment(43380.0, 0.0), moment(172800.0, 0.0)
    ('12:03 UTC', '00:00 UTC in 2 days')
    """
    hour, minute = divmod(int(time % DAY) // 60, 60)
    days = int((time - now) // DAY)
    later = f" in {days} day{'s' if days > 1 else ''}" if days > 0 else ""
    return f"{hour:02}:{minute:02} UTC{later}"


# -- when its registration is lost ------------------------------------------------------------


class Lease(msgspec.Struct, frozen=True, kw_only=True):
    """The silence that is allowed, in seconds."""

    lease: float = 15.0
    """From the last report. Three times the default duration of a poll, so one late report does no harm."""
    reconnect: float = 3.0
    """From when the last open connection broke. Shorter than the lease, because a live executor reconnects at
    once, if need be to another judicator."""


class Contact(msgspec.Struct, frozen=True, kw_only=True):
    """The last signs of a registration; all times by one clock."""

    last_report: float
    broken_since: float | None = None
    """The time at which its last connection broke; None while one is open, or none is known of."""


def lost_at(contact: Contact, lease: Lease, up_since: float) -> float:
    """Return when the registration is lost. The judicators can be reached again since ``up_since``."""
    silent = contact.last_report + lease.lease
    broken = contact.broken_since
    at = silent if broken is None else min(silent, broken + lease.reconnect)
    return at if contact.last_report >= up_since else max(at, up_since + lease.lease)


def lost(contact: Contact, lease: Lease, up_since: float, now: float) -> bool:
    """Return whether the registration is lost.

    >>> quiet = Contact(last_report=100.0)
    >>> lost(quiet, Lease(), up_since=0.0, now=114.9), lost(quiet, Lease(), up_since=0.0, now=115.0)
    (False, True)
    >>> lost(quiet, Lease(), up_since=110.0, now=124.9)
    False
    """
    return now >= lost_at(contact, lease, up_since)


# -- tasks that it asks for ahead --------------------------------------------------------

RECENT = 0.125
"""The weight of the newest sample (that of TCP's mean round trip)."""
LEAST_PATIENCE = 1.0
"""Seconds that a prefetched task waits behind a long run before it is handed back for another executor."""
MOST_AHEAD = 32
"""Tasks asked ahead for one slot: what an executor holds, no other can have."""
SHORT = 0.15
"""Seconds below which a run is short, however near the judicator is. Only short runs lead to prefetching:
their slots would otherwise spend much of their time waiting for the next poll."""
REACH = 0.06
"""Seconds of work that are asked ahead at least. A poll for many tasks costs little more than one for one."""


class Pace:
    """Decides how many tasks to prefetch beyond the free slots. Its caller holds a lock."""

    def __init__(self) -> None:
        self._run: float | None = None
        self._trip: float | None = None

    def ran(self, seconds: float) -> None:
        """A run that came to a verdict kept its slot for so long."""
        self._run = _averaged(self._run, seconds)

    def travelled(self, seconds: float) -> None:
        """A poll took so long, beyond what the judicator held it for."""
        self._trip = _averaged(self._trip, max(0.0, seconds))

    @property
    def short(self) -> float:
        """A run of fewer seconds is a short one: at least two round trips. 0 where that is not known."""
        return max(SHORT, 2 * self._trip) if self._trip is not None else 0.0

    @property
    def ahead(self) -> int:
        """The number of tasks to ask for ahead, for each slot; 0 if runs are not short."""
        return self._runs_in(max(REACH, 4 * (self._trip or 0.0)))

    @property
    def low(self) -> float:
        """The number of tasks that wait for each slot when it is time to ask for more."""
        return self._runs_in(4 * (self._trip or 0.0)) / 2

    def _runs_in(self, seconds: float) -> int:
        if self._run is None or self._run >= self.short:
            return 0
        return MOST_AHEAD if self._run * MOST_AHEAD <= seconds else math.ceil(seconds / self._run)

    @property
    def patience(self) -> float:
        """Seconds for which a task that was asked for ahead may wait for a slot."""
        return max(LEAST_PATIENCE, 2 * self.short)


def _averaged(mean: float | None, sample: float) -> float:
    return sample if mean is None else mean + RECENT * (sample - mean)

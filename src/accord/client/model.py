"""The API's answers as small frozen values. Fields that this version does not know are only in ``raw``,
so an older client reads a newer server.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any, Self

OPEN = frozenset({"pending", "compiling", "running", "validating", "retrying", "cancelling"})


@dataclasses.dataclass(frozen=True, kw_only=True)
class _Document:
    raw: Mapping[str, Any] = dataclasses.field(default_factory=dict, repr=False, compare=False)
    """The whole answer."""

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> Self:
        names = cls.__dataclass_fields__
        known = {k: v for k, v in document.items() if v is not None and k in names}
        return cls(**(known | cls._parts(document) | {"raw": document}))

    @staticmethod
    def _parts(_document: Mapping[str, Any]) -> dict[str, Any]:
        """Return the fields that are documents themselves."""
        return {}


@dataclasses.dataclass(frozen=True, kw_only=True)
class Replica(_Document):
    """One run of a task on one executor."""

    number: int
    executor: str = ""
    owner: str = ""
    """The owner of the executor, or empty."""
    state: str = ""
    """unsent, in_progress or over."""
    phase: str = ""
    """The step of a run in progress, such as ``compile``."""
    outcome: str = ""
    """The end of the run, such as ``success`` or ``lost``."""
    verdict: str | None = None
    """The verdict about the program, if the outcome is ``success``."""
    validity: str = ""
    """The comparison of its result: init, valid, invalid, inconclusive, no_check or too_late."""
    canonical: bool = False
    """True if its result is the task's."""
    digest: str | None = None
    """SHA-256 of its standard output; ``Client.file`` with ``replica`` has the bytes."""
    kept: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """SHA-256 of its kept files, by path."""
    exit_code: int | None = None
    signal: int | None = None
    limit: str | None = None
    wall_time: float | None = None
    cpu_time: float | None = None
    peak_memory: int | None = None
    written: int | None = None
    credit: float = 0.0
    sent_time: str = ""
    """ISO 8601 in UTC, as is ``received_time``."""
    received_time: str = ""
    message: str = ""
    """The reason for the outcome, if it needs one."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Finding(_Document):
    """The first difference that a check found in an output."""

    check: str = ""
    """The type of the check, such as ``json`` or ``tokens``."""
    message: str = ""
    where: str = ""
    """A line, a word, a path in JSON; empty where it is of the whole."""
    expected: str | None = None
    found: str | None = None


@dataclasses.dataclass(frozen=True, kw_only=True)
class Raised(_Document):
    """An exception that a Python program did not catch."""

    type: str = ""
    message: str = ""
    frames: Sequence[Mapping[str, Any]] = ()
    """Calls from the outermost to where it was raised: file, line, function and locals."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Case(_Document):
    """One run of several with the same program."""

    number: int
    """From 1."""
    name: str = ""
    verdict: str | None = None
    """None where it was not run."""
    points: float = 0.0
    most_points: float = 0.0
    exit_code: int | None = None
    signal: int | None = None
    limit: str | None = None
    wall_time: float | None = None
    cpu_time: float | None = None
    peak_memory: int | None = None
    finding: Finding | None = None
    """The difference, if the output is wrong."""
    stdout: str = ""
    """The beginning."""

    @staticmethod
    def _parts(document: Mapping[str, Any]) -> dict[str, Any]:
        return {"finding": _finding(document)}


def _finding(document: Mapping[str, Any]) -> Finding | None:
    found = document.get("finding")
    return Finding.from_json(found) if found else None


@dataclasses.dataclass(frozen=True, kw_only=True)
class Task(_Document):
    """A task. Times are seconds (``wall_time``, ``cpu_time``), memory and what was ``written`` are bytes."""

    id: str
    status: str = ""
    user: str = ""
    name: str = ""
    language: str = ""
    labels: Mapping[str, str] = dataclasses.field(default_factory=dict)
    priority: int = 0
    verdict: str | None = None
    reason: str | None = None
    """The reason, if the status is ``failed``."""
    exit_code: int | None = None
    signal: int | None = None
    limit: str | None = None
    """The limit that was hit: ``wall``, ``cpu``, ``memory``, …"""
    error_class: str | None = None
    """The kind of failure, such as ``network_fail`` or ``runtime_error``."""
    error_code: str | None = None
    """The exact failure, such as ``connection_refused``."""
    exception: Raised | None = None
    """The exception that ended a Python program."""
    finding: Finding | None = None
    """The difference, if the status is ``wrong_answer`` or ``format_error``."""
    score: float | None = None
    """The points that its cases made, of ``most_score``; None where it has no cases, or no verdict."""
    most_score: float | None = None
    problem: str = ""
    """The problem to which it was submitted."""
    problem_version: int | None = None
    """The version that judges it."""
    unstable: bool = False
    """True if its runs came to different results."""
    cases: Sequence[Case] = ()
    """Of more than 100 only some, the failed ones first. ``Client.cases`` has all."""
    all_cases: int = 0
    """The number of all cases."""
    stdout: str = ""
    """The beginning as text; ``Client.file`` has the exact bytes of all of it."""
    stderr: str = ""
    compile_stdout: str = ""
    compile_stderr: str = ""
    compile_cached: bool = False
    """True if the executor used a program that it had compiled before."""
    truncated: bool = False
    """True if a stream is longer than the text here, or reached its limit."""
    wall_time: float | None = None
    cpu_time: float | None = None
    peak_memory: int | None = None
    written: int | None = None
    add_time: str = ""
    """ISO 8601 in UTC, as are the two below."""
    start_time: str = ""
    done_time: str = ""
    retry_of: str = ""
    batch: str = ""
    """The batch that it belongs to."""
    index: int | None = None
    """Its place there, from 0."""
    parameters: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    """The values that a template was filled with."""
    finishes: str = ""
    """The batch that it is the finishing task of."""
    retried_by: str = ""
    """The task that took its place in the batch."""
    quorum: int = 1
    """Results of which a majority must agree."""
    target_replicas: int = 1
    """Runs that are wanted for now."""
    replicas: Sequence[Replica] = ()
    """Its runs."""
    outputs: Sequence[Mapping[str, Any]] = ()
    """Kept output files: name, size, sha256, href."""
    outputs_dropped: Sequence[str] = ()
    """Paths that were to be kept and were not: too large, too many, or no regular files."""

    @staticmethod
    def _parts(document: Mapping[str, Any]) -> dict[str, Any]:
        raised = document.get("exception")
        return {
            "replicas": tuple(map(Replica.from_json, document.get("replicas") or ())),
            "cases": tuple(map(Case.from_json, document.get("cases") or ())),
            "finding": _finding(document),
            "exception": Raised.from_json(raised) if raised else None,
        }

    @property
    def done(self) -> bool:
        return self.status not in OPEN

    @property
    def results(self) -> int:
        """Replicas whose program ran to a verdict."""
        return sum(replica.outcome == "success" for replica in self.replicas)

    @property
    def agreeing(self) -> int:
        """Replicas whose results agree with the task's, that one included."""
        return sum(replica.validity == "valid" for replica in self.replicas)

    @property
    def ok(self) -> bool:
        return self.status == "success"


@dataclasses.dataclass(frozen=True, kw_only=True)
class Batch(_Document):
    """Tasks that were submitted together."""

    id: str
    name: str = ""
    user: str = ""
    labels: Mapping[str, str] = dataclasses.field(default_factory=dict)
    source: str = ""
    """list, stream or template."""
    status: str = ""
    """receiving, running, finishing, cancelling, done or cancelled."""
    done: bool = False
    """True if the status is final."""
    explanation: str = ""
    """The reason for its state, and the next step."""
    total: int = 0
    """Tasks in all, as far as they are known."""
    counts: Mapping[str, int] = dataclasses.field(default_factory=dict)
    """Tasks by status, of those that were made so far."""
    to_generate: int = 0
    """Tasks of a template that are still to be made."""
    open: bool = False
    """True if tasks may be added."""
    broken_off: bool = False
    """True if its submission was cut off."""
    parameters: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    finish_task: str = ""
    """The id of the finishing task, once there is one."""
    finish_status: str = ""
    rate: float = 0.0
    """Tasks that ended a second, over the last minute."""
    eta: float | None = None
    """Seconds until its end at that rate."""
    created: str = ""
    """ISO 8601 in UTC, as are the two below."""
    closed: str = ""
    done_time: str = ""

    @property
    def ended(self) -> int:
        return sum(n for status, n in self.counts.items() if status not in OPEN)

    @property
    def succeeded(self) -> int:
        return self.counts.get("success", 0)

    @property
    def failed(self) -> int:
        """Tasks that ended otherwise."""
        return self.ended - self.succeeded

    @property
    def ok(self) -> bool:
        """True if all of its tasks ended with success, the finishing task included."""
        whole = self.status == "done" and not self.broken_off
        return whole and not self.failed and self.finish_status in {"", "success"}


@dataclasses.dataclass(frozen=True, kw_only=True)
class Problem(_Document):
    """A problem as you may see it. In a list it has no statement, samples and rules."""

    name: str
    title: str = ""
    owner: str = ""
    version: int = 0
    statement: str = ""
    """Markdown."""
    samples: Sequence[Mapping[str, Any]] = ()
    """Tests that everybody sees: name, stdin and expected."""
    groups: Sequence[Mapping[str, Any]] = ()
    """All tests in groups: name, sample, points and number."""
    most_score: float = 0.0
    languages: Sequence[str] = ()
    """Those that are allowed; empty: all."""
    limits: Mapping[str, float] = dataclasses.field(default_factory=dict)
    opens: str = ""
    """ISO 8601 in UTC, as is ``closes``; empty: at once, and never."""
    closes: str = ""
    attempts: int | None = None
    """Submissions that count of one user; None: any number."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Score(_Document):
    """What counts of one user's submissions to a problem."""

    user: str
    score: float | None = None
    """None where nothing has a verdict yet."""
    task: str = ""
    """The submission that counts."""
    version: int = 0
    """The version of the problem that judged it."""
    attempts: int = 0
    versions: Mapping[str, float] = dataclasses.field(default_factory=dict)
    """The score by each version alone."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Executor(_Document):
    """A machine that runs tasks."""

    name: str
    state: str = ""
    slots: int = 0
    cores: int = 0
    memory: int = 0
    languages: Mapping[str, str] = dataclasses.field(default_factory=dict)
    tags: Sequence[str] = ()
    isolation: str = ""
    isolation_why: str = ""
    network: bool = False
    """True if tasks may use the network there."""
    credit: float = 0.0
    """The credit for its results, in seconds of a typical core."""
    reliability: Sequence[Mapping[str, Any]] = ()
    """Its record for each class of tasks; ``note`` says why it gets no tasks."""
    last_report: str = ""
    stalled_since: str | None = None
    """Since when it is idle while work that it could do waits, where that is so: an alarm."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Judicator(_Document):
    """A manager process."""

    name: str
    version: str = ""
    leader: bool = False
    term: int | None = None
    """Of the leader: the number of its term."""
    address: str = ""
    clock_offset: float = 0.0
    """Seconds by which its machine's clock is ahead of the store's time."""
    disk_free: int | None = None
    """Bytes that are free on the disk that holds its data."""
    disk_size: int | None = None
    """Bytes of that disk."""
    disk_low: bool = False
    """True if less than a tenth of the disk is free."""
    trouble: str = ""
    """The reason why it does not answer, or empty."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Server(_Document):
    """A member of etcd or MongoDB below the judicators of a cluster."""

    kind: str
    """``etcd`` or ``mongodb``."""
    name: str
    """Its node's."""
    address: str = ""
    state: str = ""
    works: bool = False
    votes: bool = False
    """True if it counts for the majority."""
    leads: bool = False
    version: str = ""
    lag: float | None = None
    """Behind the one that leads: of MongoDB in seconds, of etcd in entries of its log."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Event:
    """News of a task. ``task`` on a change of state, ``stream`` with ``data`` on output."""

    id: str
    """The place in the stream. Pass it as ``after`` to resume there."""
    kind: str
    """``state``, ``output`` or ``done``."""
    task: Task | None = None
    stream: str = ""
    """stdout, stderr, compile_stdout or compile_stderr."""
    offset: int = 0
    data: bytes = b""
    attempt: int = 0
    """The replica that the output is of; a new attempt begins again at offset 0."""

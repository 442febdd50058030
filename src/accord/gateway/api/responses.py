"""The documents that the API answers with: one model for each thing, filled from the core's values.

A field whose name the core's value has as well needs only its line in the model; ``ApiDocument.of`` fills
it. Output is shown as text of at most 64 KiB a stream, with what is not UTF-8 replaced; the exact bytes
are under ``files/``. Times are ISO 8601 in UTC, durations seconds, sizes bytes.
"""

from __future__ import annotations

import datetime
import functools
import json
from collections.abc import Mapping
from typing import Annotated, Any, ClassVar, Literal, Self
from urllib.parse import quote

from flask import Response
from pydantic import BaseModel, BeforeValidator, ConfigDict, Field

from accord.core.grading.case_pack import Pack
from accord.core.grading.cases import number_of_cases, place_of, points_for, score_of
from accord.core.lifecycle.batch import Batch, BatchPage, BatchSource, BatchStatus, BatchView
from accord.core.lifecycle.status import Page, Summary, reason_of, result_of, shown_replica
from accord.core.model.errors import NotFound
from accord.core.model.failures import failure_of
from accord.core.model.ids import place
from accord.core.model.parameters import Axis, Range, Rows
from accord.core.model.replica import Judging, Replica, Validity
from accord.core.model.result import (
    CaseResult,
    Content,
    Finding,
    Raised,
    Result,
    StackFrame,
    StepResult,
)
from accord.core.model.serialization import plain
from accord.core.model.spec import MASK, Case, Secret, Spec, Tests
from accord.core.model.task import NewTask, Scalar, Task, quorum_of
from accord.core.model.user import UserStorage
from accord.core.scheduling.executor import Credit, Executor, ExecutorInfo, Standing
from accord.gateway.http.fairness import let_others
from accord.metrics.catalog import is_low
from accord.ports.judicator import Judicator, Pong, Server, TaskView

SHOWN_TEXT = 64 * 1024
"""Bytes of a stream that a document shows."""
SHOWN_CASE = 1024
"""Bytes of what one case printed."""
API = "/api/v1"
_DIFFERENT = (Validity.INVALID, Validity.INCONCLUSIVE)


def iso(time: float | None) -> str | None:
    """Return a time as ISO 8601 in UTC; None for None and 0.

    >>> iso(1_700_000_000.25)
    '2023-11-14T22:13:20.250000Z'
    """
    if not time:
        return None
    moment = datetime.datetime.fromtimestamp(time, datetime.UTC)
    return moment.isoformat(timespec="microseconds").replace("+00:00", "Z")


OptionalTime = Annotated[str | None, BeforeValidator(iso)]
Time = Annotated[str, BeforeValidator(lambda time: iso(time) or "")]


class ApiDocument(BaseModel):
    """The base of responses that copy fields from the core's structs by name.

    Defining a subclass raises TypeError if one of its fields is neither an attribute of one of ``SOURCES``
    nor in ``COMPUTED``, so renaming a struct's field cannot silently empty a field of the API.
    """

    model_config = ConfigDict(from_attributes=True)

    SOURCES: ClassVar[tuple[type, ...]] = ()
    """The types of the positional arguments of ``of``. A field comes from the first one that has it."""
    COMPUTED: ClassVar[frozenset[str]] = frozenset()
    """The fields that ``of`` takes as keyword arguments."""
    _source_index: ClassVar[Mapping[str, int]]

    @classmethod
    def __pydantic_init_subclass__(cls, **kwargs: Any) -> None:
        super().__pydantic_init_subclass__(**kwargs)
        names = cls.__pydantic_fields__.keys()
        if unknown := cls.COMPUTED - names:
            raise TypeError(f"{cls.__name__}.COMPUTED names no field: {', '.join(sorted(unknown))}")
        cls._source_index = {name: cls._find_source(name) for name in names - cls.COMPUTED}

    @classmethod
    def _find_source(cls, name: str) -> int:
        for index, source in enumerate(cls.SOURCES):
            if hasattr(source, name):
                return index
        raise TypeError(f"{cls.__name__}.{name} is in none of SOURCES, and not in COMPUTED.")

    @classmethod
    def of(cls, *sources: object, **fields: Any) -> Self:
        """Return the document about one value of each of ``SOURCES``. The fields of a source that is None
        are None. Raises TypeError unless ``fields`` are exactly those in ``COMPUTED``.
        """
        if fields.keys() != cls.COMPUTED:
            differing = ", ".join(sorted(fields.keys() ^ cls.COMPUTED))
            raise TypeError(f"{cls.__name__}.of and COMPUTED differ in: {differing}")
        for name, index in cls._source_index.items():
            source = sources[index]
            fields[name] = None if source is None else getattr(source, name)
        return cls(**fields)


class FileOut(ApiDocument):
    """A file that belongs to a task."""

    SOURCES = (Content,)
    COMPUTED = frozenset({"name", "sha256", "href"})

    name: str
    size: int
    sha256: str
    href: str


class ReplicaOut(ApiDocument):
    """One run of the task."""

    SOURCES = (Replica, StepResult)
    COMPUTED = frozenset({"phase", "canonical", "digest", "kept", "error", "error_code"})

    number: int
    executor: str | None
    owner: str
    state: str
    phase: str | None
    outcome: str | None
    verdict: str | None
    validity: str
    canonical: bool
    digest: str | None
    kept: dict[str, str]
    exit_code: int | None
    signal: int | None
    wall_time: float | None
    cpu_time: float | None
    peak_memory: int | None
    written: int | None
    limit: str | None
    credit: float
    sent_time: OptionalTime
    received_time: OptionalTime
    report_deadline: OptionalTime
    killed_at: OptionalTime
    over_time: OptionalTime
    error: str | None
    error_code: str | None = Field(description="More exactly what it failed by.")
    message: str


class JudgingOut(ApiDocument):
    """The run of a program that compares results, for tasks that need one."""

    SOURCES = (Judging,)

    state: str
    executor: str | None
    candidates: list[int]
    attempts: int
    message: str


class FindingOut(ApiDocument):
    """The first difference that a check found in an output."""

    SOURCES = (Finding,)

    check: str
    message: str
    where: str
    expected: str | None
    found: str | None


class FrameOut(ApiDocument):
    """A call that was under way when an exception was raised."""

    SOURCES = (StackFrame,)

    file: str
    line: int
    function: str
    locals: dict[str, str]


class ExceptionOut(ApiDocument):
    """An exception that a Python program did not catch."""

    SOURCES = (Raised,)

    type: str
    message: str
    frames: list[FrameOut] = Field(description="From the outermost to where it was raised.")


class CaseOut(ApiDocument):
    """One run of several with the same program."""

    SOURCES = (CaseResult,)
    COMPUTED = frozenset(
        {"number", "name", "points", "most_points", "stdout", "stdout_range", "stderr_range"}
    )

    number: int
    name: str
    verdict: str | None = Field(description="None where it was not run.")
    points: float | None = Field(description="None where the tests are those of a problem.")
    most_points: float | None
    exit_code: int | None
    signal: int | None
    limit: str | None
    wall_time: float | None
    cpu_time: float | None
    peak_memory: int | None
    finding: FindingOut | None
    stdout: str = Field(description="Its beginning.")
    stdout_range: tuple[int, int] = Field(description="Where it lies in the file stdout.")
    stderr_range: tuple[int, int]


class TaskOut(ApiDocument):
    """A task as it reads back."""

    SOURCES = (Task, StepResult, Result)
    COMPUTED = frozenset(
        {
            "status",
            "done",
            "reason",
            "compile_cached",
            "error_class",
            "error_code",
            "exception",
            "score",
            "most_score",
            "problem",
            "problem_version",
            "unstable",
            "cases",
            "all_cases",
            "quorum",
            "replicas",
            "outputs",
            "outputs_dropped",
            "index",
            "language",
            "spec",
            "links",
            "truncated",
            "stdout",
            "stdout_truncated",
            "stderr",
            "stderr_truncated",
            "compile_stdout",
            "compile_stdout_truncated",
            "compile_stderr",
            "compile_stderr_truncated",
        }
    )

    id: str
    status: str
    done: bool
    reason: str | None
    verdict: str | None
    exit_code: int | None
    signal: int | None
    stdout: str | None
    stderr: str | None
    compile_stdout: str | None
    compile_stderr: str | None
    compile_cached: bool = Field(description="Compiled before; its output is of that time.")
    truncated: bool
    stdout_truncated: bool
    stderr_truncated: bool
    compile_stdout_truncated: bool
    compile_stderr_truncated: bool
    wall_time: float | None
    cpu_time: float | None
    peak_memory: int | None
    written: int | None
    limit: str | None
    error_class: str | None = Field(description="What kind of failure it was.")
    error_code: str | None = Field(description="What it was more exactly; the reference lists all.")
    exception: ExceptionOut | None
    finding: FindingOut | None
    score: float | None = Field(description="The points that its cases made.")
    most_score: float | None
    problem: str | None = Field(description="The problem to which it was submitted.")
    problem_version: int | None = Field(description="The version that judges it.")
    unstable: bool = Field(description="Whether its runs came to different results.")
    cases: list[CaseOut] = Field(description="Of more than 100 only some, the failed ones first.")
    all_cases: int = Field(description="The number of all cases.")
    quorum: int
    target_replicas: int
    hr_class: str
    disputed_by: str | None
    need_validate: bool
    judging: JudgingOut | None
    replicas: list[ReplicaOut]
    outputs: list[FileOut]
    outputs_dropped: list[str]
    name: str
    user: str
    labels: dict[str, str]
    priority: int
    key: str | None
    retry_of: str | None
    retried_by: str | None
    replayed_by: str | None = Field(description="The task that tries it once more.")
    batch: str | None
    index: int | None
    parameters: dict[str, Scalar]
    finishes: str | None
    add_time: Time
    start_time: OptionalTime
    done_time: OptionalTime
    cancel_requested_at: OptionalTime
    language: str | None
    spec: dict[str, Any]
    links: dict[str, str]


_LONG = frozenset({"spec", "replicas", "links"})


def short_form(task: TaskOut) -> dict[str, Any]:
    """Return what came out of a task, without what was submitted, its replicas, and what is empty."""
    found = task.model_dump(mode="json", exclude=set(_LONG), exclude_none=True)
    return {name: value for name, value in found.items() if name == "done" or not _is_empty(value)}


def _is_empty(value: object) -> bool:
    return value is False or value in ("", [], {})


class SummaryOut(ApiDocument):
    """A task as a list shows it."""

    SOURCES = (Summary,)

    id: str
    user: str
    name: str
    labels: dict[str, str]
    priority: int
    status: str
    reason: str | None
    verdict: str | None
    language: str | None
    add_time: Time
    start_time: OptionalTime
    done_time: OptionalTime
    wall_time: float | None
    cpu_time: float | None
    peak_memory: int | None
    attempts: int
    executor: str | None
    batch: str | None
    parameters: dict[str, Scalar]
    dead: str | None = Field(description="Of a dead letter: its group.")
    why: str = Field(description="Of a dead letter: what it failed by.")
    problem: str | None = Field(description="The problem to which it was submitted.")
    problem_version: int | None = Field(description="The version that judges it.")
    score: float | None = Field(
        description="Of a task with cases, or a submission to a problem; null until it is judged."
    )


class PageOut(ApiDocument):
    """One page of a list of tasks."""

    SOURCES = (Page,)

    items: list[SummaryOut]
    total: int
    more_than_total: bool
    next: str | None


class StandingOut(ApiDocument):
    """The record of an executor with one class of tasks: a label app, else a language, else any."""

    SOURCES = (Standing,)

    task_class: str
    consecutive_valid: int = Field(description="Since an invalid one, an error or a time-out.")
    checked: int = Field(description="Results that others confirmed since it was last caught.")
    caught: int = Field(description="How often a result of its own was found invalid.")
    error_rate: float = Field(description="Of late; begins at 0.1.")
    turnaround: float = Field(description="Mean seconds from sending to the report.")
    quota: int = Field(description="Replicas that it may begin today.")
    sent_today: int
    failures: int = Field(description="Infrastructure failures in a row.")
    quarantined_until: OptionalTime
    rests_until: OptionalTime
    trusted: bool = Field(description="A result of its own may stand alone, in adaptive tasks.")
    credit: float
    note: str = Field(description="Why it gets no work of the class, or but one task.")


class CreditOut(ApiDocument):
    """Credit in all, in seconds of a processor of benchmark 1."""

    SOURCES = (Credit,)

    users: dict[str, float] = Field(description="What users had computed for them.")
    owners: dict[str, float] = Field(description="What the executors of owners earned.")


class UserStorageOut(ApiDocument):
    """The bytes that a user has stored."""

    SOURCES = (UserStorage,)

    user: str
    used: int = Field(description="All of it.")
    limit: int
    tasks: int = Field(description="Of tasks and batches, with short inputs and results.")
    files: int = Field(
        description="Of large inputs and results. Each counts once, however many tasks use it."
    )
    uploads: int = Field(description="Of uploads that are not finished.")


class StorageOut(BaseModel):
    """What users have stored, and the disk that holds it."""

    user: str = Field(description="You.")
    warning: str = Field(description="What to do, if you have stored 80 % of your limit or more.")
    items: list[UserStorageOut]
    disk_free: int = Field(description="Bytes.")
    disk_size: int = Field(description="Bytes.")
    disk_reserve: int = Field(description="New tasks are refused if fewer bytes are free.")


class ExecutorOut(ApiDocument):
    """A machine that runs replicas."""

    SOURCES = (Executor, ExecutorInfo)
    COMPUTED = frozenset({"isolation", "isolation_why", "isolation_checks", "reliability"})

    name: str
    state: str
    owner: str
    address: str
    tags: list[str]
    languages: dict[str, str]
    os: str
    cpu: str
    cores: int
    memory: int
    slots: int
    isolation: str
    isolation_why: str
    isolation_checks: dict[str, str]
    network: bool
    public: bool = Field(description="It belongs to a stranger, and gets only public tasks.")
    version: str
    benchmark: float
    credit: float
    reliability: list[StandingOut]
    registered: OptionalTime
    last_report: OptionalTime
    stalled_since: OptionalTime = Field(
        description="Since when it is known to be idle while work that it could do waits: an alarm."
    )


class JudicatorOut(ApiDocument):
    """A manager process."""

    SOURCES = (Pong,)
    COMPUTED = frozenset({"clock_offset", "disk_low"})

    name: str
    version: str
    leader: bool
    now: OptionalTime
    address: str = Field(description="By which executors and gateways reach it.")
    term: int | None = Field(description="Of the leader: the number of its term.")
    clock_offset: float = Field(
        description="Seconds by which its machine's clock is ahead of the store's time."
    )
    disk_free: int | None = Field(
        description="Bytes that are free on the disk that holds its data, and in a cluster those of MongoDB "
        "and etcd."
    )
    disk_size: int | None = Field(description="Bytes of that disk.")
    disk_low: bool = Field(description="Whether less than a tenth of it is free.")
    trouble: str = Field(description="Why it cannot be asked; empty where it answers.")


class ServerOut(ApiDocument):
    """A member of etcd, or of MongoDB's replica set."""

    SOURCES = (Server,)

    kind: Literal["etcd", "mongodb"]
    name: str = Field(description="Its node's.")
    address: str
    state: str
    works: bool
    votes: bool = Field(description="Whether it counts for the majority.")
    leads: bool
    version: str
    lag: float | None = Field(
        description="How far it is behind the one that leads: of MongoDB in seconds, of etcd in "
        "entries of its log."
    )


class BatchOut(ApiDocument):
    """A batch as it reads back."""

    SOURCES = (Batch, BatchView)
    COMPUTED = frozenset(
        {
            "done",
            "counts",
            "to_generate",
            "open",
            "parameters",
            "template",
            "finish",
            "rate",
            "eta",
            "explanation",
            "done_time",
            "links",
        }
    )

    id: str
    name: str
    user: str
    labels: dict[str, str]
    source: BatchSource
    status: BatchStatus
    done: bool
    total: int
    counts: dict[str, int]
    to_generate: int
    open: bool
    cushion: int
    parameters: dict[str, dict[str, Any]] = Field(
        description="By name: the list, the range, or the number of rows of csv."
    )
    """Without the types of the values: checking thousands of them for each batch of a list takes long."""
    template: dict[str, Any] | None
    finish: dict[str, Any] | None
    finish_task: str | None
    finish_status: str | None
    omitted: int
    broken_off: bool
    rate: float
    eta: float | None
    explanation: str
    created: Time
    closed: OptionalTime
    done_time: OptionalTime
    cancel_requested_at: OptionalTime
    links: dict[str, str]


class BatchPageOut(BaseModel):
    """One page of a list of batches."""

    items: list[BatchOut]
    next: str | None


# -- contents --------------------------------------------------------------------------------


def read_content(judicator: Judicator, content: Content, start: int, size: int) -> bytes:
    """Return at most ``size`` bytes (and 1 MiB) of a content from ``start``. Raises NotFound for a deleted
    file.
    """
    if content.inline is not None:
        return content.inline[start : start + size]
    try:
        return judicator.read_blob(content.digest, start, size)
    except NotFound as error:
        raise NotFound(
            "This file was deleted. Files of done tasks are kept for a limited time "
            "(policy.delete_delay).",
            digest=content.digest,
        ) from error


def beginning_of(judicator: Judicator, content: Content, size: int) -> bytes:
    """Return the first ``size`` bytes (at most 1 MiB) of a content. A deleted file gives none, so that its
    task can still be shown.
    """
    try:
        return read_content(judicator, content, 0, size)
    except NotFound:
        return b""


def text_of(judicator: Judicator, content: Content) -> tuple[str, bool]:
    """Return the beginning of a content as text, and whether it was cut."""
    data = beginning_of(judicator, content, SHOWN_TEXT)
    cut = content.size > len(data)
    return (_whole(data) if cut else data).decode("utf-8", "replace"), cut


def _whole(data: bytes) -> bytes:
    r"""Return ``data`` without the beginning of a character at its end.

    >>> _whole("é".encode()[:1]), _whole("é".encode())
    (b'', b'\xc3\xa9')
    """
    for back in range(1, min(4, len(data)) + 1):
        first = data[-back]
        if first >= 0xC0:
            needed = 2 if first < 0xE0 else 3 if first < 0xF0 else 4
            return data[:-back] if back < needed else data
        if first < 0x80:
            break
    return data


# -- tasks -----------------------------------------------------------------------------------


def task_out(view: TaskView, judicator: Judicator) -> TaskOut:
    """Return a task with its result. Without a result, the outputs of its replicas are in their files."""
    task = view.task
    result = result_of(task)
    step = _last_step(result)
    replica = shown_replica(task)
    known = failure_of(task.spec, replica) if replica else None
    score = score_of(task.spec, result)
    return TaskOut.of(
        task,
        step,
        result,
        status=view.status,
        done=view.status.done,
        reason=reason_of(task),
        compile_cached=bool(result and result.compile and result.compile.cached),
        error_class=known.fails_as if known else None,
        error_code=known.code if known else None,
        exception=step.raised if step else None,
        score=score[0] if score and result else None,
        most_score=score[1] if score else None,
        problem=(tests := task.spec.tests) and (tests.problem or None),
        problem_version=tests and (tests.version or None),
        unstable=any(r.validity in _DIFFERENT for r in task.replicas),
        cases=cases_out(task.spec, result, judicator, _shown_cases(task.spec, result)),
        all_cases=number_of_cases(task.spec),
        quorum=quorum_of(task),
        replicas=[_replica_out(r, view) for r in task.replicas],
        outputs=_outputs(task, result),
        outputs_dropped=result.kept_dropped if result else [],
        index=place(task.id)[0] if task.batch else None,
        language=task.spec.language,
        spec=spec_out(task.spec),
        links=_links(task),
        **_streams(result, judicator),
    )


def _last_step(result: Result | None) -> StepResult | None:
    return (result.execute or result.compile) if result else None


def cases_out(
    spec: Spec, result: Result | None, judicator: Judicator, ran: Mapping[int, CaseResult | None]
) -> list[CaseOut]:
    """Return these results of cases, by place, with what the submitter said of them."""
    if result is None or result.execute is None:
        return []
    printed = beginning_of(judicator, result.execute.stdout, SHOWN_TEXT)
    given = cases_of(spec, judicator)
    return [
        _case_out(place, given[place] if place < len(given) else None, ran[place], printed)
        for place in ran
    ]


def _case_out(place: int, case: Case | None, ran: CaseResult | None, printed: bytes) -> CaseOut:
    begin, end = ran.stdout if ran else (0, 0)
    shown = printed[begin : min(end, begin + SHOWN_CASE)]
    return CaseOut.of(
        ran,
        number=place + 1,
        name=case.name if case else "",
        points=(points_for(case, ran) if ran else 0.0) if case else None,
        most_points=case.points if case else None,
        stdout=_whole(shown).decode("utf-8", "replace"),
        stdout_range=(begin, end),
        stderr_range=ran.stderr if ran else (0, 0),
    )


def _shown_cases(spec: Spec, result: Result | None) -> dict[int, CaseResult | None]:
    """Return the results that a task's document has: all, also of cases that were not run, or, of many, some,
    the failed ones first.
    """
    if result is None:
        return {}
    cases = result.cases
    ran = {place_of(cases, n): case for n, case in enumerate(cases)}
    rest = range(len(ran), len(spec.cases))
    return {**ran, **dict.fromkeys(rest)}


def cases_of(spec: Spec, judicator: Judicator) -> tuple[Case, ...]:
    """Return the cases of a task, wherever they lie. Those of a problem are not the submitter's to see, and
    those of deleted files are gone: then there are none.
    """
    pack = pack_of(spec, judicator)
    return pack.tests.cases if pack else spec.cases


def pack_of(spec: Spec, judicator: Judicator) -> Pack | None:
    """Return the submitter's own cases that lie apart, if there are some."""
    if spec.tests is None or spec.tests.problem:
        return None
    try:
        return _opened(judicator, spec.tests.pack)  # type: ignore[arg-type]  # each has a hash
    except NotFound:
        return None


@functools.lru_cache(maxsize=8)  # a page of many cases asks for the same ones again
def _opened(judicator: Judicator, pack: Content) -> Pack:
    return Pack(lambda offset, size: read_content(judicator, pack, offset, size))


def _streams(result: Result | None, judicator: Judicator) -> dict[str, Any]:
    found: dict[str, Any] = {"truncated": False}
    steps = {"": result.execute if result else None, "compile_": result.compile if result else None}
    for prefix, step in steps.items():
        for stream in ("stdout", "stderr"):
            text, cut = _stream(judicator, step, stream)
            found[prefix + stream] = text
            found[f"{prefix}{stream}_truncated"] = cut
            found["truncated"] |= cut
    return found


def _stream(judicator: Judicator, step: StepResult | None, name: str) -> tuple[str | None, bool]:
    if step is None:
        return None, False
    text, cut = text_of(judicator, getattr(step, name))
    return text, cut or getattr(step, f"{name}_truncated")


def _replica_out(replica: Replica, view: TaskView) -> ReplicaOut:
    result = replica.result
    known = failure_of(view.task.spec, replica)
    return ReplicaOut.of(
        replica,
        _last_step(result),
        phase=view.phases.get(replica.number) if replica.outcome is None else None,
        canonical=replica.number == view.task.canonical,
        digest=result.execute.stdout.digest if result and result.execute else None,
        kept={path: found.digest for path, found in result.kept.items()} if result else {},
        error=replica.error_class,
        error_code=known.code if known else None,
    )


def file_out(task: Task, name: str, content: Content) -> FileOut:
    href = f"{_links(task)['files']}/{quote(name)}"
    return FileOut.of(content, name=name, sha256=content.digest, href=href)


def _outputs(task: Task, result: Result | None) -> list[FileOut]:
    kept = result.kept if result else {}
    return [file_out(task, f"outputs/{path}", kept[path]) for path in sorted(kept)]


def _links(task: Task) -> dict[str, str]:
    home = f"{API}/tasks/{task.id}"
    return {
        "self": home,
        "page": f"/tasks/{task.id}",
        "explain": f"{home}/explain",
        "events": f"{home}/events",
        "files": f"{home}/files",
    }


def spec_out(spec: Spec) -> dict[str, Any]:
    found: dict[str, Any] = plain(spec, _leaf)
    return found


def _leaf(value: object) -> object:
    if isinstance(value, Content):
        return {"size": value.size, "sha256": value.digest}
    if isinstance(value, Tests):  # nobody needs to know where they lie
        return {name: getattr(value, name) for name in ("problem", "version", "number", "points")}
    return MASK if isinstance(value, Secret) else None


# -- batches ---------------------------------------------------------------------------------


def batch_out(view: BatchView) -> BatchOut:
    """Return a batch with its counters; rate in tasks a second, eta in seconds."""
    batch = view.batch
    rate = view.counters.rate(view.now)
    return BatchOut.of(
        batch,
        view,
        done=view.status.done,
        counts=dict(sorted(view.counters.counts.items())),
        to_generate=batch.total - batch.taken,
        open=batch.closed is None,
        parameters=_parameters(batch.axes),
        template=_new_task_out(batch.template),
        finish=_new_task_out(batch.finish),
        rate=round(rate, 3),
        eta=_eta(view, rate),
        explanation=view.why,
        done_time=batch.done,
        links=_batch_links(batch.id),
    )


def batch_page_out(page: BatchPage) -> BatchPageOut:
    items = []
    for view in page.items:
        let_others()
        items.append(batch_out(view))
    return BatchPageOut(items=items, next=page.next)


def _eta(view: BatchView, rate: float) -> float | None:
    """Return the seconds until all tasks are done, at the rate of the last minute."""
    if view.status.done or not rate:
        return None
    left = view.counters.open + view.batch.total - view.batch.taken
    return round(left / rate, 1)


def _parameters(axes: tuple[Axis, ...]) -> dict[str, dict[str, int | list[Scalar]]]:
    """Return the parameters as they were given; for each column of a table its number of rows."""
    found: dict[str, dict[str, int | list[Scalar]]] = {}
    for axis in axes:
        if isinstance(axis, Rows):
            found.update({name: {"csv": axis.size} for name in axis.names})
        elif isinstance(axis, Range):
            step: list[Scalar] = [axis.step] if axis.step != 1 else []
            found[axis.name] = {"range": [axis.start, axis.stop, *step]}
        else:
            found[axis.name] = {"list": list(axis.values)}
    return found


def _new_task_out(task: NewTask | None) -> dict[str, Any] | None:
    if task is None:
        return None
    about = {"name": task.name, "labels": dict(task.labels), "priority": task.priority}
    return {**spec_out(task.spec), **about}


def _batch_links(id_: str) -> dict[str, str]:
    home = f"{API}/batches/{id_}"
    return {
        "self": home,
        "page": f"/batches/{id_}",
        "tasks": f"{home}/tasks",
        "results": f"{home}/results",
        "events": f"{home}/events",
    }


# -- machines --------------------------------------------------------------------------------


def executor_out(executor: Executor) -> ExecutorOut:
    """Return an executor with its machine."""
    isolation = executor.info.isolation
    return ExecutorOut.of(
        executor,
        executor.info,
        isolation=isolation.level,
        isolation_why=isolation.why,
        isolation_checks=isolation.checks,
        reliability=executor.standings,
    )


def judicator_out(pong: Pong) -> JudicatorOut:
    low = is_low(pong.disk_free, pong.disk_size)
    return JudicatorOut.of(pong, clock_offset=round(pong.offset, 3), disk_low=low)


def json_answer(found: object, status: int = 200) -> Response:
    return Response(json.dumps(found, ensure_ascii=False), status, content_type="application/json")


def answer(body: BaseModel, status: int = 200) -> Response:
    return Response(body.model_dump_json(), status, content_type="application/json")

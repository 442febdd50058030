"""The API's responses, and the functions that fill them from the core's structs.

The fields of those that the client returns are declared in ``accord.client.model``.
``ApiDocument.from_sources`` copies each field that has the same name in the model and in the core's
struct. Output is inlined as text, up to 64 KiB per stream, with invalid UTF-8 replaced; the exact
bytes are under ``files/``. Times are ISO 8601 in UTC, durations are seconds, and sizes are bytes.
"""

# ruff: noqa: D101  # shared documents have the docstrings of the client's models

from __future__ import annotations

import functools
import json
from collections.abc import Mapping
from typing import Any, Literal, NamedTuple
from urllib.parse import quote

import msgspec
from flask import Response
from pydantic import BaseModel, Field

from accord.client import model
from accord.core.grading.autograder import has_autograder
from accord.core.grading.case_pack import PackReader, unpack_inline_cases
from accord.core.grading.cases import case_points, number_of_cases, score_of, spec_index_of
from accord.core.lifecycle.batch import Batch, BatchPage, BatchSource, BatchStatus, BatchView
from accord.core.lifecycle.disagreement import has_differing_results
from accord.core.lifecycle.sandbox_advice import advise_on_task
from accord.core.lifecycle.status import (
    TaskPage,
    TaskSummary,
    displayed_replica,
    is_done,
    measured_step,
    reason_of,
    result_of,
)
from accord.core.model.errors import Corrupt, NotFound, describe_unreadable
from accord.core.model.failures import classify_replica
from accord.core.model.ids import index_and_attempt
from accord.core.model.parameters import Axis, RangeAxis, TableAxis
from accord.core.model.replica import ComparisonRun, Replica, Validity
from accord.core.model.result import (
    CaseResult,
    Content,
    ExceptionInfo,
    Feedback,
    Result,
    StackFrame,
    StepResult,
    TestIsolation,
    ToolchainInfo,
    is_damaged,
)
from accord.core.model.serialization import to_builtins
from accord.core.model.spec import (
    MAX_INLINE_CASES,
    SECRET_MASK,
    Case,
    CasePackRef,
    Secret,
    Spec,
    Toolchain,
)
from accord.core.model.task import NewTask, Scalar, Task, quorum_of
from accord.core.model.user import StoragePart, StorageStep, UserStorage
from accord.core.scheduling.executor import (
    Credit,
    Executor,
    ExecutorInfo,
    RemainingWork,
    Reputation,
)
from accord.gateway.api.documents import (
    ApiDocument,
    SharedDocument,
    shares_fields,
)
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.fairness import yield_to_others
from accord.gateway.http.urls import site_path
from accord.metrics.catalog import is_disk_low
from accord.ports.judicator import (
    ADMINISTRATORS,
    Judicator,
    JudicatorStatus,
    ServerStatus,
    TaskView,
)

MAX_INLINE_OUTPUT_BYTES = 64 * 1024
"""The most bytes of each output stream that a task's response includes."""
MAX_CASE_OUTPUT_BYTES = 1024
API_PREFIX = "/api/v1"
_MISMATCH_VALIDITIES = (Validity.INVALID, Validity.INCONCLUSIVE)


@shares_fields(model.File)
class FileOut(SharedDocument):
    SOURCES = (Content,)
    COMPUTED = frozenset({"name", "sha256", "href"})


@shares_fields(model.Replica)
class ReplicaOut(SharedDocument):
    SOURCES = (Replica, StepResult)
    COMPUTED = frozenset({"phase", "canonical", "digest", "output_digests", "error", "error_code"})


@shares_fields(model.ComparisonRun)
class ComparisonRunOut(SharedDocument):
    SOURCES = (ComparisonRun,)


@shares_fields(model.Feedback)
class FeedbackOut(SharedDocument):
    SOURCES = (Feedback,)


@shares_fields(model.Toolchain)
class ToolchainOut(SharedDocument):
    SOURCES = (ToolchainInfo,)


@shares_fields(model.TestIsolation)
class TestIsolationOut(SharedDocument):
    SOURCES = (TestIsolation,)


@shares_fields(model.Frame)
class FrameOut(SharedDocument):
    SOURCES = (StackFrame,)


@shares_fields(model.ExceptionInfo)
class ExceptionOut(SharedDocument):
    SOURCES = (ExceptionInfo,)


@shares_fields(model.Case)
class CaseOut(SharedDocument):
    SOURCES = (CaseResult,)
    COMPUTED = frozenset(
        {"number", "name", "points", "max_points", "stdout", "stdout_range", "stderr_range"}
    )


@shares_fields(model.Task)
class TaskOut(SharedDocument):
    SOURCES = (Task, StepResult, Result)
    COMPUTED = frozenset(
        {
            "status",
            "done",
            "reason",
            "unschedulable",
            "results_differ",
            "sandbox_advice",
            "compile_cached",
            "error_class",
            "error_code",
            "exception",
            "score",
            "max_score",
            "problem",
            "problem_version",
            "assignment",
            "submitted_by",
            "autograder",
            "test_run",
            "unstable",
            "cases",
            "case_count",
            "quorum",
            "replicas",
            "outputs",
            "outputs_dropped",
            "index",
            "language",
            "spec",
            "links",
            "truncated",
            "unreadable",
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
    done: bool = Field(description="Whether it has ended, successfully or not.")
    group_points: dict[int, float] | None
    parameters: dict[str, Scalar]


_SHORT_FORM_EXCLUDED = frozenset({"spec", "replicas", "links"})


def short_form(task: TaskOut) -> dict[str, Any]:
    """Return a task's fields without the spec, replicas, links and empty values."""
    fields = task.model_dump(mode="json", exclude=set(_SHORT_FORM_EXCLUDED), exclude_none=True)
    return {name: value for name, value in fields.items() if name == "done" or not _is_empty(value)}


def _is_empty(value: object) -> bool:
    return value is False or value in ("", [], {})


@shares_fields(
    model.Task,
    only=(
        "id",
        "user",
        "name",
        "labels",
        "priority",
        "status",
        "reason",
        "verdict",
        "language",
        "add_time",
        "start_time",
        "done_time",
        "wall_time",
        "cpu_time",
        "peak_memory",
        "batch",
        "parameters",
        "problem",
        "problem_version",
        "score",
    ),
)
class SummaryOut(SharedDocument):
    """A task as it appears in lists. Long strings in its parameters are truncated."""

    SOURCES = (TaskSummary,)

    parameters: dict[str, Scalar]
    attempts: int = Field(description="The number of replicas that were sent to executors.")
    executor: str | None
    dead_letter_group: str | None = Field(description="For a dead letter, its group.")
    failure_message: str = Field(description="For a dead letter, why it failed.")


class PageOut(ApiDocument):
    """One page of a list of tasks."""

    SOURCES = (TaskPage,)

    items: list[SummaryOut]
    total: int = Field(description="The number of matching tasks, counted up to 10,000.")
    total_is_lower_bound: bool = Field(
        description="Whether counting stopped at that limit, or ran out of time."
    )
    next: str | None = Field(
        description="The cursor of the next page; null on the last. After a slow search, a page may be "
        "short or empty although it is not the last."
    )


@shares_fields(model.Reputation)
class ReputationOut(SharedDocument):
    SOURCES = (Reputation,)


class CreditOut(ApiDocument):
    """The total CPU time used and contributed (credit), in seconds of a typical core."""

    SOURCES = (Credit,)

    users: dict[str, float] = Field(description="The credit that each user's tasks consumed.")
    owners: dict[str, float] = Field(description="The credit that each owner's executors earned.")


class StorageStepOut(ApiDocument):
    """A command that helps to free storage."""

    SOURCES = (StorageStep,)

    purpose: str
    command: str


class StoragePartOut(ApiDocument):
    """The bytes that one kind of thing takes of a quota."""

    SOURCES = (StoragePart,)

    kind: str = Field(description="Its name for people, such as 'workspaces'.")
    size: int
    steps: list[StorageStepOut]


class UserStorageOut(ApiDocument):
    """A user's storage usage, in bytes."""

    SOURCES = (UserStorage,)

    user: str
    used: int = Field(description="The total bytes that the user has stored.")
    limit: int = Field(description="The user's storage quota.")
    tasks: int = Field(description="Used by tasks and batches, including small inputs and results.")
    files: int = Field(
        description="Used by large inputs and results. Each counts once, however many tasks use it."
    )
    uploads: int = Field(description="Used by unfinished uploads.")
    parts: list[StoragePartOut] = Field(description="'used' by what holds it, the largest first.")


class StorageOut(BaseModel):
    """Storage usage per user, and the state of the disk."""

    user: str = Field(description="Your user name.")
    warning: str = Field(description="A warning if you use 80% of your limit or more.")
    items: list[UserStorageOut]
    disk_free: int = Field(description="The free space on the disk, in bytes.")
    disk_size: int = Field(description="The size of the disk, in bytes.")
    disk_reserve: int = Field(description="New tasks are refused if fewer bytes are free.")


@shares_fields(model.Executor)
class ExecutorOut(SharedDocument):
    SOURCES = (Executor, ExecutorInfo)
    COMPUTED = frozenset(
        {"isolation", "isolation_reason", "isolation_checks", "reliability", "languages"}
        | {"safe_to_stop", "remaining", "remaining_ids"}
    )


@shares_fields(model.Judicator)
class JudicatorOut(SharedDocument):
    SOURCES = (JudicatorStatus,)
    COMPUTED = frozenset({"clock_offset", "disk_low"})


@shares_fields(model.StoreMember)
class StoreMemberOut(SharedDocument):
    SOURCES = (ServerStatus,)

    kind: Literal["etcd", "mongodb"]


@shares_fields(model.Batch)
class BatchOut(SharedDocument):
    SOURCES = (Batch, BatchView)
    COMPUTED = frozenset(
        {
            "done",
            "counts",
            "display_counts",
            "to_generate",
            "open",
            "parameters",
            "template",
            "reduce",
            "rate",
            "eta",
            "explanation",
            "done_time",
            "links",
        }
    )
    source: BatchSource
    status: BatchStatus


class BatchPageOut(BaseModel):
    """One page of a list of batches."""

    items: list[BatchOut]
    next: str | None = Field(description="The cursor of the next page; null on the last.")


# -- contents --------------------------------------------------------------------------------


def read_content(judicator: Judicator, content: Content, start: int, size: int) -> bytes:
    """Read up to ``size`` bytes (at most 1 MiB) at offset ``start``. Raises NotFound if the file was
    deleted, and Corrupt if it is damaged.
    """
    if content.inline is not None:
        if is_damaged(content):
            raise Corrupt(
                "This file is damaged. Run 'accord admin verify-store --data DIR' on the server."
            )
        return content.inline[start : start + size]
    try:
        return judicator.read_blob(content.digest, start, size)
    except NotFound as error:
        raise NotFound(
            "This file was deleted. The outputs of a course's tasks, and of replicas whose result was not "
            "accepted, are kept for a limited time (policy.delete_delay). If it should still exist, run "
            "'accord admin verify-store --data DIR' on the server.",
            digest=content.digest,
        ) from error


def read_prefix(judicator: Judicator, content: Content, size: int) -> bytes | None:
    """Read the first ``size`` bytes (at most 1 MiB). A missing or damaged file gives None, so its task can
    still be shown.
    """
    try:
        return read_content(judicator, content, 0, size)
    except (NotFound, Corrupt):
        return None


class TextPreview(NamedTuple):
    """The start of a file."""

    text: str | None
    truncated: bool
    error: str = ""
    """``missing`` or ``damaged`` if the file cannot be read. There is no text then."""


def read_text_preview(judicator: Judicator, content: Content) -> TextPreview:
    try:
        data = read_content(judicator, content, 0, MAX_INLINE_OUTPUT_BYTES)
    except (NotFound, Corrupt) as error:
        return TextPreview(None, truncated=True, error=describe_unreadable(error))
    truncated = content.size > len(data)
    text = (_trim_partial_utf8(data) if truncated else data).decode("utf-8", "replace")
    return TextPreview(text, truncated)


def _trim_partial_utf8(data: bytes) -> bytes:
    r"""Remove an incomplete UTF-8 sequence from the end of ``data``.

    >>> _trim_partial_utf8("é".encode()[:1]), _trim_partial_utf8("é".encode())
    (b'', b'\xc3\xa9')
    """
    for tail_length in range(1, min(4, len(data)) + 1):
        byte = data[-tail_length]
        if byte >= 0xC0:
            if byte < 0xE0:
                char_length = 2
            elif byte < 0xF0:
                char_length = 3
            else:
                char_length = 4
            return data[:-tail_length] if tail_length < char_length else data
        if byte < 0x80:
            break
    return data


# -- tasks -----------------------------------------------------------------------------------


def task_out(view: TaskView, judicator: Judicator) -> TaskOut:
    """Build the response for a task. Without a result, it has only the live output of its last run."""
    task = view.task
    result = result_of(task)
    step = measured_step(task, result)
    replica = displayed_replica(task)
    failure = classify_replica(task.spec, replica) if replica else None
    score = score_of(task.spec, result)
    spec = unpack_inline_cases(task.spec)
    problem = spec.problem

    return TaskOut.from_sources(
        task,
        step,
        result,
        status=view.status,
        done=view.status.done,
        reason=reason_of(task),
        unschedulable=view.unschedulable,
        results_differ=has_differing_results(task),
        sandbox_advice=advise_on_task(task),
        compile_cached=bool(result and result.compile and result.compile.cached),
        error_class=failure.failure_class if failure else None,
        error_code=failure.code if failure else None,
        exception=step.exception if step else None,
        score=score[0] if score and result else None,
        max_score=score[1] if score else None,
        problem=problem and problem.name,
        problem_version=problem and (problem.version or None),
        assignment=problem and (problem.assignment.rpartition("/")[0] or None),
        test_run=bool(problem and problem.is_test_run),
        submitted_by=problem and _find_sender(task),
        autograder=has_autograder(task.spec),
        unstable=any(r.validity in _MISMATCH_VALIDITIES for r in task.replicas),
        cases=cases_out(spec, result, judicator, _cases_to_inline(spec, result)),
        case_count=number_of_cases(task.spec),
        quorum=quorum_of(task),
        replicas=[_replica_out(r, view) for r in task.replicas],
        outputs=_output_files(task, result),
        outputs_dropped=result.dropped_output_files if result else [],
        index=index_and_attempt(task.id)[0] if task.batch else None,
        language=task.spec.language,
        spec=spec_out(spec),
        links=_task_links(task),
        **_stream_fields(result, judicator) | _live_stream_fields(task, judicator),
    )


def _find_sender(task: Task) -> str | None:
    senders = (policy.find_sender(task) for policy in current_services().task_policies)
    return next(filter(None, senders), None)


def cases_out(
    spec: Spec,
    result: Result | None,
    judicator: Judicator,
    case_results: Mapping[int, CaseResult | None],
) -> list[CaseOut]:
    """Combine test case results, keyed by zero-based index, with their names and points."""
    if result is None or result.execute is None:
        return []
    stdout = read_prefix(judicator, result.execute.stdout, MAX_INLINE_OUTPUT_BYTES)
    samples = spec.problem.access.sample_points if spec.problem else ()
    cases = load_cases(spec, judicator) or [Case(name=n, points=points) for n, points in samples]
    return [
        _case_out(index, cases[index] if index < len(cases) else None, case_results[index], stdout)
        for index in case_results
    ]


def _case_out(
    index: int, case: Case | None, result: CaseResult | None, stdout: bytes | None
) -> CaseOut:
    begin, end = result.stdout if result else (0, 0)
    preview = (stdout or b"")[begin : min(end, begin + MAX_CASE_OUTPUT_BYTES)]
    points = case_points(case, result) if case and result else 0.0
    return CaseOut.from_sources(
        result,
        number=index + 1,
        name=case.name if case else "",
        points=points if case else None,
        max_points=case.points if case else None,
        stdout=None if stdout is None else _trim_partial_utf8(preview).decode("utf-8", "replace"),
        stdout_range=(begin, end),
        stderr_range=result.stderr if result else (0, 0),
    )


def _cases_to_inline(spec: Spec, result: Result | None) -> dict[int, CaseResult | None]:
    """Return the test case results for a task's response, by index, with None for those that did not run.

    If there are many, the result holds only a selection, failed ones first.
    """
    if result is None:
        return {}
    cases = result.cases
    by_index = {spec_index_of(cases, n): case for n, case in enumerate(cases)}
    case_count = number_of_cases(spec)
    if spec.problem or case_count > MAX_INLINE_CASES:
        return {**by_index}
    not_run = range(len(by_index), case_count)
    return {**by_index, **dict.fromkeys(not_run)}


def load_cases(spec: Spec, judicator: Judicator) -> tuple[Case, ...]:
    """Return a task's test cases, from its spec or its case pack.

    Returns none if they belong to a problem, which hides them, or if the pack is missing or damaged.
    """
    pack = load_case_pack(spec, judicator)
    return pack.tests.cases if pack else spec.cases


def load_case_pack(spec: Spec, judicator: Judicator) -> PackReader | None:
    """Return the submitter's own case pack. None if there is none, it is a problem's, or it is unreadable."""
    if spec.case_pack is None or spec.problem:
        return None
    try:
        return _open_pack(judicator, spec.case_pack.content)  # type: ignore[arg-type]  # both are hashable
    except (NotFound, Corrupt):
        return None


@functools.lru_cache(maxsize=8)  # paging reads the same pack repeatedly
def _open_pack(judicator: Judicator, pack: Content) -> PackReader:
    return PackReader(lambda offset, size: read_content(judicator, pack, offset, size))


def _stream_fields(result: Result | None, judicator: Judicator) -> dict[str, Any]:
    fields: dict[str, Any] = {"truncated": False, "unreadable": {}}
    steps = {"": result.execute if result else None, "compile_": result.compile if result else None}
    for prefix, step in steps.items():
        for stream in ("stdout", "stderr"):
            text, truncated, error = _stream_preview(judicator, step, stream)
            fields[prefix + stream] = text
            fields[f"{prefix}{stream}_truncated"] = truncated
            fields["truncated"] |= truncated
            if error:
                fields["unreadable"][prefix + stream] = error
    return fields


def has_only_live_output(task: Task) -> bool:
    """Return whether a task has ended without any result, after it was sent to an executor."""
    was_sent = any(replica.sent_time is not None for replica in task.replicas)
    return was_sent and not any(replica.result for replica in task.replicas) and is_done(task)


def _live_stream_fields(task: Task, judicator: Judicator) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for chunk in judicator.follow(task.id, "", 0.0).chunks if has_only_live_output(task) else ():
        fields[chunk.stream] = _trim_partial_utf8(chunk.data).decode("utf-8", "replace")
        if len(chunk.data) >= MAX_INLINE_OUTPUT_BYTES:
            fields |= {f"{chunk.stream}_truncated": True, "truncated": True}
    return fields


def _stream_preview(judicator: Judicator, step: StepResult | None, name: str) -> TextPreview:
    if step is None:
        return TextPreview(None, truncated=False)
    text, truncated, error = read_text_preview(judicator, getattr(step, name))
    return TextPreview(text, truncated or getattr(step, f"{name}_truncated"), error)


def _replica_out(replica: Replica, view: TaskView) -> ReplicaOut:
    result = replica.result
    failure = classify_replica(view.task.spec, replica)
    return ReplicaOut.from_sources(
        replica,
        measured_step(view.task, result),
        phase=view.phases.get(replica.number) if replica.outcome is None else None,
        canonical=replica.number == view.task.canonical,
        digest=result.execute.stdout.digest if result and result.execute else None,
        output_digests={path: content.digest for path, content in result.output_files.items()}
        if result
        else {},
        error=replica.error_class,
        error_code=failure.code if failure else None,
    )


def file_out(task: Task, name: str, content: Content) -> FileOut:
    href = f"{_task_links(task)['files']}/{quote(name)}"
    return FileOut.from_sources(content, name=name, sha256=content.digest, href=href)


def _output_files(task: Task, result: Result | None) -> list[FileOut]:
    contents = result.output_files if result else {}
    return [file_out(task, f"outputs/{path}", contents[path]) for path in sorted(contents)]


def _task_links(task: Task) -> dict[str, str]:
    root = site_path("")
    task_url = f"{root}{API_PREFIX}/tasks/{task.id}"
    return {
        "self": task_url,
        "page": f"{root}/tasks/{task.id}",
        "explain": f"{task_url}/explain",
        "events": f"{task_url}/events",
        "files": f"{task_url}/files",
    }


def spec_out(spec: Spec) -> dict[str, Any]:
    document: dict[str, Any] = to_builtins(unpack_inline_cases(spec), _spec_value_json)
    del document["problem"]
    if case_pack := document["case_pack"]:
        case_pack["problem"] = spec.problem.name if spec.problem else ""
        case_pack["version"] = spec.problem.version if spec.problem else 0
    return document


def _spec_value_json(value: object) -> object:
    """Return the API's form of a content, a case pack or a secret, or None for any other value."""
    if isinstance(value, Content):
        return {"size": value.size, "sha256": value.digest}
    if isinstance(value, CasePackRef):  # omits the pack's digest
        return {"case_count": value.case_count, "points": value.points}
    if isinstance(value, Toolchain):
        return msgspec.to_builtins(value.info)
    return SECRET_MASK if isinstance(value, Secret) else None


# -- batches ---------------------------------------------------------------------------------


def batch_out(view: BatchView, path_prefix: str | None = None) -> BatchOut:
    """Build the response for a batch. ``rate`` is in tasks per second, ``eta`` in seconds.

    ``path_prefix`` is put before each link, and defaults to that of the current request. An event
    stream must pass it, because it runs after the request's context has ended.
    """
    batch = view.batch
    rate = view.counters.throughput(view.now)
    return BatchOut.from_sources(
        batch,
        view,
        done=view.status.done,
        counts=dict(sorted(view.counters.by_status.items())),
        display_counts=dict(sorted(view.counters.by_display_status.items())),
        to_generate=batch.total - batch.generated,
        open=batch.closed is None,
        parameters=_parameters_out(batch.axes),
        template=_new_task_out(batch.template),
        reduce=_new_task_out(batch.reduce),
        rate=round(rate, 3),
        eta=_eta(view, rate),
        explanation=view.explanation,
        done_time=batch.done,
        links=_batch_links(batch.id, site_path("") if path_prefix is None else path_prefix),
    )


def batch_page_out(page: BatchPage) -> BatchPageOut:
    items = []
    for view in page.items:
        yield_to_others()
        items.append(batch_out(view))
    return BatchPageOut(items=items, next=page.next)


def _eta(view: BatchView, rate: float) -> float | None:
    """Return the seconds until all tasks are done, at the rate of the last minute."""
    if view.status.done or not rate:
        return None
    remaining = view.counters.open + view.batch.total - view.batch.generated
    return round(remaining / rate, 1)


def _parameters_out(axes: tuple[Axis, ...]) -> dict[str, dict[str, int | list[Scalar]]]:
    """Return the parameters as submitted, but for a CSV column only the number of rows."""
    parameters: dict[str, dict[str, int | list[Scalar]]] = {}
    for axis in axes:
        if isinstance(axis, TableAxis):
            parameters.update({name: {"csv": axis.size} for name in axis.names})
        elif isinstance(axis, RangeAxis):
            step: list[Scalar] = [axis.step] if axis.step != 1 else []
            parameters[axis.name] = {"range": [axis.start, axis.stop, *step]}
        else:
            parameters[axis.name] = {"list": list(axis.values)}
    return parameters


def _new_task_out(task: NewTask | None) -> dict[str, Any] | None:
    if task is None:
        return None
    metadata = {"name": task.name, "labels": dict(task.labels), "priority": task.priority}
    return {**spec_out(task.spec), **metadata}


def _batch_links(batch_id: str, root: str) -> dict[str, str]:
    batch_url = f"{root}{API_PREFIX}/batches/{batch_id}"
    return {
        "self": batch_url,
        "page": f"{root}/batches/{batch_id}",
        "tasks": f"{batch_url}/tasks",
        "results": f"{batch_url}/results",
        "events": f"{batch_url}/events",
    }


# -- machines --------------------------------------------------------------------------------


def executor_out(
    executor: Executor, languages: Mapping[str, str], remaining: RemainingWork | None
) -> ExecutorOut:
    """Return an executor as the caller may see it. ``remaining`` is None unless it is draining."""
    isolation = executor.info.isolation
    return ExecutorOut.from_sources(
        executor,
        executor.info,
        languages=languages,
        safe_to_stop=remaining is not None and not remaining.counts,
        remaining=remaining.counts if remaining else {},
        remaining_ids=remaining.ids if remaining and current_caller().admin else {},
        isolation=isolation.level,
        isolation_reason=isolation.reason,
        isolation_checks=isolation.checks,
        reliability=executor.reputations,
    )


def judicator_out(status: JudicatorStatus) -> JudicatorOut:
    """Return a judicator's status, with the warnings that the caller may read."""
    caller = current_caller()
    private = status.private_warnings.get(ADMINISTRATORS if caller.admin else caller.user, "")
    status = msgspec.structs.replace(status, warning=f"{status.warning} {private}".strip())

    disk_low = is_disk_low(status.disk_free, status.disk_size)
    return JudicatorOut.from_sources(
        status, clock_offset=round(status.clock_offset, 3), disk_low=disk_low
    )


def plain_json_response(value: object, status: int = 200) -> Response:
    """Return a JSON response for plain Python data, as opposed to a model."""
    return Response(json.dumps(value, ensure_ascii=False), status, content_type="application/json")


def json_response(body: BaseModel, status: int = 200) -> Response:
    return Response(body.model_dump_json(), status, content_type="application/json")

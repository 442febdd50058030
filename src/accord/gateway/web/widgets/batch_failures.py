"""A batch's failures, grouped by cause.

The store counts failures by verdict only. Their causes come from a bounded sample, so the cost does not
grow with the batch.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

import msgspec

from accord.core.lifecycle.batch import BatchView
from accord.core.lifecycle.status import (
    TaskQuery,
    TaskSummary,
    displayed_replica,
    displayed_step,
    failure_message,
    result_of,
)
from accord.core.model.error_lines import find_compile_error, find_last_message, mask_variable_parts
from accord.core.model.failures import classify_replica
from accord.core.model.ids import batch_task_id
from accord.core.model.result import LIMIT_VERDICTS, Verdict
from accord.core.model.task import Task
from accord.gateway.http.auth import current_services
from accord.gateway.web.filters import humanize, signal_name
from accord.gateway.web.widgets.batch_tasks import load_task, read_last_lines, shorten_line
from accord.gateway.web.widgets.calls import read_calls
from accord.gateway.web.widgets.progress_bar import FAILED_STATUSES

MAX_SAMPLED_TASKS = 100
"""The most failed tasks that are examined, for all statuses together."""
_MAX_SAMPLED_CALLS = 2000
"""The most function calls that are examined for each status. One task can hold a thousand function
calls.
"""
_SAMPLE_PARTS = 4
"""The sample is spread over this many parts of the batch.

Different parameter values often fail for different reasons.
"""


class FailedItem(msgspec.Struct, frozen=True):
    """A failed task, or one failed function call of it."""

    task: TaskSummary
    ending: str
    """How the task ended, such as "exit code 1". Empty if the status says it all."""
    message: str
    """The error message, which is usually the last line of stderr. It is untrusted."""
    call: str = ""


class StatusFailures(msgspec.Struct, frozen=True, kw_only=True):
    """The failures of the tasks that have one status."""

    status: str
    total: int
    sampled: int
    """How many of these tasks were examined."""
    groups: Sequence[Sequence[FailedItem]]
    """The failures grouped by cause, with the largest group first."""


def group_failures(view: BatchView) -> list[StatusFailures]:
    """Return the causes of a batch's failures, the most common status first."""
    counts = sorted(
        (n, s) for s, n in view.counters.by_display_status.items() if s in FAILED_STATUSES
    )
    remaining = MAX_SAMPLED_TASKS
    by_status = []
    # Rare statuses come first, and leave their unused share of the sample to the rest.
    for position, (count, status) in enumerate(counts):
        size = min(count, remaining // (len(counts) - position))
        remaining -= size
        by_status.append(_group_sample(status, count, _sample_tasks(view, status, size)))
    return by_status[::-1]


def _sample_tasks(view: BatchView, status: str, size: int) -> list[TaskSummary]:
    def search(cursor: str | None, limit: int) -> Sequence[TaskSummary]:
        query = TaskQuery(
            batch=view.batch.id, status=(status,), oldest_first=True, cursor=cursor, limit=limit
        )
        return current_services().judicator.search(query).items

    found: list[TaskSummary] = []
    if size < view.counters.by_display_status[status]:
        for part in range(1, _SAMPLE_PARTS):
            cursor = batch_task_id(view.batch.id, view.counters.done * part // _SAMPLE_PARTS)
            found += search(cursor, max(1, size // _SAMPLE_PARTS))
    distinct = {summary.id: summary for summary in (*found, *search(None, size))}
    return sorted(list(distinct.values())[:size], key=lambda summary: summary.id)


def _group_sample(status: str, total: int, sample: Sequence[TaskSummary]) -> StatusFailures:
    groups: dict[tuple[str, str], list[FailedItem]] = defaultdict(list)
    sampled = 0
    for summary in sample:
        if sum(map(len, groups.values())) >= _MAX_SAMPLED_CALLS:
            break
        if task := load_task(summary):
            sampled += 1
            for failure in _find_failures(summary, task):
                groups[failure.ending, _signature_of(failure)].append(failure)
    largest_first = sorted(groups.values(), key=len, reverse=True)
    return StatusFailures(status=status, total=total, sampled=sampled, groups=largest_first)


def _signature_of(failure: FailedItem) -> str:
    """Return what failures with the same cause have in common: the message without numbers and strings."""
    if failure.task.verdict in LIMIT_VERDICTS:  # the last line only says how far it got
        return ""
    return mask_variable_parts(failure.message)


def _find_failures(summary: TaskSummary, task: Task) -> Iterator[FailedItem]:
    failed_calls = [row for row in read_calls(task) if row.error]
    for row in failed_calls:
        yield FailedItem(summary, "", shorten_line(row.error), shorten_line(row.call))
    ending, message = _describe_ending(summary, task)
    # A task of ``accord.futures`` exits with 1 if a call has raised. Any other ending is a separate
    # failure.
    if not failed_calls or ending != "exit code 1":
        yield FailedItem(summary, ending, shorten_line(message))


def _describe_ending(summary: TaskSummary, task: Task) -> tuple[str, str]:
    """Return a failure's ``ending`` and ``message``."""
    result = result_of(task)
    step = displayed_step(result) if result else None
    if result is None or step is None:
        replica = displayed_replica(task)
        kind = classify_replica(task.spec, replica) if replica else None
        message = failure_message(kind, replica) if kind and replica else ""
        return humanize(summary.reason or ""), message
    if result.verdict in {Verdict.WRONG_ANSWER, Verdict.FORMAT_ERROR}:
        return "", result.feedback.message if result.feedback else ""
    lines = read_last_lines(step.stderr)
    if result.verdict is Verdict.COMPILE_ERROR:
        lines = lines or read_last_lines(step.stdout)
        return "", find_compile_error(lines)
    message = find_last_message(lines) or (result.feedback.message if result.feedback else "")
    if result.verdict is not Verdict.RUNTIME_ERROR:
        return "", message
    if step.signal:
        return signal_name(step.signal), message
    return f"exit code {step.exit_code}" if step.exit_code else "", message

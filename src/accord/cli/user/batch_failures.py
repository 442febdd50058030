"""The causes of a batch's failures, from a sample of its tasks."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress

from accord.client import Batch, Client, NotFound, Task
from accord.client.model import UNFINISHED_STATUSES
from accord.core.model.error_lines import find_compile_error, find_last_message, mask_variable_parts

MAX_SAMPLED_TASKS = 20
"""The most tasks that are examined for each status. Each one takes a request."""
MAX_CAUSES = 3
"""The most causes of failure that are shown for each status."""
_MAX_LINE_CHARS = 200
_MAX_TAIL_BYTES = 4096


def describe_failures(client: Client, batch: Batch) -> Iterator[str]:
    """Yield a line for each common cause, with an example task. The lines quote untrusted output."""
    for status, total in sorted(batch.display_counts.items(), key=lambda item: -item[1]):
        if not total or status in {*UNFINISHED_STATUSES, "success", "cancelled"}:
            continue
        groups: dict[tuple[str, str], list[tuple[Task, str]]] = defaultdict(list)
        for summary in client.list(batch=batch.id, status=status, limit=MAX_SAMPLED_TASKS):
            with suppress(NotFound):  # the task was deleted meanwhile
                task = client.get(summary.id)
                message = _find_message(client, task)[:_MAX_LINE_CHARS]
                # The last line of a program that hit a limit only says how far it got.
                signature = "" if task.limit else mask_variable_parts(message)
                groups[_describe_ending(task), signature].append((task, message))
        sampled = sum(map(len, groups.values()))
        sample_note = f" of {sampled} sampled" if sampled < total else ""
        for group in sorted(groups.values(), key=len, reverse=True)[:MAX_CAUSES]:
            task, message = group[-1]
            cause = ", ".join(filter(None, (status.replace("_", " "), _describe_ending(task))))
            detail = f": {message}" if message else ""
            yield f"{len(group)}{sample_note} {cause} (such as {task.id}){detail}"

    if batch.reduce_task and batch.reduce_status not in {*UNFINISHED_STATUSES, "", "success"}:
        with suppress(NotFound):
            yield f"reduce task {batch.reduce_task}: {client.explain(batch.reduce_task)}"


def _describe_ending(task: Task) -> str:
    if task.limit:
        return f"limits.{task.limit}"
    if task.signal:
        return f"signal {task.signal}"
    return f"exit code {task.exit_code}" if task.exit_code else ""


def _find_message(client: Client, task: Task) -> str:
    feedback = task.feedback.message if task.feedback else ""
    if task.verdict is None:
        return next((r.message for r in reversed(task.replicas) if r.message), task.reason or "")
    if task.verdict == "compile_error":
        return find_compile_error(_split_lines(task.compile_stderr or task.compile_stdout or ""))
    has_lost_files = task.verdict == "output_limit" and not task.limit
    if task.verdict in ("wrong_answer", "format_error") or has_lost_files:
        return feedback
    stderr = task.stderr or ""
    if task.raw.get("stderr_truncated"):  # the response has only the start of stderr
        stderr = client.file(task.id, "stderr")[-_MAX_TAIL_BYTES:].decode(errors="replace")
    return find_last_message(_split_lines(stderr)) or feedback


def _split_lines(text: str) -> list[str]:
    return [line.rstrip() for line in text.splitlines() if line.strip()]

"""The function calls of a batch, which the workers of ``accord.futures`` list in an output file."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from accord.core.lifecycle.status import result_of
from accord.core.model.errors import NotFound
from accord.core.model.ids import TaskId
from accord.gateway.api.responses import read_prefix
from accord.gateway.api.tasks import get_task
from accord.gateway.http.auth import current_services

CALLS_FILE = "calls.jsonl"
_MAX_CALLS_PER_TASK = 40
_MAX_FILE_BYTES = 1 << 20


class CallRow(msgspec.Struct, frozen=True):
    """A call with its arguments, and a short form of its result or its error. Untrusted."""

    call: str
    result: str = ""
    error: str = ""


class TaskCalls(msgspec.Struct, frozen=True):
    """The calls of one task that are shown, and the number of the others."""

    task: TaskId
    rows: Sequence[CallRow]
    omitted: int


_decode_rows = msgspec.json.Decoder(CallRow).decode_lines


def list_calls(task_ids: Sequence[str]) -> list[TaskCalls]:
    """Return the calls that these tasks have made, those that failed first. Empty for other kinds of task."""
    listed = []
    for task_id in task_ids:
        try:
            task = get_task(task_id).task
            if not task.spec.warm_worker:
                break
            result = result_of(task)
            if result is None or CALLS_FILE not in result.output_files:
                continue
            judicator = current_services().judicator
            data = read_prefix(judicator, result.output_files[CALLS_FILE], _MAX_FILE_BYTES)
            rows = _decode_rows(data.rpartition(b"\n")[0])
        except (NotFound, msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            continue  # deleted, or the file of another program
        rows.sort(key=lambda row: not row.error)
        omitted = max(0, len(rows) - _MAX_CALLS_PER_TASK)
        listed.append(TaskCalls(task.id, rows[:_MAX_CALLS_PER_TASK], omitted))
    return listed

"""Reads the Python function calls that a task has run, for the task and batch pages.

``accord.futures`` packs several calls into one task, which lists them in an output file.
"""

from __future__ import annotations

import msgspec

from accord.core.lifecycle.status import result_of
from accord.core.model.task import Task
from accord.gateway.api.responses import read_prefix
from accord.gateway.http.auth import current_services

CALLS_FILE = "calls.jsonl"
_MAX_CALLS_PER_TASK = 1000
"""The most calls that are read from one task, which is as many as ``accord.futures`` puts into one."""
_MAX_FILE_BYTES = 1 << 20


class CallRow(msgspec.Struct, frozen=True):
    """A call with its arguments, and a short form of its result or its error. Untrusted."""

    call: str
    result: str = ""
    error: str = ""


_decode_row = msgspec.json.Decoder(CallRow).decode


def read_calls(task: Task) -> list[CallRow]:
    """Return the calls that a task has completed. Empty for other kinds of task."""
    result = result_of(task)
    if not task.spec.warm_worker or result is None or CALLS_FILE not in result.output_files:
        return []
    data = read_prefix(
        current_services().judicator, result.output_files[CALLS_FILE], _MAX_FILE_BYTES
    )
    try:
        return [_decode_row(line) for line in (data or b"").split(b"\n", _MAX_CALLS_PER_TASK)[:-1]]
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return []  # another kind of program wrote this file

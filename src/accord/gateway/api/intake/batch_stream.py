"""Adds the tasks in a request body to a batch, in chunks.

Each chunk is one call to the judicator. A JSON list is accepted completely or not at all. For an NDJSON
stream, an error reports the line, how many tasks were added, and how to resume.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

import msgspec
from werkzeug.exceptions import BadRequest

from accord.core.lifecycle.batch import Batch
from accord.core.model import serialization
from accord.core.model.errors import (
    AccordError,
    AlreadyDone,
    Invalid,
    KeyReused,
    NotFound,
    NotSupported,
    StorageFull,
)
from accord.core.model.task import NewTask
from accord.gateway.api.intake.batch import no_tasks_error
from accord.gateway.api.intake.contents import PendingBlobs
from accord.gateway.api.responses import API_PREFIX
from accord.gateway.http.errors import with_field_prefix
from accord.gateway.http.fairness import yield_to_others
from accord.gateway.http.parsing import iter_lines, parse_json
from accord.gateway.http.urls import site_path
from accord.ports.judicator import Judicator

_TASK_OVERHEAD_BYTES = 2048
"""Roughly how much larger a task is on the wire than as submitted."""


def add_list(writer: BatchWriter, tasks: Sequence[NewTask], first: int, *, close: bool) -> Batch:
    """Add ``tasks[first:]``. Raises the judicator's errors, with the task's index in the field path."""
    try:
        # Sending a chunk lets other requests run, so this loop needs no pauses of its own.
        for index, task in enumerate(tasks[first:], first):
            writer.add(task, len(serialization.encode(task)), index)
        return writer.flush(close=close)
    except AccordError as error:
        position = error.fields.pop("position", None)
        located_error = error if position is None else with_field_prefix(error, f"tasks.{position}")
        _discard_unless_retryable(located_error, writer)
        raise _with_progress(located_error, writer, first) from error


class TaskStream(msgspec.Struct, frozen=True, kw_only=True):
    """An NDJSON request body with one task per line."""

    read: Callable[[], bytes]
    """A function that returns the next chunk, or b"" at the end."""
    parse_task: Callable[[object], NewTask]
    require_tasks: bool
    """Whether an empty stream is an error."""
    close: bool
    """Whether to close the batch after the last task."""
    key: str | None = None
    """The request's idempotency key."""


def add_stream(writer: BatchWriter, stream: TaskStream) -> Batch:
    """Add the tasks of a stream.

    Raises Invalid, NotFound or the judicator's errors, with the fields ``line``, ``batch`` and ``added``.
    All tasks before that line have been added.
    """
    try:
        failure = _add_lines(writer, stream)
        if failure is None:
            return writer.flush(close=stream.close)
        if writer.received_count:
            writer.flush()
    except AccordError as error:
        failure = _handle_rejection(error, writer)
    raise _with_resume_advice(failure, writer, stream.key)


def _handle_rejection(error: AccordError, writer: BatchWriter) -> AccordError:
    """If the judicator rejected one task, add the tasks before it. Returns the error to report."""
    line = error.fields.pop("position", None)
    if isinstance(line, int):
        writer.discard_from(line)
        try:
            writer.flush()
        except AccordError as flush_error:
            return flush_error
        error = _with_line_number(error, line)
    _discard_unless_retryable(error, writer)
    return error


def _discard_unless_retryable(error: AccordError, writer: BatchWriter) -> None:
    """Delete an empty batch, unless a retry of the request may still fill it."""
    if not error.retryable:
        writer.purge_if_empty()


def _add_lines(writer: BatchWriter, stream: TaskStream) -> AccordError | None:
    """Add each line's task. Stops at the first invalid line, and returns its error."""
    for line_number, line in _lines_or_error(stream.read):
        yield_to_others()
        try:
            if isinstance(line, AccordError):
                raise line
            task = stream.parse_task(parse_json(line))
        except (BadRequest, Invalid, NotFound, NotSupported) as error:
            return _with_line_number(error, line_number)
        # Uploaded test cases can make a task far larger than its line.
        size = max(len(line) + _TASK_OVERHEAD_BYTES, len(serialization.encode(task)))
        writer.add(task, size, line_number)
    return no_tasks_error() if stream.require_tasks and not writer.received_count else None


def _lines_or_error(read: Callable[[], bytes]) -> Iterator[tuple[int, bytes | AccordError]]:
    """Yield the numbered lines of a body. If reading fails, the last item is the error."""
    line_number = 0
    try:
        for line_number, line in iter_lines(read):
            yield line_number, line
    except Invalid as error:
        yield line_number + 1, error
    except BadRequest:
        yield line_number + 1, Invalid("The request ended too early. Send the rest.")


def _with_line_number(error: BadRequest | AccordError, line_number: int) -> AccordError:
    if isinstance(error, BadRequest):
        error = Invalid(error.description)
    error.fields.setdefault("line", line_number)
    error.message = f"Line {error.fields['line']}: {error.message}"
    return error


def _with_resume_advice(error: AccordError, writer: BatchWriter, key: str | None) -> AccordError:
    """Add to the error what the batch now contains, and how the client can resume."""
    _with_progress(error, writer)
    if writer.batch is None:
        error.message += " No task of this request was added."
        return error
    if isinstance(error, AlreadyDone | KeyReused):
        return error  # resending cannot help
    batch_url = site_path(f"{API_PREFIX}/batches/{writer.batch.id}")
    resume_query = (
        f"?index={writer.next_index}&close=true" if writer.next_index >= 0 else "?close=true"
    )
    resend_hint = ", send everything again with the same Idempotency-Key" if key else ""
    error.message += (
        f" Batch {writer.batch.id} has {writer.stored_count} of the tasks. POST the other tasks to"
        f" {batch_url}/tasks{resume_query}{resend_hint}, or cancel the batch."
    )
    return error


def _with_progress[ErrorT: AccordError](
    error: ErrorT, writer: BatchWriter, already_added: int = 0
) -> ErrorT:
    if writer.batch is not None:
        error.fields["batch"] = writer.batch.id
    error.fields["added"] = already_added + writer.stored_count
    return error


MAX_TASKS_PER_CHUNK = 100
MAX_CHUNK_BYTES = 4 << 20
"""The most bytes of tasks that are sent at once: half of what the judicator accepts in one call."""
_CANCEL_TIMEOUT_SECONDS = 5.0
"""How long to wait for an empty batch to be cancelled. A cancelled empty batch ends the next time
the judicator checks it.
"""


class BatchWriter:
    """Buffers tasks and adds them to a batch in chunks.

    ``open_batch`` is called for the batch on the first flush. ``index`` is the first task's index, or -1
    to append. ``owns_batch`` means that the batch is created for these tasks.
    """

    def __init__(
        self,
        judicator: Judicator,
        blobs: PendingBlobs,
        index: int,
        open_batch: Callable[[], Batch],
        *,
        owns_batch: bool = False,
    ) -> None:
        self._judicator = judicator
        self._blobs = blobs
        self._open_batch = open_batch
        self._owns_batch = owns_batch
        self.next_index = index
        """The index of the next task to be flushed, or -1 to append."""
        self._buffer: list[tuple[NewTask, int]] = []
        self._buffered_bytes = 0
        self.batch: Batch | None = None
        """The batch that the tasks are added to. None until the first flush."""
        self.received_count = 0
        """The number of tasks passed to ``add``."""
        self.stored_count = 0
        """The number of tasks that the judicator has confirmed."""

    def add(self, task: NewTask, size: int, position: int) -> None:
        """Buffer a task of about ``size`` bytes, flushing first if the buffer is full.

        ``position`` is its list index or line number, for error messages.
        """
        if (
            len(self._buffer) >= MAX_TASKS_PER_CHUNK
            or self._buffered_bytes + size > MAX_CHUNK_BYTES
        ):
            self.flush()
        self._buffer.append((task, position))
        self._buffered_bytes += size
        self.received_count += 1

    def discard_from(self, position: int) -> None:
        """Drop the buffered tasks at or after ``position``."""
        self._buffer = [
            (task, task_position)
            for task, task_position in self._buffer
            if task_position < position
        ]

    def purge_if_empty(self) -> None:
        """Delete the batch if it was created for these tasks and has none, so a rejected request leaves
        nothing.
        """
        if not self._owns_batch or self.batch is None or self.batch.total:
            return
        self._judicator.cancel_batch(self.batch.id)
        if self._judicator.batch(self.batch.id, _CANCEL_TIMEOUT_SECONDS).status.done:
            self._judicator.purge_batch(self.batch.id)
            self.batch = None

    def flush(self, *, close: bool = False) -> Batch:
        """Add the buffered tasks, and optionally close the batch.

        Raises the judicator's errors. If one task was rejected, the error's field ``position`` has its
        position.
        """
        tasks = [task for task, _ in self._buffer]
        if self.batch is None:
            self.batch = self._open_batch()
        if tasks or close or self.batch.idle_timeout is not None:
            self.batch = self._extend(self.batch, tasks, close=close)
        self.stored_count += len(tasks)
        self.next_index += len(tasks) if self.next_index >= 0 else 0
        self._buffer = []
        self._buffered_bytes = 0
        return self.batch

    def _extend(self, batch: Batch, tasks: list[NewTask], *, close: bool) -> Batch:
        try:
            self._blobs.send(tasks)
            return self._judicator.extend_batch(batch.id, self.next_index, tasks, close)
        except AccordError as error:
            self._mark_rejected_task(error)
            raise

    def _mark_rejected_task(self, error: AccordError) -> None:
        """Set the error's field ``position`` to the position of the rejected task, if that is known."""
        index = error.fields.pop("index", None)
        # These errors are not caused by any one task.
        is_batch_error = error.retryable or isinstance(error, (AlreadyDone, StorageFull))
        if index is None and len(self._buffer) == 1 and not is_batch_error:
            index = 0
        if isinstance(index, int) and index < len(self._buffer):
            error.fields["position"] = self._buffer[index][1]

"""Add the tasks of a request's body to a batch, in portions.

A list is taken whole or not at all. For a stream, an error names the line, what arrived, and how to go on.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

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
    NotYet,
    StorageFull,
)
from accord.core.model.task import NewTask
from accord.gateway.api.intake.batch import no_tasks
from accord.gateway.api.intake.uploads import PendingBlobs
from accord.gateway.api.responses import API
from accord.gateway.http.errors import placed
from accord.gateway.http.fairness import let_others
from accord.gateway.http.parsing import lines_of, parse_json
from accord.ports.judicator import Judicator

_BESIDE = 2048
"""Bytes that a task has on the wire beside what it was submitted with, about."""
Error = TypeVar("Error", bound=AccordError)


def add_list(portions: Portions, tasks: Sequence[NewTask], first: int, *, close: bool) -> Batch:
    """Add the tasks of a list from number ``first`` on. Raises what the judicator raises, naming
    the place in the list.
    """
    try:
        for number, task in enumerate(tasks[first:], first):  # others go on while a portion is sent
            portions.add(task, len(serialization.encode(task)), number)
        return portions.flush(close=close)
    except AccordError as error:
        mark = error.fields.pop("mark", None)
        found = error if mark is None else placed(error, f"tasks.{mark}")
        _withdraw(found, portions)
        raise _with_facts(found, portions, first) from error


class Stream(msgspec.Struct, frozen=True, kw_only=True):
    """A body of one task a line."""

    read: Callable[[], bytes]
    """A piece of it, empty at its end."""
    make: Callable[[object], NewTask]
    needed: bool
    """True if there must be a task."""
    close: bool
    """True if the batch is closed after the last one."""
    key: str | None = None
    """With which the whole may be sent again."""


def add_stream(portions: Portions, stream: Stream) -> Batch:
    """Add the tasks of a stream. Raises Invalid, NotFound and what the judicator raises, each with
    the line, the batch and how many were taken: all before that line.
    """
    try:
        bad = _add_lines(portions, stream)
        if bad is None:
            return portions.flush(close=stream.close)
        if portions.handed:
            portions.flush()
    except AccordError as error:
        bad = _refused(error, portions)
    raise _how_to_go_on(bad, portions, stream.key)


def _refused(error: AccordError, portions: Portions) -> AccordError:
    """Return the judicator's error. If it is about one task, the tasks before it are added."""
    line = error.fields.pop("mark", None)
    if isinstance(line, int):
        portions.keep_before(line)
        try:
            portions.flush()
        except AccordError as other:
            return other
        error = _of_line(error, line)
    _withdraw(error, portions)
    return error


def _withdraw(error: AccordError, portions: Portions) -> None:
    """Remove a batch without tasks, unless a repeat of the request may still fill it."""
    if not error.retry:
        portions.withdraw()


def _add_lines(portions: Portions, stream: Stream) -> AccordError | None:
    """Add the tasks of the lines. Return the first error of a line, if there is one."""
    for number, line in _lines(stream.read):
        let_others()
        try:
            if isinstance(line, AccordError):
                raise line
            task = stream.make(parse_json(line))
        except (BadRequest, Invalid, NotFound, NotYet) as error:
            return _of_line(error, number)
        portions.add(task, len(line) + _BESIDE, number)
    return no_tasks() if stream.needed and not portions.handed else None


def _lines(read: Callable[[], bytes]) -> Iterator[tuple[int, bytes | AccordError]]:
    """Yield the lines of a body; the last may be why there are no more."""
    number = 0
    try:
        for number, line in lines_of(read):
            yield number, line
    except Invalid as error:
        yield number + 1, error
    except BadRequest:
        yield number + 1, Invalid("The request ended too early. Send the rest.")


def _of_line(error: BadRequest | AccordError, number: int) -> AccordError:
    if isinstance(error, BadRequest):
        error = Invalid(error.description)
    error.fields.setdefault("line", number)
    error.message = f"Line {error.fields['line']}: {error.message}"
    return error


def _how_to_go_on(error: AccordError, portions: Portions, key: str | None) -> AccordError:
    """Return the error with what is in the batch, and what the sender can do."""
    _with_facts(error, portions)
    if portions.batch is None:
        error.message += " No task of this request was added."
        return error
    if isinstance(error, AlreadyDone | KeyReused):
        return error  # the batch takes nothing of this, however it is sent
    home = f"{API}/batches/{portions.batch.id}"
    where = f"?at={portions.at}&close=true" if portions.at >= 0 else "?close=true"
    again = ", send everything again with the same Idempotency-Key" if key else ""
    error.message += (
        f" Batch {portions.batch.id} has {portions.taken} of the tasks. POST the other tasks to"
        f" {home}/tasks{where}{again}, or cancel the batch."
    )
    return error


def _with_facts(error: Error, portions: Portions, before: int = 0) -> Error:
    if portions.batch is not None:
        error.fields["batch"] = portions.batch.id
    error.fields["taken"] = before + portions.taken
    return error


MOST_TASKS = 100
MOST_BYTES = 4 << 20
"""Of one portion: half of what the judicator takes at once."""
_PATIENCE = 5.0
"""Seconds to wait for the end of a batch without tasks, which comes with the next look at it."""


class Portions:
    """Adds tasks to a batch.

    ``begin`` gives the batch when the first ones are to be added; ``at`` is the place of the first,
    or -1 for the batch's end, whatever it is. ``own`` says that the batch is made for these tasks.
    """

    def __init__(
        self,
        judicator: Judicator,
        blobs: PendingBlobs,
        at: int,
        begin: Callable[[], Batch],
        *,
        own: bool = False,
    ) -> None:
        self._judicator = judicator
        self._blobs = blobs
        self._begin = begin
        self._own = own
        self.at = at
        """The place of the task that is added next; -1: the batch's end."""
        self._waiting: list[tuple[NewTask, int]] = []
        self._bytes = 0
        self.batch: Batch | None = None
        """The batch, once there is one."""
        self.handed = 0
        """Tasks that were handed in here."""
        self.taken = 0
        """Those of them that are in the batch for sure."""

    def add(self, task: NewTask, size: int, mark: int) -> None:
        """Add one of about that many bytes; ``mark`` is its number in the request, for errors.

        Raises what ``flush`` raises.
        """
        if len(self._waiting) >= MOST_TASKS or self._bytes + size > MOST_BYTES:
            self.flush()
        self._waiting.append((task, mark))
        self._bytes += size
        self.handed += 1

    def keep_before(self, mark: int) -> None:
        """Forget what waits from that number on."""
        self._waiting = [(task, number) for task, number in self._waiting if number < mark]

    def withdraw(self) -> None:
        """Remove the batch where it is made for these tasks and has none: what was refused whole
        leaves nothing behind.
        """
        if not self._own or self.batch is None or self.batch.total:
            return
        self._judicator.cancel_batch(self.batch.id)
        if self._judicator.batch(self.batch.id, _PATIENCE).status.done:
            self._judicator.purge_batch(self.batch.id)
            self.batch = None

    def flush(self, *, close: bool = False) -> Batch:
        """Add what waits, then close the batch if asked to.

        Raises what the judicator raises, with the mark of the task that it refused as ``mark``.
        """
        tasks = [task for task, _ in self._waiting]
        if self.batch is None:
            self.batch = self._begin()
        if tasks or close:
            self.batch = self._extend(self.batch, tasks, close=close)
        self.taken += len(tasks)
        self.at += len(tasks) if self.at >= 0 else 0
        self._waiting, self._bytes = [], 0
        return self.batch

    def _extend(self, batch: Batch, tasks: list[NewTask], *, close: bool) -> Batch:
        try:
            self._blobs.send(tasks)
            return self._judicator.extend_batch(batch.id, self.at, tasks, close)
        except AccordError as error:
            self._name(error)
            raise

    def _name(self, error: AccordError) -> None:
        """Say which task was meant, where the judicator knows."""
        index = error.fields.pop("index", None)
        of_batch = error.retry or isinstance(
            error, (AlreadyDone, StorageFull)
        )  # whatever the tasks are
        if index is None and len(self._waiting) == 1 and not of_batch:
            index = 0
        if isinstance(index, int) and index < len(self._waiting):
            error.fields["mark"] = self._waiting[index][1]

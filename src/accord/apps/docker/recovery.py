"""Brings a container back after the infrastructure has lost it, by repeating what its checkpoint lacks.

The first thread that meets the loss restores the workspace, and repeats the calls that have ended. The call
in progress then repeats itself. Each start names the number of losses that its thread knows of, so the server
refuses one that would get ahead of a recovery.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import threading
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from accord.apps.docker.errors import BadRequest, DaemonError, Interrupted, Lost, Moved
from accord.apps.docker.gateway import Send
from accord.apps.docker.journal import Entry, Journal, Unrepeatable
from accord.apps.docker.outages import Call
from accord.apps.docker.workspace import RESULT_GONE, Loss, Process, Workspace
from accord.client import workspace_model
from accord.client.workspace_model import Chunk, End
from accord.ports.clock import Clock

MAX_RECOVERIES = 2
_MIN_REPEAT_TIMEOUT_SECONDS = 60.0
_REPEAT_TIMEOUT_FACTOR = 10
"""A repeated call may take this many times as long as before. The harness no longer has a timeout for it."""
_MAX_PAUSE_SECONDS = 1.1
"""This much of the pause after a call is repeated too.

Python and make compare modification times in whole seconds, and would miss an edit by the next call.
"""
_MAX_INPUT_PAUSE_SECONDS = 0.1
"""Input with a longer pause may be a dialogue. It would be repeated without its pauses."""
_LEFT_PROCESS = "left a process running"
"""A server that is started again, for example, might not be ready for the next call."""


class Recovery:
    """Starts a container's processes, and recovers it. Thread-safe. Its methods raise DaemonError.

    Args:
        path: the start of the names of the journal's files.
        on_recovery: receives the reason for the loss, before anything is repeated.
        on_start: receives each process that has started, apart from those that repeat an ended call.
    """

    def __init__(
        self,
        workspace: Workspace,
        path: Path,
        clock: Clock,
        on_recovery: Callable[[str], None],
        on_start: Callable[[Process], None],
    ) -> None:
        self.workspace = workspace
        self.clock = clock
        self._on_recovery = on_recovery
        self._on_start = on_start
        self.journal = Journal(path)
        self.lock = threading.Lock()
        """It guards the journal, and is held during a recovery."""
        self.restart_count = 0
        """The number of the workspace's losses that it has recovered from."""
        self._loss_reason = RESULT_GONE.reason

    def start(self, send: Send[workspace_model.Process], entry: Entry | None = None) -> Process:
        """Start a process, after a recovery if necessary. Only the container's command has no ``entry``."""
        while True:
            restart_count = self.restart_count
            try:
                process = Process(self.workspace, send, restart_count)
            except Interrupted:
                self.recover(restart_count)
                continue

            with self.lock:
                if restart_count == self.restart_count:  # or else a recovery has undone the start
                    self.journal.note_start(process.remote, entry)
                    self.workspace.note_sandbox(process.remote.generation)
                    self._on_start(process)
                    return process

    def forbid_repeats(self, restart_count: int) -> bool:
        """Note that a process is about to reach this machine. Any call so far may have started it.

        Return False if its sandbox, which has followed ``restart_count`` losses, has been replaced.
        """
        with self.lock:
            if restart_count != self.restart_count or self.workspace.loss:
                return False
            self.journal.require_checkpoint(
                "A call has connected to a forwarded port, and so is not repeated."
            )
            return True

    def recover(self, restart_count: int) -> None:
        """Recover from the loss that has followed this many, unless another thread has done so."""
        with self.lock:
            while restart_count == self.restart_count:
                try:
                    with contextlib.suppress(Interrupted):  # it was lost again meanwhile
                        self.restart_count = self._restore_and_repeat()
                except Unrepeatable as error:
                    raise self.give_up(error) from error

    def _restore_and_repeat(self) -> int:
        """Return the new ``restart_count``. Raises Interrupted or Unrepeatable."""
        workspace = self.workspace
        lost = workspace.call(lambda client: client.get(workspace.id))
        self._loss_reason = lost.restarts[-1].reason
        if lost.restart_count > MAX_RECOVERIES:
            raise Unrepeatable(f"It has been recovered {MAX_RECOVERIES} times already.")
        missing = self.journal.roll_back(lost.checkpoint_start_count)

        workspace.forget_sandbox()
        self._on_recovery(self._loss_reason)
        with contextlib.suppress(BadRequest):  # the response to an earlier attempt was lost
            workspace.call(lambda client: client.restore(workspace.id))

        for entry, following in itertools.zip_longest(missing, missing[1:]):
            with entry.name_in_errors():
                self._repeat(entry, lost.restart_count)

            pause = following.opened_at - entry.ended_at if following else _MAX_PAUSE_SECONDS
            self.clock.sleep(min(pause, _MAX_PAUSE_SECONDS))
        return lost.restart_count

    def _repeat(self, entry: Entry, restart_count: int) -> None:
        """Run a call that has ended before, and compare its result."""
        seconds = entry.ended_at - entry.opened_at
        timeout = max(_MIN_REPEAT_TIMEOUT_SECONDS, _REPEAT_TIMEOUT_FACTOR * seconds)
        entry.is_open = True
        entry.rewind()

        try:
            process = Process(self.workspace, entry.start, restart_count)
        except BadRequest as error:
            raise Unrepeatable("could not start again") from error
        self.journal.note_start(process.remote, entry)
        deadline = self.clock.monotonic() + timeout

        def check_deadline() -> None:
            if self.clock.monotonic() > deadline:
                raise Unrepeatable(f"took over {timeout:.0f} s when it was repeated")

        self.feed_again(process, entry)
        try:
            for chunk in process.read(check_deadline):
                entry.take_output(chunk)
        except Interrupted:
            raise
        except Moved as error:
            raise Unrepeatable("lost its result when it was repeated") from error
        entry.check_end(process.end.shell_exit_code)

        if process.end.has_other_processes:
            raise Unrepeatable(_LEFT_PROCESS)
        entry.is_open = False

    def feed_again(self, process: Process, entry: Entry) -> None:
        """Send a call's stored input in the background."""

        def feed() -> None:
            try:
                process.feed(entry.read_input(), closes=entry.is_input_closed)
            except OSError as error:
                self.give_up(Unrepeatable(f"A call's stored input cannot be read: {error}."))

        if entry.input_bytes or entry.is_input_closed:
            self.workspace.start_thread(feed)

    def give_up(self, error: Unrepeatable) -> Lost:
        """Record the loss, and return the error to raise."""
        return self.workspace.lose(Loss(f"{self._loss_reason} {error}"))


class JournaledProcess:
    """A command, copy or connection, which goes on after a recovery. Creating it sends ``start``.

    Its methods are those of ``Process``, but never raise Moved. ``obstacle`` is as in ``Entry``.
    """

    def __init__(
        self,
        recovery: Recovery,
        call: Call,
        start: Send[workspace_model.Process],
        *,
        is_read_only: bool = False,
        obstacle: str | None = None,
    ) -> None:
        self._recovery = recovery
        self._call = call
        self._restart_lock = threading.Lock()
        self.has_ended = False

        with recovery.lock:
            self._entry = recovery.journal.open(call.description, start, is_read_only=is_read_only)
        self._entry.opened_at = recovery.clock.monotonic()
        if obstacle:
            self._entry.forbid(obstacle)

        try:
            self._process = recovery.start(start, self._entry)
        except DaemonError:
            self._entry.is_open = False
            raise

    @property
    def pid(self) -> int:
        return self._process.remote.pid

    @property
    def end(self) -> End:
        return self._process.end

    @property
    def has_reported(self) -> bool:
        """Whether a response has told how long the process has run."""
        return self._process.own_seconds < math.inf

    def read(self, on_response: Callable[[], None] = lambda: None) -> Iterator[Chunk]:
        """Yield each byte of its output once, until it ends."""
        try:
            while not self.has_ended:
                try:
                    with self._entry.name_in_errors():
                        yield from self._read_attempt(on_response)
                except Moved as error:
                    self._restart(error)
        except Unrepeatable as error:
            raise self._recovery.give_up(error) from error

    def _read_attempt(self, on_response: Callable[[], None]) -> Iterator[Chunk]:
        entry = self._entry
        recovery = self._recovery

        def note_response() -> None:
            self._call.note_response(recovery.clock.monotonic(), self._process.own_seconds)
            on_response()

        for chunk in self._process.read(note_response):
            if data := entry.take_output(chunk):
                yield Chunk(chunk.stream, data)

        with recovery.lock:
            if self._process.restart_count != recovery.restart_count:
                raise Interrupted("A recovery has undone the call before its result was noted.")
            entry.check_end(self.end.shell_exit_code)
            if self.end.has_other_processes:
                entry.forbid(_LEFT_PROCESS)
            entry.exit_code = self.end.shell_exit_code
            entry.ended_at = recovery.clock.monotonic()
            entry.is_open = False
        self.has_ended = True

    def _restart(self, error: Moved) -> None:
        entry = self._entry
        recovery = self._recovery
        if isinstance(error, Interrupted):
            recovery.recover(self._process.restart_count)

        # After a move, the checkpoint holds the call. Only a recovery undoes it.
        with recovery.lock:
            if entry.start_number is not None and not entry.is_read_only:
                raise recovery.workspace.lose(RESULT_GONE) from error

        with self._restart_lock, entry.name_in_errors():
            entry.check_repeatable()
            has_all_input = entry.is_input_closed
            if entry.input_bytes and not has_all_input:
                raise Unrepeatable("was still getting input")

            entry.rewind()
            try:
                self._process = recovery.start(entry.start, entry)
            except BadRequest as failure:
                raise Unrepeatable("could not start again") from failure
            if has_all_input:  # or else it has had none, and ``feed`` waits for the new process
                recovery.feed_again(self._process, entry)

    def feed(self, chunks: Iterable[bytes], *, closes: bool = True) -> None:
        stored = self._store_input(chunks, closes=closes)
        first = next(stored, b"")
        with self._restart_lock:
            process = self._process

        # A copy has its whole input at hand, and repeats itself only after this has returned.
        if not process.feed(itertools.chain([first], stored), closes=closes):
            for _ in stored:
                if self._entry.obstacle:
                    break

    def _store_input(self, chunks: Iterable[bytes], *, closes: bool) -> Iterator[bytes]:
        entry = self._entry
        clock = self._recovery.clock

        asked_at = clock.monotonic()
        for chunk in itertools.chain(chunks, [None]):
            if self.has_ended:  # the connection closes afterwards, which the process has not seen
                return
            if clock.monotonic() - asked_at > _MAX_INPUT_PAUSE_SECONDS:
                entry.forbid("got input after a pause")

            if chunk is None:
                entry.is_input_closed = closes
            else:
                entry.store_input(chunk)
                yield chunk
            asked_at = clock.monotonic()

    def forget(self) -> None:
        with self._recovery.lock:
            self._recovery.journal.forget(self._entry)

    def discard_output(self) -> None:
        """Let the executor drop the output instead of sending it."""
        self._entry.forbid("was detached, or the harness had stopped waiting for it")
        self._process.discards_output = True

    def shorten_read(self) -> None:
        self._process.shorten_read()

    def resize(self, rows: int, columns: int) -> None:
        self._process.resize(rows, columns)

    def abandon(self) -> None:
        if not self.has_ended:
            self._entry.forbid("was cancelled")
            self._entry.is_open = False
            self._process.abandon()

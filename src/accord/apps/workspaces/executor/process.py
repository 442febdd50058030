"""The executor's handle on a process in a workspace: its input, buffered output and exit status."""

from __future__ import annotations

import contextlib
import fcntl
import math
import os
import re
import select
import struct
import termios
import threading
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from accord.apps.workspaces.executor.cells import CellTracker
from accord.apps.workspaces.model import add_refused_hosts
from accord.apps.workspaces.protocol import (
    LONG_READ_WAIT_SECONDS,
    MAX_CHUNK_BYTES,
    MAX_STREAM_STALL_SECONDS,
    READ_WAIT_SECONDS,
    End,
    Output,
    ProcessInfo,
    Start,
)
from accord.core.model.errors import AccordError, Invalid, SandboxError, TooLarge
from accord.ports.clock import Clock
from accord.sandbox.container.container import Container
from accord.sandbox.egress import Refused
from accord.sandbox.refusals import RefusalLog, RefusalWriter

_READ_BYTES = 64 << 10
_CHUNK_OVERHEAD_BYTES = 128
_READER_TIMEOUT_SECONDS = LONG_READ_WAIT_SECONDS + READ_WAIT_SECONDS
"""For this long after a read, a full buffer makes the process wait. After that, old output is dropped."""
_COLLECT_SECONDS = 5.0
"""How long a stopping executor waits for a client's next read of a process that has ended."""
_OUTPUT_GRACE_SECONDS = 2.0
"""A process's children, such as a tee, get this long to close its output after it exits, as in Docker.

Time in which they wait for the reader, or are frozen, does not count.
"""
_MAX_GRACE_BYTES = 64 << 20
_DISCARD_PAUSE_SECONDS = 0.002
"""The pause between reads of output that is discarded.

A user's processes take these pauses in turn, which limits the executor's work.
"""
_STATUS_PATTERN = re.compile(rb"(\d{1,5}) (\d+\.\d+)")
_INPUT_TIMEOUT_SECONDS = 30.0
_POLL_SECONDS = 0.5
_LINGER_SECONDS = 0.02
"""How long a read that has some output waits for more, or for the process to exit.

Most commands then need only one read.
"""


class Process:
    """The executor's side of a process. It owns the descriptors, and a thread of its own calls ``run``.

    Args:
        fds: a pipe that receives the wait status, and then a terminal or the three standard streams.
        max_buffered_bytes: how much output is kept before the process has to wait for a reader.
        spawn_seconds: how long its start has taken. That counts as its own time, because a container can
            starve its agent.
    """

    def __init__(
        self,
        process_id: str,
        pid: int,
        start: Start,
        clock: Clock,
        container: Container,
        *,
        fds: Sequence[int],
        max_buffered_bytes: int,
        spawn_seconds: float = 0.0,
    ) -> None:
        self.id = process_id
        self.pid = pid
        self.encoded_start = msgspec.msgpack.encode(start)
        """The encoded request that started the process, kept until it ends.

        Decoded, it could be far larger.
        """
        self.start = msgspec.structs.replace(start, argv=(), env={})
        self._clock = clock
        self._container = container
        self._has_dropped_output = False
        self._max_buffered_bytes = max_buffered_bytes

        self._status_fd, input_fd, *output_fds = fds
        self._input_fd: int | None = input_fd
        if start.terminal:
            set_terminal_size(input_fd, *start.terminal)
            self._streams = {os.dup(input_fd): "terminal"}
        else:
            self._streams = dict(zip(output_fds, ("stdout", "stderr"), strict=True))
        for fd in (input_fd, *self._streams):
            os.set_blocking(fd, False)

        self._changed = threading.Condition()
        self._input_lock = threading.Lock()
        self._chunks: deque[tuple[str, bytes]] = deque()
        self._refusals = RefusalLog()
        self._refused_hosts: tuple[str, ...] = ()
        self._stderr = RefusalWriter(self._refusals, partial(self._append, "stderr"))

        self.cells: CellTracker | None = None
        """The cells of a code context. None for any other process."""

        self._first_offset = 0
        self._next_offset = 0
        self._read_offset = 0
        self._taken_offset = 0
        self._read_at = clock.monotonic()
        self._shortened_at = -math.inf

        self._requested_at = clock.monotonic() - spawn_seconds
        self._spawn_seconds = spawn_seconds
        self._seconds = math.inf
        """Its whole duration, by its agent's account. The executor may notice its end much later."""

        self.started_at = clock.now()
        self._kill_at = container.read_running_time() + start.timeout if start.timeout else math.inf
        self._has_timed_out = False
        self._is_lost = False
        self._was_read_to_end = False
        self.has_exited = False
        self.end: End | None = None
        self.ended_at = math.inf
        """The monotonic time at which the process's exit status became available to readers."""

    def describe(self, *, offset: int | None = None, has_command: bool = False) -> ProcessInfo:
        """Return the process's description, which has arguments and variables only with ``has_command``."""
        start = self.start
        if has_command and (encoded := self.encoded_start):
            start = msgspec.msgpack.decode(encoded, type=Start)
        offset = self._next_offset if offset is None else offset
        return ProcessInfo(id=self.id, pid=self.pid, offset=offset, start=start)

    # -- its thread --------------------------------------------------------------------------

    def run(self, kill: Callable[[], object], finish: Callable[[End], End | None]) -> None:
        """Buffer the output until the process ends, and return when all its descriptors are closed.

        ``finish`` returns the exit status to report, or None if the infrastructure ended the
        process.
        """
        end = None
        try:
            exit_status = self._wait_for_exit(kill)
            self.has_exited = True
            self.encoded_start = b""
            if exit_status is not None:
                self._wait_for_children()
                self._drain_streams()
                self._stderr.finish_task()
                end = finish(
                    msgspec.structs.replace(exit_status, refused_hosts=self._refused_hosts)
                )
        finally:
            os.close(self._status_fd)
            with self._changed:
                self.has_exited = True
                self.end = end
                self._is_lost = end is None
                self.ended_at = self._clock.monotonic()
                self._changed.notify_all()
            self.close_input()
            self._discard_output()

    def _wait_for_exit(self, kill: Callable[[], object]) -> End | None:
        """Buffer output until the process exits.

        Return its exit status, or None if the container has ended.
        """
        while True:
            now = self._container.read_running_time()
            if now >= self._kill_at:
                self._kill_at = math.inf
                self._has_timed_out = True
                kill()
            if self._wait_for_room():
                ready = _poll([self._status_fd, *self._streams], min(self._kill_at - now, 3600.0))
            else:
                ready = _poll([self._status_fd], 0.0)
            if self._status_fd in ready:
                return self._read_status()
            for fd in ready:
                self._read_chunk(fd)

    def _wait_for_children(self) -> None:
        """Buffer the output until it is closed, or until the grace period is over."""
        exit_seconds = self._seconds
        self._seconds += _OUTPUT_GRACE_SECONDS
        seconds_left = _OUTPUT_GRACE_SECONDS
        last_offset = self._next_offset + _MAX_GRACE_BYTES
        while self._streams and seconds_left > 0 and self._next_offset < last_offset:
            if self._wait_for_room():
                started_at = self._container.read_running_time()
                for fd in _poll([*self._streams], seconds_left):
                    self._read_chunk(fd)
                seconds_left -= self._container.read_running_time() - started_at
        self._seconds = exit_seconds + _OUTPUT_GRACE_SECONDS - max(0.0, seconds_left)

    def _drain_streams(self) -> None:
        """Buffer what has been written so far. A stalled executor may have missed the grace period."""
        for fd in [*self._streams]:
            (remaining,) = struct.unpack("i", fcntl.ioctl(fd, termios.FIONREAD, bytes(4)))
            while remaining > 0:
                if self._wait_for_room():
                    remaining -= self._read_chunk(fd) or remaining

    def _wait_for_room(self) -> bool:
        """Return whether the buffer has room. If not, wait briefly for a reader first."""
        if self._has_dropped_output:
            self._has_dropped_output = False
            self._wait_for_turn_to_drop()
        with self._changed:
            if not self._make_room():
                self._clock.wait(self._changed, _POLL_SECONDS)
            return self._make_room()

    def _read_status(self) -> End | None:
        match = _STATUS_PATTERN.fullmatch(os.read(self._status_fd, 32))
        if match is None or (status := int(match[1])) > 0xFFFF:
            return None

        self._seconds = self._spawn_seconds + float(match[2])
        if os.WIFSIGNALED(status):
            return End(signal=os.WTERMSIG(status), timed_out=self._has_timed_out)
        return End(exit_code=os.WEXITSTATUS(status))

    def _make_room(self) -> bool:
        """Drop output that has been read, or that nobody waits for. Return whether there is room."""
        timeout = MAX_STREAM_STALL_SECONDS if self.start.is_streamed else _READER_TIMEOUT_SECONDS
        has_reader = self._clock.monotonic() < self._read_at + timeout
        while (
            self._next_offset - self._first_offset >= self._max_buffered_bytes
            or len(self._chunks) >= self._max_buffered_bytes // _CHUNK_OVERHEAD_BYTES
        ):
            size = len(self._chunks[0][1])
            if has_reader and self._first_offset + size > self._read_offset:
                return False
            self._has_dropped_output = not has_reader or self._read_offset > self._next_offset
            self._chunks.popleft()
            self._first_offset += size
        return True

    def _read_chunk(self, fd: int) -> int:
        try:
            data = os.read(fd, min(_READ_BYTES, self._max_buffered_bytes))
        except BlockingIOError:
            return 0
        except OSError:  # a terminal reports its end as EIO
            data = b""
        if not data:
            del self._streams[fd]
            os.close(fd)
            return 0
        if (stream := self._streams[fd]) == "stderr":
            # A harness parses a direct command's log of tests, so its refusals come only at the end.
            self._stderr.write(data, may_insert=not self.start.is_direct)
        else:
            # This comes first, so that a client that has read a cell's end finds it in the history.
            if self.cells:
                self.cells.scan(data)
            self._append(stream, data)
        return len(data)

    def _append(self, stream: str, data: bytes) -> None:
        with self._changed:
            self._next_offset += len(data)
            if self._chunks and self._chunks[-1][0] == stream and len(self._chunks[-1][1]) < 4096:
                data = self._chunks.pop()[1] + data
            self._chunks.append((stream, data))
            self._changed.notify_all()

    def _wait_for_turn_to_drop(self) -> None:
        with self._container.group.pause_lock:
            self._clock.sleep(_DISCARD_PAUSE_SECONDS)

    def _discard_output(self) -> None:
        """Leave the output of background children to the agent. They must neither block nor get SIGPIPE.

        Here, it would take the descriptors that are reserved for the next command.
        """
        fds = [*self._streams]
        self._streams.clear()
        try:
            if fds:
                with contextlib.suppress(AccordError):  # the whole container has ended
                    self._container.request("discard", fds)
        finally:
            for fd in fds:
                os.close(fd)

    # -- other threads -----------------------------------------------------------------------

    def read(
        self, offset: int, wait: float = READ_WAIT_SECONDS, max_bytes: int | None = None
    ) -> Output:
        """Return the output from an offset on.

        Raises TooLarge if that output was dropped, and SandboxError if the infrastructure ended the
        process.
        """
        with self._changed:
            self._read_offset = max(self._read_offset, offset)
            self._read_at = started_at = self._clock.monotonic()
            self._changed.notify_all()

            deadline = started_at + wait
            enough_bytes = min(MAX_CHUNK_BYTES, self._max_buffered_bytes // 2)
            while self.ended_at == math.inf and self._next_offset - offset < enough_bytes:
                if self._next_offset > offset:
                    linger = 0.0 if self.start.terminal else _LINGER_SECONDS
                    deadline = min(deadline, self._clock.monotonic() + linger)
                # This includes a read that was still on its way when the others were shortened.
                if self._shortened_at > started_at - READ_WAIT_SECONDS:
                    deadline = min(deadline, started_at + READ_WAIT_SECONDS)
                if (seconds := deadline - self._clock.monotonic()) <= 0:
                    break
                self._clock.wait(self._changed, seconds)

            # A long wait must not use up the time that the reader has for its next read.
            if self._read_at != -math.inf:
                self._read_at = self._clock.monotonic()
            if self._is_lost and offset >= self._next_offset:
                raise SandboxError("The process has been lost.")
            if offset < self._first_offset:
                raise TooLarge(
                    "A part of the process's output was dropped, because nobody read it."
                )
            output = self._slice(offset)
            if max_bytes is not None:
                output = output.truncate(max_bytes)
            self._was_read_to_end |= output.end is not None
            return output

    def report_refusal(self, refusal: Refused) -> None:
        """Add a refusal to the process's result, and to its standard error unless it has a terminal."""
        if not self.start.terminal:  # a note would garble the screen
            self._refusals.add(refusal)
        if refusal.host:
            with self._changed:
                self._refused_hosts = add_refused_hosts(self._refused_hosts, refusal.host)

    def is_awaited(self) -> bool:
        """Return whether a client is expected to read the process's exit status, and has not yet."""
        with self._changed:
            # A code context never exits. The reads of a running cell count as calls instead.
            if self._was_read_to_end or self._read_at == -math.inf or self.start.is_internal:
                return False
            return self._clock.monotonic() < max(self._read_at, self.ended_at) + _COLLECT_SECONDS

    def _slice(self, offset: int) -> Output:
        chunks = []
        position = self._first_offset
        next_offset = offset
        for stream, data in self._chunks:
            part = data[max(0, offset - position) :]
            position += len(data)
            if part and next_offset - offset < MAX_CHUNK_BYTES:
                chunks.append((stream, part))
                next_offset = position
        end = self.end if next_offset >= self._next_offset else None
        seconds = min(self._seconds, self._clock.monotonic() - self._requested_at)
        return Output(chunks=tuple(chunks), next_offset=next_offset, end=end, seconds=seconds)

    def take_lines(self) -> Output:
        """Return the complete lines that no earlier call has returned."""
        with self._changed:
            output = self.read(self._taken_offset, 0.0)
            data = b"".join(chunk for _, chunk in output.chunks)
            data = data if output.end else data[: data.rfind(b"\n") + 1]
            self._taken_offset += len(data)
            return msgspec.structs.replace(output, chunks=(("stdout", data),))

    def drop_output(self) -> None:
        """Free the buffer of an ended process."""
        with self._changed:
            self._chunks.clear()
            self._first_offset = self._next_offset

    def shorten_reads(self) -> None:
        """Let the current reads wait no longer than ``READ_WAIT_SECONDS`` in all."""
        with self._changed:
            self._shortened_at = self._clock.monotonic()
            self._changed.notify_all()

    def detach(self) -> None:
        with self._changed:
            self._read_at = -math.inf
            self.shorten_reads()

    def write(self, data: bytes, *, may_write_part: bool = False) -> int:
        """Send input to the process, and return the bytes written. Raises Invalid if it takes none."""
        size = len(data)
        timeout = READ_WAIT_SECONDS if may_write_part else _INPUT_TIMEOUT_SECONDS
        deadline = self._clock.monotonic() + timeout
        with self._input_lock:
            while data:
                if self._input_fd is None or self.has_exited:
                    raise Invalid("The process's standard input is closed, or was never opened.")
                if self._clock.monotonic() > deadline:
                    if may_write_part:
                        break
                    raise Invalid("The process does not read its input. A part of it was not sent.")
                try:
                    data = data[os.write(self._input_fd, data) :]
                except BlockingIOError:
                    _poll([self._input_fd], _POLL_SECONDS, select.POLLOUT)
                except OSError as error:
                    raise Invalid("The process has closed its standard input.") from error
        return size - len(data)

    def resize(self, rows: int, columns: int) -> None:
        """Resize the process's terminal. Raises Invalid if it has none."""
        with self._input_lock:
            if self._input_fd is None or self.start.terminal is None:
                raise Invalid("The process has no terminal.")
            set_terminal_size(self._input_fd, rows, columns)

    def close_input(self) -> None:
        with self._input_lock:
            if self._input_fd is not None:
                os.close(self._input_fd)
                self._input_fd = None


def set_terminal_size(fd: int, rows: int, columns: int) -> None:
    """Resize a terminal. Raises OSError if the descriptor is something else."""
    size = (max(1, min(number, 0xFFFF)) for number in (rows, columns))
    fcntl.ioctl(fd, termios.TIOCSWINSZ, struct.pack("4H", *size, 0, 0))


def _poll(fds: list[int], seconds: float, events: int = select.POLLIN) -> list[int]:
    poll = select.poll()
    for fd in fds:
        poll.register(fd, events)
    return [fd for fd, _ in poll.poll(max(0.0, 1000 * seconds))]

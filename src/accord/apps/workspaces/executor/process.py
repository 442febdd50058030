"""A process in a workspace: its input, its buffered output and its end."""

from __future__ import annotations

import contextlib
import fcntl
import math
import os
import select
import struct
import termios
import threading
from collections import deque
from collections.abc import Callable, Mapping

import msgspec

from accord.apps.workspaces.protocol import (
    MAX_CHUNK_BYTES,
    READ_WAIT_SECONDS,
    End,
    Output,
    ProcessInfo,
    Start,
)
from accord.core.model.errors import Invalid, SandboxError, TooLarge
from accord.ports.clock import Clock

_MAX_BUFFERED_BYTES = 2 * MAX_CHUNK_BYTES
_READ_BYTES = 64 << 10
_MAX_PIPE_BYTES = 1 << 20
"""What a process can have left in a pipe. More comes from its children, which may never stop."""
_READER_TIMEOUT_SECONDS = 30.0
"""For this long after a read, a full buffer makes the process wait. After that, old output is dropped."""
_INPUT_TIMEOUT_SECONDS = 30.0
_POLL_SECONDS = 0.5
_LINGER_SECONDS = 0.02
"""A read that has some output waits this long for more, or for the end. That saves most commands a call."""


class Process:
    """Owns the descriptors that it is given. Its own thread calls ``run``.

    Args:
        status_fd: a pipe to which the agent writes the wait status.
        streams: the names of its outputs, by descriptor.
    """

    def __init__(
        self,
        process_id: str,
        pid: int,
        start: Start,
        clock: Clock,
        *,
        status_fd: int,
        input_fd: int | None,
        streams: Mapping[int, str],
    ) -> None:
        self.id, self.pid, self.start, self._clock = process_id, pid, start, clock
        self._status_fd, self._input_fd, self._streams = status_fd, input_fd, dict(streams)
        for fd in (*streams, *([] if input_fd is None else [input_fd])):
            os.set_blocking(fd, False)
        self._changed, self._input_lock = threading.Condition(), threading.Lock()
        self._chunks: deque[tuple[str, bytes]] = deque()
        self._first_offset = self._next_offset = self._read_offset = self._taken_offset = 0
        self._read_at = clock.monotonic()
        self.started_at = clock.now()
        self._kill_at = self._read_at + start.timeout if start.timeout else math.inf
        self._has_timed_out = self._is_lost = False
        self.has_exited = False
        self.end: End | None = None
        self.ended_at = math.inf
        """In monotonic seconds."""

    def describe(self, *, offset: int | None = None) -> ProcessInfo:
        offset = self._next_offset if offset is None else offset
        return ProcessInfo(id=self.id, pid=self.pid, offset=offset, start=self.start)

    # -- its thread --------------------------------------------------------------------------

    def run(self, kill: Callable[[], object], finish: Callable[[End], bool]) -> None:
        """Buffer the output until the process ends, and report that only if ``finish`` returns True."""
        end = None
        try:
            end = self._wait_for_exit(kill)
            self.has_exited = True
            for fd in [*self._streams] if end else ():
                self._drain(fd)
            end = end if end and finish(end) else None
        finally:
            os.close(self._status_fd)
            with self._changed:
                self.has_exited, self.end, self._is_lost = True, end, end is None
                self.ended_at = self._clock.monotonic()
                self._changed.notify_all()
            self.close_input()
            self._discard_output()

    def _wait_for_exit(self, kill: Callable[[], object]) -> End | None:
        """Return None if the agent has ended."""
        while True:
            now = self._clock.monotonic()
            if now >= self._kill_at:
                self._kill_at, self._has_timed_out = math.inf, True
                kill()
            with self._changed:
                is_full = not self._make_room()
                if is_full:
                    self._clock.wait(self._changed, _POLL_SECONDS)
            timeout = 0.0 if is_full else min(self._kill_at - now, 3600.0)
            ready = _poll([self._status_fd, *(() if is_full else self._streams)], timeout)
            if self._status_fd in ready:
                return self._read_status()
            for fd in ready:
                self._read_chunk(fd)

    def _read_status(self) -> End | None:
        status = os.read(self._status_fd, 16)
        if not status.isdigit() or int(status) > 0xFFFF:
            return None
        if os.WIFSIGNALED(int(status)):
            return End(signal=os.WTERMSIG(int(status)), timed_out=self._has_timed_out)
        return End(exit_code=os.WEXITSTATUS(int(status)))

    def _make_room(self) -> bool:
        """Drop output that has been read, or that nobody waits for. Return whether there is room."""
        has_reader = self._clock.monotonic() < self._read_at + _READER_TIMEOUT_SECONDS
        while self._next_offset - self._first_offset >= _MAX_BUFFERED_BYTES:
            size = len(self._chunks[0][1])
            if has_reader and self._first_offset + size > self._read_offset:
                return False
            self._chunks.popleft()
            self._first_offset += size
        return True

    def _read_chunk(self, fd: int) -> int:
        try:
            data = os.read(fd, _READ_BYTES)
        except BlockingIOError:
            return 0
        except OSError:  # a terminal reports its end as EIO
            data = b""
        if not data:
            del self._streams[fd]
            os.close(fd)
            return 0
        with self._changed:
            stream = self._streams[fd]
            self._next_offset += len(data)
            size = len(data)
            if self._chunks and self._chunks[-1][0] == stream and len(self._chunks[-1][1]) < 4096:
                data = self._chunks.pop()[1] + data
            self._chunks.append((stream, data))
            self._changed.notify_all()
        return size

    def _drain(self, fd: int) -> None:
        total = 0
        while total < _MAX_PIPE_BYTES and (size := self._read_chunk(fd)):
            total += size

    def _discard_output(self) -> None:
        """Children that it has left in the background must neither block nor get SIGPIPE."""
        while self._streams:
            for fd in _poll([*self._streams], 3600.0):
                with contextlib.suppress(BlockingIOError):
                    if not _read_or_end(fd):
                        del self._streams[fd]
                        os.close(fd)

    # -- other threads -----------------------------------------------------------------------

    def read(self, offset: int, wait: float = READ_WAIT_SECONDS) -> Output:
        """Return the output from an offset on.

        Raises TooLarge if it was dropped, SandboxError if it is lost.
        """
        with self._changed:
            self._read_offset, self._read_at = (
                max(self._read_offset, offset),
                self._clock.monotonic(),
            )
            self._changed.notify_all()
            deadline = self._read_at + wait
            while self.ended_at == math.inf and self._next_offset - offset < MAX_CHUNK_BYTES:
                # Once it has exited, only its commit is missing.
                if self._next_offset > offset and not self.has_exited:
                    linger = 0.0 if self.start.terminal else _LINGER_SECONDS
                    deadline = min(deadline, self._clock.monotonic() + linger)
                if (seconds := deadline - self._clock.monotonic()) <= 0:
                    break
                self._clock.wait(self._changed, seconds)
            if self._is_lost and offset >= self._next_offset:
                raise SandboxError("The process has been lost.")
            if offset < self._first_offset:
                raise TooLarge(
                    "A part of the process's output was dropped, because nobody read it."
                )
            return self._slice(offset)

    def _slice(self, offset: int) -> Output:
        chunks, position, next_offset = [], self._first_offset, offset
        for stream, data in self._chunks:
            part = data[max(0, offset - position) :]
            position += len(data)
            if part and next_offset - offset < MAX_CHUNK_BYTES:
                chunks.append((stream, part))
                next_offset = position
        end = self.end if next_offset >= self._next_offset else None
        return Output(chunks=tuple(chunks), next_offset=next_offset, end=end)

    def take_lines(self) -> Output:
        """Return the complete lines that no earlier call has returned."""
        with self._changed:
            output = self.read(self._taken_offset, 0.0)
            data = b"".join(chunk for _, chunk in output.chunks)
            data = data if output.end else data[: data.rfind(b"\n") + 1]
            self._taken_offset += len(data)
            return msgspec.structs.replace(output, chunks=(("stdout", data),))

    def detach(self) -> None:
        with self._changed:
            self._read_at = -math.inf
            self._changed.notify_all()

    def write(self, data: bytes) -> None:
        """Raises Invalid if the process takes no input."""
        deadline = self._clock.monotonic() + _INPUT_TIMEOUT_SECONDS
        with self._input_lock:
            while data:
                if self._input_fd is None or self.has_exited:
                    raise Invalid("The process's standard input is closed, or was never opened.")
                if self._clock.monotonic() > deadline:
                    raise Invalid("The process does not read its input. A part of it was not sent.")
                try:
                    data = data[os.write(self._input_fd, data) :]
                except BlockingIOError:
                    _poll([self._input_fd], _POLL_SECONDS, select.POLLOUT)
                except OSError as error:
                    raise Invalid("The process has closed its standard input.") from error

    def resize(self, rows: int, columns: int) -> None:
        """Raises Invalid unless it has a terminal."""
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
    """Raises OSError unless ``fd`` is a terminal."""
    size = (max(1, min(number, 0xFFFF)) for number in (rows, columns))
    fcntl.ioctl(fd, termios.TIOCSWINSZ, struct.pack("4H", *size, 0, 0))


def _read_or_end(fd: int) -> bytes:
    try:
        return os.read(fd, _READ_BYTES)
    except BlockingIOError:
        raise
    except OSError:  # a terminal reports its end as EIO
        return b""


def _poll(fds: list[int], seconds: float, events: int = select.POLLIN) -> list[int]:
    poll = select.poll()
    for fd in fds:
        poll.register(fd, events)
    return [fd for fd, _ in poll.poll(max(0.0, 1000 * seconds))]

"""The pipes of one command: feeds its input, and passes on its output up to the limit."""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import termios
from collections.abc import Callable, Sequence
from functools import partial

from accord.ports.sandbox import Command, OutputSink
from accord.system import syscalls
from accord.system.linux_constants import F_GETPIPE_SZ, F_SETPIPE_SZ

_CHUNK_BYTES = 64 << 10
_PIPE_CAPACITY_BYTES = 256 << 10
"""The size of an enlarged pipe. It is used for long-running programs only: an unprivileged user has
64 MiB for the pipes of all slots.
"""


class CommandIO:
    """Moves a command's input and output, and polls other descriptors with them. Single use."""

    def __init__(self, command: Command, on_backlog: Callable[[], None]) -> None:
        """``on_backlog`` is called when the program may have had to wait for this process."""
        self.pipes = _Pipes(command)
        self._on_backlog = on_backlog
        self._poll = select.poll()
        self._handlers: dict[int, Callable[[int], None]] = {}
        self._feeder: _StdinFeeder | None = None
        self._sinks: Sequence[OutputSink] = ()
        self.output = _OutputLimiter(command.limits.output)

    def prefill_stdin(self) -> None:
        """Write as much input as the pipe takes. Call it before the program starts."""
        if self.pipes.stdin >= 0:
            self._feeder = _StdinFeeder(self.pipes, self._poll, self._handlers, self._on_backlog)

    @property
    def has_more_input(self) -> bool:
        return self.pipes.stdin >= 0

    def connect_output(self, sinks: Sequence[OutputSink], on_exceeded: Callable[[], None]) -> None:
        """Set the receivers of stdout and stderr, and what to call for output beyond the limit."""
        self._sinks = [self.output.wrap(sink, on_exceeded) for sink in sinks]

    def start_streaming(self) -> None:
        """Move input and output from now on, whenever ``dispatch`` is called."""
        for stream, sink in zip(self.pipes.output_fds, self._sinks, strict=True):
            _enlarge_pipe(stream)
            self.watch(stream, partial(self._read_output, sink))
        if self._feeder:
            self._feeder.start()

    def watch(self, fd: int, handler: Callable[[int], None]) -> None:
        """Have ``dispatch`` call the handler when the descriptor is readable."""
        self._handlers[fd] = handler
        self._poll.register(fd, select.POLLIN)

    def poll(self, timeout_ms: int) -> list[tuple[int, int]]:
        return self._poll.poll(timeout_ms)

    def dispatch(self, events: Sequence[tuple[int, int]]) -> None:
        """Handle the events that ``poll`` returned."""
        for fd, _ in events:
            handler = self._handlers.get(fd)
            if handler is not None:
                handler(fd)

    def _read_output(self, sink: OutputSink, fd: int) -> None:
        data = _read_nonblocking(fd)
        if data:
            if len(data) == _CHUNK_BYTES and _was_full(fd):
                self._on_backlog()
            sink(data)
        elif data is not None:
            self._poll.unregister(fd)
            del self._handlers[fd]

    def drain_output(self) -> None:
        """Read what remains in the pipes after their writers have exited. Never blocks."""
        for stream, sink in zip(self.pipes.output_fds, self._sinks, strict=True):
            while data := _read_nonblocking(stream):
                sink(data)
                # A program with network access may have passed the pipe to a process that still writes.
                if len(data) < _CHUNK_BYTES or any(self.output.truncated):
                    break


class _OutputLimiter:
    """Applies one byte limit to stdout and stderr combined, and drops the excess."""

    def __init__(self, max_bytes: int) -> None:
        self.remaining_bytes = max_bytes
        self.truncated: list[bool] = []

    def wrap(self, sink: OutputSink, on_exceeded: Callable[[], None]) -> OutputSink:
        index = len(self.truncated)
        self.truncated.append(False)

        def write(data: bytes) -> None:
            allowed = data[: self.remaining_bytes]
            self.remaining_bytes -= len(allowed)
            if allowed:
                sink(allowed)
            if len(allowed) < len(data):
                self.truncated[index] = True
                on_exceeded()

        return write


class _Pipes:
    """The pipes of one command.

    Unless stdin is a sealed memfd, it is copied through a pipe: the program could reopen a file for
    writing.
    """

    def __init__(self, command: Command) -> None:
        source = command.stdin
        stdout, stdout_write = os.pipe()
        stderr, stderr_write = os.pipe()
        self.output_fds = (stdout, stderr)
        self.child_fds = [stdout_write, stderr_write]
        self._write_fds = [stderr_write] if command.pipes else [stdout_write, stderr_write]
        """The write ends of the output pipes, which are kept open while the command runs. Otherwise
        the command's exit would wake this process twice: with their EOF, and with the init's
        response.
        """

        self.stdin_source = -1 if source is None else source
        self.stdin = -1
        child_pipes = self.child_fds[:]
        if command.pipes:
            os.close(stdout_write)  # stdout goes to the caller's pipe instead
            child_pipes = self.child_fds = [*map(os.dup, command.pipes), stderr_write]
        elif source is not None and syscalls.is_sealed(source):
            self.child_fds.insert(0, os.dup(source))
        elif source is not None:
            stdin_read, self.stdin = os.pipe()
            child_pipes = self.child_fds = [stdin_read, stdout_write, stderr_write]
            os.set_blocking(self.stdin, False)

        # Opening /dev/stdin etc. reopens the pipe, maybe as another user. A kernel that refuses this mode
        # gets no other users (see launch/landlock.py).
        with contextlib.suppress(PermissionError):
            for pipe in child_pipes:
                os.fchmod(pipe, 0o666)

        self._record_fd = -1
        if command.record_crash:
            # Non-blocking, because the pipe is read only after the program has exited.
            self._record_fd, record_write = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
            self.child_fds.append(record_write)
        elif command.responses is not None:
            self.child_fds.append(os.dup(command.responses))

        for stream in self.output_fds:
            os.set_blocking(stream, False)

    def read_record(self) -> bytes:
        """Return what the program wrote to descriptor 3. Call it after the program has exited."""
        return (_read_nonblocking(self._record_fd) or b"") if self._record_fd >= 0 else b""

    def close_child_fds(self) -> None:
        """Close this process's copies of the child's ends, except those of its output pipes."""
        while self.child_fds:
            if (fd := self.child_fds.pop()) not in self._write_fds:
                os.close(fd)

    def close_write_fds(self) -> None:
        """Close this process's write ends of the output pipes. Call ``close_child_fds`` first."""
        while self._write_fds:
            os.close(self._write_fds.pop())

    def close_stdin(self) -> None:
        """Send EOF to the command. Never closes twice, because another thread may have reused the
        descriptor number.
        """
        if self.stdin >= 0:
            os.close(self.stdin)
            self.stdin = -1

    def close(self) -> None:
        self.close_child_fds()
        self.close_write_fds()
        self.close_stdin()
        for stream in (*self.output_fds, self._record_fd):
            if stream >= 0:
                os.close(stream)


class _StdinFeeder:
    """Copies the input into the command's stdin pipe as fast as the command reads it."""

    def __init__(
        self,
        pipes: _Pipes,
        poll: select.poll,
        handlers: dict[int, Callable[[int], None]],
        on_backlog: Callable[[], None],
    ) -> None:
        self._on_backlog = on_backlog
        self._pipes = pipes
        self._source = pipes.stdin_source
        self._target = pipes.stdin
        self._poll = poll
        self._handlers = handlers
        self._pending = b""
        self._fill_pipe()
        if self._pending:
            _enlarge_pipe(self._target)
            self._copy_chunk()
            self._fill_pipe()

    def _fill_pipe(self) -> None:
        """Copy the available input until the pipe is full."""
        source = select.poll()
        source.register(self._source, select.POLLIN)
        while self._pipes.stdin >= 0 and not self._pending and source.poll(0):
            self._copy_chunk()

    def _copy_chunk(self) -> None:
        """Copy the next chunk, and buffer whatever does not fit into the pipe."""
        if not self._pending:
            self._pending = os.read(self._source, _CHUNK_BYTES)
            if not self._pending:
                self._pipes.close_stdin()
                return
        try:
            self._pending = self._pending[os.write(self._target, self._pending) :]
        except BlockingIOError:
            return
        except BrokenPipeError:  # the program has closed its stdin
            self._pipes.close_stdin()

    def start(self) -> None:
        if self._pipes.stdin >= 0:
            self._handlers[self._source] = self._handlers[self._target] = self._on_ready
            self._register_next()

    def _on_ready(self, fd: int) -> None:
        self._poll.unregister(fd)
        if fd == self._target and not count_bytes(fd, termios.FIONREAD):
            # The program has emptied the pipe while more input was ready, so it may be waiting for this
            # process.
            self._on_backlog()
        self._copy_chunk()
        if self._pipes.stdin >= 0:
            self._register_next()
        else:
            del self._handlers[self._source], self._handlers[self._target]

    def _register_next(self) -> None:
        if self._pending:
            self._poll.register(self._target, select.POLLOUT)
        else:
            self._poll.register(self._source, select.POLLIN)


def _enlarge_pipe(pipe: int) -> None:
    """Raise a pipe's capacity, so that the program does not block while the executor is busy."""
    with contextlib.suppress(PermissionError):  # the user's pipe quota is used up
        fcntl.fcntl(pipe, F_SETPIPE_SZ, _PIPE_CAPACITY_BYTES)


def _read_nonblocking(fd: int) -> bytes | None:
    """Return the available bytes: empty at EOF, None if the read would block."""
    try:
        return os.read(fd, _CHUNK_BYTES)
    except BlockingIOError:
        return None


def count_bytes(fd: int, request: int) -> int:
    return int.from_bytes(fcntl.ioctl(fd, request, bytes(4)), "little")


def _was_full(pipe: int) -> bool:
    """Return whether a pipe was about full before a chunk was read from it."""
    capacity = fcntl.fcntl(pipe, F_GETPIPE_SZ)
    return count_bytes(pipe, termios.FIONREAD) + 2 * _CHUNK_BYTES > capacity

"""One command in a box, from its first instruction to the death of its last process.

The loop kills what is over a limit. What the init answers after a program has run is believed only within
bounds.
"""

from __future__ import annotations

import contextlib
import fcntl
import functools
import math
import os
import resource
import select
import signal
import threading
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from accord.core.model.errors import SandboxError
from accord.core.model.limits import Limits
from accord.ports.clock import Clock
from accord.ports.sandbox import Command, Ran, Sink
from accord.sandbox.accounting.base import Meter, UsageTotal
from accord.sandbox.accounting.disk import INODE, DiskUsage
from accord.sandbox.guest.frames import BoxFrame, ConnectionBroken
from accord.sandbox.launch.bwrap import StartedBox
from accord.sandbox.launch.mounts import PYTHON_ENV, RECORDER
from accord.sandbox.launch.spawner import LARGEST_STACK

_TICK = 0.02
"""Seconds between two looks at ``stop`` and the clock."""
_QUICK = (5, 25)
"""Milliseconds for which only the end of a command is waited for, without control groups and with them: most
are over by then."""
_SAMPLES = (0.005, 0.02)
"""Seconds between two samples: at the beginning where no control group holds the limits, and otherwise."""
_START_TIMEOUT = 30.0
_GRACE = 1.0
"""Seconds after which we end a program ourselves that its init has not ended in time."""
_DEATH_TIMEOUT = 10.0
"""Seconds for a killed program to be gone; the box is then given up."""
_CHUNK = 64 << 10
_ROOM = 256 << 10
"""Bytes that a pipe holds of a program that lasts. An ordinary user has 64 MiB for the pipes of all slots."""
_NONSENSE = "The init of the box gave numbers that make no sense."
_DIGITS = 15
"""Of a number that the init may give: microseconds, KiB or bytes."""
SEALS = fcntl.F_SEAL_SEAL | fcntl.F_SEAL_SHRINK | fcntl.F_SEAL_GROW | fcntl.F_SEAL_WRITE
FLUSH_SIGNAL = 63
"""Tells an interpreter to write what it has printed, and to end (see python/usercustomize.py)."""
_FLUSH_TIME = 0.2
"""Seconds that it has for this."""
_INIT_PROCESSES = 1
_CORES = os.cpu_count() or 1
_OF_ALL = {resource.RLIMIT_SIGPENDING: 1024, resource.RLIMIT_MSGQUEUE: 200_000}
"""Limits of what all boxes of an ordinary user share: queued signals and POSIX messages."""


_READ = (
    *("PATH", "HOME", "PYTHON", "LANG", "LC_", "LD_", "MALLOC_", "GLIBC_"),
    *("OMP_", "OPENBLAS_", "MKL_", "NPY_"),
)
"""How the variables begin that are read when Python starts, or numpy, which it may have already."""


class Gone(Exception):
    """The init has ended: the box was killed, or has failed."""


class CommandRun:
    """Runs one command in a box. Used once."""

    def __init__(
        self,
        box: StartedBox,
        meter: Meter,
        clock: Clock,
        command: Command,
        words: Sequence[bytes],
        *,
        counted: bool,
        attaches: bool,
        stays: bool = False,
    ) -> None:
        self._box = box
        self._meter = meter
        self._clock = clock
        self._command = command
        self._words = words
        """Its arguments, then its variables."""
        self.left: Sequence[DiskUsage] = ()
        """The use of the places of the box, as it was seen last."""
        self._limits = command.limits
        self._most = math.ceil(command.limits.wall * 1e6)
        """Microseconds that it may last. The init measures them, since this process may be busy."""
        self._counted = counted
        self._attaches = attaches
        self._wipes = command.last + (command.last and stays)
        """1: the box may be wiped after it; 2: all but the work directory."""
        self._preloaded = 0
        """Bytes of memory that it shares with the init, and uses like its own."""
        self._pidfd = -1
        self._began = 0.0
        self._next_sample = 0.0
        self._killed_at: float | None = None
        self._flushes_until: float | None = None
        self._stopped = False
        self._hit: set[str] = set()
        self._done: BoxFrame | None = None
        self._poll = select.poll()
        self._handlers: dict[int, Callable[[int], None]] = {}

    def __call__(self, stdout: Sink, stderr: Sink, stop: threading.Event) -> Ran:
        """Run it. Raises Gone, SandboxError."""
        pipes = _Pipes(self._command)
        try:
            feed = _Feed(pipes, self._poll, self._handlers) if pipes.stdin >= 0 else None
            self._start(pipes)
            self._began = self._clock.monotonic()
            self._next_sample = self._began + _SAMPLES[self._counted]
            output = _Output(self._limits.output, self._over_output)
            sinks = output.stream(stdout), output.stream(stderr)
            if pipes.stdin >= 0 or not self._over_at_once():
                self._watch(pipes, sinks)
                if feed:
                    feed.begin()
                while self._done is None:
                    self._turn(stop)
            ended = self._clock.monotonic()
            self._drain(pipes, sinks)
            return self._ran(ended - self._began, output, pipes.told())
        except ConnectionBroken as error:
            raise Gone(str(error)) from error
        finally:
            if self._pidfd >= 0:
                os.close(self._pidfd)
            pipes.close()

    @property
    def wiped(self) -> bool:
        """True if the init says that the box is as new again, but for what stays in the work directory."""
        return self._done is not None and self._done.fields[3] == b"1"

    def _start(self, pipes: _Pipes) -> None:
        """Have the first process made; where it must be attached, not yet running the program."""
        command = self._command
        counts = b"%d %d %d %d %d %d %d" % (
            *(len(command.argv), len(command.env), self._attaches, self._wipes),
            *(command.recorded, self._most, _QUICK[self._counted] - 1),
        )
        connection = self._box.connection
        connection.set_timeout(_START_TIMEOUT)
        verb = b"run"
        if self._box.warm and _can_be_fork(command):
            verb = b"fork"
            self._preloaded = self._box.preloaded if self._counted else 0
        limits = _rlimits(self._limits, self._counted)
        connection.send(verb, counts, *self._words, *limits, fds=pipes.theirs)
        pipes.passed()
        self._handle(connection.socket.fileno(), self._answered)
        if self._attaches:
            self._answered(-1)
            if self._pidfd >= 0:
                self._meter.attach(_pid_behind(self._pidfd))
                connection.send(b"go")

    def _over_at_once(self) -> bool:
        """Return whether the command ends before anybody need look at it."""
        if self._done is None and self._poll.poll(_QUICK[self._counted]):
            self._answered(-1)
        return self._done is not None

    def _watch(self, pipes: _Pipes, sinks: Sequence[Sink]) -> None:
        for stream, sink in zip(pipes.streams, sinks, strict=True):
            _enlarge(stream)
            self._handle(stream, partial(self._read, sink))

    def _handle(self, fd: int, handler: Callable[[int], None]) -> None:
        self._handlers[fd] = handler
        self._poll.register(fd, select.POLLIN)

    def _turn(self, stop: threading.Event) -> None:
        now = self._clock.monotonic()
        for fd, _ in self._poll.poll(max(1, math.ceil(self._pause(now) * 1000))):
            handler = self._handlers.get(fd)
            if handler is not None:
                handler(fd)
        if self._done is None:
            self._look(self._clock.monotonic(), stop)

    def _pause(self, now: float) -> float:
        return max(0.0, min(_TICK, self._next_sample - now))

    def _look(self, now: float, stop: threading.Event) -> None:
        if self._killed_at is not None:
            if now - self._killed_at > _DEATH_TIMEOUT:
                raise SandboxError("A killed program did not end.")
            return
        if stop.is_set():
            self._stopped = True
            self._kill()
        elif self._flushes_until is not None:
            if now >= self._flushes_until:
                self._kill()
        elif now - self._began >= self._limits.wall + _GRACE:
            self._kill()
        elif now >= self._next_sample:
            self._sample(now)

    def _sample(self, now: float) -> None:
        lasts = self._counted or now - self._began >= _SAMPLES[1] * 10
        pause = _SAMPLES[lasts]
        self._next_sample = now + pause
        files, shared, too_many = self._files(fresh=False)
        sample = self._meter.sample(files if self._box.disk.in_memory else 0, shared)
        if too_many:
            self._over("disk")
        elif sample.out_of_memory or sample.memory + self._preloaded > self._limits.memory:
            self._over("memory")
        elif sample.cpu >= self._limits.cpu:
            self._over("cpu")
        elif sample.processes > self._limits.processes:  # where nothing refuses them
            self._over("processes")

    def _files(self, *, fresh: bool) -> tuple[int, int, bool]:
        """Return the bytes of the box's files in the work directory and /tmp, those in /dev/shm, and
        whether the first, or all files by their number, are more than the limit. A program that fills the
        work directory or /tmp gets ENOSPC, and may go on.
        """
        work, tmp, shared = self.left = self._box.disk.look(self._box.roots, fresh=fresh)
        if work.full or tmp.full:
            self._hit.add("disk")
        used = work.used + tmp.used
        files = work.files + tmp.files + shared.files
        return used, shared.used, max(used, files * INODE) > self._limits.disk

    def _over(self, limit: str) -> None:
        self._hit.add(limit)
        if limit == "cpu" and self._command.recorded and self._pidfd >= 0:
            self._flushes_until = self._clock.monotonic() + _FLUSH_TIME
            self._signal(FLUSH_SIGNAL)
        else:
            self._kill()

    def _over_output(self) -> None:
        self._over("output")

    def _kill(self) -> None:
        """Kill the program; the init then kills what it left, and answers."""
        if self._killed_at is None:
            self._killed_at = self._clock.monotonic()
            if self._pidfd >= 0:  # else as soon as we have it, unless it is over before
                self._signal()

    def _signal(self, number: int = signal.SIGKILL) -> None:
        try:
            signal.pidfd_send_signal(self._pidfd, number)
        except ProcessLookupError:
            return
        except OSError as error:
            raise SandboxError("The box did not say what it started.") from error

    def _read(self, sink: Sink, fd: int) -> None:
        data = _available(fd)
        if data:
            sink(data)
        elif data is not None:
            self._forget(fd)

    def _forget(self, fd: int) -> None:
        self._poll.unregister(fd)
        del self._handlers[fd]

    def _answered(self, _: int) -> None:
        """Take what the init says: the program, where it lasts, and its end."""
        frame = self._box.connection.recv()
        if frame.verb == b"ready" and len(frame.fds) == 1 and self._pidfd < 0:
            self._pidfd = frame.fds.pop()
            if self._killed_at is not None:
                self._signal()
            return
        frame.close()
        if frame.verb != b"done" or len(frame.fields) != 5:
            raise SandboxError("The init of the box gave an answer that makes no sense.")
        self._done = frame

    def _drain(self, pipes: _Pipes, sinks: Sequence[Sink]) -> None:
        """Read what is still in the pipes, whose writers are dead. Never waits."""
        for stream, sink in zip(pipes.streams, sinks, strict=True):
            while data := _available(stream):
                sink(data)
                # A program with network may have given the pipe to another, which goes on.
                if len(data) < _CHUNK or "output" in self._hit:
                    break

    def _ran(self, wall: float, output: _Output, record: bytes) -> Ran:
        """Return what the program did. ``wall`` is how long it took at most, in seconds."""
        _, _, too_many = self._files(fresh=True)
        total = self._meter.finish()
        if self._done is None:
            raise SandboxError("The init of the box did not answer.")
        told = _number(self._done.fields[4])
        if told >= self._most:
            self._hit.add("wall")
        wall = min(wall, told / 1e6)
        status, cpu, peak = self._numbers(self._done, total, wall)
        code = _exit_code(status)
        if code == -FLUSH_SIGNAL and self._hit:
            code = -signal.SIGKILL  # it had no handler, and ended as if it had been killed
        if too_many:
            self._hit.add("disk")
        elif total.out_of_memory:
            self._hit.add("memory")
        if cpu >= self._limits.cpu or code == -signal.SIGXCPU:
            self._hit.add("cpu")
        if code == -signal.SIGXFSZ or (code != 0 and self._largest() >= self._limits.file):
            self._hit.add("file")
        if code != 0 and not self._stopped and total.refused_forks:
            self._hit.add("processes")
        return Ran(
            exit_code=code if code >= 0 else None,
            signal=-code if code < 0 else None,
            wall_time=wall,
            cpu_time=cpu,
            peak_memory=peak,
            processes=total.processes,
            written=total.written,
            limit=_first(self._hit),
            killed=self._stopped,
            stdout_truncated=output.cut[0],
            stderr_truncated=output.cut[1],
            record=record,
        )

    def _largest(self) -> int:
        self._box.connection.send(b"largest")
        answer = self._box.connection.recv()
        answer.close()
        return _number(answer.fields[0]) if answer.fields else 0

    def _numbers(self, done: BoxFrame, total: UsageTotal, wall: float) -> tuple[int, float, int]:
        """Return status, CPU time and peak memory, as far as the init's words can be true."""
        status, cpu_micros, largest_rss = map(_number, done.fields[:3])
        most = (wall + 1.0) * _CORES
        cpu = total.cpu if total.cpu is not None else min(cpu_micros / 1e6, most)
        cpu = max(cpu, total.seen_cpu)
        peak = total.peak_memory + self._preloaded
        if not self._counted or not peak:  # a group may see nothing of a very short program
            peak = max(peak, largest_rss * 1024)
        return status, cpu, max(0, peak)


_ORDER = ("memory", "output", "file", "disk", "processes", "cpu", "wall")
"""The first of these that was hit is the reason that is told."""


def _first(hit: set[str]) -> str | None:
    return min(hit, key=_ORDER.index, default=None)


def _number(field: bytes) -> int:
    """Return a number that the init gave. Raises SandboxError where it is none."""
    if not field.isdigit() or len(field) > _DIGITS:
        raise SandboxError(_NONSENSE)
    return int(field)


def _exit_code(status: int) -> int:
    """Return the exit code, or the signal below zero. Raises SandboxError where the status is neither."""
    try:
        return os.waitstatus_to_exitcode(status)
    except (ValueError, OverflowError) as error:
        raise SandboxError(_NONSENSE) from error


def _can_be_fork(command: Command) -> bool:
    """Return whether a Python that has started can go on as this command: it would have read the same."""
    if command.argv[:2] != ("python3", "main.py") or command.own_interpreter:
        return False
    read = {name: value for name, value in command.env.items() if name.startswith(_READ)}
    return read.pop("PYTHONPATH", RECORDER) == RECORDER and read == PYTHON_ENV


@functools.lru_cache
def _rlimits(limits: Limits, counted: bool) -> tuple[bytes, ...]:  # noqa: FBT001 - for the cache
    """Return ``number soft hard`` of each limit. They hold for each process alone."""
    seconds = math.ceil(limits.cpu)
    stack = min(limits.memory, LARGEST_STACK)
    # A uid may have as many descriptors on their way in sockets as the sender may open: ours must be
    # more, or a program can keep us from sending any.
    files = min(limits.open_files, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 2)
    values = {
        **{number: (most, most) for number, most in _OF_ALL.items()},
        resource.RLIMIT_CPU: (seconds, seconds + 1),
        resource.RLIMIT_FSIZE: (limits.file, limits.file),
        resource.RLIMIT_NOFILE: (files, files),
        # Programs for contests raise it. The stack counts as memory.
        resource.RLIMIT_STACK: (stack, resource.getrlimit(resource.RLIMIT_STACK)[1]),
        resource.RLIMIT_CORE: (0, 0),
    }
    if not counted:  # else the control group does it, whatever the uid has in other containers
        processes = limits.processes + _INIT_PROCESSES
        values[resource.RLIMIT_NPROC] = (processes, processes)
    return tuple(b"%d %d %d" % (number, soft, hard) for number, (soft, hard) in values.items())


def _pid_behind(pidfd: int) -> int:
    """Return the pid behind a pidfd, as this process sees it. Raises SandboxError where there is none."""
    for line in Path(f"/proc/self/fdinfo/{pidfd}").read_text().splitlines():
        if line.startswith("Pid:") and int(line[4:]) > 0:
            return int(line[4:])
    raise SandboxError("The box did not start the program.")


def _available(fd: int) -> bytes | None:
    """Return what can be read at once; nothing at the end, None where nothing has come yet."""
    try:
        return os.read(fd, _CHUNK)
    except BlockingIOError:
        return None


class _Output:
    """stdout and stderr together have one cap; what is beyond it is not passed on."""

    def __init__(self, most: int, over: Callable[[], None]) -> None:
        self._left = most
        self._over = over
        self.cut: list[bool] = []

    def stream(self, sink: Sink) -> Sink:
        index = len(self.cut)
        self.cut.append(False)

        def take(data: bytes) -> None:
            kept = data[: self._left]
            self._left -= len(kept)
            if kept:
                sink(kept)
            if len(kept) < len(data):
                self.cut[index] = True
                self._over()

        return take


class _Pipes:
    """The pipes of one command. stdin is one of ours too: a file could be opened again for writing."""

    def __init__(self, command: Command) -> None:
        source = command.stdin
        stdout, out = os.pipe()
        stderr, err = os.pipe()
        self.streams = (stdout, stderr)
        self.theirs = [out, err]
        self.source = -1 if source is None else source
        self.stdin = -1
        opened = self.theirs[:]
        if command.pipes:
            os.close(out)  # nothing comes to us
            opened = self.theirs = [*map(os.dup, command.pipes), err]
        elif source is not None and _is_sealed(source):
            self.theirs.insert(0, os.dup(source))
        elif source is not None:
            theirs, self.stdin = os.pipe()
            opened = self.theirs = [theirs, out, err]
            os.set_blocking(self.stdin, False)
        for pipe in opened:
            os.fchmod(pipe, 0o666)  # /dev/stdin and the like open it anew, as another user
        self._record = -1
        if command.recorded:
            # Nobody reads it before the end, so the program must not wait for that.
            self._record, told = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
            self.theirs.append(told)
        for stream in self.streams:
            os.set_blocking(stream, False)

    def told(self) -> bytes:
        """Return what the program wrote to descriptor 3; to be called when it is over."""
        return (_available(self._record) or b"") if self._record >= 0 else b""

    def passed(self) -> None:
        """Our copies of the command's ends are no longer needed."""
        while self.theirs:
            os.close(self.theirs.pop())

    def end_stdin(self) -> None:
        """End the command's input; may be called twice, since another thread may reuse the descriptor."""
        if self.stdin >= 0:
            os.close(self.stdin)
            self.stdin = -1

    def close(self) -> None:
        self.passed()
        self.end_stdin()
        for stream in (*self.streams, self._record):
            if stream >= 0:
                os.close(stream)


def _is_sealed(fd: int) -> bool:
    """Return whether nobody can ever change the file behind a descriptor."""
    try:
        return fcntl.fcntl(fd, fcntl.F_GET_SEALS) & SEALS == SEALS
    except OSError:  # it is no file of memory
        return False


class _Feed:
    """Copies the given stdin into the command's, as fast as it is read."""

    def __init__(
        self, pipes: _Pipes, poll: select.poll, handlers: dict[int, Callable[[int], None]]
    ) -> None:
        self._pipes = pipes
        self._source = pipes.source
        self._target = pipes.stdin
        self._poll = poll
        self._handlers = handlers
        self._held = b""
        self._fill()
        if self._held:
            _enlarge(self._target)
            self._copy()
            self._fill()

    def _fill(self) -> None:
        """Copy what is there already, as long as it fits."""
        source = select.poll()
        source.register(self._source, select.POLLIN)
        while self._pipes.stdin >= 0 and not self._held and source.poll(0):
            self._copy()

    def _copy(self) -> None:
        """Copy the next part. What does not fit into the pipe is held."""
        if not self._held:
            self._held = os.read(self._source, _CHUNK)
            if not self._held:
                self._pipes.end_stdin()
                return
        try:
            self._held = self._held[os.write(self._target, self._held) :]
        except BlockingIOError:
            return
        except BrokenPipeError:  # nobody reads it any more
            self._pipes.end_stdin()

    def begin(self) -> None:
        if self._pipes.stdin >= 0:
            self._handlers[self._source] = self._handlers[self._target] = self._go_on
            self._wait()

    def _go_on(self, fd: int) -> None:
        self._poll.unregister(fd)
        self._copy()
        if self._pipes.stdin >= 0:
            self._wait()
        else:
            del self._handlers[self._source], self._handlers[self._target]

    def _wait(self) -> None:
        if self._held:
            self._poll.register(self._target, select.POLLOUT)
        else:
            self._poll.register(self._source, select.POLLIN)


def _enlarge(pipe: int) -> None:
    """Give a pipe more room, so that the program goes on while we are busy."""
    with contextlib.suppress(PermissionError):  # the user has no more
        fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, _ROOM)

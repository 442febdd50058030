"""The sandbox of an executor: ``open`` gives a task its box, in which ``run`` runs a command.

Start to read here. launch/bwrap.py makes boxes by bubblewrap, launch/landlock.py by Landlock alone; pool.py
keeps them between tasks, command.py watches over one command. The other half is inside the box: guest/.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import signal
import stat
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

from accord.config import SandboxSettings
from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.globs import matcher
from accord.core.scheduling.executor import Isolation
from accord.ports.clock import Clock
from accord.ports.sandbox import Box, Command, Kept, Mount, ProgramFiles, Ran, Sink
from accord.sandbox.accounting import cgroup
from accord.sandbox.accounting.base import Accounting
from accord.sandbox.accounting.procfs import ProcAccounting, Processors
from accord.sandbox.command import CommandRun, Gone
from accord.sandbox.guest import frames
from accord.sandbox.guest.frames import BoxFrame, ConnectionBroken
from accord.sandbox.guest.safe_paths import LISTED
from accord.sandbox.guest.snapshot import LONGEST_HEAD
from accord.sandbox.guest.unzip import write_all
from accord.sandbox.launch.backends import LANDLOCK, ROOT, UNSAFE, USER_NAMESPACE, BoxKinds
from accord.sandbox.launch.bwrap import BwrapLauncher, Spawner
from accord.sandbox.launch.mounts import Features
from accord.sandbox.pool import BoxPool, PoolKey, RunningBox, pool_key
from accord.sandbox.selftest import NoHold, SelfTest

_ANSWER_TIMEOUT = 120.0
"""Seconds for the init to write, unpack or list: it moves a few hundred megabytes at most."""
_TEST_DISK = 16 << 20
_DEEPEST_ARCHIVE = 32
_WIPES = 200
_MOST_LISTED = 100_000
_MATCHED = 1 << 30
"""Characters of patterns times bytes of paths up to which files are looked for: ten seconds at most."""
_LONGEST_COMMAND = 6 << 20
"""Bytes of argv and environment: more than that no Linux takes."""
_LONGEST_PATH = 64 << 10
LEVELS = {LANDLOCK: "landlock", UNSAFE: "none"}
"""The isolation level of boxes by their kind; with namespaces the accounting makes the difference."""
_LOWER = {
    ROOT: ("boxes share the user namespace of root, but programs have no rights in it",),
    LANDLOCK: ("this machine does not allow namespaces",),
    UNSAFE: ("sandbox.kind is unsafe-none: programs can do everything that their user can do",),
}
_NAMES = itertools.count()
"""One for all sandboxes of this process: control groups are told apart by it."""


class LinuxSandbox:
    """Archives are unpacked in ``folder``. As root, boxes have uids from ``first_uid`` on."""

    def __init__(
        self,
        settings: SandboxSettings,
        clock: Clock,
        first_uid: int = 200_000,
        folder: Path | None = None,
    ) -> None:
        if first_uid <= 0:
            raise SandboxError(
                "executor.first_uid must be above 0, because no program may run as root."
            )
        self._settings = settings
        self._clock = clock
        self._first_uid = first_uid
        self._folder = folder
        self._accounting = choose_accounting(settings.cgroup, clock)
        self._spawner = Spawner()
        self._kinds = BoxKinds(settings, self._spawner, counted=self._counted)
        self._pool = BoxPool(self._made, clock)
        self._processors = Processors()
        self._lock = threading.Lock()
        self._isolation: Isolation | None = None

    @property
    def kind(self) -> str:
        """The kind of boxes here, as sandbox.kind names it; certain once ``isolation`` has returned."""
        return self._kinds.kind

    @property
    def missed(self) -> Mapping[str, str]:
        """The better kinds of box that cannot be had, and why."""
        return self._kinds.missed

    @property
    def python(self) -> str:
        return self._kinds.launcher.interpreter

    @property
    def recorder(self) -> str:
        return self._kinds.launcher.recorder

    def isolation(self) -> Isolation:
        """Raises SandboxError where a box cannot be made, or does not hold."""
        with self._lock:
            if self._isolation is None:
                self._isolation = self._tested()
            return self._isolation

    def _tested(self) -> Isolation:
        """Return the isolation of the first kind of box that can be made. Raises SandboxError."""
        while True:
            try:
                return self._proved()
            except NoHold:
                raise
            except SandboxError as error:
                self._kinds.try_next(error)

    def _proved(self) -> Isolation:
        """Test this kind of box, and return its isolation."""
        kind, launcher = self._kinds.kind, self._kinds.launcher
        notes = [self._accounting.why] if self._accounting.why else []
        try:
            checks = self._attacked()
        except SandboxError as error:
            if kind != USER_NAMESPACE or "userns" not in error.message:
                raise
            if "Unknown option" in error.message or not isinstance(launcher, BwrapLauncher):
                raise
            launcher.features = Features(disable_userns=False)
            notes.append("only the seccomp filter forbids new user namespaces")
            checks = self._attacked()
        why = "; ".join([*_LOWER.get(kind, ()), *notes])
        level = LEVELS.get(kind, self._accounting.level)
        return Isolation(level=level, why=why, checks=checks)

    def _attacked(self) -> dict[str, str]:
        """Return what became of the self-test's attacks; nothing for the kind that does not isolate."""
        box = self._open(0, _TEST_DISK, (), "")
        try:
            if self._kinds.kind == UNSAFE:
                return {}
            init = box.init if self._kinds.kind == LANDLOCK else 1
            test = SelfTest(self._spawner, self._kinds.launcher.interpreter, self._uid(0), init)
            return test.run(box)
        finally:
            box.close()

    def open(
        self,
        slot: int,
        disk: int,
        mounts: Sequence[Mount] = (),
        user: str = "",
        *,
        network: bool = False,
        saved: int | None = None,
        preloads: str = "",
    ) -> Box:
        self.isolation()
        box = self._open(slot, disk, mounts, user, network=network, saved=saved, preloads=preloads)
        if saved is not None:
            try:
                box.fill(saved)
            except BaseException:
                box.close()
                raise
        return box

    def _open(
        self,
        slot: int,
        disk: int,
        mounts: Sequence[Mount],
        user: str,
        *,
        network: bool = False,
        saved: int | None = None,
        preloads: str = "",
    ) -> LinuxBox:
        mounts = (*self._settings.mounts, *mounts)
        kind = pool_key(slot, disk, mounts, network=network, preloads=preloads)
        running = self._pool.take(kind, user, saved)
        keep = partial(self._pool.keep, running, kind, user)
        return LinuxBox(
            running,
            keep,
            self._settings,
            self._clock,
            self._processors,
            counted=self._counted,
            folder=self._folder,
        )

    @property
    def _counted(self) -> bool:
        return self._accounting.counts_all_memory

    def _made(self, kind: PoolKey) -> RunningBox:
        started = self._kinds.launcher.start(
            self._uid(kind.slot),
            kind.disk,
            kind.mounts,
            network=kind.network,
            preloads=kind.preloads,
        )
        return RunningBox(started, f"{kind.slot}-{next(_NAMES)}", self._accounting)

    def _uid(self, slot: int) -> int:
        return self._first_uid + slot if os.geteuid() == 0 else os.geteuid()

    def close(self) -> None:
        with self._lock:
            self._pool.close()
            self._spawner.close()
            self._kinds.launcher.close()
            self._accounting.close()


class LinuxBox:
    """It lends one task a running box; ``keep`` takes that back, where it can be made as new."""

    def __init__(
        self,
        running: RunningBox,
        keep: Callable[[], bool],
        settings: SandboxSettings,
        clock: Clock,
        processors: Processors,
        *,
        counted: bool,
        folder: Path | None = None,
    ) -> None:
        self._folder = folder
        self._running = running
        self._started = running.started
        self._keep = keep
        self._settings = settings
        self._clock = clock
        self._processors = processors
        self._counted = counted
        self._lock = threading.Lock()
        self._killed = False
        self._left = False
        """True if the running box is no longer ours to kill."""
        self._closed = False

    @property
    def init(self) -> int:
        """The pid of its init, as this process sees it."""
        return self._started.pid

    # -- files in ------------------------------------------------------------------------

    def write(self, path: str, chunks: Iterable[bytes], mode: int = 0o644) -> None:
        answer = self._send((b"write", _encoded(path), b"%d" % mode), chunks)
        self._check(answer, f"The path {path!r}")

    def unpack(
        self, archive: Iterable[bytes], into: str = "", program: ProgramFiles | None = None
    ) -> None:
        caps = (self._settings.archive_bytes, self._settings.archive_entries, _DEEPEST_ARCHIVE)
        head = [b"unpack", _encoded(into), *(b"%d" % cap for cap in caps)]
        if program:
            head += map(str.encode, (program.file, *program.suffixes))
        with self._spooled(archive) as fd, self._talking():
            self._started.connection.send(*head, fds=[fd])
            answer = self._started.connection.recv()
            answer.close()
        if answer.verb == b"full" or self._over(answer):
            raise Invalid("The unpacked zip file is larger than the disk limit.", field="data")
        if answer.verb == b"bad":
            raise Invalid(f"The archive cannot be unpacked: {_text(answer)}.", field="data")
        if answer.verb == b"lacks" and program:
            raise Invalid(
                f"The zip file has no {program.file or '*' + program.suffixes[0]}, but: {_text(answer)}. "
                "Rename your file, or use your own commands.",
                field="source.zip",
            )
        self._check(answer, "The archive")

    @contextlib.contextmanager
    def _spooled(self, archive: Iterable[bytes]) -> Iterator[int]:
        """Yield a descriptor of those bytes in which one can seek."""
        most = self._settings.archive_bytes
        with tempfile.TemporaryFile(buffering=0, dir=self._folder) as file:
            for chunk in archive:
                most -= len(chunk)
                if most < 0:
                    raise Invalid("The archive is larger than what it may unpack to.", field="data")
                write_all(file.fileno(), chunk)
            yield file.fileno()

    def fill(self, saved: int) -> None:
        """Have in the work directory what is saved there. It stays for the next case."""
        if self._running.staying is None:
            self.restore(saved)
            self._running.stay(saved)

    def restore(self, saved: int) -> None:
        with self._talking():
            self._started.connection.send(b"restore", fds=[saved])
            answer = self._started.connection.recv()
            answer.close()
        self._check(answer, "What was saved of the work directory")

    def _send(self, head: Sequence[bytes], chunks: Iterable[bytes]) -> BoxFrame:
        with self._talking():
            self._started.connection.send(*head, more=True)
            try:
                for chunk in chunks:
                    for at in range(0, len(chunk), frames.LARGEST_CHUNK):
                        self._started.connection.send(
                            b"data", chunk[at : at + frames.LARGEST_CHUNK], more=True
                        )
            finally:
                self._started.connection.send(b"end")
                answer = self._started.connection.recv()
            answer.close()
            return answer

    def _check(self, answer: BoxFrame, what: str) -> None:
        if answer.verb == b"bad":
            raise Invalid(f"{what} cannot be used: it {_text(answer)}.", field="path")
        if answer.verb == b"full" or self._over(answer):
            raise Invalid(f"{what} does not fit into the limit disk.", field="limits.disk")
        if answer.verb != b"ok":
            raise SandboxError(f"{what} cannot be written in the box: {_text(answer)}.")

    def _over(self, answer: BoxFrame) -> bool:
        """Return whether the box holds more than it may, and empty it then for the next command."""
        if answer.verb != b"ok" or not self._started.disk.over(self._started.roots):
            return False
        if not any(
            self._running.wipe() for _ in range(_WIPES)
        ):  # each goes on where the last gave up
            self.kill()
        return True

    # -- running -------------------------------------------------------------------------

    def run(self, command: Command, stdout: Sink, stderr: Sink, stop: threading.Event) -> Ran:
        words = _words_of(command)
        self._usable()
        account = self._running.account
        meter = account.meter(command.limits)
        began = self._clock.monotonic()
        run = CommandRun(
            self._started,
            meter,
            self._clock,
            command,
            words,
            counted=self._counted,
            attaches=account.attaches,
            stays=self._running.staying is not None,
        )
        lent = self._processors.lend(self.init, command.processors, self._running.processors)
        self._running.processors = lent
        try:
            ran = run(stdout, stderr, stop)
        except Gone as error:
            killed = self._killed
            self._end()
            total = meter.finish()
            if not killed and not total.out_of_memory:
                raise SandboxError("The init of the box has ended while it ran.") from error
            return Ran(
                signal=signal.SIGKILL,
                wall_time=self._clock.monotonic() - began,
                cpu_time=total.cpu or 0.0,
                peak_memory=total.peak_memory,
                limit=None if killed else "memory",  # the kernel chose the init among the others
                killed=killed,
            )
        except BaseException:
            self._end()
            meter.finish()
            raise
        finally:
            self._processors.give_back(lent)
        self._running.wiped = run.left if run.wiped else None
        return ran

    # -- files out -----------------------------------------------------------------------

    def collect(self, globs: Sequence[str], max_files: int, max_bytes: int) -> Iterator[Kept | str]:
        for path, size in self._listed(globs):
            fits = max_files > 0 and size <= max_bytes
            opened = self._opened(path, size) if size >= 0 and fits else None
            if opened is None:
                yield os.fsencode(path).decode("utf-8", "replace")
                continue
            max_files -= 1
            max_bytes -= size
            try:
                yield Kept(path=path, size=size, chunks=_chunks(opened, size))
            finally:
                os.close(opened)

    def _listed(self, globs: Sequence[str]) -> list[tuple[str, int]]:
        found: list[tuple[str, int, int]] = []
        matches = matcher(globs)
        room = min(LISTED, _MATCHED // (sum(map(len, globs)) + 1))
        with self._talking():
            self._started.connection.send(b"list", b"%d" % _MOST_LISTED, b"%d" % room)
            for _ in range(_MOST_LISTED + 1):
                frame = self._started.connection.recv()
                frame.close()
                if frame.verb == b"end":
                    break
                found.append(_listed_file(frame))
                room -= len(frame.fields[0])
                if room < 0:
                    raise ConnectionBroken("a list without an end")
        wanted = []
        for path, size, mode in found:
            self._usable()  # whoever cancels the task closes the box, and need not wait for the rest
            if matches(path) and not stat.S_ISDIR(mode):
                wanted.append((path, size))
        return sorted(wanted)

    def _opened(self, path: str, size: int) -> int | None:
        """Return a descriptor of a regular file of that size; None where it is not one any more."""
        try:
            path.encode()
        except UnicodeEncodeError:
            return None
        with self._talking():
            self._started.connection.send(b"open", _encoded(path))
            frame = self._started.connection.recv()
        about = os.fstat(frame.fds[0]) if frame.verb == b"ok" and len(frame.fds) == 1 else None
        if about is None or not stat.S_ISREG(about.st_mode) or about.st_size != size:
            frame.close()
            return None
        fd = frame.fds.pop()
        frame.close()
        return fd

    def save(self, max_files: int, max_bytes: int) -> Iterator[bytes]:
        with self._talking():
            self._started.connection.send(b"save", b"%d" % max_files, b"%d" % max_bytes)
            pieces = self._saved(max_bytes + max_files * LONGEST_HEAD)
            try:
                for piece in pieces:  # noqa: UP028 - whoever closes us must not close them
                    yield piece
            finally:
                for _ in pieces:  # nobody wants the rest, but the next answer comes after it
                    pass

    def _saved(self, room: int) -> Iterator[bytes]:
        while True:
            frame = self._started.connection.recv()
            frame.close()
            if frame.verb != b"data":
                break
            piece = b"".join(frame.fields)
            room -= len(piece)
            if room < 0:
                raise ConnectionBroken("more bytes than were asked for")
            yield piece
        if frame.verb == b"bad":
            raise Invalid(
                f"The work directory cannot be copied: it {_text(frame)}.", field="source"
            )
        if frame.verb != b"end":
            raise SandboxError(f"The work directory cannot be copied: {_text(frame)}.")

    # -- the end -------------------------------------------------------------------------

    def kill(self) -> None:
        with self._lock:
            if not self._left:
                self._killed = True
                self._running.kill()

    def close(self) -> None:
        if self._closed:
            return
        with self._lock:
            self._left = not self._killed
        if self._left and self._keep():
            self._closed = True
            return
        self._running.destroy()
        with self._lock:
            self._left = self._closed = True
            self._running.end()

    def _end(self) -> None:
        """Kill everything, and see that it is gone."""
        self.kill()
        self._running.destroy()

    @contextlib.contextmanager
    def _talking(self) -> Iterator[None]:
        self._usable()
        self._started.connection.set_timeout(_ANSWER_TIMEOUT)
        try:
            yield
        except (ConnectionBroken, ValueError) as error:
            self.kill()
            raise SandboxError(f"The init of the box does not answer: {error}.") from error

    def _usable(self) -> None:
        if self._killed or self._closed:
            raise SandboxError("The box has been closed.")
        self._running.wiped = None


def choose_accounting(kind: str, clock: Clock) -> Accounting:
    """Return the best accounting here, or the one that was asked for. Raises SandboxError."""
    if kind == "poll":
        return ProcAccounting("sandbox.cgroup is set to poll")
    reasons = []
    for name, opened in (("v2", cgroup.open_v2), ("v1", cgroup.open_v1)):
        if kind not in ("auto", name):
            continue
        try:
            return opened(clock)
        except cgroup.Unusable as error:
            reasons.append(str(error))
    if kind != "auto":
        why = reasons[0] if reasons else "it must be auto, v2, v1 or poll"
        raise SandboxError(f"sandbox.cgroup is {kind!r}, but {why}.")
    return ProcAccounting("; ".join(reasons))


def _words_of(command: Command) -> list[bytes]:
    """Return the arguments and the variables of a command. Raises Invalid."""
    argv, env = command.argv, command.env
    text = os.fsencode("\0".join((*argv, *map("=".join, env.items()))))
    words = text.split(b"\0")
    if not argv or not argv[0] or len(words) > len(argv) + len(env):
        raise Invalid("A command needs a program, and no NUL anywhere.", field="command")
    if len(text) + 8 * len(words) > _LONGEST_COMMAND:
        raise Invalid("Arguments and environment are too long; use stdin.", field="command")
    if "" in env or "=" in "".join(env):
        raise Invalid("The name of a variable must not be empty nor hold '='.", field="env")
    return words


def _encoded(path: str) -> bytes:
    try:
        return path.encode()
    except UnicodeEncodeError as error:
        raise Invalid(f"The path {path!r} is not valid Unicode.", field="path") from error


def _text(answer: BoxFrame) -> str:
    """Return what the init says. A stranger's program may have had a hand in it."""
    return b" ".join(answer.fields)[:1000].decode("utf-8", "replace")


def _listed_file(frame: BoxFrame) -> tuple[str, int, int]:
    """Return path, size and mode of a file, as the init tells them. Raises ConnectionBroken for nonsense."""
    if frame.verb != b"file" or len(frame.fields) != 3 or len(frame.fields[0]) > _LONGEST_PATH:
        raise ConnectionBroken("no list of files")
    return os.fsdecode(frame.fields[0]), int(frame.fields[1]), int(frame.fields[2])


def _chunks(fd: int, size: int) -> Iterator[bytes]:
    at = 0
    while at < size:
        chunk = os.pread(fd, min(1 << 20, size - at), at)
        if not chunk:
            return
        at += len(chunk)
        yield chunk

"""A workspace's pid 1. It starts processes, and saves and loads layers.

It has the same uid and seccomp filter as the processes, but they can neither signal nor trace it. After
entering the workspace's root it loads no more code, and opens a path that a user names only in a fork.

Requests and responses are frames. Each request can also get ``fail reason``:

- ``load`` with a layer → ``ok``; ``ready layer_count`` → ``ok``
- ``spawn json`` with a status pipe and three streams → ``ok pid``. Without the streams, the response has a
  terminal. The wait status is written to the pipe.
- ``signal pid number`` → ``ok``. The pid -1 means all processes.
- ``measure`` → ``ok bytes processes``
- ``save number first`` with a file → the same, after writing a layer to it if anything has changed
- ``listen port`` → ``ok`` with a listening socket
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # built in; signal itself costs 5 ms
import _socket
import contextlib
import fcntl
import json
import os
import resource
import select
import stat
import sys
import tarfile
import termios
import warnings  # noqa: F401 - os.execvpe imports it

from accord.apps.workspaces.guest.helpers import run_helper
from accord.apps.workspaces.guest.layers import (
    ChangeTracker,
    apply_layer,
    is_same_scan,
    measure,
    scan,
)
from accord.apps.workspaces.guest.processes import call_consistently, list_pids
from accord.apps.workspaces.guest.root import add_defaults, enter_root
from accord.sandbox.guest.frames import ConnectionBroken, FrameSocket, SandboxFrame
from accord.sandbox.guest.image_init import call_libc, drop_capabilities, load_filter
from accord.sandbox.guest.init import WRITABLE_DIRS, create_listener, protect_init

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import IO, Any, NoReturn

_KEPT_CAPABILITIES = (1, 3)
"""CAP_DAC_OVERRIDE and CAP_FOWNER, so that root can change its read-only files. They apply to no others."""
_TIOCSPTLCK, _TIOCGPTPEER = 0x4004_5431, 0x5441
_PR_SET_DUMPABLE = 4
_MEMORY_PREFIXES = (b"/dev/", b"/memfd:", b"/SYSV")
"""Of shared mappings that are not on the disk."""
_DEFAULT_SIGNALS = (_signal.SIGPIPE, _signal.SIGXFSZ, _signal.SIGINT, _signal.SIGCHLD)


class Agent:
    """Serves the executor. ``upper_fd`` is the overlay's upper directory."""

    def __init__(self, connection: FrameSocket, upper_fd: int, limits: dict[int, int]) -> None:
        self._connection, self._upper_fd, self._limits = connection, upper_fd, limits
        self._tracker = ChangeTracker()
        self._status_fds: dict[int, int] = {}
        """By pid."""

    def serve(self) -> None:
        """Raises ConnectionBroken when the executor disconnects."""
        wakeup_fd, signal_fd = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        _signal.signal(_signal.SIGCHLD, lambda *_: None)
        _signal.set_wakeup_fd(signal_fd, warn_on_full_buffer=False)
        socket_fd = self._connection.socket.fileno()
        while True:
            ready = select.select([socket_fd, wakeup_fd], [], [])[0]
            if wakeup_fd in ready:
                os.read(wakeup_fd, 4096)
            self._reap()
            if socket_fd in ready:
                self._respond(self._connection.recv())

    def _respond(self, request: SandboxFrame) -> None:
        try:
            numbers, fds = getattr(self, f"_handle_{request.verb.decode()}")(request)
        except (OSError, tarfile.TarError, RecursionError) as error:
            self._connection.send(b"fail", str(error).encode("utf-8", "replace")[:1000])
        else:
            self._connection.send(b"ok", *(b"%d" % number for number in numbers), fds=fds)
            for fd in fds:
                os.close(fd)
        request.close()

    def _reap(self) -> None:
        try:
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] in self._status_fds:
                    with open(self._status_fds.pop(ended[0]), "wb", buffering=0) as pipe:
                        pipe.write(b"%d" % ended[1])
        except ChildProcessError:  # there is no process
            return

    # -- layers ------------------------------------------------------------------------------

    def _handle_load(self, request: SandboxFrame) -> tuple[Any, Any]:
        with open(request.fds.pop(), "rb") as file:
            apply_layer(file)
        return (), ()

    def _handle_ready(self, request: SandboxFrame) -> tuple[Any, Any]:
        os.fchdir(self._upper_fd)
        self._tracker.record(scan(), int(request.fields[0]) - 1, set())
        return (), ()

    def _handle_measure(self, _request: SandboxFrame) -> tuple[Any, Any]:
        return (measure([*scan().values(), *_list_deleted_files()]), len(list_pids())), ()

    def _handle_save(self, request: SandboxFrame) -> tuple[Any, Any]:
        number, first = map(int, request.fields)
        with open(request.fds.pop(), "wb") as file:
            size, self._tracker = call_consistently(lambda: self._save(file, number, first))
        return (size, len(list_pids())), ()

    def _save(
        self, file: IO[bytes], number: int, first: int
    ) -> tuple[tuple[int, ChangeTracker], Callable[[], bool]]:
        """Return the size of the files and the tracker for the next save, as ``call_consistently`` needs."""
        file.seek(0)
        file.truncate()
        tracker, (paths, inodes), entries = self._tracker.copy(), _list_mapped_files(), scan()
        mapped = {p for p, status in entries.items() if p in paths or status.st_ino in inodes}
        size, is_forced = measure(entries.values()), first < 0
        if size <= self._limits[resource.RLIMIT_FSIZE] and (
            tracker.record(entries, number, mapped) or is_forced
        ):
            if first <= 0 and (number or is_forced):  # all of it, relative to the image
                tracker = ChangeTracker()
                tracker.record(entries, 0, mapped)
            tracker.write_layer(file, max(0, first))
        return (size, tracker), lambda: not mapped and is_same_scan(entries, scan())

    # -- processes ---------------------------------------------------------------------------

    def _handle_listen(self, request: SandboxFrame) -> tuple[Any, Any]:
        return (), [create_listener(int(request.fields[0]))]

    def _handle_signal(self, request: SandboxFrame) -> tuple[Any, Any]:
        pid, number = map(int, request.fields)
        for target in (pid,) if pid == -1 else (-pid, pid) * (pid in self._status_fds):
            try:
                os.kill(target, number)
            except ProcessLookupError:  # it has no process group yet
                continue
            break
        return (), ()

    def _handle_spawn(self, request: SandboxFrame) -> tuple[Any, Any]:
        options = json.loads(request.fields[0])
        if not (options["is_helper"] or os.path.isdir(options["cwd"])):
            raise NotADirectoryError(f"The working directory {options['cwd']} does not exist")
        terminal = [] if len(request.fds) > 1 else [_open_terminal(request.fds)]
        pid = os.fork()
        if not pid:
            self._become(options, request.fds[1:], is_terminal=bool(terminal))
        self._status_fds[pid] = request.fds.pop(0)
        return (pid,), terminal

    def _become(self, options: dict[str, Any], fds: list[int], *, is_terminal: bool) -> NoReturn:
        code = 127
        try:
            _signal.set_wakeup_fd(-1)
            for number in _DEFAULT_SIGNALS:
                _signal.signal(number, _signal.SIG_DFL)
            for target, fd in enumerate(fds * 3 if is_terminal else fds):
                os.dup2(fd, target)
            os.closerange(3, max(map(int, os.listdir("/proc/self/fd"))) + 1)
            os.chdir("/")
            os.setsid()
            if is_terminal:
                fcntl.ioctl(0, termios.TIOCSCTTY, 0)
            for limit, value in self._limits.items():
                resource.setrlimit(limit, (value, value))
            _volunteer_for_oom_kill()
            if options["is_helper"]:
                os.chdir(options["cwd"] if os.path.isdir(options["cwd"]) else "/")
                code = run_helper(*options["argv"])
            else:
                os.chdir(options["cwd"])
                os.execvpe(options["argv"][0], options["argv"], options["env"])
        except (OSError, ValueError) as error:
            os.write(
                2, f"accord: cannot run {options['argv'][0]}: {error}\n".encode("utf-8", "replace")
            )
        finally:
            os._exit(code)


def _volunteer_for_oom_kill() -> None:
    """So that the kernel never picks the agent or the executor. The fork has no descriptor of the agent's."""
    call_libc("prctl", _PR_SET_DUMPABLE, 1, 0, 0, 0)
    with open("/proc/self/oom_score_adj", "wb", buffering=0) as file:
        file.write(b"1000")


def _open_terminal(fds: list[int]) -> int:
    """Append a new terminal to ``fds``, and return its master.

    ``openpty`` might load the image's libraries.
    """
    flags = os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC
    master = os.open("/dev/ptmx", flags)
    fcntl.ioctl(master, _TIOCSPTLCK, bytes(4))
    fds.append(fcntl.ioctl(master, _TIOCGPTPEER, flags))
    return master


def _list_deleted_files() -> Iterator[os.stat_result]:
    """Yield the files that take up space only because a process has them open."""
    for pid in list_pids():
        try:
            for fd in os.listdir(f"/proc/{pid}/fd"):
                status = os.stat(f"/proc/{pid}/fd/{fd}")
                if stat.S_ISREG(status.st_mode) and not status.st_nlink:
                    yield status
        except OSError:  # it has ended, or has closed the file
            continue


def _list_mapped_files() -> tuple[set[str], set[int]]:
    """Return the files that processes can write through shared memory: paths below the root, and inodes.

    The inodes are those of files that have lost the name under which they were mapped.
    """
    paths, inodes = set(), set()
    for pid in list_pids():
        for fields in (line.split(None, 5) for line in _read_maps(pid) if b"s " in line[:40]):
            if len(fields) == 6 and b"w" in fields[1]:
                paths.add(os.fsdecode(fields[5][1:-1]))
                is_unlinked = fields[5].endswith(b" (deleted)\n")
                if is_unlinked and not fields[5].startswith(_MEMORY_PREFIXES):
                    inodes.add(int(fields[4]))
    return paths, inodes


def _read_maps(pid: str) -> list[bytes]:
    """The main thread has none once it has ended. Nobody can read those of an undumpable process."""
    with contextlib.suppress(OSError):
        for tid in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(OSError), open(f"/proc/{pid}/task/{tid}/maps", "rb") as file:
                if lines := file.readlines():
                    return lines
    return []


def main(
    socket_fd: int,
    filter_fd: bytes,
    inotify_filter_fd: bytes,
    limits: bytes,
    layers: bytes,
    *kept_paths: bytes,
) -> None:
    """Serve until the executor disconnects.

    ``limits`` is a JSON list of (rlimit, value). ``layers`` are the image's, joined by colons.
    """
    sys.meta_path.clear()  # an import would find the workspace's files
    protect_init()
    try:
        upper_fd, is_private = enter_root([*filter(None, layers.split(b":"))], kept_paths)
        drop_capabilities(_KEPT_CAPABILITIES)
        load_filter(int(inotify_filter_fd if is_private else filter_fd))
    except OSError as error:
        raise SystemExit(f"the agent cannot mount the workspace: {error}") from None
    os.umask(0o022)
    add_defaults(has_image=bool(layers))
    connection = FrameSocket(_socket.socket(fileno=socket_fd))
    try:
        shared_memory_fd = os.open(WRITABLE_DIRS[-1], os.O_RDONLY)
        connection.send(b"hello", b"0", fds=[shared_memory_fd] * len(WRITABLE_DIRS))
        Agent(connection, upper_fd, dict(json.loads(limits))).serve()
    except ConnectionBroken:
        os._exit(0)

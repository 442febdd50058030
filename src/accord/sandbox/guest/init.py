"""The sandbox's first process: pid 1 of its namespace, which acts on the executor's requests.

It is sent in as a code bundle and runs under ``python3 -I -S``, so it imports only built-in and bundled
modules. It writes files, unpacks archives, runs one command at a time and returns regular files. The
program is never pid 1, for which abort and SIGTERM behave differently. It cannot trace, read or stop the
init, and none of its processes outlives it.

Requests and responses (see frames.py):

- ``write path mode``, ``data``…, ``end`` → ``ok | bad | full | fail``
- ``unpack into bytes entries depth [file suffix…]`` with the archive's descriptor → the same,
  or ``lacks`` with the files that the archive does contain
- ``restore`` with a snapshot's descriptor → ``ok | bad | full | fail``
- ``run`` with two to four descriptors → ``ready`` with the program's pidfd (unless it exits at
  once), then ``done status cpu rss wiped started ended active``. Times are in microseconds; ``active``
  is how long the main thread ran or waited for a CPU. The executor enforces the time limits.
- ``fork``: like ``run``, but the program may be a fork of the init (see fork_server.py), or the parent
  of its test cases (see prepared_parent.py)
- ``largest max_bytes`` → ``size bytes`` of the largest file that has at most ``max_bytes``
- ``list max_entries max_path_bytes`` → ``file``…, ``end``
- ``save max_files max_bytes`` → ``data``…, ``end | bad``
- ``open path`` → ``ok size`` with a descriptor, or ``bad``
- ``wipe inodes_to_keep`` → ``clean``, or ``dirty reason``

If the compiled native_init.c is available, it handles ``run`` and most ``write``, ``restore`` and
``wipe`` requests by itself. The privileges of the init and of programs are set in privileges.py.
"""

from __future__ import annotations

import _ctypes
import _signal  # type: ignore[import-not-found]  # built in; signal itself costs 5 ms
import _socket
import errno
import os
import resource
import time

from accord.sandbox.guest.frames import ConnectionBroken, FrameSocket, SandboxFrame
from accord.sandbox.guest.privileges import Confinement, RootConfinement, decode_rlimit
from accord.sandbox.guest.safe_paths import BadPath, SafeDirectory, split_path
from accord.sandbox.guest.snapshot import restore, save
from accord.sandbox.guest.unzip import (
    BadArchive,
    ExpectedFiles,
    MissingProgramFile,
    UnpackLimits,
    unpack,
)
from accord.sandbox.guest.wipe import WipeFailed, Wiper
from accord.system.syscall_numbers import SYSCALL_NUMBERS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

_PR_SET_DUMPABLE = 4
_PR_GET_DUMPABLE = 3
_MAX_ETXTBSY_ATTEMPTS = 50
WRITABLE_DIRS = (b"/box", b"/tmp", b"/dev/shm")
"""The directories that programs may write to. The work directory comes first."""
_NSIG = 65
_OPTIONAL_RLIMITS = (resource.RLIMIT_SIGPENDING, resource.RLIMIT_MSGQUEUE)
"""gVisor refuses to set these."""
_NEEDS_INTERPRETER, _NEEDS_FORK, _IS_FORK = range(3)
"""Why the native library's ``serve`` has returned."""
_SIGNALS_TO_RESET = (_signal.SIGPIPE, _signal.SIGXFSZ, _signal.SIGINT)
"""The signals whose disposition Python or the init changes, but programs expect the default."""


def serve(
    socket_fd: int,
    writable_dirs: Sequence[bytes],
    library_fd: int,
    confinement: Confinement,
    prepare_fork_server: Callable[[], bool] | None = None,
    fork_traits: tuple[int, int, bool] = (0, 0, False),
    overlay_fds: Sequence[int] = (),
) -> int:
    """Serve the executor until it disconnects. ``writable_dirs`` are the work directory, /tmp and
    /dev/shm.

    If ``prepare_fork_server`` is given, it is called before the first request, and programs can be forks
    of this process (see fork_server.py). It returns whether they may be forked without ``os.fork``. In such
    a fork, this returns the work directory's descriptor, with the request still unread.
    ``fork_traits`` are the bytes that forks inherit from imported and from cached modules, and whether they
    can use the mounted packages.

    ``overlay_fds`` are the upper and the work directory of an image's overlay, if there is one.
    """
    libc = protect_init()
    connection = FrameSocket(_socket.socket(fileno=socket_fd))
    root_fds = [os.open(path, os.O_RDONLY | os.O_DIRECTORY) for path in writable_dirs]
    confinement.set_up_init(root_fds)

    work_dir = SafeDirectory(root_fds[0])
    runner = _ProgramRunner(connection, libc, work_dir, confinement)
    wiper = Wiper(root_fds, has_namespaces=not confinement.shares_host_namespaces)
    native_serve = load_native_serve(library_fd)

    connection.send(
        b"hello", *[b"%d" % trait for trait in fork_traits], fds=[*root_fds, *overlay_fds]
    )
    handlers = {
        b"write": _handle_write,
        b"link": _handle_link,
        b"unpack": _handle_unpack,
        b"list": _handle_list,
        b"open": _handle_open,
        b"save": _handle_save,
        b"restore": _handle_restore,
        b"network": _handle_network,
    }

    may_fork_natively = bool(prepare_fork_server and prepare_fork_server())
    forked_pid = 0
    while True:
        arguments = (socket_fd, *root_fds, forked_pid, may_fork_natively)
        reason = (
            _ctypes.call_function(native_serve, arguments) if native_serve else _NEEDS_INTERPRETER
        )
        forked_pid = 0
        if reason == _IS_FORK or (reason == _NEEDS_FORK and not (forked_pid := os.fork())):
            return root_fds[0]
        if forked_pid or (prepare_fork_server and _delegate_to_fork()):
            continue

        frame = connection.recv()
        handler = handlers.get(frame.verb)
        # A "fork" request arrives here only if it was too long for the native init library.
        if frame.verb in (b"run", b"fork"):
            runner.run(frame)
        elif frame.verb == b"wipe":
            _handle_wipe(connection, wiper, confinement, frame)
        elif frame.verb == b"largest":
            answer_largest(connection, frame, [*root_fds[:2], *overlay_fds[:1]])
        elif handler is not None:
            handler(connection, work_dir, frame)

        frame.close()
        # In a fork server, only a fork gets here, and it handles just one request.
        if prepare_fork_server:
            os._exit(0)


def protect_init() -> int:
    """Make the init untraceable, and keep programs from inheriting its descriptors and ignored signals.

    Return the C library's handle.
    """
    libc: int = _ctypes.dlopen(None, 0)  # type: ignore[arg-type]  # the process itself
    _make_undumpable(libc)
    _reset_ignored_signals(libc)
    for name in os.listdir("/proc/self/fd"):  # noqa: PTH208 - pathlib is slow to import
        _set_cloexec(int(name))
    return libc


def _handle_network(
    connection: FrameSocket, _work_dir: SafeDirectory, _frame: SandboxFrame
) -> None:
    """Send the sandbox's network namespace. The executor may lack the permission to open it."""
    fd = os.open("/proc/self/ns/net", os.O_RDONLY)
    connection.send(b"ok", fds=[fd])
    os.close(fd)


def _delegate_to_fork() -> bool:
    """Fork, so that task data never enters the fork server's memory.

    Returns False in the child, which handles the next frame, and True in the parent once the child has
    exited.
    """
    pid = os.fork()
    if pid and os.waitpid(pid, 0)[1]:
        os._exit(1)
    return pid > 0


def _make_undumpable(libc: int) -> None:
    """Prevent programs from tracing this process or reading its memory, environment or descriptors."""
    prctl = _ctypes.dlsym(libc, "prctl")
    _ctypes.call_function(prctl, (_PR_SET_DUMPABLE, 0, 0, 0, 0))
    if _ctypes.call_function(prctl, (_PR_GET_DUMPABLE, 0, 0, 0, 0)) != 0:
        raise SystemExit("the init cannot make itself non-dumpable")
    _signal.signal(_signal.SIGINT, _signal.SIG_DFL)  # pid 1 ignores it; Python would raise


def _reset_ignored_signals(libc: int) -> None:
    """Reset signals that an ancestor left ignored, because programs would inherit that.

    ``nohup`` ignores SIGHUP. The C library's posix_spawn (used by ``make``) ignores its two internal
    signals, which only the raw system call can change.
    """
    syscall_number = SYSCALL_NUMBERS["rt_sigaction"]
    syscall = _ctypes.dlsym(libc, "syscall")
    for signum in set(range(1, _NSIG)) - set(_SIGNALS_TO_RESET):
        # A zeroed struct sigaction means the default action on every architecture.
        _ctypes.call_function(syscall, (syscall_number, signum, bytes(64), None, 8))
        if _signal.getsignal(signum) == _signal.SIG_IGN:  # Python caches it, also in forks
            _signal.signal(signum, _signal.SIG_DFL)


def _set_cloexec(fd: int) -> None:
    try:
        os.set_inheritable(fd, False)
    except OSError:  # the descriptor that listdir itself used
        return


# -- files in --------------------------------------------------------------------------------


def _handle_write(connection: FrameSocket, work_dir: SafeDirectory, frame: SandboxFrame) -> None:
    path, mode = frame.fields
    fd = -1
    response = [b"ok"]
    try:
        fd = work_dir.create_file(split_path(path), int(mode))
    except (BadPath, OSError) as error:
        response = _error_response(error)
    response = _receive_file(connection, fd, response)
    if fd >= 0:
        os.close(fd)
    connection.send(*response)


def _handle_link(connection: FrameSocket, work_dir: SafeDirectory, frame: SandboxFrame) -> None:
    path, target = frame.fields
    response = [b"ok"]
    try:
        work_dir.create_link(split_path(path), target)
    except (BadPath, OSError) as error:
        response = _error_response(error)
    connection.send(*response)


def _receive_file(connection: FrameSocket, fd: int, response: list[bytes]) -> list[bytes]:
    """Write ``data`` frames to ``fd`` until ``end``. After an error, keep reading so that the stream stays
    in sync.
    """
    while True:
        frame = connection.recv()
        frame.close()
        if frame.verb == b"end":
            return response
        if frame.verb != b"data":
            raise ConnectionBroken("data was expected")
        if response[0] == b"ok":
            response = _write_chunk(fd, frame.fields[0])


def _write_chunk(fd: int, data: bytes) -> list[bytes]:
    view = memoryview(data)
    try:
        while view:
            view = view[os.write(fd, view) :]
    except OSError as error:
        return _error_response(error)
    return [b"ok"]


def _error_response(error: Exception) -> list[bytes]:
    if isinstance(error, (BadPath, BadArchive)):
        return [b"bad", str(error).encode("utf-8", "replace")]
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        return [b"full"]
    if isinstance(error, PermissionError):  # only an earlier step can have revoked access
        return [b"bad", b"goes through a directory that an earlier step made inaccessible"]
    return [b"fail", str(error).encode("utf-8", "replace")]


def _handle_unpack(connection: FrameSocket, work_dir: SafeDirectory, frame: SandboxFrame) -> None:
    into = frame.fields[0]
    limits = frame.fields[1:4]
    expected = frame.fields[4:]
    program = ExpectedFiles(expected[0], tuple(expected[1:])) if expected else None
    response = [b"ok"]
    try:
        target = SafeDirectory(work_dir.make_dirs(split_path(into) if into else []))
        try:
            unpack(frame.fds[0], target, UnpackLimits(*map(int, limits)), program)
        finally:
            os.close(target.fd)
    except MissingProgramFile as error:
        response = [b"lacks", str(error).encode("utf-8", "replace")]
    except (BadPath, BadArchive, OSError) as error:
        response = _error_response(error)
    connection.send(*response)


def _handle_restore(connection: FrameSocket, work_dir: SafeDirectory, frame: SandboxFrame) -> None:
    response = [b"ok"]
    try:
        restore(frame.fds[0], work_dir.fd)
    except (BadPath, OSError) as error:
        response = _error_response(error)
    connection.send(*response)


# -- files out -------------------------------------------------------------------------------


def _handle_save(connection: FrameSocket, work_dir: SafeDirectory, frame: SandboxFrame) -> None:
    response = [b"end"]
    try:
        for chunk in save(work_dir.fd, *map(int, frame.fields)):
            connection.send(b"data", chunk)
    except (BadPath, OSError) as error:
        response = _error_response(error)
    connection.send(*response)


def _handle_list(connection: FrameSocket, work_dir: SafeDirectory, frame: SandboxFrame) -> None:
    max_entries, max_path_bytes = map(int, frame.fields)
    unlisted_depths: set[int] = set()
    for path, size, mode in work_dir.walk(max_entries, max_path_bytes, unlisted_depths.add):
        connection.send(b"file", path, b"%d" % size, b"%d" % mode)

    if unlisted_depths:
        connection.send(b"end", b"%d" % min(unlisted_depths))
    else:
        connection.send(b"end")


def _handle_open(connection: FrameSocket, work_dir: SafeDirectory, frame: SandboxFrame) -> None:
    try:
        fd, size = work_dir.open_file(split_path(frame.fields[0]))
    except BadPath as error:
        connection.send(b"bad", str(error).encode("utf-8", "replace"))
        return
    connection.send(b"ok", b"%d" % size, fds=[fd])
    os.close(fd)


# -- running ---------------------------------------------------------------------------------


class _RunRequest:
    """A parsed ``run`` or ``fork`` frame."""

    def __init__(self, frame: SandboxFrame) -> None:
        header = frame.fields[0].split(b" ")
        rest = frame.fields[1:]
        argc = int(header[0])
        envc = int(header[1])
        self.recorded = header[3] == b"1"
        self.argv = rest[:argc]
        self.env = dict(pair.split(b"=", 1) for pair in rest[argc : argc + envc])
        self.rlimits = [
            (int(number), decode_rlimit(int(soft)), decode_rlimit(int(hard)))
            for number, soft, hard in map(bytes.split, rest[argc + envc :])
        ]
        self.fds = frame.fds


class _ProgramRunner:
    def __init__(
        self, connection: FrameSocket, libc: int, work_dir: SafeDirectory, confinement: Confinement
    ) -> None:
        self._connection = connection
        self._confinement = confinement
        self._work_dir = work_dir
        self._syscall = _ctypes.dlsym(libc, "syscall")

    def run(self, frame: SandboxFrame) -> None:
        request = _RunRequest(frame)
        start_time_read, start_time_write = os.pipe()
        own_wait = _read_schedstat("self")[1]
        pid = os.fork()
        if pid == 0:
            _exec_child(request, self._work_dir, self._confinement, start_time_write)
        os.close(start_time_write)
        frame.close()

        # Python 3.8 has no os.pidfd_open.
        pidfd = _ctypes.call_function(self._syscall, (SYSCALL_NUMBERS["pidfd_open"], pid, 0))
        if pidfd < 0:  # see accord.system.syscalls.pidfd_open
            pidfd = os.open(f"/proc/{pid}", os.O_RDONLY | os.O_DIRECTORY)
        self._connection.send(b"ready", fds=[pidfd])
        os.close(pidfd)

        # The child reports when it execs, so that its setup does not count as wall time.
        started_at = float(os.read(start_time_read, 32) or _now())
        os.close(start_time_read)

        usage = _Reaper()
        ended_at = usage.wait_for_exit(pid, own_wait)
        active = sum(_read_schedstat(pid))
        status = usage.reap(pid)
        self._confinement.kill_other_processes()
        usage.reap(-1)

        times = (int(seconds * 1e6) for seconds in (started_at, ended_at, active))
        numbers = [status, int(usage.cpu * 1e6), usage.max_rss_kib, 0, *times]
        self._connection.send(b"done", *[b"%d" % number for number in numbers])


def load_native_serve(library_fd: int) -> int:
    """Return the address of the native library's ``serve`` function, or 0 if it is unavailable."""
    if library_fd < 0:
        return 0
    try:
        handle = _ctypes.dlopen(f"/proc/self/fd/{library_fd}", 0)
        return int(_ctypes.dlsym(handle, "serve"))
    except OSError:  # e.g. memfds are not executable; fall back to Python
        return 0


def _handle_wipe(
    connection: FrameSocket, wiper: Wiper, confinement: Confinement, frame: SandboxFrame
) -> None:
    confinement.kill_other_processes()
    _Reaper().reap(-1)
    try:
        wiper.wipe(frozenset(map(int, frame.fields[0].split())))
    except (WipeFailed, OSError) as error:
        connection.send(b"dirty", str(error).encode("utf-8", "replace"))
    else:
        connection.send(b"clean")


def _read_schedstat(pid: int | str) -> tuple[float, float]:
    """Return the seconds that a process has run and has waited for a CPU; zeros if they are not reported."""
    try:
        with open(f"/proc/{pid}/schedstat", "rb", 0) as file:  # noqa: PTH123 - pathlib is slow to import
            ran, waited, _ = file.read(128).split()
    except OSError:
        return 0.0, 0.0
    return int(ran) / 1e9, int(waited) / 1e9


def _read_time_and_wait() -> tuple[float, float]:
    """Return the time, and this process's run queue time at that moment."""
    while True:
        waited = _read_schedstat("self")[1]
        now = _now()
        if _read_schedstat("self")[1] == waited:  # otherwise it was preempted in between
            return now, waited


def _now() -> float:
    return time.monotonic()  # noqa: TID251 - no Clock in the sandbox


class _Reaper:
    """Reaps a command's processes and sums their resource usage."""

    def __init__(self) -> None:
        self.cpu = 0.0
        self.max_rss_kib = 0

    def wait_for_exit(self, pid: int, own_wait: float) -> float:
        """Reap orphans until ``pid`` exits, and return when it did. It is not reaped.

        ``own_wait`` is this process's run queue time before it started ``pid``. On a busy machine
        this process notices the exit late, because it must wait for a CPU. Its run queue time since
        ``pid`` was last seen alive is therefore subtracted.
        """
        while True:
            wait_now = _read_schedstat("self")[1]
            if os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT | os.WNOHANG) is None:
                own_wait = wait_now
            exited = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
            if exited is None or exited.si_pid == pid:
                now, wait_now = _read_time_and_wait()
                return now - (wait_now - own_wait)
            self.reap(exited.si_pid)

    def reap(self, pid: int) -> int:
        """Wait for ``pid`` and return its status. With -1, wait for all children."""
        while True:
            try:
                reaped_pid, status, usage = os.wait4(pid, 0)
            except ChildProcessError:
                return 0
            self.cpu += usage.ru_utime + usage.ru_stime
            self.max_rss_kib = max(self.max_rss_kib, usage.ru_maxrss)
            if reaped_pid == pid:
                return status


def answer_largest(connection: FrameSocket, frame: SandboxFrame, root_fds: Sequence[int]) -> None:
    max_bytes = int(frame.fields[0])
    sizes = (size for fd in root_fds for _, size, _ in SafeDirectory(fd).walk(2000))
    # Directories and links have size -1.
    largest = max((size for size in sizes if 0 <= size <= max_bytes), default=0)
    connection.send(b"size", b"%d" % largest)


def _exec_child(
    request: _RunRequest,
    work_dir: SafeDirectory,
    confinement: Confinement,
    start_time_fd: int,
) -> None:
    """Confine this child and exec the program, after writing the start time to ``start_time_fd``. Never
    returns.
    """
    code = 126
    try:
        os.setsid()
        _redirect_std_fds(request)
        _reset_process_state()

        rlimits = confinement.adjust_rlimits(request.rlimits)
        argv = confinement.adjust_argv(request.argv)
        env = confinement.adjust_env(request.env)
        confinement.confine_child()

        for number, soft, hard in rlimits:
            current_hard = resource.getrlimit(number)[1]
            if current_hard != resource.RLIM_INFINITY:
                soft = min(soft, current_hard)
                hard = min(hard, current_hard)
            try:
                resource.setrlimit(number, (soft, hard))
            except ValueError:
                if number not in _OPTIONAL_RLIMITS:
                    raise

        os.fchdir(work_dir.fd)  # fails if an earlier step made the directory inaccessible
        os.write(start_time_fd, b"%f" % _now())
        if request.recorded:  # this comes last, because descriptor 3 may have been in use until now
            os.set_inheritable(os.dup2(request.fds[-1], 3), True)
        code = _exec_program(argv, env)
    except BaseException as error:  # noqa: BLE001 - a forked child must never return
        os.write(2, f"accord: the program could not be started: {error}\n".encode())
    finally:
        os._exit(code)


def _redirect_std_fds(request: _RunRequest) -> None:
    """Install the request's descriptors as stdin, stdout and stderr. The exec closes all others."""
    # The init keeps 0-2 open, so the received descriptors are higher and dup2 cannot clobber them.
    fds = request.fds[:-1] if request.recorded else list(request.fds)
    if len(fds) == 2:
        fds.insert(0, os.open(b"/dev/null", os.O_RDONLY))
    for target, fd in enumerate(fds):
        os.dup2(fd, target)


def _reset_process_state() -> None:
    os.umask(0o022)
    for signum in _SIGNALS_TO_RESET:
        _signal.signal(signum, _signal.SIG_DFL)
    _signal.pthread_sigmask(_signal.SIG_SETMASK, [])


def _exec_program(argv: list[bytes], env: dict[bytes, bytes]) -> int:
    """Exec the program. Returns only on failure, with the shell's exit code: 127 if not found, otherwise
    126.
    """
    name = argv[0]
    for _ in range(_MAX_ETXTBSY_ATTEMPTS):
        try:
            os.execvpe(name, argv, env)  # noqa: S606 - no shell is the point
        except OSError as error:
            failure = error
            if error.errno != errno.ETXTBSY:
                break
    message = f"accord: cannot run {name.decode('utf-8', 'replace')!r}: {failure.strerror}\n"
    os.write(2, message.encode())
    return 127 if failure.errno == errno.ENOENT else 126


def main(socket_fd: int, library_fd: bytes, uid: bytes = b"") -> None:
    """Serve until the executor disconnects. ``uid`` is given if programs run as another user than the
    init.
    """
    confinement = RootConfinement(int(uid)) if uid else Confinement()
    try:
        serve(socket_fd, WRITABLE_DIRS, int(library_fd), confinement)
    except ConnectionBroken:
        os._exit(0)

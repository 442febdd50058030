"""The first process in a box: pid 1 of its namespace, and the executor's hands inside.

It is sent into the box as code and runs under ``python3 -I -S``, so it imports only built-in
modules and what travels with it. It writes files, unpacks archives, runs one command at a time,
and hands out regular files. The program is never pid 1 (abort and SIGTERM would mean something
else there), cannot trace, read or stop this process, and nothing that it started outlives it.

Verbs in, answers out (see frames.py): ``write path mode``, ``data``…, ``end`` → ``ok | bad | fail``;
``unpack into bytes entries depth``, for a program also its file and suffixes, with the archive's
descriptor → the same, or ``lacks`` with the files that it has; ``restore`` with the descriptor of what
``save`` gave → ``ok | bad | fail``; ``run`` with its two to four descriptors → ``ready`` with a pidfd of the
program, unless it is over at once, then ``go`` if it was asked to wait for one, then ``done status micros
rss wiped wall``; ``largest`` → ``size bytes`` of the largest file; ``list most room`` → ``file``…, ``end``;
``save files bytes`` → ``data``…, ``end | bad``; ``open path`` → ``ok size`` with a descriptor, or ``bad``;
``wipe`` with the inodes of files that stay → ``clean``, or ``dirty why``. ``fork`` is as ``run``, for a
program that can begin as a fork of this process (see fork_server.py). ``library``, where there is one, is the
descriptor of native_init.c, compiled: it answers ``run``, and most of ``write`` and ``wipe``, by itself.
``confinement`` says with which rights the init and the programs work (see privileges.py).
"""

from __future__ import annotations

import _ctypes
import _signal  # type: ignore[import-not-found]  # built in; signal itself costs 5 ms
import _socket
import errno
import os
import resource
import time

from accord.sandbox.guest.frames import BoxFrame, ConnectionBroken, FrameSocket
from accord.sandbox.guest.privileges import Confinement, RootConfinement
from accord.sandbox.guest.safe_paths import BadPath, Folder, parts_of
from accord.sandbox.guest.snapshot import restore, save
from accord.sandbox.guest.unzip import BadArchive, Caps, Lacks, Program, unpack
from accord.sandbox.guest.wipe import Dirty, Wiper

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

_PR_SET_DUMPABLE = 4
_PR_GET_DUMPABLE = 3
_BUSY_TRIES = 50
_FLUSH_SIGNAL, _FLUSH_TIME = 63, 0.2
"""See command.py."""
PIDFD_OPEN = 434
PLACES = (b"/box", b"/tmp", b"/dev/shm")
"""The work directory and the other places that programs can write to."""
_SIGACTION = {"x86_64": 13, "aarch64": 134}
"""rt_sigaction's number. All zero is the default, on every architecture."""
_SIGNALS = 65
_CHANGED = (_signal.SIGPIPE, _signal.SIGXFSZ, _signal.SIGINT)
"""Signals that Python or we treat otherwise than programs expect."""


def serve(
    fd: int,
    places: Sequence[bytes],
    library: int,
    confinement: Confinement,
    settle: Callable[[], None] | None = None,
    preloaded: int = 0,
) -> FrameSocket:
    """Answer the executor until it is gone. ``places`` are the work directory, /tmp and /dev/shm.

    With ``settle``, which is called before the first program, this process can be a program's beginning (see
    fork_server.py): in such a fork this returns the connection, where the request is next. ``preloaded`` is
    how many bytes of memory it has for that.
    """
    libc = _ctypes.dlopen(None, 0)  # type: ignore[arg-type]  # the process itself
    _hide(libc)
    _forget_ignored_signals(libc)
    for name in os.listdir("/proc/self/fd"):  # noqa: PTH208 - pathlib is slow to import
        _keep_from_programs(int(name))
    connection = FrameSocket(_socket.socket(fileno=fd))
    roots = [os.open(path, os.O_RDONLY | os.O_DIRECTORY) for path in places]
    confinement.enter(roots)
    folder = Folder(roots[0])
    runner = _Runner(connection, libc, folder, confinement)
    wiper = Wiper(roots, namespaces=not confinement.shared)
    hands = _loaded(library)
    connection.send(b"hello", b"%d" % preloaded, fds=roots)
    verbs = {
        b"write": _write,
        b"unpack": _unpack,
        b"list": _list,
        b"open": _open,
        b"save": _save,
        b"restore": _restore,
    }
    if settle:
        settle()
    fork = 0
    while True:
        # until the next frame is for us
        if hands and _ctypes.call_function(hands, (fd, *roots, fork)):
            fork = os.fork()
            if not fork:
                return connection
            continue
        fork = 0
        if settle and _left_to_a_fork():
            continue
        frame = connection.recv()
        verb = verbs.get(frame.verb)
        if frame.verb in (b"run", b"fork"):  # the second is too long for the library
            runner.run(frame)
        elif frame.verb == b"wipe":
            _wipe(connection, wiper, confinement, frame)
        elif frame.verb == b"largest":
            connection.send(b"size", b"%d" % _largest((folder, Folder(roots[1]))))
        elif verb is not None:  # a "go" that nobody waited for any more is passed over
            verb(connection, folder, frame)
        frame.close()
        if settle:
            os._exit(0)


def _left_to_a_fork() -> bool:
    """Return False in a fork that answers the next frame, so that nothing of a task is in our memory; True
    when it has done so.
    """
    pid = os.fork()
    if pid and os.waitpid(pid, 0)[1]:
        os._exit(1)
    return pid > 0


def _hide(handle: int) -> None:
    """Let nobody in the box trace this process or read its memory, environment or descriptors."""
    prctl = _ctypes.dlsym(handle, "prctl")
    _ctypes.call_function(prctl, (_PR_SET_DUMPABLE, 0, 0, 0, 0))
    if _ctypes.call_function(prctl, (_PR_GET_DUMPABLE, 0, 0, 0, 0)) != 0:
        raise SystemExit("the init cannot hide itself")
    _signal.signal(_signal.SIGINT, _signal.SIG_DFL)  # which pid 1 ignores; Python's would raise


def _forget_ignored_signals(handle: int) -> None:
    """Reset signals that some process above us left ignored, since programs inherit that: ``nohup``
    ignores SIGHUP, and the C library's posix_spawn (as in ``make``) its two own signals, which only the
    bare system call may change.
    """
    number = _SIGACTION.get(os.uname().machine)
    if number is None:
        return
    syscall = _ctypes.dlsym(handle, "syscall")
    for inherited in set(range(1, _SIGNALS)) - set(_CHANGED):
        _ctypes.call_function(syscall, (number, inherited, bytes(64), None, 8))
        if _signal.getsignal(inherited) == _signal.SIG_IGN:  # as Python remembers it, also in forks
            _signal.signal(inherited, _signal.SIG_DFL)


def _keep_from_programs(fd: int) -> None:
    try:
        os.set_inheritable(fd, False)
    except OSError:  # it was the listing's own
        return


# -- files in --------------------------------------------------------------------------------


def _write(connection: FrameSocket, folder: Folder, frame: BoxFrame) -> None:
    path, mode = frame.fields
    target = -1
    answer = [b"ok"]
    try:
        target = folder.create(parts_of(path), int(mode))
    except (BadPath, OSError) as error:
        answer = _refusal(error)
    answer = _receive(connection, target, answer)
    if target >= 0:
        os.close(target)
    connection.send(*answer)


def _receive(connection: FrameSocket, target: int, answer: list[bytes]) -> list[bytes]:
    """Take what is sent up to its end, also where it can no longer be kept."""
    while True:
        frame = connection.recv()
        frame.close()
        if frame.verb == b"end":
            return answer
        if frame.verb != b"data":
            raise ConnectionBroken("data was expected")
        if answer[0] == b"ok":
            answer = _append(target, frame.fields[0])


def _append(target: int, data: bytes) -> list[bytes]:
    view = memoryview(data)
    try:
        while view:
            view = view[os.write(target, view) :]
    except OSError as error:
        return _refusal(error)
    return [b"ok"]


def _refusal(error: Exception) -> list[bytes]:
    if isinstance(error, (BadPath, BadArchive)):
        return [b"bad", str(error).encode("utf-8", "replace")]
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        return [b"full"]
    if isinstance(error, PermissionError):  # all was ours until an earlier step shut it
        return [b"bad", b"goes through a folder that an earlier step has shut"]
    return [b"fail", str(error).encode("utf-8", "replace")]


def _unpack(connection: FrameSocket, folder: Folder, frame: BoxFrame) -> None:
    into, caps, expected = frame.fields[0], frame.fields[1:4], frame.fields[4:]
    program = Program(expected[0], tuple(expected[1:])) if expected else None
    answer = [b"ok"]
    try:
        below = Folder(folder.make(parts_of(into) if into else []))
        try:
            unpack(frame.fds[0], below, Caps(*map(int, caps)), program)
        finally:
            os.close(below.fd)
    except Lacks as error:
        answer = [b"lacks", str(error).encode("utf-8", "replace")]
    except (BadPath, BadArchive, OSError) as error:
        answer = _refusal(error)
    connection.send(*answer)


def _restore(connection: FrameSocket, folder: Folder, frame: BoxFrame) -> None:
    answer = [b"ok"]
    try:
        restore(frame.fds[0], folder.fd)
    except (BadPath, OSError) as error:
        answer = _refusal(error)
    connection.send(*answer)


# -- files out -------------------------------------------------------------------------------


def _save(connection: FrameSocket, folder: Folder, frame: BoxFrame) -> None:
    answer = [b"end"]
    try:
        for piece in save(folder.fd, *map(int, frame.fields)):
            connection.send(b"data", piece)
    except (BadPath, OSError) as error:
        answer = _refusal(error)
    connection.send(*answer)


def _list(connection: FrameSocket, folder: Folder, frame: BoxFrame) -> None:
    for path, size, mode in folder.walk(*map(int, frame.fields)):
        connection.send(b"file", path, b"%d" % size, b"%d" % mode)
    connection.send(b"end")


def _open(connection: FrameSocket, folder: Folder, frame: BoxFrame) -> None:
    try:
        fd, size = folder.open(parts_of(frame.fields[0]))
    except BadPath as error:
        connection.send(b"bad", str(error).encode("utf-8", "replace"))
        return
    connection.send(b"ok", b"%d" % size, fds=[fd])
    os.close(fd)


# -- running ---------------------------------------------------------------------------------


class Request:
    """A program that is to run, as the executor asks for it."""

    def __init__(self, frame: BoxFrame) -> None:
        counts, rest = frame.fields[0].split(b" "), frame.fields[1:]
        argc, envc = int(counts[0]), int(counts[1])
        self.waits = counts[2] == b"1"
        self.recorded = counts[4] == b"1"
        self.most = int(counts[5]) / 1e6
        """Seconds that the program may last."""
        self.argv = rest[:argc]
        self.env = dict(pair.split(b"=", 1) for pair in rest[argc : argc + envc])
        self.rlimits = [tuple(map(int, item.split(b" "))) for item in rest[argc + envc :]]
        self.fds = frame.fds


class _Runner:
    def __init__(
        self, connection: FrameSocket, libc: int, folder: Folder, confinement: Confinement
    ) -> None:
        self._connection = connection
        self._confinement = confinement
        self._folder = folder
        self._syscall = _ctypes.dlsym(libc, "syscall")

    def run(self, frame: BoxFrame) -> None:
        request = Request(frame)
        began, tells = os.pipe()
        pid = os.fork()
        if pid == 0:
            _child(self._connection, request, self._folder, self._confinement, tells)
        os.close(tells)
        frame.close()
        pidfd = _ctypes.call_function(self._syscall, (PIDFD_OPEN, pid, 0))  # Python 3.8 has no call
        self._connection.send(b"ready", fds=[pidfd])
        os.close(pidfd)
        since = float(os.read(began, 32) or _now())
        os.close(began)
        used = _Used()
        with _TimeLimit(pid, since, request.most, flushes=request.recorded) as limit:
            status = used.reap(pid)
        self._confinement.kill_the_rest()
        used.reap(-1)
        numbers = [status, int(used.cpu * 1e6), used.rss, 0, int(limit.used * 1e6)]
        self._connection.send(b"done", *[b"%d" % number for number in numbers])


def _loaded(library: int) -> int:
    """Return the address of the library's one function; 0 where there is none."""
    if library < 0:
        return 0
    try:
        loaded = _ctypes.dlopen(f"/proc/self/fd/{library}", 0)
        return int(_ctypes.dlsym(loaded, "serve"))
    except OSError:  # memory that may not be executed, say: the init does it all
        return 0


def _wipe(connection: FrameSocket, wiper: Wiper, confinement: Confinement, frame: BoxFrame) -> None:
    confinement.kill_the_rest()
    _Used().reap(-1)
    try:
        wiper.wipe(frozenset(map(int, frame.fields[0].split())))
    except (Dirty, OSError) as error:
        connection.send(b"dirty", str(error).encode("utf-8", "replace"))
    else:
        connection.send(b"clean")


class _TimeLimit:
    """Ends a program in time, also where the executor is too busy to do it; measures how long it took."""

    def __init__(self, pid: int, began: float, most: float, *, flushes: bool) -> None:
        self._pid = pid
        self._flushes = flushes
        """True if the program is asked to write what it holds back, before it is killed."""
        self._began = began
        self._most = most
        self.used = 0.0

    def __enter__(self) -> _TimeLimit:
        _signal.signal(_signal.SIGALRM, self._look)
        left = max(1e-6, self._began + self._most - _now())
        _signal.setitimer(_signal.ITIMER_REAL, left, _FLUSH_TIME)
        return self

    def _look(self, *_: object) -> None:
        """Programs can send the signal too, so it only tells to look at the clock."""
        late = _now() - self._began - self._most
        if not self.used and late >= 0:
            asks = self._flushes and late < _FLUSH_TIME
            try:
                os.kill(self._pid, _FLUSH_SIGNAL if asks else _signal.SIGKILL)
            except ProcessLookupError:  # it has just ended
                return

    def __exit__(self, *_: object) -> None:
        self.used = _now() - self._began
        _signal.setitimer(_signal.ITIMER_REAL, 0)


def _now() -> float:
    return time.monotonic()  # noqa: TID251 - no clock is sent in


class _Used:
    """The use of all processes of a command, added up as they are reaped."""

    def __init__(self) -> None:
        self.cpu = 0.0
        self.rss = 0
        """KiB, of the largest one."""

    def reap(self, wanted: int) -> int:
        """Wait for that process, reap orphans on the way, and return its status. -1: for all."""
        while True:
            try:
                found, status, usage = os.wait4(-1, 0)
            except ChildProcessError:
                return 0
            self.cpu += usage.ru_utime + usage.ru_stime
            self.rss = max(self.rss, usage.ru_maxrss)
            if found == wanted:
                return status


def _largest(roots: tuple[Folder, ...]) -> int:
    sizes = (size for root in roots for _, size, _ in root.walk(2000))
    return max(0, max(sizes, default=0))  # folders and links have none, which is -1


def _child(
    connection: FrameSocket,
    request: Request,
    folder: Folder,
    confinement: Confinement,
    tells: int,
) -> None:
    """Become the program, and write when that was to ``tells``. Never returns."""
    code = 126
    try:
        os.setsid()
        take_fds(request)
        _as_a_fresh_process()
        limits = confinement.limits(request.rlimits)
        env = confinement.env(request.env)
        confinement.become()
        for number, soft, hard in limits:
            hard_now = resource.getrlimit(number)[1]
            if hard_now != resource.RLIM_INFINITY:
                soft, hard = min(soft, hard_now), min(hard, hard_now)
            resource.setrlimit(number, (soft, hard))
        if request.waits:
            connection.recv()
        os.fchdir(folder.fd)  # fails where an earlier step has shut the folder
        os.write(tells, b"%f" % _now())
        if request.recorded:  # the last thing, as that number may have been something of ours
            os.set_inheritable(os.dup2(request.fds[-1], 3), True)
        code = _exec(request, env)
    except BaseException as error:  # noqa: BLE001 - the child of a fork has nobody to raise to
        os.write(2, f"accord: the program could not be started: {error}\n".encode())
    finally:
        os._exit(code)


def take_fds(request: Request) -> None:
    """Take stdin, stdout and stderr. The exec closes everything else."""
    # They came as higher numbers than 2, which the init itself keeps open.
    fds = request.fds[:-1] if request.recorded else list(request.fds)
    if len(fds) == 2:
        fds.insert(0, os.open(b"/dev/null", os.O_RDONLY))
    for target, fd in enumerate(fds):
        os.dup2(fd, target)


def _as_a_fresh_process() -> None:
    os.umask(0o022)
    for number in _CHANGED:
        _signal.signal(number, _signal.SIG_DFL)
    _signal.pthread_sigmask(_signal.SIG_SETMASK, [])


def _exec(request: Request, env: dict[bytes, bytes]) -> int:
    name = request.argv[0]
    for _ in range(_BUSY_TRIES):
        try:
            os.execvpe(name, request.argv, env)  # noqa: S606 - no shell is the point
        except OSError as error:
            failure = error
            if error.errno != errno.ETXTBSY:
                break
    text = f"accord: cannot run {name.decode('utf-8', 'replace')!r}: {failure.strerror}\n"
    os.write(2, text.encode())
    return 127 if failure.errno == errno.ENOENT else 126


def main(fd: int, library: bytes, uid: bytes = b"") -> None:
    """Serve until the executor is gone. ``uid`` is that of programs where it is not the init's own."""
    confinement = RootConfinement(int(uid)) if uid else Confinement()
    try:
        serve(fd, PLACES, int(library), confinement)
    except ConnectionBroken:
        os._exit(0)

"""The first two processes of a box that has no namespaces: a keeper, and the init below it.

The keeper kills everything in the box when the init or the executor is gone, and removes what is left. Each
program goes into a Landlock domain of its own. Keeper and init are in scoped domains, so that ``kill(-1)``
ends just what is below. By the kind ``bare`` there are none: programs are killed one by one.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # built in; signal itself costs 5 ms
import _socket
import ctypes
import os
import resource
import select

from accord.sandbox.guest.frames import ConnectionBroken, FrameSocket
from accord.sandbox.guest.init import serve
from accord.sandbox.guest.privileges import NPROC, Confinement
from accord.sandbox.guest.seccomp_supervisor import MOST_PROCESSES, CallSupervisor

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

_PR_SET_SUBREAPER, _PR_NO_NEW_PRIVS = 36, 38
_SECCOMP = {"x86_64": 317, "aarch64": 277}
_LISTEN = 8
"""SECCOMP_FILTER_FLAG_NEW_LISTENER."""
_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF, _PIDFD_OPEN = 444, 445, 446, 434
"""The same numbers on x86-64 and aarch64."""
_SCOPES = 0b11
"""Abstract sockets and signals."""
_ALL_FILES = (1 << 16) - 1
"""Every right on files that Linux 6.12 knows; what a newer one adds is not asked for."""
_ALL_NETWORK = 0b11
_MOVE = 1 << 13
_OF_FILES = 0b1100_0000_0000_0111
"""Rights that a single file can have: execute, write, read, truncate, ioctl."""
RIGHTS = {
    "read": 0b1101,  # execute, read, list
    "look": 0b1100,  # read, list
    "device": 0b1000_0000_0000_0110,  # write, read, ioctl
    "write": _ALL_FILES & ~(1 << 6 | 1 << 11),  # all but to make devices
}
"""Access rights by the name of a rule."""
PLACES = (b"box", b"tmp", b"shm")
"""The box's folders that stand for the work directory, /tmp and /dev/shm."""
_NAMES = ((b"/box", b"box"), (b"/tmp", b"tmp"))


class _Kernel:
    """System calls that Python has no function for. Raises OSError."""

    def __init__(self) -> None:
        self._libc = ctypes.CDLL(None, use_errno=True)

    def call(self, number: int, *arguments: object) -> int:
        words = [ctypes.c_long(a) if isinstance(a, int) else a for a in arguments]
        return self._checked(self._libc.syscall(number, *words))

    def prctl(self, option: int, *arguments: object) -> None:
        words = [ctypes.c_ulong(a) if isinstance(a, int) else a for a in arguments]
        words += [ctypes.c_ulong(0)] * (4 - len(words))
        self._checked(self._libc.prctl(option, *words))

    def _checked(self, value: int) -> int:
        if value < 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))
        return value

    def ruleset(self, files: int, network: int) -> int:
        """Return a descriptor of a new set of rules that takes these rights away."""
        attributes = b"".join(value.to_bytes(8, "little") for value in (files, network, _SCOPES))
        return self.call(_CREATE_RULESET, attributes, len(attributes), 0)

    def scope(self) -> None:
        """Enter a domain that may do everything, but out of which no signal goes."""
        ruleset = self.ruleset(_MOVE, 0)
        everything = os.open("/", os.O_PATH | os.O_CLOEXEC)
        self.allow(ruleset, everything, _MOVE)
        os.close(everything)
        self.enter(ruleset)

    def allow(self, ruleset: int, place: int, rights: int) -> None:
        """Give these rights back below a place."""
        rule = rights.to_bytes(8, "little") + place.to_bytes(4, "little")
        self.call(_ADD_RULE, ruleset, 1, rule, 0)

    def filter(self, program: bytes, *, listen: bool = False) -> int:
        """Have a program judge all calls from now on; a descriptor that tells of some, where asked for."""
        code = ctypes.create_string_buffer(program, len(program))
        place = ctypes.addressof(code).to_bytes(8, "little")
        length = (len(program) // 8).to_bytes(8, "little")
        number = _SECCOMP[os.uname().machine]
        return self.call(number, 1, _LISTEN if listen else 0, length + place)

    def enter(self, ruleset: int) -> None:
        """Be held to the rules, for ever."""
        self.call(_RESTRICT_SELF, ruleset, 0)
        os.close(ruleset)


class LandlockConfinement(Confinement):
    """The init's part; see the module's docstring."""

    shared = True

    def __init__(self, kernel: _Kernel, top: bytes, program: bytes, rules: Sequence[bytes]) -> None:
        self._kernel = kernel
        self._top = top
        self._filter = program
        self._network = 0 if b"network" in rules else _ALL_NETWORK
        self._rules = [_rule(rule) for rule in rules if b":" in rule]
        self._rules += [_rule(b"write:" + top + b"/" + place) for place in PLACES]

    def env(self, given: dict[bytes, bytes]) -> dict[bytes, bytes]:
        """Variables that name the work directory or /tmp name the places that stand for them."""
        return {name: self._placed(value) for name, value in given.items()}

    def _placed(self, value: bytes) -> bytes:
        for name, place in _NAMES:
            if value == name or value.startswith(name + b"/"):
                return self._top + b"/" + place + value[len(name) :]
        return value

    def limits(self, given: list[tuple[int, ...]]) -> list[tuple[int, ...]]:
        """Whatever the uid has elsewhere does not count; ``given`` allows for the init alone."""
        if self._filter:  # the keeper counts (see seccomp_supervisor.py)
            return [
                (MOST_PROCESSES, soft - 1, hard - 1) if number == NPROC else (number, soft, hard)
                for number, soft, hard in given
            ]
        others = _threads_of(os.getuid()) - 2  # the init, and this process
        return [
            (number, soft + others, hard + others) if number == NPROC else (number, soft, hard)
            for number, soft, hard in given
        ]

    def kill_the_rest(self) -> None:
        if self._filter:
            super().kill_the_rest()
        else:
            _kill_one_by_one()

    def become(self) -> None:
        """Go where there is no way back from."""
        if not self._filter:
            return
        ruleset = self._kernel.ruleset(_ALL_FILES, self._network)
        for place, rights in self._rules:
            self._kernel.allow(ruleset, place, rights)
            os.close(place)  # before the program's limit of open files holds
        own = os.open("/proc/self", os.O_PATH | os.O_DIRECTORY)
        self._kernel.allow(ruleset, own, RIGHTS["look"])
        self._kernel.enter(ruleset)
        self._kernel.filter(self._filter)


def _rule(rule: bytes) -> tuple[int, int]:
    """Return a place and the rights there, from ``right:path``."""
    name, _, path = rule.partition(b":")
    place = os.open(path, os.O_PATH | os.O_CLOEXEC)
    rights = RIGHTS[name.decode()]
    return place, rights if os.path.isdir(path) else rights & _OF_FILES  # noqa: PTH112


def _threads_of(uid: int) -> int:
    """Return how many threads that uid has on this machine, as its limit of processes counts them."""
    count = 0
    for name in os.listdir("/proc"):  # noqa: PTH208 - pathlib is slow to import
        if name.isdigit():
            try:
                with open(f"/proc/{name}/status", "rb") as file:  # noqa: PTH123
                    lines = dict(line.split(b":", 1) for line in file if b":" in line)
            except OSError:  # it has ended
                continue
            if int(lines[b"Uid"].split()[0]) == uid:
                count += int(lines[b"Threads"])
    seen_by_all = os.readlink("/proc/self/ns/pid") == _ALL_PIDS  # noqa: PTH115 - as above
    return count if seen_by_all else _counted(count)


_ALL_PIDS = "pid:[4026531836]"
"""The namespace in which /proc shows all processes of the machine."""


def _counted(seen: int) -> int:
    """Return how many threads the kernel counts for our uid, of which /proc shows ``seen``. Those in other
    containers count too. The kernel tells by refusing a fork. A few more are allowed for, since they come and
    go.
    """
    if _may_fork(seen):
        return seen
    least, step = seen + 1, 1
    while not _may_fork(least + step):
        least, step = least + step + 1, 2 * step
    most = least + step
    while least < most:
        middle = (least + most) // 2
        if _may_fork(middle):
            most = middle
        else:
            least = middle + 1
    return least + (least - seen) // 4


def _may_fork(others: int) -> bool:
    """Return whether a fork succeeds where the uid may have one thread more than these."""
    soft, hard = resource.getrlimit(NPROC)
    if hard != resource.RLIM_INFINITY and others >= hard:
        return True  # it is of no use to ask for more
    resource.setrlimit(NPROC, (others + 1, hard))
    try:
        pid = os.fork()
    except BlockingIOError:
        return False
    finally:
        resource.setrlimit(NPROC, (soft, hard))
    if pid == 0:
        os._exit(0)
    os.waitpid(pid, 0)
    return True


# -- the keeper ------------------------------------------------------------------------------


def _below(pid: int) -> Iterator[int]:
    waiting = [pid]
    while waiting:
        above = waiting.pop()
        try:
            for task in os.listdir(f"/proc/{above}/task"):  # noqa: PTH208
                with open(f"/proc/{above}/task/{task}/children", "rb") as file:  # noqa: PTH123
                    found = [int(word) for word in file.read().split()]
                waiting.extend(found)
                yield from found
        except OSError:  # it has ended
            continue


def _threads_below(pid: int) -> int:
    count = 0
    for found in _below(pid):
        try:
            count += len(os.listdir(f"/proc/{found}/task"))  # noqa: PTH208
        except OSError:  # it has ended
            continue
    return count


def _kill_one_by_one() -> None:
    """Kill all descendants, as often as any is left: those that are forked meanwhile come next."""
    while True:
        found = list(_below(os.getpid()))
        alive = [pid for pid in found if _alive(pid)]
        if not alive:
            return
        for pid in alive:
            try:
                os.kill(pid, _signal.SIGKILL)
            except ProcessLookupError:
                continue


def _alive(pid: int) -> bool:
    """Return whether a process still runs, and is not only an entry that waits to be reaped."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:  # noqa: PTH123
            return file.read().rpartition(b")")[2].split()[0] not in (b"Z", b"X")
    except OSError:
        return False


def _keep(kernel: _Kernel, pid: int, above: int, supervisor: CallSupervisor | None) -> None:
    """Make the calls that were handed to the supervisor, until the init or the executor is gone."""
    poll = select.poll()
    poll.register(2, 0)
    for process in (pid, above):
        try:
            poll.register(kernel.call(_PIDFD_OPEN, process, 0), select.POLLIN)
        except ProcessLookupError:
            return
    if supervisor is not None:
        poll.register(supervisor.listener, select.POLLIN)
    while os.getppid() == above:
        for fd, _ in poll.poll():
            if supervisor is None or fd != supervisor.listener:
                return
            supervisor.run()


def _end(*, bare: bool) -> None:
    """Kill everything in the box, and see it dead."""
    if bare:
        _kill_one_by_one()
    else:
        os.kill(-1, _signal.SIGKILL)
    while True:
        try:
            os.wait()
        except ChildProcessError:
            return


def _remove(top: bytes) -> None:
    """Remove the box's folder, however deep it is and whatever is shut in it."""
    os.chmod(top, 0o700)  # noqa: PTH101
    os.chdir(top)
    waiting = [_emptied()]
    while waiting:
        if waiting[-1]:
            os.chmod(waiting[-1][-1], 0o700)  # noqa: PTH101 - all programs are dead: it is what it was
            os.chdir(waiting[-1][-1])
            waiting.append(_emptied())
            continue
        waiting.pop()
        os.chdir("..")
        if waiting:
            os.rmdir(waiting[-1].pop())  # noqa: PTH106
    os.rmdir(top)  # noqa: PTH106


def _emptied() -> list[str]:
    """Remove everything in the current folder but its folders, and return those."""
    folders = []
    with os.scandir() as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                folders.append(entry.name)
            else:
                os.unlink(entry.name)  # noqa: PTH108
    return folders


def main(fd: int, top: bytes, program: bytes, telling: bytes, *rules: bytes) -> None:
    """Keep the box whose folder is ``top``, and remove it at the end.

    ``program`` and ``telling`` are descriptors of the filter and of the one that hands calls to the
    supervisor. Both are empty by the kind ``bare``. ``rules`` say what programs may read, and ``network``
    among them that they may use the network.
    """
    above = os.getppid()
    kernel = _Kernel()
    kernel.prctl(_PR_NO_NEW_PRIVS, 1)
    kernel.prctl(_PR_SET_SUBREAPER, 1)
    if program:
        kernel.scope()
    for place in PLACES:
        os.mkdir(top + b"/" + place, 0o755)  # noqa: PTH102
    ours, theirs = (FrameSocket(end) for end in _socket.socketpair())
    pid = os.fork()
    if pid == 0:
        ours.socket.close()
        _serve(kernel, fd, top, (program, telling), theirs, rules)
    os.close(fd)
    theirs.socket.close()
    supervisor = None
    if telling:
        supervisor = CallSupervisor(ours.recv().fds.pop(), top, pid, lambda: _threads_below(pid))
    try:
        _keep(kernel, pid, above, supervisor)
    finally:
        _end(bare=not program)
        _remove(top)
    os._exit(0)


def _serve(
    kernel: _Kernel,
    fd: int,
    top: bytes,
    filters: tuple[bytes, bytes],
    keeper: FrameSocket,
    rules: Sequence[bytes],
) -> None:
    """Serve as the init of the box. Never returns."""
    try:
        kernel.prctl(_PR_SET_SUBREAPER, 1)
        program, telling = (_read(int(name)) if name else b"" for name in filters)
        if program:
            kernel.scope()
        confinement = LandlockConfinement(kernel, top, program, rules)
        if telling:
            listener = kernel.filter(telling, listen=True)
            keeper.send(b"listener", fds=[listener])
            os.close(listener)
        keeper.socket.close()
        serve(fd, [top + b"/" + place for place in PLACES], -1, confinement)
    except ConnectionBroken:
        os._exit(0)
    except BaseException as error:  # noqa: BLE001 - the child of a fork has nobody to raise to
        os.write(2, f"accord: the init of the box has failed: {error!r}\n".encode())
    os._exit(1)


def _read(fd: int) -> bytes:
    with open(fd, "rb") as file:
        return file.read()

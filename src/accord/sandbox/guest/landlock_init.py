"""The first two processes of a sandbox without namespaces: a monitor, and the init as its child. The
init starts programs and moves files for the executor.

When the init or the executor exits, the monitor kills everything in the sandbox and removes its files.
Each program enters its own Landlock domain. Where Landlock has scopes, the monitor and the init are in
signal-scoped domains, so ``kill(-1)`` reaches only their descendants. With older versions, and with the
``unsafe-none`` backend, they kill processes one by one (see process_signals.py).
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
from accord.sandbox.guest.landlock_versions import (
    DEVICE_IOCTL_VERSION,
    SCOPE_VERSION,
    TCP_VERSION,
    TRUNCATE_VERSION,
    UNIX_SOCKET_VERSION,
)
from accord.sandbox.guest.privileges import RLIMIT_NPROC, Confinement, drop_capabilities
from accord.sandbox.guest.process_signals import kill_descendants, kill_processes_of
from accord.sandbox.guest.seccomp_supervisor import RLIMIT_SANDBOX_PROCESSES, CallSupervisor
from accord.system.linux_constants import O_PATH
from accord.system.syscall_numbers import SYSCALL_NUMBERS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

_PARENT_CHECK_INTERVAL_MS = 500
_PR_SET_SUBREAPER = 36
_PR_NO_NEW_PRIVS = 38
_LANDLOCK_RULE_PATH_BENEATH = 1
_SECCOMP_SET_MODE_FILTER = 1
_SECCOMP_LISTENER_FLAGS = 8 | 32
"""NEW_LISTENER, and WAIT_KILLABLE_RECV: a signal does not interrupt a call that the monitor has received,
which would then be performed twice.
"""
_ALL_SCOPES = 0b11
"""The Landlock scope flags for abstract Unix sockets and signals."""
_ACCESS_FS_ALL = (1 << 17) - 1
"""Every file system right in Linux 7.1. Rights added by newer kernels are not restricted."""
_ACCESS_NET_ALL = 0b11
_ACCESS_FS_MAKE_SOCK = 1 << 9
_ACCESS_FS_REFER = 1 << 13
_ACCESS_FS_TRUNCATE = 1 << 14
_ACCESS_FS_IOCTL_DEV = 1 << 15
_ACCESS_FS_RESOLVE_UNIX = 1 << 16
_ACCESS_FS_FILE = 0b1100_0000_0000_0111
"""The rights that apply to a file, as opposed to a directory: execute, write, read, truncate, ioctl."""
ACCESS_BY_RULE = {
    "read": 0b1101,  # execute, read, list
    "noexec": 0b1100,  # read, list
    "device": 0b1000_0000_0000_0110,  # write, read, ioctl
    "write": _ACCESS_FS_ALL & ~(1 << 6 | 1 << 11),  # everything except creating device nodes
}
"""The Landlock access rights of each kind of rule. The keys are the rule prefixes that
launch/landlock.py generates.
"""
WRITABLE_SUBDIRS = (b"box", b"tmp", b"shm")
"""The subdirectories that stand in for the work directory, /tmp and /dev/shm."""
_SUBDIR_BY_PATH = ((b"/box", b"box"), (b"/tmp", b"tmp"))


class _Syscalls:
    """Wrappers for system calls that Python lacks. They raise OSError."""

    def __init__(self) -> None:
        self._libc = ctypes.CDLL(None, use_errno=True)

    def syscall(self, number: int, *arguments: object) -> int:
        c_args = [ctypes.c_long(arg) if isinstance(arg, int) else arg for arg in arguments]
        return self._check_errno(self._libc.syscall(number, *c_args))

    def prctl(self, option: int, *arguments: object) -> None:
        c_args = [ctypes.c_ulong(arg) if isinstance(arg, int) else arg for arg in arguments]
        c_args += [ctypes.c_ulong(0)] * (4 - len(c_args))
        self._check_errno(self._libc.prctl(option, *c_args))

    def _check_errno(self, value: int) -> int:
        if value < 0:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))
        return value

    def create_ruleset(self, fs_access: int, net_access: int, scopes: int) -> int:
        """Return the descriptor of a new Landlock ruleset that denies these rights.

        The kernel rejects rights and scopes that it does not know.
        """
        attributes = b"".join(
            value.to_bytes(8, "little") for value in (fs_access, net_access, scopes)
        )
        return self.syscall(
            SYSCALL_NUMBERS["landlock_create_ruleset"], attributes, len(attributes), 0
        )

    def enter_scoped_domain(self, sandbox_dir: bytes) -> None:
        """Enter a Landlock domain that restricts only signals, abstract sockets and new socket files."""
        ruleset = self.create_ruleset(_ACCESS_FS_REFER | _ACCESS_FS_MAKE_SOCK, 0, _ALL_SCOPES)
        rules = {sandbox_dir + b"/" + subdir: _ACCESS_FS_MAKE_SOCK for subdir in WRITABLE_SUBDIRS}
        # Landlock denies cross-directory renames and links unless a rule allows them.
        rules[b"/"] = _ACCESS_FS_REFER
        for path, rights in rules.items():
            path_fd = os.open(path, O_PATH | os.O_CLOEXEC)
            self.allow(ruleset, path_fd, rights)
            os.close(path_fd)
        self.restrict_self(ruleset)

    def allow(self, ruleset: int, path_fd: int, rights: int) -> None:
        """Grant these rights beneath a path."""
        rule = rights.to_bytes(8, "little") + path_fd.to_bytes(4, "little")
        self.syscall(
            SYSCALL_NUMBERS["landlock_add_rule"], ruleset, _LANDLOCK_RULE_PATH_BENEATH, rule, 0
        )

    def install_filter(self, program: bytes, *, listen: bool = False) -> int:
        """Install a seccomp filter. With ``listen``, return its notification descriptor."""
        code = ctypes.create_string_buffer(program, len(program))
        address = ctypes.addressof(code).to_bytes(8, "little")
        length = (len(program) // 8).to_bytes(8, "little")
        number = SYSCALL_NUMBERS["seccomp"]
        return self.syscall(
            number,
            _SECCOMP_SET_MODE_FILTER,
            _SECCOMP_LISTENER_FLAGS if listen else 0,
            length + address,
        )

    def restrict_self(self, ruleset: int) -> None:
        """Enforce the ruleset irreversibly, and close it."""
        self.syscall(SYSCALL_NUMBERS["landlock_restrict_self"], ruleset, 0)
        os.close(ruleset)


def _prepare_killing(syscalls: _Syscalls, version: int, sandbox_dir: bytes) -> Callable[[], None]:
    """Return a function that kills all descendants of this process, without reaping them."""
    try:
        syscalls.prctl(_PR_SET_SUBREAPER, 1)
    except OSError:
        if version:
            raise
        return lambda: kill_processes_of(sandbox_dir)  # older gVisor has no subreapers
    if version < SCOPE_VERSION:
        return kill_descendants
    syscalls.enter_scoped_domain(sandbox_dir)

    # Outside a scoped domain, this would kill every process of the user. It is defined here so that it
    # does not exist until the kernel has accepted the domain.
    def kill_domain() -> None:
        try:
            os.kill(-1, _signal.SIGKILL)
        except ProcessLookupError:  # there is nothing else
            return

    return kill_domain


def _known_fs_access(version: int) -> int:
    """Return the file system rights that this version of Landlock can restrict."""
    access = _ACCESS_FS_ALL
    if version < TRUNCATE_VERSION:
        access &= ~_ACCESS_FS_TRUNCATE
    if version < DEVICE_IOCTL_VERSION:
        access &= ~_ACCESS_FS_IOCTL_DEV
    if version < UNIX_SOCKET_VERSION:
        access &= ~_ACCESS_FS_RESOLVE_UNIX
    return access


class LandlockConfinement(Confinement):
    """Confines each program with its own Landlock domain and a seccomp filter; not at all if the filter is
    empty.
    """

    shares_host_namespaces = True

    def __init__(
        self,
        syscalls: _Syscalls,
        sandbox_dir: bytes,
        version: int,
        seccomp_filter: bytes,
        rules: Sequence[bytes],
    ) -> None:
        self._syscalls = syscalls
        self._sandbox_dir = sandbox_dir
        self._filter = seccomp_filter
        self._kill_descendants = _prepare_killing(syscalls, version, sandbox_dir)
        self._fs_access = _known_fs_access(version)
        # The seccomp filter denies these sockets too, so older versions lose only a second defense.
        denies_tcp = version >= TCP_VERSION and b"network" not in rules
        self._denied_net_access = _ACCESS_NET_ALL if denies_tcp else 0
        self._scopes = _ALL_SCOPES if version >= SCOPE_VERSION else 0
        self._rules = [_parse_rule(rule) for rule in rules if b":" in rule]
        self._rules += [
            _parse_rule(b"write:" + sandbox_dir + b"/" + subdir) for subdir in WRITABLE_SUBDIRS
        ]

    def adjust_argv(self, argv: list[bytes]) -> list[bytes]:
        """Tell Java which directory stands in for /tmp.

        It ignores TMPDIR, and prints a note to stderr if it finds options in the environment.
        """
        if argv[0].rpartition(b"/")[2] != b"java":
            return argv
        return [argv[0], b"-Djava.io.tmpdir=" + self._remap_path(b"/tmp"), *argv[1:]]

    def adjust_env(self, env: dict[bytes, bytes]) -> dict[bytes, bytes]:
        """Rewrite values that start with /box or /tmp to the directories that stand in for them."""
        return {name: self._remap_path(value) for name, value in env.items()}

    def _remap_path(self, value: bytes) -> bytes:
        for prefix, subdir in _SUBDIR_BY_PATH:
            if value == prefix or value.startswith(prefix + b"/"):
                return self._sandbox_dir + b"/" + subdir + value[len(prefix) :]
        return value

    def adjust_rlimits(self, rlimits: list[tuple[int, int, int]]) -> list[tuple[int, int, int]]:
        """Adjust the process limit, so that the uid's processes outside the sandbox do not count against
        it.

        The requested limit includes one process for the init.
        """
        if self._filter:  # the monitor counts the processes (see seccomp_supervisor.py)
            return [
                (RLIMIT_SANDBOX_PROCESSES, soft - 1, hard - 1)
                if number == RLIMIT_NPROC
                else (number, soft, hard)
                for number, soft, hard in rlimits
            ]
        other_threads = _count_user_threads(os.getuid()) - 2  # the init, and this process
        return [
            (number, soft + other_threads, hard + other_threads)
            if number == RLIMIT_NPROC
            else (number, soft, hard)
            for number, soft, hard in rlimits
        ]

    def kill_other_processes(self) -> None:
        self._kill_descendants()

    def confine_child(self) -> None:
        """Irreversibly enter the program's Landlock domain and install its seccomp filter."""
        if not self._filter:
            return
        ruleset = self._syscalls.create_ruleset(
            self._fs_access, self._denied_net_access, self._scopes
        )
        for path_fd, rights in self._rules:
            self._syscalls.allow(ruleset, path_fd, rights & self._fs_access)
            os.close(path_fd)  # before the program's RLIMIT_NOFILE applies
        proc_self_fd = os.open("/proc/self", O_PATH | os.O_DIRECTORY)
        self._syscalls.allow(ruleset, proc_self_fd, ACCESS_BY_RULE["noexec"])
        self._syscalls.restrict_self(ruleset)
        self._syscalls.install_filter(self._filter)


def _parse_rule(rule: bytes) -> tuple[int, int]:
    """Parse ``access:path`` into an O_PATH descriptor and its access rights."""
    name, _, path = rule.partition(b":")
    path_fd = os.open(path, O_PATH | os.O_CLOEXEC)
    rights = ACCESS_BY_RULE[name.decode()]
    return path_fd, rights if os.path.isdir(path) else rights & _ACCESS_FS_FILE  # noqa: PTH112


def _count_user_threads(uid: int) -> int:
    """Return the number of threads that count against this uid's RLIMIT_NPROC."""
    count = 0
    for name in os.listdir("/proc"):  # noqa: PTH208 - pathlib is slow to import
        if name.isdigit():
            try:
                with open(f"/proc/{name}/status", "rb") as file:  # noqa: PTH123
                    status = dict(line.split(b":", 1) for line in file if b":" in line)
            except OSError:  # the process has exited
                continue
            if int(status[b"Uid"].split()[0]) == uid:
                count += int(status[b"Threads"])
    sees_all_processes = os.readlink("/proc/self/ns/pid") == _INITIAL_PID_NAMESPACE  # noqa: PTH115 - pathlib is slow to import
    return count if sees_all_processes else _probe_user_threads(count)


_INITIAL_PID_NAMESPACE = "pid:[4026531836]"
"""In this namespace, /proc shows every process on the machine."""


def _probe_user_threads(visible: int) -> int:
    """Return how many threads the kernel counts for our uid, of which /proc shows only ``visible``.

    Threads in other containers count too, so this searches for the limit at which a fork fails. It adds a
    margin, because those threads come and go.
    """
    if _can_fork(visible):
        return visible
    low = visible + 1
    step = 1
    while not _can_fork(low + step):
        low = low + step + 1
        step = 2 * step
    high = low + step
    while low < high:
        middle = (low + high) // 2
        if _can_fork(middle):
            high = middle
        else:
            low = middle + 1
    return low + (low - visible) // 4


def _can_fork(threads: int) -> bool:
    """Return whether a fork succeeds with RLIMIT_NPROC set to ``threads + 1``."""
    soft, hard = resource.getrlimit(RLIMIT_NPROC)
    if hard != resource.RLIM_INFINITY and threads >= hard:
        return True  # the limit cannot be raised further
    resource.setrlimit(RLIMIT_NPROC, (threads + 1, hard))
    try:
        pid = os.fork()
    except BlockingIOError:
        return False
    finally:
        resource.setrlimit(RLIMIT_NPROC, (soft, hard))
    if pid == 0:
        os._exit(0)
    os.waitpid(pid, 0)
    return True


# -- the monitor -----------------------------------------------------------------------------


def _monitor(init_socket: int, parent_pid: int, supervisor: CallSupervisor | None) -> None:
    """Handle supervised system calls until the init, the spawner or the executor exits."""
    poll = select.poll()
    # The executor has the other end of stderr, and the init that of its socket. Both hang up at an exit.
    poll.register(2, 0)
    poll.register(init_socket, select.POLLIN)
    if supervisor is not None:
        poll.register(supervisor.listener, select.POLLIN)
    while os.getppid() == parent_pid:
        for fd, _ in poll.poll(_PARENT_CHECK_INTERVAL_MS):
            if supervisor is None or fd != supervisor.listener:
                return
            supervisor.handle_notification()


def _reap_all() -> None:
    while True:
        try:
            os.wait()
        except ChildProcessError:
            return


def _remove_tree(sandbox_dir: bytes) -> None:
    """Remove the sandbox's directory, regardless of its depth and permissions."""
    os.chmod(sandbox_dir, 0o700)  # noqa: PTH101
    os.chdir(sandbox_dir)
    stack = [_unlink_files_in_cwd()]
    while stack:
        if stack[-1]:
            os.chmod(stack[-1][-1], 0o700)  # noqa: PTH101 - no race: all programs are dead
            os.chdir(stack[-1][-1])
            stack.append(_unlink_files_in_cwd())
            continue
        stack.pop()
        os.chdir("..")
        if stack:
            os.rmdir(stack[-1].pop())  # noqa: PTH106
    os.rmdir(sandbox_dir)  # noqa: PTH106


def _unlink_files_in_cwd() -> list[str]:
    """Remove everything in the current directory except subdirectories, and return their names."""
    subdirs = []
    with os.scandir() as entries:
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                subdirs.append(entry.name)
            else:
                os.unlink(entry.name)  # noqa: PTH108
    return subdirs


def main(
    socket_fd: int,
    sandbox_dir: bytes,
    landlock_version: bytes,
    filter_fd: bytes,
    notify_filter_fd: bytes,
    *rules: bytes,
) -> None:
    """Start the init, monitor it, and remove ``sandbox_dir`` at the end.

    ``filter_fd`` and ``notify_filter_fd`` are the descriptors of the two seccomp filters, which were built
    for ``landlock_version``. For ``unsafe-none``, both are empty and the version is 0. ``rules`` are
    ``access:path`` entries, plus ``network`` if programs may use it.
    """
    parent_pid = os.getppid()
    syscalls = _Syscalls()
    syscalls.prctl(_PR_NO_NEW_PRIVS, 1)
    drop_capabilities()  # root has some left if it could not change to another uid

    version = int(landlock_version)
    for subdir in WRITABLE_SUBDIRS:
        os.mkdir(sandbox_dir + b"/" + subdir, 0o755)  # noqa: PTH102
    kill_sandbox = _prepare_killing(syscalls, version, sandbox_dir)

    monitor_end, init_end = (FrameSocket(end) for end in _socket.socketpair())
    init_pid = os.fork()
    if init_pid == 0:
        monitor_end.socket.close()
        filter_fds = (filter_fd, notify_filter_fd)
        _run_init(syscalls, socket_fd, sandbox_dir, version, filter_fds, init_end, rules)
    os.close(socket_fd)
    init_end.socket.close()

    supervisor = None
    if notify_filter_fd:
        supervisor = CallSupervisor(monitor_end.recv().fds.pop(), sandbox_dir, init_pid)
    try:
        _monitor(monitor_end.socket.fileno(), parent_pid, supervisor)
    finally:
        kill_sandbox()
        _reap_all()
        _remove_tree(sandbox_dir)
    os._exit(0)


def _run_init(
    syscalls: _Syscalls,
    socket_fd: int,
    sandbox_dir: bytes,
    version: int,
    filter_fds: tuple[bytes, bytes],
    monitor: FrameSocket,
    rules: Sequence[bytes],
) -> None:
    """Run as the sandbox's init. Never returns."""
    try:
        seccomp_filter, notify_filter = (
            _read_and_close(int(fd_arg)) if fd_arg else b"" for fd_arg in filter_fds
        )
        confinement = LandlockConfinement(syscalls, sandbox_dir, version, seccomp_filter, rules)
        if notify_filter:
            listener = syscalls.install_filter(notify_filter, listen=True)
            monitor.send(b"listener", fds=[listener])
            os.close(listener)
        serve(
            socket_fd, [sandbox_dir + b"/" + subdir for subdir in WRITABLE_SUBDIRS], -1, confinement
        )
    except ConnectionBroken:
        os._exit(0)
    except BaseException as error:  # noqa: BLE001 - a forked child must never return
        os.write(2, f"accord: the sandbox init has failed: {error!r}\n".encode())
    os._exit(1)


def _read_and_close(fd: int) -> bytes:
    with open(fd, "rb") as file:
        return file.read()

"""Supervises some system calls in sandboxes without namespaces, using seccomp user notification.

Landlock does not stop a program from changing the mode, group or times of any file that its uid owns. The
kernel therefore passes those calls to the sandbox's monitor, a trusted process which performs them
itself, and only on the sandbox's files. The monitor also enforces the process limit, because the kernel
counts processes per uid across all sandboxes. It redirects some calls on /dev/shm and /tmp as well
(see shared_memory.py), and binds Unix sockets (see unix_sockets.py).

A signal interrupts a supervised call until the monitor has received it. The monitor therefore makes
handlers of SIGCHLD restart such calls.

With older versions of Landlock, the monitor also truncates files and sends signals for programs.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # built in; signal itself costs 5 ms
import ctypes
import errno
import fcntl
import os
import resource
import struct

from accord.sandbox.guest.landlock_versions import SCOPE_VERSION, TRUNCATE_VERSION
from accord.sandbox.guest.privileges import decode_rlimit
from accord.sandbox.guest.process_signals import signal_descendant
from accord.sandbox.guest.process_tree import descendants
from accord.sandbox.guest.shared_memory import SharedMemoryFiles, parse_shm_name
from accord.sandbox.guest.signal_relay import (
    SIGINFO_BYTES,
    SIGNAL_CALLS,
    relay_kill,
    targets_caller,
)
from accord.sandbox.guest.unix_sockets import (
    MAX_SOCKET_ADDRESS_BYTES,
    bind_stream_socket,
    read_socket_flags,
)
from accord.system.linux_constants import O_PATH
from accord.system.syscall_numbers import SYSCALL_NUMBERS

_IOCTL_NOTIF_RECV = 0xC050_2100
_IOCTL_NOTIF_SEND = 0xC018_2101
_IOCTL_NOTIF_ID_VALID = 0x4008_2102
_IOCTL_NOTIF_ADDFD = 0x4018_2103
_SECCOMP_NOTIF = struct.Struct("=QIIiIQ6Q")
_SECCOMP_NOTIF_RESP = struct.Struct("=QqiI")
_SECCOMP_NOTIF_ADDFD = struct.Struct("=QIIII")
_NOTIF_FLAG_CONTINUE = 1
"""Lets the kernel run the call. Safe only if no permission depends on pointer arguments, whose targets a
program can change after the check.
"""
_ADDFD_FLAG_SETFD = 1
_AT_FDCWD = -100
_AT_SYMLINK_NOFOLLOW = 0x100
_PATH_MAX = 4096
_TIMESPEC_PAIR_BYTES = 32
_SIGACTION_HEAD = struct.Struct("=QQ")
"""The handler and the flags in the kernel's struct sigaction."""
_SA_RESTART = 0x1000_0000
RLIMIT_SANDBOX_PROCESSES = 10
"""RLIMIT_LOCKS, which the kernel no longer uses, repurposed to carry the sandbox's process limit."""
_FORK_CALLS = ("clone", "fork", "vfork")
_METADATA_CALLS = ("chmod", "fchmod", "fchmodat", "fchmodat2", "utimensat")
"""The main filter denies the older calls that set file times."""
_OWNER_CALLS = ("chown", "lchown", "fchown", "fchownat")
_SHARED_MEMORY_CALLS = ("open", "openat", "link", "linkat", "unlink", "unlinkat")


def list_supervised_calls(landlock_version: int) -> list[str]:
    """Return the calls that the supervisor must handle with this version of Landlock.

    The filter passes on some of them only with certain arguments.
    """
    calls = [*_METADATA_CALLS, *_OWNER_CALLS, *_FORK_CALLS, *_SHARED_MEMORY_CALLS]
    calls += ["rt_sigaction", "sched_setscheduler", "bind"]
    if landlock_version < TRUNCATE_VERSION:
        calls.append("truncate")
    if landlock_version < SCOPE_VERSION:
        calls += SIGNAL_CALLS
    return calls


class CallSupervisor:
    """Handles the notifications on ``listener`` for the sandbox in ``sandbox_dir``."""

    def __init__(self, listener: int, sandbox_dir: bytes, init_pid: int) -> None:
        self.listener = listener
        self._init_pid = init_pid
        self._process_limit = 0
        self._forks_remaining = 0
        """How many forks can be allowed before the next recount. Counting on every fork would be too slow."""
        self._path_prefix = sandbox_dir + b"/"
        self._shared_memory = SharedMemoryFiles(sandbox_dir)
        self._calls = {number: name for name, number in SYSCALL_NUMBERS.items()}
        self._libc = ctypes.CDLL(None, use_errno=True)

    def handle_notification(self) -> None:
        notification = bytearray(_SECCOMP_NOTIF.size)
        try:
            fcntl.ioctl(self.listener, _IOCTL_NOTIF_RECV, notification)
        except OSError:  # the caller has been killed
            return
        notification_id, pid, _, number, _, _, *arguments = _SECCOMP_NOTIF.unpack(notification)

        value = 0
        error = 0
        flags = 0
        try:
            call = self._calls[number]
            if call in _SHARED_MEMORY_CALLS:
                result = self._redirect_call(notification_id, call, pid, arguments)
                value = result or 0
                flags = _NOTIF_FLAG_CONTINUE if result is None else 0
            else:
                flags = self._handle_call(notification_id, call, pid, arguments)
        except OSError as failure:
            error = failure.errno or errno.EPERM
        except Exception:  # noqa: BLE001 - e.g. a huge address; a program must not crash us
            error = errno.EFAULT

        try:
            fcntl.ioctl(
                self.listener,
                _IOCTL_NOTIF_SEND,
                _SECCOMP_NOTIF_RESP.pack(notification_id, value, -error, flags),
            )
        except OSError:
            return

    def _require_waiting(self, notification_id: int) -> None:
        """Raise OSError unless the caller is still waiting, so that its pid cannot have been reused."""
        fcntl.ioctl(self.listener, _IOCTL_NOTIF_ID_VALID, struct.pack("=Q", notification_id))

    def _redirect_call(
        self, notification_id: int, call: str, pid: int, arguments: list[int]
    ) -> int | None:
        """Perform a call on /dev/shm or /tmp in the sandbox's own directory, and return its result.

        Return None for any other path. The kernel may run such a call even though the program can still
        change the path, because Landlock checks it. Raises OSError to make the call fail.
        """
        if call in ("openat", "unlinkat"):  # the filter passes on only those with AT_FDCWD
            arguments = arguments[1:]
        elif call == "linkat":
            arguments = [arguments[1], arguments[3]]
        addresses = arguments[:2] if call in ("link", "linkat") else arguments[:1]

        try:
            paths = [_read_process_path(pid, address) for address in addresses]
            self._require_waiting(notification_id)
        except (OSError, OverflowError):
            return None  # the caller is not dumpable, or the kernel will reject the address

        if call in ("open", "openat"):
            return self._redirect_open(notification_id, pid, paths[0], *arguments[1:3])

        names = [name for name in map(parse_shm_name, paths) if name is not None]
        if len(names) != len(paths):
            return None
        if call in ("link", "linkat"):
            self._shared_memory.link(*names)
        else:
            self._shared_memory.unlink(*names)
        return 0

    def _redirect_open(
        self, notification_id: int, pid: int, path: bytes, flags: int, mode: int
    ) -> int | None:
        """Return the number of the caller's new descriptor, or None for an unrelated path. Raises OSError."""
        fd = self._shared_memory.open(pid, path, flags, mode)
        if fd is None:
            return None
        try:
            request = _SECCOMP_NOTIF_ADDFD.pack(notification_id, 0, fd, 0, flags & os.O_CLOEXEC)
            # Only with a mutable buffer does Python return the result of the call.
            return int(fcntl.ioctl(self.listener, _IOCTL_NOTIF_ADDFD, bytearray(request)))
        finally:
            os.close(fd)

    def _read_rlimit(self, pid: int, number: int) -> tuple[int, int]:
        """Return a process's soft and hard limit. Raises OSError."""
        limits = (ctypes.c_int64 * 2)()
        if self._libc.prlimit(pid, number, None, limits) != 0:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))
        return decode_rlimit(limits[0]), decode_rlimit(limits[1])

    def _admit_fork(self, pid: int) -> int:
        """Allow a new process. Raises BlockingIOError if the sandbox is at its limit."""
        limit = self._read_rlimit(pid, RLIMIT_SANDBOX_PROCESSES)[1]
        # Only the init has no limit.
        if limit != resource.RLIM_INFINITY:
            if self._forks_remaining <= 0 or limit != self._process_limit:
                self._forks_remaining = limit - _count_descendant_threads(self._init_pid)
                self._process_limit = limit
            if self._forks_remaining <= 0:
                raise BlockingIOError(errno.EAGAIN, "the sandbox has reached its process limit")
            self._forks_remaining -= 1
        return _NOTIF_FLAG_CONTINUE

    def _handle_call(self, notification_id: int, call: str, pid: int, arguments: list[int]) -> int:
        """Perform or admit a call, and return the response flags. Raises OSError to make it fail."""
        if call in _FORK_CALLS:
            return self._admit_fork(pid)
        if pid == self._init_pid:
            # The init's calls are not checked: it follows no symlinks, and only root could read its
            # memory.
            return _NOTIF_FLAG_CONTINUE

        if call == "rt_sigaction":
            self._add_restart_flag(notification_id, pid, arguments[1])
            return _NOTIF_FLAG_CONTINUE
        if call in SIGNAL_CALLS:
            return self._handle_signal(call, pid, arguments)

        if call == "truncate":
            self._truncate(pid, arguments[0], ctypes.c_long(arguments[1]).value)
        elif call == "bind":
            self._bind(notification_id, pid, *arguments[:3])
        elif call == "sched_setscheduler":
            # The main filter allows only the default policy, so there is nothing to change.
            self._require_own_thread(pid, ctypes.c_int(arguments[0]).value)
        elif call in _OWNER_CALLS:
            self._change_owner(call, pid, arguments)
        else:
            self._change_mode_or_times(call, pid, arguments)
        return 0

    def _require_own_thread(self, pid: int, target: int) -> None:
        """Raise PermissionError unless ``target`` is 0 or a thread of the caller's process."""
        if target and not os.access(f"/proc/{pid}/task/{target}", os.F_OK):
            raise PermissionError(errno.EPERM, "another process")

    def _bind(self, notification_id: int, pid: int, fd: int, pointer: int, size: int) -> None:
        """Replace the caller's socket ``fd`` with one that is bound to its address. Raises OSError."""
        fd = ctypes.c_int(fd).value
        flags = read_socket_flags(pid, fd)
        address = _read_process_memory(pid, pointer, min(size, MAX_SOCKET_ADDRESS_BYTES))
        self._require_waiting(notification_id)
        bound_fd = bind_stream_socket(pid, address, flags)
        try:
            request = _SECCOMP_NOTIF_ADDFD.pack(
                notification_id, _ADDFD_FLAG_SETFD, bound_fd, fd, flags & os.O_CLOEXEC
            )
            fcntl.ioctl(self.listener, _IOCTL_NOTIF_ADDFD, request)
        finally:
            os.close(bound_fd)

    def _change_owner(self, call: str, pid: int, arguments: list[int]) -> None:
        """Perform a chown to the sandbox's own ids, on one of its files. Raises OSError."""
        if call in ("chown", "lchown"):
            arguments = [_AT_FDCWD, *arguments[:3], _AT_SYMLINK_NOFOLLOW if call == "lchown" else 0]
        caller_fd = ctypes.c_int(arguments[0]).value
        if call == "fchown":
            uid, gid = arguments[1:3]
            fd = self._open_descriptor(pid, caller_fd)
        else:
            path_address, uid, gid, flags = arguments[1:5]
            path = _read_process_path(pid, path_address)
            fd = self._open_as_caller(pid, caller_fd, path, follow=not flags & _AT_SYMLINK_NOFOLLOW)
        try:
            # The kernel would allow a supplementary group, which a wipe would not reset.
            if ctypes.c_int(gid).value not in (-1, os.getegid()):
                raise PermissionError(errno.EPERM, "another group")
            os.chown(b"/proc/self/fd/%d" % fd, ctypes.c_int(uid).value, -1)
        finally:
            os.close(fd)

    def _change_mode_or_times(self, call: str, pid: int, arguments: list[int]) -> None:
        if call == "chmod":
            arguments = [_AT_FDCWD, *arguments]
        dir_fd, path_address, mode_or_times, flags = arguments[:4]
        dir_fd = ctypes.c_int(dir_fd).value
        if call == "fchmod" or (call == "utimensat" and path_address == 0):  # by descriptor
            mode_or_times = path_address if call == "fchmod" else mode_or_times
            fd = self._open_descriptor(pid, dir_fd)
        else:
            # chmod and fchmodat take no flags, and always follow symbolic links.
            follow = call in ("chmod", "fchmodat") or not flags & _AT_SYMLINK_NOFOLLOW
            fd = self._open_as_caller(
                pid, dir_fd, _read_process_path(pid, path_address), follow=follow
            )
        try:
            self._set_metadata(call, b"/proc/self/fd/%d" % fd, pid, mode_or_times)
        finally:
            os.close(fd)

    def _add_restart_flag(self, notification_id: int, pid: int, action_address: int) -> None:
        """Add SA_RESTART to the action that the caller is about to set for SIGCHLD, if that is possible.

        Otherwise the exit of one child can make the next fork fail with EINTR. Linux itself never does
        that, so programs such as dash do not retry. C libraries pass a temporary copy of the action.
        """
        try:
            with open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:  # noqa: PTH123 - pathlib is slow to import
                self._require_waiting(notification_id)
                head = os.pread(memory.fileno(), _SIGACTION_HEAD.size, action_address)
                handler, flags = _SIGACTION_HEAD.unpack(head)
                if handler not in (_signal.SIG_DFL, _signal.SIG_IGN) and not flags & _SA_RESTART:
                    head = _SIGACTION_HEAD.pack(handler, flags | _SA_RESTART)
                    os.pwrite(memory.fileno(), head, action_address)
        except (OSError, OverflowError, struct.error):
            return  # the caller is not dumpable, or the kernel will reject the address

    def _handle_signal(self, call: str, pid: int, arguments: list[int]) -> int:
        """Send or admit a signal, and return the response flags. Raises OSError."""
        target = ctypes.c_int(arguments[0]).value
        if targets_caller(call, pid, target):
            return _NOTIF_FLAG_CONTINUE
        signum = ctypes.c_int(arguments[1]).value
        if call == "kill":
            relay_kill(self._init_pid, pid, target, signum)
        elif call == "rt_sigqueueinfo":
            siginfo = _read_process_memory(pid, arguments[2], SIGINFO_BYTES)
            signal_descendant(self._init_pid, target, signum, siginfo.ljust(SIGINFO_BYTES, b"\0"))
        else:
            raise PermissionError(errno.EPERM, "these kernels have no descriptor for a thread")
        return 0

    def _truncate(self, pid: int, path_address: int, length: int) -> None:
        """Truncate a file of the sandbox, within the caller's file size limit. Raises OSError."""
        max_bytes = self._read_rlimit(pid, resource.RLIMIT_FSIZE)[0]
        path = _read_process_path(pid, path_address)
        fd = self._open_as_caller(pid, _AT_FDCWD, path, follow=True)
        try:
            if max_bytes != resource.RLIM_INFINITY and length > max(
                max_bytes, os.fstat(fd).st_size
            ):
                signal_descendant(self._init_pid, pid, _signal.SIGXFSZ)
                raise OSError(errno.EFBIG, "the file size limit is exceeded")
            os.truncate(b"/proc/self/fd/%d" % fd, length)
        finally:
            os.close(fd)

    def _set_metadata(self, call: str, path: bytes, pid: int, mode_or_times: int) -> None:
        if call != "utimensat":
            os.chmod(path, mode_or_times & 0o7777)  # noqa: PTH101
            return
        times = (
            _read_process_memory(pid, mode_or_times, _TIMESPEC_PAIR_BYTES)
            if mode_or_times
            else None
        )
        if self._libc.utimensat(_AT_FDCWD, path, times, 0) != 0:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))

    def _open_descriptor(self, pid: int, fd: int) -> int:
        """Open the file of the sandbox that a process has as ``fd``. Raises OSError."""
        return self._require_in_sandbox(os.open(f"/proc/{pid}/fd/{fd}", O_PATH | os.O_CLOEXEC))

    def _open_as_caller(self, pid: int, dir_fd: int, path: bytes, *, follow: bool) -> int:
        """Open a file of the sandbox, resolving the path as that process would. Raises OSError."""
        if path.startswith(b"/proc/self/"):
            path = b"/proc/%d/%s" % (pid, path[11:])
        base = f"/proc/{pid}/cwd" if dir_fd == _AT_FDCWD else f"/proc/{pid}/fd/{dir_fd}"
        base_fd = os.open(base, O_PATH | os.O_CLOEXEC)
        try:
            flags = O_PATH | os.O_CLOEXEC | (0 if follow else os.O_NOFOLLOW)
            fd = os.open(path, flags, dir_fd=base_fd)
        finally:
            os.close(base_fd)
        return self._require_in_sandbox(fd)

    def _require_in_sandbox(self, fd: int) -> int:
        """Return ``fd`` if its file is in the sandbox. Otherwise close it and raise PermissionError.

        Checking the open descriptor rather than the path leaves no window for swapping in a symlink.
        """
        if not os.readlink(b"/proc/self/fd/%d" % fd).startswith(self._path_prefix):  # noqa: PTH115
            os.close(fd)
            raise PermissionError(errno.EPERM, "outside the sandbox")
        return fd


def _count_descendant_threads(pid: int) -> int:
    """Return the number of threads of a process's descendants. A zombie counts as one."""
    count = 0
    for descendant in descendants(pid):
        try:
            count += len(os.listdir(f"/proc/{descendant}/task"))  # noqa: PTH208
        except OSError:  # the process has exited
            continue
    return count


def _read_process_memory(pid: int, address: int, size: int) -> bytes:
    fd = os.open(f"/proc/{pid}/mem", os.O_RDONLY | os.O_CLOEXEC)
    try:
        return os.pread(fd, size, address)
    finally:
        os.close(fd)


def _read_process_path(pid: int, address: int) -> bytes:
    """Read a NUL-terminated path from a process's memory. The read may be cut short by an unmapped page."""
    path, _, rest = _read_process_memory(pid, address, _PATH_MAX).partition(b"\0")
    if not path and not rest:
        raise FileNotFoundError(errno.ENOENT, "an empty path")
    return path

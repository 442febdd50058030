"""Make or allow some system calls of programs in boxes without namespaces.

Landlock does not keep a program from changing the mode or times of a file of its uid. So the kernel hands
those calls to the keeper of the box, which does them itself, on files of the box alone. It also allows each
new process, as long as the box has fewer than its limit: the kernel counts them by uid, in all boxes.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import resource
import struct

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

_RECEIVE, _SEND = 0xC050_2100, 0xC018_2101
_NOTICE = struct.Struct("=QIIiIQ6Q")
_ANSWER = struct.Struct("=QqiI")
_GO_ON = 1
"""SECCOMP_USER_NOTIF_FLAG_CONTINUE; only where all arguments that matter are numbers."""
_CWD, _NOFOLLOW = -100, 0x100
_LONGEST = 4096
_TIMES = 32
MOST_PROCESSES = 10
"""RLIMIT_LOCKS, which the kernel no longer uses: here it holds a box's limit of processes."""
_STARTS = ("clone", "fork", "vfork")
SUPERVISED_CALLS = {
    "x86_64": {
        90: "chmod",
        91: "fchmod",
        268: "fchmodat",
        452: "fchmodat2",
        280: "utimensat",
        56: "clone",
        57: "fork",
        58: "vfork",
    },
    "aarch64": {
        52: "fchmod",
        53: "fchmodat",
        452: "fchmodat2",
        88: "utimensat",
        220: "clone",
    },
}
"""By their numbers. Older ones for times are refused by the filter."""


class CallSupervisor:
    """Makes the calls of the box below ``top`` that ``listener`` tells of. ``count`` counts its threads."""

    def __init__(self, listener: int, top: bytes, init: int, count: Callable[[], int]) -> None:
        self.listener = listener
        self._init = init
        self._count = count
        self._most = self._room = 0
        """How many more may surely be started: to count them each time would take too long."""
        self._top = top + b"/"
        self._calls = SUPERVISED_CALLS[os.uname().machine]
        self._libc = ctypes.CDLL(None, use_errno=True)

    def run(self) -> None:
        notice = bytearray(_NOTICE.size)
        try:
            fcntl.ioctl(self.listener, _RECEIVE, notice)
        except OSError:  # who asked has been killed
            return
        number, pid, _, call, _, _, *arguments = _NOTICE.unpack(notice)
        error = flags = 0
        try:
            flags = self._done(self._calls[call], pid, arguments)
        except OSError as failure:
            error = failure.errno or errno.EPERM
        except Exception:  # noqa: BLE001 - an address beyond all memory, say: no program may end us
            error = errno.EFAULT
        try:
            fcntl.ioctl(self.listener, _SEND, _ANSWER.pack(number, 0, -error, flags))
        except OSError:
            return

    def _start(self, pid: int) -> int:
        """Allow a new process. Raises BlockingIOError where the box has as many as it may."""
        most = resource.prlimit(pid, MOST_PROCESSES)[1]
        if most != resource.RLIM_INFINITY:  # else it is the init
            if self._room <= 0 or most != self._most:
                self._most, self._room = most, most - self._count()
            if self._room <= 0:
                raise BlockingIOError(errno.EAGAIN, "the box has as many processes as it may")
            self._room -= 1
        return _GO_ON

    def _done(self, call: str, pid: int, arguments: list[int]) -> int:
        if call in _STARTS:
            return self._start(pid)
        if pid == self._init:  # it follows no links; an ordinary user cannot read its memory
            return _GO_ON
        if call == "chmod":
            arguments = [_CWD, *arguments]
        folder, path, what, how = arguments[:4]
        folder = ctypes.c_int(folder).value
        if call == "fchmod" or (call == "utimensat" and path == 0):  # it has the file open
            what = path if call == "fchmod" else what
            file = self._own(os.open(f"/proc/{pid}/fd/{folder}", os.O_PATH | os.O_CLOEXEC))
        else:
            follow = call in ("chmod", "fchmodat") or not how & _NOFOLLOW  # these two have no flags
            file = self._opened(pid, folder, _text(pid, path), follow=follow)
        try:
            self._change(call, b"/proc/self/fd/%d" % file, pid, what)
        finally:
            os.close(file)
        return 0

    def _change(self, call: str, file: bytes, pid: int, what: int) -> None:
        if call != "utimensat":
            os.chmod(file, what & 0o7777)  # noqa: PTH101
            return
        times = _memory(pid, what, _TIMES) if what else None
        if self._libc.utimensat(_CWD, file, times, 0) != 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))

    def _opened(self, pid: int, folder: int, path: bytes, *, follow: bool) -> int:
        """Return a descriptor of a file of the box, as that process would find it. Raises OSError."""
        if path.startswith(b"/proc/self/"):
            path = b"/proc/%d/%s" % (pid, path[11:])
        base = f"/proc/{pid}/cwd" if folder == _CWD else f"/proc/{pid}/fd/{folder}"
        above = os.open(base, os.O_PATH | os.O_CLOEXEC)
        try:
            flags = os.O_PATH | os.O_CLOEXEC | (0 if follow else os.O_NOFOLLOW)
            file = os.open(path, flags, dir_fd=above)
        finally:
            os.close(above)
        return self._own(file)

    def _own(self, file: int) -> int:
        """Return that descriptor, if it is of a file of the box. Raises PermissionError."""
        if not os.readlink(b"/proc/self/fd/%d" % file).startswith(self._top):  # noqa: PTH115
            os.close(file)
            raise PermissionError(errno.EPERM, "not of the box")
        return file


def _memory(pid: int, at: int, size: int) -> bytes:
    fd = os.open(f"/proc/{pid}/mem", os.O_RDONLY | os.O_CLOEXEC)
    try:
        return os.pread(fd, size, at)
    finally:
        os.close(fd)


def _text(pid: int, at: int) -> bytes:
    """Read a path in a program's memory, which may end with the page."""
    whole, _, rest = _memory(pid, at, _LONGEST).partition(b"\0")
    if not whole and not rest:
        raise FileNotFoundError(errno.ENOENT, "an empty path")
    return whole

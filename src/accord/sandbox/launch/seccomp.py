"""The system calls that no program in a box may make, as a BPF program.

Namespaces do not hide the kernel: keyrings, io_uring, vsock and the like are reached by system calls.
"""

from __future__ import annotations

import errno
import struct
from collections.abc import Iterable

import msgspec

_LOAD, _JUMP_EQUAL, _JUMP_AT_LEAST, _JUMP_ANY_BIT, _RETURN = 0x20, 0x15, 0x35, 0x45, 0x06
_NUMBER, _ARCH, _ARG0, _ARG1 = 0, 4, 16, 24
"""Offsets in struct seccomp_data; the low words of arguments on little-endian machines."""
_KILL, _ERRNO, _TELL, _ALLOW = 0x8000_0000, 0x0005_0000, 0x7FC0_0000, 0x7FFF_0000

_X32 = 0x4000_0000
_NEW_NAMESPACES = 0x7E02_0080
"""CLONE_NEWTIME, NEWNS, NEWCGROUP, NEWUTS, NEWIPC, NEWUSER, NEWPID, NEWNET."""
_UNIX, _INTERNET = 1, (2, 10)
"""Families of sockets."""
_DATAGRAM = 2
"""The bit that the types SOCK_DGRAM and SOCK_RAW have, SOCK_STREAM and SOCK_SEQPACKET not."""
_TTY_INJECTION = (0x5412, 0x541C)
"""TIOCSTI and TIOCLINUX put characters into somebody's terminal (CVE-2017-5226)."""
_FILE_FLAGS = (0x4008_6602, 0x401C_5820, 0x4008_7602, 0x4008_6604)
"""FS_IOC_SETFLAGS, FS_IOC_FSSETXATTR and both SETVERSION mark a file as chattr does. The marks would stay for
the next program."""
_ON_SHARED_FILES = (1024, 1026, 1036, 1040)
"""F_SETLEASE and F_SETDELEG delay everybody who opens the file. F_NOTIFY tells who uses a folder.
F_SET_RW_HINT leaves a number at a file for the next case."""


class Architecture(msgspec.Struct, frozen=True, kw_only=True):
    """The numbers of one processor architecture, from the kernel's headers."""

    audit: int
    x32: bool = False
    clone: int
    prlimit64: int
    sched_setscheduler: int
    socket: int
    socketpair: int
    ioctl: int
    fcntl: int
    refused: tuple[int, ...]
    watching: tuple[int, ...]
    """The calls of inotify. Boxes share the files in /usr, so a watch there tells what others run."""
    uncounted: tuple[int, ...]
    """memfd_create, shmget and msgget: what they hold is in no process."""
    shared: tuple[int, ...]
    """Calls that reach others where a box has no namespaces: System V IPC and POSIX message queues."""
    attributes: tuple[int, ...]
    """Calls that change owners, attributes and times of files, where Landlock does not look."""
    fsetxattr: int
    """Another one. ``cp -p`` only passes over access lists that the file system does not have."""


_COMMON = (
    *(425, 426, 427),  # io_uring_setup, io_uring_enter, io_uring_register
    *(428, 429, 430, 431, 432, 433, 442, 467),  # open_tree … fspick, mount_setattr, open_tree_attr
    *(438, 440, 443, 447),  # pidfd_getfd, process_madvise, quotactl_fd, memfd_secret
    469,  # file_setattr
)
_CLONE3 = 435

X86_64 = Architecture(
    audit=0xC000_003E,
    x32=True,
    clone=56,
    prlimit64=302,
    sched_setscheduler=144,
    socket=41,
    socketpair=53,
    ioctl=16,
    fcntl=72,
    refused=(
        *_COMMON,
        *(248, 249, 250),  # add_key, request_key, keyctl
        *(321, 323, 298),  # bpf, userfaultfd, perf_event_open
        *(165, 166, 155, 161),  # mount, umount2, pivot_root, chroot
        *(308, 272),  # setns, unshare
        *(101, 310, 311, 312),  # ptrace, process_vm_readv, process_vm_writev, kcmp
        *(246, 320, 174, 175, 313, 176, 177, 178),  # kexec and modules
        *(169, 167, 168, 163, 179, 103),  # reboot, swapon, swapoff, acct, quotactl, syslog
        *(
            303,
            304,
            300,
            212,
        ),  # name_to_handle_at, open_by_handle_at, fanotify_init, lookup_dcookie
        *(203, 142, 314, 141, 251),  # sched_set*, setpriority, ioprio_set
        *(256, 279, 237, 238),  # migrate_pages, move_pages, mbind, set_mempolicy
        *(164, 227, 159, 305),  # settimeofday, clock_settime, adjtimex, clock_adjtime
        *(172, 173, 154, 153, 134, 136, 139, 156, 180),  # iopl … nfsservctl
        *(170, 171),  # sethostname, setdomainname
    ),
    watching=(253, 294, 254),
    uncounted=(319, 29, 68),
    shared=(
        *(29, 30, 31, 64, 65, 66, 220, 68, 69, 70, 71),  # shm…, sem…, msg…
        *(240, 241),  # mq_open, mq_unlink
    ),
    attributes=(
        *(92, 93, 94, 260),  # chown…
        *(188, 189, 197, 198, 199, 463, 466),  # setxattr…, removexattr…
        *(132, 235, 261),  # utime, utimes, futimesat
    ),
    fsetxattr=190,
)

AARCH64 = Architecture(
    audit=0xC000_00B7,
    clone=220,
    prlimit64=261,
    sched_setscheduler=119,
    socket=198,
    socketpair=199,
    ioctl=29,
    fcntl=25,
    refused=(
        *_COMMON,
        *(217, 218, 219),  # add_key, request_key, keyctl
        *(280, 282, 241),  # bpf, userfaultfd, perf_event_open
        *(40, 39, 41, 51),  # mount, umount2, pivot_root, chroot
        *(268, 97),  # setns, unshare
        *(117, 270, 271, 272),  # ptrace, process_vm_readv, process_vm_writev, kcmp
        *(104, 294, 105, 273, 106),  # kexec and modules
        *(142, 224, 225, 89, 60, 116),  # reboot, swapon, swapoff, acct, quotactl, syslog
        *(264, 265, 262, 18),  # name_to_handle_at, open_by_handle_at, fanotify_init, lookup_dcookie
        *(122, 118, 274, 140, 30),  # sched_set*, setpriority, ioprio_set
        *(238, 239, 235, 237),  # migrate_pages, move_pages, mbind, set_mempolicy
        *(170, 112, 171, 266),  # settimeofday, clock_settime, adjtimex, clock_adjtime
        *(58, 42, 161, 162),  # vhangup, nfsservctl, sethostname, setdomainname
    ),
    watching=(26, 27),
    uncounted=(279, 194, 186),
    shared=(
        *(194, 196, 195, 190, 193, 191, 192, 186, 189, 188, 187),  # shm…, sem…, msg…
        *(180, 181),  # mq_open, mq_unlink
    ),
    attributes=(54, 55, 5, 6, 14, 15, 16, 463, 466),  # fchown…, setxattr…, removexattr…
    fsetxattr=7,
)

ARCHITECTURES = {"x86_64": X86_64, "aarch64": AARCH64}
"""The processors by the names that ``uname -m`` prints."""


def program(
    machine: Architecture,
    *,
    uncounted_memory: bool = True,
    namespaces: bool = True,
    network: bool = False,
) -> bytes:
    """Return the filter, as bubblewrap's ``--seccomp`` takes it.

    Where a box has no ``namespaces`` of its own, the filter also keeps programs from what belongs to
    others there, and from sockets; with ``network`` they may have those of the internet.

    ``uncounted_memory`` False refuses memfd_create, shmget and msgget too, with ENOSYS: where no cgroup
    counts, what they hold would escape every measurement. Programs fall back to files.
    """
    asm = _Assembler()
    asm.load(_ARCH)
    asm.unless_equal(machine.audit, "kill")
    asm.load(_NUMBER)
    if machine.x32:
        asm.jump(_JUMP_AT_LEAST, _X32, "kill")
    for number in machine.refused:
        asm.if_equal(number, "refuse")
    if not namespaces:
        for number in machine.shared:
            asm.if_equal(number, "missing")
        for number in machine.attributes:
            asm.if_equal(number, "refuse")
        asm.if_equal(machine.fsetxattr, "unsupported")
    missing = (_CLONE3, *machine.watching)  # clone3's flags lie in memory; glibc then takes clone
    for number in missing if uncounted_memory else (*missing, *machine.uncounted):
        asm.if_equal(number, "missing")
    asm.if_equal(machine.clone, "clone")
    asm.if_equal(machine.prlimit64, "prlimit")
    asm.if_equal(machine.sched_setscheduler, "scheduler")
    asm.if_equal(machine.socket, "socket")
    asm.if_equal(machine.socketpair, "socket" if namespaces else "pair")
    asm.if_equal(machine.ioctl, "ioctl")
    asm.if_equal(machine.fcntl, "fcntl")
    asm.returns(_ALLOW)
    _arguments(asm, _families(namespaces=namespaces, network=network))
    return asm.assembled()


def _families(*, namespaces: bool, network: bool) -> tuple[int, ...]:
    if namespaces:
        return _UNIX, *_INTERNET
    return _INTERNET if network else ()


def _arguments(asm: _Assembler, families: tuple[int, ...]) -> None:
    asm.label("clone")
    asm.load(_ARG0)
    asm.jump(_JUMP_ANY_BIT, _NEW_NAMESPACES, "refuse")
    asm.returns(_ALLOW)
    asm.label("prlimit")  # only of the caller itself: that of pid 1 would spoil later commands
    asm.load(_ARG0)
    asm.unless_equal(0, "refuse")
    asm.returns(_ALLOW)
    asm.label("scheduler")  # Mono asks for the usual one, and prints a warning where it is refused
    asm.load(_ARG1)
    asm.unless_equal(0, "refuse")
    asm.returns(_ALLOW)
    asm.label(
        "pair"
    )  # of local sockets that are bound to each other: the others can be sent anywhere
    asm.load(_ARG0)
    asm.unless_equal(_UNIX, "family")
    asm.load(_ARG1)
    asm.jump(_JUMP_ANY_BIT, _DATAGRAM, "family")
    asm.returns(_ALLOW)
    asm.label("socket")
    asm.load(_ARG0)
    for family in families:
        asm.if_equal(family, "allow")
    asm.label("family")
    asm.returns(_ERRNO | errno.EAFNOSUPPORT)
    asm.label("ioctl")
    asm.load(_ARG1)
    for request in (*_TTY_INJECTION, *_FILE_FLAGS):
        asm.if_equal(request, "refuse")
    asm.returns(_ALLOW)
    asm.label("fcntl")
    asm.load(_ARG1)
    for command in _ON_SHARED_FILES:
        asm.if_equal(command, "unsupported")
    asm.label("allow")
    asm.returns(_ALLOW)
    asm.label("refuse")
    asm.returns(_ERRNO | errno.EPERM)
    asm.label("unsupported")  # as by a file system or a kernel without them
    asm.returns(_ERRNO | errno.EINVAL)
    asm.label("missing")
    asm.returns(_ERRNO | errno.ENOSYS)
    asm.label("kill")
    asm.returns(_KILL)


def telling(machine: Architecture, calls: Iterable[int]) -> bytes:
    """Return a filter that hands these calls to whoever listens to it, and lets all others pass."""
    asm = _Assembler()
    asm.load(_ARCH)
    asm.unless_equal(machine.audit, "allow")  # which the program's own filter kills
    asm.load(_NUMBER)
    for number in calls:
        asm.if_equal(number, "tell")
    asm.label("allow")
    asm.returns(_ALLOW)
    asm.label("tell")
    asm.returns(_TELL)
    return asm.assembled()


class _Assembler:
    """Two passes: instructions with labels, then offsets."""

    def __init__(self) -> None:
        self._code: list[tuple[int, int, str, str]] = []
        self._labels: dict[str, int] = {}

    def load(self, offset: int) -> None:
        self._code.append((_LOAD, offset, "", ""))

    def returns(self, value: int) -> None:
        self._code.append((_RETURN, value, "", ""))

    def jump(self, operation: int, value: int, target: str) -> None:
        self._code.append((operation, value, target, ""))

    def if_equal(self, value: int, target: str) -> None:
        self.jump(_JUMP_EQUAL, value, target)

    def unless_equal(self, value: int, target: str) -> None:
        self._code.append((_JUMP_EQUAL, value, "", target))

    def label(self, name: str) -> None:
        self._labels[name] = len(self._code)

    def assembled(self) -> bytes:
        return b"".join(
            struct.pack("<HBBI", operation, self._to(at, yes), self._to(at, no), value)
            for at, (operation, value, yes, no) in enumerate(self._code)
        )

    def _to(self, at: int, label: str) -> int:
        return self._labels[label] - at - 1 if label else 0

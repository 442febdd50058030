"""Builds the seccomp BPF filter of a sandbox: an allowlist of system calls.

Namespaces do not reduce the kernel's attack surface: keyrings, io_uring, vsock and others stay reachable.
"""

from __future__ import annotations

import errno
import functools
import os
import signal
import struct
from collections.abc import Mapping

import msgspec

from accord.sandbox.guest.landlock_versions import (
    SCOPE_VERSION,
    TRUNCATE_VERSION,
    UNIX_SOCKET_VERSION,
)
from accord.sandbox.guest.seccomp_supervisor import list_supervised_calls
from accord.sandbox.launch import syscalls
from accord.system.linux_constants import O_PATH, O_TMPFILE_BIT
from accord.system.syscall_numbers import load_syscall_numbers

_BPF_LOAD = 0x20
_BPF_JEQ = 0x15
_BPF_JGE = 0x35
_BPF_JSET = 0x45
_BPF_RET = 0x06
_BPF_AND = 0x54
_OFFSET_NR = 0
_OFFSET_ARCH = 4
_OFFSET_ARG0 = 16
_OFFSET_ARG1 = 24
_OFFSET_ARG2 = 32
_OFFSET_ARG3 = 40
_OFFSET_ARG4 = 48
_OFFSET_ARG5 = 56
"""Offsets in struct seccomp_data; the low words of arguments on little-endian machines."""
_HIGH_WORD = 4
"""The offset of an argument's high word from its low word."""
_RET_KILL_PROCESS = 0x8000_0000
_RET_ERRNO = 0x0005_0000
_RET_USER_NOTIF = 0x7FC0_0000
_RET_ALLOW = 0x7FFF_0000

_X32_SYSCALL_BIT = 0x4000_0000
_CLONE_NAMESPACE_FLAGS = 0x7E02_0080
"""CLONE_NEWTIME, NEWNS, NEWCGROUP, NEWUTS, NEWIPC, NEWUSER, NEWPID, NEWNET."""
_AF_UNIX = 1
_INET_FAMILIES = (2, 10)
"""The numbers of AF_INET and AF_INET6."""
_AF_NETLINK = 16
_NETLINK_ROUTE = 0
"""``getifaddrs`` needs this protocol. Changing anything through it needs a capability."""
_SOCK_STREAM = 1
_SOCK_TYPE_MASK = 0xF
_SOCK_DGRAM_BIT = 2
"""Set in SOCK_DGRAM and SOCK_RAW, but not in SOCK_STREAM or SOCK_SEQPACKET."""
_TTY_INJECTION_IOCTLS = (0x5412, 0x541C)
"""TIOCSTI and TIOCLINUX inject input into a terminal (CVE-2017-5226)."""
_CHATTR_IOCTLS = (0x4008_6602, 0x401C_5820, 0x4008_7602, 0x4008_6604)
"""FS_IOC_SETFLAGS, FS_IOC_FSSETXATTR and both SETVERSION ioctls set attributes that the next program would
see.
"""
_PREALLOCATION_IOCTLS = (0x4030_5828, 0x4030_582A, 0x4030_5839)
"""FS_IOC_RESVSP, FS_IOC_RESVSP64 and FS_IOC_ZERO_RANGE reserve disk space at once, like fallocate."""
_DENIED_FCNTLS = (1024, 1026, 1036, 1040)
"""F_SETLEASE and F_SETDELEG delay everyone who opens the file. F_NOTIFY reveals accesses to a directory.
F_SET_RW_HINT stores a value that the next test case could read.
"""
_SET_OWNER_FCNTLS = (8, 15)
"""F_SETOWN and F_SETOWN_EX choose the process that a descriptor sends signals to."""
_F_SETFL = 4
_ACCESS_MODE_MASK = 3
"""O_ACCMODE as the kernel defines it. That of musl has another bit."""
_AT_FDCWD = -100 & 0xFFFF_FFFF
_CREATE_NEW_FLAGS = os.O_RDWR | os.O_CREAT | os.O_EXCL
"""The flags with which sem_open creates a semaphore."""
_DESCRIPTOR_IOCTLS = (0x541B, 0x5421, 0x5450, 0x5451, 0x5411, 0x8905)
"""FIONREAD, FIONBIO, FIONCLEX, FIOCLEX, SIOCOUTQ and SIOCATMARK."""
_INTERFACE_QUERY_IOCTLS = (0x8910, 0x8912, 0x8913, 0x8915, 0x8919, 0x891B, 0x8921, 0x8927, 0x8933)
"""SIOCGIF with NAME, CONF, FLAGS, ADDR, BRDADDR, NETMASK, MTU, HWADDR and INDEX."""
_SECCOMP_FILTER_FLAG_NEW_LISTENER = 8
_CONFIDENTIAL_LABELS = {
    **{name: name for name in ("madvise", "mmap", "setsockopt")},
    **dict.fromkeys(("readahead", "mlock", "mlock2", "mlockall"), "skip"),
    # On EINVAL, libraries fall back to reading and writing.
    **dict.fromkeys(("sendfile", "splice", "vmsplice"), "einval"),
}
"""The calls that can keep a page in the page cache, each with the filter's jump label for it. They are
restricted in sandboxes that see hidden test cases.
"""
_MAP_LOCKED = 0x2000
_SO_ZEROCOPY = 60
_AUTOBIND_SOCKET_OPTIONS = (16, 76)
"""SO_PASSCRED and SO_PASSPIDFD. With either, even a failed connect gives a socket an abstract name."""
_PAGE_CACHE_ADVICE = (3, 20, 21)
"""MADV_WILLNEED, MADV_COLD and MADV_PAGEOUT."""
_FADV_DONTNEED = 4
_FALLOC_FL_PUNCH_HOLE = 2
_RWF_NOWAIT = 8
"""A read with this flag tells whether a page is cached."""
_FUTEX_FLAGS = 128 | 256
"""FUTEX_PRIVATE_FLAG and FUTEX_CLOCK_REALTIME."""
_FUTEX_OPERATIONS = (0, 1, 9, 10, 3, 4, 5, 6, 7, 8, 13)
"""The allowed futex operations, the most frequent first. FUTEX_WAIT_REQUEUE_PI and FUTEX_CMP_REQUEUE_PI
(11 and 12) are left out: glibc does not use them, and they are the path of CVE-2026-43499.
"""


class Architecture(msgspec.Struct, frozen=True, kw_only=True):
    """A CPU architecture as a seccomp filter sees it."""

    machine: str
    """The name that ``uname -m`` prints."""
    audit_arch: int
    """The AUDIT_ARCH constant from linux/audit.h."""
    o_directory: int
    o_nofollow: int
    """The values of O_DIRECTORY and O_NOFOLLOW."""
    has_x32_abi: bool = False

    @property
    def numbers(self) -> Mapping[str, int]:
        """The number of each system call that the architecture has."""
        return load_syscall_numbers(self.machine)


ARCHITECTURES = {
    "x86_64": Architecture(
        machine="x86_64",
        audit_arch=0xC000_003E,
        o_directory=0o20_0000,
        o_nofollow=0o40_0000,
        has_x32_abi=True,
    ),
    "aarch64": Architecture(
        machine="aarch64", audit_arch=0xC000_00B7, o_directory=0o4_0000, o_nofollow=0o10_0000
    ),
}


@functools.cache
def build_filter(
    arch: Architecture,
    *,
    allow_unmapped_memory: bool = True,
    has_namespaces: bool = True,
    network: bool = False,
    confidential: bool = False,
    overrides: tuple[tuple[str, str], ...] = (),
) -> bytes:
    """Return the filter in the format of bubblewrap's ``--seccomp``.

    Without ``has_namespaces``, it also denies IPC, extended attributes and sockets; ``network`` then allows
    IP sockets.

    Without ``allow_unmapped_memory``, memfd_create, shmget and msgget fail with ENOSYS, because only a
    cgroup can measure their memory. Programs fall back to files.

    With ``confidential``, a program can neither prefetch pages, nor lock them, nor put them into a pipe or
    socket. Such pages would survive their eviction, and could carry a hidden test case to a later run.

    ``overrides`` give single calls another treatment: ``allow``, ``skip``, or the name of an error or a
    check.
    """
    asm = _Assembler()
    # Other ABIs use other call numbers, and would bypass the rules below.
    asm.load(_OFFSET_ARCH)
    asm.jump_unless_equal(arch.audit_arch, "kill")
    asm.load(_OFFSET_NR)
    if arch.has_x32_abi:
        asm.jump(_BPF_JGE, _X32_SYSCALL_BIT, "kill")

    numbers = arch.numbers
    asm.jump_if_equal(numbers["futex"], "futex")  # first, because threads call it often

    labels = dict.fromkeys(syscalls.ALLOWED_CALLS, "allow")
    labels |= dict.fromkeys(syscalls.DENIED_CALLS, "eperm")
    labels |= {
        "clone": "clone",
        "prlimit64": "prlimit",
        "sched_setscheduler": "scheduler",
        "sched_setaffinity": "skip",  # .NET 8 cannot start a thread if it fails
        "socket": "socket",
        "socketpair": "socket" if has_namespaces else "socketpair",
        "ioctl": "ioctl",
        "fcntl": "fcntl",
        # This call is only advice, so it is safe to skip. By evicting pages of /usr, a program could
        # leave a message for a later one.
        "fadvise64": "skip",
        "preadv2": "preadv2",
    }

    if confidential:
        labels |= _CONFIDENTIAL_LABELS
    if not has_namespaces:
        labels |= dict.fromkeys(syscalls.HOST_IPC_CALLS, "enosys")
        labels |= dict.fromkeys(syscalls.OLD_FILE_TIME_CALLS, "eperm")
        # Programs such as cp and ls ignore the failure only if the file system seems to lack them.
        labels |= dict.fromkeys(syscalls.XATTR_CALLS, "eopnotsupp")
    if not allow_unmapped_memory:
        labels |= dict.fromkeys(syscalls.UNMAPPED_MEMORY_CALLS, "enosys")
    labels |= dict(overrides)

    # AArch64 lacks the older calls, such as open and fork.
    _emit_dispatch(asm, {numbers[name]: label for name, label in labels.items() if name in numbers})
    _emit_container_checks(asm)
    _emit_argument_checks(
        asm, _allowed_socket_families(has_namespaces=has_namespaces, network=network)
    )
    return asm.assemble()


def build_container_filter(
    arch: Architecture,
    *,
    is_single_user: bool,
    allow_inotify: bool = False,
    has_volume: bool = False,
    confidential: bool = False,
) -> bytes:
    """Return the filter of a container, which follows Docker's default profile.

    With ``has_volume``, programs may reserve disk space, because their file system bounds it.
    """
    labels = dict.fromkeys(syscalls.CONTAINER_CALLS, "allow")
    labels["prlimit64"] = "prlimit_except_init"
    labels["fadvise64"] = "fadvise"
    labels["fallocate"] = "allow" if has_volume else "fallocate"
    if allow_inotify:
        labels |= dict.fromkeys(syscalls.INOTIFY_CALLS, "allow")
    if is_single_user:
        labels |= dict.fromkeys(syscalls.OWNERSHIP_CALLS, "skip")
    return build_filter(arch, confidential=confidential, overrides=tuple(labels.items()))


def _emit_container_checks(asm: _Assembler) -> None:
    asm.label("prlimit_except_init")
    asm.load(_OFFSET_ARG0)
    asm.jump_if_equal(1, "eperm")
    asm.ret(_RET_ALLOW)
    asm.label("fadvise")  # evicting shared pages could leave a message for another sandbox
    asm.load(_OFFSET_ARG3)
    asm.jump_if_equal(_FADV_DONTNEED, "skip")
    asm.ret(_RET_ALLOW)
    asm.label("fallocate")  # reserving space could fill the disk between two measurements
    asm.load(_OFFSET_ARG1)
    asm.jump(_BPF_JSET, _FALLOC_FL_PUNCH_HOLE, "allow")
    asm.ret(_RET_ERRNO | errno.EOPNOTSUPP)


def _emit_dispatch(asm: _Assembler, labels: Mapping[int, str]) -> None:
    """Jump to the label of the call's number, with one comparison per range. Others fail with ENOSYS."""
    for number in range(max(labels) + 1):
        label = labels.get(number, "enosys")
        if label != labels.get(number + 1, "enosys"):
            asm.jump_if_below(number + 1, label)
    asm.ret(_RET_ERRNO | errno.ENOSYS)


def _allowed_socket_families(*, has_namespaces: bool, network: bool) -> tuple[int, ...]:
    if has_namespaces:
        return _AF_UNIX, _AF_NETLINK, *_INET_FAMILIES
    return _INET_FAMILIES if network else ()


def _emit_argument_checks(asm: _Assembler, families: tuple[int, ...]) -> None:
    asm.label("clone")
    asm.load(_OFFSET_ARG0)
    asm.jump(_BPF_JSET, _CLONE_NAMESPACE_FLAGS, "eperm")
    asm.ret(_RET_ALLOW)

    asm.label("prlimit")  # only on the caller: changing init's limits would affect later commands
    asm.load(_OFFSET_ARG0)
    asm.jump_unless_equal(0, "eperm")
    asm.ret(_RET_ALLOW)

    asm.label("scheduler")  # Mono sets the default policy, and prints a warning if that fails
    asm.load(_OFFSET_ARG1)
    asm.jump_unless_equal(0, "eperm")
    asm.ret(_RET_ALLOW)

    # Connection-oriented Unix pairs only: a datagram socket can send to any address.
    asm.label("socketpair")
    asm.load(_OFFSET_ARG0)
    asm.jump_unless_equal(_AF_UNIX, "eafnosupport")
    asm.load(_OFFSET_ARG1)
    asm.jump(_BPF_JSET, _SOCK_DGRAM_BIT, "eafnosupport")
    asm.ret(_RET_ALLOW)

    asm.label("socket_or_unix_stream")
    asm.load(_OFFSET_ARG0)
    asm.jump_unless_equal(_AF_UNIX, "socket")
    asm.load(_OFFSET_ARG1)
    asm.keep_bits(_SOCK_TYPE_MASK)
    asm.jump_if_equal(_SOCK_STREAM, "allow")

    asm.label("socket")
    asm.load(_OFFSET_ARG0)
    for family in families:
        asm.jump_if_equal(family, "netlink" if family == _AF_NETLINK else "allow")
    asm.ret(_RET_ERRNO | errno.EAFNOSUPPORT)

    asm.label("netlink")
    asm.load(_OFFSET_ARG2)
    asm.jump_if_equal(_NETLINK_ROUTE, "allow")

    asm.label("eafnosupport")
    asm.ret(_RET_ERRNO | errno.EAFNOSUPPORT)

    asm.label("ioctl")
    asm.load(_OFFSET_ARG1)
    for request in (*_TTY_INJECTION_IOCTLS, *_CHATTR_IOCTLS, *_PREALLOCATION_IOCTLS):
        asm.jump_if_equal(request, "eperm")
    asm.ret(_RET_ALLOW)

    asm.label("futex")
    asm.load(_OFFSET_ARG1)
    asm.clear_bits(_FUTEX_FLAGS)
    for operation in _FUTEX_OPERATIONS:
        asm.jump_if_equal(operation, "allow")
    asm.ret(_RET_ERRNO | errno.ENOSYS)

    asm.label("madvise")
    asm.load(_OFFSET_ARG2)
    for advice in _PAGE_CACHE_ADVICE:
        asm.jump_if_equal(advice, "skip")
    asm.ret(_RET_ALLOW)

    asm.label("preadv2")
    asm.load(_OFFSET_ARG5)
    asm.jump(_BPF_JSET, _RWF_NOWAIT, "eopnotsupp")
    asm.ret(_RET_ALLOW)

    asm.label("eopnotsupp")  # as on a file system without the flag
    asm.ret(_RET_ERRNO | errno.EOPNOTSUPP)

    asm.label("mmap")
    asm.load(_OFFSET_ARG3)
    asm.jump(_BPF_JSET, _MAP_LOCKED, "eperm")
    asm.ret(_RET_ALLOW)

    asm.label("setsockopt")
    asm.load(_OFFSET_ARG2)
    asm.jump_if_equal(_SO_ZEROCOPY, "einval")
    asm.ret(_RET_ALLOW)

    asm.label("fcntl")
    asm.load(_OFFSET_ARG1)
    for command in _DENIED_FCNTLS:
        asm.jump_if_equal(command, "einval")

    asm.label("allow")
    asm.ret(_RET_ALLOW)
    asm.label("skip")  # returns 0 without running the call
    asm.ret(_RET_ERRNO)
    asm.label("eperm")
    asm.ret(_RET_ERRNO | errno.EPERM)
    asm.label("einval")  # as if the file system or kernel lacked the feature
    asm.ret(_RET_ERRNO | errno.EINVAL)
    asm.label("enosys")
    asm.ret(_RET_ERRNO | errno.ENOSYS)
    asm.label("kill")
    asm.ret(_RET_KILL_PROCESS)


def build_landlock_filter(
    arch: Architecture, landlock_version: int, *, network: bool = False
) -> bytes:
    """Return the filter that closes what this version of Landlock leaves open. It applies to the init and
    its programs, passes some calls to the monitor, and allows the calls that it does not name.
    """
    labels = dict.fromkeys(list_supervised_calls(landlock_version), "notify")
    open_check = "truncation" if landlock_version < TRUNCATE_VERSION else "access_mode"
    labels |= {
        "seccomp": "seccomp",
        "rt_sigaction": "sigaction",
        "open": f"open_{open_check}",
        "openat": f"openat_{open_check}",
        "openat2": "enosys",  # BPF cannot read its flags. Libraries fall back to openat.
        "linkat": "linkat",
        "unlinkat": "unlinkat",
        "ioctl": "ioctl_with_network" if network else "ioctl",
        "setsockopt": "allow" if network else "setsockopt",
    }

    if landlock_version < SCOPE_VERSION:
        labels["fcntl"] = "fcntl"
    if network:  # such a program shares the host's abstract names with every backend
        labels["bind"] = "allow"
    elif landlock_version < UNIX_SOCKET_VERSION:
        labels["bind"] = "eperm"  # even a socket of a pair could take an abstract name

    asm = _Assembler()
    asm.load(_OFFSET_ARCH)
    asm.jump_unless_equal(arch.audit_arch, "allow")  # the main filter kills these
    asm.load(_OFFSET_NR)

    numbers = arch.numbers
    for name, label in labels.items():
        if name in numbers:
            asm.jump_if_equal(numbers[name], label)
    asm.ret(_RET_ALLOW)
    _emit_landlock_checks(asm, arch)
    return asm.assemble()


def list_program_overrides(landlock_version: int) -> tuple[tuple[str, str], ...]:
    """Return the ``overrides`` of the main filter for this version of Landlock: what it makes safe, and
    calls that the init needs, so that ``build_landlock_filter`` cannot deny them.
    """
    if landlock_version >= UNIX_SOCKET_VERSION:
        return (("socket", "socket_or_unix_stream"),)
    if landlock_version >= SCOPE_VERSION:
        return ()
    # The descriptor could be replaced after the monitor has checked it. Libraries fall back to kill.
    return (("pidfd_send_signal", "enosys"),)


def _emit_redirection_checks(asm: _Assembler, arch: Architecture) -> None:
    """Notify the monitor of calls that look like those of shm_open, sem_open, their unlink functions and
    tmpfile. BPF cannot read paths, and notifying it of every call would be slow.
    """
    asm.label("openat_redirection")
    asm.load(_OFFSET_ARG0)
    asm.jump_unless_equal(_AT_FDCWD, "allow")
    asm.load(_OFFSET_ARG2)
    asm.jump_always("open_flags")

    asm.label("open_redirection")
    asm.load(_OFFSET_ARG1)

    asm.label("open_flags")
    asm.jump(_BPF_JSET, O_TMPFILE_BIT, "notify")
    asm.jump(_BPF_JSET, O_PATH | arch.o_directory, "allow")
    asm.jump(_BPF_JSET, arch.o_nofollow, "notify")
    asm.keep_bits(_CREATE_NEW_FLAGS)
    asm.jump_if_equal(_CREATE_NEW_FLAGS, "notify")
    asm.ret(_RET_ALLOW)

    for call, flags_offset in (("linkat", _OFFSET_ARG4), ("unlinkat", _OFFSET_ARG2)):
        asm.label(call)
        asm.load(_OFFSET_ARG0)
        asm.jump_unless_equal(_AT_FDCWD, "allow")
        asm.load(flags_offset)
        asm.jump_if_equal(0, "notify")
        asm.ret(_RET_ALLOW)


def _emit_landlock_checks(asm: _Assembler, arch: Architecture) -> None:
    # If the monitor died, a program with a listener of its own could approve its supervised calls.
    asm.label("seccomp")
    asm.load(_OFFSET_ARG1)
    asm.jump(_BPF_JSET, _SECCOMP_FILTER_FLAG_NEW_LISTENER, "eperm")
    asm.ret(_RET_ALLOW)

    asm.label("sigaction")  # only calls that set the action of SIGCHLD
    asm.load(_OFFSET_ARG0)
    asm.jump_unless_equal(signal.SIGCHLD, "allow")
    asm.load(_OFFSET_ARG1)
    asm.jump_unless_equal(0, "notify")
    asm.load(_OFFSET_ARG1 + _HIGH_WORD)
    asm.jump_unless_equal(0, "notify")
    asm.ret(_RET_ALLOW)

    for call, flags_offset in (("open", _OFFSET_ARG1), ("openat", _OFFSET_ARG2)):
        # Landlock checks only the right to read, but the kernel truncates the file.
        asm.label(f"{call}_truncation")
        asm.load(flags_offset)
        asm.keep_bits(_ACCESS_MODE_MASK | os.O_TRUNC)
        asm.jump_if_equal(os.O_RDONLY | os.O_TRUNC, "eacces")

        # Access mode 3 is neither reading nor writing, so Landlock allows it for every file and device.
        asm.label(f"{call}_access_mode")
        asm.load(flags_offset)
        asm.keep_bits(_ACCESS_MODE_MASK)
        asm.jump_if_equal(_ACCESS_MODE_MASK, "eacces")
        asm.jump_always(f"{call}_redirection")

    _emit_redirection_checks(asm, arch)

    asm.label("setsockopt")  # the level needs no check, because Unix sockets have only one
    asm.load(_OFFSET_ARG2)
    for option in _AUTOBIND_SOCKET_OPTIONS:
        asm.jump_if_equal(option, "eperm")
    asm.ret(_RET_ALLOW)

    asm.label("ioctl_with_network")  # any socket can query the host's interfaces
    asm.load(_OFFSET_ARG1)
    for request in _INTERFACE_QUERY_IOCTLS:
        asm.jump_if_equal(request, "allow")

    # This leaves out the requests of device drivers, FIOSETOWN, SIOCSPGRP and FIOASYNC, and those of file
    # systems, with which the owner of a file can change it through a read-only descriptor.
    asm.label("ioctl")
    asm.load(_OFFSET_ARG1)
    for request in _DESCRIPTOR_IOCTLS:
        asm.jump_if_equal(request, "allow")
    asm.ret(_RET_ERRNO | errno.ENOTTY)

    asm.label("fcntl")
    asm.load(_OFFSET_ARG1)
    for command in _SET_OWNER_FCNTLS:
        asm.jump_if_equal(command, "eperm")
    asm.jump_unless_equal(_F_SETFL, "allow")
    asm.load(_OFFSET_ARG2)
    # On a terminal, this flag alone makes the foreground process group the owner.
    asm.jump(_BPF_JSET, os.O_ASYNC, "eperm")

    asm.label("allow")
    asm.ret(_RET_ALLOW)
    asm.label("notify")
    asm.ret(_RET_USER_NOTIF)
    asm.label("eperm")
    asm.ret(_RET_ERRNO | errno.EPERM)
    asm.label("eacces")
    asm.ret(_RET_ERRNO | errno.EACCES)
    asm.label("enosys")
    asm.ret(_RET_ERRNO | errno.ENOSYS)


class _Assembler:
    """A minimal BPF assembler. Jumps name labels, which ``assemble`` resolves to offsets."""

    def __init__(self) -> None:
        self._instructions: list[tuple[int, int, str, str]] = []
        self._labels: dict[str, int] = {}

    def load(self, offset: int) -> None:
        self._instructions.append((_BPF_LOAD, offset, "", ""))

    def clear_bits(self, bits: int) -> None:
        self._instructions.append((_BPF_AND, ~bits & 0xFFFF_FFFF, "", ""))

    def keep_bits(self, bits: int) -> None:
        self._instructions.append((_BPF_AND, bits, "", ""))

    def ret(self, value: int) -> None:
        self._instructions.append((_BPF_RET, value, "", ""))

    def jump(self, operation: int, value: int, target: str) -> None:
        self._instructions.append((operation, value, target, ""))

    def jump_always(self, target: str) -> None:
        self.jump(_BPF_JGE, 0, target)  # the comparison is unsigned

    def jump_if_equal(self, value: int, target: str) -> None:
        self.jump(_BPF_JEQ, value, target)

    def jump_unless_equal(self, value: int, target: str) -> None:
        self._instructions.append((_BPF_JEQ, value, "", target))

    def jump_if_below(self, value: int, target: str) -> None:
        self._instructions.append((_BPF_JGE, value, "", target))

    def label(self, name: str) -> None:
        self._labels[name] = len(self._instructions)

    def assemble(self) -> bytes:
        return b"".join(
            struct.pack(
                "<HBBI",
                operation,
                self._jump_offset(index, if_true),
                self._jump_offset(index, if_false),
                value,
            )
            for index, (operation, value, if_true, if_false) in enumerate(self._instructions)
        )

    def _jump_offset(self, index: int, label: str) -> int:
        return self._labels[label] - index - 1 if label else 0

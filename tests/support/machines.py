"""The machines on which people first try Accord, imitated with fewer capabilities and a seccomp filter.

As root, this runs a command on one of them. It needs only the standard library:

    python3 tests/support/machines.py MACHINE UID COMMAND...

``UID`` is the ordinary user. It is ignored if the machine's user is root.
"""

from __future__ import annotations

import ctypes
import errno
import os
import struct
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

_DOCKER_CAPABILITIES = 0xA804_25FB
_LAST_CAPABILITY = 40
# The numbers of x86-64.
_CLONE = 56
_NO_NAMESPACES = {_CLONE: errno.EPERM, 272: errno.EPERM, 308: errno.EPERM, 435: errno.ENOSYS}
"""clone with a flag for a namespace, unshare, setns and clone3, as in Docker's default profile."""
_NO_LANDLOCK = {444: errno.ENOSYS}
_NO_PIDFDS = {424: errno.ENOSYS, 434: errno.ENOSYS}

_CLONE_NAMESPACE_FLAGS = 0x7E02_0000
_CLONE_NEWNS = 0x2_0000
_MS_RDONLY = 1
_MS_RECURSIVE_PRIVATE = 0x4_4000
_PR_SET_SECCOMP = 22
_PR_CAPBSET_DROP = 24
_SECCOMP_MODE_FILTER = 2
_BPF_LOAD = 0x20
_BPF_JUMP_IF_EQUAL = 0x15
_BPF_JUMP_IF_SET = 0x45
_BPF_RETURN = 0x06
_RETURN_ERRNO = 0x5_0000
_RETURN_ALLOW = 0x7FFF_0000
_FIRST_ARGUMENT_OFFSET = 16


@dataclass(frozen=True, kw_only=True)
class Machine:
    """What a machine withholds, and what Accord should make of it."""

    isolation: str
    """The expected isolation level. ``bwrap`` stands for all levels with namespaces."""
    root_capabilities: int | None = None
    """The mask of root's capabilities, or None if the user is an ordinary one."""
    refused_calls: Mapping[int, int] = field(default_factory=dict)
    """The error of each system call that fails."""
    landlock_version: int | None = None
    """The version that Accord sees, if not the kernel's."""
    python_version: str = ""
    """The version on the bare machine, if not Debian's."""


MACHINES = {
    "debian": Machine(isolation="bwrap"),
    "default-container": Machine(
        isolation="landlock", root_capabilities=_DOCKER_CAPABILITIES, refused_calls=_NO_NAMESPACES
    ),
    "container-with-advised-options": Machine(
        isolation="bwrap", root_capabilities=_DOCKER_CAPABILITIES
    ),
    "container-without-capabilities": Machine(
        isolation="landlock", root_capabilities=0, refused_calls=_NO_NAMESPACES
    ),
    "no-user-namespaces": Machine(isolation="landlock", refused_calls=_NO_NAMESPACES),
    "ubuntu-24.04": Machine(
        isolation="landlock",
        refused_calls=_NO_NAMESPACES,
        landlock_version=4,
        python_version="3.12.1",
    ),
    "gvisor": Machine(
        isolation="none",
        root_capabilities=_DOCKER_CAPABILITIES,
        refused_calls=_NO_NAMESPACES | _NO_LANDLOCK | _NO_PIDFDS,
    ),
}

_libc = ctypes.CDLL(None, use_errno=True)


def build_launcher(name: str, uid: int = 0) -> list[str]:
    """Return the words that run the command after them on the named machine."""
    return [sys.executable, "-I", __file__, name, str(uid)]


def enter(machine: Machine, uid: int) -> None:
    """Restrict this process, and everything that it starts."""
    _hide_cgroups()
    _refuse_calls(machine.refused_calls)
    if machine.root_capabilities is None:
        os.setgroups([])
        os.setresgid(uid, uid, uid)
        os.setresuid(uid, uid, uid)
        return
    for capability in range(_LAST_CAPABILITY + 1):
        if not machine.root_capabilities >> capability & 1:
            _check(
                _libc.prctl(_PR_CAPBSET_DROP, capability, 0, 0, 0)
            )  # it is lost at the next exec


def _hide_cgroups() -> None:
    _check(_libc.unshare(_CLONE_NEWNS))
    _check(_libc.mount(None, b"/", None, _MS_RECURSIVE_PRIVATE, None))
    _check(_libc.mount(b"none", b"/sys/fs/cgroup", b"tmpfs", _MS_RDONLY, None))


def _refuse_calls(error_by_number: Mapping[int, int]) -> None:
    if not error_by_number:
        return
    instructions = []
    for number, error in error_by_number.items():
        instructions.append((_BPF_LOAD, 0, 0, 0))
        if number == _CLONE:
            instructions.append((_BPF_JUMP_IF_EQUAL, 0, 3, number))
            instructions.append((_BPF_LOAD, 0, 0, _FIRST_ARGUMENT_OFFSET))
            instructions.append((_BPF_JUMP_IF_SET, 0, 1, _CLONE_NAMESPACE_FLAGS))
        else:
            instructions.append((_BPF_JUMP_IF_EQUAL, 0, 1, number))
        instructions.append((_BPF_RETURN, 0, 0, _RETURN_ERRNO | error))
    instructions.append((_BPF_RETURN, 0, 0, _RETURN_ALLOW))
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *row) for row in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    _check(_libc.prctl(_PR_SET_SECCOMP, _SECCOMP_MODE_FILTER, program, 0, 0))


def _check(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def main(name: str, uid: str, *command: str) -> None:
    machine = MACHINES[name]
    enter(machine, int(uid))
    if machine.landlock_version is not None:
        wrapper = str(Path(__file__).with_name("landlock_abi.py"))
        command = (sys.executable, wrapper, str(machine.landlock_version), *command)
    os.execvp(command[0], command)  # noqa: S606 - no shell is needed


if __name__ == "__main__":
    main(*sys.argv[1:])

"""The init's privileges, and how a child drops its own before it runs a program.

As root without a user namespace, the init keeps uid 0 as its real and saved uid but has no
capabilities, and programs run as the slot's uid: an unprivileged uid that no other running task
has. For sandboxes without any namespaces, see landlock_init.py.
"""

from __future__ import annotations

import _ctypes
import _signal  # type: ignore[import-not-found]  # built in; signal itself costs 5 ms
import os
import resource

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

_PR_CAPBSET_DROP = 24
_MAX_CAPABILITIES = 64
_CAPSET_HEADER = (0x2008_0522).to_bytes(4, "little") + bytes(4)
"""The header for capset(2): _LINUX_CAPABILITY_VERSION_3, and pid 0 for the caller."""
RLIMIT_NPROC = 6


def decode_rlimit(value: int) -> int:
    """Turn -1 into RLIM_INFINITY, which is positive from Python 3.15 on."""
    return resource.RLIM_INFINITY if value == -1 else value


def drop_capabilities() -> None:
    """Give up all capabilities. With no_new_privs, not even uid 0 regains them at an exec."""
    libc = _ctypes.dlopen(None, 0)  # type: ignore[arg-type]  # the process itself
    if _ctypes.call_function(_ctypes.dlsym(libc, "capset"), (_CAPSET_HEADER, bytes(24))) != 0:
        raise SystemExit("the init cannot drop its capabilities")


class Confinement:
    """Backend-specific hooks of the init. The defaults suit bubblewrap with a user namespace.

    ``shares_host_namespaces`` is True if System V IPC objects and sockets are the host's.
    """

    shares_host_namespaces = False

    def set_up_init(self, root_fds: Sequence[int]) -> None:
        """Prepare the init, once, before it serves requests. ``root_fds`` are the writable directories."""

    def adjust_argv(self, argv: list[bytes]) -> list[bytes]:
        return argv

    def adjust_env(self, env: dict[bytes, bytes]) -> dict[bytes, bytes]:
        return env

    def adjust_rlimits(self, rlimits: list[tuple[int, int, int]]) -> list[tuple[int, int, int]]:
        """Return the program's rlimits as (number, soft, hard)."""
        return rlimits

    def confine_child(self) -> None:
        """Confine a forked child before it execs the program."""

    def kill_other_processes(self) -> None:
        """Kill every other process in the sandbox. This is race-free: a process with a pending signal
        cannot fork.
        """
        try:
            os.kill(-1, _signal.SIGKILL)
        except ProcessLookupError:  # there is nothing else
            return


class RootConfinement(Confinement):
    """The init's confinement for bubblewrap running as root without a user namespace."""

    def __init__(self, uid: int) -> None:
        self._uid = uid

    def set_up_init(self, root_fds: Sequence[int]) -> None:
        """Give the writable directories to the programs' uid, and drop all capabilities permanently."""
        for root in root_fds:
            os.fchown(root, self._uid, self._uid)
        os.setgroups([])
        os.setresgid(self._uid, self._uid, self._uid)
        libc = _ctypes.dlopen(None, 0)  # type: ignore[arg-type]  # the process itself
        prctl = _ctypes.dlsym(libc, "prctl")
        for capability in range(_MAX_CAPABILITIES):
            _ctypes.call_function(prctl, (_PR_CAPBSET_DROP, capability, 0, 0, 0))
        os.setresuid(0, self._uid, 0)  # so programs cannot signal, trace or limit the init
        drop_capabilities()

    def adjust_rlimits(self, rlimits: list[tuple[int, int, int]]) -> list[tuple[int, int, int]]:
        """Subtract the init from the process limit, because it does not count against the slot's uid."""
        return [
            (number, soft - 1, hard - 1) if number == RLIMIT_NPROC else (number, soft, hard)
            for number, soft, hard in rlimits
        ]

    def confine_child(self) -> None:
        """Switch to the slot's uid permanently."""
        os.setresuid(self._uid, self._uid, self._uid)

"""The rights of the init in a box, and how a child gives up its own before it becomes a program.

As root without a user namespace, the init has the uid of root but none of its rights, and programs have the
slot's uid. For boxes without any namespaces see landlock_init.py.
"""

from __future__ import annotations

import _ctypes
import _signal  # type: ignore[import-not-found]  # built in; signal itself costs 5 ms
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

_PR_CAPBSET_DROP = 24
_CAPABILITIES = 64
_HEADER = (0x2008_0522).to_bytes(4, "little") + bytes(4)
"""_LINUX_CAPABILITY_VERSION_3, of the caller."""
NPROC = 6
"""RLIMIT_NPROC."""


class Confinement:
    """For boxes of bubblewrap. ``shared``: the kernel's tables (System V, sockets) are the machine's."""

    shared = False

    def enter(self, roots: Sequence[int]) -> None:
        """Prepare the init, once, before anything else. ``roots`` are the places that can be written."""

    def env(self, given: dict[bytes, bytes]) -> dict[bytes, bytes]:
        return given

    def limits(self, given: list[tuple[int, ...]]) -> list[tuple[int, ...]]:
        """Return a program's limits: number, soft, hard."""
        return given

    def become(self) -> None:
        """Confine the child of a fork, before it becomes the program."""

    def kill_the_rest(self) -> None:
        """Kill everything else in the box at once: a process with a signal waiting cannot fork."""
        try:
            os.kill(-1, _signal.SIGKILL)
        except ProcessLookupError:  # there is nothing else
            return


class RootConfinement(Confinement):
    """The init of a box in which there is no other user namespace than the machine's."""

    def __init__(self, uid: int) -> None:
        self._uid = uid

    def enter(self, roots: Sequence[int]) -> None:
        """Give the box's places to the slot's uid, and all rights away for ever."""
        for root in roots:
            os.fchown(root, self._uid, self._uid)
        os.setgroups([])
        os.setresgid(self._uid, self._uid, self._uid)
        libc = _ctypes.dlopen(None, 0)  # type: ignore[arg-type]  # the process itself
        prctl = _ctypes.dlsym(libc, "prctl")
        for capability in range(_CAPABILITIES):
            _ctypes.call_function(prctl, (_PR_CAPBSET_DROP, capability, 0, 0, 0))
        os.setresuid(0, self._uid, 0)  # whom no program may signal, trace or limit
        if _ctypes.call_function(_ctypes.dlsym(libc, "capset"), (_HEADER, bytes(24))) != 0:
            raise SystemExit("the init cannot give its rights away")

    def limits(self, given: list[tuple[int, ...]]) -> list[tuple[int, ...]]:
        """Return the limits without the init, which does not count as a process of the slot's uid."""
        return [
            (number, soft - 1, hard - 1) if number == NPROC else (number, soft, hard)
            for number, soft, hard in given
        ]

    def become(self) -> None:
        """Take the slot's uid for ever."""
        os.setresuid(self._uid, self._uid, self._uid)

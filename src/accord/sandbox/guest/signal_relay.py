"""Keeps signals inside a sandbox on kernels whose Landlock has no scopes.

The kernel runs a program's call only if the target cannot change after the check: the caller's own
thread, process or process group. Any other pid could be reused in between, so the monitor sends those
signals itself (see process_signals.py).
"""

from __future__ import annotations

import errno
import os
import struct
import time

from accord.sandbox.guest.process_signals import EXIT_POLL_SECONDS, is_dying, signal_descendant
from accord.sandbox.guest.process_tree import descendants

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

SIGNAL_CALLS = ("kill", "tkill", "tgkill", "rt_sigqueueinfo", "rt_tgsigqueueinfo")
"""The calls that name the target of a signal by its pid."""
SIGINFO_BYTES = 128
_SIGINFO_HEAD = struct.Struct("=iii4xiI")
"""The signal, error, code, and the sender's pid and uid."""
_SI_QUEUE = -1
_OWN_GROUP = 0
_ALL_PROCESSES = -1
_MAX_EXIT_POLLS = 500
"""How often to check whether killed processes have exited, before ``kill`` returns anyway."""


def targets_caller(call: str, caller_tid: int, target: int) -> bool:
    """Return whether a call with the first argument ``target`` can reach only the caller's own thread,
    process or process group.
    """
    if call == "tkill":
        return target == caller_tid
    if call == "kill" and target == _OWN_GROUP:
        # Each program starts a new session, and no process group spans two sessions.
        return True
    # For tgkill, the kernel checks that the thread belongs to this process.
    return target == _read_process_id(caller_tid)


def relay_kill(init_pid: int, caller_tid: int, target: int, signum: int) -> None:
    """Perform ``kill(target, signum)`` on the init's descendants only. Raises OSError as that call does."""
    caller_pid = _read_process_id(caller_tid)
    # The kernel lets us name the caller as the sender only with the code of sigqueue.
    head = _SIGINFO_HEAD.pack(signum, 0, _SI_QUEUE, caller_pid, os.getuid())
    siginfo = head.ljust(SIGINFO_BYTES, b"\0")
    if target > 0:
        signal_descendant(init_pid, target, signum, siginfo)
        _wait_for_exits([target])
    elif target == _ALL_PROCESSES:
        _wait_for_exits(_signal_all(init_pid, signum, siginfo, lambda pid: pid != caller_pid))
    else:
        _wait_for_exits(
            _signal_all(init_pid, signum, siginfo, lambda pid: os.getpgid(pid) == -target)
        )


def _signal_all(
    init_pid: int, signum: int, siginfo: bytes, is_target: Callable[[int], bool]
) -> list[int]:
    """Signal the selected descendants of the init, and return them. Raises ProcessLookupError for none."""
    seen: set[int] = set()
    signaled = []
    # A fork may have been under way. No further one starts, because the monitor would have to admit it.
    while pids := [pid for pid in descendants(init_pid) if pid not in seen]:
        seen.update(pids)
        for pid in pids:
            try:
                if is_target(pid):
                    signal_descendant(init_pid, pid, signum, siginfo)
                    signaled.append(pid)
            except (ProcessLookupError, PermissionError):  # it has exited
                continue
    if not signaled:
        raise ProcessLookupError(errno.ESRCH, "no such process")
    return signaled


def _wait_for_exits(pids: list[int]) -> None:
    """Wait briefly for those of these processes that are dying.

    A signal interrupts a supervised call until the monitor has received it. In ``kill $a $b``, the SIGCHLD
    for the first process would often make the second call fail with EINTR.
    """
    for _ in range(_MAX_EXIT_POLLS):
        while pids and not is_dying(pids[-1]):
            pids.pop()
        if not pids:
            return
        time.sleep(EXIT_POLL_SECONDS)  # noqa: TID251 - no Clock in the sandbox


def _read_process_id(tid: int) -> int:
    with open(f"/proc/{tid}/status", "rb") as file:  # noqa: PTH123 - pathlib is slow to import
        # The kernel escapes line breaks in the name that precedes this field.
        return int(file.read().partition(b"\nTgid:")[2].split(maxsplit=1)[0])

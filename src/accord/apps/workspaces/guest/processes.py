"""Lets a workspace's pid 1 see the files at one instant, although other processes may be changing them.

An ordinary user has no cgroup freezer, so this uses SIGSTOP. That cuts blocking system calls short, so it is
the last resort, and spares the processes that sleep.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # built in; signal itself costs 5 ms
import contextlib
import os
import time

from accord.sandbox.guest.image_init import call_libc

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator
    from typing import TypeVar

    T = TypeVar("T")

_STOP_TIMEOUT_SECONDS, _POLL_SECONDS = 30.0, 0.0005
_MAX_PARTIAL_ATTEMPTS = 3
"""After these, even the sleeping processes are stopped."""
_TGKILL_SYSCALL = {"x86_64": 234, "aarch64": 131}[os.uname().machine]
_STOPPED_STATES = (b"T", b"t", b"Z", b"X")
_VFORK_WAIT_CHANNELS = (b"kernel_clone", b"wait_for_vfork_done")


class _Thread:
    """A thread's state at one moment. Creating it raises OSError if the thread has ended."""

    def __init__(self, pid: str, tid: str) -> None:
        directory = f"/proc/{pid}/task/{tid}"
        status = dict(line.split(b":", 1) for line in _read(f"{directory}/status").split(b"\n"))
        self.pid, self.tid, self.parent = int(pid), int(tid), int(status[b"PPid"])
        self.group, self.session = (int(status[name].split()[-1]) for name in (b"NSpgid", b"NSsid"))
        self.state = status[b"State"].strip()[:1]
        switches = status[b"voluntary_ctxt_switches"], status[b"nonvoluntary_ctxt_switches"]
        self.activity = tid, self.state, switches
        """The same at two moments only if it has not run, or has not paused, in between."""
        self.is_stopped = self.state in _STOPPED_STATES
        has_sigstop = int(status[b"ShdPnd"], 16) >> (_signal.SIGSTOP - 1) & 1
        self.is_stopping = self.state == b"T" or bool(has_sigstop)
        """Whether its process has been told to stop."""
        # The caller of vfork takes no signal until its child goes on, and that may be stopped.
        self.is_held = self.is_stopped or (
            self.state == b"D" and _read(f"{directory}/wchan").startswith(_VFORK_WAIT_CHANNELS)
        )
        """Whether it cannot run, even if what it waits for arrives."""
        self.is_idle = self.is_held or self.state == b"S"


def _read(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.read().rstrip()


def list_pids() -> list[str]:
    """Return all but the caller's, which must be 1."""
    return [name for name in os.listdir("/proc") if name.isdigit() and name != "1"]


def _list_threads() -> Iterator[_Thread]:
    for pid in list_pids():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
            for tid in os.listdir(f"/proc/{pid}/task"):
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    yield _Thread(pid, tid)


def _read_latest_pid() -> bytes:
    """It changes for any new thread, even one that has ended before a list could show it."""
    return _read("/proc/loadavg").split()[-1]


def call_consistently(read: Callable[[], tuple[T, Callable[[], bool]]]) -> T:
    """Return the result of a call of ``read`` that no process has disturbed.

    ``read`` also returns a function that tells whether what it has read is still the same. If it is not, the
    processes that have run are stopped for another call. Raises OSError if the last call does, or if a
    process does not stop.
    """
    stopped: dict[int, bool] = {}
    try:
        for _ in range(_MAX_PARTIAL_ATTEMPTS):
            latest_pid, before = _read_latest_pid(), [*_list_threads()]
            with contextlib.suppress(OSError):  # a process may have caused it
                result, is_unchanged = read()
                has_run = _list_sleepers(before) != {thread.pid for thread in before}
                if (not has_run and _read_latest_pid() == latest_pid) or is_unchanged():
                    return result
            _stop(stopped, spared=_list_sleepers(before))
        _stop(stopped, spared=())
        return read()[0]
    finally:
        for pid in filter(stopped.get, reversed(stopped)):
            with contextlib.suppress(ProcessLookupError):  # it has been killed
                os.kill(pid, _signal.SIGCONT)


def _list_sleepers(before: list[_Thread]) -> set[int]:
    """Return the pids of those among these threads' processes that have not run since."""
    now = {thread.activity for thread in _list_threads()}
    active = {thread.pid for thread in before if not (thread.is_idle and thread.activity in now)}
    return {thread.pid for thread in before} - active


def _list_guardians(threads: list[_Thread]) -> dict[int, set[int]]:
    """Return, by pid, the processes that must stop before it and continue after it.

    A parent's ``wait`` would report the stop, and a shell would put its foreground job in the background.
    And a process group with a stopped member gets SIGHUP when its last link to the rest of its session exits.
    """
    by_pid = {thread.pid: thread for thread in threads}
    links: dict[int, set[int]] = {}
    for child in by_pid.values():
        parent = by_pid.get(child.parent)
        if parent and parent.session == child.session and parent.group != child.group:
            links.setdefault(child.group, set()).add(child.pid)
    return {
        pid: {thread.parent} if thread.parent in by_pid else links.get(thread.group, set())
        for pid, thread in by_pid.items()
    }


def _stop(stopped: dict[int, bool], spared: Collection[int]) -> None:
    """Stop all processes but the spared ones that guard no other.

    Add them to ``stopped`` in that order: with False if someone else was first.
    """
    deadline, previous = time.monotonic() + _STOP_TIMEOUT_SECONDS, None
    while time.monotonic() < deadline:
        latest_pid, threads = _read_latest_pid(), [*_list_threads()]
        guardians = _list_guardians(threads)
        targets = guardians.keys() - spared
        while more := set().union(*(guardians[pid] for pid in targets)) - targets:
            targets |= more
        threads = [thread for thread in threads if thread.pid in targets]
        running = {thread.pid for thread in threads if not thread.is_held}
        activity = latest_pid, [thread.activity for thread in threads]
        if not running and (spared or activity == previous):  # the caller checks a partial stop
            return
        stopping = {thread.pid for thread in threads if thread.is_stopping}
        for thread in threads:
            if not thread.is_stopped and running.isdisjoint(guardians[thread.pid]):
                stopped.setdefault(thread.pid, thread.pid not in stopping)
                # A signal to the process can get stuck in one thread, such as one that is traced.
                with contextlib.suppress(ProcessLookupError):  # it has ended
                    call_libc("syscall", _TGKILL_SYSCALL, thread.pid, thread.tid, _signal.SIGSTOP)
        previous = activity
        time.sleep(_POLL_SECONDS)
    raise TimeoutError(f"A process did not stop within {_STOP_TIMEOUT_SECONDS:.0f} s")

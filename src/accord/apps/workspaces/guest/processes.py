"""Lets a workspace's pid 1 work while no other process runs, so that it sees the files at one instant.

An ordinary user has no cgroup freezer, so this uses SIGSTOP. A process can notice that, so it is spared
if all of them sleep anyway.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # built in; signal itself costs 5 ms
import contextlib
import os
import time

from accord.sandbox.guest.image_init import call_libc

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import TypeVar

    T = TypeVar("T")

_STOP_TIMEOUT_SECONDS, _POLL_SECONDS = 30.0, 0.0005
_TGKILL_SYSCALL = {"x86_64": 234, "aarch64": 131}[os.uname().machine]
_STOPPED_STATES = (b"T", b"t", b"Z", b"X")
_VFORK_WAIT_CHANNELS = (b"kernel_clone", b"wait_for_vfork_done")


class _Thread:
    """A thread's state at one moment. Creating it raises OSError if the thread has ended."""

    def __init__(self, pid: str, tid: str) -> None:
        directory = f"/proc/{pid}/task/{tid}"
        status = dict(line.split(b":", 1) for line in _read(f"{directory}/status").split(b"\n"))
        self.pid, self.tid, self.parent = int(pid), int(tid), int(status[b"PPid"])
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


def _observe() -> tuple[list[_Thread], object]:
    """Return the threads, and a value that changes if any has run, even one that the list has missed."""
    latest_pid = _read("/proc/loadavg").split()[-1]
    threads = [*_list_threads()]
    return threads, (latest_pid, [thread.activity for thread in threads])


def call_exclusively(function: Callable[[], T]) -> T:
    """Return the result of a call during which no other process has run. It may be the second call.

    Raises OSError if that call does, or if a process does not stop.
    """
    threads, activity = _observe()
    if all(thread.is_held or thread.state == b"S" for thread in threads):
        with contextlib.suppress(OSError):  # a process may have caused it
            result = function()
            if _observe()[1] == activity:
                return result
    stopped: dict[int, bool] = {}
    try:
        _stop_all(stopped)
        return function()
    finally:
        for pid in filter(stopped.get, reversed(stopped)):
            with contextlib.suppress(ProcessLookupError):  # it has been killed
                os.kill(pid, _signal.SIGCONT)


def _stop_all(stopped: dict[int, bool]) -> None:
    """Stop all processes, and add them to ``stopped`` in that order: with False if someone else was first.

    A parent stops before its children, and must continue after them. Otherwise ``wait`` would report the
    stop, and a shell would put its foreground job in the background.
    """
    deadline, previous = time.monotonic() + _STOP_TIMEOUT_SECONDS, None
    while time.monotonic() < deadline:
        threads, activity = _observe()
        running = {thread.pid for thread in threads if not thread.is_held}
        if not running and activity == previous:
            return
        stopping = {thread.pid for thread in threads if thread.is_stopping}
        for thread in threads:
            if not (thread.is_stopped or thread.parent in running):
                stopped.setdefault(thread.pid, thread.pid not in stopping)
                # A signal to the process can get stuck in one thread, such as one that is traced.
                with contextlib.suppress(ProcessLookupError):  # it has ended
                    call_libc("syscall", _TGKILL_SYSCALL, thread.pid, thread.tid, _signal.SIGSTOP)
        previous = activity
        time.sleep(_POLL_SECONDS)
    raise TimeoutError(f"A process did not stop within {_STOP_TIMEOUT_SECONDS:.0f} s")

"""Accounting where no control group may be made: /proc is read every few milliseconds.

Memory is the sum of what processes hold, but for files; beyond the limit, what they share counts once.
"""

from __future__ import annotations

import contextlib
import math
import os
import signal
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from accord.core.model.limits import Limits
from accord.sandbox.accounting.base import Account, Meter, UsageSample, UsageTotal, WrittenBytes

_TICKS = os.sysconf("SC_CLK_TCK")
_OWN = ("RssAnon", "VmSwap", "VmPTE")
_PAUSE_TIMEOUT_SECONDS = 0.25
"""A process that waits in vfork() never stops, and a hostile one can resume itself with a timer."""
_PAUSE_POLL_SECONDS = 0.0005
_HALTED_STATES = frozenset("TtZX")


class ProcAccounting:
    """Makes accounts that read /proc."""

    level = "bwrap+poll"
    counts_all_memory = False

    def __init__(self, why: str) -> None:
        self.why = why

    def account(self, name: str, init: int) -> Account:  # noqa: ARG002 - of the port
        return _TreeAccount(init)

    def close(self) -> None:
        """Do nothing: there is nothing to remove."""


class _TreeAccount:
    attaches = False

    def __init__(self, init: int) -> None:
        self._init = init
        self._written = WrittenBytes(init)

    def meter(self, limits: Limits) -> Meter:
        self._written.begin()
        return _TreeMeter(limits, self._init, self._written)

    def close(self) -> None:
        self._written.close()


class _TreeMeter:
    def __init__(self, limits: Limits, init: int, written: WrittenBytes) -> None:
        self._limits = limits
        self._init = init
        self._reaped_before = self._reaped()
        self._written = written
        self._share = CpuShare()
        self._peak = 0
        self._most = 0
        self._own: dict[tuple[int, int], float] = {}
        """CPU seconds of each process at the last sample, by its pid and start."""
        self._seen = 0.0
        """CPU seconds of all processes, as far as samples saw them."""

    def attach(self, pid: int) -> None:
        """Do nothing: every process below the init is the command's."""

    def sample(self, files: int, shared: int) -> UsageSample:
        cpu = self._reaped() - self._reaped_before
        count = 0
        pids = list(descendants(self._init))
        own: dict[tuple[int, int], float] = {}
        for pid in pids:
            used = _times(pid)
            if used is not None:
                cpu += used.own + used.reaped
                count += used.threads
                own[pid, used.began] = used.own
        self._seen += sum(spent - self._own.get(process, 0.0) for process, spent in own.items())
        self._own = own
        memory = _held(pids, _resident, files, shared)
        if memory > self._limits.memory:
            memory = _held(pids, _proportional, files, shared)
        if count > 1:
            self._share.even(pids)
        self._peak = max(self._peak, memory)
        self._most = max(self._most, count)
        return UsageSample(cpu=max(cpu, self._seen), memory=memory, processes=count)

    def finish(self) -> UsageTotal:
        return UsageTotal(
            cpu=None,
            seen_cpu=self._seen,
            peak_memory=self._peak,
            processes=self._most,
            out_of_memory=False,
            refused_forks=self._most >= self._limits.processes,
            written=self._written.bytes(),
        )

    def _reaped(self) -> float:
        fields = _stat(self._init)
        return (int(fields[13]) + int(fields[14])) / _TICKS if fields else 0.0


def descendants(pid: int) -> Iterator[int]:
    """Yield all descendants: orphans too, since the init of their namespace inherits them."""
    waiting = [pid]
    while waiting:
        above = waiting.pop()
        try:
            for task in Path(f"/proc/{above}/task").iterdir():
                found = [int(word) for word in (task / "children").read_text().split()]
                waiting.extend(found)
                yield from found
        except OSError:  # it has ended meanwhile
            continue


@contextlib.contextmanager
def pause_descendants(init: int) -> Iterator[None]:
    """Stop all descendants of ``init`` for the duration of the block. Those that were stopped stay so."""
    paused: dict[int, None] = {}
    deadline = time.monotonic() + _PAUSE_TIMEOUT_SECONDS  # noqa: TID251 - waits for the kernel
    try:
        # Parents stop first and resume last, so that none of them finds a child stopped.
        while running := [pid for pid in descendants(init) if not _is_halted(pid)]:
            for pid in running:
                paused[pid] = None
                _send_signal(pid, signal.SIGSTOP)
            if time.monotonic() > deadline:  # noqa: TID251 - as above
                break
            time.sleep(_PAUSE_POLL_SECONDS)  # noqa: TID251 - as above
        yield
    finally:
        for pid in reversed(paused):
            _send_signal(pid, signal.SIGCONT)


def _is_halted(pid: int) -> bool:
    """Return whether every thread of a process is stopped or has ended."""
    try:
        threads = [_stat(int(task.name)) for task in Path(f"/proc/{pid}/task").iterdir()]
    except OSError:  # it has ended meanwhile
        return True
    return all(not fields or fields[0] in _HALTED_STATES for fields in threads)


def _send_signal(pid: int, number: signal.Signals) -> None:
    # It may have ended, or run a setuid program where nothing confines it.
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.kill(pid, number)


def _stat(pid: int) -> list[str] | None:
    """Return the fields of /proc/pid/stat that follow the name: number 0 is the state."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text(errors="replace")
    except OSError:
        return None
    return text.rpartition(")")[2].split()


class _Times(NamedTuple):
    own: float
    reaped: float
    """CPU seconds, its own and those of the children that it reaped."""
    threads: int
    began: int


def _times(pid: int) -> _Times | None:
    fields = _stat(pid)
    if fields is None:
        return None
    user, system, *reaped = map(int, fields[11:15])
    return _Times((user + system) / _TICKS, sum(reaped) / _TICKS, int(fields[17]), int(fields[19]))


def _held(
    pids: Iterable[int], look: Callable[[int], tuple[int, int]], files: int, shared: int
) -> int:
    """Return the bytes of memory that processes hold, with ``shared`` bytes of files in /dev/shm."""
    found = [look(pid) for pid in pids]
    mapped = sum(common for _, common in found)
    return sum(own for own, _ in found) + max(shared, mapped - files)


def _resident(pid: int) -> tuple[int, int]:
    """Return the bytes of a process that are its own, and those of shared memory that it has mapped."""
    found = _fields(f"/proc/{pid}/status")
    return sum(found.get(name, 0) for name in _OWN), found.get("RssShmem", 0)


def _proportional(pid: int) -> tuple[int, int]:
    """Return the same, but of what several processes have mapped, only its share."""
    found = _fields(f"/proc/{pid}/smaps_rollup")
    if "Pss_Anon" not in found:  # it hides from us, or has ended
        return _resident(pid)
    others = _fields(f"/proc/{pid}/status")
    own = found["Pss_Anon"] + sum(others.get(name, 0) for name in _OWN[1:])
    return own, found["Pss_Shmem"]


def _fields(path: str) -> dict[str, int]:
    """Return the sizes that a file of /proc tells, in bytes by their names; none where it cannot be read."""
    try:
        lines = Path(path).read_text(errors="replace").splitlines()
    except OSError:
        return {}
    return {
        line[: line.index(":")]: int(line.split()[-2]) * 1024
        for line in lines
        if line.endswith(" kB") and not line.startswith("Name:")  # which is the program's choice
    }


_STEP = 1.25
"""So many times does a thread weigh what one weighs that is nicer by 1."""
_LOWEST = 19
_LOOKS = 5
"""Every so many samples: to look costs more than a sample."""


class CpuShare:
    """Measures one command."""

    def __init__(self) -> None:
        self._samples = 0
        self._given: dict[tuple[Callable[[int, int], None], int], int] = {}

    def even(self, pids: Sequence[int]) -> None:
        self._samples += 1
        if self._samples % _LOOKS:
            return
        running = dict(thread for pid in pids for thread in _running(pid))
        self._weigh(_thread, {number: number for number in running})
        self._weigh(_session, {session: number for number, session in running.items()})

    def _weigh(self, take: Callable[[int, int], None], found: Mapping[int, int]) -> None:
        wanted = niceness(len(found))
        for name, member in found.items():
            if self._given.get((take, name), 0) < wanted:
                try:
                    take(member, wanted)
                except OSError:  # it has ended; or asked too soon, and the next look does it
                    continue
                self._given[take, name] = wanted


def niceness(count: int) -> int:
    """Return by how much each of ``count`` threads must be nicer for all of them to weigh as one."""
    return min(_LOWEST, round(math.log(max(1, count), _STEP)))


def _thread(number: int, nice: int) -> None:
    os.setpriority(os.PRIO_PROCESS, number, nice)


def _session(member: int, nice: int) -> None:
    path = Path(f"/proc/{member}/autogroup")
    if path.exists():
        path.write_text(str(nice))


def _running(pid: int) -> Iterator[tuple[int, int]]:
    try:
        for task in Path(f"/proc/{pid}/task").iterdir():
            fields = (task / "stat").read_text(errors="replace").rpartition(")")[2].split()
            if fields[0] == "R":
                yield int(task.name), int(fields[3])
    except OSError:  # it has ended meanwhile
        return


class Processors:
    """Divides this machine's processors among the commands that run now."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        allowed = os.sched_getaffinity(0)
        # Executors on the same machine begin at different ones.
        turned = sorted(allowed, key=lambda number: (number + os.getpid()) % len(allowed))
        self._commands = dict.fromkeys(turned, 0)
        """The number of commands on each processor."""

    def lend(self, init: int, count: int, had: Sequence[int] = ()) -> list[int]:
        """Let what ``init`` starts run on that many processors, and return them. 0: on all. They are the
        least used ones, and of equal ones those that it ``had``, which have its memory at hand.
        """
        with self._lock:
            commands = self._commands
            chosen = sorted(dict.fromkeys((*had, *commands)), key=commands.__getitem__)
            chosen = chosen[: count or None]
            for number in chosen:
                commands[number] += 1
        _bind(init, chosen)
        return chosen

    def give_back(self, lent: Sequence[int]) -> None:
        with self._lock:
            for number in lent:
                self._commands[number] -= 1


def _bind(init: int, processors: list[int]) -> None:
    try:
        os.sched_setaffinity(init, processors)
    except ProcessLookupError:  # who talks to it next finds that out, and says so
        return
    except OSError:  # the executor has lost these processors since its start
        os.sched_setaffinity(init, os.sched_getaffinity(0))

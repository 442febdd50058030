"""A workload of workspaces. No acknowledged write may be lost, no command run twice, no restart hidden."""

from __future__ import annotations

import itertools
import queue
import statistics
import threading
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import msgspec

from accord.client import AccordClientError, Client
from accord.client.workspaces import WorkspaceClient
from accord.clock import SystemClock
from accord.ports.clock import Clock

COMMANDS_PER_WORKSPACE = 50
_COMMANDS_IN_FLIGHT = 32
_MEMORY_BYTES = 16 << 20
_BALLAST_BYTES = (12_000, 0, 0, 0)
"""By workspace, in turn. That is too much for the document, so each merge of the layers becomes a blob."""
_OUTAGE_TIMEOUT_SECONDS = 240.0
_RETRY_SECONDS = 0.2
_SCRIPT = """
echo $ACCORD_WORKSPACE {number} >> {ledger}
echo {number} >> log
[ -e ballast ] || head -c {ballast_bytes} /dev/urandom > ballast
[ -e /dev/shm/started ] || {{ sleep 1d & : > /dev/shm/started; }}
echo $ACCORD_RESTARTS $(< /proc/sys/kernel/random/boot_id) $(< log)
"""
"""Each sandbox keeps a process, so that losing it is a restart. The ledger is outside the workspace."""


class Observation(msgspec.Struct, frozen=True):
    """What an acknowledged command has printed."""

    number: int
    restart_count: int
    boot_id: str
    log: Sequence[int]


class WorkspaceTotals(msgspec.Struct, frozen=True, kw_only=True):
    """What a campaign has checked."""

    workspaces: int
    commands: int
    restarts: int
    max_outage_seconds: float
    """The longest time that a workspace took to acknowledge a command, including those that failed."""
    median_wait_seconds: float


class WorkspaceWorkload:
    """Visits ``count`` workspaces in turn, until each has acknowledged its commands."""

    def __init__(
        self, url: str, count: int, ledger: Path, sandbox_ledger: Path, clock: Clock = SystemClock()
    ) -> None:
        self._client, self._clock = Client(url, timeout=60), clock
        self._workspaces = WorkspaceClient(self._client)
        self._ledger, self._sandbox_ledger = ledger, sandbox_ledger
        self._numbers, self._stop = itertools.count(), threading.Event()
        self._observations: dict[str, list[Observation]] = {}
        self._ballast_bytes: dict[str, int] = {}
        self._turns: queue.SimpleQueue[str] = queue.SimpleQueue()
        self.waits: list[float] = []
        """The seconds until each acknowledgment, in the order of their arrival."""
        self._failures: list[str] = []
        self._count = count
        self._threads = [
            threading.Thread(target=self._visit_in_turn, name="workspaces", daemon=True)
            for _ in range(min(count, _COMMANDS_IN_FLIGHT))
        ]

    def __enter__(self) -> WorkspaceWorkload:
        """Raises AccordClientError."""
        for size in itertools.islice(itertools.cycle(_BALLAST_BYTES), self._count):
            created = self._workspaces.call(
                "POST", "workspaces", memory=_MEMORY_BYTES, timeout=86400
            )
            self._observations[created["id"]] = []
            self._ballast_bytes[created["id"]] = size
            self._turns.put(created["id"])
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        self._stop.set()
        if error is None:  # otherwise a request may hang until the cluster stops
            for thread in self._threads:
                thread.join()
            self._client.close()

    @property
    def is_done(self) -> bool:
        return not any(thread.is_alive() for thread in self._threads)

    def summarize(self) -> WorkspaceTotals:
        histories = [history for history in self._observations.values() if history]
        return WorkspaceTotals(
            workspaces=len(histories),
            commands=sum(map(len, histories)),
            restarts=sum(history[-1].restart_count for history in histories),
            max_outage_seconds=max(self.waits, default=0.0),
            median_wait_seconds=statistics.median_high(self.waits or [0.0]),
        )

    def find_violations(self) -> list[str]:
        runs = Counter(self._ledger.read_text(encoding="utf-8").splitlines())
        messages = [f"run twice: the command {line}" for line, count in runs.items() if count > 1]
        for workspace, history in self._observations.items():
            messages += [
                f"{problem} in the workspace {workspace}" for problem in check_history(history)
            ]
        return [*self._failures, *messages]

    def _visit_in_turn(self) -> None:
        while not self._stop.is_set() and not self._failures:
            try:
                workspace = self._turns.get_nowait()
            except queue.Empty:  # the other threads have the rest
                return
            self._visit(workspace)
            if len(self._observations[workspace]) < COMMANDS_PER_WORKSPACE:
                self._turns.put(workspace)

    def _visit(self, workspace: str) -> None:
        """Send new commands until one is acknowledged."""
        started_at, failure = self._clock.monotonic(), ""
        while self._clock.monotonic() < started_at + _OUTAGE_TIMEOUT_SECONDS:
            try:
                observation = self._run_command(workspace)
            except AccordClientError as error:
                observation, failure = None, str(error)
            if observation is not None:
                self._observations[workspace].append(observation)
                self.waits.append(round(self._clock.monotonic() - started_at, 3))
                return
            if self._clock.wait_event(self._stop, _RETRY_SECONDS):
                return
        self._failures.append(f"stuck: the workspace {workspace}: {failure}")

    def _run_command(self, workspace: str) -> Observation | None:
        """Return None if the fault has killed one of its processes, as any user can."""
        number, output = next(self._numbers), bytearray()
        command = _SCRIPT.format(
            number=number, ledger=self._sandbox_ledger, ballast_bytes=self._ballast_bytes[workspace]
        )
        process = self._workspaces.start(workspace, command)
        end = self._workspaces.wait(workspace, process, lambda _, data: output.extend(data))
        match output.decode().split():
            case [restarts, boot_id, *log] if (
                end["exit_code"] == 0 and log[-1:] == [str(number)] and "-" in boot_id
            ):
                return Observation(number, int(restarts), boot_id, [*map(int, log)])
        return None


def check_history(history: Sequence[Observation]) -> list[str]:
    """Return what is wrong with one workspace's acknowledged commands.

    >>> check_history([Observation(1, 0, "a", [1]), Observation(3, 1, "b", [1, 2, 3])])
    []
    >>> check_history([Observation(1, 0, "a", [1]), Observation(2, 0, "b", [2])])
    ['lost: a write before the command 2', 'unreported restart: before the command 2']
    """
    problems = []
    for earlier, later in itertools.pairwise(history):
        if later.log[: len(earlier.log)] != earlier.log:
            problems.append(f"lost: a write before the command {later.number}")
        if later.boot_id != earlier.boot_id and later.restart_count <= earlier.restart_count:
            problems.append(f"unreported restart: before the command {later.number}")
    return problems

"""A workload of workspaces. No command may run twice, no checkpoint be lost, and no loss be silent."""

from __future__ import annotations

import contextlib
import itertools
import queue
import statistics
import threading
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import msgspec

from accord.client import AccordClientError, Client
from accord.client.workspace_model import WorkspaceLost
from accord.client.workspaces import WorkspaceClient
from accord.ports.clock import Clock
from accord.system.clock import SystemClock

COMMANDS_PER_WORKSPACE = 50
_COMMANDS_IN_FLIGHT = 32
_MEMORY_BYTES = 16 << 20
_COMMANDS_PER_CHECKPOINT = 3
_OUTAGE_TIMEOUT_SECONDS = 240.0
_RETRY_SECONDS = 0.2
_SCRIPT = """
echo $ACCORD_WORKSPACE {number} >> {ledger}
echo {number} >> log
[ {has_daemon} = False -o -e /dev/shm/started ] || {{ sleep 1d &> /dev/null & : > /dev/shm/started; }}
echo $(< /proc/sys/kernel/random/boot_id) $(< log)
"""
"""The ledger is outside the workspace. Most workspaces keep a process, and so can never move."""


class Observation(msgspec.Struct):
    """What an acknowledged command has printed."""

    number: int
    loss_count: int
    """How often the client had been told that the workspace was lost."""
    boot_id: str
    log: Sequence[int]
    is_checkpointed: bool = False
    """True if a checkpoint was acknowledged after this command."""


class WorkspaceTotals(msgspec.Struct, frozen=True, kw_only=True):
    """What a campaign has checked."""

    workspaces: int
    commands: int
    restarts: int
    max_outage_seconds: float
    """The longest time that a workspace took to acknowledge a command, including those that failed."""
    median_wait_seconds: float


class WorkspaceWorkload:
    """Visits ``count`` workspaces in turn, until each has acknowledged its commands.

    With ``pause_seconds`` between commands, it goes on until the block ends. Each is then visited once more.
    """

    def __init__(
        self,
        url: str,
        count: int,
        ledger: Path,
        sandbox_ledger: Path,
        clock: Clock = SystemClock(),
        pause_seconds: float = 0.0,
    ) -> None:
        self._client, self._clock = Client(url, timeout=60), clock
        self._workspaces = WorkspaceClient(self._client)
        self._ledger, self._sandbox_ledger = ledger, sandbox_ledger
        self._numbers, self._stop = itertools.count(), threading.Event()
        self._observations: dict[str, list[Observation]] = {}
        self._has_daemon: dict[str, bool] = {}
        self._loss_counts: Counter[str] = Counter()
        self._pause_seconds = pause_seconds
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
        for number in range(self._count):
            created = self._workspaces.create(memory=_MEMORY_BYTES, timeout=86400)
            self._observations[created.id] = []
            self._has_daemon[created.id] = number < self._count * 2 / 3
            self._visit(created.id)
            self._turns.put(created.id)
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        self._stop.set()
        if error is None:  # otherwise a request may hang until the cluster stops
            for thread in self._threads:
                thread.join()
            self._stop.clear()
            for workspace in self._observations:
                self._visit(workspace)
                self._workspaces.delete(workspace)
            self._client.close()

    @property
    def is_done(self) -> bool:
        return not any(thread.is_alive() for thread in self._threads)

    def summarize(self) -> WorkspaceTotals:
        histories = [history for history in self._observations.values() if history]
        return WorkspaceTotals(
            workspaces=len(histories),
            commands=sum(map(len, histories)),
            restarts=sum(history[-1].loss_count for history in histories),
            max_outage_seconds=max(self.waits, default=0.0),
            median_wait_seconds=statistics.median_high(self.waits or [0.0]),
        )

    def find_violations(self) -> list[str]:
        runs = Counter(self._ledger.read_text(encoding="utf-8").splitlines())
        messages = [f"run twice: the command {line}" for line, count in runs.items() if count > 1]
        for workspace, history in self._observations.items():
            messages += [
                f"{problem} in the workspace {workspace}"
                for problem in check_history(history, has_daemon=self._has_daemon[workspace])
            ]
        return [*self._failures, *messages]

    def _visit_in_turn(self) -> None:
        while not self._stop.is_set() and not self._failures:
            try:
                workspace = self._turns.get_nowait()
            except queue.Empty:  # the other threads have the rest
                return
            self._visit(workspace)
            self._clock.wait_event(self._stop, self._pause_seconds)
            if self._pause_seconds or len(self._observations[workspace]) < COMMANDS_PER_WORKSPACE:
                self._turns.put(workspace)

    def _take_checkpoint(self, workspace: str, latest: Observation) -> None:
        with contextlib.suppress(AccordClientError):  # the next command finds out about a loss
            self._workspaces.create_snapshot(workspace, workspace)
            latest.is_checkpointed = True
            self._workspaces.delete_snapshot(workspace)

    def _restore(self, workspace: str) -> None:
        self._loss_counts[workspace] += 1
        with contextlib.suppress(AccordClientError):  # the next command then fails again
            self._workspaces.restore(workspace)

    def _visit(self, workspace: str) -> None:
        """Send new commands until one is acknowledged."""
        started_at, failure = self._clock.monotonic(), ""
        while self._clock.monotonic() < started_at + _OUTAGE_TIMEOUT_SECONDS:
            try:
                observation = self._run_command(workspace)
            except AccordClientError as error:
                observation, failure = None, str(error)
                if isinstance(error, WorkspaceLost):
                    self._restore(workspace)
            if observation is not None:
                self._observations[workspace].append(observation)
                self.waits.append(round(self._clock.monotonic() - started_at, 3))
                if observation.number % _COMMANDS_PER_CHECKPOINT == 0:
                    self._take_checkpoint(workspace, observation)
                return
            if self._clock.wait_event(self._stop, _RETRY_SECONDS):
                return
        self._failures.append(f"stuck: the workspace {workspace}: {failure}")

    def _run_command(self, workspace: str) -> Observation | None:
        """Return None if the fault has killed one of its processes, as any user can."""
        number, output = next(self._numbers), bytearray()
        command = _SCRIPT.format(
            number=number, ledger=self._sandbox_ledger, has_daemon=self._has_daemon[workspace]
        )
        process = self._workspaces.start(workspace, command)
        end = self._workspaces.wait(process, lambda _, data: output.extend(data))
        match output.decode().split():
            case [boot_id, *log] if (
                end.exit_code == 0 and log[-1:] == [str(number)] and "-" in boot_id
            ):
                return Observation(number, self._loss_counts[workspace], boot_id, [*map(int, log)])
        return None


def check_history(history: Sequence[Observation], *, has_daemon: bool = False) -> list[str]:
    """Return what is wrong with one workspace's acknowledged commands.

    >>> check_history([Observation(1, 0, "a", [1]), Observation(2, 1, "b", [2])])
    []
    >>> check_history([Observation(1, 0, "a", [1], True), Observation(2, 1, "b", [2])])
    ['lost: a checkpoint before the command 2']
    >>> check_history([Observation(1, 0, "a", [1]), Observation(2, 0, "b", [2])], has_daemon=True)
    ['silent loss: a write before the command 2', 'silent loss: a process before the command 2']
    """
    problems = []
    checkpoint: Sequence[int] = []
    for earlier, later in itertools.pairwise(history):
        if earlier.is_checkpointed:
            checkpoint = earlier.log
        if later.log[: len(checkpoint)] != checkpoint:
            problems.append(f"lost: a checkpoint before the command {later.number}")
        if later.loss_count > earlier.loss_count:
            continue
        if later.log[: len(earlier.log)] != earlier.log:
            problems.append(f"silent loss: a write before the command {later.number}")
        if has_daemon and later.boot_id != earlier.boot_id:
            problems.append(f"silent loss: a process before the command {later.number}")
    return problems

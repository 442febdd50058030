"""Inject one fault after another under load, and check the invariants after each."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from accord.client import AccordClientError
from accord.core.model.errors import Unavailable
from accord.ports.clock import Clock
from accord.system.clock import SystemClock, format_timestamp, poll_until
from tests.support.chaos.faults import Fault, shuffle_forever
from tests.support.chaos.invariants import History, Violation, find_violations
from tests.support.chaos.judged_workload import JudgedWorkload
from tests.support.chaos.nodes import RECOVERY_TIMEOUT_SECONDS, ChaosCluster
from tests.support.chaos.workload import LedgerWorkload
from tests.support.chaos.workspace_workload import WorkspaceTotals, WorkspaceWorkload

LEDGER_MOUNT = Path("/ledger")
"""Where the ledger directory is mounted in every sandbox."""
LEASE_SECONDS = 8.0
"""Short, so that waiting for a lease to expire is quick."""
TASKS_IN_FLIGHT = 2
"""Of the ledger workload. They leave two of the four slots to the judged workload."""
TASK_SECONDS = 1.5
_MAX_PROGRAMS_PER_FAULT = 100
"""A run's programs are spread over two rounds of faults, or more if each would have to wait for more."""


def node_settings(ledgers: Path) -> dict[str, object]:
    """Return the nodes' settings, with ``ledgers`` writable from every sandbox."""
    mount = {"source": str(ledgers), "target": str(LEDGER_MOUNT), "writable": True}
    return {
        "log_level": "debug",  # logs every claim and result
        "sandbox": {"mounts": [mount]},
        "judicator": {"lease": LEASE_SECONDS},
        # Another server on this machine may be using the default sandbox UIDs.
        "executor": {"drain": 2.0, "slots": 2, "first_uid": 300_000},
    }


class FaultResult(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of one injected fault. Times are in seconds."""

    at: float
    """When it was injected, relative to the start of the campaign."""
    kind: str
    description: str
    target: str
    """The target node."""
    recovery_seconds: float | None
    """The recovery time: until a task submitted after the fault finished. None if none did."""
    added: int
    """The number of workload tasks that were submitted and checked."""
    done: int
    retried: int
    """Tasks that needed more than one run."""
    violations: list[str]
    programs: int = 0
    """The number of programs whose verdict was checked, in addition to ``added``."""
    max_command_wait_seconds: float | None = None
    """Of the commands in workspaces that were acknowledged during this fault's load."""


class Campaign:
    """Injects faults into a running cluster. ``ledgers`` is the directory mounted in its sandboxes."""

    def __init__(
        self,
        machines: ChaosCluster,
        ledgers: Path,
        echo: Callable[[str], object],
        clock: Clock = SystemClock(),
    ) -> None:
        self.history = History()
        """The combined history of all faults so far."""
        self.results: list[FaultResult] = []
        self.violations: list[str] = []
        self.workspace_totals: WorkspaceTotals | None = None
        self.machines = machines
        self._ledgers = ledgers
        self._echo = echo
        self._clock = clock
        self._started_monotonic = clock.monotonic()
        self.started_at = format_timestamp(clock.now())
        """ISO 8601 in UTC."""

    @property
    def elapsed_seconds(self) -> float:
        return self._clock.monotonic() - self._started_monotonic

    def run(
        self,
        faults: Sequence[Fault],
        seed: int,
        seconds: float,
        programs: int = 0,
        workspaces: int = 0,
    ) -> None:
        """Inject faults for ``seconds``, until ``programs`` are judged and until ``workspaces`` are done.

        Stop at the first violation. Finally, read every task again to check that its status has not changed.
        """
        with self.use_workspaces(workspaces) as agents:
            deadline = self.elapsed_seconds + seconds
            for fault, pick in shuffle_forever(faults, seed):
                judged = sum(result.programs for result in self.results)
                is_done = judged >= programs and agents.is_done and self.elapsed_seconds >= deadline
                if self.violations or is_done:
                    break

                first_wait = len(agents.waits)
                result = self.run_fault(
                    fault, pick, min(programs // (2 * len(faults)), _MAX_PROGRAMS_PER_FAULT)
                )
                self.results[-1] = msgspec.structs.replace(
                    result, max_command_wait_seconds=max(agents.waits[first_wait:], default=None)
                )
                self.violations += agents.find_violations()

        self.violations += agents.find_violations()
        self.workspace_totals = agents.summarize() if workspaces else None
        if not self.violations:
            self.history.update_statuses({t.id: t.status for t in self.machines.client.list()})
            self.violations += find_violations(self.history)

    def use_workspaces(self, count: int, pause_seconds: float = 0.0) -> WorkspaceWorkload:
        """Return a context during which commands run in this many new workspaces."""
        name = f"workspaces-{len(self.results)}"
        url = self.machines.client.url
        return WorkspaceWorkload(
            url, count, self._create_ledger(name), LEDGER_MOUNT / name, pause_seconds=pause_seconds
        )

    def run_fault(self, fault: Fault, pick: int = 0, min_programs: int = 0) -> FaultResult:
        """Inject one fault. The load continues until all nodes are back and ``min_programs`` are judged."""
        scene = f"scene-{len(self.results) + 1}"
        history, new_violations, target = History(), list[str](), ""
        started, recovery_seconds = self.elapsed_seconds, None
        judged = list[int]()

        try:
            with (
                self._create_workload(scene) as load,
                JudgedWorkload(self.machines.client.url, scene) as programs,
            ):
                poll_until(load.has_started, RECOVERY_TIMEOUT_SECONDS, "programs run")
                target = fault.choose_target(self.machines, pick)
                started = self.elapsed_seconds
                self._echo(f"{format_minutes(started):>6}  {fault.description} ({target}): ")

                with fault.inject(self.machines, target):
                    injected_at = self.elapsed_seconds
                    self._wait_for_recovery()
                    recovery_seconds = self.elapsed_seconds - injected_at
                    self._echo(f"work flowed again after {recovery_seconds:.1f} s\n")

                self.machines.wait_healthy()
                load.stop()
                programs.wait_for(min_programs)
                judged, new_violations = programs.finish()
                history = load.finish()
        except (TimeoutError, AccordClientError, Unavailable, Violation) as error:
            new_violations.append(f"stopped: {fault.description} ({target}), and then: {error}")
            self._echo(f"{new_violations[-1]}\n")

        self.machines.add_log_events(history)
        new_violations += find_violations(history)
        self.history.merge(history)
        self.violations += new_violations

        replica_counts = [len(task["replicas"]) for task in history.tasks.values()]
        replica_counts += judged
        self.results.append(
            FaultResult(
                at=round(started, 3),
                kind=fault.kind,
                description=fault.description,
                target=target,
                recovery_seconds=recovery_seconds and round(recovery_seconds, 3),
                added=len(history.tasks),
                done=sum(task["status"] == "success" for task in history.tasks.values()),
                retried=sum(runs > 1 for runs in replica_counts),
                violations=new_violations,
                programs=len(judged),
            )
        )
        return self.results[-1]

    def _create_ledger(self, name: str) -> Path:
        ledger = self._ledgers / name
        ledger.unlink(missing_ok=True)
        ledger.touch(exist_ok=False)  # never through a link that another user has placed
        ledger.chmod(0o666)  # sandboxes run under other UIDs
        return ledger

    def _create_workload(self, scene: str) -> LedgerWorkload:
        return LedgerWorkload(
            self.machines.client.url,
            LEDGER_MOUNT / scene,
            TASKS_IN_FLIGHT,
            self._create_ledger(scene),
            scene,
            TASK_SECONDS,
        )

    def _wait_for_recovery(self) -> None:
        """Wait until a newly submitted task finishes. Raises TimeoutError."""
        client = self.machines.client
        probe_ids: list[str] = []

        def done() -> bool:
            try:
                probe_ids.append(client.submit("echo flows", language="bash", priority=1).id)
                with contextlib.suppress(TimeoutError):
                    client.wait(probe_ids[-1], 5.0)
                return any(client.get(task).done for task in probe_ids)
            except AccordClientError:
                return False

        poll_until(done, RECOVERY_TIMEOUT_SECONDS, "work flows again")


def format_minutes(seconds: float) -> str:
    """Format seconds as minutes:seconds.

    >>> format_minutes(75.4), format_minutes(3725)
    ('1:15', '62:05')
    """
    return f"{int(seconds) // 60}:{int(seconds) % 60:02}"

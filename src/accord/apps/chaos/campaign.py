"""One fault after the other, each under load, and each judged."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from accord.apps.chaos.faults import Fault, order
from accord.apps.chaos.invariants import History, violations
from accord.apps.chaos.judged_workload import Programs
from accord.apps.chaos.nodes import PATIENCE, Machines
from accord.apps.chaos.workload import Load
from accord.client import AccordClientError
from accord.clock import SystemClock, format_timestamp, until
from accord.ports.clock import Clock

INSIDE = Path("/ledger")
"""The path at which every box sees the folder of the ledgers."""
LEASE = 8.0
"""Seconds, so that one need not be waited for long."""
IN_FLIGHT, BESIDE = 8, 2
"""Tasks at once, and so many beside programs that are judged."""
RUN = 1.5
"""Seconds that a task lasts."""


def settings(ledgers: Path) -> dict[str, object]:
    """Return the settings of the nodes; every box may write to that folder."""
    mount = {"source": str(ledgers), "target": str(INSIDE), "writable": True}
    return {
        "log_level": "debug",  # which tells of each claim and each result
        "sandbox": {"mounts": [mount]},
        "judicator": {"lease": LEASE},
        # users of their own for boxes: another platform of this machine may have the usual ones
        "executor": {"lease": LEASE, "drain": 2.0, "slots": 2, "first_uid": 300_000},
    }


class Played(msgspec.Struct, frozen=True, kw_only=True):
    """A fault that was played. Times are seconds."""

    at: float
    """Since the first fault could come."""
    kind: str
    what: str
    whom: str
    """The node."""
    flowed: float | None
    """Until work flowed again: until a task that was submitted since was done. None where it did not."""
    added: int
    """Tasks of the load that were added and judged."""
    done: int
    again: int
    """Tasks that needed more than one run."""
    violations: list[str]


class Campaign:
    """Plays faults against machines that run. ``ledgers`` is the folder that their boxes see."""

    def __init__(
        self,
        machines: Machines,
        ledgers: Path,
        say: Callable[[str], object],
        programs: int = 0,
        clock: Clock = SystemClock(),
    ) -> None:
        self.history = History()
        """Of everything that was judged."""
        self.played: list[Played] = []
        self.violations: list[str] = []
        self.machines = machines
        self.programs = Programs(machines.client.url, programs)
        self._in_flight = BESIDE if programs else IN_FLIGHT
        self._ledgers = ledgers
        self._say = say
        self._clock = clock
        self._began = clock.monotonic()
        self.began = format_timestamp(clock.now())
        """ISO 8601 in UTC."""

    @property
    def lasted(self) -> float:
        """Seconds since its beginning."""
        return self._clock.monotonic() - self._began

    def run(self, faults: Sequence[Fault], seed: int, seconds: float) -> None:
        """Play faults for so long and until all programs are judged, or until a promise is broken. In the end
        every task is read once more.
        """
        deadline = self.lasted + seconds
        with self.programs as programs:
            for fault, pick in order(faults, seed):
                if self.violations or (programs.done and self.lasted >= deadline):
                    break
                self.play(fault, pick)
                self.violations += programs.violations
        if not self.violations:
            self.history.read_again({t.id: t.status for t in self.machines.client.list()})
            self.violations += violations(self.history)

    def play(self, fault: Fault, pick: int = 0) -> Played:
        scene = f"scene-{len(self.played) + 1}"
        history, found, whom = History(), list[str](), ""
        began, flowed = self.lasted, None
        try:
            with self._load(scene) as load:
                until(load.runs, PATIENCE, "programs run")
                whom = fault.whom(self.machines, pick)
                began = self.lasted
                self._say(f"{minutes(began):>6}  {fault.what} ({whom}): ")
                with fault.harm(self.machines, whom):
                    harmed = self.lasted
                    self._wait_for_work()
                    flowed = self.lasted - harmed
                    self._say(f"work flowed again after {flowed:.1f} s\n")
                history = load.finish()
            self.machines.wait_whole()
        except (TimeoutError, AccordClientError) as error:
            found.append(f"stopped: {fault.what} ({whom}), and then: {error}")
            self._say(f"{found[0]}\n")
        self.machines.tell(history)
        found += violations(history)
        self.history.add(history)
        self.violations += found
        ends = [len(task["replicas"]) for task in history.tasks.values()]
        self.played.append(
            Played(
                at=round(began, 3),
                kind=fault.kind,
                what=fault.what,
                whom=whom,
                flowed=flowed and round(flowed, 3),
                added=len(history.tasks),
                done=sum(task["status"] == "success" for task in history.tasks.values()),
                again=sum(runs > 1 for runs in ends),
                violations=found,
            )
        )
        return self.played[-1]

    def _load(self, scene: str) -> Load:
        ledger = self._ledgers / scene
        ledger.touch()
        ledger.chmod(0o666)  # boxes have users of their own
        return Load(self.machines.client.url, INSIDE / scene, self._in_flight, ledger, scene, RUN)

    def _wait_for_work(self) -> None:
        """Wait until a task that is submitted now is done. Raises TimeoutError."""
        client = self.machines.client
        begun: list[str] = []

        def done() -> bool:
            try:
                begun.append(client.submit("echo flows", language="bash", priority=1).id)
                with contextlib.suppress(TimeoutError):
                    client.wait(begun[-1], 5.0)
                return any(client.get(task).done for task in begun)
            except AccordClientError:
                return False

        until(done, PATIENCE, "work flows again")


def minutes(seconds: float) -> str:
    """Return a moment of a campaign.

    >>> minutes(75.4), minutes(3725)
    ('1:15', '62:05')
    """
    return f"{int(seconds) // 60}:{int(seconds) % 60:02}"

"""A stream of tasks that keeps a platform busy, and remembers what it was told."""

from __future__ import annotations

import itertools
import threading
from pathlib import Path
from typing import Any

from accord.apps.chaos.invariants import History
from accord.client import AccordClientError, Client, Task
from accord.client.model import OPEN
from accord.clock import SystemClock
from accord.ports.clock import Clock

PATIENCE = 120.0
"""Seconds within which every task that was submitted must end."""
SCRIPT = 'echo "$ACCORD_TASK $ACCORD_REPLICA" >> {ledger}; sleep {seconds}; echo ran'


class Load:
    """Submits tasks that write to a ledger, so that a number of them is always under way."""

    def __init__(
        self,
        url: str,
        inside: Path,
        in_flight: int,
        ledger: Path,
        scene: str = "kills",
        seconds: float = 0.1,
        clock: Clock = SystemClock(),
    ) -> None:
        self.history = History()
        self._clock = clock
        self._scene = scene
        self._client = Client(url, timeout=10)
        self._script = SCRIPT.format(ledger=inside, seconds=seconds)
        self._ledger = ledger
        self._in_flight = in_flight
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._submit, name="load", daemon=True)

    def __enter__(self) -> Load:
        self._thread.start()
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        self._stop.set()
        if error is None:  # else its last request may hang until the platform is gone
            self._thread.join()
            self._client.close()

    def stop(self) -> None:
        """Submit no more; returns when what was under way is answered."""
        self._stop.set()
        self._thread.join()

    def in_flight(self) -> int:
        """Return the number of open tasks, as the platform says; -1 if it does not answer."""
        try:
            return self._client.count(status=[*OPEN], label=f"scene:{self._scene}")
        except AccordClientError:
            return -1

    def runs(self) -> bool:
        """Return whether a program of it has begun."""
        return self._ledger.stat().st_size > 0

    def move(self, url: str) -> None:
        """Submit no more; from now on ask that platform, which has everything from this one."""
        self.stop()
        self._client.close()
        self._client = Client(url, timeout=10)

    def finish(self) -> History:
        """Stop submitting, wait at most two minutes, and read everything back. Raises AccordClientError."""
        self.stop()
        deadline = self._clock.monotonic() + PATIENCE
        for summary in list(self._client.list(label=f"scene:{self._scene}")):
            self.history.tasks[summary.id] = _judged(self._ended(summary.id, deadline))
        lines = self._ledger.read_text(encoding="utf-8").split("\n")[:-1]
        self.history.ledger = [(id_, int(number)) for id_, number in map(str.split, lines)]
        return self.history

    def _ended(self, id_: str, deadline: float) -> Task:
        try:
            return self._client.wait(id_, max(0.0, deadline - self._clock.monotonic()))
        except TimeoutError:
            return self._client.get(id_)

    def _submit(self) -> None:
        """Submit with the same key until it is answered, as a careful client does."""
        numbers = itertools.count()
        while not self._stop.wait(0.1):
            there = self.in_flight()
            room = self._in_flight - there if there >= 0 else 1
            for number in itertools.islice(numbers, max(0, room)):
                key = f"{self._scene}-{number}"
                while not self._submit_one(key):
                    if self._stop.wait(0.1):
                        return
                if self._stop.is_set():
                    return
            self._read(len(self.history.reads))

    def _submit_one(self, key: str) -> bool:
        self.history.unsure.add(key)
        try:
            task = self._client.submit(
                self._script,
                language="bash",
                key=key,
                labels={"scene": self._scene},
                priority=1,  # before programs that are judged beside it
            )
        except AccordClientError:
            return False
        self.history.unsure.discard(key)
        self.history.acknowledged[key] = task.id
        return True

    def _read(self, number: int) -> None:
        """Read some task again: an end that was told once must stay."""
        ids = list(self.history.acknowledged.values())
        if not ids:
            return
        id_ = ids[number * 7 % len(ids)]
        try:
            self.history.reads.append((id_, self._client.get(id_).status))
        except AccordClientError:
            return  # nothing was read


def _judged(task: Task) -> dict[str, Any]:
    fields = ("number", "outcome", "canonical")
    replicas = [{field: replica[field] for field in fields} for replica in task.raw["replicas"]]
    return {"status": task.status, "replicas": replicas}

"""A workload that keeps a cluster busy and records every response."""

from __future__ import annotations

import itertools
import threading
from pathlib import Path
from typing import Any

from accord.client import AccordClientError, Client, Limits, Task
from accord.client.model import UNFINISHED_STATUSES
from accord.ports.clock import Clock
from accord.system.clock import SystemClock
from tests.support.chaos.invariants import History

FINISH_TIMEOUT_SECONDS = 120.0
"""Every submitted task must finish within this time."""
_WALL_MARGIN_SECONDS = 4.0
"""Shorter than an injected pause, which must not make a program time out."""
LEDGER_SCRIPT = 'echo "$ACCORD_TASK $ACCORD_REPLICA" >> {ledger}; sleep {seconds}; echo ran'


class LedgerWorkload:
    """Keeps a fixed number of tasks in flight. Each appends to a ledger file when it runs."""

    def __init__(
        self,
        url: str,
        sandbox_ledger: Path,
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
        self._script = LEDGER_SCRIPT.format(ledger=sandbox_ledger, seconds=seconds)
        self._limits = Limits(wall=seconds + _WALL_MARGIN_SECONDS)
        self._ledger = ledger
        self._in_flight = in_flight
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._submit_loop, name="load", daemon=True)

    def __enter__(self) -> LedgerWorkload:
        self._thread.start()
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        self._stop.set()
        if error is None:  # otherwise its last request may hang until the cluster stops
            self._thread.join()
            self._client.close()

    def stop(self) -> None:
        """Stop submitting, and wait for the current request to return."""
        self._stop.set()
        self._thread.join()

    def count_in_flight(self) -> int:
        """Return the number of unfinished tasks, or -1 if the request fails."""
        try:
            return self._client.count(status=[*UNFINISHED_STATUSES], label=f"scene:{self._scene}")
        except AccordClientError:
            return -1

    def has_started(self) -> bool:
        """Return whether any of its programs has started."""
        return self._ledger.stat().st_size > 0

    def switch_server(self, url: str) -> None:
        """Stop submitting, and send further requests to a server that has this one's data."""
        self.stop()
        self._client.close()
        self._client = Client(url, timeout=10)

    def finish(self) -> History:
        """Stop submitting, wait at most two minutes, and read everything back. Raises AccordClientError."""
        self.stop()
        deadline = self._clock.monotonic() + FINISH_TIMEOUT_SECONDS
        for summary in list(self._client.list(label=f"scene:{self._scene}")):
            self.history.tasks[summary.id] = _summarize_task(
                self._wait_or_get(summary.id, deadline)
            )
        lines = self._ledger.read_text(encoding="utf-8").split("\n")[:-1]
        self.history.ledger = [(task_id, int(number)) for task_id, number in map(str.split, lines)]
        return self.history

    def _wait_or_get(self, task_id: str, deadline: float) -> Task:
        try:
            return self._client.wait(task_id, max(0.0, deadline - self._clock.monotonic()))
        except TimeoutError:
            return self._client.get(task_id)

    def _submit_loop(self) -> None:
        """Top up the tasks in flight, retrying each with the same idempotency key until it is
        acknowledged.
        """
        numbers = itertools.count()
        while not self._stop.wait(0.1):
            current = self.count_in_flight()
            missing = self._in_flight - current if current >= 0 else 1
            for number in itertools.islice(numbers, max(0, missing)):
                key = f"{self._scene}-{number}"
                while not self._submit_one(key):
                    if self._stop.wait(0.1):
                        return
                if self._stop.is_set():
                    return
            self._sample_status(len(self.history.reads))

    def _submit_one(self, key: str) -> bool:
        self.history.unacknowledged.add(key)
        try:
            task = self._client.submit(
                self._script,
                language="bash",
                limits=self._limits,
                key=key,
                labels={"scene": self._scene},
                priority=1,  # ahead of the judged workload
            )
        except AccordClientError:
            return False
        self.history.unacknowledged.discard(key)
        self.history.acknowledged[key] = task.id
        return True

    def _sample_status(self, number: int) -> None:
        """Read one task's status again, to check later that a final status never changes."""
        ids = list(self.history.acknowledged.values())
        if not ids:
            return
        task_id = ids[number * 7 % len(ids)]
        try:
            self.history.reads.append((task_id, self._client.get(task_id).status))
        except AccordClientError:
            return  # nothing was read


def _summarize_task(task: Task) -> dict[str, Any]:
    fields = ("number", "outcome", "canonical")
    replicas = [{field: replica[field] for field in fields} for replica in task.raw["replicas"]]
    return {"status": task.status, "replicas": replicas}

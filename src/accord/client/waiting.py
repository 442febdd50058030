"""Tells the user why a task or batch that they wait for does not advance.

Commands and ``accord.futures`` use an ``ExplainingClient``, so no code that waits has to ask for the reason.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from accord.client.api import Client
from accord.client.errors import AccordClientError
from accord.client.http.transport import Transport
from accord.client.model import UNFINISHED_STATUSES, Batch, Event, Task

_EXPLAIN_AFTER_SECONDS = 10.0
_EXPLAIN_FETCH_AFTER_SECONDS = 3.0
"""Shorter, because a few seconds in a queue are normal, and a few seconds of fetching are not."""
_MIN_REPORT_INTERVAL_SECONDS = 20.0
_MIN_CHECK_INTERVAL_SECONDS = 1.5
_MAX_CHECK_INTERVAL_SECONDS = 5.0
_CHECK_INTERVAL_GROWTH = 1.1
_ACTIVE_STATUSES = frozenset({"compiling", "running"})


@dataclass(frozen=True)
class Stall:
    """A task that does not run, or a batch that has no unfinished task."""

    id: str
    is_fetching: bool = False
    reason: str = ""
    """A batch's explanation. A task's takes another request, which is made only when it is due."""


class StallReporter:
    """Reports a stall once it has lasted for some seconds, and again when its reason changes."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self._stall: Stall | None = None
        self._stalled_seconds = 0.0
        self._seconds_until_next_report = 0.0
        self._reported_words = ""

    def observe(self, stall: Stall | None, seconds: float, explain: Callable[[str], str]) -> None:
        """Record what a check found, ``seconds`` after the previous one. ``explain`` takes a task ID."""
        self._stalled_seconds = seconds + (self._stalled_seconds if stall == self._stall else 0.0)
        self._seconds_until_next_report -= seconds
        self._stall = stall
        if stall is None:
            self._reported_words = ""
            return
        delay = _EXPLAIN_FETCH_AFTER_SECONDS if stall.is_fetching else _EXPLAIN_AFTER_SECONDS
        if self._stalled_seconds < delay or self._seconds_until_next_report > 0:
            return
        reason = stall.reason or explain(stall.id)
        self._seconds_until_next_report = _MIN_REPORT_INTERVAL_SECONDS
        # A countdown or a new position in the queue is not a new reason.
        if (words := re.sub(r"[\d.,]", "", reason)) != self._reported_words:
            self._reported_words = words
            self._report(reason)


@dataclass(frozen=True)
class _Subject:
    """The task or batch that a caller waits for."""

    id: str
    is_batch: bool = False

    def fetch(self, client: Client) -> Task | Batch:
        return client.batch(self.id) if self.is_batch else client.get(self.id)


def find_stall(client: Client, current: Task | Batch) -> Stall | None:
    """Return what holds up a task or batch, or None if it runs or is done. Raises AccordClientError."""
    if current.done:
        return None
    if isinstance(current, Task):
        is_fetching = {r.phase for r in current.replicas if r.phase} == {"fetching"}
        is_running = current.status in _ACTIVE_STATUSES and not is_fetching
        return None if is_running else Stall(current.id, is_fetching)
    if current.reduce_task:
        return find_stall(client, client.get(current.reduce_task))
    unfinished = {status for status in UNFINISHED_STATUSES if current.counts.get(status)}
    if not unfinished:
        return Stall(current.id, reason=current.explanation)
    statuses = sorted(unfinished & _ACTIVE_STATUSES or unfinished)
    oldest = next(client.list(batch=current.id, status=statuses, order="oldest", limit=1), None)
    return find_stall(client, client.get(oldest.id)) if oldest else None


class ExplainingClient(Client):
    """A client that passes the reason to ``report`` when a task or batch that it waits for is stalled.

    ``report`` is called in another thread, with text that may quote untrusted names. The methods that
    wait, such as ``run`` and ``wait_batch``, all use one of the four that are overridden here.
    """

    def __init__(
        self,
        url: str | None,
        token: str | None,
        *,
        report: Callable[[str], None],
        transport: Callable[[str, str | None, float], Transport] = Transport,
    ) -> None:
        super().__init__(url, token, transport=transport)
        self._observer = Client(self.url, token)
        """Makes the checks. It does not wait through an outage, or announce it a second time."""
        self._reporter = StallReporter(report)
        self._lock = threading.Lock()
        self._subject: _Subject | None = None
        """What the latest call has waited for."""
        self._is_watching = False

    def get(self, task_id: str, wait: float = 0.0) -> Task:
        if wait > 0:
            self._watch(_Subject(task_id))
        return super().get(task_id, wait)

    def events(self, task_id: str, after: str = "") -> Iterator[Event]:
        self._watch(_Subject(task_id))
        yield from super().events(task_id, after)

    def batch(self, batch_id: str, wait: float = 0.0) -> Batch:
        if wait > 0:
            self._watch(_Subject(batch_id, is_batch=True))
        return super().batch(batch_id, wait)

    def batch_events(self, batch_id: str) -> Iterator[Batch]:
        self._watch(_Subject(batch_id, is_batch=True))
        yield from super().batch_events(batch_id)

    def close(self) -> None:
        with self._lock:
            self._subject = None
        self._observer.close()
        super().close()

    def _watch(self, subject: _Subject) -> None:
        with self._lock:
            self._subject = subject
            if not self._is_watching:
                self._is_watching = True
                threading.Thread(target=self._check_until_done, daemon=True).start()

    def _check_until_done(self) -> None:
        interval = _MIN_CHECK_INTERVAL_SECONDS
        stalled: _Subject | None = None
        while True:
            threading.Event().wait(interval)
            with self._lock:
                if self._subject is None:
                    self._is_watching = False
                    return
                # Keep to a stalled one, or threads that take turns would restart its time forever.
                subject = stalled or self._subject
            stalled = subject if self._check(subject, interval) else None
            interval = min(interval * _CHECK_INTERVAL_GROWTH, _MAX_CHECK_INTERVAL_SECONDS)

    def _check(self, subject: _Subject, seconds: float) -> bool:
        """Return whether the subject is stalled, and report that if it is due."""
        with suppress(AccordClientError):  # the caller's own requests report it
            current = subject.fetch(self._observer)
            stall = find_stall(self._observer, current)
            self._reporter.observe(stall, seconds, self._observer.explain)
            with self._lock:
                if current.done and self._subject == subject:
                    self._subject = None
            return stall is not None
        return False

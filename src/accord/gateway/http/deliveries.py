"""Tells the judicator which synchronous requests were answered, and which keep failing.

The tasks of the first kind may be evicted, and the second kind is a health problem. Both are reported in the
background, many at a time, so no request waits for it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import cast

from flask import Response, g, request

from accord.core.model.errors import AccordError
from accord.core.model.task import Task
from accord.core.model.user import MAX_EVICTABLE_IDS
from accord.ports.clock import Clock
from accord.ports.judicator import Judicator
from accord.system import logs
from accord.system.batcher import Batcher
from accord.tls.credentials import PROXY_HELD_HEADER, PROXY_KEY_PREFIX, PROXY_RETRIED_STATUSES

_log = logs.get_logger("gateway")


def evict_after_delivery(task: Task) -> None:
    """Let a task be evicted once the response to the current request has been sent completely.

    This does nothing if the client has sent an idempotency key, with which it may ask for the task again.
    The proxy's key is different: the proxy never repeats a request after it has received a result.
    """
    if request.headers.get("Idempotency-Key", PROXY_KEY_PREFIX).startswith(PROXY_KEY_PREFIX):
        g.setdefault("answered_ids", []).append(task.id)


class DeliveryReporter:
    """Reports for all requests of one process. Thread-safe."""

    def __init__(self, judicator: Judicator, clock: Clock) -> None:
        self._judicator = judicator
        self._delivered: Batcher[tuple[str, str]] = Batcher(self._send_delivered, clock)
        self._held: Batcher[tuple[str, str]] = Batcher(self._send_held, clock)

    def observe_response(self, response: Response, user: str) -> None:
        """Report on the current request. Nothing may read the response's body after this."""
        if response.status_code in PROXY_RETRIED_STATUSES:
            if PROXY_HELD_HEADER in request.headers:
                document = response.get_json(silent=True)
                detail = document.get("detail", "") if isinstance(document, dict) else ""
                self.report_held(user, f"HTTP {response.status_code}. {detail}")
        elif ids := g.get("answered_ids"):
            body = cast(Iterable[bytes], response.response)
            response.response = self._report_after(body, user, ids)

    def _report_after(self, body: Iterable[bytes], user: str, ids: list[str]) -> Iterator[bytes]:
        yield from body
        # After a failed write, the WSGI server closes this generator instead of resuming it.
        self._delivered.add(*((user, task_id) for task_id in ids))

    def report_held(self, user: str, cause: str) -> None:
        """Report that a request which has been failing for some time is retried again."""
        self._held.add((user, cause))

    def flush(self) -> None:
        """Send the waiting reports now."""
        self._delivered.flush()
        self._held.flush()

    def _send_delivered(self, deliveries: list[tuple[str, str]]) -> None:
        ids_by_user = defaultdict(list)
        for user, task_id in deliveries:
            ids_by_user[user].append(task_id)
        try:
            for user, ids in ids_by_user.items():
                for start in range(0, len(ids), MAX_EVICTABLE_IDS):
                    self._judicator.mark_evictable(user, ids[start : start + MAX_EVICTABLE_IDS])
        except AccordError as error:
            extra = {"action": "marks_lost", "error": error.message}
            _log.warning("Some answered requests will stay until their TTL expires", extra=extra)

    def _send_held(self, reports: list[tuple[str, str]]) -> None:
        try:
            for user, cause in dict(reports).items():
                self._judicator.report_held_request(user, cause)
        except AccordError as error:  # an outage is a health problem of its own
            extra = {"action": "hold_unreported", "error": error.message}
            _log.debug("Held requests could not be reported", extra=extra)

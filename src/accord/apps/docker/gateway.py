"""Requests to the gateway that outlast its restart, and the ownership of one run's workspaces."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from typing import Any

from accord.client import AccordClientError, NotFound
from accord.client.transport import new_idempotency_key
from accord.client.workspaces import WorkspaceClient
from accord.core.model.failures import exponential_delay
from accord.ports.clock import Clock

LEASE_SECONDS = 300.0
"""A workspace's timeout. It is renewed, so it ends the workspace only if the client's machine has died."""
_OUTAGE_TIMEOUT_SECONDS = 180.0
"""With a request's own timeout, this stays below the five minutes that an idempotency key lasts."""
_CALL_TIMEOUT_SECONDS = 30.0
_PULL_TIMEOUT_SECONDS = 3600.0
_MIN_RETRY_SECONDS = 0.05
_MAX_RETRY_SECONDS = 1.0
MAX_CONCURRENT_DELETES = 32
_RUN_KEY = "accord.docker.run"
_ATTEMPT_KEY = "accord.docker.attempt"

OnRetry = Callable[[AccordClientError], None]


class Gateway:
    """The server, as one run of ``accord docker`` uses it. Thread-safe. Methods raise AccordClientError."""

    def __init__(self, client: WorkspaceClient, run_id: str, clock: Clock) -> None:
        self._client = client
        self._run_id = run_id
        self.clock = clock

    def call(
        self, method: str, *parts: str, on_retry: OnRetry = lambda _error: None, **fields: Any
    ) -> Any:
        """Send a request, which takes effect only once. ``on_retry`` may raise to give up."""
        key = new_idempotency_key()
        return self._retry(
            lambda: self._client.call_once(
                method, *parts, key=key, extra_time=_CALL_TIMEOUT_SECONDS, **fields
            ),
            on_retry,
        )

    def create_workspace(self, name: str, on_retry: OnRetry, **fields: Any) -> str:
        """Return the ID of a running workspace, after waiting for room for as long as it takes."""
        attempts: list[str] = []

        def create() -> Any:
            attempts.append(new_idempotency_key())
            metadata = {_RUN_KEY: self._run_id, _ATTEMPT_KEY: attempts[-1], "container": name[:200]}
            return self._client.call_once(
                "POST",
                "workspaces",
                key=attempts[-1],
                extra_time=_PULL_TIMEOUT_SECONDS,
                timeout=LEASE_SECONDS,
                metadata=metadata,
                **fields,
            )

        def discard_attempt(error: AccordClientError) -> None:
            if not lacks_room(error):  # a gateway that has died leaves its workspace behind
                self._delete_matching(_ATTEMPT_KEY, attempts[-1])
            on_retry(error)

        return str(self._retry(create, discard_attempt)["id"])

    def delete_workspace(self, workspace_id: str) -> None:
        with contextlib.suppress(NotFound):
            self.call("DELETE", "workspaces", workspace_id)

    def delete_all_workspaces(self) -> None:
        """Delete this run's workspaces, including those that are still starting."""
        self._delete_matching(_RUN_KEY, self._run_id)

    def _delete_matching(self, key: str, value: str) -> None:
        items = self.call("GET", "workspaces")["items"]
        matching = [item["id"] for item in items if item["metadata"].get(key) == value]
        with ThreadPoolExecutor(MAX_CONCURRENT_DELETES) as pool:
            list(pool.map(self.delete_workspace, matching))

    def _retry(self, send: Callable[[], Any], on_retry: OnRetry) -> Any:
        failure_count = 0
        deadline = None
        while True:
            try:
                return send()
            except AccordClientError as error:
                if deadline is None or lacks_room(error):
                    deadline = self.clock.monotonic() + _OUTAGE_TIMEOUT_SECONDS
                if not _is_outage(error) or self.clock.monotonic() > deadline:
                    raise
                on_retry(error)
            failure_count += 1
            delay = exponential_delay(failure_count, _MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS)
            self.clock.wait_event(threading.Event(), delay)


def lacks_room(error: AccordClientError) -> bool:
    """Return whether the server works, but has no capacity for the request yet."""
    return "no_room" in error.document or error.status == HTTPStatus.TOO_MANY_REQUESTS


def _is_outage(error: AccordClientError) -> bool:
    has_sandbox_ended = "restarts" in error.document
    return error.retryable and not has_sandbox_ended

"""Requests to the gateway that outlast its restart, and the ownership of one run's workspaces."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from accord.apps.docker.lease import LEASE_SECONDS
from accord.client import AccordClientError, Forbidden, Invalid, NotFound
from accord.client.http.transport import new_idempotency_key
from accord.client.workspace_model import NoRoom
from accord.client.workspaces import WorkspaceClient, WorkspaceOptions
from accord.core.model.backoff import exponential_delay
from accord.ports.clock import Clock

_OUTAGE_TIMEOUT_SECONDS = 180.0
"""With a request's own timeout, this stays below the five minutes that an idempotency key lasts."""
_CALL_TIMEOUT_SECONDS = 30.0
_PULL_TIMEOUT_SECONDS = 3600.0
_MIN_RETRY_SECONDS = 0.05
_MAX_RETRY_SECONDS = 1.0
_MAX_CONCURRENT_DELETES = 32
_RUN_KEY = "accord.docker.run"
_ATTEMPT_KEY = "accord.docker.attempt"
PERMANENT_ERRORS = (Invalid, Forbidden)
"""The errors of an image or a workspace that the server's settings or machines will never admit."""

type Send[T] = Callable[[WorkspaceClient], T]
"""Sends one request with the client that it is given."""
OnRetry = Callable[[AccordClientError], None]


class Gateway:
    """The server, as one run of ``accord docker`` uses it. Thread-safe. Methods raise AccordClientError."""

    def __init__(self, client: WorkspaceClient, run_id: str, clock: Clock) -> None:
        self._client = client
        self._run_id = run_id
        self.clock = clock

    def call[T](
        self,
        send: Send[T],
        on_retry: OnRetry = lambda _error: None,
        restart_count: int | None = None,
    ) -> T:
        """Send a request, which takes effect only once. ``on_retry`` may raise to give up.

        ``restart_count`` is as in ``WorkspaceClient.copy_with_key``.
        """
        key = new_idempotency_key()
        client = self._client.copy_with_key(key, _CALL_TIMEOUT_SECONDS, restart_count)
        return self._retry(lambda: send(client), on_retry)

    def create_workspace(
        self, name: str, template: str, options: WorkspaceOptions, on_retry: OnRetry
    ) -> str:
        """Return the ID of a running workspace, after waiting for room for as long as it takes."""
        attempt = ""

        def create() -> str:
            nonlocal attempt
            attempt = new_idempotency_key()
            metadata = {_RUN_KEY: self._run_id, _ATTEMPT_KEY: attempt, "container": name[:200]}
            client = self._client.copy_with_key(attempt, _PULL_TIMEOUT_SECONDS)
            owned: WorkspaceOptions = {**options, "timeout": LEASE_SECONDS, "metadata": metadata}
            return client.create(template, **owned).id

        def discard_attempt(error: AccordClientError) -> None:
            if not isinstance(error, NoRoom):  # a gateway that has died leaves its workspace behind
                self._delete_matching(_ATTEMPT_KEY, attempt)
            on_retry(error)

        return self._retry(create, discard_attempt)

    def delete_workspace(self, workspace_id: str) -> None:
        with contextlib.suppress(NotFound):
            self.call(lambda client: client.delete(workspace_id))

    def delete_all_workspaces(self) -> None:
        """Delete this run's workspaces, including those that are still starting."""
        self._delete_matching(_RUN_KEY, self._run_id)

    def _delete_matching(self, key: str, value: str) -> None:
        matching = [each.id for each in self.call(lambda client: client.list_all({key: value}))]
        delete_each(self.delete_workspace, matching)

    def _retry[T](self, send: Callable[[], T], on_retry: OnRetry) -> T:
        failure_count = 0
        deadline = None
        while True:
            try:
                return send()
            except AccordClientError as error:
                if deadline is None or isinstance(error, NoRoom):
                    deadline = self.clock.monotonic() + _OUTAGE_TIMEOUT_SECONDS
                if not error.retryable or self.clock.monotonic() > deadline:
                    raise
                on_retry(error)
                min_delay = error.document.get("retry_after", 0)

            failure_count += 1
            delay = exponential_delay(failure_count, _MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS)
            self.clock.sleep(max(min_delay, delay))


def delete_each[T](delete: Callable[[T], None], items: Sequence[T]) -> None:
    """Call an idempotent function on all items, concurrently if threads can start."""
    with ThreadPoolExecutor(_MAX_CONCURRENT_DELETES) as pool:
        try:
            results = pool.map(delete, items)
        except RuntimeError:
            results = map(delete, items)
        list(results)

"""Cancels a task when the HTTP client that waits for its result has disconnected.

Endpoints that run a program and respond with its output use this, so that executors do not spend
time on results that nobody will read.
"""

from __future__ import annotations

from contextlib import suppress

from flask import request
from werkzeug.exceptions import GatewayTimeout

from accord.core.model.errors import AlreadyDone
from accord.core.model.task import Task
from accord.gateway.api.intake.uploads import idempotency_key
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.slow_clients import IS_DISCONNECTED_KEY
from accord.tls.credentials import PROXY_KEY_PREFIX

DISCONNECT_CHECK_SECONDS = 2.0


def cancel_unless_done(task: Task) -> None:
    """Cancel a task in the caller's name. A task that has just ended is left as it is."""
    with suppress(AlreadyDone):
        current_services().judicator.cancel(task.id, current_caller().user)


def is_client_disconnected() -> bool:
    """Return whether the client of the current request has closed its connection."""
    return bool(request.environ.get(IS_DISCONNECTED_KEY, lambda: False)())


def check_client_connected(task: Task, *, ignore_key: bool = False) -> None:
    """Raise GatewayTimeout if the client has disconnected.

    The task is then cancelled, unless a retry with the same idempotency key may still ask for its
    result. With ``ignore_key``, it is cancelled in any case.
    """
    if not is_client_disconnected():
        return
    if ignore_key or not _may_be_retried(task):
        cancel_unless_done(task)
    raise GatewayTimeout("The client disconnected before the program was done.")


def _may_be_retried(task: Task) -> bool:
    key = idempotency_key(request)
    # The task was submitted without the key, as by the Judge0 API, so a retry could not find it.
    if key is None or not (task.key or task.retry_of):
        return False
    # Accord's reverse proxy makes such keys. It disconnects only after its own client has left.
    return not key.startswith(PROXY_KEY_PREFIX)

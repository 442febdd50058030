"""Helpers for the compatible APIs: submit deduplicated tasks, wait for them, and read their outputs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from flask import g, request
from werkzeug.exceptions import GatewayTimeout

from accord.core.lifecycle.status import Reason, Status, reason_of, result_of, status_of
from accord.core.model.errors import TooLarge
from accord.core.model.limits import Limits
from accord.core.model.result import Content, StepResult
from accord.core.model.task import Task
from accord.core.model.user import Role
from accord.gateway.api.files import iter_chunks
from accord.gateway.api.responses import read_content
from accord.gateway.api.tasks import (
    explain_task,
    submit_deduplicated,
    submit_task,
)
from accord.gateway.http.auth import (
    acquire_upload_slot,
    current_caller,
    current_services,
    release_upload_slot,
)
from accord.gateway.http.slow_clients import IS_DISCONNECTED_KEY
from accord.ports.judicator import TaskView

_MAX_RESPONSE_OUTPUT_BYTES = 16 << 20
_DISCONNECT_POLL_SECONDS = 10.0
TASK_TTL_SECONDS = 3600.0


def require_authentication() -> None:
    """Raise Unauthenticated for anonymous clients. Runs before any other request handling."""
    current_caller()


def submit_compat_task(
    api_name: str, document: Mapping[str, Any], *, deduplicate: bool = True, key: str | None = None
) -> Task:
    """Submit a task as the caller.

    With ``deduplicate``, reuse the user's identical task if it is unfinished or has a result. Otherwise
    reuse only a task with the same idempotency ``key``.
    """
    who = current_caller()
    who.require_role(Role.SUBMITTER)
    submission = {"labels": {"compat_api": api_name}, "ttl": TASK_TTL_SECONDS, **document}
    task = (
        submit_deduplicated(who, submission) if deduplicate else submit_task(who, submission, key)
    )
    release_upload_slot()
    return _retry(task) if deduplicate and status_of(task) is Status.CANCELLED else task


def wait_for_result(task: Task, timeout: float) -> Task:
    """Return the finished task, retrying it after infrastructure failures.

    Raises GatewayTimeout after ``timeout`` seconds, or once the client has disconnected.
    """
    services = current_services()
    is_disconnected = request.environ.get(IS_DISCONNECTED_KEY, lambda: False)
    deadline = services.clock.monotonic() + timeout
    while (remaining := deadline - services.clock.monotonic()) > 0:
        view = services.judicator.get(task.id, min(remaining, _DISCONNECT_POLL_SECONDS))
        if view.status is Status.FAILED and reason_of(view.task) is not Reason.BAD_INPUT:
            task = _retry(view.task)
        elif view.status.done:
            return view.task
        if is_disconnected():
            break
    raise GatewayTimeout("The program is not done yet. Ask again to get its result.")


def _retry(task: Task) -> Task:
    """Retry a task that has no result, or return its existing retry."""
    judicator = current_services().judicator
    if task.replayed_by is not None:
        return judicator.get(task.replayed_by).task
    return judicator.retry_task(task.id)


def clamp_to_caps(**limits: float | None) -> dict[str, float]:
    """Return the limits that are set, each clamped to the server's cap."""
    caps: Limits = current_services().settings.caps
    return {name: min(value, getattr(caps, name)) for name, value in limits.items() if value}


def build_limits(seconds: float, memory: float | None = None) -> dict[str, float]:
    """Return task limits for a run time in seconds and, if positive, a memory limit in bytes."""
    max_memory = current_services().settings.caps.memory
    size = int(min(memory, max_memory)) if memory and memory > 0 else None
    return clamp_to_caps(cpu=seconds, wall=seconds, memory=size)


def read_output(output: Content) -> bytes:
    """Return the bytes of an output. Raises NotFound if it was deleted.

    Raises TooLarge if one request reads too much, since all its outputs are in memory at once.
    """
    g.read = g.get("read", 0) + output.size
    if g.read > _MAX_RESPONSE_OUTPUT_BYTES:
        raise TooLarge(
            f"The outputs exceed {_MAX_RESPONSE_OUTPUT_BYTES >> 20} MiB in total. Download them "
            "from the page of the task."
        )
    if output.inline is None:
        acquire_upload_slot()
    judicator = current_services().judicator
    return b"".join(iter_chunks(lambda start, size: read_content(judicator, output, start, size)))


def read_output_text(output: Content) -> str:
    """Return an output as a string, replacing invalid UTF-8."""
    return read_output(output).decode("utf-8", "replace")


def shell_exit_code(step: StepResult) -> int:
    """Return the exit code, or 128 plus the signal number as a shell reports it."""
    return step.exit_code if step.exit_code is not None else 128 + (step.signal or 0)


def explain_missing_result(task: Task) -> str:
    """Return why a task has no result; empty if it has one."""
    return "" if result_of(task) else explain_task(TaskView(task=task, status=status_of(task)))

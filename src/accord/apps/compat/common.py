"""What doors share: run a task once for all requests of the same content, and read its outputs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from flask import g
from werkzeug.exceptions import GatewayTimeout

from accord.core.lifecycle.status import Reason, Status, reason_of, result_of, status_of
from accord.core.model.errors import TooLarge
from accord.core.model.limits import Limits
from accord.core.model.result import Content, StepResult
from accord.core.model.task import Task
from accord.core.model.user import Role
from accord.gateway.api.files import pieces
from accord.gateway.api.responses import read_content
from accord.gateway.api.tasks import LONGEST_WAIT, add, add_once, explained
from accord.gateway.http.auth import caller, gateway, next_large, take_turn
from accord.ports.judicator import TaskView

_SPARE = 5.0
"""Seconds beyond its time for a program that waits: on a busy machine, only its processor time tells."""
_LARGEST = 16 << 20
"""Bytes of outputs in one answer."""
KEPT = 3600.0
"""Seconds after its end after which a task of a door is deleted."""


def check_caller() -> None:
    """Raise Unauthenticated for strangers. A door asks this before everything else."""
    caller()


def submitted(
    door: str, document: Mapping[str, Any], *, once: bool = True, key: str | None = None
) -> Task:
    """Return the task of this content. With ``once``, the user's earlier one is taken if there is one that
    can still end, or that has a result. Without, only one with the same idempotency ``key`` is.
    """
    who = caller()
    who.need(Role.SUBMITTER)
    new = {"labels": {"door": door}, "keep": KEPT, **document}
    task = add_once(who, new) if once else add(who, new, key)
    next_large()
    return _again(task) if once and status_of(task) is Status.CANCELLED else task


def ended(task: Task, wait: float) -> Task:
    """Return the task at its end. What failed by the platform is run again. Raises GatewayTimeout after
    ``wait`` seconds.
    """
    services = gateway()
    until = services.clock.monotonic() + wait
    while (left := until - services.clock.monotonic()) > 0:
        view = services.judicator.get(task.id, min(left, LONGEST_WAIT))
        if view.status is Status.FAILED and reason_of(view.task) is not Reason.BAD_INPUT:
            task = _again(view.task)
        elif view.status.done:
            return view.task
    raise GatewayTimeout("The program is not done yet. Ask again to get its result.")


def _again(task: Task) -> Task:
    """Return the task that takes the place of one without a result."""
    judicator = gateway().judicator
    if task.replayed_by is not None:
        return judicator.get(task.replayed_by).task
    return judicator.retry_task(task.id)


def within_caps(**limits: float | None) -> dict[str, float]:
    """Return limits as a task has them, none beyond what is allowed here."""
    caps: Limits = gateway().settings.caps
    return {name: min(value, getattr(caps, name)) for name, value in limits.items() if value}


def limits_of(seconds: float, memory: float | None = None) -> dict[str, float]:
    """Return the limits of a program that may run for so long, and use so many bytes if that is positive."""
    most = gateway().settings.caps.memory
    size = int(min(memory, most)) if memory and memory > 0 else None
    return within_caps(cpu=seconds, wall=seconds + _SPARE, memory=size)


def whole(found: Content) -> bytes:
    """Return all bytes of an output. Raises NotFound for a deleted one, and TooLarge if one request wants too
    many: they are in memory together.
    """
    g.read = g.get("read", 0) + found.size
    if g.read > _LARGEST:
        raise TooLarge(
            f"The outputs have more than {_LARGEST >> 20} MiB together. Download them from the "
            "page of the task."
        )
    if found.inline is None:
        take_turn()
    judicator = gateway().judicator
    return b"".join(pieces(lambda start, size: read_content(judicator, found, start, size)))


def text(found: Content) -> str:
    """Return an output as text. What is not UTF-8 is replaced."""
    return whole(found).decode("utf-8", "replace")


def exit_code(step: StepResult) -> int:
    """Return the exit code as a shell tells it."""
    return step.exit_code if step.exit_code is not None else 128 + (step.signal or 0)


def why_no_result(task: Task) -> str:
    """Return why a task has no result; empty if it has one."""
    return "" if result_of(task) else explained(TaskView(task=task, status=status_of(task)))

"""The interface of assimilators.

A package registers one under the entry point group ``accord.assimilators``. The entry point's name is what
a task gives in ``assimilate``; its object is a class that takes no arguments and implements
``Assimilator``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Protocol

import msgspec

from accord.core.model.replica import Stage
from accord.core.model.result import Content
from accord.core.model.task import Task

DEFAULT_ASSIMILATOR = "none"
"""The handler that is used if a task names no handler. The result stays in the store, and nothing
is called.
"""

AUDIT_ASSIMILATOR = "audit"
"""The handler that is reserved for Accord's own audit tasks, which rerun a task to check an
executor's result.
"""


class TaskCompletion(msgspec.Struct, frozen=True, kw_only=True):
    """A done task, as passed to its assimilator."""

    token: str
    """Idempotency token: a call that is repeated after a crash carries the same one."""
    task: Task
    options: Mapping[str, str]
    """The options that the task gave for its handler."""
    result: Mapping[str, Any]
    """The task's status, verdict, measurements and output, as in one line of batch results
    (docs/reference/batches.md).
    """
    read: Callable[[Content], Iterator[bytes]]
    """Yields the bytes of any of the task's contents, in chunks."""


class Assimilator(Protocol):
    """A handler for done tasks.

    It gets one user's tasks one at a time, but those of different users concurrently, in several threads.
    """

    def check(self, options: Mapping[str, str]) -> None:
        """Validate the options when a task is added. Raises ``core.model.errors.Invalid``."""

    def assimilate(self, completion: TaskCompletion) -> None:
        """Process a done task.

        Delivery is at least once: the call is repeated if the judicator crashed before recording its
        return, and with backoff for as long as it raises any exception.
        """


def awaits_delivery(task: Task) -> bool:
    """Return whether the result of a task has yet to reach its webhook or other assimilator."""
    has_assimilator = task.spec.assimilate.handler != DEFAULT_ASSIMILATOR
    return has_assimilator and task.assimilate_state is not Stage.DONE

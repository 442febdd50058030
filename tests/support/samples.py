"""Small values for the conformance suites: tasks, batches, replicas and executors in any state."""

from __future__ import annotations

from typing import Any

from accord.core.lifecycle.batch import Batch, BatchSource
from accord.core.model.ids import (
    BatchId,
    ExecutorName,
    RegistrationId,
    TaskId,
    UserName,
    batch_task_id,
)
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.core.model.replica import Outcome, Replica, ReplicaState
from accord.core.model.result import ErrorClass, Result, StepResult, Verdict
from accord.core.model.spec import Spec, Step
from accord.core.model.task import NEVER, ErrorMask, Task
from accord.core.scheduling.executor import Executor, ExecutorInfo, Isolation

START_TIME = 1_700_000_000.0
"""The initial time of a FakeClock."""


def task_id(number: int) -> TaskId:
    """Task ids that sort as their numbers do."""
    return TaskId(f"01H{number:023d}")


def batch_id(number: int) -> BatchId:
    """Batch ids that sort as their numbers do, after all of ``task_id``."""
    return BatchId(f"01K{number:016d}0000000")


def batch(number: int = 1, **changes: Any) -> Batch:
    """The batch with this number, still open for tasks."""
    fields: dict[str, Any] = {
        "id": batch_id(number),
        "user": UserName("alice"),
        "source": BatchSource.LIST,
        "created": START_TIME + number,
        "last_added_at": START_TIME + number,
    }
    return Batch(**fields | changes)


def task(number: int = 1, **changes: Any) -> Task:
    """The task with this number, with one replica ready to be sent.

    ``language`` may be given directly. In a batch, ``number`` is its index and determines its id.
    """
    language = changes.pop("language", None)
    step = Step(command=("/bin/echo", "hello"), limits=DEFAULT_EXECUTE_LIMITS)
    parent_batch = changes.get("batch")
    fields: dict[str, Any] = {
        "id": batch_task_id(parent_batch, number) if parent_batch else task_id(number),
        "user": UserName("alice"),
        "spec": Spec(execute=step, language=language),
        "add_time": START_TIME + number,
        "transition_time": NEVER,
        "replicas": (Replica(number=0),),
    }
    return Task(**fields | changes)


def running(executor: str = "e1", number: int = 0, registration: str = "s1") -> Replica:
    """A replica in progress."""
    return Replica(
        number=number,
        state=ReplicaState.IN_PROGRESS,
        executor=ExecutorName(executor),
        registration=RegistrationId(registration),
        sent_time=START_TIME,
    )


def ended(number: int = 0, result: Result | None = None) -> Replica:
    """A replica that is over with a result."""
    return Replica(
        number=number,
        state=ReplicaState.OVER,
        outcome=Outcome.SUCCESS,
        executor=ExecutorName("e1"),
        registration=RegistrationId("s1"),
        sent_time=START_TIME,
        result=result or Result(verdict=Verdict.OK, execute=StepResult(exit_code=0)),
    )


def succeeded(number: int = 1, **changes: Any) -> Task:
    """A task that is done."""
    return task(number, **{"replicas": (ended(),), "canonical": 0, **changes})


def judged(number: int, verdict: Verdict, *, has_compiled: bool = True) -> Task:
    """A task of batch 1 with this verdict."""
    step = StepResult(exit_code=1)
    result = Result(verdict=verdict, compile=step, execute=step if has_compiled else None)
    return succeeded(number, batch=batch_id(1), replicas=(ended(0, result),))


def failed(number: int = 1, message: str = "No room.", **changes: Any) -> Task:
    """A task that failed because of executor errors: a dead letter."""
    replica = Replica(
        number=0,
        state=ReplicaState.OVER,
        outcome=Outcome.CLIENT_ERROR,
        error_class=ErrorClass.INTERNAL_FAIL,
        message=message,
    )
    mask = int(ErrorMask.TOO_MANY_ERRORS)
    return task(
        number, **{"replicas": (replica,), "error_mask": mask, "done_time": START_TIME, **changes}
    )


def executor(name: str = "e1", **changes: Any) -> Executor:
    """An executor."""
    info = ExecutorInfo(
        name=ExecutorName(name),
        instance_key=f"key-{name}",
        registration=RegistrationId("s1"),
        isolation=Isolation(level="bwrap+cgv2"),
    )
    return Executor(
        **{"info": info, "registered": START_TIME, "last_report": START_TIME, **changes}
    )

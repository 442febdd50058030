"""Helpers for the judicator suites: background calls, a fake executor and small builders."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any

from accord.core.model.errors import AccordError
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId, UserName
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS, MIB
from accord.core.model.result import Failure, Result, StepResult, Verdict, inline_content
from accord.core.model.spec import Spec, Step
from accord.core.model.task import NewTask, Task
from accord.core.scheduling.executor import ExecutorInfo, Isolation
from accord.ports.judicator import Judicator
from accord.ports.reports import (
    AssignedReplica,
    FinishedReplica,
    HeldReplica,
    Report,
    ReportResponse,
)

CALL_TIMEOUT_SECONDS = 30.0
"""Real time after which a call is considered hung."""


class BackgroundCall[T]:
    """A call running in its own thread."""

    def __init__(self, call: Callable[[], T]) -> None:
        self._call = call
        self._result: list[T] = []
        self._error: AccordError | None = None
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        try:
            self._result.append(self._call())
        except AccordError as error:
            self._error = error

    def result(self) -> T:
        """Wait for the call and return its result, or raise its error."""
        self._thread.join(CALL_TIMEOUT_SECONDS)
        assert not self._thread.is_alive(), "the call did not come back"
        if self._error is not None:
            raise self._error
        return self._result[0]


class FakeExecutor:
    """An executor as the judicator sees it: it sends the reports that a test asks for."""

    def __init__(
        self, judicator: Judicator, name: str = "e1", registration: str = "s1", **info_fields: Any
    ) -> None:
        fields: dict[str, Any] = {
            "name": ExecutorName(name),
            "instance_key": f"key of {name}",
            "registration": RegistrationId(registration),
            "languages": {"c": "gcc 12", "python": "Python 3.11"},
            "cores": 4,
            "memory": 8192 * MIB,
            "slots": 2,
            "isolation": Isolation(level="bwrap+cgv2"),
        }
        self.info = ExecutorInfo(**fields | info_fields)
        self.held: dict[tuple[TaskId, int], HeldReplica] = {}
        self.judicator = judicator
        self._sequence = 0
        self._last_response = 0

    def report(self, **fields: Any) -> ReportResponse:
        """Send a report with the next sequence number, and hold the replicas that it is assigned."""
        self._sequence += 1
        fields = {"sequence": self._sequence, "last_response": self._last_response, **fields}
        report = Report(executor=self.info.name, registration=self.info.registration, **fields)
        response = self.judicator.report(report)
        assert response.sequence == report.sequence
        self._last_response = response.number
        for assignment in response.assign:
            held = HeldReplica(
                task=assignment.task.id,
                number=assignment.number,
                registration=assignment.registration,
            )
            self.held[assignment.task.id, assignment.number] = held
        return response

    def hello(self, **fields: Any) -> ReportResponse:
        """Register."""
        return self.report(hello=self.info, **fields)

    def poll(self, vacant: int = 0, wait: float = 0.0, **fields: Any) -> ReportResponse:
        """Ask for work, listing every replica that is assigned and not yet delivered."""
        held = tuple(self.held.values())
        return self.report(**{"vacant": vacant, "wait": wait, "held_replicas": held} | fields)

    def take(self, count: int = 1) -> list[AssignedReplica]:
        """Poll for ``count`` replicas, which must be available."""
        assignments = list(self.poll(vacant=count).assign)
        assert len(assignments) == count
        return assignments

    def finish(
        self, *assignments: AssignedReplica, end: Result | Failure | None = None, **fields: Any
    ) -> ReportResponse:
        """Report the outcomes of these replicas, and forget those that are acknowledged."""
        default = make_result() if not fields else None
        complete = tuple(
            FinishedReplica(
                task=assignment.task.id,
                number=assignment.number,
                registration=assignment.registration,
                end=end or default,
                **fields,
            )
            for assignment in assignments
        )
        response = self.report(finished=complete)
        for key in response.acknowledged:
            self.held.pop(key, None)
        return response


def make_step(**changes: Any) -> Step:
    """A step that says hello."""
    return Step(**{"command": ("/bin/echo", "hello"), "limits": DEFAULT_EXECUTE_LIMITS, **changes})


def make_task_request(**changes: Any) -> NewTask:
    """A task to add. Fields of its spec may be given directly."""
    spec = {k: changes.pop(k) for k in Spec.__struct_fields__ if k in changes}
    spec = {"execute": make_step(), "outputs": ("**",), **spec}
    return NewTask(**{"user": UserName("alice"), "spec": Spec(**spec), **changes})


def make_result(stdout: bytes = b"hello\n", **changes: Any) -> Result:
    """A result with verdict ok."""
    step = StepResult(exit_code=0, wall_time=0.5, stdout=inline_content(stdout))
    return Result(**{"verdict": Verdict.OK, "execute": step, **changes})


def task_names(tasks: Sequence[Task]) -> list[str]:
    return [task.name for task in tasks]


UNKNOWN_TASK_ID = TaskId("01ARZ3NDEKTSV4RRFFQ69G5FAV")
LONG_POLL_SECONDS = 4.25
"""An unusual duration, so that tests can distinguish these waits from all others."""

"""Turns the error that ended a run into a Failure, which says whose fault it was."""

from __future__ import annotations

import errno
from collections.abc import Iterator

from accord.core.model.errors import (
    CheckerFailed,
    Corrupt,
    DamagedInput,
    Interrupted,
    Invalid,
    MemoryShortage,
    NoSpace,
    NotFound,
    SandboxError,
    Starved,
    TooLarge,
    ToolchainBroken,
)
from accord.core.model.limits import MIB
from accord.core.model.result import ErrorClass, Failure
from accord.executor.run.checker_runner import FIRST_CHECKER_SLOT
from accord.executor.run.context import Run
from accord.executor.run.machine_faults import find_machine_fault
from accord.executor.stopping import Stopped
from accord.system import disk, logs

_RESOURCE_ERRNOS = frozenset({errno.ENOMEM, errno.EMFILE, errno.ENFILE, errno.EAGAIN})
_CLASS_BY_ERROR: dict[type[Exception], ErrorClass] = {
    Starved: ErrorClass.STARVED,
    MemoryShortage: ErrorClass.MEMORY_SHORTAGE,
    Interrupted: ErrorClass.INTERRUPTED,
    ToolchainBroken: ErrorClass.TOOLCHAIN_FAIL,
    CheckerFailed: ErrorClass.CHECKER_FAIL,
}
_EXECUTOR_FAULTS = (ErrorClass.INTERNAL_FAIL, ErrorClass.RESOURCE_FAIL)
_LOGGED_CLASSES = (ErrorClass.INTERNAL_FAIL, ErrorClass.ENVIRONMENT_FAIL, ErrorClass.TOOLCHAIN_FAIL)

_log = logs.get_logger("executor.run")


class RunFailed(Exception):
    """Ends a run with a failure that was classified elsewhere, such as on another slot."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure.message)
        self.failure = failure


def failure_from(run: Run, error: Exception) -> Failure:
    """Classify an error, and log it if the executor is at fault."""
    if isinstance(error, RunFailed):
        return error.failure
    if type(error) in (Invalid, CheckerFailed, SandboxError):  # a checker or a sandbox has failed
        error = find_machine_fault(run) or error

    error_class, message = _classify_error(error)
    if error_class in _EXECUTOR_FAULTS and _may_be_caused_by_environment(run):
        error_class = ErrorClass.ENVIRONMENT_FAIL

    if error_class in _LOGGED_CLASSES and not run.control.stop.is_set():
        _log.error(
            "A replica could not be run",
            extra={"action": "run_failed", "task": run.assignment.task.id, "slot": run.slot},
            exc_info=error,
        )
    return Failure(error_class=error_class, message=message, started=run.started)


def _may_be_caused_by_environment(run: Run) -> bool:
    """Return whether the run has an environment, and the executor can open a sandbox without it.

    Otherwise a crafted image could get a healthy executor quarantined.
    """
    if run.assignment.task.spec.environment is None:
        return False
    try:
        run.context.sandbox_provider.open(run.slot + FIRST_CHECKER_SLOT, MIB).close()
    except (SandboxError, OSError):
        return False
    return True


def internal_failure(message: str, *, started: bool = True) -> Failure:
    return Failure(error_class=ErrorClass.INTERNAL_FAIL, message=message, started=started)


def _classify_error(error: Exception) -> tuple[ErrorClass, str]:
    if isinstance(error, Invalid):
        return ErrorClass.BAD_INPUT, error.message
    if isinstance(error, (NoSpace, TooLarge)):  # another executor may have a larger disk
        return ErrorClass.NO_SPACE, error.message
    if any(map(disk.is_full_error, _exception_chain(error))):
        return ErrorClass.NO_SPACE, "The executor's disk is full."
    if isinstance(error, DamagedInput):
        return ErrorClass.DAMAGED_INPUT, error.message
    if isinstance(error, MemoryError):
        return ErrorClass.RESOURCE_FAIL, "The executor has too little memory."

    resource_error = next(
        (
            e
            for e in _exception_chain(error)
            if isinstance(e, OSError) and e.errno in _RESOURCE_ERRNOS
        ),
        None,
    )
    if resource_error is not None:
        return (
            ErrorClass.RESOURCE_FAIL,
            f"The executor ran out of a resource: {resource_error.strerror}.",
        )

    if isinstance(error, NotFound):
        return ErrorClass.DAMAGED_INPUT, DamagedInput().message
    if isinstance(error, Stopped):
        return ErrorClass.INTERNAL_FAIL, "The run was stopped."
    if isinstance(error, (SandboxError, Corrupt)):
        return _CLASS_BY_ERROR.get(type(error), ErrorClass.INTERNAL_FAIL), error.message
    return ErrorClass.INTERNAL_FAIL, f"The run failed: {type(error).__name__}: {error}"


def _exception_chain(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__

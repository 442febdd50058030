"""The state of a function call submitted to ``accord.futures.Executor``, its future, and its errors."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent import futures
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from accord.futures.pickling import Needs
from accord.futures.task_template import TaskTemplate
from accord.futures.variables import UnsentVariables
from accord.futures.worker import wire


class TaskFailed(RuntimeError):
    """The call ended without a result: its process was killed, or reached a limit of its task."""


class FileNotShared(RuntimeError):
    """The call relied on a shared file system: it missed a file, changed an outdated version of one, or
    wrote one that cannot come back.
    """


class VariableNotShared(RuntimeError):
    """The call read an environment variable that the caller has, but has not passed with ``env``."""


class RemoteError(Exception):
    """Stands in for an exception that is not unpickled. It has the name and message of that exception."""


class RemoteTraceback(Exception):
    """The remote traceback of an exception, attached as its ``__cause__``."""

    def __str__(self) -> str:
        return f'\n"""\n{self.args[0]}"""'


class RemoteFuture[T](futures.Future[T]):
    """The future of a remote call. ``task`` is the ID of its task, once that is known."""

    task: str = ""

    def __init__(self) -> None:
        super().__init__()
        self._started: bool | None = None
        self._start_lock = threading.Lock()
        self._resolve_lock = threading.Lock()
        self._is_resolved = False

    def mark_running(self) -> bool:
        """Mark the future as running, which prevents cancellation. Return False if it was cancelled."""
        with self._start_lock:
            if self._started is None:
                self._started = self.set_running_or_notify_cancel()
            return self._started

    def resolve(self, load: Callable[[], tuple[Any, BaseException | None]]) -> None:
        """Set the result or the exception that ``load`` returns, unless the future is cancelled or done."""
        is_wanted = self.mark_running()
        with self._start_lock:
            is_first = not self._is_resolved
            self._is_resolved = True
        if is_wanted and is_first:
            with self._resolve_lock:
                self._set_outcome(*load())

    def fail(self, error: BaseException) -> None:
        self.resolve(lambda: (None, error))

    def _set_outcome(self, result: Any, error: BaseException | None) -> None:
        if error is None:
            self.set_result(result)
        else:
            self.set_exception(error)

    def take_result(self) -> T:
        """Return the result of a future that is done, once no other thread refers to it, and forget it."""
        with self._resolve_lock:
            result = self.result()
            self._result = None
        return result


@dataclass(eq=False)
class PickledCall:
    """A pickled call."""

    future: RemoteFuture[Any]
    name: str
    """The name of the call's function. Only calls with the same name are grouped, because they take
    similar times.
    """
    summary: wire.CallSummary
    template: TaskTemplate
    function: wire.Payload
    arguments: wire.Arguments
    needs: Needs
    unsent_variables: UnsentVariables
    min_group_size: int = 1
    submitted_ns: int = 0
    """The time of submission in nanoseconds, comparable to file timestamps. The call must see files
    written earlier.
    """
    unsent_changes: frozenset[Path] | None = None
    """The paths that may have changed between the scan for ``template`` and the submission. None until they
    have been looked for.
    """
    has_run_again: bool = False
    """True once the call has been sent again with a newer copy of the caller's files."""
    has_old_code: bool = False
    """True while the call waits for a task that was started before the code was edited. An exception
    from that task says nothing about the current code.
    """

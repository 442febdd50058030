"""Pass each finished task to the completion handler that its submitter chose.

An assimilator is built in or comes from a plugin. ``AssimilateTasks`` is the periodic job that calls the
handlers.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from importlib.metadata import entry_points
from pathlib import Path
from typing import IO

import msgspec

from accord.core.grading.redaction import redact_hidden_cases
from accord.core.lifecycle.events import Assimilated, Tick
from accord.core.model import ids
from accord.core.model.errors import Invalid
from accord.core.model.ids import TaskId, UserName
from accord.core.model.task import Task
from accord.core.model.user import MIN_CHARGED_FILE_BYTES
from accord.core.model.volunteers import withhold_unconfirmed
from accord.judicator.context import JudicatorContext
from accord.judicator.daemons.periodic import FailureBackoff
from accord.judicator.daemons.user_workers import UserWorkers
from accord.judicator.handlers.result_export import read_content, result_record
from accord.ports.assimilator import DEFAULT_ASSIMILATOR, Assimilator, TaskCompletion
from accord.system import disk, logs

ENTRY_POINT_GROUP = "accord.assimilators"

_log = logs.get_logger("judicator")
_job_log = logs.get_logger("jobs")


class AppendAssimilator:
    """Appends each task's result to a JSON Lines file in its user's directory.

    The option ``file`` names the file. By default there is one per batch, and one for all other
    tasks. Each line has a ``token``, which is the task's id. A crash can leave two lines with the
    same token, or a partial line that is not valid JSON; readers should skip those.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def check(self, options: Mapping[str, str]) -> None:
        """Raise Invalid for an unknown option, or for a file name that could escape the directory."""
        for option in options:
            if option != "file":
                raise Invalid(
                    f"The assimilator append has no option {option!r}. Use 'file'.",
                    field="assimilate.options",
                )
        if "file" in options:
            ids.validate_name(options["file"], "assimilate.options.file")

    def assimilate(self, completion: TaskCompletion) -> None:
        """Append the task's line and sync it to disk."""
        line = msgspec.json.encode({"token": completion.token, **completion.result}) + b"\n"
        path = self._file_path(completion)
        self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        path.parent.mkdir(exist_ok=True)
        disk.require_room(path.parent, len(line))
        with path.open("a+b") as file:
            file.write(b"\n" + line if _ends_with_partial_line(file) else line)
            file.flush()
            os.fsync(file.fileno())

    def storage_usage(self) -> Counter[UserName]:
        """Return the bytes of the files, by user."""
        usage: Counter[UserName] = Counter()
        for path in self._directory.glob("*/*.jsonl"):
            with suppress(FileNotFoundError):  # an administrator has just removed it
                usage[UserName(path.parent.name)] += max(
                    path.stat().st_size, MIN_CHARGED_FILE_BYTES
                )
        return usage

    def _file_path(self, ending: TaskCompletion) -> Path:
        task = ending.task
        name = ending.options.get("file") or task.batch or task.reduces or "tasks"
        return self._directory / task.user / f"{name}.jsonl"


def _ends_with_partial_line(file: IO[bytes]) -> bool:
    """Return whether the last line lacks its newline, as after a full disk or a crash."""
    if not file.seek(0, os.SEEK_END):
        return False
    file.seek(-1, os.SEEK_END)
    return file.read(1) != b"\n"


def load_assimilators(directory: Path) -> dict[str, Assimilator]:
    """Return all assimilators by name, skipping those that fail to load. ``append`` writes to
    ``directory``.
    """
    by_name: dict[str, Assimilator] = {"append": AppendAssimilator(directory)}
    for entry in entry_points(group=ENTRY_POINT_GROUP):
        try:
            by_name[entry.name] = entry.load()()
        except Exception:  # noqa: BLE001  # a third-party package may fail in any way
            extra = {
                "action": "assimilator_missing",
                "assimilator": entry.name,
                "entry_point": entry.value,
            }
            _log.exception("An assimilator could not be loaded", extra=extra)
    return by_name


READY_PAGE_SIZE = 50
MAX_PAGES_PER_STEP = 20
"""The most pages of a user's tasks that one step reads. A step reads another page only if every task on
the last one is backing off.
"""
MAX_STEP_SECONDS = 0.5
"""After this time, a step calls no further handler, so that another user can have its thread."""


class AssimilateTasks:
    """Calls the handler of each finished task at least once. A user's tasks are handled one at a time."""

    name = "assimilate"
    interval_seconds = 0.0

    def __init__(
        self,
        context: JudicatorContext,
        assimilators: Mapping[str, Assimilator],
        workers: UserWorkers,
    ) -> None:
        self._store = context.store
        self._clock = context.clock
        self._task_updater = context.task_updater
        self._blobs = context.blobs
        self._assimilators = assimilators
        self._workers = workers
        self._backoff: FailureBackoff[TaskId] = FailureBackoff()
        """The backoff for tasks whose handler raised."""
        self._cursors: dict[UserName, TaskId] = {}
        """Where each user's scan goes on, so that tasks with failing handlers do not block the others."""

    def run(self, now: float) -> int:  # noqa: ARG002  # required by PeriodicJob
        """Hand each user with ready tasks to the workers. Returns 0, to wait for the next interval."""
        users = self._store.users_to_assimilate()
        for user in self._cursors.copy().keys() - users:
            self._cursors.pop(user, None)
        for user in users:
            self._workers.submit(self.name, user, partial(self._assimilate_next, user))
        self._workers.raise_error(self.name)
        return 0

    def _assimilate_next(self, user: UserName) -> int:
        """Assimilate some of a user's ready tasks, and return their number."""
        now = self._store.now()
        for _ in range(MAX_PAGES_PER_STEP):
            cursor = self._cursors.pop(user, None)
            ready = self._store.tasks_to_assimilate(user, READY_PAGE_SIZE, cursor)
            is_last_page = len(ready) < READY_PAGE_SIZE
            if not is_last_page:
                self._cursors[user] = ready[-1].id
            if due := [task for task in ready if not self._backoff.is_backing_off(task.id, now)]:
                return self._assimilate(due)
            if is_last_page:
                break
        return 0

    def _assimilate(self, due: Sequence[Task]) -> int:
        end_at = self._clock.monotonic() + MAX_STEP_SECONDS
        handled = []
        for task in due:
            if self._try_handler(task, self._store.now()):
                handled.append(task)
            if self._clock.monotonic() >= end_at:
                self._cursors[task.user] = task.id
                break
        # TaskUpdater marks a task with the built-in handler as handled on any event, so a Tick, which
        # only says that time has passed, is enough.
        events = {t.id: (Tick() if _uses_builtin_handler(t) else Assimilated(),) for t in handled}
        results = self._task_updater.apply_events(events)
        return sum(c.task is not None for c in results.values())

    def _try_handler(self, task: Task, now: float) -> bool:
        """Call the task's handler unless it is backing off, and return whether it succeeded."""
        if _uses_builtin_handler(task):
            return True
        call = partial(self._call_handler, task)
        return self._backoff.attempt(task.id, now, call, partial(_log_failure, task)) > 0

    def _call_handler(self, task: Task) -> int:
        assimilation = task.spec.assimilate
        handler = self._assimilators.get(assimilation.handler)
        if handler is None:
            raise LookupError(
                f"There is no assimilator {assimilation.handler!r} in this judicator."
            )
        handler.assimilate(
            TaskCompletion(
                token=task.id,
                task=withhold_unconfirmed(redact_hidden_cases(task)),
                options=assimilation.options,
                result=result_record(task, self._blobs),
                read=partial(read_content, blobs=self._blobs),
            )
        )
        return 1


def _log_failure(task: Task, error: Exception, delay: float) -> None:
    extra = {"action": "assimilation_failed", "task": task.id, "retry_delay": delay}
    _job_log.warning("An assimilator failed and will be retried", extra=extra, exc_info=error)


def _uses_builtin_handler(task: Task) -> bool:
    return task.spec.assimilate.handler == DEFAULT_ASSIMILATOR

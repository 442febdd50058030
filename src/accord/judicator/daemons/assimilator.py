"""The assimilator: hands each finished task to its handler, a built-in one or one from another package."""

from __future__ import annotations

import os
import threading
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from importlib.metadata import entry_points
from pathlib import Path
from typing import IO

import msgspec

from accord import logs
from accord.core.grading.redaction import disclosed
from accord.core.lifecycle.events import Assimilated, Tick
from accord.core.model import ids
from accord.core.model.errors import Invalid
from accord.core.model.ids import TaskId
from accord.core.model.task import Task
from accord.core.model.user import LEAST_FILE
from accord.judicator.daemons.periodic import Patience
from accord.judicator.handlers.result_export import line_of, read
from accord.judicator.state.task_updater import Changes
from accord.ports.assimilator import KEEP, Assimilator, Ending
from accord.ports.blobs import Blobs
from accord.ports.store import QueueStore

GROUP = "accord.assimilators"

_log = logs.get("judicator")
_job_log = logs.get("duties")


class Append:
    """Appends the line of results of each task to a file of JSON lines of its user.

    The option ``file`` names it; without it there is one file for each batch, and one for all
    tasks without. A line carries the ``token`` of its task's end: of two lines with the same token,
    which a crash can leave, one is to be passed over. Likewise one that is no JSON, being torn.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = threading.Lock()

    def check(self, options: Mapping[str, str]) -> None:
        """Raise Invalid for another option, or a name that could lead elsewhere."""
        for option in options:
            if option != "file":
                raise Invalid(
                    f"The assimilator append has no option {option!r}. Use 'file'.",
                    field="assimilate.options",
                )
        if "file" in options:
            ids.name(options["file"], "assimilate.options.file")

    def assimilate(self, ending: Ending) -> None:
        """Append the line; durable on return."""
        line = msgspec.json.encode({"token": ending.token, **ending.result}) + b"\n"
        path = self._path(ending)
        with self._lock:
            self._folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            path.parent.mkdir(exist_ok=True)
            with path.open("a+b") as file:
                file.write(b"\n" + line if _is_torn(file) else line)
                file.flush()
                os.fsync(file.fileno())

    def stored(self) -> Counter[ids.UserName]:
        """Return the bytes of the files, by user."""
        found: Counter[ids.UserName] = Counter()
        for path in self._folder.glob("*/*.jsonl"):
            with suppress(FileNotFoundError):  # an administrator has just taken it away
                found[ids.UserName(path.parent.name)] += max(path.stat().st_size, LEAST_FILE)
        return found

    def _path(self, ending: Ending) -> Path:
        task = ending.task
        name = ending.options.get("file") or task.batch or task.finishes or "tasks"
        return self._folder / task.user / f"{name}.jsonl"


def _is_torn(file: IO[bytes]) -> bool:
    """Return whether the last line has no end, as when the disk was full or the machine died."""
    if not file.seek(0, os.SEEK_END):
        return False
    file.seek(-1, os.SEEK_END)
    return file.read(1) != b"\n"


def assimilators(folder: Path) -> dict[str, Assimilator]:
    """Return all, by name; ``folder`` is where ours write. One that cannot be loaded is left out."""
    found: dict[str, Assimilator] = {"append": Append(folder)}
    for entry in entry_points(group=GROUP):
        try:
            found[entry.name] = entry.load()()
        except Exception:  # noqa: BLE001  # a stranger's package may fail in any way
            extra = {"action": "assimilator_missing", "name_": entry.name, "from": entry.value}
            _log.exception("An assimilator could not be loaded", extra=extra)
    return found


READY = 500
"""Tasks that the store is asked for at once of those whose handler is to be called."""
PAGES = 20
"""So often one pass asks for more, where the handlers of all that it got have a pause."""


class Assimilate:
    """Assimilation: calls the handler of a task that has come to its end, at least once (rule A1)."""

    name = "assimilate"
    every = 0.0

    def __init__(
        self, store: QueueStore, blobs: Blobs, changes: Changes, handlers: Mapping[str, Assimilator]
    ) -> None:
        self._store = store
        self._changes = changes
        self._handlers = handlers
        self._blobs = blobs
        self._patience: Patience[TaskId] = Patience()
        """Of tasks whose handler raised."""
        self._after: TaskId | None = None
        """The last task of the present round, so that failing handlers keep no others waiting."""

    def run(self, now: float) -> int:
        """Assimilate a batch of tasks that are ready for it; how many."""
        for _ in range(PAGES):
            ready = self._store.to_assimilate(READY, self._after)
            self._after = ready[-1].id if len(ready) == READY else None
            due = [task for task in ready if not self._patience.rests(task.id, now)]
            if due:
                return self._assimilate(due, now)
            if self._after is None:
                break
        return 0

    def _assimilate(self, due: Sequence[Task], now: float) -> int:
        called = [task for task in due if self._handled(task, now)]
        # Every decision of Changes ends by assimilating what is kept; a Tick adds nothing else.
        events = {t.id: (Tick() if _kept(t) else Assimilated(),) for t in called}
        changed = self._changes.many_of(called, events)
        return sum(c.task is not None for c in changed.values())

    def _handled(self, task: Task, now: float) -> bool:
        """Call the handler; whether it returned."""
        if _kept(task):
            return True
        call = partial(self._call, task)
        return self._patience.attempt(task.id, now, call, partial(_complain, task)) > 0

    def _call(self, task: Task) -> int:
        wish = task.spec.assimilate
        handler = self._handlers.get(wish.handler)
        if handler is None:
            raise LookupError(f"There is no assimilator {wish.handler!r} in this judicator.")
        handler.assimilate(
            Ending(
                token=task.id,
                task=disclosed(task),
                options=wish.options,
                result=line_of(task, self._blobs),
                read=partial(read, blobs=self._blobs),
            )
        )
        return 1


def _complain(task: Task, error: Exception, pause: float) -> None:
    extra = {"action": "assimilation_failed", "task": task.id, "pause": pause}
    _job_log.warning("An assimilator raised and is called again", extra=extra, exc_info=error)


def _kept(task: Task) -> bool:
    return task.spec.assimilate.handler == KEEP

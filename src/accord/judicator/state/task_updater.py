"""The one way to change stored tasks: decide by the rules of the core, then compare-and-set.

After a lost race the task is decided anew. ``slim`` moves large streams to the blob store before.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence

import msgspec

from accord import logs
from accord.core.grading.redaction import disclosed
from accord.core.lifecycle.events import Assimilated, Event, Reported
from accord.core.lifecycle.state_machine import decide
from accord.core.model.errors import InvalidTransition, NotFound, Unavailable
from accord.core.model.ids import Digest, ExecutorName, TaskId
from accord.core.model.policy import Policy
from accord.core.model.replica import Replica, ReplicaState, Stage
from accord.core.model.result import Content, ErrorClass, Failure, Result, StepResult
from accord.core.model.serialization import encode
from accord.core.model.task import INLINE_DOCUMENT, INLINE_STREAM, Task, inputs
from accord.core.scheduling.reputation import granted
from accord.ports.assimilator import KEEP
from accord.ports.blobs import Blobs
from accord.ports.store import Store

ATTEMPTS = 20
"""Races that are lost before giving up: far more than ever meet at one task."""

_NO_ROOM = Failure(
    error_class=ErrorClass.INTERNAL_FAIL,
    message="The results of the task are too large. Keep fewer files, or use fewer replicas.",
    started=True,
)

_log = logs.get("judicator")
RESULT = 2 << 20
"""The most bytes that a result may take in a document beside its streams: names of files, cases, findings."""
HEAVIEST = 8 << 20
"""Bytes of a document from which on it takes no further result; the store bears twice as many."""


class Changed(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a change: the task as it is now, and the events that were refused."""

    task: Task | None
    """As it is stored now; None: there is no such task."""
    refused: tuple[str, ...] = ()
    """Why events were not taken."""


class Changes:
    """See the module's docstring."""

    def __init__(
        self,
        store: Store,
        blobs: Blobs,
        policy: Policy,
        learn: Callable[[Task, Task, float], None],
        benchmarks: Mapping[ExecutorName, float],
    ) -> None:
        self._store = store
        self._blobs = blobs
        self._policy = policy
        self._learn = learn
        """Told of each change that was stored: the task before and after it, and when."""
        self._benchmarks = benchmarks

    def one(self, id_: TaskId, event: Event) -> Changed:
        """Apply one event to one task. NotFound; Unavailable where every race was lost."""
        changed = self.many({id_: (event,)}).get(id_)
        if changed is None:
            raise Unavailable("Too many requests change this task now. Try again in a moment.")
        if changed.task is None:
            raise NotFound(f"There is no task {id_}.", id=id_)
        return changed

    def many(self, events: Mapping[TaskId, Sequence[Event]]) -> dict[TaskId, Changed]:
        """Apply events, in order, to many tasks. Those that lost every race are absent from the answer."""
        done: dict[TaskId, Changed] = {}
        left = dict(events)
        for _ in range(ATTEMPTS):
            if not left:
                break
            done.update(self._round(left))
            left = {id_: e for id_, e in left.items() if id_ not in done}
        return done

    def many_of(
        self, tasks: Sequence[Task], events: Mapping[TaskId, Sequence[Event]]
    ) -> dict[TaskId, Changed]:
        """As ``many``, where the documents have just been read."""
        done = self._try({task.id: task for task in tasks}, events)
        left = {id_: e for id_, e in events.items() if id_ not in done}
        return {**done, **self.many(left)} if left else done

    def _round(self, events: Mapping[TaskId, Sequence[Event]]) -> dict[TaskId, Changed]:
        return self._try(self._store.get(list(events)), events)

    def _try(
        self, found: Mapping[TaskId, Task], events: Mapping[TaskId, Sequence[Event]]
    ) -> dict[TaskId, Changed]:
        now = self._store.now()
        done: dict[TaskId, Changed] = {}
        wanted: list[tuple[Task, Task, tuple[str, ...]]] = []
        for id_, wished in events.items():
            task = found.get(id_)
            if task is None:
                done[id_] = Changed(task=None)
                continue
            decided, refused = self.decide(task, wished, now)
            if decided is task:
                done[id_] = Changed(task=task, refused=refused)
            else:
                wanted.append((task, decided, refused))
        stored = self.apply([(before, after) for before, after, _ in wanted], now)
        for (task, _, refused), won in zip(wanted, stored, strict=True):
            if won is not None:
                done[task.id] = Changed(task=won, refused=refused)
        return done

    def apply(self, decided: Sequence[tuple[Task, Task]], now: float) -> list[Task | None]:
        """Store what was decided by compare-and-set. Return each as it is now, None where it lost."""
        slimmed = [slim(after, self._blobs) for _, after in decided]
        for (before, _), task in zip(decided, slimmed, strict=True):
            self._allow_results(before, task)
        won = self._store.apply(slimmed) if slimmed else []
        stored: list[Task | None] = []
        for (before, _), task, ok in zip(decided, slimmed, won, strict=True):
            stored.append(msgspec.structs.replace(task, version=task.version + 1) if ok else None)
            if ok:
                self._learn(before, task, now)
                if _log.isEnabledFor(logging.DEBUG):
                    _tell(before, task)
        return stored

    def _allow_results(self, before: Task, after: Task) -> None:
        """Let the task's user name the blobs of results that are new, as far as they may be seen."""
        for replica in disclosed(after).replicas:
            if replica.result and not ((was := before.replica(replica.number)) and was.result):
                for found in replica.result.contents():
                    if found.inline is None:
                        self._blobs.allow(found.digest, after.user)

    def decide(
        self, task: Task, events: Sequence[Event], now: float
    ) -> tuple[Task, tuple[str, ...]]:
        """Return the task after these events, with its credit, and why some were refused."""
        refused: list[str] = []
        before = task
        for event in events:
            if isinstance(event, Reported) and isinstance(event.end, Result) and is_full(task):
                event = msgspec.structs.replace(event, end=_NO_ROOM)
            task = self._decide(task, event, now, refused)
        if task.canonical is not None and task.replicas is not before.replicas:
            task = granted(task, self._benchmarks)
        if task.assimilate_state is Stage.READY and task.spec.assimilate.handler == KEEP:
            # The built-in handler keeps the result where it is, so its return needs no write of
            # its own; the duty does the same for what was READY in the store already.
            task = self._decide(task, Assimilated(), now, refused)
        return task, tuple(refused)

    def _decide(self, task: Task, event: Event, now: float, refused: list[str]) -> Task:
        try:
            decision = decide(task, event, now, self._policy)
        except InvalidTransition as error:
            # One impossible event must not keep the others of its call from being taken, and
            # would be as impossible when repeated.
            extra = {"action": "invalid_transition", "task": task.id, "event": type(event).__name__}
            _log.error("An event cannot follow the task's state", extra=extra, exc_info=error)
            refused.append(error.message)
            return task
        if decision.refused:
            refused.append(decision.refused)
        return decision.task


def _tell(before: Task, after: Task) -> None:
    """Log who was given each run and whose result was taken, so that people can find out what happened."""
    former = {replica.number: replica for replica in before.replicas}
    for replica in after.replicas:
        was = former.get(replica.number)
        sent = replica.state is ReplicaState.IN_PROGRESS
        if sent and (was is None or was.state is not replica.state):
            _log.debug("A replica was claimed", extra=_about(after, replica, "claimed"))
        if replica.result is not None and (was is None or was.result is None):
            _log.debug("A result was taken", extra=_about(after, replica, "taken"))


def _about(task: Task, replica: Replica, action: str) -> dict[str, object]:
    names = {"executor": replica.executor, "registration": replica.registration}
    return {"action": action, "task": task.id, "number": replica.number, **names}


def inline_bytes(found: Sequence[Content]) -> int:
    """Return how many bytes of these lie in the document."""
    return sum([len(c.inline) for c in found if c.inline])


def result_bytes(result: Result) -> int:
    """Return how many bytes it takes in a document beside its streams."""
    return len(encode(result)) - inline_bytes(result.contents())


def is_full(task: Task) -> bool:
    results = sum(replica.result is not None for replica in task.replicas)
    return results * RESULT >= HEAVIEST and len(encode(task)) > HEAVIEST


def task_bytes(task: Task) -> int:
    """Return how many bytes the task is on the wire."""
    return len(encode(task))


def slim(task: Task, blobs: Blobs) -> Task:
    """The task with no stream over INLINE_STREAM inline, and all within INLINE_DOCUMENT.

    What moves is in the blob store, durable, before this returns. Only results are touched: a
    spec was within its bounds when it was added. The same object where nothing moves.
    """
    streams = [c for r in task.replicas if r.result for c in r.result.contents() if c.inline]
    if not streams:
        return task
    inline = {c.digest: c for c in streams}
    excess = inline_bytes((*inputs(task), *streams)) - INLINE_DOCUMENT
    large: dict[Digest, Content] = {}
    for found in sorted(inline.values(), key=lambda c: c.size, reverse=True):
        if excess <= 0 and found.size <= INLINE_STREAM:
            break
        large[found.digest] = moved(found, blobs)
        excess -= found.size
    if not large:
        return task
    replicas = tuple(_lighter(replica, large) for replica in task.replicas)
    return msgspec.structs.replace(task, replicas=replicas)


def moved(found: Content, blobs: Blobs) -> Content:
    """Return a content as a blob, which is stored now if its bytes were in the document."""
    if not found.inline:
        return found
    digest, size = blobs.put([found.inline])
    return Content(digest=digest, size=size)


def _lighter(replica: Replica, large: Mapping[Digest, Content]) -> Replica:
    result = replica.result
    if result is None:
        return replica
    lighter = msgspec.structs.replace(
        result,
        compile=_lighter_step(result.compile, large),
        execute=_lighter_step(result.execute, large),
        kept={path: large.get(c.digest, c) for path, c in result.kept.items()},
    )
    return msgspec.structs.replace(replica, result=lighter)


def _lighter_step(step: StepResult | None, large: Mapping[Digest, Content]) -> StepResult | None:
    if step is None:
        return None
    return msgspec.structs.replace(
        step,
        stdout=large.get(step.stdout.digest, step.stdout),
        stderr=large.get(step.stderr.digest, step.stderr),
    )


def streams(result: Result) -> dict[str, Content]:
    """The output streams of a result by the names that live output uses, in order of making."""
    found: dict[str, Content] = {}
    if result.compile:
        found["compile_stdout"] = result.compile.stdout
        found["compile_stderr"] = result.compile.stderr
    if result.execute:
        found["stdout"] = result.execute.stdout
        found["stderr"] = result.execute.stderr
    return found

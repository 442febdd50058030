"""The report loop: takes what an executor brings, and answers what it is to do.

A push is answered at once, a poll when there is work or a cancellation. Each poll names all runs of its
executor, so ``compare`` finds all differences from the store, also after a lost answer or a restart.
"""

from __future__ import annotations

import itertools
import math
import threading
from collections import deque
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from typing import NamedTuple, TypeVar

import msgspec

from accord import logs
from accord.core.lifecycle.events import (
    Event,
    HandedBack,
    Judged,
    JudgingReturned,
    Killed,
    Lost,
    Reported,
)
from accord.core.model.comparison import answer_of
from accord.core.model.errors import NotRegistered, Superseded, Unavailable
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId
from accord.core.model.replica import (
    Judging,
    JudgingState,
    Outcome,
    ReplicaState,
    is_judging,
    run_number,
)
from accord.core.model.result import EMPTY, ErrorClass, Failure, Result, Verdict, content
from accord.core.model.serialization import finite
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import Room, room_of, takes_work
from accord.judicator.context import Shared
from accord.judicator.scheduler.claims import ASSIGN_BYTES, Claims, Grant, assignment
from accord.judicator.state.executor_sessions import Key, Reporter
from accord.judicator.state.long_poll import Poll
from accord.judicator.state.task_updater import RESULT, result_bytes, task_bytes
from accord.ports.reports import (
    LIVE_INPUT_REPLICA,
    STREAMS,
    Assignment,
    Finished,
    Held,
    Orders,
    Parked,
    Parking,
    Report,
    ReportCalls,
    ServedPoll,
)
from accord.ports.store import Chunk, OutputStore, Running

LONGEST_WAIT = 60.0
"""Seconds for which a poll is held at most, whatever it asks for."""
REPEAT_CANCEL = 3.0
"""Seconds before a poll is answered only to tell a cancellation again."""
MESSAGE = 2_000
"""Characters of a failure's message that are kept."""
_Told = TypeVar("_Told", Chunk, Held)
_log = logs.get("judicator")
_WITHOUT_RESULT = Failure(
    error_class=ErrorClass.INTERNAL_FAIL,
    message="The executor reported the end of a run without a result.",
    started=True,
)
OUTPUT_KEPT = 60.0
"""Seconds for which live output stays beside a result that holds it, for readers that are at it."""
_LATE = (Outcome.NO_REPLY, Outcome.DETACHED)


class _Named(NamedTuple):
    """The runs that a poll names, and when it came."""

    keys: Sequence[Key]
    at: float


class Reporting(ReportCalls):
    """See the module's docstring."""

    def __init__(self, shared: Shared, claims: Claims, results: ReportIntake) -> None:
        self._store = shared.store
        self._clock = shared.clock
        self._changes = shared.changes
        self._executors = shared.executors
        self._registrations = shared.registrations
        self._polls = shared.polls
        self._claims = claims
        self._results = results

    def report(self, report: Report) -> Orders:
        parking = report.parking if isinstance(report, ServedPoll) else Parking(None)
        rest, parking.rest = parking.rest or self._answer(report, parking), None
        try:
            seconds = next(rest)
        except StopIteration as done:
            orders: Orders = done.value
            return orders
        parking.rest = rest
        raise Parked(seconds)

    def _answer(self, report: Report, parking: Parking) -> Generator[float, None, Orders]:
        """Return the answer to a report. Yields the seconds that are left whenever a poll is parked."""
        now = self._store.now()
        reporter = self._registrations.admit(report, now)
        if report.hello is not None:
            # A poll of the registration that was replaced must not claim any more.
            self._polls.end(reporter.name, Superseded(executor=reporter.name), but=reporter)
        stored, output_stored = self._results.take(report, reporter, now)
        orders = Orders(sequence=report.sequence, stored=stored, output_stored=output_stored)
        if not report.poll:
            return orders
        return (yield from self._hold(report, reporter, orders, now, parking))

    # -- polls ---------------------------------------------------------------------------

    def _hold(
        self, report: Report, reporter: Reporter, orders: Orders, came: float, parking: Parking
    ) -> Generator[float, None, Orders]:
        held = parking.unread
        until = self._clock.monotonic() + min(max(finite(report.wait), 0.0), LONGEST_WAIT) - held
        vacant = 0 if report.draining else max(0, report.vacant)
        named = _Named(tuple((held.task, held.number) for held in report.holds), came)
        info = self._current(reporter).info
        room, idle = room_of(info, vacant, report.memory), info.slots - len(report.holds)
        poll = self._polls.enter(reporter, room, lambda key: self._size(reporter.name, key), idle)
        try:
            look = True
            while True:
                marked, tried = self._polls.take(poll)
                orders = self._look(poll, named, orders, look or marked, tried)
                if _says_something(orders, reporter, self._store.now):
                    return self._told(orders, reporter, held)
                began = self._clock.monotonic()
                while (awaited := self._polls.wait(poll, until, parking.wake)) is None:
                    yield until - self._clock.monotonic()
                held += self._clock.monotonic() - began
                if not awaited:
                    return self._told(orders, reporter, held)
                look = False
        finally:
            self._polls.leave(poll)

    def _look(
        self,
        poll: Poll,
        named: _Named,
        orders: Orders,
        compare_: bool,  # noqa: FBT001  # as marked
        tried: frozenset[ExecutorName],
    ) -> Orders:
        """Look at the store once: what the two sides disagree on, then new work."""
        reporter = poll.reporter
        executor = self._current(reporter)
        if compare_:
            difference = self._compare(reporter, named)
            orders = msgspec.structs.replace(
                orders,
                cancel=difference.stop,
                assign=_bounded(difference.again, reporter.registration),
            )
        room = poll.room.less(Room(1, 0), len(orders.assign))
        grant = self._claims.claim(executor, room, reporter.holding)
        self._pass_on(grant, reporter, tried)
        if reporter.gone and grant.won:
            self._give_back(grant.won, reporter)
        self._current(reporter)
        reporter.holding |= {(a.task.id, a.number) for a in grant.won}
        return msgspec.structs.replace(orders, assign=orders.assign + grant.won)

    def _compare(self, reporter: Reporter, named: _Named) -> Difference:
        held = self._store.held_by(reporter.name)
        if not held and not named.keys:
            reporter.holding = frozenset()
            return Difference()
        here = {task.id for task in held}
        elsewhere = {id_ for id_, _ in named.keys if id_ not in here}
        others = self._store.get(list(elsewhere)) if elsewhere else {}
        difference = compare(
            reporter.name, reporter.registration, named.keys, held, others, named.at
        )
        if difference.events:
            self._changes.many_of(held, difference.events)
        reporter.holding = difference.holding
        return difference

    def _current(self, reporter: Reporter) -> Executor:
        executor = self._executors.get(reporter.name)
        if reporter.gone or executor is None or executor.info.registration != reporter.registration:
            raise NotRegistered(executor=reporter.name)
        return executor

    def _size(self, name: ExecutorName, key: str) -> Room | None:
        executor = self._executors.get(name)
        if executor is None or not takes_work(executor):
            return None
        return self._claims.size(executor, key)

    def _pass_on(self, grant: Grant, reporter: Reporter, tried: frozenset[ExecutorName]) -> None:
        for class_ in grant.passed_over:
            self._polls.offer(class_, tried | {reporter.name})

    def _give_back(self, won: Sequence[Assignment], reporter: Reporter) -> None:
        """The registration was declared lost while it claimed: nobody will ever be sent these."""
        self._changes.many({a.task.id: (_never_sent(a, reporter),) for a in won})

    def _told(self, orders: Orders, reporter: Reporter, held: float) -> Orders:
        """Note what is told, and when it was first."""
        if orders.cancel or reporter.told:
            now = self._store.now()
            recent = {k: t for k, t in reporter.told.items() if now - t < REPEAT_CANCEL}
            reporter.told = {key: recent.get(key, now) for key in orders.cancel}
        return msgspec.structs.replace(orders, held=held)


def _says_something(orders: Orders, reporter: Reporter, now: Callable[[], float]) -> bool:
    fresh = [k for k in orders.cancel if now() - reporter.told.get(k, 0.0) >= REPEAT_CANCEL]
    return bool(orders.assign or orders.stored or fresh)


def _never_sent(assignment_: Assignment, reporter: Reporter) -> Event:
    number = assignment_.number
    if is_judging(number):
        return JudgingReturned(
            number=-number, executor=reporter.name, registration=reporter.registration
        )
    return Lost(
        executor=reporter.name,
        registration=reporter.registration,
        numbers=(number,),
        not_started=(number,),
    )


def _bounded(
    again: Sequence[tuple[Task, int]], registration: RegistrationId
) -> tuple[Assignment, ...]:
    """As many as one answer can carry; the rest is missed by the next poll again."""
    found: list[Assignment] = []
    room = ASSIGN_BYTES
    for task, number in again:
        found.append(assignment(task, number, registration))
        room -= task_bytes(found[-1].task)
        if room <= 0:
            break
    return tuple(found)


class ReportIntake:
    """Takes what executors report of their replicas: ends, phases and live output.

    All ends of one report are stored in one call; those that lose a race are decided again. An end is
    acknowledged when it is durable, or when it can never be taken; one that the store failed on is
    not, and comes again.

    An executor may lie. Results are compared by digests, so what it sends must be what its digests say.
    """

    def __init__(
        self, shared: Shared, ended: Callable[[TaskId, int, float], None], longest: int
    ) -> None:
        self._blobs = shared.blobs
        self._longest = longest
        """Bytes of a stream that any task may write."""
        self._executors = shared.executors
        self._ended = ended
        """Told of each replica whose live output is no longer needed, with the time."""
        self._store = shared.store
        self._changes = shared.changes
        self._watchers = shared.watchers

    def take(self, report: Report, reporter: Reporter, now: float) -> tuple[tuple[Key, ...], bool]:
        """Take what the report brings; what of it is stored, and whether its output is."""
        if not (report.progress or report.output or report.complete):
            return (), True
        self._progress(report.progress, reporter, now)
        output = self._output(report.output, reporter)
        stored = self._ends(report.executor, report.complete, now)
        for finished in stored:
            if isinstance(finished.end, Result):
                self._ended(finished.task, finished.number, now)
        return tuple([(finished.task, finished.number) for finished in stored]), output

    def _ends(
        self, executor: ExecutorName, complete: Sequence[Finished], now: float
    ) -> Sequence[Finished]:
        events: dict[TaskId, list[Event]] = {}
        for finished in complete:
            events.setdefault(finished.task, []).append(self._event(executor, finished))
        if not events:
            return ()
        changed = self._changes.many(events)
        for id_, outcome in changed.items():
            for why in outcome.refused:
                extra = {"action": "report_refused", "task": id_, "executor": executor, "why": why}
                _log.info("The end of a replica was not taken", extra=extra)
            if outcome.task and outcome.task.spec.live_input and _unwanted(outcome.task):
                self._ended(id_, LIVE_INPUT_REPLICA, now)
        return [finished for finished in complete if finished.task in changed]

    def _event(self, executor: ExecutorName, finished: Finished) -> Event:
        number, registration = finished.number, finished.registration
        if is_judging(number):
            return _judging_event(executor, finished)
        if finished.end is not None:
            end = _short(finished.end)
            wrong = self._wrong(end) if isinstance(end, Result) else ""
            if wrong:
                extra = {"action": "report_untrue", "task": finished.task, "executor": executor}
                _log.warning("An executor reported what is not true", extra={**extra, "why": wrong})
                message = f"The executor's report is not true: {wrong}."
                end = Failure(error_class=ErrorClass.INTERNAL_FAIL, message=message, started=True)
            return Reported(
                number=number,
                executor=executor,
                registration=registration,
                end=end,
                cores=self._executors.cores(executor),
            )
        if finished.killed:
            return Killed(
                number=number,
                executor=executor,
                registration=registration,
                started=finished.started,
            )
        if not finished.started:
            return HandedBack(number=number, executor=executor, registration=registration)
        return Reported(
            number=number, executor=executor, registration=registration, end=_WITHOUT_RESULT
        )

    def _wrong(self, result: Result) -> str:
        """Return what is wrong in the result, or an empty text."""
        if result_bytes(result) > RESULT:
            return f"it has over {RESULT >> 20} MiB beside its outputs"
        step = result.execute
        if result.verdict is Verdict.OK and (step is None or step.exit_code != 0 or step.limit):
            return "its program has not ended well"
        for path in result.kept:
            if any(part in ("", ".", "..") for part in path.split("/")) or "\0" in path:
                return f"the path {path[:80]!r} leads out of the work directory"
        for above, below in itertools.pairwise(sorted(f"{path}/" for path in result.kept)):
            if below.startswith(above):
                return f"{below[:-1][:80]!r} lies in a file"
        for one in result.contents():
            if one.inline is None:
                if self._blobs.size(one.digest) != one.size:
                    return f"there is no blob {one.digest} of {one.size} bytes"
            elif one is not EMPTY and content(one.inline) != one:
                return f"{one.size} bytes are not of the digest {one.digest}"
        return ""

    def _progress(self, progress: Sequence[Held], reporter: Reporter, now: float) -> None:
        running = [
            Running(
                task=h.task, number=h.number, registration=h.registration, phase=h.phase, since=now
            )
            for h in self._own(progress, reporter)
            if h.phase is not None
        ]
        if running:
            self._store.put_running(running)
            self._watchers.wake(note.task for note in running)

    def _output(self, chunks: Sequence[Chunk], reporter: Reporter) -> bool:
        """Keep live output. If that fails the executor repeats it, and the ends of the report still count."""
        possible = [c for c in chunks if c.stream in STREAMS and c.offset <= self._longest]
        wanted = self._own(possible, reporter)
        if not wanted:
            return True
        try:
            self._store.append_output(wanted)
        except Unavailable as error:
            extra = {"action": "output_not_stored", "executor": reporter.name}
            _log.warning("Live output could not be stored", extra=extra, exc_info=error)
            return False
        self._watchers.wake(chunk.task for chunk in wanted)
        return True

    def _own(self, told: Sequence[_Told], reporter: Reporter) -> list[_Told]:
        """Return the parts that are about runs of this executor: nobody speaks of another's."""
        strange = {one.task for one in told if _key(one) not in reporter.holding}
        found = self._store.get(list(strange)) if strange else {}
        held = {
            (task.id, r.number)
            for task in found.values()
            for r in task.replicas
            if r.executor == reporter.name and r.result is None
        }
        return [one for one in told if _key(one) in reporter.holding or _key(one) in held]


def _key(told: Chunk | Held) -> Key:
    return told.task, told.number


def _short(end: Result | Failure) -> Result | Failure:
    """A failure's message lies in the document, and in each further one of the task."""
    if isinstance(end, Result) or len(end.message) <= MESSAGE:
        return end
    return msgspec.structs.replace(end, message=end.message[: MESSAGE - 1] + "…")


def _judging_event(executor: ExecutorName, finished: Finished) -> Event:
    number, registration = -finished.number, finished.registration
    if finished.end is None and (finished.killed or not finished.started):
        return JudgingReturned(number=number, executor=executor, registration=registration)
    end = answer_of(_short(finished.end or _WITHOUT_RESULT))
    return Judged(number=number, executor=executor, registration=registration, end=end)


class DropOutput:
    """Drops live output of replicas whose result is stored: the result holds the streams."""

    name = "drop_output"
    every = 5.0

    def __init__(self, store: OutputStore) -> None:
        self._store = store
        self._lock = threading.Lock()
        self._noted: deque[tuple[float, TaskId, int]] = deque()

    def note(self, task: TaskId, number: int, now: float) -> None:
        """A result was stored."""
        with self._lock:
            self._noted.append((now, task, number))

    def run(self, now: float) -> int:
        """Drop what was noted long enough ago; how many replicas' output."""
        with self._lock:
            old = []
            while self._noted and self._noted[0][0] <= now - OUTPUT_KEPT:
                old.append(self._noted.popleft())
        for _, task, number in old:
            self._store.drop_output(task, number)
        return len(old)


class Difference(msgspec.Struct, frozen=True, kw_only=True):
    """The steps after which both sides agree."""

    again: tuple[tuple[Task, int], ...] = ()
    """Assignments that never arrived: the task, and the number of the run."""
    stop: tuple[Key, ...] = ()
    """Runs that the executor is to kill or forget."""
    events: Mapping[TaskId, tuple[Event, ...]] = {}
    """Events for the tasks: a registration is gone, or replicas never arrived."""
    holding: frozenset[Key] = frozenset()
    """The runs that the store holds for this executor, judging runs among them."""


def compare(
    executor: ExecutorName,
    registration: RegistrationId,
    named: Iterable[Key],
    held: Sequence[Task],
    others: Mapping[TaskId, Task],
    since: float = math.inf,
) -> Difference:
    """``held`` are the tasks of which the store says that the executor runs a replica; ``others``
    those tasks besides that it named, where they exist.

    ``since`` is when it named them. That it did not name what it was sent later says nothing: it may
    have left this poll and report to another judicator.
    """
    known = frozenset(named)
    again: list[tuple[Task, int]] = []
    stop: list[Key] = []
    events: dict[TaskId, tuple[Event, ...]] = {}
    holding: set[Key] = set()
    for task in held:
        for number, sent_to, sent_time in running_on(task, executor):
            key = (task.id, number)
            holding.add(key)
            if key in known:
                stop += [key] if _unwanted(task) else []
            elif sent_to == registration and not _unwanted(task):
                again.append((task, number))
            elif (sent_time or 0.0) <= since:
                event = _absent(executor, registration, number, sent_to)
                events[task.id] = (*events.get(task.id, ()), event)
    everything = {**others, **{task.id: task for task in held}}
    stop += [k for k in known - holding if _to_forget(everything.get(k[0]), k[1], executor)]
    return Difference(
        again=tuple(again), stop=tuple(stop), events=events, holding=frozenset(holding)
    )


def running_on(
    task: Task, executor: ExecutorName
) -> list[tuple[int, RegistrationId | None, float | None]]:
    """Return the runs of the task in progress there: their numbers, registrations and times."""
    found = [
        (r.number, r.registration, r.sent_time)
        for r in task.replicas
        if r.state is ReplicaState.IN_PROGRESS and r.executor == executor
    ]
    run = task.judging
    if run and run.state is JudgingState.IN_PROGRESS and run.executor == executor:
        found.append((run_number(run), run.registration, run.sent_time))
    return found


def _unwanted(task: Task) -> bool:
    return bool(task.error_mask) or task.canonical is not None or bool(task.cancel_requested_at)


def _absent(
    executor: ExecutorName,
    registration: RegistrationId,
    number: int,
    sent_to: RegistrationId | None,
) -> Event:
    """The executor does not know a run that it was to make."""
    if sent_to != registration:
        numbers = () if is_judging(number) else (number,)
        return Lost(
            executor=executor,
            registration=sent_to,
            numbers=numbers,
            detached=True,
            judging=is_judging(number),
        )
    if is_judging(number):  # it never arrived, so no box of it ever was
        return JudgingReturned(number=-number, executor=executor, registration=registration)
    return Killed(number=number, executor=executor, registration=registration)


def _to_forget(task: Task | None, number: int, executor: ExecutorName) -> bool:
    """Return whether the executor is to stop a replica that the store does not hold for it.

    Not where its end was just reported: the answer to that report tells. Nor where it was given
    up for lost while the task still waits for somebody to run it: then its late result is taken.
    """
    if task is not None and is_judging(number):
        return not _answered(task.judging, number, executor)
    replica = task.replica(number) if task else None
    if task is None or replica is None or replica.executor != executor:
        return True
    if replica.received_time is not None:
        return False
    taken_over = any(r.state is ReplicaState.IN_PROGRESS for r in task.replicas)
    return replica.outcome not in _LATE or _unwanted(task) or taken_over


def _answered(run: Judging | None, number: int, executor: ExecutorName) -> bool:
    return (
        run is not None
        and run.answer is not None
        and (run_number(run), run.executor) == (number, executor)
    )

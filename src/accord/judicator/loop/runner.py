"""Run the scheduler's turns: answer its loads, commit its writes, and only then send its replies.

One turn runs at a time. A thread that waits for a reply, or that posts the message of a lone task, takes the
turn itself, which saves two thread switches. Otherwise the loop's own thread does.
"""

from __future__ import annotations

import itertools
import math
import threading
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from typing import Any, Protocol

from accord.core.model.errors import (
    AccordError,
    Conflict,
    Corrupt,
    DiskFull,
    Fenced,
    NotLeader,
    Unavailable,
)
from accord.core.model.ids import BatchId, ExecutorName, TaskId
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.reputation import Reliability
from accord.judicator.loop.mailbox import Envelope, Mailbox
from accord.judicator.loop.reads import answer_load, read_reliability
from accord.judicator.scheduler import messages as m
from accord.judicator.scheduler.messages import Conditions, Message, R, Ticket
from accord.judicator.scheduler.turn import (
    SWEEP_INTERVAL_SECONDS,
    Carryover,
    Rules,
    Scheduler,
    TurnResult,
)
from accord.ports.clock import Clock
from accord.ports.store import Store, Writes
from accord.system import disk, logs
from accord.system.clock import BackgroundLoop

HEARTBEAT_INTERVAL_SECONDS = 1.0
"""A leader writes the fence at least this often, so that its followers see that it is alive."""
MAX_COMMIT_AGE_SECONDS = 3.0
"""A leader that has not committed for this long may have been replaced."""
MIN_OPEN_COUNT_FOR_PAUSE = 8
PAUSE_PER_TURN_SECOND = 4.0
MAX_PAUSE_SECONDS = 0.04
"""Under load, the loop pauses after a commit for a multiple of the turn's duration, up to this limit.
A commit costs much more than a task in it, so fewer and larger commits save CPU time.
"""
MAX_BORROWED_SECONDS = 0.005
"""How long another thread goes on taking turns before it leaves them to the loop's thread."""
TIMER_RESOLUTION_SECONDS = 0.05
"""The timeouts of open reports and waiters are handled together, at most this often."""

_NO_WRITES = Writes()
_log = logs.get_logger("judicator")


class TurnListener(Protocol):
    """The rest of the judicator, as the loop sees it. The methods run inside a turn, so they must be
    quick, and must not wait for the loop.
    """

    def read_conditions(self) -> Conditions:
        """Return the conditions for the next turn."""

    def before_commit(self, turn: TurnResult) -> None:
        """Store what must be durable before the turn's writes are. If this raises, the turn fails."""

    def after_commit(self, turn: TurnResult, due_batches: Sequence[BatchId], now: float) -> None:
        """Observe a turn that is durable. Its replies follow."""

    def after_reset(self) -> None:
        """Observe that the memory was dropped. Changes may have been stored without ``after_commit``."""


class SchedulerLoop:
    """Takes turns while this judicator holds the fence. Thread-safe.

    Args:
        is_shared: Whether other judicators use the store. If not, nobody can take the fence, so a turn
            without writes needs no commit.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        rules: Rules,
        draw_random: Callable[[], float],
        listener: TurnListener,
        *,
        is_shared: bool,
    ) -> None:
        self.is_shared = is_shared
        self._scheduler: Scheduler | None = None
        """The memory. Outside a turn, read only single values from it, and treat them as hints."""
        self._store = store
        self._clock = clock
        self._rules = rules
        self._draw_random = draw_random
        self._listener = listener
        self._thread = BackgroundLoop("scheduler", self.step, clock)
        self._tickets = itertools.count()
        self._open_replies: dict[Ticket, Future[Any]] = {}
        """The replies to the messages that the scheduler has taken and not yet answered."""
        self._committed_at = -math.inf
        self._turned_at = -math.inf
        self._is_in_store = False
        self._is_failing = False
        self._carryover = Carryover()

        self._changed = threading.Condition(threading.Lock())
        """Guards the remaining fields. Those above belong to the thread that takes a turn."""
        self._mailbox = Mailbox()
        self._token: str | None = None
        self._is_turning = False
        self._not_before = 0.0
        self._next_timer_at = math.inf
        self._thread_wakes_at = math.inf

    @property
    def is_leader(self) -> bool:
        """True if this judicator holds the fence, as far as it knows."""
        return self._token is not None

    @property
    def is_current(self) -> bool:
        """True if this judicator has held the fence so recently that no other can have taken it over."""
        commit_age = self._clock.monotonic() - self._committed_at
        return self.is_leader and (commit_age < MAX_COMMIT_AGE_SECONDS or not self.is_shared)

    @property
    def is_responsive(self) -> bool:
        """True if the loop takes turns, or waits for the store. A slow store is not the leader's fault."""
        turn_age = self._clock.monotonic() - self._turned_at
        return self._is_in_store or turn_age < MAX_COMMIT_AGE_SECONDS

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> str | None:
        """Finish the turn in progress, and fail all other messages. Return the token, if it was leading."""
        self._thread.stop()
        with self._changed:
            token, self._token = self._token, None
            self._changed.wait_for(lambda: not self._is_turning)
            self._is_turning = True
        try:
            self._resign()
        finally:
            self._release_turn()
        return token

    def lead(self, token: str) -> None:
        """Start taking turns with the token of a fence that was just raised."""
        with self._changed:
            self._token = token
            self._next_timer_at = 0.0
        self.step()

    # -- messages ------------------------------------------------------------------------

    def post(self, message: Message[R], *, may_take_turn: bool = True) -> Future[R]:
        """Return the future of a message's reply. Its callbacks run inside a turn.

        A caller that must not block, for example because it holds a lock, turns ``may_take_turn`` off.

        The future fails with NotLeader on a follower, and with Unavailable if a commit fails.
        """
        envelope = Envelope(Ticket(next(self._tickets)), message)
        try:
            with self._changed:
                if self._token is None:
                    raise NotLeader
                self._mailbox.put(envelope)
        except Unavailable as error:
            envelope.reply.set_exception(error)
            return envelope.reply
        self._take_due_turns(
            MAX_BORROWED_SECONDS if may_take_turn and self._is_lone(message) else 0
        )
        return envelope.reply

    def _is_lone(self, message: Message[Any]) -> bool:
        """Return whether no other task is open.

        The posting thread may be reading many calls from one connection. If it took a turn for each, they
        would never share a commit.
        """
        scheduler = self._scheduler
        own_count = 0 if isinstance(message, m.AddTasks) else 2  # the task's run, and its waiter
        return scheduler is None or scheduler.open_count <= own_count

    def call(self, message: Message[R]) -> R:
        """Return the reply to a message that is answered in its own turn. Raises its error."""
        return self._wait_for_future(self.post(message))

    def wait[T](self, reply: T | Future[T]) -> T:
        """Block until a reply arrives, and return it. Takes the turns that the thread has not taken."""
        return self._wait_for_future(reply) if isinstance(reply, Future) else reply

    def _wait_for_future[T](self, reply: Future[T]) -> T:
        if not reply.done():
            self._take_due_turns(MAX_BORROWED_SECONDS)
        if reply.done():
            return reply.result()
        is_done = threading.Event()
        reply.add_done_callback(lambda _: is_done.set())
        while not is_done.is_set():
            scheduler = self._scheduler
            seconds = scheduler.earliest_deadline - self._store.now() if scheduler else math.inf
            seconds = SWEEP_INTERVAL_SECONDS if seconds == math.inf else seconds
            if not self._clock.wait_event(is_done, max(seconds, TIMER_RESOLUTION_SECONDS)):
                self._take_due_turns(MAX_BORROWED_SECONDS)
        return reply.result()

    # -- hints ---------------------------------------------------------------------------
    # These do not wait for a turn, so they may show a change that is not committed yet. They return
    # immutable values or copies, and None if the memory is not loaded, as on a follower.

    def peek_task(self, task_id: TaskId) -> Task | None:
        """Return a task if it is in memory."""
        scheduler = self._scheduler
        return scheduler.tasks.peek(task_id) if scheduler else None

    def peek_up_since(self) -> float | None:
        """Return the end of the last known outage, by the store's clock."""
        scheduler = self._scheduler
        return scheduler.executors.up_since if scheduler else None

    def peek_last_report(self, executor: Executor) -> float | None:
        """Return when an executor last reported, by the store's clock."""
        scheduler = self._scheduler
        return scheduler.executors.last_report(executor) if scheduler else None

    def peek_reliability(
        self, names: Iterable[ExecutorName]
    ) -> dict[ExecutorName, dict[str, Reliability]] | None:
        """Return the reliability of each of these executors, by task class."""
        scheduler = self._scheduler
        if scheduler is None:
            return None
        return {name: dict(scheduler.reputations.records.get(name, {})) for name in names}

    # -- taking turns --------------------------------------------------------------------

    def step(self) -> float:
        """Take the turns that are due, and return the seconds until the next one."""
        with self._changed:
            self._thread_wakes_at = -math.inf
        self._take_due_turns(SWEEP_INTERVAL_SECONDS)
        with self._changed:
            now = self._clock.monotonic()
            due_at = math.inf if self._is_turning else self._next_turn_at()
            if self._not_before > now:  # messages will probably arrive in the pause
                due_at = self._not_before
            self._thread_wakes_at = min(due_at, now + SWEEP_INTERVAL_SECONDS)
            return max(0.0, self._thread_wakes_at - now)

    def _next_turn_at(self) -> float:
        if self._token is None:
            return math.inf
        return max(self._not_before, 0.0 if self._mailbox else self._next_timer_at)

    def _take_due_turns(self, max_seconds: float) -> None:
        """Start turns for ``max_seconds``, and wake the thread in time for the next one."""
        end_at = self._clock.monotonic() + max_seconds
        while True:
            with self._changed:
                if self._is_turning:
                    return  # that thread looks at the mailbox afterwards
                now = self._clock.monotonic()
                due_at = self._next_turn_at()
                token = self._token
                if token is None or due_at > now or now >= end_at:
                    if due_at < self._thread_wakes_at:
                        self._thread_wakes_at = due_at
                        self._thread.wake()
                    return
                self._is_turning = True
                envelopes = self._mailbox.take()
            try:
                self._take_turn(token, envelopes)
            finally:
                self._release_turn()

    def _release_turn(self) -> None:
        with self._changed:
            self._is_turning = False
            self._changed.notify_all()

    def _take_turn(self, token: str, envelopes: Sequence[Envelope]) -> None:
        started_at = self._clock.monotonic()
        try:
            scheduler = self._scheduler or self._load_memory(token)
            now = self._store.now()
            turn = self._decide(scheduler, envelopes, now)
            due_batches = self._commit(token, turn, envelopes)
        except Exception as error:  # noqa: BLE001  # the senders get it, and the loop must go on
            self._handle_failure(error, envelopes)
            self._schedule_timer(SWEEP_INTERVAL_SECONDS)
            return

        self._is_failing = False
        self._schedule_timer(_seconds_until_timer(scheduler, self._store.now()))

        handled_count = len(envelopes) - turn.postponed_count
        self._open_replies.update((e.ticket, e.reply) for e in envelopes[:handled_count])
        if turn.postponed_count:
            with self._changed:
                self._mailbox.put_back(envelopes[handled_count:])
        elif turn.writes != _NO_WRITES:
            self._pause_under_load(scheduler, started_at)

        try:
            self._listener.after_commit(turn, due_batches, now)
        except Exception:  # noqa: BLE001  # the turn is durable, so its senders must get their replies
            _log.exception("Observing a turn failed", extra={"action": "listener_failed"})

        for ticket, result in turn.replies:
            reply = self._open_replies.pop(ticket)
            if isinstance(result, AccordError):
                reply.set_exception(result)
            else:
                reply.set_result(result)

    def _schedule_timer(self, seconds: float) -> None:
        with self._changed:
            self._turned_at = self._clock.monotonic()
            self._next_timer_at = self._turned_at + seconds

    def _load_memory(self, token: str) -> Scheduler:
        # After this commit, reads show whether an earlier, doubtful one was stored.
        if self.is_shared:
            self._write(token, _NO_WRITES)
        executors = self._use_store(self._store.executors)
        reliability = self._use_store(read_reliability, self._store)
        self._scheduler = Scheduler(
            executors,
            reliability,
            self._rules,
            self._draw_random,
            self._store.now(),
            self._carryover,
        )
        return self._scheduler

    def _decide(
        self, scheduler: Scheduler, envelopes: Sequence[Envelope], now: float
    ) -> TurnResult:
        messages = [(envelope.ticket, envelope.message) for envelope in envelopes]
        deciding = scheduler.take_turn(messages, self._listener.read_conditions(), now)
        try:
            load = next(deciding)
            while True:
                try:
                    answer = self._use_store(answer_load, load, self._store)
                except Corrupt as error:
                    _log.error(error.message, extra={"action": "load_failed"})
                    load = deciding.throw(error)
                else:
                    load = deciding.send(answer)
        except StopIteration as end:
            turn: TurnResult = end.value
            return turn

    def _commit(
        self, token: str, turn: TurnResult, envelopes: Sequence[Envelope]
    ) -> Sequence[BatchId]:
        started_at = self._clock.monotonic()
        has_writes = turn.writes != _NO_WRITES
        needs_fence = self.is_shared and (
            started_at >= self._committed_at + HEARTBEAT_INTERVAL_SECONDS
            or not all(_is_safe_without_fence(envelope.message) for envelope in envelopes)
        )
        if not (has_writes or needs_fence):
            return ()
        self._use_store(self._listener.before_commit, turn)
        return self._write(token, turn.writes)

    def _pause_under_load(self, scheduler: Scheduler, started_at: float) -> None:
        if scheduler.open_count >= MIN_OPEN_COUNT_FOR_PAUSE and not scheduler.has_work_left:
            now = self._clock.monotonic()
            with self._changed:
                if not self._mailbox.has_full_turn:
                    pause = min(PAUSE_PER_TURN_SECOND * (now - started_at), MAX_PAUSE_SECONDS)
                    self._not_before = now + pause

    def _write(self, token: str, writes: Writes) -> Sequence[BatchId]:
        started_at = self._clock.monotonic()
        due_batches = self._use_store(self._store.commit, token, writes)
        self._committed_at = started_at
        return due_batches

    def _use_store[T](self, call: Callable[..., T], *arguments: object) -> T:
        self._is_in_store = True
        try:
            return call(*arguments)
        finally:
            self._is_in_store = False

    # -- failures ------------------------------------------------------------------------

    def _handle_failure(self, cause: Exception, envelopes: Sequence[Envelope]) -> None:
        """Drop the memory. Fail the turn's messages, or retry each alone if one may be at fault."""
        if isinstance(cause, Fenced):
            _log.warning("Another judicator has become the leader", extra={"action": "term_lost"})
            self._resign()
            _fail_all([envelope.reply for envelope in envelopes], NotLeader())
            return

        if isinstance(cause, AccordError):
            error = cause
        else:
            error = DiskFull() if disk.is_full_error(cause) else AccordError()
        if not self._is_failing or error is not cause:
            _log.warning("A turn failed", extra={"action": "turn_failed"}, exc_info=cause)
        self._is_failing = True

        is_outage = isinstance(error, Unavailable) and not isinstance(error, (Conflict, DiskFull))
        if self._scheduler:
            self._carryover = self._scheduler.carry_over()
        if is_outage:  # executors could not report, so each gets a full lease
            self._carryover = Carryover(usage=self._carryover.usage)
        self._drop_memory(Unavailable("The judicator is reloading its state. Try again."))

        for envelope in envelopes:
            if is_outage or envelope.is_retry:
                envelope.reply.set_exception(_copy(error))
            else:
                with self._changed:
                    self._mailbox.retry_alone(envelope)

    def _resign(self) -> None:
        with self._changed:
            self._token = None
            waiting = self._mailbox.take_all()
        self._carryover = Carryover()
        self._drop_memory(NotLeader())
        _fail_all([envelope.reply for envelope in waiting], NotLeader())

    def _drop_memory(self, error: AccordError) -> None:
        self._scheduler = None
        replies, self._open_replies = self._open_replies, {}
        _fail_all([*replies.values()], error)
        self._listener.after_reset()


def _seconds_until_timer(scheduler: Scheduler, now: float) -> float:
    if scheduler.has_work_left:
        return 0.0
    remaining = max(scheduler.earliest_deadline - now, TIMER_RESOLUTION_SECONDS)
    return min(remaining, SWEEP_INTERVAL_SECONDS)


def _is_safe_without_fence(message: Message[Any]) -> bool:
    """Return whether a deposed leader's reply would do no harm.

    Other replies need a commit even if nothing changes. A deposed leader would, for example, acknowledge
    and discard the result of a run that its successor has assigned.
    """
    if isinstance(message, m.HandleReport):
        return not message.completions and message.report.held_replicas is None
    return isinstance(
        message, (m.WaitForTask, m.FollowTask, m.Disconnect, m.ChargeUsage, m.RecordTransfers)
    )


def _fail_all(replies: Sequence[Future[Any]], error: AccordError) -> None:
    for reply in replies:
        reply.set_exception(_copy(error))


def _copy(error: AccordError) -> AccordError:
    """Copy an error, so that several threads can each raise their own instance."""
    return type(error)(error.message, **error.fields)

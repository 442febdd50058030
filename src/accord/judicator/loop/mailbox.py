"""The messages that wait for a turn. Senders take turns, so that one user's flood delays no other."""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any

from accord.core.model.errors import Unavailable
from accord.core.model.serialization import encode
from accord.judicator.scheduler import messages as m
from accord.judicator.scheduler.messages import Message, Ticket

MAX_TASKS_PER_TAKE = 500
MAX_BYTES_PER_TAKE = 8 << 20
"""A turn takes no further message once it has this much."""
MAX_MAILBOX_BYTES = 64 << 20
"""Beyond this size, a sender can add a message only if it has none waiting."""
_MESSAGE_OVERHEAD_BYTES = 1 << 10


class Envelope:
    """A message, and the future that gets its reply."""

    def __init__(self, ticket: Ticket, message: Message[Any]) -> None:
        self.ticket = ticket
        self.message = message
        self.reply: Future[Any] = Future()
        self.sender, self.task_count, payload = _describe(message)
        self.size = _MESSAGE_OVERHEAD_BYTES + len(encode(payload))
        self.is_retry = False
        """True if a turn with this message has failed before."""


def _describe(message: Message[Any]) -> tuple[str, int, object]:
    """Return a message's sender, the number of tasks that it changes, and the part that may be large."""
    match message:
        case m.AddTasks(tasks=tasks) if tasks:
            return f"user {tasks[0].user}", len(tasks), tasks
        case m.UpdateBatch(batch=batch, tasks=tasks):
            return f"user {batch.user}", len(tasks) + 1, (batch, tasks)
        case m.AddBatch(batch=batch):
            return f"user {batch.user}", 1, batch
        case m.HandleReport(report=report, completions=completions):
            return f"executor {report.executor}", len(completions), (completions, report)
        case m.Disconnect(executor=executor):  # must stay in order with the executor's reports
            return f"executor {executor}", 0, None
        case m.ApplyEvents(events=ids) | m.PurgeTasks(ids=ids):
            # A user's request changes one task, and must not wait behind the pages of periodic jobs.
            return "jobs" if len(ids) > 1 else "requests", len(ids), None
        case _:
            return type(message).__name__, 0, None


class Mailbox:
    """Not thread-safe."""

    def __init__(self) -> None:
        self._by_sender: OrderedDict[str, deque[Envelope]] = OrderedDict()
        """The senders in the order in which they are served."""
        self._retries: deque[Envelope] = deque()
        self._size = 0
        self._task_count = 0

    def __bool__(self) -> bool:
        return bool(self._by_sender or self._retries)

    @property
    def has_full_turn(self) -> bool:
        """True if waiting longer would not make the next turn larger."""
        return (
            bool(self._retries)
            or self._task_count >= MAX_TASKS_PER_TAKE
            or self._size >= MAX_BYTES_PER_TAKE
        )

    def put(self, envelope: Envelope) -> None:
        """Raises Unavailable if the mailbox is full, and the sender has a message in it already."""
        if self._size + envelope.size > MAX_MAILBOX_BYTES and envelope.sender in self._by_sender:
            raise Unavailable("Too many requests are waiting to be stored. Try again in a moment.")
        self._by_sender.setdefault(envelope.sender, deque()).append(envelope)
        self._size += envelope.size
        self._task_count += envelope.task_count

    def put_back(self, envelopes: Sequence[Envelope]) -> None:
        """Return messages that a turn had no room for. Their senders are served first."""
        for envelope in reversed(envelopes):
            waiting = self._by_sender.pop(envelope.sender, deque())
            waiting.appendleft(envelope)
            self._by_sender[envelope.sender] = waiting
            self._by_sender.move_to_end(envelope.sender, last=False)
            self._size += envelope.size
            self._task_count += envelope.task_count

    def retry_alone(self, envelope: Envelope) -> None:
        """Give a message a turn of its own, before all others."""
        envelope.is_retry = True
        self._retries.append(envelope)

    def take(self) -> list[Envelope]:
        """Remove and return the messages of one turn."""
        if self._retries:
            return [self._retries.popleft()]
        taken = []
        task_count = size = 0
        while self._by_sender and task_count < MAX_TASKS_PER_TAKE and size < MAX_BYTES_PER_TAKE:
            sender = next(iter(self._by_sender))
            waiting = self._by_sender.pop(sender)
            envelope = waiting.popleft()
            if waiting:
                self._by_sender[sender] = waiting
            taken.append(envelope)
            task_count += envelope.task_count
            size += envelope.size
        self._size -= size
        self._task_count -= task_count
        return taken

    def take_all(self) -> list[Envelope]:
        taken = []
        while self:
            taken += self.take()
        return taken

"""Sends the single tasks of concurrent calls as one batch, so that they share their requests.

This is only a shortcut. After any error, and whenever the batch is too slow for it, a call leaves and goes on
by itself. So errors, outages and cancellation are handled in one place, ``runner.py``, for each call.
"""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

from accord.client import AccordClientError, Client
from accord.client.responses import BatchResult
from accord.core.model.ids import BatchId, batch_task_id
from accord.grader.labels import GRADER_LABELS
from accord.grader.tasks.contents import Fields
from accord.grader.verdicts.pace import Pace
from accord.system.clock import SystemClock

BATCH_NAME = "concurrent calls"
MIN_CONCURRENT_CALLS = 8
"""Fewer calls would seldom share a request, and a batch takes two for what a task does in one."""
_MAX_BATCH_TASKS = 128
"""Only a whole batch can be evicted, once its slowest call has ended."""
_IDLE_TIMEOUT_SECONDS = 60.0
"""After this time without new tasks, the server closes the batch of a process that has ended."""
_WAIT_SECONDS = 5.0
_RETRY_SECONDS = 0.05

_log = logging.getLogger("accord.grader")


class Ticket:
    """One call's task in a shared batch. Its fields change only under the batch's lock."""

    def __init__(self, batch: SharedBatch, fields: Fields) -> None:
        self.batch = batch
        self.fields = fields
        self.created_at = SystemClock().monotonic()
        self.task_id = ""
        """Empty until the server has the task."""
        self.result: BatchResult | None = None
        self.ended = threading.Event()
        """Set once the task has its result, or the batch will not bring one."""


class BatchSharing:
    """Gives concurrent calls a place in a batch. Thread-safe.

    ``client`` must not wait through outages. Batches expire ``ttl`` seconds after they are done, and
    ``mark_evictable`` gets the id of each once no call needs it.
    """

    def __init__(self, client: Client, ttl: float, mark_evictable: Callable[[str], None]) -> None:
        self.client = client
        self.ttl = ttl
        self.mark_evictable = mark_evictable
        self.pace = Pace()
        self.last_result_at = -math.inf
        """When any of the batches last brought a result, in monotonic seconds."""
        self._lock = threading.Lock()
        self._call_count = 0
        self._batch: SharedBatch | None = None

    @contextmanager
    def offer(self, fields: Fields) -> Iterator[Ticket | None]:
        """Count a call during the block. Yield its ticket, or None if it should submit its task itself.

        The caller must ``leave`` the ticket's batch, and later ``release`` it.
        """
        with self._lock:
            self._call_count += 1
            ticket = self._batch.add(fields) if self._batch else None
            if ticket is None and self._call_count >= MIN_CONCURRENT_CALLS:
                self._batch = SharedBatch(self)
                ticket = self._batch.add(fields)
                self._batch.start()
        try:
            yield ticket
        finally:
            with self._lock:
                self._call_count -= 1


class SharedBatch:
    """An open batch, with one thread that adds its tasks and one that fetches their results. Thread-safe.

    It takes no more tasks once it is full, no call waits for it, or a request has failed.
    """

    def __init__(self, sharing: BatchSharing) -> None:
        self._sharing = sharing
        self._client = sharing.client
        self._pace = sharing.pace
        self._changed = threading.Condition()
        self._id = ""
        self._is_open = True
        self._ticket_count = 0
        self._waiting: set[Ticket] = set()
        self._unsent: list[Ticket] = []
        self._sent: list[Ticket] = []
        """By their index in the batch, including those whose request is under way."""
        self._holder_count = 1
        """The calls that may still read their tasks, and the thread that adds tasks."""

    def start(self) -> None:
        threading.Thread(target=self._send_all, name="accord-batch-sender", daemon=True).start()

    def add(self, fields: Fields) -> Ticket | None:
        """Return a ticket for a task, or None if the batch takes no more."""
        with self._changed:
            if not self._is_open:
                return None
            ticket = Ticket(self, fields)
            self._waiting.add(ticket)
            self._unsent.append(ticket)
            self._holder_count += 1
            self._ticket_count += 1
            self._is_open = self._ticket_count < _MAX_BATCH_TASKS
            self._changed.notify()
            return ticket

    def leave(self, ticket: Ticket) -> str:
        """Stop waiting, and return the id of the ticket's task, which is now the caller's to end.

        If the id is empty, the task is not sent, or is cancelled as soon as it has been.
        """
        with self._changed:
            self._end([ticket])
            return ticket.task_id

    def release(self) -> None:
        """Note that a holder no longer needs the batch's tasks."""
        with self._changed:
            self._holder_count -= 1
            is_unused = self._holder_count == 0
        if is_unused and self._id:
            self._sharing.mark_evictable(self._id)

    def _end(self, tickets: Sequence[Ticket]) -> None:
        """Let these tickets' calls go on. Requires the lock."""
        for ticket in tickets:
            self._waiting.discard(ticket)
            ticket.ended.set()
        if not self._waiting:
            self._is_open = False
            self._changed.notify()

    # -- adding tasks ------------------------------------------------------------------------

    def _send_all(self) -> None:
        try:
            self._id = self._client.create_batch(
                tasks=[],
                open=True,
                name=BATCH_NAME,
                labels=GRADER_LABELS,
                ttl=self._sharing.ttl,
                idle_timeout=_IDLE_TIMEOUT_SECONDS,
            ).id
            threading.Thread(
                target=self._receive_all, name="accord-batch-receiver", daemon=True
            ).start()
            while tickets := self._take_unsent():
                self._send(tickets)
        except AccordClientError as error:
            _log.debug("Some calls submit their tasks by themselves. %s", error.message)
        finally:
            with self._changed:
                self._is_open = False
                self._end([ticket for ticket in self._waiting if not ticket.task_id])
            if self._id:
                with suppress(AccordClientError):  # the idle timeout closes it
                    self._client.close_batch(self._id)
            self.release()

    def _take_unsent(self) -> list[Ticket]:
        """Wait for new tickets, and give them their indexes. Return none if no more will come."""
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._unsent or not self._is_open)
                if not self._unsent:
                    return []

            _pause(self._pace.compute_send_delay(SystemClock().monotonic()))

            with self._changed:
                tickets = [ticket for ticket in self._unsent if ticket in self._waiting]
                self._unsent = []
                self._sent += tickets
            if tickets:
                return tickets

    def _send(self, tickets: Sequence[Ticket]) -> None:
        """Add the latest tickets' tasks. Raises the client's errors."""
        first_index = len(self._sent) - len(tickets)
        try:
            batch = self._client.extend_batch(
                self._id, [t.fields for t in tickets], index=first_index
            )
        except AccordClientError as error:
            # The server has the tasks before the one that it has rejected.
            self._confirm(tickets[: error.document.get("added", 0)], first_index)
            raise
        self._confirm(tickets, first_index)

        self._pace.note_send(
            SystemClock().monotonic(),
            queued_count=max(batch.counts.get("pending", 0) - len(tickets), 0),
            awaited_count=len(self._waiting),
        )

    def _confirm(self, tickets: Sequence[Ticket], first_index: int) -> None:
        """Give tickets the ids of their tasks, and cancel those whose calls have left meanwhile."""
        abandoned_ids = []
        with self._changed:
            for index, ticket in enumerate(tickets, first_index):
                task_id = batch_task_id(BatchId(self._id), index)
                if ticket in self._waiting:
                    ticket.task_id = task_id
                elif ticket.result is None:
                    abandoned_ids.append(task_id)

        for task_id in abandoned_ids:
            with suppress(AccordClientError):  # it has ended, or will end and expire
                self._client.cancel(task_id)

    # -- fetching results --------------------------------------------------------------------

    def _receive_all(self) -> None:
        try:
            while indexes := self._list_awaited_indexes():
                if results := self._client.finished_results(self._id, indexes, _WAIT_SECONDS):
                    self._deliver(results)
                    _pause(self._pace.receive_delay)
                else:  # a judicator that is stopping responds at once
                    _pause(_RETRY_SECONDS)
        except AccordClientError as error:
            _log.debug("Some calls wait for their tasks by themselves. %s", error.message)
        finally:
            with self._changed:
                self._end(list(self._waiting))

    def _list_awaited_indexes(self) -> list[int]:
        """Return the indexes that calls wait for, and those that new tasks may get during the request."""
        with self._changed:
            if not self._waiting:
                return []
            indexes = [n for n, ticket in enumerate(self._sent) if ticket in self._waiting]
            return [*indexes, *range(len(self._sent), _MAX_BATCH_TASKS)]

    def _deliver(self, results: Sequence[BatchResult]) -> None:
        now = self._sharing.last_result_at = SystemClock().monotonic()
        with self._changed:
            tickets = [self._sent[result["index"]] for result in results]
            for ticket, result in zip(tickets, results, strict=True):
                ticket.result = result
            self._end(tickets)

        self._pace.note_result(now - max(ticket.created_at for ticket in tickets))


def _pause(seconds: float) -> None:
    threading.Event().wait(seconds)

"""Runs tasks until each has a verdict, through outages and failures of machines."""

from __future__ import annotations

import atexit
import functools
import logging
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from weakref import WeakSet

import msgspec

from accord.client import AccordClientError, Batch, Client, Task, Unavailable, Unreachable
from accord.client.errors import hide_password
from accord.client.http.transport import Transport, check_schedulable
from accord.client.model import UNFINISHED_STATUSES
from accord.client.waiting import ExplainingClient
from accord.core.model.backoff import exponential_delay
from accord.core.model.health import USER_PROBLEM_CODES
from accord.core.model.ids import is_digest
from accord.core.model.reruns import describe_reruns_with_link
from accord.core.model.spec import LANDLOCK_SCORE_WARNING
from accord.core.model.user import MAX_EVICTABLE_IDS
from accord.grader.errors import NoVerdict
from accord.grader.labels import FOLLOWS_LABEL, GRADER_LABELS, LIMITS_LABEL
from accord.grader.memo import Memo
from accord.grader.tasks.contents import Fields
from accord.grader.verdicts.outcomes import (
    NOT_SUBMITTED,
    SampleResult,
    read_outcome,
    read_task_outcome,
)
from accord.grader.verdicts.sharing import BatchSharing, Ticket
from accord.system.batcher import Batcher
from accord.system.clock import SystemClock

DEFAULT_OUTAGE_TIMEOUT_SECONDS = 1800.0
DEFAULT_TTL_SECONDS = 3600.0
_POLL_SECONDS = 5.0
"""Between two long polls, a call notices its cancellation and checks the server's health."""
_MIN_RETRY_SECONDS = 0.1
_MAX_RETRY_SECONDS = 3.0
_WARN_AFTER_SECONDS = 10.0
_LONG_CALL_SECONDS = 30.0

_HARMLESS_PROBLEM_CODES = USER_PROBLEM_CODES | {"etcd_down"}
"""Tasks still run despite these problems. A full quota may be another user's."""


class _CallState(msgspec.Struct):
    started_at: float
    cleanup: ExitStack
    """Runs once the call no longer reads its tasks."""
    used_ids: list[str] = []
    """Its tasks, batches and uploads."""
    is_explained: bool = False


log = logging.getLogger("accord.grader")
call_cancelled: ContextVar[threading.Event] = ContextVar("call_cancelled")
"""In the thread of an async call, the event that is set when that call is cancelled."""
_current_call: ContextVar[_CallState] = ContextVar("current_call")
_batchers: WeakSet[Batcher[str]] = WeakSet()


@atexit.register
def _flush_batchers() -> None:
    for batcher in list(_batchers):
        batcher.flush()


def _find_uploads(value: object) -> Iterator[str]:
    """Yield the digest of each reference to an upload in the fields of tasks."""
    if isinstance(value, Mapping):
        if value.keys() == {"sha256"} and is_digest(str(value["sha256"])):
            yield value["sha256"]
        value = [*value.values()]
    for item in value if isinstance(value, list | tuple) else ():
        yield from _find_uploads(item)


def _sleep(seconds: float) -> None:
    if call_cancelled.get(threading.Event()).wait(seconds):
        raise NoVerdict("The call was cancelled.")


def raise_if_cancelled() -> None:
    _sleep(0)


def _note_used(ids: Iterable[str]) -> None:
    if call := _current_call.get(None):
        call.used_ids += ids


def find_outage(client: Client) -> str:
    """Return why the server runs no tasks, or an empty string."""
    try:
        problems = client.health().get("problems", ())
    except (Unreachable, Unavailable) as error:
        return error.message
    return " ".join(
        problem["message"] for problem in problems if problem["code"] not in _HARMLESS_PROBLEM_CODES
    )


def _describe_wait(client: Client, resource: Task | Batch) -> str:
    """Return what an unfinished task is doing, or how far a batch is. Raises the client's errors."""
    if isinstance(resource, Task):
        limits = resource.labels.get(LIMITS_LABEL)
        sentence = f" Its limits are {limits}." if limits else ""
        return f'Task {resource.id} ("{resource.name}"): {client.explain(resource.id)}{sentence}'
    counts = ", ".join(
        f"{count} {status}" for status, count in resource.display_counts.items() if count
    )
    statuses = sorted(UNFINISHED_STATUSES)
    oldest = next(client.list(batch=resource.id, status=statuses, order="oldest", limit=1), None)
    cause = _describe_wait(client, oldest) if oldest else resource.explanation
    return f'Its batch "{resource.name}" has {resource.total} tasks ({counts}). {cause}'


class Outage:
    """Measures for how long something has kept failing."""

    def __init__(self, timeout_seconds: float) -> None:
        self._timeout_seconds = timeout_seconds
        self._start: float | None = None
        self._failures = 0
        self._has_warned = False

    def wait(self, cause: str) -> None:
        """Pause before the next attempt. Raises NoVerdict once the timeout has passed."""
        if (delay := self.next_delay(cause)) is None:
            raise self.explain_timeout(cause)
        _sleep(delay)

    def next_delay(self, cause: str) -> float | None:
        """Count a failure. Return the seconds until the next attempt, or None after the timeout."""
        now = SystemClock().monotonic()
        self._start = self._start or now
        self._failures += 1
        if now - self._start >= self._timeout_seconds:
            return None
        if now - self._start > _WARN_AFTER_SECONDS and not self._has_warned:
            self._has_warned = True
            log.warning("Waiting up to %g s for Accord. %s", self._timeout_seconds, cause)
        return exponential_delay(self._failures, _MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS)

    def explain_timeout(self, cause: str) -> NoVerdict:
        return NoVerdict(
            f"There is no verdict after an outage of {self._timeout_seconds:g} s. {cause.rstrip('.')}. "
            "Check the server with: accord status"
        )


class _OutageTransport(Transport):
    """Measures an outage by the clock, because each request to a hung server takes its whole timeout."""

    def retry_delays(self) -> Iterator[float]:
        outage = Outage(self.outage_seconds)
        yield _MIN_RETRY_SECONDS  # this one is taken before the first attempt
        yield from iter(functools.partial(outage.next_delay, "The server does not respond."), None)

    def sleep(self, seconds: float) -> None:
        _sleep(seconds)


class TaskRunner:
    """Runs tasks that expire ``ttl`` seconds after they are done. Thread-safe.

    Its methods raise NoVerdict and the client's errors, after cancelling what they have submitted.
    ``report_wait`` is told why tasks wait. Training passes none, because long queues are normal there.
    It also gets the warning about the sandbox, which is otherwise logged.
    """

    def __init__(
        self,
        url: str,
        token: str | None,
        outage_timeout: float = DEFAULT_OUTAGE_TIMEOUT_SECONDS,
        ttl: float = DEFAULT_TTL_SECONDS,
        report_wait: Callable[[str], None] | None = None,
    ) -> None:
        self._connect = functools.partial(Client, url, token, transport=_OutageTransport)
        self._outage_timeout = outage_timeout
        self._ttl = ttl
        self.client = (
            ExplainingClient(url, token, report=report_wait, transport=_OutageTransport)
            if report_wait
            else self._connect()
        )
        self.client.tolerate_outages(outage_timeout)
        self._evictable: Batcher[str] = Batcher(self._mark_evictable, SystemClock())
        _batchers.add(self._evictable)
        self._sharing = BatchSharing(self._connect(), ttl, self._evictable.add)
        self._warn = report_wait or log.warning
        self._warnings: Memo[None] = Memo(1)
        self._explained_at = 0.0

    def warn_about_sandbox(self, outcomes: Iterable[SampleResult]) -> None:
        """Warn the first time that a program has run under Landlock."""
        if any(outcome.sandbox == "landlock" for outcome in outcomes):
            self._warnings.get("landlock", lambda: self._warn(LANDLOCK_SCORE_WARNING))

    @contextmanager
    def track_call(self) -> Iterator[None]:
        """Treat a block as one call of the grader, which says why if it lasts long.

        Afterwards, the server may delete what the block has submitted if the quota gets full. That holds
        after an error too, because another attempt submits new tasks. Only the uploads stay for it.
        """
        call = _CallState(SystemClock().monotonic(), ExitStack())
        token = _current_call.set(call)
        try:
            with call.cleanup:
                yield
        except BaseException:
            call.used_ids = [id_ for id_ in call.used_ids if not is_digest(id_)]
            raise
        finally:
            _current_call.reset(token)
            self._evictable.add(*dict.fromkeys(call.used_ids))

    def _mark_evictable(self, ids: list[str]) -> None:
        try:
            with self._connect(timeout=_POLL_SECONDS) as client:
                for start in range(0, len(ids), MAX_EVICTABLE_IDS):
                    client.mark_evictable(ids[start : start + MAX_EVICTABLE_IDS])
        except AccordClientError as error:
            log.info("Some tasks will stay until their TTL expires. %s", error.message)

    def release_uploads(self, digests: Sequence[str]) -> None:
        """Keep these uploads only for the tasks that exist. Does not wait for a server that is down."""
        try:
            with self._connect(timeout=_POLL_SECONDS) as client:
                for start in range(0, len(digests), MAX_EVICTABLE_IDS):
                    client.release_uploads(digests[start : start + MAX_EVICTABLE_IDS])
        except AccordClientError as error:
            log.warning("Some uploads will count toward your quota for a day. %s", error.message)

    def run(
        self, name: str, tasks: Sequence[Fields], batch_labels: Mapping[str, str] | None = None
    ) -> list[SampleResult]:
        """Return the outcome of each task. They run as one batch with this name.

        A single task gets its own batch only if there are ``batch_labels``. It may share one with the tasks
        of concurrent calls.
        """
        tasks = [task | {"labels": GRADER_LABELS | task.get("labels", {})} for task in tasks]
        labels = {**GRADER_LABELS, **(batch_labels or {})}
        _note_used(_find_uploads(tasks))
        outcomes: dict[int, SampleResult] = {}
        outage = Outage(self._outage_timeout)
        while pending := [index for index in range(len(tasks)) if index not in outcomes]:
            raise_if_cancelled()
            if len(pending) == 1 and not batch_labels:
                results = [self._run_single(tasks[pending[0]])]
            else:
                batch_id, results = self._run_batch(name, labels, [tasks[n] for n in pending])
                labels.setdefault(FOLLOWS_LABEL, batch_id)
            pairs = zip(pending, results, strict=True)
            outcomes |= {index: result for index, result in pairs if result.has_verdict}
            if failure := next((result for result in results if not result.has_verdict), None):
                outage.wait(f"Task {failure.task_id} has failed: {failure.reason}")
        self.warn_about_sandbox(outcomes.values())
        return [outcomes[index] for index in range(len(tasks))]

    def _run_single(self, fields: Fields) -> SampleResult:
        if (call := _current_call.get(None)) is None:
            return read_task_outcome(self.run_task(fields))

        with self._sharing.offer(fields) as ticket:
            if ticket:
                call.cleanup.callback(ticket.batch.release)
                if outcome := self._finish_shared(ticket):
                    return outcome
            return read_task_outcome(self.run_task(fields))

    def _finish_shared(self, ticket: Ticket) -> SampleResult | None:
        """Return the outcome of a task in a shared batch, or None if it has not got into the batch."""
        try:
            while not ticket.ended.wait(_POLL_SECONDS) and self._is_advancing(ticket):
                raise_if_cancelled()
            raise_if_cancelled()
        except BaseException:
            if task_id := ticket.batch.leave(ticket):
                self._cancel(Client.cancel, task_id)
            raise

        task_id = ticket.batch.leave(ticket)
        if ticket.result is None:
            if not task_id:
                return None
            task = self._wait(self.client.get(task_id), self.client.get, Client.cancel)
            return read_task_outcome(task)
        if ticket.result["status"] == "cancelled":
            raise NoVerdict(f"Someone has cancelled {ticket.result['id']}.")
        return read_outcome(ticket.result)

    def _is_advancing(self, ticket: Ticket) -> bool:
        """Return whether a call can go on waiting for a shared batch, without asking why it waits."""
        now = SystemClock().monotonic()
        has_new_results = now - self._sharing.last_result_at < _POLL_SECONDS
        return has_new_results and now - ticket.created_at < _LONG_CALL_SECONDS

    def run_task(self, fields: Fields, key: str = "") -> Task:
        """Return a task that has a verdict, or that would fail again. ``key`` is for the first attempt."""
        arguments = fields | {"source": fields.get("source", {}).get("files")}
        outage = Outage(self._outage_timeout)
        while True:
            task = self.client.submit(**arguments, ttl=self._ttl, wait=_POLL_SECONDS, key=key)
            if key and task.status in ("cancelling", "cancelled"):
                # An interrupted run has left this task. Later runs find its successor in the same way.
                key = f"after-{task.id}"
                continue
            key = ""
            task = self._wait(task, self.client.get, Client.cancel)
            if (outcome := read_task_outcome(task)).has_verdict:
                self.warn_about_sandbox([outcome])
                return task
            outage.wait(f"Task {task.id} has failed: {outcome.reason}")

    def _run_batch(
        self, name: str, labels: Mapping[str, str], tasks: list[Fields]
    ) -> tuple[str, list[SampleResult]]:
        """Return the id of the batch, and the outcome of each task."""
        try:
            batch = self.client.stream_batch(tasks, name=name, labels=labels, ttl=self._ttl)
        except AccordClientError as error:
            if batch_id := error.document.get("batch"):  # it has the tasks before the rejected one
                _note_used([batch_id])
                self._cancel(Client.cancel_batch, batch_id)
            raise
        batch = self._wait(batch, self.client.batch, Client.cancel_batch)
        if batch.ran_again:
            server_url = hide_password(self.client.url)
            self._warn(
                f"{name}: {describe_reruns_with_link(batch.ran_again, server_url, batch.id)}"
            )
        results = self.client.batch_results(batch.id, preview=True)
        lines = {line["index"]: line for line in results}
        if batch.counts.get("cancelled"):
            raise NoVerdict(f"Someone has cancelled a task of the batch {batch.id}.")
        # A batch that expires while it is read lacks some lines.
        return batch.id, [
            read_outcome(lines[index]) if index in lines else NOT_SUBMITTED
            for index in range(len(tasks))
        ]

    def _wait[Resource: (Task, Batch)](
        self,
        resource: Resource,
        poll: Callable[[str, float], Resource],
        cancel: Callable[[Client, str], object],
    ) -> Resource:
        """Wait until a task or batch is done. A long queue or a slow program is not an outage."""
        _note_used([resource.id])
        outage = Outage(self._outage_timeout)
        try:
            while not resource.done:
                raise_if_cancelled()
                check_schedulable(resource)
                self._explain_long_call(resource)
                resource = poll(resource.id, _POLL_SECONDS)
                if not resource.done and (cause := find_outage(self.client)):
                    outage.wait(cause)
                else:
                    outage = Outage(self._outage_timeout)
        except BaseException:
            self._cancel(cancel, resource.id)
            raise
        if resource.status == "cancelled":
            raise NoVerdict(f"Someone has cancelled {resource.id}.")
        return resource

    def _explain_long_call(self, resource: Task | Batch) -> None:
        """Say once in a call what it waits for. Of many concurrent calls, only one says so."""
        call = _current_call.get(None)
        now = SystemClock().monotonic()
        if call is None or call.is_explained or now - call.started_at < _LONG_CALL_SECONDS:
            return
        call.is_explained = True
        if self._explained_at < call.started_at:
            self._explained_at = now
            with suppress(AccordClientError):  # the next poll reports it
                cause = _describe_wait(self.client, resource)
                log.warning("A call has taken %.0f s so far. %s", now - call.started_at, cause)

    def _cancel(self, cancel: Callable[[Client, str], object], resource_id: str) -> None:
        # If the server is down, the tasks still end and expire. This client does not wait for it.
        with self._connect(timeout=_POLL_SECONDS) as client, suppress(AccordClientError):
            cancel(client, resource_id)

"""The loop in which an executor fetches work from a judicator (the scheduler) and sends results.

Every request is a *report*, of which there are two kinds: *polls* fetch work, and *pushes* deliver
results.

A poll carries the number of vacant slots at the time it was sent, and the judicator delays its
response until it has work (long polling). So there are two pollers: when more slots become free,
the idle one sends a new poll, and the judicator ends the older one with Superseded. A push (see
``Outbox``) sends results at once. Workers delay progress updates and live output briefly, so that a
short program costs one push. Failed calls are retried for the whole of an outage. ``Watchdog``
handles calls that hang.

A *registration* identifies one run of an executor process, from its start until it exits. The *lease*
is how long an executor may send no report before it counts as lost.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Event, Lock

import msgspec

from accord import logs
from accord.config import ExecutorSettings
from accord.core.model import serialization
from accord.core.model.errors import AccordError, NameTaken, NotRegistered, Superseded, Unavailable
from accord.core.model.failures import Backoff, exponential_delay
from accord.core.scheduling.executor import ExecutorInfo
from accord.executor.job import Job
from accord.executor.job_table import JobTable
from accord.executor.spool import Spool
from accord.ports.clock import Clock, IdGenerator
from accord.ports.reports import ExecutorCalls, FinishedReplica, HeldReplica, Report, ReportResponse
from accord.ports.store import Chunk

POLLER_THREADS = 2
"""While one thread waits in a held poll, the other can replace that poll with a newer one."""
BUSY_POLL_DELAY_SECONDS = 0.1
"""Polling pauses this long once all slots are busy, because short programs finish by then."""
NO_CHANGE_BACKOFF_MIN_SECONDS = 0.02
NO_CHANGE_BACKOFF_MAX_SECONDS = 0.25
"""The bounds of the backoff after early responses that only repeat known assignments or cancellations."""
_CPU_COUNT = os.cpu_count() or 1

_log = logs.get_logger("executor.report_loop")


class RegistrationState:
    """State shared by the pollers and the pusher: the executor's identity and whether it is registered."""

    def __init__(
        self,
        info: ExecutorInfo,
        jobs: JobTable,
        clock: Clock,
        ids: IdGenerator,
        on_fatal: Callable[[str], None],
        watchdog: Watchdog,
    ) -> None:
        self.info = info
        self.jobs = jobs
        self.clock = clock
        self.ids = ids
        self._on_fatal = on_fatal
        self.watchdog = watchdog
        self.last_poll_response_at = -math.inf
        """When the last poll response arrived, by the monotonic clock. A poll renews the lease like
        any other report.
        """
        self.is_disk_full = False
        self._registered = False

    @property
    def is_registered(self) -> bool:
        """True if a judicator has accepted this registration."""
        return self._registered

    def set_registered(self, *, registered: bool) -> None:
        with self.jobs.changed:
            if self._registered is not registered:
                self._registered = registered
                self.jobs.wake_all()

    def update_info(self, info: ExecutorInfo) -> None:
        """Send the executor's changed description with the next poll. Running replicas continue."""
        with self.jobs.changed:
            self.info = info
            self.set_registered(registered=False)

    def handle_error(self, error: AccordError, report_kind: str) -> None:
        """Handle a failed report. The caller chooses the retry delay."""
        if isinstance(error, NotRegistered):
            self.set_registered(registered=False)
        elif isinstance(error, NameTaken):
            self._on_fatal(error.message)
        elif not isinstance(error, Superseded):
            _log.warning(
                "A report failed",
                extra={
                    "action": "report_failed",
                    "report_kind": report_kind,
                    "reason": error.message,
                },
            )


class Poller:
    """Polls for assignments and cancellations. Each poller thread calls ``run``."""

    def __init__(
        self, state: RegistrationState, judicator: ExecutorCalls, settings: ExecutorSettings
    ) -> None:
        self._state = state
        self._judicator = judicator
        self._settings = settings
        self._jobs = state.jobs
        self._clock = state.clock
        self._backoff = Backoff(state.ids.jitter)
        self._no_change_backoff = Backoff(
            state.ids.jitter, NO_CHANGE_BACKOFF_MIN_SECONDS, NO_CHANGE_BACKOFF_MAX_SECONDS
        )
        self._sequence = 0
        self._latest_poll: Report | None = None
        """The most recently sent poll, while it is in flight."""
        self._not_before = 0.0
        self._busy_until = 0.0

    def run(self) -> None:
        while (report := self._wait_for_next_poll()) is not None:
            try:
                self._send_poll(report)
            finally:
                with self._jobs.changed:
                    if self._latest_poll is report:
                        self._latest_poll = None  # this thread sends the next poll
                        self._jobs.requested_count = 0

    def send_final_poll(self) -> None:
        """Send a last report at shutdown, which also ends any poll that the judicator is holding."""
        report = self._build_poll(wait=0.0)
        try:
            self._judicator.report(report)
        except AccordError as error:
            _log.info(
                "Could not notify the judicator of the shutdown",
                extra={"action": "final_poll_failed", "reason": error.message},
            )

    def _wait_for_next_poll(self) -> Report | None:
        with self._jobs.changed:
            while not self._jobs.closed:
                delay = self._seconds_until_poll()
                if delay is not None and delay <= 0:
                    self._latest_poll = self._build_poll(self._long_poll_seconds())
                    self._jobs.requested_count = self._latest_poll.vacant
                    return self._latest_poll
                self._clock.wait(self._jobs.changed, delay)
        return None

    def _seconds_until_poll(self) -> float | None:
        """Return the delay before the next poll, or None to wait for a state change."""
        now = self._clock.monotonic()
        if now < self._not_before:
            return self._not_before - now
        if self._latest_poll is not None:
            return 0.0 if self._is_outdated(self._latest_poll) else None
        if not self._jobs.demand.needs_work() and now < self._busy_until:
            return self._busy_until - now
        return 0.0

    def _is_outdated(self, poll: Report) -> bool:
        if poll.hello is not None:
            return False
        if not self._state.is_registered or self._jobs.draining is not poll.draining:
            return True
        if not poll.vacant and self._jobs.demand.needs_work():
            return True
        return self._jobs.demand.vacant_slots() > poll.vacant

    def _long_poll_seconds(self) -> float:
        if not self._state.is_registered:
            return 0.0  # register quickly: pushes wait for it
        return self._settings.poll * (0.75 + 0.25 * self._state.ids.jitter())

    def _build_poll(self, wait: float) -> Report:
        with self._jobs.changed:
            self._sequence += 1
            return Report(
                executor=self._state.info.name,
                registration=self._state.info.registration,
                sequence=self._sequence,
                poll=True,
                hello=None if self._state.is_registered else self._state.info,
                held_replicas=self._jobs.held_replicas(),
                vacant=self._jobs.demand.tasks_to_request(),
                memory=self._jobs.demand.memory_to_offer(),
                reserved_disk=self._jobs.queue.reserved.disk,
                wait=wait,
                draining=self._jobs.draining,
                disk_full=self._state.is_disk_full,
                load=math.ceil(os.getloadavg()[0] / _CPU_COUNT),
            )

    def _send_poll(self, report: Report) -> None:
        start = self._clock.monotonic()
        try:
            with self._state.watchdog.watch("poll", report.wait):
                response = _send_report(self._judicator, report)
        except AccordError as error:
            self._handle_failure(report, error)
            return
        self._state.last_poll_response_at = self._clock.monotonic()
        with self._jobs.lock:
            self._jobs.demand.prefetch.record_round_trip(
                self._state.last_poll_response_at - start - response.held_seconds
            )
        self._backoff.reset()
        with self._jobs.changed:
            # If the executor's description changed during the call, it must still send the new one.
            if report.hello is self._state.info:
                self._state.set_registered(registered=True)
        self._apply_response(report, response)

    def _handle_failure(self, report: Report, error: AccordError) -> None:
        self._state.handle_error(error, "poll")
        with self._jobs.changed:
            is_latest = self._latest_poll is report
            register_now = isinstance(error, NotRegistered) and report.hello is None
            if is_latest and not register_now:
                self._not_before = self._clock.monotonic() + self._backoff.next()

    def _apply_response(self, report: Report, response: ReportResponse) -> None:
        changes = self._accept_assignments(report, response)
        changes += self._jobs.cancel(response.cancel, self._state.info.registration)
        now = self._clock.monotonic()
        with self._jobs.changed:
            self._busy_until = now + BUSY_POLL_DELAY_SECONDS
            if changes or not (response.assign or response.cancel):
                self._no_change_backoff.reset()
            else:
                self._not_before = now + self._no_change_backoff.next()

    def _accept_assignments(self, report: Report, response: ReportResponse) -> int:
        """Queue the assignments and return how many were new.

        They are ignored if a newer poll is in flight, because the response to that poll repeats
        them.
        """
        with self._jobs.changed:
            return self._jobs.assign(response.assign) if self._latest_poll is report else 0


class Pusher:
    """Delivers results, and sends heartbeats when no poll has renewed the lease."""

    def __init__(
        self,
        state: RegistrationState,
        judicator: ExecutorCalls,
        outbox: Outbox,
        settings: ExecutorSettings,
    ) -> None:
        self._state = state
        self._judicator = judicator
        self._outbox = outbox
        self._jobs = state.jobs
        self._clock = state.clock
        self._backoff = Backoff(state.ids.jitter)
        self._heartbeat_interval = settings.lease / 3
        self._sequence = 0
        self._last_push_at = self._clock.monotonic()
        self._not_before = 0.0
        self._consecutive_failures = 0

    def run(self) -> None:
        while (push := self._wait_for_next_push()) is not None:
            self._send_push(push)

    def _wait_for_next_push(self) -> Push | None:
        with self._jobs.push_ready:
            while not self._jobs.closed:
                delay = self._seconds_until_push()
                if delay is not None and delay <= 0:
                    self._jobs.push_at = -math.inf  # no wake-up needed: we recheck after this push
                    return self._outbox.collect()
                self._jobs.push_at = math.inf if delay is None else self._clock.monotonic() + delay
                self._clock.wait(self._jobs.push_ready, delay)
        return None

    def _seconds_until_push(self) -> float | None:
        if not self._state.is_registered:
            return None
        now = self._clock.monotonic()
        due = self._outbox.next_due_at()
        heartbeat_at = (
            max(self._last_push_at, self._state.last_poll_response_at) + self._heartbeat_interval
        )
        soonest = heartbeat_at if due is None else min(heartbeat_at, due)
        return max(soonest, self._not_before) - now

    def _send_push(self, push: Push) -> None:
        self._sequence += 1
        report = Report(
            executor=self._state.info.name,
            registration=self._state.info.registration,
            sequence=self._sequence,
            poll=False,
            finished=push.complete,
            progress=push.progress,
            output=push.output,
            draining=self._jobs.draining,
        )
        try:
            with self._state.watchdog.watch("push", 0.0):
                response = _send_report(self._judicator, report)
        except AccordError as error:
            self._state.handle_error(error, "push")
            # One failure may be only a lost response. After two in a row, the judicator may have
            # lost the live output too, so it is sent again.
            if self._consecutive_failures:
                self._outbox.handle_failure(push)
            self._consecutive_failures += 1
            self._not_before = self._clock.monotonic() + self._backoff.next()
            return
        self._backoff.reset()
        self._consecutive_failures = 0
        self._last_push_at = self._clock.monotonic()
        self._outbox.handle_response(push, response)
        self._jobs.cancel(response.cancel, self._state.info.registration)


def _send_report(judicator: ExecutorCalls, report: Report) -> ReportResponse:
    response = judicator.report(report)
    if response.sequence != report.sequence:
        raise Unavailable("The response belongs to a different report.")
    return response


MAX_STREAM_BYTES_PER_PUSH = 64 << 10
MAX_OUTPUT_BYTES_PER_PUSH = 1 << 20
MAX_RESULT_BYTES_PER_PUSH = 2 << 20
"""A soft limit on the results in one push.

The result that crosses it is still included, so it is far below the maximum size of an RPC message.
"""
MIN_OUTPUT_INTERVAL_SECONDS = 0.1
"""Limits how often a run's live output is pushed, because each push costs a store write."""
UPLOAD_TTL_SECONDS = 1200.0
"""A blob that no stored result references may be deleted by the judicator, so it is uploaded again
after this time.
"""
_RESEND_BACKOFF_MIN_SECONDS = 0.2
_RESEND_BACKOFF_MAX_SECONDS = 5.0
"""The bounds of the backoff before resending a result that was neither stored nor permanently rejected."""


class Push(msgspec.Struct, frozen=True, kw_only=True):
    """The content of one push."""

    complete: tuple[FinishedReplica, ...] = ()
    progress: tuple[HeldReplica, ...] = ()
    output: tuple[Chunk, ...] = ()


class Outbox:
    """Decides what each push contains. Not thread-safe."""

    def __init__(self, jobs: JobTable, spool: Spool, clock: Clock) -> None:
        self._jobs = jobs
        self._spool = spool
        self._clock = clock

    def next_due_at(self) -> float | None:
        """Return when (monotonic) something is next due, or None if there is nothing to send."""
        with self._jobs.lock:
            due_times = [at for job in self._jobs.outgoing.values() for at in _due_times(job)]
            if waiting := self._jobs.queue.waiting:
                due_times.append(waiting[0].since + self._jobs.demand.prefetch.prefetch_timeout)
        return min(due_times, default=None)

    def collect(self) -> Push:
        """Return everything that is due now, within the limits of one push."""
        with self._jobs.lock:
            now = self._clock.monotonic()
            self._jobs.hand_back_stale()
            jobs = self._jobs.outgoing.values()
            self._expire_uploads(now)
            results = (
                j.finished
                for j in jobs
                if j.finished and j.is_ready_to_push and _may_send_result(j, now)
            )
            running = [job for job in jobs if job.finished is None]
            phases = (
                HeldReplica(
                    task=j.key[0],
                    number=j.key[1],
                    registration=j.registration,
                    phase=j.unsent_phase,
                )
                for j in running
                if j.unsent_phase is not None
            )
            chunks = (c for j in running if j.next_output_at <= now for c in _unsent_chunks(j))
            return Push(
                complete=tuple(_limit_results(results)),
                progress=tuple(phases),
                output=tuple(_limit_chunks(chunks)),
            )

    def _expire_uploads(self, now: float) -> None:
        for job in self._jobs.outgoing.values():
            if job.uploaded_at is not None and job.uploaded_at + UPLOAD_TTL_SECONDS < now:
                job.uploaded_at = None
                self._jobs.upload_ready.notify()

    def handle_response(self, push: Push, response: ReportResponse) -> None:
        """Remove the jobs whose results were stored, and record the delivered phases and output."""
        stored = {(finished.task, finished.number) for finished in push.complete}.intersection(
            response.acknowledged
        )
        for key in stored:
            self._spool.remove(key)
        with self._jobs.lock:
            self._jobs.settle(*stored)
            self._schedule_resend(push)
            outgoing = self._jobs.outgoing
            for held in push.progress:
                job = outgoing.get((held.task, held.number))
                if job is not None and job.unsent_phase is held.phase:
                    job.unsent_phase = None
            self._update_output_offsets(push, stored=response.output_stored)
            for job in list(outgoing.values()):
                if not (job.finished or job.unsent_phase or job.has_unsent_output):
                    del outgoing[job.key]

    def handle_failure(self, push: Push) -> None:
        """Resend live output from the start, because a judicator may lose output that it has acknowledged."""
        with self._jobs.lock:
            self._update_output_offsets(push, stored=False)

    def _schedule_resend(self, push: Push) -> None:
        for finished in push.complete:
            job = self._jobs.outgoing.get((finished.task, finished.number))
            if job is not None:
                job.refusals += 1
                delay = exponential_delay(
                    job.refusals, _RESEND_BACKOFF_MIN_SECONDS, _RESEND_BACKOFF_MAX_SECONDS
                )
                job.retry_at = self._clock.monotonic() + delay

    def _update_output_offsets(self, push: Push, *, stored: bool) -> None:
        now = self._clock.monotonic()
        for chunk in push.output:
            if (job := self._jobs.outgoing.get((chunk.task, chunk.number))) is not None:
                # If this chunk was not stored, earlier ones may be lost too: restart the stream.
                offset = chunk.offset + len(chunk.data) if stored else 0
                job.acknowledged_bytes[chunk.stream] = offset
                job.next_output_at = now + MIN_OUTPUT_INTERVAL_SECONDS


def _may_send_result(job: Job, now: float) -> bool:
    """Return whether the result may be sent now.

    A result waits for ``retry_at`` only if the judicator has refused it before.
    """
    return job.retry_at <= now or not job.refusals


def _due_times(job: Job) -> Iterator[float]:
    if job.finished is not None:
        if job.is_ready_to_push:
            yield job.retry_at
        return
    if job.unsent_phase is not None:
        yield 0.0
    if job.has_unsent_output:
        yield job.next_output_at


def _unsent_chunks(job: Job) -> Iterator[Chunk]:
    for name, stream in job.streams.items():
        offset = job.acknowledged_bytes.get(name, 0)
        if data := stream.read(offset, MAX_STREAM_BYTES_PER_PUSH):
            yield Chunk(task=job.key[0], number=job.key[1], stream=name, offset=offset, data=data)


def _limit_results(results: Iterator[FinishedReplica]) -> Iterator[FinishedReplica]:
    total = 0
    for finished in results:
        total += len(serialization.encode(finished))
        yield finished
        if total > MAX_RESULT_BYTES_PER_PUSH:
            return


def _limit_chunks(chunks: Iterator[Chunk]) -> Iterator[Chunk]:
    total = 0
    for chunk in chunks:
        total += len(chunk.data)
        if total > MAX_OUTPUT_BYTES_PER_PUSH:
            return
        yield chunk


RECONNECT_AFTER_LEASES = 3
EXIT_AFTER_LEASES = 6
"""If calls still hang after this many lease periods, the executor exits and its supervisor restarts it."""


class _WatchedCall:
    def __init__(self, report_kind: str, due: float, generation: int) -> None:
        self.report_kind = report_kind
        self.due = due
        self.generation = generation
        """The number of reconnects before the call started."""


class Watchdog:
    """Detects polls and pushes that hang. Its thread calls ``run``.

    Args:
        lease: the lease period in seconds.
        reconnect: reopens both connections, failing the calls in flight.
        give_up: called with the reason why the process must exit.
    """

    def __init__(
        self,
        clock: Clock,
        lease: float,
        reconnect: Callable[[], None],
        give_up: Callable[[str], None],
    ) -> None:
        self._clock = clock
        self._lease = lease
        self._reconnect = reconnect
        self._give_up = give_up
        self._lock = Lock()
        self._calls: set[_WatchedCall] = set()
        self._hung_since: dict[str, float] = {}
        """When each kind of report became overdue. This remembers a hang after a reconnect has
        aborted the hung call.
        """
        self._generation = 0
        self._reconnected_for: float | None = None
        """The start time of the hang that caused the last reconnect."""

    @contextmanager
    def watch(self, report_kind: str, wait: float) -> Iterator[None]:
        """Watch one call, which the judicator may legitimately hold for ``wait`` seconds."""
        with self._lock:
            call = _WatchedCall(report_kind, self._clock.monotonic() + wait, self._generation)
            self._calls.add(call)
        succeeded = False
        try:
            yield
            succeeded = True
        finally:
            with self._lock:
                self._calls.remove(call)
                if succeeded or call.generation == self._generation:
                    self._hung_since.pop(report_kind, None)
                else:
                    self._hung_since.setdefault(report_kind, call.due)

    def run(self, stop: Event) -> None:
        """Check once per lease period until ``stop`` is set or the watchdog gives up."""
        while not self._clock.wait_event(stop, self._lease):
            if not self.check():
                return

    def check(self) -> bool:
        """Reconnect or give up if calls are overdue. Return False after giving up."""
        with self._lock:
            since = min(
                [*self._hung_since.values(), *(call.due for call in self._calls)], default=None
            )
            leases = 0.0
            if since is not None:
                leases = (self._clock.monotonic() - since) / self._lease
            reconnect = leases >= RECONNECT_AFTER_LEASES and since != self._reconnected_for
            if reconnect and since is not None:
                self._reconnected_for = since
                self._generation += 1
        if leases >= EXIT_AFTER_LEASES:
            self._give_up(
                f"Reports have hung for {EXIT_AFTER_LEASES} leases; new connections did not help."
            )
            return False
        if reconnect:
            _log.warning(
                "Reports are hanging; reconnecting",
                extra={"action": "reconnected", "leases": round(leases, 1)},
            )
            self._reconnect()
        return True

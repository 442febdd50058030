"""The loop of reports between an executor and a judicator: polls take orders, pushes deliver results.

A poll tells the vacancy of the moment when it was sent, and the judicator holds it. So there are two
pollers: when more slots are free, the other one sends a new poll, and the judicator answers the older at
once (Superseded). A push (``Outbox``) carries results at once; phases and live output wait a little, so
that a short program costs one push. Calls that fail are tried again for as long as an outage lasts.
``Watchdog`` is for calls that neither fail nor are answered.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Event, Lock

import msgspec

from accord import logs
from accord.config import ExecutorSettings
from accord.core.model import serialization
from accord.core.model.errors import AccordError, NameTaken, NotRegistered, Superseded, Unavailable
from accord.core.model.failures import Backoff, doubled
from accord.core.scheduling.executor import ExecutorInfo
from accord.executor.job_table import OUTPUT_DELAY, PHASE_DELAY, Job, JobTable
from accord.executor.spool import Key, Spool
from accord.ports.clock import Clock, Ids
from accord.ports.reports import ExecutorCalls, Finished, Held, Orders, Report
from accord.ports.store import Chunk

POLLERS = 2
"""While one thread waits in a held poll, the other can replace that poll with a newer one."""
LINGER = 0.1
"""Seconds without a poll after the last slot was filled: short programs are over by then."""
UNCHANGED_FIRST, UNCHANGED_MOST = 0.02, 0.25
"""The pauses after answers that came before their time and told nothing new."""

_log = logs.get("executor.report_loop")


class LinkState:
    """State that pollers and pusher share: who this executor is, and whether the judicator knows it."""

    def __init__(
        self,
        info: ExecutorInfo,
        jobs: JobTable,
        clock: Clock,
        ids: Ids,
        fatal: Callable[[str], None],
        watchdog: Watchdog,
    ) -> None:
        self.info = info
        self.jobs = jobs
        self.clock = clock
        self.ids = ids
        self._fatal = fatal
        self.watchdog = watchdog
        self.heard = -math.inf
        """Monotonic time of the last answer to a poll, which is a sign of life like any report."""
        self._introduced = False

    @property
    def introduced(self) -> bool:
        """True if a judicator has accepted this registration."""
        return self._introduced

    def met(self, *, known: bool) -> None:
        """Note whether the judicator knows this registration."""
        with self.jobs.changed:
            if self._introduced is not known:
                self._introduced = known
                self.jobs.notify_everyone()

    def refused(self, error: AccordError, link: str) -> None:
        """React to an error. The pause before the next attempt is for the caller to choose."""
        if isinstance(error, NotRegistered):
            self.met(known=False)
        elif isinstance(error, NameTaken):
            self._fatal(error.message)
        elif not isinstance(error, Superseded):
            _log.warning(
                "A report did not go through",
                extra={"action": "report_failed", "link": link, "why": error.message},
            )


class Poller:
    """Takes orders. ``run`` is the body of each of its POLLERS threads."""

    def __init__(
        self, link: LinkState, judicator: ExecutorCalls, settings: ExecutorSettings
    ) -> None:
        self._link = link
        self._judicator = judicator
        self._settings = settings
        self._jobs = link.jobs
        self._clock = link.clock
        self._backoff = Backoff(link.ids.jitter)
        self._unchanged = Backoff(link.ids.jitter, UNCHANGED_FIRST, UNCHANGED_MOST)
        self._sequence = 0
        self._newest: Report | None = None
        """The poll under way that was sent last."""
        self._not_before = 0.0
        self._full_until = 0.0

    def run(self) -> None:
        while (report := self._next()) is not None:
            try:
                self._exchange(report)
            finally:
                with self._jobs.changed:
                    if self._newest is report:
                        self._newest = None
                        self._jobs.changed.notify_all()

    def farewell(self) -> None:
        """Tell the judicator that nothing is held any more; brings back a poll that it holds."""
        report = self._report(wait=0.0)
        try:
            self._judicator.report(report)
        except AccordError as error:
            _log.info(
                "The judicator could not be told of the end",
                extra={"action": "farewell_failed", "why": error.message},
            )

    def _next(self) -> Report | None:
        with self._jobs.changed:
            while not self._jobs.closed:
                pause = self._pause()
                if pause is not None and pause <= 0:
                    self._newest = self._report(self._wait())
                    return self._newest
                self._clock.wait(self._jobs.changed, pause)
        return None

    def _pause(self) -> float | None:
        """Return the seconds before the next poll; None where a change must come first."""
        now = self._clock.monotonic()
        if now < self._not_before:
            return self._not_before - now
        if self._newest is not None:
            return 0.0 if self._outdated(self._newest) else None
        if not self._jobs.hungry() and now < self._full_until:
            return self._full_until - now
        return 0.0

    def _outdated(self, held: Report) -> bool:
        if held.hello is not None:
            return False
        if not self._link.introduced or self._jobs.draining is not held.draining:
            return True
        if not held.vacant and self._jobs.hungry():
            return True
        return self._jobs.vacant() > held.vacant

    def _wait(self) -> float:
        if not self._link.introduced:
            return 0.0  # so that the push, which waits for this, may begin
        return self._settings.poll * (0.75 + 0.25 * self._link.ids.jitter())

    def _report(self, wait: float) -> Report:
        with self._jobs.changed:
            self._sequence += 1
            return Report(
                executor=self._link.info.name,
                registration=self._link.info.registration,
                sequence=self._sequence,
                poll=True,
                hello=None if self._link.introduced else self._link.info,
                holds=self._jobs.holds(),
                vacant=self._jobs.wanted(),
                memory=self._jobs.memory(),
                wait=wait,
                draining=self._jobs.draining,
            )

    def _exchange(self, report: Report) -> None:
        began = self._clock.monotonic()
        try:
            with self._link.watchdog.watching("poll", report.wait):
                orders = _answer(self._judicator, report)
        except AccordError as error:
            self._failed(report, error)
            return
        self._link.heard = self._clock.monotonic()
        self._jobs.travelled(self._link.heard - began - orders.held)
        self._backoff.reset()
        self._link.met(known=True)
        self._obey(report, orders)

    def _failed(self, report: Report, error: AccordError) -> None:
        self._link.refused(error, "poll")
        with self._jobs.changed:
            newest = self._newest is report
            again = isinstance(error, NotRegistered) and report.hello is None
            if newest and not again:
                self._not_before = self._clock.monotonic() + self._backoff.next()

    def _obey(self, report: Report, orders: Orders) -> None:
        news = self._assigned(report, orders)
        news += self._jobs.cancel(orders.cancel, self._link.info.registration)
        now = self._clock.monotonic()
        with self._jobs.changed:
            self._full_until = now + LINGER
            if news or not (orders.assign or orders.cancel):
                self._unchanged.reset()
            else:
                self._not_before = now + self._unchanged.next()

    def _assigned(self, report: Report, orders: Orders) -> int:
        """Take what was assigned, unless a newer poll has overtaken the answer: then it is sent again."""
        with self._jobs.changed:
            return self._jobs.assign(orders.assign) if self._newest is report else 0


class Pusher:
    """Delivers results, and beats the heart where no poll does."""

    def __init__(
        self, link: LinkState, judicator: ExecutorCalls, outbox: Outbox, settings: ExecutorSettings
    ) -> None:
        self._link = link
        self._judicator = judicator
        self._outbox = outbox
        self._jobs = link.jobs
        self._clock = link.clock
        self._backoff = Backoff(link.ids.jitter)
        self._beat = settings.lease / 3
        self._sequence = 0
        self._last = self._clock.monotonic()
        self._not_before = 0.0
        self._failures = 0

    def run(self) -> None:
        while (batch := self._next()) is not None:
            self._exchange(batch)

    def _next(self) -> Push | None:
        with self._jobs.outgoing:
            while not self._jobs.closed:
                pause = self._pause()
                if pause is not None and pause <= 0:
                    self._jobs.push_at = -math.inf  # nobody need wake us: we look again after it
                    return self._outbox.collect()
                self._jobs.push_at = math.inf if pause is None else self._clock.monotonic() + pause
                self._clock.wait(self._jobs.outgoing, pause)
        return None

    def _pause(self) -> float | None:
        if not self._link.introduced:
            return None
        now = self._clock.monotonic()
        due = self._outbox.due()
        beat = max(self._last, self._link.heard) + self._beat
        soonest = beat if due is None else min(beat, due)
        return max(soonest, self._not_before) - now

    def _exchange(self, batch: Push) -> None:
        self._sequence += 1
        report = Report(
            executor=self._link.info.name,
            registration=self._link.info.registration,
            sequence=self._sequence,
            poll=False,
            complete=batch.complete,
            progress=batch.progress,
            output=batch.output,
            draining=self._jobs.draining,
        )
        try:
            with self._link.watchdog.watching("push", 0.0):
                orders = _answer(self._judicator, report)
        except AccordError as error:
            self._link.refused(error, "push")
            if self._failures:  # twice in a row is more than a lost answer
                self._outbox.failed(batch)
            self._failures += 1
            self._not_before = self._clock.monotonic() + self._backoff.next()
            return
        self._backoff.reset()
        self._failures = 0
        self._last = self._clock.monotonic()
        self._outbox.answered(batch, orders)
        self._jobs.cancel(orders.cancel, self._link.info.registration)


def _answer(judicator: ExecutorCalls, report: Report) -> Orders:
    orders = judicator.report(report)
    if orders.sequence != report.sequence:
        raise Unavailable("A report was answered with the orders of another.")
    return orders


PIECE = 64 << 10
"""Bytes of one stream in one push."""
MOST_OUTPUT = 1 << 20
"""Bytes of live output in one push."""
MOST_RESULTS = 2 << 20
"""Bytes of results in one push, where there are several: far below what a frame may hold."""
OUTPUT_PAUSE = 0.1
"""Minimum seconds between two pushes of one run's live output, since each costs a write to the store."""
UPLOAD_HOLDS = 1200.0
"""Seconds after which a blob that no stored result names yet is sent again: it may be swept."""
_REFUSED_FIRST, _REFUSED_MOST = 0.2, 5.0
"""Seconds before a result is repeated that was neither stored nor refused for good."""


class Push(msgspec.Struct, frozen=True, kw_only=True):
    """The content of one push."""

    complete: tuple[Finished, ...] = ()
    progress: tuple[Held, ...] = ()
    output: tuple[Chunk, ...] = ()


class Outbox:
    """Fills the pushes of an executor. One thread uses it."""

    def __init__(self, jobs: JobTable, spool: Spool, clock: Clock) -> None:
        self._jobs = jobs
        self._spool = spool
        self._clock = clock

    def due(self) -> float | None:
        """Return when (monotonic) there is something to send; None where nothing waits to be sent."""
        patience = self._jobs.patience
        dues = (at for job in self._jobs.all() for at in _due(job, patience))
        return min(dues, default=None)

    def collect(self) -> Push:
        """Return everything that is due now, within the limits of one push."""
        now = self._clock.monotonic()
        self._jobs.return_stale()
        jobs = self._jobs.all()
        self._renew_uploads(jobs, now)
        ended = (j.finished for j in jobs if j.finished and j.sendable and _goes(j, now))
        entered = [job for job in jobs if _phase_due(job, now)]
        return Push(
            complete=tuple(_within(ended)),
            progress=tuple(
                Held(task=j.key[0], number=j.key[1], registration=j.registration, phase=j.phase)
                for j in entered
            ),
            output=tuple(_bounded(c for j in jobs if _output_due(j, now) for c in _chunks(j))),
        )

    def _renew_uploads(self, jobs: list[Job], now: float) -> None:
        stale = [
            j for j in jobs if j.uploaded_at is not None and j.uploaded_at + UPLOAD_HOLDS < now
        ]
        with self._jobs.changed:
            for job in stale:
                job.uploaded_at = None
            if stale:
                self._jobs.uploads.notify()

    def answered(self, batch: Push, orders: Orders) -> None:
        """Take the orders with which the push was answered."""
        stored = {(one.task, one.number) for one in batch.complete}.intersection(orders.stored)
        for key in stored:
            self._spool.remove(key)
        with self._jobs.changed:
            self._jobs.settle(*stored)
            jobs = {job.key: job for job in self._jobs.all()}
            self._repeat_later(batch, jobs)
            for held in batch.progress:
                if job := jobs.get((held.task, held.number)):
                    job.phase_told = held.phase
            self._output_answered(batch, jobs, stored=orders.output_stored)

    def failed(self, batch: Push) -> None:
        """Send live output from its beginning again: a judicator may lose it after it acknowledged it."""
        with self._jobs.changed:
            jobs = {job.key: job for job in self._jobs.all()}
            self._output_answered(batch, jobs, stored=False)

    def _repeat_later(self, batch: Push, jobs: dict[Key, Job]) -> None:
        for finished in batch.complete:
            job = jobs.get((finished.task, finished.number))
            if job is not None:
                job.refusals += 1
                pause = doubled(job.refusals, _REFUSED_FIRST, _REFUSED_MOST)
                job.retry_at = self._clock.monotonic() + pause

    def _output_answered(self, batch: Push, jobs: dict[Key, Job], *, stored: bool) -> None:
        now = self._clock.monotonic()
        for chunk in batch.output:
            job = jobs.get((chunk.task, chunk.number))
            if job is None:
                continue
            # Not stored: what is there may have been lost too, so the stream begins anew.
            reached = chunk.offset + len(chunk.data) if stored else 0
            job.acknowledged[chunk.stream] = reached
            job.output_last = now + OUTPUT_PAUSE
        for job in {
            (c.task, c.number): jobs.get((c.task, c.number)) for c in batch.output
        }.values():
            if job is not None:
                job.output_since = None
                if any(c.size > job.acknowledged.get(n, 0) for n, c in list(job.streams.items())):
                    job.output_since = now


def _goes(job: Job, now: float) -> bool:
    """Return whether its end goes with this push. One that was never refused goes with any push."""
    return job.retry_at <= now or not job.refusals


def _due(job: Job, patience: float) -> Iterator[float]:
    if job.waits:
        yield job.since + patience
    if job.finished is not None:
        if job.sendable:
            yield job.retry_at
        return
    if job.phase is not None and job.phase is not job.phase_told:
        yield job.phase_since + PHASE_DELAY
    if job.output_since is not None:
        yield max(job.output_since + OUTPUT_DELAY, job.output_last)


def _phase_due(job: Job, now: float) -> bool:
    changed = job.finished is None and job.phase is not None and job.phase is not job.phase_told
    return changed and job.phase_since + PHASE_DELAY <= now


def _output_due(job: Job, now: float) -> bool:
    if job.finished is not None or job.output_since is None:
        return False
    return max(job.output_since + OUTPUT_DELAY, job.output_last) <= now


def _chunks(job: Job) -> Iterator[Chunk]:
    for name, stream in list(job.streams.items()):
        offset = job.acknowledged.get(name, 0)
        if data := stream.read(offset, PIECE):
            yield Chunk(task=job.key[0], number=job.key[1], stream=name, offset=offset, data=data)


def _within(ended: Iterator[Finished]) -> Iterator[Finished]:
    total = 0
    for finished in ended:
        total += len(serialization.encode(finished))
        yield finished
        if total > MOST_RESULTS:
            return


def _bounded(chunks: Iterator[Chunk]) -> Iterator[Chunk]:
    total = 0
    for chunk in chunks:
        total += len(chunk.data)
        if total > MOST_OUTPUT:
            return
        yield chunk


REBUILD_AFTER = 3
"""Leases for which a response may be overdue before the executor reconnects."""
GIVE_UP_AFTER = 6
"""Leases after which reconnecting has not helped either. The executor then exits, and Boot restarts it."""


class _Call:
    def __init__(self, link: str, due: float, generation: int) -> None:
        self.link = link
        self.due = due
        self.generation = generation
        """Number of times that connections had been made anew when it began."""


class Watchdog:
    """Watches the calls of both links. ``run`` is the body of its thread.

    Args:
        lease: seconds of a lease.
        rebuild: makes both connections anew; calls under way on the old ones fail.
        give_up: is told in a sentence why the process cannot go on.
    """

    def __init__(
        self,
        clock: Clock,
        lease: float,
        rebuild: Callable[[], None],
        give_up: Callable[[str], None],
    ) -> None:
        self._clock = clock
        self._lease = lease
        self._rebuild = rebuild
        self._give_up = give_up
        self._lock = Lock()
        self._calls: set[_Call] = set()
        self._hangs: dict[str, float] = {}
        """Time since which a link hangs, by link, where its calls only failed because we broke them."""
        self._generation = 0
        self._rebuilt_for: float | None = None
        """The beginning of the hang for which connections were made anew last."""

    @contextmanager
    def watching(self, link: str, wait: float) -> Iterator[None]:
        """Watch one call of a link, which the judicator may hold for ``wait`` seconds."""
        with self._lock:
            call = _Call(link, self._clock.monotonic() + wait, self._generation)
            self._calls.add(call)
        answered = False
        try:
            yield
            answered = True
        finally:
            with self._lock:
                self._calls.remove(call)
                if answered or call.generation == self._generation:
                    self._hangs.pop(link, None)
                else:
                    self._hangs.setdefault(link, call.due)

    def run(self, ended: Event) -> None:
        """Look once each lease until the event is set, or it has given up."""
        while not self._clock.wait_event(ended, self._lease):
            if not self.look():
                return

    def look(self) -> bool:
        """Do what is due. Return False where it gave up."""
        with self._lock:
            since = min([*self._hangs.values(), *(call.due for call in self._calls)], default=None)
            leases = 0.0
            if since is not None:
                leases = (self._clock.monotonic() - since) / self._lease
            rebuild = leases >= REBUILD_AFTER and since != self._rebuilt_for
            if rebuild and since is not None:
                self._rebuilt_for = since
                self._generation += 1
        if leases >= GIVE_UP_AFTER:
            self._give_up(
                f"Reports have hung for {GIVE_UP_AFTER} leases; new connections did not help."
            )
            return False
        if rebuild:
            _log.warning(
                "Reports hang; both connections are made anew",
                extra={"action": "rebuilt", "leases": round(leases, 1)},
            )
            self._rebuild()
        return True

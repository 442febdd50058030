"""The executor: takes replicas from a judicator, runs them in boxes, and delivers how they ended.

Start to read here. A task comes with the answer to a poll (``report_loop``). A slot takes it (``slots``)
and runs it in a box (``run.checked``, ``run.replica``, ``sandbox.linux``). Its result goes to disk
(``spool``), large outputs go ahead (``uploads``), and a push carries the rest to the judicator.
"""

from __future__ import annotations

import shutil
import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from accord import logs
from accord.config import Settings
from accord.core.model.errors import AccordError, Corrupt, SandboxError
from accord.core.model.failures import Backoff
from accord.core.model.ids import Digest, RegistrationId
from accord.core.model.languages import PRESETS, Preset
from accord.core.model.result import ErrorClass, Failure, Result
from accord.core.scheduling.executor import Isolation
from accord.core.scheduling.matching import ExecutorResources
from accord.executor import host_info
from accord.executor.cache.compiled import CompileCache
from accord.executor.cache.disk import DiskCache
from accord.executor.cache.environments import EnvironmentFolder
from accord.executor.cache.inputs import Inputs
from accord.executor.cache.precompiled import Libraries
from accord.executor.job_table import Job, JobTable, Part
from accord.executor.network_guard import check_guarded
from accord.executor.report_loop import POLLERS, LinkState, Outbox, Poller, Pusher, Watchdog
from accord.executor.run.cases import run_of
from accord.executor.run.replica import RunEnd, Tools, unforeseen
from accord.executor.spool import Spool, Spooled, chunks_of
from accord.executor.toolchains import Toolchains, presets_with
from accord.metrics import catalog
from accord.metrics.catalog import Sample
from accord.ports.clock import Clock, Ids
from accord.ports.reports import ExecutorCalls, Finished
from accord.ports.sandbox import Sandbox

PIECE = 1 << 20


class Uploader:
    """Uploads blobs, one after the other. ``run`` is the body of its thread."""

    def __init__(
        self, judicator: ExecutorCalls, jobs: JobTable, spool: Spool, clock: Clock, ids: Ids
    ) -> None:
        self._judicator = judicator
        self._jobs = jobs
        self._spool = spool
        self._clock = clock
        self._ids = ids
        self._backoff = Backoff(ids.jitter)

    def run(self) -> None:
        while (job := self._next()) is not None:
            try:
                self._upload(job)
                self._backoff.reset()
            except (Corrupt, OSError) as error:
                self._give_up(job, error)
            except AccordError as error:
                _log.warning(
                    "An output could not be sent yet",
                    extra={"action": "upload_retry", "task": job.key[0], "why": error.message},
                )
                self._clock.wait_event(self._jobs.ended, self._backoff.next())

    def _next(self) -> Job | None:
        with self._jobs.uploads:
            while not self._jobs.closed:
                job = next((j for j in self._jobs.all() if j.needs_upload), None)
                if job is not None:
                    return job
                self._clock.wait(self._jobs.uploads, None)
        return None

    def _upload(self, job: Job) -> None:
        files = job.spooled.files if job.spooled else {}
        for digest, name in files.items():
            self._send(digest, self._spool.file(job.key, name))
        with self._jobs.changed:
            job.uploaded_at = self._clock.monotonic()
            self._jobs.outgoing.notify()

    def _send(self, digest: Digest, path: Path) -> None:
        upload = self._ids.token()[1]
        offset = 0
        for piece in chunks_of(path, PIECE):
            self._judicator.write_blob(upload, offset, piece)
            offset += len(piece)
        if offset == 0 or self._judicator.commit_blob(upload)[0] != digest:
            raise Corrupt("A stored output was damaged on the disk of the executor.")

    def _give_up(self, job: Job, error: Exception) -> None:
        _log.error(
            "A spooled output is damaged; its replica will run again",
            extra={"action": "spool_damaged", "task": job.key[0], "why": str(error)},
        )
        message = "The executor's disk damaged the result before it was stored."
        failure = Failure(error_class=ErrorClass.INTERNAL_FAIL, message=message, started=True)
        self._spool.set_aside(job.key)
        with self._jobs.changed:
            job.spooled = None
            job.finished = Finished(
                task=job.key[0], number=job.key[1], registration=job.registration, end=failure
            )
            self._jobs.outgoing.notify()


class Slot:
    """Runs one job after the other. ``exhausted`` is called when the last slot goes out of service."""

    def __init__(self, number: int, tools: Tools, exhausted: Callable[[], None]) -> None:
        self._number = number
        self._tools = tools
        self._exhausted = exhausted

    def run(self) -> None:
        """Serve until the job table is closed, or the slot's box cannot be emptied."""
        while (job := self._tools.jobs.take()) is not None:
            if not self._serve(job):
                break
        else:
            return
        if self._tools.jobs.slots == 0:
            self._exhausted()

    def _serve(self, job: Job) -> bool:
        if isinstance(job, Part):
            return job.serve(self._number)
        ended = self._run(job)
        finished, spooled = self._spooled(job, ended)
        self._tools.jobs.finish(job, finished, spooled, reusable=ended.reusable)
        for stream in list(job.streams.values()):
            stream.close()
        return ended.reusable

    def _run(self, job: Job) -> RunEnd:
        try:
            return run_of(job.work.task.spec)(self._tools, self._number, job, job.work).end()
        except Exception as error:  # noqa: BLE001 - the slot's supervised place
            return RunEnd(finished=self._failed(job, error))

    def _failed(self, job: Job, error: Exception) -> Finished:
        _log.exception(
            "A slot failed; the replica is reported and the slot goes on",
            extra={"action": "slot_failed", "task": job.key[0], "slot": self._number},
        )
        return unforeseen(job, error)

    def _spooled(self, job: Job, ended: RunEnd) -> tuple[Finished, Spooled | None]:
        finished = ended.finished
        try:
            if not isinstance(finished.end, Result):
                self._tools.spool.drop_files(job.key)
            if finished.end is None:
                return finished, None  # the end of this registration would say as much
            return finished, self._tools.spool.put(finished, ended.files)
        except OSError as error:
            _log.exception(
                "A result could not be spooled; it is kept in memory",
                extra={"action": "spool_failed", "task": job.key[0], "why": error.strerror},
            )
            return _without_files(ended, error), None
        except Exception as error:  # noqa: BLE001 - else the slot would be busy for ever
            return self._failed(job, error), None


def _without_files(ended: RunEnd, error: OSError) -> Finished:
    finished = ended.finished
    if not ended.files or not isinstance(finished.end, Result):
        return finished
    failure = Failure(
        error_class=ErrorClass.RESOURCE_FAIL,
        message=f"The executor could not keep the output on its disk: {error.strerror}.",
        started=True,
    )
    return Finished(
        task=finished.task, number=finished.number, registration=finished.registration, end=failure
    )


KILL_BOUND = 10.0
"""Seconds that killed runs get to be seen empty, at a stop."""
DELIVERY_BOUND = 5.0
"""Seconds; an outage of the judicator at the same moment must not hold up the stop for longer."""
HUNG_BOUND = 1.0
"""Seconds for each thread to end where reports hang: some will not."""
_RESTART = 1.0
"""Seconds before a thread that failed goes on."""

_log = logs.get("executor")


class ExecutorService:
    """One machine's executor, from ``start`` to ``stop``; both may be called twice.

    ``polls`` and ``pushes`` are two ways to one judicator, so that a held poll delays nothing;
    ``rebuild`` makes their connections anew, and fails the calls that are under way.
    ``judicators`` are the addresses that no program with network may reach.
    ``data`` is the executor's own directory, ``home`` what ``~`` means in presets, ``delivery`` for how
    many seconds a stop tries to deliver; what is left then stays in the spool.
    """

    def __init__(
        self,
        settings: Settings,
        data: Path,
        *,
        polls: ExecutorCalls,
        pushes: ExecutorCalls,
        sandbox: Sandbox,
        clock: Clock,
        ids: Ids,
        home: Path | None = None,
        presets: Mapping[str, Preset] = PRESETS,
        delivery: float = DELIVERY_BOUND,
        rebuild: Callable[[], None] = lambda: None,
        judicators: Sequence[str] = (),
    ) -> None:
        self._settings = settings
        self._data = data
        self._polls = polls
        self._pushes = pushes
        self._sandbox = sandbox
        self._clock = clock
        self._ids = ids
        self._toolchains = Toolchains(
            settings.sandbox.mounts,
            home or Path.home(),
            presets_with(settings.executor.languages, presets),
        )
        self._delivery = delivery
        self._rebuild = rebuild
        self._judicators = judicators
        self._slots = host_info.slots(settings.executor)
        self._spool = Spool(data / "spool")
        offered = ExecutorResources(self._slots, host_info.cores(), host_info.memory())
        self._jobs = JobTable(clock, self._slots, lambda: self._spool.full, offered)
        self._lock = host_info.DirectoryLock(data)
        self._calls = threading.Lock()
        self._threads: list[threading.Thread] = []
        self._link: LinkState | None = None
        self._poll_link: Poller | None = None
        self._stopped = False
        self._over = threading.Event()
        self._failure: str | None = None
        self._hung = False

    @property
    def failure(self) -> str | None:
        """The reason why the executor cannot go on and must be stopped; None while it can."""
        return self._failure

    @property
    def hung(self) -> bool:
        """True if it cannot go on because reports hang: another process may fare better."""
        return self._hung

    @property
    def languages(self) -> dict[str, str]:
        return dict(self._toolchains.versions)

    def start(self) -> None:
        """Check the box, find the languages, and begin to take work. Raises SandboxError, NameTaken."""
        with self._calls:
            if self._threads or self._stopped:
                return
            self._lock.acquire()
            try:
                self._begin()
            except BaseException:  # whatever it is, the directory must be free for the next attempt
                self._lock.release()
                raise

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until the executor cannot go on or was stopped. Return whether that is so."""
        return self._clock.wait_event(self._over, timeout)

    def wait_known(self) -> bool:
        """Wait until a judicator has accepted this registration. Return False where it cannot go on."""
        with self._jobs.changed:
            while not (self._over.is_set() or (self._link and self._link.introduced)):
                self._clock.wait(self._jobs.changed, 1.0)
        return not self._over.is_set()

    def samples(self) -> list[Sample]:
        known = self._link is not None and self._link.introduced
        size, _, free = shutil.disk_usage(self._data)
        return [
            Sample(catalog.CONNECTED, known),
            Sample(catalog.EXECUTOR_DISK_FREE, free),
            Sample(catalog.EXECUTOR_DISK_SIZE, size),
            *self._jobs.samples(),
        ]

    def drain(self, timeout: float | None = None) -> bool:
        """Take no more work, and let runs finish, at most ``timeout`` seconds. Return whether they did."""
        self._jobs.drain()
        return self._jobs.wait_for_runs(timeout)

    def stop(self) -> None:
        """Drain for as long as the settings say, kill the rest, deliver what can be, and end."""
        with self._calls:
            if self._stopped:
                return
            self._stopped = True
            if self._threads:
                self._end()
            self._sandbox.close()
            self._lock.release()
            self._over.set()

    # -- the start -----------------------------------------------------------------------

    def _begin(self) -> None:
        isolation = self._isolation()
        self._check_network()
        self._toolchains.probe(self._sandbox, self._slots)
        info = host_info.executor_info(
            self._settings.executor,
            key=host_info.instance_key(self._data, self._ids),
            registration=RegistrationId(self._ids.random()),
            languages=self._toolchains.versions,
            isolation=isolation,
            network=self._settings.sandbox.network,
        )
        self._jobs.restore(self._spool.restore())
        lease = self._settings.executor.lease
        watchdog = Watchdog(self._clock, lease, self._rebuild, self._hangs)
        self._link = link = LinkState(
            info, self._jobs, self._clock, self._ids, self._fail, watchdog
        )
        self._start_threads(link)
        _log.info(
            "The executor is ready",
            extra={
                "action": "ready",
                "executor": info.name,
                "slots": self._slots,
                "isolation": isolation.level,
                "languages": sorted(info.languages),
            },
        )

    def _isolation(self) -> Isolation:
        isolation = self._sandbox.isolation()
        bad = {
            name: found
            for name, found in isolation.checks.items()
            if not found.startswith(("held", "not run"))
        }
        if bad:
            listed = "; ".join(f"{name}: {found}" for name, found in sorted(bad.items()))
            raise SandboxError(
                f"The box is not secure on this machine, so no program runs: {listed}."
            )
        return isolation

    def _check_network(self) -> None:
        chosen = self._settings.sandbox
        if chosen.network and not chosen.network_unguarded:
            first = self._settings.executor.first_uid
            check_guarded(self._sandbox, self._judicators, range(first, first + self._slots))

    def _start_threads(self, link: LinkState) -> None:
        settings = self._settings.executor
        cache = DiskCache(self._data / "cache", settings.cache_bytes)
        inputs = Inputs(self._pushes, cache, self._clock, self._ids)
        tools = Tools(
            sandbox=self._sandbox,
            libraries=Libraries(self._data / "libraries", self._sandbox, self._clock),
            environments=EnvironmentFolder(
                self._data / "environments",
                settings.environment_bytes,
                self._sandbox,
                inputs,
                self._clock,
            ),
            inputs=inputs,
            compile_cache=CompileCache(cache, self._clock, self._toolchains),
            spool=self._spool,
            toolchains=self._toolchains,
            jobs=self._jobs,
            settings=self._settings.sandbox,
        )
        self._poll_link = Poller(link, self._polls, settings)
        outbox = Outbox(self._jobs, self._spool, self._clock)
        push = Pusher(link, self._pushes, outbox, settings)
        uploads = Uploader(self._pushes, self._jobs, self._spool, self._clock, self._ids)
        for number in range(self._slots):
            self._thread(f"slot-{number}", Slot(number, tools, self._exhausted).run)
        for number in range(POLLERS):
            self._thread(f"poll-{number}", self._poll_link.run)
        self._thread("push", push.run)
        self._thread("uploads", uploads.run)
        self._thread("watchdog", lambda: link.watchdog.run(self._jobs.ended))

    def _thread(self, name: str, body: Callable[[], None]) -> None:
        thread = threading.Thread(
            target=self._supervised, args=(name, body), name=f"executor-{name}", daemon=True
        )
        self._threads.append(thread)
        thread.start()

    def _supervised(self, name: str, body: Callable[[], None]) -> None:
        while not self._jobs.closed:
            try:
                body()
            except Exception:  # noqa: BLE001 - the supervised place of its threads
                _log.exception(
                    "A thread of the executor failed; it goes on in a moment",
                    extra={"action": "thread_failed", "part": name},
                )
                self._clock.wait_event(self._jobs.ended, _RESTART)
            else:
                return

    # -- the end -------------------------------------------------------------------------

    def _exhausted(self) -> None:
        self._fail("All slots have boxes that cannot be emptied. Restart the executor.")

    def _hangs(self, message: str) -> None:
        self._hung = True
        self._fail(message)

    def _fail(self, message: str) -> None:
        if self._failure is None:
            self._failure = message
            _log.error("The executor cannot go on", extra={"action": "failed", "why": message})
        self._over.set()

    def _end(self) -> None:
        patience = 0.0 if self._failure else self._settings.executor.drain
        if not self.drain(patience):
            self._jobs.stop_all()
            self._jobs.wait_for_runs(KILL_BOUND)
        delivered = not self._failure and self._jobs.wait_for_delivery(self._delivery)
        self._jobs.close()
        if self._hung:
            self._rebuild()  # so that the calls under way end
        elif self._poll_link is not None:
            self._poll_link.farewell()
        bound = HUNG_BOUND if self._hung else self._settings.executor.poll + KILL_BOUND
        for thread in self._threads:
            thread.join(bound)
        left = [thread.name for thread in self._threads if thread.is_alive()]
        _log.info(
            "The executor has stopped",
            extra={"action": "stopped", "all_delivered": delivered, "threads_left": left},
        )

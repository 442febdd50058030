"""The executor: takes replicas from a judicator, runs them in sandboxes and reports their outcomes.

Start reading here. A task arrives in the response to a report (``report_loop``). A slot takes it from the
``job_table`` and hands it to its worker process (``workers``), which runs it in a sandbox (``run.replica``,
``sandbox.linux``). The slot writes the result to disk (``spool``). Large outputs are sent first
(``uploads``), and a report delivers the rest.
"""

from __future__ import annotations

import math
import shutil
import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from accord.config import Settings
from accord.core.model.errors import SandboxError
from accord.core.model.ids import RegistrationId
from accord.core.model.languages import PRESETS, Preset
from accord.core.scheduling.executor import SETUP_SLOT, ExecutorInfo, Isolation
from accord.core.scheduling.matching import SMALL_TASK_MEMORY_BYTES
from accord.executor import host_info
from accord.executor.cache.disk import CacheIndex, DiskCache, SingleFlight
from accord.executor.cache.environments import DEFAULT_CACHE_BYTES, EnvironmentCache
from accord.executor.cache.inputs import InputFetcher, LiveInputFeeder, PacedBlobSource
from accord.executor.cache.precompiled import LibraryCache
from accord.executor.capacity import measure_capacity
from accord.executor.containers import DIRECTORY_NAME, Containers, ContainerSupport, try_containers
from accord.executor.exposure_board import ExposureBoard
from accord.executor.exposure_gate import ExposureGate
from accord.executor.extension import ExecutorKernel
from accord.executor.job_table import JobTable
from accord.executor.network_guard import check_firewall
from accord.executor.report_loop import (
    REPORT_THREADS,
    ReportLoop,
    ResponseHandler,
    Watchdog,
    measure_load,
)
from accord.executor.slots.slot import Slot, SlotParts
from accord.executor.spool import Spool
from accord.executor.toolchains import SETTLE_SECONDS, Toolchains, merge_presets
from accord.executor.uploads import BlobSender, Uploader
from accord.executor.workers.launcher import WorkerLauncher
from accord.executor.workers.messages import WorkerSetup
from accord.executor.workers.shared import SharedParts
from accord.metrics import catalog
from accord.metrics.catalog import MetricSample
from accord.metrics.counters import SampleCollector
from accord.ports.clock import Clock, IdGenerator
from accord.ports.reports import ExecutorCalls
from accord.sandbox.container.provider import ContainerProvider
from accord.system import logs
from accord.system.clock import call_in_thread
from accord.system.locks import FileLock
from accord.system.user_data import find_toolchains_dir

KILL_TIMEOUT_SECONDS = 10.0
"""How long shutdown waits for the processes of killed runs to exit."""
DELIVERY_TIMEOUT_SECONDS = 5.0
"""How long shutdown waits to deliver results, so that a judicator outage cannot block it."""
HUNG_JOIN_TIMEOUT_SECONDS = 1.0
"""How long shutdown waits for each thread after a hang. It is short, because some threads never
exit while reports hang.
"""
_THREAD_RESTART_DELAY_SECONDS = 1.0
_DISK_CHECK_INTERVAL_SECONDS = 1.0

_log = logs.get_logger("executor")


class ExecutorService:
    """The executor of one host. ``start`` and ``stop`` are idempotent.

    Args:
        data: the executor's own directory.
        sandbox: for probes and shared caches. The workers that ``workers`` starts have their own.
        home: what ``~`` expands to in presets.
        cache_probes: reuse the language probes of an earlier start; see ``Toolchains``.
        delivery_timeout: seconds that ``stop`` spends delivering results; the rest stay in the spool.
        reconnect: reopens the connections of ``judicator``, failing the calls in flight.
        judicators: addresses that programs with network access must not reach.
        board: shared with the machine's other executors; ``stop`` closes it.
        is_stop_urgent: returns True if apps get no grace period, as after Ctrl-C. Unlike a task, their
            work may never end.
    """

    def __init__(
        self,
        settings: Settings,
        data: Path,
        *,
        judicator: ExecutorCalls,
        sandbox: ContainerProvider,
        workers: WorkerLauncher,
        clock: Clock,
        ids: IdGenerator,
        home: Path | None = None,
        presets: Mapping[str, Preset] = PRESETS,
        cache_probes: bool = False,
        delivery_timeout: float = DELIVERY_TIMEOUT_SECONDS,
        reconnect: Callable[[], None] = lambda: None,
        judicators: Sequence[str] = (),
        board: ExposureBoard | None = None,
        is_stop_urgent: Callable[[], bool] = lambda: False,
    ) -> None:
        self._settings = settings
        self._data = data
        self._judicator = judicator
        self._sandbox_provider = sandbox
        self._workers = workers
        self._clock = clock
        self._ids = ids
        self._toolchains = Toolchains(
            settings.sandbox.mounts,
            home or Path.home(),
            merge_presets(settings.executor.languages, presets),
            use_cache=cache_probes,
        )
        self._delivery_timeout = delivery_timeout
        self._reconnect = reconnect
        self._judicators = judicators

        resources = measure_capacity(settings, is_standalone=not settings.node.role)
        self._slots = resources.slots
        self._sender = BlobSender(judicator, clock, ids)
        self._spool = Spool(data / "spool")
        self._jobs = JobTable(clock, resources, lambda: self._spool.is_full)
        self.metrics_registry = self._jobs.metrics_registry
        self.metrics_registry.register(SampleCollector(self._read_samples))

        self._data_directory = data
        self._directory_lock: FileLock | None = None
        self._lifecycle_lock = threading.Lock()
        self._threads: list[threading.Thread] = []
        self._report_loop: ReportLoop | None = None
        self._gate = ExposureGate(clock, board)

        self._stopped = False
        self._drain_deadline = math.inf
        self._is_stop_urgent = is_stop_urgent
        self._terminated = threading.Event()
        self._failure: str | None = None
        self._hung = False

        self._caches: Sequence[CacheIndex | EnvironmentCache] = ()
        self._container_support = ContainerSupport(None)
        self.kernel: ExecutorKernel | None = None
        """The parts of the executor that apps may use, once it has started."""

    @property
    def failure(self) -> str | None:
        """The fatal error that requires the executor to stop, or None."""
        return self._failure

    @property
    def hung(self) -> bool:
        """True if the fatal error is that reports hang, which a restart may fix."""
        return self._hung

    @property
    def is_cut_off(self) -> bool:
        """True if no report has been answered for twice the long-poll timeout."""
        last_response_at = self._jobs.last_response_at
        return self._clock.monotonic() - last_response_at > 2 * self._settings.executor.poll + 1

    @property
    def languages(self) -> dict[str, str]:
        return dict(self._toolchains.versions)

    def start(self) -> None:
        """Verify the sandbox, detect languages and start taking work.

        Raises SandboxError if the sandbox is not secure, or NameTaken if the data directory is in use.
        """
        with self._lifecycle_lock:
            if self._threads or self._stopped:
                return
            self._directory_lock = host_info.lock_data_directory(self._data_directory)
            try:
                self._start_up()
            except BaseException:  # unlock the directory for the next attempt
                self._directory_lock.release()
                raise

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until the executor fails or is stopped. Return False after ``timeout`` seconds."""
        return self._clock.wait_event(self._terminated, timeout)

    def wait_until_registered(self) -> bool:
        """Wait until a judicator accepts the registration. Return False if the executor fails or stops
        first.
        """
        self._jobs.wait_until_registered(self._terminated)
        return not self._terminated.is_set()

    def _read_samples(self) -> list[MetricSample]:
        size, _, free = shutil.disk_usage(self._data)
        return [
            MetricSample(catalog.EXECUTOR_CONNECTED, self._jobs.is_registered),
            MetricSample(catalog.EXECUTOR_DISK_FREE, free),
            MetricSample(catalog.EXECUTOR_DISK_SIZE, size),
            *self._jobs.read_samples(),
        ]

    def drain(self, timeout: float | None = None) -> bool:
        """Stop taking work and wait up to ``timeout`` seconds for runs to finish. Return whether they did."""
        self._jobs.drain()
        return self._jobs.wait_for_runs(timeout)

    def begin_stop(self) -> None:
        """Stop taking work and start the grace period, which tasks and apps share. Idempotent."""
        deadline = self._clock.monotonic() + self._settings.executor.drain
        self._drain_deadline = min(self._drain_deadline, deadline)
        self._jobs.drain()

    def _count_grace_seconds(self) -> float:
        return 0.0 if self._failure else max(0.0, self._drain_deadline - self._clock.monotonic())

    def _is_in_grace_period(self) -> bool:
        return self._count_grace_seconds() > 0 and not self._is_stop_urgent()

    def stop(self) -> None:
        """Drain for the configured time, kill the remaining runs, deliver pending results and shut down."""
        with self._lifecycle_lock:
            if self._stopped:
                return
            self._stopped = True
            if self._threads:
                self._shut_down()
            self._workers.close()
            if self._container_support.runtime is not None:
                self._container_support.runtime.close()
            self._sandbox_provider.close()
            if self._directory_lock:
                self._directory_lock.release()
            self._terminated.set()

    # -- startup -------------------------------------------------------------------------

    def _start_up(self) -> None:
        self._workers.warm_up()
        isolation = self._verify_isolation()
        self._check_firewall()
        self._warn_of_little_memory()
        no_route_reason = self._check_allowed_hosts()
        has_route = bool(self._settings.sandbox.allowed_hosts) and not no_route_reason

        no_images_reason = self._sandbox_provider.check_images(str(self._data / "environments"))
        container_trial = call_in_thread(lambda: self._check_containers(no_images_reason))
        self._toolchains.probe(self._sandbox_provider, self._slots)
        self._container_support = container_trial.result()

        info = host_info.executor_info(
            self._settings.executor,
            self._jobs.machine,
            key=host_info.load_instance_key(self._data, self._ids),
            directory_id=host_info.identify_directory(self._data),
            disk=self._sandbox_provider.measure_disk_space(),
            registration=RegistrationId(self._ids.random_string()),
            languages=self._toolchains.versions,
            isolation=isolation,
            network=self._settings.sandbox.network or has_route,
            no_route_reason=no_route_reason,
            container_features=self._container_support.list_features(has_route=has_route),
            no_images_reason=no_images_reason,
        )

        self._jobs.set_disk_space(info.disk)
        self._jobs.restore(self._spool.restore())
        self._jobs.start_reporting(info, self._settings.executor, self._ids.jitter, measure_load)
        self._start_threads()

        _log.info(
            "The executor is ready",
            extra={
                "action": "ready",
                "executor": info.name,
                "slots": self._slots,
                "memory": info.memory,
                "isolation": isolation.level,
                "languages": sorted(info.languages),
            },
        )

    def _verify_isolation(self) -> Isolation:
        isolation = self._sandbox_provider.isolation()
        failed_checks = {
            name: outcome
            for name, outcome in isolation.checks.items()
            if not outcome.startswith(("blocked", "not run"))
        }
        if failed_checks:
            details = "; ".join(
                f"{name}: {outcome}" for name, outcome in sorted(failed_checks.items())
            )
            raise SandboxError(
                f"The sandbox is not secure on this machine, so no program runs: {details}."
            )
        return isolation

    def _warn_of_little_memory(self) -> None:
        machine = self._jobs.machine
        if machine.slots < (self._settings.executor.slots or machine.cores):
            message = "The executor has fewer slots, because its memory is too small. Give it more"
        elif machine.memory < machine.slots * SMALL_TASK_MEMORY_BYTES:
            message = (
                "Not every slot has the default memory limit. Add memory, or lower executor.slots"
            )
        else:
            return
        fields = {"action": "little_memory", "slots": machine.slots, "memory": machine.memory}
        _log.warning(message, extra=fields)

    def _check_allowed_hosts(self) -> str:
        """Return why sandboxes cannot reach the allowed hosts. Work without a network can still run."""
        if reason := self._sandbox_provider.check_allowed_hosts():
            _log.warning(
                "This executor takes no work that needs the allowed hosts",
                extra={"action": "no_route", "reason": reason},
            )
        return reason

    def _check_containers(self, no_images_reason: str) -> ContainerSupport:
        """Try a container, so that the executor is offered only autograders that it can run."""
        if no_images_reason:
            return ContainerSupport(None, f"It lacks support for images. {no_images_reason}")
        support = try_containers(
            self._settings, self._data / DIRECTORY_NAME, self._sandbox_provider, self._clock
        )
        if support.reason:
            _log.info(
                "This executor runs no containers with several users",
                extra={"action": "no_id_range", "reason": support.reason},
            )
        return support

    def _check_firewall(self) -> None:
        sandbox_settings = self._settings.sandbox
        if sandbox_settings.network and not sandbox_settings.network_unguarded:
            first_uid = self._settings.executor.first_uid
            check_firewall(
                self._sandbox_provider, self._judicators, range(first_uid, first_uid + self._slots)
            )

    def _create_shared_parts(self, info: ExecutorInfo) -> SharedParts:
        settings = self._settings.executor
        provider = self._sandbox_provider
        clock = self._clock

        ledger = CacheIndex(self._data / "cache", settings.cache_bytes)
        calls = SingleFlight(clock)
        cache = DiskCache(self._data / "cache", settings.cache_bytes, ledger)
        blobs = PacedBlobSource(self._judicator, clock)
        inputs = InputFetcher(
            blobs, cache, calls, clock, self._ids, read_group=blobs.read_first_blobs
        )
        environments = EnvironmentCache(
            self._data / "environments",
            settings.environment_bytes or DEFAULT_CACHE_BYTES,
            provider,
            inputs,
            clock,
            settings.first_uid,
            toolchains_dir=find_toolchains_dir(),
        )
        self._caches = ledger, environments

        containers = None
        if (runtime := self._container_support.runtime) is not None:
            containers = Containers(self._settings, runtime, provider, inputs, clock, environments)
            self._caches = *self._caches, containers.images

        self.kernel = ExecutorKernel(
            info=info,
            inputs=inputs,
            environments=environments,
            containers=containers,
            no_range_reason=self._container_support.reason,
            gate=self._gate,
            withhold_memory=self._jobs.withhold_memory,
            is_in_grace_period=self._is_in_grace_period,
        )
        return SharedParts(
            blobs=blobs,
            inputs=inputs,
            live_input=LiveInputFeeder(self._judicator, clock, self._ids),
            ledger=ledger,
            calls=calls,
            libraries=LibraryCache(self._data / "libraries", provider, clock),
            environments=environments,
            toolchains=self._toolchains,
            containers=containers,
        )

    def _start_threads(self) -> None:
        settings = self._settings.executor
        self._workers.configure(
            WorkerSetup(self._settings, self._data, self._toolchains, self._slots)
        )

        slot_parts = SlotParts(
            jobs=self._jobs,
            launcher=self._workers,
            shared=self._create_shared_parts(self._jobs.info),
            spool=self._spool,
            gate=self._gate,
            on_no_slots=self._on_no_slots,
        )

        watchdog = Watchdog(self._clock, settings.lease, self._reconnect, self._on_hang)
        handler = ResponseHandler(self._jobs, self._spool.remove, self._fail)
        self._report_loop = ReportLoop(self._jobs, handler, self._judicator, watchdog)
        uploader = Uploader(self._sender, self._jobs, self._spool, self._clock)

        for number in range(self._slots):
            self._start_thread(f"slot-{number}", Slot(number, slot_parts).run)
        for number in range(REPORT_THREADS):
            self._start_thread(f"report-{number}", self._report_loop.run)
        self._start_thread("uploads", uploader.run)
        self._start_thread("toolchains", self._watch_toolchains)
        self._start_thread("watchdog", lambda: watchdog.run(self._jobs.closed_event))
        self._start_thread("disk", self._watch_disk)

    def _watch_disk(self) -> None:
        """Shrink the caches when the disk is short of space, and take no work while it is full."""
        while not self._clock.wait_event(self._jobs.closed_event, _DISK_CHECK_INTERVAL_SECONDS):
            for cache in self._caches:
                cache.shrink()
            was_full = self._spool.is_disk_full
            self._spool.measure_disk()
            is_full = self._spool.is_disk_full
            self._jobs.record_disk_check(is_full=is_full)
            if is_full != was_full:
                message = (
                    "The disk has room again" if was_full else "The disk is full; no task starts"
                )
                _log.warning(message, extra={"action": "disk_freed" if was_full else "disk_full"})
            self._jobs.update_disk_space(self._sandbox_provider.measure_disk_space())

    def _watch_toolchains(self) -> None:
        """Register again whenever a language is installed, upgraded or removed."""
        while not self._clock.wait_event(self._jobs.closed_event, SETTLE_SECONDS):
            if self._toolchains.probe_changed(self._sandbox_provider, SETUP_SLOT):
                _log.warning(
                    "The executor's languages have changed",
                    extra={"action": "languages_changed", "languages": self.languages},
                )
                self._jobs.update_languages(self.languages)

    def _start_thread(self, name: str, target: Callable[[], None]) -> None:
        thread = threading.Thread(
            target=self._restart_on_error, args=(name, target), name=f"executor-{name}", daemon=True
        )
        self._threads.append(thread)
        thread.start()

    def _restart_on_error(self, name: str, target: Callable[[], None]) -> None:
        while not self._jobs.closed:
            try:
                target()
            except Exception:  # noqa: BLE001 - top-level handler of the executor's threads
                _log.exception(
                    "An executor thread failed and will be restarted",
                    extra={"action": "thread_failed", "loop": name},
                )
                self._clock.wait_event(self._jobs.closed_event, _THREAD_RESTART_DELAY_SECONDS)
            else:
                return

    # -- shutdown ------------------------------------------------------------------------

    def _on_no_slots(self) -> None:
        self._fail("No slot's sandbox can be cleaned up. Restart the executor.")

    def _on_hang(self, message: str) -> None:
        self._hung = True
        self._fail(message)

    def _fail(self, message: str) -> None:
        if self._failure is None:
            self._failure = message
            _log.error(
                "The executor cannot continue", extra={"action": "failed", "reason": message}
            )
        self._terminated.set()

    def _shut_down(self) -> None:
        self.begin_stop()
        if not self.drain(self._count_grace_seconds()):
            self._jobs.stop_all()
            self._jobs.wait_for_runs(KILL_TIMEOUT_SECONDS)

        delivered = not self._failure and self._jobs.wait_for_delivery(self._delivery_timeout)
        self._jobs.close()
        self._gate.close()

        if self._hung:
            self._reconnect()  # abort the calls in flight
        elif self._report_loop is not None:
            self._report_loop.send_final_reports()

        join_timeout = (
            HUNG_JOIN_TIMEOUT_SECONDS
            if self._hung
            else self._settings.executor.poll + KILL_TIMEOUT_SECONDS
        )
        for thread in self._threads:
            thread.join(join_timeout)

        still_alive = [thread.name for thread in self._threads if thread.is_alive()]
        _log.info(
            "The executor has stopped",
            extra={"action": "stopped", "all_delivered": delivered, "threads_left": still_alive},
        )

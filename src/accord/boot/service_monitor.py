"""Keep one service running: start it, wait for readiness, monitor it, and restart it with backoff.

The monitor thread must live as long as the service: the kernel sends the parent-death signal when the
thread that started the child exits, even if its process lives on.
"""

from __future__ import annotations

import contextlib
import json
import math
import signal
import threading
from collections import deque
from collections.abc import Callable, Sequence

from accord.boot.data_dir import DataLayout
from accord.boot.process import DRAIN_SIGNAL, RotatingLog, ServiceProcess, ServiceSpec
from accord.boot.startup import RECENT_OUTPUT_LINES, ProgressMonitor, find_failure_cause
from accord.core.model.backoff import exponential_delay
from accord.ports.clock import Clock
from accord.system import logs

MIN_READY_POLL_SECONDS = 0.05
MAX_READY_POLL_SECONDS = 0.5
"""Limits of the readiness poll interval, which is a tenth of the time since the start."""
PROGRESS_CHECK_INTERVAL_SECONDS = 20.0
"""The time between checks that a service that is not ready yet still makes progress."""
MAX_START_SECONDS = 3600.0
"""A service that is stuck in a loop also uses CPU time, so even a start with progress ends after this."""
HEALTH_CHECK_INTERVAL_SECONDS = 5.0
MAX_FAILED_HEALTH_CHECKS = 6
"""Consecutive failures after which a running process is restarted."""
MAINTENANCE_POLL_SECONDS = 0.5
INITIAL_BACKOFF_SECONDS = 0.1
MAX_BACKOFF_SECONDS = 30.0
BACKOFF_RESET_SECONDS = 10.0
"""The restart backoff resets once a service has been ready for this long."""
REPEAT_FAILURE_SECONDS = 300.0
"""The operator is told of a lasting failure this often."""

_log = logs.get_logger("boot")


class ServiceMonitor:
    """Runs one service and restarts it when it fails. ``notify`` receives messages for the operator.

    ``predecessors`` monitor the services that were started earlier. This service may be idle because it waits
    for one of them, so it is not considered stalled until they are ready. ``on_output`` receives each line
    of its log.
    """

    def __init__(
        self,
        service: ServiceSpec,
        layout: DataLayout,
        clock: Clock,
        notify: Callable[[str], None],
        predecessors: Sequence[ServiceMonitor] = (),
        on_output: Callable[[bytes], None] | None = None,
    ) -> None:
        self.service = service
        self._predecessors = predecessors
        self._on_output = on_output
        self._layout = layout
        self._clock = clock
        self._notify = notify

        self._condition = threading.Condition()
        self._stop_requested = False
        self._should_drain = False
        self._force_stop = False
        self._ready = False

        self._failures = 0
        self.failed_starts = 0
        """Consecutive starts that exited before becoming ready."""
        self.start_failure = ""
        """The cause of the last failed start."""

        self._recent_output: deque[bytes] = deque(maxlen=RECENT_OUTPUT_LINES)
        self._kill_reason = ""
        self._log = RotatingLog(layout.log_file(service.name))
        self._told_failures: set[str] = set()
        self._forget_failures_at = 0.0

        self._thread = threading.Thread(target=self._run, name=service.name, daemon=True)

    def start(self) -> None:
        self._thread.start()

    @property
    def ready(self) -> bool:
        """True if the service has become ready and has not exited since."""
        return self._ready

    def wait_ready(self, timeout: float | None, should_give_up: Callable[[], bool]) -> bool:
        """Wait until the service is ready. Return False on timeout, on stop, or if ``should_give_up``
        returns true.
        """
        with self._condition:
            deadline = None if timeout is None else self._clock.monotonic() + timeout
            while not (self._ready or self._is_stopping() or should_give_up()):
                remaining = None if deadline is None else deadline - self._clock.monotonic()
                if remaining is not None and remaining <= 0:
                    break
                self._clock.wait(self._condition, remaining)
            return bool(self._ready)

    def stop(self, *, drain: bool = False) -> None:
        """Stop the service and wait for the monitor thread. Idempotent.

        With ``drain``, the stop is planned, and the service first finishes its work.
        """
        with self._condition:
            self._should_drain = drain
            self._stop_requested = True
            self._condition.notify_all()
        if self._thread.ident is not None:
            self._thread.join()
        self._log.close()

    def skip_grace_period(self) -> None:
        """From now on, stop the service with SIGKILL instead of waiting for it."""
        with self._condition:
            self._force_stop = True
            self._condition.notify_all()

    def wake(self) -> None:
        """Wake all waiters so that they recheck their conditions."""
        with self._condition:
            self._condition.notify_all()

    def _is_stopping(self) -> bool:
        return self._stop_requested

    def _run(self) -> None:
        while not self._is_stopping():
            process = None
            try:
                if process := self._try_start():
                    self._supervise(process)
            except Exception as error:  # noqa: BLE001  # nothing would restart this thread
                _log.exception(
                    "A service's monitor failed", extra=self._log_fields("monitor_failed")
                )
                if process:
                    process.kill()
                    process.join()
                self._record_failure(f"{type(error).__name__}: {error}")
                self._sleep(self._backoff_seconds)
        with contextlib.suppress(OSError):  # a stale pid file is recognized as such
            self._layout.pid_file(self.service.name).clear()

    def _supervise(self, process: ServiceProcess) -> None:
        """Block until the process has exited and may be started again, or has been stopped."""
        ready_since = self._await_readiness(process)
        if ready_since is not None:
            self._monitor_health(process, ready_since)
        if self._is_stopping():
            self._terminate(process)
        else:
            self._record_exit(process)
            self._sleep(self._backoff_seconds)

    def _try_start(self) -> ServiceProcess | None:
        try:
            return self._start()
        except OSError as error:  # out of memory, descriptors or disk space: may be transient
            cause = f"{error.filename}: {error.strerror}" if error.filename else str(error.strerror)
            self._warn(f"{self.service.name} cannot be started: {cause}", "start_failed")
            self._record_failure(cause)
            self._sleep(self._backoff_seconds)
            return None

    def _start(self) -> ServiceProcess | None:
        """Start the service once its lock is free. Return None if a stop was requested.

        A maintenance command, such as ``accord node leave``, holds the lock to keep the service stopped.
        """
        lock = self._layout.lock(self.service.name)
        reported = False
        while not lock.acquire():
            if not reported:
                self._warn(f"{self.service.name} is held for maintenance", "maintenance")
                reported = True
            self._sleep(MAINTENANCE_POLL_SECONDS)
            if self._is_stopping():
                return None

        try:
            if self._is_stopping():
                return None
            self.service.prepare()
            self._recent_output.clear()
            self._kill_reason = ""
            process = ServiceProcess(self.service, self._record_output, self._clock, self.wake)
            try:
                self._layout.pid_file(self.service.name).write(process.identity)
            except OSError as error:  # the service runs, so it must not be started a second time
                self._warn(f"{self.service.name} has no pid file: {error.strerror}", "no_pid_file")
        finally:
            lock.release()

        _log.info(
            "A service was started", extra=self._log_fields("started", pid=process.identity.pid)
        )
        return process

    def _record_output(self, line: bytes) -> None:
        """Log a JSON line of the service, and tell the operator if it reports a new failure."""
        self._log.write(line)
        if self._on_output:
            self._on_output(line)
        self._recent_output.append(line)
        action = self.service.failure_action
        if not action or action.encode() not in line or self._is_stopping():
            return
        entry = json.loads(line)
        now = self._clock.monotonic()
        if entry.get("action") != action:
            return
        if now >= self._forget_failures_at:
            self._told_failures.clear()
            self._forget_failures_at = now + REPEAT_FAILURE_SECONDS
        reason = str(entry.get("reason")).rstrip(".")
        if reason not in self._told_failures:
            self._told_failures.add(reason)
            with contextlib.suppress(OSError):  # the terminal is gone, but logging must go on
                self._notify(f"{reason}. The {self.service.name} keeps trying")

    def _await_readiness(self, process: ServiceProcess) -> float | None:
        """Return the monotonic time at which the service became ready, or None if it exited or must stop."""
        started_at = self._clock.monotonic()
        unblocked_at = started_at
        next_check_at = started_at + PROGRESS_CHECK_INTERVAL_SECONDS
        progress = ProgressMonitor(process.identity.pid, self._clock)
        last_notice = ""
        repeat_notice_at = started_at

        # Delay the first check: it would fail anyway, and would compete with the threads that start
        # other services.
        self._sleep(MIN_READY_POLL_SECONDS, process)
        while not (self._is_stopping() or process.has_exited):
            if self.service.ready():
                return self._mark_ready()

            now = self._clock.monotonic()
            if not all(monitor.ready for monitor in self._predecessors):
                unblocked_at = now
            if now >= next_check_at:
                next_check_at = now + PROGRESS_CHECK_INTERVAL_SECONDS
                stall_seconds = min(progress.measure_stall(), now - unblocked_at)
                notice = self._append_cause(f"{self.service.name} is still starting", process)
                self._kill_reason = self._explain_start_timeout(stall_seconds, now - unblocked_at)
                if self._kill_reason:
                    process.kill()
                    process.join()
                elif notice != last_notice or now >= repeat_notice_at:
                    repeat_notice_at = now + REPEAT_FAILURE_SECONDS
                    self._warn(notice, "waiting")
                    last_notice = notice

            delay = min(
                max(MIN_READY_POLL_SECONDS, (now - started_at) / 10), MAX_READY_POLL_SECONDS
            )
            self._sleep(delay, process)
        return None

    def _explain_start_timeout(self, stall_seconds: float, start_seconds: float) -> str:
        """Return why a starting service must be killed, or an empty string if it may go on."""
        stall_timeout = self.service.stall_timeout
        if stall_seconds >= stall_timeout:
            return f"killed after {stall_timeout:g} s without progress"
        if start_seconds >= MAX_START_SECONDS and math.isfinite(stall_timeout):
            return f"killed because it was not ready after {MAX_START_SECONDS:g} s"
        return ""

    def _monitor_health(self, process: ServiceProcess, ready_since: float) -> None:
        """Block until the process exits or must stop. Kill it if its health checks keep failing."""
        failed_checks = 0
        while not (self._is_stopping() or process.has_exited):
            self._sleep(HEALTH_CHECK_INTERVAL_SECONDS, process)
            if self._clock.monotonic() - ready_since >= BACKOFF_RESET_SECONDS:
                self._failures = 0
            if self._is_stopping() or process.has_exited or self.service.healthy is None:
                continue
            failed_checks = 0 if self.service.healthy() else failed_checks + 1
            if failed_checks >= MAX_FAILED_HEALTH_CHECKS:
                self._warn(f"{self.service.name} is running but not responding", "unhealthy")
                process.kill()
                process.join()

    def _mark_ready(self) -> float:
        with self._condition:
            self._ready = True
            self.failed_starts = 0
            self._condition.notify_all()
        _log.info("A service is ready", extra=self._log_fields("ready"))
        return self._clock.monotonic()

    def _record_exit(self, process: ServiceProcess) -> None:
        cause = self._kill_reason or process.exit_description
        if not self._ready:  # the output of a service that has worked may be old and unrelated
            cause = self._append_cause(cause, process)
        self._record_failure(cause)
        message = f"{self.service.name} ended ({cause}); it is started again"
        delay = self._backoff_seconds
        self._warn(message, "exited", exit=process.exit_description, retry_delay=delay)

    def _append_cause(self, message: str, process: ServiceProcess) -> str:
        # A copy, because the output thread may append to it.
        cause = find_failure_cause(self._recent_output.copy(), has_exited=process.has_exited)
        return f"{message}; it reported: {cause}" if cause else message

    def _record_failure(self, cause: str) -> None:
        with self._condition:
            if not self._ready:
                self.failed_starts += 1
                self.start_failure = cause
            self._ready = False
            self._failures += 1
            self._condition.notify_all()

    def _terminate(self, process: ServiceProcess) -> None:
        """Ask the service to stop, then send SIGKILL after its timeout or on a forced stop."""
        service = self.service
        is_draining = self._should_drain and self._ready and service.drain_timeout > 0
        self._ready = False
        if is_draining:
            service.before_drain()
            process.send_signal(DRAIN_SIGNAL)
        else:
            process.send_signal(signal.SIGTERM if self._should_drain else service.urgent_signal)

        timeout = service.drain_timeout if is_draining else service.stop_timeout
        deadline = self._clock.monotonic() + timeout
        with self._condition:
            while not (
                process.has_exited or self._force_stop or self._clock.monotonic() >= deadline
            ):
                self._clock.wait(self._condition, deadline - self._clock.monotonic())

        if not process.has_exited:
            if is_draining and not self._force_stop:
                message = f"Requests were still open after {timeout:g} s, and are cut off"
                self._warn(f"{message}. To wait longer, raise gateway.drain", "drain_timeout")
            process.kill()
        process.join()

        _log.info(
            "A service was stopped",
            extra=self._log_fields("stopped", exit=process.exit_description),
        )

    @property
    def _backoff_seconds(self) -> float:
        return exponential_delay(self._failures, INITIAL_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)

    def _sleep(self, seconds: float, process: ServiceProcess | None = None) -> None:
        """Sleep, but return early on a stop request or when ``process`` exits."""
        deadline = self._clock.monotonic() + seconds
        with self._condition:
            while not (self._is_stopping() or (process and process.has_exited)):
                remaining = deadline - self._clock.monotonic()
                if remaining <= 0:
                    return
                self._clock.wait(self._condition, remaining)

    def _warn(self, message: str, action: str, **fields: object) -> None:
        _log.warning("%s", message, extra=self._log_fields(action, **fields))
        with contextlib.suppress(OSError):  # the terminal is gone, or its file is on a full disk
            self._notify(message)

    def _log_fields(self, action: str, **fields: object) -> dict[str, object]:
        return {"action": action, "child": self.service.name, **fields}

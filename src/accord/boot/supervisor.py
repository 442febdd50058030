"""Boot, the process supervisor: starts a node's services in order, keeps them running, and stops
them in reverse order.
"""

from __future__ import annotations

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

from accord.boot import pidfile
from accord.boot.data_dir import DataLayout
from accord.boot.errors import StartFailed
from accord.boot.pidfile import ProcessIdentity
from accord.boot.process import ServiceSpec
from accord.boot.service_monitor import ServiceMonitor
from accord.ports.clock import Clock
from accord.system import logs

ORPHAN_GRACE_SECONDS = 3.0
"""How long the processes of a killed Boot get to exit. It is short, because the node serves nothing
while it waits.
"""

_log = logs.get_logger("boot")


def stop_orphans(layout: DataLayout, services: Iterable[str]) -> dict[str, int]:
    """Stop the processes that a killed Boot left behind. Return their pids by service name.

    Children exit on their own when Boot dies. This enforces it and waits for their descendants: a mongod
    that is still flushing holds the port and files that the next one needs.
    """
    running: dict[str, ProcessIdentity] = {}
    recorded = {name: layout.pid_file(name).read() for name in services}
    for name, identity in recorded.items():
        if identity and pidfile.is_alive(identity):
            running[name] = identity
            pidfile.send_signal(identity, signal.SIGTERM)
    for name, identity in running.items():
        pidfile.wait_for_exit(identity, ORPHAN_GRACE_SECONDS)
        _log.warning(
            "A service of an earlier start was stopped",
            extra={"action": "leftover", "child": name, "pid": identity.pid},
        )
    for name, previous in recorded.items():
        for process in _session_processes(previous, layout) if previous else ():
            with contextlib.suppress(ProcessLookupError):
                os.kill(process.pid, signal.SIGKILL)
            pidfile.wait_for_exit(process, ORPHAN_GRACE_SECONDS)
        layout.pid_file(name).clear()
    return {name: identity.pid for name, identity in running.items()}


def _session_processes(service: ProcessIdentity, layout: DataLayout) -> Iterator[ProcessIdentity]:
    """Yield a service's processes: those in its session whose working directory is the run directory."""
    leader = pidfile.identify_process(service.pid)
    if leader not in (None, service):
        return  # the pid, and so the session id, has been reused
    for entry in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # the process has exited
            in_session = os.getsid(int(entry.name)) == service.pid
            if in_session and (entry / "cwd").resolve() == layout.run_dir.resolve():
                process = pidfile.identify_process(int(entry.name))
                if process:
                    yield process


MAX_FAILED_STARTS = 3
"""Startup fails if a service exits this many times without becoming ready."""


class Supervisor:
    """Runs all services of one data directory, whose lock the caller holds (``DataLayout.claim``).

    ``before_start`` is called after orphans have been stopped. ``on_output`` receives each line of the
    services' logs.
    """

    def __init__(
        self,
        services: Sequence[ServiceSpec],
        layout: DataLayout,
        clock: Clock,
        notify: Callable[[str], None] = lambda _: None,
        before_start: Callable[[], None] = lambda: None,
        on_output: Callable[[bytes], None] | None = None,
    ) -> None:
        self._services = services
        self._layout = layout
        self._clock = clock
        self._notify = notify
        self._before_start = before_start
        self._on_output = on_output
        self._monitors: dict[str, ServiceMonitor] = {}
        self._stopping = threading.Event()

    def start(self) -> None:
        """Start each service once its dependencies are ready, and return when all are ready.

        Raises StartFailed with the cause, and then leaves nothing running.
        Returns early if another thread calls ``request_stop``.
        """
        try:
            self._stop_orphans()
            self._before_start()
            self._start_all()
        except BaseException:
            self.stop()
            raise

    def _stop_orphans(self) -> None:
        for name, pid in stop_orphans(self._layout, [s.name for s in self._services]).items():
            self._notify(f"Stopped {name} (pid {pid}), left by a Boot that was killed")

    def _start_all(self) -> None:
        for service in sorted(self._services, key=lambda service: bool(service.depends_on)):
            for dependency in service.depends_on:
                self._wait_ready(self._monitors[dependency])
            if self._stopping.is_set():
                return
            predecessors = list(self._monitors.values())
            monitor = ServiceMonitor(
                service, self._layout, self._clock, self._notify, predecessors, self._on_output
            )
            self._monitors[service.name] = monitor
            monitor.start()
        for monitor in list(self._monitors.values()):
            self._wait_ready(monitor)

    def _wait_ready(self, monitor: ServiceMonitor) -> None:
        # Allow at least one more attempt, because the failures so far may be due to another service
        # that was not ready.
        max_failures = max(MAX_FAILED_STARTS, monitor.failed_starts + 1)

        def give_up() -> bool:
            return self._stopping.is_set() or monitor.failed_starts >= max_failures

        ready = monitor.wait_ready(None, give_up)
        if ready or self._stopping.is_set():
            return
        name = monitor.service.name
        raise StartFailed(
            f"{name} does not start: {monitor.start_failure}. "
            f"Its full log is {self._layout.log_file(name)}"
        )

    def request_stop(self) -> None:
        """Interrupt a ``start`` in progress. The caller must still call ``stop``."""
        self._stopping.set()
        for monitor in list(self._monitors.values()):
            monitor.wake()

    def stop(self, *, drain: bool = False) -> None:
        """Stop all services in reverse order and wait for them. Idempotent.

        With ``drain``, the gateway first finishes its requests, and the executor waits for busy workspaces.
        """
        self.request_stop()
        for service in reversed(self._services):
            if monitor := self._monitors.get(service.name):
                monitor.stop(drain=drain)

    def skip_grace_period(self) -> None:
        """Kill services instead of waiting for them to stop. No acknowledged data is lost."""
        for monitor in list(self._monitors.values()):
            monitor.skip_grace_period()

    @property
    def ready(self) -> bool:
        return bool(self._monitors) and all(monitor.ready for monitor in self._monitors.values())

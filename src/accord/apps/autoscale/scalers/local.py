"""Run a pool's executors as local processes. Each of them counts as one machine of the pool.

Each machine has a directory under ``pools/POOL`` and its own supervisor process (Boot), which
outlives the judicator that started it but exits with the server's Boot. The directories are the
only record of these executors.
"""

from __future__ import annotations

import contextlib
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Collection
from pathlib import Path

import msgspec

from accord.apps.autoscale.settings import PoolSettings, ScalingSettings
from accord.boot import pidfile, services
from accord.boot.data_dir import DataLayout
from accord.boot.errors import BootError
from accord.boot.signals import ShutdownSignalHandler
from accord.boot.startup import read_failure_cause
from accord.boot.supervisor import Supervisor
from accord.config import LOCAL_POOL_FILE, Settings, dump, load, local_judicator_address
from accord.core.model.errors import Unavailable
from accord.core.model.failures import exponential_delay
from accord.core.model.ids import ExecutorName
from accord.ports.clock import Clock, IdGenerator
from accord.sandbox.uids import UIDS_PER_EXECUTOR
from accord.system import logs
from accord.system.clock import SystemClock

UID_OFFSET = 20_000
"""The host UIDs of pool executors start this far above those of the server's own executor."""
_replace = msgspec.structs.replace
_log = logs.get_logger("scaling")


class LocalScaler:
    """Starts and stops local executors. Only ``close`` may be called concurrently with other methods."""

    def __init__(
        self, pool: PoolSettings, settings: Settings, clock: Clock, ids: IdGenerator
    ) -> None:
        self._pool = pool
        self._settings = settings
        self._clock = clock
        self._ids = ids
        self._pools_dir = Path(settings.data) / "pools"
        self._pool_dir = self._pools_dir / pool.name
        self._children: list[subprocess.Popen[bytes]] = []
        self._failures = 0
        self._last_crash_message = ""
        self._retry_at = 0.0
        self._closed = False

    def list_machines(self) -> list[ExecutorName]:
        """Return the running machines that were not asked to stop, and clean up after those that exited."""
        self._children = [child for child in self._children if child.poll() is None]
        names = []
        for layout in self._layouts():
            if layout.pid_file("boot").read_if_alive() is None:
                self._clean_up(layout)
            elif not _stop_marker(layout).exists():
                names.append(ExecutorName(layout.root.name))
                if layout.heartbeat_file("executor").exists():
                    self._failures = 0
        return names

    def _layouts(self) -> list[DataLayout]:
        return [DataLayout(path) for path in sorted(self._pool_dir.glob("*/")) if path.is_dir()]

    def _clean_up(self, layout: DataLayout) -> None:
        if not _stop_marker(layout).exists():
            self._failures += 1
            self._retry_at = self._clock.monotonic() + exponential_delay(self._failures, 1.0, 60.0)
            self._last_crash_message = _describe_failure(layout)
            extra = {
                "action": "executor_exited",
                "executor": layout.root.name,
                "reason": self._last_crash_message,
            }
            _log.warning("An executor of a pool has ended unexpectedly", extra=extra)
        shutil.rmtree(layout.root, ignore_errors=True)

    def last_error(self) -> str:
        return ""

    def grow(self, total: int) -> None:
        """Start the missing machines. Raises Unavailable while backing off after a crash."""
        missing = total - len(self.list_machines())
        if missing > 0 and self._clock.monotonic() < self._retry_at:
            raise Unavailable(
                f"The last executor of the pool has ended unexpectedly: {self._last_crash_message} "
                "Accord soon starts another one."
            )
        for _ in range(missing):
            if not self._closed:
                self._start()

    def _start(self) -> None:
        name = f"{self._pool.name}-{self._ids.random_string()[-8:]}"
        layout = DataLayout(self._pool_dir / name)
        layout.create_dirs()
        (layout.root / LOCAL_POOL_FILE).write_text(self._pool.name, encoding="ascii")
        config = layout.root / "machine.json"
        config.write_text(dump(self._machine_settings(layout)), encoding="utf-8")
        argv = [sys.executable, "-m", __name__, str(config)]
        child = services.start_detached(argv, layout.root, layout.log_dir / "boot.out")
        self._children.append(child)
        identity = pidfile.identify_process(child.pid)
        # The child writes this file too, but possibly too late for the next list_machines call.
        if identity:
            layout.pid_file("boot").write(identity)

    def _machine_settings(self, layout: DataLayout) -> Settings:
        """Return the server's executor settings, with a unique name and host UID range."""
        base = self._settings
        used_uids = {
            load(p, {}, {}).executor.first_uid for p in self._pools_dir.glob("*/*/machine.json")
        }
        uid = base.executor.first_uid + UID_OFFSET
        while uid in used_uids:
            uid += UIDS_PER_EXECUTOR
        executor = _replace(
            base.executor,
            slots=self._pool.slots or base.executor.slots,
            first_uid=uid,
            metrics_port=0,
        )
        judicator = _replace(base.judicator, socket=local_judicator_address(base))
        return _replace(
            ScalingSettings().apply_to(base),
            data=str(layout.root),
            node=_replace(base.node, name=layout.root.name),
            judicator=judicator,
            executor=executor,
        )

    def remove(self, names: Collection[ExecutorName]) -> None:
        """Send SIGTERM to these machines."""
        for layout in self._layouts():
            running = layout.pid_file("boot").read_if_alive()
            if layout.root.name in names and running:
                pidfile.send_signal(running, signal.SIGTERM)
                # The marker is written last, so that an interrupted removal is retried.
                _stop_marker(layout).touch()

    def close(self) -> None:
        """Stop all machines, and wait until they have exited."""
        self._closed = True
        self.remove(self.list_machines())
        running = [layout.pid_file("boot").read_if_alive() for layout in self._layouts()]
        deadline = (
            self._clock.monotonic()
            + self._settings.executor.drain
            + services.POOL_SHUTDOWN_GRACE_SECONDS
        )
        for identity in filter(None, running):
            if not pidfile.wait_for_exit(identity, max(0.0, deadline - self._clock.monotonic())):
                # The executor ends with its Boot process.
                pidfile.send_signal(identity, signal.SIGKILL)
                pidfile.wait_for_exit(identity, services.POOL_SHUTDOWN_GRACE_SECONDS)
        self.list_machines()
        with contextlib.suppress(OSError):  # the directory may still hold another pool
            self._pool_dir.rmdir()
            self._pools_dir.rmdir()


def _stop_marker(layout: DataLayout) -> Path:
    """Return the path of the file that marks a machine as asked to stop."""
    return layout.run_dir / "told"


def _describe_failure(layout: DataLayout) -> str:
    """Return why a machine failed, from the executor's log or else from its Boot's output."""
    for path in (layout.log_file("executor"), layout.log_dir / "boot.out"):
        if cause := read_failure_cause(path):
            return f"{cause}."
    return "it logged no error."


_WAIT_INTERVAL_SECONDS = 3600.0


def run_machine(settings: Settings) -> int:
    """Supervise one executor until SIGTERM or until the server's Boot exits. Return the exit code."""
    layout = DataLayout(Path(settings.data))
    with layout.claim():
        return _supervise_executor(settings, layout)


def _supervise_executor(settings: Settings, layout: DataLayout) -> int:
    logs.configure("boot", settings.log_level, layout.log_file("boot"))
    threading.excepthook = logs.exit_on_thread_error
    supervisor = Supervisor(
        [services.executor_service(settings, layout)],
        layout,
        SystemClock(),
        before_start=lambda: services.write_configuration(settings, layout, ["executor"]),
    )
    stopped = threading.Event()

    def stop() -> None:
        supervisor.request_stop()
        stopped.set()

    server_boot = server_layout_of(layout).pid_file("boot").read_if_alive()
    if server_boot:
        threading.Thread(target=_stop_on_exit, args=(server_boot, stop), daemon=True).start()
    with ShutdownSignalHandler(on_first=stop, on_repeat=supervisor.skip_grace_period) as signals:
        try:
            supervisor.start()
            stopped.wait()
        except BootError as error:
            logs.get_logger("boot").error(str(error), extra={"action": "cannot_start"})
            return 1
        finally:
            supervisor.stop(drain=signals.is_planned_stop)
    return 0


def server_layout_of(layout: DataLayout) -> DataLayout:
    """Return the layout of the server whose ``pools/POOL/NAME`` directory holds this machine."""
    return DataLayout(layout.root.parents[2])


def _stop_on_exit(process: pidfile.ProcessIdentity, stop: Callable[[], None]) -> None:
    while not pidfile.wait_for_exit(process, _WAIT_INTERVAL_SECONDS):
        pass
    stop()


if __name__ == "__main__":  # the Boot of one executor, started by ``LocalScaler``
    sys.exit(run_machine(load(Path(sys.argv[1]), {}, {})))

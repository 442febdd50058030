"""Executors as processes of this machine (port ``Scaler``).

Each has a folder below ``pools/POOL``, and a Boot of its own, which outlives the judicator that started it,
but not the Boot of the platform. The folders are all that is known of them.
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

from accord import logs
from accord.boot import pidfile, services
from accord.boot.data_dir import Layout
from accord.boot.service_monitor import backoff
from accord.boot.signals import Signals
from accord.boot.supervisor import BootError, Supervisor
from accord.clock import SystemClock
from accord.config import Pool, ScalingSettings, Settings, dump, load, own_judicator
from accord.core.model.errors import Unavailable
from accord.core.model.ids import ExecutorName
from accord.ports.clock import Clock, Ids

FIRST = 20_000
"""By so much the host uids of the first pool's executor lie above those of the platform's own."""
_replace = msgspec.structs.replace
_log = logs.get("scaling")


class LocalScaler:
    """See the module's docstring. One thread calls it at a time, save for ``close``."""

    def __init__(self, pool: Pool, settings: Settings, clock: Clock, ids: Ids) -> None:
        self._pool = pool
        self._settings = settings
        self._clock = clock
        self._ids = ids
        self._pools = Path(settings.data) / "pools"
        self._folder = self._pools / pool.name
        self._children: list[subprocess.Popen[bytes]] = []
        self._failures = 0
        self._why = ""
        self._again_at = 0.0
        self._closed = False

    def machines(self) -> list[ExecutorName]:
        """Return those that run and were not told to end. What is left of others is removed."""
        self._children = [child for child in self._children if child.poll() is None]
        found = []
        for layout in self._layouts():
            if layout.pid_file("boot").running() is None:
                self._bury(layout)
            elif not _told(layout).exists():
                found.append(ExecutorName(layout.data.name))
                if layout.sign("executor").exists():
                    self._failures = 0
        return found

    def _layouts(self) -> list[Layout]:
        return [Layout(path) for path in sorted(self._folder.glob("*/")) if path.is_dir()]

    def _bury(self, layout: Layout) -> None:
        if not _told(layout).exists():
            self._failures += 1
            self._again_at = self._clock.monotonic() + backoff(self._failures, 1.0, 60.0)
            self._why = _last_words(layout)
            extra = {"action": "machine_ended", "executor": layout.data.name, "why": self._why}
            _log.warning("An executor of a pool has ended unexpectedly", extra=extra)
        shutil.rmtree(layout.data, ignore_errors=True)

    def trouble(self) -> str:
        return ""

    def grow(self, total: int) -> None:
        """Start as many as are missing. Raises Unavailable for a while after one ended by itself."""
        missing = total - len(self.machines())
        if missing > 0 and self._clock.monotonic() < self._again_at:
            raise Unavailable(
                f"The last executor of the pool has ended unexpectedly: {self._why} "
                "Accord soon starts another one."
            )
        for _ in range(missing):
            if not self._closed:
                self._start()

    def _start(self) -> None:
        name = f"{self._pool.name}-{self._ids.random()[-8:]}"
        layout = Layout(self._folder / name)
        layout.make()
        config = layout.data / "machine.json"
        config.write_text(dump(self._settings_of(layout)), encoding="utf-8")
        argv = [sys.executable, "-m", __name__, str(config)]
        child = services.in_background(argv, layout.data, layout.logs / "boot.out")
        self._children.append(child)
        identity = pidfile.identify(child.pid)
        if identity:  # it writes the same, but later than we may look
            layout.pid_file("boot").write(identity)

    def _settings_of(self, layout: Layout) -> Settings:
        """As the platform's own executor, with a name and host uids of its own."""
        whole = self._settings
        taken = {load(p, {}, {}).executor.first_uid for p in self._pools.glob("*/*/machine.json")}
        uid = whole.executor.first_uid + FIRST
        while uid in taken:
            uid += services.UIDS
        executor = _replace(
            whole.executor,
            name=layout.data.name,
            slots=self._pool.slots or whole.executor.slots,
            first_uid=uid,
            metrics_port=0,
        )
        judicator = _replace(whole.judicator, socket=own_judicator(whole))
        return _replace(
            whole,
            data=str(layout.data),
            judicator=judicator,
            executor=executor,
            scaling=ScalingSettings(),
        )

    def remove(self, names: Collection[ExecutorName]) -> None:
        """Tell these to end."""
        for layout in self._layouts():
            running = layout.pid_file("boot").running()
            if layout.data.name in names and running:
                pidfile.send(running, signal.SIGTERM)
                _told(layout).touch()  # last: a removal that is cut off before is repeated

    def close(self) -> None:
        """End all of them, and return when nothing is left."""
        self._closed = True
        self.remove(self.machines())
        running = [layout.pid_file("boot").running() for layout in self._layouts()]
        until = self._clock.monotonic() + self._settings.executor.drain + services.GRACE
        for identity in filter(None, running):
            if not pidfile.wait_gone(identity, max(0.0, until - self._clock.monotonic())):
                pidfile.send(identity, signal.SIGKILL)  # its executor ends with it
                pidfile.wait_gone(identity, services.GRACE)
        self.machines()
        with contextlib.suppress(OSError):  # another pool may be there
            self._folder.rmdir()
            self._pools.rmdir()


def _told(layout: Layout) -> Path:
    """Return a file that is there once the machine was told to end."""
    return layout.run / "told"


def _last_words(layout: Layout) -> str:
    """Return the last line of its log, or of what it said before it had one."""
    for path in (layout.log("executor"), layout.logs / "boot.out"):
        with contextlib.suppress(OSError):
            lines = path.read_text(encoding="utf-8", errors="replace").split("\n")
            said = [line for line in lines if line.strip()]
            if said:
                return said[-1][:500]
    return "it said nothing."


_LONG = 3600.0


def run_machine(settings: Settings) -> int:
    """Keep it running until SIGTERM, or until the platform's Boot ends; its exit code."""
    layout = Layout(Path(settings.data))
    layout.make()
    logs.set_up("boot", settings.log_level, layout.log("boot"))
    supervisor = Supervisor(
        [services.executor_service(settings, layout)],
        layout,
        SystemClock(),
        before_start=lambda: services.write_configuration(settings, layout, ["executor"]),
    )
    ended = threading.Event()

    def end() -> None:
        supervisor.ask_stop()
        ended.set()

    platform = platform_of(layout).pid_file("boot").running()
    if platform:
        threading.Thread(target=_end_with, args=(platform, end), daemon=True).start()
    with Signals(first=end, again=supervisor.hurry):
        try:
            supervisor.start()
            ended.wait()
        except BootError as error:
            logs.get("boot").error(str(error), extra={"action": "cannot_start"})
            return 1
        finally:
            supervisor.stop()
    return 0


def platform_of(layout: Layout) -> Layout:
    """Return the platform to which a machine belongs: it lies in ``pools/POOL/NAME`` there."""
    return Layout(layout.data.parents[2])


def _end_with(platform: pidfile.Identity, end: Callable[[], None]) -> None:
    while not pidfile.wait_gone(platform, _LONG):
        pass
    end()


if __name__ == "__main__":  # the Boot of one executor, started by ``LocalScaler``
    sys.exit(run_machine(load(Path(sys.argv[1]), {}, {})))

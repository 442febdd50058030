"""Entry point of the executor: builds the service and runs it until stopped.

Boot starts this process and restarts it if it fails.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

from accord.apps.workspaces.executor import extension as workspaces
from accord.boot.data_dir import DataLayout
from accord.boot.services import write_heartbeat
from accord.config import Settings
from accord.core.model.errors import SandboxError, Unavailable
from accord.core.scheduling.executor import Isolation
from accord.executor.exposure_board import open_machine_board
from accord.executor.probe import create_sandbox_provider
from accord.executor.service import ExecutorService
from accord.executor.workers.launcher import ProcessLauncher
from accord.metrics.endpoint import serve_metrics
from accord.rpc.discovery import connect, open_judicator_discovery
from accord.sandbox.diagnose import explain_weak_isolation
from accord.sandbox.obstacles import inspect_host
from accord.system import logs
from accord.system.clock import SystemClock, SystemIds

APPS: list[Callable[..., AbstractContextManager[None]]] = [
    workspaces.serve,
]
"""The apps that run in the executor. Each takes the settings, the ``ExecutorKernel`` and the sandbox
provider, and runs during its context.
"""

_HEARTBEAT_INTERVAL_SECONDS = 2.0
_DISCOVERY_INTERVAL_SECONDS = 0.2

_log = logs.get_logger("executor")


def run(
    settings: Settings, stop: threading.Event, is_urgent: Callable[[], bool], heartbeat: Path
) -> None:
    """Run the executor until ``stop`` is set, touching the file ``heartbeat`` periodically.

    Running work then gets ``executor.drain`` seconds. Once ``is_urgent`` returns True, only tasks do.

    Raises Unavailable if the executor hangs, and SandboxError for any other fatal failure.
    """
    # In a cluster, time out early enough to reach another judicator before this executor counts as
    # lost.
    timeout_options = (
        {"response_timeout": settings.executor.lease / 3} if settings.node.role else {}
    )
    judicator = connect(settings, **timeout_options)

    directory = Path(settings.data) / "executor"
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)  # holds programs and results
    sandbox_provider = create_sandbox_provider(settings)
    executor = ExecutorService(
        settings,
        directory,
        judicator=judicator,
        sandbox=sandbox_provider,
        workers=ProcessLauncher(sandbox_provider),
        board=open_machine_board(settings),
        cache_probes=True,
        clock=SystemClock(),
        ids=SystemIds(),
        reconnect=judicator.reset,
        judicators=_judicators_to_block(settings, stop),
        is_stop_urgent=is_urgent,
    )

    executor_settings = settings.executor
    try:
        executor.start()
        _record_isolation_warning(settings, sandbox_provider.isolation())
        _start_watchdog(executor, stop, heartbeat)
        with contextlib.ExitStack() as stack:
            stack.enter_context(
                serve_metrics(
                    [executor.metrics_registry],
                    executor_settings.metrics_host,
                    executor_settings.metrics_port,
                    judicator.authenticate,
                )
            )
            for run_app in APPS if executor.kernel else ():
                stack.enter_context(run_app(settings, executor.kernel, sandbox_provider))
            stack.callback(executor.begin_stop)  # before the apps stop
            stop.wait()
    finally:
        executor.stop()
        judicator.close()

    if executor.failure and executor.hung:
        raise Unavailable(executor.failure)
    if executor.failure:
        raise SandboxError(executor.failure)


def _record_isolation_warning(settings: Settings, isolation: Isolation) -> None:
    """Log a warning if the sandbox's isolation is weak, and write it to a file for Boot to print."""
    machine = inspect_host(settings.sandbox, settings.executor.first_uid)
    warning = explain_weak_isolation(isolation, settings.judicator.min_isolation, machine)
    DataLayout(Path(settings.data)).isolation_warning_file.write_text(warning, encoding="utf-8")
    if warning:
        _log.warning("Isolation is weak", extra={"action": "weak_isolation", "reason": warning})


def _judicators_to_block(settings: Settings, stop: threading.Event) -> list[str]:
    """Return the judicator addresses that sandboxes with network access must not reach.

    Waits until at least one is known.
    """
    if not (settings.node.role and settings.sandbox.network):
        return []  # sandboxes cannot reach a standalone judicator's socket
    discovery = open_judicator_discovery(settings)
    while not stop.is_set():
        with contextlib.suppress(Unavailable):  # the judicators may be starting
            if addresses := [member.address for member in discovery.judicators()]:
                return addresses
        stop.wait(_DISCOVERY_INTERVAL_SECONDS)
    return []


def _start_watchdog(executor: ExecutorService, stop: threading.Event, heartbeat: Path) -> None:
    """Start a thread that sends heartbeats, and sets ``stop`` when the executor fails."""

    def watch() -> None:
        registered = executor.wait_until_registered()
        while registered:  # also while it drains, or Boot would take it for hung
            # The write fails if the disk has no free inode. If that lasts, Boot restarts the
            # executor.
            with contextlib.suppress(OSError):
                write_heartbeat(heartbeat, is_cut_off=executor.is_cut_off)
            if executor.wait(_HEARTBEAT_INTERVAL_SECONDS):
                break
        executor.wait()
        stop.set()

    threading.Thread(target=watch, name="watch", daemon=True).start()

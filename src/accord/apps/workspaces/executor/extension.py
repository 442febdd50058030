"""What workspaces add to the executor."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from accord.apps.workspaces.executor.host import WorkspaceHost
from accord.apps.workspaces.executor.judicators import Judicators
from accord.apps.workspaces.executor.sandbox import AgentLauncher, delete_tree
from accord.apps.workspaces.executor.self_test import run_self_test
from accord.apps.workspaces.interface import SERVICE
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.clock import SystemClock, SystemIds
from accord.config import Settings
from accord.core.scheduling.executor import SETUP_SLOT
from accord.executor.extension import ExecutorKernel
from accord.rpc.codec import load_service
from accord.rpc.discovery import connect
from accord.sandbox.linux import LinuxSandboxProvider

load_service(SERVICE)  # at import, before there are other threads
_RELAY_TIMEOUT_SECONDS = 3.0
"""Short, so that the executor leaves a judicator that hangs before it counts as absent."""


@contextlib.contextmanager
def serve(
    settings: Settings, kernel: ExecutorKernel, provider: LinuxSandboxProvider
) -> Iterator[None]:
    """Run workspaces during the context, if this executor can run images."""
    bwrap, directory = (
        provider.namespace_launcher,
        Path(settings.data, "executor/workspaces/sandboxes"),
    )
    if (
        bwrap is None
        or not kernel.info.image_architecture
        or WorkspaceSettings.of(settings).memory_share <= 0
    ):
        yield
        return
    if directory.exists():
        delete_tree(directory)
    directory.parent.mkdir(0o700, exist_ok=True)

    def create_launcher() -> AgentLauncher:
        directory.mkdir(exist_ok=True)
        directory.chmod(0o711)  # for the workspaces' uid. Others cannot enter its parent
        uid = settings.executor.first_uid + SETUP_SLOT + 1 if os.geteuid() == 0 else os.geteuid()
        launcher = AgentLauncher(bwrap, provider.accounting, directory, uid)
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(launcher.close)
            run_self_test(launcher)
            on_failure.pop_all()
        return launcher

    clock = SystemClock()
    relay = connect(settings, response_timeout=_RELAY_TIMEOUT_SECONDS, max_idle=16)
    store = connect(settings, max_idle=16)

    def abort_calls() -> None:
        relay.reset()
        store.reset()

    judicators = Judicators(relay.channel, store, kernel.info.name, clock, SystemIds())
    host = WorkspaceHost(settings, kernel, judicators, clock, directory, create_launcher)
    host.start()
    try:
        yield
    finally:
        host.stop(abort_calls)

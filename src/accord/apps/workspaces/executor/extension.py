"""What workspaces add to the executor."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from accord.apps.workspaces.executor.host import WorkspaceHost
from accord.apps.workspaces.executor.judicators import Judicators
from accord.apps.workspaces.images.credentials import read_logins
from accord.apps.workspaces.interface import SERVICE
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.config import Settings
from accord.core.model.errors import SandboxError
from accord.executor.containers import DIRECTORY_NAME, Containers, open_runtime
from accord.executor.extension import ExecutorKernel
from accord.rpc.codec import load_service
from accord.rpc.discovery import connect
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock, SystemIds

load_service(SERVICE)  # at import, before there are other threads
_MAX_OVERCOMMIT = 100
_SINGLE_USER_HINT = (
    "Or restart it with --workspaces-single-user, which needs no set-up: "
    "every process in a workspace is then that workspace's root."
)
_RELAY_TIMEOUT_SECONDS = 3.0
"""The timeout for fetching gateways' calls from a judicator, and for replying to them.

It is short, so that the executor switches away from a hung judicator before the others consider the
executor absent.
"""


@contextlib.contextmanager
def serve(
    settings: Settings, kernel: ExecutorKernel, provider: LinuxSandboxProvider
) -> Iterator[None]:
    """Run workspaces during the context, or tell the judicators why this executor cannot."""
    clock = SystemClock()
    directory = Path(settings.data, "executor", DIRECTORY_NAME).resolve()
    directory.mkdir(0o700, exist_ok=True)
    own = WorkspaceSettings.of(settings)

    read_logins(own.registry_credentials)  # report a wrong file now, and not at the first pull

    def choose_containers() -> Containers:
        if own.memory_share <= 0:
            raise SandboxError("Its setting workspaces.memory_share is 0.")
        if not 1 <= own.memory_overcommit <= _MAX_OVERCOMMIT:
            raise SandboxError(
                f"Its setting workspaces.memory_overcommit must be between 1 and {_MAX_OVERCOMMIT}."
            )
        provider.get_container_host()  # its error is the most basic reason
        if kernel.containers is None:
            raise SandboxError(kernel.no_range_reason)
        if kernel.containers.runtime.is_single_user == own.single_user:
            return kernel.containers
        if not own.single_user:
            raise SandboxError(f"{kernel.no_range_reason} {_SINGLE_USER_HINT}")
        # The executor has a range of uids, which the setting withholds from workspaces.
        runtime = open_runtime(
            settings, directory / "single-user", provider, clock, is_single_user=True
        )
        return Containers(settings, runtime, provider, kernel.inputs, clock, kernel.environments)

    relay = connect(settings, response_timeout=_RELAY_TIMEOUT_SECONDS, max_idle=16)
    store = connect(settings, max_idle=16)

    def abort_calls() -> None:
        relay.reset()
        store.reset()

    judicators = Judicators(relay.channel, store, kernel.info.name, clock, SystemIds())
    host = WorkspaceHost(settings, kernel, judicators, clock, directory, choose_containers)
    host.start()
    try:
        yield
    finally:
        host.stop(abort_calls)

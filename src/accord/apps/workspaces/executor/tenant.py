"""The life of one generation of a workspace on an executor: start, lease, pause and end."""

from __future__ import annotations

import contextlib
import math
import os
import signal
import tempfile
import threading
import zlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import IO

import msgspec

from accord import disk, logs
from accord.apps.workspaces.executor.fair_semaphore import FairSemaphore
from accord.apps.workspaces.executor.instance import Instance
from accord.apps.workspaces.executor.judicators import Judicators
from accord.apps.workspaces.executor.sandbox import AgentLauncher, Sandbox, SandboxLimits
from accord.apps.workspaces.guest.root import HOST_BIN_DIR
from accord.apps.workspaces.model import Expiry, Workspace
from accord.apps.workspaces.protocol import Lease, Update
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.config import Settings
from accord.core.grading.exposure import Exposure
from accord.core.model.errors import AccordError, Corrupt, NoSpace, NotFound, Unavailable
from accord.core.model.network import HostRules
from accord.core.model.result import Content
from accord.core.scheduling.executor import SETUP_SLOT
from accord.executor.cache.unpacking import package_variables
from accord.executor.exposure_gate import GatePass
from accord.executor.extension import ExecutorKernel
from accord.executor.toolchains import add_fallback_python
from accord.ports.clock import Clock
from accord.ports.sandbox import ImageRoot, Mount
from accord.sandbox import egress
from accord.sandbox.launch.mounts import DEFAULT_PATH

_log = logs.get_logger("workspaces")


class HostParts(msgspec.Struct, frozen=True, kw_only=True):
    """What the workspaces of one executor share."""

    settings: Settings
    kernel: ExecutorKernel
    judicators: Judicators
    clock: Clock
    directory: Path
    get_launcher: Callable[[], AgentLauncher]
    """Raises SandboxError if workspaces fail the self-test."""
    reserve_memory: Callable[[Workspace], contextlib.AbstractContextManager[None]]
    """Its context raises Unavailable if there is too little."""
    choose_cpus: Callable[[int], Sequence[int]]
    download_permits: FairSemaphore
    """One for each layer that is being fetched. A lost executor's workspaces all arrive at once."""


class Tenant:
    """A workspace that has been placed here. It starts on the first call. Thread-safe."""

    def __init__(self, workspace_id: str, generation: int, parts: HostParts) -> None:
        self.id, self.generation, self._parts = workspace_id, generation, parts
        self._start_lock, self._end_lock, self._lease_lock = (threading.Lock() for _ in range(3))
        self._cleanup = contextlib.ExitStack()
        self._cancel = threading.Event()
        self._proxy: egress.EgressProxy | None = None
        self.gate_pass = GatePass()
        self.instance: Instance | None = None
        self.ended = threading.Event()
        """Set once the sandbox is gone, and the judicator has been told."""
        self.is_ending = False
        self.unsent_release: Update | None = None
        self.used_at = parts.clock.monotonic()
        self.expires_at = math.inf
        """When (monotonic) to ask for a new lease."""

    # -- starting ----------------------------------------------------------------------------

    def start(self) -> Instance | None:
        """Return the instance, or None if the workspace must be placed again. Raises AccordError."""
        with self._start_lock:
            if self.instance is None and not self.is_ending:
                try:
                    with contextlib.ExitStack() as stack:
                        self.instance = self._create_instance(stack)
                        self._cleanup = stack.pop_all()
                except (AccordError, OSError) as error:
                    self._release(
                        Update(workspace=self.id, generation=self.generation, is_release=True)
                    )
                    if isinstance(error, OSError):
                        raise NoSpace(
                            f"The workspace could not be started: {error.strerror}."
                        ) from error
                    raise
        is_stopping = self.is_ending or (self.instance is not None and self.instance.is_stopping)
        return None if is_stopping else self.instance

    def _create_instance(self, stack: contextlib.ExitStack) -> Instance:
        parts, kernel = self._parts, self._parts.kernel
        workspace = parts.judicators.open(self.id, self.generation)
        setup, launcher = workspace.setup, parts.get_launcher()
        stack.enter_context(parts.reserve_memory(workspace))
        unpacked = None
        if setup.environment is not None:
            unpacked = kernel.environments.acquire(setup.environment, SETUP_SLOT + 1, self._cancel)
            stack.callback(kernel.environments.release, unpacked)
        if not kernel.gate.enter(self.gate_pass, Exposure(user=workspace.user), self._cancel):
            raise Unavailable(
                "Hidden test cases are running on the executor. Try again in a moment."
            )
        stack.callback(kernel.gate.leave, self.gate_pass)
        image = unpacked if isinstance(unpacked, ImageRoot) else None
        mounts = [
            *parts.settings.sandbox.mounts,
            *([unpacked] if isinstance(unpacked, Mount) else []),
        ]
        limits = SandboxLimits(
            memory=setup.memory, disk=WorkspaceSettings.of(parts.settings).disk_bytes
        )
        sandbox = stack.enter_context(contextlib.closing(Sandbox(launcher, image, mounts, limits)))
        os.sched_setaffinity(sandbox.pid, parts.choose_cpus(setup.cpus))
        self._load_layers(sandbox, workspace)
        variables = _list_variables(workspace, unpacked)
        if workspace.network and parts.settings.sandbox.allowed_hosts:
            (fd,) = sandbox.request("listen", egress.PROXY_PORT)[1]
            rules = HostRules(parts.settings.sandbox.allowed_hosts)
            self._proxy = egress.EgressProxy(fd, rules, workspace.network_rules)
            stack.callback(self._proxy.close)
            variables |= egress.PROXY_VARIABLES
        self.expires_at = parts.clock.monotonic() + workspace.expires_at - parts.clock.now()
        return Instance(
            workspace,
            sandbox,
            parts.judicators,
            parts.clock,
            variables=variables,
            temp_dir=str(parts.directory),
            fail=self.end,
        )

    def _load_layers(self, sandbox: Sandbox, workspace: Workspace) -> None:
        for layer in workspace.setup.layers:
            with tempfile.TemporaryFile(dir=self._parts.directory) as file:
                self._download_layer(layer, file)
                file.seek(0)
                sandbox.request("load", fds=[file.fileno()])
        sandbox.request("ready", len(workspace.setup.layers))

    def _download_layer(self, layer: Content, file: IO[bytes]) -> None:
        """Raises Corrupt, Stopped, or OSError if the disk has no room for it."""
        chunks = self._parts.kernel.inputs.chunks(layer, self._cancel)
        try:
            if layer.inline is not None:
                file.write(zlib.decompress(b"".join(chunks)))
            else:
                with self._parts.download_permits:
                    file.writelines(disk.while_room(file.fileno(), chunks))
        except (Corrupt, NotFound) as error:
            raise Corrupt(
                f"The workspace's stored file {layer.digest} is damaged or missing on the server. "
                "Create a new workspace, or ask the administrator to run: accord verify-store"
            ) from error

    # -- the lease ---------------------------------------------------------------------------

    def refresh(self) -> None:
        """Ask for a new lease, and follow it. Raises AccordError if no judicator responds."""
        with self._lease_lock:
            if (instance := self.instance) is None or self.is_ending:
                return
            lease = self._parts.judicators.update(instance.make_update()).items.get(self.id)
            if lease is not None and self._proxy is not None:
                self._proxy.restrict(lease.network_rules)
            if lease is None:
                self.end("")
            elif lease.seconds_left > 0:
                self.expires_at = self._parts.clock.monotonic() + lease.seconds_left
                if instance.is_frozen:
                    instance.is_frozen = False
                    instance.signal(-1, signal.SIGCONT)
            else:
                self._pause(instance, lease)

    def _pause(self, instance: Instance, lease: Lease) -> None:
        self.expires_at = math.inf
        if lease.on_expiry is not Expiry.FREEZE:
            self.save_and_end("")
        elif not instance.is_frozen:
            instance.is_frozen, self.used_at = True, self._parts.clock.monotonic()
            instance.signal(-1, signal.SIGSTOP)
            instance.commit()

    def is_consistent_with(self, lease: Lease) -> bool:
        """Return whether ``refresh`` would change nothing."""
        if self.instance is None:
            return False
        if self._proxy is not None and self._proxy.own_rules != lease.network_rules:
            return False
        if lease.seconds_left <= 0:
            return self.instance.is_frozen and lease.on_expiry is Expiry.FREEZE
        return abs(self._parts.clock.monotonic() + lease.seconds_left - self.expires_at) < 2.0

    # -- ending ------------------------------------------------------------------------------

    def save_and_end(self, reason: str) -> None:
        """Kill the processes, store the files and give up the sandbox.

        That is a restart only if it had any.
        """
        if (instance := self.instance) is None or self.is_ending:
            return
        instance.refuse_starts()
        if not (had_processes := instance.has_processes):
            instance.measure_disk()  # it counts them, and a command may just have left some
            had_processes = instance.has_processes
        instance.signal(-1, signal.SIGKILL)
        self._parts.kernel.gate.leave(self.gate_pass)
        if instance.commit():
            self.end(reason if had_processes else "")

    def end(self, restart_reason: str) -> None:
        """Destroy the sandbox, with all changes that are not stored. Only the first call counts."""
        self._cancel.set()
        with (
            self._start_lock if self.instance is None else contextlib.nullcontext(),
            self._end_lock,
        ):
            if self.is_ending:
                return
            self.is_ending = True
        if (instance := self.instance) is None:
            self.ended.set()
            return
        instance.is_stopping = True
        instance.cancel.set()
        if restart_reason:
            extra = {
                "action": "workspace_restarted",
                "workspace": self.id[:12],
                "reason": restart_reason,
            }
            _log.warning("A workspace has lost its sandbox", extra=extra)
        try:
            instance.sandbox.kill()
        finally:
            self._release(instance.make_update(is_release=True, restart_reason=restart_reason))
            self._cleanup.close()

    def _release(self, update: Update) -> None:
        self.is_ending, self.unsent_release = True, update
        with contextlib.suppress(AccordError):  # the host repeats it
            self.repeat_release()
        self.ended.set()

    def repeat_release(self) -> None:
        """Tell the judicator that the sandbox is gone. Raises AccordError."""
        if (update := self.unsent_release) is not None:
            self._parts.judicators.update(update)
            self.unsent_release = None


def _list_variables(workspace: Workspace, unpacked: ImageRoot | Mount | None) -> dict[str, str]:
    environment = workspace.setup.environment
    variables = {"PATH": f"{add_fallback_python(DEFAULT_PATH)}:{HOST_BIN_DIR}", "LANG": "C.UTF-8"}
    if environment is not None and environment.image is not None:
        variables |= environment.image.env
    if isinstance(unpacked, Mount):
        variables |= package_variables(unpacked, variables["PATH"])
    own = {"ACCORD_WORKSPACE": workspace.id, "ACCORD_RESTARTS": str(workspace.restart_count)}
    return {**variables, **workspace.setup.env, **own}

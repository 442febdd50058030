"""Manages one container of a workspace on an executor: its start, pause and end.

A ``Lease`` is the judicator's permission to keep the container, and says how much time is left.
"""

from __future__ import annotations

import contextlib
import math
import threading
from collections.abc import Callable, Mapping, Sequence
from concurrent import futures
from functools import partial
from typing import IO

import msgspec
from msgspec.structs import replace

from accord.apps.workspaces.executor.checkpoints import Checkpoints
from accord.apps.workspaces.executor.git_refresh import refresh_git_indexes
from accord.apps.workspaces.executor.instance import Instance, NotStarted
from accord.apps.workspaces.executor.judicators import Judicators
from accord.apps.workspaces.executor.pulls import Puller
from accord.apps.workspaces.executor.shares import CorePool, SharedPool, WorkspaceDescriptors
from accord.apps.workspaces.fair_semaphore import FairSemaphore
from accord.apps.workspaces.model import Expiry, LossCause, Workspace
from accord.apps.workspaces.protocol import DESCRIPTORS_PER_WORKSPACE, Lease, NoRoom, Update
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.client.workspace_model import HOST_GATEWAY
from accord.config import Settings
from accord.core.grading.exposure import Exposure
from accord.core.model.errors import (
    AccordError,
    Corrupt,
    Invalid,
    NotFound,
    OwnLimitExceeded,
    SandboxError,
    TooLarge,
    Unavailable,
)
from accord.core.model.network import HostRules
from accord.core.model.result import Content
from accord.core.model.spec import Environment
from accord.executor.cache.environments import (
    EnvironmentCache,
)
from accord.executor.cache.unpacked import UnpackedEnvironment, package_variables
from accord.executor.containers import Containers
from accord.executor.exposure_gate import GatePass
from accord.executor.extension import ExecutorKernel
from accord.executor.stopping import Stopped
from accord.executor.toolchains import add_fallback_python
from accord.ports.clock import Clock
from accord.ports.sandbox import ImageRoot, Mount
from accord.sandbox.container.container import Container, ContainerSpec
from accord.sandbox.container.runtime import Runtime
from accord.sandbox.disk_budget import BoundedDirectory, DiskBudget
from accord.sandbox.egress import EgressProxy, Refused, RelayLimits, count_connections
from accord.sandbox.guest.container.accounts import DEFAULT_USER
from accord.sandbox.guest.container.network import ROUTER_ADDRESS
from accord.sandbox.guest.container.root import HOST_BIN_DIR
from accord.sandbox.launch.mounts import DEFAULT_PATH
from accord.system import disk, logs
from accord.system.clock import call_in_thread

_EARLY_REST_FACTOR = 4
"""After an early checkpoint, the next one waits this many times as long as it took."""
_LATE_SAVE_SECONDS = 60.0
"""After this long without requests or processes, the files are stored whatever that costs."""
_IDLE_RETRY_SECONDS = 60.0
_PROGRESS_INTERVAL_SECONDS = 2.0
_LEASE_TOLERANCE_SECONDS = 2.0
_REFUSAL_REPORT_TIMEOUT_SECONDS = 2.0

_log = logs.get_logger("workspaces")


class StartFailed(Unavailable):
    """The executor has failed to start a container, and nothing proves that the workspace is at fault."""


class HostParts(msgspec.Struct, frozen=True, kw_only=True):
    """What the workspaces of one executor share."""

    settings: Settings
    kernel: ExecutorKernel
    judicators: Judicators
    clock: Clock
    get_containers: Callable[[], Containers]
    """Raises Unavailable if containers fail the self-test."""
    memory: SharedPool
    descriptors: SharedPool
    puller: Puller
    cores: CorePool
    disk_budget: DiskBudget
    download_permits: FairSemaphore
    """Limits concurrent layer downloads, because all workspaces of a stopped executor arrive at once."""
    start_permits: Mapping[str, FairSemaphore]
    """Limits the containers that are created at once for each user, because a step's all arrive together."""
    stopping: threading.Event
    """Set when the executor begins to stop."""


class HostedWorkspace:
    """A workspace that has been placed on this executor. It starts on the first call. Thread-safe."""

    directory: BoundedDirectory
    """The workspace's directory, as the executor's disk budget tracks it.

    It exists once ``instance`` does.
    """

    def __init__(self, workspace_id: str, generation: int, parts: HostParts) -> None:
        self.id = workspace_id
        self.generation = generation
        self._parts = parts
        self._settings = WorkspaceSettings.of(parts.settings)

        self._start_lock = threading.Lock()
        self._lease_lock = threading.Lock()
        self._process_resources = contextlib.ExitStack()
        """The resources that can be released as soon as the processes are gone."""
        self._file_resources = contextlib.ExitStack()
        """The resources that are needed until the files have been saved."""
        self._cancel = threading.Event()
        self._router: EgressProxy | None = None
        self._lease: Lease | None = None

        self._idle_retry_at = 0.0
        self._next_report_at = 0.0
        self._describe_pull: Callable[[], str] | None = None
        self._saved_use_at = 0.0
        """The value of ``used_at`` at the latest checkpoint of the idle workspace."""
        self._early_use_at = 0.0
        """The same for the latest early checkpoint."""
        self._next_early_at = 0.0

        self.gate_pass = GatePass()
        self.instance: Instance | None = None
        self.is_ending = False
        self.closed = threading.Event()
        """This event is set once the container is deleted, after an attempt to tell the judicator so."""
        self.unsent_release: Update | None = None
        self.used_at = parts.clock.monotonic()
        """The monotonic time of the latest call or running process."""
        self.expires_at = math.inf
        """The monotonic time at which the lease runs out."""

    # -- starting ----------------------------------------------------------------------------

    def start(self) -> Instance:
        """Start the container if necessary, and return the object that performs calls in it.

        Raises NotStarted if the container is ending, StartFailed if the machine may be at fault, or the
        AccordError that says why it cannot start.
        """
        with self._start_lock:
            if self.is_ending:
                raise NotStarted

            if self.instance is None:
                release = Update(workspace=self.id, generation=self.generation, is_release=True)
                try:
                    self.instance = self._create_instance()
                except NoRoom:
                    release = replace(release, lacks_room=True)
                    raise
                except (SandboxError, Corrupt, OSError, MemoryError) as error:
                    release = replace(release, lacks_room=True)  # so another executor is preferred
                    extra = {
                        "action": "start_failed",
                        "workspace": self.id[:12],
                        "reason": str(error),
                    }
                    _log.warning("A workspace could not be started", extra=extra)
                    raise StartFailed(
                        f"The executor has failed to start the workspace: {str(error).rstrip('.')}."
                    ) from error
                finally:
                    if self.instance is None:
                        self.is_ending = True
                        self._release(release)
            return self.instance

    def describe_delay(self) -> str:
        """Return a sentence about what a call that has not begun is waiting for."""
        if describe_pull := self._describe_pull:
            return describe_pull()
        if self.instance is None:
            return "The workspace's executor is still loading its image and its files."
        return "The workspace's executor is overloaded, or is waiting for a judicator."

    def _create_instance(self) -> Instance:
        parts = self._parts
        placement = parts.judicators.open(self.id, self.generation)
        workspace = placement.workspace
        setup = workspace.setup
        containers = parts.get_containers()

        self._process_resources.enter_context(parts.memory.reserve(workspace.user, setup.memory))
        self._file_resources.enter_context(
            parts.descriptors.reserve(workspace.user, DESCRIPTORS_PER_WORKSPACE)
        )
        descriptors = WorkspaceDescriptors(parts.descriptors, workspace.user)

        unpacked, shared_layers = self._acquire_files(containers, workspace)
        mounts = list(parts.settings.sandbox.mounts)
        if isinstance(unpacked, Mount):
            mounts.append(unpacked)
        spec = ContainerSpec(
            user=workspace.user,
            memory_bytes=setup.memory,
            disk_bytes=self._settings.disk_bytes,
            cores=self._process_resources.enter_context(parts.cores.reserve(setup.cpus)),
            cpu_quota=setup.cpu_quota,
            processes=setup.processes,
            image=unpacked if isinstance(unpacked, ImageRoot) else None,
            mounts=mounts,
            keeps_name_files=bool(shared_layers),
            has_network=workspace.network,
            # If no host is allowed, the network serves only to report what programs ask for.
            is_network_optional=not parts.settings.sandbox.allowed_hosts,
        )

        with parts.start_permits[workspace.user]:
            container = self._create_container(containers.runtime, spec, placement.lease)
        if workspace.has_tunnel and not container.router_fds:
            raise Invalid(
                "Its executor cannot forward ports. An administrator can load the kernel modules veth, "
                "nf_tables and nft_tproxy there."
            )
        self._load_layers(container, workspace, setup.layers[len(shared_layers) :])
        container.limit_writes()  # only now, because the checkpoint of a full disk must load

        checkpoints = Checkpoints(
            workspace, container, parts.judicators, parts.clock, self._cancel, shared_layers
        )
        self._file_resources.callback(checkpoints.close)
        if workspace.extra_hosts and workspace.checkpoint_at is None:  # or else its files have them
            hosts = [
                (name, ROUTER_ADDRESS if address == HOST_GATEWAY else address)
                for name, address in workspace.extra_hosts
            ]
            container.request("add_hosts", hosts=hosts)

        if not parts.kernel.gate.enter(self.gate_pass, Exposure(user=workspace.user), self._cancel):
            raise Unavailable(
                "Hidden test cases are running on the executor. Try again in a moment."
            )
        self._process_resources.callback(parts.kernel.gate.leave, self.gate_pass)

        variables = _list_variables(workspace, unpacked)
        refresh_git = partial(refresh_git_indexes, container, variables["PATH"], parts.clock)

        self.used_at = parts.clock.monotonic()
        instance = Instance(
            workspace,
            container,
            checkpoints,
            parts.clock,
            variables=variables,
            descriptors=descriptors,
            fail=self.fail,
            executor_stopping=parts.stopping,
            refresh_git=refresh_git if setup.layers else None,
        )

        if container.router_fds:
            self._start_router(instance, descriptors)
        elif workspace.network:
            _log.warning(
                "A workspace asks for the internet, but sandbox.allowed_hosts is empty. To have its "
                "refused connections reported, load the kernel modules veth, nf_tables and nft_tproxy",
                extra={"action": "no_router", "workspace": self.id[:12]},
            )
        return instance

    def _acquire_files(
        self, containers: Containers, workspace: Workspace
    ) -> tuple[UnpackedEnvironment | None, tuple[Content, ...]]:
        """Return the workspace's environment, and the layers of its checkpoint that this includes."""
        if (environment := workspace.setup.environment) is None:
            return None, ()
        if (image := environment.image) is None:
            return self._acquire(self._parts.kernel.environments, environment, workspace), ()
        if shared := workspace.setup.list_shared_layers():
            extended = replace(environment, image=replace(image, layers=(*image.layers, *shared)))
            # Layers that do not fit or cannot be part of an image, as with very deep paths, are copied.
            with contextlib.suppress(Invalid, TooLarge, Unavailable):
                return self._acquire(containers.images, extended, workspace), shared
        return self._acquire(containers.images, environment, workspace), ()

    def _acquire(
        self, cache: EnvironmentCache, environment: Environment, workspace: Workspace
    ) -> UnpackedEnvironment:
        clock = self._parts.clock
        self._next_report_at = clock.monotonic() + _PROGRESS_INTERVAL_SECONDS
        has_reported = False

        def on_wait(describe: Callable[[], str]) -> None:
            nonlocal has_reported
            if self._cancel.is_set():
                raise Stopped

            self._describe_pull = describe
            if clock.monotonic() >= self._next_report_at:
                self._next_report_at = clock.monotonic() + _PROGRESS_INTERVAL_SECONDS
                has_reported = True
                self._report_progress(describe())

        holding = self._parts.puller.hold(cache, environment, workspace, on_wait)
        try:
            unpacked = self._file_resources.enter_context(holding)
        finally:
            self._describe_pull = None

        if has_reported:
            self._report_progress("")
        return unpacked

    def _report_progress(self, text: str) -> None:
        """Raises Stopped if the workspace has been deleted, or has moved."""
        update = Update(workspace=self.id, generation=self.generation, pull_progress=text)
        if self.id not in self._parts.judicators.update(update).items:
            raise Stopped

    def _create_container(self, runtime: Runtime, spec: ContainerSpec, lease: Lease) -> Container:
        budget = self._parts.disk_budget
        container = Container(runtime, spec, self._parts.clock)
        self.directory = BoundedDirectory(
            user=spec.user,
            max_bytes=spec.disk_bytes,
            measure=container.measure_disk,
            is_exact=container.has_volume,
            limits_itself=container.can_limit_writes,
            evict=self._evict,
        )
        budget.add(self.directory)
        self._file_resources.callback(budget.remove, self.directory)
        self._file_resources.callback(container.close)
        self._note_lease(lease)
        return container

    def _start_router(self, instance: Instance, descriptors: WorkspaceDescriptors) -> None:
        from accord.sandbox.router import Router  # slow to import, and not always needed

        parts = self._parts
        workspace = instance.workspace
        limits = RelayLimits(
            instance.container.group.network_throttle,
            count_connections(workspace.setup.memory),
            descriptors.reserve_connection,
        )
        self._router = Router(
            instance.container.router_fds,
            HostRules(parts.settings.sandbox.allowed_hosts),
            workspace.network_rules,
            limits,
            partial(self._report_refusal, instance),
            instance.tunnel.relay if instance.tunnel else None,
        )
        self._process_resources.callback(self._router.close)
        instance.container.close_router_fds()

    def _report_refusal(self, instance: Instance, refusal: Refused) -> None:
        """Store a new host before the program fails, because its workspace may be deleted right after."""
        known_hosts = instance.refused_hosts
        instance.record_refusal(refusal)
        if instance.refused_hosts != known_hosts:
            allows_no_hosts = not self._parts.settings.sandbox.allowed_hosts
            update = instance.make_update(allows_no_hosts=allows_no_hosts)
            sending = call_in_thread(partial(self._parts.judicators.update, update))
            futures.wait([sending], _REFUSAL_REPORT_TIMEOUT_SECONDS)

    def _load_layers(
        self, container: Container, workspace: Workspace, layers: Sequence[Content]
    ) -> None:
        if not layers:
            return
        directory = self.directory
        expected_bytes = max(layer.size for layer in layers)
        if (
            self._parts.disk_budget.count_user_bytes(workspace.user) + expected_bytes
            > directory.max_user_bytes
        ):
            raise TooLarge(
                "With this workspace, the files of your running workspaces would exceed your storage quota. "
                "Pause or delete others first."
            )
        directory.used_bytes = min(expected_bytes, directory.max_bytes)
        for layer in layers:
            with container.create_temp_file() as file:
                self._download_layer(layer, file)
                file.seek(0)
                container.request("load", [file.fileno()])
        directory.may_have_changed = True

    def _download_layer(self, layer: Content, file: IO[bytes]) -> None:
        """Write a layer to the file. Raises Corrupt, Stopped, or OSError if the disk has no room for it."""
        chunks = self._parts.kernel.inputs.chunks(layer, self._cancel)
        try:
            with self._parts.download_permits:
                file.writelines(disk.while_room(file.fileno(), chunks))
        except (Corrupt, NotFound) as error:
            raise Corrupt(
                f"The workspace's stored file {layer.digest} is damaged or missing on the server. "
                "Create a new workspace, or ask the administrator to run: "
                "accord admin verify-store --data DIR"
            ) from error

    # -- the lease ---------------------------------------------------------------------------

    def refresh(self) -> None:
        """Ask for a new lease, and pause, resume or discard the container accordingly.

        Raises AccordError if no judicator responds.
        """
        self._next_report_at = 0.0  # a start that waits for a pull asks with its next report
        with self._lease_lock:
            if (instance := self.instance) is None or self.is_ending:
                return
            lease = self._parts.judicators.update(instance.make_update()).items.get(self.id)
            if lease is None:
                self.discard("")
                return
            self._note_lease(lease)
            if lease.seconds_left <= 0:
                self._pause(instance, lease)
                self.expires_at = math.inf
            elif instance.is_paused:
                instance.resume()

    def _note_lease(self, lease: Lease) -> None:
        self._lease = lease
        self.expires_at = self._parts.clock.monotonic() + lease.seconds_left
        self.directory.max_user_bytes = lease.storage_quota or math.inf
        if self._router is not None:
            self._router.restrict(lease.network_rules)

    def _pause(self, instance: Instance, lease: Lease) -> None:
        if lease.on_expiry is not Expiry.FREEZE:
            # This is a loss only if storing fails, which the files or the machine can cause.
            self.save_and_end("It was paused.", LossCause.UNKNOWN, is_requested=True)
        elif not instance.is_paused:
            self.used_at = self._parts.clock.monotonic()
            if not instance.pause():
                self.save_and_end("It was paused on an executor that cannot suspend processes.")

    def is_consistent_with(self, lease: Lease) -> bool:
        """Return whether ``refresh`` would change nothing."""
        if self._lease is None or replace(self._lease, seconds_left=lease.seconds_left) != lease:
            return False
        if lease.seconds_left <= 0:
            return self.expires_at == math.inf
        expires_at = self._parts.clock.monotonic() + lease.seconds_left
        return abs(expires_at - self.expires_at) < _LEASE_TOLERANCE_SECONDS

    # -- idling ------------------------------------------------------------------------------

    def choose_idle_action(self, instance: Instance, now: float) -> Callable[[], None] | None:
        """Return the action that is due for an idle or paused workspace (save or end it), or None."""
        settings = self._settings
        idle_seconds = now - self.used_at
        is_unused = idle_seconds > settings.idle_seconds
        if is_unused and instance.is_paused:
            return partial(self.save_and_end, "It was paused for too long to keep its processes.")
        if now < self._idle_retry_at:
            return None

        # An idle command would only be started again, on this executor or another.
        is_draining = self._lease is not None and self._lease.is_draining
        may_leave = is_draining or (is_unused and not instance.has_idle_command)
        if may_leave and not instance.is_awaited():
            return partial(self._save_idle, instance, releases=True)

        if self._saved_use_at == self.used_at:
            return None
        if instance.is_paused or idle_seconds > max(
            settings.checkpoint_seconds, _LATE_SAVE_SECONDS
        ):
            return partial(self._save_idle, instance, releases=False)

        is_early_due = idle_seconds > settings.checkpoint_seconds and now >= self._next_early_at
        if is_early_due and self._early_use_at != self.used_at:
            return partial(self._save_early, instance)
        return None

    def _save_early(self, instance: Instance) -> None:
        """Take a checkpoint while the model thinks. If that fails, the episode goes on unprotected."""
        clock = self._parts.clock
        used_at = self.used_at
        self._next_early_at = clock.monotonic() + _IDLE_RETRY_SECONDS

        seconds = instance.save_early()
        self._early_use_at = used_at
        self._next_early_at = clock.monotonic() + _EARLY_REST_FACTOR * seconds

    def _save_idle(self, instance: Instance, *, releases: bool) -> None:
        """Take a checkpoint. If that fails or cannot hold everything, the container stays as it is."""
        used_at = self.used_at
        self._idle_retry_at = self._parts.clock.monotonic() + _IDLE_RETRY_SECONDS
        instance.save(may_freeze=False)
        self._saved_use_at = used_at

        if releases and self.used_at == used_at:
            self.save_and_end("It was idle.", only_if_saved=True)
        if not releases or self.used_at != used_at:
            self._idle_retry_at = 0.0

    # -- ending ------------------------------------------------------------------------------

    def save_and_end(
        self, reason: str, caused_by: LossCause = LossCause.INFRASTRUCTURE, **options: bool
    ) -> None:
        """Kill the processes, store the files and delete the container, unless it is already ending.

        The owner sees ``reason`` and ``caused_by`` if processes or files are lost. ``options`` are
        passed to ``Instance.stop``.
        """
        with self._start_lock:
            instance = self.instance
            if self.is_ending or (instance is not None and not instance.stop(**options)):
                return
            self.is_ending = True
        if instance is None:
            self._release(Update(workspace=self.id, generation=self.generation, is_release=True))
            return
        self.directory.is_evicted = True
        self._process_resources.close()
        try:
            if not self._cancel.is_set():
                instance.save()
        except AccordError as error:
            reason += f" Its latest files could not be stored. {error.message}"
            if caused_by is LossCause.UNKNOWN:
                caused_by = _classify_failed_save(error)
        finally:
            self._release(instance.make_update(is_release=True, reason=reason, caused_by=caused_by))

    def fail(self, error: SandboxError) -> None:
        """End a container that has lost a process, and store its files."""
        is_explained = isinstance(error, OwnLimitExceeded)
        if (
            not is_explained
            and self.instance
            and self.instance.container.has_ended_at_memory_limit()
        ):
            error = OwnLimitExceeded("All its processes were killed at its memory limit.")
        self.save_and_end(error.message, _classify_loss(error), is_damaged=True)

    def _evict(self, error: SandboxError) -> None:
        self.discard(error.message, _classify_loss(error))

    def discard(self, reason: str, caused_by: LossCause = LossCause.INFRASTRUCTURE) -> None:
        """End the container without a checkpoint. This also cancels a start or a checkpoint in progress."""
        self._cancel.set()
        self.save_and_end(reason, caused_by, is_damaged=True)

    def _release(self, update: Update) -> None:
        self._process_resources.close()
        self.unsent_release = update
        try:
            with self._file_resources:
                with contextlib.suppress(AccordError):  # ``repeat_release`` is called later
                    self.repeat_release()
                self._cancel.set()
        finally:
            self.closed.set()

    def repeat_release(self) -> None:
        """Tell the judicator that the container is gone. Raises AccordError."""
        if (update := self.unsent_release) is not None:
            self._parts.judicators.update(update)
            self.unsent_release = None


def _classify_loss(error: SandboxError) -> LossCause:
    return LossCause.WORKSPACE if isinstance(error, OwnLimitExceeded) else LossCause.INFRASTRUCTURE


def _classify_failed_save(error: AccordError) -> LossCause:
    if isinstance(error, Invalid):
        return LossCause.WORKSPACE
    if isinstance(error, (Unavailable, SandboxError)):
        return LossCause.INFRASTRUCTURE
    return LossCause.UNKNOWN  # such as a storage quota, which other workspaces use too


def _list_variables(workspace: Workspace, unpacked: ImageRoot | Mount | None) -> dict[str, str]:
    environment = workspace.setup.environment
    variables = {
        "PATH": f"{HOST_BIN_DIR}:{add_fallback_python(DEFAULT_PATH)}",
        "LANG": "C.UTF-8",
        "SHELL": "/bin/bash",
    }
    if environment is not None and environment.image is not None:
        variables |= environment.image.env
    else:
        # The host's Python is read-only here, so pip cannot break it, and installs into the user's home.
        variables["PIP_BREAK_SYSTEM_PACKAGES"] = "1"
        variables["PATH"] += f":/home/{DEFAULT_USER}/.local/bin"
    if isinstance(unpacked, Mount):
        variables |= package_variables(unpacked, variables["PATH"])
    own = {
        "ACCORD_WORKSPACE": workspace.id,
    }
    return {**variables, **workspace.setup.env, **own}

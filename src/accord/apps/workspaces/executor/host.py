"""Receives the calls for an executor's workspaces, and watches their limits.

One thread polls a judicator, and each call gets a thread of its own. An idle workspace has none.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import msgspec
from cachetools import TTLCache

from accord import disk, logs
from accord.apps.workspaces import protocol
from accord.apps.workspaces.executor.fair_semaphore import FairSemaphore
from accord.apps.workspaces.executor.judicators import Judicators
from accord.apps.workspaces.executor.sandbox import AgentLauncher
from accord.apps.workspaces.executor.tenant import HostParts, Tenant
from accord.apps.workspaces.model import Workspace
from accord.apps.workspaces.protocol import Call, Host, Outcome, Reply
from accord.apps.workspaces.settings import WorkspaceSettings
from accord.clock import BackgroundLoop
from accord.config import Settings
from accord.core.model.errors import (
    AccordError,
    Forbidden,
    NotFound,
    NotSupported,
    SandboxError,
    Unavailable,
)
from accord.executor.cache.disk import Stopped
from accord.executor.extension import ExecutorKernel
from accord.ports.clock import Clock

_WATCH_INTERVAL_SECONDS, _IDLE_WATCH_INTERVAL_SECONDS = 0.2, 3600.0
_LEASE_INTERVAL_SECONDS = 10.0
_MAX_UPDATES_PER_CALL = 20
_MAX_CONCURRENT_DOWNLOADS = 4
_RETRY_SECONDS, _REFUSED_RETRY_SECONDS = 0.2, 600.0
_REPLY_TTL_SECONDS = 300.0
"""Far longer than a gateway repeats a call that has been performed."""
_STOP_TIMEOUT_SECONDS = 10.0
_decode_operation = msgspec.msgpack.Decoder(protocol.Operation).decode

_log = logs.get_logger("workspaces")


class WorkspaceHost:
    """The workspaces of one executor. ``create_launcher`` is called before the first one starts."""

    def __init__(
        self,
        settings: Settings,
        kernel: ExecutorKernel,
        judicators: Judicators,
        clock: Clock,
        directory: Path,
        create_launcher: Callable[[], AgentLauncher],
    ) -> None:
        self._kernel, self._judicators, self._clock = kernel, judicators, clock
        self._settings, self._directory = WorkspaceSettings.of(settings), directory
        self._create_launcher, self._launcher_lock = create_launcher, threading.Lock()
        self._launcher: AgentLauncher | None = None
        self._parts = HostParts(
            settings=settings,
            kernel=kernel,
            judicators=judicators,
            clock=clock,
            directory=directory,
            get_launcher=self._get_launcher,
            reserve_memory=self._reserve_memory,
            choose_cpus=self._choose_cpus,
            download_permits=FairSemaphore(_MAX_CONCURRENT_DOWNLOADS, clock),
        )
        self._max_memory = int(self._settings.memory_share * kernel.info.memory)
        self._lock = threading.Lock()
        self._tenants: dict[str, Tenant] = {}
        self._reserved: Counter[str] = Counter()
        """Bytes of memory by user."""
        self._running_calls: set[str] = set()
        self._replies: TTLCache[str, Reply] = TTLCache(
            64 << 20, _REPLY_TTL_SECONDS, clock.monotonic, lambda reply: 200 + len(reply.result)
        )
        self._busy_tenants: set[tuple[Tenant, bool]] = set()
        """Those for which the watcher has started a thread."""
        self._cpus = itertools.cycle(sorted(os.sched_getaffinity(0)))
        self._is_stopping = False
        self._poller = BackgroundLoop("workspace-calls", self._poll, clock)
        self._watcher = BackgroundLoop("workspace-limits", self._watch, clock)
        self._renewer = BackgroundLoop("workspace-leases", self._renew_leases, clock)

    def start(self) -> None:
        for loop in (self._poller, self._watcher, self._renewer):
            loop.start()

    def stop(self, abort_calls: Callable[[], None]) -> None:
        """Store the workspaces' files and give them up, so that they continue elsewhere."""
        self._is_stopping, deadline = True, self._clock.monotonic() + _STOP_TIMEOUT_SECONDS
        tenants = [*self._tenants.values()]
        for tenant in tenants:
            _start_thread(partial(tenant.save_and_end, "Its executor was stopped."))
        for tenant in tenants:
            self._clock.wait_event(tenant.ended, max(0.0, deadline - self._clock.monotonic()))
        self._judicators.stop.set()
        abort_calls()
        for tenant in tenants:  # those that have not stored their files in time
            tenant.end("Its executor was stopped before its latest changes were stored.")

    # -- resources ---------------------------------------------------------------------------

    def _get_launcher(self) -> AgentLauncher:
        with self._launcher_lock:
            self._launcher = self._launcher or self._create_launcher()
            return self._launcher

    def _is_short_of_disk(self) -> bool:
        space = disk.measure(self._directory.parent)
        return bool(space.size) and not space.has_room(space.floor)

    @contextlib.contextmanager
    def _reserve_memory(self, workspace: Workspace) -> Iterator[None]:
        amount = Counter({str(workspace.user): workspace.setup.memory})
        with self._lock:
            if amount.total() > self._count_free_memory():
                raise Unavailable("The executor has no room for another workspace.")
            self._reserved += amount
            self._kernel.withhold_memory(self._reserved.total())
        try:
            yield
        finally:
            with self._lock:
                self._reserved -= amount
                self._kernel.withhold_memory(self._reserved.total())

    def _count_free_memory(self) -> int:
        is_closed = self._is_stopping or self._is_short_of_disk()
        return 0 if is_closed else self._max_memory - self._reserved.total()

    def _choose_cpus(self, count: int) -> Sequence[int]:
        with self._lock:
            return [*itertools.islice(self._cpus, count)] or sorted(os.sched_getaffinity(0))

    # -- calls -------------------------------------------------------------------------------

    def _poll(self) -> float:
        info = self._kernel.info
        with self._lock:
            host = Host(
                name=info.name,
                session=info.registration,
                architecture=info.image_architecture,
                cores=len(os.sched_getaffinity(0)),
                max_memory=self._max_memory,
                free_memory=self._count_free_memory(),
                slots_by_user={
                    user: info.slots * size / info.memory for user, size in self._reserved.items()
                },
            )
        try:
            calls = () if self._judicators.stop.is_set() else self._judicators.poll(host)
        except (Forbidden, NotSupported):  # a volunteer's executor, or an older judicator
            return _REFUSED_RETRY_SECONDS
        except AccordError:  # the report loop logs outages
            return _RETRY_SECONDS
        for call in calls:
            with self._lock:
                is_new = call.id not in self._running_calls  # or else its thread will reply
                self._running_calls.add(call.id)
            if is_new:
                _start_thread(partial(self._serve, call))
        return _REFUSED_RETRY_SECONDS if self._judicators.stop.is_set() else 0.0

    def _serve(self, call: Call) -> None:
        try:
            with self._lock:
                reply = self._replies.get(call.id)
            operation = _decode_operation(call.operation)
            reply = reply or self._perform(call, operation)
            if reply.outcome is not Outcome.NOT_STARTED and not isinstance(
                operation, protocol.Read
            ):
                with self._lock:
                    self._replies[call.id] = reply
        finally:
            with self._lock:
                self._running_calls.discard(call.id)
        with contextlib.suppress(AccordError):  # the gateway asks again
            self._judicators.reply(reply)

    def _perform(self, call: Call, operation: protocol.Operation) -> Reply:
        reply = partial(Reply, id=call.id)
        if call.session != self._kernel.info.registration:  # it was queued for an earlier process
            return reply(outcome=Outcome.NOT_STARTED)
        if isinstance(operation, protocol.Refresh):
            if tenant := self._tenants.get(call.workspace):
                tenant.refresh()
            return reply(outcome=Outcome.DONE, result=msgspec.msgpack.encode(None))
        tenant = self._find_tenant(call)
        try:
            instance = tenant.start() if tenant.generation == call.generation else None
        except (NotFound, Unavailable, Stopped) as error:
            return reply(outcome=Outcome.NOT_STARTED, message=str(error))
        except AccordError as error:
            return reply(outcome=Outcome.FAILED, error_code=error.code, message=error.message)
        if instance is None:
            return reply(outcome=Outcome.NOT_STARTED)
        try:
            tenant.used_at = self._clock.monotonic()
            if instance.is_frozen:
                tenant.refresh()
            result = instance.perform(call.id, operation)
            return reply(outcome=Outcome.DONE, result=msgspec.msgpack.encode(result))
        except (SandboxError, OSError, RuntimeError) as error:  # the last: no thread can start
            if not instance.is_stopping:
                tenant.end(
                    error.message if isinstance(error, AccordError) else "Its executor has failed."
                )
            self._clock.wait_event(
                tenant.ended, _STOP_TIMEOUT_SECONDS
            )  # so that the reason is stored
            return reply(outcome=Outcome.LOST)
        except AccordError as error:
            return reply(outcome=Outcome.FAILED, error_code=error.code, message=error.message)

    def _find_tenant(self, call: Call) -> Tenant:
        with self._lock:
            tenant = old = self._tenants.get(call.workspace)
            if tenant is None or tenant.generation < call.generation:
                tenant = self._tenants[call.workspace] = Tenant(
                    call.workspace, call.generation, self._parts
                )
                self._watcher.wake()
        if old is not None and old is not tenant:
            old.end("")
        return tenant

    # -- watching ----------------------------------------------------------------------------

    def _watch(self) -> float:
        now, tenants = self._clock.monotonic(), [*self._tenants.values()]
        is_short_of_disk = bool(tenants) and self._is_short_of_disk()
        is_in_the_way: dict[object, bool] = {}
        for tenant in tenants:
            if (exposure := tenant.gate_pass.exposure) not in is_in_the_way:
                is_in_the_way[exposure] = self._kernel.gate.is_in_the_way(tenant.gate_pass)
            if tenant.is_ending:
                self._forget_if_released(tenant)
            elif is_in_the_way[exposure]:
                reason = (
                    "Hidden test cases had to run on its executor, where nothing else may then run."
                )
                self._act(tenant, partial(tenant.save_and_end, reason), is_urgent=True)
            else:
                with contextlib.suppress(SandboxError):  # it has just ended
                    self._check(tenant, now, is_short_of_disk=is_short_of_disk)
        return _WATCH_INTERVAL_SECONDS if tenants else _IDLE_WATCH_INTERVAL_SECONDS

    def _check(self, tenant: Tenant, now: float, *, is_short_of_disk: bool) -> None:
        if (instance := tenant.instance) is None:
            return
        if instance.is_busy and is_short_of_disk:
            self._act(tenant, partial(tenant.end, "Its executor's disk was full."), is_urgent=True)
        elif instance.is_busy and instance.check_memory():
            _start_thread(instance.measure_disk)
        elif now >= tenant.expires_at:
            self._act(tenant, tenant.refresh)
        elif now > tenant.used_at + self._settings.idle_seconds and (
            instance.is_frozen or not instance.has_processes
        ):
            self._act(
                tenant,
                partial(tenant.save_and_end, "It was paused for too long to keep its processes."),
            )

    def _act(self, tenant: Tenant, action: Callable[[], None], *, is_urgent: bool = False) -> None:
        """Run an action that may block. A tenant gets one at a time, and one that is urgent."""
        key = tenant, is_urgent

        def run() -> None:
            try:
                with contextlib.suppress(AccordError):  # an outage; the watcher tries again
                    action()
            finally:
                self._busy_tenants.discard(key)

        if key not in self._busy_tenants:
            self._busy_tenants.add(key)
            _start_thread(run)

    def _forget_if_released(self, tenant: Tenant) -> None:
        """A late call for its generation then finds that the judicator does not open it any more."""
        if not tenant.ended.is_set():
            return
        if tenant.unsent_release is not None:
            self._act(tenant, tenant.repeat_release)
            return
        with self._lock:
            if self._tenants.get(tenant.id) is tenant:
                del self._tenants[tenant.id]

    def _renew_leases(self) -> float:
        """Catch the changes whose ``Refresh`` did not arrive, and store the commands' history."""
        live = [
            (t, t.instance) for t in [*self._tenants.values()] if t.instance and not t.is_ending
        ]
        for start in range(0, len(live), _MAX_UPDATES_PER_CALL):
            part = live[start : start + _MAX_UPDATES_PER_CALL]
            leases = self._judicators.update(
                *(instance.make_update() for _, instance in part)
            ).items
            for tenant, _ in part:
                if tenant.id not in leases:  # a refresh could wait behind a commit
                    _start_thread(partial(tenant.end, ""))
                elif not tenant.is_consistent_with(leases[tenant.id]):
                    self._act(tenant, tenant.refresh)
        return _LEASE_INTERVAL_SECONDS


def _start_thread(target: Callable[[], None]) -> None:
    def run() -> None:
        try:
            target()
        except Exception:  # noqa: BLE001 - one workspace must not end the executor
            _log.exception("A workspace's thread failed", extra={"action": "thread_failed"})

    try:
        threading.Thread(target=run, name="workspace", daemon=True).start()
    except RuntimeError:  # no thread can start, but the caller has marked the work as begun
        run()

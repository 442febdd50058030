"""Running sandboxes, and the pool that keeps them between tasks.

For each slot, the pool keeps the wiped (emptied) sandbox of the last task, which only the same user may
reuse, and an unused spare. It also keeps that user's earlier sandboxes that differ only in their preloaded
modules, because the tasks of one batch alternate between them.
A background thread starts spares and destroys idle sandboxes.
"""

from __future__ import annotations

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Collection, Sequence

import msgspec

from accord.core.model.errors import SandboxError
from accord.ports.clock import Clock
from accord.ports.sandbox import Command, ImageRoot, Mount, Preload
from accord.sandbox.accounting.base import Account, Accounting
from accord.sandbox.accounting.copy_up import CopyUpMonitor
from accord.sandbox.accounting.disk import DiskUsage
from accord.sandbox.cpu_throttle import CpuThrottle
from accord.sandbox.guest.frames import ConnectionBroken
from accord.sandbox.launch.backends import SandboxLauncher
from accord.sandbox.launch.bwrap import StartedSandbox
from accord.sandbox.prepared_parent import start_parent, stop_parent
from accord.sandbox.refusals import RefusalLog
from accord.sandbox.reused_files import ReusedFiles
from accord.system import logs, syscalls

_EXIT_TIMEOUT_SECONDS = 30.0
"""How long the processes of a killed sandbox may take to exit."""
_WIPE_TIMEOUT_SECONDS = 30.0
"""How long the host waits for a wipe. The init's own timeout is much shorter."""
_LARGE_FILES_BYTES = 8 << 20


class RunningSandbox:
    """A sandbox and its init, which may outlive the task that uses it. Only ``kill`` is thread-safe."""

    def __init__(
        self,
        started: StartedSandbox,
        name: str,
        accounting: Accounting,
        copy_ups: CopyUpMonitor,
        *,
        confidential: bool = False,
    ) -> None:
        self.started = started
        self.parent: StartedSandbox | None = None
        """The same sandbox as a prepared parent serves it, while there is one."""
        self._is_confidential = confidential
        self.usage_after_wipe: Sequence[DiskUsage] | None = None
        """The disk usage if the init already wiped the sandbox after the last command, otherwise None."""
        self.last_cpus: Sequence[int] = ()
        """The CPUs that the sandbox's last command ran on."""
        self._released = False

        self._empty_usage = self._restored_usage = self._disk_usage()
        """The disk usage to expect after a wipe, without and with reused files."""
        self._scratch_state = self._read_scratch_state()
        self._image_state = self._read_image_state()

        self._copy_ups = copy_ups
        self._copy_up_watch = (
            copy_ups.watch(started.overlay_fds[1]) if started.overlay_fds else None
        )
        self.reused_files: ReusedFiles | None = None
        """The files kept from the previous test case for the next one."""
        self.refusals: RefusalLog | None = None
        """None unless the sandbox has a router."""
        self._close_router: Callable[[], None] = lambda: None

        try:
            self.account: Account = accounting.create_account(name, started.pid)
        except SandboxError:
            self._kill_and_wait()
            self._release()
            raise

    @property
    def has_large_files(self) -> bool:
        """True if the sandbox's reused files take a lot of memory."""
        return (
            self.reused_files is not None
            and self._restored_usage[0].used_bytes > _LARGE_FILES_BYTES
        )

    def start_router(
        self, launcher: SandboxLauncher, uid: int, allowed_hosts: Sequence[str], clock: Clock
    ) -> None:
        """Let the sandbox's programs reach these hosts.

        On failure, it is closed and this raises SandboxError.
        """
        from accord.core.model.network import HostRules, NetworkRules
        from accord.sandbox.egress import RelayLimits
        from accord.sandbox.router import Router  # slow to import, and rarely needed

        try:
            sockets = launcher.attach_router(self.started, uid)
        except SandboxError:
            self.close()
            raise
        self.refusals = RefusalLog()
        with contextlib.closing(sockets):
            rules = HostRules(allowed_hosts)
            limits = RelayLimits(CpuThrottle(clock))
            router = Router(sockets.fds, rules, NetworkRules(), limits, self.refusals.add)
        self._close_router = router.close

    def start_parent(self, command: Command, argv_and_env: Sequence[bytes]) -> None:
        """Set ``parent``, if the command can have one. Raises ConnectionBroken or SandboxError."""
        self.parent = start_parent(self.started, command, argv_and_env)
        if self.parent:  # it has inherited ``last_cpus``
            self.account.set_parent(self.parent.pid)

    def stop_parent(self) -> None:
        """End the prepared parent, if there is one. Raises ConnectionBroken."""
        parent, self.parent = self.parent, None
        if parent:
            self.last_cpus = ()  # the init has stayed on those that it had
            self.account.set_parent(None)
            stop_parent(self.started, parent)

    @property
    def is_wiped(self) -> bool:
        """True if the last command has left nothing behind, and the init has removed all files."""
        return (
            self.usage_after_wipe == self._empty_usage
            and self._read_scratch_state() == self._scratch_state
        )

    def retain_files(self, snapshot_fd: int) -> None:
        """Keep the files just restored from ``snapshot_fd`` for the next test case, if they can be
        watched.
        """
        with contextlib.suppress(OSError):  # the next test case then gets a fresh copy
            self.reused_files = ReusedFiles(self.started.root_fds[0], snapshot_fd)
            self._restored_usage = self._disk_usage()

    def prepare_for_reuse(self, snapshot_fd: int | None) -> bool:
        """Wipe the sandbox if it has files of another snapshot. Return whether it can be used."""
        if self.reused_files is None or (
            snapshot_fd is not None and self.reused_files.is_from_snapshot(snapshot_fd)
        ):
            return True
        self._drop_reused_files()
        return self.wipe()

    def wipe(self) -> bool:
        """Remove everything but unmodified reused files. Return False if the sandbox must be destroyed
        instead.

        The host verifies the result against the recorded disk usage, rather than trusting the init.
        """
        try:
            self.stop_parent()
        except ConnectionBroken:
            return False
        return (
            not self.has_modified_image
            and self._wipe_files()
            and self._read_scratch_state() == self._scratch_state
        )

    @property
    def has_modified_image(self) -> bool:
        return self._read_image_state() != self._image_state

    def poll_copy_up_failure(self) -> bool:
        """Return whether the last command tried to change a file of its image that was too large."""
        return self._copy_up_watch is not None and self._copy_ups.poll_failure(self._copy_up_watch)

    def _read_image_state(self) -> list[tuple[int, ...]]:
        """Return metadata of the overlay's upper directory.

        Any write to the image changes it, because overlayfs first copies a top-level entry there.
        """
        return [
            (upper.st_ctime_ns, upper.st_mode, upper.st_size)
            for upper in map(os.fstat, self.started.overlay_fds[:1])
        ]

    def _read_scratch_state(self) -> tuple[int, ...]:
        """Return metadata that changes if a program touches the work directory's parent, which no
        wipe restores.
        """
        try:
            parent = os.stat("..", dir_fd=self.started.root_fds[0])
        except OSError:  # a program has made the work directory inaccessible
            return ()
        return parent.st_ino, parent.st_ctime_ns, parent.st_atime_ns

    def _wipe_files(self) -> bool:
        if (
            self.reused_files is not None
            and (modified := self.reused_files.poll_changes()) is not True
        ):
            usage = (modified is False and self.usage_after_wipe) or self._request_wipe(
                self.reused_files.inodes
            )
            if usage == self._restored_usage:
                self.reused_files.poll_changes()  # discard the events caused by the wipe
                return True
        self._drop_reused_files()
        return (self.usage_after_wipe or self._request_wipe()) == self._empty_usage

    def _drop_reused_files(self) -> None:
        if self.reused_files is not None:
            self.reused_files.close()
            self.reused_files = None
            self.usage_after_wipe = None

    def _request_wipe(self, keep_inodes: Collection[int] = ()) -> Sequence[DiskUsage] | None:
        """Return the disk usage after the wipe, or None if the init could not complete it."""
        try:
            self.started.connection.set_timeout(_WIPE_TIMEOUT_SECONDS)
            self.started.connection.send(b"wipe", b" ".join(b"%d" % inode for inode in keep_inodes))
            response = self.started.connection.recv()
        except ConnectionBroken:
            return None
        response.close()
        return self._disk_usage() if response.verb == b"clean" else None

    def _disk_usage(self) -> Sequence[DiskUsage]:
        """Return the bytes and inodes in use in each writable directory, including files that a listing
        misses.
        """
        if self.started.disk_meter.is_on_data_disk:  # such a sandbox is never wiped
            return ()
        return self.started.disk_meter.measure(self.started.root_fds, fresh=True)

    def evict_confidential_pages(self) -> None:
        """If the sandbox has seen hidden test cases, evict what it read into the page cache.

        Call it after a wipe or a kill.

        By reading some pages of /usr and not others, a program could leave its input for a later one.
        """
        if not self._is_confidential or self._released:
            return
        try:
            self.account.evict_page_cache()
        except OSError as error:
            _log.error(
                "Could not evict the page cache of a hidden test case",
                extra={"action": "eviction_failed", "reason": str(error)},
            )

    def kill(self) -> None:
        """Kill all processes without waiting. Must not be called after ``close``."""
        with contextlib.suppress(ProcessLookupError):
            syscalls.pidfd_send_signal(self.started.pidfd, signal.SIGKILL)

    def kill_and_wait(self) -> None:
        """Kill all processes and wait for them to exit. Raises SandboxError on timeout."""
        if not self._released:
            self._kill_and_wait()

    def close(self) -> None:
        """Kill all processes, wait for them and release the host's resources. Idempotent."""
        if not self._released:
            self._kill_and_wait()
            self.account.close()
            self._release()

    def _kill_and_wait(self) -> None:
        """Kill the init and wait for it. It is the last process of its pid namespace to exit."""
        self.kill()
        if not all(
            syscalls.wait_for_exit(fd, _EXIT_TIMEOUT_SECONDS)
            for fd in (self.started.pidfd, self.started.launcher_pidfd)
        ):
            raise SandboxError(
                "The sandbox cannot be destroyed, because one of its processes does not exit."
            )

    def _release(self) -> None:
        self._released = True
        self._close_router()
        if self._copy_up_watch is not None:
            self._copy_ups.forget(self._copy_up_watch)
        self._drop_reused_files()
        self.started.connection.socket.close()
        if self.parent:
            self.parent.connection.socket.close()
        for fd in (
            self.started.pidfd,
            self.started.launcher_pidfd,
            self.started.stderr,
            *self.started.root_fds,
            *self.started.overlay_fds,
        ):
            os.close(fd)
        self.started.disk_meter.close()


IDLE_TTL_SECONDS = 120.0
_SPARE_TTL_SECONDS = 5.0
"""How long an idle slot keeps a spare beside its last sandbox.

A spare saves 20 ms at the next start, but takes 3 MiB.
"""
_LARGE_IDLE_TTL_SECONDS = 1.0
"""How long an idle sandbox with large reused files is kept. If there is another test case, it
starts immediately.
"""

_log = logs.get_logger("sandbox.pool")


class PoolKey(msgspec.Struct, frozen=True):
    """A sandbox's configuration, except its owner. Only sandboxes with equal keys are interchangeable."""

    slot: int
    disk: int
    mounts: tuple[Mount, ...]
    mount_inodes: tuple[tuple[int, int] | None, ...]
    """(device, inode) of each mount source, so that a replaced directory changes the key."""
    network: bool = False
    preload: Preload = Preload()
    confidential: bool = False
    image: ImageRoot | None = None

    def without_cache(self) -> PoolKey:
        return msgspec.structs.replace(
            self, preload=msgspec.structs.replace(self.preload, cached=())
        )


def pool_key(
    slot: int,
    disk: int,
    mounts: Sequence[Mount],
    *,
    network: bool,
    preload: Preload = Preload(),
    confidential: bool = False,
    image: ImageRoot | None = None,
) -> PoolKey:
    mount_inodes = tuple(_device_and_inode(mount.source) for mount in mounts)
    return PoolKey(slot, disk, tuple(mounts), mount_inodes, network, preload, confidential, image)


def _device_and_inode(path: str) -> tuple[int, int] | None:
    try:
        file_stat = os.stat(path)  # noqa: PTH116 - runs per task, and pathlib is slower
    except OSError:
        return None  # starting the sandbox reports the error
    return file_stat.st_dev, file_stat.st_ino


class _IdleSandbox(msgspec.Struct, frozen=True):
    sandbox: RunningSandbox
    key: PoolKey
    owner: str
    """The user whose task last used the sandbox. Empty for a spare that nobody has used."""
    idle_since: float


class SandboxPool:
    """Keeps sandboxes between tasks. Thread-safe, provided that each slot has one task at a time."""

    def __init__(
        self,
        start_sandbox: Callable[[PoolKey], RunningSandbox],
        clock: Clock,
        idle_ttl: float = IDLE_TTL_SECONDS,
    ) -> None:
        self._start_sandbox = start_sandbox
        self._clock = clock
        self._idle_ttl = idle_ttl
        self._changed = threading.Condition()
        self._used: dict[PoolKey, _IdleSandbox] = {}
        self._spares: dict[int, _IdleSandbox] = {}
        self._spare_requests: dict[int, PoolKey] = {}
        self._to_destroy: list[RunningSandbox] = []
        self._worker: threading.Thread | None = None
        self._closed = False
        self.keeps_spares = True
        """False if no other task follows, for which a sandbox could be started in advance."""
        self.reuse_count = 0
        """The number of tasks that reused an earlier task's sandbox."""

    def choose_ready_key(self, key: PoolKey, owner: str) -> PoolKey:
        """Return the key if a sandbox with its cached modules is ready, or else one that needs no new cache.

        If the owner's runs follow each other closely, such a sandbox becomes the spare, for a later run.
        """
        plain_key = key.without_cache()
        with self._changed:
            used = self._used.get(key)
            spare = self._spares.get(key.slot)
            if (used and used.owner == owner) or (spare and spare.key == key):
                return key

            # A new spare with other modules is used, and so kept. If it were replaced, tasks that alternate
            # between two selections might never get either. A program does not see the difference.
            is_similar = spare and spare.key.without_cache() == plain_key
            if spare and is_similar and spare.key.preload.cached and spare.key not in self._used:
                return spare.key

            last = self._used.get(plain_key)
            now = self._clock.monotonic()
            is_busy = last and last.owner == owner and now - last.idle_since < _SPARE_TTL_SECONDS
            if is_busy and self.keeps_spares and not self._closed:
                if spare:
                    self._to_destroy.append(self._spares.pop(key.slot).sandbox)
                self._spare_requests[key.slot] = key
                self._wake_worker()
        return plain_key

    def acquire(
        self, key: PoolKey, owner: str, snapshot_fd: int | None, spare_key: PoolKey
    ) -> RunningSandbox:
        """Return a clean sandbox: the owner's last one on this slot, else the spare, else a new one.

        The owner's last one may still contain the files of ``snapshot_fd``. If the slot needs a new spare,
        that gets ``spare_key``. Raises SandboxError.
        """
        with self._changed:
            self._evict_unrelated(key, owner)
            last_used = self._used.pop(key, None)
        if last_used is not None and last_used.sandbox.prepare_for_reuse(snapshot_fd):
            self.reuse_count += 1
            return last_used.sandbox
        with self._changed:
            if last_used is not None:
                self._to_destroy.append(last_used.sandbox)
            spare = self._spares.pop(key.slot, None)
            if spare is not None and spare.key != key:
                self._to_destroy.append(spare.sandbox)
                spare = None
            # No spare is started for a sandbox with numpy or the test runner, because that is slow.
            if owner and self.keeps_spares and not self._closed and not key.preload.imported:
                self._spare_requests[key.slot] = spare_key
            self._wake_worker()
        return spare.sandbox if spare is not None else self._start_sandbox(key)

    def _evict_unrelated(self, key: PoolKey, owner: str) -> None:
        """Destroy the slot's used sandboxes, except those that similar tasks can reuse. Requires the lock."""
        for idle in [idle for idle in self._used.values() if idle.key.slot == key.slot]:
            is_useful = idle.key == key or (
                msgspec.structs.replace(idle.key, preload=key.preload) == key
                and not idle.sandbox.has_large_files
            )
            # A used sandbox never goes to another owner, even after a wipe.
            if idle.owner != owner or not is_useful:
                self._to_destroy.append(self._used.pop(idle.key).sandbox)
                self._wake_worker()

    def release(self, sandbox: RunningSandbox, key: PoolKey, owner: str) -> bool:
        """Wipe a sandbox and keep it for its owner. If this returns False, the caller must destroy it."""
        if not owner or not sandbox.wipe():
            return False
        sandbox.evict_confidential_pages()
        with self._changed:
            if self._closed:
                return False
            idle_since = self._clock.monotonic()
            if sandbox.has_large_files:
                # Backdate the sandbox, so that it expires sooner and frees the memory.
                idle_since -= max(0.0, self._idle_ttl - _LARGE_IDLE_TTL_SECONDS)
            self._used[key] = _IdleSandbox(sandbox, key, owner, idle_since)
            self._wake_worker()
        return True

    def close(self) -> None:
        """Destroy all pooled sandboxes. Idempotent. Raises SandboxError if one does not exit."""
        with self._changed:
            self._closed = True
            self._spare_requests.clear()
            self._changed.notify_all()
            worker = self._worker
        if worker is not None:
            worker.join()
        with self._changed:
            remaining = [*self._to_destroy, *(idle.sandbox for idle in self._idle_sandboxes())]
            self._to_destroy = []
            self._used.clear()
            self._spares.clear()
        for sandbox in remaining:
            sandbox.close()

    def _idle_sandboxes(self) -> list[_IdleSandbox]:
        return [*self._used.values(), *self._spares.values()]

    def _wake_worker(self) -> None:
        """Start or notify the background thread if it has work or sandboxes to expire. Requires the lock."""
        if self._closed or not (self._to_destroy or self._spare_requests or self._used):
            return
        if self._worker is None:
            self._worker = threading.Thread(
                target=self._run_worker, name="sandbox-pool", daemon=True
            )
            self._worker.start()
        if self._to_destroy or self._spare_requests:
            self._changed.notify_all()

    def _run_worker(self) -> None:
        while True:
            with self._changed:
                self._wait_for_work()
                if self._closed:
                    return
                self._evict_expired()
                to_destroy, self._to_destroy = self._to_destroy, []
                spare_requests, self._spare_requests = self._spare_requests, {}
            for key in spare_requests.values():
                self._start_spare(key)
            for sandbox in to_destroy:
                _close_or_log(sandbox)

    def _wait_for_work(self) -> None:
        while not (
            self._closed or self._to_destroy or self._spare_requests or self._expired_sandboxes()
        ):
            now = self._clock.monotonic()
            deadlines = [self._expires_at(idle) for idle in self._idle_sandboxes()]
            # A release does not wake this thread, but may bring a spare's deadline forward.
            latest = now + (_SPARE_TTL_SECONDS if self._spares else self._idle_ttl)
            self._clock.wait(self._changed, max(0.0, min([latest, *deadlines]) - now))

    def _expires_at(self, idle: _IdleSandbox) -> float:
        deadline = idle.idle_since + self._idle_ttl
        releases = [
            used.idle_since for key, used in self._used.items() if key.slot == idle.key.slot
        ]
        if idle.owner or not releases:
            return deadline
        return min(deadline, max(idle.idle_since, *releases) + _SPARE_TTL_SECONDS)

    def _expired_sandboxes(self) -> list[_IdleSandbox]:
        now = self._clock.monotonic()
        return [idle for idle in self._idle_sandboxes() if self._expires_at(idle) <= now]

    def _evict_expired(self) -> None:
        for idle in self._expired_sandboxes():
            if idle.owner:
                del self._used[idle.key]
            else:
                del self._spares[idle.key.slot]
            self._to_destroy.append(idle.sandbox)

    def _start_spare(self, key: PoolKey) -> None:
        with self._changed:
            if self._closed or key.slot in self._spares:
                return
        try:
            sandbox = self._start_sandbox(key)
        except (SandboxError, OSError) as error:  # the next task will hit and report it
            _log.warning(
                "Could not start a spare sandbox",
                extra={"action": "spare_failed", "slot": key.slot, "reason": str(error)},
            )
            return
        with self._changed:
            self._spares[key.slot] = _IdleSandbox(sandbox, key, "", self._clock.monotonic())
            self._changed.notify_all()


def _close_or_log(sandbox: RunningSandbox) -> None:
    try:
        sandbox.close()
    except SandboxError as error:
        _log.error(
            "Could not destroy a pooled sandbox",
            extra={"action": "sandbox_stuck", "reason": error.message},
        )

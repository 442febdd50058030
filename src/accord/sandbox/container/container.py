"""Controls and measures a container from outside.

Once the container runs, only ``Container.request`` needs the cooperation of its agent
(``guest.container.agent``).
"""

from __future__ import annotations

import contextlib
import errno
import functools
import json
import math
import os
import resource
import signal
import tempfile
import threading
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import IO, Any

import msgspec
import psutil

from accord.core.model.errors import Invalid, OwnLimitExceeded, SandboxError, Unavailable
from accord.core.model.limits import MIB
from accord.ports.clock import Clock
from accord.ports.sandbox import ImageRoot, Mount
from accord.sandbox.accounting import procfs
from accord.sandbox.accounting.container_cgroup import ContainerCgroup, open_entry_files
from accord.sandbox.container.kill_detector import KillDetector
from accord.sandbox.container.runtime import Runtime
from accord.sandbox.container.zygote import JobFailed, receive_response, send_request
from accord.sandbox.disk_budget import Measurement, count_spare_bytes
from accord.sandbox.guest.container.agent import OBSERVED_PATHS
from accord.sandbox.guest.process_tree import descendants
from accord.sandbox.launch import mounts
from accord.sandbox.uids import can_mount
from accord.sandbox.volume import Volume
from accord.system import disk, syscalls
from accord.system.linux_constants import O_PATH
from accord.system.syscalls import wait_for_exit

_AGENT_MEMORY_BYTES = 8 * MIB
_MEMORY_BYTES_PER_REQUEST_BYTE = 8
"""The agent decodes a request within the container's memory limit, and must not be killed for that."""
_KILL_INTERVAL_SECONDS = 0.05
_KILL_BURST_SECONDS = 2.0
"""For this long after a container reaches its memory limit, out-of-memory kills are attributed to it."""
_FULL_SHARE = 0.9
"""Above this part of a limit, the container counts as having reached it. Its usage is read a moment late."""
_FREEZE_TIMEOUT_SECONDS = 30.0
_FREEZE_POLL_SECONDS = 0.002


class ContainerSpec(msgspec.Struct, frozen=True, kw_only=True):
    """What a container consists of, and may use."""

    user: str
    """The Accord user who owns it."""
    memory_bytes: int
    disk_bytes: int
    processes: int = 4096
    """The limit on processes and threads together."""
    cores: Sequence[int] = ()
    """The container gets as much CPU time as these cores have, or any if there are none.

    It is pinned to them only if there is no cgroup to limit its time.
    """
    cpu_quota: float = 0.0
    """A lower limit than ``cores`` give, in cores, or 0. It needs a cgroup."""
    image: ImageRoot | None = None
    """The root file system, or None for the executor's own toolchains."""
    mounts: Sequence[Mount] = ()
    keeps_name_files: bool = False
    """True if the image's /etc/hosts and /etc/resolv.conf stay, because they come from a container."""
    is_confidential: bool = False
    """True if it sees hidden test cases, which must not stay in the page cache."""
    has_network: bool = False
    """True if the container gets a network interface. Nothing responds on it without a ``Router``."""
    is_network_optional: bool = False
    """True if the container starts without that interface where the kernel cannot provide one."""


class Container:
    """A running container. Thread-safe. Creating it raises AccordError or OSError.

    Its files can be measured and saved until ``close``, also after ``kill``.
    """

    def __init__(self, runtime: Runtime, spec: ContainerSpec, clock: Clock) -> None:
        self.spec = spec
        self._runtime = runtime
        self._clock = clock

        self._request_lock = threading.Lock()
        self._lock = threading.RLock()
        """This lock guards the descriptors and the freezer. Its holder never waits for the container."""
        self._is_closed = False
        self._is_killed = False
        self._freeze_count = 0
        self._frozen_at = 0.0
        self._frozen_seconds = 0.0

        self._explained_kill_count = 0
        self._explained_event_count = 0
        self._explained_until = 0.0
        self._memfd_bytes = 0
        self._polled_kill_count = 0

        self._cgroup: ContainerCgroup | None = None
        self._volume: Volume | None = None
        self._has_cpu_quota = False

        with contextlib.ExitStack() as stack:
            self.group = stack.enter_context(runtime.join_group(spec.user))
            state_dir = Path(tempfile.mkdtemp(dir=runtime.directory))
            stack.callback(runtime.delete, state_dir)
            self._files_dir = state_dir

            if runtime.has_volumes:
                self._volume = Volume(runtime.directory, spec.disk_bytes)
                stack.callback(self._volume.close)
                self._files_dir = self._volume.path
                stack.callback(runtime.delete, self._files_dir / "upper")
            if runtime.host.switches_uid:
                os.chown(
                    self._files_dir,
                    self.group.zygote.ids.first_uid,
                    self.group.zygote.ids.first_gid,
                )
            self._state_dir = f"{runtime.stage_directory()}/{state_dir.name}"

            if self.group.cgroup is not None:
                self._cgroup = self.group.cgroup.create_child(state_dir.name)
                stack.callback(self._cgroup.remove)
                self._cgroup.set_limits(
                    memory_bytes=spec.memory_bytes + _AGENT_MEMORY_BYTES,
                    processes=spec.processes + 1,
                )
                self._has_cpu_quota = self._cgroup.limit_cpus(spec.cpu_quota or len(spec.cores))
                if spec.is_confidential:
                    stack.callback(self._cgroup.evict_page_cache)
            if spec.cpu_quota and not self._has_cpu_quota:
                raise Invalid(
                    "The executor has no cgroup for a fraction of a CPU. Ask for whole CPUs."
                )

            self._start_agent(stack)
            self._cleanup = stack.pop_all()

    def _start_agent(self, cleanup: contextlib.ExitStack) -> None:
        self._connection = self.group.zygote.fork()
        cleanup.callback(self._connection.socket.close)
        with contextlib.ExitStack() as stack:
            fds = [
                stack.enter_context(
                    self._runtime.open_filter(
                        allow_inotify=allow,
                        has_volume=self.has_volume,
                        confidential=self.spec.is_confidential,
                    )
                )
                for allow in (False, True)
            ]
            fds += stack.enter_context(open_entry_files(self._cgroup))
            if self._volume is not None:
                fds.append(self._volume.mount_fd)

            try:
                started = send_request(self._connection, "start", fds, self._describe_options())
                cleanup.callback(started.close)
                response = receive_response(self._connection)
            except (Invalid, JobFailed) as error:
                raise SandboxError(f"The container did not start: {error.message}") from error
        cleanup.callback(response.close)

        self.router_fds = tuple(started.fds)
        """The sockets for a ``Router``, if it has a network."""
        self.close_router_fds = started.close
        """Closes them before the container ends, to save descriptors. A ``Router`` has its own copies."""
        self._observed_fds = dict(zip(OBSERVED_PATHS, response.fds, strict=True))
        self._free_dev_inodes = os.statvfs(self._observed_fds["/dev"]).f_ffree
        self._kill_detector = KillDetector(Path(f"/proc/self/fd/{self._observed_fds['/proc']}"))
        self.pid = response.pid
        self._pidfd = syscalls.pidfd_open(self.pid)
        cleanup.callback(os.close, self._pidfd)

    def _describe_options(self) -> dict[str, Any]:
        spec = self.spec
        spawner = self._runtime.host.spawner
        ids = self.group.zygote.ids
        is_pinned = spec.cores and not self._has_cpu_quota

        host_mounts = list(spec.mounts)
        layers: list[str] = []
        links: dict[str, str] = {}
        binds: list[tuple[str, str, bool]] = []
        if spec.image is None:
            paths, links = _list_system_paths()
            binds = [(path, path, False) for path in paths]
            host_mounts = [*self._runtime.host.interpreter_mounts, *host_mounts]
        else:
            directory = spec.image.directory
            if spawner.switches_uids and can_mount():
                directory = spawner.stage_shifted(
                    directory, self._runtime.ids.first_uid, ids.first_uid, ids.count
                )
            else:
                directory = spawner.stage_path(directory)
            layers = [f"{directory}/{name}" for name in spec.image.layers]

        for mount in host_mounts:
            target = mounts.validate_mount(mount)
            binds.append((spawner.stage_path(mount.source), target, mount.writable))

        return {
            "state_dir": self._state_dir,
            "has_volume": self.has_volume,
            "layers": layers,
            "mounts": binds,
            "links": links,
            "keeps_name_files": spec.keeps_name_files,
            "has_network": spec.has_network,
            "is_network_optional": spec.is_network_optional,
            "id_count": ids.count,
            "cores": sorted(spec.cores if is_pinned else os.sched_getaffinity(0)),
            "memory_bytes": spec.memory_bytes,
            "max_processes": spec.processes,
            "max_user_processes": _count_max_processes() // 2,
        }

    def request(
        self, name: str, fds: Sequence[int] = (), **arguments: object
    ) -> tuple[Any, list[int]]:
        """Send a request to the agent, and return the result and the file descriptors of its response.

        This waits while the agent is frozen. Raises Invalid if the request or one of the container's own
        limits is at fault, JobFailed for any other failure, and SandboxError if the container is lost.
        """
        max_bytes = self.spec.memory_bytes // _MEMORY_BYTES_PER_REQUEST_BYTE
        try:
            with self._request_lock:
                response = send_request(self._connection, name, fds, arguments, max_bytes=max_bytes)
        except Invalid:
            self.check_files()  # a damaged volume may lack files, or have become read-only
            raise
        except JobFailed as error:
            if limit := self._name_reached_limit(error.errno):
                raise Invalid(f"{error.message} The container is at its {limit} limit.") from None
            raise
        return json.loads(response.fields[0]), response.fds

    def _name_reached_limit(self, error_number: int) -> str | None:
        """Return the container's own limit that explains an error, or None if the machine must."""
        with self._while_open():
            if error_number == errno.ENOSPC and self._volume and self._volume.is_full():
                return "disk"
            if self._cgroup is None:
                return None
            if error_number == errno.EAGAIN and (
                self._cgroup.count_processes() > _FULL_SHARE * self.spec.processes
            ):
                return "process"
            if error_number == errno.ENOMEM and (
                self._cgroup.read_memory_bytes() > _FULL_SHARE * self.spec.memory_bytes
                or self._cgroup.count_limit_events()
            ):
                return "memory"
        return None

    @contextlib.contextmanager
    def _while_open(self) -> Iterator[None]:
        with self._lock:
            if self._is_closed:
                raise SandboxError("Its sandbox has ended.")
            yield

    # -- processes ---------------------------------------------------------------------------

    @property
    def is_alive(self) -> bool:
        """False once all processes are gone, including the agent."""
        with self._lock:
            return not self._is_closed and not wait_for_exit(self._pidfd, 0)

    def count_process_trees(self) -> int:
        """Return the number of the agent's children. Every other process descends from one of them."""
        try:
            return len(Path(f"/proc/{self.pid}/task/{self.pid}/children").read_bytes().split())
        except (FileNotFoundError, ProcessLookupError):
            return 0

    def has_memory_objects(self) -> bool:
        """Return whether the container has state that cannot be saved: IPC objects, or new files in /dev."""
        with self._while_open():
            if os.statvfs(self._observed_fds["/dev"]).f_ffree != self._free_dev_inodes:
                return True
            for path in ("/dev/shm", "/dev/mqueue"):  # noqa: S108 - the container's
                with os.scandir(self._observed_fds[path]) as entries:
                    if any(entries):
                        return True
            return any(map(self._read_ipc_table, ("shm", "msg", "sem")))

    def _read_ipc_table(self, name: str) -> list[bytes]:
        """Return one line for each System V object of a kind."""
        with open(self._observed_fds[f"/proc/sysvipc/{name}"], "rb", closefd=False) as file:
            file.seek(0)
            return file.readlines()[1:]

    @property
    def can_freeze(self) -> bool:
        return self._cgroup is not None and self._cgroup.can_freeze

    @property
    def is_frozen(self) -> bool:
        return bool(self._freeze_count)

    @contextlib.contextmanager
    def freeze(self) -> Iterator[None]:
        """Suspend all processes during the block, if ``can_freeze``. Blocks may overlap."""
        cgroup = self._cgroup
        if cgroup is None or not cgroup.can_freeze:
            yield
            return
        with self._lock:
            if not self._freeze_count:
                self._frozen_at = self._clock.monotonic()
            self._freeze_count += 1
        try:
            self._wait_until_frozen(cgroup)
            yield
        finally:
            with self._lock:
                self._freeze_count -= 1
                if not self._freeze_count:
                    self._frozen_seconds += self._clock.monotonic() - self._frozen_at
                    if not self._is_killed:
                        cgroup.thaw()

    def read_running_time(self) -> float:
        """Return monotonic seconds that stand still while the container is frozen."""
        with self._lock:
            now = self._frozen_at if self._freeze_count else self._clock.monotonic()
            return now - self._frozen_seconds

    def _wait_until_frozen(self, cgroup: ContainerCgroup) -> None:
        deadline = self._clock.monotonic() + _FREEZE_TIMEOUT_SECONDS
        while self._clock.monotonic() < deadline:
            with self._lock:
                if self._is_killed:
                    return
                cgroup.freeze()
                if cgroup.is_frozen():
                    return
            self._clock.sleep(_FREEZE_POLL_SECONDS)
        raise Unavailable("The workspace's processes could not be suspended in time. Try again.")

    def kill(self) -> None:
        """Kill all processes, and return only when they are gone."""
        with self._lock:
            if self._is_closed:
                return
            self._is_killed = True
            with contextlib.suppress(ProcessLookupError):
                syscalls.pidfd_send_signal(self._pidfd, signal.SIGKILL)
        while self.is_alive:
            # The agent's exit would kill the others too, but it may have to wait behind them for the CPU.
            proc_fd = self._observed_fds["/proc"]
            for name in filter(str.isdigit, os.listdir(proc_fd)):  # noqa: PTH208 - a descriptor
                with contextlib.suppress(OSError), contextlib.ExitStack() as stack:  # it has ended
                    process_fd = os.open(name, os.O_RDONLY, dir_fd=proc_fd)
                    stack.callback(os.close, process_fd)
                    syscalls.pidfd_send_signal(process_fd, signal.SIGKILL)
            if self._cgroup is not None:
                self._cgroup.thaw()
            wait_for_exit(self._pidfd, _KILL_INTERVAL_SECONDS)

    def close(self) -> None:
        """Kill all processes and delete the files. No other thread may be in ``kill``."""
        self.kill()
        with self._request_lock, self._lock:
            self._is_closed = True
            self._connection.socket.close()
        self._cleanup.close()

    # -- memory and CPU ----------------------------------------------------------------------

    @property
    def has_cgroup(self) -> bool:
        return self._cgroup is not None

    def read_cpu_seconds(self) -> float:
        with self._while_open():
            if self._cgroup is not None:
                return self._cgroup.read_cpu_seconds()
        return procfs.measure_cpu_seconds([self.pid, *descendants(self.pid)])

    def read_memory_bytes(self) -> int:
        """Return the private and shared memory in use, including /dev/shm."""
        with self._while_open():
            if self._cgroup is not None:
                return self._cgroup.read_memory_bytes()
            shm = os.statvfs(self._observed_fds["/dev/shm"])  # noqa: S108 - the container's
            shared_bytes = (shm.f_blocks - shm.f_bfree) * shm.f_frsize + self._memfd_bytes
            # The last two columns are a segment's bytes in memory and in swap.
            shared_bytes += sum(
                int(size) for line in self._read_ipc_table("shm") for size in line.split()[-2:]
            )
        pids = list(descendants(self.pid))
        return procfs.measure_memory(pids, self.spec.memory_bytes, 0, shared_bytes)

    def enforce_memory_limit(self) -> None:
        """Without a cgroup, kill the largest process if the limit is exceeded, as the kernel would.

        Raises OwnLimitExceeded if it is exceeded without any process.
        """
        if self.read_memory_bytes() <= self.spec.memory_bytes:
            return
        # The in-memory files (memfds) may have been closed since they were measured.
        if self._memfd_bytes:
            self.measure_deleted_files()
        sizes: dict[psutil.Process, int] = {}
        for pid in descendants(self.pid):
            with contextlib.suppress(psutil.NoSuchProcess):
                process = psutil.Process(pid)
                sizes[process] = process.memory_info().rss
        if self.read_memory_bytes() <= self.spec.memory_bytes:
            return
        if not sizes:
            raise OwnLimitExceeded("Its shared memory exceeded its memory limit.")
        self._polled_kill_count += 1
        with contextlib.suppress(psutil.NoSuchProcess):
            max(sizes, key=sizes.__getitem__).kill()

    def count_memory_kills(self, command_pids: Collection[int]) -> int:
        """Return how many processes were killed because the container reached its memory limit.

        Raises SandboxError if the kernel has killed one because the machine ran out of memory. Without
        a cgroup, such kills are detected by sampling, so call this often. Sampling ignores
        ``command_pids``, because the caller sees their exit status.
        """
        with self._while_open():
            if self._cgroup is None:
                self._kill_detector.sample(command_pids)
                if self._kill_detector.has_detected_kill:
                    raise SandboxError("A process ended while its executor ran out of memory.")
                return self._polled_kill_count
            count = self._cgroup.count_oom_kills()
            if count > self._explained_kill_count:
                now = self._clock.monotonic()
                if (events := self._cgroup.count_limit_events()) > self._explained_event_count:
                    self._explained_event_count = events
                    self._explained_until = now + _KILL_BURST_SECONDS
                if now >= self._explained_until:
                    raise SandboxError("Its executor ran out of memory.")
                self._explained_kill_count = count
        return count

    def has_ended_at_memory_limit(self) -> bool:
        """Return whether the agent has just ended while the kernel killed at the container's own limit.

        The kernel kills the agent if killing the others frees too little, as with shared memory.
        """
        if self._cgroup is None:
            return False
        try:
            self.count_memory_kills(())
        except SandboxError:  # it is closed, or the machine lacks memory
            return False
        # The agent's connection breaks a moment before its exit is visible.
        deadline = self._explained_until
        while not self._is_killed and self._clock.monotonic() < deadline:
            if not self.is_alive:
                return True
            self._clock.sleep(_KILL_INTERVAL_SECONDS)
        return False

    # -- files -------------------------------------------------------------------------------

    @property
    def has_volume(self) -> bool:
        """True if the files have a file system of their own, so that ``measure_disk`` is exact and fast."""
        return self._volume is not None

    @property
    def can_limit_writes(self) -> bool:
        return self._volume is not None and self._volume.can_limit_writes

    def limit_writes(self) -> None:
        """If ``can_limit_writes``, make the disk full at its limit from now on. Raises OSError."""
        with self._while_open():
            if self._volume is not None and self.can_limit_writes:
                self._volume.limit_writes()

    def make_room(self) -> None:
        """After ``limit_writes``, let a full disk take a little more. Raises OSError."""
        with self._while_open():
            if self._volume is not None and self.can_limit_writes:
                self._volume.make_room()

    def check_files(self) -> None:
        """Raise SandboxError if the kernel has failed to write some of the files to the disk."""
        with self._while_open():
            if self._volume is not None and self._volume.is_damaged():
                raise SandboxError("Its executor's disk was full or has failed.")

    def measure_deleted_files(self) -> Measurement:
        """Return the disk usage of deleted files that are still open, and update ``_memfd_bytes``."""
        with self._while_open():
            proc_fd = os.dup(self._observed_fds["/proc"])
        try:
            disk_bytes, inodes, self._memfd_bytes, is_incomplete = self.group.zygote.run(
                "measure_deleted", [proc_fd]
            )
        finally:
            os.close(proc_fd)
        return Measurement(disk_bytes, is_incomplete, inodes=inodes)

    def measure_disk(self) -> Measurement:
        """Return the disk usage of the container's files.

        Raises OwnLimitExceeded if they are nested too deep, or else SandboxError or OSError.
        """
        if self._volume is not None:
            with self._while_open():
                return self._volume.measure()
        try:
            used_bytes, inodes, has_changed = self.group.zygote.run(
                "measure", path=f"{self._state_dir}/upper", max_bytes=self.spec.disk_bytes
            )
            if not self.count_process_trees():
                return Measurement(used_bytes, inodes=inodes)
            deleted = self.measure_deleted_files()
        except Invalid as error:
            raise OwnLimitExceeded(error.message) from error
        return Measurement(
            used_bytes + deleted.used_bytes,
            has_changed or deleted.is_incomplete,
            inodes=inodes + deleted.inodes,
        )

    @property
    def disk_path(self) -> Path:
        """A directory on the disk that holds the container's files."""
        return self._runtime.directory

    def create_temp_file(self) -> IO[bytes]:
        """Return a nameless file on the executor's disk, which the container cannot reach."""
        return tempfile.TemporaryFile(dir=self._runtime.directory)

    def save(
        self,
        old_index: IO[bytes],
        new_index: IO[bytes],
        layer: IO[bytes] | None,
        *,
        verifies: bool = False,
        max_layer_bytes: float = math.inf,
        stop: threading.Event | None = None,
    ) -> bool:
        """List the container's files in ``new_index``, and archive the changes since ``old_index``.

        ``old_index`` may be an empty file. The tar archive is written to ``layer``, unless that is
        None. Exceeding ``max_layer_bytes``, or setting ``stop``, makes the job fail.

        Return whether there are changes. Raises Invalid if the files exceed a limit, and with ``verifies``
        if one changes meanwhile. Otherwise raises like ``request``, or OSError.
        """
        space = disk.measure(self._runtime.directory)
        own_max_bytes = 2 * self.spec.disk_bytes
        max_bytes = int(min(own_max_bytes, max_layer_bytes, max(MIB, count_spare_bytes(space))))

        os.lseek(old_index.fileno(), 0, os.SEEK_SET)
        fds = [file.fileno() for file in (old_index, new_index, layer) if file is not None]
        with self._runtime.open_filter() as filter_fd, contextlib.ExitStack() as stack:
            with self._while_open():
                state_fd = os.open(self._files_dir, O_PATH)
            stack.callback(os.close, state_fd)

            try:
                has_changes = self.group.zygote.run(
                    "save",
                    [filter_fd, state_fd, *fds],
                    self.group.jobs_cgroup,
                    stop,
                    memory_bytes=self.spec.memory_bytes,
                    verifies=verifies,
                    max_bytes=max_bytes,
                )
            except JobFailed as error:
                if error.errno == errno.EFBIG and max_bytes == own_max_bytes:
                    raise Invalid("Their archive exceeds twice the disk limit.") from None
                raise

        self.check_files()
        return bool(has_changes)


def _list_system_paths() -> tuple[list[str], dict[str, str]]:
    """Return the host's paths that a container without an image mounts, and the links that it copies."""
    paths = [path for path in mounts.exposed_etc_paths() if Path(path).exists()]
    links = {"/etc/os-release": "../usr/lib/os-release"}
    for path in (Path("/", name) for name in ("usr", *mounts.SYSTEM_DIRS)):
        if path.is_symlink():
            links[str(path)] = str(path.readlink())
        elif path.is_dir():
            paths.append(str(path))
    return paths, links


@functools.cache
def _count_max_processes() -> int:
    """Return how many processes and threads the executor can have at most."""
    limits = [
        int(Path("/proc/sys/kernel", name).read_text()) for name in ("pid_max", "threads-max")
    ]
    limits.append(resource.getrlimit(resource.RLIMIT_NPROC)[0])
    return min(limit for limit in limits if limit != resource.RLIM_INFINITY)

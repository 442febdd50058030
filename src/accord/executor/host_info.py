"""The host information that an executor reports, and the lock on its data directory."""

from __future__ import annotations

import functools
import hashlib
import platform
import socket
import time
import zlib
from collections.abc import Mapping
from pathlib import Path

from accord import __version__
from accord.config import ExecutorSettings
from accord.core.model import ids
from accord.core.model.errors import Corrupt, Invalid, NameTaken
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.images import IMAGE_ARCHITECTURES
from accord.core.model.installations import MIN_GLIBC_VERSION
from accord.core.scheduling.executor import ExecutorInfo, Isolation
from accord.core.scheduling.matching import ExecutorResources
from accord.ports.clock import IdGenerator
from accord.system.disk import replace_file
from accord.system.locks import FileLock

_BENCHMARK_RUNS = 5
_REFERENCE_CPU_SECONDS = 0.014
"""The CPU time that one benchmark run takes on a typical core."""


def lock_data_directory(directory: Path) -> FileLock:
    """Return the acquired lock of an executor's data directory. Raises NameTaken."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    lock = FileLock(directory / "lock")
    if not lock.acquire():
        raise NameTaken(
            f"Another executor runs on {directory}. Stop it, or give this executor another data "
            "directory and another name."
        )
    return lock


def load_instance_key(directory: Path, ids: IdGenerator) -> str:
    """Return the key that identifies this installation across restarts, creating it on first use.

    Raises Corrupt if the key file is empty.
    """
    path = directory / "instance_key"
    if not path.exists():
        replace_file(path, ids.new_token()[1].encode())
    key = path.read_text(encoding="ascii", errors="replace").strip()
    if not key:
        raise Corrupt(f"{path} is empty. Remove it. The executor creates a new one.")
    return key


def identify_directory(directory: Path) -> str:
    """Return an id that differs for each copy of a directory, and after each reboot.

    ``lock_data_directory`` therefore guarantees that no two running executors have the same id.
    """
    status = directory.stat()
    boot_id = _read_text_or_empty("/proc/sys/kernel/random/boot_id")
    return f"{boot_id}:{status.st_dev}:{status.st_ino}"


def executor_name(settings: ExecutorSettings) -> ExecutorName:
    """Return the configured name, or else the host name. Raises Invalid if the configured name is invalid."""
    if settings.name:
        return ExecutorName(ids.validate_name(settings.name, "node.name"))
    try:
        return ExecutorName(ids.validate_name(socket.gethostname()[:64]))
    except Invalid:
        return ExecutorName("executor")


def executor_info(
    settings: ExecutorSettings,
    capacity: ExecutorResources,
    *,
    key: str,
    registration: RegistrationId,
    languages: Mapping[str, str],
    isolation: Isolation,
    directory_id: str = "",
    disk: int | None = None,
    network: bool = False,
    no_route_reason: str = "",
    no_images_reason: str = "",
    container_features: tuple[str, ...] = (),
) -> ExecutorInfo:
    """Return the description that the executor registers with the judicator."""
    return ExecutorInfo(
        name=executor_name(settings),
        instance_key=key,
        directory_id=directory_id,
        registration=registration,
        owner=settings.owner,
        address=socket.gethostname(),
        tags=settings.tags,
        languages=dict(languages),
        os=_os_description(),
        cpu=_cpu_model(),
        cores=capacity.cores,
        memory=capacity.memory,
        disk=disk,
        slots=capacity.slots,
        isolation=isolation,
        version=__version__,
        network=network,
        no_route_reason=no_route_reason,
        image_architecture="" if no_images_reason else IMAGE_ARCHITECTURES[platform.machine()],
        toolchain_architecture=find_toolchain_architecture(isolation),
        no_images_reason=no_images_reason,
        container_features=() if no_images_reason else container_features,
        benchmark=settings.benchmark or measure_core_speed(),
    )


def find_toolchain_architecture(isolation: Isolation) -> str:
    """Return the CPU architecture, or an empty string if installed toolchains cannot run here."""
    library, version = platform.libc_ver()
    can_mount = isolation.level.startswith("bwrap")
    if not can_mount or library != "glibc":
        return ""
    if tuple(map(int, version.split(".")[:2])) < MIN_GLIBC_VERSION:
        return ""
    return IMAGE_ARCHITECTURES.get(platform.machine(), "")


@functools.cache
def measure_core_speed() -> float:
    """Return the relative speed of a core, about 1 on a typical server. The first call takes about 0.1 s."""
    return round(_REFERENCE_CPU_SECONDS / min(_time_benchmark() for _ in range(_BENCHMARK_RUNS)), 3)


def _time_benchmark() -> float:
    start = time.thread_time()
    data = b"accord" * 10_000
    for _ in range(4):
        data = hashlib.sha256(data).digest() + zlib.compress(data, 6) + data[:60_000]
    total = 0
    for number in range(150_000):
        total = (total * 31 + number) & 0xFFFFFFFF
    return max(time.thread_time() - start, 1e-6)


def _os_description() -> str:
    try:
        distribution = platform.freedesktop_os_release().get("PRETTY_NAME", "Linux")
    except OSError:
        distribution = "Linux"
    return f"{distribution}, {platform.system()} {platform.release()}, {platform.machine()}"


def _cpu_model() -> str:
    for line in _read_text_or_empty("/proc/cpuinfo").splitlines():
        key, _, value = line.partition(":")
        if key.strip() == "model name":
            return value.strip()
    return platform.machine()


def _read_text_or_empty(path: str) -> str:
    try:
        return Path(path).read_text(encoding="utf-8", errors="replace").strip()
    except OSError:
        return ""

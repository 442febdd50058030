"""Unpacks the archives of a task's Python packages or image for the environment cache.

The archives are untrusted, so they are parsed only inside sandboxes.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from accord.core.model.errors import Invalid, NoSpace, SandboxError, Starved
from accord.core.model.limits import MIB, MIN_LIMITS, Limits
from accord.core.scheduling.executor import SETUP_SLOT
from accord.executor.cache.precompiled import mount_for
from accord.executor.cache.unpacked import package_variables
from accord.executor.stopping import Stopped
from accord.executor.toolchains import sandbox_env
from accord.ports.clock import Clock
from accord.ports.sandbox import Command, CommandResult, Mount, OutputSink, SandboxProvider
from accord.sandbox.guest.unpack_layer import (
    EXIT_BAD_ARCHIVE,
    EXIT_NO_SPACE,
    EXIT_OVER_BUDGET,
    MAX_MEMORY_BYTES,
    LayerLimits,
)
from accord.sandbox.launch.code_bundle import read_source
from accord.sandbox.launch.mounts import PACKAGES_MOUNT_POINT
from accord.system.disk import DiskAmount

ARCHIVE_NAME = "archive"
FILES_NAME = "files"
"""The names of the archive and of its unpacked files within a staging directory."""
_SANDBOX_DISK_BYTES = MIB
_COMPILE_MEMORY_BYTES = 512 * MIB
"""This limit, like that of unpacking, is within the memory that the smallest task reserves."""
_MAX_UNPACKS = 6
_MAX_UNPACKS_PER_USER = 2
_STOP_CHECK_SECONDS = 0.2
_MAX_BYTECODE_BYTES = 512 * MIB
_MAX_COMPILE_SECONDS = 300.0
_MAX_DISK_WAIT_SECONDS = 300.0
_COMPILE_BYTECODE_SCRIPT = """
import glob, importlib.util, os, py_compile, sys, tarfile
os.chdir(sys.argv[1])
if not any(glob.iglob("**/*.pyc", recursive=True)):
    with tarfile.open(fileobj=sys.stdout.buffer, mode="w|") as tar:
        for path in glob.iglob("**/*.py", recursive=True):
            mode = py_compile.PycInvalidationMode.UNCHECKED_HASH
            if py_compile.compile(path, os.environ["HOME"] + "/pyc", quiet=2, invalidation_mode=mode):
                tar.add(os.environ["HOME"] + "/pyc", importlib.util.cache_from_source(path))
"""
"""A script that writes a tar archive of the packages' bytecode, unless they already include bytecode."""


class BadEnvironment(Invalid):
    """The bytes of an environment's archive prove that it cannot be unpacked.

    This is the only failure that may be remembered.
    """

    def __init__(self, message: str) -> None:
        super().__init__(message, field="environment")


class OverBudget(NoSpace):
    """An archive's files take more than was reserved for them: at least ``needed``."""

    def __init__(self, message: str, needed: DiskAmount = DiskAmount()) -> None:
        super().__init__(message)
        self.needed = needed


def parse_outcome(subject: str, exit_code: int | None, output: str) -> DiskAmount:
    """Return what ``guest.unpack_layer`` has counted, or raise the error for which its exit code stands.

    ``subject`` starts the message.
    """
    if exit_code == EXIT_BAD_ARCHIVE:
        raise BadEnvironment(f"{subject}: {output}. Change that, and create it again.")
    if exit_code == EXIT_NO_SPACE:
        raise NoSpace(f"{subject}, because the executor's disk is full.")
    if exit_code not in (0, EXIT_OVER_BUDGET):
        raise SandboxError(f"{subject}: {output}")

    amount = DiskAmount(*map(int, output.split()))
    if exit_code == EXIT_OVER_BUDGET:
        raise OverBudget(f"{subject} within the room that was reserved for it.", amount)
    return amount


class Permits:
    """Limits concurrent work, such as unpacking layers, in all and for each user. Thread-safe."""

    def __init__(
        self, clock: Clock, max_count: int = _MAX_UNPACKS, max_per_user: int = _MAX_UNPACKS_PER_USER
    ) -> None:
        self._clock = clock
        self._max_count = max_count
        self._max_per_user = max_per_user
        self._released = threading.Condition()
        self._counts: Counter[str] = Counter()

    @contextmanager
    def hold(
        self, user: str, stop: threading.Event, is_urgent: Callable[[], bool] = lambda: False
    ) -> Iterator[None]:
        """Hold a permit during the block. Raises Stopped.

        Work without a ``user`` needs none, and urgent work does not wait for one.
        """
        if not user:
            yield
            return
        with self._released:
            while not is_urgent() and (
                self._counts[user] >= self._max_per_user or self._counts.total() >= self._max_count
            ):
                if stop.is_set():
                    raise Stopped
                self._clock.wait(self._released, _STOP_CHECK_SECONDS)
            self._counts[user] += 1
        try:
            yield
        finally:
            with self._released:
                self._counts -= Counter([user])
                self._released.notify_all()


class Unpacker:
    """Unpacks the archives of one environment, within ``cpu_seconds`` in all.

    Each method works on a staging directory. They raise BadEnvironment, also for an archive that needs more
    CPU time; Starved if the machine is too busy or its disk hangs; OverBudget, NoSpace, Stopped and
    SandboxError.
    """

    def __init__(
        self,
        name: str,
        provider: SandboxProvider,
        cpu_seconds: float,
        stop: threading.Event,
        user: str = "",
    ) -> None:
        self.user = user
        self._name = name
        self._provider = provider
        self._max_cpu_seconds = self.cpu_seconds_left = cpu_seconds
        self.stop = stop

    def measure(self, staging: Path, max_bytes: int) -> DiskAmount:
        """Check the archive without writing anything, and return roughly what its files need.

        Links and whiteouts can make them take more.
        """
        return self._run_script("measure", staging, LayerLimits(max_bytes))

    def unpack_packages(self, staging: Path, limits: LayerLimits) -> DiskAmount:
        return self._run_script("packages", staging, limits)

    def unpack_layer(
        self, staging: Path, limits: LayerLimits, lower_layers: Sequence[Path]
    ) -> DiskAmount:
        """Unpack an image's layer. ``lower_layers`` share one parent directory; the lowest comes first."""
        return self._run_script("image", staging, limits, lower_layers)

    def compile_bytecode(self, staging: Path, slot: int) -> bool:
        """Replace the archive with one of the unpacked packages' bytecode. Return whether there is any.

        The packages' mount is read-only, so Python would otherwise compile them on every run. The
        packages may bring their own interpreter, which is untrusted code, so it runs as the task
        would, and can write only to a pipe.
        """
        mount = self._mount(staging / FILES_NAME, PACKAGES_MOUNT_POINT)
        root = mount.target or mount.source
        env = sandbox_env(package_variables(mount, sandbox_env()["PATH"]))
        seconds = min(_MAX_COMPILE_SECONDS, self.cpu_seconds_left / 2)
        limits = Limits(
            wall=seconds, cpu=seconds, memory=_COMPILE_MEMORY_BYTES, output=_MAX_BYTECODE_BYTES
        )
        argv = ("python3", "-IB", "-c", _COMPILE_BYTECODE_SCRIPT, root)
        with (staging / ARCHIVE_NAME).open("wb") as archive:

            def write(chunk: bytes) -> None:
                archive.write(chunk)

            command = Command(argv=argv, env=env, limits=limits)
            result = self._run(command, slot, limits.disk, [mount], write, lambda _: None)
            # A failure is harmless: modules without bytecode just import more slowly.
            return result.exit_code == 0 and result.limit is None and archive.tell() > 0

    def _run_script(
        self, action: str, staging: Path, limits: LayerLimits, lower_layers: Sequence[Path] = ()
    ) -> DiskAmount:
        mounts = [self._mount(staging, "/staging", writable=True)]
        root = mounts[0].target or mounts[0].source
        paths = [f"{root}/{FILES_NAME}", *(f"/layers/{path.name}" for path in lower_layers[::-1])]
        if lower_layers:
            mounts.append(self._mount(lower_layers[0].parent, "/layers"))

        script = read_source("accord.sandbox.guest.unpack_layer")
        arguments = (action, f"{root}/{ARCHIVE_NAME}", limits.encode(), *paths)
        seconds = self.cpu_seconds_left
        command = Command(
            argv=(self._provider.python, "-I", "-S", "-c", script, *arguments),
            env=sandbox_env(),
            limits=Limits(
                wall=seconds + _MAX_DISK_WAIT_SECONDS,
                cpu=seconds,
                memory=MAX_MEMORY_BYTES,
                file=1 << 50,
                open_files=1024,
            ),
        )

        stdout = bytearray()
        stderr = bytearray()
        result = self._run(
            command, SETUP_SLOT, _SANDBOX_DISK_BYTES, mounts, stdout.extend, stderr.extend
        )
        return self._parse_result(
            result, (stdout or stderr[-500:]).decode(errors="replace").strip()
        )

    def _parse_result(self, result: CommandResult, output: str) -> DiskAmount:
        subject = f"The environment {self._name} cannot be unpacked"
        # Unpacking never sleeps, so only a slow disk can make it reach the wall time limit.
        if result.limit == "wall":
            raise Starved(f"{subject} in time, because the executor's disk does not respond.")

        reason_by_limit: dict[str | None, str] = {
            "cpu": f"it takes more than {self._max_cpu_seconds:.0f} s of CPU time",
            "memory": "its headers are too large",
        }
        if result.limit in reason_by_limit:
            return parse_outcome(subject, EXIT_BAD_ARCHIVE, reason_by_limit[result.limit])
        return parse_outcome(subject, result.exit_code, output)

    def _run(
        self,
        command: Command,
        slot: int,
        disk: int,
        mounts: Sequence[Mount],
        stdout: OutputSink,
        stderr: OutputSink,
    ) -> CommandResult:
        sandbox = self._provider.open(slot, disk, mounts)
        try:
            result = sandbox.run(command, stdout, stderr, self.stop)
        finally:
            sandbox.close()
        if result.killed:
            raise Stopped
        self.charge(result.cpu_time)
        return result

    def charge(self, cpu_seconds: float) -> None:
        """Subtract the time of one step from ``cpu_seconds_left``."""
        self.cpu_seconds_left = max(MIN_LIMITS.cpu, self.cpu_seconds_left - cpu_seconds)

    def _mount(self, directory: Path, target: str, *, writable: bool = False) -> Mount:
        mount = mount_for(self._provider, directory, target)
        return Mount(source=mount.source, target=mount.target, writable=writable)

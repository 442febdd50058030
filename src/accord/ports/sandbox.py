"""The sandbox in which untrusted code runs.

A provider opens sandboxes. Each serves one task (compile step, then execute step) and is then closed.
Nothing outside ever opens a path inside a sandbox: files go in and out as bytes, through the sandbox's
init process. Keeping sandboxes warm and reusing them is up to the implementation.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Protocol

import msgspec

from accord.core.model.limits import MAX_IN_MEMORY_DISK_BYTES, Limits
from accord.core.model.output_files import DroppedFile
from accord.core.scheduling.executor import Isolation

OutputSink = Callable[[bytes], None]
"""A callback that receives output as it is produced. It is called from one thread at a time, and
must not block for long.
"""


class Mount(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A host path that is visible in the sandbox, read-only by default."""

    source: str
    target: str = ""
    """The path in the sandbox. Empty means the same as ``source``."""
    writable: bool = False


class Preload(msgspec.Struct, frozen=True, kw_only=True):
    """Python modules that a sandbox may import once for all its programs. They are never a user's code.

    Their memory does not count against a program's limit.
    """

    imported: tuple[str, ...] = ()
    """Modules that each program will import. They are in its ``sys.modules`` and its peak memory."""
    cached: tuple[str, ...] = ()
    """Modules of the standard library, which a program does not see unless it imports them."""
    is_optional: bool = False
    """True if the program runs only once, and so must not wait for the cache. It then gets one only if its
    user has just run other programs on this slot.
    """
    has_fixed_hashes: bool = False
    """True if the programs set ``FIXED_HASH_ENV``. A fork server must then start with it too."""


class ImageRoot(msgspec.Struct, frozen=True, kw_only=True):
    """Unpacked layers that replace the host's files as the root of a sandbox."""

    directory: str
    layers: tuple[str, ...]
    """Names of directories in ``directory``, the lowest layer first. They have one owner, and deletions are
    overlayfs whiteouts.
    """


class MemoryBudget(msgspec.Struct, frozen=True):
    """The bytes of memory that an executor can give a command, whatever its limits are."""

    offered: int
    """The memory that the executor offers to all its tasks."""
    reserved: int
    """A command may use more memory than this only while the machine has some to spare. Otherwise it is
    killed, and ``Sandbox.run`` raises MemoryShortage.
    """

    @property
    def maximum(self) -> int:
        """A command whose memory and files in memory together exceed this has hit its memory limit."""
        return self.offered + min(MAX_IN_MEMORY_DISK_BYTES, self.offered // 2)


class Command(msgspec.Struct, frozen=True, kw_only=True):
    """A command to run in a sandbox."""

    argv: tuple[str, ...]
    env: Mapping[str, str]
    limits: Limits
    memory_budget: MemoryBudget | None = None
    stdin: int | None = None
    """A readable file descriptor, which the caller closes; None for empty input.

    A sealed memfd is passed to the program directly and is seekable. Anything else goes through a pipe.
    """
    pipes: tuple[int, int] | None = None
    """Pipe descriptors that the program gets directly as stdin and stdout. The caller closes them.

    If another command has their other ends, the time that either command waits for a CPU does not
    count toward the other's wall limit.
    """
    on_start: Callable[[], None] | None = None
    """Called once the sandbox has been asked to start the program."""
    responses: int | None = None
    """A pipe that the program gets as descriptor 3, instead of ``record_crash``. The caller closes it."""
    watchdog: float | None = None
    """The seconds of wall time after which the program hits its wall limit, unless it resets this timer.

    It gets a file of 32 bytes as descriptor 3, instead of ``record_crash``. Each change of the contents
    resets the timer. If they start with a smaller number and a space, that is the new time, and 0 stops the
    timer. ``limits`` still hold.
    """
    on_running: Callable[[LapStarter], None] | None = None
    """A callback for a program that serves several tasks. It receives the function that starts a
    new lap: a part of the run with its own limits and measurements.
    """
    overtime: float = 1.0
    """The program is killed only at this multiple of its time limits. ``CommandResult.limit`` still
    reports whether it exceeded the limits themselves.
    """
    processors: int = 0
    """The number of CPUs that the command may use; 0 for all."""
    shares_cpus: bool = False
    """True if it works only while another command waits for it. Its CPUs then count as free."""
    record_crash: bool = False
    """If True, the program gets a pipe as descriptor 3 to report how it ended; see
    ``CommandResult.crash_record``.

    At a time limit it also gets a signal before it is killed, so that it can flush its output.
    """
    fresh_interpreter: bool = False
    """If True, a Python program is not forked from a shared interpreter.

    Forks of one interpreter have the same string hashes, and so the same set order.
    """
    is_last: bool = False
    """True if the sandbox is closed after this command, so that its files may be wiped at once."""


class CommandResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a command. Exactly one of exit_code and signal is set."""

    exit_code: int | None = None
    signal: int | None = None
    wall_time: float
    """Elapsed seconds, without the time for which other programs kept the command from a CPU."""
    cpu_time: float
    peak_memory: int
    processes: int = 0
    bytes_written: int = 0
    """Bytes that the command's processes passed to ``write`` and similar system calls; 0 if not
    measured.
    """
    limit: str | None = None
    """The field of Limits that was hit. If several were, the first in docs/reference/limits.md."""
    killed: bool = False
    """True if the command ended because ``stop`` was set."""
    disturbed_seconds: float = 0.0
    """For how long the machine was paused during the command, plus the size of any jump of its clock."""
    was_stopped: bool = False
    """True if one of the command's processes was seen stopped by a signal, whether the program or
    something outside sent it.
    """
    saw_oom_kill: bool = False
    """True if the kernel's OOM killer struck during the command, and no cgroup records which
    process it killed.
    """
    exceeded_budget: bool = False
    """True if ``limit`` is memory only because of ``MemoryBudget.maximum``."""
    stdout_truncated: bool = False
    stderr_truncated: bool = False
    crash_record: bytes = b""
    """Up to 64 KiB of what the command wrote to descriptor 3. Untrusted."""
    modified_image: bool = False
    """True if the sandbox's image has been written to. Snapshots do not include such changes."""


class LapStarter(Protocol):
    """Starts the laps of a running program. Thread-safe."""

    def __call__(
        self, limits: Limits, pipes: tuple[int, int] | None = None, *, is_exact: bool = True
    ) -> CommandResult | None:
        """Give the program new ``cpu``, ``wall`` and ``output`` limits that count from now.

        Delivers its pending output, and returns its total times and the peak memory of the lap that ends.
        Returns None if it has ended or exceeded a limit: ``Sandbox.run`` then returns soon.

        If the program is sent ``pipes`` for the new lap, their waits count as those of ``Command.pipes``.
        They must stay open until the next lap. Without ``is_exact``, the wall time so far is not measured,
        but may be overestimated by a fraction of a second.
        """


class OutputFile(msgspec.Struct, frozen=True, kw_only=True):
    """A file collected from a sandbox. Consume its chunks before requesting the next file."""

    path: str
    size: int
    chunks: Iterator[bytes]


class ProgramFiles(msgspec.Struct, frozen=True, kw_only=True):
    """The files that a program's zip archive must contain. The defaults require nothing."""

    file: str = ""
    """The required file. If empty, any file with one of the suffixes will do."""
    suffixes: tuple[str, ...] = ()
    """Suffixes of source files."""


class Sandbox(Protocol):
    """One sandbox. Only ``kill`` is thread-safe."""

    def write(self, path: str, chunks: Iterable[bytes], mode: int = 0o644) -> None:
        """Write a file under the working directory, creating its parent directories.

        ``path`` is relative, and is validated again inside the sandbox. Raises Invalid for a bad path, or
        if the file exceeds the disk limit.
        """

    def link(self, path: str, target: str) -> None:
        """Create a symbolic link. Raises Invalid for a bad ``path``, as ``write`` does, or that of a file."""

    def unpack(
        self, archive: Iterable[bytes], into: str = "", program: ProgramFiles | None = None
    ) -> None:
        """Extract a zip archive under the working directory, inside the sandbox.

        If ``program`` is given, a single top-level directory is stripped, and source files are normalized
        for every compiler: no byte order mark, Unix line endings.

        Raises Invalid if the archive is malformed; if an entry is absolute, escapes the directory, or is a
        link or device; if size, entries or depth exceed the caps; or if the program's file is missing.
        """

    def run(
        self, command: Command, stdout: OutputSink, stderr: OutputSink, stop: threading.Event
    ) -> CommandResult:
        """Run a command in the working directory until it exits, hits a limit, or ``stop`` is set.

        On return, all its processes are gone. Output beyond the limit is dropped. Raises SandboxError if
        the sandbox itself failed, never for what the program did; the sandbox can then only be closed.
        Raises Starved if the machine was too busy, or paused, to tell whether the program keeps its time
        limits.
        """

    def start_parent(self, command: Command) -> None:
        """Try to prepare a Python program for several runs. Only its files may have been written so far.

        If that works, ``has_parent`` becomes true. Call ``run`` only while it is, and only with this command,
        but with any sealed memfd as stdin. Each run finds the sandbox as it is now, and is charged for the
        preparation. Any other call ends the parent. Raises SandboxError.
        """

    @property
    def has_parent(self) -> bool:
        """True if the prepared program can run once more. If a run makes it false, close the sandbox."""

    def collect(
        self, globs: Sequence[str], max_files: int, max_bytes: int
    ) -> Iterator[OutputFile | DroppedFile]:
        """Yield the regular files that match, sorted by path.

        Every other match is yielded as a ``DroppedFile``, and so is a directory that could not be searched
        but may have matches. Bytes of a path that are not UTF-8 are written as %XX.
        """

    def save(self, max_files: int, max_bytes: int) -> Iterator[bytes]:
        """Yield a snapshot of the working directory for ``restore``.

        It has files, directories, links and pipes, with permissions and times. Exhaust or close the
        iterator before using the sandbox again. Raises Invalid above ``max_files`` or ``max_bytes``.
        """

    def restore(self, snapshot_fd: int) -> None:
        """Fill a fresh sandbox's working directory with a snapshot from ``save``.

        Reads ``snapshot_fd`` from its current position. Raises Invalid if the snapshot exceeds the disk
        limit.
        """

    def kill(self) -> None:
        """Kill all processes in the sandbox. Thread-safe and idempotent."""

    def close(self) -> None:
        """Kill all processes, and return once the sandbox is verified empty and cleaned up. Idempotent.

        The init process survives if the sandbox is kept for reuse. Raises SandboxError if it cannot be
        emptied.
        """


class SandboxProvider(Protocol):
    """Opens sandboxes."""

    @property
    def python(self) -> str:
        """The path of a Python 3.8 or later that is available in every sandbox."""

    @property
    def recorder_dir(self) -> str:
        """The directory in every sandbox with the hooks that record uncaught exceptions; empty if none.

        It is first on PYTHONPATH for a Python program with ``Command.record_crash``. Its
        ``output.*`` files are the hooks for Node.js and Ruby.
        """

    @property
    def switches_uid(self) -> bool:
        """True if each slot has a host uid of its own. Otherwise sandboxes have the executor's."""

    def isolation(self) -> Isolation:
        """Return this machine's isolation level and self-test results. Cached."""

    def measure_disk_space(self) -> int | None:
        """Return the free bytes for large working directories, or None if they must count as memory."""

    def check_images(self, directory: str) -> str:
        """Return why images whose layers are under ``directory`` cannot be used; empty if they can.

        Repeats the self-test in an image, and raises SandboxError if an attack succeeds.
        """

    def check_allowed_hosts(self) -> str:
        """Return why sandboxes cannot get a route to ``sandbox.allowed_hosts``; empty if they can, or if
        no hosts are allowed. Raises SandboxError if no sandbox can be created.
        """

    def open(
        self,
        slot: int,
        disk: int,
        mounts: Sequence[Mount] = (),
        user: str = "",
        *,
        network: bool = False,
        snapshot_fd: int | None = None,
        preload: Preload = Preload(),
        confidential: bool = False,
        image: ImageRoot | None = None,
    ) -> Sandbox:
        """Return a clean sandbox for one task.

        ``slot`` numbers the executor's concurrent runs from 0. Each slot has one sandbox at a time.
        ``disk`` is the size of the working directory in bytes. ``network`` gives it the network that
        the settings allow. A wiped sandbox may be reused for the same ``user`` only, and never if
        ``user`` is empty.

        ``snapshot_fd`` fills the working directory with a snapshot from ``Sandbox.save``. The copy is skipped
        if the slot's previous sandbox had that snapshot and no program modified it.

        A ``confidential`` sandbox is for hidden test cases. It is never reused as any other kind, and its
        programs cannot pin pages in memory. With a cgroup, closing it
        evicts the pages that it brought into the page cache.

        With an ``image``, programs own its files. Their changes are private, count against ``disk``, and
        are gone when the sandbox is closed.

        Raises SandboxError, and whatever ``Sandbox.restore`` raises.
        """

    def close(self) -> None:
        """Close warm sandboxes and release all resources. Idempotent."""

"""What a task does with its sandbox: write files, run commands and collect outputs.

linux.py opens the sandbox. The init in guest/ answers the requests that are sent from here.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import stat
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path

import msgspec

from accord.config import SandboxSettings
from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.globs import can_match_below, compile_globs
from accord.core.model.limits import MAX_IN_MEMORY_DISK_BYTES
from accord.core.model.output_files import DroppedFile, DropReason
from accord.ports.clock import Clock
from accord.ports.sandbox import (
    Command,
    CommandResult,
    OutputFile,
    OutputSink,
    ProgramFiles,
)
from accord.sandbox.accounting.procfs import CpuAllocator
from accord.sandbox.command.protocol import can_use_fork_server
from accord.sandbox.command.run import CommandRun, InitExited
from accord.sandbox.guest import frames
from accord.sandbox.guest.frames import ConnectionBroken, SandboxFrame
from accord.sandbox.guest.safe_paths import MAX_LISTING_BYTES
from accord.sandbox.guest.snapshot import MAX_ENTRY_OVERHEAD_BYTES
from accord.sandbox.pool import RunningSandbox
from accord.sandbox.prepared_parent import can_protect_parent
from accord.sandbox.refusals import RefusalWriter
from accord.system.disk import write_all

_RESPONSE_TIMEOUT_SECONDS = 120.0
"""The timeout for a response from the init. It is enough for the init to write, unpack or list a
few hundred megabytes.
"""
MAX_ARCHIVE_DEPTH = 32
_MAX_WIPE_ATTEMPTS = 200
_MAX_LISTED_FILES = 100_000
_MAX_GLOB_COST = 1 << 30
"""Limits pattern characters times path bytes, so that matching takes at most ten seconds."""
_MAX_COMMAND_BYTES = 6 << 20
"""Linux never accepts more than this for argv and environment combined."""
_MAX_PARENT_REQUEST_BYTES = 60_000
"""The native init leaves a much longer request to Python, which does not fork the interpreter for it."""
_MAX_LISTED_PATH_BYTES = 64 << 10


class LinuxSandbox:
    """One task's handle on a running sandbox. ``close`` offers it to the pool through ``return_to_pool``."""

    def __init__(
        self,
        running: RunningSandbox,
        return_to_pool: Callable[[], bool],
        settings: SandboxSettings,
        clock: Clock,
        cpu_allocator: CpuAllocator,
        *,
        has_cgroup: bool,
        temp_dir: Path | None = None,
    ) -> None:
        self._temp_dir = temp_dir
        self._running = running
        self._started = running.started
        self._return_to_pool = return_to_pool
        self._settings = settings
        self._clock = clock
        self._cpu_allocator = cpu_allocator
        self._has_cgroup = has_cgroup
        self._lock = threading.Lock()
        self._killed = False
        self._released = False
        """True once this handle no longer owns the running sandbox, so a late ``kill`` cannot hit the next
        task.
        """
        self._closed = False
        self._has_run_case = False
        """True once the prepared parent has run a command."""

    @property
    def init_pid(self) -> int:
        """The init's pid on the host."""
        return self._started.pid

    # -- files in ------------------------------------------------------------------------

    def write(self, path: str, chunks: Iterable[bytes], mode: int = 0o644) -> None:
        response = self._send_file((b"write", _encode_path(path), b"%d" % mode), chunks)
        self._raise_for_response(response, f"The path {path!r}")

    def link(self, path: str, target: str) -> None:
        with self._init_request():
            self._started.connection.send(b"link", _encode_path(path), os.fsencode(target))
            response = self._started.connection.recv()
            response.close()
        self._raise_for_response(response, f"The path {path!r}")

    def unpack(
        self, archive: Iterable[bytes], into: str = "", program: ProgramFiles | None = None
    ) -> None:
        limits = (
            self._settings.max_archive_bytes,
            self._settings.max_archive_entries,
            MAX_ARCHIVE_DEPTH,
        )
        request = [b"unpack", _encode_path(into), *(b"%d" % limit for limit in limits)]
        if program:
            request += map(str.encode, (program.file, *program.suffixes))

        with self._buffer_archive(archive) as fd, self._init_request():
            self._started.connection.send(*request, fds=[fd])
            response = self._started.connection.recv()
            response.close()

        if response.verb == b"full" or self._wipe_if_over_disk_limit(response):
            raise Invalid("The unpacked zip file is larger than the disk limit.", field="data")
        if response.verb == b"bad":
            raise Invalid(
                f"The archive cannot be unpacked: {_response_text(response)}.", field="data"
            )
        if response.verb == b"lacks" and program:
            raise Invalid(
                f"The zip file has no {program.file or '*' + program.suffixes[0]}, but: "
                f"{_response_text(response)}. Rename your file, or use your own commands.",
                field="source.zip",
            )
        self._raise_for_response(response, "The archive")

    @contextlib.contextmanager
    def _buffer_archive(self, archive: Iterable[bytes]) -> Iterator[int]:
        """Copy the archive to a temporary file, and yield its descriptor: reading a zip requires seeking."""
        remaining_bytes = self._settings.max_archive_bytes
        with tempfile.TemporaryFile(buffering=0, dir=self._temp_dir) as file:
            for chunk in archive:
                remaining_bytes -= len(chunk)
                if remaining_bytes < 0:
                    raise Invalid(
                        "The archive is larger than the setting sandbox.max_archive_bytes allows.",
                        field="data",
                    )
                write_all(file.fileno(), chunk)
            yield file.fileno()

    def load_snapshot(self, snapshot_fd: int) -> None:
        """Restore a saved work directory unless its files are still there, and keep them for the next
        test case.
        """
        if self._running.reused_files is None:
            self.restore(snapshot_fd)
            self._running.retain_files(snapshot_fd)

    def restore(self, snapshot_fd: int) -> None:
        with self._init_request():
            self._started.connection.send(b"restore", fds=[snapshot_fd])
            response = self._started.connection.recv()
            response.close()
        self._raise_for_response(response, "The snapshot of the work directory")

    def _send_file(self, request: Sequence[bytes], chunks: Iterable[bytes]) -> SandboxFrame:
        with self._init_request():
            self._started.connection.send(*request, more=True)
            try:
                for chunk in chunks:
                    for offset in range(0, len(chunk), frames.MAX_CHUNK_BYTES):
                        self._started.connection.send(
                            b"data", chunk[offset : offset + frames.MAX_CHUNK_BYTES], more=True
                        )
            finally:
                # Finish the exchange even if ``chunks`` raises, so that the connection stays in sync.
                self._started.connection.send(b"end")
                response = self._started.connection.recv()
            response.close()
            return response

    def _raise_for_response(self, response: SandboxFrame, subject: str) -> None:
        if response.verb == b"bad":
            raise Invalid(f"{subject} cannot be used: it {_response_text(response)}.", field="path")
        if response.verb == b"full" or self._wipe_if_over_disk_limit(response):
            raise Invalid(f"{subject} does not fit within the disk limit.", field="limits.disk")
        if response.verb != b"ok":
            raise SandboxError(
                f"{subject} cannot be written in the sandbox: {_response_text(response)}."
            )

    def _wipe_if_over_disk_limit(self, response: SandboxFrame) -> bool:
        """Return whether a successful write exceeded the disk limit.

        If so, wipe the sandbox, and kill it if that fails.
        """
        if response.verb != b"ok" or not self._started.disk_meter.is_over_limit(
            self._started.root_fds
        ):
            return False
        # Each wipe resumes where the previous one timed out.
        if not any(self._running.wipe() for _ in range(_MAX_WIPE_ATTEMPTS)):
            self.kill()
        return True

    # -- running -------------------------------------------------------------------------

    def start_parent(self, command: Command) -> None:
        started = self._started
        can_fork = can_use_fork_server(
            command, started.fork_server_env, allows_packages=started.can_fork_with_packages
        )
        is_emptied = self._running.reused_files is None and not started.disk_meter.is_on_data_disk
        if not (can_fork and is_emptied and can_protect_parent()) or started.overlay_fds:
            return

        argv_and_env = _encode_argv_and_env(command)
        if sum(len(word) + 4 for word in argv_and_env) < _MAX_PARENT_REQUEST_BYTES:
            with self._init_request():
                self._running.start_parent(command, argv_and_env)

    @property
    def has_parent(self) -> bool:
        is_clean = not self._has_run_case or self._running.is_wiped
        return self._running.parent is not None and is_clean and not self._killed

    def run(
        self, command: Command, stdout: OutputSink, stderr: OutputSink, stop: threading.Event
    ) -> CommandResult:
        refusals = self._running.refusals
        if refusals is None:
            return self._run(command, stdout, stderr, stop)
        writer = RefusalWriter(refusals, stderr)
        if command.on_running is not None:
            on_running = partial(writer.watch_laps, command.on_running)
            command = msgspec.structs.replace(command, on_running=on_running)
        result = self._run(command, stdout, writer.write, stop)
        writer.finish_task()
        return result

    def _run(
        self, command: Command, stdout: OutputSink, stderr: OutputSink, stop: threading.Event
    ) -> CommandResult:
        parent = self._running.parent
        if parent:  # it has the arguments and the environment already
            command = msgspec.structs.replace(command, argv=("python3",), env={})
        argv_and_env = [b"python3"] if parent else _encode_argv_and_env(command)
        self._begin_use()
        started = parent or self._started

        memory_limits = command.limits
        if self._started.disk_meter.is_on_data_disk:  # the files then need only some page cache
            memory_limits = msgspec.structs.replace(memory_limits, disk=MAX_IN_MEMORY_DISK_BYTES)
        budget = command.memory_budget
        if budget and budget.offered < memory_limits.memory:  # a meter is exact only near its limit
            memory_limits = msgspec.structs.replace(memory_limits, memory=budget.offered)
        meter = self._running.account.create_meter(memory_limits)

        started_at = self._clock.monotonic()
        cpus = self._cpu_allocator.acquire(started.pid, command.processors, self._running.last_cpus)
        self._running.last_cpus = cpus
        if command.shares_cpus:
            self._cpu_allocator.release(cpus)
        run = CommandRun(
            started,
            meter,
            self._clock,
            command,
            argv_and_env,
            cpus=cpus,
            has_cgroup=self._has_cgroup,
            reuses_files=self._running.reused_files is not None,
        )

        try:
            result = run(stdout, stderr, stop)
        except InitExited as error:
            killed = self._killed
            self._kill_and_wait()
            total = meter.finish()
            if not killed and not total.out_of_memory:
                raise SandboxError(
                    "The sandbox init exited while the command was running."
                ) from error
            return CommandResult(
                signal=signal.SIGKILL,
                wall_time=self._clock.monotonic() - started_at,
                cpu_time=total.cpu or 0.0,
                peak_memory=total.peak_memory,
                limit=None if killed else "memory",  # the OOM killer picked the init
                killed=killed,
            )
        except BaseException:
            self._kill_and_wait()
            meter.finish()
            raise
        finally:
            if not command.shares_cpus:
                self._cpu_allocator.release(cpus)

        self._running.usage_after_wipe = run.disk_usage if run.wiped else None
        if parent and self._has_run_case:  # the kernel adds the parent's own writes
            written = max(0, result.bytes_written - parent.preparation.file_bytes)
            result = msgspec.structs.replace(result, bytes_written=written)
        self._has_run_case = parent is not None

        # Report an image file that did not fit when overlayfs copied it for writing, unless the program
        # was killed, which also interrupts such a copy.
        if self._running.poll_copy_up_failure() and not (result.limit or result.killed):
            free_bytes = command.limits.disk - run.disk_usage[0].used_bytes
            # The limit on a file's size is reported only if the program failed.
            file_limit = "file" if result.exit_code != 0 else None
            limit = file_limit if command.limits.file < free_bytes else "disk"
            result = msgspec.structs.replace(result, limit=limit)
        if self._running.has_modified_image:
            return msgspec.structs.replace(result, modified_image=True)
        return result

    # -- files out -----------------------------------------------------------------------

    def collect(
        self, globs: Sequence[str], max_files: int, max_bytes: int
    ) -> Iterator[OutputFile | DroppedFile]:
        files, is_complete = self._list_matching_files(globs)
        if not is_complete:
            yield DroppedFile(path="…", reason=DropReason.UNLISTED)

        paths = {path for path, _ in files}
        for path, size in files:
            name = _escape_undecodable(path)
            is_usable = size >= 0 and (name == path or name not in paths)
            paths.add(name)
            if is_usable and (max_files <= 0 or size > max_bytes):
                reason = DropReason.COUNT if max_files <= 0 else DropReason.SIZE
                yield DroppedFile(path=name, reason=reason)
                continue

            fd = self._open_regular_file(path, size) if is_usable else None
            if fd is None:
                yield DroppedFile(path=name, reason=DropReason.UNREADABLE)
                continue
            max_files -= 1
            max_bytes -= size
            try:
                yield OutputFile(path=name, size=size, chunks=_read_chunks(fd, size))
            finally:
                os.close(fd)

    def _list_matching_files(self, globs: Sequence[str]) -> tuple[list[tuple[str, int]], bool]:
        """Return the path and size of each match, and whether there can be no others."""
        entries: list[tuple[str, int, int]] = []
        is_complete = False
        matches = compile_globs(globs)
        remaining_bytes = min(MAX_LISTING_BYTES, _MAX_GLOB_COST // (sum(map(len, globs)) + 1))

        with self._init_request():
            self._started.connection.send(
                b"list", b"%d" % _MAX_LISTED_FILES, b"%d" % remaining_bytes
            )
            for _ in range(_MAX_LISTED_FILES + 1):
                frame = self._started.connection.recv()
                frame.close()
                if frame.verb == b"end":
                    is_complete = not (frame.fields and can_match_below(globs, _parse_depth(frame)))
                    break
                entries.append(_parse_file_entry(frame))
                remaining_bytes -= len(frame.fields[0])
                if remaining_bytes < 0:
                    raise ConnectionBroken("the file list is too long")

        matching = []
        for path, size, mode in entries:
            self._begin_use()  # matching can be slow; stop early if the task was canceled
            if matches(path) and not stat.S_ISDIR(mode):
                matching.append((path, size))
        return sorted(matching), is_complete

    def _open_regular_file(self, path: str, size: int) -> int | None:
        """Return a descriptor of the file, or None unless it is still a regular file of that size."""
        with self._init_request():
            self._started.connection.send(b"open", path.encode(errors="surrogateescape"))
            frame = self._started.connection.recv()
        # The init is not trusted, so check the descriptor on the host too.
        file_stat = os.fstat(frame.fds[0]) if frame.verb == b"ok" and len(frame.fds) == 1 else None
        if file_stat is None or not stat.S_ISREG(file_stat.st_mode) or file_stat.st_size != size:
            frame.close()
            return None
        fd = frame.fds.pop()
        frame.close()
        return fd

    def save(self, max_files: int, max_bytes: int) -> Iterator[bytes]:
        with self._init_request():
            self._started.connection.send(b"save", b"%d" % max_files, b"%d" % max_bytes)
            chunks = self._receive_snapshot(max_bytes + max_files * MAX_ENTRY_OVERHEAD_BYTES)
            try:
                for chunk in chunks:  # noqa: UP028 - yield from would close it early
                    yield chunk
            finally:
                for _ in chunks:  # discard the rest, or it would be read as the next response
                    pass

    def _receive_snapshot(self, remaining_bytes: int) -> Iterator[bytes]:
        while True:
            frame = self._started.connection.recv()
            frame.close()
            if frame.verb != b"data":
                break
            chunk = b"".join(frame.fields)
            remaining_bytes -= len(chunk)
            if remaining_bytes < 0:
                raise ConnectionBroken("more bytes than were asked for")
            yield chunk
        if frame.verb == b"bad":
            raise Invalid(
                f"The work directory cannot be copied: it {_response_text(frame)}.", field="source"
            )
        if frame.verb != b"end":
            raise SandboxError(f"The work directory cannot be copied: {_response_text(frame)}.")

    # -- teardown ------------------------------------------------------------------------

    def kill(self) -> None:
        with self._lock:
            if not self._released:
                self._killed = True
                self._running.kill()

    def close(self) -> None:
        if self._closed:
            return
        with self._lock:
            self._released = not self._killed
        if self._released and self._return_to_pool():
            self._closed = True
            return
        self._running.kill_and_wait()
        self._running.evict_confidential_pages()
        with self._lock:
            self._released = True
            self._closed = True
            self._running.close()

    def _kill_and_wait(self) -> None:
        self.kill()
        self._running.kill_and_wait()

    @contextlib.contextmanager
    def _init_request(self) -> Iterator[None]:
        """Wrap an exchange with the init. A protocol error kills the sandbox and raises SandboxError."""
        self._begin_use()
        self._started.connection.set_timeout(_RESPONSE_TIMEOUT_SECONDS)
        try:
            self._running.stop_parent()
            yield
        except (ConnectionBroken, ValueError) as error:
            self.kill()
            raise SandboxError(f"The sandbox init is not responding: {error}.") from error

    def _begin_use(self) -> None:
        """Raise SandboxError if the sandbox is closed. Otherwise mark it as needing another wipe."""
        if self._killed or self._closed:
            raise SandboxError("The sandbox has been closed.")
        self._running.usage_after_wipe = None


def _encode_argv_and_env(command: Command) -> list[bytes]:
    """Return the arguments followed by the ``NAME=value`` pairs. Raises Invalid."""
    argv = command.argv
    env = command.env
    joined = os.fsencode("\0".join((*argv, *map("=".join, env.items()))))
    words = joined.split(b"\0")
    if not argv or not argv[0] or len(words) > len(argv) + len(env):
        raise Invalid("A command needs a program and must not contain NUL bytes.", field="command")
    # The kernel also counts one pointer per string.
    if len(joined) + 8 * len(words) > _MAX_COMMAND_BYTES:
        raise Invalid("Arguments and environment are too long; use stdin.", field="command")
    if "" in env or "=" in "".join(env):
        raise Invalid(
            "The name of an environment variable must not be empty or contain '='.", field="env"
        )
    return words


def _encode_path(path: str) -> bytes:
    try:
        return path.encode()
    except UnicodeEncodeError as error:
        raise Invalid(f"The path {path!r} is not valid Unicode.", field="path") from error


def _escape_undecodable(path: str) -> str:
    """Write each byte of a listed path that is not UTF-8 as %XX, so that the path can be stored."""
    return re.sub("[\udc80-\udcff]", lambda match: f"%{ord(match[0]) & 0xFF:02X}", path)


def _response_text(response: SandboxFrame) -> str:
    """Return the init's message, truncated because untrusted code may have influenced it."""
    return b" ".join(response.fields)[:1000].decode("utf-8", "replace")


def _parse_depth(frame: SandboxFrame) -> int:
    """Return the depth of the highest directory that a listing has not finished. Raises ConnectionBroken."""
    depth = frame.fields[0]
    if not (depth.isdigit() and len(depth) < 10):
        raise ConnectionBroken("the end of the file list is malformed")
    return int(depth)


def _parse_file_entry(frame: SandboxFrame) -> tuple[str, int, int]:
    """Return (path, size, mode) from a ``file`` frame. Raises ConnectionBroken if it is malformed."""
    if (
        frame.verb != b"file"
        or len(frame.fields) != 3
        or len(frame.fields[0]) > _MAX_LISTED_PATH_BYTES
    ):
        raise ConnectionBroken("malformed file list")
    return (
        frame.fields[0].decode(errors="surrogateescape"),
        int(frame.fields[1]),
        int(frame.fields[2]),
    )


def _read_chunks(fd: int, size: int) -> Iterator[bytes]:
    offset = 0
    while offset < size:
        chunk = os.pread(fd, min(1 << 20, size - offset), offset)
        if not chunk:
            return
        offset += len(chunk)
        yield chunk

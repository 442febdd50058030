"""A fake sandbox for executor tests, which plays scripted behavior instead of running programs.

The script is chosen by a command's first word or, for a shell command, by its whole text. Files stay in
memory, where a test can inspect them.
"""

from __future__ import annotations

import io
import os
import stat
import threading
import zipfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from fnmatch import fnmatch

import msgspec

from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.output_files import DroppedFile, DropReason
from accord.core.scheduling.executor import Isolation
from accord.ports.sandbox import (
    Command,
    CommandResult,
    ImageRoot,
    Mount,
    OutputFile,
    OutputSink,
    Preload,
    ProgramFiles,
)
from accord.sandbox.container.provider import ContainerHost

SIGKILL = 9


class ScriptedProgram(msgspec.Struct, frozen=True, kw_only=True):
    """The behavior of one fake program."""

    stdout: bytes = b""
    stderr: bytes = b""
    echo_stdin: bool = False
    exit_code: int | None = 0
    signal: int | None = None
    limit: str | None = None
    saw_oom_kill: bool = False
    record: bytes = b""
    """What it writes to descriptor 3 if the command is recorded."""
    wall_time: float = 0.01
    peak_memory: int = 1 << 20
    files: Mapping[str, bytes] = {}
    """What it leaves in the work directory."""
    modes: Mapping[str, int] = {}
    """The permission bits of these files, where they are not 0o644."""
    directories: tuple[str, ...] = ()
    """Empty directories that it leaves."""
    until: threading.Event | None = None
    """It runs until this is set, the run is stopped or the sandbox is killed."""
    chunks: Callable[[], Iterable[bytes]] | None = None
    """Additional stdout, produced chunk by chunk. The generator may block between chunks."""
    fails: Exception | None = None
    """If set, the sandbox raises this instead of running the program."""


class ScriptedSandbox:
    """An in-memory sandbox."""

    def __init__(
        self,
        provider: ScriptedSandboxProvider,
        slot: int,
        disk: int,
        user: str,
        *,
        network: bool = False,
    ) -> None:
        self.slot = slot
        self.disk = disk
        self.user = user
        self.network = network
        self.files: dict[str, bytes] = {}
        self.modes: dict[str, int] = {}
        self.directories: list[str] = []
        self.commands: list[Command] = []
        self.closed = False
        self.kills = 0
        self._provider = provider
        self._killed = threading.Event()

    def write(self, path: str, chunks: Iterable[bytes], mode: int = 0o644) -> None:
        """Keep the file in memory; Invalid for a path that leaves the work directory."""
        self.files[_check_path(path)] = b"".join(chunks)
        self.modes[path] = mode

    def link(self, path: str, target: str) -> None:
        """Keep the link's target in memory, like a file."""
        self.write(path, [target.encode()], stat.S_IFLNK)

    def unpack(
        self, archive: Iterable[bytes], into: str = "", program: ProgramFiles | None = None
    ) -> None:
        """Unpack into memory. Raises Invalid for a non-zip or a path outside the directory."""
        try:
            with zipfile.ZipFile(io.BytesIO(b"".join(archive))) as zip_file:
                for name in zip_file.namelist():
                    self.files[_check_path(f"{into}/{name}".lstrip("/"))] = zip_file.read(name)
        except zipfile.BadZipFile as error:
            raise Invalid(f"The archive is no zip: {error}.", field="source") from error

    def run(
        self, command: Command, stdout: OutputSink, stderr: OutputSink, stop: threading.Event
    ) -> CommandResult:
        """Play the command's scripted program."""
        self.commands.append(command)
        program = self._provider.program_for(command)
        if program.fails is not None:
            raise program.fails

        if command.on_start is not None:
            command.on_start()
        _emit(program, command, stdout, stderr)
        killed = self._wait(program.until, stop) or stop.is_set()

        self.files.update(program.files)
        self.modes.update(program.modes)
        self.directories += program.directories

        if killed:
            return CommandResult(
                signal=SIGKILL, wall_time=0.0, cpu_time=0.0, peak_memory=0, killed=True
            )
        return CommandResult(
            exit_code=None if program.signal is not None else program.exit_code,
            signal=program.signal,
            wall_time=program.wall_time,
            cpu_time=program.wall_time,
            peak_memory=program.peak_memory,
            limit=program.limit,
            saw_oom_kill=program.saw_oom_kill,
            crash_record=program.record if command.record_crash else b"",
        )

    def start_parent(self, command: Command) -> None:
        """Prepare nothing, like a sandbox without a fork server."""

    @property
    def has_parent(self) -> bool:
        return False

    def save(self, max_files: int, max_bytes: int) -> Iterator[bytes]:
        """Serialize all files, modes and directories."""
        if len(self.files) > max_files or sum(map(len, self.files.values())) > max_bytes:
            raise Invalid("The work directory cannot be copied: it is too large.", field="source")
        yield msgspec.msgpack.encode((self.files, self.modes, self.directories))

    def restore(self, snapshot_fd: int) -> None:
        """Load what another sandbox saved."""
        with os.fdopen(os.dup(snapshot_fd), "rb") as file:
            self.files, self.modes, self.directories = msgspec.msgpack.decode(file.read())

    def collect(
        self, globs: Sequence[str], max_files: int, max_bytes: int
    ) -> Iterator[OutputFile | DroppedFile]:
        """Yield the matching files; those over the limits by name only."""
        files, size = 0, 0
        for path, data in sorted(self.files.items()):
            if not any(fnmatch(path, glob) for glob in globs):
                continue
            files, size = files + 1, size + len(data)
            if files > max_files or size > max_bytes:
                reason = DropReason.COUNT if files > max_files else DropReason.SIZE
                yield DroppedFile(path=path, reason=reason)
            else:
                yield OutputFile(path=path, size=len(data), chunks=iter([data]))

    def kill(self) -> None:
        """Stop the program that is being played."""
        self.kills += 1
        self._killed.set()
        self._provider.wake()

    def close(self) -> None:
        """Close the sandbox. Raises the provider's ``close_fails`` if it is set."""
        self._killed.set()
        self.closed = True
        self._provider.on_close()

    def _wait(self, until: threading.Event | None, stop: threading.Event) -> bool:
        if until is None:
            return self._killed.is_set()
        while not (until.is_set() or stop.is_set() or self._killed.is_set()):
            self._provider.pause()
        return self._killed.is_set()


class ScriptedSandboxProvider:
    """Creates scripted sandboxes and keeps all of them for inspection."""

    def __init__(
        self,
        acts: Mapping[str, ScriptedProgram | Callable[[Command], ScriptedProgram]],
        isolation: Isolation | None = None,
    ) -> None:
        self.acts = dict(acts)
        self.preloads: list[Preload] = []
        self.sandboxes: list[ScriptedSandbox] = []
        self.open_fails: Exception | None = None
        self.close_fails: SandboxError | None = None
        self.closed = False
        self._isolation = isolation or Isolation(level="bwrap+cgv2")
        self._changed = threading.Condition()

    @property
    def python(self) -> str:
        """The command name under which to script Python programs."""
        return "python3"

    @property
    def recorder_dir(self) -> str:
        """A placeholder directory that is never read."""
        return "/recorder"

    @property
    def switches_uid(self) -> bool:
        return False

    def isolation(self) -> Isolation:
        return self._isolation

    def measure_disk_space(self) -> int | None:
        return None

    def check_images(self, directory: str) -> str:
        return "Scripted sandboxes have no root."

    def get_container_host(self) -> ContainerHost:
        raise SandboxError("Scripted sandboxes have no containers.")

    def check_allowed_hosts(self) -> str:
        return ""

    def open(
        self,
        slot: int,
        disk: int,
        mounts: Sequence[Mount] = (),  # of the port
        user: str = "",
        *,
        network: bool = False,
        snapshot_fd: int | None = None,
        preload: Preload = Preload(),
        confidential: bool = False,
        image: ImageRoot | None = None,
    ) -> ScriptedSandbox:
        """Create a sandbox. Raises ``open_fails`` if it is set."""
        if self.open_fails is not None:
            raise self.open_fails
        with self._changed:
            if any(sandbox.slot == slot and not sandbox.closed for sandbox in self.sandboxes):
                raise SandboxError(f"Slot {slot} already has a sandbox.")
            sandbox = ScriptedSandbox(self, slot, disk, user, network=network)
            if snapshot_fd is not None:
                sandbox.restore(snapshot_fd)
            self.sandboxes.append(sandbox)
            self.preloads.append(preload)
            self._changed.notify_all()
        return sandbox

    def close(self) -> None:
        """Record the call."""
        self.closed = True

    # -- for boxes and tests -------------------------------------------------------------

    def program_for(self, command: Command) -> ScriptedProgram:
        """Return a command's scripted program. Raises SandboxError if the test gave none."""
        shell = command.argv[:2] == ("bash", "-c")
        program = self.acts.get(command.argv[2] if shell else command.argv[0])
        if program is None:
            raise SandboxError(f"No act for {command.argv}.")
        with self._changed:
            self._changed.notify_all()
        return program if isinstance(program, ScriptedProgram) else program(command)

    def on_close(self) -> None:
        """Called when a sandbox is closed."""
        self.wake()
        if self.close_fails is not None:
            raise self.close_fails

    def wake(self) -> None:
        """Wake all waiting threads."""
        with self._changed:
            self._changed.notify_all()

    def pause(self) -> None:
        """Wait a moment for a change."""
        with self._changed:
            self._changed.wait(0.01)

    def wait_for(
        self, predicate: Callable[[ScriptedSandboxProvider], bool], timeout: float = 30.0
    ) -> None:
        """Block until the predicate holds for this provider. Raises TimeoutError."""
        with self._changed:
            if not self._changed.wait_for(lambda: predicate(self), timeout):
                raise TimeoutError("The sandboxes did not reach the expected state.")

    @property
    def runs(self) -> list[tuple[str, ...]]:
        """The argv of every command that was run, ordered by sandbox."""
        return [command.argv for sandbox in self.sandboxes for command in sandbox.commands]


def _emit(
    program: ScriptedProgram, command: Command, stdout: OutputSink, stderr: OutputSink
) -> None:
    if program.stdout:
        stdout(program.stdout)
    if program.stderr:
        stderr(program.stderr)
    if program.echo_stdin and command.stdin is not None:
        while chunk := os.read(command.stdin, 65536):
            stdout(chunk)
    for chunk in program.chunks() if program.chunks else ():
        stdout(chunk)


def _check_path(path: str) -> str:
    if not path or path.startswith("/") or ".." in path.split("/"):
        raise Invalid(f"{path!r} leaves the work directory.", field="source")
    return path

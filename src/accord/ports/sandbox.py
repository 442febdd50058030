"""The box in which strangers' programs run.

A sandbox makes boxes; a box serves one task (its compile step, then its execute step) and is then
closed. Nothing outside ever opens a path inside a box: files go in and come out as bytes, by way
of the box's own init. How boxes are kept warm or reused is the implementation's affair.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Protocol

import msgspec

from accord.core.model.limits import Limits
from accord.core.scheduling.executor import Isolation

Sink = Callable[[bytes], None]
"""Takes output as it comes. Called from one thread at a time; must not block for long."""


class Mount(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A path of the host that is seen inside, read-only unless said otherwise."""

    source: str
    target: str = ""
    """Empty: the same path."""
    writable: bool = False


class Command(msgspec.Struct, frozen=True, kw_only=True):
    """A command to run in a box."""

    argv: tuple[str, ...]
    env: Mapping[str, str]
    limits: Limits
    stdin: int | None = None
    """A descriptor open for reading, which the caller closes; None: empty. The program gets a sealed file of
    memory as it is, and can seek in it; it reads anything else from a pipe."""
    pipes: tuple[int, int] | None = None
    """Two pipes in the place of stdin and stdout: the program itself reads the first and writes to the
    second. The caller closes them."""
    processors: int = 0
    """The number of processors that it may use; 0: all of the machine."""
    recorded: bool = False
    """True if it gets a pipe as descriptor 3, by which it may tell of its end; see ``Ran.record``. At
    a time limit, it also gets a signal before it is killed, to write what it holds back."""
    own_interpreter: bool = False
    """True if a Python program must not be a fork of a Python that others were forks of: strings have the
    same hashes there, so sets have the same order."""
    last: bool = False
    """True if the box is closed after it, whatever it leaves: so it may be wiped at once."""


class Ran(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a command. Exactly one of exit_code and signal is set."""

    exit_code: int | None = None
    signal: int | None = None
    wall_time: float
    cpu_time: float
    peak_memory: int
    processes: int = 0
    written: int = 0
    """Bytes that its processes handed to ``write`` and its like; 0 where nothing counts them."""
    limit: str | None = None
    """The field of Limits that was hit: the first by the order of docs/reference/limits.md."""
    killed: bool = False
    """Ended because ``stop`` was set."""
    stdout_truncated: bool = False
    stderr_truncated: bool = False
    record: bytes = b""
    """The bytes that it wrote to descriptor 3, of which at most 64 KiB are read; they may be anything."""


class Kept(msgspec.Struct, frozen=True, kw_only=True):
    """A file that came out of a box. The chunks must be read before the next file is asked for."""

    path: str
    size: int
    chunks: Iterator[bytes]


class ProgramFiles(msgspec.Struct, frozen=True, kw_only=True):
    """The files that are expected in the zip of a program. The defaults expect nothing."""

    file: str = ""
    """The file that must be there; empty: any with one of the suffixes."""
    suffixes: tuple[str, ...] = ()
    """Suffixes of source files."""


class Box(Protocol):
    """One box. Not thread-safe, save ``kill``."""

    def write(self, path: str, chunks: Iterable[bytes], mode: int = 0o644) -> None:
        """Write a file below the work directory, making its folders.

        ``path`` is relative and checked again inside. Raises Invalid for a bad path, and where
        the disk limit does not hold it.
        """

    def unpack(
        self, archive: Iterable[bytes], into: str = "", program: ProgramFiles | None = None
    ) -> None:
        """Unpack a zip inside the box, below the work directory.

        Of a ``program``, the one folder at the top that has all files is left out, and its sources are
        written as every compiler can read them: without byte order mark, with the line ends of Unix.

        Raises Invalid, with what is wrong, for a malformed archive, an entry that is absolute,
        leaves the directory, is a link or device, for more bytes, entries or depth than the
        caps allow, or for a program without its file.
        """

    def run(self, command: Command, stdout: Sink, stderr: Sink, stop: threading.Event) -> Ran:
        """Run a command in the work directory until it ends, hits a limit, or ``stop`` is set.

        When it returns, every process that it started is gone. Output beyond the limit is not
        passed on. Raises SandboxError where the box itself failed (never for what the program
        did); the box is then only fit to be closed.
        """

    def collect(self, globs: Sequence[str], max_files: int, max_bytes: int) -> Iterator[Kept | str]:
        """Regular files that match, by path; a str is the path of one that was passed over
        (not a regular file, or over the caps).
        """

    def save(self, max_files: int, max_bytes: int) -> Iterator[bytes]:
        """Yield the whole work directory as bytes for ``restore``: files, folders, links and pipes, with
        permissions and times. Read or close it before the box is used again. Raises Invalid where there
        are more files or bytes.
        """

    def restore(self, saved: int) -> None:
        """Fill the work directory of a box that is as new with what ``save`` gave. It is read from the
        descriptor ``saved``, from where that is. Raises Invalid where the disk limit does not hold it.
        """

    def kill(self) -> None:
        """Kill everything in the box; from any thread, at any time, as often as liked."""

    def close(self) -> None:
        """Kill everything, and return once the box is seen to be empty and its remains are gone
        (save its own init, where the box is kept). May be called twice. Raises SandboxError where
        it could not be emptied.
        """


class Sandbox(Protocol):
    """Makes boxes."""

    @property
    def python(self) -> str:
        """The path of a Python, of 3.8 or later, that every box has."""

    @property
    def recorder(self) -> str:
        """The folder in every box that is first on PYTHONPATH where a Python program is ``recorded``:
        by what is there it tells of an exception that it does not catch. The files ``output.*`` are for
        Node.js and Ruby. Empty where boxes have none.
        """

    def isolation(self) -> Isolation:
        """Return the level reached on this machine, with the self-test's findings; cached."""

    def open(
        self,
        slot: int,
        disk: int,
        mounts: Sequence[Mount] = (),
        user: str = "",
        *,
        network: bool = False,
        saved: int | None = None,
        preloads: str = "",
    ) -> Box:
        """Return a box as new for a task on a slot (from 0; one box of a slot at a time), with ``disk``
        bytes of work directory, and with the machine's ``network`` or none. A box that was wiped may come
        back for the same user, never for another; ``user`` empty: never at all. Raises SandboxError.

        With ``saved``, the work directory has what ``save`` gave and this file holds. It is not copied again
        if the slot's last box had it, and no program touched it there. Raises what ``Box.restore`` raises.

        ``preloads`` is a module of the machine's Python that ``python3 main.py`` will import. It may be there
        already when the program begins.
        """

    def close(self) -> None:
        """Close what is kept warm, and release everything; may be called twice."""

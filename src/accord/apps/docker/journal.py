"""Remembers a container's calls, and decides which of them a checkpoint lacks and can get by repetition.

The server numbers a workspace's processes, and a complete checkpoint holds those up to a number.
``recovery`` does the repeating.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import math
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from accord.apps.docker.gateway import Send
from accord.apps.docker.workspace import MAX_INPUT_BYTES
from accord.client.workspace_model import Chunk, Process, StreamName

MAX_CALLS = 64
MAX_STORED_INPUT_BYTES = 16 << 20
"""The limits of a journal. The second holds for each call, and for all that have ended together."""


class Unrepeatable(Exception):
    """The container cannot be brought back to the state that the harness has seen. The text says why."""


class Transcript:
    """Checks that a call prints again what it has printed on one stream."""

    def __init__(self) -> None:
        self._size = 0
        self._digest = b""
        self.rewind()

    def rewind(self) -> None:
        self._hash = hashlib.sha256()
        self._position = 0

    @property
    def has_caught_up(self) -> bool:
        return self._position == self._size

    def take(self, data: bytes) -> bytes:
        """Return the part of the next output that is new. Raises Unrepeatable if the rest differs."""
        old = data[: self._size - self._position]
        self._hash.update(old)
        self._position += len(old)
        if old and self.has_caught_up and self._hash.digest() != self._digest:
            raise Unrepeatable("printed something else when it was repeated")

        if new := data[len(old) :]:
            self._hash.update(new)
            self._digest = self._hash.digest()
            self._position += len(new)
            self._size = self._position
        return new


class Entry:
    """A command, a copy or a connection, with its input and a digest of its output."""

    def __init__(
        self, description: str, start: Send[Process], input_path: Path, *, is_read_only: bool
    ) -> None:
        self.description = description
        self.start = start
        self.is_read_only = is_read_only
        self.obstacle: str | None = None
        """Why it cannot be repeated, as a predicate for its description."""
        self.start_number: int | None = None
        """None until it has started, and again once a recovery has undone that."""
        self.is_open = True
        """True until it has a result or is given up, and again while it is repeated."""
        self.exit_code: int | None = None
        """None until the harness has its result."""
        self.opened_at = math.inf
        self.ended_at = math.inf
        """The monotonic times at which the harness made the call, and got its result."""

        self._input_path = input_path
        self.input_bytes = 0
        self.is_input_closed = False
        self._transcripts: defaultdict[StreamName, Transcript] = defaultdict(Transcript)

    @property
    def is_undone(self) -> bool:
        """Whether the harness has its result, but a recovery has yet to repeat it."""
        return self.start_number is None and self.exit_code is not None

    def forbid(self, obstacle: str) -> None:
        self.obstacle = self.obstacle or obstacle

    def check_repeatable(self) -> None:
        if self.obstacle:
            raise Unrepeatable(self.obstacle)

    def store_input(self, data: bytes) -> None:
        if self.input_bytes + len(data) > MAX_STORED_INPUT_BYTES:
            self.forbid(f"had more than {MAX_STORED_INPUT_BYTES >> 20} MiB of input")
        if self.obstacle or self.exit_code is not None:
            return

        self.input_bytes += len(data)
        try:
            with self._input_path.open("ab") as file:
                file.write(data)
        except OSError as error:
            self.forbid(f"had input that could not be stored on this machine ({error})")

    def read_input(self) -> Iterator[bytes]:
        """Yield the stored input. Raises OSError."""
        if self.input_bytes:
            with self._input_path.open("rb") as file:
                yield from iter(lambda: file.read(MAX_INPUT_BYTES), b"")

    def delete_input(self) -> None:
        if self.input_bytes:
            with contextlib.suppress(OSError):  # the run's directory is deleted at its end
                self._input_path.unlink()

    def rewind(self) -> None:
        """Expect the same output again."""
        for transcript in self._transcripts.values():
            transcript.rewind()

    def take_output(self, chunk: Chunk) -> bytes:
        """Return what the harness has not received yet. Raises Unrepeatable."""
        data = self._transcripts[chunk.stream].take(chunk.data)
        if data and self.exit_code is not None:
            raise Unrepeatable("printed more when it was repeated")
        return data

    def check_end(self, exit_code: int) -> None:
        """Raise Unrepeatable unless the call has given all that the harness has received."""
        if not all(transcript.has_caught_up for transcript in self._transcripts.values()):
            raise Unrepeatable("printed less when it was repeated")
        if self.exit_code not in (None, exit_code):
            raise Unrepeatable("had another exit code when it was repeated")

    @contextlib.contextmanager
    def name_in_errors(self) -> Iterator[None]:
        """Turn an Unrepeatable of the block into a sentence about this call."""
        try:
            yield
        except Unrepeatable as error:
            raise Unrepeatable(f"A call {error}: {self.description}") from error


class Journal:
    """The calls of one container that its checkpoint may lack. Not thread-safe.

    The calls' input is stored in files whose names start with ``path``.
    """

    def __init__(self, path: Path) -> None:
        self._input_paths = (Path(f"{path}.{number}") for number in itertools.count())
        self._entries: list[Entry] = []
        self._last_start_number = 0
        self._known_start_count = 0
        """This is less than the last number if a response was lost, or somebody else has run a command."""
        self._min_start_count = 0
        """What a checkpoint must hold, because the journal cannot repeat it."""
        self._min_start_reason = ""

    def open(self, description: str, start: Send[Process], *, is_read_only: bool = False) -> Entry:
        entry = Entry(description, start, next(self._input_paths), is_read_only=is_read_only)
        for other in self._entries:
            if other.is_open:
                other.forbid("overlapped with another")
                entry.forbid("overlapped with another")

        self._entries.append(entry)
        return entry

    def note_start(self, started: Process, entry: Entry | None) -> None:
        """Record a start. The container's own command has no ``entry``."""
        self._last_start_number = max(self._last_start_number, started.start_number)
        if entry is None or not entry.is_read_only:
            self._known_start_count += 1
        if entry:
            entry.start_number = started.start_number

        self._forget_old(started.checkpoint_start_count or 0)

    def forget(self, entry: Entry) -> None:
        """Drop a read-only call whose result need not repeat."""
        self._entries = [other for other in self._entries if other is not entry]

    def require_checkpoint(self, reason: str) -> None:
        """Allow a recovery only from a checkpoint that holds all that may have started so far."""
        unanswered_count = sum(
            entry.is_open and entry.start_number is None and not entry.is_read_only
            for entry in self._entries
        )
        self._min_start_count = max(
            self._min_start_count, self._last_start_number + unanswered_count
        )
        self._min_start_reason = reason

    def _forget_old(self, held_count: int) -> None:
        """Drop the calls that a checkpoint holds, and the oldest ones beyond the limits."""
        call_count = 0
        input_bytes = 0
        for entry in reversed(self._entries.copy()):
            if entry.is_open or entry.is_undone:
                continue
            call_count += 1
            input_bytes += entry.input_bytes

            number = entry.start_number or 0  # a call that failed to start has had no effect
            if (
                number <= held_count
                or call_count > MAX_CALLS
                or input_bytes > MAX_STORED_INPUT_BYTES
            ):
                self._entries.remove(entry)
                entry.delete_input()
                if number > self._min_start_count:
                    self._min_start_count = number
                    self._min_start_reason = "Its checkpoint lacks more calls than are remembered."

    def roll_back(self, held_count: int | None) -> list[Entry]:
        """Go back to a checkpoint, and return the ended calls that it lacks, in their order.

        ``held_count`` is its ``checkpoint_start_count``. An open call that it lacks loses its
        ``start_number`` too. Raises Unrepeatable.
        """
        if held_count is None:
            raise Unrepeatable("Its checkpoint was taken while it had processes.")
        if self._known_start_count != max(held_count, self._last_start_number):
            raise Unrepeatable("It has run a command whose result never arrived.")
        if held_count < self._min_start_count:
            raise Unrepeatable(self._min_start_reason)

        missing = []
        for entry in self._entries:
            with entry.name_in_errors():
                if entry.is_undone or (entry.start_number or 0) > held_count:
                    entry.check_repeatable()
                    missing.append(entry)
                elif entry.start_number and entry.is_open and not entry.is_read_only:
                    raise Unrepeatable("is in its checkpoint, but the result never arrived")

        for entry in missing:
            entry.start_number = None
        self._last_start_number = held_count
        self._known_start_count = held_count
        return [entry for entry in missing if entry.exit_code is not None]

    def delete_inputs(self) -> None:
        for entry in self._entries.copy():
            entry.forbid("belongs to a container that has been removed")
            entry.delete_input()

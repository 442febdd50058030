"""The cache of compile steps: what one left in the work directory is used again by others.

The key is made of the whole task but for ``NOT_COMPILED``, of the user, toolchain and size of the box. So a
new field is part of it by itself, and nobody gets what another user's compiler made. If many tasks of one
program start at once, the first one compiles, and the others wait for it.
"""

from __future__ import annotations

import hashlib
import os
import threading
from collections import OrderedDict
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, closing, contextmanager

import msgspec

from accord import __version__
from accord.core.model import serialization
from accord.core.model.errors import Corrupt, Invalid
from accord.core.model.result import EMPTY, StepResult, Verdict
from accord.core.model.task import Task
from accord.executor.cache.disk import DiskCache, SharedCall, SingleFlight, pieces
from accord.executor.spool import Capture
from accord.executor.toolchains import Toolchains
from accord.ports.clock import Clock
from accord.ports.sandbox import Box

MOST_FILES = 10_000
MOST_BYTES = 64 << 20
"""The largest work directory that is kept."""
_REMEMBERED = 1_000
"""Keys of steps whose work directory could not be kept, so that nobody waits for them again."""

NOT_COMPILED = frozenset(
    {
        # They come after the compile step. What it sees of them is the size of the box.
        "execute",
        "data",
        "outputs",
        "cases",
        "tests",  # their files stand in the source by then
        "stop_at_failure",
        "check",
        "expected",
        "interactor",
        # They decide where, when and how often the task runs, and who is told of its end.
        "redundancy",
        "deadline",
        "after",
        "retry",
        "assimilate",
        "public",
        "keep",
        # It chooses the executor and the toolchain, and that toolchain is in the key.
        "requires",
    }
)
"""Fields of a task's description that cannot change what its compile step does."""

_FORMAT = 3
_LENGTH = 4
"""Bytes of the number before an item's document."""


class CompileEntry(msgspec.Struct, frozen=True, kw_only=True):
    """The beginning of an item. Then come the streams, then the work directory."""

    verdict: Verdict
    step: StepResult
    """Without its streams."""
    streams: tuple[int, int]
    """Bytes of stdout and stderr."""

    @property
    def lasting(self) -> bool:
        """True if another run would end the same. After a limit or a kill, the next one may do better."""
        told = self.step.signal is None and self.step.limit is None
        return self.verdict is Verdict.OK or (self.verdict is Verdict.COMPILE_ERROR and told)


_read_entry = serialization.Reader(CompileEntry)


class CachedCompile:
    """A compile step that was run before, to be read from first to last."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self.entry = _read_entry(_document(fd))

    def streams(self) -> Iterator[Iterator[bytes]]:
        """Yield what it printed: stdout, then stderr. Read each before the next."""
        for size in self.entry.streams:
            yield pieces(self._fd, size)

    def place(self, box: Box) -> None:
        """Put what it left into a fresh box. Raises Invalid where it does not fit."""
        box.restore(self._fd)


class CompileCache:
    """The compile steps that an executor remembers; safe from any thread."""

    def __init__(self, cache: DiskCache, clock: Clock, toolchains: Toolchains) -> None:
        self._cache = cache
        self._singleflight = SingleFlight(clock)
        self._toolchains = toolchains
        self._lock = threading.Lock()
        self._unfit: OrderedDict[str, None] = OrderedDict()

    def key(self, task: Task, disk: int) -> str | None:
        """Return the name of the task's compile step; None where the step is not to be cached."""
        spec, shown = task.spec, self._toolchains.shown
        toolchain = self._toolchains.for_task(spec)
        mounts = (*toolchain.mounts, *shown)
        shared = spec.network or any(m.writable for m in mounts)  # it may come out otherwise
        if spec.compile is None or not self._cache.largest or shared:
            return None
        seen = {
            "format": _FORMAT,
            "accord": __version__,
            "user": task.user,
            "spec": {
                name: getattr(spec, name)
                for name in spec.__struct_fields__
                if name not in NOT_COMPILED
            },
            "toolchain": toolchain,
            "shown": shown,
            "versions": self._toolchains.versions,
            "disk": disk,
        }
        text = msgspec.msgpack.encode(seen, order="deterministic")
        name = "compile-" + hashlib.sha256(text).hexdigest()
        with self._lock:
            return None if name in self._unfit else name

    def join(self, name: str, stop: threading.Event) -> AbstractContextManager[SharedCall]:
        """Wait for the same step of another task. Who is first compiles, and calls ``keep``."""
        return self._singleflight.join(name, stop)

    @contextmanager
    def find(self, name: str, *, waited: bool) -> Iterator[CachedCompile | None]:
        """Yield the cached step, or None. Who has ``waited`` for it gets it however it ended."""
        fd = self._cache.open(name)
        if fd is None:
            yield None
            return
        try:
            found = self._read(name, fd)
            yield found if found and (waited or found.entry.lasting) else None
        finally:
            os.close(fd)

    def keep(
        self,
        name: str,
        box: Box,
        verdict: Verdict,
        step: StepResult,
        streams: tuple[Capture, Capture],
    ) -> bool:
        """Remember a step that was run just now in that box; whether that could be done."""
        entry = CompileEntry(
            verdict=verdict,
            step=msgspec.structs.replace(step, stdout=EMPTY, stderr=EMPTY),
            streams=(streams[0].size, streams[1].size),
        )
        try:
            with closing(self._item(entry, box, streams)) as item:
                return self._cache.add(name, item)
        except Invalid:  # it is too large
            with self._lock:
                self._unfit[name] = None
                while len(self._unfit) > _REMEMBERED:
                    self._unfit.popitem(last=False)
            return False

    def _item(
        self, entry: CompileEntry, box: Box, streams: tuple[Capture, Capture]
    ) -> Generator[bytes, None, None]:
        yield _framed(entry)
        for stream in streams:
            yield from stream.pieces()
        if entry.verdict is Verdict.OK:
            yield from box.save(MOST_FILES, min(MOST_BYTES, self._cache.largest))

    def _read(self, name: str, fd: int) -> CachedCompile | None:
        try:
            return CachedCompile(fd)
        except Corrupt:  # of another version
            self._cache.drop(name)
            return None


def _framed(entry: CompileEntry) -> bytes:
    data = serialization.encode(entry)
    return len(data).to_bytes(_LENGTH, "big") + data


def _document(fd: int) -> bytes:
    """Return the next document of an item; nothing at its end."""
    length = int.from_bytes(os.read(fd, _LENGTH), "big")
    return b"".join(pieces(fd, length))

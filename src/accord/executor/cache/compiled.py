"""The compile cache: reuses the work directory that an identical compile step produced.

The key covers the user, the toolchain and its files, the disk limit and every spec field except
``FIELDS_NOT_IN_KEY``. A field that is added to the spec is therefore part of the key by default,
and users never share compiler output. If many tasks with the same program start at once, one
compiles and the others wait. A batch of runs of one C++ program runs 25 times as many tasks per
second as without the cache.
"""

from __future__ import annotations

import hashlib
import os
import threading
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, closing, contextmanager

import msgspec
from cachetools import LRUCache

from accord import __version__
from accord.core.model import serialization
from accord.core.model.errors import Corrupt, Invalid
from accord.core.model.result import EMPTY_CONTENT, StepResult, Verdict
from accord.core.model.task import Task
from accord.executor.cache.disk import CallGroup, DiskCache, SharedCall, read_fd_chunks
from accord.executor.spool import OutputCapture
from accord.executor.toolchains import Toolchains
from accord.ports.sandbox import Sandbox

MAX_WORKDIR_FILES = 10_000
MAX_WORKDIR_BYTES = 64 << 20
_MAX_UNCACHEABLE_KEYS = 1_000
"""The number of uncacheable compile steps that are remembered. Steps with an oversized work
directory are remembered, so that no run waits for them again.
"""

FIELDS_NOT_IN_KEY = frozenset(
    {
        # These fields are used after the compile step, which they affect only through the disk limit.
        "execute",
        "data",
        "read_only_files",
        "checker_files",
        "outputs",
        "cases",
        # Files that come bundled with the test cases are part of the source by compile time.
        "case_pack",
        "problem",
        "stop_at_failure",
        "total_timeout",
        "max_timeouts",
        "max_initial_timeouts",
        "check",
        "expected",
        "interactor",
        "checker_toolchains",
        # These fields decide where, when and how often the task runs, and who is notified when it ends.
        "redundancy",
        "deadline",
        "after",
        "retry",
        "assimilate",
        "public",
        "ttl",
        # This field chooses the executor and the toolchain, and that toolchain is in the key.
        "requires",
        "toolchain",
    }
)
"""Spec fields that cannot affect the compile step."""

_FORMAT_VERSION = 3
_LENGTH_PREFIX_BYTES = 4


class CompileEntry(msgspec.Struct, frozen=True, kw_only=True):
    """The header of a cache item.

    The compiler's stdout, its stderr and the work directory follow it, in this order.
    """

    verdict: Verdict
    step: StepResult
    """The compile step's result, without its stdout and stderr."""
    stream_sizes: tuple[int, int]
    """The sizes of the step's stdout and stderr, in bytes."""

    @property
    def is_reproducible(self) -> bool:
        """True if a rerun would end the same way. After a limit or a signal, it might succeed."""
        exited_normally = self.step.signal is None and self.step.limit is None
        return self.verdict is Verdict.OK or (
            self.verdict is Verdict.COMPILE_ERROR and exited_normally
        )


_entry_reader = serialization.Decoder(CompileEntry)


class CachedCompile:
    """A cached compile step. Read the streams first, then restore the files."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self.entry = _entry_reader(_read_header(fd))

    def streams(self) -> Iterator[Iterator[bytes]]:
        """Yield the chunks of stdout, then those of stderr. Exhaust each before reading the next."""
        for size in self.entry.stream_sizes:
            yield read_fd_chunks(self._fd, size)

    def restore_into(self, sandbox: Sandbox) -> None:
        """Restore the work directory into a fresh sandbox. Raises Invalid if it does not fit."""
        sandbox.restore(self._fd)


class CompileCache:
    """The executor's cached compile steps. Thread-safe."""

    def __init__(self, cache: DiskCache, calls: CallGroup, toolchains: Toolchains) -> None:
        self._cache = cache
        self._calls = calls
        self._toolchains = toolchains
        self._lock = threading.Lock()
        self._uncacheable: LRUCache[str, None] = LRUCache(_MAX_UNCACHEABLE_KEYS)

    def key(self, task: Task, disk_bytes: int, *, fresh: bool = False) -> str | None:
        """Return the cache key of the task's compile step, or None if it must not be cached.

        Unless ``fresh`` is set, the fingerprint of the toolchain's files may be a second old.
        """
        spec = task.spec
        shared_mounts = self._toolchains.shared_mounts
        toolchain = self._toolchains.for_task(spec)
        mounts = (*toolchain.mounts, *shared_mounts)
        has_external_state = spec.network or any(m.writable for m in mounts)  # the output may vary
        if spec.compile is None or not self._cache.max_item_bytes or has_external_state:
            return None

        key_fields = {
            "format": _FORMAT_VERSION,
            "accord": __version__,
            "user": task.user,
            "spec": {
                name: getattr(spec, name)
                for name in spec.__struct_fields__
                if name not in FIELDS_NOT_IN_KEY
            },
            "toolchain": toolchain,
            "shown": shared_mounts,
            "versions": self._toolchains.versions,
            "files": self._toolchains.identify_files(spec, fresh=fresh),
            "disk": disk_bytes,
        }

        encoded = msgspec.msgpack.encode(key_fields, order="deterministic")
        name = "compile-" + hashlib.sha256(encoded).hexdigest()
        with self._lock:
            return None if name in self._uncacheable else name

    def join(self, key: str, stop: threading.Event) -> AbstractContextManager[SharedCall]:
        """Join a concurrent identical compile step. The first run to join compiles and calls ``store``."""
        return self._calls.join(key, stop)

    @contextmanager
    def find(self, key: str, *, waited: bool) -> Iterator[CachedCompile | None]:
        """Yield the cached step, or None.

        A step that a limit or a signal ended is normally ignored, because a rerun might succeed. It
        is used only if the caller has ``waited`` for that very step to finish.
        """
        fd = self._cache.open(key)
        if fd is None:
            yield None
            return
        try:
            cached = self._read(key, fd)
            yield cached if cached and (waited or cached.entry.is_reproducible) else None
        finally:
            os.close(fd)

    def store(
        self,
        key: str,
        sandbox: Sandbox,
        verdict: Verdict,
        step: StepResult,
        streams: tuple[OutputCapture, OutputCapture],
    ) -> bool:
        """Cache the step that just ran in the sandbox. Return whether it was cached."""
        entry = CompileEntry(
            verdict=verdict,
            step=msgspec.structs.replace(step, stdout=EMPTY_CONTENT, stderr=EMPTY_CONTENT),
            stream_sizes=(streams[0].size, streams[1].size),
        )
        try:
            with closing(self._serialize_item(entry, sandbox, streams)) as item:
                return self._cache.add(key, item)
        except Invalid:  # the work directory is too large
            with self._lock:
                self._uncacheable[key] = None
            return False

    def _serialize_item(
        self, entry: CompileEntry, sandbox: Sandbox, streams: tuple[OutputCapture, OutputCapture]
    ) -> Generator[bytes, None, None]:
        yield _encode_header(entry)
        for stream in streams:
            yield from stream.chunks()
        if entry.verdict is Verdict.OK:
            yield from sandbox.save(
                MAX_WORKDIR_FILES, min(MAX_WORKDIR_BYTES, self._cache.max_item_bytes)
            )

    def _read(self, key: str, fd: int) -> CachedCompile | None:
        try:
            return CachedCompile(fd)
        except Corrupt:  # another version of Accord wrote the entry
            self._cache.drop(key)
            return None


def _encode_header(entry: CompileEntry) -> bytes:
    data = serialization.encode(entry)
    return len(data).to_bytes(_LENGTH_PREFIX_BYTES, "big") + data


def _read_header(fd: int) -> bytes:
    """Read a length-prefixed header. Return empty bytes at EOF."""
    length = int.from_bytes(os.read(fd, _LENGTH_PREFIX_BYTES), "big")
    return b"".join(read_fd_chunks(fd, length))

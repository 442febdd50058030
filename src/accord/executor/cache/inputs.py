"""Streams a task's input files to the run that needs them.

Small inputs are embedded in the task. Larger ones are blobs. They come from the executor's disk cache or
from the judicator. The executor's process downloads them into the cache, also for its workers. To save round
trips, it requests several chunks of a large blob at once, and several of a task's small blobs.
"""

from __future__ import annotations

import hashlib
import os
import threading
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Protocol

from cachetools import LRUCache

from accord.core.grading.case_pack import PackReader
from accord.core.model.errors import AccordError, Corrupt, DamagedInput, Unavailable
from accord.core.model.failures import Backoff
from accord.core.model.ids import Digest, TaskId
from accord.core.model.result import Content, is_damaged
from accord.executor.cache.disk import CallGroup, DiskCache, read_fd_chunks
from accord.executor.link import MAX_CONCURRENT_CALLS, TransferWindow, run_ahead, run_concurrently
from accord.executor.stopping import Stopped
from accord.ports.clock import Clock, IdGenerator
from accord.ports.reports import InputReadCalls
from accord.system.disk import write_all

CHUNK_BYTES = 1 << 20
MAX_PREFETCH_BYTES = 4 << 20
"""With an input that a run needs now, this many bytes of its further small inputs are downloaded.

It is limited because the run may end before it needs them.
"""
_LIVE_INPUT_POLL_SECONDS = 20.0
"""The long-poll timeout of a request for live input, which a user sends to a running program."""
_MAX_OPEN_PACKS = 8
"""The most packs that stay open. Keeping one open lets the next submission to a problem skip verifying
its checksum.
"""


class BlobSource(Protocol):
    """Serves blobs, like a judicator."""

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        """Return at most ``size`` bytes of a blob; empty at its end. Raises NotFound or Unavailable."""


class PacedBlobSource:
    """Reads blobs from a judicator, in calls that are small enough for the link. Thread-safe."""

    def __init__(self, judicator: BlobSource, clock: Clock) -> None:
        self._judicator = judicator
        self._window = TransferWindow(clock)

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        with self._window.reserve(size) as allowed:
            return self._judicator.read_blob(digest, offset, min(size, allowed))


class InputFetcher:
    """Fetches input contents for an executor's runs. Thread-safe.

    Args:
        delegate: In a worker, the function that has the executor's process call ``cache_blobs``.
    """

    def __init__(
        self,
        judicator: BlobSource,
        cache: DiskCache,
        calls: CallGroup,
        clock: Clock,
        ids: IdGenerator,
        delegate: Callable[[Content], None] | None = None,
    ) -> None:
        self._judicator = judicator
        self._delegate = delegate
        self._cache = cache
        self._calls = calls
        self._clock = clock
        self._ids = ids
        self._lock = threading.Lock()
        self._packs: LRUCache[Digest, PackReader] = LRUCache(_MAX_OPEN_PACKS)

    def open_pack(self, content: Content, stop: threading.Event) -> PackReader:
        """Return the test case pack in a blob. Raises the same errors as ``chunks``."""
        with self._lock:
            if (pack := self._packs.get(content.digest)) is not None:
                return pack
        if (inline := content.inline) is not None:
            return PackReader(lambda offset, size: inline[offset : offset + size])
        fd = self._open_cached(content, stop)
        if fd is None:  # too large for the cache
            return PackReader(partial(self._download_range, content, stop))
        pack = _pack_from_fd(fd)
        with self._lock:
            self._packs[content.digest] = pack
        return pack

    def chunks(
        self, content: Content, stop: threading.Event, pack: PackReader | None = None
    ) -> Iterator[bytes]:
        """Yield the content's bytes, from ``pack`` if it has them.

        Raises NotFound if the blob is gone, Corrupt if its digest is wrong, or Stopped if ``stop`` is
        set.
        """
        if content.inline is not None:
            if is_damaged(content):
                raise DamagedInput
            yield content.inline
            return

        if pack is not None and content in pack:
            try:
                yield from pack.chunks(content)
            except Corrupt:
                with self._lock:  # the next run downloads it again
                    for digest in [d for d, open_pack in self._packs.items() if open_pack is pack]:
                        del self._packs[digest]
                        self._cache.drop(f"blob-{digest}")
                raise
            return

        fd = self._open_cached(content, stop)
        if fd is None:
            yield from self.download(content, stop)
            return

        try:
            for chunk in read_fd_chunks(fd):
                if stop.is_set():
                    raise Stopped
                yield chunk
        finally:
            os.close(fd)

    def _open_cached(self, content: Content, stop: threading.Event) -> int | None:
        """Return a descriptor for the cached content, fetching it if necessary; None if it cannot be
        cached.
        """
        name = f"blob-{content.digest}"
        if content.size > self._cache.max_item_bytes:
            return None
        if (fd := self._cache.open(name)) is not None:
            return fd
        if self._delegate is not None:
            self._delegate(content)
            return self._cache.open(name)
        with self._calls.join(name, stop) as call:
            if not call.is_first:
                return self._cache.open(name)
            fd = self._cache.open(name)  # another run may have cached it since the first lookup
            if fd is None and self._cache.add(name, self.download(content, stop), content.digest):
                fd = self._cache.open(name)
            call.has_result = fd is not None
            return fd

    def cache_blobs(self, needed: Content, later: Sequence[Content], stop: threading.Event) -> None:
        """Download a blob into the cache, if it fits, and with it the first small ones of ``later``.

        Raises the errors of ``chunks``, but only for ``needed``.
        """

        def cache_blob(content: Content) -> None:
            try:
                if (fd := self._open_cached(content, stop)) is not None:
                    os.close(fd)
            except AccordError:  # a later input raises again if the run gets as far as reading it
                if content is needed:
                    raise

        batch = {needed.digest: needed}
        room = min(MAX_PREFETCH_BYTES, self._cache.max_item_bytes)
        for content in later:
            if content.size <= CHUNK_BYTES and content.digest not in batch:
                room -= content.size
                if room < 0:
                    break
                batch[content.digest] = content
        run_concurrently(cache_blob, batch.values(), MAX_CONCURRENT_CALLS)

    def download(self, content: Content, stop: threading.Event) -> Iterator[bytes]:
        """Yield a blob's bytes from the judicator, without adding the blob to the cache."""
        read = partial(self._download_range, content, stop)
        reads = [partial(read, at, CHUNK_BYTES) for at in range(0, content.size, CHUNK_BYTES)]
        # A worker can make only one call at a time.
        is_serial = self._delegate is not None
        digest = hashlib.sha256()
        for chunk in (read() for read in reads) if is_serial else run_ahead(reads, stop):
            digest.update(chunk)
            yield chunk
        if digest.hexdigest() != content.digest:
            raise Corrupt("An input file is damaged: its digest is wrong.")

    def _download_range(
        self, content: Content, stop: threading.Event, offset: int, size: int
    ) -> bytes:
        """Return ``size`` bytes, or fewer at the blob's end. After an outage, continue at the same byte."""
        end = min(offset + size, content.size)
        backoff = Backoff(self._ids.jitter)
        parts = []
        while offset < end:
            if stop.is_set():
                raise Stopped
            try:
                part = self._judicator.read_blob(content.digest, offset, end - offset)
            except Unavailable:
                self._clock.wait_event(stop, backoff.next())
                continue
            except Corrupt as error:
                raise DamagedInput from error
            if not part:
                raise DamagedInput
            backoff.reset()
            parts.append(part)
            offset += len(part)
        return b"".join(parts)


class LiveInputFeeder:
    """Copies tasks' live input from a judicator into pipes. Thread-safe."""

    def __init__(self, judicator: InputReadCalls, clock: Clock, ids: IdGenerator) -> None:
        self._judicator = judicator
        self._clock = clock
        self._ids = ids

    @contextmanager
    def open(self, task: TaskId) -> Iterator[int]:
        """Yield the read end of a pipe that carries the task's live input from the beginning."""
        stop = threading.Event()
        read_fd, write_fd = os.pipe()
        feeder = threading.Thread(target=self._feed, args=(task, write_fd, stop), daemon=True)
        feeder.start()
        try:
            yield read_fd
        finally:  # the thread exits when its call returns, which the end of the task triggers
            stop.set()
            os.close(read_fd)

    def _feed(self, task: TaskId, pipe: int, stop: threading.Event) -> None:
        backoff = Backoff(self._ids.jitter)
        offset = 0
        ended = False
        with os.fdopen(pipe, "wb", buffering=0), suppress(BrokenPipeError):  # the program exited
            while not (ended or stop.is_set()):
                try:
                    chunk = self._judicator.read_input(task, offset, _LIVE_INPUT_POLL_SECONDS)
                except AccordError:  # retry on any error: the program must not see a false EOF
                    self._clock.wait_event(stop, backoff.next())
                    continue
                backoff.reset()
                write_all(pipe, chunk.data)
                offset = offset + len(chunk.data)
                ended = chunk.ended


def _pack_from_fd(fd: int) -> PackReader:
    """Return the pack at the descriptor's position. The descriptor closes when the pack is garbage
    collected.
    """
    start = os.lseek(fd, 0, os.SEEK_CUR)
    try:
        pack = PackReader(lambda offset, size: os.pread(fd, size, start + offset))
    except BaseException:
        os.close(fd)
        raise
    weakref.finalize(pack, os.close, fd)
    return pack

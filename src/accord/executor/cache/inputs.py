"""Streams a task's input files to the run that needs them.

Small inputs are embedded in the task. Larger ones are blobs. They come from the executor's disk cache or
from the judicator. The executor's process downloads them into the cache, also for its workers. To save round
trips, it requests several chunks of a large blob at once, and a task's small blobs together.
"""

from __future__ import annotations

import hashlib
import os
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple, Protocol

from cachetools import LRUCache

from accord.core.grading.case_pack import PackReader
from accord.core.model.backoff import Backoff
from accord.core.model.blob_groups import group_small_blobs
from accord.core.model.errors import AccordError, Corrupt, DamagedInput, Unavailable
from accord.core.model.ids import Digest, TaskId
from accord.core.model.result import Content, inline_content, is_damaged
from accord.executor.cache.disk import (
    INPUT_MODE,
    INPUT_PREFIX,
    CallGroup,
    DiskCache,
    read_fd_chunks,
)
from accord.executor.cache.segments import OpenSegments, Segment, find_range
from accord.executor.link import MAX_CONCURRENT_CALLS, TransferWindow, run_ahead, run_concurrently
from accord.executor.stopping import Stopped
from accord.ports.clock import Clock, IdGenerator
from accord.ports.reports import BlobCalls, InputReadCalls
from accord.system.disk import open_replacement, while_room, write_all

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

    def __init__(self, judicator: BlobCalls, clock: Clock) -> None:
        self._judicator = judicator
        self._window = TransferWindow(clock)

    def read_blob(self, digest: Digest, offset: int, size: int) -> bytes:
        with self._window.reserve(size) as allowed:
            return self._judicator.read_blob(digest, offset, min(size, allowed))

    def read_first_blobs(self, blobs: Sequence[Content]) -> list[bytes]:
        """Return the bytes of as many of a group's first blobs as the link allows, which may be none."""
        with self._window.reserve_whole([blob.size for blob in blobs]) as count:
            digests = [blob.digest for blob in blobs[:count]]
            return self._judicator.read_blobs(digests) if digests else []


class _OpenPack(NamedTuple):
    reader: PackReader
    segments: OpenSegments


class InputFetcher:
    """Fetches input contents for an executor's runs. Thread-safe.

    Args:
        delegate: In a worker, the function that has the executor's process call ``cache_blobs``.
        read_group: ``PacedBlobSource.read_first_blobs``, if the blobs come over a link.
    """

    def __init__(
        self,
        judicator: BlobSource,
        cache: DiskCache,
        calls: CallGroup,
        clock: Clock,
        ids: IdGenerator,
        delegate: Callable[[Content], None] | None = None,
        read_group: Callable[[Sequence[Content]], list[bytes]] | None = None,
    ) -> None:
        self._read_group = read_group
        self._judicator = judicator
        self._delegate = delegate
        self._cache = cache
        self._calls = calls
        self._clock = clock
        self._ids = ids
        self._lock = threading.Lock()
        self._packs: LRUCache[Digest, _OpenPack] = LRUCache(_MAX_OPEN_PACKS)

    def open_pack(self, content: Content, stop: threading.Event) -> PackReader:
        """Return the test case pack in a blob. It is fetched as far as it is read.

        This and the pack's methods raise the same errors as ``chunks``.
        """
        if (inline := content.inline) is not None:
            return PackReader(lambda offset, size: inline[offset : offset + size])

        with self._lock:
            known = self._packs.get(content.digest)
        segments = known.segments if known else OpenSegments(content)
        read = partial(self._read_pack, segments, stop)
        if known:
            return known.reader.with_source(read)

        try:
            reader = PackReader(read)
        except Corrupt:
            self._drop_pack(segments)
            raise
        with self._lock:
            self._packs[content.digest] = _OpenPack(reader, segments)
        return reader

    def _read_pack(
        self, segments: OpenSegments, stop: threading.Event, offset: int, size: int
    ) -> bytes:
        data = segments.read(offset, size, partial(self._open_cached, stop=stop))
        if data is None:  # the cache has no room
            return self._download_range(segments.pack, stop, offset, size)
        return data

    def _drop_pack(self, segments: OpenSegments) -> None:
        """Forget a damaged pack, so that the next run downloads it again."""
        with self._lock:
            self._packs.pop(segments.pack.digest, None)
        for segment in segments.opened:
            self._cache.drop(_name_item(segment))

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
                with self._lock:
                    damaged = [p for p in self._packs.values() if p.reader.tests is pack.tests]
                for open_pack in damaged:
                    self._drop_pack(open_pack.segments)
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

    def make_link_directory(self, slot: int) -> Path:
        """Return a slot's directory for ``link``."""
        return self._cache.make_directory(f"links-{slot}")

    def link(self, content: Content, path: Path, stop: threading.Event) -> None:
        """Make ``path`` a read-only file with this content: a hard link into the cache, or else a copy.

        An existing ``path`` must be from an earlier call with the same content. Raises as ``chunks`` does,
        and OSError.
        """
        if content.inline is None and (fd := self._open_cached(content, stop)) is not None:
            os.close(fd)  # opening it has verified it
            if self._cache.link(_name_item(content), path):
                return

        # A copy stays for the slot's next task, because each would download it again.
        if not path.exists():
            with open_replacement(path, durable=False) as file:
                file.writelines(while_room(file.fileno(), self.chunks(content, stop)))
                os.fchmod(file.fileno(), INPUT_MODE)

    def _open_cached(self, content: Content, stop: threading.Event) -> int | None:
        """Return a descriptor for the cached content, fetching it if necessary; None if it cannot be
        cached.
        """
        name = _name_item(content)
        if len(find_range(content)) > self._cache.max_item_bytes:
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
            if fd is None and self._cache.add(name, self.download(content, stop)):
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

        missing = [
            content for content in batch.values() if not self._cache.has(_name_item(content))
        ]
        run_concurrently(self._cache_group, group_small_blobs(missing), MAX_CONCURRENT_CALLS)
        # What remains is large, or its group has failed.
        rest = [c for c in missing if c is needed or not self._cache.has(_name_item(c))]
        run_concurrently(cache_blob, rest, MAX_CONCURRENT_CALLS)

    def _cache_group(self, blobs: Sequence[Content]) -> None:
        """Try to cache small blobs with few calls. After an error, the remaining ones stay uncached."""
        if self._read_group is None or len(blobs) == 1:
            return
        with suppress(AccordError):  # a download of its own finds out which blob has caused it
            while blobs and (parts := self._read_group(blobs)):
                for blob, data in zip(blobs, parts, strict=False):
                    if inline_content(data).digest == blob.digest:
                        self._cache.add(_name_item(blob), iter([data]))
                blobs = blobs[len(parts) :]

    def download(self, content: Content, stop: threading.Event) -> Iterator[bytes]:
        """Yield the bytes of a blob or a segment from the judicator, without adding them to the cache."""
        read = partial(self._download_range, content, stop)
        reads = [partial(read, at, CHUNK_BYTES) for at in find_range(content)[::CHUNK_BYTES]]
        # A worker can make only one call at a time.
        is_serial = self._delegate is not None
        chunks = (read() for read in reads) if is_serial else run_ahead(reads, stop)
        if isinstance(content, Segment):  # the pack's reader checks the digest of each content
            yield from chunks
            return

        digest = hashlib.sha256()
        for chunk in chunks:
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


def _name_item(content: Content) -> str:
    """Return the name of a blob or a segment in the cache."""
    if isinstance(content, Segment):
        key = f"{content.digest} {content.start} {content.end}"
        return f"segment-{hashlib.sha256(key.encode()).hexdigest()}"
    return f"{INPUT_PREFIX}{content.digest}"

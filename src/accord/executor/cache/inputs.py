"""Streams a task's input files to the run that needs them.

Small inputs are embedded in the task. Larger ones are blobs. They come from the executor's disk cache or
from the judicator.
"""

from __future__ import annotations

import hashlib
import os
import threading
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Protocol

from cachetools import LRUCache

from accord.core.grading.case_pack import PackReader
from accord.core.model.errors import AccordError, Corrupt, DamagedInput, Unavailable
from accord.core.model.failures import Backoff
from accord.core.model.ids import Digest, TaskId
from accord.core.model.result import Content, is_damaged
from accord.executor.cache.disk import CallGroup, DiskCache, Stopped, read_fd_chunks
from accord.ports.clock import Clock, IdGenerator
from accord.ports.reports import InputReadCalls
from accord.sandbox.guest.unzip import write_all

CHUNK_BYTES = 1 << 20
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


class InputFetcher:
    """Fetches input contents for an executor's runs. Thread-safe."""

    def __init__(
        self,
        judicator: BlobSource,
        cache: DiskCache,
        calls: CallGroup,
        clock: Clock,
        ids: IdGenerator,
    ) -> None:
        self._judicator = judicator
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
            return PackReader(
                lambda offset, size: self._download_chunk(content, offset, stop, size)
            )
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
        with self._calls.join(name, stop) as call:
            if not call.is_first:
                return self._cache.open(name)
            fd = self._cache.open(name)  # another run may have cached it since the first lookup
            if fd is None and self._cache.add(name, self.download(content, stop), content.digest):
                fd = self._cache.open(name)
            call.has_result = fd is not None
            return fd

    def download(self, content: Content, stop: threading.Event) -> Iterator[bytes]:
        """Yield a blob's bytes from the judicator, without adding the blob to the cache."""
        digest = hashlib.sha256()
        offset = 0
        while offset < content.size:
            chunk = self._download_chunk(content, offset, stop)
            digest.update(chunk)
            offset += len(chunk)
            yield chunk
        if digest.hexdigest() != content.digest:
            raise Corrupt("An input file is damaged: its digest is wrong.")

    def _download_chunk(
        self, content: Content, offset: int, stop: threading.Event, size: int = CHUNK_BYTES
    ) -> bytes:
        backoff = Backoff(self._ids.jitter)
        while not stop.is_set():
            try:
                chunk = self._judicator.read_blob(content.digest, offset, size)
            except Unavailable:
                self._clock.wait_event(stop, backoff.next())
                continue
            except Corrupt as error:
                raise DamagedInput from error
            if not chunk:
                raise DamagedInput
            return chunk
        raise Stopped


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

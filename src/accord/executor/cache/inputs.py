"""A task's inputs, as streams: small ones from its document, others from the judicator or the cache."""

from __future__ import annotations

import hashlib
import os
import threading
import weakref
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from accord.core.grading.case_pack import Pack
from accord.core.model.errors import AccordError, Corrupt, Unavailable
from accord.core.model.failures import Backoff
from accord.core.model.ids import Digest, TaskId
from accord.core.model.result import Content
from accord.executor.cache.disk import DiskCache, SingleFlight, Stopped, pieces
from accord.executor.job_table import Job
from accord.ports.clock import Clock, Ids
from accord.ports.reports import ExecutorCalls
from accord.sandbox.guest.unzip import write_all

PIECE = 1 << 20
_HELD = 20.0
"""Seconds for which a judicator holds the question for live input."""
_OPEN_PACKS = 8
"""Packs that stay open, so that the next submission to a problem need not check all of its tests."""


class Inputs:
    """Fetches contents for the runs of one executor; safe from any thread."""

    def __init__(self, judicator: ExecutorCalls, cache: DiskCache, clock: Clock, ids: Ids) -> None:
        self._judicator = judicator
        self._cache = cache
        self._singleflight = SingleFlight(clock)
        self._clock = clock
        self._ids = ids
        self._lock = threading.Lock()
        self._packs: OrderedDict[Digest, Pack] = OrderedDict()

    def pack(self, content: Content, job: Job) -> Pack:
        """Return the tests that a blob holds. Raises what ``chunks`` raises."""
        with self._lock:
            if (found := self._packs.get(content.digest)) is not None:
                self._packs.move_to_end(content.digest)
                return found
        if (inline := content.inline) is not None:
            return Pack(lambda offset, size: inline[offset : offset + size])
        fd = self._kept(content, job)
        if fd is None:  # too large for the cache
            return Pack(lambda offset, size: self._piece(content, offset, job, size))
        found = _on_disk(fd)
        with self._lock:
            self._packs[content.digest] = found
            if len(self._packs) > _OPEN_PACKS:
                self._packs.popitem(last=False)
        return found

    def chunks(self, content: Content, job: Job) -> Iterator[bytes]:
        """Yield the content's bytes. Raises NotFound, Corrupt, Stopped."""
        if content.inline is not None:
            yield content.inline
            return
        if job.pack is not None and content in job.pack:
            yield from job.pack.chunks(content)
            return
        fd = self._kept(content, job)
        if fd is None:
            yield from self._fetched(content, job)
            return
        try:
            for piece in pieces(fd):
                if job.stop.is_set():
                    raise Stopped
                yield piece
        finally:
            os.close(fd)

    @contextmanager
    def live(self, task: TaskId) -> Iterator[int]:
        """Yield a pipe with the live input of a program, from the beginning."""
        over = threading.Event()
        reads, writes = os.pipe()
        feed = threading.Thread(target=self._feed, args=(task, writes, over), daemon=True)
        feed.start()
        try:
            yield reads
        finally:  # the thread ends as soon as its call is answered, which the task's end does
            over.set()
            os.close(reads)

    def _feed(self, task: TaskId, pipe: int, over: threading.Event) -> None:
        backoff, offset, ended = Backoff(self._ids.jitter), 0, False
        with os.fdopen(pipe, "wb", buffering=0), suppress(BrokenPipeError):  # the program is over
            while not (ended or over.is_set()):
                try:
                    found = self._judicator.read_input(task, offset, _HELD)
                except AccordError:  # whatever it is: the program must not take it for the end
                    self._clock.wait_event(over, backoff.next())
                    continue
                backoff.reset()
                write_all(pipe, found.data)
                offset, ended = offset + len(found.data), found.ended

    def _kept(self, content: Content, job: Job) -> int | None:
        """Return a descriptor of the content in the cache, fetched if need be; None if it cannot be kept."""
        name = f"blob-{content.digest}"
        if content.size > self._cache.largest:
            return None
        if (fd := self._cache.open(name)) is not None:
            return fd
        with self._singleflight.join(name, job.stop) as call:
            if not call.first:
                return self._cache.open(name)
            fd = self._cache.open(name)  # it may have come between the two looks
            if fd is None and self._cache.add(name, self._fetched(content, job)):
                fd = self._cache.open(name)
            call.done = fd is not None
            return fd

    def _fetched(self, content: Content, job: Job) -> Iterator[bytes]:
        digest, offset = hashlib.sha256(), 0
        while offset < content.size:
            piece = self._piece(content, offset, job)
            digest.update(piece)
            offset += len(piece)
            yield piece
        if digest.hexdigest() != content.digest:
            raise Corrupt("An input file is damaged: its digest is wrong.")

    def _piece(self, content: Content, offset: int, job: Job, size: int = PIECE) -> bytes:
        backoff = Backoff(self._ids.jitter)
        while not job.stop.is_set():
            try:
                piece = self._judicator.read_blob(content.digest, offset, size)
            except Unavailable:
                self._clock.wait_event(job.stop, backoff.next())
                continue
            if not piece:
                raise Corrupt("An input file is damaged: its digest is wrong.")
            return piece
        raise Stopped


def _on_disk(fd: int) -> Pack:
    """Return the pack that a descriptor is at the beginning of. It is closed when nobody has the pack any
    more.
    """
    begin = os.lseek(fd, 0, os.SEEK_CUR)
    try:
        found = Pack(lambda offset, size: os.pread(fd, size, begin + offset))
    except BaseException:
        os.close(fd)
        raise
    weakref.finalize(found, os.close, fd)
    return found

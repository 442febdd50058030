"""Divides a case pack into the segments in which it is downloaded and cached.

A program that fails its first test case must not wait for the others. Each segment is as large as all before
it. So a run fetches at most about twice what it reads, and even a huge pack needs few open files.
"""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Callable

from accord.core.model.result import Content

FIRST_SEGMENT_BYTES = 1 << 20


class Segment(Content, frozen=True, kw_only=True):
    """A range of a blob. The digest and the size are those of the whole blob."""

    start: int
    end: int


def find_segment(pack: Content, offset: int) -> Content:
    """Return the segment that has the byte at ``offset``. A small pack is its own only segment.

    >>> from accord.core.model.ids import Digest
    >>> pack = Content(digest=Digest(""), size=7 << 20)
    >>> [find_range(find_segment(pack, mib << 20)).stop >> 20 for mib in range(7)]
    [1, 2, 4, 4, 7, 7, 7]
    """
    if pack.size <= FIRST_SEGMENT_BYTES:
        return pack
    end = FIRST_SEGMENT_BYTES << (offset // FIRST_SEGMENT_BYTES).bit_length()
    start = 0 if end == FIRST_SEGMENT_BYTES else end // 2
    return Segment(digest=pack.digest, size=pack.size, start=start, end=min(end, pack.size))


def find_range(content: Content) -> range:
    """Return the offsets that a segment or a whole blob covers."""
    if isinstance(content, Segment):
        return range(content.start, content.end)
    return range(content.size)


class OpenSegments:
    """Keeps the cached segments of a pack open, until it is garbage-collected. Thread-safe."""

    def __init__(self, pack: Content) -> None:
        self.pack = pack
        self._lock = threading.Lock()
        self._files: dict[Content, tuple[int, int] | None] = {}
        """Each segment's descriptor and its position in that file, or None if it cannot be cached."""

    @property
    def opened(self) -> list[Content]:
        with self._lock:
            return list(self._files)

    def read(
        self, offset: int, size: int, open_cached: Callable[[Content], int | None]
    ) -> bytes | None:
        """Return at most ``size`` bytes, up to the end of a segment. Return None if that cannot be cached.

        ``open_cached`` returns a descriptor that is positioned at a segment's first byte, or None.
        """
        if offset >= self.pack.size:
            return b""
        segment = find_segment(self.pack, offset)
        with self._lock:
            is_known = segment in self._files
        if not is_known:
            self._keep(segment, open_cached(segment))

        if (file := self._files[segment]) is None:
            return None
        fd, position = file
        return os.pread(fd, size, position + offset - find_range(segment).start)

    def _keep(self, segment: Content, fd: int | None) -> None:
        if fd is not None:
            weakref.finalize(self, os.close, fd)
        with self._lock:
            self._files[segment] = None if fd is None else (fd, os.lseek(fd, 0, os.SEEK_CUR))

"""Write a zip file in chunks, so that it needs neither memory nor a temporary file."""

from __future__ import annotations

import io
import zipfile
from collections.abc import Iterable, Iterator

_ZIP_EPOCH = (1980, 1, 1, 0, 0, 0)
"""The earliest time that a zip file can hold. A fixed time makes the archive reproducible."""


class WriteBuffer(io.RawIOBase):
    """A write-only file that is emptied as it fills, so that a zip file can be streamed."""

    def __init__(self) -> None:
        self._chunks: list[bytes] = []

    def writable(self) -> bool:
        return True

    def write(self, data: object) -> int:
        chunk = bytes(data)  # type: ignore[call-overload]  # the base class accepts any buffer
        self._chunks.append(chunk)
        return len(chunk)

    def drain(self) -> bytes:
        """Return what was written since the last call."""
        chunks, self._chunks = self._chunks, []
        return b"".join(chunks)


def stream_zip(
    entries: Iterable[tuple[str, Iterable[bytes]]], *, compress: bool
) -> Iterator[bytes]:
    """Yield a zip file with these names and contents. A content is read before the next entry is taken."""
    buffer = WriteBuffer()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, chunks in entries:
            info = zipfile.ZipInfo(name, _ZIP_EPOCH)
            info.compress_type = zipfile.ZIP_DEFLATED if compress else zipfile.ZIP_STORED
            info.external_attr = 0o644 << 16
            # The size is not known in advance, and may exceed 2 GiB.
            with archive.open(info, "w", force_zip64=True) as entry:
                for chunk in chunks:
                    entry.write(chunk)
                    if data := buffer.drain():
                        yield data
    yield buffer.drain()

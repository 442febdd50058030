"""A stream of any length is captured exactly and can be read while it grows."""

from __future__ import annotations

import errno
import hashlib
import os
import tracemalloc

import pytest

from accord.core.model.task import MAX_INLINE_STREAM_BYTES
from accord.executor import spool
from accord.executor.spool import MAX_IN_MEMORY_BYTES, OutputCapture


def capture_of(path, data: bytes, chunk_size: int = 1000) -> OutputCapture:
    stream = OutputCapture(path.parent, path.name, lambda: None)
    for at in range(0, len(data), chunk_size):
        stream.append(data[at : at + chunk_size])
    return stream


@pytest.mark.parametrize(
    "size",
    [
        0,
        1,
        MAX_INLINE_STREAM_BYTES,
        MAX_INLINE_STREAM_BYTES + 1,
        MAX_IN_MEMORY_BYTES,
        MAX_IN_MEMORY_BYTES + 1,
        3 * MAX_IN_MEMORY_BYTES + 7,
    ],
)
def test_all_bytes_come_out_in_order(tmp_path, size):
    data = bytes(i * 31 % 251 for i in range(size))
    stream = capture_of(tmp_path / "sub" / "out", data)
    assert stream.read(0, size + 1) == data
    assert stream.read(size // 2, 10) == data[size // 2 : size // 2 + 10]
    content, path = stream.finish()
    assert (content.size, content.digest) == (size, hashlib.sha256(data).hexdigest())
    if size <= MAX_INLINE_STREAM_BYTES:
        assert (content.inline, path) == (data, None)
    else:
        assert content.inline is None
        assert path is not None
        assert path.read_bytes() == data
    stream.close()
    stream.close()


def test_a_long_stream_does_not_stay_in_memory(tmp_path):
    data = b"x" * (8 << 20)
    tracemalloc.start()
    try:
        stream = capture_of(tmp_path / "out", data, chunk_size=1 << 16)
        allocated, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    stream.close()
    assert allocated < len(data) // 2


def test_listener_is_notified_after_the_append(tmp_path):
    sizes = []
    stream = OutputCapture(tmp_path, "out", lambda: sizes.append(stream.size))
    stream.append(b"abc")
    stream.append(b"de")
    assert sizes == [3, 5]


def test_full_disk_raises_on_finish_not_on_append(tmp_path, monkeypatch):
    def full(fd: int, data: bytes) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(spool, "write_all", full)
    stream = capture_of(tmp_path / "out", b"x" * (MAX_IN_MEMORY_BYTES + 1))
    with pytest.raises(OSError, match="No space left"):
        stream.finish()
    stream.close()

"""Copies files into and out of a workspace, for ``docker cp``."""

from __future__ import annotations

import bz2
import contextlib
import errno
import gzip
import itertools
import lzma
import zlib
from collections.abc import Callable, Iterator, Mapping
from typing import IO, Any

import msgspec

from accord.apps.docker.errors import BadRequest, DaemonError, Missing
from accord.apps.docker.workspace import FIRST_OUTPUT_SECONDS, MAX_INPUT_BYTES, Process, Workspace

_MAX_LINE_BYTES = 64 << 10
_OPENERS_BY_MAGIC: Mapping[bytes, Callable[[IO[bytes]], Any]] = {
    b"\x1f\x8b\x08": gzip.open,
    b"BZh": bz2.open,
    b"\xfd7z": lzma.open,
}
_ERRORS_BY_ERRNO = {errno.ENOENT: Missing, errno.ENOTDIR: BadRequest}


class PathStatus(msgspec.Struct, frozen=True):
    """What ``lstat`` tells of a path in a workspace."""

    name: str
    size: int
    mode: int
    modified_at: float
    link_target: str


@contextlib.contextmanager
def read_archive(
    workspace: Workspace, path: str, *, has_content: bool
) -> Iterator[tuple[PathStatus, Iterator[bytes]]]:
    """Yield a path's status, and the chunks of its tar archive. Raises DaemonError."""
    action = "pack" if has_content else "stat"
    process = Process(workspace, "archives", action=action, path=path, wait=FIRST_OUTPUT_SECONDS)
    chunks = _read_output(process)
    try:
        head = b""
        for chunk in chunks:
            head += chunk
            if (has_content and b"\n" in head) or len(head) > _MAX_LINE_BYTES:
                break
        line, _, rest = head.partition(b"\n")
        yield msgspec.json.decode(line, type=PathStatus), itertools.chain([rest], chunks)
    finally:
        process.abandon()


def write_archive(workspace: Workspace, path: str, archive: IO[bytes], **fields: Any) -> None:
    """Extract a tar archive, which may be compressed. Raises DaemonError."""
    opener = _OPENERS_BY_MAGIC.get(archive.read(3))
    archive.seek(0)
    source = opener(archive) if opener else archive
    process = Process(workspace, "archives", action="unpack", path=path, **fields)
    try:
        process.feed(iter(lambda: source.read(MAX_INPUT_BYTES), b""))
    except (OSError, EOFError, lzma.LZMAError, zlib.error) as error:
        process.abandon()
        raise BadRequest(f"The archive is damaged: {error}") from error
    list(_read_output(process))


def _read_output(process: Process) -> Iterator[bytes]:
    message = b""
    for stream, data in process.read():
        if stream == "stdout":
            yield data
        else:
            message = (message + data)[:_MAX_LINE_BYTES]
    if process.exit_code:
        text = (
            message.decode(errors="replace")
            or f"The copy ended with exit code {process.exit_code}."
        )
        raise _ERRORS_BY_ERRNO.get(process.exit_code, DaemonError)(text)

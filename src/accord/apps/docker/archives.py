"""Copies files into and out of a workspace, for ``docker cp``."""

from __future__ import annotations

import bz2
import contextlib
import errno
import gzip
import itertools
import json
import lzma
import posixpath
import stat
import zlib
from collections.abc import Callable, Iterator, Mapping
from typing import IO, Annotated, Any

import msgspec

from accord.apps.docker.errors import BadRequest, DaemonError, Missing, UnsafeArchive, Unsupported
from accord.apps.docker.outages import Call
from accord.apps.docker.recovery import JournaledProcess, Recovery
from accord.apps.docker.untrusted_tar import is_normal_path, rewrite_archive
from accord.apps.docker.workspace import FIRST_OUTPUT_SECONDS, MAX_INPUT_BYTES, Loss, Workspace
from accord.sandbox.guest.container.faults import MACHINE_ERRNOS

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
    size: Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
    mode: Annotated[int, msgspec.Meta(ge=0, le=0o177777)]
    modified_at: Annotated[float, msgspec.Meta(ge=-3e10, le=2.5e11)]  # years with four digits
    link_target: str


def clean_path(path: str) -> str:
    """Return the absolute path that Docker uses for a client's path. A final ``/`` or ``/.`` stays.

    The docker command expects an archive's names to start with this path's last component. Raises
    Unsupported if it would expect another.

    >>> [clean_path(path) for path in ("a/b/..", "//a//", "a/./", ".", "/..")]
    ['/a', '/a/', '/a/./', '/.', '/']
    """
    cleaned = posixpath.normpath("/" + path.lstrip("/"))
    if posixpath.basename(path.rstrip("/")) == ".":
        cleaned = posixpath.join(cleaned, ".")

    if cleaned == "/" and not path.startswith("/"):
        raise Unsupported("a relative path that leads up to the root", "Write / instead.")
    if "\N{REPLACEMENT CHARACTER}" in path:  # decoding the query has put it in place of other bytes
        raise Unsupported("a path that is not UTF-8", "Copy its parent directory.")
    return posixpath.join(cleaned, "") if path.endswith("/") else cleaned


@contextlib.contextmanager
def read_archive(
    recovery: Recovery, call: Call, path: str, *, has_content: bool, is_for_docker_command: bool
) -> Iterator[tuple[PathStatus, Iterator[bytes]]]:
    """Yield the status of a clean path, and the chunks of its tar archive, both checked.

    Raises DaemonError, and so do the chunks.
    """
    workspace = recovery.workspace
    process = JournaledProcess(
        recovery,
        call,
        lambda client: client.pack(
            workspace.id, path, has_content=has_content, wait=FIRST_OUTPUT_SECONDS
        ),
        is_read_only=True,
    )
    chunks = _read_output(workspace, process)
    try:
        head = bytearray()
        for chunk in chunks:
            head += chunk
            if (has_content and b"\n" in chunk) or len(head) > _MAX_LINE_BYTES:
                break
        line, _, rest = bytes(head).partition(b"\n")
        status = parse_status(line, path)

        # To copy "/" to a new directory, the docker command puts that directory's name directly before
        # each name. So it needs Docker's leading slash. Libraries would write to such a name itself.
        needs_slash = status.name == "/" and is_for_docker_command
        archive = rewrite_archive(
            itertools.chain([rest], chunks),
            "." if status.name == "/" else status.name,
            is_directory=stat.S_ISDIR(status.mode),
            new_root="" if needs_slash else None,
        )
        with contextlib.closing(archive):
            yield status, archive
    finally:
        process.abandon()
        # The docker command only looks up a path's type before a copy, which is repeated itself. The
        # status also has a modification time, which would differ.
        if is_for_docker_command and not has_content:
            process.forget()


def parse_status(line: bytes, path: str) -> PathStatus:
    """Return the status that a container claims for a clean path. Raises UnsafeArchive."""
    try:
        # msgspec's own parser rejects the surrogates that stand for bytes which are not UTF-8.
        status = msgspec.convert(json.loads(line), PathStatus)
    except (ValueError, RecursionError, msgspec.ValidationError) as error:
        raise UnsafeArchive("its status is malformed") from error

    name = posixpath.basename(path.rstrip("/")) or "/"
    if name in (".", "/") and not stat.S_ISDIR(status.mode):
        raise UnsafeArchive("its status is not a directory's")

    # ``docker cp -L`` requests the target, and renames the entries by its last component.
    target = status.link_target
    if not stat.S_ISLNK(status.mode):
        target = ""
    elif target == "/":
        target = "/."  # a link must not get the client an archive with absolute names
    elif not (target.startswith("/") and is_normal_path(target[1:])):
        raise UnsafeArchive("its link's target is not resolved")
    return msgspec.structs.replace(status, name=name, link_target=target)


def write_archive(
    recovery: Recovery, call: Call, path: str, archive: IO[bytes], *, owner: str, keep_types: bool
) -> None:
    """Extract a tar archive, which may be compressed. Raises DaemonError."""
    opener = _OPENERS_BY_MAGIC.get(archive.read(3))
    archive.seek(0)
    source = opener(archive) if opener else archive

    workspace = recovery.workspace
    process = JournaledProcess(
        recovery,
        call,
        lambda client: client.unpack(workspace.id, path, owner=owner, keep_types=keep_types),
    )
    try:
        process.feed(iter(lambda: source.read(MAX_INPUT_BYTES), b""))
    except (OSError, EOFError, lzma.LZMAError, zlib.error) as error:
        process.abandon()
        raise BadRequest(f"The archive is damaged: {error}") from error
    list(_read_output(workspace, process))


def _read_output(workspace: Workspace, process: JournaledProcess) -> Iterator[bytes]:
    message = b""
    for stream, data in process.read():
        if stream == "stdout":
            yield data
        else:
            message = (message + data)[:_MAX_LINE_BYTES]

    if exit_code := process.end.shell_exit_code:
        text = message.decode(errors="replace") or f"The copy ended with exit code {exit_code}."
        if exit_code in MACHINE_ERRNOS:
            raise workspace.lose(Loss(f"Its executor has failed during a copy: {text}"))
        raise _ERRORS_BY_ERRNO.get(exit_code, DaemonError)(text)

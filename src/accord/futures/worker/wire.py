"""The files and messages between ``accord.futures.Executor`` (the caller) and its remote workers.

The messages contain only built-in types, so neither side needs the other's classes to unpickle them.
"""

from __future__ import annotations

import dataclasses
import enum
import numbers
import reprlib
import zlib
from pathlib import PurePath
from typing import Any, TypedDict

JOBLIB_STORE_MODULE = "joblib._store_backends"
JOBLIB_CODE_FILE = "func_code.py"
"""Where a ``joblib.Memory`` keeps the code of a cached function. It is read before any result."""
PROJECT_DIR = "data"
"""The directory in the sandbox that mirrors the caller's file system: its /srv/lab/x.py is
data/srv/lab/x.py.
"""
SETUP_FILE = ".accord/setup.pickle"
CALLS_FILE = ".accord/calls.json"
"""The file with the ``CallSummary`` of each call of the task, without its outcome."""
GROUP_FILE = ".accord/group.pickle"
BLOB_DIR = ".accord/blobs"
SUMMARY_OUTPUT = "calls.jsonl"
"""The file with a ``CallSummary`` for each call that ran. The batch page and
``accord batch results`` show them.
"""
RECORDS_OUTPUT = "records"
"""The file with an encoded ``CallRecord`` for each call that ran, then a ``Footer``. Each is preceded
by its length.
"""
READS_OUTPUT = "accord.uncompared"
"""The file with a line for each call whose ``CallRecord`` has ``has_separate_reads``. The line holds the
call's accesses as plain values. They differ between the replicas of a task, and the server does not compare a
file of this name.
"""
LENGTH_BYTES = 8
_MAX_SUMMARY_CHARS = 160
_CHUNK_BYTES = 1 << 20

Payload = tuple[bytes | str, tuple[str, ...]]
"""A pickle or the digest of the blob that holds it, and the digests of its out-of-band buffers."""
Arguments = tuple[tuple[str | None, ...] | None, tuple[Payload, ...]]
"""A call's pickled arguments: either None and one payload of ``(args, kwargs)``, or each argument's
keyword (None if positional) and each argument's payload.
"""
SandboxPath = tuple[str, bool]
"""A path as the caller would name it, and whether the call looked for it in ``PROJECT_DIR``."""
Listing = tuple[SandboxPath, list[str], list[str]]
"""A directory, the patterns that were looked for, and its entries. Patterns of directories end in a slash."""


class ProcessSetup(TypedDict):
    """What is the same for all tasks of a worker. Paths are relative to ``PROJECT_DIR``."""

    cwd: str
    sys_path: list[str]
    directories: list[str]
    main_package: str
    log_level: int
    max_written_bytes: int
    """The worker exits once its calls have written this much."""
    initializers: list[tuple[Payload, Arguments]]
    max_calls: int | None
    is_untrusted: bool
    """True if results and records are plain values instead of pickles."""
    is_replicated: bool
    """True if each task runs several times and the outputs are compared, so they must not contain timings."""


class TaskCallList(TypedDict):
    """The calls of one task."""

    calls: list[tuple[Payload, Arguments]]
    main_names: list[str]
    """The classes and functions of the caller's ``__main__`` that results refer to by name."""
    max_seconds: float
    """No call is started after this long. The caller sends the rest again."""


class CallSummary(TypedDict, total=False):
    """A short description of a call and its outcome, for display and for cache lookups."""

    call: str
    key: str
    code: str
    result: str
    error: str
    files: list[str]


class VariableReads(TypedDict):
    """The environment variables that a call has read, including in imports and initializers."""

    read: list[str]
    missed: list[str]
    """Those that the user's own code has asked for, and that were not set."""
    assigned: dict[str, int]
    """The ``hash_variable`` of each one that the worker's code has set itself."""
    has_listed: bool
    """True if the call has iterated over all of them."""


class CallRecord(TypedDict, total=False):
    """The outcome of a call."""

    value: bytes
    """The pickled result, or the exception if there is a ``traceback``. Missing if it cannot be pickled."""
    error: str
    traceback: str
    seconds: float
    warnings: list[tuple[bytes, str, str, int]]
    """The pickled category, the message, the file and the line."""
    files: list[tuple[str, str, bytes]]
    """The path of each written file, how it was written, and the data. These are the kinds of write:

    * ``replace``, ``append`` and ``mkdir`` do not depend on what was there.
    * ``modify`` depends on the file's content.
    * ``initialize`` follows a library's check that this very file is missing.
    * ``create`` makes a new file in a directory in which the call may have searched for a free name.
    """
    base_checksums: dict[str, int]
    """The checksum that each modified file had before the call. A file that did not exist has no entry."""
    deleted: list[str]
    """The files that the call has deleted or renamed. The caller keeps them."""
    oversized: list[str]
    """The written files that are too large to be sent back."""
    notices: list[str]
    """Messages about effects of the call that do not reach the caller."""
    has_separate_reads: bool
    """True if the remaining fields, the call's *accesses*, are in the file ``READS_OUTPUT`` instead."""

    missed: list[SandboxPath]
    listings: list[Listing]
    reads: list[str]
    """The files that the call has read or failed to find, and the directories that it has listed."""
    found: list[str]
    """The paths of which the call has only checked that they exist."""
    scanned_reads: list[str]
    """The files that C code or a program has read since the last record with ``files``. Any call since then
    may have been the reader.
    """
    has_unknown_reads: bool
    """True if those calls may have read any file."""
    uses_programs: bool
    """True if the call had a child process, which may have looked for any file and read any variable."""
    variables: VariableReads
    stray_writes: list[SandboxPath]
    """The paths that the call has failed to write, or has written where they may not come back."""
    temporary_files: list[str]
    """Files that the call has left in a temporary directory, relative to that."""


class Footer(TypedDict):
    """The last record of a task. It shows that the worker ended the task by itself."""

    initializer_error: str


def read_checksum(path: str | PurePath) -> int:
    """Return the CRC-32 of a file, which identifies its version. Raises OSError."""
    checksum = 0
    with open(path, "rb") as file:  # noqa: PTH123  # the worker avoids pathlib for speed
        while chunk := file.read(_CHUNK_BYTES):
            checksum = zlib.crc32(chunk, checksum)
    return checksum


def hash_variable(value: str) -> int:
    """Return a number by which to compare the values of environment variables without sending them."""
    return zlib.crc32(value.encode("utf-8", "backslashreplace"))


class _ShortRepr(reprlib.Repr):
    """Formats values briefly.

    It calls no ``__repr__`` of the user's, which may be slow or contain an address.
    """

    def repr_instance(self, value: Any, level: int) -> str:
        name = type(value).__name__
        if isinstance(value, bytes | bytearray):
            return repr(value) if len(value) <= self.maxstring else f"<{len(value)} bytes>"
        if value is None or isinstance(value, numbers.Number | PurePath | enum.Enum | range):
            return repr(value)
        if dataclasses.is_dataclass(value) and not isinstance(value, type):
            fields = [field.name for field in dataclasses.fields(value) if field.repr]
        elif isinstance(value, tuple):
            fields = list(getattr(value, "_fields", ()))
        else:
            shape = getattr(value, "shape", None)
            if isinstance(shape, tuple):
                return f"<{name} {tuple(shape)}>" if shape else str(value)
            return f"<{getattr(value, '__qualname__', name)}>"
        shown = (f"{f}={self.repr1(getattr(value, f), level - 1)}" for f in fields if level > 0)
        return f"{name}({', '.join(shown) or '...'})"


_short_repr = _ShortRepr()
_short_repr.maxlevel = 3
_short_repr.maxstring = 60


def summarize(value: object) -> str:
    """Return a short form of any value.

    >>> summarize([0.5, b"x" * 100, object(), list(range(9))])
    '[0.5, <100 bytes>, <object>, [0, 1, 2, 3, 4, 5, ...]]'
    """
    try:
        return shorten(_short_repr.repr(value))
    except Exception:  # noqa: BLE001  # an attribute of a user's object can raise anything
        return f"<{type(value).__name__}>"


def shorten(text: str) -> str:
    """Return the start of a text as one printable line."""
    if len(text) > _MAX_SUMMARY_CHARS:
        text = text[: _MAX_SUMMARY_CHARS - 1] + "…"
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else " " for c in text)

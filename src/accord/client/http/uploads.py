"""Uploads many files with few requests: only those that the server lacks, and small ones together."""

from __future__ import annotations

import base64
import functools
import hashlib
import io
import json
import posixpath
import zipfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, Any

from accord.client.http.json_values import encode_base64
from accord.client.http.transport import MAX_REQUEST_BYTES, Transport

# These are the gateway's limits.
_MAX_LOOKUP_FILES = 1000
_MAX_GROUP_FILES = 256
_MAX_LOOSE_SOURCE_FILES = 256
_MAX_GROUP_BYTES = 1 << 20
_MAX_SMALL_FILE_BYTES = _MAX_GROUP_BYTES // 2

_STORE_SECONDS = 60.0
"""How long a busy server may take to store a group. It extends the timeout."""

_MAX_INLINE_DOCUMENT_BYTES = MAX_REQUEST_BYTES // 2
_MAX_INLINE_CHARS = 32 << 10
"""Strings longer than this are uploaded as blobs. Only file contents can be longer, and the API
accepts a blob reference in their place.
"""
_MAX_INLINE_CASE_CHARS = 200
"""A test case's strings longer than this are uploaded as blobs. Uploading a shorter string would
save nothing over its digest.
"""
_CASE_CONTENT_FIELDS = ("stdin", "expected", "test", "files")
_FILES_FIELDS = ("source", "read_only_files", "checker_files")
_ROOT_MARKER_PATH = ".accord/root"
"""Keeps a sandbox from mistaking an archive's only directory for a wrapper, which it would remove."""


def upload_all(http: Transport, files: Sequence[bytes | Path], *, temporary: bool) -> list[str]:
    """Upload the files that the server lacks, and return the SHA-256 of each file.

    Raises an AccordClientError, and OSError if a file cannot be read.
    """
    digests = [*map(_hash_file, files)]
    by_digest = dict(zip(digests, files, strict=True))
    params = {"temporary": True} if temporary else None

    small = {}
    for digest in _find_missing(http, list(by_digest), params):
        file = by_digest[digest]
        if _measure_file(file) <= _MAX_SMALL_FILE_BYTES:
            small[digest] = file
        else:
            with _open_file(file) as stream:
                http.upload(stream, digest, temporary=temporary)

    for group in _read_groups(small):
        document = {"base64": [base64.b64encode(data).decode() for data in group]}
        http.request(
            "POST",
            "/api/v1/blobs/upload",
            idempotent=True,
            extra_time=_STORE_SECONDS,
            json=document,
            params=params,
        )
    return digests


def shrink_to_fit(http: Transport, document: dict[str, Any]) -> dict[str, Any]:
    """Return a request body that fits the size limit, uploading its large strings if necessary."""
    if len(json.dumps(document)) <= _MAX_INLINE_DOCUMENT_BYTES:
        return document
    files: list[bytes] = []
    reduced: dict[str, Any] = _extract_strings(document, _MAX_INLINE_CHARS, files)
    has_case_list = isinstance(reduced.get("cases"), list)  # or else a blob reference
    if has_case_list and len(json.dumps(reduced)) > _MAX_INLINE_DOCUMENT_BYTES:
        reduced["cases"] = [_extract_case_strings(case, files) for case in reduced["cases"]]
    if len(json.dumps(reduced)) > _MAX_INLINE_DOCUMENT_BYTES:
        for name in _FILES_FIELDS:
            if isinstance(reduced.get(name), Mapping):
                reduced[name] = _extract_strings(reduced[name], _MAX_INLINE_CASE_CHARS, files)

    upload_all(http, files, temporary=True)
    return reduced


def pack_source(document: dict[str, Any]) -> dict[str, Any]:
    """Return a task with its source files in a zip file, if the server does not take that many singly."""
    source = document.get("source")
    if not isinstance(source, dict) or "zip" in source:
        return document
    if len(files := source.get("files", {})) <= _MAX_LOOSE_SOURCE_FILES:
        return document

    packed: dict[str, bytes] = {}
    loose = {}
    for path, content in files.items():
        if isinstance(content, str):
            packed[path] = content.encode()
        elif isinstance(content, dict) and content.keys() == {"base64"}:
            packed[path] = base64.b64decode(content["base64"])
        else:  # an upload, whose bytes only the server has
            loose[path] = content
    if len({posixpath.normpath(path).partition("/")[0] for path in packed}) == 1:
        packed[_ROOT_MARKER_PATH] = b""

    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for path, data in sorted(packed.items()):
            # An entry without a date keeps the request the same, as its idempotency key requires.
            # Without a mode, a script becomes executable, as it does when it is sent singly.
            archive.writestr(zipfile.ZipInfo(path), data, zipfile.ZIP_DEFLATED, compresslevel=1)
    return document | {"source": {"files": loose, "zip": encode_base64(buffer.getvalue())}}


def offload_strings(http: Transport, value: Any, *, temporary: bool) -> Any:
    """Upload the long strings in a document, and return it with blob references in their place."""
    files: list[bytes] = []
    reduced = _extract_strings(value, _MAX_INLINE_CHARS, files)
    upload_all(http, files, temporary=temporary)
    return reduced


def _extract_strings(value: Any, max_chars: int, files: list[bytes]) -> Any:
    """Return ``value`` with blob references for the strings over ``max_chars``, which go to ``files``."""
    extract = functools.partial(_extract_strings, max_chars=max_chars, files=files)
    if (
        isinstance(value, Mapping)
        and value.keys() == {"base64"}
        and len(value["base64"]) > max_chars
    ):
        files.append(base64.b64decode(value["base64"]))
    elif isinstance(value, str) and len(value) > max_chars:
        files.append(value.encode())
    elif isinstance(value, Mapping):
        return {key: extract(inner) for key, inner in value.items()}
    else:
        return [*map(extract, value)] if isinstance(value, list | tuple) else value
    return {"sha256": hashlib.sha256(files[-1]).hexdigest()}


def _extract_case_strings(case: dict[str, Any], files: list[bytes]) -> dict[str, Any]:
    """Extract even short strings of a test case: thousands of them exceed the limit together."""
    return {
        name: _extract_strings(value, _MAX_INLINE_CASE_CHARS, files)
        if name in _CASE_CONTENT_FIELDS
        else value
        for name, value in case.items()
    }


def _find_missing(
    http: Transport, digests: Sequence[str], params: Mapping[str, bool] | None
) -> Iterator[str]:
    for start in range(0, len(digests), _MAX_LOOKUP_FILES):
        document = {"sha256": digests[start : start + _MAX_LOOKUP_FILES]}
        path = "/api/v1/blobs/find"
        yield from http.json("POST", path, idempotent=True, json=document, params=params)["missing"]


def _read_groups(files: Mapping[str, bytes | Path]) -> Iterator[list[bytes]]:
    """Yield the contents of small files, which are given by digest, in groups that fit into a request."""
    group: list[bytes] = []
    group_bytes = 0
    for digest, file in files.items():
        data = file if isinstance(file, bytes) else file.read_bytes()
        if isinstance(file, Path) and _hash_file(data) != digest:
            raise OSError(f"{file} has changed during its upload. Try again.")

        if len(group) == _MAX_GROUP_FILES or group_bytes + len(data) > _MAX_GROUP_BYTES:
            yield group
            group = []
            group_bytes = 0
        group.append(data)
        group_bytes += len(data)
    if group:
        yield group


def _hash_file(file: bytes | Path) -> str:
    if isinstance(file, bytes):
        return hashlib.sha256(file).hexdigest()
    with file.open("rb") as stream:
        return hashlib.file_digest(stream, "sha256").hexdigest()


def _measure_file(file: bytes | Path) -> int:
    return len(file) if isinstance(file, bytes) else file.stat().st_size


def _open_file(file: bytes | Path) -> IO[bytes]:
    return io.BytesIO(file) if isinstance(file, bytes) else file.open("rb")

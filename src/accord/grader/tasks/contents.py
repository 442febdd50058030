"""Turns tests and programs into the contents of tasks, and uploads each large one once."""

from __future__ import annotations

import hashlib
import io
import itertools
import json
import os
from collections.abc import Callable, Mapping, Sequence
from typing import IO, Any

import msgspec

from accord.client.http.json_values import encode_base64, encode_text
from accord.client.http.transport import MAX_REQUEST_BYTES
from accord.core.grading.case_pack import MAX_UPLOADED_HEADER_BYTES, TestSet, encode_pack
from accord.core.model import result
from accord.core.model.spec import MAX_CASES, Case
from accord.grader.errors import DataError
from accord.grader.memo import Memo

_MAX_INLINE_BYTES = 8 << 10
_MAX_SHARED_INLINE_BYTES = 512
"""Up to this size, repeating a problem's tests in each task costs less than looking up a blob."""
_MAX_REFERENCES = 100_000
_CONTENT_FIELDS = ("stdin", "expected", "test")
"""The fields of a test case that hold one content. ``files`` holds several."""

_encode_json = json.JSONEncoder(separators=(",", ":")).encode

Fields = dict[str, Any]
"""Some fields of a task, as the API takes them."""
Content = str | Mapping[str, str]
"""The value of a task's file: text, base64, or the digest of a blob."""
Cases = Sequence[Mapping[str, Any]] | Mapping[str, str]
"""The value of a task's ``cases``: a list, or the digest of a blob that has them."""


class ContentStore:
    """Prepares contents. ``upload`` stores a file on the server, and returns the reference to it."""

    def __init__(self, upload: Callable[[IO[bytes]], Mapping[str, str]]) -> None:
        self._upload = upload
        self._references: Memo[Mapping[str, str]] = Memo(_MAX_REFERENCES)

    def add(self, value: str | bytes) -> Content:
        """Return a content. A lone surrogate is passed through, so that its program does not compile."""
        return self._add(_encode(value), _MAX_INLINE_BYTES)

    def add_shared(self, value: str | bytes) -> Content:
        """Return a content that all tasks of a problem have."""
        return self._add(_encode(value), _MAX_SHARED_INLINE_BYTES)

    def add_file(self, file: IO[bytes]) -> Content:
        """Return a large file on the disk as a content. It is read only once, unless it changes."""
        info = os.fstat(file.fileno())
        key = f"{info.st_dev} {info.st_ino} {info.st_size} {info.st_ctime_ns}"
        return self._references.get(key, lambda: self._upload(file))

    def add_source(self, files: Mapping[str, Content]) -> Fields:
        """Return a ``source`` with these files, by their paths. Each is a text, or a content already."""
        return {
            "files": {
                path: self.add(file) if isinstance(file, str) else file
                for path, file in files.items()
            }
        }

    def add_cases(self, cases: Sequence[Fields], *, has_few_tasks: bool = False) -> Cases:
        """Return the ``cases`` of a problem's tasks. Raises DataError if there are too many.

        The contents of ``cases`` are texts. They usually all go into one case pack, so that neither the
        upload nor a task costs anything for each test. Small ones are repeated in each task instead,
        and somewhat larger ones too if the problem ``has_few_tasks``.
        """
        if len(cases) > MAX_CASES:
            raise _explain_excess(cases)

        max_inline_bytes = _MAX_INLINE_BYTES if has_few_tasks else _MAX_SHARED_INLINE_BYTES
        # A pack has complete limits, and only the server can complete those of a test case.
        if _fit_into(cases, max_inline_bytes) or any("limits" in case for case in cases):
            return self._add_list(cases, max_inline_bytes)
        return self._add_pack(cases)

    def clear(self) -> None:
        """Forget what was uploaded."""
        self._references.clear()

    def _add_list(self, cases: Sequence[Fields], max_inline_bytes: int) -> Cases:
        documents = [_convert_contents(case, self.add) for case in cases]
        data = _encode_json(documents).encode()
        if len(data) > MAX_REQUEST_BYTES:
            raise _explain_excess(cases)
        return documents if len(data) <= max_inline_bytes else self._upload_once(data)

    def _add_pack(self, cases: Sequence[Fields]) -> Cases:
        documents = [_convert_contents(case, _to_inline_content) for case in cases]
        tests = TestSet(cases=msgspec.convert(documents, tuple[Case, ...]))
        # All contents are inline, so nothing has to be read.
        chunks = encode_pack(tests, lambda _: ())
        preamble, header = itertools.islice(chunks, 2)
        if len(header) > MAX_UPLOADED_HEADER_BYTES:
            raise _explain_excess(cases)

        # The header has the digests of the contents, so they need not be hashed again to find the pack.
        return self._references.get(
            preamble.hex(),
            lambda: self._upload(io.BytesIO(b"".join([preamble, header, *chunks]))),
        )

    def _add(self, data: bytes, max_inline_bytes: int) -> Content:
        if len(data) <= max_inline_bytes:
            return data.decode() if data.isascii() else encode_base64(data)
        return self._upload_once(data)

    def _upload_once(self, data: bytes) -> Mapping[str, str]:
        digest = hashlib.sha256(data).hexdigest()
        return self._references.get(digest, lambda: self._upload(io.BytesIO(data)))


def _encode(value: str | bytes) -> bytes:
    return encode_text(value) if isinstance(value, str) else value


def _to_inline_content(text: str) -> result.Content:
    return result.inline_content(encode_text(text))


def _convert_contents(case: Fields, convert: Callable[[str], object]) -> Fields:
    """Return a test case with ``convert(text)`` in place of each of its texts."""
    converted = {name: convert(case[name]) for name in _CONTENT_FIELDS if name in case}
    if "files" in case:
        converted["files"] = {path: convert(text) for path, text in case["files"].items()}
    return case | converted


def _fit_into(cases: Sequence[Fields], max_bytes: int) -> bool:
    """Return whether the test cases take at most ``max_bytes`` as JSON."""
    # Encoding large tests only to measure them would be slow.
    chars = sum(len(case.get(name, "")) for case in cases for name in _CONTENT_FIELDS)
    if chars > max_bytes:
        return False
    return len(_encode_json(cases)) <= max_bytes


def _explain_excess(cases: Sequence[Fields]) -> DataError:
    return DataError(f"Its {len(cases):,} tests are too many for one task. Remove some.")

"""Turns tests and programs into the contents of tasks, and uploads each large one once."""

from __future__ import annotations

import hashlib
import io
import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import IO, Any

from accord.client.json_values import encode_base64, encode_text
from accord.client.transport import MAX_REQUEST_BYTES
from accord.core.model.spec import MAX_CASES
from accord.grader.errors import DataError
from accord.grader.memo import Memo

_MAX_INLINE_BYTES = 8 << 10
_MAX_SHARED_INLINE_BYTES = 512
"""Up to this size, repeating a problem's tests in each task costs less than looking up a blob."""
_MAX_CASE_LIST_BYTES = 512 << 10
"""Up to this size, all files of a problem's test cases go into the list of cases, which is one upload."""
_MAX_INLINE_TOTAL_BYTES = 32 << 10
"""Of larger tests, the smallest files go into that list, up to this size. Each other file is a blob."""
_MAX_REFERENCES = 100_000
_REFERENCE_BYTES = 80
"""The size of a reference to a blob."""

Fields = dict[str, Any]
"""Some fields of a task, as the API takes them."""
Content = str | Mapping[str, str]
"""The value of a task's file: text, base64, or the digest of a blob."""
Cases = Sequence[Mapping[str, Any]] | Mapping[str, str]
"""The value of a task's ``cases``: a list, or the digest of a blob that has it."""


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

    def add_source(self, files: Mapping[str, str]) -> Fields:
        """Return a ``source`` with these texts, by their paths."""
        return {"files": {path: self.add(text) for path, text in files.items()}}

    def add_cases(self, cases: Sequence[Mapping[str, Any]]) -> Cases:
        """Return the ``cases`` of a problem's tasks. Raises DataError if there are too many."""
        data = json.dumps(cases, separators=(",", ":")).encode()
        if len(cases) > MAX_CASES or len(data) > MAX_REQUEST_BYTES:
            raise DataError(f"Its {len(cases):,} tests are too many for one task. Remove some.")
        return cases if len(data) <= _MAX_SHARED_INLINE_BYTES else self._upload_once(data)

    def add_all(self, texts: Iterable[str]) -> list[Content]:
        """Return the contents of the files of a problem's test cases, in the same order."""
        files = list(map(_encode, texts))
        if sum(map(len, files)) <= _MAX_CASE_LIST_BYTES:
            return [self._add(data, _MAX_CASE_LIST_BYTES) for data in files]
        max_bytes = _MAX_INLINE_BYTES
        total = 0
        for size in sorted(map(len, files)):
            if (total := total + size) > _MAX_INLINE_TOTAL_BYTES:
                max_bytes = min(max_bytes, max(size - 1, _REFERENCE_BYTES))
                break
        return [self._add(data, max_bytes) for data in files]

    def clear(self) -> None:
        """Forget what was uploaded."""
        self._references.clear()

    def _add(self, data: bytes, max_inline_bytes: int) -> Content:
        if len(data) <= max_inline_bytes:
            return data.decode() if data.isascii() else encode_base64(data)
        return self._upload_once(data)

    def _upload_once(self, data: bytes) -> Mapping[str, str]:
        digest = hashlib.sha256(data).hexdigest()
        return self._references.get(digest, lambda: self._upload(io.BytesIO(data)))


def _encode(value: str | bytes) -> bytes:
    return encode_text(value) if isinstance(value, str) else value

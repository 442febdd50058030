"""Converts the rows that a trainer passes to builtin types, and gives equal rows equal keys."""

from __future__ import annotations

import hashlib
import marshal
from collections.abc import Mapping
from typing import Any

from accord.grader.formats.encodings import to_builtins
from accord.grader.formats.fields import Document

_MAX_OPENED_DEPTH = 3
"""Trainers wrap a problem's tests in new dictionaries for each reply, as in ``reward_model.ground_truth``."""
_MARSHAL_VERSION = 2
"""Later versions depend on the identity of objects."""


class RowConverter:
    """Copies and hashes each object once, however many rows contain it.

    Objects are known by their identity, so a converter serves one call. They may change afterwards.
    """

    def __init__(self) -> None:
        # Each entry keeps its object alive, so that no other gets its id.
        self._copies: dict[int, tuple[object, Any]] = {}
        self._digests: dict[int, tuple[object, bytes]] = {}

    def convert(self, row: object) -> Document:
        """Return a copy of a row, with builtin types in place of NumPy's and the like. Raises TypeError."""
        document = self._copy(row, 0)
        if not isinstance(document, dict):
            raise TypeError(f"A row must be a mapping, not a {type(row).__name__}.")
        return document

    def compute_key(self, fields: Document) -> str:
        """Return a key for some fields of a converted row. It is empty if they have more than builtin types.

        Equal fields get the same key in all processes.
        """
        try:
            return self._digest(fields, 0).hex()
        except ValueError:
            return ""

    def _copy(self, value: object, depth: int) -> Any:
        if id(value) not in self._copies:
            if isinstance(value, Mapping) and depth < _MAX_OPENED_DEPTH:
                copy = {name: self._copy(item, depth + 1) for name, item in value.items()}
            else:
                copy = to_builtins(value, depth)
            self._copies[id(value)] = value, copy
        return self._copies[id(value)][1]

    def _digest(self, value: Any, depth: int) -> bytes:
        if id(value) not in self._digests:
            content = value
            if type(value) is dict and depth < _MAX_OPENED_DEPTH:
                content = {name: self._digest(item, depth + 1) for name, item in value.items()}
            data = marshal.dumps(content, _MARSHAL_VERSION)
            self._digests[id(value)] = value, hashlib.sha256(data).digest()
        return self._digests[id(value)][1]

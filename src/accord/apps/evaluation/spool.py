"""Keeps values on disk until they are needed. A file of rollouts repeats a problem's tests in each row."""

from __future__ import annotations

import functools
import os
import pickle
import tempfile
import weakref
from collections.abc import Callable
from typing import Any

from accord.client.files.nesting import MAX_DEPTH
from accord.grader.errors import DataError

_MAX_MEMORY_BYTES = 4 << 20


class Spool:
    """A temporary file of values, which is deleted once nothing can read it. Not thread-safe."""

    def __init__(self) -> None:
        self._file = tempfile.SpooledTemporaryFile(_MAX_MEMORY_BYTES)  # noqa: SIM115 - closed below
        weakref.finalize(self, self._file.close)

    def store[T](self, value: T) -> Callable[[], T]:
        """Return a function that reads a copy of the value. Raises DataError or OSError."""
        offset = self._file.seek(0, os.SEEK_END)
        try:
            pickle.dump(value, self._file)
        except RecursionError as error:
            raise DataError(f"It is nested too deeply. The limit is {MAX_DEPTH} levels.") from error
        return functools.partial(self._load, offset)

    def _load(self, offset: int) -> Any:
        self._file.seek(offset)
        return pickle.load(self._file)  # noqa: S301 - this process has written it

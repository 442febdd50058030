"""Loads a call's pickles and pickles its outcome.

Paths in the project (the caller's own files) are translated between the caller's machine and the sandbox.
"""

from __future__ import annotations

import copyreg
import io
import mmap
import pickle
from pathlib import Path
from types import FunctionType
from typing import Any

import cloudpickle

from .wire import Arguments, Payload


class Serializer:
    """Unpickles calls and pickles their outcomes.

    ``root`` is the project directory, and ``blobs`` holds the large buffers by digest.
    """

    def __init__(self, root: str, blobs: Path) -> None:
        self.root = root
        self._blobs = blobs
        self.main_names: set[str] = set()

    def load(self, payload: Payload) -> Any:
        data, digests = payload
        stream = io.BytesIO(data if isinstance(data, bytes) else (self._blobs / data).read_bytes())
        return _Unpickler(stream, self.root, map(self._map_blob, digests)).load()

    def load_arguments(self, arguments: Arguments) -> tuple[list[Any], dict[str, Any]]:
        keywords, payloads = arguments
        if keywords is None:
            args, kwargs = self.load(payloads[0])
            return args, kwargs
        pairs = list(zip(keywords, map(self.load, payloads), strict=True))
        return [v for name, v in pairs if name is None], {n: v for n, v in pairs if n is not None}

    def _map_blob(self, digest: str) -> mmap.mmap:
        """Map a blob copy-on-write: a call may write to its array, and no other call sees that."""
        with (self._blobs / digest).open("rb") as file:
            return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY)

    def dump(self, value: object) -> bytes:
        return _Pickler(self).dumps(value)

    def dump_exception(self, error: BaseException) -> bytes | None:
        """Return a pickle from which the exception comes back with its message, or None."""
        for skips_init in (False, True):  # a constructor may take other arguments than ``args``
            pickler = _Pickler(self, bypass_init_of=error if skips_init else None)
            try:
                data = pickler.dumps(error)
                unpickler = _Unpickler(io.BytesIO(data), self.root, (), pickler.main_objects)
                copy = unpickler.load()
                if skips_init or str(copy) == str(error):
                    return data
            except Exception:  # noqa: BLE001, S112  # the caller then gets the message and the traceback
                continue
        return None


class _Unpickler(pickle.Unpickler):
    def __init__(
        self, file: io.BytesIO, root: str, buffers: Any, main_objects: dict[str, Any] | None = None
    ) -> None:
        super().__init__(file, buffers=buffers)
        self._root = root
        self._main_objects = main_objects or {}

    def persistent_load(self, pid: str) -> Any:
        """Return the object for a path in the project, or for a name in ``__main__``."""
        return self._root + pid if pid.startswith("/") else self._main_objects[pid]


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]  # cloudpickle has no types
    def __init__(self, serializer: Serializer, bypass_init_of: BaseException | None = None) -> None:
        self._file = io.BytesIO()
        super().__init__(self._file)
        self._prefix = serializer.root + "/"
        self._main_names = serializer.main_names
        self._bypass_init_of = bypass_init_of
        self.main_objects: dict[str, Any] = {}

    def dumps(self, value: object) -> bytes:
        self.dump(value)
        return self._file.getvalue()

    def persistent_id(self, value: Any) -> str | None:
        if type(value) is str:
            return value[len(self._prefix) - 1 :] if value.startswith(self._prefix) else None
        # Pickle it by name, so that the caller gets its own class, even in a later run of its script.
        if (
            isinstance(value, (type, FunctionType))
            and value.__qualname__ in self._main_names
            and value.__module__ == "__main__"
        ):
            self.main_objects[value.__qualname__] = value
            return value.__qualname__
        return None

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, Path):
            return Path, (str(value),)
        if value is self._bypass_init_of and value is not None:
            state = {**vars(value), "args": value.args}
            return copyreg.__newobj__, (type(value), *value.args), state  # type: ignore[attr-defined]  # pickle's own
        return super().reducer_override(value)

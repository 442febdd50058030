"""Pickles functions and arguments, uploads their large parts once, and notes the modules that they need.

Importable code is pickled by reference, because its files are sent with the calls. Code of the main
script or a notebook is pickled by value.
"""

from __future__ import annotations

import dis
import functools
import hashlib
import importlib
import io
import mmap
import operator
import os
import pickle
import sys
import threading
import time
import weakref
import zlib
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import IO, Any, cast

import cloudpickle

from accord.client import Client, Unavailable, Unreachable
from accord.futures.project import find_main_script, to_portable
from accord.futures.worker import wire

MAX_INLINE_BYTES = 256 << 10
"""Buffers and pickles larger than this become blobs, because many calls often share them."""
MAX_BLOBS_PER_CALL = 64
"""The most blobs that one call may use. A task has at most 256 files."""
_RENEW_INTERVAL_SECONDS = 120.0
"""The server keeps the files of deleted tasks for five minutes, so a more recent upload is still there."""
_FULL_CHECKSUM_BYTES = 8 << 20
_CHECKSUM_SAMPLES = 256
_CHECKSUM_SAMPLE_BYTES = 4096
_LRU_CACHE_WRAPPER: type[Any] = type(functools.cache(abs))


@dataclass(eq=False)
class Blob:
    """Bytes that were uploaded to the server, such as a large argument."""

    digest: str
    size: int
    owner: object = None
    """The object that the bytes came from.

    It is kept alive so that its address, which identifies the blob, is not reused.
    """
    last_user: Future[Any] | None = None
    """The future of the last call that uses the bytes. Once it is done, the caller may modify the
    object.
    """


class BlobUploader:
    """Uploads content once, and again if the server has deleted it with its tasks. Thread-safe."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._lock = threading.Lock()
        self._renewed_at: dict[str, float] = {}
        self._in_use: weakref.WeakValueDictionary[object, Blob] = weakref.WeakValueDictionary()
        """The blobs of buffers, by address, size and checksum.

        An entry lasts while a call refers to it.
        """

    def put(self, data: bytes | memoryview, digest: str = "") -> Blob:
        digest = digest or hashlib.sha256(data).hexdigest()
        if digest not in self._renewed_at or self.is_lost(digest):
            self._client.upload(cast("IO[bytes]", _BufferReader(memoryview(data))), sha256=digest)
            self._renewed_at[digest] = _read_wall_clock()
        return Blob(digest, len(data))

    def is_lost(self, digest: str) -> bool:
        """Return whether the server has deleted something that ``put`` has uploaded. If not, renew it."""
        now = _read_wall_clock()
        if now - self._renewed_at.get(digest, now) > _RENEW_INTERVAL_SECONDS:
            with suppress(Unreachable, Unavailable):  # calls can be submitted during an outage
                if not self._client.renew_upload(digest):
                    return True
            self._renewed_at[digest] = now
        return False

    def expire(self) -> None:
        """Ask the server about each upload before its next use."""
        self._renewed_at.update(dict.fromkeys(self._renewed_at.copy(), 0.0))

    def put_buffer(self, buffer: pickle.PickleBuffer, user: Future[Any] | None = None) -> Blob:
        """Upload an array. It is not hashed again while an unfinished call has it and it looks unchanged.

        As with the standard executors, the argument of an unfinished call must not be modified.
        """
        view = buffer.raw()
        owner = memoryview(buffer).obj
        interface = getattr(owner, "__array_interface__", None)
        key = (interface["data"][0] if interface else id(owner), view.nbytes, _checksum(view))
        with self._lock:
            blob = self._in_use.get(key)
            if blob is None or blob.last_user is None or blob.last_user.done():
                blob = self._in_use[key] = self.put(view)
                blob.owner = owner
            blob.last_user = user or blob.last_user
            return blob


def _read_wall_clock() -> float:
    return time.time()  # noqa: TID251 - the monotonic clock stops while a laptop sleeps


def _checksum(view: memoryview) -> int:
    """Return a checksum of a buffer, or of evenly spread samples if it is very large."""
    if len(view) <= _FULL_CHECKSUM_BYTES:
        return zlib.crc32(view)
    checksum = zlib.crc32(view[-_CHECKSUM_SAMPLE_BYTES:])
    for start in range(0, len(view), len(view) // _CHECKSUM_SAMPLES):
        checksum = zlib.crc32(view[start : start + _CHECKSUM_SAMPLE_BYTES], checksum)
    return checksum


class _BufferReader(io.RawIOBase):
    """Reads a buffer without copying all of it, as BytesIO would."""

    def __init__(self, view: memoryview) -> None:
        self._view = view
        self._position = 0

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        origins = {io.SEEK_SET: 0, io.SEEK_CUR: self._position, io.SEEK_END: len(self._view)}
        self._position = origins[whence] + offset
        return self._position

    def read(self, size: int = -1) -> bytes:
        chunk = self._view[self._position : None if size < 0 else self._position + size]
        self._position += len(chunk)
        return chunk.tobytes()


@dataclass
class Needs:
    """The uploaded blobs and the modules that are needed to unpickle one call."""

    modules: set[str] = field(default_factory=set)
    """The modules that define the pickled objects, and those that the pickled functions import."""
    main_names: set[str] = field(default_factory=set)
    blobs: dict[str, Blob] = field(default_factory=dict)
    inline_bytes: int = 0
    joblib_caches: set[Path] = field(default_factory=set)
    """The directories of the ``joblib.Memory`` objects that were pickled."""


class CallPickler:
    """Pickles the parts of one call, that of ``future``.

    Absolute paths in ``directories`` are translated for the sandbox. It maps each of the caller's
    directories to its path with symbolic links resolved.
    """

    def __init__(
        self, blobs: BlobUploader, directories: Mapping[str, str], future: Future[Any] | None
    ) -> None:
        self._blobs = blobs
        self._directories = directories
        self._future = future
        self.needs = Needs()

    def dump(self, value: object) -> wire.Payload:
        return self._offload(*self._pickle(value))

    def dump_arguments(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> wire.Arguments:
        """Pickle arguments together, or separately if they are large, so that a shared one is one blob."""
        values = [wrap_large_bytes(value) for value in (*args, *kwargs.values())]
        data, buffers = self._pickle(
            (values[: len(args)], dict(zip(kwargs, values[len(args) :], strict=True)))
        )
        if len(data) <= MAX_INLINE_BYTES or not 1 < len(values) <= MAX_BLOBS_PER_CALL:
            return None, (self._offload(data, buffers),)
        return (*(None for _ in args), *kwargs), tuple(map(self.dump, values))

    def _pickle(self, value: object) -> tuple[bytes, tuple[str, ...]]:
        digests: list[str] = []

        def is_in_band(buffer: pickle.PickleBuffer) -> bool:
            if (
                buffer.raw().nbytes <= MAX_INLINE_BYTES
                or len(self.needs.blobs) >= MAX_BLOBS_PER_CALL
            ):
                return True
            blob = self._blobs.put_buffer(buffer, self._future)
            self.needs.blobs[blob.digest] = blob
            digests.append(blob.digest)
            return False

        file = io.BytesIO()
        _Pickler(file, is_in_band, self.needs, self._directories).dump(value)
        return file.getvalue(), tuple(digests)

    def _offload(self, data: bytes, buffers: tuple[str, ...]) -> wire.Payload:
        if len(data) <= MAX_INLINE_BYTES:
            self.needs.inline_bytes += len(data)
            return data, buffers
        blob = self._blobs.put(data)
        self.needs.blobs[blob.digest] = blob
        return blob.digest, buffers


class Deferred:
    """Unpickles as ``function(*args)``."""

    def __init__(self, function: Callable[..., Any], *args: Any) -> None:
        self._reduced = function, args

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduced


def wrap_large_bytes(value: Any) -> Any:
    """Return a stand-in that makes large bytes an out-of-band buffer, or else the value."""
    is_large = type(value) in (bytes, bytearray) and len(value) > MAX_INLINE_BYTES
    return Deferred(type(value), pickle.PickleBuffer(value)) if is_large else value


def is_importable(value: Any) -> bool:
    """Return whether a worker finds a class or function under its name."""
    module = getattr(value, "__module__", None)
    return module != "__main__" and _look_up(module, getattr(value, "__qualname__", "")) is value


def _is_named_in_main(value: Any) -> bool:
    return bool(
        value.__module__ == "__main__" and _look_up("__main__", value.__qualname__) is value
    )


def _look_up(module: str | None, qualname: str) -> object:
    found: object = sys.modules.get(module or "")
    for name in qualname.split("."):
        found = getattr(found, name, None)
    return found


_MAIN_GLOBALS = Deferred(vars, Deferred(importlib.import_module, "__main__"))


class SharedReducers(cloudpickle.Pickler):  # type: ignore[misc]  # cloudpickle has no types
    """A pickler with fixes for values that cloudpickle rejects, or would restore wrongly elsewhere."""

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, Path):
            return Path, (str(value) if value.is_absolute() else value.as_posix(),)
        # By value, a script's "from os import environ" would send all variables with a function.
        for name in ("environ", "environb"):
            if value is getattr(os, name, os.environ):
                return getattr, (os, name)
        if isinstance(value, functools.cached_property):
            return functools.cached_property, (value.func,), {"attrname": value.attrname}
        if isinstance(value, _LRU_CACHE_WRAPPER) and not is_importable(value):
            options = value.cache_parameters()
            decorator = Deferred(functools.lru_cache, options["maxsize"], options["typed"])
            return operator.call, (decorator, value.__wrapped__)
        if (numpy := sys.modules.get("numpy")) and isinstance(value, numpy.ndarray):
            _refuse_shared_memory(value)
            if type(value) is numpy.memmap:  # only a plain array is pickled out of band
                return numpy.asarray, (numpy.asarray(value),)
        return super().reducer_override(value)


def _refuse_shared_memory(array: Any) -> None:
    """Raise PicklingError if the caller could expect to see what a function writes to an array."""
    if not array.flags.writeable:
        return
    base = array
    while base is not None and not isinstance(base, mmap.mmap):
        if getattr(base, "mode", None) == "c":  # copy-on-write
            return
        base = getattr(base, "base", None)
    if base is not None:
        raise pickle.PicklingError(
            "A writable np.memmap cannot be shared with other machines: what the function writes "
            "would be lost. Return the values instead. To only read it, open it with mode='r' or pass "
            "np.array(...) of it."
        )


class _Pickler(SharedReducers):
    def __init__(
        self,
        file: io.BytesIO,
        buffer_callback: Callable[[pickle.PickleBuffer], bool],
        needs: Needs,
        directories: Mapping[str, str],
    ) -> None:
        super().__init__(file, buffer_callback=buffer_callback)
        self._needs = needs
        self._directories = directories
        self._prefixes = tuple(directories)
        # Functions of the script share the worker's globals, so that they see what the initializer set.
        self.globals_ref[id(vars(sys.modules["__main__"]))] = _MAIN_GLOBALS

    def persistent_id(self, value: Any) -> str | None:
        if type(value) is str and value.startswith(self._prefixes):
            for directory, resolved in self._directories.items():
                if (value + os.sep).startswith(directory + os.sep):
                    return to_portable(resolved + value.removeprefix(directory))
        return None

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, CodeType):
            self._needs.modules |= _find_imports(value)
            # Newer versions of cloudpickle drop the file name, which tracebacks and warnings need.
            constructor, args = self.dispatch_table[CodeType](value)
            rename = operator.methodcaller("replace", co_filename=value.co_filename)
            return operator.call, (rename, Deferred(constructor, *args))
        if isinstance(value, ModuleType):
            self._needs.modules.add(value.__name__)
        elif isinstance(value, type | FunctionType) and _is_named_in_main(value):
            self._needs.main_names.add(value.__qualname__)
        elif type(value).__module__ == wire.JOBLIB_STORE_MODULE and hasattr(value, "location"):
            self._needs.joblib_caches.add(Path(value.location))
        reduced = super().reducer_override(value)
        # Code that is pickled by value does not need the module that defines it.
        if reduced is NotImplemented and (callable(value) or is_importable(type(value))):
            self._needs.modules.add(str(getattr(value, "__module__", "")))
        return reduced


@functools.lru_cache(maxsize=1024)
def _find_imports(code: CodeType) -> set[str]:
    """Return the modules that code imports.

    If it imports any, the package of a ``python -m`` script is added, because relative imports need
    it.
    """
    names = {str(op.argval) for op in dis.get_instructions(code) if op.opname == "IMPORT_NAME"}
    return names and {*names, get_main_package()}


def get_main_package() -> str:
    """Return the package of a script that was started with ``python -m``, or an empty string."""
    package = getattr(sys.modules["__main__"], "__package__", None)
    return package if package and find_main_script() else ""

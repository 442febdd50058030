"""Computes the cache key of a remote function call, which stays the same across runs of a script.

The call's pickle cannot serve as the key. A pickle depends on the order of sets, on which equal
objects are identical, on line numbers, and on random ids of the script's classes. A fingerprint
also keeps data apart from code, so that a user can choose to keep cached results after editing the
code.
"""

from __future__ import annotations

import dis
import functools
import hashlib
import io
import pickle
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from accord.futures.pickling import (
    MAX_INLINE_BYTES,
    BlobUploader,
    SharedReducers,
    is_importable,
)


class Fingerprint(NamedTuple):
    """Identifies a call by two digests: one of its data and one of its code."""

    data: str
    """The digest of the values, including closures and the global variables that functions use, and
    of the names of functions and classes.
    """
    code: str
    """The digest of the code that is pickled by value: that of the script or the notebook."""


def hash_parts(*parts: object) -> str:
    """Return a 128-bit digest of values whose ``repr`` identifies them."""
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:32]


def fingerprint(value: object, blobs: BlobUploader) -> Fingerprint:
    try:
        return _Walk(blobs, has_cycles=False).run(value)
    except (ValueError, RecursionError, pickle.PicklingError):  # how the pickler reports a cycle
        return _Walk(blobs, has_cycles=True).run(value)


class _Walk:
    def __init__(self, blobs: BlobUploader, *, has_cycles: bool) -> None:
        self._blobs = blobs
        self._has_cycles = has_cycles
        self._data: set[tuple[str, str]] = set()
        self._code: set[tuple[str, str]] = set()
        self._unvisited: list[Any] = []
        self._seen: dict[int, Any] = {}
        self._active: set[int] = set()

    def run(self, value: object) -> Fingerprint:
        digest = self._hash(value)
        while self._unvisited:
            item = self._unvisited.pop()
            if isinstance(item, type):
                self._visit_class(item)
            else:
                self._visit_function(item)
        return Fingerprint(hash_parts(digest, sorted(self._data)), hash_parts(sorted(self._code)))

    def _hash(self, value: object) -> str:
        file = io.BytesIO()
        digests = []

        def is_in_band(buffer: pickle.PickleBuffer) -> bool:
            if buffer.raw().nbytes <= MAX_INLINE_BYTES:
                return True
            digests.append(self._blobs.put_buffer(buffer).digest)
            return False

        pickler = _Pickler(file, buffer_callback=is_in_band)
        pickler.substitute = self._substitute
        pickler.fast = not self._has_cycles  # no memo, so that identity does not matter
        pickler.dump(value)
        return hash_parts(hashlib.sha256(file.getbuffer()).hexdigest(), digests)

    def _substitute(self, value: Any) -> str | None:
        """Return a digest in place of a value whose pickle is not stable."""
        if type(value) in (set, frozenset):
            return hash_parts(type(value).__name__, sorted(map(self._hash, value)))
        if not isinstance(value, (type, FunctionType)) or is_importable(value):
            return None
        if id(value) not in self._seen:
            self._seen[id(value)] = value
            self._unvisited.append(value)
        name = f"{value.__module__}.{value.__qualname__}"
        if isinstance(value, type) or id(value) in self._active:
            return name
        self._active.add(id(value))
        state = self._hash((_read_closure(value), value.__defaults__, value.__kwdefaults__))
        self._active.remove(id(value))
        # Only its code distinguishes one lambda from another.
        is_anonymous = value.__name__ == "<lambda>"
        return hash_parts(name, state, _hash_code(value.__code__) if is_anonymous else "")

    def _visit_function(self, function: FunctionType) -> None:
        self._code.add((function.__qualname__, _hash_code(function.__code__)))
        for name in _find_globals(function.__code__) & function.__globals__.keys():
            self._add(name, function.__globals__[name])
        for name, value in vars(function).items():
            self._add(name, value)

    def _visit_class(self, class_: type) -> None:
        self._code.add((class_.__qualname__, self._hash(class_.__bases__)))
        for name, value in vars(class_).items():
            if name == "__annotate_func__":
                continue  # added by Python 3.14; its closure contains the class's line number
            is_method = isinstance(value, FunctionType | classmethod | staticmethod | property)
            if is_method or not (name.startswith("__") or name == "_abc_impl"):
                target = self._code if is_method else self._data
                target.add((f"{class_.__qualname__}.{name}", self._hash(value)))

    def _add(self, name: str, value: Any) -> None:
        """Add a variable to the code digest if it is a module, or a function or class that is
        importable or has no closure or defaults. Add any other variable to the data digest.
        """
        is_definition = callable(value) and getattr(value, "__name__", "") == name
        has_state = getattr(value, "__closure__", None) or getattr(value, "__defaults__", None)
        is_code = isinstance(value, ModuleType) or (
            is_definition and (is_importable(value) or not has_state)
        )
        parts = self._code if is_code else self._data
        parts.add((name, self._hash(value)))


class _Pickler(SharedReducers):
    substitute: Any

    def persistent_id(self, value: Any) -> Any:
        return self.substitute(value)


def _read_closure(function: FunctionType) -> list[Any]:
    contents = []
    for cell in function.__closure__ or ():
        try:
            contents.append(cell.cell_contents)
        except ValueError:  # not assigned yet
            contents.append(None)
    return contents


def _hash_code(code: CodeType) -> str:
    """Return a digest of what code does, without its file and line numbers."""
    constants: list[str | list[str]] = []
    for value in code.co_consts:
        if isinstance(value, CodeType):
            constants.append(_hash_code(value))
        elif isinstance(value, frozenset):
            constants.append(sorted(map(repr, value)))
        else:
            constants.append(repr(value))
    signature = code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags
    names = code.co_names, code.co_varnames, code.co_freevars
    return hash_parts(code.co_code, code.co_exceptiontable, constants, names, signature)


@functools.lru_cache(maxsize=1024)
def _find_globals(code: CodeType) -> frozenset[str]:
    own = {
        op.argval for op in dis.get_instructions(code) if op.opname in ("LOAD_GLOBAL", "LOAD_NAME")
    }
    nested = (_find_globals(value) for value in code.co_consts if isinstance(value, CodeType))
    return frozenset(own.union(*nested))

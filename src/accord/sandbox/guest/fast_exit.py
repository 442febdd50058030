"""Lets a fork of the fork server skip the parts of Python's shutdown that only free memory.

Freeing an object writes to it, so the whole shutdown would copy every page that the fork has inherited.
"""

from __future__ import annotations

import _ctypes
import _thread
import gc
import io
import sys
from _weakref import CallableProxyType, ProxyType, ReferenceType

from accord.sandbox.guest.module_cache import ModuleCache

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection
    from types import FrameType
    from typing import Any

CAN_EXIT_FAST = (3, 10) <= sys.version_info < (3, 16)
"""``FastExit`` relies on the order of interpreter shutdown, which was verified for these versions."""
_MODULES_TO_FINALIZE = ("sys", "builtins", "__main__")
_RETURN_OPCODE = compile("", "", "exec").co_code[-2]
"""The instruction with which a module ends."""
_MAX_INSPECTED_BLOCKS = 300_000
"""With more allocated objects, listing them would raise a program's peak memory."""
_WEAK_REFERENCES = (ReferenceType, ProxyType, CallableProxyType)
_BUFFER_TYPES: dict[str, type] = {
    "stdin": io.BufferedReader,
    "stdout": io.BufferedWriter,
    "stderr": io.BufferedWriter,
}


class FastExit:
    """Ends a program that has returned, as soon as nothing of it is left to finalize.

    That is usually right after its exit handlers. Otherwise it is after all modules are finalized, when
    Python releases its at-fork hooks. This object is registered as such a hook (a no-op), so its ``__del__``
    runs at that moment.

    ``library`` is the handle of native_init.c.
    """

    __call__ = int

    def __init__(self, startup_modules: Collection[str], cache: ModuleCache, library: int) -> None:
        self._cache = cache
        self._modules = [name for name in startup_modules if name not in _MODULES_TO_FINALIZE]
        self._c_exit = _ctypes.dlsym(library, "exit_program")
        self._c_exit_if_plain = _ctypes.dlsym(library, "exit_unless_extended")
        self._exits_with_zero = False
        self._has_called_c = False
        self._main_frame: FrameType | None = None

    def watch_main(self, frame: FrameType, _event: str, _argument: object) -> None:
        """A trace function that keeps the frame of main.py, and removes itself before its first line."""
        if frame.f_globals.get("__name__") == "__main__":
            self._main_frame = frame
            sys.settrace(None)

    def prepare(self) -> None:
        """The last exit handler. Exits, or else hides the startup modules from finalization."""
        frame, self._main_frame = self._main_frame, None
        self._has_called_c = "_ctypes" in sys.modules
        if frame is not None and _has_returned(frame) and _try_flush_streams():
            self._exits_with_zero = True
            if not self._has_called_c and not self._may_have_finalizers(frame):
                _ctypes.call_function(self._c_exit_if_plain, ())

        for name in self._modules:
            sys.modules.pop(name, None)
        self._cache.prepare_exit()

    def _may_have_finalizers(self, main: FrameType) -> bool:
        """Return False only if freeing the program's objects would run no code and write no file."""
        if gc.callbacks or _thread._count() or sys.getallocatedblocks() > _MAX_INSPECTED_BLOCKS:
            return True

        flushed_ids = {id(layer) for layer in _list_flushed_layers()}
        is_complete = False  # ``gc.freeze`` hides objects
        for obj in gc.get_objects():
            if type(obj) is dict:
                is_complete |= obj is main.f_globals
            elif _may_have_finalizer(obj) and id(obj) not in flushed_ids:
                return True
        return not is_complete

    def __del__(self) -> None:
        if self._exits_with_zero:
            gc.callbacks.clear()
            gc.collect()
            _ctypes.call_function(self._c_exit, (self._has_called_c,))


def _list_flushed_layers() -> list[object]:
    """Return the objects behind the current standard streams that need nothing after ``_try_flush_streams``.

    A stream that the program has replaced is not among them, because nothing has flushed it.
    """
    flushed = []
    for name, buffer_type in _BUFFER_TYPES.items():
        stream: Any = getattr(sys, name, None)
        try:
            is_buffered = _is_plain(stream, io.TextIOWrapper) and _is_plain(
                stream.buffer, buffer_type
            )
            if is_buffered and _is_plain(stream.buffer.raw, io.FileIO):
                flushed += [stream, stream.buffer, stream.buffer.raw]
        except ValueError:  # since Python 3.15, for a detached stream
            continue
    return flushed


def _is_plain(layer: object, cls: type) -> bool:
    """Return whether an object has exactly this class, and none of its methods is replaced."""
    return type(layer) is cls and vars(layer).keys() <= {"mode", "name"}


def _may_have_finalizer(obj: object) -> bool:
    cls = type(obj)
    if type(cls) is not type:  # a metaclass could run the program's code here
        return True
    if issubclass(cls, _WEAK_REFERENCES):
        return cls is not ReferenceType or obj.__callback__ is not None  # type: ignore[attr-defined]
    return hasattr(cls, "__del__")


def _has_returned(main: FrameType) -> bool:
    """Return whether main.py has ended without an exception. Nothing else reveals that the exit code is 0.

    A debugger can raise an exception at the last instruction. Python then sets ``sys.last_type``,
    or, for SystemExit and before 3.13, keeps ``__file__``.
    """
    return (
        main.f_code.co_code[main.f_lasti] == _RETURN_OPCODE
        and not hasattr(sys, "last_type")
        and "__file__" not in main.f_globals
    )


def _try_flush_streams() -> bool:
    """Flush stdout and stderr, and return whether that worked. If not, the exit code may be 120."""
    try:
        for stream in (sys.stdout, sys.stderr):
            if type(stream) is not io.TextIOWrapper:
                return False
            stream.flush()
    except (AttributeError, OSError, ValueError):  # Python will hit and report the same error
        return False
    return True

"""Pickle a function or its arguments, and note which installed packages they need."""

from __future__ import annotations

import dis
import io
import pickle
import sys
import sysconfig
from collections.abc import Callable
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, NamedTuple

import cloudpickle


class Pickled(NamedTuple):
    """A pickle and its dependencies."""

    data: bytes
    modules: frozenset[str]
    """The installed top-level modules needed to load the pickle or to call its functions."""


class _ModuleTrackingPickler(cloudpickle.Pickler):  # type: ignore[misc]  # cloudpickle has no types
    """Notes the modules of what it pickles, and those that pickled functions import."""

    def __init__(
        self, file: io.BytesIO, buffer_callback: Callable[[pickle.PickleBuffer], bool] | None
    ) -> None:
        super().__init__(file, buffer_callback=buffer_callback)
        self.modules: set[str] = set()

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, CodeType):
            instructions = dis.get_instructions(value)
            self.modules |= {
                str(instruction.argval)
                for instruction in instructions
                if instruction.opname == "IMPORT_NAME"
            }
        elif isinstance(value, ModuleType):
            self.modules.add(value.__name__)
        else:
            self.modules.add(str(getattr(value, "__module__", "")))
        return super().reducer_override(value)


def pickle_value(
    value: object, buffer_callback: Callable[[pickle.PickleBuffer], bool] | None = None
) -> Pickled:
    """Pickle a value so that it depends only on installed packages: user modules are pickled by value.

    ``buffer_callback`` returns False for buffers that are to be stored out of band.
    """
    user_modules = [module for module in list(sys.modules.values()) if _is_user_module(module)]
    for module in user_modules:
        cloudpickle.register_pickle_by_value(module)
    file = io.BytesIO()
    pickler = _ModuleTrackingPickler(file, buffer_callback)
    try:
        pickler.dump(value)
    finally:
        for module in user_modules:
            cloudpickle.unregister_pickle_by_value(module)
    used = {name.partition(".")[0] for name in pickler.modules}
    embedded = {module.__name__.partition(".")[0] for module in user_modules}
    return Pickled(file.getvalue(), frozenset(used - embedded - _ALWAYS_AVAILABLE_MODULES))


_ALWAYS_AVAILABLE_MODULES = {
    *sys.stdlib_module_names,
    "__main__",
    "accord",
    "cloudpickle",
    "None",
    "",
}
"""Modules that need no environment."""
_STDLIB_PATH = sysconfig.get_path("stdlib")
_SITE_DIRECTORY_NAMES = {"site-packages", "dist-packages"}


def _is_user_module(module: ModuleType) -> bool:
    """Return whether a module is neither installed nor part of the standard library."""
    file = getattr(module, "__file__", None)
    if not file or file.startswith(_STDLIB_PATH):
        return False
    if module.__name__.partition(".")[0] in ("__main__", "accord"):
        return False
    return _SITE_DIRECTORY_NAMES.isdisjoint(Path(file).parts)

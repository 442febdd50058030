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
    """A pickle, with what it needs."""

    data: bytes
    modules: frozenset[str]
    """Modules of installed packages that are needed to read it, or to call what is in it."""


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]  # cloudpickle has no types
    """Notes the modules of what it pickles, and those that pickled functions import."""

    def __init__(
        self, file: io.BytesIO, array: Callable[[pickle.PickleBuffer], bool] | None
    ) -> None:
        super().__init__(file, buffer_callback=array)
        self.modules: set[str] = set()

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, CodeType):
            steps = dis.get_instructions(value)
            self.modules |= {str(step.argval) for step in steps if step.opname == "IMPORT_NAME"}
        elif isinstance(value, ModuleType):
            self.modules.add(value.__name__)
        else:
            self.modules.add(str(getattr(value, "__module__", "")))
        return super().reducer_override(value)


def pickle_value(
    value: object, array: Callable[[pickle.PickleBuffer], bool] | None = None
) -> Pickled:
    """Return a pickle that needs only installed packages: modules of the caller's own travel in it. ``array``
    returns False for arrays that are not to be in it.
    """
    own = [module for module in list(sys.modules.values()) if _is_own(module)]
    for module in own:
        cloudpickle.register_pickle_by_value(module)
    file = io.BytesIO()
    pickler = _Pickler(file, array)
    try:
        pickler.dump(value)
    finally:
        for module in own:
            cloudpickle.unregister_pickle_by_value(module)
    used = {name.partition(".")[0] for name in pickler.modules}
    travel = {module.__name__.partition(".")[0] for module in own}
    return Pickled(file.getvalue(), frozenset(used - travel - _THERE))


_THERE = {*sys.stdlib_module_names, "__main__", "accord", "cloudpickle", "None", ""}
"""Modules that need no environment."""
_STANDARD = sysconfig.get_path("stdlib")
_PACKAGES = {"site-packages", "dist-packages"}


def _is_own(module: ModuleType) -> bool:
    """Return whether a module is neither installed nor of Python itself."""
    file = getattr(module, "__file__", None)
    if not file or file.startswith(_STANDARD):
        return False
    if module.__name__.partition(".")[0] in ("__main__", "accord"):
        return False
    return _PACKAGES.isdisjoint(Path(file).parts)

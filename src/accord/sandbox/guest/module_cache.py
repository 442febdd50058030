"""Standard library modules that the fork server imports once, and hides until a program imports them.

A program gets a cached module only if its own import would have loaded the same files. Otherwise Python
imports the module as usual.

The cache wraps importlib's ``_find_and_load``, which Python calls for a name that is not in
``sys.modules``. A finder would be slower, and would show in ``sys.meta_path`` and in ``find_spec``.
"""

from __future__ import annotations

import _imp
import builtins
import gc
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from typing import Any

_importlib: Any = sys.modules["_frozen_importlib"]
_find_and_load = _importlib._find_and_load
_import = builtins.__import__
_register_at_fork = os.register_at_fork

REINITIALIZERS: dict[str, Callable[[Any], object]] = {
    "threading": lambda module: module.main_thread()._set_native_id(),
    "random": lambda module: module.seed(),
    "numpy.random": lambda module: module.seed(),
}
"""The import-time initialization that must differ between programs, by module."""


def list_module_names(directory: str) -> set[str]:
    """Return the top-level modules that a directory may contain. Raises OSError."""
    try:
        return {name.partition(".")[0] for name in os.listdir(directory or ".")}  # noqa: PTH208 - pathlib is slow to import
    except FileNotFoundError:
        return set()


class _ImportRecorder:
    """Imports modules, and records what each one imports in turn."""

    def __init__(self) -> None:
        self._stack = [""]
        self._imports: dict[str, set[str]] = {"": set()}
        self.fork_hooks: dict[str, list[dict[str, Any]]] = {}
        """Each module's calls of ``os.register_at_fork``, deferred because hooks slow every fork."""

    def import_modules(self, names: Iterable[str]) -> None:
        _importlib._find_and_load = self._record_load
        vars(builtins)["__import__"] = self._record_import
        vars(os)["register_at_fork"] = self._record_fork_hooks
        for name in names:
            try:
                _import(name)
            except ImportError:  # the program's own import will report it
                continue
        _importlib._find_and_load = _find_and_load
        builtins.__import__ = _import
        os.register_at_fork = _register_at_fork

    def list_dependencies(self, name: str) -> set[str]:
        """Return a module and all that importing it looks up, including names that were not found."""
        found: set[str] = set()
        pending = {name}
        while pending:
            found.add(current := pending.pop())
            parent = current.rpartition(".")[0] or current
            pending |= {parent, *self._imports.get(current, ())} - found
        return found

    def _record_load(self, name: str, import_function: object) -> Any:
        self._imports[self._stack[-1]].add(name)
        imports = self._imports.setdefault(name, set())
        before = set(sys.modules)
        self._stack.append(name)
        try:
            return _find_and_load(name, import_function)
        finally:
            self._stack.pop()
            imports.update(sys.modules.keys() - before)  # a module may add aliases, as typing.io

    def _record_import(
        self, name: str, scope: Any = None, local: Any = None, members: Any = (), level: int = 0
    ) -> Any:
        module = _import(name, scope, local, members, level)
        name = module.__name__ if level else name
        names = (name, *(f"{name}.{member}" for member in members or ()))
        self._imports[self._stack[-1]].update(filter(sys.modules.__contains__, names))
        return module

    def _record_fork_hooks(self, **hooks: Any) -> None:
        self.fork_hooks.setdefault(self._stack[-1], []).append(hooks)


class ModuleCache:
    """Imports ``names`` on top of ``startup_modules``, and leaves ``sys.modules`` as it was."""

    def __init__(self, names: Iterable[str], startup_modules: Iterable[str]) -> None:
        own_modules = dict(sys.modules)
        path_finders = set(sys.path_importer_cache)
        for name in own_modules.keys() - startup_modules:
            del sys.modules[name]

        recorder = _ImportRecorder()
        recorder.import_modules(names)
        self._modules = dict(sys.modules)
        self._hidden = self._modules.keys() - startup_modules
        self._dependencies = {name: recorder.list_dependencies(name) for name in self._hidden}
        self._fork_hooks = recorder.fork_hooks

        self._library_path = sys.path[1:]  # without the runtime directory
        self._finders = sys.meta_path[:]
        self._provided: set[str] = set()
        self.on_miss: Callable[[], None] | None = None
        """If set, it is called before Python searches for a module."""
        self._attributes: dict[str, tuple[object, str]] = {}
        """Where to bind each submodule that its package does not import, such as ``collections.abc``."""
        for name in self._hidden:
            self._hide(name)

        sys.modules.update(own_modules)
        for path in sys.path_importer_cache.keys() - path_finders:
            del sys.path_importer_cache[path]

    def _hide(self, name: str) -> None:
        module = sys.modules.pop(name)
        package_name, _, attribute = name.rpartition(".")
        if package_name and name not in self._dependencies.get(package_name, ()):
            package = self._modules[package_name]
            if vars(package).get(attribute) is module:
                delattr(package, attribute)
                self._attributes[name] = package, attribute

    def install(self) -> None:
        """Serve this interpreter's imports from the cache."""

        def find_and_load(name: str, import_function: object) -> Any:
            if name in self._hidden and self._try_provide(name):
                return self._modules[name]
            if self.on_miss:
                self.on_miss()
            return _find_and_load(name, import_function)

        if self._hidden or self.on_miss:
            # Tracebacks and warnings skip the frames that have importlib's file name.
            file_name = _find_and_load.__code__.co_filename
            find_and_load.__code__ = find_and_load.__code__.replace(co_filename=file_name)
            _importlib._find_and_load = find_and_load

    def is_loaded(self, name: str) -> bool:
        """Return whether a module is imported or cached."""
        return name in self._hidden or name in sys.modules

    def _try_provide(self, name: str) -> bool:
        """Put a module and its dependencies into ``sys.modules``, and return True, if an import would."""
        _imp.acquire_lock()
        try:
            missing = self._dependencies[name].difference(sys.modules)
            for other in self._dependencies[name] - (missing & self._hidden):
                if sys.modules.get(other) is not self._modules.get(other):
                    return False
            if self._may_be_shadowed(missing):
                return False
            for other in missing & self._hidden:
                self._provide(other)
            return True
        finally:
            _imp.release_lock()

    def _may_be_shadowed(self, names: set[str]) -> bool:
        """Return whether an import might find one of these modules outside the standard library."""
        try:
            start = sys.path.index(self._library_path[0])
            if sys.path[start : start + len(self._library_path)] != self._library_path:
                return True
            for directory in sys.path[:start]:
                if not names.isdisjoint(list_module_names(directory)):
                    return True
            if sys.meta_path != self._finders:
                if sys.meta_path[-len(self._finders) :] != self._finders:
                    return True
                for finder in sys.meta_path[: -len(self._finders)]:
                    if any(finder.find_spec(name, None, None) for name in names):
                        return True
        except Exception:  # noqa: BLE001 - a zip file on the path, or an error of the program's finder
            return True
        return builtins.__import__ is not _import

    def _provide(self, name: str) -> None:
        module = self._modules[name]
        if name in REINITIALIZERS:
            REINITIALIZERS[name](module)
        for hooks in self._fork_hooks.get(name, ()):
            _register_at_fork(**hooks)
        if name in self._attributes:
            setattr(*self._attributes[name], module)
        sys.modules[name] = module
        self._hidden.remove(name)
        self._provided.add(name)

    def prepare_exit(self) -> None:
        """Hide the cached modules from finalization, which would copy their pages."""
        if not self._provided:
            return
        for name in self._provided:
            if sys.modules.get(name) is self._modules[name]:
                del sys.modules[name]
        # Python clears the modules that are still referenced after it has collected all others.
        self._survivor = sys.modules[__name__] = type(sys)(__name__)
        vars(self._survivor)["finalizer"] = _Finalizer(self._collect_leftovers)

    def _collect_leftovers(self) -> None:
        """Finalize the program's globals if a cached module keeps them alive, as ``List[Node]`` does."""
        if any(type(obj) is dict and "__builtins__" in obj for obj in gc.get_objects()):
            # On Python 3.12, typing's caches outlive the collection below.
            for clear_cache in getattr(self._modules.get("typing"), "_cleanups", ()):
                clear_cache()
            self._hidden.clear()
            self._modules.clear()
            self._attributes.clear()
            self._fork_hooks.clear()
            gc.unfreeze()
            gc.collect()


class _Finalizer:
    def __init__(self, callback: Callable[[], None]) -> None:
        self._callback = callback

    def __del__(self) -> None:
        self._callback()

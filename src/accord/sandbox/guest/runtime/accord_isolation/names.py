"""How an isolated test gets the program's names: by importing its modules, or as if both were one file.

Only the entry points come from the program. All other names are the test's own, so the program gains
nothing by redefining a builtin, a library or a helper.
"""

from __future__ import annotations

import builtins
import sys
from importlib.machinery import ModuleSpec

from .connection import ANY_NAME, intern_text, is_program_error
from .handles import is_called_by_framework, set_label
from .script import USUAL_IMPORTS, describe_error, list_mentioned_names

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection, Sequence
    from types import FrameType
    from typing import Any

    from .connection import ProgramConnection

_USUAL_CONSTANTS = ("inf", "pi")
"""Constants that a program may define without being refused for shadowing the test's names.

Programs usually import them from ``math``. They still appear to be the program's own, because a
number has no ``__module__``.
"""


class Exports:
    """The names that have been fetched from one module of the program."""

    def __init__(self, module: str, defined: str, imported: str) -> None:
        self.module = module
        self.defined = frozenset(defined.split())
        """The global names that the program says it defines."""
        self.imported = frozenset(imported.split())
        """The functions and classes that the program says it imports from libraries."""
        self.helper_names: set[str] = set()
        """The names for which ``import *`` has given the test its own helper."""
        self.replies: dict[str, dict[str, Any]] = {}
        """For each requested name, the dictionary that has its value if the program defines it.

        If the program assigns to the name later, the dictionary is updated only if the test has
        ``write_back``, the option that copies changes to containers between the sandboxes.
        """

    def has(self, name: str) -> bool:
        return name in self.replies.get(name, ())

    def get(self, name: str) -> Any:
        value = self.replies[name][name]
        set_label(value, name)
        return intern_text(value)


class ProgramImporter:
    """An entry of ``sys.meta_path`` that finds the program's modules.

    Args:
        modules: the program's top-level modules.
        entry_points: the names that are fetched when a module is imported. If there are none, or
            ``ANY_NAME`` is one, each name is fetched when the test first asks for it.
        helpers: the test's own copy of the program's other names.
        is_reference: whether the program is trusted to say which names it defines.
    """

    def __init__(
        self,
        connection: ProgramConnection,
        modules: Sequence[str],
        entry_points: Sequence[str],
        helpers: dict[str, Any],
        *,
        is_reference: bool,
    ) -> None:
        self._connection = connection
        self._modules = modules
        self._entry_points = () if ANY_NAME in entry_points else tuple(entry_points)
        self._helpers = helpers
        self._is_reference = is_reference
        self.imported_modules: set[str] = set()
        self.mentioned_names: set[str] = set()
        """The names in the code that has imported the program."""
        self.exports: dict[str, Exports] = {}
        self._has_requested = False
        self.load_error = ""
        """A sentence about the exception of the first import, before which the program has got no data."""
        self.missing_entry_point = ""
        """An entry point that the program's only module has lacked after that import."""

    def load(self, module: str, *, is_script: bool = False) -> Exports:
        """Import a module in the program's sandbox. Raises what ``ProgramConnection.request`` raises."""
        if module not in self.exports:
            is_only = list(self._modules) == [module]
            options = is_only, is_script, self._connection.write_back
            is_first = not self._has_requested
            self._has_requested = True
            try:
                reply, *names = self._connection.request(
                    "import", module, self._entry_points, *options
                )
            except BaseException as error:
                if is_first and is_program_error(error):
                    self.load_error = f"Importing the program raised {describe_error(error)}."
                raise
            if is_first and is_only:
                self.missing_entry_point = next(
                    (n for n in self._entry_points if n not in reply), ""
                )

            self.exports[module] = Exports(module, *names)
            self.exports[module].replies = dict.fromkeys(self._entry_points, reply)
        return self.exports[module]

    def take_names(self, exports: Exports, wanted: Collection[str]) -> dict[str, Any]:
        """Return the entry points. If none are declared, they are those wanted names that the test lacks."""
        if self._entry_points:
            names = list(self._entry_points)
        else:
            names = sorted(name for name in wanted if self._is_under_test(exports, name))
            for name in sorted(exports.defined.intersection(wanted).difference(names)):
                # The program defines a name such as ``pow``, for which the test would silently use
                # Python's own. That is refused, because the wrong function would be tested.
                is_harmless = name.startswith("__") or name in _USUAL_CONSTANTS
                if not is_harmless and not self.has_own_copy(name):
                    self._connection.refuse(describe_undeclared_name(name))
            self._fetch(exports, names)
        return {name: exports.get(name) for name in names if exports.has(name)}

    def _is_under_test(self, exports: Exports, name: str) -> bool:
        """Return whether a name comes from the program, in a test that declares no entry points."""
        if name.startswith("__"):
            return False
        if self._is_reference:
            return name in exports.defined and not self.has_own_copy(name)
        return not (name in self._helpers or name in vars(builtins) or name in USUAL_IMPORTS)

    def has_own_copy(self, name: str) -> bool:
        """Return whether the helpers define a name, as opposed to importing it from a library."""
        origin = getattr(self._helpers.get(name), "__module__", "__main__")
        return name in self._helpers and origin == "__main__"

    def _fetch(self, exports: Exports, names: Sequence[str]) -> None:
        if missing := tuple(name for name in names if name not in exports.replies):
            reply = self._connection.request("fetch", exports.module, missing)
            exports.replies.update(dict.fromkeys(missing, reply))

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> Any:
        if name.partition(".")[0] not in self._modules:
            return None
        return ModuleSpec(name, self)  # type: ignore[arg-type]  # it has a loader's methods

    def create_module(self, _spec: ModuleSpec) -> None:
        """Let Python create an ordinary module."""

    def exec_module(self, module: Any) -> None:
        """Make ``module`` a read-only stand-in for the program's module of the same name."""
        refuse = self._connection.refuse
        if module.__name__ in self.imported_modules:
            refuse("An isolated test cannot import the program a second time.")
        exports = self.load(module.__name__)
        self.imported_modules.add(module.__name__)
        self.mentioned_names |= list_mentioned_names(_skip_import_frames(sys._getframe(1)).f_code)
        attributes: dict[str, Any] = vars(module)
        if "__path__" in exports.defined:
            module.__path__ = []

        def set_attribute(_module: object, name: str, value: object) -> None:
            is_submodule = value is sys.modules.get(f"{exports.module}.{name}", module)
            if not (is_submodule or name.startswith("__")):
                refuse("An isolated test cannot assign to a global variable of the program.")
            attributes[name] = value

        def get_attributes(_module: object) -> dict[str, Any]:
            if not is_called_by_framework():
                self._connection.note_obstacle("The test lists the names of the program.")
            return attributes

        methods = {
            "__getattr__": lambda _, name: self._find_attribute(exports, name, sys._getframe(1)),
            "__dict__": property(get_attributes),
            "__setattr__": set_attribute,
            "__dir__": lambda _: refuse("An isolated test cannot list the names of the program."),
        }
        module.__class__ = type("module", (type(sys),), methods)

    def _find_attribute(self, exports: Exports, name: str, caller: FrameType) -> Any:
        """Return an attribute of a module's stand-in. Raises AttributeError or Unsupported."""
        if name == "__all__":
            return self._list_public_names(exports, caller)
        is_probe = name.startswith("__") or is_called_by_framework()
        if name not in exports.replies and not is_probe:
            if name in exports.helper_names:
                return self._helpers[name]
            if not self._entry_points:
                self._fetch(exports, [name])
            elif name in exports.defined:
                self._connection.refuse(describe_undeclared_name(name))
        if not exports.has(name):
            raise AttributeError(f"module {exports.module!r} has no attribute {name!r}")
        return exports.get(name)

    def _list_public_names(self, exports: Exports, caller: FrameType) -> list[str]:
        """Return the names that ``import *`` gives to the calling code."""
        caller = _skip_import_frames(caller)
        mentioned = list_mentioned_names(caller.f_code)
        wanted = mentioned & exports.defined
        if not self._is_reference:
            wanted -= caller.f_globals.keys()
        exports.helper_names |= (mentioned & self._helpers.keys()) - exports.replies.keys()
        names = [*self.take_names(exports, wanted), *exports.helper_names]
        return [name for name in names if not name.startswith("_")]


def _skip_import_frames(frame: FrameType) -> FrameType:
    while frame.f_back and frame.f_code.co_filename.startswith("<frozen importlib"):
        frame = frame.f_back
    return frame


def describe_undeclared_name(name: str) -> str:
    return (
        f"The program defines {name}, but an isolated test takes only its entry points from it. "
        "Add that name to entry_points, or define it in the test."
    )

"""How an isolated test finds the program: by importing its modules, or as if it followed it in one file.

A name is taken from the program only if it is under test. Builtins, libraries and the tests' helpers are the
test's own, so the program gains nothing by redefining them.
"""

from __future__ import annotations

import builtins
import sys

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime import accord_analysis as analysis
    from accord.sandbox.guest.runtime.accord_handles import Program, ProgramModule, holds_only_data
    from accord.sandbox.guest.runtime.accord_objects import find_by_name, is_handle
    from accord.sandbox.guest.runtime.accord_values import is_plain
else:
    import accord_analysis as analysis
    from accord_handles import Program, ProgramModule, holds_only_data
    from accord_objects import find_by_name, is_handle
    from accord_values import is_plain
if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Sequence
    from typing import Any

globals()["__builtins__"] = dict(vars(builtins))  # tests patch the real ones

_MISSING = object()
_TEST_FRAMEWORK_PREFIXES = ("test", "pytest", "setup", "teardown", "load_tests")
"""pytest and unittest act on such names, so they are not exchanged."""
_NEUTRAL_VALUES = ("None", "False", "True", "-1", "0", "1", "0.0", "''", "()", "[]", "{}")
_CATCHING_WORDS = frozenset(("except", "raises", "assertRaises", "assertRaisesRegex"))
_PATCHED_BUILTINS = ("input", "open", "print", "setattr", "delattr")


class _Builtins(dict):  # type: ignore[type-arg]  # not generic before Python 3.9
    """The builtins of a test. ``find`` returns the value of any other name, or raises NameError."""

    def __init__(self, find: Callable[[str], Any], excluded: Collection[str]) -> None:
        super().__init__({n: v for n, v in vars(builtins).items() if n not in excluded})
        self._find = find

    def __missing__(self, name: str) -> Any:
        return self._find(name)


def _find_import(path: str, value: Any) -> tuple[str, str] | None:
    """Return the module and the attribute from which a value was imported, if that is a library."""
    module, _, name = (path, "", "") if path in sys.modules else path.rpartition(".")
    is_library = module.partition(".")[0] in analysis.ISOLABLE_MODULES
    return (module, name) if is_library and find_by_name(module, name) is value else None


def _is_fixture(kind: type) -> bool:
    """Return whether a class needs no arguments and has values of its own, which may be the expected ones."""
    constructor: Any = vars(kind).get("__init__")
    constants = [value for name, value in vars(kind).items() if name[:2] != "__"]
    if hasattr(constructor, "__code__"):
        defaults, code = constructor.__defaults__ or (), constructor.__code__
        if len(defaults) + 1 < code.co_argcount:
            return False
        constants += [c for c in (*defaults, *code.co_consts) if c != constructor.__doc__]
    return any(is_plain(value) and repr(value) not in _NEUTRAL_VALUES for value in constants)


class IsolatedNames:
    """The names of one test. In ``sys.meta_path``, it makes ``import`` find the program's modules."""

    def __init__(
        self,
        program: Program,
        modules: Sequence[str],
        entry_points: Collection[str],
        plan: analysis.TestPlan,
    ) -> None:
        self._program, self._modules, self._plan = program, modules, plan
        self._entry_points = entry_points
        self._helpers: dict[str, Any] = {"__name__": "__main__"}
        self._builtins_under_test: set[str] = set()
        self._checkers: dict[str, Any] = {}
        self._module = type(sys)("__main__")
        self._exports: set[tuple[int, str]] = set()
        """What ``import *`` has taken: the id of the module's handle, and the name."""
        self._error_names: set[str] = set()
        """The program's exceptions that the test expects. A later lookup would tell it when to raise one."""
        self._shared: dict[str, Any] = {}
        """The test's globals that the program uses, with the values that it has."""

    def prepare(self, helpers: Any, words: Sequence[str], *, is_script: bool) -> Any:
        """Run the helpers' tree, and for a script the program. Return the module in which to run the test."""
        sys.meta_path.insert(0, self)
        sys.modules["__main__"] = self._module
        self._builtins_under_test = self._plan.builtins_under_test if is_script else set()
        excluded = {*_PATCHED_BUILTINS, *self._entry_points, *self._builtins_under_test}
        if helpers.body:
            self._run_helpers(helpers, excluded)
        vars(self._module)["__builtins__"] = _Builtins(self._find, {*excluded, *self._helpers})
        for n in (n for n, word in enumerate(words) if word in _CATCHING_WORDS):
            first, second, *_ = *words[n + 1 : n + 3], "", ""
            name = second if first in self._modules else first
            is_class = name[:1].isupper() and not name.isupper()
            if is_class and (first in self._modules or name in self._plan.program_names):
                self._error_names.add(name)
        if "subprocess" in words:
            self._forward_processes()
        if is_script:
            __import__(self._modules[0])
            vars(self._module)["__getattr__"] = self._find_attribute
            self._share_globals()
        return self._module

    def _run_helpers(self, tree: Any, excluded: Collection[str]) -> None:
        """Helpers that call an entry point get the program's, even if they define it too."""
        self._helpers["__builtins__"] = _Builtins(self._find, excluded)
        exec(compile(tree, "<helpers>", "exec", dont_inherit=True), self._helpers)  # noqa: S102 - sandboxed
        for name in {*self._entry_points} & self._helpers.keys():
            helper = self._helpers.pop(name)
            if not isinstance(helper, type):
                self._program.function_names = {name, *self._program.function_names}
                self._program.roles.class_names.discard(name)
            if name in self._plan.checkers:
                self._checkers[name] = helper

    # -- names that the test does not define -------------------------------------------------

    def _find(self, name: str) -> Any:
        if name in self._helpers:
            return self._helpers[name]
        if name in self._checkers:
            return self._combine_checkers(name)
        is_under_test = name in self._entry_points or name in self._builtins_under_test
        if name in vars(builtins) and not is_under_test:
            return vars(builtins)[name]
        if self._plan.is_library_name(name):
            value = self._find_library_object(name, may_be_own=self._plan.may_be_redefined(name))
            if value is not _MISSING:
                return self._helpers.setdefault(name, value)
        value = getattr(__import__(self._modules[0]), name, vars(builtins).get(name, _MISSING))
        if value is _MISSING:
            raise NameError(f"the program does not define {name}")
        return value

    def _find_attribute(self, name: str) -> Any:
        """Let ``mock.patch("__main__.name")`` find the program's."""
        if name.startswith("_") or name.lower().startswith(_TEST_FRAMEWORK_PREFIXES):
            raise AttributeError(name)
        return getattr(sys.modules[self._modules[0]], name)

    def _find_library_object(self, name: str, *, may_be_own: bool, module: Any = None) -> Any:
        """Return the test's own copy of what the program has imported, or ``_MISSING`` for its own."""
        places = analysis.list_library_objects(name)
        if len(places) > 1 or may_be_own:
            module = module or __import__(self._modules[0])
            origin = self._program.request("origin", module, name, tuple(places))
            if origin is None and may_be_own:
                return _MISSING
            places = [place for n, place in enumerate(places) if n == origin] or places
        try:
            return analysis.import_library_object(*places[0])
        except ImportError:
            if self._plan.is_library_name(name) and places == analysis.list_library_objects(name):
                raise
            return None  # the program has chosen the package, so the test is not at fault

    def _combine_checkers(self, name: str) -> Callable[..., Any]:
        """The reference's function judges the result. The program's has to accept it too, as in one file."""

        def check(*args: Any, **kwargs: Any) -> Any:
            verdict = self._checkers[name](*args, **kwargs)
            own = getattr(sys.modules[self._modules[0]], name)
            return own(*args, **kwargs) if verdict is True else verdict

        return check

    # -- names that the program does not define ----------------------------------------------

    def _share_globals(self) -> None:
        """Offer the program what the test defines for it: imports, classes, and what it does not use."""
        test = self._plan.test
        twins = [value for value in self._helpers.values() if holds_only_data(value)]
        if twins:
            self._program.bind_classes(twins)
        unused = {name for name in test.bound - test.read if not name.endswith(("_test", "_tests"))}
        offered = {*unused, *test.imports, *test.class_names, *(test.bound & self._helpers.keys())}
        names = [
            n for n in sorted(offered) if not n.lower().startswith(("_", *_TEST_FRAMEWORK_PREFIXES))
        ]
        wanted = self._program.request("mentions", tuple(names)) if names else ()
        self._shared = {name: _MISSING for name in names if name in wanted}
        if self._shared:
            self._program.list_shared_names = self._list_shared_names

    def _list_shared_names(self) -> Iterator[tuple[Any, ...]]:
        test = self._plan.test
        for name, sent in self._shared.items():
            value = vars(self._module).get(name, _MISSING)
            if value is sent or value is _MISSING:
                continue
            if place := _find_import(test.imports.get(name, ""), value):
                self._shared[name] = value
                yield (
                    "import",
                    name,
                    *place,
                )  # the test's own copy could draw its secrets, or run code here
            elif self._program.can_send(value) and (
                name not in test.read or not self._may_be_secret(name, value)
            ):
                self._shared[name] = value
                self._program.has_influence = True  # it has asked for the value
                yield "patch", None, name, value

    def _may_be_secret(self, name: str, value: Any) -> bool:
        """Return whether a global that the test uses could hold the answers, or compute them."""
        if isinstance(value, type):
            is_open = (holds_only_data(value) and not _is_fixture(value)) or issubclass(
                value, BaseException
            )
            if is_open or is_handle(value) or self._program.has_passed(value):
                return False
        return name not in self._helpers

    # -- importing ---------------------------------------------------------------------------

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> Any:
        if name.partition(".")[0] not in self._modules:
            return None
        return sys.modules["_frozen_importlib"].ModuleSpec(name, self, is_package=True)

    def create_module(self, spec: Any) -> Any:
        module: Any = ProgramModule(spec.name)
        handle = self._program.import_module(spec.name, may_be_main=len(self._modules) == 1)
        vars(module).update(_accord_handle=handle, _accord_lookup=self._find_in_module)
        for name in sorted(self._error_names):
            try:
                vars(module)[name] = self._program.get_global(handle, name)
            except AttributeError:  # another module may have it
                continue
        return module

    def exec_module(self, module: ProgramModule) -> None:
        """It has run in the program's sandbox."""

    def _find_in_module(self, handle: Any, name: str) -> Any:
        if name == "__all__":
            return self._list_exports(handle, sys._getframe(2).f_globals)
        if name.startswith(("__", "_pytest", "pytest")):
            return getattr(handle, name)  # only a few of these are forwarded
        if name in self._error_names:
            raise AttributeError(f"the program does not define {name}")
        value = self._program.get_global(handle, name)
        if name in self._entry_points or name.startswith("_"):
            return value
        is_star_import = (id(handle), name) in self._exports
        if is_star_import and name in self._helpers:
            return self._helpers[name]
        if is_star_import and (places := analysis.list_library_objects(name)):
            is_module = not places[0][1] and not callable(value)
            is_helper = (
                (name.islower() or places[0][0] == "collections")
                and self._plan.is_library_name(name)
                and not self._plan.may_be_redefined(name)
            )
            found = self._find_library_object(
                name, may_be_own=not (is_module or is_helper), module=handle
            )
            return value if found is _MISSING else found
        return value

    def _list_exports(self, handle: Any, taken: Collection[str]) -> list[str]:
        """Return what ``import *`` takes. Only a name under test may replace a name that the test has."""
        tested = {*self._entry_points, *self._plan.builtins_under_test}
        names = [
            name
            for name in self._program.request("exports", handle)
            if type(name) is str
            and not name.lower().startswith(("_", *_TEST_FRAMEWORK_PREFIXES))
            and (name in tested or (name not in taken and name not in vars(builtins)))
            and (
                name not in analysis.STANDARD_MODULES
                or name in analysis.ISOLABLE_MODULES
                or name in self._entry_points
            )
        ]
        self._exports |= {(id(handle), name) for name in names}
        return names

    # -- processes ---------------------------------------------------------------------------

    def _forward_processes(self) -> None:
        """Make ``subprocess`` start the program in its own sandbox. Any other command is an obstacle."""
        subprocess: Any = __import__("subprocess")
        names = {f"{module}{suffix}" for module in self._modules for suffix in ("", ".py")}

        def start(command: Any = None, *args: Any, **options: Any) -> Any:
            command = options.pop("args", command)
            text = (
                " ".join(map(str, command)) if isinstance(command, (list, tuple)) else str(command)
            )
            words = {*__import__("re").findall(r"\w+(?:\.py)?", text)}
            if words.isdisjoint({*names, "main.py"}):
                self._program.reject(
                    "starts a command, which could run what the program has written"
                )
            if len(self._modules) == 1:
                self._program.request("provide_file", self._modules[0])
            options = {n: dict(v) if n == "env" and v else v for n, v in options.items()}
            process = self._program.request("popen", (command, *args), tuple(options.items()))
            if is_handle(process):
                self._program.roles.note_built(process)
            return process

        subprocess.Popen = type(
            "Popen", (subprocess.Popen,), {"__new__": lambda _, *a, **k: start(*a, **k)}
        )

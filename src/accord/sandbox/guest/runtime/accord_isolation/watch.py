"""Notices a test's actions that cannot affect a program in another sandbox, such as patching a function.

It also notices a program's attempts to skip its test.

A test is first tried with a reference solution. If it performs such an action, the solution may
have passed by accident, for example because a patch never reached it. That test then runs in the
program's own process.

This module also stops a test from running the program's replies as code.
"""

from __future__ import annotations

import functools
import os
import sys
from importlib.machinery import PathFinder

from .loader import WorkDir, read_file
from .script import TEST_FILE_NAME, USUAL_MODULES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from types import FrameType
    from typing import Any

    from .connection import ProgramConnection

_REFERENCE_FILE_NAME = "<canonical solution>"
"""A test may run its own copy of a reference solution, compiled under this name."""
_RUNNER_MARK = b"# accord: test runner"
"""Accord's own runners have this comment. They change their modules for the tests, not for the program."""
_WRITES_FILE = "The test writes a file."
_PATCHES = "The test patches something."
_SEEDS = "The test seeds random numbers."
_RUNS_CODE = "An isolated test cannot use eval, exec or pickle, which could run the program's data."
_REASONS_BY_EVENT = {
    **dict.fromkeys(("open", "os.mkdir", "os.symlink", "sqlite3.connect"), _WRITES_FILE),
    **dict.fromkeys(("subprocess.Popen", "os.system", "os.fork"), "The test starts a process."),
    "os.putenv": "The test sets an environment variable.",
}
_ASSERTION_MODULES = ("unittest.case", "_pytest.raises", "_pytest.python_api", "_pytest.recwarn")
"""Assertions in these modules call a function for the test, as ``assertRaises(Error, eval, text)`` does."""
_PYTEST_API_MODULES = ("_pytest.monkeypatch", "_pytest.outcomes")
_MOCK_FUNCTIONS = ("_patch.__enter__", "_patch_dict._patch_dict")
_PATCHING_FUNCTIONS = {
    "unittest.mock": _MOCK_FUNCTIONS,
    "mock.mock": _MOCK_FUNCTIONS,
    "_pytest.monkeypatch": ("MonkeyPatch.setattr", "MonkeyPatch.delattr", "MonkeyPatch.setitem"),
}
_SEEDING_FUNCTIONS = {"random": ("seed", "setstate"), "numpy.random": ("seed",)}
_WARNING_FUNCTIONS = {"warnings": ("simplefilter", "filterwarnings")}
_VIEW_FUNCTIONS = {"numpy": ("shares_memory", "may_share_memory")}
_OWN_PROCESS_FUNCTIONS = {
    "gc": ("get_objects", "get_referrers"),
    "os": ("times",),
    "psutil": ("Process.__init__",),
    "resource": ("getrusage", "setrlimit"),
    "sys": (
        *("setrecursionlimit", "set_int_max_str_digits"),
        *("settrace", "setprofile", "getallocatedblocks"),
    ),
    "time": ("process_time", "process_time_ns", "thread_time", "thread_time_ns"),
    "tracemalloc": ("start", "get_traced_memory", "take_snapshot"),
}
"""These functions measure or limit the calling process, which is not the program's."""
_SKIP_EXCEPTIONS = ("SkipTest", "Skipped", "XFailed", "Exit")
_SKIPPING_FUNCTIONS = {
    "unittest.case": ("SkipTest.__new__", "_ShouldStop.__new__", "skip"),
    "_pytest.outcomes": ("OutcomeException.__new__", "Exit.__new__"),
}

_watched: list[Any] = []
"""Its one item is the current test's connection, or None between the tests of a resident tester."""


class _CallWatcher:
    """Calls ``on_call`` with the module's name and the arguments before each call of some functions.

    ``paths`` has their dotted names by module. A module is not imported for this, because that is slow.
    """

    def __init__(
        self, paths: Mapping[str, Sequence[str]], on_call: Callable[[str, Sequence[Any]], None]
    ) -> None:
        self._paths = paths
        self._on_call = on_call
        sys.meta_path.insert(0, self)
        for name in paths:
            if name in sys.builtin_module_names:  # find_spec sees only modules that are files
                __import__(name)
            if name in sys.modules:
                self._wrap_module(name)

    def find_spec(self, name: str, path: Any = None, _target: object = None) -> Any:
        spec: Any = PathFinder.find_spec(name, path) if name in self._paths else None
        if spec is None or spec.loader is None:
            return None
        execute = spec.loader.exec_module

        def execute_and_wrap(module: Any) -> None:
            execute(module)
            if module.__name__ == name:  # the modules of a zip file share one loader
                self._wrap_module(name)

        spec.loader.exec_module = execute_and_wrap
        return spec

    def _wrap_module(self, module: str) -> None:
        for path in self._paths[module]:
            class_name, _, name = path.rpartition(".")
            owner: Any = sys.modules[module]
            if class_name:
                owner = getattr(owner, class_name, None)
            if owner is not None and hasattr(owner, name):
                setattr(owner, name, self._wrap(module, getattr(owner, name)))

    def _wrap(self, module: str, function: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(function)
        def call(*args: Any, **keywords: Any) -> Any:
            self._on_call(module, args)
            return function(*args, **keywords)

        return call


def _find_caller(is_source: Callable[[str], bool]) -> Any:
    """Return the innermost frame of a matching file on the stack.

    Return None if there is none, or if pytest or an import has started the running code.
    """
    frame: Any = sys._getframe(1)
    while frame:
        if is_source(frame.f_code.co_filename):
            return frame
        module = str(frame.f_globals.get("__name__"))
        is_machinery = module.startswith(("_pytest", "importlib", "_frozen_importlib"))
        if is_machinery and module not in _PYTEST_API_MODULES + _ASSERTION_MODULES:
            return None
        frame = frame.f_back
    return None


def watch_test(connection: ProgramConnection | None) -> None:
    """From now on, note the test's files, processes, patches, seeds and measurements as obstacles.

    The hooks cannot be removed, so a later call only replaces the connection.
    """
    is_first = not _watched
    _watched[:] = [connection]
    if is_first:
        _install_hooks()


def _install_hooks() -> None:
    work_dir = WorkDir()

    def is_test_file(path: str) -> bool:
        return path == TEST_FILE_NAME or work_dir.has_file(path)

    def note(reason: str) -> None:
        if _find_caller(is_test_file):
            _watched[0].note_obstacle(reason)

    def on_event(event: str, args: tuple[Any, ...]) -> None:
        if event in _REASONS_BY_EVENT:
            is_reading = event == "open" and not _is_writing(*args)
            if not (is_reading or (event == "sqlite3.connect" and _is_own_database(args[0]))):
                note(_REASONS_BY_EVENT[event])
        elif event == "exec" and getattr(args[0], "co_filename", "") != _REFERENCE_FILE_NAME:
            caller = sys._getframe(1)
            is_assertion = caller.f_globals.get("__name__") in _ASSERTION_MODULES
            if is_assertion or is_test_file(caller.f_code.co_filename):
                _watched[0].refuse(_RUNS_CODE)
        elif event == "pickle.find_class" and _find_caller(is_test_file):
            _watched[0].refuse(_RUNS_CODE)  # a pickle that names no class or function is only data

    def on_call(module: str, args: Sequence[Any]) -> None:
        if module == "warnings":
            # Libraries do this for a moment, so only the test's own call counts.
            if "error" in args[:1] and is_test_file(sys._getframe(2).f_code.co_filename):
                note("The test turns warnings into errors.")
        elif module in _VIEW_FUNCTIONS:
            if is_test_file(sys._getframe(2).f_code.co_filename):  # libraries check this too
                note("The test checks whether arrays share memory.")
        elif module in _SEEDING_FUNCTIONS:
            note(_SEEDS)
        elif module == "_pytest.monkeypatch":
            note(_PATCHES)
        elif getattr(args[0], "attribute", "") not in ("stdout", "stderr"):
            _watched[0].note_obstacle(_PATCHES)  # a decorator patches before the test's code runs

    def on_own_process_call(_module: str, _args: Sequence[Any]) -> None:
        if is_test_file(sys._getframe(2).f_code.co_filename):  # libraries do this for themselves
            note("The test measures or limits its own process.")

    sys.addaudithook(on_event)
    _CallWatcher(_OWN_PROCESS_FUNCTIONS, on_own_process_call)
    _CallWatcher(
        {**_PATCHING_FUNCTIONS, **_SEEDING_FUNCTIONS, **_WARNING_FUNCTIONS, **_VIEW_FUNCTIONS},
        on_call,
    )


def watch_module_uses(connection: ProgramConnection, source: bytes, modules: Sequence[str]) -> None:
    """From now on, note it as an obstacle if the test runs a line that ``find_module_uses`` names.

    ``source`` is that of the test's main file. Tracing is slow, so it begins only at a file with such a line.
    """
    import _ast

    from .module_use import find_module_uses  # only the trial of a reference solution needs it

    work_dir = WorkDir()
    uses_by_file: dict[str, dict[int, str]] = {}

    def trace_call(frame: FrameType, _event: str, _argument: object) -> Any:
        return trace_line if uses_by_file.get(frame.f_code.co_filename) else None

    def trace_line(frame: FrameType, _event: str, _argument: object) -> Any:
        reason = uses_by_file[frame.f_code.co_filename].get(frame.f_lineno)
        if reason:
            connection.note_obstacle(reason)
        return trace_line

    def on_event(event: str, args: tuple[Any, ...]) -> None:
        path = getattr(args[0], "co_filename", "") if event == "exec" else ""
        if path != TEST_FILE_NAME and not (work_dir.has_file(path) and os.path.isfile(path)):
            return
        code = source if path == TEST_FILE_NAME else read_file(path)
        if _RUNNER_MARK not in code:
            tree = compile(code, path, "exec", _ast.PyCF_ONLY_AST, dont_inherit=True)
            uses_by_file[path] = find_module_uses(tree, modules, USUAL_MODULES)
        if uses_by_file.get(path):
            sys.settrace(trace_call)

    sys.addaudithook(on_event)


def _is_writing(path: object, _mode: object, flags: int) -> bool:
    is_ignored = type(path) is int or str(path).startswith((".accord", os.devnull))
    return bool(flags & (os.O_WRONLY | os.O_RDWR)) and not is_ignored


def _is_own_database(path: Any) -> bool:
    """Return whether a path or URI names a file that the test has. A new database may be for the program."""
    name = os.fsdecode(path)
    return os.path.isfile(
        name[len("file:") :].partition("?")[0] if name.startswith("file:") else name
    )


def watch_skips(
    is_program_file: Callable[[str], bool],
    is_test_file: Callable[[str], bool],
    asks_to_skip: Callable[[FrameType], bool],
) -> list[str]:
    """Return a list that gets an entry whenever the program tells unittest or pytest to skip or stop.

    ``asks_to_skip`` takes a frame of the test, and returns whether its source names a skip there.
    """
    skips: list[str] = []

    def on_call(module: str, args: Sequence[Any]) -> None:
        if _find_caller(is_program_file):
            skips.append(module)
        elif args and getattr(args[0], "__name__", "") in _SKIP_EXCEPTIONS:
            # A use of the decorator unittest.skip was already checked when it was applied.
            is_decorated = sys._getframe(2).f_code.co_name == "skip_wrapper"
            caller = _find_caller(is_test_file)
            if caller and not is_decorated and not asks_to_skip(caller):
                skips.append(module)

    _CallWatcher(_SKIPPING_FUNCTIONS, on_call)
    return skips

"""Runs the tests that ``collection`` has found, unless the test's own code has run them.

Their outcomes are recorded whoever runs them, so a runner that drops a failure does not hide it.
"""

from __future__ import annotations

import _ast
import sys
from types import CoroutineType

from .endings import is_successful_exit

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection, Sequence
    from contextlib import AbstractContextManager
    from types import CodeType
    from typing import Any

    from .collection import Collector

SUITE_HOOK = "@suite"
"""Rewritten definitions use the global of this name. No identifier in the test can collide with it."""
_RESULT_METHODS = (
    *("addSuccess", "addSkip", "addExpectedFailure"),
    *("addError", "addFailure", "addSubTest", "addUnexpectedSuccess"),
)


class SuiteFailure(Exception):
    """The tests have not passed. With a ``__cause__``, the message is the name of the failed one."""


class Suite:
    """The tests that a script defines. Creating it rewrites their syntax trees to report here."""

    def __init__(self, collector: Collector, program_modules: Collection[str]) -> None:
        self._collector = collector
        self._program_modules = program_modules
        self._has_arguments = len(sys.argv) > 1

        self._defined: dict[str, Any] = {}
        """Functions and classes by name. The script's globals would also have the program's."""
        self._finished: set[tuple[type, str]] = set()
        """The class and name of each test that has run. A function has the class of None."""
        self._failures: list[tuple[str, BaseException]] = []
        self._has_passed = False
        self._is_watching = False
        self.is_skipped = False
        """True if this is a part whose test has neither passed nor failed."""

        for node in set(collector.functions):
            if not node.decorator_list:  # a decorator may expect the body to raise
                _track_body(node, is_method=node not in collector.tests)
        for node in collector.definitions:
            # Any base from another file may turn out to be a TestCase.
            if node in collector.tests or getattr(node, "bases", None):
                node.decorator_list.insert(0, build_hook_call("register", node))
        for call in collector.pytest_calls:
            call.func = build_hook("replace_pytest", call)

    def replace_pytest(self, *_args: object, **_keywords: object) -> int:
        """Stand in for ``pytest.main``. It reports success, because ``run`` runs the tests later."""
        return 0

    def register(self, name: str) -> Any:
        """Return a decorator that notes a definition."""

        def note(definition: Any) -> Any:
            self._defined[name] = definition
            return definition

        return note

    def track(self, name: str, instance: object = None) -> AbstractContextManager[None]:
        """Return a context manager that records the outcome of a test's body."""
        return _Tracker(self, name, instance)

    def record(self, name: str, instance: object, error: BaseException | None) -> None:
        self._finished.add((type(instance), name))
        if error is None:
            self._has_passed = True
        elif not isinstance(error, _list_skip_exceptions()):
            self._failures.append((name, error))

    def watch_unittest(self) -> None:
        """From now on, record the outcomes that any runner of unittest gets."""
        if self._is_watching:
            return
        import unittest

        self._is_watching = True
        for name in _RESULT_METHODS:
            setattr(unittest.TestResult, name, self._wrap(getattr(unittest.TestResult, name)))

    def _wrap(self, method: Any) -> Any:
        def call(*args: Any) -> None:
            self._on_result(method.__name__, args)
            method(*args)

        return call

    def _on_result(self, method: str, args: Sequence[Any]) -> None:
        test = args[1]
        if type(test).__module__.partition(".")[0] in self._program_modules:
            return
        name = getattr(test, "_testMethodName", None) or str(test).partition(" ")[0]
        if method == "addSuccess":
            self.record(name, test, None)
        elif method in ("addSkip", "addExpectedFailure"):
            self._finished.add((type(test), name))
        elif method == "addUnexpectedSuccess":
            self.record(name, test, AssertionError("unexpected success"))
        elif exception_info := args[-1]:  # a subtest that has passed has none
            self.record(name, test, exception_info[1])

    def run(self, code: CodeType, names: dict[str, Any]) -> None:
        """Run the script, and then its remaining tests. Raises SuiteFailure, and whatever they raise."""
        try:
            exec(code, names)  # noqa: S102 - this is the sandbox
        except SystemExit as request:
            if is_successful_exit(request):
                self._finish(request)
            raise
        self._finish(None)

    def _finish(self, script_exit: SystemExit | None) -> None:
        """``script_exit`` is the exit with code 0 that has ended the script, if any."""
        collector = self._collector
        if any(error is script_exit for _, error in self._failures):
            self._failures = [(name, e) for name, e in self._failures if e is not script_exit]
            self._has_passed = True
        self._raise_first_failure()
        # Test cases that share a script select their tests with arguments, as unittest.main allows.
        if not (self._has_arguments and self._finished):
            self._run_remaining()
        if not self._has_passed and (collector.tests or collector.runs_unittest):
            raise SuiteFailure("No test has passed: all were skipped, or none has run.")

    def _raise_first_failure(self) -> None:
        if self._failures:
            name, error = self._failures[0]
            raise SuiteFailure(name) from error

    def _run_remaining(self) -> None:
        collector = self._collector
        for node in collector.tests:
            if node.name not in self._defined and node in collector.outline.tree.body:
                raise SuiteFailure(f"The test exited before it had defined {node.name}.")
        names = [node.name for node in collector.tests if node.name in self._defined]
        for name in self._order(names):
            test = self._defined[name]
            if not is_test_case(test):
                self._run_calls(test, self._list_calls(name, test))
        if classes := list(filter(is_test_case, self._defined.values())):
            self._run_test_cases([(c, name) for c in classes for name in _list_case_methods(c)])
        self._raise_first_failure()

    def _order(self, names: list[str]) -> list[str]:
        """Return each name once. Tests that others call come last, as they may need their caller's setup."""
        return sorted(dict.fromkeys(names), key=lambda name: name in self._collector.used_names)

    def _list_calls(self, name: str, test: Any) -> list[tuple[str, dict[str, Any]]]:
        """Return the name and the arguments of each test in a function or class."""
        if is_test_case(test):
            return [(method, {}) for method in _list_case_methods(test)]
        marks = getattr(test, "pytestmark", [])
        if not isinstance(test, type):
            return [(name, arguments) for arguments in _list_parameter_sets(marks)]
        names = [name for base in reversed(test.__mro__) for name in vars(base)]
        calls = []
        for member in self._order([name for name in names if name.startswith("test")]):
            method = getattr(test, member)
            if callable(method) and member not in self._collector.helper_names:
                sets = _list_parameter_sets([*getattr(method, "pytestmark", ()), *marks])
                calls += [(member, arguments) for arguments in sets]
        return calls

    def _run_calls(self, test: Any, calls: list[tuple[str, dict[str, Any]]]) -> None:
        """Run tests of a function, or of a class that is no ``TestCase``."""
        is_class = isinstance(test, type)
        for name, arguments in calls:
            if (test if is_class else type(None), name) in self._finished and not arguments:
                continue
            try:
                if is_class:
                    _call_method(test(), name, arguments)
                else:
                    _call(test, arguments)
            except _list_skip_exceptions():
                continue
            except SystemExit as error:  # with code 0, it would pass the remaining tests
                raise SuiteFailure(name) from error
            self._has_passed = True

    def _run_test_cases(self, tests: list[tuple[Any, str]]) -> None:
        import unittest

        self.watch_unittest()
        remaining = (owner(name) for owner, name in tests if (owner, name) not in self._finished)
        suite = unittest.TestSuite(remaining)
        result = unittest.TestResult()
        result.failfast = True
        suite.run(result)


class _Tracker:
    def __init__(self, suite: Suite, name: str, instance: object) -> None:
        self._suite = suite
        self._name = name
        self._instance = instance

    def __enter__(self) -> None:
        pass

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        self._suite.record(self._name, self._instance, error)


def build_hook(method: str, node: Any) -> Any:
    """Return an expression for a method of the suite, on the line of ``node``."""
    place = get_place(node)
    return _ast.Attribute(_ast.Name(SUITE_HOOK, _ast.Load(), **place), method, _ast.Load(), **place)


def build_hook_call(method: str, definition: Any, *variables: str) -> Any:
    """Return a call of a method of the suite, with a definition's name and some variables."""
    place = get_place(definition)
    hook = build_hook(method, definition)
    values = [_ast.Name(name, _ast.Load(), **place) for name in variables]
    return _ast.Call(hook, [_ast.Constant(definition.name, **place), *values], [], **place)


def _track_body(function: Any, *, is_method: bool) -> None:
    """Put the body of a function into ``with suite.track(…)``."""
    variables = [parameter.arg for parameter in function.args.args[:1] if is_method]
    item = _ast.withitem(build_hook_call("track", function, *variables), None)
    block = _ast.With([item], function.body, **get_place(function))
    function.body = [function.body[0], block] if has_docstring(function) else [block]


def has_docstring(function: Any) -> bool:
    first = function.body[0]
    return isinstance(first, _ast.Expr) and isinstance(first.value, _ast.Constant)


def get_place(node: Any) -> dict[str, Any]:
    return {"lineno": node.lineno, "end_lineno": node.lineno, "col_offset": 0, "end_col_offset": 0}


def is_test_case(value: object) -> bool:
    base = getattr(sys.modules.get("unittest.case"), "TestCase", ())
    return isinstance(value, type) and issubclass(value, base)


def _list_case_methods(owner: Any) -> list[str]:
    import unittest

    names = list(unittest.TestLoader().getTestCaseNames(owner))
    return ["runTest"] if not names and hasattr(owner, "runTest") else names


def _list_skip_exceptions() -> tuple[type[BaseException], ...]:
    names = {"unittest.case": "SkipTest", "_pytest.outcomes": "Skipped"}
    loaded = names.keys() & sys.modules.keys()
    return tuple(getattr(sys.modules[module], names[module]) for module in loaded)


def _list_parameter_sets(marks: list[Any]) -> list[dict[str, Any]]:
    """Return the arguments of each call that the ``parametrize`` marks ask for."""
    sets: list[dict[str, Any]] = [{}]
    for mark in marks:
        if mark.name == "parametrize":
            names, rows = mark.args[:2]
            bound = [_bind_row(names, row) for row in rows]
            sets = [{**earlier, **arguments} for earlier in sets for arguments in bound]
    return sets


def _bind_row(names: str | Sequence[str], row: Any) -> dict[str, Any]:
    keys = names.replace(",", " ").split() if isinstance(names, str) else names
    if isinstance(row, type(sys.modules["pytest"].param())):
        row = row.values
    elif isinstance(names, str) and len(keys) == 1:
        row = [row]
    if len(row) != len(keys):
        raise SuiteFailure(f"Give parametrize one value for each of {', '.join(keys)}.")
    return dict(zip(keys, row))


def _call_method(instance: object, name: str, arguments: dict[str, Any]) -> None:
    method = getattr(instance, name)
    _call_hook(instance, "setup_method", method)
    try:
        _call(method, arguments)
    except _list_skip_exceptions():
        _call_hook(instance, "teardown_method", method)
        raise
    # A failure ends the run without a teardown, whose calls would replace the one in the feedback.
    _call_hook(instance, "teardown_method", method)


def _call_hook(instance: object, name: str, method: object) -> None:
    if hook := getattr(instance, name, None):
        arguments = [method] if hook.__code__.co_argcount > 1 else []
        hook(*arguments)


def _call(function: Any, arguments: dict[str, Any]) -> None:
    result = function(**arguments)
    if isinstance(result, CoroutineType):
        import asyncio

        asyncio.run(result)

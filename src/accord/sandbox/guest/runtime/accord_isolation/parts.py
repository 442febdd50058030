"""Runs one of a script's tests apart from the others, for the grader's partial credit.

The grader gets a selector for each part from ``list_selectors``, and passes it to the tester. Only a run
shows which tests a function or class really has. So a selector names no test, but says: "of this
definition's tests, run every n-th, starting at i". Each test is then in exactly one part, even if the
source has misled us about their number. A part that gets no test is skipped.
"""

from __future__ import annotations

import _ast
import contextlib
import functools
import math

from .outline import FUNCTIONS, get_last_name, list_own_nodes
from .suite import Suite, build_hook, build_hook_call, get_place, has_docstring, is_test_case

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection, Iterator
    from types import CodeType
    from typing import Any

    from .collection import Collector

_PARTS_FOR_GENERATED_TESTS = 16
"""The number of parts for tests that the source does not list, such as computed parameters."""
_MAY_BE_FUNCTION = (_ast.Call, _ast.Lambda, _ast.Name, _ast.Attribute)
_PLAIN_DECORATORS = ("unittest.", "pytest.", "mock.", "staticmethod", "classmethod")
"""Any other decorator may generate test methods."""


def list_selectors(collector: Collector) -> list[str]:
    """Return a selector for each test, after ``collector.collect_for_parts``."""
    selectors: list[str] = []
    for node in collector.tests:
        version = _list_versions(collector, node.name).index(node)
        count = estimate_test_count(collector, node)
        selectors += (f"{node.name}:{version}:{index}:{count}" for index in range(count))
    return selectors


def _list_versions(collector: Collector, name: str) -> list[Any]:
    """Return all definitions of a name."""
    return [node for node in collector.outline.definitions if node.name == name]


def estimate_test_count(collector: Collector, node: Any) -> int:
    """Return the number of parts for a test function, method or class."""
    if _is_placeholder(node):
        return 0
    count = math.prod(_count_rows(collector, decorator) for decorator in node.decorator_list)
    if isinstance(node, FUNCTIONS):
        return count
    methods = collector.list_methods(node)
    count *= sum(estimate_test_count(collector, method) for method in methods)
    return count + _PARTS_FOR_GENERATED_TESTS * _may_generate_methods(collector, node)


def _count_rows(collector: Collector, decorator: Any) -> int:
    """Return how many tests a decorator makes of one."""
    outline = collector.outline
    if outline.resolve(decorator) != "pytest.mark.parametrize":
        return 1
    rows = decorator.args[-1] if getattr(decorator, "args", None) else None
    is_fixed = True
    if isinstance(rows, _ast.Name):
        is_fixed = collector.count_uses(rows.id) == 2  # one assignment, and this decorator
        assignments = (node for node in outline.statements if isinstance(node, _ast.Assign))
        rows = {get_last_name(node.targets[0]): node.value for node in assignments}.get(rows.id)
    items = getattr(rows, "elts", ())
    if is_fixed and items and not any(isinstance(item, _ast.Starred) for item in items):
        return len(items)
    return max(len(items), _PARTS_FOR_GENERATED_TESTS)


def _may_generate_methods(collector: Collector, owner: Any) -> bool:
    members = [node for base in collector.outline.list_ancestors(owner) for node in base.body]
    definitions = [owner, *collector.list_methods(owner)]
    decorators = [collector.outline.resolve(d) for node in definitions for d in node.decorator_list]
    return (
        "setattr" in collector.used_names
        or bool(owner.keywords)  # a metaclass
        or not all(name.startswith(_PLAIN_DECORATORS) for name in decorators)
        or any(
            get_last_name(node.targets[0]).startswith("test")
            and (
                node in members
                or get_last_name(getattr(node.targets[0], "value", None)) == owner.name
            )
            for node in collector.outline.statements
            if isinstance(node, _ast.Assign) and isinstance(node.value, _MAY_BE_FUNCTION)
        )
    )


def _is_placeholder(node: Any) -> bool:
    """Return whether a test is a function that uses no name, and that every program therefore passes."""
    if not isinstance(node, FUNCTIONS) or node.decorator_list:
        return False
    return not any(isinstance(inner, _ast.Name) for inner in list_own_nodes(node))


class PartSuite(Suite):
    """Runs only the selected tests. The others return at once, unless a selected one calls them.

    A selected test runs where the script starts it, because it may need the script's setup and must
    precede its cleanup. Otherwise it runs after the script.
    """

    def __init__(self, collector: Collector, modules: Collection[str], selector: str) -> None:
        self._name, *numbers = selector.split(":")
        version, index, count = map(int, numbers)
        self._slice = slice(index, None, count)
        self._selected: Any = None
        """The selected function or class, once the script has defined it."""
        self._depth = 0
        """Positive while a selected test runs."""

        collector.collect_for_parts()
        node = _list_versions(collector, self._name)[version]
        own_functions = collector.list_methods(node)
        self._placeholders = {function.name for function in filter(_is_placeholder, own_functions)}
        # The outcome of any other function does not show in its body, so the script cannot run it.
        startable = {
            function
            for function in own_functions
            if isinstance(function, _ast.FunctionDef) and not function.decorator_list
        }.intersection(collector.functions)

        super().__init__(collector, modules)
        for function in {f for test in collector.tests for f in collector.list_methods(test)}:
            is_method = function not in collector.tests
            _guard_body(function, is_method=is_method, is_startable=function in startable)
        node.decorator_list.insert(0, build_hook("select", node))

    def select(self, definition: Any) -> Any:
        self._selected = definition
        return definition

    def is_running(self, _name: str) -> bool:
        return self._depth > 0

    def may_start(self, name: str, instance: object = None) -> bool:
        if self._depth or instance is None:
            return True
        return type(instance) is self._selected and (name, {}) in self._calls

    @contextlib.contextmanager
    def track(self, name: str, instance: object = None) -> Iterator[None]:
        with self._running(), super().track(name, instance):
            yield

    def record(self, name: str, instance: object, error: BaseException | None) -> None:
        if self._depth:
            super().record(name, instance, error)

    def watch_unittest(self) -> None:
        """Also replace the suites that the script runs, so that no other test's fixtures run."""
        if self._is_watching:
            return
        super().watch_unittest()
        import unittest

        run = unittest.TestSuite.run

        def run_selected(suite: Any, result: Any, *args: Any) -> Any:
            if self._depth:
                return run(suite, result, *args)
            if is_test_case(self._selected):
                self._run_remaining()
            return result

        unittest.TestSuite.run = run_selected  # type: ignore[method-assign, assignment]  # a patch

    def run(self, code: CodeType, names: dict[str, Any]) -> None:
        try:
            exec(code, names)  # noqa: S102 - this is the sandbox
        except BaseException as error:
            # The script's own runner may object that the other tests have not run.
            is_own_error = any(error is failure for _, failure in self._failures)
            if is_own_error or (self._selected is None and not isinstance(error, SystemExit)):
                raise
        self._run_remaining()
        self._raise_first_failure()
        self.is_skipped = not self._has_passed

    def _run_remaining(self) -> None:
        test = self._selected
        if test is None or self._defined.get(self._name, test) is not test:
            return  # its block has not run, or a later definition has replaced it
        with self._running():
            if is_test_case(test):
                self._run_test_cases([(test, name) for name, _ in self._calls])
            else:
                self._run_calls(test, self._calls)

    @functools.cached_property
    def _calls(self) -> list[tuple[str, dict[str, Any]]]:
        calls = self._list_calls(self._name, self._selected)
        return [call for call in calls if call[0] not in self._placeholders][self._slice]

    @contextlib.contextmanager
    def _running(self) -> Iterator[None]:
        self._depth += 1
        try:
            yield
        finally:
            self._depth -= 1


def _guard_body(function: Any, *, is_method: bool, is_startable: bool) -> None:
    """Begin a function with ``if not suite.may_start(…): return True``, or with ``is_running``."""
    place = get_place(function)
    if is_startable:
        variables = [parameter.arg for parameter in function.args.args[:1] if is_method]
        may_run = build_hook_call("may_start", function, *variables)
    else:
        may_run = build_hook_call("is_running", function)
    leave = _ast.Return(_ast.Constant(True, **place), **place)  # the script may check the result
    guard = _ast.If(_ast.UnaryOp(_ast.Not(), may_run, **place), [leave], [], **place)
    function.body.insert(int(has_docstring(function)), guard)

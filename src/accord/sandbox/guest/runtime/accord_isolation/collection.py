"""Finds the test functions and classes that a test defines, and refuses a test that cannot be run.

This reads only the test's source, before the program is loaded. ``suite`` runs what it finds. The grader
imports this module too, to count the tests, so it must work on any operating system.
"""

from __future__ import annotations

import _ast
import functools
from importlib.machinery import PathFinder

from .outline import FUNCTIONS, Outline, get_last_name, list_definitions, list_own_nodes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from typing import Any

PART_OPTION = "--accord-part="
"""The tester's argument for one part of a script that the grader has split. A selector of ``parts``
follows, or nothing if the part is an assertion.
"""
_UNITTEST_RUNNERS = ("unittest.main", "unittest.TestProgram", "unittest.TextTestRunner")
_PARAMETRIZE = "pytest.mark.parametrize"
_SUPPORTED_MARKS = (_PARAMETRIZE, "pytest.mark.asyncio")
_UNSUPPORTED_KEYWORDS = ("autouse", "indirect", "marks")
_UNSUPPORTED_HOOKS = (
    *("setup_module", "setup_function", "setup_class"),
    *("teardown_module", "teardown_function", "teardown_class"),
    *("pytest_generate_tests", "pytestmark", "__test__"),
)
_PYTEST_ADVICE = (
    "Rewrite the test without that, or put it into a file of interactor.source and run that with "
    "sys.exit(pytest.main([FILE]))."
)


class InvalidTest(Exception):
    """The test cannot judge any program. The message says what to change."""


class Collector:
    """Finds the tests in a syntax tree."""

    def __init__(self, tree: Any, source: bytes, entry_points: Collection[str]) -> None:
        self.outline = Outline(tree)
        self._entry_points = entry_points
        self._names_framework = b"unittest" in source or b"pytest" in source
        self.tests: list[Any] = []
        """The definitions of the test functions and test classes."""
        self.functions: list[Any] = []
        """The definitions of the test functions, and of the test methods outside a ``TestCase``."""
        self.helper_names: set[str] = set()
        """The functions and methods that are only named like tests."""
        self.pytest_calls: list[Any] = []
        """The calls of ``pytest.main`` that are meant to run these tests. They would find no file."""
        excluded = set(entry_points)
        for node in tree.body:
            if isinstance(node, _ast.Delete):  # the usual way to hide an abstract TestCase
                excluded.update(map(get_last_name, node.targets))
        self.definitions = [node for node in self.outline.definitions if node.name not in excluded]
        self._candidates = list(filter(self._looks_like_test, self.definitions))

    @functools.cached_property
    def used_names(self) -> set[str]:
        """The names and attributes in the code that can run."""
        return set(map(get_last_name, self._reachable))

    @functools.cached_property
    def runs_unittest(self) -> bool:
        return bool(self._list_framework_calls(*_UNITTEST_RUNNERS))

    @functools.cached_property
    def runner_calls(self) -> list[Any]:
        """The calls that start unittest or pytest."""
        return self._list_framework_calls("pytest.main", *_UNITTEST_RUNNERS)

    @functools.cached_property
    def _reachable(self) -> list[Any]:
        return list(self.outline.iter_reachable([self.outline.tree, *self._candidates]))

    def collect(self, may_be_program: Callable[[str], bool], *, has_files: bool) -> None:
        """Find the tests. Raises InvalidTest.

        ``may_be_program`` returns whether using a global name may run the program.
        """
        pytest_calls = self._list_framework_calls("pytest.main")
        if pytest_calls and has_files:
            self._check_pytest_calls(pytest_calls)
            self.definitions = []  # pytest collects them itself
            return

        self.tests = [node for node in self._candidates if self._collect_definition(node)]
        self._check_assigned_tests()
        if self.tests:
            self.pytest_calls = pytest_calls
            self._check_pytest_features()
        elif pytest_calls and "__file__" in self.used_names:
            raise InvalidTest("The test runs pytest on itself, but defines no tests. Add them.")
        else:
            self._check_pytest_calls(pytest_calls)

        if self.tests and not has_files:
            self._check_pytest_is_installed()
        if not self.runs_unittest:
            self._check_activity(may_be_program)
        elif not has_files and not self._has_test_case():
            raise InvalidTest(
                "The test runs unittest, but defines no TestCase. Define one, or remove that call."
            )

    def collect_for_parts(self) -> None:
        """Find the tests that count for partial credit. Only the whole script is ever refused."""
        self.pytest_calls = self._list_framework_calls("pytest.main")
        for node in self._candidates:
            try:
                is_test = self._collect_definition(node)
            except InvalidTest:  # such as a helper whose only use is in another part
                is_test = False
            if not is_test and self._fails_without_assertion(node):
                self.functions.append(node)
                self.helper_names.discard(node.name)
                is_test = True
            if is_test or self.is_test_case(node):  # its methods may be generated
                self.tests.append(node)

    def _fails_without_assertion(self, node: Any) -> bool:
        """Return whether a function is a test that raises or exits if the program's result is wrong."""
        if not isinstance(node, FUNCTIONS) or self._find_obstacle(node, None):
            return False
        nodes = list(self.outline.iter_reachable([node]))
        uses_program = any(get_last_name(inner) in self._entry_points for inner in nodes)
        return uses_program and any(map(_is_check, nodes))

    def list_asserting_helpers(self) -> set[str]:
        """Return the names of the functions that are no tests themselves, but each of whose calls is one."""
        names = {"check", *self.helper_names}
        return {n.name for n in self.definitions if n.name in names and self._has_assertion(n)}

    def list_methods(self, test: Any) -> list[Any]:
        """Return the test methods of a class, also the inherited ones. A function is its only one."""
        if isinstance(test, FUNCTIONS):
            return [test]
        members = self._list_members(test)
        methods = [member for member in members.values() if isinstance(member, FUNCTIONS)]
        tests = list(filter(self._looks_like_test, methods))
        if self.is_test_case(test):
            return tests or [method for method in methods if method.name == "runTest"]
        return [method for method in tests if method in self.functions]

    def count_uses(self, name: str) -> int:
        """Return how often the code that can run reads or assigns a variable."""
        return sum(isinstance(node, _ast.Name) and node.id == name for node in self._reachable)

    def _list_members(self, owner: Any) -> dict[str, Any]:
        ancestors = reversed(self.outline.list_ancestors(owner))
        return {member.name: member for base in ancestors for member in list_definitions(base)}

    def _has_test_case(self) -> bool:
        builds_one = not self.used_names.isdisjoint(
            ("TestCase", "FunctionTestCase", "DocTestSuite")
        )
        return builds_one or any(map(self.is_test_case, self.outline.statements))

    def _list_framework_calls(self, *prefixes: str) -> list[Any]:
        if not self._names_framework:  # most tests need no walk over the whole tree
            return []
        calls = [node for node in self._reachable if isinstance(node, _ast.Call)]
        return [call for call in calls if self.outline.resolve(call).startswith(prefixes)]

    # -- finding tests -----------------------------------------------------------------------

    def _looks_like_test(self, node: Any) -> bool:
        if isinstance(node, _ast.ClassDef):
            return node.name.startswith("Test") or self.is_test_case(node)
        is_fixture = "pytest.fixture" in map(self.outline.resolve, node.decorator_list)
        return node.name.startswith("test") and not is_fixture

    def is_test_case(self, node: Any, suffix: str = "TestCase") -> bool:
        if not isinstance(node, _ast.ClassDef):
            return False
        bases = [base for ancestor in self.outline.list_ancestors(node) for base in ancestor.bases]
        return any(self.outline.resolve(base).endswith(suffix) for base in bases)

    def _collect_definition(self, node: Any) -> bool:
        """Note the tests of a function or class, and return whether it has any."""
        if isinstance(node, FUNCTIONS):
            return self._collect_function(node, None)

        members = self._list_members(node)
        methods = []
        for member in filter(self._looks_like_test, members.values()):
            if isinstance(member, FUNCTIONS):
                methods.append(member)
            elif member.name not in self.used_names and self._has_assertion(member):
                raise InvalidTest(f"{member.name} is a nested class. Move it to the top level.")

        if self.is_test_case(node):
            for method in methods:
                self._check_unittest_method(method, node)
            return bool(methods) or "runTest" in members

        if node.name in self.used_names and (
            "__init__" in members or not self._has_assertion(node)
        ):
            return False
        if methods and "__init__" in members:
            raise InvalidTest(f"The test class {node.name} has __init__. Use setup_method instead.")
        tests = [method for method in methods if self._collect_function(method, node)]
        return bool(tests)

    def _collect_function(self, function: Any, owner: Any) -> bool:
        obstacle = self._find_obstacle(function, owner)
        if function.name in self.used_names and (obstacle or not self._has_assertion(function)):
            self.helper_names.add(function.name)
            return False
        if obstacle:
            raise InvalidTest(f"{function.name} cannot be run as a test, because {obstacle}")
        self.functions.append(function)
        return True

    def _has_assertion(self, definition: Any) -> bool:
        return any(map(_is_assertion, self.outline.iter_reachable([definition])))

    def _find_obstacle(self, function: Any, owner: Any) -> str:
        """Return why a function cannot be run as a test and what to do, or an empty string."""
        if _is_generator(function):
            return "it is a generator. Use assert instead of yield."
        if any(map(_returns_value, list_own_nodes(function))) and not self._has_assertion(function):
            return "it returns its result. Use assert instead."
        if missing := self._list_missing_arguments(function, owner):
            return (
                f"nothing provides {missing[0]}. Fixtures are not supported, so call it yourself."
            )
        return ""

    def _list_missing_arguments(self, function: Any, owner: Any) -> list[str]:
        signature = function.args
        positional = [*signature.posonlyargs, *signature.args]
        required = positional[: len(positional) - len(signature.defaults)]
        if owner and "staticmethod" not in map(get_last_name, function.decorator_list):
            required = required[1:]
        parametrized = []
        for decorator in [*function.decorator_list, *(owner.decorator_list if owner else ())]:
            name = self.outline.resolve(decorator) if isinstance(decorator, _ast.Call) else ""
            if name == _PARAMETRIZE and len(decorator.args) > 1:
                for text in getattr(decorator.args[0], "elts", decorator.args[:1]):
                    parametrized += str(getattr(text, "value", "")).replace(",", " ").split()
            elif _passes_mock(name, decorator):
                required = required[1:]
        keywords = zip(signature.kwonlyargs, signature.kw_defaults)
        required += [parameter for parameter, default in keywords if default is None]
        return [parameter.arg for parameter in required if parameter.arg not in parametrized]

    # -- refusing ----------------------------------------------------------------------------

    def _check_unittest_method(self, method: Any, owner: Any) -> None:
        """Refuse a method that unittest would pass without running its body."""
        if _is_generator(method) and method.name not in self.used_names:
            raise InvalidTest(f"{method.name} is a generator. Use subTest instead of yield.")
        # Other decorators may run the coroutine.
        decorators = map(self.outline.resolve, method.decorator_list)
        is_wrapped = any(not name.startswith(("unittest.", "pytest.")) for name in decorators)
        is_coroutine = isinstance(method, _ast.AsyncFunctionDef) and not is_wrapped
        if is_coroutine and not self.is_test_case(owner, "IsolatedAsyncioTestCase"):
            raise InvalidTest(
                f"{method.name} is async. Derive {owner.name} from unittest.IsolatedAsyncioTestCase."
            )

    def _check_assigned_tests(self) -> None:
        """Refuse test functions that are made without ``def``, because only pytest would run them."""
        for node in self.outline.module_statements:
            if not isinstance(node, _ast.Assign) or not self._makes_function(node.value):
                continue
            target = node.targets[0]
            # Any further use of the name, or of globals, may be the script's own call.
            if isinstance(target, _ast.Subscript):
                is_global = self.outline.resolve(target.value) == "globals"
                is_uncalled = is_global and self.count_uses("globals") == 1
            else:
                name = getattr(target, "id", "")
                is_test = name.startswith("test")
                is_uncalled = is_test and self.count_uses(name) + self.count_uses("globals") == 1
            if is_uncalled:
                raise InvalidTest(
                    f"The test function on line {node.lineno} is assigned, and never called. "
                    "Define it with def, or call it."
                )

    def _makes_function(self, value: Any) -> bool:
        """Return whether an expression is a lambda, a partial, or a call that returns a nested function."""
        if not isinstance(value, _ast.Call):
            return isinstance(value, _ast.Lambda)
        name = get_last_name(value.func)
        factories = (d for d in self.definitions if d.name == name and isinstance(d, FUNCTIONS))
        for factory in factories:
            nested = {node.name for node in list_definitions(factory)}
            results = [n.value for n in list_own_nodes(factory) if isinstance(n, _ast.Return)]
            return any(isinstance(r, _ast.Lambda) or get_last_name(r) in nested for r in results)
        return name == "partial"

    def _check_pytest_calls(self, calls: list[Any]) -> None:
        dropped = [node.value for node in self.outline.statements if isinstance(node, _ast.Expr)]
        for call in calls:
            has_plugins = len(call.args) > 1 or "plugins" in _list_keywords(call)
            if call in dropped and not has_plugins:
                raise InvalidTest(
                    "The test ignores the result of pytest.main. Pass it to sys.exit."
                )

    def _check_pytest_is_installed(self) -> None:
        """Refuse now, or a program that fails an earlier import would get a verdict instead."""
        modules = []
        for node in self.outline.tree.body:
            if isinstance(node, _ast.Import):
                modules += [alias.name for alias in node.names]
            elif isinstance(node, _ast.ImportFrom) and node.module:
                modules.append(node.module)
        if "pytest" in modules and not PathFinder.find_spec("pytest"):
            raise InvalidTest(
                "The test imports pytest, which is not installed. Use an environment."
            )

    def _check_pytest_features(self) -> None:
        """Refuse what would change the outcome in pytest, but has no effect here."""
        if self.runs_unittest and not self.functions:
            return  # the test is not written for pytest

        nodes = list(self._reachable)
        features: list[str] = []
        for node in self.outline.statements:
            if isinstance(node, _ast.Assign):
                features += map(get_last_name, node.targets)
            elif isinstance(node, FUNCTIONS) and node.name not in self.used_names:
                features.append(node.name)
                nodes += node.decorator_list
        features = [name for name in features if name in _UNSUPPORTED_HOOKS]

        for node in nodes:
            name = self.outline.resolve(node)
            if name.startswith("pytest.mark.") and name not in _SUPPORTED_MARKS:
                features.append(name)
            elif name.startswith("pytest.") and isinstance(node, _ast.Call):
                features += [key for key in _list_keywords(node) if key in _UNSUPPORTED_KEYWORDS]

        if features:
            raise InvalidTest(
                f"The test uses {features[0]}, which needs pytest's runner. {_PYTEST_ADVICE}"
            )

    def _check_activity(self, may_be_program: Callable[[str], bool]) -> None:
        """Refuse a test that never gets to its checks, or has none and does not use the program."""
        outline = self.outline
        roots = [outline.tree, *self.tests]
        has_check = any(map(_is_check, outline.iter_reachable(roots)))

        for node in () if self.tests else outline.statements:
            # Beside other checks, an unused function is usually a helper.
            if has_check:
                is_needed = node in self.definitions and _is_named_like_runner(node.name)
            else:
                is_needed = isinstance(node, FUNCTIONS)
            if not is_needed or node in outline.iter_reachable(roots):
                continue
            if any(map(_is_check, outline.iter_reachable([node]))):
                raise InvalidTest(
                    f"The test defines {node.name}, but never calls it. Add a call at its end."
                )

        names = (node for node in outline.iter_reachable(roots) if isinstance(node, _ast.Name))
        if not has_check and not any(may_be_program(name.id) for name in names):
            raise InvalidTest(
                "The test checks nothing. Add an assertion, or call the function that has them."
            )


def _is_named_like_runner(name: str) -> bool:
    return name in ("check", "main") or name.endswith(("_test", "_tests"))


def _is_assertion(node: Any) -> bool:
    if isinstance(node, _ast.Call):
        name = get_last_name(node.func)
        return name.startswith("assert") or name in ("raises", "fail", "AssertionError")
    return isinstance(node, _ast.Assert)


def _is_check(node: Any) -> bool:
    """Return whether a node is one of the ways in which a test reports a failure."""
    if isinstance(node, _ast.Call) and get_last_name(node.func) in ("exit", "quit"):
        return any(not isinstance(code, _ast.Constant) or code.value for code in node.args)
    return isinstance(node, _ast.Raise) or _is_assertion(node)


def _is_generator(function: Any) -> bool:
    return any(isinstance(node, (_ast.Yield, _ast.YieldFrom)) for node in list_own_nodes(function))


def _returns_value(node: Any) -> bool:
    return isinstance(node, _ast.Return) and node.value is not None


def _passes_mock(name: str, decorator: Any) -> bool:
    """Return whether a decorator is a patch without a replacement, which passes a mock instead."""
    if not name.endswith(("mock.patch", "mock.patch.object")):
        return False
    target_count = 2 if name.endswith("object") else 1
    return len(decorator.args) <= target_count and "new" not in _list_keywords(decorator)


def _list_keywords(call: Any) -> list[str]:
    return [keyword.arg for keyword in call.keywords]

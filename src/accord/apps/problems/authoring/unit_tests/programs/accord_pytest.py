"""Runs the pytest test with the given node id, and fails with its message unless it passed.

Without an argument, it runs all tests on the reference solution, and prints their outcomes as JSON,
from which the problem's test cases are built. ``accord-modules.json`` then names the program's
modules.
"""

# accord: test runner

from __future__ import annotations

import ast
import json
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator

    import pytest

_OPTIONS = ("-q", "--rootdir=.", "-p", "no:cacheprovider")
_TEST_FILE_PATTERNS = ("test_*.py", "*_test.py")


class _Outcomes:
    """A plugin that keeps each test's first outcome other than passed, and its message, by node id."""

    def __init__(self) -> None:
        self.by_id: dict[str, tuple[str, str]] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed or report.when == "call":
            self._record(report)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self._record(report)

    def _record(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if self.by_id.get(report.nodeid, ("passed",))[0] == "passed":
            lines = report.longreprtext.splitlines()
            errors = [line[1:].strip() for line in lines if line.startswith("E ")]
            # A failed import ends with its error, while an assertion starts with it.
            message = "; ".join(errors[-1:] if report.when == "collect" else errors[:2])
            self.by_id[report.nodeid] = (report.outcome, message or f"The test {report.outcome}.")


def run_pytest(*arguments: str) -> dict[str, tuple[str, str]]:
    """Return the outcome and message of each test, by node id."""
    import pytest  # imported late: it is slow, and _remove_other_tests does not need it

    outcomes = _Outcomes()
    exit_code = pytest.main([*_OPTIONS, *arguments], plugins=[outcomes])
    if exit_code and all(outcome == "passed" for outcome, _ in outcomes.by_id.values()):
        # A program's exception can crash pytest while it reports a failure, after a subtest has passed.
        return dict.fromkeys(outcomes.by_id, ("failed", f"pytest ended with code {exit_code:d}."))
    return outcomes.by_id


def _is_test_file(path: Path) -> bool:
    return any(map(path.match, _TEST_FILE_PATTERNS))


# -- listing -----------------------------------------------------------------------------------


def describe_tests(modules: list[str]) -> dict[str, Any]:
    """Run all tests, and return ``tests`` and ``helpers``.

    ``tests`` has [node id, outcome, message] for each test. ``helpers`` has the statements with
    which the reference solution imports libraries.
    """
    tests = [
        [node_id, outcome, "".join(filter(str.isprintable, message))]
        for node_id, (outcome, message) in run_pytest().items()
    ]
    return {"tests": tests, "helpers": "\n".join(_list_library_imports(modules))}


def _parse(path: Path) -> ast.Module:
    try:
        return ast.parse(path.read_bytes())
    except (SyntaxError, ValueError):  # pytest reports the error if a test imports the file
        return ast.Module([], [])


def _list_library_imports(modules: list[str]) -> Iterator[str]:
    """Yield the top-level statements with which the reference's loaded modules import libraries."""
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] not in modules or not getattr(module, "__file__", None):
            continue
        for node in _parse(Path(str(module.__file__))).body:
            if isinstance(node, ast.Import):
                origins = [alias.name for alias in node.names]
            elif isinstance(node, ast.ImportFrom) and not node.level:
                origins = [str(node.module)]
            else:
                continue
            packages = {origin.partition(".")[0] for origin in origins} - {"__future__"}
            is_local = any(Path(p).exists() or Path(f"{p}.py").exists() for p in packages)
            if packages and not is_local:
                yield ast.unparse(node)


def _print_listing() -> None:
    stdout = os.dup(1)
    os.dup2(2, 1)
    listing = describe_tests(json.loads(Path("accord-modules.json").read_bytes()))
    with os.fdopen(stdout, "w") as file:
        json.dump(listing, file)


# -- running one test --------------------------------------------------------------------------


def _find_definition(tree: Any, names: list[str]) -> Any:
    """Return the node of a function within its classes, or None if it is inherited or imported."""
    for name in names:
        children = reversed(getattr(tree, "body", []))
        tree = next((node for node in children if getattr(node, "name", "") == name), None)
    return tree


def _remove_other_tests(node_id: str) -> None:
    """Delete the other test functions from the files, which a program in this sandbox could read."""
    file, *names = node_id.partition("[")[0].split("::")
    trees = {path: _parse(path) for path in filter(_is_test_file, Path().rglob("*.py"))}
    definition = _find_definition(trees.get(Path(file)), names)
    may_call_base = definition is not None and "super()" in ast.unparse(definition)
    for path, tree in trees.items():
        nodes = [node for node in ast.walk(tree) if node is not definition]
        needed = {getattr(node, "id", None) or getattr(node, "attr", "") for node in nodes}
        if definition is None or may_call_base:
            needed.update(names[-1:])
        for node in nodes:
            is_function = isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef))
            name = getattr(node, "name", "") if is_function else ""
            is_fixture = "fixture" in "".join(map(ast.unparse, getattr(node, "decorator_list", [])))
            if name.startswith("test") and name not in needed and not is_fixture:
                vars(node).update(name="_removed", body=[ast.Pass()], decorator_list=[])
        path.write_text(ast.unparse(tree), encoding="utf-8")


def _run_test(node_id: str) -> None:
    outcomes = run_pytest(node_id)
    for outcome, message in outcomes.values():
        if outcome != "passed":
            sys.exit(message)
    if node_id not in outcomes:
        sys.exit("The test did not run.")


# If a test shares its sandbox with the program, the test harness first runs this file with this
# ``__name__``, before it loads the program.
if __name__ == "__before_program__":
    _remove_other_tests(sys.argv[1])
elif __name__ == "__main__":
    if sys.argv[1:]:
        _run_test(sys.argv[1])
    else:
        _print_listing()

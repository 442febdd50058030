"""Runs the pytest test with the given node id, and fails with its message unless it passed.

Without an argument, it runs all tests on the reference solution, and prints what ``discovery`` needs to know
as JSON. ``accord-listing.json`` then names the tests' files and the program's modules.
"""

from __future__ import annotations

import ast
import json
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import pytest

__isolation_verified__ = True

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


class _SourceRemover:
    """A plugin that deletes a test's file. It has the expected text, and a program could return its path."""

    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        is_isolated = any(type(finder).__name__ == "IsolatedNames" for finder in sys.meta_path)
        if is_isolated:
            item.path.unlink(missing_ok=True)


def run_pytest(*arguments: str, plugins: tuple[object, ...] = ()) -> dict[str, tuple[str, str]]:
    """Return the outcome and message of each test, by node id."""
    import pytest  # slow, and not needed to remove tests

    outcomes = _Outcomes()
    exit_code = pytest.main([*_OPTIONS, *arguments], plugins=[outcomes, *plugins])
    if exit_code and all(outcome == "passed" for outcome, _ in outcomes.by_id.values()):
        # A program's exception can crash it while it reports a failure, after a subtest has passed.
        return dict.fromkeys(outcomes.by_id, ("failed", f"pytest ended with code {exit_code:d}."))
    return outcomes.by_id


def _function_name(node_id: str) -> str:
    return node_id.partition("[")[0].rpartition("::")[2]


def _is_test_file(path: Path) -> bool:
    return any(map(path.match, _TEST_FILE_PATTERNS))


# -- listing -----------------------------------------------------------------------------------


def describe_tests(files: list[str], modules: list[str]) -> dict[str, Any]:
    """Run all tests. Return them as [node id, outcome, message, obstacle], and the names that they import."""
    import accord_analysis  # type: ignore[import-not-found]  # beside this file

    outcomes = run_pytest()
    trees = {Path(name): _parse(Path(name)) for name in files if name.endswith(".py")}
    own_modules = {part for path in trees for part in path.with_suffix("").parts}
    sources = {}
    for path, tree in trees.items():
        imported = accord_analysis.Sources([tree])
        others = (p for p in trees if not _is_test_file(p) or imported.imports_any([p.stem]))
        sources[path] = accord_analysis.Sources([trees[p] for p in {path, *others}])
    tests = []
    reference = _describe_reference(modules, accord_analysis.Sources(trees.values()))
    for node_id, (outcome, message) in outcomes.items():
        source = sources.get(Path(node_id.partition("::")[0]))
        obstacle = (
            source.find_obstacle(
                modules, own_modules, reference["entry_points"], _function_name(node_id)
            )
            if source
            else ""
        )
        tests.append([node_id, outcome, "".join(filter(str.isprintable, message)), obstacle])
    return {"tests": tests, **reference}


def _parse(path: Path) -> ast.Module:
    try:
        return ast.parse(path.read_bytes())
    except (SyntaxError, ValueError):  # pytest reports it, if a test imports it
        return ast.Module([], [])


def _describe_reference(modules: list[str], tests: Any) -> dict[str, Any]:
    """Split the names that ``import *`` gives the tests into the reference's own, and those of libraries."""
    used = tests.list_undefined()
    names: set[str] = set()
    imports: dict[str, str] = {}
    stubs = []
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] not in modules or not getattr(module, "__file__", None):
            continue
        names |= used & vars(module).keys()
        for node in _parse(Path(str(module.__file__))).body:
            origin = getattr(node, "module", None) or ""
            if isinstance(node, ast.Import):
                lines = {
                    (a.asname or a.name): (a.name, f"import {ast.unparse(a)}") for a in node.names
                }
            elif isinstance(node, ast.ImportFrom) and not node.level:
                lines = {
                    (a.asname or a.name): (origin, f"from {origin} import {ast.unparse(a)}")
                    for a in node.names
                }
            else:
                if isinstance(node, ast.FunctionDef) and node.name[0].isupper():
                    names.add(node.name)  # the test would otherwise take it for a class
                    stubs.append(f"def {node.name}(): ...")
                continue
            imports |= {
                alias: line
                for alias, (source, line) in lines.items()
                if alias in used and source.partition(".")[0] not in modules
            }
    entry_points = sorted(name for name in names - imports.keys() if not name.startswith("__"))
    return {"entry_points": entry_points, "helpers": "\n".join([*imports.values(), *stubs])}


def _print_listing() -> None:
    stdout = os.dup(1)
    os.dup2(2, 1)
    listing = describe_tests(**json.loads(Path("accord-listing.json").read_bytes()))
    with os.fdopen(stdout, "w") as file:
        json.dump(listing, file)


# -- running one test --------------------------------------------------------------------------


def _remove_other_tests(function: str) -> None:
    """Delete the other test functions from the files, which a program in this sandbox could read."""
    for path in filter(_is_test_file, Path().rglob("*.py")):
        nodes = list(ast.walk(tree := _parse(path)))
        needed = {function, *(getattr(n, "id", None) or getattr(n, "attr", "") for n in nodes)}
        for node in nodes:
            is_function = isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef))
            name = getattr(node, "name", "") if is_function else ""
            is_fixture = "fixture" in "".join(map(ast.unparse, getattr(node, "decorator_list", [])))
            if name.startswith("test") and name not in needed and not is_fixture:
                vars(node).update(name="_removed", body=[ast.Pass()], decorator_list=[])
        path.write_text(ast.unparse(tree), encoding="utf-8")


def _run_test(node_id: str) -> None:
    outcomes = run_pytest(node_id, plugins=(_SourceRemover(),))
    for outcome, message in outcomes.values():
        if outcome != "passed":
            sys.exit(message)
    if node_id not in outcomes:
        sys.exit("The test did not run.")


if __name__ == "__before_program__":  # see accord_tester
    _remove_other_tests(_function_name(sys.argv[1]))
elif __name__ == "__main__":
    if sys.argv[1:]:
        _run_test(sys.argv[1])
    else:
        _print_listing()

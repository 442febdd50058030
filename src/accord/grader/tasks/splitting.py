"""Splits scripts into their tests, so that a reward can be the share of them that a program passes.

The tester's own collector finds the test functions and classes. This module adds the assertions outside them.
"""

from __future__ import annotations

import ast
import copy
import textwrap
from collections.abc import Collection, Iterator, Sequence
from typing import Any

import msgspec

from accord.core.grading.syntax_trees import list_read_names
from accord.core.model.spec import MAX_CASES
from accord.grader import python_source
from accord.sandbox.guest.runtime.accord_isolation.collection import PART_OPTION, Collector
from accord.sandbox.guest.runtime.accord_isolation.parts import estimate_test_count, list_selectors

_MAX_SPLIT_CHARS = 2 << 20
"""Each assertion repeats the script's common code. Beyond this total, the script counts as one test."""
_DECLARATIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef, ast.Import, ast.ImportFrom)
_MAIN_GUARDS = ("__name__ == '__main__'", "'__main__' == __name__")


class Part(msgspec.Struct, frozen=True):
    """The test case that runs one test of a script."""

    test: str
    checker_args: tuple[str, ...] = ()
    own_source: str = ""
    """The code that sets this test apart from the script's others. Empty if it is the whole script."""
    script: int = 0
    """The position of its script."""


def split_scripts(scripts: Sequence[str], entry_points: Collection[str]) -> list[Part]:
    r"""Return a part for each test. A script that cannot be split is one part.

    >>> [part.test for part in split_scripts(["import math\nassert f(1)\nassert f(2)"], ["f"])]
    ['import math\nassert f(1)', 'import math\nassert f(2)']
    """
    max_count = MAX_CASES // len(scripts)
    return [
        msgspec.structs.replace(part, script=position)
        for position, script in enumerate(scripts)
        for part in _split_script(script, entry_points, max_count)
    ]


def order_parts(parts: Sequence[Part]) -> list[int]:
    r"""Return the positions of the parts, the shortest test first. The script's own order plays no part.

    >>> order_parts(split_scripts(["assert f(100)\nassert f(3)\nassert f(2)"], ["f"]))
    [2, 1, 0]
    """
    sources = [part.own_source or part.test for part in parts]
    return sorted(range(len(parts)), key=lambda n: (len(sources[n]), sources[n]))


def _find_check(body: Sequence[ast.stmt]) -> ast.FunctionDef | None:
    return next((n for n in body if isinstance(n, ast.FunctionDef) and n.name == "check"), None)


def _collect(script: str, entry_points: Collection[str]) -> tuple[list[ast.stmt], Collector]:
    body = _inline_main_guards(python_source.parse(script).body)
    collector = Collector(ast.Module(body, []), script.encode(), entry_points)
    collector.collect_for_parts()
    return body, collector


def _split_script(script: str, entry_points: Collection[str], max_count: int) -> list[Part]:
    parts: list[Part] = []
    size = 0
    try:
        for part in _generate_parts(script, entry_points):
            if not parts or part.test is not parts[-1].test:  # a shared script is uploaded once
                size += len(part.test)
            parts.append(part)
            if size > _MAX_SPLIT_CHARS or len(parts) > max_count:
                return [Part(script)]
    except RecursionError:  # ast.unparse reaches less deep than the parser
        return [Part(script)]
    return parts if len(parts) > 1 else [Part(script)]


def _generate_parts(script: str, entry_points: Collection[str]) -> Iterator[Part]:
    body, collector = _collect(script, entry_points)
    test_names = {node.name for node in collector.tests}
    about_tests = _find_dependents(body, test_names, {*collector.tests, *collector.runner_calls})
    rest = [node for node in body if node not in about_tests]
    checkers = collector.list_asserting_helpers()
    assertions = {node for node in rest if _is_assertion(node, checkers)}
    if selectors := list_selectors(collector):
        # Beside test functions, other assertions are about their runner, or preconditions.
        assertions = {
            node
            for node in assertions & _find_dependents(rest, entry_points)
            if list_read_names(node).isdisjoint(("callable", "hasattr"))
        }
        common = "\n".join(filter(None, _write_setup(body, assertions)))
        sources = (text for node in collector.tests for text in _list_own_sources(collector, node))
        for selector, source in zip(selectors, sources, strict=True):
            yield Part(common, (PART_OPTION + selector,), source)
    yield from _split_check(rest, checkers) or _split_assertions(rest, assertions)


def _list_own_sources(collector: Collector, test: Any) -> list[str]:
    """Return ``Part.own_source`` for each part of a test function or class."""
    functions = [
        node for node in collector.list_methods(test) if estimate_test_count(collector, node)
    ]
    if collector.is_test_case(test):
        functions.sort(key=lambda method: method.name)  # as unittest does

    sources = []
    for function in functions:
        body = ast.unparse(ast.Module(function.body, []))
        rows = _list_parameter_rows(collector, function)
        sources += [f"{row} {body}" for row in rows] or [body]

    # Generated tests have no source of their own, so they stay in the order in which they are generated.
    count = estimate_test_count(collector, test)
    return sources if len(sources) == count else [max(sources, key=len, default=test.name)] * count


def _list_parameter_rows(collector: Collector, function: Any) -> list[str]:
    """Return the source of each row, if a function's only ``parametrize`` lists them."""
    outline = collector.outline
    match [d for d in function.decorator_list if outline.resolve(d) == "pytest.mark.parametrize"]:
        case [ast.Call(args=[*_, rows])]:
            if isinstance(rows, ast.Name):
                assignments = (node for node in outline.statements if isinstance(node, ast.Assign))
                rows = {ast.unparse(node.targets[0]): node.value for node in assignments}.get(
                    rows.id, rows
                )
            return list(map(ast.unparse, getattr(rows, "elts", ())))
    return []


def _inline_main_guards(body: Sequence[ast.stmt]) -> list[ast.stmt]:
    statements = []
    for node in body:
        if isinstance(node, ast.If) and ast.unparse(node.test) in _MAIN_GUARDS:
            statements += node.body
        else:
            statements.append(node)
    return statements


def _find_dependents(
    body: Sequence[ast.stmt], names: Collection[str], nodes: Collection[ast.AST] = ()
) -> set[ast.stmt]:
    """Return the statements that have one of these names or nodes, or use what such a statement defines."""
    wanted = set(names)
    dependents = set()
    for statement in body if names or nodes else ():
        for node in ast.walk(statement):
            labels = (getattr(node, field, None) for field in ("id", "attr", "name"))
            if node in nodes or not wanted.isdisjoint(labels):
                dependents.add(statement)
                wanted |= python_source.list_bound_names(statement)
                break
    return dependents


def _is_assertion(node: ast.stmt, checkers: Collection[str]) -> bool:
    """Return whether a statement is or contains an assertion, other than one such as ``assert True``.

    A call of one of the functions named in ``checkers`` is an assertion too.
    """
    names = list_read_names(node) - python_source.list_standard_modules(node)
    if isinstance(node, _DECLARATIONS) or not names:
        return False
    for inner in ast.walk(node):
        match inner:
            case ast.Assert() | ast.Raise() | ast.Attribute(attr="raises"):
                return True
            case ast.Expr(value=ast.Call(func=ast.Name(id=name))) if name in checkers:
                return True
    return False


def _split_check(body: Sequence[ast.stmt], checkers: Collection[str]) -> Iterator[Part] | None:
    """Return a part for each assertion in ``check``, if it has several and the script calls it."""
    check = _find_check(body)
    callers = (n for n in body if n is not check and "check" in list_read_names(n))
    if not check or not any(callers):
        return None
    inner = {node for node in check.body if _is_assertion(node, checkers)}
    if len(inner) < 2:
        return None

    def put_into_check(part: Part) -> Part:
        shortened = copy.copy(check)
        shortened.body = python_source.parse(part.test).body
        statements = (shortened if node is check else node for node in body)
        test = "\n".join(map(python_source.unparse, statements))
        return msgspec.structs.replace(part, test=test)

    return map(put_into_check, _split_assertions(check.body, inner))


def _split_assertions(body: Sequence[ast.stmt], assertions: Collection[ast.stmt]) -> Iterator[Part]:
    """Yield each assertion after the statements that it may depend on."""
    earlier: list[str] = []
    for node, setup in zip(body, _write_setup(body, assertions), strict=True):
        if node in assertions:
            source = python_source.unparse(node)
            yield Part("\n".join([*earlier, source]), (PART_OPTION,), source)
        if setup:
            earlier.append(setup)


def _write_setup(body: Sequence[ast.stmt], assertions: Collection[ast.stmt]) -> Iterator[str]:
    """Yield each statement as it runs in other tests. It is empty if they cannot depend on it."""
    variables: set[str] = set()
    for node in body:
        source = python_source.unparse(node)
        if not isinstance(node, _DECLARATIONS):
            variables |= python_source.list_bound_names(node)
        if node in assertions:
            has_effect = variables & list_read_names(node)  # as in: assert stack.pop()
            yield _ignore_errors(source, "pass") if has_effect else ""
        elif isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name):
            # An error fails only the tests that read this variable.
            name = node.targets[0].id
            yield _ignore_errors(source, f"{name} = None; del {name}")
        else:
            yield source


def _ignore_errors(source: str, handler: str) -> str:
    return f"try:\n{textwrap.indent(source, '    ')}\nexcept Exception: {handler}"

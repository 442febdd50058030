"""Decides whether a test has asked to exit or to be skipped, or whether the program under test has.

This matters if both run in one process. The stack alone cannot tell, because a function such as
``functools.partial(sys.exit)`` leaves no frame of the program. So an exit or a skip is the test's own only
if the test's source names it at the place where it happens.
"""

from __future__ import annotations

import _ast

from .outline import list_nodes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import CodeType
    from typing import Any

_EXIT_NAMES = ("exit", "quit", "SystemExit")
_TEST_RUNNERS = ("unittest.main", "unittest.TestProgram")
"""These functions exit after they have run all tests."""
_SKIP_NAMES = ("skipTest", "SkipTest", "skip", "importorskip", "xfail", "exit")


def is_successful_exit(error: BaseException) -> bool:
    """Return whether ``error`` is an exit with code 0."""
    if not isinstance(error, SystemExit):
        return False
    return error.code is None or (isinstance(error.code, int) and error.code == 0)


def is_exit_at(source: bytes, code: CodeType, offset: int, line: int) -> bool:
    """Return whether the source names an exit where ``code`` has the instruction at this offset and line."""
    return any(
        name in _TEST_RUNNERS or name.rpartition(".")[2] in _EXIT_NAMES
        for name in _list_invoked_names(source, code, offset, line)
    )


def is_skip_at(source: bytes, code: CodeType, offset: int, line: int) -> bool:
    """Return whether the source names a skip where ``code`` has the instruction at this offset and line."""
    names = _list_invoked_names(source, code, offset, line)
    return any(name.rpartition(".")[2] in _SKIP_NAMES for name in names)


def _list_invoked_names(source: bytes, code: CodeType, offset: int, line: int) -> list[str]:
    """Return the possible dotted names of whatever an instruction calls or raises."""
    nodes = list_nodes(compile(source, "<source>", "exec", _ast.PyCF_ONLY_AST, dont_inherit=True))
    names = []
    for node in _find_invocations(nodes, code, offset, line):
        target = node.exc if isinstance(node, _ast.Raise) else node
        names += _resolve_name(target.func if isinstance(target, _ast.Call) else target, nodes)
    return names


def _find_invocations(nodes: list[Any], code: CodeType, offset: int, line: int) -> list[Any]:
    """Return the calls and ``raise`` statements that may have become the instruction at this offset."""
    found: list[Any] = [node for node in nodes if isinstance(node, (_ast.Call, _ast.Raise))]
    if hasattr(code, "co_positions"):
        _, end_line, _, end_column = list(code.co_positions())[offset // 2]
        return [
            node
            for node in found
            if (node.end_lineno, node.end_col_offset) == (end_line, end_column)
        ]
    # Python before 3.11 records only lines. In ``exit(f())``, the exit is the call with an unused result.
    from opcode import opname

    operations = {opname[number] for number in code.co_code[offset : offset + 4 : 2]}
    ends_statement = not operations.isdisjoint(("POP_TOP", "RAISE_VARARGS", "RETURN_VALUE"))
    return [node for node in found if ends_statement and node.lineno <= line <= node.end_lineno]


def _resolve_name(expression: Any, nodes: list[Any]) -> list[str]:
    """Return an expression's dotted name, and those that it may have through the imports in ``nodes``."""
    if isinstance(expression, _ast.Attribute):
        return [f"{owner}.{expression.attr}" for owner in _resolve_name(expression.value, nodes)]
    if not isinstance(expression, _ast.Name):
        return [""]
    names = [expression.id]
    for node in nodes:
        if not isinstance(node, (_ast.Import, _ast.ImportFrom)):
            continue
        prefix = f"{node.module}." if isinstance(node, _ast.ImportFrom) else ""
        for alias in node.names:
            if alias.name == "*":
                names.append(prefix + expression.id)
            elif (alias.asname or alias.name) == expression.id:
                names.append(prefix + alias.name)
    return names

"""What a problem's source shows for certain, so that no trial has to.

Each function recognizes only the plainest code. If it says no, the trial runs.
"""

from __future__ import annotations

import ast
import builtins
from collections.abc import Sequence

from accord.core.grading.syntax_trees import list_nodes, list_read_names
from accord.grader import python_source

_PURE_MODULES = frozenset(
    (
        *("bisect", "cmath", "collections", "copy", "decimal", "fractions", "functools"),
        *("hashlib", "heapq", "itertools", "math", "operator", "re", "statistics", "string"),
        "typing",
    )
)
_REFLECTIVE_NAMES = frozenset(
    (
        *("eval", "exec", "getattr", "setattr", "globals", "locals", "vars"),
        *("builtins", "__builtins__", "__import__"),
    )
)
"""With these, code can use and bind names that its source does not show."""
_IMPURE_NAMES = _REFLECTIVE_NAMES | {"open", "input", "id", "hash", "set", "frozenset", "__name__"}
"""The order of a set depends on its process's hash seed."""
_VIEW_METHODS = ("keys", "items")
"""The operators of their results return sets."""
_EXIT_NAMES = frozenset(("exit", "quit", "SystemExit", "sys", "os", "unittest", "pytest"))
"""With these, a test could end early without failing."""
_STUB_STATEMENTS = (ast.Pass, ast.Import, ast.ImportFrom)


def is_deterministic(program: str) -> bool:
    """Return whether a program behaves the same in each process, and has no effects outside it.

    >>> [is_deterministic(code) for code in ("import math", "import random", "f = lambda s: [*{*s}]")]
    [True, False, False]
    """
    tree = python_source.parse(program)
    for node in ast.walk(tree):
        if isinstance(node, ast.Set | ast.SetComp):
            return False
        if isinstance(node, ast.Name) and node.id in _IMPURE_NAMES:
            return False
        if isinstance(node, ast.Attribute) and node.attr in _VIEW_METHODS:
            return False
        is_import = isinstance(node, ast.Import | ast.ImportFrom)
        if is_import and not python_source.list_imports(node) <= _PURE_MODULES:
            return False
    return bool(tree.body)


def gives_no_result(program: str, function: str) -> bool:
    """Return whether each call of a program's function raises an error or returns None.

    >>> [gives_no_result(code, "f") for code in ("", "def f(): 'Add.'", "def f(): return 1")]
    [True, True, False]
    """
    statements = python_source.parse(program).body
    definitions = [s for s in statements if python_source.list_bound_names(s) & {function, "*"}]
    match definitions:
        case []:
            return not hasattr(builtins, function)
        case [ast.FunctionDef(decorator_list=[], body=body)]:
            return all(isinstance(s, _STUB_STATEMENTS) or _is_constant(s) for s in body)
    return False


def needs_result(script: str, function: str) -> bool:
    r"""Return whether a test fails at once if a function always returns None.

    >>> needs_result("assert f(1) == 2", "f"), needs_result("assert not f(1)", "f")
    (True, False)
    >>> needs_result("def check(g):\n    assert g(1) is False\ncheck(f)", "f")
    True
    """
    tree = python_source.parse(script)
    for node in list_nodes(tree):
        if isinstance(node, ast.Return | ast.Yield | ast.YieldFrom | ast.Raise):
            return False
        if isinstance(node, ast.Name) and node.id in _EXIT_NAMES | _REFLECTIVE_NAMES:
            return False
        if isinstance(node, ast.alias) and node.asname:
            return False
    return _reaches_refusal(tree.body, function)


def _reaches_refusal(statements: Sequence[ast.stmt], function: str) -> bool:
    """Return whether these statements use a function only in assertions, up to one that None fails."""
    checks: dict[str, ast.FunctionDef] = {}
    for statement in statements:
        bound = python_source.list_bound_names(statement)
        if bound & {function, "*", *checks}:
            return False

        match statement:
            case ast.Assert(test=condition):
                if _refuses_none(condition, function):
                    return True
            case ast.FunctionDef(decorator_list=[]):
                checks[statement.name] = statement
            case ast.Expr(ast.Call(ast.Name(name), [ast.Name(argument)], [])) if (
                name in checks and argument == function
            ):
                parameters = checks[name].args
                is_plain = len(parameters.args) == 1 and not parameters.posonlyargs
                return is_plain and _reaches_refusal(checks[name].body, parameters.args[0].arg)
            case _ if list_read_names(statement) & {function, *checks}:
                return False
    return False


def _refuses_none(condition: ast.expr, function: str) -> bool:
    match condition:
        case ast.Call(ast.Name(name)):
            return name == function
        case ast.Compare(ast.Call(ast.Name(name)), [ast.Eq() | ast.Is()], [expected]):
            return name == function and _is_other_than_none(expected)
    return False


def _is_other_than_none(value: ast.expr) -> bool:
    match value:
        case ast.Constant(constant) | ast.UnaryOp(ast.USub(), ast.Constant(constant)):
            return constant is not None
    return isinstance(value, ast.List | ast.Tuple | ast.Dict | ast.Set)


def _is_constant(statement: ast.stmt) -> bool:
    return isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)

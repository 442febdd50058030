"""Finds the function tests of 0.1 and 0.2 that can stay isolated.

Those versions also isolated callbacks, patches and globals. Now only data crosses the boundary, and a run
of the reference solution shows which tests need more. A migration has no such run, so it reads the test.
"""

from __future__ import annotations

import ast
import warnings

_DATA_MODULES = frozenset({"collections", "decimal", "fractions", "itertools", "math", "string"})
_OTHER_NODES = (ast.Lambda, ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef, ast.With)
_OTHER_BUILTINS = frozenset({"open", "eval", "exec", "globals", "vars", "setattr", "__import__"})


def exchanges_only_data(test: bytes) -> bool:
    """Return True if a test only calls the program with data, and looks at the results.

    >>> exchanges_only_data(b"import math; stack = Stack(); assert math.isclose(stack.mean(), 0)")
    True
    >>> exchanges_only_data(b"assert apply(abs, -1) == 1"), exchanges_only_data(b"bump(); assert count")
    (False, False)
    """
    try:
        with warnings.catch_warnings(action="ignore"):  # such as for an invalid escape sequence
            nodes = [*ast.walk(ast.parse(test))]
    except (SyntaxError, ValueError, RecursionError, MemoryError):
        return False

    called = {node.func for node in nodes if isinstance(node, ast.Call)}
    names = [node for node in nodes if isinstance(node, ast.Name)]
    own_names = {name.id for name in names if isinstance(name.ctx, ast.Store)} | _DATA_MODULES
    return not any(map(_needs_process, nodes)) and all(
        name.id in own_names or (name in called and name.id not in _OTHER_BUILTINS)
        for name in names
    )


def _needs_process(node: ast.AST) -> bool:
    if isinstance(node, ast.Import):
        return not _DATA_MODULES.issuperset(alias.name for alias in node.names)
    if isinstance(node, ast.ImportFrom):
        return node.module not in _DATA_MODULES
    return isinstance(node, _OTHER_NODES)

"""What the grader and the gateway both need to inspect Python source."""

from __future__ import annotations

import ast
import functools
import itertools
import re

_MAX_UNTRUSTED_CHARS = 100_000
_MAX_UNTRUSTED_DEPTH = 30
_MAX_UNTRUSTED_BRACES = 2000
"""Parsing an f-string takes quadratic time in the number of its fields."""
_BRACKET_PATTERN = re.compile(r"[][(){}]")


def is_cheap_to_parse(code: str) -> bool:
    """Return whether untrusted code is small and flat enough not to keep the parser busy."""
    if len(code) > _MAX_UNTRUSTED_CHARS or code.count("{") > _MAX_UNTRUSTED_BRACES:
        return False
    steps = (1 if bracket in "([{" else -1 for bracket in _BRACKET_PATTERN.findall(code))
    depths = itertools.accumulate(steps, lambda depth, step: max(0, depth + step), initial=0)
    return max(depths) <= _MAX_UNTRUSTED_DEPTH


@functools.lru_cache(maxsize=4)
def list_nodes(tree: ast.AST) -> tuple[ast.AST, ...]:
    """Return a tree's nodes, except constants. A test can have thousands, and is searched many times."""
    return tuple(node for node in ast.walk(tree) if not isinstance(node, ast.Constant))


def list_read_names(tree: ast.AST) -> set[str]:
    names = (node for node in ast.walk(tree) if isinstance(node, ast.Name))
    return {name.id for name in names if isinstance(name.ctx, ast.Load)}

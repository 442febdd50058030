"""Answers questions about a test's syntax tree, such as which of its functions it can reach.

Names are matched without regard to scope, so code may count as reachable although it never runs.
"""

from __future__ import annotations

import _ast
import functools

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from typing import Any

FUNCTIONS = (_ast.FunctionDef, _ast.AsyncFunctionDef)
_DEFINITIONS = (*FUNCTIONS, _ast.ClassDef)
_LOOKUP_FUNCTIONS = ("globals", "locals", "getmembers")
"""With these, code can call a function without naming it."""


class Outline:
    """The definitions and imports of a module."""

    def __init__(self, tree: Any) -> None:
        self.tree = tree
        self.statements = list(_iter_statements(tree, is_nested=True))
        self.module_statements = list(_iter_statements(tree, is_nested=False))
        """The statements outside of functions and classes."""
        self.definitions = [n for n in self.module_statements if isinstance(n, _DEFINITIONS)]
        """The functions and classes at module level."""

    @functools.cached_property
    def origins(self) -> dict[str, str]:
        """The dotted name behind each name that is imported, or assigned as in ``Base = a.B``."""
        origins: dict[str, str] = {}
        for node in self.statements:
            if isinstance(node, (_ast.Import, _ast.ImportFrom)):
                prefix = f"{node.module}." if isinstance(node, _ast.ImportFrom) else ""
                for alias in node.names:
                    name = alias.name if alias.asname else alias.name.partition(".")[0]
                    origins[alias.asname or name] = prefix + name
            elif isinstance(node, _ast.Assign) and isinstance(node.targets[0], _ast.Name):
                origin = _resolve(node.value, origins)
                if origin:
                    origins[node.targets[0].id] = origin
        return origins

    def resolve(self, node: Any) -> str:
        """Return the dotted name that an expression names or calls, or an empty string."""
        return _resolve(node.func if isinstance(node, _ast.Call) else node, self.origins)

    def list_ancestors(self, definition: Any) -> list[Any]:
        """Return a class, and those of its direct and indirect bases that the module defines."""
        classes = {node.name: node for node in self.statements if isinstance(node, _ast.ClassDef)}
        ancestors = [definition]
        for ancestor in ancestors:  # the list grows meanwhile
            names = [self.resolve(base).rpartition(".")[2] for base in ancestor.bases]
            ancestors.extend(classes.pop(name) for name in names if name in classes)
        return ancestors

    def iter_reachable(self, roots: Iterable[Any]) -> Iterator[Any]:
        """Yield the nodes of ``roots`` and of each definition that they name, directly or not.

        The order is breadth first, so a search usually ends before it gets to large literals.
        """
        unreached: dict[str, list[Any]] = {}
        for node in self.statements:
            if isinstance(node, _DEFINITIONS):
                unreached.setdefault(node.name, []).append(node)
        own_names = set(unreached)

        nodes = list(roots)
        for node in nodes:  # the list grows meanwhile
            yield node
            if isinstance(node, _ast.Name) and isinstance(node.ctx, _ast.Load):
                nodes.extend(unreached.pop(node.id, ()))
            if isinstance(node, _ast.Call) and get_last_name(node.func) in _LOOKUP_FUNCTIONS:
                while unreached:
                    nodes.extend(unreached.popitem()[1])

            for child in _iter_children(node):
                needs_name = isinstance(child, _DEFINITIONS) and not isinstance(node, _ast.ClassDef)
                # A decorator of the module's own may call the function, or register it.
                if not needs_name or own_names.intersection(
                    map(self.resolve, child.decorator_list)
                ):
                    nodes.append(child)


def list_definitions(scope: Any) -> list[Any]:
    """Return the functions and classes of a module or class, also those in blocks such as ``if``."""
    statements = _iter_statements(scope, is_nested=False)
    return [node for node in statements if isinstance(node, _DEFINITIONS)]


def list_nodes(root: Any) -> list[Any]:
    """Return all nodes of a tree, as ``ast.walk`` does. That is slow to import, or may be the program's."""
    nodes = [root]
    for node in nodes:  # the list grows meanwhile
        for value in vars(node).values():
            if type(value) is list:
                nodes += [child for child in value if isinstance(child, _ast.AST)]
            elif isinstance(value, _ast.AST):
                nodes.append(value)
    return nodes


def list_own_nodes(function: Any) -> list[Any]:
    """Return the nodes of a function's body, without the contents of definitions in it."""
    nodes = list(function.body)
    for node in nodes:  # the list grows meanwhile
        if not isinstance(node, (*_DEFINITIONS, _ast.Lambda)):
            nodes.extend(_iter_children(node))
    return nodes


def get_last_name(node: Any) -> str:
    """Return ``b`` for the expressions ``b`` and ``a.b``, and an empty string for other nodes."""
    return getattr(node, "id", "") or getattr(node, "attr", "")


def _iter_statements(parent: Any, *, is_nested: bool) -> Iterator[Any]:
    for field in ("body", "handlers", "orelse", "finalbody", "cases"):
        for node in _get_field(parent, field):
            yield node
            if is_nested or not isinstance(node, _DEFINITIONS):
                yield from _iter_statements(node, is_nested=is_nested)


def _iter_children(node: Any) -> Iterator[Any]:
    for field in node._fields:
        value = _get_field(node, field)
        for child in value if isinstance(value, list) else [value]:
            if isinstance(child, _ast.AST) and not isinstance(child, _ast.Constant):
                yield child


def _get_field(node: Any, field: str) -> Any:
    """Return a field of a node. The body of ``if False`` is empty."""
    is_conditional = field == "body" and isinstance(node, _ast.If)
    if is_conditional and isinstance(node.test, _ast.Constant) and not node.test.value:
        return []
    return getattr(node, field, [])


def _resolve(node: Any, origins: dict[str, str]) -> str:
    if isinstance(node, _ast.Attribute):
        return f"{_resolve(node.value, origins)}.{node.attr}"
    return origins.get(node.id, node.id) if isinstance(node, _ast.Name) else ""

"""Finds where a test changes or inspects the modules of its own process, which an isolated program lacks."""

from __future__ import annotations

import _ast

from .outline import get_last_name, list_nodes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection, Iterator
    from typing import Any

_OUTPUT_STREAMS = ("sys.stdout", "sys.stderr")
"""What the program prints reaches these."""
_MAX_NAME_PARTS = 10
_FRAMEWORKS = ("unittest", "pytest")
_IMPORT_FUNCTIONS = ("__import__", "import_module")
_IMPORT_STATE = ("sys.modules", "sys.meta_path")


def find_module_uses(
    tree: Any, program_modules: Collection[str], usual_modules: Collection[str]
) -> dict[int, str]:
    """Return why a test cannot be isolated if it runs a line, by the line's number.

    ``usual_modules`` are those that the test may use without importing them.

    >>> import ast
    >>> find_module_uses(ast.parse("import math as m; m.isqrt = None"), ["main"], [])
    {1: 'The test assigns to math.isqrt.'}
    """
    nodes = list_nodes(tree)
    origins = _find_origins(nodes, usual_modules)
    uses = {}

    for node, target in _iter_assignments(nodes, origins):
        package = target.partition(".")[0]
        if not (target in _OUTPUT_STREAMS or package in _FRAMEWORKS or package in program_modules):
            uses[node.lineno] = f"The test assigns to {target}."

    own_lookups = {n.value for n in nodes if isinstance(n, _ast.Subscript) and _names_itself(n)}
    for node in nodes:
        if isinstance(node, (_ast.Name, _ast.Attribute)) and node not in own_lookups:
            name = _resolve(node, origins)
            if name in _IMPORT_STATE:
                uses[node.lineno] = f"The test reads {name}."
    return uses


def _find_origins(nodes: list[Any], usual_modules: Collection[str]) -> dict[str, str]:
    """Return the dotted name behind each name that stands for something imported, in any scope."""
    variables = {node.arg for node in nodes if isinstance(node, _ast.arg)}
    variables |= {node.id for node in nodes if isinstance(node, _ast.Name) and _is_changed(node)}
    origins = {name: name for name in (*usual_modules, "__builtins__") if name not in variables}

    for node in nodes:
        if isinstance(node, (_ast.Import, _ast.ImportFrom)):
            prefix = f"{node.module}." if isinstance(node, _ast.ImportFrom) else ""
            for alias in node.names:
                name = alias.name if alias.asname else alias.name.partition(".")[0]
                origins[alias.asname or name] = prefix + name

    for node in nodes:
        if isinstance(node, _ast.Assign) and isinstance(node.targets[0], _ast.Name):
            origin = _resolve(node.value, origins)
            if origin:
                origins.setdefault(node.targets[0].id, origin)
    return origins


def _is_changed(node: Any) -> bool:
    return not isinstance(node.ctx, _ast.Load)


def _iter_assignments(nodes: list[Any], origins: dict[str, str]) -> Iterator[tuple[Any, str]]:
    """Yield each node that sets or deletes an attribute of something imported, with its dotted name."""
    attribute: object
    for node in nodes:
        if isinstance(node, _ast.Attribute) and _is_changed(node):
            owner = node.value
            attribute = node.attr
        elif isinstance(node, _ast.Subscript) and _is_changed(node):
            owner = _find_owner_of_namespace(node.value)
            attribute = getattr(node.slice, "value", None)
        elif _is_call(node, ("setattr", "delattr")) and node.args[1:]:
            owner = node.args[0]
            attribute = getattr(node.args[1], "value", None)
        elif isinstance(node, _ast.Attribute) and node.attr in ("update", "pop"):
            owner = _find_owner_of_namespace(node.value)
            attribute = None
        else:
            continue

        name = _resolve(owner, origins)
        if name:
            yield node, f"{name}.{attribute}" if isinstance(attribute, str) else name


def _is_call(node: Any, functions: Collection[str]) -> bool:
    return isinstance(node, _ast.Call) and getattr(node.func, "id", "") in functions


def _find_owner_of_namespace(node: Any) -> Any:
    """Return ``x`` for ``vars(x)`` and ``x.__dict__``, and None for most other expressions."""
    if _is_call(node, ("vars",)) and node.args:
        return node.args[0]
    if getattr(node, "id", "") == "__builtins__":  # in an imported file, it is a dictionary
        return node
    return node.value if getattr(node, "attr", "") == "__dict__" else None


def _resolve(node: Any, origins: dict[str, str]) -> str:
    """Return the dotted name of something imported, or an empty string for any other expression."""
    attributes: list[str] = []
    while isinstance(node, _ast.Attribute) and len(attributes) < _MAX_NAME_PARTS:
        attributes.append(node.attr)
        node = node.value

    is_import = isinstance(node, _ast.Call) and get_last_name(node.func) in _IMPORT_FUNCTIONS
    if is_import and node.args:
        root = str(getattr(node.args[0], "value", ""))
    else:
        root = origins.get(node.id, "") if isinstance(node, _ast.Name) else ""
    return root and ".".join([root, *reversed(attributes)])


def _names_itself(lookup: Any) -> bool:
    """Return whether a subscript is ``[__name__]`` or ``["__main__"]``, with which a test finds its cases."""
    key = lookup.slice
    return getattr(key, "id", "") == "__name__" or getattr(key, "value", "") == "__main__"

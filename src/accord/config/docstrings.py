"""Reads the settings' descriptions from their docstrings."""

from __future__ import annotations

import ast
import functools
import sys
from pathlib import Path


def field_docs(type_: type) -> dict[str, str]:
    """Return each field's docstring on one line, or an empty string if it has none."""
    docs: dict[str, str] = {}
    for cls in reversed(type_.__mro__):
        if cls.__module__ == "builtins" or cls.__module__.startswith("msgspec"):
            continue
        body = _parse_class_definitions(str(sys.modules[cls.__module__].__file__))[
            cls.__name__
        ].body
        for node, following in zip(body, [*body[1:], None], strict=True):
            if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
                text = ""
                if isinstance(following, ast.Expr) and isinstance(following.value, ast.Constant):
                    text = " ".join(str(following.value.value).split())
                docs[node.target.id] = text
    return docs


@functools.cache
def _parse_class_definitions(path: str) -> dict[str, ast.ClassDef]:
    tree = ast.parse(Path(path).read_text(encoding="utf-8"))
    return {node.name: node for node in tree.body if isinstance(node, ast.ClassDef)}

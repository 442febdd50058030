"""Limits how deeply a user's JSON, TOML or YAML is nested.

A parser can return more levels than the recursive code behind it can walk, so the limit is checked first.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

MAX_DEPTH = 200
"""As many levels as Python's own parser takes. Code can use four stack frames for each."""


class TooDeep(ValueError):
    """A document has more than ``MAX_DEPTH`` levels. The message is a clause, like those of the parsers."""

    def __init__(self) -> None:
        super().__init__(f"it is nested more than {MAX_DEPTH} levels deep")


def parse_nested(parse: Callable[[Any], Any], text: str | bytes) -> Any:
    """Return the document that ``parse`` reads from ``text``. Raises TooDeep, and the parser's errors."""
    try:
        document = parse(text)
    except RecursionError as error:
        raise TooDeep from error

    level = [document] if isinstance(document, dict | list) else []
    for _ in range(MAX_DEPTH):
        # With YAML's aliases, one list can be on a level any number of times.
        children = {
            id(item): item
            for parent in level
            for item in (parent.values() if isinstance(parent, dict) else parent)
            if type(item) is dict or type(item) is list
        }
        if not children:
            return document
        level = [*children.values()]
    raise TooDeep

"""Shell patterns over relative paths, in time that no pattern can blow up.

``*`` and ``?`` stay within a folder, ``**`` stands for any number of folders. Each piece between stars
takes the first place where it fits, for good: ``(?>…)``. So the steps are at most the characters of the
patterns times those of the path.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence

Matcher = Callable[[str], bool]


def matcher(globs: Sequence[str]) -> Matcher:
    """Return whether a path matches any of them.

    >>> matcher(["out/*.txt"])("out/a.txt"), matcher(["*.txt"])("out/a.txt")
    (True, False)
    >>> matcher(["**/*.txt"])("a.txt"), matcher(["out/**"])("out/a/b"), matcher(["[ab]?"])("ac")
    (True, True, True)
    """
    # one by one, since other threads wait while an expression is at work
    patterns = [re.compile(_path(glob)) for glob in globs]
    return lambda path: any(pattern.match(f"{path}/") for pattern in patterns)


_NOTHING = "(?!)"


def _path(glob: str) -> str:
    parts = [part for part in glob.split("/") if part not in ("", ".")]
    return _in_order(parts, "**", _part, gap="(?:(?>[^/]*/))*?", end=r"\Z")


def _part(glob: str) -> str:
    """One folder's name, with the slash after it."""
    return _in_order(_tokens(glob), "*", _one, gap="[^/]*?", end="/")


def _in_order(
    items: Iterable[str], star: str, spell: Callable[[str], str], *, gap: str, end: str
) -> str:
    """Return the expression for pieces with gaps between them, where ``star`` stands."""
    pieces = [""]
    for item in items:
        if item == star:
            pieces.append("")
        else:
            pieces[-1] += spell(item)
    first, *others = pieces
    if not others:
        return f"(?>{first}{end})"
    between = "".join(f"(?>{gap}{piece})" for piece in others[:-1] if piece)
    return f"(?>{first}{between}{gap}{others[-1]}{end})"


def _tokens(pattern: str) -> list[str]:
    tokens, at = [], 0
    while at < len(pattern):
        end = pattern.find("]", at + 2) if pattern[at] == "[" else -1
        end = at if end < 0 else end
        tokens.append(pattern[at : end + 1])
        at = end + 1
    return tokens


def _one(item: str) -> str:
    """One character."""
    if len(item) == 1:
        return "[^/]" if item == "?" else re.escape(item)
    inside = item[1:-1]
    wanted = inside[0] not in "!^"
    inside = inside if wanted else inside[1:]
    chars, at = "", 0
    while at < len(inside):
        if at + 2 < len(inside) and inside[at + 1] == "-":
            first, last = inside[at], inside[at + 2]
            chars += f"{re.escape(first)}-{re.escape(last)}" if first <= last else ""
            at += 3
        else:
            chars += re.escape(inside[at])
            at += 1
    if not chars:
        return _NOTHING if wanted else "[^/]"
    return f"(?!/)[{'' if wanted else '^'}{chars}]"

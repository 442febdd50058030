"""Match relative paths against untrusted glob patterns, without catastrophic backtracking.

``*`` and ``?`` match within one path component; ``**`` matches any number of directories. The part of a
pattern between two stars becomes an atomic group, ``(?>…)``, which keeps its first match and never
backtracks. Matching therefore takes at most (pattern length) x (path length) steps.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence

GlobMatcher = Callable[[str], bool]


def compile_globs(globs: Sequence[str]) -> GlobMatcher:
    """Return a predicate that tests whether a path matches any of the globs.

    >>> compile_globs(["out/*.txt"])("out/a.txt"), compile_globs(["*.txt"])("out/a.txt")
    (True, False)
    >>> compile_globs(["**/*.txt"])("a.txt")
    True
    >>> compile_globs(["out/**"])("out/a/b")
    True
    >>> compile_globs(["[ab]?"])("ac")
    True
    """
    # One regex per glob: a match holds the GIL, so a single large one would block other threads.
    patterns = [re.compile(_glob_regex(glob)) for glob in globs]
    return lambda path: any(pattern.match(f"{path}/") for pattern in patterns)


def can_match_below(globs: Sequence[str], depth: int) -> bool:
    """Return whether a glob can match a file in or below a directory at ``depth``. The root has depth 0.

    >>> can_match_below(["*.txt"], 0), can_match_below(["*.txt"], 1), can_match_below(["out/**"], 5)
    (True, False, True)
    """
    return any("**" in parts or len(parts) > depth for parts in map(_split_glob, globs))


def _split_glob(glob: str) -> list[str]:
    return [part for part in glob.split("/") if part not in ("", ".")]


_NEVER_MATCHES = "(?!)"


def _glob_regex(glob: str) -> str:
    parts = _split_glob(glob)
    return _sequence_regex(parts, "**", _component_regex, gap="(?:(?>[^/]*/))*?", end=r"\Z")


def _component_regex(glob: str) -> str:
    """Return the regex for one path component, including its trailing slash."""
    return _sequence_regex(_tokenize(glob), "*", _char_regex, gap="[^/]*?", end="/")


def _sequence_regex(
    items: Iterable[str], star: str, translate: Callable[[str], str], *, gap: str, end: str
) -> str:
    """Translate ``items`` to a regex, with ``gap`` in place of each ``star`` and ``end`` appended."""
    segments = [""]
    for item in items:
        if item == star:
            segments.append("")
        else:
            segments[-1] += translate(item)
    first, *others = segments
    if not others:
        return f"(?>{first}{end})"
    between = "".join(f"(?>{gap}{segment})" for segment in others[:-1] if segment)
    return f"(?>{first}{between}{gap}{others[-1]}{end})"


def _tokenize(pattern: str) -> list[str]:
    """Split a pattern into single characters and bracket expressions."""
    tokens = []
    position = 0
    while position < len(pattern):
        end = pattern.find("]", position + 2) if pattern[position] == "[" else -1
        end = position if end < 0 else end
        tokens.append(pattern[position : end + 1])
        position = end + 1
    return tokens


def _char_regex(token: str) -> str:
    """Return the regex for one literal character, ``?`` or bracket expression."""
    if len(token) == 1:
        return "[^/]" if token == "?" else re.escape(token)
    members = token[1:-1]
    is_positive = members[0] not in "!^"
    members = members if is_positive else members[1:]
    chars = ""
    position = 0
    while position < len(members):
        if position + 2 < len(members) and members[position + 1] == "-":
            first = members[position]
            last = members[position + 2]
            chars += f"{re.escape(first)}-{re.escape(last)}" if first <= last else ""
            position += 3
        else:
            chars += re.escape(members[position])
            position += 1
    if not chars:
        return _NEVER_MATCHES if is_positive else "[^/]"
    return f"(?!/)[{'' if is_positive else '^'}{chars}]"

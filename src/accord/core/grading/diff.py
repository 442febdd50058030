"""Find where an output first differs from the expected one.

An executor calls this on small outputs, the judge in a box (``accord.checker``) on large ones. So this file,
like ``compare``, needs nothing but Python 3.8.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from itertools import zip_longest
from typing import TYPE_CHECKING, Any

from accord.core.grading import compare

SHOWN = 100
"""Characters of an output that a difference shows."""
_BLOCK = 1 << 16
_NEED_QUOTES = frozenset(" ,:;.")

if TYPE_CHECKING:  # Python 3.8 cannot evaluate these
    Difference = dict[str, str]
    """The fields of a Finding but ``check``; ``where``, ``expected`` and ``found`` may be absent."""
    Answer = Callable[[Mapping[str, Any], bytes, bytes], Difference | None]


def difference(
    type_: str, options: Mapping[str, Any], expected: bytes, found: bytes
) -> Difference | None:
    r"""Return the first difference by a type of ``ANSWERS``; None where the output is right.

    >>> difference("tokens", {}, b"1 2\n3\n", b"1 2 4")
    {'message': 'Word 3 differs: expected 3, got 4.', 'where': 'word 3', 'expected': '3', 'found': '4'}
    >>> difference("numbers", {"abs": 0.1}, b"1 2", b"1.05 2")
    >>> difference("tokens", {"ignore_case": True}, b"YES", b"Yes")
    """
    if options.get("ignore_case"):
        expected, found = expected.lower(), found.lower()
    return None if expected == found else ANSWERS[type_](options, expected, found)


def finding(
    message: str,
    where: str = "",
    *,
    expected: str | None = None,
    found: str | None = None,
    quoted: bool = True,
) -> Difference:
    """Return a finding whose message is a whole sentence.

    >>> finding("Line 2 differs", "line 2", expected="a b", found="")["message"]
    'Line 2 differs: expected “a b”, got “”.'
    """
    given = {"expected": expected, "found": found}
    parts = {name: text for name, text in given.items() if text is not None}
    bare = not quoted or all(text and not set(text) & _NEED_QUOTES for text in parts.values())
    told = ", ".join(
        f"{'got' if name == 'found' else name} {text if bare else f'“{text}”'}"
        for name, text in parts.items()
    )
    return {"message": f"{message}{told and ': '}{told}.", "where": where, **parts}


def shown(text: bytes | str) -> str:
    r"""As much of a text as a difference shows, with what cannot be seen spelled out: it may be all
    that differs, and half a character cannot be stored.

    >>> shown(b"x" * 1000)[-3:], shown("café".encode()), shown(b"a\tb\xff"), shown("\ud800")
    ('xx…', 'café', 'a\\tb\\xff', '\\ud800')
    """
    part = text[: 4 * SHOWN]
    said = part if isinstance(part, str) else part.decode("utf-8", "backslashreplace")
    said = _visible(said)
    return said if len(said) <= SHOWN else said[: SHOWN - 1] + "…"


def place(path: str) -> str:
    """Return the place in a JSON value; of a long path the end.

    >>> place("$.a[1]"), len(place("$" + ".a" * 1000))
    ('$.a[1]', 100)
    """
    end = _visible(path[-4 * SHOWN :])
    return end if len(end) <= SHOWN else "…" + end[1 - SHOWN :]


def _visible(text: str) -> str:
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def _exact(_options: Mapping[str, Any], expected: bytes, found: bytes) -> Difference | None:
    at = _first_byte(expected, found)
    line = found.count(b"\n", 0, at) + 1
    begin = found.rfind(b"\n", 0, at) + 1
    lines = [_line_at(text, begin) for text in (expected, found)]
    return finding(
        f"Line {line} differs (byte {at + 1} of the output)",
        f"line {line}",
        expected=shown(lines[0].replace(b"\\", rb"\\")),
        found=shown(lines[1].replace(b"\\", rb"\\")),
    )


def _first_byte(one: bytes, other: bytes) -> int:
    """Return the first place in which two texts differ, which they do."""
    at = 0
    while one[at : at + _BLOCK] == other[at : at + _BLOCK]:
        at += _BLOCK
    pairs = zip_longest(one[at : at + _BLOCK], other[at : at + _BLOCK])
    return at + next(n for n, (a, b) in enumerate(pairs) if a != b)


def _line_at(text: bytes, begin: int) -> bytes:
    """Return the line from there on, with its end."""
    end = text.find(b"\n", begin)
    return text[begin : end + 1 if end >= 0 else len(text)]


def _lines(_options: Mapping[str, Any], expected: bytes, found: bytes) -> Difference | None:
    pairs = zip_longest(compare.lines_of(expected), compare.lines_of(found))
    return _first(pairs, "line", lambda a, b: a == b)


def _tokens(_options: Mapping[str, Any], expected: bytes, found: bytes) -> Difference | None:
    pairs = zip_longest(compare.each_word(expected), compare.each_word(found))
    return _first(pairs, "word", lambda a, b: a == b)


def _numbers(options: Mapping[str, Any], expected: bytes, found: bytes) -> Difference | None:
    abs_, rel = options.get("abs", 0.0), options.get("rel", 0.0)
    pairs = zip_longest(compare.each_word(expected), compare.each_word(found))
    return _first(pairs, "word", lambda a, b: compare.near(a, b, abs_, rel))


def _first(
    pairs: Iterator[tuple[bytes | None, bytes | None]],
    unit: str,
    same: Callable[[bytes, bytes], bool],
) -> Difference | None:
    for number, (wanted, there) in enumerate(pairs, start=1):
        name, where = f"{unit.capitalize()} {number}", f"{unit} {number}"
        if there is None:
            return finding(f"{name} is missing", where, expected=shown(wanted or b""))
        if wanted is None:
            message = f"The output is too long. {name} should not be there"
            return finding(message, where, found=shown(there))
        if not same(wanted, there):
            return finding(f"{name} differs", where, expected=shown(wanted), found=shown(there))
    return None


def _json(_options: Mapping[str, Any], expected: bytes, found: bytes) -> Difference | None:
    wanted, there = compare.parsed(expected), compare.parsed(found)
    if wanted is compare.NOT_JSON:
        raise ValueError("The expected output is not one JSON value.")
    if there is compare.NOT_JSON:
        return finding("The output is not one JSON value", found=shown(found))
    waiting = [("$", wanted, there)]
    while waiting:  # not by recursion: the texts are strangers'
        path, one, other = waiting.pop()
        inner = compare.inner_pairs(one, other)
        if inner is None:
            at, both = place(path), {"expected": _spelled(one), "found": _spelled(other)}
            return finding(f"The value at {at} differs", at, quoted=False, **both)
        waiting += [
            (f"{path}{step}", *pair)
            for step, pair in zip(_steps(one), inner)  # noqa: B905  # of 3.10
        ][::-1]
    return None


def _steps(value: object) -> Iterator[str]:
    if isinstance(value, dict):
        return (f".{key[:SHOWN]}" for key in value)
    return (f"[{number}]" for number in range(len(value) if isinstance(value, list) else 0))


def _spelled(value: object) -> str:
    if isinstance(value, dict):
        keys = ", ".join(json.dumps(key[:SHOWN]) for key in list(value)[:10])
        return shown(f"an object with the keys {keys}" if keys else "{}")
    if isinstance(value, list):
        return f"a list of {len(value)}"
    text = value[:SHOWN] if isinstance(value, str) else value
    return shown(json.dumps(text, ensure_ascii=False, default=str))


ANSWERS: Mapping[str, Answer] = {
    "exact": _exact,
    "lines": _lines,
    "tokens": _tokens,
    "numbers": _numbers,
    "json": _json,
}
"""The ways to compare an output with the expected one."""

"""The beginnings of a problem's tests, which are kept to explain a failure."""

from __future__ import annotations

import msgspec

MAX_EXCERPT_CHARS = 1000
_MAX_QUOTED_CHARS = 60


class PublicTest(msgspec.Struct, frozen=True):
    """The excerpts of a test that its row marks as public."""

    input: str
    expected: str


PUBLIC_CODE = PublicTest("", "")
"""Stands for public assertions. The message about their failure quotes what matters."""


def shorten(text: str, max_chars: int = MAX_EXCERPT_CHARS) -> str:
    """Return the beginning of a text. It ends with an ellipsis if there is more.

    >>> shorten("abc", 3), shorten("abcd", 3)
    ('abc', 'ab…')
    """
    return text if len(text) <= max_chars else f"{text[: max_chars - 1]}…"


def quote_input(text: str) -> str:
    r"""Return enough of an input to recognize it, on one line.

    >>> print(quote_input("2\n5 7\n"))
    '2\n5 7'
    """
    return repr(shorten(text, _MAX_QUOTED_CHARS).rstrip())

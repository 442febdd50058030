"""Turns the body of a registry's error response into a short line that is safe to show to users."""

from __future__ import annotations

import re
from collections.abc import Iterable

import msgspec

MAX_EXPLANATION_CHARS = 300
_MIN_DISTINCT_SECRET_CHARS = 8
"""A shorter secret is hidden only as a whole word, because it may be a part of ordinary ones."""


class _Error(msgspec.Struct):
    code: str | int | None = None
    message: str | None = None


class _ErrorBody(msgspec.Struct):
    errors: tuple[_Error, ...] | None = None
    """As in the OCI distribution specification. Token services use the other fields instead."""
    details: str | None = None
    message: str | None = None


def extract_explanation(body: bytes, secrets: Iterable[str]) -> str:
    """Return the explanation as one line of printable text without ``secrets``, or "" if there is none.

    >>> extract_explanation(b'{"errors": [{"code": "DENIED", "message": "abc has expired"}]}', ["abc"])
    '*** has expired'
    >>> extract_explanation(b"Too Many Requests", []), extract_explanation(b"<html>", [])
    ('Too Many Requests', '')
    """
    text = _read_text(body)

    # The login is the administrator's, and every user of the pool can read the error.
    for secret in sorted(filter(None, secrets), key=len, reverse=True):
        if len(secret) >= _MIN_DISTINCT_SECRET_CHARS:
            text = text.replace(secret, "***")
        else:
            text = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", "***", text)

    printable = "".join(character if character.isprintable() else " " for character in text)
    line = " ".join(printable.split())
    if len(line) > MAX_EXPLANATION_CHARS:
        return f"{line[: MAX_EXPLANATION_CHARS - 3]}..."
    return line


def _read_text(body: bytes) -> str:
    try:
        parsed = msgspec.json.decode(body, type=_ErrorBody)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        text = body.decode(errors="replace").strip()
        # The start of a proxy's web page, or of an unknown document, explains nothing.
        return "" if text.startswith(("<", "{", "[")) else text

    messages = [error.message or str(error.code or "") for error in parsed.errors or ()]
    return "; ".join(filter(None, messages)) or parsed.details or parsed.message or ""

"""Tests a function on a fixed list of inputs, with many calls per request. This file runs beside the test.

A request costs as much as a hundred short calls. It has only arguments, and its reply is ordinary data, so
isolation holds as it does for single calls. ``caller.py`` is the sample's half.

If the digests of the expected results are known, the sample first sends only those of its own. It never gets
the expected ones, so it must have the right result to match one.
"""

from __future__ import annotations

import marshal
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any, Protocol

    class Suite(Protocol):
        """The inputs of a problem, and its rule for results."""

        name: str
        expression: str
        """Python code that gives the function, in the sample's module."""
        has_digests: bool
        """True if each expected result is a stand-in with a ``digest``."""

        def calls(self) -> Iterator[tuple[list[Any], Any, float]]:
            """Yield (arguments, expected result, seconds allowed)."""

        def accepts(self, arguments: list[Any], actual: Any, expected: Any) -> bool:
            """Return whether a result is right. May raise if it has the wrong type."""


_MAX_CHUNK_CALLS = 256
_MAX_CHUNK_BYTES = 1 << 18
_MAX_CHUNK_SECONDS = 0.05
"""The time for computing a chunk's expected results, which also bounds their memory."""
_MAX_VALUE_CHARS = 120
_TAMPERING_MESSAGE = "The program has tampered with its calls."


def check(caller: Any, suite: Suite) -> None:
    """Test all calls, up to a failure. Raises SystemExit for a wrong result, or the sample's error."""
    calls = suite.calls()
    # The first call goes alone, so that the tester can tell a program that answers nothing.
    pending = _take_chunk(calls, 1)
    while pending := pending or _take_chunk(calls, _MAX_CHUNK_CALLS):
        request = marshal.dumps([call for _, _, call in pending])
        results, has_raised = caller.accord_call_all(
            suite.expression, request, wants_digests=suite.has_digests
        )
        is_valid = type(results) is list and type(has_raised) is bool
        if not (is_valid and 0 < len(results) + (1 if has_raised else 0) <= len(pending)):
            raise SystemExit(_TAMPERING_MESSAGE)
        if suite.has_digests:
            results = _resolve_digests(caller, results, [call[1] for call in pending])

        for actual, (arguments, expected, _) in zip(results, pending):  # noqa: B905 - one is shorter
            if not _is_accepted(suite, arguments, actual, expected):
                call = f"{suite.name}({_show(arguments, unwrap=True)})"
                raise SystemExit(f"{call} returned {_show(actual)}, expected {_show(expected)}.")

        del pending[: len(results)]
        if has_raised:
            getattr(caller, suite.name)(*pending[0][0])
            raise SystemExit(_TAMPERING_MESSAGE)
        results = actual = None  # the connection tracks each container until it is dropped


def _resolve_digests(caller: Any, digests: list[Any], stand_ins: list[Any]) -> list[Any]:
    """Return for each call the expected result's stand-in if its digest matches, or else the real result."""
    matches = [
        type(digest) is str and digest == stand_in.digest
        for digest, stand_in in zip(digests, stand_ins)  # noqa: B905 - one is shorter
    ]
    if all(matches):
        return stand_ins[: len(digests)]

    results = caller.accord_take_results()
    if type(results) is not list or len(results) != len(digests):
        raise SystemExit(_TAMPERING_MESSAGE)
    return [stand_ins[n] if matches[n] else result for n, result in enumerate(results)]


def _take_chunk(
    calls: Iterator[tuple[list[Any], Any, float]], max_calls: int
) -> list[tuple[list[Any], Any, tuple[bytes, float]]]:
    """Return the next calls, each as (arguments, expected result, its part of a request)."""
    chunk = []
    size = 0
    deadline = time.monotonic() + _MAX_CHUNK_SECONDS
    for arguments, expected, seconds in calls:
        encoded = marshal.dumps(arguments)
        chunk.append((arguments, expected, (encoded, seconds)))
        size += len(encoded)
        if len(chunk) == max_calls or size > _MAX_CHUNK_BYTES or time.monotonic() > deadline:
            break
    return chunk


def _is_accepted(suite: Suite, arguments: list[Any], actual: Any, expected: Any) -> bool:
    try:
        return suite.accepts(arguments, actual, expected)
    except (TypeError, ValueError, ArithmeticError):  # the result has another type or size
        return False


def _show(value: Any, *, unwrap: bool = False) -> str:
    """Return the start of a value's text. ``unwrap`` leaves out the brackets of a list."""
    try:
        text = repr(value)[1:-1] if unwrap else repr(value)
    except (ValueError, RecursionError):  # too many digits, or too deep
        text = "…"
    return text if len(text) <= _MAX_VALUE_CHARS else f"{text[: _MAX_VALUE_CHARS - 1]}…"

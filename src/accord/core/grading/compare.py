"""Compare two outputs: by lines, by tokens, by numbers within a tolerance, or as JSON.

``lifecycle.validator`` calls this to compare small outputs of redundant runs (replicas) of a task.
The file is also the built-in program that compares large outputs in a sandbox, so it must need only
Python 3.8. In the sandbox it runs as ``compare.py TYPE OPTIONS N...``, reads ``results/N/stdout``
for each N, and prints the groups of equal Ns and those it could not parse.
"""

from __future__ import annotations

import decimal
import functools
import itertools
import json
import math
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from decimal import Decimal
from typing import AnyStr

NOT_JSON = object()
"""The sentinel for input that is not exactly one JSON value."""
_SHORT_NUMBER_CHARS = 100
_TOLERANCE_DIGITS = 17
"""A tolerance is a double, which has no more significant digits than this."""
_LENIENT_TOLERANCE = 1e-5
_INTEGER_PATTERN = re.compile(rb"[-+]?[0-9]+")

_BLOCK_CHARS = 1 << 16
"""An output is split a block at a time, because a list of all its tokens would take 20 times its memory."""
_SPACE_PATTERN = re.compile(rb"\s")
_NEWLINE_PATTERN = re.compile(rb"\n")
_TEXT_NEWLINE_PATTERN = re.compile(r"\n")

_RELATIVE_FLOAT_ERROR = 1e-14
_ABSOLUTE_FLOAT_ERROR = 1e-300
"""These two bound the rounding and the underflow in comparing two numbers as doubles."""
_MAX_ZERO_CHARS = 18
"""A longer token that rounds to zero may have too large an exponent to count as a number."""
_UNDERSCORE = ord("_")
"""Python accepts it in numbers, as in 1_000. Searching for a byte is faster than searching for bytes."""


def same_lines(left: bytes, right: bytes) -> bool:
    r"""Compare lines, ignoring trailing whitespace and trailing empty lines.

    >>> same_lines(b"a b \r\n\nc\n\n", b"a b\n\nc"), same_lines(b"a", b"\na")
    (True, False)
    """
    return find_mismatch(iter_lines(left), iter_lines(right)) is None


def same_tokens(left: bytes, right: bytes) -> bool:
    r"""Compare whitespace-separated tokens.

    >>> same_tokens(b"a  b\n", b"a\tb"), same_tokens(b"a", b"a b")
    (True, False)
    """
    return find_mismatch(iter_tokens(left), iter_tokens(right)) is None


def same_numbers(left: bytes, right: bytes, abs_: float, rel: float) -> bool:
    """Compare tokens, allowing numbers to differ by ``abs_``, or by ``rel`` times the larger one.

    >>> same_numbers(b"x 1.000", b"x  1.0001", 0.0, 1e-3), same_numbers(b"x", b"1", 0.0, 1.0)
    (True, False)
    """
    is_close = functools.partial(are_close, abs_, rel)
    return find_mismatch(iter_tokens(left), iter_tokens(right), is_close) is None


def parse_tokens(text: bytes) -> tuple[tuple[bytes, Decimal | None], ...]:
    """Return each token with its numeric value, if any.

    Use this for a small output that is compared repeatedly.

    >>> parse_tokens(b"x 1.50")
    ((b'x', None), (b'1.50', Decimal('1.50')))
    """
    return tuple((token, _parse_number(token)) for token in iter_tokens(text))


def same_parsed_tokens(
    left: Sequence[tuple[bytes, Decimal | None]],
    right: Sequence[tuple[bytes, Decimal | None]],
    abs_: float,
    rel: float,
) -> bool:
    """Compare two results of ``parse_tokens``, allowing numbers to differ within the tolerances.

    >>> same_parsed_tokens(parse_tokens(b"x 1.000"), parse_tokens(b"x  1.0001"), 0.0, 1e-3)
    True
    """
    return len(left) == len(right) and all(
        a[0] == b[0] or _numbers_match(a[1], b[1], max(len(a[0]), len(b[0])), abs_, rel)
        for a, b in zip(left, right)  # noqa: B905  # strict= needs Python 3.10
    )


def same_json(left: bytes, right: bytes) -> bool:
    """Compare JSON values: 1 equals 1.0, but true does not equal 1. False if either is not JSON.

    >>> same_json(b'{"a": [1, 2], "b": null}', b'{"b":null,"a":[1.0,2]}')
    True
    >>> same_json(b"[1]", b"[true]"), same_json(b"x", b"y")
    (False, False)
    """
    first = parse_json(left)
    second = parse_json(right)
    if first is NOT_JSON or second is NOT_JSON:
        return False
    stack: list[tuple[object, object]] = [(first, second)]
    while stack:  # iterative, because untrusted JSON may be nested deeply
        a, b = stack.pop()
        children = child_pairs(a, b)
        if children is None:
            return False
        stack += children
    return True


def parse_json(text: bytes) -> object:
    """Parse UTF-8 JSON. Return ``NOT_JSON`` if it is invalid or nested too deeply.

    >>> parse_json(b" [1, 2] "), parse_json(b"[1] 2") is NOT_JSON, parse_json(b"NaN") is NOT_JSON
    ([1, 2], True, True)
    """
    try:
        return json.loads(
            text.decode("utf-8"),
            parse_int=_parse_int,
            parse_float=_parse_float,
            parse_constant=_reject_constant,
        )
    except (ValueError, RecursionError):
        return NOT_JSON


def find_mismatch(
    left: Iterator[bytes],
    right: Iterator[bytes],
    is_equivalent: Callable[[bytes, bytes], bool] | None = None,
) -> tuple[int, bytes | None, bytes | None] | None:
    """Return the first pair of items that differ, after its position from 1. A missing item is None.

    ``is_equivalent`` is asked only about items whose bytes differ.

    >>> find_mismatch(iter_tokens(b"a b c"), iter_tokens(b"a B"), lambda a, b: a == b.lower())
    (3, b'c', None)
    """
    for number, (a, b) in enumerate(itertools.zip_longest(left, right), start=1):
        if a != b and (a is None or b is None or not (is_equivalent and is_equivalent(a, b))):
            return number, a, b
    return None


def _iter_blocks(text: AnyStr, separator: re.Pattern[AnyStr]) -> Iterator[AnyStr]:
    """Yield a text in blocks. Each cut is at a separator, which belongs to neither block."""
    start = 0
    while cut := separator.search(text, start + _BLOCK_CHARS):
        yield text[start : cut.start()]
        start = cut.end()
    if text:
        yield text[start:]


def iter_tokens(text: bytes) -> Iterator[bytes]:
    """Yield the whitespace-separated tokens."""
    return itertools.chain.from_iterable(map(bytes.split, _iter_blocks(text, _SPACE_PATTERN)))


def iter_lines(text: bytes) -> Iterator[bytes]:
    """Yield the lines without trailing whitespace, omitting trailing empty lines."""
    blocks = _iter_blocks(text.rstrip(), _NEWLINE_PATTERN)
    return map(bytes.rstrip, itertools.chain.from_iterable(block.split(b"\n") for block in blocks))


def iter_folded_lines(text: bytes, *, keep_case: bool = False) -> Iterator[bytes]:
    r"""Yield the lines in lower case, without Unicode whitespace around them or around the whole.

    >>> list(iter_folded_lines("\n YES\xa0\n\n1\n".encode()))
    [b'yes', b'', b'1']
    """
    stripped = text.decode("utf-8", "surrogateescape").strip()
    folded = stripped if keep_case else stripped.lower()
    for block in _iter_blocks(folded, _TEXT_NEWLINE_PATTERN):
        lines = "\n".join(map(str.strip, block.split("\n")))
        yield from lines.encode("utf-8", "surrogateescape").split(b"\n")


def lenient_lines_match(expected: bytes, actual: bytes) -> bool:
    """Compare two lines as the ScaleBox judge does, allowing decimal numbers to differ slightly.

    Two integers must be exactly equal, however large they are.

    >>> lenient_lines_match(b"0.25", b".2500001"), lenient_lines_match(b"1000000", b"1000001")
    (True, False)
    """
    if expected == actual:
        return True
    if _INTEGER_PATTERN.fullmatch(expected) and _INTEGER_PATTERN.fullmatch(actual):
        return Decimal(expected.decode()) == Decimal(actual.decode())
    try:
        wanted = float(expected)
        found = float(actual)
    except ValueError:
        return False
    return abs(found - wanted) / max(abs(wanted), 1e-10) < _LENIENT_TOLERANCE


def are_close(abs_: float, rel: float, left: bytes, right: bytes) -> bool:
    """Return whether two tokens are numbers that differ by at most ``abs_``, or ``rel`` times the larger.

    The answer is that of exact arithmetic. Doubles give it only if they are clearly within the tolerance.
    """
    try:
        first = float(left)
        second = float(right)
    except ValueError:
        return False

    size = abs(first)
    error = abs(first - second) + (size + abs(second)) * _RELATIVE_FLOAT_ERROR
    error += _ABSOLUTE_FLOAT_ERROR
    if (
        (error < abs_ or error < rel * size)
        and (_UNDERSCORE not in left and _UNDERSCORE not in right)
        and (first or len(left) <= _MAX_ZERO_CHARS)
        and (second or len(right) <= _MAX_ZERO_CHARS)
    ):
        return True

    max_digits = max(len(left), len(right))
    return _numbers_match(_parse_number(left), _parse_number(right), max_digits, abs_, rel)


def _numbers_match(
    first: Decimal | None, second: Decimal | None, max_digits: int, abs_: float, rel: float
) -> bool:
    """Compare two numbers exactly, in time linear in ``max_digits`` whatever the exponents.

    The precision holds the tolerance exactly, and the difference is rounded away from zero. It therefore
    exceeds the tolerance only if the exact difference does. Infinity is close to nothing but itself.
    """
    if first is None or second is None:
        return False
    if not (first.is_finite() and second.is_finite()):
        return first == second or (first.is_nan() and second.is_nan())
    context = _decimal_context(max(max_digits, _SHORT_NUMBER_CHARS) + _TOLERANCE_DIGITS)
    difference = context.subtract(first, second).copy_abs()
    return difference <= _as_written(abs_) or difference <= context.multiply(
        _as_written(rel), max(first.copy_abs(), second.copy_abs())
    )


@functools.lru_cache(maxsize=8)
def _decimal_context(digits: int) -> decimal.Context:
    return decimal.Context(digits, decimal.ROUND_UP, decimal.MIN_EMIN, decimal.MAX_EMAX, traps=[])


@functools.lru_cache(maxsize=8)
def _as_written(tolerance: float) -> Decimal:
    """Return the decimal that the user wrote: 0.3, rather than the double just below it."""
    return Decimal(repr(tolerance))


def _parse_number(token: bytes) -> Decimal | None:
    """Parse a number as most languages print it. Return None for other tokens.

    >>> [str(_parse_number(w)) for w in (b"1e3", b"-.5", b"nan", b"-inf", b"1_000", b"0x10")]
    ['1E+3', '-0.5', 'NaN', '-Infinity', 'None', 'None']
    """
    if _UNDERSCORE in token:
        return None
    try:
        float(token)  # Decimal alone would also accept sNaN and NaN1
        return Decimal(token.decode())
    except (ValueError, ArithmeticError):  # the exponent may be too large even for Decimal
        return None


def _parse_int(digits: str) -> object:
    """Parse an integer exactly. Long ones become Decimal, because ``int`` rejects over 4300 digits."""
    return int(digits) if len(digits) <= 600 else Decimal(digits)


def _parse_float(text: str) -> object:
    """Parse a float, keeping a value that overflows exact instead of turning it into infinity."""
    number = float(text)
    if not math.isinf(number):
        return number
    try:
        return Decimal(text)
    except ArithmeticError:  # the exponent is too large even for Decimal
        return (text,)


def _reject_constant(name: str) -> object:
    raise ValueError(name)  # Python accepts NaN and Infinity, but JSON does not


def child_pairs(left: object, right: object) -> list[tuple[object, object]] | None:
    """Return the pairs of children that must be equal for two JSON values to be equal, or None if
    they differ.
    """
    if isinstance(left, dict) and isinstance(right, dict):
        return [(left[k], right[k]) for k in left] if left.keys() == right.keys() else None
    if isinstance(left, list) and isinstance(right, list):
        return list(zip(left, right)) if len(left) == len(right) else None  # noqa: B905  # strict= needs Python 3.10
    if isinstance(left, bool) is not isinstance(right, bool):
        return None
    return [] if left == right else None


def get_comparator(type_: str, options: Mapping[str, float]) -> Callable[[bytes, bytes], bool]:
    """Return the equality function for a comparator type and its options."""
    if type_ == "numbers":
        abs_ = options.get("abs", 0.0)
        rel = options.get("rel", 0.0)
        return lambda left, right: same_numbers(left, right, abs_, rel)
    return {"lines": same_lines, "tokens": same_tokens, "json": same_json}[type_]


def group_equal_outputs(
    type_: str, options: Mapping[str, float], outputs: Mapping[int, bytes]
) -> dict[str, list[object]]:
    """Return the replica numbers in groups of equal outputs, and those whose output cannot be parsed."""
    same = get_comparator(type_, options)
    unreadable = [
        n for n, output in outputs.items() if type_ == "json" and parse_json(output) is NOT_JSON
    ]
    groups: list[list[int]] = []
    for number, output in outputs.items():
        if number in unreadable:
            continue
        group = next((g for g in groups if same(outputs[g[0]], output)), None)
        if group is None:
            groups.append([number])
        else:
            group.append(number)
    return {"groups": [*groups], "unreadable": [*unreadable]}


def main(argv: Sequence[str]) -> None:
    """The entry point in the sandbox, and the only function here that does I/O."""
    outputs = {}
    for number in argv[3:]:
        with open(f"results/{number}/stdout", "rb") as file:  # noqa: PTH123  # the core does not import pathlib
            outputs[int(number)] = file.read()
    sys.stdout.write(json.dumps(group_equal_outputs(argv[1], json.loads(argv[2]), outputs)) + "\n")


if __name__ == "__main__":
    main(sys.argv)

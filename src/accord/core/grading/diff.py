"""Find where an output first differs from the expected one.

The executor calls this in its own process, so time and memory must be linear in the outputs. For the
largest ones, the built-in checker (``accord.checker``) calls it in a sandbox. Like ``compare``, it must
therefore need only Python 3.8.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import zip_longest
from typing import TYPE_CHECKING, Any

from accord.core.grading import compare
from accord.core.grading.text_files import normalize_chunks

MAX_EXCERPT_CHARS = 100
_CONTEXT_BYTES = 20
"""How much of a long line is shown before its first difference."""
_MAX_LISTED_KEYS = 10
_MAX_PATH_CHARS = MAX_EXCERPT_CHARS + 1
"""Enough of the end of a JSON path to show that it is longer than an excerpt."""
_BLOCK_BYTES = 1 << 16
_CHARS_NEEDING_QUOTES = frozenset(" ,:;.")
_KATTIS_SWITCHES = ("case_sensitive", "space_change_sensitive")
_KATTIS_TOLERANCES = {
    "float_tolerance": ("abs", "rel"),
    "float_absolute_tolerance": ("abs",),
    "float_relative_tolerance": ("rel",),
}
_KATTIS_FLOAT_PATTERN = re.compile(rb"[+-]?(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][+-]?\d+)?")

if TYPE_CHECKING:  # Python 3.8 cannot evaluate these
    Difference = dict[str, str]
    """The fields of a Feedback except ``check``; ``location``, ``expected`` and ``actual`` may be absent."""
    DiffFunction = Callable[[Mapping[str, Any], bytes, bytes], Difference | None]


def first_difference(
    type_: str, options: Mapping[str, Any], expected: bytes, actual: bytes
) -> Difference | None:
    r"""Return the first difference under a comparison type of ``DIFF_FUNCTIONS``, or None if the output is
    correct. A byte order mark or UTF-16 in the expected output is not required of the program.

    >>> first_difference("tokens", {}, b"1 2\n3\n", b"1 2 4")
    {'message': 'Word 3 differs: expected 3, got 4.', 'location': 'word 3', 'expected': '3', 'actual': '4'}
    >>> first_difference("numbers", {"abs": 0.1}, b"1 2", b"1.05 2")
    >>> first_difference("tokens", {"ignore_case": True}, b"YES", b"Yes")
    """
    normalized = b"".join(normalize_chunks([expected], keep_plain_crlf=True))
    difference = _find_difference(type_, options, normalized, actual)
    # A program may have been asked to write a byte order mark, or UTF-16.
    if difference and normalized != expected:
        actual = b"".join(normalize_chunks([actual], keep_plain_crlf=True))
        return _find_difference(type_, options, normalized, actual)
    return difference


def _find_difference(
    type_: str, options: Mapping[str, Any], expected: bytes, actual: bytes
) -> Difference | None:
    if options.get("ignore_case"):
        expected = expected.lower()
        actual = actual.lower()
    return None if expected == actual else DIFF_FUNCTIONS[type_](options, expected, actual)


def make_feedback(
    message: str,
    location: str = "",
    *,
    expected: str | None = None,
    actual: str | None = None,
    quoted: bool = True,
) -> Difference:
    """Build feedback whose message is a complete sentence.

    >>> make_feedback("Line 2 differs", "line 2", expected="a b", actual="")["message"]
    'Line 2 differs: expected “a b”, got “”.'
    """
    values = {"expected": expected, "actual": actual}
    parts = {name: text for name, text in values.items() if text is not None}
    omit_quotes = not quoted or all(
        text and not set(text) & _CHARS_NEEDING_QUOTES for text in parts.values()
    )
    details = ", ".join(
        f"{'got' if name == 'actual' else name} {text if omit_quotes else f'“{text}”'}"
        for name, text in parts.items()
    )
    sentence = f"{message}: {details}." if details else f"{message}."
    return {"message": sentence, "location": location, **parts}


def excerpt(text: bytes | str) -> str:
    r"""Truncate text for feedback, and escape unprintable characters.

    They may be the only difference, and a lone surrogate cannot be stored.

    >>> excerpt(b"x" * 1000)[-3:], excerpt("café".encode()), excerpt(b"a\tb\xff"), excerpt("\ud800")
    ('xx…', 'café', 'a\\tb\\xff', '\\ud800')
    """
    head = text[: 4 * MAX_EXCERPT_CHARS]
    printable = head if isinstance(head, str) else head.decode("utf-8", "backslashreplace")
    printable = _escape_unprintable(printable)
    return (
        printable
        if len(printable) <= MAX_EXCERPT_CHARS
        else printable[: MAX_EXCERPT_CHARS - 1] + "…"
    )


def shorten_json_path(path: str) -> str:
    """Escape a JSON path for feedback, keeping only the end of a long one.

    >>> shorten_json_path("$.a[1]"), len(shorten_json_path("$" + ".a" * 1000))
    ('$.a[1]', 100)
    """
    tail = _escape_unprintable(path[-_MAX_PATH_CHARS:])
    return tail if len(tail) <= MAX_EXCERPT_CHARS else "…" + tail[1 - MAX_EXCERPT_CHARS :]


def _escape_unprintable(text: str) -> str:
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def _diff_exact(_options: Mapping[str, Any], expected: bytes, actual: bytes) -> Difference | None:
    offset = _first_differing_byte(expected, actual)
    line = actual.count(b"\n", 0, offset) + 1
    line_start = actual.rfind(b"\n", 0, offset) + 1
    left, right = (_line_at(text, line_start) for text in (expected, actual))
    hint = ", in its Windows line ending" if left.replace(b"\r\n", b"\n") == right else ""
    left, right, _ = _cut_to_difference(left, right)
    return make_feedback(
        f"Line {line} differs (byte {offset + 1} of the output){hint}",
        f"line {line}",
        expected=excerpt(left.replace(b"\\", rb"\\")),
        actual=excerpt(right.replace(b"\\", rb"\\")),
    )


def _cut_to_difference(left: bytes, right: bytes) -> tuple[bytes, bytes, str]:
    """Cut the common start of two different texts if an excerpt might not reach their difference.

    Also return a phrase with its position in characters, which is empty if nothing was cut.

    >>> left, _, position = _cut_to_difference(b"x" * 200 + b"a", b"x" * 200 + b"b")
    >>> left.decode(), position
    ('…xxxxxxxxxxxxxxxxxxxxa', ' at column 201')
    """
    offset = _first_differing_byte(left, right)
    fits = not any(excerpt(text[: offset + _CONTEXT_BYTES]).endswith("…") for text in (left, right))
    if fits or offset <= _CONTEXT_BYTES:
        return left, right, ""
    start = offset - _CONTEXT_BYTES
    while start < offset and left[start] >> 6 == 0b10:  # inside a UTF-8 character
        start += 1
    column = len(left[:offset].decode("utf-8", "ignore")) + 1
    return "…".encode() + left[start:], "…".encode() + right[start:], f" at column {column}"


def _first_differing_byte(left: bytes, right: bytes) -> int:
    """Return the offset of the first difference. The inputs must differ."""
    offset = 0
    while left[offset : offset + _BLOCK_BYTES] == right[offset : offset + _BLOCK_BYTES]:
        offset += _BLOCK_BYTES
    pairs = zip_longest(left[offset : offset + _BLOCK_BYTES], right[offset : offset + _BLOCK_BYTES])
    return offset + next(n for n, (a, b) in enumerate(pairs) if a != b)


def _line_at(text: bytes, start: int) -> bytes:
    """Return the line that begins at ``start``, including its newline."""
    end = text.find(b"\n", start)
    return text[start : end + 1 if end >= 0 else len(text)]


def _diff_lines(_options: Mapping[str, Any], expected: bytes, actual: bytes) -> Difference | None:
    return _first_mismatch(compare.iter_lines, expected, actual, "line")


def _diff_lenient(options: Mapping[str, Any], expected: bytes, actual: bytes) -> Difference | None:
    split = partial(compare.iter_folded_lines, keep_case=bool(options.get("case_sensitive")))
    return _first_mismatch(split, expected, actual, "line", compare.lenient_lines_match)


def _diff_tokens(_options: Mapping[str, Any], expected: bytes, actual: bytes) -> Difference | None:
    return _first_mismatch(compare.iter_tokens, expected, actual, "word")


def _diff_numbers(options: Mapping[str, Any], expected: bytes, actual: bytes) -> Difference | None:
    is_close = partial(compare.are_close, options.get("abs", 0.0), options.get("rel", 0.0))
    return _first_mismatch(compare.iter_tokens, expected, actual, "word", is_close)


def parse_kattis_args(args: Sequence[str]) -> dict[str, float]:
    """Parse the arguments of Kattis's default output validator. Raises ValueError.

    >>> parse_kattis_args(["float_tolerance", "1e-6", "case_sensitive"])
    {'abs': 1e-06, 'rel': 1e-06, 'case_sensitive': 1}
    """
    options: dict[str, float] = {}
    words = iter(args)
    for word in words:
        if word in _KATTIS_SWITCHES:
            options[word] = 1
        elif word not in _KATTIS_TOLERANCES:
            known = ", ".join((*_KATTIS_SWITCHES, *_KATTIS_TOLERANCES))
            raise ValueError(f"The default validator has no flag {excerpt(word)}. Use {known}.")
        elif _KATTIS_FLOAT_PATTERN.fullmatch(value := next(words, "").encode(errors="replace")):
            options.update(dict.fromkeys(_KATTIS_TOLERANCES[word], float(value)))
        else:
            raise ValueError(f"{word} must be followed by a number, such as 1e-6.")
    return options


def _diff_kattis(options: Mapping[str, Any], expected: bytes, actual: bytes) -> Difference | None:
    """Compare as in "Default output validator specification" of the Kattis problem package format."""
    flags = parse_kattis_args(options.get("args", ()))
    has_tolerance = "abs" in flags or "rel" in flags

    def tokens_match(answer: bytes, output: bytes) -> bool:
        if "case_sensitive" not in flags and answer.lower() == output.lower():
            return True
        if not (has_tolerance and all(map(_KATTIS_FLOAT_PATTERN.fullmatch, (answer, output)))):
            return False
        error = abs(float(output) - float(answer))
        return error <= flags.get("abs", 0) or error <= flags.get("rel", 0) * abs(float(answer))

    difference = _first_mismatch(compare.iter_tokens, expected, actual, "word", tokens_match)
    if difference or "space_change_sensitive" not in flags:
        return difference
    # Both outputs have the same number of words, so this pairs the whitespace before each word and at
    # the end.
    gaps = (re.finditer(rb"(\s*)(?:\S+|\Z)", text) for text in (expected, actual))
    for number, (left, right) in enumerate(zip(*gaps), start=1):  # noqa: B905  # strict= needs Python 3.10
        if left[1] != right[1]:
            place = f"before word {number}" if left[0].strip() else "at the end"
            return make_feedback(
                f"The whitespace {place} differs",
                expected=excerpt(left[1]),
                actual=excerpt(right[1]),
            )
    return None


def _first_mismatch(
    split: Callable[[bytes], Iterator[bytes]],
    expected_text: bytes,
    actual_text: bytes,
    unit: str,
    is_equivalent: Callable[[bytes, bytes], bool] | None = None,
) -> Difference | None:
    """Compare two outputs by the parts that ``split`` yields, which feedback calls ``unit``."""
    mismatch = compare.find_mismatch(split(expected_text), split(actual_text), is_equivalent)
    if mismatch is None:
        return None

    number, expected, actual = mismatch
    name = f"{unit.capitalize()} {number}"
    location = f"{unit} {number}"
    if actual is None:
        return make_feedback(f"{name} is missing", location, expected=excerpt(expected or b""))
    if expected is None:
        message = f"The output is too long. {name} should not be there"
        return make_feedback(message, location, actual=excerpt(actual))
    left, right, position = _cut_to_difference(expected, actual)
    return make_feedback(
        f"{name} differs{position}", location, expected=excerpt(left), actual=excerpt(right)
    )


def _diff_json(_options: Mapping[str, Any], expected: bytes, actual: bytes) -> Difference | None:
    expected_value = compare.parse_json(expected)
    actual_value = compare.parse_json(actual)
    if expected_value is compare.NOT_JSON:
        raise ValueError("The expected output is not one JSON value.")
    if actual_value is compare.NOT_JSON:
        return make_feedback("The output is not one JSON value", actual=excerpt(actual))

    stack = [("$", expected_value, actual_value)]
    while stack:  # iterative, because untrusted JSON may be nested deeply
        path, left, right = stack.pop()
        children = compare.child_pairs(left, right)
        if children is None:
            left, right = _narrow_json(left, right)
            location = shorten_json_path(path)
            values = {"expected": _describe_json(left), "actual": _describe_json(right)}
            return make_feedback(
                f"The value at {location} differs", location, quoted=False, **values
            )

        # Reversed, so that the first child is popped first.
        parent = path[-_MAX_PATH_CHARS:]  # whole paths would take quadratic memory
        stack += [
            (f"{parent}{segment}", *pair)
            for segment, pair in zip(_path_segments(left), children)  # noqa: B905  # strict= needs Python 3.10
        ][::-1]
    return None


def _narrow_json(left: object, right: object) -> tuple[object, object]:
    """Drop what two long strings or large objects have in common, so that feedback shows the difference."""
    if isinstance(left, str) and isinstance(right, str):
        texts = _cut_to_difference(
            *(text.encode("utf-8", "surrogatepass") for text in (left, right))
        )
        return texts[0].decode("utf-8", "surrogatepass"), texts[1].decode("utf-8", "surrogatepass")
    if isinstance(left, dict) and isinstance(right, dict):
        # A stable sort, which lists the keys that the other object lacks first.
        return (
            (
                dict.fromkeys(sorted(left, key=right.__contains__)),
                dict.fromkeys(sorted(right, key=left.__contains__)),
            )
            if max(len(left), len(right)) > _MAX_LISTED_KEYS // 2
            else (left, right)
        )
    return left, right


def _path_segments(value: object) -> Iterator[str]:
    if isinstance(value, dict):
        return (f".{key[:MAX_EXCERPT_CHARS]}" for key in value)
    return (f"[{index}]" for index in range(len(value) if isinstance(value, list) else 0))


def _describe_json(value: object) -> str:
    if isinstance(value, dict):
        keys = ", ".join(
            json.dumps(key[:MAX_EXCERPT_CHARS]) for key in list(value)[:_MAX_LISTED_KEYS]
        )
        return excerpt(f"an object with the keys {keys}" if keys else "{}")
    if isinstance(value, list):
        return f"a list of {len(value)}"
    text = value[:MAX_EXCERPT_CHARS] if isinstance(value, str) else value
    return excerpt(json.dumps(text, ensure_ascii=False, default=str))


DIFF_FUNCTIONS: Mapping[str, DiffFunction] = {
    "exact": _diff_exact,
    "lines": _diff_lines,
    "tokens": _diff_tokens,
    "numbers": _diff_numbers,
    "lenient": _diff_lenient,
    "kattis": _diff_kattis,
    "json": _diff_json,
}
"""The functions that find the first difference, keyed by the ``type`` of an expected output."""

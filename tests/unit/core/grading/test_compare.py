"""The built-in comparison functions on extreme input."""

from __future__ import annotations

import random  # noqa: TID251 - seeded
import re
import tracemalloc
from fractions import Fraction

import pytest
from hypothesis import given
from hypothesis import strategies as st

from accord.core.grading import compare
from accord.core.grading.diff import first_difference
from accord.core.grading.text_files import normalize_chunks


def test_multi_megabyte_outputs_can_be_compared() -> None:
    one = b"1.5 " * 500_000
    assert compare.same_numbers(one, one + b"\n", 0.0, 0.0)
    assert not compare.same_numbers(one, one + b"2", 0.0, 0.0)


def test_too_deep_nesting_and_invalid_utf8_are_not_json() -> None:
    assert compare.parse_json(b"[" * 100_000) is compare.NOT_JSON
    assert compare.parse_json(b'"\xff"') is compare.NOT_JSON


@pytest.mark.parametrize(
    ("left", "right", "abs_", "rel", "same"),
    [
        ("1000000000000000001", "1000000000000000000", 1e-6, 0, False),
        ("0.31", "0.30", 0.01, 0, True),
        ("0.31" + "0" * 500 + "1", "0.30", 0.01, 0, False),
        ("0.7", "1", 0, 0.3, True),
        ("0.69" + "9" * 500, "1", 0, 0.3, False),
        ("1e400", "1.0e400", 0, 0, True),
        ("1e-400", "0", 0, 0, False),
        ("1e999999999999", "1e-999999999999", 1, 0.5, False),
        ("0.5", "-1e-999999999999", 0.5, 0, False),
        ("1e" + "9" * 50, "1", 1, 1, False),
        ("9" * 10**6, "9" * 10**6 + ".5", 0, 1e-9, True),
        ("sNaN", "nan", 1, 1, False),
    ],
    ids=lambda value: str(value)[:12],
)
def test_numbers_are_compared_as_exact_decimals(
    left: str, right: str, abs_: float, rel: float, same: bool
) -> None:
    assert compare.same_numbers(left.encode(), right.encode(), abs_, rel) is same


_NUMBERS = st.builds(
    "{}e{}".format, st.integers(-30, 30), st.integers(-2, 0) | st.integers(-150, 150)
)
_TOLERANCES = st.sampled_from(["0", "0.01", "0.1", "0.3", "1", "1e-20"])


@given(_NUMBERS, _NUMBERS, _TOLERANCES, _TOLERANCES)
def test_numbers_agree_with_rational_arithmetic(left: str, right: str, abs_: str, rel: str) -> None:
    a, b = Fraction(left), Fraction(right)
    within = abs(a - b) <= max(Fraction(abs_), Fraction(rel) * max(abs(a), abs(b)))
    assert compare.same_numbers(left.encode(), right.encode(), float(abs_), float(rel)) is within


def _draw_number(rng: random.Random, near: Fraction) -> bytes:
    """Return a token at or very near a value. Some are no numbers, although ``float`` reads them."""
    exponent = rng.choice([0, 3, 14, 15, 16, 17, 18, 25, 330])
    digits = int(near * 10**exponent) + rng.choice([-1, 0, 0, 1])
    odd = [f"{digits}_0e-{exponent + 1}", "1e-" + "9" * 30, "1e-400", "0", "x"]
    return (rng.choice(odd) if rng.random() < 0.1 else f"{digits}e-{exponent}").encode()


def _is_close_exactly(left: bytes, right: bytes, abs_: str, rel: str) -> bool:
    if not all(re.fullmatch(rb"-?\d+(e-\d{1,3})?", token) for token in (left, right)):
        return left == right
    a, b = Fraction(left.decode()), Fraction(right.decode())
    return abs(a - b) <= max(Fraction(abs_), Fraction(rel) * max(abs(a), abs(b)))


@pytest.mark.parametrize("seed", range(4))
def test_doubles_never_decide_otherwise_than_fractions_at_the_edge_of_a_tolerance(seed):
    rng = random.Random(seed)
    for _ in range(3000):
        abs_, rel = rng.choices(["0", "0.3", "1e-6", "1e-17", "1e-320"], k=2)
        value = rng.randint(-99, 99) * Fraction(10) ** rng.choice([-322, -7, -1, 0, 9, 17, 307])
        edge = rng.choice([Fraction(abs_), Fraction(rel) * abs(value), Fraction(0)])
        left, right = _draw_number(rng, value), _draw_number(rng, value + rng.choice([-edge, edge]))

        is_same = compare.same_numbers(left, right, float(abs_), float(rel))

        assert is_same is _is_close_exactly(left, right, abs_, rel), (left, right, abs_, rel)


@pytest.mark.parametrize("block_chars", [1, 2, 5, 1000])
def test_splitting_in_blocks_gives_the_same_parts_as_splitting_at_once(monkeypatch, block_chars):
    monkeypatch.setattr(compare, "_BLOCK_CHARS", block_chars)
    rng = random.Random(block_chars)
    pieces = [b"a", b"Bc", b" ", b"\n", b"\n", b"\r", b"\x0b", b"\x1c", b"\xff", b"\xc2\xa0"]
    for _ in range(1000):
        text = b"".join(rng.choices(pieces, k=rng.randrange(12)))
        lines = text.rstrip().split(b"\n") if text.strip() else []
        folded = text.decode(errors="surrogateescape").strip().lower()
        folded_lines = [line.strip() for line in folded.split("\n")] if folded else []

        assert list(compare.iter_tokens(text)) == re.findall(rb"\S+", text)
        assert list(compare.iter_lines(text)) == [line.rstrip() for line in lines]
        assert list(compare.iter_folded_lines(text)) == [
            line.encode(errors="surrogateescape") for line in folded_lines
        ]


def test_numbers_well_within_the_tolerance_need_no_exact_arithmetic(monkeypatch):
    monkeypatch.delattr(compare, "Decimal")
    options = {"abs": 1e-5, "rel": 1e-6}
    assert not first_difference("numbers", options, b"0.50 x 0.000 1e9", b".5 x 0 1000000001")


def test_long_json_paths_take_no_more_memory_than_short_ones():
    def nest(last: bytes) -> bytes:
        return b'{"%s":' % (b"k" * 100) * 200 + b"[%s%s]" % (b"0," * 5000, last) + b"}" * 200

    tracemalloc.start()
    difference = first_difference("json", {}, nest(b"1"), nest(b"2"))
    peak_bytes = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()

    assert difference
    assert difference["location"] == f"…{'k' * 93}[5000]"
    assert peak_bytes < 5 << 20


_WINDOWS_ENCODINGS = ["utf-8-sig", "utf-16", "utf-32"]


@pytest.mark.parametrize("encoding", _WINDOWS_ENCODINGS)
@pytest.mark.parametrize("type_", ["exact", "lines", "tokens", "numbers", "json"])
def test_an_expected_output_saved_on_windows_is_normalized(type_: str, encoding: str) -> None:
    expected = "3\r\n".encode(encoding)
    assert first_difference(type_, {}, expected, b"3\n") is None
    assert first_difference(type_, {}, expected, expected) is None
    assert first_difference(type_, {}, expected, b"4\n") is not None


@pytest.mark.parametrize("encoding", ["utf-8", *_WINDOWS_ENCODINGS])
def test_a_file_is_normalized_wherever_its_chunks_end(encoding: str) -> None:
    text = "1\r\n" + "é\r\n" * 3000 + "\r"
    single_bytes = (bytes([byte]) for byte in text.encode(encoding))
    assert b"".join(normalize_chunks(single_bytes)).decode() == text.replace("\r\n", "\n")


@pytest.mark.parametrize(
    "data", [b"\xff\xfe\0\0\xff\xff\xff\xff\r\n", b"\1\0\2\0\r\n", b"\x89PNG\r\n\x1a\n"]
)
def test_binary_files_are_not_normalized(data: bytes) -> None:
    assert b"".join(normalize_chunks([data])) == data


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32-le"])
@pytest.mark.parametrize("text", ["1 2\r\n", "".join(map(chr, range(60, 100)))])
def test_data_without_a_mark_is_never_converted(text: str, encoding: str) -> None:
    data = text.encode(encoding)  # or 16-bit numbers
    assert b"".join(normalize_chunks([data])) == data


def test_a_file_in_a_code_page_loses_only_its_windows_line_endings() -> None:
    assert b"".join(normalize_chunks([b"2\r\ncaf\xe9\r\n\xe9"])) == b"2\ncaf\xe9\n\xe9"


def test_an_exact_comparison_names_windows_line_endings() -> None:
    assert "Windows" in (first_difference("exact", {}, b"3\r\n", b"3\n") or {})["message"]


@pytest.mark.parametrize("start", ["x" * 99, "x" * 5000, "é" * 150, "\\t" * 60])
@pytest.mark.parametrize("type_", ["exact", "lines", "tokens", "json"])
def test_feedback_shows_a_difference_late_in_a_long_line(type_: str, start: str) -> None:
    expected, actual = (f'"{start}{middle}{"y" * 200}"'.encode() for middle in ("199", "777"))
    feedback = first_difference(type_, {}, expected, actual) or {}
    assert "199" in feedback["expected"]
    assert "777" in feedback["actual"]

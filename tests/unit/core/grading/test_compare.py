"""The built-in comparison functions on extreme input."""

from __future__ import annotations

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


_WINDOWS_ENCODINGS = ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]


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


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("text", ["été 1\r\n", "答案\r\n2\r\n", "12 " * 3000, "\r\n1"])
def test_utf16_without_a_mark_needs_no_short_ascii_line(text: str, encoding: str) -> None:
    normalized = b"".join(normalize_chunks([text.encode(encoding)]))
    assert normalized.decode() == text.replace("\r\n", "\n")


@pytest.mark.parametrize("encoding", ["utf-32-le", "utf-32-be"])
def test_utf32_without_a_mark_is_normalized(encoding: str) -> None:
    assert b"".join(normalize_chunks(["1 2\r\n".encode(encoding)])) == b"1 2\n"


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

"""The built-in comparison functions on extreme input."""

from __future__ import annotations

from accord.core.grading import compare


def test_multi_megabyte_outputs_can_be_compared() -> None:
    one = b"1.5 " * 500_000
    assert compare.same_numbers(one, one + b"\n", 0.0, 0.0)
    assert not compare.same_numbers(one, one + b"2", 0.0, 0.0)


def test_too_deep_nesting_and_invalid_utf8_are_not_json() -> None:
    assert compare.parse_json(b"[" * 100_000) is compare.NOT_JSON
    assert compare.parse_json(b'"\xff"') is compare.NOT_JSON

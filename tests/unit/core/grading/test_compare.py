"""The built-in judging program, and that it says what core says."""

from __future__ import annotations

from accord.core.grading import compare


def test_a_text_of_many_megabytes_is_compared_without_taking_it_apart() -> None:
    one = b"1.5 " * 500_000
    assert compare.same_numbers(one, one + b"\n", 0.0, 0.0)
    assert not compare.same_numbers(one, one + b"2", 0.0, 0.0)


def test_nesting_without_end_is_not_json() -> None:
    assert compare.parsed(b"[" * 100_000) is compare.NOT_JSON
    assert compare.parsed(b'"\xff"') is compare.NOT_JSON

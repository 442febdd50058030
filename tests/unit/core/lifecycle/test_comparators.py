"""When two results agree, by each comparator."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from accord.core.lifecycle.validator import MAX_PARSE_BYTES, replicas_agree, unreadable_reason
from accord.core.model.result import Result, Verdict, inline_content
from accord.core.model.spec import (
    Comparator,
    DefaultComparator,
    ExactComparator,
    FilesComparator,
    JsonComparator,
    LinesComparator,
    NumbersComparator,
    ProgramComparator,
    TokensComparator,
)
from tests.support.builders import make_result, make_step, make_step_result


def agree_by_default(one: Result, other: Result) -> bool | None:
    return replicas_agree(DefaultComparator(), one, other)


def result(**changes: Any) -> Result:
    return make_result(execute=make_step_result(**changes))


@pytest.mark.parametrize(
    "other",
    [
        result(exit_code=1),
        result(exit_code=None, signal=11),
        result(stdout=b"hello"),
        make_result(verdict=Verdict.WRONG_ANSWER),
        make_result(output_files={"out.txt": inline_content(b"1")}),
        make_result(execute=None),
    ],
    ids=["exit code", "signal", "stdout", "verdict", "output files", "not executed"],
)
def test_results_differ_by_what_the_program_did(other: Result) -> None:
    assert not agree_by_default(result(), other)
    assert not agree_by_default(other, result())


@pytest.mark.parametrize(
    "other",
    [
        result(stderr=b"warning"),
        result(wall_time=9.0, cpu_time=9.0, peak_memory=1),
        make_result(compile=make_step_result(b"gcc 13")),
        make_result(dropped_output_files=("big",)),
    ],
    ids=["stderr", "usage", "what the compiler printed", "dropped output files"],
)
def test_results_agree_whatever_else_differs(other: Result) -> None:
    assert agree_by_default(result(), other)


def test_output_files_are_compared_by_content_not_order() -> None:
    one = make_result(output_files={"a": inline_content(b"1"), "b": inline_content(b"2")})
    two = make_result(output_files={"b": inline_content(b"2"), "a": inline_content(b"1")})
    assert agree_by_default(one, two)
    assert not agree_by_default(
        one, make_result(output_files={"a": inline_content(b"1"), "b": inline_content(b"3")})
    )


# -- how it ended ------------------------------------------------------------------------

ALL_COMPARATORS: list[Comparator] = [
    DefaultComparator(),
    ExactComparator(),
    LinesComparator(),
    TokensComparator(),
    NumbersComparator(abs=1.0),
    JsonComparator(),
    FilesComparator(paths=("out.txt",)),
    ProgramComparator(execute=make_step()),
]


@pytest.mark.parametrize("comparator", ALL_COMPARATORS, ids=lambda c: type(c).__name__)
def test_results_that_ended_differently_never_agree(comparator: Comparator) -> None:
    crashed = result(exit_code=None, signal=11)
    failed = make_result(verdict=Verdict.RUNTIME_ERROR, execute=make_step_result(exit_code=3))
    assert replicas_agree(comparator, result(), crashed) is False
    assert replicas_agree(comparator, result(), failed) is False


@pytest.mark.parametrize("comparator", ALL_COMPARATORS, ids=lambda c: type(c).__name__)
@pytest.mark.parametrize(
    "failed",
    [
        make_result(verdict=Verdict.RUNTIME_ERROR, execute=make_step_result(b"x", exit_code=3)),
        make_result(verdict=Verdict.COMPILE_ERROR, execute=None, compile=make_step_result(b"oh")),
        make_result(verdict=Verdict.TIME_LIMIT, execute=make_step_result(b"x", signal=9)),
    ],
    ids=lambda r: str(r.verdict),
)
def test_two_that_fail_alike_agree(comparator: Comparator, failed: Result) -> None:
    assert replicas_agree(comparator, failed, failed) is True


def test_partial_output_before_a_limit_is_ignored() -> None:
    slow, later = (
        make_result(verdict=Verdict.TIME_LIMIT, execute=make_step_result(out, signal=signal))
        for out, signal in ((b"1 2", 9), (b"1 2 3", 24))
    )
    assert all(replicas_agree(comparator, slow, later) is True for comparator in ALL_COMPARATORS)
    in_compiler = make_result(verdict=Verdict.TIME_LIMIT, execute=None, compile=make_step_result())
    assert replicas_agree(DefaultComparator(), slow, in_compiler) is False


def test_output_of_failed_runs_is_compared_exactly_or_ignored() -> None:
    one, other = (
        make_result(verdict=Verdict.RUNTIME_ERROR, execute=make_step_result(out, exit_code=1))
        for out in (b"1", b"2")
    )
    assert replicas_agree(DefaultComparator(), one, other) is False
    assert replicas_agree(ExactComparator(), one, other) is False
    assert replicas_agree(JsonComparator(), one, other) is True


# -- by comparator -----------------------------------------------------------------------


@pytest.mark.parametrize(
    ("comparator", "one", "other", "same"),
    [
        (ExactComparator(), b"a\n", b"a\n", True),
        (ExactComparator(), b"a\n", b"a", False),
        (LinesComparator(), b"a \r\nb\n\n", b"a\nb", True),
        (LinesComparator(), b" a\nb", b"a\nb", False),
        (LinesComparator(), b"\na", b"a", False),
        (TokensComparator(), b"a  b\nc", b"a b c\n", True),
        (TokensComparator(), b"a b", b"ab", False),
        (NumbersComparator(rel=1e-6), b"pi 3.1415926", b"pi 3.1415927", True),
        (NumbersComparator(rel=1e-9), b"pi 3.1415926", b"pi 3.1415927", False),
        (NumbersComparator(abs=0.5), b"1 2", b"1.5 2", True),
        (NumbersComparator(abs=0.5), b"1", b"1 1", False),
        (NumbersComparator(abs=0.5), b"e 1", b"f 1", False),
        (NumbersComparator(), b"1.0", b"1", True),
        (NumbersComparator(), b"1_0", b"10", False),
        (NumbersComparator(), b"nan", b"NaN", True),
        (NumbersComparator(abs=1.0), b"nan", b"0", False),
        (NumbersComparator(rel=1.0), b"inf", b"1", False),
        (NumbersComparator(rel=1.0), b"inf", b"Infinity", True),
        (JsonComparator(), b'{"a":1,"b":[1,2]}', b'{ "b": [1.0, 2], "a": 1 }', True),
        (JsonComparator(), b"[1,2]", b"[2,1]", False),
        (JsonComparator(), b"[true]", b"[1]", False),
        (JsonComparator(), b'{"a":1}', b'{"a":1,"b":2}', False),
        (JsonComparator(), b"[" * 4000 + b"]" * 4000, b"1", False),
    ],
)
def test_standard_output_is_interpreted(
    comparator: Comparator, one: bytes, other: bytes, same: bool
) -> None:
    assert replicas_agree(comparator, make_result(one), make_result(other)) is same
    assert replicas_agree(comparator, make_result(other), make_result(one)) is same


def test_output_files_matter_only_to_the_default_and_files_comparators() -> None:
    one, other = (
        make_result(output_files={"out.txt": inline_content(data)}) for data in (b"1", b"2")
    )
    for comparator in (
        ExactComparator(),
        LinesComparator(),
        TokensComparator(),
        NumbersComparator(),
        JsonComparator(),
    ):
        assert replicas_agree(comparator, one, other) is True
    assert replicas_agree(DefaultComparator(), one, other) is False
    assert replicas_agree(FilesComparator(paths=("out.txt",)), one, other) is False


def test_named_files_are_compared_and_nothing_else() -> None:
    kept = {"out.txt": inline_content(b"1")}
    one = make_result(b"x", output_files=kept)
    other = make_result(b"y", output_files={**kept, "log": inline_content(b"noise")})
    assert replicas_agree(FilesComparator(paths=("out.txt",)), one, other) is True


def test_results_lacking_a_named_file_agree_only_if_identical() -> None:
    named = FilesComparator(paths=("out.txt", "more.txt"))
    one = make_result(b"x", output_files={"out.txt": inline_content(b"1")})
    assert replicas_agree(named, one, one) is True
    assert replicas_agree(named, one, make_result(b"y", output_files=one.output_files)) is False


def test_program_comparator_is_needed_only_if_the_bytes_differ() -> None:
    program = ProgramComparator(execute=make_step())
    assert replicas_agree(program, make_result(b"1"), make_result(b"1")) is True
    assert replicas_agree(program, make_result(b"1"), make_result(b"2")) is None


# -- what core cannot decide ---------------------------------------------------------------

LARGE = b"1 " * MAX_PARSE_BYTES


def result_in_blob_store(data: bytes) -> Result:
    """A result whose standard output lies in the blob store."""
    blob = msgspec.structs.replace(inline_content(data), inline=None)
    return make_result(execute=msgspec.structs.replace(make_step_result(), stdout=blob))


@pytest.mark.parametrize("comparator", ALL_COMPARATORS[2:6], ids=lambda c: type(c).__name__)
@pytest.mark.parametrize(
    "large", [make_result(LARGE), result_in_blob_store(b"1")], ids=["large", "in blob store"]
)
def test_large_or_offloaded_output_needs_a_comparison_run(
    comparator: Comparator, large: Result
) -> None:
    assert replicas_agree(comparator, large, make_result(b"1 2")) is None
    assert replicas_agree(comparator, large, large) is True
    assert not unreadable_reason(comparator, large)


@pytest.mark.parametrize(
    ("comparator", "bad"),
    [
        (JsonComparator(), make_result(b"{")),
        (JsonComparator(), make_result(b"NaN")),
        (JsonComparator(), make_result(b"\xff")),
        (FilesComparator(paths=("a",)), make_result()),
    ],
)
def test_malformed_or_missing_output_is_unreadable(comparator: Comparator, bad: Result) -> None:
    assert unreadable_reason(comparator, bad)
    failed = msgspec.structs.replace(bad, verdict=Verdict.RUNTIME_ERROR)
    assert not unreadable_reason(comparator, failed)

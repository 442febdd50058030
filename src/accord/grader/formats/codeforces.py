"""Reads open-r1's Codeforces, as its ``cf_scoring.py`` and its package ``codeforces`` for Piston do."""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec
from msgspec.structs import replace

from accord.core.model.limits import MIB
from accord.grader.errors import DataError
from accord.grader.formats.contests import CODECONTESTS_FIELDS, LIVECODEBENCH_FIELDS
from accord.grader.formats.encodings import convert
from accord.grader.formats.fields import has_codeforces_fields, is_blank
from accord.grader.formats.interaction import has_interaction_format
from accord.grader.formats.pairs import (
    Harness,
    Pairs,
    build_stdin_tests,
    has_outputs,
    list_pairs,
)
from accord.grader.formats.sources import ProblemSource
from accord.grader.tasks.kinds.stdin import StdinTests

_HARNESS = Harness(prelude="none", seconds=10.0, ignores_case_of_yes_no=True, cpp_standard="c++17")
"""Each published row has its own limits."""
_FOREIGN_FIELDS = {"input_output", *LIVECODEBENCH_FIELDS, *CODECONTESTS_FIELDS} - {
    "generated_tests"
}


class _Record(msgspec.Struct):
    time_limit: Annotated[float, msgspec.Meta(ge=0)] | None = None
    """Seconds."""
    memory_limit: Annotated[float, msgspec.Meta(ge=0)] | None = None
    """MiB."""
    input_mode: Literal["stdio", "file"] | None = None
    executable: bool | None = None
    examples: Any = None
    """The tests that the statement shows."""
    official_tests: Any = None
    official_tests_complete: bool | None = None
    testset_size: float | None = None
    """The number of tests that Codeforces itself has."""
    generated_tests: Any = None
    """Their number, because they are published in other files. A user may put the tests in its place."""


def is_codeforces(source: ProblemSource) -> bool:
    has_pairs = has_outputs(source.value) or is_blank(source.value)
    is_own_field = source.name not in _FOREIGN_FIELDS
    return has_codeforces_fields(source.row.fields) and has_pairs and is_own_field


def read_codeforces(source: ProblemSource) -> StdinTests:
    """Read the official tests, and the generated ones if the row has them. Raises DataError."""
    record = convert(source.row.fields, _Record)
    harness = _HARNESS.with_limits(record.time_limit, (record.memory_limit or 0) * MIB)
    if record.input_mode == "file":
        harness = replace(harness, input_file="input.txt", output_file="output.txt")
    # An interactive problem is not executable either, and gets that more precise flaw.
    if record.executable is False and not has_interaction_format(source.row):
        raise DataError("Its field executable is false, so its tests reject right programs.")
    pairs = [tuple(map(_drop_carriage_returns, pair)) for pair in _list_used_pairs(source, record)]
    return build_stdin_tests(source, harness, pairs, _find_examples(source, record, pairs))


def _find_examples(source: ProblemSource, record: _Record, pairs: Pairs) -> set[int]:
    """Return the positions of the tests whose input and output the statement shows."""
    if not has_outputs(source.row.decode(record.examples)):
        return set()
    examples = list(map(_normalize_pair, _list_field(source, record.examples)))
    return {position for position, pair in enumerate(pairs) if _normalize_pair(pair) in examples}


def _normalize_pair(pair: tuple[Any, Any]) -> list[Any]:
    return [
        _drop_carriage_returns(text).strip() if isinstance(text, str) else text for text in pair
    ]


def describe_missing_tests(source: ProblemSource) -> str:
    """Return which of the problem's tests are not used, or an empty string."""
    record = convert(source.row.fields, _Record)
    used_count = len(_list_field(source, source.value))
    generated = record.generated_tests
    is_count = isinstance(generated, int | float)
    generated_count = int(generated) if is_count else len(_list_field(source, generated))
    if not is_count and source.name != "generated_tests":
        used_count += generated_count
    # Without official_tests, the tests that were found stand for them.
    official = record.official_tests or (None if source.name == "generated_tests" else source.value)
    if used_count < (total := len(_list_field(source, official)) + generated_count):
        return f"It has {used_count:,} of its {total:,} published tests."

    is_complete = record.official_tests_complete
    if is_complete is None:
        is_complete = used_count >= (record.testset_size or 0)
    if not is_complete and not generated_count:
        return "Its official tests are incomplete, and it has no generated ones."
    return ""


def _list_used_pairs(source: ProblemSource, record: _Record) -> Pairs:
    """Return the tests that were found, and then the generated ones that a user has put into the row."""
    pairs = _list_field(source, source.value)
    if isinstance(record.generated_tests, int | float):
        return pairs
    return pairs + [
        pair for pair in _list_field(source, record.generated_tests) if pair not in pairs
    ]


def _list_field(source: ProblemSource, value: Any) -> Pairs:
    return list_pairs(source.row.decode(value) or [])


def _drop_carriage_returns(text: Any) -> Any:
    return text.replace("\r\n", "\n").removesuffix("\r") if isinstance(text, str) else text

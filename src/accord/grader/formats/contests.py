"""Reads the layouts whose tests are inputs and outputs, such as those of LiveCodeBench and CodeContests."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec.structs import replace

from accord.grader.errors import DataError
from accord.grader.formats.checkers import SANDBOXFUSION_CPP_STANDARD
from accord.grader.formats.encodings import convert
from accord.grader.formats.fields import Row, has_codeforces_fields, is_blank
from accord.grader.formats.pairs import Harness, has_outputs, read_tests
from accord.grader.formats.scripts import read_scripts
from accord.grader.formats.sources import ProblemSource
from accord.grader.tasks.kinds.base import Tests

LIVECODEBENCH_FIELDS = ("public_test_cases", "private_test_cases")
CODECONTESTS_FIELDS = ("public_tests", "private_tests", "generated_tests", "hidden_tests")

_CODECONTESTS_OWN_FIELDS = ("cf_contest_id", "cf_tags", "incorrect_solutions")
_CODECONTESTS_PLUS_FIELDS = ("true_positive_rate", "correct_submissions", "generator_cmd")
_LIVECODEBENCH = Harness(prelude="LiveCodeBench", seconds=6.0)
_APPS = Harness(prelude="APPS", seconds=4.0, wraps_results="maybe")
_CODECONTESTS = Harness(prelude="none", seconds=10.0)
_NEMO_GYM = Harness(prelude="all", seconds=10.0)
_TRAINING_SETS = Harness(prelude="all", seconds=6.0, wraps_results="maybe")
"""rLLM, Skywork-OR1 and verl run the problems of APPS and TACO with LiveCodeBench's imports."""
_CODECONTESTS_DIFFICULTIES = dict(
    enumerate(
        ("", "EASY", "MEDIUM", "HARD", "HARDER", "HARDEST", "EXTERNAL", *"ABCDEFGHIJKLMNOPQRSTUV")
    )
)
"""The class labels of the data set on Hugging Face."""


class _FileNames(msgspec.Struct):
    input_file: str | None = None
    output_file: str | None = None


def is_livecodebench(source: ProblemSource) -> bool:
    is_usable = has_outputs(source.value) or not source.is_selected
    return source.name in LIVECODEBENCH_FIELDS and is_usable


def read_livecodebench(source: ProblemSource) -> Tests:
    """Read tests as ``lcb_runner/benchmarks/code_generation.py`` does. Raises DataError."""
    row = source.row
    if source.is_selected:
        is_public = source.name == LIVECODEBENCH_FIELDS[0]
        return read_tests(source, _LIVECODEBENCH, [source.value], is_first_public=is_public)
    if "private_test_cases" not in row.fields:
        raise DataError(
            "It has no private_test_cases, so its score would be too high. Use the published files. "
            'To judge only the public tests, set that field to "[]".',
        )
    if row.fields.get("starter_code") and not row.get("entry_point"):
        raise DataError("It has starter_code, but its metadata has no func_name.")
    values = [
        convert(row.decode(row.fields.get(name, [])), list[Any], f"{name} cannot be read")
        for name in LIVECODEBENCH_FIELDS
    ]
    return read_tests(source, _LIVECODEBENCH, values, is_first_public=True)


def is_codecontests(source: ProblemSource) -> bool:
    if source.name == "generated_tests" and has_codeforces_fields(source.row.fields):
        return False
    is_usable = has_outputs(source.value) or not source.is_selected
    return source.name in CODECONTESTS_FIELDS and is_usable


def read_codecontests(source: ProblemSource) -> Tests:
    """Read the fields of ``contest_problem.proto``. Raises DataError."""
    row = source.row
    values = [source.value] if source.is_selected else _decode_fields(row, CODECONTESTS_FIELDS)
    is_public = not source.is_selected or source.name == CODECONTESTS_FIELDS[0]
    if not any(map(has_outputs, values)) and not is_blank(values):
        return read_scripts(source, groups=values, is_first_public=True)
    if row.get("entry_point"):  # CodeContests has none, so another data set uses its names
        return read_tests(source, _TRAINING_SETS, values, is_first_public=is_public)
    files = convert(row.fields, _FileNames)
    harness = replace(_CODECONTESTS, input_file=files.input_file, output_file=files.output_file)
    return read_tests(source, harness, values, is_first_public=is_public)


def describe_missing_tests(source: ProblemSource) -> str:
    """Return which tests of LiveCodeBench or CodeContests are not used, or an empty string."""
    names = LIVECODEBENCH_FIELDS if source.name in LIVECODEBENCH_FIELDS else CODECONTESTS_FIELDS
    values = _decode_fields(source.row, names)
    present = [name for name, value in zip(names, values, strict=True) if not is_blank(value)]
    public_name, *hidden_names = names
    unused = [name for name in present if name not in (source.name, public_name)]
    if source.is_selected and unused:
        return f"Its {unused[0]} are not used."

    # A user who wants feedback on all tests writes only public ones. That row lacks nothing.
    signs = (*hidden_names, *_CODECONTESTS_OWN_FIELDS)
    expects_hidden_tests = not source.row.fields.keys().isdisjoint(signs)
    return "It has only public tests." if present == [public_name] and expects_hidden_tests else ""


def is_codecontests_plus(source: ProblemSource) -> bool:
    has_own_fields = not source.row.fields.keys().isdisjoint(_CODECONTESTS_PLUS_FIELDS)
    return source.name == "test_cases" and has_outputs(source.value) and has_own_fields


def read_codecontests_plus(source: ProblemSource) -> Tests:
    """Read the tests and limits of Code-Contests-Plus, which runs on SandboxFusion. Raises DataError."""
    fields = source.row.fields
    fields.setdefault("time_limit_ms", fields.get("time_limit"))
    fields.setdefault("memory_limit_mb", fields.get("memory_limit"))
    harness = replace(_TRAINING_SETS, cpp_standard=SANDBOXFUSION_CPP_STANDARD)
    return read_tests(source, harness, [source.value])


def is_apps(source: ProblemSource) -> bool:
    return source.name == "input_output" and has_outputs(source.value)


def read_apps(source: ProblemSource) -> Tests:
    """Read two lists as the ``testing_util.py`` of APPS and TACO does. Raises DataError."""
    return read_tests(source, _APPS, [source.value])


def read_inputs_and_outputs(source: ProblemSource) -> Tests:
    """Read the tests of a training set, as a list or as two lists. Raises DataError."""
    tests = source.value
    first = tests[0] if isinstance(tests, list) else tests
    harness = _NEMO_GYM if "verifier_metadata" in source.row.fields else _TRAINING_SETS
    if first.get("testtype"):  # they were copied from LiveCodeBench
        harness = replace(harness, wraps_results="never")
    elif isinstance(tests, dict) and tests.get("type") == "function_call":  # ScaleBox's
        harness = replace(harness, wraps_results="always")
    elif isinstance(tests, dict) and tests.get("type") == "stdin_stdout":
        harness = replace(harness, cpp_standard=SANDBOXFUSION_CPP_STANDARD)
    return read_tests(source, harness, [tests])


def _decode_fields(row: Row, names: tuple[str, ...]) -> list[Any]:
    return [row.decode(row.fields.get(name) or []) for name in names]


def read_difficulty(row: Row) -> str:
    """Return the difficulty of a problem in any format, or an empty string."""
    value = row.get("difficulty")
    if isinstance(value, int) and "public_tests" in row.fields:
        value = _CODECONTESTS_DIFFICULTIES.get(value, value)
    text = " ".join(str(value or "").split())[:50]
    return text if text != "UNKNOWN_DIFFICULTY" and text.isprintable() else ""

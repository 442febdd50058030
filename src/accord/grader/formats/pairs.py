"""Turns pairs of inputs and outputs into tests, by the conventions of a data set's harness.

The tests are uploaded as they are read, so a problem holds only references to the large ones.
"""

from __future__ import annotations

import json
import keyword
import marshal
from collections.abc import Collection, Sequence
from decimal import Decimal
from typing import Any, Literal

import msgspec
from msgspec.structs import replace

from accord.client.files.nesting import MAX_DEPTH
from accord.core.model.limits import MIB
from accord.grader.errors import DataError
from accord.grader.formats import comparisons, limits
from accord.grader.formats.checkers import read_checker
from accord.grader.formats.encodings import convert, decode_text, load_json
from accord.grader.formats.fields import Row, advise_option, is_blank
from accord.grader.formats.files import is_sql
from accord.grader.formats.sources import NO_TESTS_MESSAGE, ProblemSource
from accord.grader.guest import sql_runner
from accord.grader.tasks.contents import ContentStore, Fields
from accord.grader.tasks.excerpts import PublicTest, quote_input, shorten
from accord.grader.tasks.kinds.base import Tests
from accord.grader.tasks.kinds.calls import CallTests
from accord.grader.tasks.kinds.stdin import SqlSetup, StdinTests, plan_replay
from accord.grader.tasks.preludes import Prelude

_INPUT_NAMES = ("inputs", "input", "stdin")
_OUTPUT_NAMES = ("outputs", "output", "expected", "expected_output", "stdout")
_UNSUPPORTED_NAMES = ("points", "limits", "args", "files", "checker_args", "test")
"""A task's test case may have these, but the grader would not honour them."""
_SCRIPT_FUNCTIONS = ("main", "solve")
_NO_FUNCTION_NAME = "none"
"""Atropos writes this as the ``fn_name`` of tests with standard input."""
_CALL_TYPES = ("functional", "function_call")
_STDIN_TYPES = ("stdin", "stdin_stdout")
_OTHER_TYPES = ("assert", "interactive")
"""The types of tests that are neither calls nor standard input, although they may have both fields."""
_MARSHAL_VERSION = 2
"""Later versions give different bytes for equal values, which would defeat resuming."""
_MAX_PUBLIC_CALLS = 100
"""Further ones are treated as hidden, because each takes a request of its own."""
_MAX_SHORT_ARGUMENT_BYTES = 256
_SQL_TYPES = (int, float, str, bytes, type(None))


class Harness(msgspec.Struct, frozen=True, kw_only=True):
    """The conventions by which a data set runs its tests."""

    prelude: Prelude
    seconds: float
    """The time for one test."""
    memory_bytes: int = 1024 * MIB
    """By default AtCoder's limit, for the harnesses that have none."""
    input_file: str | None = None
    output_file: str | None = None
    wraps_results: Literal["never", "maybe", "always"] = "never"
    """Whether each expected result of a problem's calls is in a list of one item."""
    ignores_case_of_yes_no: bool = False
    """True if outputs are compared as in open-r1."""
    cpp_standard: str | None = None
    """The value of the compiler's ``-std``, if the harness runs C++."""

    def with_limits(self, seconds: float | None, memory_bytes: float | None) -> Harness:
        """Return this harness with those of a problem's own limits that are given."""
        return replace(
            self,
            seconds=seconds or self.seconds,
            memory_bytes=limits.add_interpreter_memory(memory_bytes) or self.memory_bytes,
        )


Pairs = list[tuple[Any, Any]]


def has_outputs(tests: object) -> bool:
    """Return whether tests are inputs and outputs, as opposed to code."""
    first = tests[0] if isinstance(tests, list) and tests else tests
    names = (*_INPUT_NAMES, *_OUTPUT_NAMES)
    return isinstance(first, dict) and any(first.get(name) is not None for name in names)


def read_tests(
    source: ProblemSource, harness: Harness, values: Sequence[Any], *, is_first_public: bool = False
) -> Tests:
    """Return calls if the row names a function, or else tests with standard input. Raises DataError.

    Each of ``values`` is a list of tests, or an object with a list of inputs and one of outputs.
    ``is_first_public`` says that the row marks the first of them as public.
    """
    harness = harness.with_limits(
        limits.read_limit(source, "time_limit"), limits.read_limit(source, "memory_limit")
    )
    groups = list(map(list_pairs, values))
    pairs = [pair for group in groups for pair in group]
    public = range(len(groups[0]) if is_first_public else 0)
    records = [item for value in values for item in (value if isinstance(value, list) else [value])]
    if not (function := _find_function(source.row, records, pairs)):
        return build_stdin_tests(source, harness, pairs, public)
    calls = [
        (_restore_keys(list(given)), expected)
        if isinstance(given, list | tuple)
        else _decode_call(convert(given, str, "input"), expected)
        for given, expected in pairs
    ]
    return _build_call_tests(harness, function, calls, public, source.store)


def _find_function(row: Row, records: Sequence[dict[str, Any]], pairs: Pairs) -> str:
    """Return the name of the function that the tests call, or an empty string for standard input."""
    if not pairs:
        return ""
    _check_uniform(records)
    function = _find_function_of_test(row, records[0], pairs[0][0])
    has_arguments = any(
        isinstance(given, list) and not all(isinstance(line, str) for line in given)
        for given, _ in pairs
    )
    is_typed = records[0].get("testtype") or row.get("entry_point") == _NO_FUNCTION_NAME
    if has_arguments and not function and is_typed:
        # rLLM's preparation of DeepCoder drops the names of TACO's functions.
        raise DataError(
            f"Its inputs are arguments, but it names no function. {advise_option('entry_point')}"
        )
    return function


def _check_uniform(records: Sequence[dict[str, Any]]) -> None:
    """Raise DataError unless the first test can speak for all. The others may leave things out."""
    types = {str(_read_type(record)) for record in records}
    if unsupported := types.intersection(_OTHER_TYPES):
        raise DataError(f"Its tests have the type {min(unsupported)}, which is not supported.")
    if types.intersection(_CALL_TYPES) and types.intersection(_STDIN_TYPES):
        raise DataError("Its tests have both calls and standard input. Keep one kind of tests.")
    if len(names := sorted(set(map(_read_function_name, records)) - {""})) > 1:
        raise DataError(f"Its tests call both {names[0]} and {names[1]}. Keep those of one.")


def _read_type(test: dict[str, Any]) -> object:
    return test.get("testtype") or test.get("type")


def _read_function_name(test: dict[str, Any]) -> str:
    match test:
        case {"fn_name": str(name)} | {"metadata": {"func_name": str(name)}}:
            return "" if name == _NO_FUNCTION_NAME else name
    return ""


def _find_function_of_test(row: Row, test: dict[str, Any], first_input: object) -> str:
    kind = _read_type(test)
    if (function := row.get_text("entry_point")) == _NO_FUNCTION_NAME:
        function = ""
    is_call = kind in _CALL_TYPES
    if "entry_point" not in row.paths:
        if test.get("type") == "stdin_stdout":  # ScaleBox and PrimeIntellect then ignore fn_name
            return ""
        if name := _read_function_name(test):
            return name
        # Unlike fn_name, this field also occurs beside tests that use standard input.
        is_script = kind or (function in _SCRIPT_FUNCTIONS and isinstance(first_input, str))
        if row.list_names("entry_point") == ["entry_point"] and is_script and not is_call:
            return ""
    if is_call and not function:
        raise DataError(f"Its tests call a function, but name none. {advise_option('entry_point')}")
    return function.strip().removeprefix("Solution().")


def list_pairs(tests: object) -> Pairs:
    """Return the pairs in a list of tests, or in an object with two lists. Raises DataError."""
    if not isinstance(tests, dict):
        return list(map(_read_pair, convert(tests, list[dict[str, Any]], "tests")))
    inputs, outputs = (
        convert(decode_text(_pick(tests, names)) or [], list[Any], names[0])
        for names in (_INPUT_NAMES, _OUTPUT_NAMES)
    )
    if len(outputs) < len(inputs):
        raise DataError("Some of its inputs have no output.")
    return list(zip(inputs, outputs, strict=False))


def _read_pair(test: dict[str, Any]) -> tuple[Any, Any]:
    for name in _UNSUPPORTED_NAMES:
        if not is_blank(test.get(name)):
            raise DataError(f"A test with an input and an output cannot have {name}. Remove it.")
    if test.keys().isdisjoint(_INPUT_NAMES) or test.keys().isdisjoint(_OUTPUT_NAMES):
        raise DataError(f"Each test needs an input and an output, but one has: {', '.join(test)}.")
    return _pick(test, _INPUT_NAMES), _pick(test, _OUTPUT_NAMES)


def _pick(fields: dict[str, Any], names: Sequence[str]) -> Any:
    return next((fields[name] for name in names if fields.get(name) is not None), None)


def _to_text(value: object) -> str:
    """Return the text of a test's input or output."""
    match value:
        case {"stdin": str(text), **others} | {"stdout": str(text), **others} if not others:
            return text
        case list(lines):
            return "\n".join(map(_format_line, lines))
        case None | dict():
            raise DataError("An input or output of its tests is not a text.")
    return _format_line(value)


def _format_line(value: object) -> str:
    return str(Decimal(value) if type(value) is int else value)  # str(int) limits the digits


def _restore_keys(arguments: list[Any]) -> list[Any]:
    """Give a dictionary in the first argument its integer keys back, which JSON has made strings."""
    match arguments:
        case [dict(table), *others] if all(str(key).removeprefix("-").isdecimal() for key in table):
            return [{int(key): value for key, value in table.items()}, *others]
    return arguments


def _decode_call(given: str, expected: object) -> tuple[list[Any], Any]:
    """Return the arguments, which are one JSON value per line, and the expected result."""
    try:
        arguments = [load_json(line) for line in given.split("\n") if line]
        return arguments, load_json(expected) if isinstance(expected, str) else expected
    except ValueError as error:
        raise DataError(f"Its calls are not JSON: {error}.") from error


def _choose_comparison(source: ProblemSource, harness: Harness, outputs: list[str]) -> Fields:
    if source.options.compare:
        return comparisons.apply_compare_option(source.options.compare, outputs)
    if harness.ignores_case_of_yes_no:
        return comparisons.choose_yes_no_comparison(outputs, source.store)
    return comparisons.choose_comparison(outputs)


def build_stdin_tests(
    source: ProblemSource, harness: Harness, pairs: Pairs, public: Collection[int]
) -> StdinTests:
    """Return tests with the row's own checker. ``public`` has positions in ``pairs``. Raises DataError."""
    if not pairs:
        raise DataError(NO_TESTS_MESSAGE)

    store = source.store
    sql = None
    if is_sql(source.row, source.options):
        sql, pairs = _read_sql(source, pairs)
    pairs = [(_to_text(given), _to_text(expected)) for given, expected in pairs]
    # The last key makes the order of the tests independent of their order in the row.
    order = sorted(range(len(pairs)), key=lambda n: (n not in public, len(pairs[n][0]), pairs[n]))
    texts = [text for position in order for text in pairs[position]]
    outputs = texts[1::2]

    cases: list[Fields] = [{"stdin": pairs[n][0], "expected": pairs[n][1]} for n in order]
    if harness.input_file:
        cases = [case | {"files": {harness.input_file: case["stdin"]}} for case in cases]

    checker = read_checker(source)
    comparison = checker or (
        {"type": "exact"}
        if sql and sql.compares_rows
        else _choose_comparison(source, harness, outputs)
    )
    if harness.output_file:
        comparison = {"file": harness.output_file} | comparison

    has_program = checker and checker.get("type") == "program"
    shortest = min(range(len(cases)), key=lambda n: len(texts[2 * n]) + len(outputs[n]))
    return StdinTests(
        prelude=harness.prelude,
        order=tuple(order),
        quoted_inputs=tuple(map(quote_input, texts[::2])),
        public_tests=tuple(PublicTest(*map(shorten, pairs[n])) for n in order[: len(public)]),
        seconds=harness.seconds,
        memory_bytes=harness.memory_bytes,
        cases=store.add_cases(cases),
        comparison=comparison,
        cpp_standard=harness.cpp_standard,
        max_output_chars=max(map(len, outputs)),
        shortest_output=outputs[shortest],
        replay=plan_replay(cases, outputs, store) if has_program else None,
        sql=sql,
    )


def _read_sql(source: ProblemSource, pairs: Pairs) -> tuple[SqlSetup, Pairs]:
    """Return how SQL replies run, and the tests with each list of rows as a text. Raises DataError."""
    _check_sql(source, pairs)
    are_rows = {isinstance(expected, list | tuple) for _, expected in pairs}
    if len(are_rows) > 1:
        raise DataError(
            "Some of its outputs are lists of rows, and some are texts. Use one of the two."
        )

    if compares_rows := all(are_rows):
        values = (value for _, rows in pairs for row in rows for value in row)
        if not all(isinstance(value, _SQL_TYPES) for value in values):
            raise DataError("Its expected rows may only have numbers, texts, bytes and null.")
        pairs = [(given, sql_runner.format_rows(rows)) for given, rows in pairs]

    inputs = json.dumps(sorted({_to_text(given) for given, _ in pairs}))
    has_database = sql_runner.DATABASE_PATH in source.files.program
    setup = SqlSetup(
        inputs=source.store.add(inputs), compares_rows=compares_rows, has_database=has_database
    )
    return setup, pairs


def _check_sql(source: ProblemSource, pairs: Pairs) -> None:
    """Raise DataError for a row that seems to mean another database or comparison than it would get."""
    has_tables = sql_runner.DATABASE_PATH in source.files.program or any(
        given for given, _ in pairs
    )
    if not has_tables and (source.files or source.row.fields.get("db_id")):
        raise DataError(
            f"Its queries have no tables. Give it a database. {advise_option('database')}"
        )

    for _, expected in pairs:
        value = decode_text(expected)
        is_list = isinstance(value, list | tuple)
        if is_list and (
            value is not expected or not all(isinstance(row, list | tuple) for row in value)
        ):
            raise DataError(
                'Its output must be a text, or a list of rows such as [["Ada", 36]]. To store rows as '
                "JSON, encode the whole list of tests."
            )


def _build_call_tests(
    harness: Harness, function: str, calls: Pairs, public: Collection[int], store: ContentStore
) -> CallTests:
    if not function.isidentifier() or keyword.iskeyword(function):
        raise DataError(f"{function[:50]!r} is not the name of a function.")
    are_wrapped = all(isinstance(result, list) and len(result) == 1 for _, result in calls)
    if are_wrapped and harness.wraps_results == "always":
        calls = [(arguments, result) for arguments, (result,) in calls]
    try:
        encoded = [marshal.dumps(call, _MARSHAL_VERSION) for call in calls]
    except ValueError as error:
        raise DataError(
            f"Its calls must consist of Python's builtin types, nested at most {MAX_DEPTH} levels deep."
        ) from error

    order = sorted(
        range(len(calls)),
        key=lambda n: (n not in public, _measure_arguments(calls[n][0]), encoded[n]),
    )
    data = b"".join(marshal.dumps(encoded[position], _MARSHAL_VERSION) for position in order)
    shortest = min(range(len(calls)), key=lambda n: len(encoded[n]))
    return CallTests(
        prelude=harness.prelude,
        order=tuple(order),
        public_tests=tuple(
            _show_call(function, *calls[n]) for n in order[: min(len(public), _MAX_PUBLIC_CALLS)]
        ),
        seconds=harness.seconds,
        memory_bytes=harness.memory_bytes,
        function=function,
        may_wrap=are_wrapped and harness.wraps_results == "maybe",
        calls=store.add_shared(data),
        calls_bytes=len(data),
        constant_result=marshal.dumps(calls[shortest][1], _MARSHAL_VERSION),
    )


def _show_call(function: str, arguments: list[Any], result: object) -> PublicTest:
    try:
        return PublicTest(shorten(f"{function}({repr(arguments)[1:-1]})"), shorten(repr(result)))
    except ValueError:  # an integer has more digits than Python prints
        return PublicTest(f"{function}(…)", "…")


def _measure_arguments(arguments: list[Any]) -> tuple[int, int, str]:
    """Return a key that sorts small arguments first.

    >>> sorted([[[1, 2]], [256], [10], [9]], key=_measure_arguments)
    [[9], [10], [256], [[1, 2]]]
    """
    size = len(marshal.dumps(arguments, _MARSHAL_VERSION))
    # Most numbers take the same space, so their digits must tell them apart.
    text = repr(arguments) if size <= _MAX_SHORT_ARGUMENT_BYTES else ""
    return size, len(text), text

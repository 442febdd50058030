"""Reads problems whose tests are inputs and outputs: those of LiveCodeBench, APPS, TACO and CodeContests.

The tests are uploaded as they are read, so a problem holds only references to them.
"""

from __future__ import annotations

import base64
import io
import json
import keyword
import marshal
import pickle
import re
import zlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Literal, NoReturn

import msgspec

from accord.apps.evaluation.contents import Content, ContentStore
from accord.apps.evaluation.documents import Document, convert, input_error, read_documents
from accord.apps.evaluation.guest.contest_suite import ABSOLUTE_TOLERANCE, RELATIVE_TOLERANCE
from accord.core.model.limits import MIB

Harness = Literal["LiveCodeBench", "APPS", "CodeContests"]
"""The harness whose conventions apply. TACO's has those of APPS."""
APPS_QUESTION_PATTERN = "[0-9]*/question.txt"
"""The files by which a directory is recognized as a split of APPS."""

_TIMEOUT_SECONDS = {"LiveCodeBench": 6.0, "APPS": 4.0, "CodeContests": 10.0}
"""The time for one test in each harness."""
_MEMORY_BYTES = 1024 * MIB
"""AtCoder's limit, for the harnesses that have none."""
_INTERPRETER_BYTES = 32 * MIB
"""CodeContests' harness adds this to a problem's memory limit."""
_MAX_MEMORY_BYTES = 4096 * MIB
_MARSHAL_VERSION = 2
"""Later versions give different bytes for equal values, which would defeat resuming."""
_FRACTION_PATTERN = re.compile(r"(?<!\S)[-+]?(?:\d+\.\d*|\.\d+|\d(?=[eE]-))(?:[eE][-+]?\d+)?(?!\S)")
_LARGE_INTEGER_PATTERN = re.compile(r"(?<!\S)[-+]?\d{6,}(?!\S)")
_CODECONTESTS_DIFFICULTIES = dict(
    enumerate(
        ("", "EASY", "MEDIUM", "HARD", "HARDER", "HARDEST", "EXTERNAL", *"ABCDEFGHIJKLMNOPQRSTUV")
    )
)
"""The class labels of the data set on Hugging Face."""


class _ContestProblem(msgspec.Struct, frozen=True, kw_only=True):
    """A problem whose samples are whole programs."""

    harness: Harness
    seconds: float
    """The time limit of one test."""
    memory_bytes: int = _MEMORY_BYTES


class StdinProblem(_ContestProblem, frozen=True, kw_only=True):
    """A problem whose program reads an input and prints an output."""

    cases: list[dict[str, Any]]
    """The ``cases`` of its tasks."""
    comparison: dict[str, Any]
    """The ``expected`` of its tasks."""
    max_output_chars: int


class CallProblem(_ContestProblem, frozen=True, kw_only=True):
    """A problem whose tests call a function, or a method of the class ``Solution``."""

    function: str
    calls: Content
    """The file that ``guest/contest_suite.py`` reads."""
    call_count: int
    calls_bytes: int


ContestProblem = StdinProblem | CallProblem


class _Test(msgspec.Struct):
    input: str
    output: str


class _TestColumns(msgspec.Struct):
    input: list[str] = []
    output: list[str] = []


class _LiveCodeBenchMetadata(msgspec.Struct):
    func_name: str | None = None


class _AppsTests(msgspec.Struct):
    inputs: list[Any] = []
    outputs: list[Any] = []
    fn_name: str | None = None


class _Duration(msgspec.Struct):
    seconds: int = 0
    nanos: int = 0


class _CodeContestsRecord(msgspec.Struct):
    public_tests: _TestColumns | list[_Test] = []
    private_tests: _TestColumns | list[_Test] = []
    generated_tests: _TestColumns | list[_Test] = []
    time_limit: _Duration | None = None
    memory_limit_bytes: int | None = None
    input_file: str | None = None
    output_file: str | None = None


class _DataUnpickler(pickle.Unpickler):
    """An unpickler that builds only plain data, and so runs no code."""

    def find_class(self, module: str, name: str) -> NoReturn:
        raise pickle.UnpicklingError(f"it would run {module}.{name}")


def read_livecodebench(document: Document, place: str, store: ContentStore) -> ContestProblem:
    """Read a problem as ``lcb_runner/benchmarks/code_generation.py`` does. Raises CliError."""
    if "private_test_cases" not in document:
        raise input_error(
            place,
            "it has no private_test_cases, so its score would be too high. Use the published files. "
            'To judge only the public tests, set that field to "[]".',
        )
    private = document["private_test_cases"]
    if isinstance(private, str) and not private.lstrip().startswith("["):
        private = _decompress_tests(private, place)
    parts = (document.get("public_test_cases", []), private)
    tests = [test for part in parts for test in convert(_decode(part, place), list[_Test], place)]
    metadata = convert(
        _decode(document.get("metadata") or {}, place), _LiveCodeBenchMetadata, place
    )
    if metadata.func_name:
        calls = [_decode_call(test.input, test.output, place) for test in tests]
        return _build_call_problem("LiveCodeBench", metadata.func_name, calls, place, store)
    if document.get("starter_code"):
        raise input_error(place, "it has starter_code, but its metadata has no func_name.")
    return _build_stdin_problem("LiveCodeBench", tests, place, store)


def _decompress_tests(text: str, place: str) -> str:
    """Return the JSON text of private tests, which are published pickled, compressed and in base64."""
    try:
        value = _DataUnpickler(io.BytesIO(zlib.decompress(base64.b64decode(text)))).load()
    except Exception as error:  # a damaged pickle can raise almost anything
        raise input_error(place, f"its private_test_cases cannot be read: {error}.") from error
    return convert(value, str, place)


def read_apps_split(directory: Path) -> Iterator[tuple[str, Document]]:
    """Yield (place, record) for each problem in ``test`` or ``train`` of the archive that APPS publishes.

    Raises CliError or OSError.
    """
    for question in sorted(directory.glob(APPS_QUESTION_PATTERN)):
        tests, metadata = (
            question.with_name(f"{name}.json") for name in ("input_output", "metadata")
        )
        record = next(read_documents(metadata))[1] if metadata.exists() else {}
        name = question.parent.name
        yield (
            str(question.parent),
            {
                "id": name.lstrip("0") or "0",
                "difficulty": record.get("difficulty"),
                "input_output": tests.read_bytes() if tests.exists() else "",
            },
        )


def read_apps(document: Document, place: str, store: ContentStore) -> ContestProblem:
    """Read a problem of APPS or TACO as their ``testing_util.py`` does. Raises CliError."""
    tests = convert(_decode(document["input_output"] or {}, place), _AppsTests, place)
    pairs = _pair(tests.inputs, tests.outputs, place)
    if not tests.fn_name:
        texts = [_Test(*map(_join_lines, pair)) for pair in pairs]
        return _build_stdin_problem("APPS", texts, place, store)
    calls = [
        (_restore_keys(given), expected)
        if isinstance(given, list)
        else _decode_call(convert(given, str, place), expected, place)
        for given, expected in pairs
    ]
    return _build_call_problem("APPS", tests.fn_name, calls, place, store)


def _join_lines(value: object) -> str:
    return "\n".join(map(str, value)) if isinstance(value, list) else str(value)


def _restore_keys(arguments: list[Any]) -> list[Any]:
    """Give a dictionary in the first argument its integer keys back, which JSON has made strings."""
    match arguments:
        case [dict(table), *others] if all(key.removeprefix("-").isdecimal() for key in table):
            return [{int(key): value for key, value in table.items()}, *others]
    return arguments


def read_codecontests(document: Document, place: str, store: ContentStore) -> ContestProblem:
    """Read a problem with the fields of ``contest_problem.proto``. Raises CliError."""
    record = convert(document, _CodeContestsRecord, place)
    tests: list[_Test] = []
    for part in (record.public_tests, record.private_tests, record.generated_tests):
        tests += (
            part
            if isinstance(part, list)
            else (_Test(*p) for p in _pair(part.input, part.output, place))
        )
    problem = _build_stdin_problem("CodeContests", tests, place, store)
    changes: dict[str, Any] = {}
    if (limit := record.time_limit) and (seconds := limit.seconds + limit.nanos / 1e9):
        changes["seconds"] = seconds
    if record.memory_limit_bytes:
        changes["memory_bytes"] = min(
            record.memory_limit_bytes + _INTERPRETER_BYTES, _MAX_MEMORY_BYTES
        )
    if path := record.input_file:
        changes["cases"] = [case | {"files": {path: case["stdin"]}} for case in problem.cases]
    if path := record.output_file:
        changes["comparison"] = problem.comparison | {"file": path}
    return msgspec.structs.replace(problem, **changes)


def read_difficulty(document: Document) -> str:
    """Return the difficulty of a problem in any format, or an empty string."""
    value = document.get("difficulty")
    if isinstance(value, int) and "public_tests" in document:
        value = _CODECONTESTS_DIFFICULTIES.get(value, value)
    text = " ".join(str(value or "").split())[:50]
    return "" if text == "UNKNOWN_DIFFICULTY" else text


def _decode(value: object, place: str) -> Any:
    """Return a field's value, which the data sets store as a string of JSON."""
    try:
        return json.loads(value) if isinstance(value, str | bytes) else value
    except (ValueError, RecursionError) as error:
        raise input_error(place, f"its tests are not JSON: {error}.") from error


def _decode_call(given: str, expected: object, place: str) -> tuple[list[Any], Any]:
    """Return the arguments, which are one JSON value per line, and the expected result."""
    return [_decode(line, place) for line in given.split("\n") if line], _decode(expected, place)


def _pair(inputs: Sequence[Any], outputs: Sequence[Any], place: str) -> list[tuple[Any, Any]]:
    if len(outputs) < len(inputs):
        raise input_error(place, "some of its inputs have no output. Remove its samples.")
    return list(zip(inputs, outputs, strict=False))


def _require_tests(tests: Sequence[object], place: str) -> None:
    if not tests:
        raise input_error(place, "it has no tests, so any program would pass. Remove its samples.")


def _build_stdin_problem(
    harness: Harness, tests: Sequence[_Test], place: str, store: ContentStore
) -> StdinProblem:
    _require_tests(tests, place)
    contents = iter(store.add_all(text for test in tests for text in (test.input, test.output)))
    return StdinProblem(
        harness=harness,
        seconds=_TIMEOUT_SECONDS[harness],
        cases=[{"stdin": stdin, "expected": next(contents)} for stdin in contents],
        comparison=choose_comparison([test.output for test in tests]),
        max_output_chars=max(len(test.output) for test in tests),
    )


def choose_comparison(outputs: Sequence[str]) -> dict[str, Any]:
    """Return how to compare with a problem's outputs. Only a problem with fractions has a tolerance.

    >>> choose_comparison(["007", "v1.2"]), choose_comparison(["0.5", "2"])
    ({'type': 'tokens'}, {'type': 'numbers', 'abs': 1e-05, 'rel': 1e-06})

    A relative tolerance would accept a large integer that is off by one.

    >>> choose_comparison(["0.5 2000000"])
    {'type': 'numbers', 'abs': 1e-05}
    """
    candidates = (
        text for text in outputs if "." in text or "e-" in text
    )  # faster than the pattern
    if not any(map(_FRACTION_PATTERN.search, candidates)):
        return {"type": "tokens"}
    has_large_integers = any(map(_LARGE_INTEGER_PATTERN.search, outputs))
    relative = {} if has_large_integers else {"rel": RELATIVE_TOLERANCE}
    return {"type": "numbers", "abs": ABSOLUTE_TOLERANCE, **relative}


def _build_call_problem(
    harness: Harness,
    function: str,
    calls: Sequence[tuple[list[Any], Any]],
    place: str,
    store: ContentStore,
) -> CallProblem:
    _require_tests(calls, place)
    if not function.isidentifier() or keyword.iskeyword(function):
        raise input_error(place, f"{function[:50]!r} is not the name of a function.")
    encoded = (marshal.dumps(call, _MARSHAL_VERSION) for call in calls)
    data = b"".join(marshal.dumps(call, _MARSHAL_VERSION) for call in encoded)
    return CallProblem(
        harness=harness,
        seconds=_TIMEOUT_SECONDS[harness],
        function=function,
        calls=store.add(data),
        call_count=len(calls),
        calls_bytes=len(data),
    )

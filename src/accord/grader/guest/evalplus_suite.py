"""EvalPlus's way of judging a function. This file runs beside the test.

EvalPlus compares a sample's results with those of the canonical solution. Its files are JSON, which has no
tuples, sets or complex numbers, and some problems have several right answers. Both are handled per problem,
as ``evalplus.data.mbpp`` and ``evalplus.eval`` of EvalPlus 0.3 define it.
"""

from __future__ import annotations

import json
import marshal
import math
from _blake2 import blake2b  # hashlib is slow to import

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Any

_MIN_CALL_SECONDS = 4.0
_SLOWDOWN_FACTOR = 4.0
"""A call may take ``_MIN_CALL_SECONDS``, or this multiple of the canonical solution's time."""
_FLOAT_TOLERANCE = 1e-6
_RELATIVE_TOLERANCE = 1e-7
_CLOCK_SOURCE = "import time\ndef read_clock(): return time.process_time()"
"""A test that reads its own CPU time is not isolated, but its copy of the canonical solution may."""


def _tuples_in_list(rows: Any) -> Any:
    return [tuple(row) for row in rows]


def _tuples_throughout(value: Any) -> Any:
    return tuple(map(_tuples_throughout, value)) if isinstance(value, list) else value


_ALL = None
_ARGUMENT_TYPES: tuple[tuple[int | None, Callable[[Any], Any], str], ...] = (
    (_ALL, tuple, "2 116 132 143 222 261 273 394 399 421 424 429 470 560 579 596 616 630 726 740"),
    (_ALL, tuple, "744 809"),
    (0, tuple, "250 307 405 446 617 720 763 808"),
    (1, tuple, "106 750"),
    (_ALL, _tuples_in_list, "63 64 70 94 120 237 272 299 400 409 417 438 473 614 780"),
    (0, _tuples_in_list, "75 413 444 753"),
    (_ALL, lambda rows: tuple(_tuples_in_list(rows)), "259 401 445"),
    (_ALL, _tuples_throughout, "580 615 791"),
    (0, lambda items: tuple(tuple(i) if isinstance(i, list) else i for i in items), "278"),
    (0, lambda items: [set(i) if i and isinstance(i, list) else {} for i in items], "115"),
    (0, lambda table: {key: tuple(row) for key, row in table.items()}, "722"),
    (0, float, "124"),
    (1, complex, "124"),
    (0, complex, "252"),
)
"""The arguments that need a conversion from JSON: the argument's position, the conversion, and the
numbers of the MBPP problems.
"""
_UNORDERED_RESULTS = (
    "similar_elements",
    "find_char_long",
    "common_in_nested_lists",
    "extract_singly",
    "larg_nnum",
    "intersection_array",
    "find_dissimilar",
    "Diff",
)
_MATCH_RESULTS = ("check_str", "text_match_three", "text_starta_endb")
"""The functions that return a regular expression's match, of which only the presence counts."""


def _measure_pyramid_surface(side: float, height: float) -> int:
    return round(side**2 + 2 * side * math.sqrt((side / 2) ** 2 + height**2))


def _sum_digit_distances(first: int, second: int) -> int:
    width = max(len(str(first)), len(str(second)))
    digits = [list(map(int, str(number).zfill(width))) for number in (first, second)]
    return sum(abs(digits[0][place] - digits[1][place]) for place in range(width))


_OTHER_READINGS: dict[str, Callable[..., Any]] = {
    "sum_div": lambda *_: 0,
    "surface_Area": _measure_pyramid_surface,
    "digit_distance_nums": _sum_digit_distances,
}
"""Ambiguous MBPP problems, with the other result that is accepted."""


class EvalPlusSuite:
    """A problem, with the lists of arguments to try in its field ``inputs``.

    If its field ``results`` has the lines of ``evalplus_recorder.py``, the canonical solution runs only for
    the calls whose result is not identical.
    """

    def __init__(self, problem: dict[str, Any]) -> None:
        self._problem = problem
        self.name = self.expression = problem["entry_point"]
        self.has_digests = bool(problem.get("results"))
        dataset, _, number = str(problem["task_id"]).partition("/")
        self._is_mbpp = dataset == "Mbpp"
        self.wants_only_presence = self._is_mbpp and self.name in _MATCH_RESULTS
        self._tolerance = problem["atol"]
        self._conversions = [
            (position, convert)
            for position, convert, numbers in _ARGUMENT_TYPES
            if self._is_mbpp and number in numbers.split()
        ]
        self._solution: Any = None
        self._read_clock: Any = None
        self._replayed_count: int | None = None
        """How many calls a new solution has got in order, once a result has differed from its digest."""

    def calls(self) -> Iterator[tuple[list[Any], Any, float]]:
        """Yield (arguments, expected result or its stand-in, seconds allowed)."""
        for index, raw_arguments in enumerate(self._problem["inputs"]):
            arguments = self._restore_types(raw_arguments)
            if self.has_digests:
                recorded = _Recorded(self, index, self._problem["results"][index])
                yield arguments, recorded, recorded.seconds
            else:
                yield (arguments, *self.solve(arguments))

    def solve(self, arguments: list[Any]) -> tuple[Any, float]:
        """Return the canonical solution's result, and the seconds that a sample gets for it."""
        if self._solution is None:
            source = self._problem["prompt"] + self._problem["canonical_solution"]
            self._solution = _run(source)[self.name]
            self._read_clock = _run(_CLOCK_SOURCE)["read_clock"]

        own_arguments = _copy(arguments)
        start = self._read_clock()
        expected = self._solution(*own_arguments)
        seconds = max(_MIN_CALL_SECONDS, _SLOWDOWN_FACTOR * (self._read_clock() - start))
        return expected is not None if self.wants_only_presence else expected, seconds

    def solve_again(self, index: int, digest: str) -> Any:
        """Return the result of the call with this index and recorded digest. The indexes must ascend."""
        inputs = self._problem["inputs"]
        if self._replayed_count is None:
            expected = self.solve(self._restore_types(inputs[index]))[0]
            if self.compute_digest(expected) == digest:
                return expected
            # The result may depend on the calls that were left out.
            self._solution = None
            self._replayed_count = 0

        for raw_arguments in inputs[self._replayed_count : index + 1]:
            expected = self.solve(self._restore_types(raw_arguments))[0]
        self._replayed_count = index + 1
        return expected

    @staticmethod
    def compute_digest(result: Any) -> str:
        """Return the digest that ``caller.py`` gives identical data. Raises ValueError for other objects."""
        return blake2b(marshal.dumps(result, 2), digest_size=12).hexdigest()

    def _restore_types(self, arguments: list[Any]) -> list[Any]:
        for position, convert in self._conversions:
            arguments = [
                convert(value) if position in (_ALL, n) else value
                for n, value in enumerate(arguments)
            ]
        return arguments

    def accepts(self, arguments: list[Any], actual: Any, expected: Any) -> bool:
        """Return whether a result is right. May raise if it has the wrong type."""
        if type(expected) is _Recorded:
            if actual is expected:
                if expected.has_only_floats:
                    self._tolerance = self._tolerance or _FLOAT_TOLERANCE
                return True
            expected = expected.compute()

        if not self._is_mbpp and self.name == "find_zero":  # any root will do
            value = sum(factor * math.pow(actual, n) for n, factor in enumerate(arguments[0]))
            return bool(abs(value) <= self._tolerance)
        if not self._tolerance and self.has_only_floats(expected):
            self._tolerance = _FLOAT_TOLERANCE  # for all later inputs too, as in EvalPlus
        if self._matches(arguments, actual, expected):
            return True
        is_comparable = self._tolerance and type(actual) is type(expected)
        return bool(is_comparable and _is_close(actual, expected, self._tolerance))

    @staticmethod
    def has_only_floats(value: Any) -> bool:
        """Return whether a result is a float, or a sequence of them."""
        items = value if isinstance(value, (list, tuple)) and value else [value]
        return all(isinstance(item, float) for item in items)

    def _matches(self, arguments: list[Any], actual: Any, expected: Any) -> bool:
        name = self.name if self._is_mbpp else ""
        if name in _UNORDERED_RESULTS:
            return set(actual) == set(expected)
        if name in _MATCH_RESULTS and not isinstance(actual, bool):
            actual = actual is not None
        # EvalPlus accepts any answer to this problem.
        if actual == expected or name == "are_equivalent":
            return True
        return name in _OTHER_READINGS and actual == _OTHER_READINGS[name](*arguments)


class _Recorded:
    """Stands for an expected result, given its recorded line."""

    def __init__(self, suite: EvalPlusSuite, index: int, line: str) -> None:
        self._suite = suite
        self._index = index
        self._values: list[Any] = []
        self.digest, float_flag, seconds, self._kept = line.split(" ")
        self.has_only_floats = float_flag == "1"
        self.seconds = float(seconds)

    def compute(self) -> Any:
        if self._kept:
            return marshal.loads(bytes.fromhex(self._kept))  # noqa: S302 - our own bytes
        self._values = self._values or [self._suite.solve_again(self._index, self.digest)]
        return self._values[0]

    def __repr__(self) -> str:
        return repr(self.compute())


def _run(source: str) -> dict[str, Any]:
    """Run code as part of the canonical solution, and return its names."""
    names: dict[str, Any] = {}
    exec(compile(source, "<canonical solution>", "exec"), names)  # noqa: S102 - sandboxed
    return names


def _copy(arguments: list[Any]) -> Any:
    """Return a deep copy, many times faster than ``copy.deepcopy``."""
    return marshal.loads(marshal.dumps(arguments))  # noqa: S302 - our own bytes


def _is_close(actual: Any, expected: Any, tolerance: float) -> bool:
    """Like ``numpy.allclose``, without broadcasting."""
    if isinstance(expected, (list, tuple)):
        return (
            isinstance(actual, (list, tuple))
            and len(actual) == len(expected)
            and all(_is_close(actual[n], item, tolerance) for n, item in enumerate(expected))
        )
    if not all(isinstance(value, (int, float, complex)) for value in (actual, expected)):
        return False
    margin = tolerance + _RELATIVE_TOLERANCE * abs(expected)
    return bool(actual == expected or abs(actual - expected) <= margin < math.inf)


def load(path: str) -> EvalPlusSuite:
    """Return the suite for a problem in a JSON file."""
    with open(path, "rb") as file:
        return EvalPlusSuite(json.load(file))

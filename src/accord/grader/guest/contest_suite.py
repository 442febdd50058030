"""Judges a function by recorded calls, as in LiveCodeBench and APPS. This file runs beside the test.

The calls come from JSON, which has neither tuples nor keys other than strings.
"""

from __future__ import annotations

import marshal
import math

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

CALLS_PATH = "calls.marshal"
"""This file has a marshalled bytes object for each call, which holds (arguments, expected result).

Reading objects directly from a file would be ten times slower.
"""
ABSOLUTE_TOLERANCE = 1e-5
"""The tolerance of LeetCode and of CodeContests' harness."""
RELATIVE_TOLERANCE = 1e-6
"""The usual tolerance of AtCoder and Codeforces."""


class ContestSuite:
    """The calls of a function, or of a method of ``Solution``.

    ``indexes`` selects the calls. With ``may_wrap``, an expected list of one item may also stand for that
    item, as in APPS.
    """

    has_digests = False

    def __init__(self, name: str, indexes: range, *, may_wrap: bool) -> None:
        self.name = name
        self.expression = (
            f"Solution().{name} if hasattr(globals().get('Solution'), {name!r}) else {name}"
        )
        self._indexes = indexes
        self._may_wrap = may_wrap

    def calls(self) -> Iterator[tuple[list[Any], Any, float]]:
        """Yield (arguments, expected result, seconds allowed). The task's watchdog has the limit."""
        with open(CALLS_PATH, "rb") as file:
            for index in range(self._indexes.stop):
                call = marshal.load(file)  # noqa: S302 - from the data set
                if index in self._indexes:
                    arguments, expected = marshal.loads(call)  # noqa: S302 - from the data set
                    yield arguments, expected, math.inf

    def accepts(self, _arguments: list[Any], actual: Any, expected: Any) -> bool:
        """Return whether a result is right. May raise if it has the wrong type."""
        is_wrapped = self._may_wrap and type(expected) is list and len(expected) == 1
        return (is_wrapped and _matches(actual, expected[0])) or _matches(actual, expected)


def _matches(actual: Any, expected: Any) -> bool:
    if type(expected) in (list, tuple):
        return (
            isinstance(actual, (list, tuple))
            and len(actual) == len(expected)
            and (actual == expected or all(map(_matches, actual, expected)))
        )
    if type(expected) is dict:
        if not isinstance(actual, dict) or len(actual) != len(expected):
            return False
        items = _with_string_keys(actual)
        wanted = _with_string_keys(expected)
        return items.keys() == wanted.keys() and all(_matches(items[k], wanted[k]) for k in items)
    if type(expected) is float and isinstance(actual, (int, float)):
        return math.isclose(
            actual, expected, rel_tol=RELATIVE_TOLERANCE, abs_tol=ABSOLUTE_TOLERANCE
        )
    return bool(actual == expected)


def _with_string_keys(table: dict[Any, Any]) -> dict[Any, Any]:
    return {str(key) if type(key) is int else key: item for key, item in table.items()}

"""Runs the canonical solution of an EvalPlus problem once, so that no sample's test has to.

For each call, it records a line with the result's digest, 1 if that has only floats, and the seconds allowed.
"""

from __future__ import annotations

import hashlib
import marshal

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from accord.grader.guest.evalplus_suite import EvalPlusSuite

_MAX_SMALL_RESULT_BYTES = 1 << 20
"""With a larger result, only a trial can show that the test works in isolation."""


def compute_digest(result: Any) -> str:
    """Return the digest that ``caller.py`` gives identical data. Raises ValueError for other objects."""
    return hashlib.blake2b(marshal.dumps(result, 2), digest_size=12).hexdigest()


def record(suites: dict[str, EvalPlusSuite], *, is_predictable: bool) -> dict[str, Any]:
    """Return the fields of a ``Recording``. Raises an error unless digests can stand for the results.

    ``is_predictable`` says that the solution is deterministic, and that an empty program gives no result.
    """
    results: dict[str, list[str]] = {}
    can_be_sent = True
    refuses_none = False
    for name, suite in suites.items():
        lines = results[name] = []
        for arguments, expected, seconds in suite.calls():
            size = _measure_plain_result(suite, arguments, expected)
            can_be_sent &= size <= _MAX_SMALL_RESULT_BYTES and not suite.wants_only_presence
            refuses_none = refuses_none or _refuses_none(suite, arguments, expected)
            has_only_floats = suite.has_only_floats(expected)
            lines.append(f"{compute_digest(expected)} {has_only_floats:d} {seconds:.4g}")

        # In a sample's test, the solution gets only some of the calls.
        if lines and not lines[0].startswith(compute_digest(next(suite.calls())[1])):
            raise ValueError("The results cannot be recorded, because earlier calls change them.")

    return {"results": results, "is_conclusive": is_predictable and can_be_sent and refuses_none}


def _measure_plain_result(suite: EvalPlusSuite, arguments: list[Any], expected: Any) -> int:
    """Return the bytes of a result. Raises ValueError unless a copy of it would be accepted."""
    data = marshal.dumps(expected, 2)
    copy = marshal.loads(data)  # noqa: S302 - our own bytes
    # marshal turns some objects, such as NumPy's, into bytes.
    if [copy] != [expected] or not suite.accepts(arguments, copy, expected):
        raise ValueError("The results cannot be recorded.")
    return len(data)


def _refuses_none(suite: EvalPlusSuite, arguments: list[Any], expected: Any) -> bool:
    try:
        return not suite.accepts(arguments, None, expected)
    except TypeError:
        return True

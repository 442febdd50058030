"""Runs the canonical solution of an EvalPlus problem once, so that no sample's test has to.

For each call, it records a line with the result's digest, 1 if that has only floats, the seconds allowed,
and the marshalled result in hexadecimal if it is tiny.
"""

from __future__ import annotations

import marshal

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from accord.grader.guest.evalplus_suite import EvalPlusSuite

_MAX_SENT_BYTES = 1 << 20
"""If the results are larger together, only a trial can show that the test works in isolation."""
_MAX_KEPT_BYTES = 32
"""Right floats are often not identical, and a slow solution should not have to compute them again."""
_CONTAINERS = frozenset((list, tuple, set, frozenset, dict))


def record(suites: dict[str, EvalPlusSuite], *, is_predictable: bool) -> dict[str, Any]:
    """Return the fields of a ``Recording``. Raises an error unless digests can stand for the results.

    ``is_predictable`` says that the solution is deterministic, and that an empty program gives no result.
    """
    results: dict[str, list[str]] = {}
    total_bytes = 0
    refuses_none = False
    for name, suite in suites.items():
        lines = results[name] = []
        for arguments, expected, seconds in suite.calls():
            data = _dump_plain_result(suite, arguments, expected)
            total_bytes += len(data)
            refuses_none = refuses_none or _refuses_none(suite, arguments, expected)

            digest = suite.compute_digest(expected)
            kept = data.hex() if len(data) <= _MAX_KEPT_BYTES else ""
            lines.append(f"{digest} {suite.has_only_floats(expected):d} {seconds:.4g} {kept}")

        # A sample keeps its state from one suite to the next, and the solution does not.
        if lines and not lines[0].startswith(suite.compute_digest(next(suite.calls())[1])):
            raise ValueError("The results cannot be recorded, because earlier calls change them.")

    has_matches = any(suite.wants_only_presence for suite in suites.values())
    can_be_sent = total_bytes <= _MAX_SENT_BYTES and not has_matches
    return {"results": results, "is_conclusive": is_predictable and can_be_sent and refuses_none}


def _dump_plain_result(suite: EvalPlusSuite, arguments: list[Any], expected: Any) -> bytes:
    """Return a marshalled result. Raises ValueError unless a copy of it would be accepted."""
    data = marshal.dumps(expected, 2)
    copy = marshal.loads(data)  # noqa: S302 - our own bytes
    # marshal turns any buffer into bytes, so an array would have the digest of bytes that it does not equal.
    if _has_bytes([copy]) or [copy] != [expected] or not suite.accepts(arguments, copy, expected):
        raise ValueError("The results cannot be recorded.")
    return data


def _has_bytes(container: Any) -> bool:
    items = [*container, *container.values()] if type(container) is dict else container
    types = set(map(type, items))
    if bytes in types or types.isdisjoint(_CONTAINERS):
        return bytes in types
    return any(_has_bytes(item) for item in items if type(item) in _CONTAINERS)


def _refuses_none(suite: EvalPlusSuite, arguments: list[Any], expected: Any) -> bool:
    try:
        return not suite.accepts(arguments, None, expected)
    except TypeError:
        return True

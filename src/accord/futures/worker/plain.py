"""Encodes plain values, such as numbers, strings and built-in containers, as JSON.

Unlike a pickle, the encoding names no class and has no references, so untrusted data is safe to decode.
"""

from __future__ import annotations

import base64
import json
from collections import Counter
from collections.abc import Callable
from typing import Any

_MAX_EQUAL_HASHES = 256
"""The most keys with the same hash in one dict or set. Integers have predictable hashes, and many
equal ones make a dict or set take quadratic time.
"""


def encode(value: object) -> bytes:
    """Return the value with each subclass as its base. Raises TypeError if a part of it is not plain.

    >>> value = {(1, 2.5): [None, True, "a", b"b", {3j}, frozenset(), -(10**5000)]}
    >>> decode(encode(value)) == value
    True
    """
    return json.dumps(_to_json(value)).encode()


def _to_json(value: Any) -> Any:
    if isinstance(value, int) and value.bit_length() > 64:  # Python limits decimal digits
        return {"int": hex(value)}
    if value is None or isinstance(value, int | float | str):
        return value
    if isinstance(value, list):
        return [*map(_to_json, value)]
    if isinstance(value, dict):
        return {"dict": [[*map(_to_json, item)] for item in value.items()]}
    if isinstance(value, bytes):
        return {"bytes": base64.b64encode(value).decode()}
    if isinstance(value, complex):
        return {"complex": [value.real, value.imag]}
    for kind in (tuple, set, frozenset):
        if isinstance(value, kind):
            return {kind.__name__: [*map(_to_json, value)]}
    if getattr(value, "shape", None) == ():  # a scalar of NumPy
        return _to_json(value.item())
    raise TypeError(
        f"With untrusted=True, a result cannot contain a {type(value).__name__}. Return None, bool, "
        "numbers, str, bytes, list, tuple, set or dict."
    )


def decode(data: bytes) -> Any:
    """Return the value in untrusted data. Raises ValueError."""
    try:
        return json.loads(data, object_hook=_from_json)
    except (TypeError, LookupError, OverflowError, RecursionError) as error:
        raise ValueError(type(error).__name__) from None


def _from_json(tagged: dict[str, Any]) -> Any:
    ((kind, content),) = tagged.items()
    if kind in ("dict", "set", "frozenset"):
        keys = (key for key, _ in content) if kind == "dict" else content
        if max(Counter(hex(hash(key)) for key in keys).values(), default=0) > _MAX_EQUAL_HASHES:
            raise ValueError("too many keys have the same hash")
    return _BUILDERS[kind](content)


_BUILDERS: dict[str, Callable[[Any], Any]] = {
    **{kind.__name__: kind for kind in (dict, tuple, set, frozenset)},
    "int": lambda digits: int(digits, 16),
    "bytes": base64.b64decode,
    "complex": lambda parts: complex(*parts),
}

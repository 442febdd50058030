"""Converts what callers pass, such as NumPy arrays, generators and paths, to the JSON of a request.

Other libraries' objects are recognized by their methods, so that none of them has to be imported.
"""

from __future__ import annotations

import base64
import datetime
import enum
import math
import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, SupportsFloat

from accord.client.errors import Invalid

FieldPath = tuple[str | int, ...]
"""A place in a request, such as ``("cases", 0, "stdin")``."""

_CONTENT_FIELDS = frozenset(
    {"source", "zip", "data", "stdin", "expected", "test", "text", "statement"}
)
_FILE_MAPPING_FIELDS = frozenset(
    {"files", "read_only_files", "checker_files", "attachments", "pictures"}
)
_USER_KEYED_FIELDS = frozenset({"env", "labels", "options", "parameters", "schema"})
"""The user chooses the keys in these fields, so a key such as ``data`` has no special meaning there."""


def to_json_value(value: object, path: FieldPath = ()) -> Any:
    r"""Convert the value at ``path`` to JSON types recursively.

    In a field that holds a file's content, a ``Path`` stands for the bytes of that file. Elsewhere it is
    text. Raises Invalid, naming the field, and OSError if a file cannot be read.

    >>> to_json_value({"args": (Path(name) for name in "ab"), "stdin": "\ud800"})
    {'args': ['a', 'b'], 'stdin': {'base64': '7aCA'}}
    """
    if value is None or type(value) in (int, bool) or (type(value) is str and value.isascii()):
        return value

    value = to_builtin(value)
    if isinstance(value, Mapping):
        # A table gives each row all columns, with None where a test case has no value.
        is_case = path[-2:-1] == ("cases",)
        return {
            _convert_key(key, path): to_json_value(item, (*path, key))
            for key, item in value.items()
            if item is not None or not is_case
        }

    if isinstance(value, os.PathLike):
        value = Path(value).read_bytes() if _is_content(path) else os.fsdecode(value)
    if isinstance(value, bytes):
        return _encode_content(value)
    if isinstance(value, str):
        return _convert_text(value, path)
    if isinstance(value, Iterable):
        return [to_json_value(item, (*path, index)) for index, item in enumerate(value)]
    return _convert_scalar(value, path)


def to_builtin(value: Any) -> Any:
    """Return an array, a table or a scalar of NumPy, pandas, Arrow or PyTorch as a list, a dictionary or
    a plain value. Other values are unchanged, and so are nested ones.
    """
    if type(value) in (dict, list, str, float) or isinstance(value, Mapping):
        return value
    if isinstance(value, bytearray | memoryview):
        return bytes(value)
    if hasattr(value, "iterrows"):  # a DataFrame, which would iterate over its column names
        return value.to_dict("records")
    if hasattr(value, "tolist") and hasattr(value, "keys"):  # a Series: a row or a column
        is_row = len(value) > 0 and all(isinstance(label, str) for label in value.index)
        return value.to_dict() if is_row else value.tolist()
    if getattr(getattr(value, "dtype", None), "kind", "") in ("m", "M") and not value.shape:
        value = value.astype(f"{value.dtype.kind}8[us]")  # nanoseconds would become an integer
    for method in ("tolist", "to_pylist", "as_py"):
        if hasattr(value, method):
            return getattr(value, method)()
    return value.value if isinstance(value, enum.Enum) else value


def encode_text(text: str) -> bytes:
    """Encode text as UTF-8. A lone surrogate is passed through, so that its program gets a verdict."""
    return text.encode("utf-8", "surrogatepass")


def encode_base64(data: bytes) -> dict[str, str]:
    """Return the API's form of binary content."""
    return {"base64": base64.b64encode(data).decode()}


def _encode_content(data: bytes) -> str | dict[str, str]:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return encode_base64(data)


def _convert_text(text: str, path: FieldPath) -> str | dict[str, str]:
    try:
        text.encode()
    except UnicodeEncodeError:
        if _is_content(path):
            return encode_base64(encode_text(text))
        advice = "Remove it, or pass the text as a source file or as stdin."
        raise _make_error(path, f"is not valid UTF-8: it has a lone surrogate. {advice}") from None
    return text


def _convert_key(key: object, path: FieldPath) -> str:
    name = to_json_value(key)
    if not isinstance(name, str | int):
        raise _make_error(path, f"has the key {key!r}. Use a string.")
    return str(name)


def _convert_scalar(value: object, path: FieldPath) -> object:
    if value is None or isinstance(value, int):
        return value
    if isinstance(value, datetime.date):
        return value.isoformat()
    if isinstance(value, datetime.timedelta):
        return value.total_seconds()
    if not isinstance(value, SupportsFloat):
        kind = type(value).__name__
        raise _make_error(path, f"has the type {kind}. Pass text, a number, a list or a mapping.")
    if not math.isfinite(number := float(value)):
        # Not treated as omitted: pandas also reads an empty text and "NA" as NaN.
        raise _make_error(path, f"is {number}. Give it a value, or leave it out.")
    # A row of numbers has only floats if one of them is a float, but a number of bytes must be an integer.
    return int(number) if path[-2:-1] == ("limits",) and number.is_integer() else number


def _is_content(path: FieldPath) -> bool:
    if not path or not _USER_KEYED_FIELDS.isdisjoint(path[:-1]):
        return False
    return path[-1] in _CONTENT_FIELDS or not _FILE_MAPPING_FIELDS.isdisjoint(path[-2:-1])


def _make_error(path: FieldPath, problem: str) -> Invalid:
    field = ".".join(map(str, path))
    return Invalid(f"{field or 'The request'} {problem}", code="invalid", field=field or None)

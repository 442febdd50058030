"""Decodes values that data sets store as strings: JSON, Python literals and compressed pickles."""

from __future__ import annotations

import ast
import base64
import itertools
import json
import pickle
import pickletools
import re
import zlib
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from accord.core.model.limits import MIB
from accord.core.model.units import format_size
from accord.grader import python_source
from accord.grader.errors import DataError

_COMPRESSED_PATTERN = re.compile(r"e[AFJN][A-Za-z0-9+/]{10,}={0,2}")
"""Base64 that starts with one of zlib's headers."""
_ENCODED_PATTERN = re.compile(r'\s*["\[{]')
MAX_PARSED_CHARS = 256 << 10
"""Parsing Python takes about 500 bytes for each character outside of strings."""
_STRING_PATTERN = re.compile(r"""(?<!\w)(?:"(?:[^"\\\n]|\\.)*+"?|'(?:[^'\\\n]|\\.)*+'?)""")
MAX_INTEGER_DIGITS = 200_000
_SAFE_INTEGER_DIGITS = 640
"""The lowest limit on digits that a Python process can have."""
_MAX_CONVERTED_DEPTH = 50
_SCALAR_TYPES = frozenset((str, int, float, bool, type(None)))
_BASE_EXPANDED_BYTES = 64 * MIB
_MAX_EXPANSION_FACTOR = 100
_MAX_EXPANDED_BYTES = 2048 * MIB
_OBJECT_BYTES = {b",": 8, b'"': 32, b"[": 64, b"{": 192}
"""Roughly the memory that parsing JSON takes for each of these characters."""
_MAX_PICKLE_OPCODES = 1000
_STRING_OPCODES = ("UNICODE", "SHORT_BINUNICODE", "BINUNICODE", "BINUNICODE8")
_FRAMING_OPCODES = ("PROTO", "FRAME", "MEMOIZE", "PUT", "BINPUT", "STOP")
_DICTIONARY_OPCODES = ("EMPTY_DICT", "MARK", "SETITEM", "SETITEMS")


def load_json(text: str | bytes, build_object: Callable[[list[Any]], Any] | None = None) -> Any:
    """Parse JSON, with NaN and with long integers. Raises DataError, ValueError or RecursionError.

    >>> load_json("1" + "0" * 5000) == 10**5000
    True
    """
    try:
        return json.loads(text, object_pairs_hook=build_object)
    except json.JSONDecodeError:
        raise
    except ValueError:
        return json.loads(text, parse_int=_parse_long_integer, object_pairs_hook=build_object)


def _parse_long_integer(digits: str) -> int:
    """Convert digits piecewise, because Python's limit on them belongs to the caller's process."""
    if len(digits) <= _SAFE_INTEGER_DIGITS:
        return int(digits)
    if len(digits) > MAX_INTEGER_DIGITS:
        raise DataError(f"An integer has more than {MAX_INTEGER_DIGITS:,} digits. Remove its test.")
    if digits.startswith("-"):
        return -_parse_long_integer(digits[1:])
    half = len(digits) // 2
    return int(_parse_long_integer(digits[:-half]) * 10**half + _parse_long_integer(digits[-half:]))


def decode_text(value: Any) -> Any:
    """Return what a string of JSON or a Python literal encodes. Any other value is returned unchanged.

    >>> decode_text('{"a": null}'), decode_text("{'a': None}"), decode_text("[f(n) for n in ns]")
    ({'a': None}, {'a': None}, '[f(n) for n in ns]')
    """
    if not isinstance(value, str) or not _ENCODED_PATTERN.match(value):
        return value
    with suppress(ValueError, RecursionError):  # it is not JSON
        return decode_text(load_json(value))
    if len(_STRING_PATTERN.sub("s", value)) <= MAX_PARSED_CHARS:
        match python_source.parse(value.strip()).body:
            case [ast.Expr(value=ast.List() | ast.Dict() as literal)]:
                with suppress(ValueError, TypeError):  # it is code
                    return ast.literal_eval(literal)
    return value


def is_compressed(value: object) -> bool:
    return isinstance(value, str) and _COMPRESSED_PATTERN.fullmatch(value) is not None


def decompress(text: str) -> str | dict[str, str]:
    """Decode base64 of zlib of a text or a pickle, as in LiveCodeBench. Raises DataError."""
    max_bytes = min(_BASE_EXPANDED_BYTES + _MAX_EXPANSION_FACTOR * len(text), _MAX_EXPANDED_BYTES)
    decompressor = zlib.decompressobj()
    try:
        data = decompressor.decompress(base64.b64decode(text), max_bytes + 1)
        object_bytes = sum(data.count(char) * size for char, size in _OBJECT_BYTES.items())
        if max(len(data), object_bytes) > max_bytes:
            raise DataError(
                f"A compressed field expands to more than {format_size(max_bytes)}. "
                "If you trust the file, store that field as plain JSON."
            )
        if not decompressor.eof:
            raise DataError("A compressed field is cut off. Download the file again.")
        return _read_pickled_strings(data) if data.endswith(pickle.STOP) else data.decode()
    except (ValueError, zlib.error) as error:
        raise DataError(f"A compressed field cannot be read: {error}.") from error


def _read_pickled_strings(data: bytes) -> str | dict[str, str]:
    """Return a pickle's string, or its dictionary of strings. Raises ValueError.

    The pickle is only scanned. Even an unpickler that runs no code allocates as much as the data asks for.
    """
    strings = []
    for opcode, argument, _ in itertools.islice(pickletools.genops(data), _MAX_PICKLE_OPCODES):
        if opcode.name in _STRING_OPCODES:
            strings.append(str(argument))
        elif opcode.name not in _FRAMING_OPCODES + _DICTIONARY_OPCODES:
            break
        elif opcode.name == "STOP":
            pairs = zip(strings[::2], strings[1::2], strict=True)
            return strings[0] if len(strings) == 1 else dict(pairs)
    raise ValueError("its pickle has more than strings. Store that field as JSON")


def to_builtins(value: Any, depth: int = 0) -> Any:
    """Return a value with lists and dictionaries in place of NumPy's, pandas' and pydantic's objects."""
    if type(value) in _SCALAR_TYPES:  # NumPy has subclasses of some
        return value
    if depth > _MAX_CONVERTED_DEPTH:  # a model can nest the arguments of a tool call without end
        return value
    if type(value).__name__ == "NAType":  # the null of pandas, which cannot even be compared
        return None
    if isinstance(value, Mapping):
        return {key: to_builtins(item, depth + 1) for key, item in value.items()}
    if isinstance(value, list):
        if _SCALAR_TYPES.issuperset(map(type, value)):  # an argument can have a million numbers
            return list(value)
        return [to_builtins(item, depth + 1) for item in value]
    for method in ("model_dump", "to_dict", "tolist"):
        if hasattr(value, method):
            return to_builtins(getattr(value, method)(), depth + 1)
    return value


def convert[T](value: object, kind: type[T], name: str = "") -> T:
    """Return a row, or its field ``name``, as ``kind``. Raises DataError, naming the field."""
    try:
        return msgspec.convert(value, kind)
    except (msgspec.ValidationError, UnicodeEncodeError) as error:
        message = f"{str(error).replace('$.', '')}."
        raise DataError(f"{name}: {message}" if name else message) from error

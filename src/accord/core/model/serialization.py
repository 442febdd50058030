"""Write structs down as documents, and check the bounds of their fields.

Stores and the wire have the same documents: msgpack maps by field name. Unknown fields are passed over
and absent ones take their defaults, so documents of a neighbouring version are read. ``FORMAT`` rises
when that is not enough. The documents of tasks leave out defaults, which makes them less than half as long.

A bound stands at its field, ``Annotated[int, bound(minimum=1)]``, in the words of JSON Schema. The schema of
the API shows it, and ``check_bounds`` checks it. msgspec's own ``Meta(ge=1)`` would also be checked whenever
a stored document is read: a task that another version of Accord took by a wider bound could not be read any
more.
"""

from __future__ import annotations

import enum
import functools
import hashlib
import math
import re
import typing
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Generic, NamedTuple, TypeVar

import msgspec

from accord.core.model.errors import Corrupt, Invalid

FORMAT = 1

T = TypeVar("T")
_Map = dict[str, Any]

_SCALARS = frozenset({str, int, float, bool, type(None)})
_encoder = msgspec.msgpack.Encoder()


def encode(value: object) -> bytes:
    """``value``, a struct of the core or ports, as msgpack."""
    return _encoder.encode(value)


class Reader(Generic[T]):
    """Reads documents of one type. Make it at import: two threads that do so at once crash msgspec."""

    def __init__(self, type_: type[T]) -> None:
        self.type = type_
        self._decoder = msgspec.msgpack.Decoder(type_)

    def __call__(self, data: bytes) -> T:
        """The value that ``data`` spells. Raises Corrupt."""
        try:
            return self._decoder.decode(data)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise Corrupt(f"Not a readable {self.type.__name__}: {error}") from error


def plain(value: Any, leaf: Callable[[Any], Any], *, brief: bool = False) -> Any:
    """Return a value as JSON has it. ``leaf`` may replace structs; ``brief`` leaves out defaults."""
    if isinstance(value, msgspec.Struct):
        found = leaf(value)
        return _fields(value, leaf, brief=brief) if found is None else found
    if isinstance(value, (tuple, list)):
        return [plain(inner, leaf, brief=brief) for inner in value]
    if isinstance(value, Mapping):
        return {key: plain(inner, leaf, brief=brief) for key, inner in value.items()}
    return value.value if isinstance(value, enum.Enum) else value


def _fields(value: msgspec.Struct, leaf: Callable[[Any], Any], *, brief: bool) -> _Map:
    config = value.__struct_config__
    found: _Map = {config.tag_field: config.tag} if config.tag_field else {}
    found |= msgspec.structs.asdict(value)
    for field in _fields_of(type(value)) if brief else ():
        if found[field.name] in (field.default, {}):
            del found[field.name]
    for name, inner in found.items():
        if type(inner) not in _SCALARS:
            found[name] = plain(inner, leaf, brief=brief)
    return found


@functools.cache
def _fields_of(type_: type[msgspec.Struct]) -> tuple[msgspec.structs.FieldInfo, ...]:
    """Cached, since msgspec works out all type hints anew each time."""
    return msgspec.structs.fields(type_)


def shape_of(type_: type) -> str:
    """Return a short text that tells which fields a type and its parts have in this version."""
    parts = msgspec.json.schema(type_)["$defs"]
    fields = {
        name: sorted(part["properties"]) for name, part in parts.items() if "properties" in part
    }
    return hashlib.sha256(msgspec.json.encode(fields, order="sorted")).hexdigest()[:12]


def carry(changed: bytes, stored: bytes, read: Reader[Any]) -> tuple[bytes, bool]:
    """``changed``, and what ``stored``, the document that it replaces, holds beyond its type: fields
    that another version of Accord wrote. Second, whether there are such.

    They stay with what they belong to: with the document itself, with each part that has a number of
    its own (a replica), and within whatever did not change.
    """
    known = msgspec.msgpack.decode(encode(read(stored)))
    there = msgspec.msgpack.decode(stored)
    new = msgspec.msgpack.decode(changed)
    whole = _with_unknown(new, there, known)
    return (changed, False) if whole == new else (encode(whole), True)


def _with_unknown(new: _Map, there: _Map, known: _Map) -> _Map:
    """``there`` is what is stored, ``known`` what could be read of it, ``new`` what takes its place."""
    beyond = {name: value for name, value in there.items() if name not in known}
    return beyond | {
        name: _part(value, there[name], known[name]) if name in there and name in known else value
        for name, value in new.items()
    }


def _part(new: Any, there: Any, known: Any) -> Any:
    if isinstance(new, dict) and new == known:
        return _with_unknown(new, there, known)
    if not (isinstance(new, list) and isinstance(known, list)):
        return new
    former = {_name(at, k): (t, k) for at, (t, k) in enumerate(zip(there, known, strict=True))}
    return [
        _element(part, *former[_name(at, part)]) if _name(at, part) in former else part
        for at, part in enumerate(new)
    ]


def _element(new: Any, there: Any, known: Any) -> Any:
    return _with_unknown(new, there, known) if _is_numbered(new) else _part(new, there, known)


def _name(at: int, part: Any) -> Any:
    """Return what tells an element of a list from the others: its number, else its place."""
    return part["number"] if _is_numbered(part) else at


def _is_numbered(part: Any) -> bool:
    return isinstance(part, dict) and "number" in part


_KEY = "bound"


def bound(**words: Any) -> msgspec.Meta:
    """Return what bounds a field: ``minimum``, ``exclusiveMinimum``, ``maximum``, ``enum``, ``pattern``,
    ``minLength``, ``maxLength``, ``minItems``, ``maxItems``, ``maxProperties``. A word says nothing of
    values of another type.
    """
    return msgspec.Meta(extra={_KEY: words})


def bounds_of(type_: type[msgspec.Struct]) -> Mapping[str, Mapping[str, Any]]:
    return {field.name: field.words for field in _plan(type_) if field.words}


def check_bounds(value: msgspec.Struct, path: str = "", *, deep: bool = True) -> None:
    """Check the fields of a struct, and of those within it if ``deep``. Raises Invalid, naming the path."""
    for name, words, nested, default in _plan(type(value)):
        found = getattr(value, name)
        if found is None or found == default:
            continue
        if words:
            _check(f"{path}{name}", words, found)
        if nested and deep:
            _check_within(found, f"{path}{name}")


def _check_within(value: Any, path: str) -> None:
    if isinstance(value, msgspec.Struct):
        check_bounds(value, f"{path}.")
    elif isinstance(value, tuple):
        for number, inner in enumerate(value):
            _check_within(inner, f"{path}.{number}")
    elif isinstance(value, dict):
        for key, inner in value.items():
            _check_within(inner, f"{path}.{key}")


def finite(seconds: float) -> float:
    """Return ``seconds`` where it is a number, else 0: waits of callers, of whom some send NaN."""
    return seconds if math.isfinite(seconds) else 0.0


class _Field(NamedTuple):
    name: str
    words: Mapping[str, Any]
    nested: bool
    """True if it may hold structs with bounds of their own."""
    default: Any


@functools.cache
def _plan(type_: type[msgspec.Struct]) -> tuple[_Field, ...]:
    """The fields that are to be looked at."""
    found = []
    for field in msgspec.structs.fields(type_):
        words: dict[str, Any] = {}
        for part in _parts(field.type):
            if isinstance(part, msgspec.Meta):
                words |= (part.extra or {}).get(_KEY, {})
        nested = any(_is_bounded(part) for part in _parts(field.type))
        if words or nested:
            default = {} if field.default_factory is dict else field.default
            found.append(_Field(field.name, words, nested, default))
    return tuple(found)


def _is_bounded(type_: Any) -> bool:
    return isinstance(type_, type) and issubclass(type_, msgspec.Struct) and bool(_plan(type_))


def _parts(type_: Any) -> Iterator[Any]:
    yield type_
    inner = typing.get_args(type_)
    for part in inner:
        yield from _parts(part)


def _check(path: str, words: Mapping[str, Any], value: Any) -> None:
    for word, wanted in words.items():
        kind, holds, _ = _WORDS[word]
        if isinstance(value, kind) and not holds(value, wanted):
            raise Invalid(f"{path} {_told(word, words)}.", field=path)


def _told(word: str, words: Mapping[str, Any]) -> str:
    if {"minimum", "maximum"} <= words.keys() and word in {"minimum", "maximum"}:
        return f"must lie between {words['minimum']} and {words['maximum']}"
    return _WORDS[word][2](words[word])


_Holds = Callable[[Any, Any], bool]
_WORDS: Mapping[str, tuple[Any, _Holds, Callable[[Any], str]]] = {
    "minimum": (
        (int, float),
        lambda value, least: least <= value < math.inf,  # a NaN fails this too
        lambda least: f"must be a number of at least {least}",
    ),
    "exclusiveMinimum": (
        (int, float),
        lambda value, least: least < value < math.inf,
        lambda least: f"must be a number over {least}",
    ),
    "maximum": (
        (int, float),
        lambda value, most: value <= most,
        lambda most: f"must be at most {most}",
    ),
    "enum": (
        str,
        lambda value, known: value in known,
        lambda known: f"must be one of {', '.join(filter(None, known))}",
    ),
    "pattern": (
        str,
        lambda value, pattern: re.search(pattern, value) is not None,
        lambda pattern: f"must match {pattern}",
    ),
    "minLength": (
        str,
        lambda value, least: len(value) >= least,
        lambda least: "must not be empty" if least == 1 else f"needs {least} characters or more",
    ),
    "maxLength": (
        str,
        lambda value, most: len(value) <= most,
        lambda most: f"takes at most {most} characters",
    ),
    "minItems": (
        tuple,
        lambda value, least: len(value) >= least,
        lambda least: f"needs {least} or more",
    ),
    "maxItems": (
        tuple,
        lambda value, most: len(value) <= most,
        lambda most: f"takes at most {most}",
    ),
    "maxProperties": (
        dict,
        lambda value, most: len(value) <= most,
        lambda most: f"takes at most {most}",
    ),
}
"""By word: the types that it speaks of, whether a value holds to it, and how that is told."""

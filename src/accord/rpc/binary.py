"""Thrift's strict binary protocol: values become bytes in one pass, and bytes values, within bounds.

thriftpy2's reader trusts every length and count that it is sent: megabytes become hundreds of megabytes.
This one checks and counts. A *shape* is the Python source that writes and reads one type; ``codec`` puts
together those of ours. Each struct becomes two functions, as with ``dataclasses``, because a call for each
field takes three times as long. The source comes from the definition alone, never from a message.
"""

from __future__ import annotations

import itertools
import mmap
import struct
from collections.abc import Callable, Mapping, Sequence
from textwrap import indent
from typing import Any, NamedTuple

import msgspec
from thriftpy2.thrift import TMessageType, TType

from accord.core.model.errors import Invalid, TooLarge

ELEMENTS = 65_536
"""The most fields, list elements and map entries of one request. The largest report of an executor
with hundreds of slots stays far below it; as the smallest objects they take some 10 MB."""
TEXT = 64 << 10
"""The longest text of a request, in bytes. Ours are names and messages; output is binary."""
NAME = 64
"""Bytes of a method's name that are looked at."""
DEPTH = 32
"""Levels to which structs and containers may nest in a field that is not known."""

CALL, REPLY, EXCEPTION = TMessageType.CALL, TMessageType.REPLY, TMessageType.EXCEPTION
UNKNOWN_METHOD = 1
"""The kind of a TApplicationException after which the connection is as good as before."""

Frame = bytes | mmap.mmap

_VERSION = 0x80010000
_FIXED: dict[int, struct.Struct] = {
    TType.BOOL: struct.Struct("!?"),
    TType.BYTE: struct.Struct("!b"),
    TType.DOUBLE: struct.Struct("!d"),
    TType.I16: struct.Struct("!h"),
    TType.I32: struct.Struct("!i"),
    TType.I64: struct.Struct("!q"),
}
_I32 = _FIXED[TType.I32]
_LENGTH = struct.Struct("!I")
"""Without a sign, so that a negative length lies beyond the end."""
_BEGIN = struct.Struct("!II")
_FIELD = struct.Struct("!bh")
_LIST = struct.Struct("!bi")
_MAP = struct.Struct("!bbi")
_BEYOND = "a length beyond the end of the message"


class Malformed(Exception):
    """The bytes are not a message. What follows on that connection cannot be trusted either."""


class BadValue(Exception):
    """A value cannot be taken; ``bound`` is what it exceeds. It gathers the path on its way out."""

    def __init__(self, why: str, bound: int = 0) -> None:
        super().__init__(why)
        self.bound = bound
        self.path = ""

    def within(self, name: str) -> BadValue:
        dot = "." if self.path and not self.path.startswith("[") else ""
        self.path = f"{name}{dot}{self.path}"
        return self


class Header(msgspec.Struct, frozen=True):
    """The beginning of every message."""

    name: str
    kind: int
    sequence: int


class Shape(NamedTuple):
    """Thrift's number of a type, and the statements that write and read it."""

    kind: int
    put: str
    """Adds ``value`` to the bytearray ``out``."""
    take: str
    """Sets ``value`` from ``data``, and moves the position ``at`` past it."""
    functions: tuple[str, str] = ("", "")
    """Of a struct or container: the names of the two functions that these statements call."""


class ThriftReader:
    """Reads one message, whole in memory, from its beginning to its end. Raises Malformed."""

    __slots__ = ("_at", "_data", "elements", "header", "text")

    def __init__(self, data: Frame, elements: int = ELEMENTS, text: int = TEXT) -> None:
        try:
            version, size = _BEGIN.unpack_from(data)
            if version & 0xFFFFFF00 != _VERSION:
                raise Malformed("not Thrift's strict binary protocol")
            (sequence,) = _I32.unpack_from(data, 8 + size)
        except struct.error:
            raise Malformed(_BEYOND) from None
        name = data[8 : 8 + min(size, NAME)].decode("utf-8", "replace")
        self.header = Header(name, version & 0xFF, sequence)
        self._data = data
        self._at = 12 + size
        self.elements = elements
        """So many may still come."""
        self.text = text

    def last(self, shape: Shape) -> Any:
        """Return the message's one struct. Raises TooLarge, and Invalid with the path of the field."""
        try:
            value, at = _names[shape.functions[1]](self, self._data, self._at)
        except (IndexError, struct.error):
            raise Malformed(_BEYOND) from None
        except BadValue as bad:
            if bad.bound:
                raise TooLarge(f"{bad.path}: {bad}", bound=bad.bound) from bad
            raise Invalid(f"{bad.path}: {bad}", field=bad.path) from bad
        if at != len(self._data):
            raise Malformed(f"{len(self._data) - at} bytes too many")
        return value

    def count(self, elements: int) -> None:
        if elements < 0:
            raise Malformed("a negative count")
        self.elements -= elements
        if self.elements < 0:
            raise TooLarge(
                f"A message may have {ELEMENTS} elements (fields, list elements, map entries) "
                "at most. Send it in parts.",
                bound=ELEMENTS,
            )

    def too_long(self, size: int, end: int, bound: int) -> Exception:
        if end > len(self._data):
            return Malformed(_BEYOND)
        return BadValue(f"It has {size} bytes; at most {bound} are allowed.", bound)

    def pass_over(self, at: int, known: Mapping[int, WireField], depth: int = DEPTH) -> int:
        """Return where the field ends that begins there. One that is known has a wrong type."""
        kind, number_ = _FIELD.unpack_from(self._data, at)
        self.count(1)
        if field := known.get(number_):
            raise _other(kind, field.shape.kind).within(field.wire)
        return self._skip(at + 3, kind, depth)

    def _skip(self, at: int, kind: int, depth: int) -> int:
        if depth <= 0:
            raise Malformed(f"nested deeper than {DEPTH}")
        if kind in _FIXED:
            return at + _FIXED[kind].size
        if kind == TType.STRING:
            return at + 4 + int(_LENGTH.unpack_from(self._data, at)[0])
        if kind == TType.STRUCT:
            while self._data[at]:
                at = self.pass_over(at, {}, depth - 1)
            return at + 1
        if kind not in (TType.LIST, TType.SET, TType.MAP):
            raise Malformed(f"no type {kind}")
        head = _MAP if kind == TType.MAP else _LIST
        *kinds, count = head.unpack_from(self._data, at)
        self.count(count)
        at += head.size
        for inner in kinds * count:
            at = self._skip(at, inner, depth - 1)
        return at


def write(name: str, kind: int, sequence: int, shape: Shape, value: Any) -> bytes:
    """Return a message of that one struct. Raises Invalid where a value does not fit its field."""
    raw = name.encode()
    out = bytearray(_BEGIN.pack(_VERSION | kind, len(raw)) + raw + _I32.pack(sequence))
    try:
        _names[shape.functions[0]](out, value)
    except (struct.error, ValueError, OverflowError, AttributeError, TypeError) as error:
        raise Invalid(f"A value of {name} cannot be sent: it does not fit its field.") from error
    return bytes(out)


def _other(found: object, expected: object) -> BadValue:
    return BadValue(f"It has Thrift's type {found}, not {expected}.")


def _too_many(count: int, most: int) -> Invalid:
    return Invalid(f"{count} are too many at once; at most {most} are allowed.", most=most)


# -- shapes --------------------------------------------------------------------------------

_names: dict[str, Any] = {"BadValue": BadValue, "other": _other, "too_many": _too_many}
"""The globals of the source."""
_numbers = itertools.count()


def _name(thing: object) -> str:
    """Return a name by which the source can use it."""
    name = f"g{next(_numbers)}"
    _names[name] = thing
    return name


def _function(parameters: str, body: str) -> str:
    """Return the name of a new function. It is compiled at its first call: a process needs few."""

    def first(*arguments: Any) -> Any:
        source = f"def {name}({parameters}):\n{_in(body)}"
        exec(compile(source, "<thrift>", "exec"), _names)  # noqa: S102 - see the module's docstring
        return _names[name](*arguments)

    name = _name(first)
    return name


def _in(source: str, levels: int = 1) -> str:
    return indent(source, "    " * levels)


def _called(kind: int, put: str, take: str) -> Shape:
    """Return a shape that has functions of its own, with these bodies."""
    writer, reader = _function("out, value", put), _function("reader, data, at", take)
    take = f"value, at = {reader}(reader, data, at)"
    return Shape(kind, f"{writer}(out, value)", take, (writer, reader))


def _through(function: Callable[[Any], Any] | None, value: str) -> str:
    return f"{_name(function)}({value})" if function else value


def number(
    kind: int, made: Callable[[Any], Any] | None = None, raw: Callable[[Any], Any] | None = None
) -> Shape:
    """Return a number or a bool. ``raw`` turns a value into it, and ``made`` back."""
    packed = _FIXED[kind]
    read = _through(made, f"{_name(packed.unpack_from)}(data, at)[0]")
    put = f"out += {_name(packed.pack)}({_through(raw, 'value')})"
    return Shape(kind, put, f"value = {read}\nat += {packed.size}")


def string(
    made: Callable[[bytes], Any] | None, raw: Callable[[Any], bytes] | None, most: int = 0
) -> Shape:
    """Return ``most`` bytes, or those of a text. ``raw`` turns a value into them, and ``made`` back."""
    bound = most or "reader.text"
    put = f"""\
value = {_through(raw, "value")}
out += {_name(_LENGTH.pack)}(len(value))
out += value"""
    take = f"""\
(size,) = {_name(_LENGTH.unpack_from)}(data, at)
at += 4 + size
if at > len(data) or size > {bound}:
    raise reader.too_long(size, at, {bound})
try:
    value = {_through(made, "data[at - size : at]")}
except UnicodeDecodeError:
    raise BadValue("It is not UTF-8.") from None"""
    return Shape(TType.STRING, put, take)


def listed(inner: Shape, made: Callable[[list[Any]], Any] | None, most: int = 0) -> Shape:
    """Return a list; of at most so many values, unless that is 0."""
    few = f"if count > {most}: raise too_many(count, {most})" if most else ""
    put = f"""\
count = len(value)
{few}
out += {_name(_LIST.pack)}({inner.kind}, count)
for value in value:
{_in(inner.put)}"""
    take = f"""\
kind, count = {_name(_LIST.unpack_from)}(data, at)
reader.count(count)
if count and kind != {inner.kind}:
    raise other(kind, {inner.kind})
{few}
at, values = at + {_LIST.size}, []
try:
    for _ in range(count):
{_in(inner.take, 2)}
        values.append(value)
except BadValue as bad:
    raise bad.within(f"[{{len(values)}}]") from None
return {_through(made, "values")}, at"""
    return _called(TType.LIST, put, take)


def mapped(key: Shape, inner: Shape) -> Shape:
    put = f"""\
out += {_name(_MAP.pack)}({key.kind}, {inner.kind}, len(value))
for value, inner in value.items():
{_in(key.put)}
    value = inner
{_in(inner.put)}"""
    take = f"""\
*kinds, count = {_name(_MAP.unpack_from)}(data, at)
reader.count(count)
if count and kinds != {[key.kind, inner.kind]}:  # an empty map may leave its types out
    raise other(kinds, {[key.kind, inner.kind]})
at, values = at + {_MAP.size}, {{}}
for _ in range(count):
{_in(key.take)}
    key = value
    try:
{_in(inner.take, 2)}
    except BadValue as bad:
        raise bad.within(str(key)) from None
    values[key] = value
return values, at"""
    return _called(TType.MAP, put, take)


class WireField(NamedTuple):
    """A field of a struct, by its number and name in the definition."""

    number: int
    wire: str
    shape: Shape
    required: bool
    name: str = ""
    """The attribute that holds it, and the keyword that takes it; empty where its place tells."""
    default: Any = None
    """What is not written, beside None, and what stands for a field that did not come."""


def structured(
    fields: Sequence[WireField],
    made: Callable[..., Any] | None = None,
    parts: Callable[[Any], Sequence[Any]] | None = None,
) -> Shape:
    """Return a struct. ``parts`` turns a value into its fields, and ``made`` back; else it is a list."""
    put = [f"whole = {_through(parts, 'value')}"]
    before, steps, after, given = [], [], [], []
    for place, field in enumerate(fields):
        head, default = _FIELD.pack(field.shape.kind, field.number), _name(field.default)
        differs = "" if field.default is None else f" and value != {default}"
        put.append(f"""\
value = whole{f".{field.name}" if field.name else [place]}
if value is not None{differs}:
    out += {head!r}
{_in(field.shape.put)}""")
        before.append(f"v{place} = {'{}' if field.default == {} else default}")
        steps.append(f"""\
if head == {head!r}:
    field, at = {field.wire!r}, at + 3
{_in(field.shape.take)}
    v{place}, count, head = value, count + 1, data[at : at + 3]""")
        if field.required:
            lacks = f"BadValue('It is required.').within({field.wire!r})"
            after.append(f"if v{place} is None: raise {lacks}")
        given.append(f"{field.name}=v{place}" if field.name else f"v{place}")
    whole = ", ".join(given)
    # One round takes all fields that come in their order, as ours do.
    loop = f"""\
while data[at]:
    count, head = 0, data[at : at + 3]
    try:
{_in(chr(10).join(steps) or "pass", 2)}
    except BadValue as bad:
        raise bad.within(field) from None
    if 0 < count <= reader.elements:
        reader.elements -= count
    elif count:
        reader.count(count)
    else:
        at = reader.pass_over(at, {_name({field.number: field for field in fields})})"""
    end = f"return {f'{_name(made)}({whole})' if made else f'[{whole}]'}, at + 1"
    take = "\n".join([*before, loop, *after, end])
    return _called(TType.STRUCT, "\n".join([*put, "out.append(0)"]), take)

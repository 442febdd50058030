"""A single-pass encoder and a size-limited decoder for Thrift's strict binary protocol.

thriftpy2's reader trusts every length and count it receives, so a few megabytes can expand to hundreds.
This one enforces limits. A ``TypeCodec`` is the Python source that encodes and decodes one type; ``codec``
builds those of Accord's types. Each struct is compiled into two functions, as ``dataclasses`` does,
because a call per field is three times slower. The source derives only from the Thrift definition, never
from a message.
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

MAX_REQUEST_ELEMENTS = 65_536
"""Counts fields, list elements and map entries. Far above the largest report of an executor with hundreds
of slots. This many minimal objects take about 10 MB.
"""
MAX_STRING_BYTES = 64 << 10
"""Strings in requests are only names and messages; output is sent as binary."""
MAX_METHOD_NAME_BYTES = 64
"""Longer names are truncated."""
MAX_SKIP_DEPTH = 32
"""The nesting limit for structs and containers in an unknown field."""

CALL, REPLY, EXCEPTION = TMessageType.CALL, TMessageType.REPLY, TMessageType.EXCEPTION
UNKNOWN_METHOD = 1
"""The TApplicationException type after which the connection remains usable."""

Frame = bytes | mmap.mmap

_PROTOCOL_VERSION = 0x80010000
_FIXED_WIDTH_TYPES: dict[int, struct.Struct] = {
    TType.BOOL: struct.Struct("!?"),
    TType.BYTE: struct.Struct("!b"),
    TType.DOUBLE: struct.Struct("!d"),
    TType.I16: struct.Struct("!h"),
    TType.I32: struct.Struct("!i"),
    TType.I64: struct.Struct("!q"),
}
_I32 = _FIXED_WIDTH_TYPES[TType.I32]
_LENGTH = struct.Struct("!I")
"""Unsigned, so that a negative length points past the end of the message."""
_MESSAGE_HEADER = struct.Struct("!II")
_FIELD_HEADER = struct.Struct("!bh")
_LIST_HEADER = struct.Struct("!bi")
_MAP_HEADER = struct.Struct("!bbi")
_TRUNCATED_MESSAGE = "a length beyond the end of the message"


class MalformedMessage(Exception):
    """The bytes are not a valid message. The connection cannot be used any further."""


class BadValue(Exception):
    """A decoded value is invalid. ``limit`` is the limit it exceeds, if any. ``path`` grows as it
    propagates.
    """

    def __init__(self, reason: str, limit: int = 0) -> None:
        super().__init__(reason)
        self.limit = limit
        self.path = ""

    def prefix_path(self, name: str) -> BadValue:
        dot = "." if self.path and not self.path.startswith("[") else ""
        self.path = f"{name}{dot}{self.path}"
        return self


class MessageHeader(msgspec.Struct, frozen=True):
    """The method name, message type and sequence number that start every message."""

    name: str
    kind: int
    sequence: int


class TypeCodec(NamedTuple):
    """A Thrift type ID, and the Python statements that encode and decode the type."""

    type_id: int
    encode_source: str
    """Appends ``value`` to the bytearray ``out``."""
    decode_source: str
    """Reads ``value`` from ``data``, and advances the offset ``at``."""
    function_names: tuple[str, str] = ("", "")
    """For a struct or container: the generated encoder and decoder that the statements call."""


class ThriftReader:
    """Decodes one message held in memory. Raises MalformedMessage."""

    __slots__ = ("_at", "_data", "elements_left", "header", "max_string_bytes")

    def __init__(
        self,
        data: Frame,
        max_elements: int = MAX_REQUEST_ELEMENTS,
        max_string_bytes: int = MAX_STRING_BYTES,
    ) -> None:
        try:
            version, size = _MESSAGE_HEADER.unpack_from(data)
            if version & 0xFFFFFF00 != _PROTOCOL_VERSION:
                raise MalformedMessage("not Thrift's strict binary protocol")
            (sequence,) = _I32.unpack_from(data, 8 + size)
        except struct.error:
            raise MalformedMessage(_TRUNCATED_MESSAGE) from None
        name = data[8 : 8 + min(size, MAX_METHOD_NAME_BYTES)].decode("utf-8", "replace")
        self.header = MessageHeader(name, version & 0xFF, sequence)
        self._data = data
        self._at = 12 + size
        self.elements_left = max_elements
        self.max_string_bytes = max_string_bytes

    def read_body(self, type_codec: TypeCodec) -> Any:
        """Decode the message's struct. Raises TooLarge, or Invalid with the path of the field."""
        try:
            value, end = _generated_globals[type_codec.function_names[1]](
                self, self._data, self._at
            )
        except (IndexError, struct.error):
            raise MalformedMessage(_TRUNCATED_MESSAGE) from None
        except BadValue as error:
            if error.limit:
                raise TooLarge(f"{error.path}: {error}", limit=error.limit) from error
            raise Invalid(f"{error.path}: {error}", field=error.path) from error
        if end != len(self._data):
            raise MalformedMessage(f"{len(self._data) - end} bytes too many")
        return value

    def consume_elements(self, count: int) -> None:
        if count < 0:
            raise MalformedMessage("a negative count")
        self.elements_left -= count
        if self.elements_left < 0:
            raise TooLarge(
                f"A message may have {MAX_REQUEST_ELEMENTS} elements (fields, list elements, map entries) "
                "at most. Send it in parts.",
                limit=MAX_REQUEST_ELEMENTS,
            )

    def length_error(self, size: int, end: int, limit: int) -> Exception:
        if end > len(self._data):
            return MalformedMessage(_TRUNCATED_MESSAGE)
        return BadValue(f"It has {size} bytes; at most {limit} are allowed.", limit)

    def skip_field(
        self, offset: int, known_fields: Mapping[int, WireField], depth: int = MAX_SKIP_DEPTH
    ) -> int:
        """Return the end of the field at ``offset``. A known field gets here only if its type is wrong:
        BadValue.
        """
        type_id, field_id = _FIELD_HEADER.unpack_from(self._data, offset)
        self.consume_elements(1)
        if field := known_fields.get(field_id):
            raise _type_mismatch_error(type_id, field.codec.type_id).prefix_path(field.wire_name)
        return self._skip_value(offset + 3, type_id, depth)

    def _skip_value(self, offset: int, type_id: int, depth: int) -> int:
        if depth <= 0:
            raise MalformedMessage(f"nested deeper than {MAX_SKIP_DEPTH}")
        if type_id in _FIXED_WIDTH_TYPES:
            return offset + _FIXED_WIDTH_TYPES[type_id].size
        if type_id == TType.STRING:
            return offset + 4 + int(_LENGTH.unpack_from(self._data, offset)[0])
        if type_id == TType.STRUCT:
            while self._data[offset]:
                offset = self.skip_field(offset, {}, depth - 1)
            return offset + 1
        if type_id not in (TType.LIST, TType.SET, TType.MAP):
            raise MalformedMessage(f"no type {type_id}")
        header = _MAP_HEADER if type_id == TType.MAP else _LIST_HEADER
        *element_types, count = header.unpack_from(self._data, offset)
        self.consume_elements(count)
        offset += header.size
        for element_type in element_types * count:
            offset = self._skip_value(offset, element_type, depth - 1)
        return offset


def encode_message(name: str, kind: int, sequence: int, type_codec: TypeCodec, value: Any) -> bytes:
    """Encode a message with one struct. Raises Invalid if a value does not fit its field."""
    encoded_name = name.encode()
    out = bytearray(
        _MESSAGE_HEADER.pack(_PROTOCOL_VERSION | kind, len(encoded_name))
        + encoded_name
        + _I32.pack(sequence)
    )
    try:
        _generated_globals[type_codec.function_names[0]](out, value)
    except (struct.error, ValueError, OverflowError, AttributeError, TypeError) as error:
        raise Invalid(f"A value of {name} cannot be sent: it does not fit its field.") from error
    return bytes(out)


def _type_mismatch_error(actual: object, expected: object) -> BadValue:
    return BadValue(f"It has Thrift's type {actual}, not {expected}.")


def _too_many_error(count: int, max_count: int) -> Invalid:
    return Invalid(
        f"{count} are too many at once; at most {max_count} are allowed.", limit=max_count
    )


# -- type codecs ---------------------------------------------------------------------------

_generated_globals: dict[str, Any] = {
    "BadValue": BadValue,
    "type_mismatch": _type_mismatch_error,
    "too_many": _too_many_error,
}
_name_counter = itertools.count()


def _bind(value: object) -> str:
    """Add a value to the generated code's globals, and return its name there."""
    name = f"g{next(_name_counter)}"
    _generated_globals[name] = value
    return name


def _define_function(parameters: str, body: str) -> str:
    """Define a generated function and return its name. It is compiled lazily, because a process needs few."""

    def compile_and_call(*arguments: Any) -> Any:
        source = f"def {name}({parameters}):\n{_indent(body)}"
        exec(compile(source, "<thrift>", "exec"), _generated_globals)  # noqa: S102 - no message data in source
        return _generated_globals[name](*arguments)

    name = _bind(compile_and_call)
    return name


def _indent(source: str, levels: int = 1) -> str:
    return indent(source, "    " * levels)


def _function_codec(type_id: int, encode_source: str, decode_source: str) -> TypeCodec:
    """Return a codec that calls two generated functions with the given bodies."""
    writer, reader = (
        _define_function("out, value", encode_source),
        _define_function("reader, data, at", decode_source),
    )
    decode_source = f"value, at = {reader}(reader, data, at)"
    return TypeCodec(type_id, f"{writer}(out, value)", decode_source, (writer, reader))


def _call_source(function: Callable[[Any], Any] | None, value: str) -> str:
    return f"{_bind(function)}({value})" if function else value


def number_codec(
    type_id: int,
    from_wire: Callable[[Any], Any] | None = None,
    to_wire: Callable[[Any], Any] | None = None,
) -> TypeCodec:
    """Return the codec of a number or bool, with optional conversions."""
    packer = _FIXED_WIDTH_TYPES[type_id]
    decode_expression = _call_source(from_wire, f"{_bind(packer.unpack_from)}(data, at)[0]")
    encode_source = f"out += {_bind(packer.pack)}({_call_source(to_wire, 'value')})"
    return TypeCodec(type_id, encode_source, f"value = {decode_expression}\nat += {packer.size}")


def string_codec(
    from_wire: Callable[[bytes], Any] | None,
    to_wire: Callable[[Any], bytes] | None,
    max_bytes: int = 0,
) -> TypeCodec:
    """Return the codec of a string or binary field. A ``max_bytes`` of 0 applies the reader's string
    limit.
    """
    limit = max_bytes or "reader.max_string_bytes"
    encode_source = f"""\
value = {_call_source(to_wire, "value")}
out += {_bind(_LENGTH.pack)}(len(value))
out += value"""
    decode_source = f"""\
(size,) = {_bind(_LENGTH.unpack_from)}(data, at)
at += 4 + size
if at > len(data) or size > {limit}:
    raise reader.length_error(size, at, {limit})
try:
    value = {_call_source(from_wire, "data[at - size : at]")}
except UnicodeDecodeError:
    raise BadValue("It is not UTF-8.") from None"""
    return TypeCodec(TType.STRING, encode_source, decode_source)


def list_codec(
    element: TypeCodec, from_wire: Callable[[list[Any]], Any] | None, max_count: int = 0
) -> TypeCodec:
    """Return the codec of a list. A ``max_count`` of 0 means no limit of its own."""
    count_check = f"if count > {max_count}: raise too_many(count, {max_count})" if max_count else ""
    encode_source = f"""\
count = len(value)
{count_check}
out += {_bind(_LIST_HEADER.pack)}({element.type_id}, count)
for value in value:
{_indent(element.encode_source)}"""
    decode_source = f"""\
kind, count = {_bind(_LIST_HEADER.unpack_from)}(data, at)
reader.consume_elements(count)
if count and kind != {element.type_id}:
    raise type_mismatch(kind, {element.type_id})
{count_check}
at, values = at + {_LIST_HEADER.size}, []
try:
    for _ in range(count):
{_indent(element.decode_source, 2)}
        values.append(value)
except BadValue as bad:
    raise bad.prefix_path(f"[{{len(values)}}]") from None
return {_call_source(from_wire, "values")}, at"""
    return _function_codec(TType.LIST, encode_source, decode_source)


def map_codec(key_codec: TypeCodec, value_codec: TypeCodec) -> TypeCodec:
    encode_source = f"""\
out += {_bind(_MAP_HEADER.pack)}({key_codec.type_id}, {value_codec.type_id}, len(value))
for value, inner in value.items():
{_indent(key_codec.encode_source)}
    value = inner
{_indent(value_codec.encode_source)}"""
    decode_source = f"""\
*kinds, count = {_bind(_MAP_HEADER.unpack_from)}(data, at)
reader.consume_elements(count)
if count and kinds != {[key_codec.type_id, value_codec.type_id]}:  # an empty map may leave its types out
    raise type_mismatch(kinds, {[key_codec.type_id, value_codec.type_id]})
at, values = at + {_MAP_HEADER.size}, {{}}
for _ in range(count):
{_indent(key_codec.decode_source)}
    key = value
    try:
{_indent(value_codec.decode_source, 2)}
    except BadValue as bad:
        raise bad.prefix_path(str(key)) from None
    values[key] = value
return values, at"""
    return _function_codec(TType.MAP, encode_source, decode_source)


class WireField(NamedTuple):
    """A struct field, with its ID and name from the Thrift definition."""

    field_id: int
    wire_name: str
    codec: TypeCodec
    required: bool
    name: str = ""
    """The Python attribute and keyword argument; empty for a positional field."""
    default: Any = None
    """The value of an absent field. Like None, it is not encoded."""


def struct_codec(
    fields: Sequence[WireField],
    from_fields: Callable[..., Any] | None = None,
    to_fields: Callable[[Any], Sequence[Any]] | None = None,
) -> TypeCodec:
    """Return the codec of a struct. Without ``from_fields`` and ``to_fields``, the value is a list of
    fields.
    """
    encode_lines = [f"whole = {_call_source(to_fields, 'value')}"]
    initializers, field_readers, required_checks, arguments = [], [], [], []
    for index, field in enumerate(fields):
        header, default = (
            _FIELD_HEADER.pack(field.codec.type_id, field.field_id),
            _bind(field.default),
        )
        differs = "" if field.default is None else f" and value != {default}"
        encode_lines.append(f"""\
value = whole{f".{field.name}" if field.name else [index]}
if value is not None{differs}:
    out += {header!r}
{_indent(field.codec.encode_source)}""")
        initializers.append(f"v{index} = {'{}' if field.default == {} else default}")
        field_readers.append(f"""\
if head == {header!r}:
    field, at = {field.wire_name!r}, at + 3
{_indent(field.codec.decode_source)}
    v{index}, count, head = value, count + 1, data[at : at + 3]""")
        if field.required:
            missing_error = f"BadValue('It is required.').prefix_path({field.wire_name!r})"
            required_checks.append(f"if v{index} is None: raise {missing_error}")
        arguments.append(f"{field.name}=v{index}" if field.name else f"v{index}")
    argument_list = ", ".join(arguments)
    # One iteration reads all fields that arrive in order, as those from our encoder do.
    loop = f"""\
while data[at]:
    count, head = 0, data[at : at + 3]
    try:
{_indent(chr(10).join(field_readers) or "pass", 2)}
    except BadValue as bad:
        raise bad.prefix_path(field) from None
    if 0 < count <= reader.elements_left:
        reader.elements_left -= count
    elif count:
        reader.consume_elements(count)
    else:
        at = reader.skip_field(at, {_bind({field.field_id: field for field in fields})})"""
    return_line = (
        f"return {f'{_bind(from_fields)}({argument_list})' if from_fields else f'[{argument_list}]'}, "
        "at + 1"
    )
    decode_source = "\n".join([*initializers, loop, *required_checks, return_line])
    return _function_codec(TType.STRUCT, "\n".join([*encode_lines, "out.append(0)"]), decode_source)

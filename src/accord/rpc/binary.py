"""Reads and writes Thrift's strict binary protocol, with limits for untrusted messages.

thriftpy2 encodes the numbers, strings and headers. Its loops over containers and structs are not used: they
trust every count, so a few megabytes can expand to hundreds, and they drop a field of the wrong type without
an error. A ``TypeCodec`` reads and writes one type; ``codec`` builds those of Accord's types.
"""

from __future__ import annotations

import mmap
import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from io import BytesIO
from typing import Any, NamedTuple

import msgspec
from thriftpy2.protocol import binary as protocol
from thriftpy2.protocol.exc import TProtocolException
from thriftpy2.thrift import TMessageType, TType

from accord.core.model.errors import Invalid, TooLarge

MAX_REQUEST_ELEMENTS = 65_536
"""The most fields, list elements and map entries in one request. This is far above the largest
report of an executor with hundreds of slots. This many minimal objects take about 10 MB.
"""
MAX_STRING_BYTES = 64 << 10
"""The maximum size of a string in a request. Strings in requests are only names and messages;
output is sent as binary.
"""
MAX_METHOD_NAME_CHARS = 64
"""Method names longer than this are truncated."""
MAX_SKIP_DEPTH = 32
"""The nesting limit for structs and containers in an unknown field."""

CALL = TMessageType.CALL
REPLY = TMessageType.REPLY
EXCEPTION = TMessageType.EXCEPTION
UNKNOWN_METHOD = 1
"""The TApplicationException type after which the connection remains usable."""

Frame = bytes | mmap.mmap

_NUMBER_TYPES = (TType.BOOL, TType.BYTE, TType.DOUBLE, TType.I16, TType.I32, TType.I64)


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
    """A Thrift type ID, and the functions that write and read a value of the type."""

    type_id: int
    write: Callable[[BytesIO, Any], None]
    read: Callable[[ThriftReader], Any]


class ThriftReader:
    """Decodes one message held in memory. Raises MalformedMessage."""

    def __init__(
        self,
        data: Frame,
        max_elements: int = MAX_REQUEST_ELEMENTS,
        max_string_bytes: int = MAX_STRING_BYTES,
    ) -> None:
        self._data = data
        self._size = len(data)
        self._offset = 0
        self._elements_left = max_elements
        self._max_string_bytes = max_string_bytes
        try:
            name, kind, sequence = protocol.read_message_begin(self)
        except (TProtocolException, UnicodeDecodeError):
            raise MalformedMessage("not Thrift's strict binary protocol") from None
        self.header = MessageHeader(name[:MAX_METHOD_NAME_CHARS], kind, sequence)

    def read_body(self, type_codec: TypeCodec) -> Any:
        """Decode the message's struct. Raises TooLarge, or Invalid with the path of the field."""
        try:
            value = type_codec.read(self)
        except BadValue as error:
            if error.limit:
                raise TooLarge(f"{error.path}: {error}", limit=error.limit) from error
            raise Invalid(f"{error.path}: {error}", field=error.path) from error
        if self._offset != self._size:
            raise MalformedMessage(f"{self._size - self._offset} bytes too many")
        return value

    def read(self, size: int) -> bytes:
        """Return the next ``size`` bytes. thriftpy2 reads through this method."""
        start = self._offset
        end = start + size
        if not start <= end <= self._size:
            raise MalformedMessage("a length beyond the end of the message")
        self._offset = end
        return self._data[start:end]

    def read_string(self, max_bytes: int | None) -> bytes:
        """Return the next string. Raises BadValue above ``max_bytes``, by default the string limit."""
        size = protocol.unpack_i32(self.read(4))
        limit = max_bytes or self._max_string_bytes
        # A length beyond the end is malformed instead, which ``read`` reports.
        if limit < size <= self._size - self._offset:
            raise BadValue(f"It has {size} bytes; at most {limit} are allowed.", limit)
        return self.read(size)

    def consume_elements(self, count: int) -> None:
        """Count elements that are about to be read. Raises TooLarge if the message has too many."""
        if count < 0:
            raise MalformedMessage("a negative count")
        self._elements_left -= count
        if self._elements_left < 0:
            raise TooLarge(
                f"A message may have {MAX_REQUEST_ELEMENTS} elements (fields, list elements, map entries) "
                "at most. Send it in parts.",
                limit=MAX_REQUEST_ELEMENTS,
            )

    def iter_fields(self) -> Iterator[tuple[int, int]]:
        """Yield the type ID and field ID of each field of a struct. The caller reads or skips its value."""
        while (header := protocol.read_field_begin(self))[0] != TType.STOP:
            self.consume_elements(1)
            yield header

    def skip(self, type_id: int, depth: int = MAX_SKIP_DEPTH) -> None:
        """Skip the value of an unknown field, which a newer version may have added."""
        if depth <= 0:
            raise MalformedMessage(f"nested deeper than {MAX_SKIP_DEPTH}")
        if type_id in _NUMBER_TYPES:
            protocol.read_val(self, type_id)
        elif type_id == TType.STRING:
            self.read(protocol.read_val(self, TType.I32))
        elif type_id == TType.STRUCT:
            for field_type, _ in self.iter_fields():
                self.skip(field_type, depth - 1)
        elif type_id in (TType.LIST, TType.SET, TType.MAP):
            if type_id == TType.MAP:
                *types, count = protocol.read_map_begin(self)
            else:
                *types, count = protocol.read_list_begin(self)
            self.consume_elements(count)
            for element_type in types * count:
                self.skip(element_type, depth - 1)
        else:
            raise MalformedMessage(f"no type {type_id}")


def encode_message(name: str, kind: int, sequence: int, type_codec: TypeCodec, value: Any) -> bytes:
    """Encode a message with one struct. Raises Invalid if a value does not fit its field."""
    out = BytesIO()
    protocol.write_message_begin(out, name, kind, sequence)
    try:
        type_codec.write(out, value)
    except (struct.error, ValueError, OverflowError, AttributeError, TypeError) as error:
        raise Invalid(f"A value of {name} cannot be sent: it does not fit its field.") from error
    return out.getvalue()


# -- type codecs ---------------------------------------------------------------------------


def _unchanged(value: Any) -> Any:
    return value


def _check_type(actual: object, expected: object) -> None:
    if actual != expected:
        raise BadValue(f"It has Thrift's type {actual}, not {expected}.")


def number_codec(
    type_id: int,
    from_wire: Callable[[Any], Any] = _unchanged,
    to_wire: Callable[[Any], Any] = _unchanged,
) -> TypeCodec:
    """Return the codec of a number or bool, with optional conversions."""

    def write(out: BytesIO, value: Any) -> None:
        protocol.write_val(out, type_id, to_wire(value))

    def read(reader: ThriftReader) -> Any:
        return from_wire(protocol.read_val(reader, type_id))

    return TypeCodec(type_id, write, read)


def string_codec(
    from_wire: Callable[[bytes], Any] = _unchanged,
    to_wire: Callable[[Any], bytes] = _unchanged,
    max_bytes: int | None = None,
) -> TypeCodec:
    """Return the codec of a string or binary field. Without ``max_bytes``, the reader's limit applies."""

    def write(out: BytesIO, value: Any) -> None:
        data = to_wire(value)
        out.write(protocol.pack_i32(len(data)))
        out.write(data)

    def read(reader: ThriftReader) -> Any:
        try:
            return from_wire(reader.read_string(max_bytes))
        except UnicodeDecodeError:
            raise BadValue("It is not UTF-8.") from None

    return TypeCodec(TType.STRING, write, read)


def list_codec(
    element: TypeCodec, from_wire: Callable[[list[Any]], Any], max_count: int | None = None
) -> TypeCodec:
    """Return the codec of a list. It raises Invalid for more than ``max_count`` elements."""

    def check_count(count: int) -> None:
        if max_count is not None and count > max_count:
            raise Invalid(
                f"{count} are too many at once; at most {max_count} are allowed.", limit=max_count
            )

    def write(out: BytesIO, values: Sequence[Any]) -> None:
        check_count(len(values))
        protocol.write_list_begin(out, element.type_id, len(values))
        for value in values:
            element.write(out, value)

    def read(reader: ThriftReader) -> Any:
        type_id, count = protocol.read_list_begin(reader)
        reader.consume_elements(count)
        if count:
            _check_type(type_id, element.type_id)
        check_count(count)
        values = []
        for index in range(count):
            try:
                values.append(element.read(reader))
            except BadValue as error:
                raise error.prefix_path(f"[{index}]") from None
        return from_wire(values)

    return TypeCodec(TType.LIST, write, read)


def map_codec(key_codec: TypeCodec, value_codec: TypeCodec) -> TypeCodec:
    """Return the codec of a dict."""

    def write(out: BytesIO, entries: Mapping[Any, Any]) -> None:
        protocol.write_map_begin(out, key_codec.type_id, value_codec.type_id, len(entries))
        for key, value in entries.items():
            key_codec.write(out, key)
            value_codec.write(out, value)

    def read(reader: ThriftReader) -> dict[Any, Any]:
        *type_ids, count = protocol.read_map_begin(reader)
        reader.consume_elements(count)
        if count:  # an empty map may leave its types out
            _check_type(type_ids, [key_codec.type_id, value_codec.type_id])
        entries = {}
        for _ in range(count):
            key = key_codec.read(reader)
            try:
                entries[key] = value_codec.read(reader)
            except BadValue as error:
                raise error.prefix_path(str(key)) from None
        return entries

    return TypeCodec(TType.MAP, write, read)


class WireField(NamedTuple):
    """A struct field, as the Thrift definition declares it."""

    field_id: int
    name: str
    codec: TypeCodec
    required: bool


def _encode_field_header(field: WireField) -> bytes:
    header = BytesIO()
    protocol.write_field_begin(header, field.codec.type_id, field.field_id)
    return header.getvalue()


def struct_codec(
    fields: Sequence[WireField],
    from_fields: Callable[..., Any] | None = None,
    to_fields: Callable[[Any], Sequence[Any]] | None = None,
) -> TypeCodec:
    """Return the codec of a struct.

    ``from_fields`` takes one argument per field, and ``to_fields`` returns them. Without them, the value is
    a list of the fields. None stands for an absent field.
    """
    fields_by_id = {field.field_id: field for field in fields}
    required_fields = [field for field in fields if field.required]
    writers = [(_encode_field_header(field), field.codec.write) for field in fields]

    def write(out: BytesIO, whole: Any) -> None:
        values = to_fields(whole) if to_fields else whole
        for (header, write_value), value in zip(writers, values, strict=True):
            if value is not None:
                out.write(header)
                write_value(out, value)
        protocol.write_field_stop(out)

    def read(reader: ThriftReader) -> Any:
        values = dict.fromkeys(fields_by_id)
        for type_id, field_id in reader.iter_fields():
            if (field := fields_by_id.get(field_id)) is None:
                reader.skip(type_id)
                continue
            try:
                _check_type(type_id, field.codec.type_id)
                values[field_id] = field.codec.read(reader)
            except BadValue as error:
                raise error.prefix_path(field.name) from None
        for field in required_fields:
            if values[field.field_id] is None:
                raise BadValue("It is required.").prefix_path(field.name)
        return from_fields(*values.values()) if from_fields else list(values.values())

    return TypeCodec(TType.STRUCT, write, read)

"""The wire codecs for the types of ``core`` and ``ports``.

They are derived from type annotations and ``accord.thrift``, so a field missing from either is an error at
server startup. Decoding returns a valid value, or raises Invalid with the path of the field.
"""

from __future__ import annotations

import enum
import functools
import math
import struct
import types
import typing
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec
import thriftpy2
from thriftpy2.thrift import TType

from accord.core.lifecycle.batch import Batch, BatchPage, BatchQuery, BatchView, NewBatch
from accord.core.lifecycle.status import DeadLetterGroups, TaskPage, TaskQuery
from accord.core.model import ids, serialization
from accord.core.model.errors import AccordError, Corrupt, Invalid, TooLarge, errors_by_code
from accord.core.model.ids import BatchId, Digest, ExecutorName, TaskId, TokenId, UserName
from accord.core.model.installations import Installation, Installations
from accord.core.model.result import EncodedCases, ExceptionInfo, Failure, Result, SpilledCases
from accord.core.model.spec import MAX_INLINE_CASES, Case, Environment, Environments
from accord.core.model.task import NewTask, Task
from accord.core.model.units import format_size
from accord.core.model.user import Accounts, Storage, Token, User
from accord.core.scheduling.activity import Activity, Backlog
from accord.core.scheduling.executor import Drains
from accord.core.scheduling.pools import PoolAssignments, PoolChange
from accord.ports.calls import KERNEL_SERVICE, ThriftService
from accord.ports.reports import FinishedReplica
from accord.rpc import binary
from accord.rpc.binary import BadValue, TypeCodec, WireField
from accord.rpc.frames import MAX_FRAME_BYTES

THRIFT_PATH = KERNEL_SERVICE.path
THRIFT_MODULE: types.ModuleType = thriftpy2.load(str(THRIFT_PATH), module_name="accord_thrift")
"""The loaded Thrift definition, with a class for each struct."""

BASE_VALUE_ALLOWANCE = 1024
"""The number of values that a document (a MessagePack value inside a Thrift field) may hold regardless
of its size.
"""
_BYTES_PER_EXTRA_VALUE = 8
"""A document may hold one more value per this many bytes. Accord's densest document, a thousand
empty files, has 12 bytes per value.
"""

_LENGTH_FORMATS = {1: struct.Struct(">B"), 2: struct.Struct(">H"), 4: struct.Struct(">I")}
# MessagePack marker byte -> (width of the length field, extra payload bytes, child values per unit of
# length).
_VARIABLE_SIZE_MARKERS = {
    **{0xC4 + i: (1 << i, 0, 0) for i in range(3)},  # bin
    **{0xC7 + i: (1 << i, 1, 0) for i in range(3)},  # ext
    **{0xD9 + i: (1 << i, 0, 0) for i in range(3)},  # str
    0xDC: (2, 0, 1),
    0xDD: (4, 0, 1),
    0xDE: (2, 0, 2),
    0xDF: (4, 0, 2),
}
# MessagePack marker byte -> (size with the marker, child values), for all other markers.
_FIXED_SIZE_MARKERS = {
    **dict.fromkeys((*range(0x80), *range(0xC0, 0xC4), *range(0xE0, 0x100)), (1, 0)),
    **{0x80 + i: (1, 2 * i) for i in range(16)},  # short map
    **{0x90 + i: (1, i) for i in range(16)},  # short array
    **{0xA0 + i: (1 + i, 0) for i in range(32)},  # short str
    **{0xCA + i: (1 + (4 << i), 0) for i in range(2)},  # float
    **{0xCC + i: (1 + (1 << i % 4), 0) for i in range(8)},  # unsigned and signed integers
    **{0xD4 + i: (2 + (1 << i), 0) for i in range(5)},  # short ext
}


def _check_value_count(data: bytes, allowance: int = BASE_VALUE_ALLOWANCE) -> None:
    """Raise TooLarge if a MessagePack document holds too many values, or Corrupt if it is truncated."""
    max_values = allowance + len(data) // _BYTES_PER_EXTRA_VALUE
    offset = 0
    declared = 1
    seen = 0
    while seen < declared:
        if declared > max_values:
            raise TooLarge(
                f"A document of this size may hold {max_values} values.", limit=max_values
            )
        try:
            size, children = _FIXED_SIZE_MARKERS.get(data[offset]) or _measure_value(data, offset)
        except (IndexError, struct.error):
            raise Corrupt("A document ends too early.") from None
        offset += size
        seen += 1
        declared += children


def _measure_value(data: bytes, offset: int) -> tuple[int, int]:
    """Return the size and the number of children of a value that has a length field."""
    width, extra, children_per_item = _VARIABLE_SIZE_MARKERS[data[offset]]
    length = _LENGTH_FORMATS[width].unpack_from(data, offset + 1)[0]
    if children_per_item:
        return 1 + width, length * children_per_item
    return 1 + width + length + extra, 0


MAX_DOCUMENT_BYTES = 1 << 20
"""The maximum size of a document that a caller sends."""
MAX_TASKS_PER_CALL = 100
MAX_BINARY_FIELD_BYTES = 1 << 20
"""The maximum size of a binary field, such as a chunk of a blob or of output."""
MAX_FAULT_MESSAGE_CHARS = 2_000
"""Error messages longer than this are truncated."""

MAX_PARAMETER_VALUES = 65_536
"""How many additional values a document may hold for the parameters of a batch."""

_INLINE_CASE_VALUES = MAX_INLINE_CASES * len(Case.__struct_fields__)
"""How many additional values a task may hold for its test cases, whose unset fields take few bytes."""

_REQUEST_DOCUMENTS = {
    NewTask: BASE_VALUE_ALLOWANCE + _INLINE_CASE_VALUES,
    TaskQuery: BASE_VALUE_ALLOWANCE,
    BatchQuery: BASE_VALUE_ALLOWANCE,
    NewBatch: BASE_VALUE_ALLOWANCE + MAX_PARAMETER_VALUES,
    Environment: BASE_VALUE_ALLOWANCE,
    Installation: BASE_VALUE_ALLOWANCE,
    PoolChange: BASE_VALUE_ALLOWANCE,
}
"""Document types that callers send, with the value allowance of each."""
_RESPONSE_DOCUMENTS = (
    Accounts,
    Activity,
    Backlog,
    User,
    Batch,
    BatchPage,
    BatchView,
    Environments,
    DeadLetterGroups,
    Drains,
    TaskPage,
    Storage,
    Task,
    Installations,
    PoolAssignments,
)
"""The document types in responses. They are limited only by the frame size."""
_EMBEDDED_DOCUMENTS = (EncodedCases, SpilledCases, ExceptionInfo)
"""The types inside an executor's report that are sent as MessagePack documents. As Thrift structs,
their many fields could exceed the limit on elements per request.
"""
_THRIFT_FIELD_NAMES = {
    "exception": "exception_info",
    "inline": "data",
    "next": "cursor",
    "public": "is_public",
}
"""Wire names of fields whose names are reserved words in Thrift."""
_INT64_RANGE = range(-(1 << 63), 1 << 63)


def _validated_string_codec(validate: Callable[[str], Any]) -> TypeCodec:
    def from_wire(raw: bytes) -> Any:
        try:
            return validate(raw.decode())
        except Invalid as error:
            raise BadValue(error.message) from error

    return binary.string_codec(from_wire, str.encode)


def _parse_task_id(text: str) -> TaskId:
    task_id = ids.parse_task_id(text)
    if task_id is None:
        raise Invalid("An id is a ULID of 26 letters and digits.")
    return task_id


def _check_id_length(text: str) -> str:
    if not 0 < len(text) <= 128:
        raise Invalid("It must have 1 to 128 characters.")
    return text


def _check_finite(value: float) -> float:
    if not math.isfinite(value):
        raise BadValue("It must be a finite number.")
    return value


@functools.cache
def load_service(service: ThriftService) -> Any:
    """Register a service's documents, and return its class, with ``NAME_args`` and ``NAME_result`` per
    call.
    """
    for type_, extra_values in service.request_documents.items():
        max_bytes = service.max_bytes_by_document.get(type_, MAX_DOCUMENT_BYTES)
        _codecs[type_] = _document_codec(type_, BASE_VALUE_ALLOWANCE + extra_values, max_bytes)
    for type_ in service.response_documents:
        _codecs[type_] = _document_codec(type_)
    definition = THRIFT_MODULE if service.path == THRIFT_PATH else thriftpy2.load(str(service.path))
    return getattr(definition, service.name)


def codec_for(hint: Any, type_id: int, element_spec: Any = None) -> TypeCodec:
    """Return the codec for a type annotation whose Thrift type is ``type_id``."""
    if isinstance(hint, TypeCodec):
        return hint
    if hint in (int, bool):
        return binary.number_codec(type_id, to_wire=hint)

    if hint not in _codecs:
        origin = typing.get_origin(hint)
        args = typing.get_args(hint)
        if origin in (typing.Annotated, typing.Union, types.UnionType):
            return codec_for(args[0], type_id, element_spec)  # None is sent as an unset field
        if origin in (dict, Mapping):
            return binary.map_codec(
                _element_codec(args[0], element_spec[0]), _element_codec(args[1], element_spec[1])
            )
        if origin in (tuple, list, Sequence):
            from_wire = tuple if origin is tuple else list
            return binary.list_codec(
                _element_codec(args[0], element_spec),
                from_wire,
                MAX_TASKS_PER_CALL if args[0] is NewTask else None,
            )
        _codecs[hint] = (
            _enum_codec(hint, type_id) if issubclass(hint, enum.Enum) else _struct_codec(hint)
        )
    return _codecs[hint]


def _element_codec(hint: Any, spec: Any) -> TypeCodec:
    """Return the codec of a container's elements. thriftpy2's ``spec`` is a type ID or (type ID, element
    spec).
    """
    return codec_for(hint, *spec) if isinstance(spec, tuple) else codec_for(hint, spec)


def record_codec(
    thrift_struct: Any,
    hints: Sequence[Any],
    from_fields: Callable[..., Any] | None = None,
    to_fields: Callable[[Any], Any] | None = None,
    *,
    all_required: bool = False,
) -> TypeCodec:
    """Return the codec of a Thrift struct, given an annotation for each field. Unset fields decode as
    None.

    ``from_fields`` builds a value from one argument per field, and ``to_fields`` does the reverse.
    Without them, the value is a list of the fields.
    """
    fields = [
        WireField(field_id, name, codec_for(hint, type_id, *element_spec), required or all_required)
        for (field_id, (type_id, name, *element_spec, required)), hint in zip(
            sorted(thrift_struct.thrift_spec.items()), hints, strict=True
        )
    ]
    return binary.struct_codec(fields, from_fields, to_fields)


def _struct_codec(type_: type) -> TypeCodec:
    """Return the codec of one of our structs. An optional field is not sent if it has its default."""
    spec = getattr(THRIFT_MODULE, type_.__name__).thrift_spec
    field_ids = {field[1]: field_id for field_id, field in spec.items()}
    fields = {
        field_ids[_THRIFT_FIELD_NAMES.get(field.name, field.name)]: field
        for field in msgspec.structs.fields(type_)
    }
    wire_fields: dict[str, WireField] = {}
    defaults: dict[str, Any] = {}
    for field_id, field in sorted(fields.items()):
        type_id, wire_name, *element_spec, required = spec[field_id]
        field_codec = codec_for(field.type, type_id, *element_spec)
        wire_fields[field.name] = WireField(field_id, wire_name, field_codec, required)
        if not (required or field.required):
            factory: Any = field.default_factory
            defaults[field.name] = field.default if factory is msgspec.NODEFAULT else factory()

    unsent_values = [(name, defaults.get(name)) for name in wire_fields]

    def to_fields(whole: Any) -> list[Any]:
        return [
            None if (value := getattr(whole, name)) == unsent else value
            for name, unsent in unsent_values
        ]

    def from_fields(*values: Any) -> Any:
        named = zip(wire_fields, values, strict=True)
        return type_(**{n: v for n, v in named if v is not None or n not in defaults})

    return binary.struct_codec(list(wire_fields.values()), from_fields, to_fields)


def _enum_codec(type_: type[enum.Enum], type_id: int) -> TypeCodec:
    numbers = {
        member: getattr(getattr(THRIFT_MODULE, type_.__name__), member.name) for member in type_
    }
    members = {number: member for member, number in numbers.items()}

    def from_wire(number: int) -> enum.Enum:
        if number not in members:
            raise BadValue(f"{type_.__name__} has no value {number}.")
        return members[number]

    return binary.number_codec(type_id, from_wire, numbers.__getitem__)


def _document_codec(
    type_: Any, allowance: int = 0, max_bytes: int = MAX_DOCUMENT_BYTES
) -> TypeCodec:
    """Return the codec of a MessagePack document. Its size and value count are limited unless
    ``allowance`` is 0.
    """
    read = serialization.Decoder(type_)

    def to_wire(value: Any) -> bytes:
        try:
            data = serialization.encode(value)
        except UnicodeEncodeError as error:
            raise Invalid(f"A string of the {type_.__name__} is not valid Unicode.") from error
        except OverflowError as error:
            raise Invalid(f"A number of the {type_.__name__} has over 64 bits.") from error
        if allowance and len(data) > max_bytes:
            raise TooLarge(
                f"This {type_.__name__} is larger than {format_size(max_bytes)}. "
                "Put large files into blobs.",
                limit=max_bytes,
            )
        return data

    def from_wire(data: bytes) -> Any:
        try:
            if 0 < allowance < len(data):
                _check_value_count(data, allowance)
            return read(data)
        except Corrupt as error:
            raise BadValue(error.message) from error

    return binary.string_codec(from_wire, to_wire, max_bytes if allowance else MAX_FRAME_BYTES)


def _finished_from_fields(*fields: Any) -> FinishedReplica:
    """Build a finished replica's report from its Thrift fields.

    On the wire, ``end`` is one of two optional fields.
    """
    task, number, registration, result, failure, killed, started = fields
    if result and failure:
        raise BadValue("It has a result or a failure, not both.").prefix_path("failure")
    end = result or failure
    killed = bool(killed)
    return FinishedReplica(
        task=task, number=number, registration=registration, end=end, killed=killed, started=started
    )


def _finished_to_fields(finished: FinishedReplica) -> tuple[Any, ...]:
    ends = (finished.end, None) if isinstance(finished.end, Result) else (None, finished.end)
    return (
        finished.task,
        finished.number,
        finished.registration,
        *ends,
        finished.killed,
        finished.started,
    )


def _field_value_from_union(
    text: str | None, integer: int | None, real: float | None
) -> str | int | float | None:
    return next((value for value in (text, integer, real) if value is not None), None)


def _pair(first: Any, second: Any) -> tuple[Any, Any]:
    return first, second


def _field_value_to_union(value: object) -> tuple[str | None, int | None, float | None]:
    if value is None or isinstance(value, float):
        return None, None, value
    if isinstance(value, int) and value in _INT64_RANGE:
        return None, value, None
    return _sanitize_text(str(value)), None, None


def _fault_to_fields(error: AccordError) -> tuple[Any, ...]:
    fields = {_sanitize_text(name): value for name, value in error.fields.items()}
    return error.code, _sanitize_text(error.message), fields


def _fault_from_fields(code: str, message: str, fields: dict[str, Any] | None) -> AccordError:
    """Return the error for a Fault; a plain AccordError if its code is unknown."""
    error = errors_by_code().get(code, AccordError)(message)
    error.fields = fields or {}
    if error.code != code:
        error.fields["code"] = code
    return error


def _sanitize_text(text: str) -> str:
    """Truncate the text, and replace characters that UTF-8 cannot encode."""
    return text[:MAX_FAULT_MESSAGE_CHARS].encode("utf-8", "replace").decode()


FRAME_SIZED_BINARY_CODEC = binary.string_codec(max_bytes=MAX_FRAME_BYTES)
"""Binary data limited only by the frame size."""
_codecs: dict[Any, TypeCodec] = {
    str: binary.string_codec(bytes.decode, str.encode),
    bytes: binary.string_codec(max_bytes=MAX_BINARY_FIELD_BYTES),
    float: binary.number_codec(TType.DOUBLE, _check_finite),
    TaskId: _validated_string_codec(_parse_task_id),
    BatchId: _validated_string_codec(_parse_task_id),
    Digest: _validated_string_codec(ids.parse_digest),
    ExecutorName: _validated_string_codec(ids.validate_name),
    UserName: _validated_string_codec(ids.validate_name),
    ids.RegistrationId: _validated_string_codec(_check_id_length),
    TokenId: _validated_string_codec(_check_id_length),
    # This is the type of the JSON lines of batch results. They include tasks' output, so they may
    # be large.
    tuple[bytes, ...]: binary.list_codec(FRAME_SIZED_BINARY_CODEC, tuple),
    **{type_: _document_codec(type_, free) for type_, free in _REQUEST_DOCUMENTS.items()},
    **{
        type_: _document_codec(type_, BASE_VALUE_ALLOWANCE + MAX_PARAMETER_VALUES)
        for type_ in _EMBEDDED_DOCUMENTS
    },
    **{type_: _document_codec(type_) for type_ in _RESPONSE_DOCUMENTS},
}
_codecs[FinishedReplica] = record_codec(
    THRIFT_MODULE.FinishedReplica,
    (TaskId, int, ids.RegistrationId, Result, Failure, bool, bool),
    _finished_from_fields,
    _finished_to_fields,
)
_codecs[tuple[TaskId, int]] = record_codec(THRIFT_MODULE.ReplicaRef, (TaskId, int), _pair)
_codecs[tuple[Digest, int]] = record_codec(THRIFT_MODULE.Blob, (Digest, int), _pair)
_FIELD_VALUE_CODEC = record_codec(
    THRIFT_MODULE.FieldValue,
    (str, int, binary.number_codec(TType.DOUBLE)),
    _field_value_from_union,
    _field_value_to_union,
)
FAULT_CODEC = record_codec(
    THRIFT_MODULE.Fault,
    (str, str, binary.map_codec(_codecs[str], _FIELD_VALUE_CODEC)),
    _fault_from_fields,
    _fault_to_fields,
)
OPTIONAL_RESULT_CODECS: dict[Any, TypeCodec] = {
    Token | None: record_codec(THRIFT_MODULE.MaybeToken, (Token,)),
    int | None: record_codec(THRIFT_MODULE.MaybeSize, (int,)),
}
"""A result that may be None is wrapped in a one-field struct. Arguments and fields are simply omitted."""

"""The shapes in which values of the core and ports travel.

They follow from a type's annotations and from ``accord.thrift``, so a field that one of them lacks is an
error when a server starts. Reading gives a valid value, or Invalid with the path of the field.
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
from accord.core.lifecycle.status import Groups, Page, Query
from accord.core.model import ids, serialization
from accord.core.model.errors import AccordError, Corrupt, Invalid, TooLarge, all_errors
from accord.core.model.ids import BatchId, Digest, ExecutorName, TaskId, TokenId, UserName
from accord.core.model.result import CaseResult, Failure, ManyCases, Raised, Result
from accord.core.model.spec import Environment, Environments
from accord.core.model.task import NewTask, Task
from accord.core.model.user import Accounts, Storage, Token, User
from accord.core.scheduling.activity import Activity, Backlog
from accord.ports.calls import KERNEL, ThriftService
from accord.ports.reports import Finished
from accord.rpc import binary
from accord.rpc.binary import BadValue, Shape, WireField
from accord.rpc.frames import FRAME

PATH = KERNEL.path
WIRE: types.ModuleType = thriftpy2.load(str(PATH), module_name="accord_thrift")
"""The interface definition, with a class for each struct."""

FREE = 1024
"""So many values any document may hold."""
_EACH = 8
"""And one more for so many of its bytes. Ours have 12 at least: a thousand empty files."""

_LENGTHS = {1: struct.Struct(">B"), 2: struct.Struct(">H"), 4: struct.Struct(">I")}
# First byte to (bytes of the length that follows, bytes added to it, values for each counted).
_SIZED = {
    **{0xC4 + i: (1 << i, 0, 0) for i in range(3)},  # bin
    **{0xC7 + i: (1 << i, 1, 0) for i in range(3)},  # ext
    **{0xD9 + i: (1 << i, 0, 0) for i in range(3)},  # str
    0xDC: (2, 0, 1),
    0xDD: (4, 0, 1),
    0xDE: (2, 0, 2),
    0xDF: (4, 0, 2),
}
# First byte to the bytes that follow: nil, booleans, floats, integers, short ext.
_FIXED = {0xC0: 0, 0xC2: 0, 0xC3: 0, 0xCA: 4, 0xCB: 8}
_FIXED.update({0xCC + i: 1 << i for i in range(4)})
_FIXED.update({0xD0 + i: 1 << i for i in range(4)})
_FIXED.update({0xD4 + i: 1 + (1 << i) for i in range(5)})


def _check_values(data: bytes, free: int = FREE) -> None:
    """Raise TooLarge where ``data`` holds too many values, Corrupt where it is not whole."""
    bound = free + len(data) // _EACH
    at, wanted, seen = 0, 1, 0
    while seen < wanted:
        if wanted > bound:
            raise TooLarge(f"A document of this size may hold {bound} values.", bound=bound)
        try:
            at, more = _step(data, at)
        except (IndexError, struct.error):
            raise Corrupt("A document ends too early.") from None
        seen += 1
        wanted += more


def _step(data: bytes, at: int) -> tuple[int, int]:
    """Return the position of the next value, and the number of values that this one holds."""
    first = data[at]
    if first < 0x80 or first >= 0xE0:
        return at + 1, 0
    if first >= 0xC0:
        return _long(data, at, first)
    if first >= 0xA0:
        return at + 1 + (first & 0x1F), 0
    return at + 1, (first & 0x0F) * (2 if first < 0x90 else 1)


def _long(data: bytes, at: int, first: int) -> tuple[int, int]:
    if first not in _SIZED:
        return at + 1 + _FIXED.get(first, 0), 0
    width, extra, each = _SIZED[first]
    length = _LENGTHS[width].unpack_from(data, at + 1)[0]
    begin = at + 1 + width
    return (begin, length * each) if each else (begin + length + extra, 0)


DOCUMENT = 1 << 20
"""The largest document that a caller may send, in bytes."""
TASKS = 100
"""The most tasks in one call."""
BYTES = 1 << 20
"""The most bytes in one binary field: a piece of a blob, or of output."""
MESSAGE = 2_000
"""A fault's message is cut to this many characters."""

VALUES = 65_536
"""The most values of a batch's parameters, beside what else is in its document."""

_SENT = {
    NewTask: FREE,
    Query: FREE,
    BatchQuery: FREE,
    NewBatch: FREE + VALUES,
    Environment: FREE,
}
"""Documents that callers send, and so many values each may hold of whatever size."""
_GIVEN = (
    *(Accounts, Activity, Backlog, User, Batch, BatchPage, BatchView),
    *(Environments, Groups, Page, Storage, Task),
)
"""Documents of answers: bounded by the frame."""
_TABLES = (tuple[CaseResult, ...], ManyCases, Raised)
"""Types that travel as one document, since a report holds many, and their fields are counted."""
_RENAMED = {"inline": "data", "next": "cursor", "public": "strangers"}
"""Fields whose names are reserved words of Thrift."""
_WHOLE = range(-(1 << 63), 1 << 63)


def _checked(check: Callable[[str], Any]) -> Shape:
    @functools.lru_cache(4096)  # each poll names the same again; what passes is short
    def made(raw: bytes) -> Any:
        try:
            return check(raw.decode())
        except Invalid as error:
            raise BadValue(error.message) from error

    return binary.string(made, str.encode)


def _task_id(text: str) -> TaskId:
    found = ids.task_id(text)
    if found is None:
        raise Invalid("An id is a ULID of 26 letters and digits.")
    return found


def _short(text: str) -> str:
    if not 0 < len(text) <= 128:
        raise Invalid("It must have 1 to 128 characters.")
    return text


def _finite(value: float) -> float:
    if not math.isfinite(value):
        raise BadValue("It must be a finite number.")
    return value


@functools.cache
def load_service(service: ThriftService) -> Any:
    """Register a service's documents. Return its class, with ``NAME_args`` and ``NAME_result`` per call.

    Make the first call before other threads run: see ``serialization.Reader``.
    """
    for type_, extra_values in service.request_documents.items():
        _shapes[type_] = _document(type_, FREE + extra_values)
    for type_ in service.response_documents:
        _shapes[type_] = _document(type_)
    definition = WIRE if service.path == PATH else thriftpy2.load(str(service.path))
    return getattr(definition, service.name)


def shape_of(hint: Any, kind: int, inner: Any = None) -> Shape:
    """Return the shape of an annotation, which has that type in the definition."""
    if isinstance(hint, Shape):
        return hint
    if hint in (int, bool):
        return binary.number(kind, None, int if hint is int else None)
    if hint not in _shapes:
        origin, args = typing.get_origin(hint), typing.get_args(hint)
        if origin in (typing.Annotated, typing.Union, types.UnionType):
            return shape_of(args[0], kind, inner)  # None is a field that is not set
        if origin in (dict, Mapping):
            return binary.mapped(_element(args[0], inner[0]), _element(args[1], inner[1]))
        if origin in (tuple, list, Sequence):
            made = tuple if origin is tuple else None
            return binary.listed(_element(args[0], inner), made, TASKS if args[0] is NewTask else 0)
        _shapes[hint] = _enum(hint, kind) if issubclass(hint, enum.Enum) else _struct(hint)
    return _shapes[hint]


def _element(hint: Any, spec: Any) -> Shape:
    """Return the shape of a container's elements. thriftpy2 gives their type, or (type, inner)."""
    return shape_of(hint, *spec) if isinstance(spec, tuple) else shape_of(hint, spec)


def record(
    wire: Any,
    hints: Sequence[Any],
    made: Callable[..., Any] | None = None,
    parts: Callable[[Any], Any] | None = None,
    *,
    whole: bool = False,
) -> Shape:
    """Return a struct of the definition, with an annotation for each field. All must come if ``whole``.

    See ``binary.structured`` for ``made`` and ``parts``. A field that is not set is None.
    """
    fields = [
        WireField(number, name, shape_of(hint, kind, *inner), required or whole)
        for (number, (kind, name, *inner, required)), hint in zip(
            sorted(wire.thrift_spec.items()), hints, strict=True
        )
    ]
    return binary.structured(fields, made, parts)


def _struct(type_: type) -> Shape:
    spec = getattr(WIRE, type_.__name__).thrift_spec
    numbers = {field[1]: number for number, field in spec.items()}
    fields = []
    for field in msgspec.structs.fields(type_):
        number = numbers[_RENAMED.get(field.name, field.name)]
        kind, wire, *inner, required = spec[number]
        factory: Any = field.default_factory
        default = field.default if factory is msgspec.NODEFAULT else factory()
        default = None if required or default is msgspec.NODEFAULT else default
        shape = shape_of(field.type, kind, *inner)
        fields.append(WireField(number, wire, shape, required, field.name, default))
    return binary.structured(sorted(fields), type_)


def _enum(type_: type[enum.Enum], kind: int) -> Shape:
    numbers = {member: getattr(getattr(WIRE, type_.__name__), member.name) for member in type_}
    members = {number: member for member, number in numbers.items()}

    def made(number: int) -> enum.Enum:
        if number not in members:
            raise BadValue(f"{type_.__name__} has no value {number}.")
        return members[number]

    return binary.number(kind, made, numbers.__getitem__)


def _document(type_: Any, free: int = 0) -> Shape:
    """Return a document. It is bounded in bytes and values unless ``free`` is 0."""
    read = serialization.Reader(type_)

    def raw(value: Any) -> bytes:
        try:
            data = serialization.encode(value)
        except UnicodeEncodeError as error:
            raise Invalid(f"A text of the {type_.__name__} is not valid Unicode.") from error
        except OverflowError as error:
            raise Invalid(f"A number of the {type_.__name__} has over 64 bits.") from error
        if free and len(data) > DOCUMENT:
            raise TooLarge(
                f"This {type_.__name__} has {len(data)} bytes; at most {DOCUMENT} are allowed. "
                "Put large files into blobs.",
                bound=DOCUMENT,
            )
        return data

    def made(data: bytes) -> Any:
        try:
            if 0 < free < len(data):
                _check_values(data, free)
            return read(data)
        except Corrupt as error:
            raise BadValue(error.message) from error

    return binary.string(made, raw, DOCUMENT if free else FRAME)


def _finished(*fields: Any) -> Finished:
    """``end`` is one of two fields on the wire, or neither."""
    task, number, registration, result, failure, killed, started = fields
    if result and failure:
        raise BadValue("It has a result or a failure, not both.").within("failure")
    end, killed = result or failure, bool(killed)
    return Finished(
        task=task, number=number, registration=registration, end=end, killed=killed, started=started
    )


def _finished_parts(one: Finished) -> tuple[Any, ...]:
    ends = (one.end, None) if isinstance(one.end, Result) else (None, one.end)
    return one.task, one.number, one.registration, *ends, one.killed, one.started


def _fact(text: str | None, whole: int | None, real: float | None) -> str | int | float | None:
    return next((one for one in (text, whole, real) if one is not None), None)


def _pair(first: Any, second: Any) -> tuple[Any, Any]:
    return first, second


def _fact_parts(value: object) -> tuple[str | None, int | None, float | None]:
    if value is None or isinstance(value, float):
        return None, None, value
    if isinstance(value, int) and value in _WHOLE:
        return None, value, None
    return _sound(str(value)), None, None


def _fault_parts(error: AccordError) -> tuple[Any, ...]:
    facts = {_sound(name): value for name, value in error.fields.items()}
    return error.code, _sound(error.message), facts


def _error(code: str, message: str, fields: dict[str, Any] | None) -> AccordError:
    """Return the error that a Fault stands for; AccordError where its code is new."""
    made = all_errors().get(code, AccordError)(message)
    made.fields = fields or {}
    if made.code != code:
        made.fields["code"] = code
    return made


def _sound(text: str) -> str:
    """Return the text, short and without what UTF-8 cannot spell."""
    return text[:MESSAGE].encode("utf-8", "replace").decode()


LONG_BYTES = binary.string(None, None, FRAME)
"""Bytes that only the frame bounds."""
_shapes: dict[Any, Shape] = {
    str: binary.string(bytes.decode, str.encode),
    bytes: binary.string(None, None, BYTES),
    float: binary.number(TType.DOUBLE, _finite),
    TaskId: _checked(_task_id),
    BatchId: _checked(_task_id),
    Digest: _checked(ids.digest),
    ExecutorName: _checked(ids.name),
    UserName: _checked(ids.name),
    ids.RegistrationId: _checked(_short),
    TokenId: _checked(_short),
    tuple[bytes, ...]: binary.listed(LONG_BYTES, tuple),  # a line holds much of a task's output
    **{type_: _document(type_, free) for type_, free in _SENT.items()},
    **{type_: _document(type_, FREE + VALUES) for type_ in _TABLES},
    **{type_: _document(type_) for type_ in _GIVEN},
}
_shapes[Finished] = record(
    WIRE.Finished,
    (TaskId, int, ids.RegistrationId, Result, Failure, bool, bool),
    _finished,
    _finished_parts,
)
_shapes[tuple[TaskId, int]] = record(WIRE.ReplicaRef, (TaskId, int), _pair)
_shapes[tuple[Digest, int]] = record(WIRE.Blob, (Digest, int), _pair)
_FACT = record(WIRE.Fact, (str, int, binary.number(TType.DOUBLE)), _fact, _fact_parts)
FAULT = record(WIRE.Fault, (str, str, binary.mapped(_shapes[str], _FACT)), _error, _fault_parts)
MAYBE: dict[Any, Shape] = {
    Token | None: record(WIRE.MaybeToken, (Token,)),
    int | None: record(WIRE.MaybeSize, (int,)),
}
"""Answers that may be None, each a list of one; an *argument* or field is just left out."""

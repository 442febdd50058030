"""Encodes the messages between a test and the program under test, which run in separate sandboxes.

``_DATA_TYPES``, the table of data, lists the standard, NumPy and pandas types that are sent by value.
Records are sent as their fields.

A message is the JSON list ``[classes, values, contents, released, has_withheld_changes]``. A value is a JSON
scalar, or one of these lists:

- ``[type, *parts]``: an immutable value. The type is a name in the table of data, or the number of one of
  the ``classes`` that either side has defined.
- ``["new", number, type, *parts]``: an empty container. Its items follow in ``contents``, so cycles survive
  and a long linked list needs no recursion.
- ``["shared", number]``: a container that was sent before. It keeps its number until one side no longer
  refers to it, and lists it as ``released``.
- ``["scalar", number, value, is_interned]``: a test's number or string that keeps its identity, so that a
  program that compares with ``is`` behaves as in one process. Only the tester sends these.
- ``["reference", *parts]``: anything that is not data. Each side defines what it sends and accepts.

Decoding builds only the types in the table, and its memory is proportional to the size of the message.
"""

from __future__ import annotations

import abc
import collections
import json
import os
import sys
from sys import setrecursionlimit  # watch.py wraps that of sys, which would slow every message

from . import values
from .scientific import SCIENTIFIC_TYPES, find_scientific_type
from .values import NAMED_TUPLE, RECORD, STANDARD_TYPES, ContainerType, Unsupported, require

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from typing import Any

    from .values import ValueType

MAX_MESSAGE_BYTES = 64 << 20
MAX_DEPTH = 100
"""Immutable values, such as tuples, can be nested this deep. Mutable containers have no such limit."""
MAX_CLASSES = 10_000
FOREIGN_MODULE = "<isolated>"
"""The ``__module__`` of every class that stands for a class of the other side."""
_MAX_FIELDS = 1000
_MAX_IDENTIFIED_SCALARS = 1000
_MAX_IDENTIFIED_LENGTH = 50
"""Scalars keep their identity unless they, or their container, are longer than this."""
_CACHED_INTS = range(-5, 257)
_MAX_JSON_INT = 1 << 63
_MAX_PARSER_FRAMES = 10_000
"""The recursion limit while parsing.

With a higher one, deeply nested JSON could overflow the C stack.
"""
_RESERVED_BYTES_PER_MESSAGE_BYTE = 4
"""How much memory a message may allocate for arrays, per byte of its own size.

An element of an array of objects takes 8 bytes of memory, and at least 2 bytes of a message.
"""
_HEADER_BYTES = 4
_SCALAR_CLASSES = frozenset((str, float, bool, type(None)))
_DATA_TYPES = {**STANDARD_TYPES, **SCIENTIFIC_TYPES}
_TOO_LARGE_MESSAGE = (
    "A value is too large or too deeply nested for an isolated test. Use a smaller one."
)

_format_json = json.JSONEncoder(
    ensure_ascii=False, check_circular=False, separators=(",", ":")
).encode
_parse_json = json.JSONDecoder().raw_decode


class MessagePipes:
    """The pipes to the other side. It takes over descriptors 0 and 1, and leaves /dev/null as the input."""

    def __init__(self) -> None:
        self._reader = os.fdopen(os.dup(0), "rb")
        self._writer = os.fdopen(os.dup(1), "wb")
        null_fd = os.open(os.devnull, os.O_RDONLY)
        os.dup2(null_fd, 0)
        os.close(null_fd)

    def send(self, message: bytes) -> None:
        self._writer.write(len(message).to_bytes(_HEADER_BYTES, "big"))
        self._writer.write(message)
        self._writer.flush()

    def receive(self) -> bytes:
        """Return the next message. Raises EOFError, or ValueError if it is too large."""
        header = self._reader.read(_HEADER_BYTES)
        size = int.from_bytes(header, "big")
        require(size <= MAX_MESSAGE_BYTES)
        message = self._reader.read(size)
        if len(header) < _HEADER_BYTES or len(message) < size:
            raise EOFError
        return message

    def close(self) -> bool:
        """Wait until the other side has closed its pipe too. Return False at once if it sends more."""
        self._writer.close()
        with self._reader:
            return not self._reader.read(1)


class _Shared:
    """A container of which both sides have a copy, with the items that it had when it was last sent."""

    __slots__ = ("container", "data_type", "is_attribute", "items")

    def __init__(self, container: Any, data_type: ContainerType) -> None:
        self.container = container
        self.data_type = data_type
        self.items: list[Any] = []
        self.is_attribute = False
        """Whether the test has read the container from an attribute of one of the program's objects."""


class Codec(abc.ABC):
    """Encodes and decodes the messages of one side. After any exception, it must not be used again.

    The tester numbers its containers and classes upwards from 1, and the program downwards from -1.
    """

    def __init__(self, *, is_tester: bool, write_back: bool) -> None:
        self.write_back = write_back
        """Whether a change to a shared container is sent. If not, each side goes on with its own copy."""
        self.has_withheld_changes = False
        """Whether either side has changed a shared container without sending the change."""

        self._is_tester = is_tester
        self._number_sign = 1 if is_tester else -1
        self._last_number = 0
        self._shared: dict[int, _Shared] = {}
        self._numbers_by_id: dict[int, int] = {}

        self._types_by_class: dict[type, tuple[str | int, ValueType] | None] = {}
        self._types_by_tag: dict[str | int, tuple[type, ValueType]] = {}
        self._unsent_classes: list[Any] = []

        self._pending_numbers: list[int] = []
        """The containers whose items belong in the current message."""
        self._scalars: dict[int, Any] = {}
        """The test's scalars that keep their identity, by number."""
        self._scalar_numbers_by_id: dict[int, int] = {}
        self._remaining_bytes = 0
        """The bytes that the current message may still take, or reserve for arrays while it is decoded."""
        self._overwritten: list[tuple[_Shared, list[Any]]] = []
        """The containers that the last reply has changed, each with its previous items."""

    @abc.abstractmethod
    def is_own_class(self, cls: type) -> bool:
        """Return whether this side's code defines a class, as opposed to a library."""

    @abc.abstractmethod
    def _describe_reference(self, value: Any) -> Sequence[Any]:
        """Return the parts that stand for a value that is not data. Raises Unsupported."""

    @abc.abstractmethod
    def _resolve_reference(self, *parts: Any) -> Any:
        """Return the object for parts from the other side's ``_describe_reference``."""

    def _create_record_class(self, _name: str, _members: list[str]) -> type:
        """Return this side's class for a record class of the other side."""
        raise ValueError("only the test defines records")

    def _check_fields(self, _cls: type, _fields: Iterable[tuple[Any, Any]]) -> None:  # noqa: B027 - optional
        """Raise if an instance of this class must not have these received fields."""

    # -- classes -----------------------------------------------------------------------------

    def find_type(self, cls: type) -> tuple[str | int, ValueType] | None:
        """Return the tag and the data type of a class, or None if its instances are not data.

        The next message defines the class for the other side, unless that side knows it already.
        """
        if cls not in self._types_by_class:
            self._types_by_class[cls] = self._classify(cls)
        return self._types_by_class[cls]

    def find_library_type(self, cls: type) -> ValueType | None:
        """Return the entry of the table of data for exactly this class."""
        if self.is_own_class(cls):  # a program may have its own fractions.py
            return None
        return STANDARD_TYPES.get(f"{cls.__module__}.{cls.__name__}") or find_scientific_type(cls)

    def _classify(self, cls: type) -> tuple[str | int, ValueType] | None:
        """Return the tag and data type of a class, or None if its instances cannot be sent by value.

        They can if the class is in ``_DATA_TYPES``, is a record class or a plain named tuple, or
        extends a standard type without adding members.
        """
        if data_type := self.find_library_type(cls):
            return data_type.name, data_type
        bases: Any = cls.__mro__[:-1]
        if self._is_tester and values.can_be_record(cls) and all(map(self.is_own_class, bases)):
            members = {name for base in bases for name in values.list_members(base)}
            return self._define_class(cls, RECORD, sorted(members))
        for base in bases:
            if values.is_plain_named_tuple(base):
                return self._define_class(cls, NAMED_TUPLE, base._fields)
            data_type = self.find_library_type(base)
            if data_type and data_type.name in STANDARD_TYPES and base is not type:
                return self._define_class(cls, data_type, ())
            if values.list_members(base) or len(base.__bases__) > 1:
                break
        return None

    def _define_class(
        self, cls: type, data_type: ValueType, members: Sequence[str]
    ) -> tuple[int, ValueType]:
        """Give one of this side's classes a number, and queue its definition for the next message."""
        self._last_number += self._number_sign
        self._types_by_tag[self._last_number] = cls, data_type
        self._unsent_classes.append([self._last_number, cls.__name__, data_type.name, members])
        return self._last_number, data_type

    def _create_class(self, number: int, name: str, type_name: str, members: list[str]) -> None:
        """Create the stand-in for a class that the other side has defined. The arguments are untrusted."""
        require(self._is_foreign_number(number) and number not in self._types_by_tag)
        if len(self._types_by_tag) >= MAX_CLASSES or len(members) > _MAX_FIELDS:
            raise Unsupported(_TOO_LARGE_MESSAGE)
        data_type: ValueType
        if type_name == RECORD.name:
            data_type = RECORD
            cls = self._create_record_class(name, members)
        elif type_name == NAMED_TUPLE.name:
            data_type = NAMED_TUPLE
            create: Any = collections.namedtuple
            cls = create("Row", members, rename=True, module=FOREIGN_MODULE)
            cls.__name__ = cls.__qualname__ = name
        else:
            data_type = STANDARD_TYPES[type_name]
            cls = type(name, (data_type.import_class(),), {"__module__": FOREIGN_MODULE})
        self._types_by_tag[number] = cls, data_type
        self._types_by_class[cls] = number, data_type

    def _is_foreign_number(self, number: object) -> bool:
        return type(number) is int and number * self._number_sign < 0

    # -- shared containers -------------------------------------------------------------------

    def _share(self, number: int, container: Any, data_type: ContainerType) -> None:
        """Register a container that crosses for the first time in the current message."""
        self._shared[number] = _Shared(container, data_type)
        self._numbers_by_id[id(container)] = number
        self._pending_numbers.append(number)

    def _release(self, number: int) -> None:
        del self._numbers_by_id[id(self._shared.pop(number).container)]

    def _release_unused(self) -> list[int]:
        """Release the containers to which only this codec refers, and return their numbers."""
        released = []
        for number in list(self._shared):
            # The two references are the attribute and the argument.
            if sys.getrefcount(self._shared[number].container) <= 2:
                self._release(number)
                released.append(number)
        return released

    def _release_with_holders(self, numbers: list[int]) -> list[int]:
        """Release containers and all that hold them, so that each is sent as a new one from now on."""
        holders = collections.defaultdict(list)
        for number, shared in self._shared.items():
            items = list(shared.items)
            for item in items:  # the list grows meanwhile
                if id(item) in self._numbers_by_id:
                    holders[self._numbers_by_id[id(item)]].append(number)
                elif issubclass(type(item), (tuple, frozenset)) and self.find_type(type(item)):
                    items.extend(item)
        released = []
        for number in numbers:  # this list grows too
            if number in self._shared:
                self._release(number)
                released.append(number)
                numbers.extend(holders[number])
        return released

    def _collect_changes(self) -> list[int]:
        """Queue the changed containers that are to be sent. Release the others, and return their numbers."""
        withheld = []
        for number, shared in self._shared.items():
            if shared.data_type.has_items(shared.container, shared.items):
                continue
            if self.write_back or shared.is_attribute:
                self._pending_numbers.append(number)
            else:
                withheld.append(number)
        if not withheld:
            return []
        self.has_withheld_changes = True
        released = self._release_with_holders(withheld)
        self._pending_numbers = [n for n in self._pending_numbers if n in self._shared]
        return released

    def undo_last_changes(self) -> None:
        """Restore the containers that the last decoded message has changed."""
        for shared, items in self._overwritten:
            shared.data_type.write(shared.container, items)

    # -- encoding ----------------------------------------------------------------------------

    def encode(self, message: list[Any]) -> bytes:
        """Encode a list of values, and empty it so that they can be released. Raises Unsupported."""
        self._pending_numbers = []
        self._overwritten = []
        self._remaining_bytes = MAX_MESSAGE_BYTES
        released = self._collect_changes()
        encoded = self._encode_all(message, 0)
        message.clear()
        # The list of numbers grows while the items are encoded.
        contents = [self._encode_contents(number) for number in self._pending_numbers]
        released += self._release_unused()
        document = [self._unsent_classes, encoded, contents, released, self.has_withheld_changes]
        self._unsent_classes = []
        data = _format_json(document).encode("utf-8", "surrogatepass")
        if len(data) > MAX_MESSAGE_BYTES:
            raise Unsupported(_TOO_LARGE_MESSAGE)
        return data

    def _encode_contents(self, number: int) -> tuple[int, Sequence[Any]]:
        shared = self._shared[number]
        shared.items = shared.data_type.read(shared.container)
        return number, self._encode_all(shared.items, 0)

    def _encode_all(self, items: Sequence[Any], depth: int) -> Sequence[Any]:
        if not items:
            return ()
        self._remaining_bytes -= 2 * len(items)  # each takes at least a digit and a comma
        if depth > MAX_DEPTH or self._remaining_bytes < 0:
            raise Unsupported(_TOO_LARGE_MESSAGE)
        has_room = len(self._scalars) < _MAX_IDENTIFIED_SCALARS
        if self._is_tester and has_room and len(items) <= _MAX_IDENTIFIED_LENGTH:
            return [self._identify(self._encode_value(item, depth + 1)) for item in items]
        classes = set(map(type, items))
        are_small_ints = (
            classes == {int} and min(items) > -_MAX_JSON_INT and max(items) < _MAX_JSON_INT
        )
        if classes <= _SCALAR_CLASSES or are_small_ints:
            return tuple(items)  # JSON's encoder handles these in bulk
        return [self._encode_value(item, depth + 1) for item in items]

    def _identify(self, encoded: Any) -> Any:
        """Add the identity to an encoded value, if it is a scalar that Python does not cache anyway."""
        cls = type(encoded)
        if cls is str and len(encoded) <= _MAX_IDENTIFIED_LENGTH:
            # Interning a copy finds the original only if that was interned before.
            copy = f"{encoded} "[:-1]
            is_interned = sys.intern(copy) is encoded
        elif cls is float or (cls is int and encoded not in _CACHED_INTS):
            is_interned = False
        else:
            return encoded
        # The id itself is an address, which would tell the program about the tester's memory.
        number = self._scalar_numbers_by_id.setdefault(id(encoded), len(self._scalars))
        self._scalars[number] = encoded  # so that its id is not reused
        return "scalar", number, encoded, is_interned

    def _encode_value(self, value: Any, depth: int) -> Any:
        cls = type(value)
        if cls in _SCALAR_CLASSES or (cls is int and -_MAX_JSON_INT < value < _MAX_JSON_INT):
            return value
        if number := self._numbers_by_id.get(id(value)):
            return "shared", number
        tag, data_type = self.find_type(cls) or ("", None)
        parts = data_type.split(value) if data_type else None
        is_subclass = type(tag) is int and data_type is not RECORD
        if parts is None or (is_subclass and getattr(value, "__dict__", None)):
            return ("reference", *self._encode_all(self._describe_reference(value), depth))
        if not isinstance(data_type, ContainerType):
            return (tag, *self._encode_all(parts, depth))
        self._last_number += self._number_sign
        self._share(self._last_number, value, data_type)
        return ("new", self._last_number, tag, *self._encode_all(parts, depth))

    # -- decoding ----------------------------------------------------------------------------

    def decode(self, data: bytes, *, is_attribute: bool = False) -> list[Any]:
        """Return a message's values and apply its changes. Raises Unsupported, or any Exception.

        With ``is_attribute``, changes to the message's new containers are sent even without write-back:
        ``bag.items.append(1)`` is a way to set an attribute.
        """
        classes, encoded, contents, released, has_withheld_changes = _parse_message(data)
        self._pending_numbers = []
        self._remaining_bytes = _RESERVED_BYTES_PER_MESSAGE_BYTE * len(data)

        for definition in classes:
            self._create_class(*definition)
        message = self._decode_all(encoded, 0)
        items_by_number = {number: self._decode_all(items, 0) for number, items in contents}

        new_numbers = set(self._pending_numbers)
        require(new_numbers <= items_by_number.keys())
        for number in items_by_number.keys() - new_numbers:
            require(self.write_back or not self._is_tester)
            if self._is_tester:
                self._overwritten.append((self._shared[number], self._shared[number].items))

        # Records and inner containers are filled first, because the hash of a key may depend on them.
        numbers = sorted(items_by_number, key=lambda n: self._shared[n].data_type is RECORD)
        for number in reversed(numbers):
            self._fill(self._shared[number], items_by_number[number])
        for number in new_numbers:
            self._shared[number].is_attribute = is_attribute

        for number in released:
            self._release(number)
        if has_withheld_changes:
            self.has_withheld_changes = True
        return message

    def _fill(self, shared: _Shared, items: list[Any]) -> None:
        """Replace the items of a shared container with received ones."""
        if shared.data_type is RECORD:
            self._check_fields(type(shared.container), values.pair_items(items))
        shared.data_type.write(shared.container, items)
        shared.items = shared.data_type.read(shared.container)

    def _decode_all(self, items: list[Any], depth: int) -> list[Any]:
        if items == []:
            return items
        classes = set(map(type, items))
        require(type(items) is list and dict not in classes and depth <= MAX_DEPTH)
        if list not in classes:
            return items
        return [
            self._decode_value(item, depth + 1) if type(item) is list else item for item in items
        ]

    def _decode_value(self, node: list[Any], depth: int) -> Any:
        """Return the value for one of the lists that this module's docstring describes."""
        if node[0] == "shared":
            return self._shared[node[1]].container
        if node[0] == "scalar" and not self._is_tester:
            _, number, scalar, is_interned = node
            return self._scalars.setdefault(number, sys.intern(scalar) if is_interned else scalar)
        if node[0] == "reference":
            return self._resolve_reference(*self._decode_all(node[1:], depth))

        is_new = node[0] == "new"
        tag, *encoded = node[2:] if is_new else node
        if tag not in self._types_by_tag:
            self._types_by_tag[tag] = _DATA_TYPES[tag].import_class(), _DATA_TYPES[tag]
        cls, data_type = self._types_by_tag[tag]

        parts = self._decode_all(encoded, depth)
        self._remaining_bytes -= data_type.count_reserved_bytes(parts)
        require(self._remaining_bytes >= 0)
        try:
            value = data_type.build(cls, parts)
        except AttributeError:  # the hash of a record has read a field that is not filled yet
            raise Unsupported(
                "An isolated test cannot send its objects in a frozenset or a view. Use a set or a list."
            ) from None

        if isinstance(data_type, ContainerType):
            require(is_new and self._is_foreign_number(node[1]) and node[1] not in self._shared)
            self._share(node[1], value, data_type)
        elif data_type is NAMED_TUPLE:
            self._check_fields(object, zip(value._fields, value))
        return value


def encode_last_message(*scalars: str | None) -> bytes:
    """Encode a message that ends the exchange. No changes go with it, so this cannot fail."""
    return _format_json([[], scalars, [], [], False]).encode("utf-8", "surrogatepass")


def _parse_message(data: bytes) -> Any:
    """Parse JSON. Raises RecursionError for deep nesting, even if the test has raised Python's limit."""
    limit = sys.getrecursionlimit()
    setrecursionlimit(min(limit, _MAX_PARSER_FRAMES))
    try:
        return _parse_json(data.decode("utf-8", "surrogatepass"))[0]
    finally:
        setrecursionlimit(limit)

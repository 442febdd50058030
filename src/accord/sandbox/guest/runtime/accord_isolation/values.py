"""The complete table of standard types that can be copied between a test's sandbox and the program's."""

from __future__ import annotations

import collections
import itertools
import operator

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any


class Unsupported(BaseException):
    """A value or an action cannot be passed between the two sandboxes.

    The argument is a message that says what to change.
    """


class ValueType:
    """An immutable type, whose values are sent as their parts.

    Args:
        name: the module and the name of the class, joined by a dot.
        split: returns the parts of a value, or None if that particular value is not data.
        part_types: the exact type of each part, where ``object`` allows any. None allows any parts.
        build: takes the class and the parts, and returns the value. By default, it calls the class.
    """

    def __init__(
        self,
        name: str,
        split: Callable[[Any], Sequence[Any] | None] = lambda _: (),
        part_types: Sequence[type] | None = (),
        build: Callable[..., Any] = lambda cls, *parts: cls(*parts),
    ) -> None:
        self.name = name
        self.split = split
        self._part_types = part_types
        self._build = build

    def import_class(self) -> Any:
        module, _, name = self.name.partition(".")
        return _UNNAMED_CLASSES.get(name) or getattr(__import__(module), name)

    def build(self, cls: type, parts: Sequence[Any]) -> Any:
        """Return an instance of ``cls``. The parts are untrusted, and may cause any Exception."""
        if self._part_types is not None:
            require(len(parts) == len(self._part_types))
            for part, expected in zip(parts, self._part_types):
                require(expected is object or type(part) is expected)
        return self._build(cls, *parts)

    def count_reserved_bytes(self, _parts: Sequence[Any]) -> int:
        """Return the size of the buffer that ``build`` would allocate for contents that come later."""
        return 0


class ContainerType(ValueType):
    """A mutable type. Its parts build an empty container, and its items are sent separately."""

    def read(self, container: Any) -> list[Any]:
        """Return the items in a new list."""
        return list(container)

    def write(self, container: Any, items: list[Any]) -> None:
        """Replace the items. They are untrusted, and may cause any Exception."""
        container.clear()
        container.extend(items)

    def has_items(self, container: Any, items: list[Any]) -> bool:
        """Return whether the container is unchanged since ``read`` returned these items."""
        if self is not RECORD and getattr(container, "__dict__", None):
            raise Unsupported(
                f"A {type(container).__name__} got an attribute, but an isolated test sends only its "
                "items. Store the value as an item."
            )
        current = container if type(container) is list else self.read(container)
        # Equality would miss a change from 1 to True, and could run any code.
        return len(current) == len(items) and all(map(operator.is_, current, items))


class _SetType(ContainerType):
    def write(self, container: Any, items: list[Any]) -> None:
        container.clear()
        container.update(items)


class _BytearrayType(ContainerType):
    def read(self, container: Any) -> list[Any]:
        return [bytes(container)]

    def write(self, container: Any, items: list[Any]) -> None:
        require(type(items[0]) is bytes)
        container[:] = items[0]

    def has_items(self, container: Any, items: list[Any]) -> bool:
        return bool(container == items[0])


class _MappingType(ContainerType):
    """A dictionary, whose items are all keys followed by all values."""

    def read(self, container: Any) -> list[Any]:
        return [*container, *container.values()]

    def write(self, container: Any, items: list[Any]) -> None:
        container.clear()
        for key, value in pair_items(items):
            container[key] = value


class _RecordType(_MappingType):
    """An instance of a class of the test, whose items are those of its ``__dict__``."""

    def read(self, container: Any) -> list[Any]:
        return super().read(vars(container))

    def write(self, container: Any, items: list[Any]) -> None:
        super().write(vars(container), items)


def require(condition: object) -> None:
    """Raise ValueError unless a condition on a received message holds."""
    if not condition:
        raise ValueError("the message is malformed")


def pair_items(items: list[Any]) -> zip[tuple[Any, Any]]:
    """Return the (key, value) pairs of a list that has all keys followed by all values."""
    require(len(items) % 2 == 0)
    return zip(items, items[len(items) // 2 :])


def has_plain_zone(value: Any) -> bool:
    """Return whether a time is naive or has a fixed offset.

    Other time zones have methods, so they cannot be copied as data.
    """
    return value.tzinfo is None or type(value.tzinfo) is __import__("datetime").timezone


def _define_time_type(name: str, *fields: str) -> ValueType:
    get_parts = operator.attrgetter("fold", *fields, "tzinfo")
    return ValueType(
        name,
        lambda value: get_parts(value) if has_plain_zone(value) else None,
        [int, *(int for _ in fields), object],
        lambda cls, fold, *parts: cls(*parts, fold=fold),
    )


def _build_chain_map(cls: Any, *maps: Any) -> Any:
    require(all(isinstance(item, (dict, collections.ChainMap)) for item in maps))
    return cls(*maps)


def _split_class(cls: type) -> tuple[str] | None:
    return (cls.__name__,) if _BASIC_CLASSES.get(cls.__name__) is cls else None


_BASIC_CLASSES = {
    cls.__name__: cls
    for cls in (bool, int, float, complex, str, bytes, tuple, list, dict, set, frozenset)
}
"""The classes that can themselves be sent as values, such as the factory of a ``defaultdict``."""
_UNNAMED_CLASSES: dict[str, type] = {
    type(value).__name__: type(value)
    for mapping in ({0: 0}, collections.OrderedDict({0: 0}))
    for value in (mapping.keys(), mapping.values(), mapping.items(), ..., NotImplemented)
}
"""The module ``builtins`` has no names for these classes."""
_DATE_FIELDS = ("year", "month", "day")
_TIME_FIELDS = ("hour", "minute", "second", "microsecond")
_get_bounds = operator.attrgetter("start", "stop", "step")


def _define_view_types(prefix: str, mapping: Any) -> tuple[ValueType, ...]:
    return (
        ValueType(f"{prefix}_keys", tuple, None, lambda _, *keys: mapping.fromkeys(keys).keys()),
        ValueType(
            f"{prefix}_values", tuple, None, lambda _, *items: mapping(enumerate(items)).values()
        ),
        ValueType(
            f"{prefix}_items",
            lambda view: tuple(itertools.chain.from_iterable(view)),
            None,
            lambda _, *items: mapping(zip(items[::2], items[1::2])).items(),
        ),
    )


_TYPES = (
    # Decimal digits would take quadratic time to convert.
    ValueType("builtins.int", lambda value: [hex(value)], [str], lambda cls, text: cls(text, 16)),
    ValueType("builtins.float", lambda value: [float(value)], [float]),
    ValueType("builtins.complex", operator.attrgetter("real", "imag"), [float, float]),
    ValueType("builtins.str", lambda value: [str(value)], [str]),
    ValueType(
        "builtins.bytes", lambda value: [value.hex()], [str], lambda cls, text: cls.fromhex(text)
    ),
    ValueType("builtins.tuple", tuple, None, lambda cls, *items: cls(items)),
    ValueType("builtins.frozenset", tuple, None, lambda cls, *items: cls(items)),
    ValueType("builtins.range", _get_bounds, [int, int, int]),
    ValueType("builtins.slice", _get_bounds, [object, object, object]),
    ValueType("builtins.ellipsis"),
    ValueType("builtins.NotImplementedType"),
    ValueType("builtins.type", _split_class, [str], lambda _, name: _BASIC_CLASSES[name]),
    *_define_view_types("builtins.dict", dict),
    *_define_view_types("builtins.odict", collections.OrderedDict),
    ContainerType("builtins.list"),
    _MappingType("builtins.dict"),
    _SetType("builtins.set"),
    _BytearrayType("builtins.bytearray"),
    ContainerType(
        "collections.deque", lambda value: [value.maxlen], [object], lambda cls, size: cls((), size)
    ),
    _MappingType("collections.Counter"),
    _MappingType("collections.OrderedDict"),
    _MappingType("collections.defaultdict", lambda value: [value.default_factory], [object]),
    ValueType("collections.ChainMap", operator.attrgetter("maps"), None, _build_chain_map),
    ValueType("datetime.date", operator.attrgetter(*_DATE_FIELDS), [int, int, int]),
    _define_time_type("datetime.time", *_TIME_FIELDS),
    _define_time_type("datetime.datetime", *_DATE_FIELDS, *_TIME_FIELDS),
    ValueType(
        "datetime.timedelta",
        operator.attrgetter("days", "seconds", "microseconds"),
        [int, int, int],
    ),
    ValueType("datetime.timezone", lambda zone: zone.__getinitargs__(), None),
    ValueType("decimal.Decimal", lambda value: [str(value)], [str]),
    ValueType(
        "fractions.Fraction",
        lambda value: [int(value.numerator), int(value.denominator)],
        [int, int],
    ),
)
STANDARD_TYPES = {data_type.name: data_type for data_type in _TYPES}
NAMED_TUPLE = ValueType("namedtuple", tuple, None)
RECORD = _RecordType("record", build=object.__new__)

_AUTOMATIC_MEMBERS = frozenset(
    (
        *("__module__", "__doc__", "__dict__", "__weakref__", "__slots__", "__firstlineno__"),
        *("__static_attributes__", "__orig_bases__", "__parameters__", "__classdictcell__"),
        *("__annotations__", "__annotate_func__", "__annotations_cache__", "__slotnames__"),
    )
)
"""Python adds these members to every class. None of them changes how its instances behave."""
_NAMED_TUPLE_MEMBERS = {*vars(collections.namedtuple("Empty", ())), "_field_types"}


def list_members(cls: type) -> set[str]:
    """Return the names of the methods and attributes that a class adds to its bases."""
    return vars(cls).keys() - _AUTOMATIC_MEMBERS


def is_plain_named_tuple(cls: Any) -> bool:
    """Return whether a class is a named tuple without methods of its own."""
    return (
        cls.__bases__ == (tuple,)
        and "_fields" in vars(cls)
        and list_members(cls) <= {*cls._fields, *_NAMED_TUPLE_MEMBERS}
        and getattr(cls.__repr__, "__module__", "") == "collections"
    )


def can_be_record(cls: type) -> bool:
    """Return whether all the state of an instance is in its ``__dict__``."""
    new: object = cls.__new__
    has_slots = any(vars(base).get("__slots__") for base in cls.__mro__)
    return new is object.__new__ and cls.__dictoffset__ != 0 and not has_slots

"""The format in which values travel between function tests and the program that they test.

A message is a list of tokens, each a tag and a text. Decoding builds only the types that are listed here and
runs none of the sender's code, unlike pickle and marshal. Any other object is sent as a reference, which
``accord_objects`` defines.

A mutable container is *shared* while both sides refer to it: it has a number, and every message carries the
changes that its sender has made. Contents follow the value that names the containers, so that cycles survive
and a long linked list needs no recursion.
"""

from __future__ import annotations

import builtins
import marshal
import sys
from _operator import is_

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from typing import Any

globals()["__builtins__"] = dict(vars(builtins))  # tests and programs patch the real ones

_CONSTANTS = {str(value): value for value in (None, True, False, ..., NotImplemented)}
IMMUTABLE_TYPES = (int, float, complex, str, bytes, tuple, frozenset)
BASE_TYPES = (*IMMUTABLE_TYPES, bytearray, list, dict, set)
_TYPES_BY_NAME = {kind.__name__: kind for kind in (*BASE_TYPES, bool, range, object, type(None))}
_ATOM_TYPES = frozenset((int, float, str, bool, type(None)))
_NUMPY_KINDS = "biufcSUmM"
"""Numbers, strings and times. An array of objects holds pointers."""
_TIME_FIELDS = ("hour", "minute", "second", "microsecond", "tzinfo", "fold")
_MAX_REMEMBERED_VALUES, _MAX_REMEMBERED_LENGTH = 2000, 200
"""So many immutable values of up to this length keep their identity, for ``is``."""
_MAX_CACHED_INT = 256
_MAX_LOOP_CHECKS = 100
"""Each scans the heap."""
_MIN_PACKED_INTS = 50
_IMMUTABLE_SAMPLES: tuple[Any, ...] = ("", b"", (), frozenset(), 0, 0.0)
CHECKING_METHODS = {
    name: [sample for sample in _IMMUTABLE_SAMPLES if hasattr(sample, name)]
    for name in (
        *(name for sample in _IMMUTABLE_SAMPLES for name in dir(sample) if name[0] != "_"),
        *["dot", "equals", "is_file", "is_dir", "is_absolute", "is_relative_to", "fullmatch"],
    )
}
"""The methods with which tests check plain values, each with an empty built-in value that has it, if any."""
_ARRAY_ATTRIBUTES = frozenset(
    "T all any argmax argmin argsort astype base clip conj conjugate copy cumprod cumsum data diagonal dot "
    "dtype fill flags flat flatten imag is_integer item itemsize max mean min nbytes ndim nonzero prod ravel "
    "real repeat reshape round shape size sort squeeze std strides sum swapaxes take tobytes tolist trace "
    "transpose var view".split()
)
"""Those of NumPy's, which may not be installed."""
_PLAIN_ATTRIBUTES: list[frozenset[str]] = []

_FIELDS_BY_TYPE = {
    "builtins.complex": ("real", "imag"),
    "builtins.range": ("start", "stop", "step"),
    "builtins.slice": ("start", "stop", "step"),
    "datetime.date": ("year", "month", "day"),
    "datetime.time": _TIME_FIELDS,
    "datetime.datetime": ("year", "month", "day", *_TIME_FIELDS),
    "datetime.timedelta": ("days", "seconds", "microseconds"),
    "fractions.Fraction": ("numerator", "denominator"),
    "zoneinfo.ZoneInfo": ("key",),
    "builtins.list": (),
    "builtins.dict": (),
    "builtins.set": (),
    "builtins.bytearray": (),
    "collections.Counter": (),
    "collections.OrderedDict": (),
    "collections.defaultdict": ("default_factory",),
}
"""Types whose constructor takes these attributes."""
_ARGUMENTS_BY_TYPE: dict[str, Callable[[Any], tuple[Any, ...]]] = {
    "builtins.frozenset": lambda value: (tuple(value),),
    "collections.deque": lambda value: ((), value.maxlen),
    "datetime.timezone": lambda value: value.__getinitargs__(),
    "decimal.Decimal": lambda value: (str(value),),
    "pathlib.PosixPath": lambda value: (str(value),),
    "pathlib.PurePosixPath": lambda value: (str(value),),
    "uuid.UUID": lambda value: (str(value),),
}
"""Other types that their constructor rebuilds, with the function that returns its arguments."""
_CONTAINER_TYPES = frozenset(
    (
        *("builtins.list", "builtins.dict", "builtins.set", "builtins.bytearray"),
        *("collections.OrderedDict", "collections.deque"),
    )
)
_COLLECTION_BUILDERS = frozenset(
    (
        *(
            "builtins.frozenset",
            "builtins.dict_keys",
            "builtins.dict_values",
            "builtins.dict_items",
        ),
        "collections.defaultdict",
    )
)
"""Only these are built from arguments that may hold any object."""
_TIME_ZONE_TYPES = ("datetime.timedelta", "datetime.timezone", "zoneinfo.ZoneInfo")


class Mirror(type):
    """The metaclass of the classes that stand for those of the other side."""


def _is_plain_numpy(value: Any) -> bool:
    """A half float rounds the expected value to three digits. The others can be twice in a set."""
    code = value.dtype.char
    is_span = code == "m" and not value.shape
    return value.dtype.kind in _NUMPY_KINDS and code not in "egG" and not is_span


def _build_numpy_array(dtype: str, shape: tuple[int, ...]) -> Any:
    numpy = __import__("numpy")
    if type(dtype) is not str or numpy.dtype(dtype).kind not in _NUMPY_KINDS:
        raise ValueError(dtype)
    if not _is_plain_numpy(array := numpy.zeros(shape, dtype)):
        raise ValueError(dtype)
    return array


def _build_numpy_scalar(dtype: str, data: bytes) -> Any:
    array = _build_numpy_array(dtype, ())
    _replace_items(array, type(array), [data])
    return array[()]


def _time_builder(name: str) -> Callable[..., Any]:
    return lambda *fields: _find_standard_type("datetime", name)(*fields[:-1], fold=fields[-1])


def _find_standard_type(module: str, name: str) -> Any:
    module = "_datetime" if module == "datetime" else module  # tests patch datetime.datetime
    return getattr(sys.modules.get(module) or __import__(module), name)


def _find_builtin_type(name: str) -> type:
    kind: type = _TYPES_BY_NAME.get(name) or vars(builtins)[name]
    if name not in _TYPES_BY_NAME and not issubclass(kind, BaseException):
        raise ValueError(name)
    return kind


_BUILDERS: dict[str, Callable[..., Any]] = {
    "builtins.dict_keys": lambda keys: dict.fromkeys(keys).keys(),
    "builtins.dict_values": lambda values: dict(enumerate(values)).values(),
    "builtins.dict_items": lambda items: dict(items).items(),
    "datetime.time": _time_builder("time"),
    "datetime.datetime": _time_builder("datetime"),
    "numpy.ndarray": _build_numpy_array,
    "numpy.generic": _build_numpy_scalar,
    "re.Pattern": lambda text, flags: __import__("re").compile(text, flags),
    "type": _find_builtin_type,
}
"""Types that have no suitable constructor."""


def _qualified_name(kind: type) -> str:
    """A mirror has none, because the other side has chosen its name."""
    if isinstance(kind, Mirror):
        return ""
    return f"{str(kind.__module__).partition('.')[0]}.{kind.__name__}"


def _are_valid_arguments(name: str, arguments: tuple[Any, ...]) -> bool:
    """A plain value must not hide a handle, such as the numerator of a fraction."""
    if name == "collections.defaultdict":  # more would be read by running the sender's methods
        return len(arguments) == 1
    if name == "datetime.timezone" and type(arguments[0]).__name__ == "timedelta":
        # Times that differ by less than a second in their offset are equal, but have different hashes.
        return (
            is_plain(arguments[0]) and not arguments[0].microseconds and is_literal(arguments[1:])
        )
    if name in _COLLECTION_BUILDERS:
        pairs = (
            arguments[0] if name == "builtins.dict_items" and type(arguments[0]) is tuple else ()
        )
        return all(type(item) is tuple for item in (*arguments, *pairs))
    return all(is_literal(a) or _qualified_name(type(a)) in _TIME_ZONE_TYPES for a in arguments)


def _take_apart(value: Any) -> tuple[str, tuple[Any, ...]] | None:
    """Return the name of a value's type and the arguments that build it, or None if it is not plain."""
    kind = type(value)
    name = _qualified_name(kind)
    if name in _FIELDS_BY_TYPE:
        fields = tuple([getattr(value, field) for field in _FIELDS_BY_TYPE[name]])
        return (name, fields) if _are_valid_arguments(name, fields) else None
    if name in _ARGUMENTS_BY_TYPE:
        return name, _ARGUMENTS_BY_TYPE[name](value)
    if name.startswith("builtins.") and (view := name.replace(".odict", ".dict")) in _BUILDERS:
        return view, (tuple(value),)
    if kind is type:
        is_error = issubclass(value, BaseException) and vars(builtins).get(value.__name__) is value
        is_known = is_error or _TYPES_BY_NAME.get(value.__name__) is value
        return ("type", (value.__name__,)) if is_known else None
    if name == "re.Pattern":
        return name, (value.pattern, value.flags)
    if name.startswith("numpy.") and (numpy := sys.modules["numpy"]):
        if kind is numpy.ndarray and _is_plain_numpy(value):
            return name, (value.dtype.str, value.shape)
        if isinstance(value, numpy.generic) and _is_plain_numpy(value):
            return "numpy.generic", (value.dtype.str, numpy.asarray(value).tobytes())
    return None


def is_plain(value: Any) -> bool:
    """Return whether a value is sent as a copy."""
    kind = type(value)
    return kind in _ATOM_TYPES or kind in BASE_TYPES or _take_apart(value) is not None


def convert_to_base(value: Any) -> Any:
    """Return an instance of a subclass of ``date``, ``Decimal`` or the like as that type. Else None."""
    for name in map(_qualified_name, type(value).__mro__):
        if name in _ARGUMENTS_BY_TYPE:
            return Codec.build(name, _ARGUMENTS_BY_TYPE[name](value))
        if _FIELDS_BY_TYPE.get(name):
            return Codec.build(
                name, tuple(getattr(value, field) for field in _FIELDS_BY_TYPE[name])
            )
    return None


def list_plain_attributes() -> list[frozenset[str]]:
    """Return the names of the attributes of each plain type. The first call imports their modules."""
    if not _PLAIN_ATTRIBUTES:
        names = (name.split(".") for name in (*_FIELDS_BY_TYPE, *_ARGUMENTS_BY_TYPE, "re.Pattern"))
        kinds = [*BASE_TYPES, *(_find_standard_type(*n) for n in names if n[0] != "zoneinfo")]
        _PLAIN_ATTRIBUTES.extend([_ARRAY_ATTRIBUTES, *(frozenset(dir(kind)) for kind in kinds)])
    return _PLAIN_ATTRIBUTES


def is_literal(value: Any) -> bool:
    """Return whether a value is immutable and plain throughout. A handle could lie about being a name."""
    kind = type(value)
    return all(map(is_literal, value)) if kind is tuple else kind in _ATOM_TYPES or kind is bytes


def is_copy(first: Any, second: Any) -> bool:
    """Return whether two values are the same, or equal and built-in throughout. It runs no other code."""
    try:
        return first is second or marshal.dumps(first, 2) == marshal.dumps(second, 2)
    except ValueError:  # any other type, or a cycle
        return False


def _list_items(container: Any, kind: Any) -> list[Any]:
    """Return the contents of a container, ignoring what a subclass overrides. Keys alternate with values."""
    if kind is list:
        return list.copy(container)
    if kind is object:
        container, kind = container.__dict__, dict
    if issubclass(kind, dict):
        return [item for pair in kind.items(container) for item in pair]
    if kind is bytearray or hasattr(kind, "tobytes"):
        return [bytes(memoryview(container)) if kind is bytearray else container.tobytes()]
    return list(kind.__iter__(container))


def _replace_items(container: Any, kind: Any, items: Sequence[Any]) -> None:
    """Replace the contents of a container with a result of ``_list_items``."""
    if kind is object:
        if any(type(name) is not str or name.startswith("__") for name in items[::2]):
            raise ValueError("not the name of an attribute")
        container, kind = container.__dict__, dict
    if hasattr(kind, "tobytes"):
        flat = sys.modules["numpy"].frombuffer(items[0], container.dtype)
        container[...] = flat.reshape(container.shape)
        return
    # Clearing would end a loop over the dictionary, while the other side has only replaced values.
    if not (issubclass(kind, dict) and _starts_with_keys(items[::2], list(kind.keys(container)))):
        kind.clear(container)
    if issubclass(kind, dict):
        for index in range(0, len(items), 2):
            kind.__setitem__(container, items[index], items[index + 1])
    elif kind is set:
        set.update(container, items)
    else:
        kind.extend(container, items[0] if kind is bytearray else items)


def _starts_with_keys(keys: Sequence[Any], start: Sequence[Any]) -> bool:
    return len(start) <= len(keys) and all(
        a is b or (type(a) is type(b) and is_literal(a) and is_literal(b) and a == b)
        for a, b in zip(start, keys)  # noqa: B905 - Python 3.9 has no strict
    )


def _are_same(old: Sequence[Any], new: Sequence[Any]) -> bool:
    """Compare by identity, because 1 == True, and because ``==`` could run any code."""
    if len(old) == len(new) == 1 and type(old[0]) is type(new[0]) is bytes:  # an array's data
        return bool(old[0] == new[0])
    return len(old) == len(new) and all(map(is_, old, new))


def _is_interned(text: str) -> bool:
    """The compiler interns constants that look like names."""
    return text.isidentifier() and sys.intern((text + " ")[:-1]) is text


class _Shared:
    """A container that both sides have."""

    __slots__ = ("container", "items", "kind")

    def __init__(self, container: Any, kind: type) -> None:
        self.container, self.kind = container, kind
        self.items: Sequence[Any] = ()
        """Its contents when they were last sent or received."""


class Codec:
    """Encodes and decodes the messages of one side. They must be decoded in the order of their encoding.

    Args:
        refer: returns a tuple of values that stands for an object that is not plain.
        resolve: takes the items of such a tuple from the other side, and returns the object for it.
        is_record_class: returns whether the instances of a class are containers of their attributes.
        note_container: is told of each shared container that a received message refers to.
        sign: 1 on one side and -1 on the other, which keeps their numbers apart.
    """

    def __init__(
        self,
        refer: Callable[[Any], tuple[Any, ...]],
        resolve: Callable[..., Any],
        is_record_class: Callable[[type], bool],
        note_container: Callable[[Any], None],
        sign: int,
    ) -> None:
        self._refer, self._resolve, self._is_record_class = refer, resolve, is_record_class
        self._note_container, self._sign = note_container, sign
        self._last_number = self._loop_checks = 0
        self._shared: dict[int, _Shared] = {}
        self._remembered: dict[int, Any] = {}
        self._numbers: dict[int, int] = {}
        """Of shared containers and remembered values, by their id."""
        self._container_kinds: dict[type, type | None] = {}
        self._unfilled: list[_Shared] = []
        self._opened: set[int] = set()
        self._tokens: list[str] = []
        self._unsent: list[tuple[int, _Shared]] = []
        self.overwritten: list[tuple[Any, Any, Sequence[Any]]] = []
        """What the other side's changes have replaced since this was last cleared."""
        self.check_attribute: Callable[[str, Any], Any] = lambda _name, value: value
        """Returns the value that the other side has given to an attribute, or raises."""
        self.keeps_changes = False
        """If set, this side stops sharing a plain container instead of sending a change to it."""
        self.note_change: Callable[[Any], None] = lambda _container: None
        """Is told of each container that the other side is about to change."""
        self.wrap_factory: Callable[[Any], Any] = lambda factory: factory
        """Returns what stands for the other side's factory of a ``defaultdict``."""
        self.excludes_numpy = self.has_converted = False
        """If the first is set, an array is not plain. A received scalar becomes Python's and sets the second.

        NumPy rounds and broadcasts before it compares, so one of its values can equal several.
        """
        self.widens_floats = False
        """If set, only a scalar of single precision is converted, to double precision."""
        self.change_count = 0
        """How often the other side has changed a container."""

    def _find_container_kind(self, kind: type) -> type | None:
        """Return the type whose methods read and write the contents, or None if there are none."""
        if kind not in self._container_kinds:
            bases = (base for base in kind.__mro__ if _qualified_name(base) in _CONTAINER_TYPES)
            self._container_kinds[kind] = (
                object if self._is_record_class(kind) else next(bases, None)
            )
        return self._container_kinds[kind]

    def is_container(self, value: Any) -> bool:
        """Return whether a value is shared once it has been sent."""
        return self._find_container_kind(type(value)) is not None

    def _allocate_number(self, value: Any) -> int:
        self._last_number += self._sign
        self._numbers[id(value)] = self._last_number
        return self._last_number

    def _release(self, number: int) -> None:
        del self._numbers[id(self._shared.pop(number).container)]

    def has_changes(self) -> bool:
        """Return whether this side has changed a shared container since the last message."""
        # A mere lookup fills a defaultdict.
        shared = (s for s in self._shared.values() if not hasattr(type(s.container), "__missing__"))
        filled = (s for s in shared if s.items != ())  # others are being decoded
        return not all(_are_same(s.items, _list_items(s.container, s.kind)) for s in filled)

    def undo_changes(self) -> None:
        """Restore what is listed in ``overwritten``."""
        while self.overwritten:
            _replace_items(*self.overwritten.pop())

    def list_handles(self, value: Any) -> list[Any]:
        """Return the handles in a received value at any depth, opening each container once per message."""
        return [
            item
            for item in self.list_contents(value, self._opened)
            if isinstance(type(item), Mirror)
        ]

    def list_contents(self, value: Any, opened: set[int]) -> list[Any]:
        """Return a value and all that it holds. ``opened`` has the ids of the containers to skip."""
        found = [value]
        for item in found:  # it grows meanwhile
            kind = type(item)
            if kind in _ATOM_TYPES or id(item) in opened:
                continue
            opened.add(id(item))
            if shared := self._shared.get(self._numbers.get(id(item), 0)):
                found += shared.items
            elif issubclass(kind, (tuple, frozenset)):
                found += (tuple if issubclass(kind, tuple) else frozenset).__iter__(item)
        return found

    def is_loop_affected(self, start: int, *, by_call: bool) -> bool:
        """Return whether a change from ``overwritten[start]`` on is to a container that a loop is reading.

        That could replace the items that this side is about to check. Only a call may update a dictionary.
        """
        changed = [c for c, kind, _ in self.overwritten[start:] if kind is list or not by_call]
        self._loop_checks += bool(changed and by_call)
        if not changed or (by_call and self._loop_checks > _MAX_LOOP_CHECKS):
            return False
        users = __import__("gc").get_referrers(*changed)
        return any("iterator" in type(user).__name__ for user in users)

    # -- encoding ----------------------------------------------------------------------------

    def encode(self, value: Any, *, with_changes: bool = True) -> list[str]:
        """Return the tokens of a message. After an exception from ``refer``, the codec is unusable."""
        self._tokens, self._unsent = [], []
        released = self._scan_shared() if with_changes else []
        self._add(value)
        for number, shared in self._unsent:  # it grows meanwhile
            self._add(number)
            self._add_items(shared.items)
        self._add(None)
        self._add_items(released)
        tokens, self._tokens, self._unsent = self._tokens, [], []
        return tokens

    def _scan_shared(self) -> list[int]:
        """Queue the containers that have changed. Release and return those that this side has dropped."""
        released = []
        for number in list(self._shared):
            shared = self._shared[number]
            if not _are_same(shared.items, items := _list_items(shared.container, shared.kind)):
                shared.items = items
                self._unsent.append((number, shared))
            elif sys.getrefcount(shared.container) <= 2:  # the attribute and the argument
                self._release(number)
                released.append(number)
        return released + (self._release_changed() if self.keeps_changes else [])

    def _release_changed(self) -> list[int]:
        """Release the plain containers that have changed, and all that hold one. Return their numbers."""
        pending = [number for number, shared in self._unsent if is_plain(shared.container)]
        holders: dict[int, list[int]] = {}
        for number, shared in self._shared.items() if pending else ():
            items = (
                list(shared.items) if shared.kind is object or is_plain(shared.container) else []
            )
            for item in items:  # it grows meanwhile
                items += item if type(item) is tuple else ()
                holders.setdefault(id(item), []).append(number)
        released = []
        for number in pending:  # likewise
            if number in self._shared:
                pending += holders.get(id(self._shared[number].container), ())
                self._release(number)
                released.append(number)
        self._unsent = [entry for entry in self._unsent if entry[0] in self._shared]
        return released

    def _add(self, value: Any) -> None:
        kind, append = type(value), self._tokens.append
        if kind is int and -5 <= value <= _MAX_CACHED_INT:
            append(f"i{value:x}")
        elif kind is bool or value is None or value is ... or value is NotImplemented:
            append(f"c{value}")
        elif id(value) in self._numbers:
            append(f"#{self._numbers[id(value)]}")
        elif kind in _ATOM_TYPES or kind is tuple or kind is bytes:
            self._add_immutable(value)
        else:
            self._add_object(value)

    def _add_immutable(self, value: Any) -> None:
        kind, append = type(value), self._tokens.append
        is_remembered = (
            len(self._remembered) < _MAX_REMEMBERED_VALUES
            and (kind is int or kind is float or len(value) <= _MAX_REMEMBERED_LENGTH)
            and (kind is not tuple or _ATOM_TYPES.issuperset(map(type, value)))
        )
        if is_remembered:
            self._remember(value)
        if kind is str:
            tag = "S" if is_remembered and _is_interned(value) else "s"
            append(tag + value.replace("\\", "\\b").replace("\n", "\\n"))
        elif kind is int:
            append(f"i{value:x}")  # decimal conversion takes quadratic time
        elif kind is tuple:
            self._add_items(value)
        else:
            append(f"f{value!r}" if kind is float else "b" + value.hex())

    def _remember(self, value: Any) -> None:
        number = self._allocate_number(value)
        self._remembered[number] = value
        self._tokens.append(f"m{number}")

    def _add_items(self, items: Sequence[Any]) -> None:
        if len(items) >= _MIN_PACKED_INTS and set(map(type, items)) == {int}:  # many times faster
            self._tokens.append("I" + " ".join(map(hex, items)))
            return
        self._tokens.append(f"t{len(items)}")
        for item in items:
            self._add(item)

    def _add_object(self, value: Any) -> None:
        parts = ("builtins.list", ()) if type(value) is list else _take_apart(value)
        is_array = parts is not None and parts[0] == "numpy.ndarray"
        if is_array and self.excludes_numpy:
            parts, is_array = None, False
        if kind := type(value) if is_array else self._find_container_kind(type(value)):
            number, shared = self._allocate_number(value), _Shared(value, kind)
            self._shared[number], shared.items = shared, _list_items(value, kind)
            self._unsent.append((number, shared))
            self._tokens.append(f"n{number}")
        elif (
            parts
            and parts[0] not in _COLLECTION_BUILDERS
            and not (self.excludes_numpy and parts[0] == "numpy.generic")  # it arrives converted
            and len(self._remembered) < _MAX_REMEMBERED_VALUES
        ):
            self._remember(value)
        self._tokens.append("r" if parts is None else "o" + parts[0])
        self._add_items(self._refer(value) if parts is None else parts[1])

    # -- decoding ----------------------------------------------------------------------------

    def decode(self, tokens: Iterable[str]) -> Any:
        """Return a message's value, and apply its changes. Malformed tokens raise any Exception."""
        next_token, self._opened = iter(tokens).__next__, set()
        start = len(self._unfilled)
        value = self._read(next_token)
        while (number := self._read(next_token)) is not None:
            shared, items = self._shared[number], self._read_tuple(next_token)
            if shared.items != ():
                self.overwritten.append((shared.container, shared.kind, shared.items))
                self.change_count += 1
                self.note_change(shared.container)
            _replace_items(shared.container, shared.kind, items)
            for index in range(0, len(items) if shared.kind is object else 0, 2):
                self.check_attribute(items[index], items[index + 1])
            shared.items = _list_items(shared.container, shared.kind)
        for number in self._read_tuple(next_token):
            self._release(number)
        # The sender could fill them later, which would not count as a change.
        if any(shared.items == () for shared in self._unfilled[start:]):
            raise ValueError("a container without contents")
        del self._unfilled[start:]
        return value

    def _read(self, next_token: Callable[[], str]) -> Any:
        token = next_token()
        tag, text = token[0], token[1:]
        if tag == "i":
            return int(text, 16)
        if tag == "s":
            return text.replace("\\n", "\n").replace("\\b", "\\")
        if tag == "t":
            return tuple([self._read(next_token) for _ in range(int(text))])
        if tag == "#":
            number = int(text)
            if (shared := self._shared.get(number)) is None:
                return self._remembered[number]
            self._note_container(shared.container)
            return shared.container
        if tag in "mn":
            return self._register(int(text), self._read(next_token), is_container=tag == "n")
        if tag == "o":
            value = self.build(text, self._read_tuple(next_token))
            if text == "collections.defaultdict":
                value.default_factory = self.wrap_factory(value.default_factory)
            return self._convert(value) if text[:5] == "numpy" else value
        if tag == "r":
            return self._resolve(*self._read_tuple(next_token))
        return _PARSERS[tag](text)

    def _convert(self, value: Any) -> Any:
        is_array = type(value).__name__ == "ndarray"
        if self.excludes_numpy and is_array:
            raise ValueError("an array")
        if self.excludes_numpy:
            self.has_converted = True
            return value.item()
        if self.widens_floats and not is_array and value.dtype.char == "f":
            self.has_converted = True
            return value.astype("d")
        return value

    def _read_tuple(self, next_token: Callable[[], str]) -> tuple[Any, ...]:
        items = self._read(next_token)
        if type(items) is not tuple:
            raise ValueError("a tuple is missing")
        return items

    def _register(self, number: int, value: Any, *, is_container: bool) -> Any:
        if number * self._sign >= 0 or number in self._shared or number in self._remembered:
            raise ValueError("not a new number of the other side")
        is_array = type(value).__name__ == "ndarray" and is_plain(value)
        if not is_container:
            # A handle in it would be sent again without anyone noticing.
            parts = ("tuple", value) if type(value) is tuple else _take_apart(value)
            is_flat = type(value) in (*_ATOM_TYPES, bytes) or (
                parts is not None
                and parts[0] not in _COLLECTION_BUILDERS
                and _are_valid_arguments(*parts)
            )
            if not is_flat or is_array or self.is_container(value):
                raise ValueError("not an immutable value")
            self._remembered[number] = value
        else:
            kind = type(value) if is_array else self._find_container_kind(type(value))
            if kind is None or id(value) in self._numbers:
                raise ValueError("not a new container")
            self._shared[number] = _Shared(value, kind)
            self._unfilled.append(self._shared[number])
        self._numbers[id(value)] = number
        return value

    @staticmethod
    def build(name: str, arguments: tuple[Any, ...]) -> Any:
        """Return a value of the plain type with that name. Raises any Exception if that is none."""
        if not _are_valid_arguments(name, arguments):
            raise ValueError("malformed arguments")
        if name not in _BUILDERS and (name in _FIELDS_BY_TYPE or name in _ARGUMENTS_BY_TYPE):
            return _find_standard_type(*name.split("."))(*arguments)
        return _BUILDERS[name](*arguments)


_PARSERS: dict[str, Callable[[str], Any]] = {
    "S": sys.intern,
    "f": float,
    "b": bytes.fromhex,
    "c": _CONSTANTS.__getitem__,
    "I": lambda text: tuple([int(item, 16) for item in text.split()]),
}

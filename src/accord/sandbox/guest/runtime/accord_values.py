"""The format in which values travel between function tests and the program that they test.

A message is a list of tokens, each a tag and a text. Decoding builds only the types that are listed here and
runs none of the sender's code, unlike pickle and marshal. Any other object is sent as a reference, which
each side defines for itself.

Mutable containers are numbered in the order in which they appear. That keeps shared and cyclic structures,
and lets a response refer to the containers of its request.
"""

from __future__ import annotations

import builtins
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from typing import Any

_CONSTANTS = {"None": None, "True": True, "False": False, "Ellipsis": ...}
_BASE_TYPES = (int, float, complex, str, bytes, bytearray, tuple, list, dict, set, frozenset)
_TYPES_BY_NAME = {kind.__name__: kind for kind in (*_BASE_TYPES, bool, range, object, type(None))}
_NUMPY_KINDS = "biufcSU"
"""Numbers and strings. An array of objects holds pointers."""
_TIME_FIELDS = ("hour", "minute", "second", "microsecond", "tzinfo", "fold")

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
    "datetime.timezone": lambda value: (value.utcoffset(None),),
    "decimal.Decimal": lambda value: (str(value),),
    "pathlib.PosixPath": lambda value: (str(value),),
}
"""Other types that their constructor rebuilds, with the function that returns its arguments."""
_MUTABLE_TYPES = frozenset(
    (
        *("builtins.list", "builtins.dict", "builtins.set", "builtins.bytearray", "numpy.ndarray"),
        *("collections.Counter", "collections.OrderedDict", "collections.defaultdict"),
        "collections.deque",
    )
)


def _build_numpy_array(dtype: str, shape: tuple[int, ...]) -> Any:
    numpy = __import__("numpy")
    if type(dtype) is not str or numpy.dtype(dtype).kind not in _NUMPY_KINDS:
        raise ValueError(dtype)
    return numpy.zeros(shape, dtype)


def _build_numpy_scalar(dtype: str, data: bytes) -> Any:
    array = _build_numpy_array(dtype, ())
    replace_items(array, [data])
    return array[()]


def _build_named_tuple(name: str, fields: tuple[str, ...], items: tuple[Any, ...]) -> Any:
    return __import__("collections").namedtuple(name, fields)(*items)


def _time_builder(name: str) -> Callable[..., Any]:
    return lambda *fields: getattr(__import__("datetime"), name)(*fields[:-1], fold=fields[-1])


def _find_type(name: str) -> type:
    kind = _TYPES_BY_NAME.get(name) or getattr(builtins, name)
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
    "namedtuple": _build_named_tuple,
    "type": _find_type,
}
"""Types that have no suitable constructor."""


def _take_apart(value: Any) -> tuple[str, tuple[Any, ...]] | None:
    """Return the name of a value's type and the arguments that build it, or None if it is not plain."""
    kind = type(value)
    name = f"{str(kind.__module__).partition('.')[0]}.{kind.__name__}"
    if name in _FIELDS_BY_TYPE:
        return name, tuple([getattr(value, field) for field in _FIELDS_BY_TYPE[name]])
    if name in _ARGUMENTS_BY_TYPE:
        return name, _ARGUMENTS_BY_TYPE[name](value)
    if name.startswith("builtins.") and (view := name.replace(".odict", ".dict")) in _BUILDERS:
        return view, (tuple(value),)
    if kind is type:
        is_error = issubclass(value, BaseException) and value.__module__ == "builtins"
        is_known = is_error or _TYPES_BY_NAME.get(value.__name__) is value
        return ("type", (value.__name__,)) if is_known else None
    if name == "numpy.ndarray" and value.dtype.kind in _NUMPY_KINDS:
        return name, (value.dtype.str, value.shape)
    numpy = sys.modules.get("numpy")
    if numpy and isinstance(value, numpy.generic) and value.dtype.kind in _NUMPY_KINDS:
        return "numpy.generic", (value.dtype.str, numpy.asarray(value).tobytes())
    if isinstance(value, tuple) and _public_names(kind) == set(getattr(kind, "_fields", "_")):
        return "namedtuple", (kind.__name__, tuple(kind._fields), tuple(value))
    return None


def _public_names(kind: type) -> set[str]:
    """Return the public attributes that a class adds to the built-in and standard types that it extends."""
    own = (base for base in kind.__mro__ if base.__module__ not in ("builtins", "collections"))
    return {name for base in own for name in vars(base) if not name.startswith("_")}


def _strip_subclass(value: Any) -> Any:
    """Return an instance of a subclass as its built-in type, unless tests could miss its attributes."""
    base = next((base for base in _BASE_TYPES if isinstance(value, base)), None)
    if base is None or _public_names(type(value)):
        return value
    return "".join(value) if base is str else base(value)


def list_items(container: Any) -> list[Any]:
    """Return the contents of a mutable container. Keys alternate with their values."""
    if isinstance(container, dict):
        return [item for pair in container.items() for item in pair]
    if hasattr(container, "tobytes"):
        return [container.tobytes()]
    return list(container)


def replace_items(container: Any, items: Sequence[Any]) -> None:
    """Replace the contents of a mutable container with a result of ``list_items``."""
    if type(container).__name__ == "ndarray":
        flat = sys.modules["numpy"].frombuffer(items[0], container.dtype)
        container[...] = flat.reshape(container.shape)
        return
    container.clear()
    if isinstance(container, dict):
        for index in range(0, len(items), 2):
            container[items[index]] = items[index + 1]
    elif isinstance(container, set):
        container.update(items)
    else:
        container.extend(items)


class Encoder:
    """Turns values into ``tokens``.

    Args:
        refer: returns a tuple of plain values that stands for an object that is not plain.
        containers: those that the receiver already has.
    """

    def __init__(
        self, refer: Callable[[Any], tuple[Any, ...]], containers: Iterable[Any] = ()
    ) -> None:
        self._refer = refer
        self.tokens: list[str] = []
        self.containers = list(containers)
        self._numbers = {id(container): n for n, container in enumerate(self.containers)}

    def add(self, value: Any) -> None:
        kind, append = type(value), self.tokens.append
        if kind is str:
            append("s" + value.replace("\\", "\\b").replace("\n", "\\n"))
        elif kind is int:
            append(f"i{value:x}")  # decimal conversion takes quadratic time
        elif kind is float:
            append(f"f{value!r}")
        elif kind is tuple:
            self._add_items(value)
        elif kind is bool or value is None or value is ...:
            append(f"c{value}")
        elif kind is bytes:
            append("b" + value.hex())
        elif id(value) in self._numbers:
            append(f"#{self._numbers[id(value)]}")
        else:
            self._add_object(value)

    def _add_items(self, items: Sequence[Any]) -> None:
        if len(items) > 8 and set(map(type, items)) == {int}:  # several times faster
            self.tokens.append("I" + " ".join(map(hex, items)))
            return
        self.tokens.append(f"t{len(items)}")
        for item in items:
            self.add(item)

    def _add_object(self, value: Any) -> None:
        parts = ("builtins.list", ()) if type(value) is list else _take_apart(value)
        if parts is not None:
            self.tokens.append("o" + parts[0])
            self._add_items(parts[1])
            if parts[0] in _MUTABLE_TYPES:
                self._numbers[id(value)] = len(self.containers)
                self.containers.append(value)
                self._add_items(list_items(value))
        elif (stripped := _strip_subclass(value)) is not value:
            self.add(stripped)
        else:
            self.tokens.append("r")
            self._add_items(self._refer(value))


class Decoder:
    """Turns tokens into values. Malformed tokens raise an arbitrary Exception.

    Args:
        resolve: takes the items of a tuple from the sender's ``refer``, and returns the object for it.
        containers: those that the sender's encoder started with.
    """

    def __init__(
        self, tokens: Iterable[str], resolve: Callable[..., Any], containers: Iterable[Any] = ()
    ) -> None:
        self._next_token = iter(tokens).__next__
        self._resolve = resolve
        self.containers = list(containers)

    def read(self) -> Any:
        token = self._next_token()
        tag, text = token[0], token[1:]
        if tag == "s":
            return text.replace("\\n", "\n").replace("\\b", "\\")
        if tag == "i":
            return int(text, 16)
        if tag == "t":
            return tuple([self.read() for _ in range(int(text))])
        if tag == "f":
            return float(text)
        if tag == "o":
            return self._read_object(text)
        if tag == "I":
            return tuple([int(item, 16) for item in text.split()])
        if tag == "b":
            return bytes.fromhex(text)
        if tag == "#":
            return self.containers[int(text)]
        return self._resolve(*self._read_tuple()) if tag == "r" else _CONSTANTS[text]

    def _read_tuple(self) -> tuple[Any, ...]:
        items = self.read()
        if type(items) is not tuple:
            raise ValueError("a tuple is missing")
        return items

    def _read_object(self, name: str) -> Any:
        if name not in _BUILDERS and (name in _FIELDS_BY_TYPE or name in _ARGUMENTS_BY_TYPE):
            module, _, attribute = name.partition(".")
            build = getattr(sys.modules.get(module) or __import__(module), attribute)
        else:
            build = _BUILDERS[name]
        value = build(*self._read_tuple())
        if name in _MUTABLE_TYPES:
            self.containers.append(value)
            replace_items(value, self._read_tuple())
        return value

"""Objects that stay on one side of a function test, and the handles that stand for them on the other.

A handle is an instance of a *mirror*: a class with the name, the bases and the special methods of the real
one. So ``type``, ``isinstance``, ``callable`` and every operator behave as in one process. The handle of a
``str``, a ``list`` or an exception with a class of its own really is one, with the same content.

Both sides use this module. ``accord_handles`` adds the rules that protect the tests from the program.
"""

from __future__ import annotations

import abc
import builtins
import sys

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime.accord_channel import Channel, NotIsolable, require_tuple
    from accord.sandbox.guest.runtime.accord_values import (
        BASE_TYPES,
        IMMUTABLE_TYPES,
        Mirror,
        is_literal,
    )
else:
    from accord_channel import Channel, NotIsolable, require_tuple
    from accord_values import BASE_TYPES, IMMUTABLE_TYPES, Mirror, is_literal
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

globals()["__builtins__"] = dict(vars(builtins))  # tests and programs patch the real ones


def _special_names(words: str) -> frozenset[str]:
    return frozenset(f"__{word}__" for word in words.split())


_OPERATORS = "add sub mul matmul truediv floordiv mod divmod pow and or xor lshift rshift".split()
ARITHMETIC_METHODS = frozenset(f"__{p}{name}__" for name in _OPERATORS for p in ("", "r", "i"))
ORDERING_METHODS = _special_names("lt le gt ge")
NUMERIC_METHODS = _special_names("neg pos abs round floor ceil trunc int float complex index bool")
SPECIAL_METHODS = frozenset().union(
    ARITHMETIC_METHODS,
    ORDERING_METHODS,
    NUMERIC_METHODS,
    _special_names("eq ne hash call len iter next reversed contains getitem setitem delitem"),
    _special_names("missing enter exit repr str format bytes invert fspath array"),
)
_SPECIAL_ATTRIBUTES = _special_names(
    "name qualname doc version annotations dict slots file match_args"
)
"""Libraries probe other special attributes, and trust them: ``__array_interface__`` holds a pointer."""
FRAME_ATTRIBUTES = ("__globals__", "__closure__", "__code__", "gi_frame", "tb_frame")
"""These lead to a test's variables, so the program must not even name them."""
_ERROR_ATTRIBUTES = _special_names("notes suppress_context")
_ABSTRACT_MODULES = ("collections.abc", "numbers")
_COLLECTION_BASES = ("OrderedDict", "deque")
_FUNCTION_TYPE = type(_special_names)
_METHOD_TYPE = type(Channel.send.__get__(0))

OPERATIONS: dict[str, Callable[..., Any]] = {
    "call": lambda function, args, keywords: _call_function(function, args, keywords),
    "special": lambda target, name, *args: _call_special_method(target, name, *args),
    "copy": lambda target: __import__("copy").copy(target),
    "deepcopy": lambda target: __import__("copy").deepcopy(target),
    "dir": lambda target: [name for name in dir(target) if name not in FRAME_ATTRIBUTES],
    "getitem": lambda target, key: target[key],
    **{function.__name__: function for function in (getattr, setattr, delattr)},
}
"""What a handle asks of its object."""


def _call_function(function: Any, args: Any, keywords: Any) -> Any:
    pairs = [*map(require_tuple, require_tuple(keywords))]
    if any(type(name) is not str for name, _ in pairs):
        raise TypeError("keywords must be strings")
    return function(*require_tuple(args), **dict(pairs))


def _call_special_method(target: Any, name: str, *args: Any) -> Any:
    """Look the method up as an operator does: in the class, not in the object or the metaclass."""
    method = next(vars(kind)[name] for kind in type(target).__mro__ if name in vars(kind))
    bind = getattr(type(method), "__get__", None)
    return (bind(method, target, type(target)) if bind else method)(*args)


def is_handle(value: Any) -> bool:
    """Return whether a value stands for an object or a class of the other side."""
    return isinstance(type(value), Mirror) or issubclass(type(value), Mirror)


def _is_forwarded(name: str) -> bool:
    return not name.startswith(("__", "_pytest", "pytest")) or name in _SPECIAL_ATTRIBUTES


def _peer_of(handle: Any) -> Peer:
    peer: Peer = (handle if issubclass(type(handle), Mirror) else type(handle))._accord_peer
    return peer


def _get_attribute(handle: Any, name: str) -> Any:
    if not _is_forwarded(name):
        raise AttributeError(name)
    return _peer_of(handle).get_attribute(handle, name)


def _set_attribute(handle: Any, name: str, value: Any) -> None:
    if isinstance(handle, BaseException) and name.startswith("__"):  # such as its traceback
        object.__setattr__(handle, name, value)
    else:
        _peer_of(handle).set_attribute(handle, name, value)


def _delete_attribute(handle: Any, name: str) -> None:
    _peer_of(handle).request("delattr", handle, name)


def _list_names(handle: Any) -> Any:
    return _peer_of(handle).request("dir", handle)


def _find_class(handle: Any) -> Any:
    """Return the ``__class__``, which makes ``isinstance(handle, io.StringIO)`` true."""
    mirror = type(handle)
    kind = _peer_of(handle).find_library_class(mirror.__module__, mirror.__name__)
    return kind if isinstance(kind, type) else mirror


def _call(handle: Any, /, *args: Any, **kwargs: Any) -> Any:
    return _peer_of(handle).call(handle, args, tuple(kwargs.items()))


def _forward_special_method(name: str) -> Callable[..., Any]:
    return lambda handle, *args: _peer_of(handle).call_special_method(handle, name, *args)


def _forward_field(name: str, index: int) -> property:
    return property(
        lambda handle: _peer_of(handle).codec.check_attribute(
            name, tuple.__getitem__(handle, index)
        )
    )


def _refuse_pickling(handle: Any, _protocol: int) -> Any:
    raise NotIsolable(f"pickles a {type(handle).__name__}")


class _ForwardedAttribute:
    """Hides an attribute that the mirror would have of its own."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, handle: Any, mirror: type) -> Any:
        return _get_attribute(mirror if handle is None else handle, self._name)


class _ClassHandle(Mirror):
    """A mirror is also the handle of its class."""

    __getattr__, __setattr__, __delattr__ = _get_attribute, _set_attribute, _delete_attribute
    __call__, __dir__ = _call, _list_names

    def __getitem__(self, key: Any) -> Any:
        return _peer_of(self).request("getitem", self, key)


class _EnumHandle(_ClassHandle):
    """The mirror of a class that is a collection itself."""

    __iter__, __reversed__ = map(_forward_special_method, ("__iter__", "__reversed__"))
    __len__, __contains__ = map(_forward_special_method, ("__len__", "__contains__"))

    def __bool__(self) -> bool:
        return True


_HANDLE_MEMBERS = {
    "__getattr__": _get_attribute,
    "__setattr__": _set_attribute,
    "__delattr__": _delete_attribute,
    "__dir__": _list_names,
    "__class__": property(_find_class),
    "__doc__": _ForwardedAttribute("__doc__"),
    "__dict__": property(lambda handle: _get_attribute(handle, "__dict__")),
    "__copy__": lambda handle: _peer_of(handle).request("copy", handle),
    "__deepcopy__": lambda handle, _: _peer_of(handle).request("deepcopy", handle),
    "__reduce_ex__": _refuse_pickling,
}
_MEMBERS_BY_SPECIAL_NAME = {name: _forward_special_method(name) for name in SPECIAL_METHODS}
_MEMBERS_BY_SPECIAL_NAME["__call__"] = _call
# NumPy converts the result to the type that it has asked for.
_MEMBERS_BY_SPECIAL_NAME["__array__"] = lambda handle, *_, **__: _peer_of(
    handle
).call_special_method(handle, "__array__")


def _bind_function(handle: Any, instance: Any, _owner: Any = None) -> Any:
    return handle if instance is None else _METHOD_TYPE(handle, instance)


def find_native_base(kind: type) -> Any:
    """Return the built-in class that defines the content of a class's instances."""
    for base in kind.__mro__:
        if isinstance(base, Mirror):
            continue
        is_collection = base.__module__ == "collections" and base.__name__ in _COLLECTION_BASES
        is_error = issubclass(base, BaseException) and vars(builtins).get(base.__name__) is base
        if base in BASE_TYPES or is_collection or is_error:
            return base
    return object


def read_content(value: Any) -> Any:
    """Return what an instance of a subclass of a built-in type holds, as that type."""
    base = find_native_base(type(value))
    if hasattr(base, "__getnewargs__"):
        return base(*base.__getnewargs__(value))
    return base((base.items if hasattr(base, "items") else base.__iter__)(value))


class ClassOf:
    """Sends a class as part of a description, which is not the same as passing it to the other side."""

    def __init__(self, kind: type) -> None:
        self.kind = kind


class Peer(Channel):
    """The other side of a function test, and the objects that the two have exchanged."""

    def __init__(self, sign: int) -> None:
        super().__init__(sign)
        self.forwarded_methods = ["__repr__"]
        """Those that every mirror has."""
        self._own: list[Any] = []
        """The objects of this side, by number. Addresses would make results differ between runs."""
        self._own_numbers: dict[int, int] = {}
        self._stand_ins: dict[int, Any] = {}
        """What stands for the other side's objects, by their number there."""
        self._stand_in_numbers: dict[int, int] = {}

    def request(self, operation: str, *args: Any) -> Any:
        """Perform an operation on the other side. Raises its exception, or ``failure``."""
        has_returned, value = self.exchange(operation, *args)
        if not has_returned:
            raise value
        return value

    def get_attribute(self, handle: Any, name: str) -> Any:
        return self.request("getattr", handle, name)

    def set_attribute(self, handle: Any, name: str, value: Any) -> None:
        self.request("setattr", handle, name, value)

    def call(self, handle: Any, args: tuple[Any, ...], keywords: tuple[Any, ...]) -> Any:
        return self.request("call", handle, args, keywords)

    def call_special_method(self, handle: Any, name: str, *args: Any) -> Any:
        if name == "__exit__":
            args = (*args[:2], None)  # a traceback leads to frames
        return self.request("special", handle, name, *args)

    def number_of(self, handle: Any) -> int:
        """Return the number that the other side has given to an object."""
        return self._stand_in_numbers[id(handle)]

    # -- references to this side's objects ---------------------------------------------------

    def _refer(self, value: Any) -> tuple[Any, ...]:
        value = value.kind if type(value) is ClassOf else value
        if id(value) in self._stand_in_numbers:
            return "yours", self._stand_in_numbers[id(value)]
        if self._is_record_class(type(value)):
            return "record", type(value)
        if id(value) in self._own_numbers:
            return "mine", self._own_numbers[id(value)]
        return self._describe_class(value) if isinstance(value, type) else self._describe(value)

    def _export(self, value: Any) -> int:
        self._own_numbers[id(value)] = len(self._own)
        self._own.append(value)
        return len(self._own) - 1

    def _describe(self, value: Any) -> tuple[Any, ...]:
        """Return the reference to an object that is sent for the first time."""
        base = find_native_base(type(value))
        content: Any = None
        if base in IMMUTABLE_TYPES:
            content = read_content(value)
        elif issubclass(base, BaseException):
            content = self._describe_error(value, base)
        return "object", self._export(value), ClassOf(type(value)), content

    def _describe_error(self, error: BaseException, base: Any) -> tuple[Any, ...]:
        """Return an exception's arguments, attributes, cause and context."""
        args = base.__reduce__(error)[1]
        if base.__name__.endswith("ExceptionGroup"):  # a list is filled only after its creation
            args = base.message.__get__(error), base.exceptions.__get__(error)
        return args, (), None, None

    def _describe_class(self, kind: type) -> tuple[Any, ...]:
        members, base = vars(kind), find_native_base(kind)
        names = [
            (name, members[name] is not None)
            for name in members
            if name in SPECIAL_METHODS or (name[:2] != "__" and hasattr(base, name))
        ]
        fields = members.get("_fields") if base is tuple else None
        return (
            *("class", self._export(kind), str(kind.__module__), kind.__name__),
            tuple(map(ClassOf, kind.__bases__)),
            () if kind is base else tuple(names),
            fields if type(fields) is tuple else (),
            hasattr(type(kind), "__len__"),
        )

    # -- references to the other side's objects ----------------------------------------------

    def _resolve(self, *reference: Any) -> Any:
        kind, subject, *description = reference
        if type(kind) is not str:
            raise ValueError("malformed reference")
        if kind == "record" and self._is_record_class(subject):
            return object.__new__(subject)
        if type(subject) is not int or subject < 0:
            raise ValueError("malformed reference")
        if kind in ("yours", "mine"):
            value = (self._own if kind == "yours" else self._stand_ins)[subject]
            if self.codec.is_container(
                value
            ):  # it could be filled as a new one, which is no change
                raise ValueError("a container without its number")
            return value
        if subject in self._stand_ins:  # another object could get the old one's id
            raise ValueError("not a new number")
        stand_in = self._create_stand_in(kind, *description)
        self._stand_ins[subject], self._stand_in_numbers[id(stand_in)] = stand_in, subject
        return stand_in

    def _create_stand_in(self, kind: str, *description: Any) -> Any:
        if kind == "class":
            return self._create_mirror(*description)
        return self._create_handle(*description)

    @abc.abstractmethod
    def _find_error_class(self, module: str, name: str) -> type | None:
        """Return this side's copy of a library's exception class, or None if it is to be mirrored."""

    @abc.abstractmethod
    def find_library_class(self, module: str, name: str) -> Any:
        """Return this side's copy of a class whose instance a handle may claim to be, or None."""

    def _may_extend(self, kind: Any) -> bool:
        """Return whether the other side may have this side create instances of a class."""
        return isinstance(kind, type)

    def _create_mirror(
        self,
        module: str,
        name: str,
        bases: tuple[Any, ...],
        names: tuple[tuple[str, bool], ...],
        fields: tuple[str, ...],
        is_collection: bool,
    ) -> type:
        is_named = is_literal((module, name, names, fields, is_collection)) and type(bases) is tuple
        if not is_named or not all(map(self._may_extend, bases)):
            raise ValueError("malformed class")
        if native := self._find_native_class(module, name, bases):
            return native
        members = {**_HANDLE_MEMBERS, "__module__": module, "_accord_peer": self}
        for member, is_defined in names:
            if member in SPECIAL_METHODS:
                members[member] = _MEMBERS_BY_SPECIAL_NAME[member] if is_defined else None
            elif not member.startswith("_"):
                members[member] = _ForwardedAttribute(member)
        if (
            "__eq__" in members or "__ne__" in members
        ):  # an inherited one could contradict the other
            for member in ("__eq__", "__ne__", "__hash__"):
                members.setdefault(member, _MEMBERS_BY_SPECIAL_NAME[member])
        members.update({name: _MEMBERS_BY_SPECIAL_NAME[name] for name in self.forwarded_methods})
        members.update({n: _forward_field(n, i) for i, n in enumerate(fields) if n[0] != "_"})
        if (module, name) == ("builtins", _FUNCTION_TYPE.__name__):
            members["__get__"] = _bind_function
        mirror = (_EnumHandle if is_collection else _ClassHandle)(name, bases, members)
        if module in _ABSTRACT_MODULES and not name.startswith("_"):
            self._register_mirror(mirror)
        return mirror

    def _register_mirror(self, mirror: type) -> None:
        """Make the mirror of an abstract base class a subclass of this side's."""
        name = mirror.__name__
        getattr(__import__(mirror.__module__, fromlist=[name]), name).register(mirror)

    def _find_native_class(self, module: str, name: str, bases: tuple[type, ...]) -> type | None:
        if any(issubclass(base, BaseException) for base in bases) or name == "BaseException":
            return self._find_error_class(module, name)
        if module == "collections" and name in _COLLECTION_BASES:
            return getattr(__import__(module), name)  # type: ignore[no-any-return]  # a class
        natives = (kind for kind in (*BASE_TYPES, object) if kind.__name__ == name)
        return next(natives, None) if module == "builtins" else None

    def _create_handle(self, kind: Any, content: Any) -> Any:
        base = find_native_base(kind) if self._may_extend(kind) else None
        # A plain value must not get a number here, by which it could be sent again unexamined.
        if base is None or not (
            isinstance(kind, Mirror) or kind is object or issubclass(base, BaseException)
        ):
            raise ValueError("malformed object")
        if issubclass(base, BaseException):
            error = _create_error(kind, base, *require_tuple(content))
            for name, value in content[1]:
                self.codec.check_attribute(name, value)
            return error
        if base in IMMUTABLE_TYPES and type(content) is not base:
            raise ValueError("malformed content")
        return base.__new__(kind, content) if base in IMMUTABLE_TYPES else base.__new__(kind)


def _create_error(
    kind: Any,
    base: Any,
    args: tuple[Any, ...],
    attributes: tuple[Any, ...],
    cause: Any,
    context: Any,
) -> BaseException:
    """Create an exception without the constructor of its class, which may take other arguments."""
    error: BaseException = base.__new__(kind, *require_tuple(args))
    try:
        base.__init__(error, *args)
    except TypeError:  # it takes only certain arguments
        object.__setattr__(error, "args", args)
    for name, value in map(require_tuple, require_tuple(attributes)):
        is_copied = type(name) is str and (
            name in _ERROR_ATTRIBUTES or (name[:1] != "_" and not isinstance(kind, Mirror))
        )
        if is_copied and not callable(getattr(kind, name, None)):
            setattr(error, name, value)
    object.__setattr__(error, "__context__", context)
    if cause is not None:
        object.__setattr__(error, "__cause__", cause)
    return error


def find_by_name(module: str, qualified_name: str) -> Any:
    """Return an object of a module that is imported already, or None."""
    found = sys.modules.get(module)
    for name in filter(None, qualified_name.split(".")):
        found = getattr(found, name, None)
    return found

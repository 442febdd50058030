"""Creates handles, and restricts them to the test's interface.

A handle's class has the same special methods as the object's class, so Python raises its usual errors for
all others. Each of these methods either sends a request or is refused. Comparisons are always refused, so
the program never sees an expected value through one, and never decides one.
"""

from __future__ import annotations

import sys

from .codec import FOREIGN_MODULE
from .values import STANDARD_TYPES, ContainerType, require

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any, NoReturn, Protocol

    class Requester(Protocol):
        """The part of ``connection.Connection`` that handles use."""

        is_ready: bool
        dropped_handles: list[int]
        last_call: tuple[str, Sequence[Any], dict[str, Any]] | None

        def call(self, function: Any, args: Sequence[Any], keywords: dict[str, Any]) -> Any: ...
        def request(self, operation: str, *arguments: Any) -> Any: ...
        def refuse(self, message: str) -> NoReturn: ...
        def note_obstacle(self, reason: str) -> None: ...
        def use_interface(self, name: str) -> bool: ...


_FREE_METHODS = ("__iter__", "__next__", "__len__", "__bool__")
"""The special methods that a test may always use, even if its interface does not list them."""
_BINARY_OPERATORS = "add sub mul matmul truediv floordiv mod divmod pow lshift rshift and or xor"
_OTHER_OPERATORS = "getitem setitem delitem reversed neg pos abs invert int float index round"
_INTERFACE_NAMES = {
    **{f"__{name}__": f"__{name}__" for name in _OTHER_OPERATORS.split()},
    **{
        f"__{variant}{name}__": f"__{name}__"
        for name in _BINARY_OPERATORS.split()
        for variant in ("", "r", "i")
    },
}
"""For each method of indexing and arithmetic, the name that a test's interface must have."""
_REFUSED_METHODS = {
    **dict.fromkeys(("__eq__", "__ne__", "__lt__", "__le__", "__gt__", "__ge__"), "compare"),
    **dict.fromkeys(("__enter__", "__exit__"), "use in a with statement"),
    **dict.fromkeys(("__await__", "__aiter__", "__anext__", "__aenter__", "__aexit__"), "await"),
    **dict.fromkeys(("__bytes__", "__complex__", "__fspath__", "__buffer__"), "convert"),
    **dict.fromkeys(("__floor__", "__ceil__", "__trunc__"), "convert"),
    **dict.fromkeys(("__array__", "__array_interface__", "__array_struct__"), "convert"),
    **dict.fromkeys(("__copy__", "__deepcopy__", "__reduce__", "__reduce_ex__"), "copy"),
    "__contains__": "search with in",
    "__hash__": "use as a key",
    "__mro_entries__": "extend",
}
"""The methods that are never sent. Each value completes the phrase "which an isolated test cannot"."""
_CONTAINER_TYPES = {
    name.partition(".")[2]: data_type
    for name, data_type in STANDARD_TYPES.items()
    if isinstance(data_type, ContainerType)
}
_FRAMEWORKS = ("_pytest", "unittest")
_FRAMEWORK_HELPERS = ("inspect", "pprint", "reprlib", "functools", "dataclasses")


class ClassInfo:
    """What the program says about one of its classes. The arguments are untrusted.

    Args:
        ancestors: the numbers of the class and of all its bases.
        members: the names that the class and its bases define, separated by spaces.
        data_base: the name of the data type that the class extends, if any.
        is_library: whether a library defines it, and it is no kind of function or iterator.
    """

    def __init__(
        self, ancestors: tuple[int, ...], name: str, members: str, data_base: str, is_library: bool
    ) -> None:
        require(type(ancestors) is tuple and set(map(type, ancestors)) == {int})
        require(type(name) is type(members) is type(data_base) is str)
        self.ancestors = ancestors
        self.name = name[:100]
        self.members = frozenset(members.split())
        self.data_base = data_base[:100]
        self.is_library = is_library is True
        methods = {name: _METHODS[name] for name in self.members & _METHODS.keys()}
        methods["__hash__"] = _METHODS["__hash__"] if "__eq__" in methods else object.__hash__
        self.handle_class = type(
            self.name, (Handle,), {**methods, "__slots__": (), "__module__": FOREIGN_MODULE}
        )
        self.apparent_class = self.handle_class
        """A handle's ``__class__``. ``isinstance`` reads it, and so recognizes a subclass of ``list``."""
        if base := _CONTAINER_TYPES.get(data_base):
            self.apparent_class = type(
                self.name, (base.import_class(),), {"__module__": FOREIGN_MODULE}
            )

    def may_have(self, name: str) -> bool:
        """Return False if an instance cannot have this attribute, so that no request is needed."""
        if name in self.members or name in vars(object):
            return True
        if name.startswith("__") and "__call__" not in self.members:
            return False
        return not self.members.isdisjoint(("__dict__", "__getattr__"))

    def resembles_data(self) -> bool:
        """Return whether isinstance or a function such as str.join could take an instance for data."""
        may_be_registered = "_abc_impl" in self.members
        is_collection_or_number = not self.members.isdisjoint(("__len__", "__float__"))
        return bool(self.data_base) or (may_be_registered and is_collection_or_number)

    def suggest_data(self) -> str:
        """Return the kind of data that the program should use in place of an instance."""
        if self.data_base:
            return f"a plain {self.data_base}"
        for member, kind in (("keys", "dict"), ("upper", "str"), ("append", "list")):
            if member in self.members:
                return f"a {kind}"
        return "plain data, such as a number, a string or a list"


class Referent:
    """The object that a handle stands for. If it is a class, ``own_class`` describes it."""

    def __init__(
        self, connection: Requester, number: int, info: ClassInfo, own_class: ClassInfo | None
    ) -> None:
        self.connection = connection
        self.number = number
        self.info = info
        self.own_class = own_class
        self.label = info.name
        """Messages call the object by this name, under which the test has found it."""
        self.source = connection.last_call[0] if connection.last_call else "The program"
        """The name of the function that has returned the object."""

    def describe_limit(self, action: str) -> str:
        """Return the message that says that an isolated test cannot do ``action`` with the object."""
        if self.own_class:
            return f"{self.own_class.name} is a class of the program, which an isolated test cannot {action}."
        return (
            f"{self.source} returned a {self.info.name}, which an isolated test cannot {action}. "
            f"Return {self.info.suggest_data()}."
        )

    def refuse(self, action: str) -> NoReturn:
        self.connection.refuse(self.describe_limit(action))

    def require_in_interface(self, name: str) -> None:
        if not self.connection.use_interface(name):
            self.refuse(f"ask for {name}")


class Handle:
    """The base of all handles. It equals only itself, like an object without ``__eq__``."""

    __slots__ = ("__weakref__", "_target")

    def __new__(cls, *_args: Any, **_keywords: Any) -> NoReturn:
        raise TypeError("an isolated test cannot call type() of the program's object")

    def __getattribute__(self, name: str) -> Any:
        target = get_target(self)
        if name == "__class__":
            return target.info.apparent_class
        if name.startswith(("_", "pytest")) and is_called_by_framework():
            if name == "__name__" and callable(self):
                return target.label
            raise AttributeError(name)
        if not target.info.may_have(name):
            if not name.startswith("__"):
                target.connection.use_interface(name)  # another program's object may have it
            raise AttributeError(f"{target.info.name!r} object has no attribute {name!r}")
        if name in _REFUSED_METHODS:
            target.refuse(_REFUSED_METHODS[name])
        target.require_in_interface(name)
        value = target.connection.request("get", self, name)
        set_label(value, name)
        return value

    def __setattr__(self, name: str, value: Any) -> None:
        target = get_target(self)
        target.require_in_interface(name)
        target.connection.request("set", self, name, value)

    def __delattr__(self, _name: str) -> None:
        get_target(self).refuse("delete an attribute of")

    def __dir__(self) -> NoReturn:
        get_target(self).refuse("list the attributes of")

    def __eq__(self, other: object) -> bool:
        if is_handle(other):
            get_target(self).connection.note_obstacle(
                "The test compares two of the program's objects."
            )
        return NotImplemented

    __hash__ = object.__hash__

    def __repr__(self) -> str:
        return _convert_to_text(self, "__repr__")

    def __str__(self) -> str:
        return _convert_to_text(self, "__str__")

    def __format__(self, specification: str) -> str:
        if specification:
            get_target(self).require_in_interface("__format__")
        return _convert_to_text(self, "__format__", specification)

    def __del__(self) -> None:
        target = get_target(self)
        target.connection.dropped_handles.append(target.number)


def create_handle(target: Referent) -> Any:
    handle: Any = object.__new__(target.info.handle_class)
    object.__setattr__(handle, "_target", target)
    return handle


def get_target(handle: object) -> Referent:
    """Return what a handle stands for. An ordinary attribute access would be sent to the program."""
    target: Referent = object.__getattribute__(handle, "_target")
    return target


def is_handle(value: object) -> bool:
    return issubclass(type(value), Handle)


def set_label(value: object, label: str) -> None:
    """Name a value in messages, if it is a handle."""
    if is_handle(value):
        get_target(value).label = label


def is_called_by_framework() -> bool:
    """Return whether pytest or unittest is inspecting a value, to collect tests or to describe a failure.

    Such questions are not the test's requests, and are answered without the program.
    """
    frame: Any = sys._getframe(1)
    while frame:
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if frame.f_globals.get("__package__") != __package__ and package not in _FRAMEWORK_HELPERS:
            return package in _FRAMEWORKS
        frame = frame.f_back
    return False


def _convert_to_text(handle: Handle, method: str, *args: str) -> str:
    """Ask the program for an object's text, or return a placeholder if the test itself is not asking."""
    target = get_target(handle)
    if not target.connection.is_ready or is_called_by_framework():
        return target.label if callable(handle) else f"<{target.info.name} object>"
    text: str = target.connection.request("special", handle, method, *args)
    return text  # Python checks that it is a string


def _call(handle: Handle, /, *args: Any, **keywords: Any) -> Any:
    return get_target(handle).connection.call(handle, args, keywords)


def _check_instance(handle: Handle, value: object) -> bool:
    """Answer ``isinstance(value, handle)`` without showing the value to the program."""
    target = get_target(handle)
    if is_handle(value):
        return target.number in get_target(value).info.ancestors
    if target.own_class and target.own_class.data_base:  # its instances may have crossed as data
        target.refuse("recognize an instance of")
    return False


def _check_subclass(handle: Handle, value: object) -> bool:
    """Answer ``issubclass(value, handle)`` without showing the value to the program."""
    info = get_target(value).own_class if is_handle(value) else None
    if info is None:
        get_target(handle).refuse("compare its own classes with")
    return get_target(handle).number in info.ancestors


def _define_request(name: str) -> Callable[..., Any]:
    """Return a special method for handles that has the program run its own method of this name."""

    def send(handle: Handle, *args: Any) -> Any:
        target = get_target(handle)
        if name in _INTERFACE_NAMES:
            target.require_in_interface(_INTERFACE_NAMES[name])
        return target.connection.request("special", handle, name, *args)

    return send


def _define_refusal(action: str) -> Callable[..., Any]:
    return lambda handle, *_args, **_keywords: get_target(handle).refuse(action)


_METHODS: dict[str, Callable[..., Any]] = {
    "__call__": _call,
    "__instancecheck__": _check_instance,
    "__subclasscheck__": _check_subclass,
    **{name: _define_request(name) for name in (*_FREE_METHODS, *_INTERFACE_NAMES)},
    **{name: _define_refusal(action) for name, action in _REFUSED_METHODS.items()},
}

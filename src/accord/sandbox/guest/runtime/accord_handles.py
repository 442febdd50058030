"""The program as its function tests see it: modules, handles and exceptions that stand for the real ones.

Everything that arrives from the program is untrusted. The rules that keep it from deciding a test:

* A handle equals only itself, and takes no part in arithmetic or ordering with the tests' own values.
* The program can call what the tests pass to it, but never read an attribute of it.
* It can raise only built-in exceptions and classes derived from them, none that ends a loop or a test run.
"""

from __future__ import annotations

import builtins
import sys

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime.accord_channel import Channel
    from accord.sandbox.guest.runtime.accord_values import Decoder
else:
    from accord_channel import Channel
    from accord_values import Decoder
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from types import ModuleType
    from typing import Any
else:
    ModuleType = type(sys)

_BINARY_OPERATORS = (
    *("add", "sub", "mul", "matmul", "truediv", "floordiv", "mod", "pow", "and", "or", "xor"),
    *("lshift", "rshift", "lt", "le", "gt", "ge"),
)
_OTHER_METHODS = ("neg", "pos", "abs", "invert", "round", "setitem", "delitem", "enter")
_EXPLICIT_METHODS = frozenset(f"__{name}__" for name in (*_BINARY_OPERATORS, "eq", "contains"))
"""A test can still call these by name, as in ``Vector.__eq__(a, b)``. Operators never look them up so."""
_FORWARDED_SPECIAL_NAMES = ("__name__", "__doc__", "__version__")
"""Libraries probe other special attributes, and trust them: ``__array_interface__`` holds a pointer."""
_TEST_FRAMEWORK_PREFIXES = ("test", "pytest", "setup", "teardown", "load_tests")
"""pytest and unittest act on such names, so ``import *`` leaves them out."""


class NotSendable(BaseException):
    """The tests passed an object that cannot leave their sandbox. The argument is its class."""


def _is_forwarded(name: str) -> bool:
    is_special = name.startswith(("__", "_pytest", "pytest"))
    return not is_special or name in _FORWARDED_SPECIAL_NAMES


class Handle:
    """An object that stays in the program's sandbox."""

    __slots__ = ("__weakref__", "_accord_label", "_accord_number", "_accord_program")

    def __init__(self, program: Program, number: int, label: str) -> None:
        object.__setattr__(self, "_accord_program", program)
        object.__setattr__(self, "_accord_number", number)
        object.__setattr__(self, "_accord_label", label)

    def __getattr__(self, name: str) -> Any:
        if not _is_forwarded(name):
            raise AttributeError(name)
        return self._accord_program.get_attribute(self, name)

    def __setattr__(self, name: str, value: Any) -> None:
        self._accord_program.request("setattr", self, name, value)

    def __repr__(self) -> str:
        program = self._accord_program
        return self._accord_label if program.is_closed else str(program.request("repr", self))

    def __exit__(self, kind: type | None, error: BaseException | None, _: object) -> None:
        """The result is dropped, because a true one would swallow a failed assertion."""
        name = (
            next(base for base in kind.__mro__ if base.__module__ == "builtins") if kind else None
        )
        self._accord_program.call_method(self, "__exit__", name, error and str(error), None)

    def __reduce_ex__(self, _: object) -> Any:
        raise TypeError("An object of the program cannot be copied by the tests.")


class CallableHandle(Handle):
    """A function or class of the program."""

    __slots__ = ()

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._accord_program.request("call", self, args, tuple(kwargs.items()))

    def __getattribute__(self, name: str) -> Any:
        if name in _EXPLICIT_METHODS:
            return self._accord_program.get_attribute(self, name)
        return super().__getattribute__(name)

    def __instancecheck__(self, value: Any) -> bool:
        return isinstance(value, Handle) and self._accord_program.request("isinstance", value, self)

    def __subclasscheck__(self, value: Any) -> bool:
        return isinstance(value, Handle) and self._accord_program.request("issubclass", value, self)


def _forward_operation(operation: str) -> Callable[..., Any]:
    return lambda self, *args: self._accord_program.request(operation, self, *args)


def _forward_method(name: str) -> Callable[..., Any]:
    return lambda self, *args: self._accord_program.call_method(self, name, *args)


def _forward_operator(name: str) -> Callable[..., Any]:
    """In ``abs(f(x) - 0.5) < 1e-6``, an object that saw the 0.5 could answer 0."""

    def apply(self: Handle, other: Any) -> Any:
        if not isinstance(other, Handle):
            return NotImplemented
        return self._accord_program.call_method(self, name, other)

    return apply


def _add_special_methods() -> None:
    operations = ("delattr", "getitem", "iter", "next", "reversed", "len", "bool", "int", "float")
    for name in (*operations, "str", "format", "dir"):
        setattr(Handle, f"__{name}__", _forward_operation(name))
    for name in _OTHER_METHODS:
        setattr(Handle, f"__{name}__", _forward_method(f"__{name}__"))
    for name in _BINARY_OPERATORS:
        setattr(Handle, f"__{name}__", _forward_operator(f"__{name}__"))


_add_special_methods()


class ProgramModule(ModuleType):
    """A module of the program."""

    _accord_handle: Handle

    def __getattr__(self, name: str) -> Any:
        if name == "__all__":
            taken = {*sys._getframe(1).f_globals, *vars(builtins)}
            taken.update(getattr(sys, "stdlib_module_names", ()))
            names = self._accord_handle._accord_program.request("exports", self)
            hidden_prefixes = ("_", *_TEST_FRAMEWORK_PREFIXES)
            return [
                n for n in names if n not in taken and not n.lower().startswith(hidden_prefixes)
            ]
        if not _is_forwarded(name) or name == "_accord_handle":
            raise AttributeError(name)
        return getattr(self._accord_handle, name)

    def __setattr__(self, name: str, value: Any) -> None:
        if name.startswith("__"):
            super().__setattr__(name, value)
        else:
            setattr(self._accord_handle, name, value)

    def __delattr__(self, name: str) -> None:
        delattr(self._accord_handle, name)


class _ProgramError:
    """Mixed into the classes that stand for the program's own exception classes."""

    def __str__(self) -> str:
        return str(vars(self).get("_accord_message", ""))

    def __getattr__(self, name: str) -> Any:
        if not _is_forwarded(name) or "_accord_original" not in vars(self):
            raise AttributeError(name)
        return getattr(vars(self)["_accord_original"], name)


def operation_that_raised(error: BaseException) -> str | None:
    """Return the operation in which the program raised this exception; None if the tests raised it."""
    return vars(error).get("_accord_operation")


class Program:
    """The connection to the program. In ``sys.meta_path``, it makes ``import`` find the listed modules."""

    def __init__(self, modules: Sequence[str]) -> None:
        self._modules = modules
        self._channel = Channel(self._refer, self._resolve, self._perform, _describe_error)
        self._stand_ins: dict[int, Any] = {}
        """Handles and exception classes, by the program's number for the object."""
        self._error_class_numbers: dict[type, int] = {}
        self._callbacks: dict[int, Any] = {}
        self._callback_numbers: dict[int, int] = {}
        self._console = sys.stdin, sys.stdout, builtins.input
        self._last_call: list[str] = []
        """The tokens of the request, which keep the arguments as they were before the call."""
        self.last_result: Any = None
        self.call_count = 0
        """The calls that have returned."""
        self.is_closed = False

    @property
    def failure(self) -> BaseException | None:
        """Why the connection broke, even if the tests caught that."""
        return self._channel.failure

    def last_call(self) -> tuple[Any, ...]:
        """Return the last call or import as (label, args, keyword pairs), or () if there was none."""
        if not self._last_call:
            return ()
        operation, _, target, *args = Decoder(self._last_call, self._resolve_own).read()
        return (target._accord_label, *args) if operation == "call" else (f"import {target}",)

    def request(self, operation: str, *args: Any) -> Any:
        """Perform an operation in the program. Raises its exception, NotSendable or ChannelBroken."""
        shares_console = self._console != (sys.stdin, sys.stdout, builtins.input)
        request = self._channel.encode(operation, shares_console, *args)
        is_call = operation in ("call", "import")
        if is_call and self.failure is None:
            self._last_call = request.tokens
        has_returned, value = self._channel.exchange(request)
        if not has_returned:
            raise _build_error(operation, *value)
        if operation == "call":
            self._last_call, self.last_result = request.tokens, value
            self.call_count += 1
        return value

    def get_attribute(self, handle: Handle, name: str) -> Any:
        value = self.request("getattr", handle, name)
        if type(value) is CallableHandle:
            object.__setattr__(value, "_accord_label", name)
        return value

    def call_method(self, handle: Handle, name: str, *args: Any) -> Any:
        try:
            method = self.get_attribute(handle, name)
        except AttributeError:
            raise TypeError(f"{handle._accord_label} has no method {name}") from None
        return method(*args)

    def close(self, *, with_traceback: bool) -> None:
        """Tell the program to exit; ``with_traceback``, as if it had not caught its last exception."""
        self.is_closed = True
        if self.failure is None:
            self._channel.send(self._channel.encode("exit", False, with_traceback))

    # -- importing ---------------------------------------------------------------------------

    def has_module(self, name: str | None) -> bool:
        return (name or "").partition(".")[0] in self._modules

    def find_spec(self, name: str, _path: object = None, _target: object = None) -> Any:
        if not self.has_module(name):
            return None
        return sys.modules["_frozen_importlib"].ModuleSpec(name, self, is_package=True)

    def create_module(self, spec: Any) -> ProgramModule:
        module = ProgramModule(spec.name)
        handle = self.request("import", spec.name, len(self._modules) == 1)
        if not isinstance(handle, Handle):
            raise ImportError(f"{spec.name} is not a module")  # noqa: TRY004 - what import raises
        vars(module)["_accord_handle"] = handle
        return module

    def exec_module(self, module: ProgramModule) -> None:
        """It has run in the program's sandbox."""

    # -- references --------------------------------------------------------------------------

    def _refer(self, value: Any) -> tuple[Any, ...]:
        if isinstance(value, ProgramModule):
            value = value._accord_handle
        if isinstance(value, _ProgramError) and type(vars(value).get("_accord_original")) is Handle:
            value = value._accord_original
        if isinstance(value, Handle):
            return "object", value._accord_number
        if isinstance(value, type) and value in self._error_class_numbers:
            return "object", self._error_class_numbers[value]
        kind = type(value)
        # The program can make the tests create these, by giving them such a class as its function.
        is_builtin_error = isinstance(value, BaseException) and kind.__module__ == "builtins"
        is_instance = kind is object or is_builtin_error or kind in self._error_class_numbers
        is_iterator = hasattr(kind, "__next__") and not hasattr(kind, "read")  # a file is more
        if not (is_instance or is_iterator or callable(value)):
            raise NotSendable(kind)
        number = self._callback_numbers.setdefault(id(value), len(self._callback_numbers))
        self._callbacks[number] = value
        if is_instance:
            return "instance", number, kind, getattr(value, "args", ())
        return "callback" if callable(value) else "iterator", number

    def _resolve_own(self, kind: str, number: int, *_: Any) -> Any:
        return (self._stand_ins if kind == "object" else self._callbacks)[number]

    def _resolve(self, kind: str, number: int, name: str = "", bases: tuple[Any, ...] = ()) -> Any:
        if type(number) is not int or type(name) is not str:
            raise ValueError("malformed reference")
        if kind == "callback":
            return self._callbacks[number]
        if number not in self._stand_ins:
            if kind == "error_class":
                self._stand_ins[number] = self._create_error_class(number, name, bases)
            else:
                handle_class = CallableHandle if kind == "callable" else Handle
                self._stand_ins[number] = handle_class(self, number, f"<{name} object>")
        return self._stand_ins[number]

    def _create_error_class(self, number: int, name: str, bases: tuple[Any, ...]) -> type:
        if not bases or not all(type(b) is type and issubclass(b, Exception) for b in bases):
            raise ValueError("malformed exception class")
        mixin = () if any(issubclass(base, _ProgramError) for base in bases) else (_ProgramError,)
        error_class = type(name, (*mixin, *bases), {"__module__": self._modules[0]})
        self._error_class_numbers[error_class] = number
        return error_class

    def _perform(self, operation: str, *args: Any) -> Any:
        """Answer a request of the program."""
        if operation == "call":
            number, positional, keywords = args
            callback = self._callbacks[number]
            return callback(*positional, **dict(keywords)) if callable(callback) else next(callback)
        if operation == "write":
            return sys.stdout.write(*args)
        if operation == "input":
            return builtins.input(*args)
        return sys.stdin.readline(*args) if operation == "readline" else sys.stdin.read(*args)


def _describe_error(error: BaseException) -> tuple[Any, ...]:
    """Return the class and the arguments with which the program raises an error of a callback."""
    if isinstance(error, NotSendable):
        return TypeError, (f"The tests cannot return a {error.args[0].__name__} to the program.",)
    kind = next(base for base in type(error).__mro__ if base.__module__ == "builtins")
    return kind, (str(error),) if error.args else ()


def _build_error(operation: str, kind: Any, args: Any, message: Any, original: Any) -> Any:
    """Return the exception that stands for one that the program raised."""
    is_error = type(kind) is type and (kind is SystemExit or issubclass(kind, Exception))
    error: BaseException
    # StopIteration would silently end the loop in all(map(function, inputs)).
    if not is_error or (operation != "next" and issubclass(kind, StopIteration)):
        error = RuntimeError(f"{kind.__name__ if type(kind) is type else 'an exception'} {message}")
    elif kind.__module__ == "builtins" or issubclass(kind, _ProgramError):
        try:
            error = kind(*args)
        except (TypeError, ValueError):  # its arguments were changed, or are handles
            error = RuntimeError(f"{kind.__name__}: {message}")
    else:  # a class of the tests, such as SkipTest, that they passed as a callback
        error = RuntimeError(f"{kind.__name__}: {message}")
    vars(error).update(
        _accord_operation=operation, _accord_message=message, _accord_original=original
    )
    return error

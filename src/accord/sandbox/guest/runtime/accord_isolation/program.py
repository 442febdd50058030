"""The program's side of an isolated test: it performs each request and sends one reply.

An isolated test calls the program's functions through pipes. It refers to the program's objects by
number, through handles.

Nothing here is trusted. The program can replace all of it, and gains no more than by returning
other data.

A request is ``[operation, dropped handles, *arguments]``. A reply is ``[status, value, stdout, stderr]``,
where the status is ``return``, ``raise`` or ``unsupported``. A call that returns one of its immutable
arguments has the status ``argument`` and the value ``(index, argument)``, so that ``f(x) is x`` holds.
"""

from __future__ import annotations

import builtins
import io
import os
import sys

from .codec import FOREIGN_MODULE, Codec, MessagePipes, encode_last_message
from .loader import Loader, WorkDir, flush_streams, print_traceback
from .values import Unsupported, can_be_record

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any, NoReturn

_MAX_CAUSES = 5
_FUNCTION_MODULES = ("builtins", "functools", "operator")
"""The callable objects of these modules count as functions, and not as objects of a library."""
_MISSING = object()


class _RecordedOutput(io.FileIO):
    """A standard stream that also keeps its bytes for the next reply."""

    def __init__(self, fd: int) -> None:
        super().__init__(fd, "w", closefd=False)
        self._chunks: list[bytes] = []
        self.text_stream = io.TextIOWrapper(self, "utf-8", "backslashreplace", line_buffering=True)

    def seekable(self) -> bool:
        """Return False, as for the pipe that the descriptor will be."""
        return False

    def write(self, data: Any) -> int:
        size = super().write(data)
        self._chunks.append(bytes(data[:size]))
        return size

    def take_text(self) -> str:
        chunks, self._chunks = self._chunks, []
        return b"".join(chunks).decode("utf-8", "replace")


_OUTPUTS = _RecordedOutput(1), _RecordedOutput(2)
"""A fork server creates these once for all programs."""


class _TestMember:
    """A placeholder for a method or attribute of a class that the test defines. Reading it fails the test."""

    def __init__(self, refuse: Callable[[str], NoReturn], name: str) -> None:
        self._refuse = refuse
        self._name = name

    def __get__(self, _instance: object, _owner: object = None) -> NoReturn:
        self._refuse(
            f"The program uses {self._name} of an object of the test, but an isolated test sends only "
            "its fields. Use those."
        )


class ProgramCodec(Codec):
    """The program's encoder and decoder. An object that cannot be copied stays here, and its id is sent."""

    def __init__(self, work_dir: WorkDir, *, write_back: bool = False) -> None:
        super().__init__(is_tester=False, write_back=write_back)
        self._work_dir = work_dir
        self.objects: dict[int, Any] = {}
        self._described_classes: dict[int, type] = {}
        self.twin_classes: dict[str, Any] = {}
        """The namespace in which the program may have its own copies of the classes that the test defines."""
        self.refusal = ""
        """The message for an action of the program that isolation does not support, or an empty string.

        The test fails with it even if the program catches the exception.
        """

    def is_own_class(self, cls: type) -> bool:
        return cls.__module__ != "builtins" and self._work_dir.has_module(cls.__module__)

    def _describe_reference(self, value: Any) -> Sequence[Any]:
        self.objects[id(value)] = value
        is_class = isinstance(value, type)
        if is_class and issubclass(value, BaseException):
            bases = tuple(base for base in value.__bases__ if issubclass(base, BaseException))
            origin = "program" if self.is_own_class(value) else "library"
            if vars(builtins).get(value.__name__) is value:
                origin = "builtins"
            return "error", id(value), value.__name__, origin, bases
        own_class = self._describe_class(value) if is_class else None
        return "handle", id(value), self._describe_class(type(value)), own_class

    def _describe_class(self, cls: type) -> Any:
        """Return the arguments of ``handles.ClassInfo`` the first time, and later only the class's id."""
        if id(cls) in self._described_classes:
            return id(cls)
        self._described_classes[id(cls)] = cls
        bases = cls.__mro__[:-1]
        members = {str(name) for base in bases for name in vars(base)}
        is_function = "__call__" in members and cls.__module__ in _FUNCTION_MODULES
        is_expected = is_function or type in bases or "__next__" in members or cls is object
        data_bases = [b.__name__ for b in bases if b is not type and self.find_library_type(b)]
        return (
            tuple(map(id, cls.__mro__)),
            cls.__name__,
            " ".join(members),
            data_bases[0] if data_bases else "",
            not (is_expected or self.is_own_class(cls)),
        )

    def _resolve_reference(self, *parts: Any) -> Any:
        return self.objects[parts[0]]

    def _create_record_class(self, name: str, members: list[str]) -> type:
        """Return the program's own copy of a class of the test, or else a class that has only fields."""
        twin = self.twin_classes.get(name)
        if isinstance(twin, type) and self.is_own_class(twin) and can_be_record(twin):
            own_members = {member for base in twin.__mro__[:-1] for member in vars(base)}
            if own_members.issuperset(members):
                return twin
        stubs = {member: _TestMember(self._refuse, member) for member in members}
        return type(name, (), {**stubs, "__module__": FOREIGN_MODULE})

    def _refuse(self, message: str) -> NoReturn:
        self.refusal = message
        raise Unsupported(message)


class _Server:
    """Holds the program's modules and objects, and performs the test's requests on them."""

    def __init__(self) -> None:
        self._channel = MessagePipes()
        self._work_dir = WorkDir()
        self._loader = Loader(self._work_dir)
        self._codec = ProgramCodec(self._work_dir)

        self._stdout, self._stderr = _OUTPUTS
        for name, output in (("stdout", self._stdout), ("stderr", self._stderr)):
            setattr(sys, name, output.text_stream)
            setattr(sys, f"__{name}__", output.text_stream)

        self._last_error: BaseException | None = None
        self._exports: list[tuple[Any, Sequence[str], dict[str, Any]]] = []
        """Each entry has a module, the names that the test has asked for, and their values."""
        self._operations: dict[str, Callable[..., Any]] = {
            "import": self._import,
            "fetch": self._fetch,
            "call": _call,
            "get": getattr,
            "set": setattr,
            "special": _call_special_method,
            "exit": lambda: _exit(None),
            "crash": lambda: _exit(self._last_error),
        }

    def serve(self) -> NoReturn:
        """Answer requests. Raises EOFError when the test's process has ended."""
        while True:
            try:
                reply = self._codec.encode(self._perform(self._channel.receive()))
            except Unsupported as error:
                reply = encode_last_message("unsupported", str(error), "", "")
            self._channel.send(reply)

    def _perform(self, request: bytes) -> list[Any]:
        """Perform an encoded request, and return the values of the reply. Raises Unsupported."""
        operation, dropped, *arguments = self._codec.decode(request)
        for number in dropped or ():
            self._codec.objects.pop(number, None)
        try:
            reply = ["return", self._operations[operation](*arguments)]
        except BaseException as error:  # noqa: BLE001 - the test decides what it means
            self._last_error = error
            reply = ["raise", _describe_error(error, _MAX_CAUSES)]
        if operation == "call" and type(reply[1]) in (tuple, frozenset, str, bytes):
            for index, argument in enumerate(arguments):
                if argument is reply[1]:
                    reply = ["argument", (index, argument)]
        if self._codec.refusal:
            raise Unsupported(self._codec.refusal)
        for module, names, exported in self._exports:  # the program may have assigned to them
            exported.update(self._read_names(module, names))
        flush_streams()
        return [*reply, self._stdout.take_text(), self._stderr.take_text()]

    def _import(
        self, name: str, names: Sequence[str], is_only: bool, is_script: bool, write_back: bool
    ) -> tuple[Any, ...]:
        """Import a module. Return the values of ``names``, and the names that it defines and imports."""
        self._codec.write_back = write_back
        if is_only:
            self._loader.provide_module(name)
        module = self._loader.load(name)
        if is_script:
            self._codec.twin_classes = vars(module)
        defined: list[str] = []
        imported: list[str] = []
        for key, value in list(vars(module).items()):
            origin = getattr(value, "__module__", None) if callable(value) else None
            if origin in sys.modules and not self._work_dir.has_module(origin):
                imported.append(key)
            elif type(value) is not type(sys):
                defined.append(key)
        return self._fetch(name, names), " ".join(defined), " ".join(imported)

    def _fetch(self, name: str, names: Sequence[str]) -> dict[str, Any]:
        """Return the values of a module's global names, in a dictionary that each request updates."""
        exported = self._read_names(sys.modules[name], names)
        self._exports.append((sys.modules[name], names, exported))
        return exported

    def _read_names(self, module: Any, names: Sequence[str]) -> dict[str, Any]:
        """Return the values of those names that a module has. The test imports submodules separately."""
        exported = {}
        for name in names:
            value = getattr(module, name, _MISSING)
            if value is not sys.modules.get(f"{module.__name__}.{name}", _MISSING):
                exported[name] = value
        return exported


def _call(function: Any, keywords: tuple[Any, ...] | None, *args: Any) -> Any:
    return function(*args, **dict(keywords or ()))


def _call_special_method(target: Any, name: str, *args: Any) -> Any:
    """Call a method such as ``__add__`` as Python's operators do, which ignore the instance's attributes."""
    cls = type(target)
    method = next(vars(base)[name] for base in cls.__mro__ if name in vars(base))
    if hasattr(type(method), "__get__"):
        method = method.__get__(target, cls)
    return method(*args)


def _describe_error(error: BaseException, max_causes: int) -> tuple[Any, ...]:
    """Return an exception's class, arguments, text, added attributes and cause."""
    builtin = next(base for base in type(error).__mro__ if base.__module__ == "builtins")
    fields = []
    for name in set(dir(error)) - set(dir(builtin)):
        try:
            if not name.startswith("_") and not callable(value := getattr(error, name)):
                fields.append((name, value))
        except Exception:  # noqa: BLE001, S112 - a broken property matters only if the test reads it
            continue
    try:
        text = str(error)
    except Exception:  # noqa: BLE001 - Python prints the same for a broken __str__
        text = "<exception str() failed>"
    args = error.args
    if isinstance(error, OSError) and error.filename is not None:
        args = (error.errno, error.strerror, str(error.filename))
    cause = None
    if error.__cause__ is not None and max_causes:
        cause = _describe_error(error.__cause__, max_causes - 1)
    return type(error), args, text, tuple(fields), cause


def _exit(error: BaseException | None) -> NoReturn:
    """End the process as if ``error`` had not been caught, without waiting for exit hooks or threads."""
    exit_code = 0
    try:
        if isinstance(error, Exception):
            exit_code = 1
            print_traceback(error)
        flush_streams()
    finally:
        os._exit(exit_code)


def main() -> NoReturn:
    """Serve the test until it ends."""
    try:
        _Server().serve()
    except EOFError:
        _exit(None)
    except BaseException as error:  # noqa: BLE001 - under the fork server, nothing else reports it
        _exit(error)

"""Runs in the sandbox of a program that has function tests: imports it and performs the tests' requests.

Nothing here is trusted. The program can change all of it, and gains no more than by returning other values.
"""

from __future__ import annotations

import _thread
import builtins
import io
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime.accord_channel import Channel, ChannelBroken
else:
    from accord_channel import Channel, ChannelBroken
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, NoReturn

_RUNTIME_DIR = os.path.dirname(__file__)  # noqa: PTH120 - pathlib is slow to import
_MAIN_FILE = "main.py"
_COMMON_MODULES = ("math", "typing")
"""With what they import, such as ``re`` and ``collections``, they take longer than most tests."""
_OPERATIONS: dict[str, Callable[..., Any]] = {
    "call": lambda function, args, kwargs: function(*args, **dict(kwargs)),
    "getitem": lambda target, key: target[key],
    "exports": lambda module: tuple(getattr(module, "__all__", None) or vars(module)),
    **{
        function.__name__: function
        for function in (
            *(getattr, setattr, delattr, isinstance, issubclass, iter, next, reversed),
            *(len, bool, int, float, str, repr, format, dir),
        )
    },
}


def _preload_modules() -> frozenset[str]:
    """In a fork server, import what most programs do. Return the names of the modules that this added."""
    before = frozenset(sys.modules)
    if "ACCORD_PRELOADS" in os.environ:
        for name in _COMMON_MODULES:
            __import__(name)
    return frozenset(sys.modules) - before


_PRELOADED_MODULES = _preload_modules()


class _ForwardedOutput(io.TextIOBase):
    """Standard output while the tests capture theirs."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._thread = _thread.get_ident(), os.getpid()

    def write(self, text: str) -> int:
        if (_thread.get_ident(), os.getpid()) == self._thread:  # the channel serves no other
            self._server.ask_tests("write", text)
        return sys.stderr.write(text)


class _ForwardedInput(io.TextIOBase):
    """Standard input while the tests replace theirs."""

    def __init__(self, server: Server) -> None:
        self._server = server

    def read(self, size: int | None = -1) -> Any:
        return self._server.ask_tests("read", size)

    def readline(self, size: int | None = -1) -> Any:
        return self._server.ask_tests("readline", size)


class Server:
    """Keeps the objects that the tests have handles for."""

    def __init__(self) -> None:
        self._channel = Channel(self._refer, self._resolve, self._perform, self._describe_error)
        self._objects: dict[int, Any] = {}
        self._numbers: dict[int, int] = {}
        """The number of each object, by its id. Addresses would make results differ between runs."""
        self._callback_numbers: dict[Any, int] = {}
        self._callbacks: dict[int, Any] = {}
        self._last_error: BaseException | None = None
        self._own_console: tuple[Any, Any, Any] | None = None
        """stdin, stdout and ``input``, while those of the tests replace them."""

    def serve(self) -> None:
        """Raises ChannelBroken if the tests end without saying so."""
        self._channel.serve()

    def ask_tests(self, *request: Any) -> Any:
        has_returned, value = self._channel.exchange(self._channel.encode(*request))
        if not has_returned:
            raise value[0](*value[1])
        return value

    def _perform(self, operation: str, shares_console: bool, *args: Any) -> Any:  # noqa: FBT001 - a message
        if operation == "exit":
            _exit(self._last_error if args[0] else None)
        self._share_console(shares_console)
        return (_import if operation == "import" else _OPERATIONS[operation])(*args)

    def _share_console(self, is_shared: bool) -> None:  # noqa: FBT001 - a setter
        if is_shared and self._own_console is None:
            self._own_console = sys.stdin, sys.stdout, builtins.input
            sys.stdin, sys.stdout = _ForwardedInput(self), _ForwardedOutput(self)
            builtins.input = lambda *prompt: self.ask_tests("input", *map(str, prompt))
        elif not is_shared and self._own_console is not None:
            (sys.stdin, sys.stdout, builtins.input), self._own_console = self._own_console, None

    def _refer(self, value: Any) -> tuple[Any, ...]:
        if id(value) in self._callback_numbers:
            return "callback", self._callback_numbers[id(value)]
        number = self._numbers.setdefault(id(value), len(self._numbers))
        self._objects[number] = value
        if isinstance(value, type) and issubclass(value, Exception):
            bases = tuple([base for base in value.__bases__ if issubclass(base, Exception)])
            return "error_class", number, value.__name__, bases
        return "callable" if callable(value) else "object", number, type(value).__name__

    def _resolve(self, kind: str, number: int, class_: Any = None, fields: Any = ()) -> Any:
        if kind == "object":
            return self._objects[number]

        def call(*args: Any, **kwargs: Any) -> Any:
            return self.ask_tests("call", number, args, tuple(kwargs.items()))

        if number not in self._callbacks:
            if kind == "instance":
                self._callbacks[number] = class_.__new__(class_, *fields)
            else:
                self._callbacks[number] = iter(call, object()) if kind == "iterator" else call
            self._callback_numbers[id(self._callbacks[number])] = number
        return self._callbacks[number]

    def _describe_error(self, error: BaseException) -> tuple[Any, ...]:
        self._last_error = error
        try:
            message = str(error)
        except Exception:  # noqa: BLE001 - the program's own __str__
            message = ""
        return type(error), error.args, message, error


def _import(name: str, may_be_main: bool) -> Any:  # noqa: FBT001 - a message
    """Import a module of the work directory. With ``may_be_main``, main.py stands in for a missing one."""
    top = name.partition(".")[0]
    is_missing = not (os.path.exists(f"{top}.py") or os.path.isdir(top))  # noqa: PTH110, PTH112 - speed
    if name == "main" or (name == top and is_missing and may_be_main):
        if name not in sys.modules:  # faster than the import system, which lists directories
            with open(_MAIN_FILE, "rb") as file:  # noqa: PTH123 - pathlib is slow to import
                code = compile(file.read(), _MAIN_FILE, "exec", dont_inherit=True)
            module = sys.modules[name] = type(sys)(name)
            vars(module)["__file__"] = _MAIN_FILE
            try:
                exec(code, vars(module))  # noqa: S102 - this is the sandbox
            except BaseException:
                del sys.modules[name]
                raise
    else:
        __import__(name)
    return sys.modules[name]


def _exit(error: BaseException | None) -> NoReturn:
    """End the process, as if ``error`` had not been caught. Exit hooks and threads are not waited for."""
    is_crash = isinstance(error, Exception)
    try:
        if error is not None and is_crash:
            traceback = error.__traceback__
            while traceback and traceback.tb_frame.f_code.co_filename.startswith(_RUNTIME_DIR):
                traceback = traceback.tb_next
            sys.excepthook(type(error), error.with_traceback(traceback), traceback)
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(is_crash)


def main() -> NoReturn:
    """Serve the tests. What the program prints goes to standard error."""
    server = Server()
    os.dup2(2, 1)
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]  # a TextIOWrapper
    sys.path[:] = [os.getcwd(), *(path for path in sys.path if path != _RUNTIME_DIR)]  # noqa: PTH109 - speed
    sys.argv[0], sys.dont_write_bytecode = _MAIN_FILE, True
    if any(name.partition(".")[0] in _PRELOADED_MODULES for name in os.listdir()):  # noqa: PTH208 - speed
        for name in _PRELOADED_MODULES:  # the program has its own
            del sys.modules[name]
    try:
        server.serve()
    except ChannelBroken:
        _exit(None)
    except BaseException as error:  # noqa: BLE001 - in a fork of the init, nothing else would report it
        _exit(error)
    _exit(None)


if __name__ == "__main__":
    main()

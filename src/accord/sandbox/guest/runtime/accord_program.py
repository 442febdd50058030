"""Runs in the sandbox of a program that has function tests: imports it and performs the tests' requests.

Nothing here is trusted. The program can change all of it, and gains no more than by returning other values.
"""

from __future__ import annotations

import builtins
import io
import marshal
import os
import sys
from posix import _exit as exit_process
from posix import listdir

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime import accord_objects as objects
    from accord.sandbox.guest.runtime.accord_channel import ChannelBroken, list_writable_dirs
    from accord.sandbox.guest.runtime.accord_files import SharedFiles
    from accord.sandbox.guest.runtime.accord_values import convert_to_base, is_literal, is_plain
else:
    import accord_objects as objects
    from accord_channel import ChannelBroken, list_writable_dirs
    from accord_files import SharedFiles
    from accord_values import convert_to_base, is_literal, is_plain
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, NoReturn

globals()["__builtins__"] = dict(vars(builtins))  # tests and programs patch the real ones

_RUNTIME_DIR = os.path.dirname(__file__)
_MAIN_FILE = "main.py"
_COMMON_MODULES = ("math", "typing", "_ast")
"""With what they import, such as ``re`` and ``collections``, they take longer than most tests.

Without ``_ast``, the first ``compile`` creates the classes of all syntax nodes.
"""
_ERROR_FIELDS = ("name", "path", "code", "value")
"""Built-in exceptions keep these outside their dictionary."""
_KEY_TYPES: dict[type, type] = {list: tuple, set: frozenset}
_MAX_UNCOUNTED_ELEMENTS = 1000
_MAX_VARIED_DEPTH = 4
_MAX_WATCHED_FUNCTIONS = 100
_MISSING = object()
_FUNCTION_TYPE: Any = type(lambda: None)
_GENERATOR_TYPE = type(item for item in "")


def _preload_modules() -> frozenset[str]:
    """In a fork server, import what most programs do. Return the names of the modules that this added."""
    before = frozenset(sys.modules)
    if "ACCORD_PRELOADS" in os.environ:
        for name in _COMMON_MODULES:
            __import__(name)
    return frozenset(sys.modules) - before


_PRELOADED_MODULES = _preload_modules()


class _CapturedOutput(io.RawIOBase):
    """A standard stream while the tests capture theirs. The task's stderr gets the text too."""

    def __init__(self, name: str, writes: list[tuple[Any, ...]]) -> None:
        self._name, self._writes = name, writes

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return 2

    def write(self, data: Any) -> int:
        self._writes.append(("write", self._name, bytes(data).decode("utf-8", "replace")))
        return os.write(2, data)


class Server(objects.Peer):
    """The tests, as the program sees them."""

    def __init__(self) -> None:
        super().__init__(sign=-1)
        self._loader, self._directories = Loader(), list_writable_dirs()
        self._files: SharedFiles | None = None
        self._changes: list[tuple[Any, ...]] = []
        self._originals: dict[tuple[int, str], Any] = {}
        """What the tests have patched, by the owner's id and the attribute's name."""
        self._original_variables: dict[bytes, bytes | None] = {}
        self._private_attributes: dict[tuple[int, str], Any] = {}
        """Those that the program has given to the tests' objects, likewise. The tests refuse them."""
        self._last_error: BaseException | None = None
        self._functions: list[tuple[Any, dict[str, Any]]] = []
        """The tests' functions, each with the attributes that the tests know of."""
        self._may_return_self = True
        self._main: Any = None
        self._record_classes: set[type] = set()
        self._operations: dict[str, Callable[..., Any]] = {
            **objects.OPERATIONS,
            "call": self._call,
            "exit_context": _exit_context,
            "import": self._import,
            "exit": lambda with_traceback: _exit(self._last_error if with_traceback else None),
            "exports": lambda module: tuple(getattr(module, "__all__", None) or vars(module)),
            "mentions": self._loader.find_mentions,
            "origin": _find_origin,
            "view": _find_view,
            "truth": bool,
            "equal": lambda first, second: bool(first == second),
            "snapshot": self._take_snapshot,
            "hashes_like": lambda value, view: hash(value) == hash(view),
            "iter": _iterate,
            "has_next": lambda iterator: next(iterator, _MISSING) is not _MISSING,
            "order": _find_order,
            "is_mapping": lambda value: hasattr(type(value), "keys"),
            "can_differ": _can_differ,
            "provide_file": self._loader.provide_file,
            "popen": lambda args, kwargs: __import__("subprocess").Popen(*args, **dict(kwargs)),
        }

    def _perform(self, *request: Any) -> Any:
        self.codec.overwritten.clear()
        try:
            return self._operations[request[0]](*request[1:])
        except BaseException as error:
            self._last_error = error
            raise

    def _call(self, function: Any, args: tuple[Any, ...], keywords: tuple[Any, ...]) -> Any:
        result = function(*args, **dict(keywords))
        if not self._may_return_self and result is getattr(function, "__self__", _MISSING):
            # The test would stop trusting the object that it has built.
            result = __import__("copy").copy(result)
        if type(result) in (tuple, frozenset, str, bytes):  # a copy would fail ``f(x) is x``
            self._changes += [("returned_argument", n) for n, a in enumerate(args) if a is result]
        return result

    def _take_snapshot(self, value: Any) -> Any:
        snapshot = _take_snapshot(value)
        is_array = type(snapshot).__name__ == "ndarray" and self.codec.excludes_numpy
        return snapshot.tolist() if is_array else snapshot

    def get_attribute(self, handle: Any, name: str) -> Any:
        value = self._private_attributes.get((id(handle), name), _MISSING)
        return super().get_attribute(handle, name) if value is _MISSING else value

    def set_attribute(self, handle: Any, name: str, value: Any) -> None:
        if name.startswith("_") and not name.endswith("__"):
            self._private_attributes[id(handle), name] = value
        else:
            super().set_attribute(handle, name, value)

    def _import(self, name: str, may_be_main: bool) -> Any:
        module = self._loader.load(name, may_be_main)
        self._main = self._main or module
        return module

    # -- references --------------------------------------------------------------------------

    def _describe_error(self, error: BaseException, base: Any) -> tuple[Any, ...]:
        fields = {n: getattr(error, n) for n in _ERROR_FIELDS if n in vars(base)}
        fields["__suppress_context__"] = error.__suppress_context__
        attributes = tuple({**fields, **vars(error)}.items())
        chain = error.__cause__, error.__context__
        if any(value is error for value in (*chain, *dict(attributes).values())):
            attributes, chain = (), (None, None)
        return super()._describe_error(error, base)[0], attributes, *chain

    def find_library_class(self, module: str, name: str) -> Any:
        if module == "builtins":
            return _GENERATOR_TYPE if name == "generator" else getattr(builtins, name, None)
        return None if module == "__main__" else objects.find_by_name(module, name)

    def _find_error_class(self, module: str, name: str) -> type | None:
        return _find_library_object(module, name) if module else None

    def _resolve(self, *reference: Any) -> Any:
        value = super()._resolve(*reference)
        if type(value) is type(sys):  # the tests accept none of their modules back
            self._stand_in_numbers.pop(id(value), None)
        return value

    def _create_stand_in(self, kind: str, *description: Any) -> Any:
        if kind == "library":
            return _find_library_object(*description)
        if kind == "function":
            return self._create_function(*description)
        if kind == "code":
            code, defaults = description
            return _FUNCTION_TYPE(marshal.loads(code), {"__builtins__": builtins}, None, defaults)  # noqa: S302 - the tests' own
        if kind == "dataclass":
            return self._create_dataclass(*description)
        if kind == "record_class":
            return self._create_record_class(*description)
        return super()._create_stand_in(kind, *description)

    def _create_function(
        self, name: str, doc: str | None, parameters: str | None, annotations: tuple[Any, ...]
    ) -> Callable[..., Any]:
        def function(*args: Any, **kwargs: Any) -> Any:
            return self.call(function, args, tuple(kwargs.items()))

        if parameters is not None and "=" not in parameters:  # for __code__.co_argcount
            function = eval(f"lambda {parameters}: _call({parameters})", {"_call": function})  # noqa: S307 - the tests' own
        self._functions.append((function, {}))
        function.__name__, function.__qualname__, function.__doc__ = name, name, doc
        function.__annotations__ = dict(annotations)
        if parameters is not None:  # for inspect.signature
            model = vars(function)["__wrapped__"] = eval(f"lambda {parameters}: None")  # noqa: S307 - the tests' own
            model.__annotations__ = function.__annotations__
        return function

    def _create_dataclass(self, *description: Any) -> type:
        """Return a mirror that ``dataclasses.asdict`` and ``replace`` accept."""
        mirror, dataclasses = self._create_mirror(*description[:-1]), __import__("dataclasses")
        fields = [(name, object, dataclasses.field(init=init)) for name, init in description[-1]]
        model = dataclasses.make_dataclass(mirror.__name__, fields)
        type.__setattr__(mirror, "__dataclass_fields__", model.__dataclass_fields__)
        return mirror

    def _create_mirror(self, module: str, name: str, *description: Any) -> type:
        mirror = super()._create_mirror(module, name, *description)
        if (module, name) == ("unittest.mock", "PropertyMock"):
            type.__setattr__(mirror, "__get__", lambda mock, *_: mock())
            type.__setattr__(mirror, "__set__", lambda mock, _, value: mock(value))
        return mirror

    def _is_record_class(self, kind: type) -> bool:
        return kind in self._record_classes

    def _create_record_class(
        self,
        name: str,
        members: tuple[Any, ...],
        fields: tuple[str, ...],
        is_in_program: bool,
    ) -> type:
        kind = getattr(self._main, name, None) if is_in_program else None
        is_same = type(kind) is type and kind.__bases__ == (object,) and "__dict__" in vars(kind)
        if kind is None or not is_same or id(kind) in self._own_numbers:
            kind = type(
                name, (), {**dict(members), "__annotations__": dict.fromkeys(fields, object)}
            )
            if fields:
                __import__("dataclasses").dataclass(kind, init=False, repr=False, eq=False)
            globals().setdefault(name, kind)  # where pickle looks for it
        self._record_classes.add(kind)
        return kind

    # -- changes -----------------------------------------------------------------------------

    def _collect_changes(self) -> tuple[Any, ...]:
        count = len(self._changes)  # other threads may be printing
        changes, self._changes[:count] = self._changes[:count], []
        for function, known in self._functions[
            -_MAX_WATCHED_FUNCTIONS:
        ]:  # decorators set attributes
            for name, value in vars(function).items():
                if is_literal(value) and known.get(name, _MISSING) is not value:
                    known[name] = value
                    changes.append(("attribute", self.number_of(function), name, value))
        return (*changes, *(self._files.collect_changes() if self._files else ()))

    def _apply_change(self, *change: Any) -> None:
        kind, *args = change
        if kind == "share_files":
            self._files = SharedFiles(self._directories, is_trusted=False)
        elif kind == "exclude_numpy":
            self.codec.excludes_numpy = True
        elif kind == "deny":
            self.codec.keeps_changes, self._may_return_self = (
                "changes" in args,
                "objects" not in args,
            )
        elif kind == "file" and self._files:
            self._files.apply(*args)
        elif kind == "capture":
            stream = io.TextIOWrapper(  # type: ignore[type-var,unused-ignore]  # it needs no buffer
                _CapturedOutput(args[0], self._changes), "utf-8", "replace", write_through=True
            )
            self._patch(sys, args[0], stream)
        elif kind == "patch":
            self._patch(self._main if args[0] is None else args[0], *args[1:])
        elif kind == "import":
            self._patch(self._main, args[0], _find_library_object(*args[1:]))
        elif kind == "limits":
            self._set_limits(*args)
        elif kind in ("setenv", "unsetenv", "resetenv"):
            self._change_variable(kind, os.fsencode(args[0]), *map(os.fsencode, args[1:]))
        elif kind == "call":  # such as random.setstate
            _find_library_object(*args[:2])(*args[2:])

    def _change_variable(self, kind: str, name: bytes, value: bytes | None = None) -> None:
        original = self._original_variables.setdefault(name, os.environb.get(name))
        if (value := original if kind == "resetenv" else value) is None:
            os.environb.pop(name, None)
        else:
            os.environb[name] = value

    def _patch(self, owner: Any, name: str, *replacement: Any) -> None:
        """Replace an attribute, or restore it if there is no replacement."""
        if owner is None:  # a library that is not installed, or a program that is not loaded yet
            return
        original = self._originals.setdefault((id(owner), name), vars(owner).get(name, _MISSING))
        value = replacement[0] if replacement else original
        if value is not _MISSING:
            setattr(owner, name, value)
        elif name in vars(owner):
            delattr(owner, name)


def _find_library_object(module: str, qualified_name: str) -> Any:
    try:
        __import__(module)
    except ImportError:
        return None
    return objects.find_by_name(module, qualified_name)


def _exit_context(manager: Any, error: BaseException | None) -> Any:
    """The test's traceback stays there, but ``__exit__`` may tell success by the lack of one."""
    traceback = (
        None if error is None else __import__("types").TracebackType(None, sys._getframe(), 0, 0)
    )
    kind = None if error is None else type(error)
    return objects.OPERATIONS["special"](manager, "__exit__", kind, error, traceback)


def _find_origin(module: Any, name: str, candidates: tuple[tuple[str, str], ...]) -> int | None:
    """Return which library object a global name is. None if it is the program's own, and 0 if undefined."""
    value = getattr(module, name, _MISSING)
    matches = (n for n, place in enumerate(candidates) if objects.find_by_name(*place) is value)
    return 0 if value is _MISSING else next(matches, None)


def _list_attributes(value: Any) -> dict[str, Any]:
    attributes = getattr(value, "__dict__", None)  # a class may define it as anything
    slots = (name for kind in type(value).__mro__ for name in vars(kind).get("__slots__", ()))
    members = {
        name: getattr(value, name) for name in slots if name[:2] != "__" and hasattr(value, name)
    }
    return {**members, **attributes} if type(attributes) is dict else members


def _find_view(value: Any) -> tuple[Any, ...]:
    """Return the first plain value that an object says it equals, in a tuple, which may be empty."""
    kind = type(value)
    conversions: list[Callable[[Any], Any]] = []
    if hasattr(kind, "__len__") and not hasattr(kind, "__next__"):
        islice = __import__("itertools").islice  # without __iter__, a ring buffer never ends
        conversions += [dict] * hasattr(kind, "keys")
        conversions += [lambda v, to=to: to(islice(v, len(v))) for to in (list, tuple, set)]  # type: ignore[misc]
    conversions += convert_to_base, int, float, complex, str, lambda value: value.to_pydatetime()
    attributes = tuple(_list_attributes(value).values())
    conversions += [lambda _, item=item: item for item in (attributes, *attributes)]  # type: ignore[misc]
    for convert in conversions:
        try:
            view = convert(value)
            if view is not None and is_plain(view) and (value == view) is True:
                return (view,)
        except Exception:  # noqa: BLE001, S112 - the program's own code need not expect this
            continue
    return ()


def _take_snapshot(value: Any) -> Any:
    """Return the plain value that is most like an object, or None."""
    members = {name for kind in type(value).__mro__[:-1] for name in vars(kind)}
    if callable(value) or isinstance(value, BaseException) or "__next__" in members:
        return None
    if "keys" not in members and (view := _find_view(value)):
        return __import__("copy").copy(view[0])
    conversions: dict[str, Callable[[Any], Any]] = {
        "__array__": lambda value: __import__("numpy").array(value),
        "__missing__": _copy_with_default,
        "keys": dict,
        "isdisjoint": set,
        "__len__": _list_elements,
        "__fspath__": lambda value: __import__("pathlib").Path(value),
        "__index__": int,
        "__float__": float,
        "__int__": int,
    }
    for name, convert in conversions.items():
        try:
            if name in members and is_plain(snapshot := convert(value)):
                is_key = "__hash__" in members and type(value).__hash__ is not None
                freeze = _KEY_TYPES.get(type(snapshot)) if is_key else None
                return freeze(snapshot) if freeze else snapshot
        except Exception:  # noqa: BLE001, S112 - the program's own code need not expect this
            continue
    if {"__eq__", "__iter__"} <= members:  # as a stream, it would be equal only to itself
        elements = (*__import__("itertools").islice(value, _MAX_UNCOUNTED_ELEMENTS),)
        return elements if len(elements) < _MAX_UNCOUNTED_ELEMENTS else None
    fields = getattr(type(value), "__dataclass_fields__", {})
    state = [
        v for n, v in _list_attributes(value).items() if getattr(fields.get(n), "compare", True)
    ]
    return tuple(state) if "__eq__" in members and state else None


def _list_elements(value: Any) -> list[Any]:
    """A wrong length must not fail a test that only iterates. But a ring buffer never ends."""
    max_count = len(value) + _MAX_UNCOUNTED_ELEMENTS
    elements = [*__import__("itertools").islice(value, max_count)]
    return elements if len(elements) < max_count else elements[: len(value)]


def _iterate(value: Any) -> Any:
    """A match of ``re`` has items by number, but cannot be iterated."""
    is_match = type(value).__name__ == "Match" and type(value).__module__ == "re"
    return iter((value[0], *value.groups()) if is_match else value)


def _copy_with_default(mapping: Any) -> Any:
    def create_default() -> Any:
        return __import__("copy").copy(mapping).__missing__(None)

    if create_default() == 0:
        return __import__("collections").Counter(dict(mapping))
    return __import__("collections").defaultdict(create_default, mapping)


def _find_order(first: Any, second: Any) -> int:
    """Return -1 if the first object is less than the second, 1 if it is greater, and else 0."""
    try:
        return bool(second < first) - bool(first < second)
    except TypeError:
        return bool(second <= first) - bool(first <= second)


def _can_differ(value: Any, other: Any, name: str) -> bool:
    """Return whether a comparison is false for anything that is like ``other``, but has other content."""
    compare = getattr(__import__("_operator"), name.strip("_"))
    for sign in (1, -1, 0):
        variation = _Variation(sign)
        for decoy in [variation.vary(other), *[object()] * variation.is_incomplete]:
            try:
                is_foreign = type(decoy) is not type(value)  # its answer says nothing of the value
                if not (compare(value, decoy) and (is_foreign or compare(decoy, value))):
                    return True
            except Exception:  # noqa: BLE001 - it has looked at the decoy, at least
                return True
    return False


class _Variation:
    """Copies an object, and makes all of its content larger, smaller or empty: ``sign`` is 1, -1 or 0."""

    def __init__(self, sign: int) -> None:
        self._sign, self._numbers = sign, 0
        self.is_incomplete = False
        """Whether some content was out of reach."""

    def vary(self, value: Any, depth: int = _MAX_VARIED_DEPTH) -> Any:
        kind = type(value)
        if kind is bool or value is None:
            return not value
        if kind in (int, float, complex):
            self._numbers += 1  # two series of changes cannot both keep a ratio
            return value + (self._numbers if self._sign > 0 else self._sign * self._numbers**2)
        if kind is str:
            return f"{value}0" if self._sign else ""
        if kind in (list, tuple, set, frozenset):
            items = (
                [self.vary(item, depth - 1) for item in value] if depth > 0 and self._sign else []
            )
            return kind([*items, 0] if self._sign > 0 else items)
        if kind is dict:
            return {**value, object(): 0} if self._sign > 0 else {}
        attributes = {} if depth <= 0 or objects.is_handle(value) else _list_attributes(value)
        try:
            copy = object.__new__(kind) if attributes else value
            for name, item in attributes.items():
                object.__setattr__(copy, name, self.vary(item, depth - 1))
        except (TypeError, AttributeError):  # a built-in base class, or a read-only attribute
            copy = value
        self.is_incomplete |= copy is value
        return copy


class Loader:
    """Imports the program. Creating it sends what the process prints to standard error."""

    def __init__(self) -> None:
        os.dup2(2, 1)
        sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]  # a TextIOWrapper
        self._work_dir = os.getcwd()
        self._file_names = set(listdir())
        sys.path[:] = [self._work_dir, *(path for path in sys.path if path != _RUNTIME_DIR)]
        sys.argv[0], sys.dont_write_bytecode = _MAIN_FILE, True
        if any(name.partition(".")[0] in _PRELOADED_MODULES for name in self._file_names):
            for name in _PRELOADED_MODULES:  # the program has its own
                del sys.modules[name]

    def _lacks(self, module: str) -> bool:
        return "." not in module and self._file_names.isdisjoint((module, f"{module}.py"))

    def load(self, name: str, may_be_main: bool) -> Any:
        """Import a module. With ``may_be_main``, main.py stands in for a missing one."""
        if name != "main" and not (may_be_main and self._lacks(name)):
            __import__(name)
        elif getattr(sys.modules.get(name), "__file__", "") != _MAIN_FILE:
            self._run_main_file(name)  # faster than the import system, which lists directories
        return sys.modules[name]

    def _run_main_file(self, name: str) -> None:
        code = compile(self._read(_MAIN_FILE), _MAIN_FILE, "exec", dont_inherit=True)
        module = sys.modules[name] = type(sys)(name)
        vars(module).update(__file__=_MAIN_FILE, __builtins__=builtins)
        try:
            exec(code, vars(module))  # noqa: S102 - this is the sandbox
        except BaseException:
            del sys.modules[name]
            raise

    def _read(self, name: str) -> bytes:
        with io.FileIO(f"{self._work_dir}/{name}") as file:
            return file.readall()

    def find_mentions(self, names: tuple[str, ...]) -> tuple[str, ...]:
        """Return those of the tests' global names that the program may use."""
        source = b"".join([self._read(name) for name in self._file_names if name.endswith(".py")])
        return tuple([name for name in names if name.encode() in source])

    def provide_file(self, module: str) -> None:
        """Give main.py the name under which the tests know it, unless the program has such a module."""
        if self._lacks(module) and _MAIN_FILE in self._file_names:
            with io.FileIO(f"{self._work_dir}/{module}.py", "w") as file:
                file.write(self._read(_MAIN_FILE))
            self._file_names.add(f"{module}.py")


def print_traceback(error: BaseException) -> None:
    """Print an exception as if it had not been caught, without the frames of this directory."""
    traceback = error.__traceback__
    while traceback and traceback.tb_frame.f_code.co_filename.startswith(_RUNTIME_DIR):
        traceback = traceback.tb_next
    sys.stderr = sys.__stderr__
    sys.excepthook(type(error), error.with_traceback(traceback), traceback)


def _exit(error: BaseException | None) -> NoReturn:
    """End the process, as if ``error`` had not been caught. Exit hooks and threads are not waited for."""
    is_crash = isinstance(error, Exception)
    try:
        if error is not None and is_crash:
            print_traceback(error)
        for stream in (sys.__stdout__, sys.__stderr__):
            stream.flush()  # type: ignore[union-attr]  # a sandbox has both
    finally:
        exit_process(is_crash)


def main() -> NoReturn:
    """Serve the tests."""
    server = Server()
    try:
        server.serve()
    except ChannelBroken:
        _exit(None)
    except BaseException as error:  # noqa: BLE001 - in a fork of the init, nothing else would report it
        _exit(error)
    _exit(None)


if __name__ == "__main__":
    main()

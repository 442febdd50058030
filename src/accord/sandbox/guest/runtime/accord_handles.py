"""The program as its function tests see it: modules and handles that stand for the real ones.

Everything that arrives from the program is untrusted. The rules that keep it from deciding a test:

* Its objects are compared as ``accord_snapshots`` describes, or in a live run ``accord_guards``.
* It can use only what the tests pass to it: call a function, and use the public attributes of an object.
* It cannot raise an exception that ends a loop or a test run, nor swallow a failed assertion.
"""

from __future__ import annotations

import builtins
import marshal
import sys
from os import environb
from posix import getcwd
from posixpath import normpath

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime import accord_analysis as analysis
    from accord.sandbox.guest.runtime import accord_objects as objects
    from accord.sandbox.guest.runtime import accord_roles as roles
    from accord.sandbox.guest.runtime.accord_channel import NotIsolable, list_writable_dirs
    from accord.sandbox.guest.runtime.accord_files import SharedFiles
    from accord.sandbox.guest.runtime.accord_flow import ExpectedValues
    from accord.sandbox.guest.runtime.accord_guards import CONTENT_METHODS, Dispute, Guards
    from accord.sandbox.guest.runtime.accord_patches import Patches
    from accord.sandbox.guest.runtime.accord_snapshots import Snapshots
    from accord.sandbox.guest.runtime.accord_values import (
        CHECKING_METHODS,
        IMMUTABLE_TYPES,
        Mirror,
        is_literal,
        is_plain,
    )
else:
    import accord_analysis as analysis
    import accord_objects as objects
    import accord_roles as roles
    from accord_channel import NotIsolable, list_writable_dirs
    from accord_files import SharedFiles
    from accord_flow import ExpectedValues
    from accord_guards import CONTENT_METHODS, Dispute, Guards
    from accord_patches import Patches
    from accord_snapshots import Snapshots
    from accord_values import CHECKING_METHODS, IMMUTABLE_TYPES, Mirror, is_literal, is_plain
if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable
    from typing import Any

globals()["__builtins__"] = dict(vars(builtins))  # tests patch the real ones

_FILE_WORDS = frozenset(
    "open os Path pathlib tempfile tmp_path tmp_path_factory tmpdir shutil glob subprocess filecmp "
    "gzip FileIO runpy zipfile tarfile load save loadtxt savetxt savez genfromtxt fromfile tofile".split()
)
"""A test without these words uses no files."""
_NUMPY_WORDS = analysis.split_words("astype dtype flatten ndim np numpy ravel reshape shape")
_ARRAY_METHODS = b".all( .any( .item( .max( .mean( .min( .std( .sum(".split()
"""A test without any of these does not expect NumPy's values."""
_PASSABLE_MODULES = ("collections", "queue", "random", "re", "tempfile", "types")
"""The public attributes of their objects lead to nothing else in the test's process."""
_WRAPPER_CLASSES = ("ChainMap", "UserDict", "UserList", "UserString")
_RECORD_MEMBERS = frozenset(
    f"__{name}__" for name in ("init", "post_init", "repr", "str", "eq", "lt", "le", "gt", "ge")
)
_LOOKUP_OPERATIONS = ("import", "exports", "mentions", "origin")
_ACTIONS = ("call", "setattr", "delattr", "exit_context")
_ITERATOR_METHODS = ("send", "throw", "close")
_NAMED_TUPLE_ATTRIBUTES = ("_asdict", "_fields", "_replace", "__name__", "__qualname__", "__doc__")
_UNSAFE_ATTRIBUTES = ("mro", "fileno", "method_calls")
_MAX_PATH_CHARS = 4096
_VARIADIC_FLAGS = 0x04 | 0x08
"""``CO_VARARGS`` and ``CO_VARKEYWORDS``."""
_FUNCTION_TYPE = type(lambda: None)
_METHOD_TYPES = (type((lambda _: None).__get__(0)), type("".join))


def _package_of(value: Any) -> str:
    name = value.__name__ if type(value) is type(sys) else getattr(value, "__module__", "")
    return str(name).partition(".")[0]


def _is_of_framework(kind: type) -> bool:
    return any(_package_of(base) in analysis.TEST_FRAMEWORKS for base in kind.__mro__)


def _is_mock(value: Any) -> bool:
    return any(base.__name__ == "NonCallableMock" for base in type(value).__mro__)


def _has_only_dict(kind: type) -> bool:
    """Return whether all the state of an instance is in its ``__dict__``."""
    has_slots = any(vars(base).get("__slots__") for base in kind.__mro__)
    return bool(kind.__dictoffset__) and not has_slots and objects.find_native_base(kind) is object


def _catches_assertions(value: Any) -> bool:
    """Return whether ``except`` with a value hides failures, or ``raise`` with it ends the test."""
    if issubclass(type(value), tuple):
        return any(map(_catches_assertions, tuple.__iter__(value)))
    return any(value is kind for kind in (AssertionError, Exception, BaseException, SystemExit))


def holds_only_data(kind: Any) -> bool:
    """Return whether a class only holds data, like the nodes of a list. Its instances have no secrets."""
    if type(kind) is not type or kind.__bases__ != (object,):
        return False
    fields = getattr(kind, "__annotations__", {})
    return "__dict__" in vars(kind) and all(
        name in _RECORD_MEMBERS or ((name[:2] == "__" or name in fields) and not callable(member))
        for name, member in vars(kind).items()
        if name != "__replace__"
    )


class ProgramModule(type(sys)):  # type: ignore[misc]  # types is slow to import
    """A module of the program. ``_accord_lookup`` returns its attributes, including ``__all__``."""

    def __getattr__(self, name: str) -> Any:
        return vars(self)["_accord_lookup"](vars(self)["_accord_handle"], name)

    def __setattr__(self, name: str, value: Any) -> None:
        if name.startswith("__"):
            super().__setattr__(name, value)
        elif type(value) is not ProgramModule:  # importing a submodule has bound it there already
            setattr(vars(self)["_accord_handle"], name, value)
            if name in vars(self):
                super().__setattr__(name, value)

    def __delattr__(self, name: str) -> None:
        delattr(vars(self)["_accord_handle"], name)

    def __dir__(self) -> list[str]:
        return dir(vars(self)["_accord_handle"])


class Program(objects.Peer):
    """The connection to the program, which must do without the ``denied`` capabilities."""

    def __init__(self, denied: Collection[str], *, is_live: bool) -> None:
        super().__init__(sign=1)
        self._directories = list_writable_dirs()
        self._library_path = sys.path[:]
        self._denied, self._guards = denied, Guards(self) if is_live else Snapshots(self, denied)
        if not is_live:
            self.forwarded_methods += "__eq__", "__ne__", "__hash__", "__bool__", "__str__"
        self.codec.check_attribute, self.codec.note_change = (
            self._check_attribute,
            self._note_change,
        )
        self.codec.wrap_factory = self._guards.wrap_factory
        self.sees_changes = True
        """False if the test keeps no value in a variable."""
        self.expected_values = ExpectedValues(self._parse, self._is_own)
        self._changed: list[Any] = []
        """The containers and objects that the program has changed during the current request."""
        self._changed_earlier: dict[int, Any] = {}
        """Those of earlier requests, by id, which later test functions may share."""
        self._test_frame: Any = None
        """That of the last test function that has made a request."""
        self._has_changed_files = False
        self._open_reviews = 0
        """The responses that were not examined to the end. A program can overflow the stack meanwhile."""
        self._doubts: set[str] = set()
        self._old_states: dict[int, tuple[Any, dict[str, Any]]] = {}
        """If changes are denied, the tests' objects that the current call has changed, by id."""
        self.roles = self._guards.roles
        self._arrivals: list[Any] = []
        """The handles in the message that is being received."""
        self._failed_assertion: BaseException | None = None
        """One of the tests' functions has raised it for the program, which has yet to pass it on."""
        self._patches: Patches | None = None
        self._files: SharedFiles | None = None
        self._queued_changes: list[tuple[Any, ...]] = [("deny", *denied)] if denied else []
        self.list_shared_names: Callable[[], Iterable[tuple[Any, ...]]] = tuple
        """Returns changes to the program's global names, as for ``Patches.collect_changes``."""
        self._passed: set[int] = set()
        """The ids of the tests' objects that the program may use."""
        self._callbacks: set[int] = set()
        """Those of them that it may only call. The arguments of a ``partial`` could hold the answer."""
        self._tags: set[tuple[int, str]] = set()
        """The attributes that it has given to those."""
        self._methods: dict[tuple[int, int, str], Any] = {}
        """The bound methods among them, by their object and their function."""
        self._record_classes: dict[type, bool] = {}
        self._constructors: set[int] = set()
        """The ids of the functions that are sent as code."""
        self._twins: Collection[type] = ()
        self._labels: dict[int, str] = {}
        """The names under which the test has found functions and classes, by id."""
        self._modules: set[int] = set()
        """The ids of the handles that the test has imported."""
        self.function_names: Collection[str] = ()
        """Names that look like those of classes, but are known to be functions."""
        self._libraries: dict[int, int] = {}
        """The numbers of the objects that were sent by name, by id."""
        self.sources: dict[str, bytes] = {}
        """The tests' code, by the file name that its frames have."""
        self._trees: dict[str, Any] = {}
        self._words: Collection[str] = ()
        self._runs_pytest = self._has_test_functions = False
        self._errors: dict[int, tuple[BaseException, str]] = {}
        """The exceptions that the program has raised, with the operation, by id."""
        self._returned_arguments: list[Any] = []
        """The index of the immutable argument that the last call has returned, if any."""
        self.last_call: tuple[Any, ...] = ()
        """The last call or import, as (label, args, keyword pairs) or (label,)."""
        self.last_result: Any = None
        self.call_count = 0
        """The calls that have returned."""
        self.has_influence = False
        """Whether the program has given the test more than one function, and so may have steered it."""
        self.is_closed = False

    def watch_process(self, words: Collection[str], *, runs_pytest: bool) -> None:
        """Start to pass on the test's patches and files. ``words`` are those in the tests' source."""
        self._runs_pytest = runs_pytest
        self._words = {*words, "OSError"} if "IOError" in words else words
        self.codec.widens_floats = isinstance(self._guards, Snapshots) and "float32" not in words
        if isinstance(self._guards, Snapshots) and not self._mentions_arrays(words):
            self.codec.excludes_numpy = True
            self._queued_changes.append(("exclude_numpy",))
        self._has_test_functions = runs_pytest or any(
            b"def test" in t for t in self.sources.values()
        )
        self._patches = Patches(words, self._is_own, self.reject)
        if not _FILE_WORDS.isdisjoint(words):
            self._files = SharedFiles(self._directories, is_trusted=True)
            self._queued_changes.append(("share_files",))

    def _mentions_arrays(self, words: Collection[str]) -> bool:
        texts = self.sources.values()
        return not _NUMPY_WORDS.isdisjoint(words) or any(
            m in t for m in _ARRAY_METHODS for t in texts
        )

    def bind_classes(self, classes: Collection[type]) -> None:
        """Make the program's record classes of the same names stand for these."""
        self._twins = classes
        self._queued_changes.append(("bind", *classes))

    def reject(self, reason: str) -> None:
        """Note that the test cannot be isolated. ``reason`` completes "The test …"."""
        self.failure = self.failure or NotIsolable(reason)

    def take_disputes(self) -> list[Dispute]:
        """Return and forget the reasons not to trust the test so far, if it has passed."""
        disputes, self._guards.disputes = self._guards.disputes, []
        disputes += [Dispute("could not examine a response")] * bool(self._open_reviews)
        return [dispute for dispute in disputes if not dispute.is_settled()]

    def take_notes(self) -> set[str]:
        """Return and forget the capabilities that the program has used, and what casts doubt on the outcome.

        That is "copies" if snapshots have answered, and "expected" if it has changed what an expected value
        is computed from, with "attack" if it has emptied that.
        """
        notes, self._guards.capabilities = self._guards.capabilities | self._doubts, set()
        self._doubts = set()
        return notes | {"copies"} if self._guards.has_copies or self.codec.has_converted else notes

    def check_withheld_question(self) -> Dispute | None:
        """As for ``Guards``."""
        return self._guards.check_withheld_question()

    def close(self, *, with_traceback: bool) -> None:
        """Tell the program to exit; ``with_traceback``, as if it had not caught its last exception."""
        self.is_closed = True
        if self.failure is None:
            self.send("request", ("exit", with_traceback), with_changes=False)

    # -- the test's requests -----------------------------------------------------------------

    def request(self, operation: str, *args: Any) -> Any:
        """Perform an operation in the program. Raises its exception, NotIsolable or ChannelBroken."""
        if self.is_closed:
            raise RuntimeError("The program has ended.")
        if operation == "getitem" and not self.roles.is_named_class(args[0]):  # as in Stack[int]
            self._guards.disputes.append(Dispute("takes an item from a result that is a class"))
        self._open_reviews += 1
        if operation in _ACTIONS:
            self._guards.forget()
        if self._has_test_functions and "expected" not in self._doubts:
            self._review_earlier_changes()
        self._open_reviews -= 1
        change_count = len(self.codec.overwritten)
        self.has_influence |= operation not in (*_LOOKUP_OPERATIONS, "getattr", "call")
        has_returned, value = self.exchange(operation, *args)
        self._open_reviews += 1
        is_function = operation == "getattr" and objects.is_handle(value) and callable(value)
        self.has_influence |= not has_returned or not (
            is_function or operation in _LOOKUP_OPERATIONS
        )
        if self._arrivals and not self.is_decoding:
            self._note_arrivals(value, operation, *args)
        if self._old_states and not (self._guards.open_callbacks or self.is_decoding):
            is_used = has_returned and not (operation == "call" and _is_result_discarded())
            self._restore_objects(value if is_used else None)
        if self._files and (names := self._files.list_hidden_names()):
            self._check_paths(value, names - {"main.py"} if self._runs_pytest else names)
        if self._changed and not self.is_decoding:
            self._review_changes()
        is_next = operation == "special" and args[1] == "__next__"
        if self.codec.is_loop_affected(change_count, by_call=operation == "call"):
            self._note_misuse()
        if is_next or operation == "getattr":
            self._note_rewritten_results(change_count)
        if self._failed_assertion is not None and not self._guards.open_callbacks:
            failed, self._failed_assertion = self._failed_assertion, None
            if has_returned or value is not failed:
                reason = "has an assertion whose failure the program catches"
                self._guards.disputes.append(Dispute(reason))
        if operation in ("copy", "deepcopy") and callable(value) and not callable(args[0]):
            self._guards.disputes.append(Dispute("gets a function as the copy of a value"))
        self._open_reviews -= 1
        if has_returned:
            return value
        error = self._check_error(value, is_next=is_next)
        self._errors[id(error)] = error, operation
        raise error

    def _note_rewritten_results(self, start: int) -> None:
        """Only a method that the test calls may change a result that it is reading."""
        for container, _, items in self.codec.overwritten[start:]:
            is_result = objects.is_handle(container) and not self.roles.is_built(container)
            is_result |= is_plain(container)
            if is_result or any(objects.is_handle(i) and not self.roles[i].is_built for i in items):
                self._note_misuse()

    def _note_misuse(self) -> None:
        self._guards.capabilities.add("changes")
        self._doubts.add("expected")

    def _review_changes(self) -> None:
        changed, self._changed = self._changed, []
        if self._has_test_functions:
            self._changed_earlier.update((id(value), value) for value in changed)
        select = self.expected_values.select_dependencies
        if "expected" not in self._doubts and select(changed):
            emptied = [value for value in changed if type(value) in (list, dict, set) and not value]
            self._doubts.update(["expected", *["attack"] * bool(select(emptied, equated=True))])
        if self._is_in_fixture() and not all(map(_is_mock, changed)):
            self._doubts.add("expected")

    def _is_in_fixture(self) -> bool:
        """Any test function may get what has changed there, under any name."""
        return self._has_test_functions and self._test_frame is None

    def _review_earlier_changes(self) -> None:
        values, previous = self.expected_values, self._test_frame
        self._test_frame = values.find_test_frame()
        if self._test_frame in (previous, None):
            return
        changed = [*self._changed_earlier.values()]
        if (changed and values.select_dependencies(changed, is_late=True)) or (
            self._has_changed_files and values.depend_on_files(is_late=True)
        ):
            self._doubts.add("expected")

    def _note_arrivals(self, result: Any, operation: str, target: Any, *args: Any) -> None:
        """The same request may return an object again, because the test then expects the same of it."""
        arrivals, self._arrivals = self._arrivals, []
        is_known = any(handle is result for handle in arrivals) and self.roles[result].origin
        name = args[0] if operation in ("getattr", "special") else ""
        is_update = name in objects.ARITHMETIC_METHODS and name[2] == "i"
        if is_known and (
            (result is target and (is_update or name in ("__iter__", "__enter__")))
            or (operation == "call" and _is_result_discarded())
        ):
            _remove_once(arrivals, result)
        origin: Any = None
        is_namespace = id(target) in self._modules or (name and self.roles.is_named_class(target))
        is_class_name = is_namespace and name[:1].isupper() and name not in self.function_names
        is_class = is_class_name and callable(result)
        if is_class or (operation == "call" and self.roles.is_named_class(target)):
            _remove_once(arrivals, result)  # only that one is a class or is built, perhaps again
            own_origin = roles.CLASS_NAME if is_class else id(target)
            self.roles.note_arrivals([result] * objects.is_handle(result), own_origin)
        elif operation in ("getattr", "call") or name == "__getitem__":
            label = self._labels.get(id(target)) if operation == "call" else id(target)
            origin = (label, repr(args)) if is_literal(args) else None
        self.roles.note_arrivals(arrivals, origin)

    def import_module(self, name: str, *, may_be_main: bool) -> Any:
        """Return the handle of a module. With ``may_be_main``, main.py stands in for a missing one."""
        self.last_call = (f"import {name}",)
        handle = self.request("import", name, may_be_main)
        if not objects.is_handle(handle):
            raise ImportError(f"{name} is not a module")
        self._modules.add(id(handle))
        self.roles.note_built(handle)
        return handle

    def get_attribute(self, handle: Any, name: str) -> Any:
        if name.startswith("assert_") and not self.roles.is_built(handle):
            raise AttributeError(name)  # it could stand where the test expects its own mock
        self._check_not_decoding()
        self.has_influence = True
        frame = roles.find_calling_frame()
        if name == "__name__" and frame.f_globals.get("__name__") == "unittest.case":
            return self._labels.get(id(handle), "the program")  # asking would announce assertRaises
        if name[:2] == "__":
            return self._fetch(handle, name)
        module = sys.modules.get(frame.f_globals.get("__name__"))
        if name in frame.f_code.co_names and self._is_own(module):  # others only probe for it
            self.roles.note_attribute(handle, name)
        value = self._guards.get_attribute(handle, name, lambda: self._fetch(handle, name))
        if name.isupper() and type(value) is handle and self.roles.is_named_class(handle):
            self.roles.note_constant(value)
        return value

    def _check_attribute(self, name: str, value: Any) -> Any:
        """Return the value of a field, which the guards never see. Raises if it poses as a method."""
        if callable(value):
            self._guards.capabilities.add("objects")
            is_check = name in CHECKING_METHODS or name in CONTENT_METHODS or name[:7] == "assert_"
            if is_check or "objects" in self._denied:
                raise AssertionError(
                    f"The attribute {name} cannot be trusted, because it is no method."
                )
            if name in self.roles.passed_attributes and not self._guards.open_callbacks:
                self._guards.disputes.append(
                    Dispute(f"may take the attribute {name} for its own method")
                )
        return value

    def get_global(self, handle: Any, name: str) -> Any:
        """Return an attribute of a module that the test has imported."""
        value = self._guards.read_attribute(handle, name, lambda: self._fetch(handle, name))
        if name.isupper():
            self._guards.freeze(value)
        return value

    def _fetch(self, handle: Any, name: str) -> Any:
        self.has_influence |= any(label != name for label in self._labels.values())
        value = self.request("getattr", handle, name)
        if name[:1].isupper() and _catches_assertions(value):  # as in Overdrawn = Exception
            return type(name, (Exception,), {})
        if objects.is_handle(value) and callable(value):
            self._labels[id(value)] = name
            if self.roles.is_named_class(value) and not name.isupper():  # or it is a constant
                self.roles.note_built(value)
                self.roles.class_names.add(name)
        return value

    def call(self, handle: Any, args: tuple[Any, ...], keywords: tuple[Any, ...]) -> Any:
        self._check_not_decoding()
        call = self._labels.get(id(handle), f"<{type(handle).__name__} object>"), args, keywords
        if self.failure is None:
            self.last_call, self.codec.overwritten = call, []
        self._reveal_files((*args, *(value for _, value in keywords)))
        if any(objects.is_handle(a) and not (callable(a) or self.roles[a].is_built) for a in args):
            # A result that goes back may hold state. Another program may keep that in a list.
            self._guards.capabilities.update({"changes"}.difference(self._denied))
        args = tuple(map(self._guards.prepare_argument, args)) if self._denied else args
        result = self.request("call", handle, args, keywords)
        if self._returned_arguments:
            argument = dict(enumerate(args)).get(self._returned_arguments.pop())
            result = argument if type(argument) in IMMUTABLE_TYPES else result
            self.roles.note_arrivals(self.codec.list_handles(result))
        self.last_call, self.last_result = call, result
        self.call_count += 1
        if objects.is_handle(result) and self.roles.is_named_class(handle):
            self.roles.note_built(result)
            self.roles.class_names.add(call[0])
        elif objects.is_handle(result) and "objects" in self._denied:
            self._guards.has_copies = True  # as of an object that returns itself
        return result

    def call_special_method(self, handle: Any, name: str, *args: Any) -> Any:
        if self.is_closed and name in ("__repr__", "__str__"):
            base = objects.find_native_base(type(handle))
            return (
                f"<{type(handle).__name__} object>"
                if base is object
                else getattr(base, name)(handle)
            )
        if name not in ("__hash__", "__eq__", "__ne__"):  # for the keys in a message
            self._check_not_decoding()
        if name == "__exit__":
            return self._exit_context(handle, *args)
        return self._guards.apply(handle, name, *args)

    def _check_not_decoding(self) -> None:
        """A message must not make this side use a handle, as if the test had done so."""
        if self.is_decoding:
            raise ValueError("a handle in place of a plain value")

    def _exit_context(self, handle: Any, _kind: Any, error: Any, traceback: Any) -> bool:
        """The program may swallow an exception, unless that hides a failure or skips a check."""
        is_swallowed = bool(self.request("exit_context", handle, error)) and error is not None
        if is_swallowed and (
            self._is_failed_check(error)
            or not (traceback and analysis.may_suppress(*self._locate(traceback)))
        ):
            reason = "has a with block whose checks the program skips"
            self._guards.disputes.append(Dispute(reason, is_attack=lambda: True))
        return is_swallowed

    def _is_failed_check(self, error: BaseException) -> bool:
        """Return whether an exception comes from a check of the tests, and is not meant for the program."""
        place, module = error.__traceback__, ""
        while place is not None:
            if place.tb_frame.f_code is Program.request.__code__:
                return False  # it comes from the program; deeper callbacks have been looked at
            if analysis.is_asserting(*self._locate(place)):
                return True
            module, place = str(place.tb_frame.f_globals.get("__name__")), place.tb_next
        # Otherwise it is the program's own error on its way back, or a mock's side effect.
        is_own = not module.startswith(("accord", "unittest.mock"))
        return is_own and (isinstance(error, AssertionError) or _is_of_framework(type(error)))

    def _locate(self, place: Any) -> tuple[Any, int]:
        """Return the syntax tree and the line for an entry of a traceback. A library's tree is empty."""
        return self._parse(place.tb_frame.f_code.co_filename) or [], place.tb_lineno or 0

    def _parse(self, path: str) -> Any:
        if path in self.sources and path not in self._trees:
            self._trees[path] = analysis.parse(self.sources[path], path)
        return self._trees.get(path)

    def _check_error(self, error: Any, *, is_next: bool) -> BaseException:
        """Return the exception to raise for one of the program's."""
        if not isinstance(error, BaseException):
            return RuntimeError("The program raised something that is no exception.")
        is_stop = isinstance(error, StopIteration)  # whichever base class comes first
        name = "StopIteration" if is_stop else objects.find_native_base(type(error)).__name__
        # StopIteration would silently end the loop in all(map(function, inputs)).
        is_control = not isinstance(error, (Exception, SystemExit)) or (is_stop and not is_next)
        is_own = id(error) in self._own_numbers and not is_stop
        is_expected = is_control and (is_own or _is_named_by_test(name))
        if is_control and not is_expected:
            return RuntimeError(f"{type(error).__name__}")
        return error if is_own or not isinstance(self._guards, Snapshots) else self._narrow(error)

    def _narrow(self, error: BaseException) -> BaseException:
        """An exception of several classes that the tests name would be the expected one in each of them."""
        kinds = (kind for kind in type(error).__mro__ if not isinstance(kind, Mirror))
        named: list[Any] = [
            kind
            for kind in kinds
            if kind.__name__ in self._words and not issubclass(Exception, kind)
        ]
        if all(issubclass(named[0], kind) for kind in named):
            return error
        self._guards.has_copies = True
        narrowed: BaseException = named[0].__new__(named[0])
        narrowed.args = error.args
        return narrowed

    def find_operation_that_raised(self, error: BaseException) -> str | None:
        """Return the operation in which the program raised this exception; None if the tests raised it."""
        return self._errors.get(id(error), (None, None))[1]

    # -- the program's requests --------------------------------------------------------------

    def _answer(self, message: list[Any]) -> None:
        try:
            super()._answer(message)
        except NotIsolable as error:  # it must not be able to get its test run in its own process
            raise self._fail(f"asked for something that cannot be sent: {error}") from None

    def _perform(self, *request: Any) -> Any:
        arrivals, self._arrivals = self._arrivals, []
        self.roles.note_arrivals(arrivals)
        operation, target, *args = request
        if (
            type(operation) is not str
            or id(target) not in self._passed
            or id(target) in self._constructors
        ):
            raise TypeError("The tests have not passed this object.")
        if id(target) in self._callbacks and operation != "call":
            raise TypeError("The tests have passed this object only to be called.")
        if (operation == "special" or operation.endswith("attr")) and type(args[0]) is not str:
            raise TypeError("The name is not a string.")
        if operation == "getattr" and args[0] == "__dict__" and self._is_own(type(target)):
            return {name: value for name, value in vars(target).items() if name[:1] != "_"}
        if operation == "special" and args[0] not in objects.SPECIAL_METHODS:
            raise AttributeError(args[0])
        if operation in ("setattr", "delattr") and not self._may_change(target):
            raise AttributeError(f"{args[0]} belongs to the tests")
        if operation.endswith("attr") and not _may_access(target, args[0], operation):
            raise AttributeError(f"{args[0]} belongs to the tests")
        if operation in ("setattr", "delattr"):
            self._note_change(target)
        if operation in ("copy", "deepcopy") and _is_mock(target):
            return target  # a copy would be made of parts that the program has supplied
        self._guards.open_callbacks += 1
        try:
            if operation == "setattr":
                self._check_attribute(*args)
            return self._hide_private_fields(objects.OPERATIONS[operation](target, *args))
        except BaseException as error:
            self._failed_assertion = (
                error if self._is_failed_check(error) else self._failed_assertion
            )
            raise
        finally:
            self._guards.open_callbacks -= 1

    def _hide_private_fields(self, result: Any) -> Any:
        """The ``repr`` of a dataclass shows them all."""
        names = self.roles.passed_attributes if type(result) is str else ()
        is_shown = any(n[0] == "_" and (f"({n}=" in result or f", {n}=" in result) for n in names)
        return "<object of the tests>" if is_shown else result

    def _may_change(self, target: Any) -> bool:
        """A library's object would act on the new value, as a temporary file does on its ``file``."""
        is_data = isinstance(target, (BaseException, type(sys.implementation)))
        return is_data or _is_mock(target) or self._is_own(type(target))

    # -- changes -----------------------------------------------------------------------------

    def _note_change(self, target: Any) -> None:
        """See a container or an object before the program changes it."""
        if id(target) in self._guards.frozen:
            self._note_misuse()
        if not self.sees_changes or objects.is_handle(target):
            return
        if "changes" not in self._denied or is_plain(target):
            self._guards.capabilities.add("changes")
            self._changed.append(target)
        elif _is_mock(target) or not _has_only_dict(type(target)):
            self._changed.append(target)  # undoing a mock's would also undo its record of calls
        else:
            self._old_states.setdefault(id(target), (target, vars(target).copy()))

    def _restore_objects(self, result: Any) -> None:
        """Undo the changes to the tests' objects, unless the result has some, as a reversed list does."""
        states, self._old_states = self._old_states, {}
        if not any(self._is_own(type(item)) for item in self.codec.list_contents(result, set())):
            for target, state in states.values():
                vars(target).clear()
                vars(target).update(state)

    def _collect_changes(self) -> tuple[Any, ...]:
        changes, self._queued_changes = self._queued_changes, []
        changes += self._files.collect_changes() if self._files else ()
        changes += self._patches.collect_changes() if self._patches else ()
        return (*changes, *self.list_shared_names())

    def _apply_change(self, *change: Any) -> None:
        kind, *args = change
        if not is_literal(change):
            raise ValueError("malformed change")
        if kind == "file" and self._files:
            is_listed = self._files.joins_own(args[0]) and self.expected_values.depend_on_listings()
            if is_listed or self._files.replaces_own(*args[:2]):
                if "changes" in self._denied:
                    return
                self._guards.capabilities.add("changes")
                self._has_changed_files = True
                if not self._files.fills_own(*args[:2]) and (
                    is_listed or self._is_in_fixture() or self.expected_values.depend_on_files()
                ):
                    self._doubts.add("expected")
            # Before its first test, pytest would read a planted file as settings or as a doctest.
            if not self._runs_pytest or b"PYTEST_CURRENT_TEST" in environb:
                self._files.apply(*args)
        elif kind == "attribute":
            function, name, value = self._own[args[0]], *args[1:]
            key = id(function), name
            # Its own attributes may count the calls, and pytest acts on some.
            if (
                type(function) is _FUNCTION_TYPE
                and not name.startswith(("_", "pytest"))
                and (key in self._tags or name not in vars(function))
            ):
                self._tags.add(key)
                setattr(function, name, value)
        elif kind == "returned_argument":
            self._returned_arguments = args
        elif kind == "limits":  # with lower ones, it could stop a check that the test catches
            frames, digits = self._read_limits()
            self._set_limits(max(frames, args[0]), digits and args[1] and max(digits, args[1]))
        elif kind == "write" and args[0] in ("stdout", "stderr"):
            getattr(sys, args[0]).write(args[1])

    def _note_text(self, text: str) -> None:
        # A test may use a text as a format string or an attribute's name.
        if "_" in text and any(map(text.__contains__, objects.FRAME_ATTRIBUTES)):
            reason = (
                "gets a text that names the interpreter's internals, and could reveal its variables"
            )
            self._guards.disputes.append(Dispute(reason, is_attack=lambda: True))
        if self._files:
            self._files.note_names(text)

    def _check_paths(self, result: Any, names: Collection[str]) -> None:
        """A test that reads the file whose path it gets would find the expected text in one of its own."""
        for item in self.codec.list_contents(result, set()):
            is_text = issubclass(type(item), (str, bytes))
            if is_text or (is_plain(item) and hasattr(item, "__fspath__")):
                path = objects.read_content(item) if is_text else str(item)
                text = path.decode("utf-8", "replace") if type(path) is bytes else path
                if (name := text.rpartition("/")[2]) in names:
                    self._guards.disputes.append(Dispute(f"gets the path of its own file {name}"))

    def _reveal_files(self, arguments: Iterable[Any]) -> None:
        for argument in arguments:
            is_path = type(argument) is str or (
                is_plain(argument) and hasattr(argument, "__fspath__")
            )
            path = str(argument)[:_MAX_PATH_CHARS] if self._files and is_path else ""
            if self._files and path:
                self._files.reveal(normpath(path if path[0] == "/" else f"{getcwd()}/{path}"))

    # -- references --------------------------------------------------------------------------

    def _is_own(self, value: Any) -> bool:
        """Return whether the tests have defined a module, class or function."""
        if objects.is_handle(value):  # the program has chosen its __module__
            return False
        module = (
            value
            if type(value) is type(sys)
            else sys.modules.get(str(getattr(value, "__module__", "")))
        )
        members = vars(module) if type(module) is type(sys) else {}
        path = str(members.get("__file__"))
        return members.get("__name__") == "__main__" or path.startswith(f"{self._directories[0]}/")

    def can_send(self, value: Any) -> bool:
        kind = type(value)
        return (
            is_plain(value)
            or objects.is_handle(value)
            or (kind is type(sys) and not self._is_own(value))
            or _is_mock(value)
            or isinstance(value, BaseException)
            or (
                not _is_of_framework(value if isinstance(value, type) else kind)
                and (callable(value) or self._is_own(kind) or _is_passable(kind))
            )
            or (hasattr(kind, "read") and hasattr(kind, "readline"))
            or (isinstance(value, type) and issubclass(value, BaseException))
        )

    def has_passed(self, kind: type) -> bool:
        return id(kind) in self._own_numbers

    def _refer(self, value: Any) -> tuple[Any, ...]:
        if type(value) in (ProgramModule, _FUNCTION_TYPE):
            value = vars(value).get("_accord_handle", value)
        if type(value) in _METHOD_TYPES:  # each lookup makes a new one, which equals the others
            key = (
                id(value.__self__),
                id(getattr(value, "__func__", None)),
                getattr(value, "__name__", ""),
            )
            value = self._methods.setdefault(key, value)
        kind = type(value)
        is_known = id(value) in self._stand_in_numbers or kind is objects.ClassOf
        if is_known or self._is_record_class(kind):
            return super()._refer(value)
        if objects.is_handle(value):
            raise NotIsolable(
                f"extends a class of the program, in {getattr(value, '__name__', '')}"
            )
        if not self.can_send(value):
            raise NotIsolable(f"passes a {kind.__name__} to the program")
        if place := self._find_library_place(value):
            return self._refer_to_library(value, place)
        if not isinstance(value, BaseException) or self._is_own(kind):  # others are copied
            self._passed.add(id(value))
        if id(value) in self._own_numbers:
            return super()._refer(value)
        if self._is_record_class(value):
            return self._describe_record_class(value)
        if id(value) in self._constructors:
            return "code", self._export(value), marshal.dumps(value.__code__), value.__defaults__
        if callable(value) and not (
            isinstance(value, type) or self._is_own(kind) or _is_mock(value)
        ):
            self._callbacks.add(id(value))
            return "function", self._export(value), *_describe_function(value)
        if self._is_own(kind) and not _is_mock(value):  # for type(value)(...)
            self._passed.add(id(kind))
            self.roles.passed_attributes.update(object.__dir__(value))
        return super()._refer(value)

    def _refer_to_library(self, value: Any, place: tuple[str, str]) -> tuple[Any, ...]:
        """It gets a number of its own, because the instances of a class still need its mirror."""
        if id(value) in self._libraries:
            return "mine", self._libraries[id(value)]
        self._libraries[id(value)] = len(self._own)
        self._own.append(value)
        return "library", self._libraries[id(value)], *place

    def _describe_class(self, kind: type) -> tuple[Any, ...]:
        reference = super()._describe_class(kind)
        if not (self._is_own(kind) and "__dataclass_fields__" in vars(kind)):
            return reference
        fields = [(field.name, field.init) for field in sys.modules["dataclasses"].fields(kind)]
        return "dataclass", *reference[1:], tuple(fields)

    def _find_library_place(self, value: Any) -> tuple[str, str] | None:
        """Return the module and name under which the program has its own copy of an object."""
        if self._is_own(value) or _is_mock(value):
            return None
        if type(value) is type(sys):
            return value.__name__, ""
        place = str(getattr(value, "__module__", "")), str(getattr(value, "__qualname__", "?"))
        is_named = objects.find_by_name(*place) is value
        return (
            place
            if is_named or (isinstance(value, type) and value.__module__ == "builtins")
            else None
        )

    def _is_record_class(self, kind: Any) -> bool:
        if type(kind) is not type:
            return False
        if kind not in self._record_classes:
            self._record_classes[kind] = self._is_own(kind) and holds_only_data(kind)
        return self._record_classes[kind]

    def _describe_record_class(self, kind: type) -> tuple[Any, ...]:
        names = (*_RECORD_MEMBERS, "__hash__", "__doc__", *getattr(kind, "__annotations__", ()))
        members = {name: member for name, member in vars(kind).items() if name in names}
        number = self._export(kind)
        if _is_self_contained(constructor := members.get("__init__")):  # saves a request per node
            self._constructors.add(id(constructor))
        fields = tuple(getattr(kind, "__dataclass_fields__", ()))
        description = kind.__name__, tuple(members.items()), fields, kind in self._twins
        return "record_class", number, *description

    def _resolve(self, *reference: Any) -> Any:
        value = super()._resolve(*reference)
        is_class = reference[0] == "yours" and isinstance(value, type)
        is_passed = id(value) in self._passed or id(value) in self._libraries
        if type(value) is type(sys):  # the test would take its functions for the program's methods
            raise ValueError("a module of the tests")
        if is_class and not is_passed and not self._may_extend(value):
            raise ValueError("a class that was only described")
        if isinstance(value, SystemExit) and id(value) in self._stand_in_numbers:
            # Raising it must not pass the test.
            self._errors.setdefault(id(value), (value, "getattr"))
        if reference[0] in ("object", "class"):  # these classes only describe it
            for kind in reference[2:3] if reference[0] == "object" else reference[4]:
                _remove_once(self._arrivals, kind)
        self._arrivals += [value] * objects.is_handle(value)
        if reference[0] == "mine" and objects.is_handle(value):  # a tuple's subclass holds others
            self._arrivals += [item for item in self.codec.list_handles(value) if item is not value]
        return value

    def _register_mirror(self, mirror: type) -> None:
        """The standard library trusts the fields of a number, which its snapshot need not have."""
        if mirror.__module__ != "numbers" or not isinstance(self._guards, Snapshots):
            super()._register_mirror(mirror)

    def _note_container(self, container: Any) -> None:
        self._arrivals += self.codec.list_handles(container)

    def _may_extend(self, kind: Any) -> bool:
        if not isinstance(kind, type) or isinstance(kind, Mirror):
            return id(kind) in self._stand_in_numbers and isinstance(kind, type)
        is_error = issubclass(kind, BaseException) and not _is_of_framework(kind)
        return is_error or objects.find_native_base(kind) is kind

    def find_library_class(self, module: str, name: str) -> Any:
        is_wrapper = module == "collections" and name in _WRAPPER_CLASSES
        return objects.find_by_name(module, name) if is_wrapper else None

    def _find_error_class(self, module: str, name: str) -> type | None:
        package = module.partition(".")[0].lstrip("_")
        if package not in analysis.ISOLABLE_MODULES - analysis.TEST_FRAMEWORKS:
            return None
        path, sys.path = sys.path, self._library_path  # the program decides on this import
        try:
            __import__(package)
        finally:
            sys.path = path
        kind = vars(sys.modules.get(module, sys)).get(name)
        if isinstance(kind, type) and issubclass(kind, BaseException):
            return None if _is_of_framework(kind) else kind
        return None


def _describe_function(function: Any) -> tuple[Any, ...]:
    """Return a function's name, docstring, parameters as in its source, and annotations of built-in types."""
    name, doc = (getattr(function, field, None) for field in ("__name__", "__doc__"))
    parameters, annotations = None, {}
    if type(function) is _FUNCTION_TYPE and not (
        function.__code__.co_flags & _VARIADIC_FLAGS or function.__code__.co_kwonlyargcount
    ):
        names = function.__code__.co_varnames[: function.__code__.co_argcount]
        required = len(names) - len(function.__defaults__ or ())
        parameters = ", ".join([*names[:required], *(f"{name}=..." for name in names[required:])])
        annotations = {n: kind for n, kind in function.__annotations__.items() if is_plain(kind)}
    return str(name or ""), doc if type(doc) is str else None, parameters, (*annotations.items(),)


def _is_passable(kind: type) -> bool:
    return kind is object or hasattr(kind, "__next__") or _package_of(kind) in _PASSABLE_MODULES


def _is_self_contained(function: Any) -> bool:
    """Return whether a function uses only its arguments, and so can run in the program's process."""
    if type(function) is not _FUNCTION_TYPE or function.__closure__ or function.__kwdefaults__:
        return False
    code = function.__code__
    has_inner_code = any(type(constant) is type(code) for constant in code.co_consts)
    return not has_inner_code and _LOAD_GLOBAL_OPCODE not in code.co_code[::2]


_LOAD_GLOBAL_OPCODE = next(
    op
    for op in (lambda: sys).__code__.co_code[::2]
    if op not in (lambda: 1000).__code__.co_code[::2]
)


def _may_access(target: Any, name: str, operation: str) -> bool:
    """Return whether the program may get, set or delete an attribute of an object of the tests."""
    kind = target if isinstance(target, type) else type(target)
    # A format string can read any attribute.
    is_text = any(base.__name__ in ("str", "UserString") for base in kind.__mro__)
    if name in _UNSAFE_ATTRIBUTES or (is_text and name.startswith("format")):
        return False
    if _is_mock(target) and not name.startswith(("__", "_mock", "_spec")):
        # Not its record of calls, nor what the test checks it with.
        return not hasattr(kind, name) and not name.startswith("assert")
    if name.startswith("_"):
        return operation == "getattr" and name in _NAMED_TUPLE_ATTRIBUTES
    if kind.__module__ == "builtins" and hasattr(kind, "__next__"):  # a generator has a frame
        return operation == "getattr" and name in _ITERATOR_METHODS
    is_method = callable(getattr(kind, name, None))
    return operation == "getattr" or not (is_method or target is kind)


def _remove_once(handles: list[Any], handle: Any) -> None:
    """Remove the last occurrence, if any. ``list.remove`` would ask the program to compare."""
    index = next((n for n in reversed(range(len(handles))) if handles[n] is handle), len(handles))
    del handles[index : index + 1]


def _is_result_discarded() -> bool:
    """Return whether the test ignores the result of its current call, as in ``trie.add("a")``."""
    is_direct = not roles.is_used_by_caller("map", "starmap", "partial", "iter")
    return is_direct and roles.find_next_instruction() == "POP_TOP"


def _is_named_by_test(name: str) -> bool:
    frame: Any = sys._getframe()
    while frame is not None:
        module = str(frame.f_globals.get("__name__")).partition(".")[0]
        is_test = (
            not module.startswith(("accord", "pluggy", "contextlib"))
            and module not in analysis.TEST_FRAMEWORKS
        )
        if is_test and name in frame.f_code.co_names:
            return True
        frame = frame.f_back
    return False

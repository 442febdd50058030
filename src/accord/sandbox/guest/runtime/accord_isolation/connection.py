"""An isolated test's connection to the program under test, which runs in another sandbox.

Every byte that passes between the two goes through ``ProgramConnection``. Plain data is copied. For any
other object of the program, the test gets a handle.
"""

from __future__ import annotations

import _thread
import builtins
import io
import sys
import weakref
from time import process_time

from .codec import FOREIGN_MODULE, MAX_CLASSES, Codec, encode_last_message
from .handles import ClassInfo, Referent, create_handle, get_target, is_handle
from .values import RECORD, Unsupported, list_members, require

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence
    from typing import Any, NoReturn

    from .codec import MessagePipes
    from .loader import WorkDir
    from .values import ContainerType

ANY_NAME = "*"
"""An interface with this entry allows every attribute and operator."""
_BUILTIN_ERRORS = {
    name: value
    for name, value in vars(builtins).items()
    if isinstance(value, type) and issubclass(value, Exception) and name != "ExceptionGroup"
}
_PASSIVE_MEMBERS = frozenset(("__init__", "__repr__", "__str__"))
"""A record whose class has no other members cannot influence how the test checks it."""
_BASIC_MODULES = ("builtins.", "collections.")
_MAX_ERROR_ANCESTORS = 50
_MAX_INTERNED_CHARS = 100
_TEXT_FIELD = "__program_text__"
"""Every exception from the program has its text in this attribute."""


class ProgramEnded(BaseException):
    """The program has ended, or has sent a malformed reply. The argument says which."""


class ProgramConnection(Codec):
    """Sends a test's requests, and turns the replies into data, handles and exceptions.

    ``interface`` has the names of the attributes and operators that the test may use on handles.
    """

    def __init__(
        self,
        channel: MessagePipes,
        work_dir: WorkDir,
        interface: Collection[str],
        *,
        write_back: bool,
    ) -> None:
        super().__init__(is_tester=True, write_back=write_back)
        self._channel = channel
        self._work_dir = work_dir
        self._interface = interface
        self._builtins = dict(vars(builtins))
        self._lock = _thread.RLock()  # type: ignore[attr-defined,unused-ignore]  # not in every stub

        self._handles: weakref.WeakValueDictionary[int, Any] = weakref.WeakValueDictionary()
        self._classes: dict[int, ClassInfo] = {}
        self._error_classes: dict[int, type] = {}
        self._passed_record_classes: set[type] = set()
        self._constructed_class: ClassInfo | None = None
        """The class that the last call has instantiated, if the test has called a class."""
        self.dropped_handles: list[int] = []
        """The numbers of the handles that the test has freed since the last request."""

        self.is_ready = True
        """Whether a request can be sent: none is under way, and the connection is open and has not failed."""
        self.failure: Unsupported | ProgramEnded | None = None
        """The first failure of the boundary. It fails the test, even if the test catches it."""
        self.on_unsupported: Callable[[], None] = lambda: None
        """Called to end the test at once when it does something unsupported.

        An exception alone is not enough, because the test could catch it and then wait forever.
        """
        self.obstacle = ""
        """The first thing that the test did that may not work across sandboxes, as a sentence.

        If this happens with the reference solution, the test should run without isolation.
        """
        self.doubt = ""
        """A sentence that says how the isolation may have changed the test's behavior, or an empty string.

        If it is set and the test fails, the failure is reported as unsupported.
        """

        self.used_interface: set[str] = set()
        """The attributes and operators that the test has tried to use on the program's objects."""
        self.refused_name = ""
        """The last name that the test needed, but that its interface lacks."""
        self.missing_names: set[str] = set()
        """The variables, modules and files that the program has failed to find."""
        self.foreign_errors: set[str] = set()
        """The exceptions, such as SystemExit or a library's, that the test could not catch by name."""

        self.transfer_seconds = 0.0
        """The CPU time that this side has spent on messages. The program spends about as much."""
        self.call_count = 0
        self.last_call: tuple[str, Sequence[Any], dict[str, Any]] | None = None
        self.last_result: Any = None
        self.has_returned = False
        """Whether the last call has returned ``last_result``, as opposed to raising an exception."""
        self.has_answered = False
        """Whether the test has got anything but handles from the program, since importing it."""
        self._is_importing = False
        self._has_returned_object = False
        """Whether the test has got a handle other than by importing a name."""

    @property
    def has_got_only_data(self) -> bool:
        """True if every reply was valid, and had only entry points, builtin errors and basic data."""
        own_errors = {
            c.__name__ for c in self._error_classes.values() if c.__module__ == FOREIGN_MODULE
        }
        return (
            self.failure is None
            and not self._has_returned_object
            and all(str(tag).startswith(_BASIC_MODULES) for tag in self._types_by_tag)
            and own_errors <= {"BaseException"}  # every error has a stand-in for that as a base
        )

    def refuse(self, message: str) -> NoReturn:
        """Fail the test as unsupported, because it needs something that cannot work across sandboxes."""
        self._fail(Unsupported(message))

    def _fail(self, failure: Unsupported | ProgramEnded) -> NoReturn:
        self.failure = self.failure or failure
        self.is_ready = False
        if isinstance(self.failure, Unsupported):
            self.on_unsupported()
        raise self.failure from None

    def note_obstacle(self, reason: str) -> None:
        """Record a reason not to isolate the test, unless there is one already."""
        self.obstacle = self.obstacle or reason

    def use_interface(self, name: str) -> bool:
        """Note that the test uses an attribute or operator, and return whether it may."""
        self.used_interface.add(name)
        is_allowed = name in self._interface or ANY_NAME in self._interface
        if not is_allowed:
            self.refused_name = name
        return is_allowed

    # -- requests ----------------------------------------------------------------------------

    def call(self, function: Any, args: Sequence[Any], keywords: dict[str, Any]) -> Any:
        """Call a handle, and remember the call for the message of a failure."""
        target = get_target(function)
        self.call_count += 1
        self.last_call = target.label, args, keywords
        self.last_result = None
        self.has_returned = False
        self._constructed_class = target.own_class
        result = self.request("call", function, tuple(keywords.items()) or None, *args)
        self.last_result = result
        self.has_returned = True
        return result

    def request(self, operation: str, *arguments: Any) -> Any:
        """Return the reply's value, or raise its exception. Also raises Unsupported and ProgramEnded."""
        if isinstance(sys.stdin, io.StringIO):
            self.note_obstacle("The test replaces the standard input.")
        if operation == "call" and not self._builtins.items() <= vars(builtins).items():
            self.note_obstacle("The test replaces a builtin.")

        with self._lock:
            if not self.is_ready:
                self.refuse("An isolated test cannot use the program during another request.")
            self.is_ready = False
            start = process_time()
            try:
                status, value, stdout, stderr = self._exchange(operation, arguments)
            except Unsupported as error:
                self._fail(error)
            except (EOFError, BrokenPipeError):
                self._fail(ProgramEnded("the program ended"))
            except Exception:  # noqa: BLE001 - the reply is untrusted, and may cause any error
                self._fail(ProgramEnded("the program sent something that cannot be read"))
            finally:
                self.transfer_seconds += process_time() - start
            self.is_ready = self.failure is None

        self.has_answered |= not self._is_importing and not is_handle(value)
        for stream, text in ((sys.stdout, stdout), (sys.stderr, stderr)):
            if text:
                stream.write(text)

        if status == "return":
            return value
        is_next = operation == "special" and arguments[1] == "__next__"
        if isinstance(value, (StopIteration, StopAsyncIteration)) and not is_next:
            self.refuse(
                "The program raised StopIteration, which could end a loop of an isolated test. "
                "Catch it, or raise another exception."
            )
        raise value

    def _exchange(self, operation: str, arguments: Sequence[Any]) -> tuple[str, Any, str, str]:
        """Send a request, and return the status, value, stdout and stderr of its validated reply."""
        self._is_importing = operation in ("import", "fetch")
        numbers, self.dropped_handles = self.dropped_handles, []
        # A reply may have given the test a new handle with the same number, which must stay valid.
        dropped = tuple(number for number in numbers if number not in self._handles)
        self._channel.send(self.encode([operation, dropped or None, *arguments]))
        reply = self.decode(self._channel.receive(), is_attribute=operation == "get")
        status, value, stdout, stderr = reply
        require(type(status) is type(stdout) is type(stderr) is str)

        if status == "unsupported":
            require(type(value) is str)
            raise Unsupported(value)
        if status == "argument" and operation == "call":
            require(type(value) is tuple and type(value[0]) is int)
            original = arguments[value[0]]
            require(type(original) is type(value[1]))
            # The original may hold a container that differs from the program's copy by now.
            result = value[1] if self.has_withheld_changes else original
            return "return", result, stdout, stderr

        if status != "return":
            value = self._build_error(value)
        elif operation == "import":
            require(type(value) is tuple and tuple(map(type, value)) == (dict, str, str))
        elif operation == "fetch":
            require(type(value) is dict)
        return status, intern_text(value), stdout, stderr

    def close(self, *, is_crash: bool) -> None:
        """Tell the program to exit. With ``is_crash``, it ends with its last exception."""
        if self.is_ready:
            self._channel.send(encode_last_message("crash" if is_crash else "exit", None))
        self.is_ready = False

    # -- records and handles -----------------------------------------------------------------

    def is_own_class(self, cls: type) -> bool:
        return cls.__module__ == "__main__" or self._work_dir.has_module(cls.__module__)

    def _share(self, number: int, container: Any, data_type: ContainerType) -> None:
        if data_type is RECORD:
            if self._is_foreign_number(number):
                self._check_new_record(type(container))
            else:
                self._passed_record_classes.add(type(container))
        super()._share(number, container, data_type)

    def _check_new_record(self, cls: type) -> None:
        """Raise Unsupported unless the program may create an instance of this class of the test.

        A helper such as ``Near(0, tolerance=1e99)`` would equal every number. So a class with methods must
        be one that the test has passed, or that its interface names.
        """
        if cls in self._passed_record_classes:
            return
        has_methods = any(list_members(base) - _PASSIVE_MEMBERS for base in cls.__mro__[:-1])
        if has_methods and not self.use_interface(cls.__name__):
            raise Unsupported(
                f"The program returned a {cls.__name__}, which this isolated test does not expect. "
                "Return plain data."
            )

    def _check_fields(self, cls: type, fields: Iterable[tuple[Any, Any]]) -> None:
        """Raise Unsupported if a field of a record, named tuple or exception would act as a method."""
        for name, value in fields:
            require(type(name) is str)
            member = getattr(cls, name, None)
            hides_method = name.startswith("__") or callable(member) or hasattr(member, "__get__")
            # A function in a field acts like a method of a handle, so the same rule applies to it.
            if hides_method or (callable(value) and not self.use_interface(name)):
                raise Unsupported(
                    f"The program set the field {name[:100]}, which would act as a method in an isolated "
                    "test. Store only data in it, under another name."
                )

    def _describe_reference(self, value: Any) -> Sequence[Any]:
        if is_handle(value):
            return [get_target(value).number]
        raise Unsupported(
            f"The test passes a {type(value).__name__}, but an isolated test can pass only data."
        )

    def _resolve_reference(self, *parts: Any) -> Any:
        """Return the handle or the exception class that a reply describes."""
        kind, number, *description = parts
        require(type(kind) is str and type(number) is int)
        if len(self._classes) + len(self._error_classes) >= MAX_CLASSES:
            raise Unsupported("The program has too many classes for an isolated test. Reuse them.")

        if kind == "error":
            if number not in self._error_classes:
                self._error_classes[number] = self._create_error_class(*description)
            return self._error_classes[number]

        self._has_returned_object |= not self._is_importing
        class_description, own_description = description
        own_class = None if own_description is None else self._find_class(own_description)
        info = self._find_class(class_description)
        handle = self._handles.get(number)
        if handle is None:
            target = Referent(self, number, info, own_class)
            handle = self._handles[number] = create_handle(target)
            if info.is_library:
                self.note_obstacle(f"The test gets a {info.name}, which is an object of a library.")
            is_constructed = info is self._constructed_class
            if info.is_library or (info.resembles_data() and not is_constructed):
                self.doubt = target.describe_limit("use as data")
        return handle

    def _find_class(self, description: Any) -> ClassInfo:
        """Return a class of the program, given its number or, the first time, its full description."""
        if type(description) is int:
            return self._classes[description]
        require(type(description) is tuple)
        info = ClassInfo(*description)
        require(info.ancestors[0] not in self._classes)
        self._classes[info.ancestors[0]] = info
        return info

    # -- exceptions --------------------------------------------------------------------------

    def _create_error_class(self, name: str, origin: str, bases: tuple[type, ...]) -> type:
        """Return a builtin subclass of Exception or a new class, so never SystemExit or a skip."""
        require(type(name) is type(origin) is str and type(bases) is tuple)
        if origin == "builtins" and name in _BUILTIN_ERRORS:
            return _BUILTIN_ERRORS[name]
        require(all(map(_is_error_class, bases)))
        require(sum(len(base.__mro__) for base in bases) <= _MAX_ERROR_ANCESTORS)
        if origin != "program" and name != "BaseException":
            self.foreign_errors.add(name)
        members = {
            "__module__": FOREIGN_MODULE,
            "__str__": lambda error: vars(error)[_TEXT_FIELD],
            "__init__": lambda *_args, **_keywords: self.refuse(
                f"An isolated test cannot create the program's exception {name[:100]}."
            ),
        }
        return type(name, bases or (BaseException,), members)

    def _build_error(self, description: Any) -> BaseException:
        """Build an exception from the untrusted tuple (class, arguments, text, fields, cause)."""
        require(type(description) is tuple)
        cls, args, text, fields, cause = description
        require(_is_error_class(cls) and type(text) is str)
        require(type(args) is type(fields) is tuple and set(map(type, fields)) <= {tuple})
        if issubclass(cls, SyntaxError):
            args = (text,)  # the other arguments name a file, which a traceback would quote

        error: BaseException
        if cls.__module__ == FOREIGN_MODULE:
            error = cls.__new__(cls)
            builtin = next(base for base in cls.__mro__ if base.__module__ == "builtins")
            if issubclass(builtin, (OSError, StopIteration)):  # for errno and value
                builtin.__init__(error, *args)
            error.args = args
        elif any(map(is_handle, args)):
            # The text of an exception such as ValueError(other_error) must not need another request.
            error = cls(text)
        else:
            error = cls(*args)

        self._check_fields(cls, fields)
        vars(error).update(fields)
        vars(error)[_TEXT_FIELD] = text
        if cause is not None:
            error.__cause__ = self._build_error(cause)

        if cls in (NameError, ModuleNotFoundError, FileNotFoundError):
            self.missing_names.update(text.split("'")[1:2])
        return error  # type: ignore[no-any-return]  # _is_error_class has checked its class


def _is_error_class(value: object) -> bool:
    return type(value) is type and issubclass(value, BaseException)


def is_program_error(error: BaseException | None) -> bool:
    """Return whether an exception was built from a reply."""
    return error is not None and _TEXT_FIELD in vars(error)


def intern_text(value: Any) -> Any:
    """Intern a short string, so that ``f() is CONSTANT`` holds as it does in one process."""
    if type(value) is str and len(value) <= _MAX_INTERNED_CHARS:
        return sys.intern(value)
    return value

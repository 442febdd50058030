"""Requests and responses between function tests and their program, over standard input and output.

A side that waits for a response answers the other side's requests, so calls can nest. Only one side runs at
a time, and each message brings the other up to date with what its sender has changed meanwhile.
"""

from __future__ import annotations

import _thread
import abc
import builtins
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime.accord_values import Codec
else:
    from accord_values import Codec
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

globals()["__builtins__"] = dict(vars(builtins))  # tests and programs patch the real ones

_REQUEST, _RETURN, _RAISE = "request", "return", "raise"
_LOOKUP = "lookup"
"""A request while a message is being decoded, such as for the hash of a key. It carries no changes."""
_MAX_HEADER_BYTES = 12
"""A message starts with a line that has its size in bytes."""
_MAX_CODEC_FRAMES = 100_000 if sys.version_info >= (3, 11) else 5_000
"""Nested tuples take three frames each. Before Python 3.11, frames also take up the C stack."""
_MAX_FRAMES = 1 << 30
"""The recursion limit is a C int, and programs set it to the largest one."""
_FRAMES_PER_REQUEST = 40
"""More than the frames of this directory between a request and the one that it causes."""
_WORK_DIR = "/sandbox/box"
"""In a sandbox with mounts, where /box is a link to it."""


class ChannelBroken(BaseException):
    """The other side has ended or has sent a malformed message. ``except Exception`` must not hide it."""


class NotIsolable(BaseException):
    """The test does something that needs the program's process. The argument completes "The test …"."""

    def __str__(self) -> str:
        return f"the test {self.args[0]}"


def list_writable_dirs() -> tuple[str, ...]:
    """Return the work directory and those for temporary files. Call it before the test or program runs."""
    directories = os.getcwd(), os.environ.get("TMPDIR", "/tmp"), "/dev/shm"  # noqa: S108 - the sandbox's
    return directories if directories[0] == _WORK_DIR else directories[:2]  # that one is the host's


def require_tuple(value: Any) -> tuple[Any, ...]:
    """Return a message's part, or raise ValueError. Unpacking a handle would send requests."""
    if type(value) is not tuple:
        raise ValueError("a tuple is missing")
    return value


def _call_deeply(function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Call a function without regard to the recursion limit that the test or the program has."""
    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(max(limit, _MAX_CODEC_FRAMES))
    try:
        return function(*args, **kwargs)
    finally:
        sys.setrecursionlimit(limit)


class Channel(abc.ABC):
    """One side of the connection. It takes over descriptors 0 and 1, and leaves /dev/null as the input.

    Subclasses define what references, requests, errors and changes mean. ``sign`` is as for ``Codec``.
    """

    def __init__(self, sign: int) -> None:
        self.codec = Codec(
            self._refer, self._resolve, self._is_record_class, self._note_container, sign
        )
        self._reader = open(os.dup(0), "rb")  # noqa: SIM115 - open until the process ends
        self._writer = open(os.dup(1), "wb")  # noqa: SIM115 - likewise
        null_fd = os.open(os.devnull, os.O_RDONLY)
        os.dup2(null_fd, 0)
        os.close(null_fd)
        self._lock = _thread.RLock()  # type: ignore[attr-defined,unused-ignore]  # not in every stub
        self.is_decoding = False
        self._open_requests = 0
        self._known_limits = self._read_limits()
        """Those that the other side has."""
        directories = list_writable_dirs()
        self._path_aliases = [
            (path, f"\0directory {number}\0")
            for number, path in enumerate(directories)
            if directories[0] != _WORK_DIR  # sandboxes without mounts have different paths
        ]
        self.failure: ChannelBroken | NotIsolable | None = None
        """Set for good once the connection has failed."""

    @abc.abstractmethod
    def _refer(self, value: Any) -> tuple[Any, ...]:
        """As for ``Codec``. Raises NotIsolable."""

    @abc.abstractmethod
    def _resolve(self, *reference: Any) -> Any:
        """As for ``Codec``."""

    @abc.abstractmethod
    def _is_record_class(self, kind: type) -> bool:
        """As for ``Codec``."""

    @abc.abstractmethod
    def _perform(self, *request: Any) -> Any:
        """Return the result of a request from the other side."""

    @abc.abstractmethod
    def _collect_changes(self) -> tuple[Any, ...]:
        """Return what has changed on this side since the last message, apart from containers."""

    @abc.abstractmethod
    def _apply_change(self, *change: Any) -> None:
        """Take the items of one change from the other side."""

    def _note_text(self, text: str) -> None:  # noqa: B027 - optional
        """See a message before it is decoded."""

    def _note_container(self, container: Any) -> None:  # noqa: B027 - optional
        """See a shared container that a message refers to."""

    def exchange(self, *request: Any) -> tuple[bool, Any]:
        """Send a request. Return (True, result) or (False, exception). Raises ``failure``."""
        with self._lock:
            # The other side has as many, each with at least one frame of the test or the program.
            if 2 * self._open_requests >= self._known_limits[0]:
                raise RecursionError("maximum recursion depth exceeded")
            self._count_request(1)
            try:
                self.send(_LOOKUP if self.is_decoding else _REQUEST, request)
                while (message := self._receive())[0] not in (_RETURN, _RAISE):
                    self._answer(message)
            finally:
                self._count_request(-1)
            return message[0] == _RETURN, message[1]

    def _count_request(self, step: int) -> None:
        """Keep the frames of open requests from counting toward the recursion limit."""
        sys.setrecursionlimit(
            min(sys.getrecursionlimit(), _MAX_FRAMES) + step * _FRAMES_PER_REQUEST
        )
        self._open_requests += step

    def _read_limits(self) -> tuple[int, int]:
        """Return the recursion limit and the max digits of an integer, as one process would have them."""
        digits = sys.get_int_max_str_digits() if hasattr(sys, "get_int_max_str_digits") else 0
        return sys.getrecursionlimit() - self._open_requests * _FRAMES_PER_REQUEST, digits

    def _set_limits(self, frames: int, digits: int) -> None:
        """Take the other side's result of ``_read_limits``."""
        sys.setrecursionlimit(min(frames, _MAX_FRAMES) + self._open_requests * _FRAMES_PER_REQUEST)
        if hasattr(sys, "set_int_max_str_digits"):
            sys.set_int_max_str_digits(digits)
        self._known_limits = frames, digits

    def serve(self) -> None:
        """Answer requests until that raises ChannelBroken."""
        while True:
            with self._lock:
                message = self._receive()
            self._answer(message)

    def send(self, kind: str, value: Any, *, with_changes: bool = True) -> None:
        """Send a message without waiting for a response. Raises ``failure``."""
        with self._lock:
            if self.failure is not None:
                raise self.failure
            with_changes = with_changes and kind != _LOOKUP
            try:
                changes = self._collect_changes() if with_changes else ()
                if with_changes and (limits := self._read_limits()) != self._known_limits:
                    changes, self._known_limits = (*changes, ("limits", *limits)), limits
                tokens = _call_deeply(
                    self.codec.encode, (changes, value), with_changes=with_changes
                )
            except NotIsolable as error:
                self.failure = error
                raise
            except RecursionError:
                raise self._fail("exchanges a value that is nested too deeply") from None
            text = "\n".join([kind, *tokens])
            for path, alias in self._path_aliases:
                text = text.replace(path, alias)
            data = text.encode("utf-8", "surrogatepass")
            try:
                self._writer.write(b"%d\n" % len(data))
                self._writer.write(data)
                self._writer.flush()
            except OSError:
                raise self._fail("ended") from None

    def _fail(self, reason: str) -> ChannelBroken:
        self.failure = ChannelBroken(f"the program {reason}")
        return self.failure

    def _receive(self) -> list[Any]:
        """Return the next message's kind and value, after applying its changes."""
        header = self._reader.readline(_MAX_HEADER_BYTES)
        if not header:
            raise self._fail("ended")
        was_decoding, self.is_decoding = self.is_decoding, True
        try:
            text = self._reader.read(max(0, int(header))).decode("utf-8", "surrogatepass")
            for path, alias in self._path_aliases:
                text = text.replace(alias, path)
            self._note_text(text)
            kind, *tokens = text.split("\n")
            changes, value = require_tuple(_call_deeply(self.codec.decode, tokens))
            self.is_decoding = was_decoding
            for change in require_tuple(changes):
                self._apply_change(*require_tuple(change))
        except Exception:  # noqa: BLE001 - the bytes are untrusted, and may cause any error
            raise self._fail("sent something that cannot be read") from None
        except BaseException:  # such as the SystemExit of a lookup. The message is lost
            self.failure = self.failure or self._fail("sent something that cannot be read")
            raise
        return [kind, value]

    def _answer(self, message: list[Any]) -> None:
        """Perform a request. It is taken out of ``message``, so that its containers can be released."""
        try:
            kind, result = _RETURN, self._perform(*require_tuple(message.pop()))
        except BaseException as error:  # noqa: BLE001 - the other side raises it
            kind, result = _RAISE, error
        self.send(kind, result, with_changes=message[0] != _LOOKUP)

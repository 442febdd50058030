"""Declare remote calls, and the channels that carry them.

A remote call is a method of a Protocol. ``@rpc`` on the method says who may call it, whether it may be
retried, and whether students may see its result. ``@remote`` on the Protocol names its Thrift service.

* A handler in the judicator inherits the Protocol and does the work.
* A stub inherits it too. Its generated methods pass each call to a ``Channel``.
* A channel ends at the handlers (``HandlerChannel``) or at a socket (``rpc.client.ThriftChannel``),
  or wraps another channel to authorize, time or redact its calls.

A new call needs a declaration, a handler method and a line in the Thrift service.
"""

from __future__ import annotations

import abc
import enum
import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import Any, cast

import msgspec

from accord.core.model.errors import NotSupported


class Callers(enum.Flag):
    """The kinds of node that may make a call, as their certificates identify them."""

    JUDICATOR = enum.auto()
    GATEWAY = enum.auto()
    EXECUTOR = enum.auto()
    PUBLIC_EXECUTOR = enum.auto()
    """An executor that belongs to a volunteer."""
    ANONYMOUS = enum.auto()
    """A node that has no certificate yet."""


JUDICATORS = Callers.JUDICATOR
GATEWAYS = JUDICATORS | Callers.GATEWAY
EXECUTORS = JUDICATORS | Callers.EXECUTOR | Callers.PUBLIC_EXECUTOR
TRUSTED_NODES = GATEWAYS | Callers.EXECUTOR
ALL_NODES = GATEWAYS | EXECUTORS
ANYONE = ALL_NODES | Callers.ANONYMOUS
"""These constants are the usual sets of callers. Each includes the judicators."""


class Visibility(enum.Enum):
    """What students and teachers get from a call. They must not learn about the cluster's machines."""

    VISIBLE = enum.auto()
    REDACTED = enum.auto()
    """The gateway removes information about machines from the result (``gateway.http.restricted_view``)."""
    HIDDEN = enum.auto()
    """The call raises Forbidden."""


VISIBLE = Visibility.VISIBLE
REDACTED = Visibility.REDACTED
HIDDEN = Visibility.HIDDEN

RetryPolicy = Callable[..., bool]
"""A function that takes a call's arguments, and returns whether the call may be sent again after
its response was lost.
"""


def always(*_arguments: object) -> bool:
    """The retry policy of an idempotent call."""
    return True


def never(*_arguments: object) -> bool:
    """The retry policy of a call that must not run twice."""
    return False


def if_waiting(*arguments: Any) -> bool:
    """The ``needs_leader`` of a call that only reads, unless its last argument asks it to wait."""
    return bool(arguments[-1] > 0)


TRY_NEXT_FIELD = "try_next"
"""The field of an Unavailable error that is 1 if the call can safely be sent to another judicator."""


class ThriftService(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """A service in a Thrift file. All services share one port, so method names must be unique among them."""

    path: Path
    name: str
    revision: int = 1
    """The service's revision, which is incremented when calls change their meaning. From 2 on, a
    message is named ``NAMEREVISION:CALL``, as by Thrift's multiplexed protocol, and nodes of
    different revisions refuse each other's calls.
    """
    request_documents: Mapping[type, int] = {}
    """The argument types that are sent as msgpack.

    The number of values in a request is limited (``rpc.codec.BASE_VALUE_ALLOWANCE``). Each type
    maps to how many more it may contain.
    """
    max_bytes_by_document: Mapping[type, int] = {}
    """The size limits of those that may exceed ``rpc.codec.MAX_DOCUMENT_BYTES``."""
    response_documents: Sequence[type] = ()
    """Result types that travel as msgpack."""


KERNEL_SERVICE = ThriftService(
    path=Path(__file__).parents[1] / "rpc" / "accord.thrift", name="Judicator", revision=6
)
"""The service of the calls declared in ``ports``. ``rpc.codec`` lists its msgpack documents."""


class RemoteCall(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """Everything that is declared about one call. There is one instance per call."""

    name: str
    """The name of the method, in Python and in Thrift."""
    method: Callable[..., Any]
    """The Protocol's method, whose annotations give the types on the wire."""
    service: ThriftService
    callers: Callers
    retry: RetryPolicy
    visibility: Visibility
    needs_leader: Callable[..., bool]
    """Takes the call's arguments, and returns whether it needs the scheduler loop. A follower forwards
    such a call, and a client sends it to the leader if it can.
    """
    is_multiplexed: bool
    """True if many of these calls share a connection, because they wait without a thread."""
    affinity: Callable[..., str] | None
    """Takes the call's arguments, and returns the name of a node. A client prefers that node's judicator."""
    waits: bool
    """True if the last argument, ``wait``, is the seconds for which the judicator may delay its
    response, as in a long poll.
    """
    names_caller: bool
    """True if the first argument, ``executor``, must be the caller's own name if that is an executor."""


class _Declaration(msgspec.Struct, frozen=True):
    callers: Callers
    retry: RetryPolicy
    visibility: Visibility
    needs_leader: Callable[..., bool]
    is_multiplexed: bool
    affinity: Callable[..., str] | None


def rpc[F: Callable[..., Any]](
    *,
    callers: Callers,
    retry: RetryPolicy,
    visibility: Visibility,
    needs_leader: Callable[..., bool] = never,
    is_multiplexed: bool = False,
    affinity: Callable[..., str] | None = None,
) -> Callable[[F], F]:
    """Declare a Protocol method as a remote call. The first three have no defaults, so none can fail open.

    The method becomes abstract: a handler that lacks it cannot be instantiated.
    """

    def declare(method: F) -> F:
        vars(method)["declaration"] = _Declaration(
            callers, retry, visibility, needs_leader, is_multiplexed, affinity
        )
        return abc.abstractmethod(method)

    return declare


def remote[C: type](service: ThriftService) -> Callable[[C], C]:
    """Declare a Protocol as part of a Thrift service. Raises TypeError if a method lacks ``@rpc``."""

    def declare(protocol: C) -> C:
        for name, method in vars(protocol).items():
            if name.startswith("_"):
                continue

            declaration = getattr(method, "declaration", None)
            if not isinstance(declaration, _Declaration):
                raise TypeError(f"{protocol.__name__}.{name} needs an @rpc declaration.")

            vars(method)["remote_call"] = RemoteCall(
                name=name,
                method=method,
                service=service,
                callers=declaration.callers,
                retry=declaration.retry,
                visibility=declaration.visibility,
                needs_leader=declaration.needs_leader,
                is_multiplexed=declaration.is_multiplexed,
                affinity=declaration.affinity,
                waits=list(inspect.signature(method).parameters)[-1] == "wait",
                names_caller=list(inspect.signature(method).parameters)[1:2] == ["executor"],
            )
        return protocol

    return declare


def remote_call_of(method: Callable[..., Any]) -> RemoteCall:
    """Return the declaration of a Protocol's method. Raises AttributeError if it has none."""
    call: RemoteCall = cast(Any, method).remote_call
    return call


def remote_calls_of(class_: type) -> list[RemoteCall]:
    """Return the remote calls that a Protocol, a handler or a stub declares or inherits."""
    members = (member for base in class_.__mro__ for member in vars(base).values())
    return [remote_call_of(member) for member in members if hasattr(member, "remote_call")]


def bind_handlers(handlers: Iterable[object]) -> dict[RemoteCall, Callable[..., Any]]:
    """Return the handler method of each call.

    Raises TypeError if a handler inherits no remote Protocol, or if two calls have the same name.
    """
    methods: dict[RemoteCall, Callable[..., Any]] = {}
    names: set[str] = set()
    for handler in handlers:
        calls = remote_calls_of(type(handler))
        if not calls:
            raise TypeError(f"{type(handler).__name__} inherits no @remote Protocol.")
        for call in calls:
            if call.name in names:
                raise TypeError(f"The call {call.name} has two handlers.")
            names.add(call.name)
            methods[call] = getattr(handler, call.name)
    return methods


class Channel(abc.ABC):
    """Carries calls to a judicator. Any thread may use it."""

    @abc.abstractmethod
    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        """Make a call with all of its arguments, and return its result. Raises AccordError."""

    def begin(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        """Make a call like ``send``, but return a Future instead of blocking, if the channel can."""
        return self.send(call, arguments)

    def call[*Args, R](self, method: Callable[[Any, *Args], R], *arguments: *Args) -> R:
        """Make a call through the Protocol's method, so that mypy checks the arguments and the result."""
        result: R = self.send(remote_call_of(method), arguments)
        return result


class HandlerChannel(Channel):
    """Calls handlers in this process. A call without a handler raises NotSupported, as it does over the
    wire.

    The handler of a multiplexed call has a second method, ``begin_NAME``, which may return a Future.
    """

    def __init__(self, handlers: Iterable[object]) -> None:
        self._methods = bind_handlers(handlers)
        self.calls = tuple(self._methods)
        self._beginners = {
            call: getattr(cast(Any, method).__self__, f"begin_{call.name}", method)
            for call, method in self._methods.items()
        }

    def begin(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        begin = self._beginners.get(call)
        return begin(*arguments) if begin else self.send(call, arguments)

    def send(self, call: RemoteCall, arguments: tuple[Any, ...]) -> Any:
        method = self._methods.get(call)
        if method is None:
            raise NotSupported(
                f"This version of the judicator does not support {call.name}.", field=call.name
            )
        return method(*arguments)


def _raise(error: BaseException) -> Any:
    raise error


def then[R](
    result: Any,
    on_result: Callable[[Any], R | Future[R]] = lambda value: value,
    on_error: Callable[[BaseException], R | Future[R]] = _raise,
) -> R | Future[R]:
    """Continue a call that may have returned a Future. Returns a value, or a Future if it must wait.

    The continuation runs in the thread that completes the Future, and may itself return a Future.
    """
    if not isinstance(result, Future):
        return on_result(result)

    def resume() -> R | Future[R]:
        error = result.exception()
        return on_result(result.result()) if error is None else on_error(error)

    if result.done():
        return resume()
    outcome: Future[R] = Future()
    result.add_done_callback(lambda _: _complete(outcome, resume))
    return outcome


def _complete(outcome: Future[Any], compute: Callable[[], Any]) -> None:
    try:
        value = compute()
    except Exception as error:  # noqa: BLE001  # raised to whoever asks for the result
        outcome.set_exception(error)
        return
    if isinstance(value, Future):
        value.add_done_callback(lambda _: _complete(outcome, value.result))
    else:
        outcome.set_result(value)

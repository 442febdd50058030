"""The RPC server's dispatcher: parses a request, calls its handler, and encodes the result or any
error as the response.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from concurrent.futures import Future
from functools import partial
from typing import Any

import msgspec

from accord import __version__
from accord.core.model.errors import AccordError, DiskFull, Invalid, Unavailable
from accord.ports.calls import Channel
from accord.ports.reports import Report
from accord.rpc import binary, methods, tracing
from accord.rpc.binary import Frame, MalformedMessage, MessageHeader, ThriftReader
from accord.rpc.methods import MethodCodec
from accord.rpc.tracing import CallObserver
from accord.system import disk, logs

_log = logs.get_logger("rpc")


class RpcRequest(msgspec.Struct, frozen=True):
    """A parsed call. It holds no exception, because a traceback would keep the frame in memory."""

    header: MessageHeader
    method: MethodCodec | None
    arguments: list[Any]
    error_response: bytes = b""
    """The encoded error, if the request was rejected while parsing."""
    observed: RpcRequest | None = None
    """The wrapped call, if this is an ``observe`` request, which also asks for the call's timings."""

    @property
    def report(self) -> Report | None:
        """The executor's report, if this is a report call."""
        first = self.arguments[0] if self.arguments else None
        return first if isinstance(first, Report) else None


def parse_request(
    frame: Frame, served: Mapping[str, MethodCodec], *, observed: bool = False
) -> RpcRequest:
    """Parse the call in a frame. Raises MalformedMessage if the connection must be closed."""
    reader = ThriftReader(frame)
    header = reader.header
    if header.kind != binary.CALL:
        raise MalformedMessage(f"a message of kind {header.kind} instead of a call")

    method = served.get(header.name.rpartition(":")[2])
    if method is None and header.name == tracing.OBSERVE_METHOD and not observed:
        return _parse_observed(header, reader, served)
    if method is None:
        return RpcRequest(header, None, [], methods.encode_unknown_method(header))

    if header.name != method.wire_name:
        # Unavailable makes the node keep trying, so it joins as soon as the versions match.
        refusal = Unavailable(
            f"The judicator runs Accord {__version__}, and this node another version. Stop all nodes, "
            "upgrade them, and start them again."
        )
        return RpcRequest(
            header, method, [], method.encode_error(header.sequence, refusal, header.name)
        )

    try:
        return RpcRequest(header, method, method.decode_arguments(reader))
    except AccordError as error:
        return RpcRequest(header, method, [], method.encode_error(header.sequence, error))


def _parse_observed(
    header: MessageHeader, reader: ThriftReader, served: Mapping[str, MethodCodec]
) -> RpcRequest:
    try:
        call = tracing.unwrap_call(reader)
    except AccordError as error:
        return RpcRequest(header, None, [], tracing.encode_observe_error(header.sequence, error))
    return RpcRequest(header, None, [], observed=parse_request(call, served, observed=True))


def handle_request(
    channel: Channel, request: RpcRequest, observer: CallObserver
) -> bytes | Future[Any]:
    """Run the call. Return the encoded response, which may be an error, or a Future of the result."""
    if (observed := request.observed) is not None:
        return observer.observe(request.header, partial(_invoke_observed, channel, observed))
    method = request.method
    if method is None or request.error_response:
        return request.error_response
    try:
        result = channel.begin(method.call, tuple(request.arguments))
    except Exception as error:  # noqa: BLE001  # a bug must not break the connection
        return _encode_error(method, request.header.sequence, error)
    if isinstance(result, Future):
        return result
    return encode_outcome(method, request.header.sequence, lambda: result)


def _invoke_observed(
    channel: Channel, request: RpcRequest, on_error: Callable[[BaseException], None]
) -> bytes:
    method = request.method
    if method is None or request.error_response:
        return request.error_response
    call = partial(channel.send, method.call, tuple(request.arguments))
    return encode_outcome(method, request.header.sequence, call, on_error)


def encode_outcome(
    method: MethodCodec,
    sequence: int,
    get_result: Callable[[], Any],
    on_error: Callable[[BaseException], None] = lambda _: None,
) -> bytes:
    """Return the response with the result of ``get_result``, or with the error that it raises."""
    try:
        return _encode_result(method, sequence, get_result())
    except Exception as error:  # noqa: BLE001  # a bug must not break the connection
        on_error(error)
        return _encode_error(method, sequence, error)


def _encode_error(method: MethodCodec, sequence: int, error: Exception) -> bytes:
    if isinstance(error, AccordError):
        return method.encode_error(sequence, error)
    extra = {"action": "call_failed", "method": method.name}
    _log.error("A call failed unexpectedly", extra=extra, exc_info=error)
    return method.encode_error(sequence, DiskFull() if disk.is_full_error(error) else AccordError())


def _encode_result(method: MethodCodec, sequence: int, result: Any) -> bytes:
    try:
        return method.encode_response(sequence, result)
    except Invalid as error:  # an unencodable result is our bug, not the caller's
        raise TypeError(error.message) from error

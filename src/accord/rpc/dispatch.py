"""The RPC server's dispatcher: parses a request, calls its handler, and encodes the result or any
error as the response.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import msgspec

from accord import __version__, disk, logs
from accord.core.model.errors import AccordError, DiskFull, Invalid, Unavailable
from accord.ports.calls import Channel
from accord.ports.reports import ParkedPoll, Report
from accord.rpc import binary, methods, tracing
from accord.rpc.binary import Frame, MalformedMessage, MessageHeader, ThriftReader
from accord.rpc.methods import MethodCodec
from accord.rpc.tracing import CallObserver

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
        # Unavailable makes the caller try another judicator, which may still be of its version.
        refusal = Unavailable(
            f"The judicator runs Accord {__version__}, and this gateway another version. Upgrade the "
            "gateways when all judicators are upgraded."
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
) -> bytes | ParkedPoll:
    """Run the call, and return the encoded response, which may be an error.

    An executor's long poll that has no work yet returns a ``ParkedPoll`` instead, and is run again
    later.
    """
    if (observed := request.observed) is not None:
        return observer.observe(request.header, partial(_invoke_observed, channel, observed))
    return _invoke(channel, request, _ignore_error)


def _invoke_observed(
    channel: Channel, request: RpcRequest, on_error: Callable[[BaseException], None]
) -> bytes:
    response = _invoke(channel, request, on_error)
    assert isinstance(response, bytes)  # noqa: S101 # an observed call never returns a ParkedPoll
    return response


def _ignore_error(error: BaseException) -> None:
    """The error callback for calls that are not observed."""


def _invoke(
    channel: Channel, request: RpcRequest, on_error: Callable[[BaseException], None]
) -> bytes | ParkedPoll:
    header = request.header
    method = request.method
    if method is None or request.error_response:
        return request.error_response
    try:
        result = channel.send(method.call, tuple(request.arguments))
        if isinstance(result, ParkedPoll):
            return result
        return _encode_result(method, header.sequence, result)
    except AccordError as expected_error:
        on_error(expected_error)
        return method.encode_error(header.sequence, expected_error)
    except Exception as error:  # noqa: BLE001 - a bug must not break the connection
        on_error(error)
        extra = {"action": "call_failed", "method": method.name}
        _log.exception("A call failed unexpectedly", extra=extra)
        answer = DiskFull() if disk.is_full_error(error) else AccordError()
        return method.encode_error(header.sequence, answer)


def _encode_result(method: MethodCodec, sequence: int, result: Any) -> bytes:
    try:
        return method.encode_response(sequence, result)
    except Invalid as error:  # an unencodable result is our bug, not the caller's
        raise TypeError(error.message) from error

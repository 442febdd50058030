"""Turns the bytes of a request into those of its answer. Every failure of a handler ends here."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import msgspec

from accord import logs
from accord.core.model.errors import AccordError, Invalid
from accord.ports.calls import Channel
from accord.ports.reports import Parked, Report
from accord.rpc import binary, methods, tracing
from accord.rpc.binary import Frame, Header, Malformed, ThriftReader
from accord.rpc.methods import Method
from accord.rpc.tracing import CallObserver

_log = logs.get("rpc")


class RpcRequest(msgspec.Struct, frozen=True):
    """A call as it was read. It keeps no exception: its traceback would keep the frame."""

    header: Header
    method: Method | None
    arguments: list[Any]
    refusal: bytes = b""
    observed: RpcRequest | None = None
    """The call whose answer is to tell how it came about."""

    @property
    def report(self) -> Report | None:
        """The report that it brought, if it is one."""
        first = self.arguments[0] if self.arguments else None
        return first if isinstance(first, Report) else None


def parse(frame: Frame, served: Mapping[str, Method], *, observed: bool = False) -> RpcRequest:
    """Return the call in a frame. Raises Malformed where its connection is of no more use."""
    reader = ThriftReader(frame)
    header = reader.header
    if header.kind != binary.CALL:
        raise Malformed(f"a message of kind {header.kind} instead of a call")
    method = served.get(header.name)
    if method is None and header.name == tracing.NAME and not observed:
        return _parse_observed(header, reader, served)
    if method is None:
        return RpcRequest(header, None, [], methods.unknown(header))
    try:
        return RpcRequest(header, method, method.arguments(reader))
    except AccordError as error:
        return RpcRequest(header, method, [], method.failure(header.sequence, error))


def _parse_observed(
    header: Header, reader: ThriftReader, served: Mapping[str, Method]
) -> RpcRequest:
    try:
        call = tracing.call_within(reader)
    except AccordError as error:
        return RpcRequest(header, None, [], tracing.failure(header.sequence, error))
    return RpcRequest(header, None, [], observed=parse(call, served, observed=True))


def answer(channel: Channel, request: RpcRequest, watch: CallObserver) -> bytes:
    """Do it; whatever happens becomes an answer, but for Parked."""
    if (observed := request.observed) is not None:
        return watch.answer(request.header, partial(_answer, channel, observed))
    return _answer(channel, request, _nobody)


def _nobody(error: BaseException) -> None:
    """Is told of errors that are not asked for."""


def _answer(
    channel: Channel, request: RpcRequest, failed: Callable[[BaseException], None]
) -> bytes:
    header, method = request.header, request.method
    if method is None or request.refusal:
        return request.refusal
    try:
        return _reply(method, header.sequence, channel.send(method.call, tuple(request.arguments)))
    except Parked:
        raise
    except AccordError as refused:
        failed(refused)
        return method.failure(header.sequence, refused)
    except Exception as error:  # noqa: BLE001 - a fault of ours must not end the connections of others
        failed(error)
        extra = {"action": "call_failed", "method": method.name}
        _log.exception("A call failed in a way that it must not", extra=extra)
        return method.failure(header.sequence, AccordError())


def _reply(method: Method, sequence: int, result: Any) -> bytes:
    try:
        return method.reply(sequence, result)
    except Invalid as error:  # it is the caller's no longer: we made that result
        raise TypeError(error.message) from error

"""Encodes and decodes the Thrift messages of remote calls, based on their declarations."""

from __future__ import annotations

import functools
import typing
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import msgspec
from thriftpy2.thrift import TApplicationException

from accord.core.lifecycle.batch import BatchPage
from accord.core.lifecycle.status import TaskPage
from accord.core.model import ids
from accord.core.model.errors import AccordError, Invalid, NotFound, NotSupported, TooLarge
from accord.core.model.ids import BatchId, TaskId
from accord.core.model.units import format_size
from accord.ports.calls import RemoteCall
from accord.ports.judicator import ResultsPage
from accord.rpc import binary, codec
from accord.rpc.binary import Frame, MalformedMessage, MessageHeader, ThriftReader
from accord.rpc.frames import MAX_FRAME_BYTES

_MAX_RESPONSE_ELEMENTS = 16 * binary.MAX_REQUEST_ELEMENTS
"""The most elements in one response. The limit is higher than for requests: judicators are trusted,
and may list thousands of executors.
"""
_APPLICATION_ERROR_CODEC = codec.record_codec(TApplicationException, (str, int))


class JudicatorError(Exception):
    """The judicator responded with an application error. The connection remains usable."""

    def __init__(self, error: AccordError) -> None:
        super().__init__(error)
        self.error = error


class MethodCodec:
    """Encodes and decodes the messages of one call."""

    def __init__(self, call: RemoteCall) -> None:
        self.call = call
        self.name = call.name
        revision = call.service.revision
        self.wire_name = f"{call.service.name}{revision}:{call.name}" if revision > 1 else call.name

        service = codec.load_service(call.service)
        hints = typing.get_type_hints(call.method)
        return_type = hints.pop("return")

        args = getattr(service, f"{self.name}_args")
        parameter_types = [
            _LOOKUP_ID_CODEC if hint in (TaskId, BatchId) else hint for hint in hints.values()
        ]
        self._args_codec = codec.record_codec(args, parameter_types, all_required=True)

        self._returns_value = return_type is not type(None)
        self._returns_optional = return_type in codec.OPTIONAL_RESULT_CODECS
        result_fields = (
            (codec.OPTIONAL_RESULT_CODECS.get(return_type, return_type), codec.FAULT_CODEC)
            if self._returns_value
            else (codec.FAULT_CODEC,)
        )
        self._result_codec = codec.record_codec(
            getattr(service, f"{self.name}_result"), result_fields
        )
        self._shrink = _SHRINKERS.get(return_type)

    def encode_request(self, sequence: int, arguments: Sequence[Any]) -> bytes:
        """Return the request message. Raises Invalid if an argument does not fit its field, or TooLarge."""
        return check_frame_size(
            binary.encode_message(
                self.wire_name, binary.CALL, sequence, self._args_codec, arguments
            )
        )

    def decode_arguments(self, reader: ThriftReader) -> list[Any]:
        """Return the call's arguments.

        Raises MalformedMessage, Invalid, TooLarge, or NotFound for a malformed task or batch ID.
        """
        arguments: list[Any] = reader.read_body(self._args_codec)
        return arguments

    def encode_response(self, sequence: int, value: Any) -> bytes:
        """Encode a result, shortening a list that exceeds the frame size. Raises TooLarge or Invalid."""
        success = (value,) if self._returns_optional else value
        if self._returns_value and success is None:
            raise Invalid(f"{self.name} returned no value.")
        fields = (success, None) if self._returns_value else (None,)
        data = binary.encode_message(
            self.wire_name, binary.REPLY, sequence, self._result_codec, fields
        )
        smaller = self._shrink(value) if self._shrink and len(data) > MAX_FRAME_BYTES else None
        return (
            check_frame_size(data) if smaller is None else self.encode_response(sequence, smaller)
        )

    def encode_error(self, sequence: int, error: AccordError, wire_name: str = "") -> bytes:
        fields = (None, error) if self._returns_value else (error,)
        return binary.encode_message(
            wire_name or self.wire_name, binary.REPLY, sequence, self._result_codec, fields
        )

    def decode_response(self, data: Frame, sequence: int) -> Any:
        """Return the call's result.

        Raises JudicatorError, or MalformedMessage if the connection is unusable.
        """
        values = decode_response_fields(self.wire_name, sequence, self._result_codec, data)
        if self._returns_value and values[0] is None:
            raise MalformedMessage("a response without a result")
        return values[0][0] if self._returns_optional else values[0]


def decode_response_fields(
    name: str, sequence: int, result_codec: binary.TypeCodec, data: Frame
) -> list[Any]:
    """Return the fields of a response; the last, the fault, is None. Raises JudicatorError or
    MalformedMessage.
    """
    reader = ThriftReader(data, _MAX_RESPONSE_ELEMENTS, MAX_FRAME_BYTES)
    header = reader.header
    if header.sequence != sequence:
        raise MalformedMessage(f"a response to call {header.sequence}, not to {sequence}")
    try:
        if header.kind == binary.EXCEPTION:
            raise _application_error(name, reader.read_body(_APPLICATION_ERROR_CODEC)[1])
        if header.kind != binary.REPLY or header.name != name:
            raise MalformedMessage(f"a response to {header.name}, not to {name}")
        values: list[Any] = reader.read_body(result_codec)
    except (Invalid, TooLarge) as error:
        raise MalformedMessage(error.message) from error
    if values[-1] is not None:
        raise JudicatorError(values[-1])
    return values


def encode_unknown_method(header: MessageHeader) -> bytes:
    error = (f"There is no {header.name!r}.", binary.UNKNOWN_METHOD)
    return binary.encode_message(
        header.name, binary.EXCEPTION, header.sequence, _APPLICATION_ERROR_CODEC, error
    )


def check_frame_size(data: bytes) -> bytes:
    """Return ``data`` unchanged. Raises TooLarge if it does not fit in one frame."""
    if len(data) > MAX_FRAME_BYTES:
        raise TooLarge(
            f"This makes a message of more than the {format_size(MAX_FRAME_BYTES)} that are sent at once. "
            "Ask for less, or send it in parts.",
            limit=MAX_FRAME_BYTES,
        )
    return data


def _application_error(name: str, kind: int | None) -> Exception:
    """Return the error to raise if the other side did not understand the call."""
    if kind == binary.UNKNOWN_METHOD:
        return JudicatorError(
            NotSupported(
                f"The judicator is of a version without {name}. Upgrade all nodes.",
                field=name,
            )
        )
    return MalformedMessage(f"a TApplicationException of type {kind}")


def _parse_lookup_id(raw: bytes) -> TaskId:
    """Parse an ID to look up. A malformed one cannot exist, so it raises NotFound."""
    task_id = ids.parse_task_id(raw.decode())
    if task_id is None:
        raise NotFound
    return task_id


_LOOKUP_ID_CODEC = binary.string_codec(_parse_lookup_id, str.encode)


def _halve_task_page(page: TaskPage) -> TaskPage | None:
    half = page.items[: len(page.items) // 2]
    return msgspec.structs.replace(page, items=half, next=half[-1].id) if half else None


def _halve_batch_page(page: BatchPage) -> BatchPage | None:
    half = page.items[: len(page.items) // 2]
    return BatchPage(items=half, next=half[-1].batch.id) if half else None


class _ResultLine(msgspec.Struct):
    """The task ID in a line of results."""

    id: TaskId


_result_line_decoder = msgspec.json.Decoder(_ResultLine)


def _halve_results(results: ResultsPage) -> ResultsPage | None:
    """Return the first half of a page of results, with its last task as the cursor."""
    half = results.lines[: len(results.lines) // 2]
    if not half:
        return None
    return ResultsPage(lines=half, next=_result_line_decoder.decode(half[-1]).id)


_SHRINKERS: dict[Any, Callable[[Any], Any]] = {
    TaskPage: _halve_task_page,
    BatchPage: _halve_batch_page,
    ResultsPage: _halve_results,
}


@functools.cache
def method_codec_for(call: RemoteCall) -> MethodCodec:
    """Return the codec of a remote call.

    Raises AttributeError if the call is missing from its Thrift service.
    """
    return MethodCodec(call)


def methods_by_name(calls: Iterable[RemoteCall]) -> dict[str, MethodCodec]:
    """Return the server's dispatch table."""
    return {call.name: method_codec_for(call) for call in calls}

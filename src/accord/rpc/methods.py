"""Remote calls as Thrift messages, for server and client, built from their declarations."""

from __future__ import annotations

import functools
import typing
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import msgspec
from thriftpy2.thrift import TApplicationException

from accord.core.lifecycle.batch import BatchPage
from accord.core.lifecycle.status import Page
from accord.core.model import ids
from accord.core.model.errors import AccordError, Invalid, NotFound, NotYet, TooLarge
from accord.core.model.ids import BatchId, TaskId
from accord.ports.calls import RemoteCall
from accord.ports.judicator import Results
from accord.ports.reports import Orders
from accord.rpc import binary, codec
from accord.rpc.binary import Frame, Header, Malformed, ThriftReader
from accord.rpc.frames import FRAME

_ANSWER_ELEMENTS = 16 * binary.ELEMENTS
"""A list of thousands of executors has many; the answer of a judicator is not a stranger's."""
_APPLICATION_ERROR = codec.record(TApplicationException, (str, int))


class Declared(Exception):
    """The judicator answered with an error of its own: the connection is as good as before."""

    def __init__(self, error: AccordError) -> None:
        super().__init__(error)
        self.error = error


class Method:
    """Encodes and decodes the messages of one call."""

    def __init__(self, call: RemoteCall) -> None:
        self.call = call
        self.name = call.name
        service = codec.load_service(call.service)
        hints = typing.get_type_hints(call.method)
        given = hints.pop("return")
        args = getattr(service, f"{self.name}_args")
        takes = [_EXISTING if hint in (TaskId, BatchId) else hint for hint in hints.values()]
        self._args = codec.record(args, takes, whole=True)
        self._gives = given is not type(None)
        self._maybe = given in codec.MAYBE
        gives = (codec.MAYBE.get(given, given), codec.FAULT) if self._gives else (codec.FAULT,)
        self._result = codec.record(getattr(service, f"{self.name}_result"), gives)
        self._smaller = _SMALLER.get(given)

    def request(self, sequence: int, arguments: Sequence[Any]) -> bytes:
        """Return the call as a message. Raises Invalid, TooLarge."""
        return bounded(binary.write(self.name, binary.CALL, sequence, self._args, arguments))

    def arguments(self, reader: ThriftReader) -> list[Any]:
        """Return the caller's arguments. Raises Malformed, Invalid, TooLarge, NotFound."""
        arguments: list[Any] = reader.last(self._args)
        return arguments

    def reply(self, sequence: int, value: Any) -> bytes:
        """Return the result as a message, in part if it is too large. Raises TooLarge, Invalid."""
        success = (value,) if self._maybe else value
        if self._gives and success is None:
            raise Invalid(f"{self.name} gave nothing.")
        parts = (success, None) if self._gives else (None,)
        data = binary.write(self.name, binary.REPLY, sequence, self._result, parts)
        smaller = self._smaller(value) if self._smaller and len(data) > FRAME else None
        return bounded(data) if smaller is None else self.reply(sequence, smaller)

    def failure(self, sequence: int, error: AccordError) -> bytes:
        parts = (None, error) if self._gives else (error,)
        return binary.write(self.name, binary.REPLY, sequence, self._result, parts)

    def response(self, data: Frame, sequence: int) -> Any:
        """Return the result in an answer. Raises Declared, or Malformed: the connection is then useless."""
        values = answered(self.name, sequence, self._result, data)
        if self._gives and values[0] is None:
            raise Malformed("an answer without a result")
        return values[0][0] if self._maybe else values[0]


def answered(name: str, sequence: int, result: binary.Shape, data: Frame) -> list[Any]:
    """Return the fields of the answer to that call; the last is None. Raises Declared, Malformed."""
    reader = ThriftReader(data, _ANSWER_ELEMENTS, FRAME)
    header = reader.header
    if header.sequence != sequence:
        raise Malformed(f"an answer to call {header.sequence}, not to {sequence}")
    try:
        if header.kind == binary.EXCEPTION:
            raise _refusal(name, reader.last(_APPLICATION_ERROR)[1])
        if header.kind != binary.REPLY or header.name != name:
            raise Malformed(f"an answer to {header.name}, not to {name}")
        values: list[Any] = reader.last(result)
    except (Invalid, TooLarge) as error:
        raise Malformed(error.message) from error
    if values[-1] is not None:
        raise Declared(values[-1])
    return values


def unknown(header: Header) -> bytes:
    """Return the answer to a call that the definition does not have."""
    error = (f"There is no {header.name!r}.", binary.UNKNOWN_METHOD)
    return binary.write(header.name, binary.EXCEPTION, header.sequence, _APPLICATION_ERROR, error)


def bounded(data: bytes) -> bytes:
    """``data``, where it may travel in one frame. Raises TooLarge."""
    if len(data) > FRAME:
        raise TooLarge(
            f"This makes a message of {len(data)} bytes; at most {FRAME} are sent at once. "
            "Ask for less, or send it in parts.",
            bound=FRAME,
        )
    return data


def _refusal(name: str, kind: int | None) -> Exception:
    """Return the error to raise if the other side did not understand the call."""
    if kind == binary.UNKNOWN_METHOD:
        return Declared(NotYet(f"The judicator is of a version without {name}.", field=name))
    return Malformed(f"a TApplicationException of type {kind}")


def _existing(raw: bytes) -> TaskId:
    found = ids.task_id(raw.decode())
    if found is None:
        raise NotFound
    return found


_EXISTING = binary.string(_existing, str.encode)


def _fewer_assignments(orders: Orders) -> Orders | None:
    half = orders.assign[: len(orders.assign) // 2]
    return msgspec.structs.replace(orders, assign=half) if half else None


def _shorter_page(page: Page) -> Page | None:
    half = page.items[: len(page.items) // 2]
    return msgspec.structs.replace(page, items=half, next=half[-1].id) if half else None


def _shorter_list(page: BatchPage) -> BatchPage | None:
    half = page.items[: len(page.items) // 2]
    return BatchPage(items=half, next=half[-1].batch.id) if half else None


class _Line(msgspec.Struct):
    """The fields of a line of results that tell of its task."""

    id: TaskId


_lines = msgspec.json.Decoder(_Line)


def _fewer_lines(results: Results) -> Results | None:
    """Return the first half; the cursor of the next piece is the last task of this one."""
    half = results.lines[: len(results.lines) // 2]
    if not half:
        return None
    return Results(lines=half, next=_lines.decode(half[-1]).id)


_SMALLER: dict[Any, Callable[[Any], Any]] = {
    Orders: _fewer_assignments,
    Page: _shorter_page,
    BatchPage: _shorter_list,
    Results: _fewer_lines,
}


@functools.cache
def method_of(call: RemoteCall) -> Method:
    """Return the Method of a call. Raises AttributeError if its Thrift service lacks it."""
    return Method(call)


def methods_by_name(calls: Iterable[RemoteCall]) -> dict[str, Method]:
    """Return the table in which a server looks up the name in a request."""
    return {call.name: method_of(call) for call in calls}

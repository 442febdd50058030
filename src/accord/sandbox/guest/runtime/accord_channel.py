"""Requests and responses between function tests and their program, over standard input and output.

A side that waits for a response answers the other side's requests, so calls can nest. A response carries
the changes to the containers in its request, so a function can modify its arguments.
"""

from __future__ import annotations

import _thread
import os

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from accord.sandbox.guest.runtime.accord_values import (
        Decoder,
        Encoder,
        list_items,
        replace_items,
    )
else:
    from accord_values import Decoder, Encoder, list_items, replace_items
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from typing import Any

_REQUEST, _RETURN, _RAISE = "request", "return", "raise"
_MAX_HEADER_BYTES = 12
"""A message starts with a line that has its size in bytes."""


class ChannelBroken(BaseException):
    """The other side has ended or has sent a malformed message. ``except Exception`` must not hide it."""


class Channel:
    """One side of the connection. It takes over descriptors 0 and 1, and leaves /dev/null as the input.

    Args:
        refer: as for ``Encoder``.
        resolve: as for ``Decoder``.
        perform: takes the items of a request from the other side, and returns the result.
        describe_error: returns the value to send for an exception from ``perform``.
    """

    def __init__(
        self,
        refer: Callable[[Any], tuple[Any, ...]],
        resolve: Callable[..., Any],
        perform: Callable[..., Any],
        describe_error: Callable[[BaseException], Any],
    ) -> None:
        self._refer, self._resolve = refer, resolve
        self._perform, self._describe_error = perform, describe_error
        self._reader = open(os.dup(0), "rb")  # noqa: SIM115, PTH123 - open until the process ends
        self._writer = open(os.dup(1), "wb")  # noqa: SIM115, PTH123 - likewise
        null_fd = os.open(os.devnull, os.O_RDONLY)
        os.dup2(null_fd, 0)
        os.close(null_fd)
        self._lock = _thread.RLock()  # type: ignore[attr-defined,unused-ignore]  # not in every stub
        self.failure: ChannelBroken | None = None
        """Set for good once the connection has failed."""

    def encode(self, *request: Any) -> Encoder:
        """Return a request for ``send`` or ``exchange``. Raises what ``refer`` raises."""
        encoder = Encoder(self._refer)
        encoder.add(request)
        return encoder

    def exchange(self, request: Encoder) -> tuple[bool, Any]:
        """Send a request. Return (True, result) or (False, the error's description). Raises ChannelBroken."""
        with self._lock:
            self.send(request)
            kind, value, containers = self._receive(request.containers)
            while kind == _REQUEST:
                self._answer(value, containers)
                kind, value, containers = self._receive(request.containers)
            return kind == _RETURN, value

    def serve(self) -> None:
        """Answer requests until that raises ChannelBroken."""
        while True:
            self._answer(*self._receive(())[1:])

    def send(self, message: Encoder, kind: str = _REQUEST) -> None:
        """Send a message without waiting for a response. Raises ChannelBroken."""
        if self.failure is not None:
            raise self.failure
        data = "\n".join([kind, *message.tokens]).encode("utf-8", "surrogatepass")
        try:
            self._writer.write(b"%d\n" % len(data))
            self._writer.write(data)
            self._writer.flush()
        except OSError:
            raise self._fail("ended") from None

    def _fail(self, reason: str) -> ChannelBroken:
        self.failure = ChannelBroken(f"the program {reason}")
        return self.failure

    def _receive(self, sent_containers: Sequence[Any]) -> tuple[str, Any, list[Any]]:
        """Return the next message's kind, value and containers. Applies the changes of a response."""
        header = self._reader.readline(_MAX_HEADER_BYTES)
        if not header:
            raise self._fail("ended")
        try:
            data = self._reader.read(max(0, int(header)))
            kind, *tokens = data.decode("utf-8", "surrogatepass").split("\n")
            decoder = Decoder(tokens, self._resolve, () if kind == _REQUEST else sent_containers)
            value = decoder.read()
            if kind != _REQUEST:
                for number, items in decoder.read():
                    replace_items(sent_containers[number], items)
        except Exception:  # noqa: BLE001 - the bytes are untrusted, and may cause any error
            raise self._fail("sent something that cannot be read") from None
        return kind, value, decoder.containers

    def _answer(self, request: Any, containers: list[Any]) -> None:
        before = [list_items(container) for container in containers]

        def encode_response(value: Any) -> Encoder:
            encoder = Encoder(self._refer, containers)
            encoder.add(value)
            after = enumerate(map(list_items, containers))
            encoder.add(tuple([(n, tuple(new)) for n, new in after if _differ(before[n], new)]))
            return encoder

        try:
            kind, response = _RETURN, encode_response(self._perform(*request))
        except ChannelBroken:
            raise
        except BaseException as error:  # noqa: BLE001 - the other side raises it
            kind, response = _RAISE, encode_response(self._describe_error(error))
        self.send(response, kind)


def _differ(old: list[Any], new: list[Any]) -> bool:
    """Compare by identity, because 1 == True, and because ``==`` could run any code."""
    if len(old) == len(new) == 1 and type(old[0]) is type(new[0]) is bytes:  # an array's data
        return old != new
    return list(map(id, old)) != list(map(id, new))

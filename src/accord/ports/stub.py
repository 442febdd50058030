"""Stubs: objects that implement remote Protocols by sending each call to a channel."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, Self

from accord.ports.calls import Channel, RemoteCall, remote_calls_of
from accord.ports.judicator import Judicator


class Stub:
    """The base of all stubs. A subclass inherits remote Protocols, and gets a method for each call.

    mypy checks callers against the Protocols. It does not see the generated methods, so it considers a
    subclass abstract and rejects calls of its constructor. ``for_channel`` avoids that.
    """

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        for call in remote_calls_of(cls):
            if getattr(cls, call.name) is call.method:
                setattr(cls, call.name, _make_forwarder(call))

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    @classmethod
    def for_channel(cls, channel: Channel) -> Self:
        """Return a stub that sends its calls to ``channel``."""
        return cls(channel)

    @property
    def channel(self) -> Channel:
        """The channel that carries the calls."""
        return self._channel


def _make_forwarder(call: RemoteCall) -> Callable[..., Any]:
    signature = inspect.signature(call.method)
    argument_count = len(signature.parameters) - 1

    def forward(stub: Stub, /, *args: Any, **kwargs: Any) -> Any:
        if len(args) == argument_count and not kwargs:  # the usual case, and binding is slow
            return stub.channel.send(call, args)

        # A channel takes every argument by position, including those with a default.
        bound = signature.bind(stub, *args, **kwargs)
        bound.apply_defaults()
        return stub.channel.send(call, bound.args[1:])

    return forward


class JudicatorStub(Stub, Judicator):
    """Sends the calls of Accord's core, as opposed to those of its apps, to a judicator."""

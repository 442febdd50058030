"""Observed calls mean what plain ones do, and tell how they went; a judicator that knows none is asked
plainly.
"""

from __future__ import annotations

import socket
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from thriftpy2.thrift import TApplicationException

from accord.clock import SystemClock
from accord.core.model.errors import Invalid, NotFound
from accord.ports.tracing import Call
from accord.rpc.binary import CALL, EXCEPTION, UNKNOWN_METHOD
from accord.rpc.codec import WIRE
from accord.rpc.dispatch import answer
from accord.rpc.methods import unknown
from accord.rpc.tracing import NAME, CallObserver, ObservedPool
from tests.integration.rpc.test_client import peer
from tests.support.builders import a_task_id
from tests.support.served import PONG, Scripted, framed, remote, serving
from tests.support.thrift_library import read, write
from tests.support.wire import METHODS, parse

WATCH = CallObserver(SystemClock())


def observed(call: bytes) -> bytes:
    """A call that is observed, as a message."""
    return write(NAME, CALL, 7, WIRE.Observer.observe_args(call=call))


def told(message: bytes) -> Any:
    """What the answer to it holds."""
    header, found = read(answer(Scripted(), parse(message), WATCH), WIRE.Observer.observe_result())
    assert header[0] == NAME
    return found


def test_a_result_and_an_error_are_those_of_a_plain_call():
    def explain(_: object) -> str:
        raise NotFound

    calls: list[Call] = []
    with (
        serving(Scripted(explain=explain)) as server,
        remote(server.address, pool=partial(ObservedPool, SystemClock(), calls.append)) as client,
    ):
        assert client.ping() == PONG
        with pytest.raises(NotFound):
            client.explain(a_task_id())
    ping, explained = calls
    assert (ping.name, ping.address, ping.result) == ("ping", server.address, PONG)
    assert not ping.error
    assert not ping.traceback
    assert explained.error
    assert "in explain" in explained.traceback


def test_a_judicator_that_knows_none_is_asked_plainly():
    def older(sock: socket.socket, name: bytes, sequence: int) -> None:
        header = SimpleNamespace(name=name.decode(), sequence=sequence)
        known = name == b"ping"
        sock.sendall(framed(METHODS["ping"].reply(sequence, PONG) if known else unknown(header)))  # type: ignore[arg-type]  # as a Header

    calls: list[Call] = []
    pool = partial(ObservedPool, SystemClock(), calls.append)
    with peer(older) as other, remote(other.address, pool=pool) as client:
        assert client.ping() == PONG
    assert other.requests == [NAME, "ping"]
    assert [(call.name, call.inside, call.error) for call in calls] == [("ping", None, "")]


def test_a_call_is_observed_once_however_deep_it_is_wrapped():
    once = observed(METHODS["ping"].request(7, []))
    assert METHODS["ping"].response(told(once).success.answer, 7) == PONG
    header, error = read(told(observed(once)).success.answer, TApplicationException())
    assert (header[1], error.type) == (EXCEPTION, UNKNOWN_METHOD)


def test_what_holds_no_call_is_refused():
    message = write(NAME, CALL, 7, WIRE.Observer.observe_args())
    assert told(message).fault.code == Invalid.code

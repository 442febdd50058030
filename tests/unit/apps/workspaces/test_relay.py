"""Relaying calls to executors."""

from functools import partial

from accord.apps.workspaces.judicator.relay import Relay
from accord.apps.workspaces.protocol import Call, Host, Outcome
from accord.clock import call_in_thread
from tests.support.clock import FakeClock


def test_a_call_stops_waiting_once_its_executor_is_absent():
    relay = Relay(clock := FakeClock(), dict, lambda _: None)
    host = Host(name="e", session="s", architecture="", cores=1, max_memory=1, free_memory=1)
    relay.poll_calls("e", host, 0.0)
    clock.advance(4.0)
    call = Call(id="c", executor="e", session="s", workspace="w", generation=1, operation=b"")
    reply = call_in_thread(partial(relay.relay_call, call, 4.0))
    clock.wait_for_waiters()
    assert clock.deadlines() == [1.0]
    clock.advance(1.0)
    assert reply.result().outcome is Outcome.NOT_STARTED

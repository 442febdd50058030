"""Relaying calls to executors."""

from functools import partial

from accord.apps.workspaces.judicator.relay import Relay
from accord.apps.workspaces.protocol import Call, CallState, Host
from accord.clock import call_in_thread
from accord.core.model.errors import Unavailable
from accord.ports.calls import HandlerChannel
from tests.support.clock import FakeClock

HOST = Host(name="e", session="s", max_memory=1)
CALL = Call(id="c", executor="e", session="s", workspace="w", generation=1, operation=b"")


def test_a_call_stops_waiting_once_its_executor_is_absent():
    relay = Relay(clock := FakeClock(), dict, lambda _: None)
    relay.poll_calls("e", HOST, 0.0)
    clock.advance(4.0)
    reply = call_in_thread(partial(relay.relay_call, CALL, 4.0))
    clock.wait_for_waiters()
    assert clock.deadlines() == [1.0]
    clock.advance(1.0)
    assert reply.result().outcome is CallState.NOT_STARTED


class FailingRelay(Relay):
    is_failing = False

    def list_hosts(self):
        if self.is_failing:
            raise Unavailable
        return super().list_hosts()

    def deliver_call(self, *_):
        raise Unavailable(done="unknown")


def test_a_judicator_keeps_its_executors_if_one_answer_is_missing():
    peer = FailingRelay(clock := FakeClock(), dict, lambda _: None)
    relay = Relay(clock, partial(dict, peer=HandlerChannel([peer])), lambda _: None)
    peer.poll_calls("e", HOST, 0.0)
    assert relay.has_session("e", "s")
    peer.is_failing = True
    clock.advance(1.0)
    assert relay.has_session("e", "s")
    clock.advance(2.0)
    assert not relay.has_session("e", "s")


def test_a_call_does_not_follow_an_old_route():
    peer = FailingRelay(clock := FakeClock(), dict, lambda _: None)
    relay = Relay(clock, partial(dict, peer=HandlerChannel([peer])), lambda _: None)
    peer.poll_calls("e", HOST, 0.0)
    assert relay.has_session("e", "s")
    peer.is_failing = True
    clock.advance(3.0)
    assert relay.relay_call(CALL, 0.0).outcome is CallState.NOT_STARTED

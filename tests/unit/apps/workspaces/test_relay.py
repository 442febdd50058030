"""Relaying calls to executors."""

from contextlib import closing
from functools import partial

from msgspec.structs import replace

from accord.apps.workspaces.judicator.relay import Relay
from accord.apps.workspaces.protocol import Call, CallState, Host
from accord.core.model.errors import Unavailable
from accord.ports.calls import HandlerChannel
from accord.system.clock import call_in_thread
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


def test_a_call_expires_by_the_clock_of_its_executor():
    with closing(Relay(clock := FakeClock(), dict, lambda _: None)) as relay:
        relay.poll_calls("e", replace(HOST, sent_at=1000.0), 0.0)
        clock.advance(1.0)
        call_in_thread(partial(relay.relay_call, CALL, 2.0))
        clock.wait_for_waiters()
        assert relay.poll_calls("e", HOST, 0.0).items[0].expires_at == 1003.0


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


def queue_large_calls(relay, clock, owners):
    """Send a call of 3 MiB for each owner, and return once all of them wait."""
    calls = [replace(CALL, id=name, workspace=name, operation=bytes(3 << 20)) for name in owners]
    relay.poll_calls("e", HOST, 0.0)
    for call in calls:
        call_in_thread(partial(relay.relay_call, call, 4.0))
    clock.wait_for_waiters(len(calls))
    return calls


def test_the_waiting_calls_of_a_user_are_limited_in_bytes():
    with closing(Relay(clock := FakeClock(), dict, lambda _: None)) as relay:
        (call,) = queue_large_calls(relay, clock, ["ann"])
        assert "Send less" in relay.relay_call(replace(call, id="2"), 0.0).message
        assert not relay.relay_call(replace(call, id="3", operation=b"small"), 0.0).message
        for _ in range(2):
            assert not relay.relay_call(replace(call, id="4", workspace="bob"), 0.0).message


def test_the_calls_of_one_poll_fit_into_a_message():
    with closing(Relay(clock := FakeClock(), dict, lambda _: None)) as relay:
        queue_large_calls(relay, clock, ["ann", "bob", "cy"])
        assert [len(relay.poll_calls("e", HOST, 0.0).items) for _ in range(3)] == [1, 1, 1]

"""Relaying calls to executors."""

from concurrent.futures import Future
from contextlib import closing
from functools import partial

import pytest
from msgspec.structs import replace

from accord.apps.workspaces.judicator.relay import Relay
from accord.apps.workspaces.protocol import Call, CallState, Host, Reply
from accord.core.model.errors import Unavailable
from accord.ports.calls import HandlerChannel
from accord.system.clock import call_in_thread
from tests.support.clock import FakeClock
from tests.support.waiting import poll_until

HOST = Host(name="e", session="s", max_memory=1)
CALL = Call(id="c", executor="e", session="s", workspace="w", generation=1, operation=b"")


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def relay(clock):
    with closing(Relay(clock, dict, lambda _: None)) as opened:
        opened.poll_calls("e", HOST, 0.0)
        yield opened


def test_a_call_stops_waiting_once_its_executor_is_absent(relay, clock):
    clock.advance(4.0)
    reply = relay.begin_relay_call(CALL, 30.0)
    poll_until(lambda: clock.deadlines() == [1.0])
    clock.advance(1.0)
    assert reply.result().outcome is CallState.NOT_STARTED


def test_a_call_expires_by_the_clock_of_its_executor(relay, clock):
    relay.poll_calls("e", replace(HOST, sent_at=1000.0), 0.0)
    clock.advance(1.0)
    relay.begin_relay_call(CALL, 2.0)
    assert relay.poll_calls("e", HOST, 0.0).items[0].expires_at == 1003.0


def test_a_long_call_ends_as_soon_as_its_executor_does_not_have_it(relay):
    lost, kept = (relay.begin_relay_call(replace(CALL, id=name), 30.0) for name in ("lost", "kept"))
    relay.poll_calls("e", HOST, 0.0)
    queued = relay.begin_relay_call(CALL, 30.0)

    relay.poll_calls("e", replace(HOST, open_calls=frozenset({"kept"})), 0.0)

    assert lost.result(0).outcome is CallState.PENDING
    assert (kept.done(), queued.done()) == (False, False)


def test_a_reply_reaches_every_attempt_of_its_call(relay):
    attempts = [relay.begin_relay_call(CALL, 4.0) for _ in range(2)]
    relay.send_reply("e", reply := Reply(id="c", outcome=CallState.DONE))
    assert [attempt.result(0) for attempt in attempts] == [reply, reply]


def test_a_call_is_forwarded_to_the_judicator_that_its_executor_polls(relay, clock):
    other = Relay(clock, partial(dict, peer=HandlerChannel([relay])), lambda _: None)
    forwarded = call_in_thread(partial(other.relay_call, CALL, 4.0))

    assert relay.poll_calls("e", HOST, 3.0).items[0].id == "c"
    relay.send_reply("e", reply := Reply(id="c", outcome=CallState.DONE))
    assert forwarded.result() == reply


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


def queue_large_calls(relay, owners):
    """Send a call of 3 MiB for each owner."""
    calls = [replace(CALL, id=name, workspace=name, operation=bytes(3 << 20)) for name in owners]
    for call in calls:
        relay.begin_relay_call(call, 4.0)
    return calls


def test_the_waiting_calls_of_a_user_are_limited_in_bytes(relay):
    (call,) = queue_large_calls(relay, ["ann"])
    assert "Send less" in relay.relay_call(replace(call, id="2"), 0.0).message
    assert isinstance(
        relay.begin_relay_call(replace(call, id="3", operation=b"small"), 4.0), Future
    )

    relay.send_reply("e", Reply(id="ann", outcome=CallState.DONE))
    for workspace in ("bob", "ann"):
        assert isinstance(relay.begin_relay_call(replace(call, workspace=workspace), 4.0), Future)


def test_the_calls_of_one_poll_fit_into_a_message(relay):
    queue_large_calls(relay, ["ann", "bob", "cy"])
    assert [len(relay.poll_calls("e", HOST, 0.0).items) for _ in range(3)] == [1, 1, 1]

"""An executor starts a call promptly or not at all, and says which."""

import threading
from concurrent.futures import Future
from functools import partial

import pytest

from accord.apps.workspaces.executor.call_ledger import CallLedger
from accord.apps.workspaces.executor.instance import NotStarted
from accord.apps.workspaces.executor.prompt_calls import PromptCalls
from accord.apps.workspaces.protocol import Call, CallState, Reply
from accord.system.clock import call_in_thread
from tests.support.clock import FakeClock

RELAY_WAIT_SECONDS = 4.0


class Executor:
    """Has one call, which waits for ``is_prepared`` before its effect, and for ``may_end`` after it."""

    def __init__(self):
        self.clock = FakeClock()
        self.is_prepared, self.may_end = threading.Event(), threading.Event()
        self.may_end.set()
        self.outcome = CallState.DONE
        self.effect_count = 0
        self.threads: list[Future[None]] = []
        self._calls = PromptCalls(
            CallLedger(self.clock), self.clock, lambda run: self.threads.append(call_in_thread(run))
        )

    def _perform(self, begin):
        # A wait for an event that is set would count as a waiter for a moment, and let the time pass.
        if not self.is_prepared.is_set():
            self.clock.wait_event(self.is_prepared, None)

        if self.outcome is CallState.DONE:
            try:
                begin()
            except NotStarted:
                return Reply(id="c", outcome=CallState.NOT_STARTED)
            self.effect_count += 1
        self.clock.wait_event(self.may_end, None)
        return Reply(id="c", outcome=self.outcome)

    def send(self, seconds_left=RELAY_WAIT_SECONDS):
        expires_at = self.clock.monotonic() + seconds_left
        call = Call(
            id="c",
            executor="e",
            session="s",
            workspace="w",
            generation=1,
            operation=b"",
            expires_at=expires_at,
        )
        return call_in_thread(partial(self._calls.attempt, call, self._perform, lambda: "Pulling."))

    def send_and_wait(self, seconds_left=RELAY_WAIT_SECONDS):
        """Return the reply to an attempt whose call is stuck."""
        reply = self.send(seconds_left)
        self.clock.wait_for_waiters(2)
        self.clock.advance(seconds_left / 2)
        return reply.result()

    def finish_preparations(self):
        self.is_prepared.set()
        self.threads[-1].result()


@pytest.fixture
def executor():
    return Executor()


def test_a_prepared_call_needs_one_attempt(executor):
    executor.is_prepared.set()
    assert executor.send().result().outcome is CallState.DONE


@pytest.mark.parametrize("seconds_left", [RELAY_WAIT_SECONDS, 0.2])
def test_a_call_that_was_answered_as_not_started_starts_only_if_sent_again(executor, seconds_left):
    reply = executor.send_and_wait(seconds_left)
    assert (reply.outcome, reply.message) == (CallState.NOT_STARTED, "Pulling.")

    executor.finish_preparations()
    assert executor.effect_count == 0
    assert executor.send().result().outcome is CallState.DONE


def test_a_call_that_has_waited_goes_back_to_its_gateway_because_its_client_may_be_gone(executor):
    reply = executor.send()
    executor.clock.wait_for_waiters(2)
    executor.clock.advance(1.0)

    executor.finish_preparations()
    assert (reply.result().outcome, executor.effect_count) == (CallState.NOT_STARTED, 0)


def test_a_call_that_arrives_after_its_expiry_does_not_start(executor):
    executor.is_prepared.set()
    assert executor.send(-1.0).result().outcome is CallState.NOT_STARTED

    executor.finish_preparations()
    assert executor.effect_count == 0


def test_attempts_share_a_thread_whose_failure_the_next_one_learns(executor):
    for _ in range(3):
        executor.send_and_wait()
    assert len(executor.threads) == 1

    executor.outcome = CallState.FAILED
    executor.finish_preparations()
    executor.outcome = CallState.DONE
    assert executor.send().result().outcome is CallState.FAILED


def test_a_call_that_has_begun_says_so_and_is_not_repeated(executor):
    executor.is_prepared.set()
    executor.may_end.clear()
    reply = executor.send_and_wait()
    assert (reply.outcome, reply.has_begun) == (CallState.PENDING, True)

    executor.may_end.set()
    assert (executor.send().result().outcome, executor.effect_count) == (CallState.DONE, 1)

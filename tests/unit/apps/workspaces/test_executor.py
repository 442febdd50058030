"""The parts of an executor that need no container: calls, output, and each user's share."""

import os
import threading
from contextlib import ExitStack
from functools import partial

import pytest

from accord.apps.workspaces.executor.call_ledger import CallLedger
from accord.apps.workspaces.executor.host import _start_thread
from accord.apps.workspaces.executor.shares import CorePool, SharedPool, WorkspaceDescriptors
from accord.apps.workspaces.fair_semaphore import FairSemaphore
from accord.apps.workspaces.protocol import CallState, NoRoom, Reply
from accord.core.model.errors import Unavailable
from accord.system.clock import call_in_thread
from tests.support.clock import FakeClock

DONE = Reply(id="c", outcome=CallState.DONE, result=bytes(1 << 20))


@pytest.fixture
def perform_once():
    return partial(CallLedger(FakeClock()).perform_once, is_repeatable=False)


def test_a_repeated_call_gets_the_first_reply(perform_once):
    perform_once("c", lambda: DONE)
    assert perform_once("c", pytest.fail) is DONE


def test_a_call_that_is_still_running_is_not_started_again(perform_once):
    assert perform_once("c", lambda: perform_once("c", pytest.fail) or DONE) is DONE


def test_a_call_is_not_repeated_after_other_replies_have_displaced_its_own(perform_once):
    for number in range(20):
        perform_once(str(number), lambda: DONE)
    assert perform_once("0", pytest.fail).outcome is CallState.FAILED


def test_a_call_that_has_not_started_can_be_sent_again(perform_once):
    perform_once("c", lambda: Reply(id="c", outcome=CallState.NOT_STARTED))
    assert perform_once("c", lambda: DONE) is DONE


def test_one_user_always_leaves_room_for_another():
    pool = SharedPool("memory", 100, 0.75)
    with pool.reserve("ann", 75):
        with pytest.raises(Unavailable, match="your share"), pool.reserve("ann", 1):
            pytest.fail("it was reserved")
        with pool.reserve("bob", 18):
            assert pool.list_reserved() == {"ann": 75, "bob": 18}
    assert pool.list_reserved() == {}


def test_an_admitted_workspace_can_work_although_all_descriptors_are_reserved():
    descriptors = WorkspaceDescriptors(SharedPool("file descriptors", 0, 1.0), "ann")
    for _ in range(2):
        with ExitStack() as stack:
            for _ in ("idle command", "command", "transfer"):
                stack.enter_context(descriptors.reserve_process())
            stack.enter_context(descriptors.reserve_connection())

            with pytest.raises(NoRoom):
                stack.enter_context(descriptors.reserve_process())


def test_a_call_is_remembered_for_as_long_as_it_is_repeated():
    ledger = CallLedger(clock := FakeClock())
    ledger.perform_once("c", lambda: DONE, is_repeatable=False)
    for _ in range(10):
        clock.advance(100)
        assert ledger.perform_once("c", pytest.fail, is_repeatable=False)


@pytest.mark.requires("two CPUs")
def test_a_workspace_gets_the_least_used_core():
    pool = CorePool()
    with pool.reserve(1) as first:
        for _ in os.sched_getaffinity(0):
            with pool.reserve(1) as second:
                assert second != first


def test_work_is_not_dropped_when_no_thread_can_start(monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    _start_thread((done := threading.Event()).set)
    assert done.is_set()


def test_a_released_permit_goes_to_the_longest_waiter():
    permits, order = FairSemaphore(1, clock := FakeClock()), []

    def enter(number):
        with permits:
            order.append(number)

    with permits:
        for number in (1, 2):
            call_in_thread(partial(enter, number))
            clock.wait_for_waiters(number)
    enter(3)
    assert order == [1, 2, 3]

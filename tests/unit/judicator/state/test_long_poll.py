"""Which long polls are woken by which events. Uses no threads: a wake-up that is already set does not
block.
"""

from __future__ import annotations

import weakref

import pytest

from accord.core.model.errors import NotRegistered, Superseded
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId
from accord.core.scheduling.matching import Resources
from accord.judicator.state.executor_sessions import ExecutorSession
from accord.judicator.state.long_poll import LongPoll, PollRegistry, WaitOutcome, WatchRegistry
from tests.support.clock import FakeClock

NOW = 0.0
"""The time of a clock that never advances, so a wait until then returns at once."""


def make_session(name: str = "e1") -> ExecutorSession:
    return ExecutorSession(ExecutorName(name), RegistrationId("s1"))


def enter(polls: PollRegistry, name: str = "e1", vacant: int = 1, fits: str = "c") -> LongPoll:
    sizes = {class_: Resources(len(class_), 0) for class_ in fits.split()}
    poll = polls.register(make_session(name), Resources(vacant, 0), sizes.get)
    polls.consume_flags(poll)  # its first check
    return poll


@pytest.fixture
def polls(monkeypatch: pytest.MonkeyPatch) -> PollRegistry:
    # No thread is there to leave.
    monkeypatch.setattr("accord.judicator.state.long_poll.PREDECESSOR_TIMEOUT_SECONDS", 0.0)
    return PollRegistry(FakeClock())


def test_wake_up_before_the_wait_is_not_lost(polls: PollRegistry) -> None:
    poll = enter(polls)
    assert polls.wait(poll, NOW) is WaitOutcome.TIMED_OUT
    polls.offer("c")
    assert polls.wait(poll, NOW) is WaitOutcome.FLAGGED
    polls.consume_flags(poll)
    assert polls.wait(poll, NOW) is WaitOutcome.TIMED_OUT
    polls.request_reconcile([ExecutorName("e1")])
    assert polls.wait(poll, NOW) is WaitOutcome.FLAGGED


def test_work_is_offered_to_matching_polls_up_to_their_vacancy(polls: PollRegistry) -> None:
    other, first, second = (
        enter(polls, "other", 9, "d"),
        enter(polls, "first", 2),
        enter(polls, "second", 2),
    )
    marks = []
    for _ in range(5):
        polls.offer("c")
        marks.append([len(p.promised_queues) for p in (other, first, second)])
    assert marks == [[0, 1, 0], [0, 2, 0], [0, 2, 1], [0, 2, 2], [0, 2, 2]]


def test_offers_do_not_exceed_capacity(polls: PollRegistry) -> None:
    first, second = enter(polls, "first", 3, "ww c"), enter(polls, "second", 3, "ww c")
    for class_ in ("ww", "ww", "c", "c"):
        polls.offer(class_)
    assert (first.promised_queues, second.promised_queues) == (["ww", "c"], ["ww", "c"])


def test_unclaimed_offer_moves_to_another_poll(polls: PollRegistry) -> None:
    first, second = enter(polls, "first"), enter(polls, "second")
    polls.offer("c")
    polls.unregister(first)
    assert second.promised_queues == ["c"]


def test_unclaimed_offer_moves_only_to_a_matching_poll(polls: PollRegistry) -> None:
    first = enter(polls, "first")
    other, second = enter(polls, "other", 9, "d"), enter(polls, "second")
    polls.offer("c")
    polls.unregister(first)
    assert (other.promised_queues, second.promised_queues) == ([], ["c"])


def test_work_that_was_passed_on_is_not_offered_to_those_who_tried(polls: PollRegistry) -> None:
    first, second, third = (enter(polls, name) for name in ("first", "second", "third"))
    polls.offer("c", frozenset({first.executor, second.executor}))
    assert (first.promised_queues, second.promised_queues, third.promised_queues) == ([], [], ["c"])
    assert polls.consume_flags(third) == (False, frozenset({first.executor, second.executor}))


def test_ended_poll_raises_the_reason(polls: PollRegistry) -> None:
    older = enter(polls)
    newer = enter(polls)
    with pytest.raises(Superseded):
        polls.consume_flags(older)
    polls.abort(newer.executor, NotRegistered())
    with pytest.raises(NotRegistered):
        polls.consume_flags(newer)


def test_ending_spares_the_excepted_session(polls: PollRegistry) -> None:
    poll = enter(polls)
    polls.abort(poll.executor, Superseded(), except_session=poll.session)
    polls.consume_flags(poll)


def test_leaving_does_not_remove_the_successor(polls: PollRegistry) -> None:
    older = enter(polls)
    newer = enter(polls)
    polls.unregister(older)
    polls.offer("c")
    assert newer.promised_queues == ["c"]


def test_close_ends_current_and_future_polls(polls: PollRegistry) -> None:
    polls.close()
    assert polls.wait(enter(polls), 100.0) is WaitOutcome.TIMED_OUT


def test_update_wakes_only_the_watchers_of_that_task() -> None:
    watchers = WatchRegistry(FakeClock())
    mine, other = TaskId("mine"), TaskId("other")
    with (
        watchers.watch(mine, 5) as first,
        watchers.watch(mine, 5) as second,
        watchers.watch(other, 5) as third,
    ):
        watchers.wake([mine])
        assert (first.event.is_set(), second.event.is_set()) == (True, True)
        assert not third.event.is_set()
        assert first.wait()  # news that came before the wait is not lost


def test_finished_watch_leaves_no_entry() -> None:
    class Id(str):
        """Unlike str, it can be referenced weakly."""

    watchers, target = WatchRegistry(FakeClock()), Id("mine")
    reference = weakref.ref(target)
    with watchers.watch(target, 5):
        del target
    assert reference() is None


def test_idle_slots_get_work_before_prefetching_ones(polls: PollRegistry) -> None:
    busy = enter(polls, "busy", 9)
    idle = polls.register(
        make_session("idle"), Resources(9, 0), {"c": Resources(1, 0)}.get, idle_slots=2
    )
    polls.offer("c", count=3)
    assert (len(idle.promised_queues), len(busy.promised_queues)) == (2, 1)

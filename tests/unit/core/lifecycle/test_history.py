"""What became of a task's runs, in order and with reasons, and where its time went."""

from __future__ import annotations

import pytest

from accord.core.lifecycle.history import Spent, spent, story
from accord.core.model.replica import Outcome, Validity
from tests.support.builders import NOW, a_replica, a_result, a_step_result, a_task, over, sent


def test_each_run_is_told_of_by_who_had_it_when_what_became_of_it_and_why():
    lost = over(0, Outcome.NO_REPLY, sent_time=NOW + 1, over_time=NOW + 20, received_time=NOW + 30)
    failed = over(1, Outcome.CLIENT_ERROR, executor="e2", sent_time=NOW + 21, over_time=NOW + 22)
    good = over(2, executor="e3", since=NOW + 23, sent_time=NOW + 24, over_time=NOW + 25)
    task = a_task(add_time=NOW, replicas=(lost, failed, good), canonical=2)
    told = [(e.time - NOW, e.replica, e.executor, e.event) for e in story(task)]
    assert told == [
        (0, 0, "e1", "ready"),
        (0, 1, "e2", "ready"),
        (1, 0, "e1", "sent"),
        (20, 0, "e1", "no_reply"),
        (21, 1, "e2", "sent"),
        (22, 1, "e2", "client_error"),
        (23, 2, "e3", "ready"),
        (24, 2, "e3", "sent"),
        (25, 2, "e3", "success"),
        (30, 0, "e1", "late"),
    ]
    why = {(e.replica, e.event): e.why for e in story(task)}
    assert why[0, "no_reply"] == "lost: The executor did not report in time."
    assert why[1, "client_error"] == "internal_fail: The disk is full."
    assert why[2, "success"].endswith("exit code 0, after 500 ms. It is the result of the task.")


@pytest.mark.parametrize("outcome", Outcome)
def test_every_outcome_has_its_reason(outcome):
    replica = over(0, outcome, message="")
    last = story(a_task(replicas=(replica,)))[-1]
    assert last.event == outcome
    assert last.why


def test_what_was_made_of_a_result_is_told():
    told = {story(a_task(replicas=(over(0, validity=validity),)))[-1].why for validity in Validity}
    assert len(told) == len(Validity)


def test_what_is_to_come_is_told_too():
    held = a_replica(1, not_before=NOW + 60)
    events = story(a_task(replicas=(over(0, Outcome.CLIENT_ERROR), held)))
    assert (events[-1].event, events[-1].time) == ("held", NOW + 60)


def test_the_parts_of_a_done_task_s_time_add_up():
    failed = over(0, Outcome.CLIENT_ERROR, sent_time=NOW + 2, over_time=NOW + 3)
    result = a_result(
        fetch_time=0.5, compile=a_step_result(wall_time=4.0), execute=a_step_result(wall_time=1.0)
    )
    good = over(1, sent_time=NOW + 5, over_time=NOW + 12, result=result)
    task = a_task(add_time=NOW, done_time=NOW + 13, replicas=(failed, good), canonical=1)
    assert spent(task) == Spent(
        waiting=2, earlier=3, fetching=0.5, compiling=4, running=1, validating=2.5, total=13
    )


def test_what_was_compiled_before_took_no_time():
    result = a_result(compile=a_step_result(wall_time=4.0, cached=True))
    task = a_task(replicas=(over(0, result=result),), canonical=0, done_time=NOW + 1)
    assert spent(task).compiling == 0


def test_of_a_task_that_waits_or_runs_only_what_is_known_is_told():
    assert spent(a_task(replicas=(a_replica(),))) == Spent()
    running = spent(a_task(add_time=NOW - 1, replicas=(sent(sent_time=NOW),)))
    assert running == Spent(waiting=1, earlier=0)

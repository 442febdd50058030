"""A task's event history with reasons, and the breakdown of its time."""

from __future__ import annotations

import pytest

from accord.core.lifecycle.history import TimeBreakdown, time_breakdown, timeline
from accord.core.model.replica import Outcome, Validity
from tests.support.builders import (
    NOW,
    make_finished_replica,
    make_replica,
    make_result,
    make_sent_replica,
    make_step_result,
    make_task,
)


def test_history_lists_time_executor_event_and_reason_for_each_replica():
    lost = make_finished_replica(
        0, Outcome.NO_REPLY, sent_time=NOW + 1, over_time=NOW + 20, received_time=NOW + 30
    )
    failed = make_finished_replica(
        1, Outcome.CLIENT_ERROR, executor="e2", sent_time=NOW + 21, over_time=NOW + 22
    )
    good = make_finished_replica(
        2, executor="e3", ready_time=NOW + 23, sent_time=NOW + 24, over_time=NOW + 25
    )
    task = make_task(add_time=NOW, replicas=(lost, failed, good), canonical=2)

    events = [(e.time - NOW, e.replica, e.executor, e.event) for e in timeline(task)]
    assert events == [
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

    reasons = {(e.replica, e.event): e.description for e in timeline(task)}
    assert reasons[0, "no_reply"] == "lost: The executor did not report in time."
    assert reasons[1, "client_error"] == "internal_fail: The disk is full."
    assert reasons[2, "success"].endswith(
        "exit code 0, after 500 ms. It is the result of the task."
    )


@pytest.mark.parametrize("outcome", Outcome)
def test_every_outcome_has_its_reason(outcome):
    replica = make_finished_replica(0, outcome, message="")
    last = timeline(make_task(replicas=(replica,)))[-1]
    assert last.event == outcome
    assert last.description


def test_each_validity_has_a_distinct_reason():
    reasons = {
        timeline(make_task(replicas=(make_finished_replica(0, validity=validity),)))[-1].description
        for validity in Validity
    }
    assert len(reasons) == len(Validity)


def test_history_includes_a_future_backoff():
    held = make_replica(1, not_before=NOW + 60)
    events = timeline(make_task(replicas=(make_finished_replica(0, Outcome.CLIENT_ERROR), held)))
    assert (events[-1].event, events[-1].time) == ("held", NOW + 60)


def test_time_breakdown_of_a_finished_task_adds_up():
    failed = make_finished_replica(0, Outcome.CLIENT_ERROR, sent_time=NOW + 2, over_time=NOW + 3)
    result = make_result(
        fetch_time=0.5,
        compile=make_step_result(wall_time=4.0),
        execute=make_step_result(wall_time=1.0),
    )
    good = make_finished_replica(1, sent_time=NOW + 5, over_time=NOW + 12, result=result)
    task = make_task(add_time=NOW, done_time=NOW + 13, replicas=(failed, good), canonical=1)
    assert time_breakdown(task) == TimeBreakdown(
        pending=2,
        earlier_attempts=3,
        fetching=0.5,
        compiling=4,
        running=1,
        validating=2.5,
        total=13,
    )


def test_cached_compile_takes_no_time():
    result = make_result(compile=make_step_result(wall_time=4.0, cached=True))
    task = make_task(
        replicas=(make_finished_replica(0, result=result),), canonical=0, done_time=NOW + 1
    )
    assert time_breakdown(task).compiling == 0


def test_time_breakdown_of_an_unfinished_task_is_partial():
    assert time_breakdown(make_task(replicas=(make_replica(),))) == TimeBreakdown()
    running = time_breakdown(
        make_task(add_time=NOW - 1, replicas=(make_sent_replica(sent_time=NOW),))
    )
    assert running == TimeBreakdown(pending=1, earlier_attempts=0)

"""The first page of the website draws the runs of the last minute, however many there are."""

from __future__ import annotations

import msgspec
import pytest

from accord.core.model.replica import Outcome, ReplicaState
from accord.core.model.result import Verdict
from accord.core.scheduling.activity import WINDOW, Ended
from accord.judicator.state.recent_runs import RecentRuns
from tests.support.builders import (
    NOW,
    a_result,
    a_step_result,
    a_task,
    a_task_id,
    an_executor,
    sent,
)

replace = msgspec.structs.replace


def run(recent: RecentRuns, number: int, end: float, seconds: float, verdict: Verdict) -> None:
    """Let a run be sent, and end at that time."""
    sent_to = sent(sent_time=end - seconds)
    running = a_task(id=a_task_id(number), replicas=(sent_to,))
    result = a_result(verdict=verdict, execute=a_step_result(wall_time=seconds))
    over = replace(
        sent_to, state=ReplicaState.OVER, outcome=Outcome.SUCCESS, result=result, over_time=end
    )
    recent.learn(a_task(id=running.id), running, end - seconds)
    recent.learn(running, replace(running, replicas=(over,)), end)


def test_a_thousand_short_runs_are_a_few_bars_and_long_ones_stay_apart() -> None:
    recent = RecentRuns(lambda _: None, lambda *_: None)
    for number in range(1, 1001):
        run(recent, number, NOW + number / 50, 0.01, Verdict.OK)
    run(recent, 1001, NOW + 23, 2.0, Verdict.WRONG_ANSWER)
    run(recent, 1002, NOW + 26, 2.0, Verdict.WRONG_ANSWER)
    found = recent.read(NOW + 26).runs
    assert len(found) < 10
    assert sum(one.number for one in found if one.kind is Ended.SUCCESS) == 1000
    assert [one.number for one in found if one.kind is Ended.FAILED] == [1, 1]
    assert recent.read(NOW + 26 + WINDOW).runs == ()


def test_short_runs_without_a_pause_count_only_for_a_minute() -> None:
    recent = RecentRuns(lambda _: None, lambda *_: None)
    for number in range(1, 901):
        run(recent, number, NOW + number / 5, 0.1, Verdict.OK)
    found = recent.read(NOW + 180).runs
    assert sum(one.number for one in found) == pytest.approx(300, rel=0.06)


def test_too_many_bars_become_sums_that_keep_their_number_and_time() -> None:
    executor = an_executor()
    large = replace(executor, info=replace(executor.info, slots=40))
    recent = RecentRuns(lambda _: large, lambda *_: None)
    for number in range(1, 1501):
        run(recent, number, NOW + number / 30, 1.0, Verdict.OK)
    found = recent.read(NOW + 50)
    assert len(found.runs) + len(found.sums) <= 60
    assert sum(one.number for one in found.sums) == 1500
    assert sum(one.seconds for one in found.sums) == pytest.approx(1500)

"""The counts for the activity chart outlive a judicator, and stay small."""

from __future__ import annotations

from accord.core.model.replica import Outcome
from accord.core.scheduling.activity import Reruns, RunCategory, merge_last_reruns
from accord.judicator.monitoring.run_history import RunCounter
from tests.support.builders import (
    NOW,
    make_finished_replica,
    make_result,
    make_sent_replica,
    make_task,
)
from tests.support.site import Site, open_site


def test_judicators_add_their_counts_once(site: Site) -> None:
    for counter in (RunCounter(site.store), RunCounter(site.store)):
        counter.count(RunCategory.SUCCESS, NOW)
        counter.run(NOW)
        counter.run(NOW)
        assert counter.unsaved_history(NOW).counts == ()
    assert [entry.count for entry in RunCounter(site.store).stored_history().counts] == [2]


def test_only_a_day_is_kept_and_only_its_last_hour_by_the_minute(site: Site) -> None:
    counter = RunCounter(site.store)
    for minute in range(2 * 1440):
        counter.count(RunCategory.SUCCESS, NOW - 60 * minute)
    counter.run(NOW)
    counts = counter.stored_history().counts
    assert 1440 - 15 <= sum(entry.count for entry in counts) <= 1440
    assert len(counts) <= 60 + 96
    assert {entry.count for entry in counts[-60:]} == {1}


def test_a_judicator_stores_its_counts_when_it_stops(tmp_path) -> None:
    with open_site(tmp_path) as site:
        site.submit(execute={"command": "true"})
        site.executor.finish(site.executor.take(), make_result())
        site.judicator.stop()
        assert [entry.count for entry in RunCounter(site.store).stored_history().counts] == [1]


def finish_after_loss(counter: RunCounter, lost_at: float) -> None:
    """Let the counter see the end of a task that ran again, and a later change of it."""
    lost = make_finished_replica(0, Outcome.NO_REPLY, executor_lost=True, over_time=lost_at)
    replicas = (lost, make_sent_replica(1, ready_time=lost_at, sent_time=lost_at))
    done = make_task(replicas=replicas, done_time=lost_at + 1)
    counter.observe_change(make_task(replicas=replicas), done, lost_at + 1)
    counter.observe_change(done, done, lost_at + 2)


def test_the_reruns_of_the_last_loss_are_kept_for_a_day(site: Site) -> None:
    counter = RunCounter(site.store)
    for lost_at in (NOW - 3600, NOW - 1, NOW):
        finish_after_loss(counter, lost_at)
        counter.run(NOW)

    stored = RunCounter(site.store).stored_history().last_reruns
    assert merge_last_reruns([stored], NOW + 86400) == Reruns(lost_at=NOW)
    assert merge_last_reruns([stored], NOW + 86401) is None

"""Prefetching: how many tasks an executor requests ahead of a free slot, and how long they may wait."""

from __future__ import annotations

import math

import msgspec
import pytest

from accord.core.model.replica import Phase
from accord.core.scheduling.executor import (
    MAX_PREFETCH_PER_SLOT,
    PrefetchController,
)
from accord.executor.job import NEUTRAL_PHASE_DELAY_SECONDS, UNFOLLOWED_INTERVAL_SECONDS
from accord.executor.jobs.dispatcher import RESULT_DELAY_SECONDS, SlotDispatcher
from accord.executor.jobs.outbox import Outbox
from accord.executor.workers.messages import Progress
from accord.ports.reports import ReportResponse
from tests.support.clock import FakeClock
from tests.support.rpc_helpers import make_report
from tests.unit.executor.test_job_table import finished, make_assignment, make_state, take


def test_no_prefetch_until_run_time_and_round_trip_are_known():
    controller = PrefetchController()
    assert not controller.prefetch_per_slot
    controller.record_run(0.0)
    assert not controller.prefetch_per_slot
    controller.record_round_trip(0.1)
    assert controller.prefetch_per_slot


@pytest.mark.parametrize(("run", "ahead"), [(0.19, True), (0.21, False)])
def test_prefetch_starts_for_runs_shorter_than_two_round_trips(run, ahead):
    controller = PrefetchController()
    controller.record_round_trip(0.1)
    controller.record_run(run)
    assert bool(controller.prefetch_per_slot) is ahead


def test_recent_run_times_dominate_the_estimate():
    controller = PrefetchController()
    controller.record_round_trip(0.1)
    for _ in range(100):
        controller.record_run(0.01)
    for _ in range(20):
        controller.record_run(10.0)
    assert not controller.prefetch_per_slot


@pytest.mark.parametrize(
    ("run", "ahead"),
    [
        (0.21, 0),
        (0.19, 3),
        (0.1, 4),
        (0.05, 8),
        (0.025, 16),
        (0.001, MAX_PREFETCH_PER_SLOT),
        (0.0, MAX_PREFETCH_PER_SLOT),
    ],
)
def test_prefetch_covers_four_round_trips_up_to_a_limit(run, ahead):
    controller = PrefetchController()
    controller.record_round_trip(0.1)
    controller.record_run(run)
    assert controller.prefetch_per_slot == ahead


@pytest.mark.parametrize(("run", "ahead", "low"), [(0.2, 0, 0), (0.1, 2, 0.5), (0.008, 25, 0.5)])
def test_low_latency_gives_large_prefetch_with_a_low_watermark(run, ahead, low):
    controller = PrefetchController()
    controller.record_round_trip(0.002)
    controller.record_run(run)
    assert (controller.prefetch_per_slot, controller.low_watermark) == (ahead, low)


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def table(clock):
    return make_state(clock)


@pytest.fixture
def dispatcher(table, clock):
    return SlotDispatcher(table, clock)


@pytest.fixture
def jobs(table, dispatcher, clock):
    """A job table with two slots, a round trip of one second and one short finished run."""
    table.demand.prefetch.record_round_trip(1.0)
    table.assign([make_assignment(1)])
    activity = take(dispatcher)
    clock.advance(1.0)
    dispatcher.finish(activity, finished(1))
    table.settle(activity.job.key)
    return table


def test_each_slot_prefetches_four_round_trips_of_work(jobs, dispatcher):
    assert (jobs.demand.vacant_slots(), jobs.demand.tasks_to_request()) == (2, 10)
    jobs.assign([make_assignment(n) for n in range(2, 12)])
    assert (jobs.demand.vacant_slots(), jobs.demand.tasks_to_request()) == (0, 0)
    take(dispatcher)
    take(dispatcher)
    assert (jobs.demand.vacant_slots(), jobs.demand.tasks_to_request()) == (0, 0)
    assert len(jobs.held_replicas()) == 10


def test_refill_starts_when_half_of_the_queue_is_used(jobs, dispatcher):
    jobs.assign([make_assignment(n) for n in range(2, 12)])
    take(dispatcher)
    take(dispatcher)
    for _ in range(4):
        assert not jobs.demand.needs_work()
        take(dispatcher)
    assert jobs.demand.needs_work()


def test_no_prefetch_for_a_slot_with_a_long_run(jobs, dispatcher, clock):
    jobs.assign([make_assignment(n) for n in (2, 3)])
    take(dispatcher)
    clock.advance(3.0)
    take(dispatcher)
    assert jobs.demand.tasks_to_request() == 4


def test_results_are_batched_while_more_jobs_are_queued(jobs, dispatcher, clock):
    outbox = Outbox(jobs, clock)
    jobs.assign([make_assignment(n) for n in (2, 3)])
    first, second = take(dispatcher), take(dispatcher)
    jobs.assign([make_assignment(4)])
    dispatcher.finish(first, finished(2), None)
    assert outbox.next_due_at() == clock.monotonic() + RESULT_DELAY_SECONDS
    take(dispatcher)
    dispatcher.finish(second, finished(3), None)  # nothing waits any more
    assert outbox.next_due_at() <= clock.monotonic()
    assert [done.task for done in outbox.collect().finished] == [
        first.job.key[0],
        second.job.key[0],
    ]


def test_a_draining_or_full_executor_asks_for_nothing(jobs):
    jobs.drain()
    assert (jobs.demand.tasks_to_request(), jobs.demand.needs_work()) == (0, False)
    full = make_state(FakeClock(), 2, lambda: True)
    full.demand.prefetch.record_round_trip(1.0)
    assert (full.demand.tasks_to_request(), full.demand.needs_work()) == (0, False)


def test_stale_prefetched_job_is_handed_back(jobs, dispatcher, clock):
    jobs.assign([make_assignment(n) for n in (2, 3, 4)])
    running = [take(dispatcher), take(dispatcher)]
    clock.advance(jobs.demand.prefetch.prefetch_timeout - 0.1)
    jobs.hand_back_stale()
    assert not any(job.finished for job in jobs.all_jobs())
    clock.advance(0.1)
    jobs.hand_back_stale()
    (stale,) = [job for job in jobs.all_jobs() if job.finished]
    assert stale not in [activity.job for activity in running]
    assert (stale.finished.started, stale.finished.killed) == (False, False)


def test_run_without_a_verdict_does_not_affect_the_estimate(clock):
    jobs = make_state(clock, 1)
    dispatcher = SlotDispatcher(jobs, clock)
    jobs.demand.prefetch.record_round_trip(1.0)
    jobs.assign([make_assignment(1)])
    activity = take(dispatcher)
    dispatcher.finish(activity, msgspec.structs.replace(finished(1), end=None), None)
    assert jobs.demand.tasks_to_request() == 1


def test_report_is_due_when_a_prefetched_job_goes_stale(jobs, dispatcher, clock):
    outbox = Outbox(jobs, clock)
    jobs.assign([make_assignment(n) for n in (2, 3, 4)])
    running = [take(dispatcher), take(dispatcher)]
    due = outbox.next_due_at()
    assert due == clock.monotonic() + jobs.demand.prefetch.prefetch_timeout
    clock.advance(jobs.demand.prefetch.prefetch_timeout)
    (returned,) = outbox.collect().finished
    assert (returned.started, returned.end) == (False, None)
    assert returned.task not in {activity.job.key[0] for activity in running}


def test_followed_output_is_reported_within_100_ms(clock, tmp_path):
    jobs = make_state(clock, 1)
    dispatcher = SlotDispatcher(jobs, clock)
    outbox = Outbox(jobs, clock)
    jobs.assign([make_assignment(1)])
    activity = take(dispatcher)
    jobs.follow([activity.job.key[0]])
    size = 0
    for text in (b"one", b"two", b"three"):  # one right after the other is sent
        written, size = clock.monotonic(), size + len(text)
        progress = Progress(None, {"stdout": (text, size)}, offers_cases=False)
        dispatcher.record_progress(activity.job, progress, tmp_path)
        due = outbox.next_due_at()
        assert due <= written + 0.1
        clock.advance(max(0.0, due - written))
        batch = outbox.collect()
        assert [chunk.data for chunk in batch.output] == [text]
        report = make_report(output=batch.output)
        outbox.handle_response(report, ReportResponse(sequence=1, output_stored=True), ())
    assert outbox.next_due_at() == math.inf


@pytest.mark.parametrize("gets_follower", [False, True])
def test_progress_waits_a_second_unless_someone_follows(
    table, dispatcher, clock, tmp_path, gets_follower
):
    outbox = Outbox(table, clock)
    table.assign([make_assignment(1)])
    job = take(dispatcher).job
    progress = Progress(Phase.COMPILING, {"stdout": (b"one", 3)}, offers_cases=False)
    dispatcher.record_progress(job, progress, tmp_path)
    assert (outbox.collect().progress, outbox.collect().output) == ((), ())
    assert outbox.next_due_at() >= clock.monotonic() + UNFOLLOWED_INTERVAL_SECONDS
    if gets_follower:
        table.follow([job.key[0]])
        assert outbox.next_due_at() <= clock.monotonic()
    else:
        clock.advance(UNFOLLOWED_INTERVAL_SECONDS)
    content = outbox.collect()
    assert (content.progress[0].phase, content.output[0].data) == (Phase.COMPILING, b"one")


@pytest.mark.parametrize(
    ("phases", "delay"),
    [
        ([Phase.RUNNING], NEUTRAL_PHASE_DELAY_SECONDS),
        ([Phase.COMPILING, Phase.RUNNING], UNFOLLOWED_INTERVAL_SECONDS),
    ],
)
def test_phase_waits_longer_unless_it_changes_the_status(
    table, dispatcher, clock, tmp_path, phases, delay
):
    outbox = Outbox(table, clock)
    table.assign([make_assignment(1)])
    job = take(dispatcher).job
    for phase in phases:
        dispatcher.record_progress(job, Progress(phase, {}, offers_cases=False), tmp_path)
        clock.advance(delay * 0.9)
        assert outbox.collect().progress == ()
        clock.advance(delay * 0.2)
        progress = outbox.collect().progress
        assert [held.phase for held in progress] == [phase]
        outbox.handle_response(make_report(progress=progress), ReportResponse(sequence=1), ())

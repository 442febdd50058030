"""Whether tasks are asked for ahead of a free slot, and for how long they may wait for one."""

from __future__ import annotations

import msgspec
import pytest

from accord.core.scheduling.executor import MOST_AHEAD, Pace
from accord.executor.job_table import RESULT_DELAY, Job, JobTable
from accord.executor.report_loop import Outbox
from accord.executor.spool import Capture, Spool
from accord.ports.reports import Orders
from tests.support.clock import FakeClock
from tests.unit.executor.test_job_table import an_assignment, finished


def test_nothing_is_asked_ahead_before_both_times_are_known():
    pace = Pace()
    assert not pace.ahead
    pace.ran(0.0)
    assert not pace.ahead
    pace.travelled(0.1)
    assert pace.ahead


@pytest.mark.parametrize(("run", "ahead"), [(0.19, True), (0.21, False)])
def test_a_run_is_short_below_two_round_trips(run, ahead):
    pace = Pace()
    pace.travelled(0.1)
    pace.ran(run)
    assert bool(pace.ahead) is ahead


def test_what_is_recent_counts_most():
    pace = Pace()
    pace.travelled(0.1)
    for _ in range(100):
        pace.ran(0.01)
    for _ in range(20):
        pace.ran(10.0)
    assert not pace.ahead


@pytest.mark.parametrize(
    ("run", "ahead"),
    [
        (0.21, 0),
        (0.19, 3),
        (0.1, 4),
        (0.05, 8),
        (0.025, 16),
        (0.001, MOST_AHEAD),
        (0.0, MOST_AHEAD),
    ],
)
def test_what_four_round_trips_take_is_asked_ahead_up_to_a_bound(run, ahead):
    pace = Pace()
    pace.travelled(0.1)
    pace.ran(run)
    assert pace.ahead == ahead


@pytest.mark.parametrize(("run", "ahead", "low"), [(0.2, 0, 0), (0.1, 1, 0.5), (0.004, 15, 1)])
def test_a_near_judicator_is_asked_for_many_tasks_at_once_and_late(run, ahead, low):
    pace = Pace()
    pace.travelled(0.002)
    pace.ran(run)
    assert (pace.ahead, pace.low) == (ahead, low)


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def jobs(clock):
    """Two slots, round trips of a second, and a short run that is over."""
    made = JobTable(clock, 2)
    made.travelled(1.0)
    _run(made, clock, 1, 1.0)
    return made


def _taken(jobs: JobTable) -> Job:
    job = jobs.take()
    assert job is not None
    return job


def _run(jobs: JobTable, clock: FakeClock, number: int, seconds: float) -> None:
    jobs.assign([an_assignment(number)])
    job = _taken(jobs)
    clock.advance(seconds)
    jobs.finish(job, finished(number), None)
    jobs.settle(job.key)


def test_each_slot_has_as_much_ahead_as_it_runs_in_four_round_trips(jobs):
    assert (jobs.vacant(), jobs.wanted()) == (2, 10)
    jobs.assign([an_assignment(n) for n in range(2, 12)])
    assert (jobs.vacant(), jobs.wanted()) == (0, 0)
    jobs.take()
    jobs.take()
    assert (jobs.vacant(), jobs.wanted()) == (0, 0)
    assert len(jobs.holds()) == 10


def test_more_is_asked_for_when_half_of_what_waits_is_gone(jobs):
    jobs.assign([an_assignment(n) for n in range(2, 12)])
    jobs.take()
    jobs.take()
    for _ in range(4):
        assert not jobs.hungry()
        jobs.take()
    assert jobs.hungry()


def test_a_slot_whose_run_turns_out_long_is_not_asked_ahead_for(jobs, clock):
    jobs.assign([an_assignment(n) for n in (2, 3)])
    jobs.take()
    clock.advance(3.0)
    jobs.take()
    assert jobs.wanted() == 4


def test_a_result_waits_for_others_while_its_slot_has_more_to_run(jobs, clock, tmp_path):
    outbox = Outbox(jobs, Spool(tmp_path), clock)
    jobs.assign([an_assignment(n) for n in (2, 3)])
    first, second = _taken(jobs), _taken(jobs)
    jobs.assign([an_assignment(4)])
    jobs.finish(first, finished(2), None)
    assert outbox.due() == clock.monotonic() + RESULT_DELAY
    _taken(jobs)
    jobs.finish(second, finished(3), None)  # nothing waits any more
    assert outbox.due() <= clock.monotonic()
    assert [done.task for done in outbox.collect().complete] == [first.key[0], second.key[0]]


def test_a_draining_or_full_executor_asks_for_nothing(jobs):
    jobs.drain()
    assert (jobs.wanted(), jobs.hungry()) == (0, False)
    full = JobTable(FakeClock(), 2, lambda: True)
    full.travelled(1.0)
    assert (full.wanted(), full.hungry()) == (0, False)


def test_what_waits_for_too_long_is_handed_back(jobs, clock):
    jobs.assign([an_assignment(n) for n in (2, 3, 4)])
    running = [jobs.take(), jobs.take()]
    clock.advance(jobs.patience - 0.1)
    jobs.return_stale()
    assert not any(job.finished for job in jobs.all())
    clock.advance(0.1)
    jobs.return_stale()
    (stale,) = [job for job in jobs.all() if job.finished]
    assert stale not in running
    assert (stale.finished.started, stale.finished.killed) == (False, False)


def test_a_run_without_a_verdict_says_nothing_of_how_long_runs_are(clock):
    jobs = JobTable(clock, 1)
    jobs.travelled(1.0)
    jobs.assign([an_assignment(1)])
    job = _taken(jobs)
    jobs.finish(job, msgspec.structs.replace(finished(1), end=None), None)
    assert jobs.wanted() == 1


def test_a_push_goes_out_in_time_to_hand_back_what_waits_for_too_long(jobs, clock, tmp_path):
    outbox = Outbox(jobs, Spool(tmp_path), clock)
    jobs.assign([an_assignment(n) for n in (2, 3, 4)])
    running = [_taken(jobs), _taken(jobs)]
    for job in running:
        job.phase_told = job.phase
    due = outbox.due()
    assert due == clock.monotonic() + jobs.patience
    clock.advance(jobs.patience)
    (back,) = outbox.collect().complete
    assert (back.started, back.end) == (False, None)
    assert back.task not in {job.key[0] for job in running}


def test_live_output_waits_for_at_most_half_of_the_200_ms_in_which_it_is_seen(clock, tmp_path):
    jobs = JobTable(clock, 1)
    outbox = Outbox(jobs, Spool(tmp_path), clock)
    jobs.assign([an_assignment(1)])
    job = _taken(jobs)
    job.phase_told = job.phase
    stream = job.streams["stdout"] = Capture(tmp_path, "stdout", lambda: jobs.noticed(job))
    for text in (b"one", b"two", b"three"):  # one right after the other is sent
        written = clock.monotonic()
        stream.append(text)
        due = outbox.due()
        assert due is not None
        assert written < due <= written + 0.1
        clock.advance(due - written)
        batch = outbox.collect()
        assert [chunk.data for chunk in batch.output] == [text]
        outbox.answered(batch, Orders(sequence=1, output_stored=True))
    assert outbox.due() is None

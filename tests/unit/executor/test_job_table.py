"""What an executor holds: each replica once, from its assignment until its end is stored."""

from __future__ import annotations

import pytest

from accord.core.model.ids import RegistrationId
from accord.core.model.replica import Phase
from accord.executor.job_table import JobTable
from accord.ports.reports import Assignment, Finished
from tests.support.builders import a_result, a_task, a_task_id
from tests.support.clock import FakeClock

S1 = RegistrationId("s1")


@pytest.fixture
def jobs():
    return JobTable(FakeClock(), 2)


def an_assignment(number: int = 1) -> Assignment:
    return Assignment(task=a_task(id=a_task_id(number)), number=0, registration=S1)


def finished(number: int = 1) -> Finished:
    return Finished(task=a_task_id(number), number=0, registration=S1, end=a_result())


def test_an_assignment_that_comes_twice_is_taken_once(jobs):
    assert jobs.assign([an_assignment()]) == 1
    assert jobs.assign([an_assignment()]) == 0
    assert jobs.vacant() == 1
    jobs.take()
    assert jobs.assign([an_assignment()]) == 0


def test_a_belated_assignment_of_what_is_stored_already_is_not_run_again(jobs):
    jobs.assign([an_assignment()])
    jobs.finish(jobs.take(), finished(), None)
    jobs.settle((a_task_id(1), 0))
    assert jobs.assign([an_assignment()]) == 0
    assert jobs.vacant() == 2


def test_everything_is_named_until_it_is_stored(jobs):
    jobs.assign([an_assignment(1), an_assignment(2)])
    job = jobs.take()
    jobs.enter(job, Phase.RUNNING)
    assert [(h.task, h.phase) for h in jobs.holds()] == [
        (a_task_id(1), Phase.RUNNING),
        (a_task_id(2), None),
    ]
    jobs.finish(job, finished(), None)
    assert len(jobs.holds()) == 2
    jobs.settle(job.key)
    assert [h.task for h in jobs.holds()] == [a_task_id(2)]


def test_what_comes_while_draining_is_handed_back_and_what_waits_too(jobs):
    jobs.assign([an_assignment(1)])
    jobs.drain()
    jobs.assign([an_assignment(2)])
    ends = [job.finished for job in jobs.all()]
    assert [(e.end, e.killed, e.started) for e in ends] == [(None, False, False)] * 2
    assert jobs.vacant() == 0


def test_a_waiting_replica_is_cancelled_without_a_box(jobs):
    jobs.assign([an_assignment()])
    assert jobs.cancel([(a_task_id(1), 0)], S1) == 1
    assert jobs.cancel([(a_task_id(1), 0)], S1) == 0
    (job,) = jobs.all()
    assert (job.finished.killed, job.finished.started) == (True, False)
    assert jobs.vacant() == 2


def test_a_cancelled_replica_that_never_came_is_told_as_killed_and_not_taken_later(jobs):
    assert jobs.cancel([(a_task_id(1), 0)], S1) == 1
    (job,) = jobs.all()
    assert (job.finished.registration, job.finished.killed) == (S1, True)
    jobs.settle(job.key)
    assert jobs.assign([an_assignment()]) == 0
    assert jobs.cancel([job.key], S1) == 0
    assert jobs.all() == []


def test_a_full_spool_asks_for_no_work():
    full = [True]
    jobs = JobTable(FakeClock(), 2, lambda: full[0])
    seen = [jobs.vacant()]
    full[0] = False
    assert [*seen, jobs.vacant()] == [0, 2]

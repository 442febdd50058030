"""The job table holds each replica once, from its assignment until its result is stored."""

from __future__ import annotations

import math
import threading

import pytest

from accord.config import ExecutorSettings
from accord.core.model.ids import RegistrationId
from accord.core.model.replica import Phase
from accord.core.scheduling.matching import ExecutorResources
from accord.executor.job import SlotActivity
from accord.executor.job_table import JobTable
from accord.executor.jobs.dispatcher import SlotDispatcher
from accord.executor.jobs.state import JobState, Wakeups
from accord.ports.reports import AssignedReplica, FinishedReplica
from tests.support.builders import make_executor, make_result, make_task, make_task_id
from tests.support.clock import FakeClock

S1 = RegistrationId("s1")
NO_WAKEUPS = Wakeups(
    slots=lambda _count: None,
    report_loop=lambda: None,
    uploader=lambda: None,
    observers=lambda: None,
)


def make_state(clock: FakeClock, slots: int = 2, spool_full=lambda: False) -> JobState:
    return JobState(clock, ExecutorResources(slots, slots, 0), spool_full, NO_WAKEUPS)


def take(dispatcher: SlotDispatcher) -> SlotActivity:
    activity = dispatcher.take(now=0.0)
    assert activity is not None
    return activity


@pytest.fixture
def jobs():
    return make_state(FakeClock())


@pytest.fixture
def dispatcher(jobs):
    return SlotDispatcher(jobs, FakeClock())


def make_assignment(number: int = 1) -> AssignedReplica:
    return AssignedReplica(task=make_task(id=make_task_id(number)), number=0, registration=S1)


def finished(number: int = 1) -> FinishedReplica:
    return FinishedReplica(task=make_task_id(number), number=0, registration=S1, end=make_result())


def test_an_assignment_that_comes_twice_is_taken_once(jobs, dispatcher):
    assert jobs.assign([make_assignment()]) == 1
    assert jobs.assign([make_assignment()]) == 0
    assert jobs.demand.vacant_slots() == 1
    take(dispatcher)
    assert jobs.assign([make_assignment()]) == 0


def test_a_replica_runs_again_if_a_restore_has_undone_its_result(jobs, dispatcher):
    jobs.assign([make_assignment()])
    dispatcher.finish(take(dispatcher), finished(), None)
    jobs.settle((make_task_id(1), 0))
    assert jobs.assign([make_assignment()]) == 1


def test_replicas_are_listed_until_stored(jobs, dispatcher):
    jobs.assign([make_assignment(1), make_assignment(2)])
    activity = take(dispatcher)
    assert [(h.task, h.phase) for h in jobs.held_replicas()] == [
        (make_task_id(1), Phase.FETCHING),
        (make_task_id(2), None),
    ]
    dispatcher.finish(activity, finished(), None)
    assert len(jobs.held_replicas()) == 2
    jobs.settle(activity.job.key)
    assert [h.task for h in jobs.held_replicas()] == [make_task_id(2)]


def test_drain_hands_back_queued_and_new_assignments(jobs):
    jobs.assign([make_assignment(1)])
    jobs.drain()
    jobs.assign([make_assignment(2)])
    ends = [job.finished for job in jobs.all_jobs()]
    assert [(e.end, e.killed, e.started) for e in ends] == [(None, False, False)] * 2
    assert jobs.demand.vacant_slots() == 0


def test_queued_replica_is_cancelled_without_a_sandbox(jobs):
    jobs.assign([make_assignment()])
    assert jobs.cancel([(make_task_id(1), 0)], S1) == 1
    assert jobs.cancel([(make_task_id(1), 0)], S1) == 0
    (job,) = jobs.all_jobs()
    assert (job.finished.killed, job.finished.started) == (True, False)
    assert jobs.demand.vacant_slots() == 2


def test_cancel_of_an_unknown_replica_reports_it_killed_and_blocks_it(jobs):
    assert jobs.cancel([(make_task_id(1), 0)], S1) == 1
    (job,) = jobs.all_jobs()
    assert (job.finished.registration, job.finished.killed) == (S1, True)
    assert jobs.assign([make_assignment()]) == 0
    assert jobs.cancel([job.key], S1) == 0
    jobs.settle(job.key)
    assert jobs.all_jobs() == []


def test_a_full_spool_asks_for_no_work():
    full = [True]
    jobs = make_state(FakeClock(), 2, lambda: full[0])
    vacancies = [jobs.demand.vacant_slots()]
    full[0] = False
    assert [*vacancies, jobs.demand.vacant_slots()] == [0, 2]


def test_only_a_job_without_a_free_slot_schedules_its_hand_back(jobs):
    jobs.assign([make_assignment(1), make_assignment(2)])
    assert jobs.report_at == math.inf
    jobs.assign([make_assignment(3)])
    assert jobs.report_at < math.inf


def test_a_change_of_languages_keeps_a_concurrent_change_of_disk_space():
    table = JobTable(FakeClock(), ExecutorResources(1, 1, 0))
    info = make_executor(disk=1 << 30, languages={"c": "gcc 12"}).info
    table.start_reporting(info, ExecutorSettings(), lambda: 0.5, lambda: 1)
    disk_check = threading.Thread(target=table.update_disk_space, args=(2 << 30,))

    class InterruptingLanguages(dict[str, str]):
        def __contains__(self, name: object) -> bool:
            disk_check.start()
            disk_check.join(0.05)  # times out if it must wait for the table's lock
            return False

    table.update_languages(InterruptingLanguages())
    disk_check.join()
    assert (table.info.disk, table.info.lost_languages) == (2 << 30, {"c": "gcc 12"})

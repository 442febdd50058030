"""Answered requests make room near the quota, and a quota that stays full is reported."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from accord.core.lifecycle.batch import BatchSource, NewBatch
from accord.core.model.errors import StorageFull
from accord.core.model.ids import BatchId, TaskId, UserName
from accord.core.model.result import inline_content
from accord.judicator.daemons.eviction import ExpireEvictionMarks
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import make_result, make_task_request

ADA, BOB = UserName("ada"), UserName("bob")
TENTH = 100_000
"""A tenth of the quota, in bytes."""


@pytest.fixture
def world(tmp_path: Path) -> JudicatorHarness:
    world = JudicatorHarness(tmp_path, user_storage=10 * TENTH)
    world.work()
    return world


def run_task(world: JudicatorHarness, number: int, **changes: Any) -> TaskId:
    """Run a task whose output fills a tenth of the quota."""
    task = world.add(**{"user": ADA, "ttl": 3600.0, **changes})
    finish_next(world, number)
    return task.id


def finish_next(world: JudicatorHarness, number: int) -> None:
    machine = world.machine(f"e{number}")
    machine.finish(*machine.take(), end=make_result(bytes([number]) * TENTH))
    world.pass_time(0.5)


def answer(world: JudicatorHarness, number: int) -> TaskId:
    task_id = run_task(world, number)
    assert world.judicator.mark_evictable(ADA, [task_id]) == [task_id]
    return task_id


def find_stored(world: JudicatorHarness, ids: list[TaskId]) -> list[TaskId]:
    return [task_id for task_id in ids if world.store.get([task_id])]


def add_batch(world: JudicatorHarness) -> BatchId:
    batch = world.judicator.create_batch(NewBatch(user=ADA, source=BatchSource.LIST, ttl=3600.0))
    world.judicator.extend_batch(batch.id, 0, [make_task_request(user=ADA)], True)
    return batch.id


def list_codes(world: JudicatorHarness) -> list[str]:
    return [problem.code for problem in world.judicator.problems() if problem.code != "no_executor"]


def test_only_the_oldest_answered_tasks_are_evicted_and_only_near_the_quota(world):
    unanswered = run_task(world, 0)
    answered = [answer(world, number) for number in range(1, 6)]
    world.pass_time(10)
    assert find_stored(world, answered) == answered
    world.new_judicator()  # the marks are durable
    answered.append(answer(world, 6))
    world.pass_time(30)
    assert find_stored(world, [unanswered, *answered]) == [unanswered, *answered[2:]]


def test_a_large_request_gets_room_although_the_quota_is_not_near(world):
    for number in range(6):
        answer(world, number)
    large = make_task_request(user=ADA, data=inline_content(b"x" * (TENTH // 2)))
    world.pass_time(5)
    with pytest.raises(StorageFull):
        world.judicator.add([large] * 10)
    world.pass_time(15)
    assert len(world.judicator.add([large] * 10)) == 10


def test_a_marked_batch_is_evicted_once_it_is_done(world):
    done = add_batch(world)
    finish_next(world, 0)
    for number in range(1, 6):
        run_task(world, number)
    last = world.add(user=ADA)
    pending = add_batch(world)
    assert world.judicator.mark_evictable(ADA, [pending, done]) == [done, pending]
    finish_next(world, 6)
    world.pass_time(10)
    assert world.status(last).done
    assert [*world.store.batches([done, pending])] == [pending]


def test_a_marked_upload_stops_counting_unless_it_was_looked_up_again(world):
    digests = []
    for number in range(8):
        world.judicator.write_blob(f"user/ada/{number}", 0, bytes([number]) * TENTH)
        digests.append(world.judicator.commit_blob(f"user/ada/{number}", ADA)[0])
    world.judicator.mark_evictable(ADA, digests[:3])
    world.clock.advance(1)
    world.judicator.blob_size_for(digests[0], ADA)
    world.pass_time(20)
    assert world.judicator.storage(ADA).users[0].files == 6 * TENTH


def test_only_own_tasks_with_a_ttl_can_be_marked(world):
    ids = [run_task(world, 0, user=BOB), run_task(world, 1, ttl=None), "unknown"]
    assert world.judicator.mark_evictable(ADA, ids) == []


def test_marks_expire_with_their_tasks(world):
    answer(world, 0)
    for seconds, count in ((3000, 1), (3700, 0)):
        ExpireEvictionMarks(world.judicator.context).run(world.store.now() + seconds)
        assert len(world.store.scan_prefix("evictable/")) == count


def test_a_quota_that_keeps_refusing_is_a_problem_until_that_ends(world, caplog):
    for number in range(10):
        run_task(world, number)
    world.pass_time(5)
    codes = []
    for _ in range(15):
        with suppress(StorageFull):
            world.add(user=ADA)
        world.pass_time(2)
        codes.append(list_codes(world))
    assert (codes[5], codes[-1]) == ([], ["quota_full"])
    assert "User ada: The quota is" in world.judicator.problems()[-1].detail
    assert caplog.messages.count("A user's requests keep failing") == 1
    world.pass_time(20)
    assert list_codes(world) == []


def test_tasks_that_wait_for_the_quota_are_a_problem(world):
    for _ in range(14):
        world.add(user=ADA)
    for number in range(13):
        finish_next(world, number)
    world.pass_time(30)
    assert list_codes(world) == ["quota_full"]


def test_requests_that_keep_failing_are_a_problem(world):
    for _ in range(15):
        world.judicator.report_held_request(ADA, "HTTP 500.")
        world.pass_time(2)
    (problem,) = world.judicator.problems()
    assert (problem.code, problem.detail) == ("requests_held", "User ada: HTTP 500.")

"""Wake-ups of waiting calls, failures to store output, and many threads at once."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from accord.core.lifecycle.status import Status
from accord.core.model.errors import AlreadyDone, NotLeader, Unavailable
from accord.core.model.ids import TaskId
from accord.core.model.result import ErrorClass, Failure
from accord.core.model.task import MAX_INLINE_STREAM_BYTES, MAX_INLINE_TOTAL_BYTES, Task
from accord.ports.reports import FinishedReplica
from accord.ports.store import Chunk
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import (
    LONG_POLL_SECONDS,
    BackgroundCall,
    make_result,
    make_task_request,
)
from tests.support.memory.store import MemoryStore
from tests.support.open_calls import OpenCalls


class HookedStore(MemoryStore):
    """Counts its reads of tasks, and runs one-shot hooks before or after its calls."""

    def __init__(self, clock: Any) -> None:
        super().__init__(clock)
        self.after: dict[str, Callable[[], object]] = {}
        self.before: dict[str, Callable[[], object]] = {}
        self.gets = 0

    def get(self, ids: Sequence[TaskId]) -> dict[TaskId, Task]:
        self.gets += 1
        result = super().get(ids)
        self.after.pop("get", lambda: None)()
        return result

    def append_output(self, chunks: Sequence[Chunk]) -> None:
        self.before.pop("append_output", lambda: None)()
        super().append_output(chunks)


def raise_unavailable() -> None:
    raise Unavailable


@pytest.fixture
def world(tmp_path: Path) -> Iterator[JudicatorHarness]:
    world = JudicatorHarness(tmp_path / "uploads", HookedStore)
    world.judicator.start()
    yield world
    world.judicator.stop()


@pytest.fixture
def open_calls(world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch) -> OpenCalls:
    return OpenCalls(world.clock, monkeypatch)


# -- no wake-up is lost ------------------------------------------------------------------


def test_result_between_check_and_wait_wakes_the_reader(tmp_path: Path) -> None:
    world = JudicatorHarness(tmp_path, HookedStore)  # without threads, which could run the hook
    machine = world.machine()
    task = world.add()
    (assigned,) = machine.take()
    world.reload()  # so that the reader does not find the task in memory
    world.store.after["get"] = partial(machine.finish, assigned)
    reader = BackgroundCall(partial(world.judicator.get, task.id, LONG_POLL_SECONDS))
    assert reader.result().status is Status.SUCCESS


def test_five_hundred_readers_are_not_woken_for_another_task(
    world: JudicatorHarness, open_calls: OpenCalls
) -> None:
    machine = world.machine()
    mine, other = world.add(), world.add()
    (first, second) = machine.take(2)
    readers = [
        BackgroundCall(partial(world.judicator.get, mine.id, LONG_POLL_SECONDS)) for _ in range(500)
    ]
    open_calls.wait_for(LONG_POLL_SECONDS, 500)
    gets_before = world.store.gets
    machine.finish(second)
    assert world.judicator.get(other.id, LONG_POLL_SECONDS).status is Status.SUCCESS
    assert world.store.gets - gets_before < 20
    machine.finish(first)
    assert all(reader.result().status is Status.SUCCESS for reader in readers)


def test_retry_wakes_the_executor_that_has_not_failed_it(
    world: JudicatorHarness, open_calls: OpenCalls
) -> None:
    bad, good = world.machine("bad"), world.machine("good")
    world.add()
    fault = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="The disk is full.")
    bad.finish(bad.take()[0], end=fault)
    polls = [
        BackgroundCall(partial(machine.poll, vacant=1, wait=LONG_POLL_SECONDS + n))
        for n, machine in enumerate((bad, good))
    ]
    open_calls.wait_for(LONG_POLL_SECONDS)
    open_calls.wait_for(LONG_POLL_SECONDS + 1)
    world.clock.advance(1.0)
    world.judicator.leader.kick()  # the back-off is over: the leader's pass makes it ready
    assert len(polls[1].result().assign) == 1
    open_calls.advance(LONG_POLL_SECONDS)
    assert polls[0].result().assign == ()


# -- failing stores ----------------------------------------------------------------------


def test_output_that_cannot_be_stored_does_not_keep_a_result_from_being_taken(
    world: JudicatorHarness,
) -> None:
    machine = world.machine()
    task = world.add()
    (assigned,) = machine.take()
    world.store.before["append_output"] = raise_unavailable
    chunk = Chunk(task=task.id, number=0, stream="stdout", offset=0, data=b"x")
    finished = FinishedReplica(
        task=task.id, number=0, registration=assigned.registration, end=make_result()
    )
    orders = machine.report(output=(chunk,), finished=(finished,))
    assert (orders.acknowledged, orders.output_stored) == (((task.id, 0),), False)


# -- document size-----------------------------------------------------------------------


def test_oversized_result_moves_to_the_blob_store(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add()
    (assignment,) = machine.take()
    files = {
        f"out/{n:03d}": make_result(bytes([n]) * MAX_INLINE_STREAM_BYTES).contents()[0]
        for n in range(30)
    }
    machine.finish(assignment, end=make_result(b"small", output_files=files))
    result = world.judicator.get(task.id).task.replicas[0].result
    assert result is not None
    inline = [c for c in result.contents() if c.inline is not None]
    assert sum(c.size for c in inline) <= MAX_INLINE_TOTAL_BYTES
    assert make_result(b"small").contents()[0] in inline
    for n in range(30):
        file = result.output_files[f"out/{n:03d}"]
        data = file.inline or world.judicator.read_blob(file.digest, 0, 1 << 20)
        assert data == bytes([n]) * MAX_INLINE_STREAM_BYTES


# -- everything at once ------------------------------------------------------------------


def test_many_executors_and_users_at_once_lose_and_double_nothing(world: JudicatorHarness) -> None:
    """Six executors poll, run, and repeat every push; users add and cancel meanwhile."""
    accepted: list[list[TaskId]] = [[] for _ in range(6)]

    def work(number: int) -> None:
        machine = world.machine(f"e{number}")
        while True:
            orders = machine.poll(vacant=3, wait=LONG_POLL_SECONDS)
            killed = [
                FinishedReplica(
                    task=i, number=n, registration=machine.info.registration, killed=True
                )
                for i, n in orders.cancel
            ]
            ended = [
                FinishedReplica(
                    task=a.task.id, number=a.number, registration=a.registration, end=make_result()
                )
                for a in orders.assign
            ]
            accepted[number] += [a.task.id for a in orders.assign]
            for _ in range(2):
                for key in machine.report(finished=(*ended, *killed)).acknowledged:
                    machine.held.pop(key, None)

    workers = [BackgroundCall(partial(work, number)) for number in range(6)]
    tasks: list[Task] = []
    for turn in range(20):
        tasks += world.judicator.add([make_task_request() for _ in range(10)])
        if turn % 3 == 0:
            _cancel(world, tasks[-1])

    for task in tasks:
        assert world.judicator.get(task.id, 60).status.done
    world.judicator.stop()
    for worker in workers:
        with pytest.raises(NotLeader):
            worker.result()

    runs = [id_ for ids in accepted for id_ in ids]
    assert len(runs) == len(set(runs)), "every task was given once"
    for task in tasks:
        view = world.judicator.get(task.id)
        expected = {Status.SUCCESS} if view.task.cancel_requested_at is None else {Status.CANCELLED}
        assert {view.status} == expected


def _cancel(world: JudicatorHarness, task: Task) -> None:
    with contextlib.suppress(AlreadyDone):  # it may just have ended
        world.judicator.cancel(task.id)

"""Races between a check and a wait or a read and a write, and store failures."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from accord.core.lifecycle.status import Status
from accord.core.model.errors import AlreadyDone, NotRegistered, Superseded, Unavailable
from accord.core.model.ids import TaskId
from accord.core.model.result import ErrorClass, Failure
from accord.core.model.task import MAX_INLINE_STREAM_BYTES, MAX_INLINE_TOTAL_BYTES, Task
from accord.core.scheduling.executor import ExecutorState
from accord.judicator.scheduler.claims import MAX_CLAIM_ROUNDS
from accord.judicator.state.task_updater import MAX_CAS_ATTEMPTS
from accord.ports.reports import FinishedReplica, ReportResponse
from accord.ports.store import ChangeListener, ChangeNotice, Chunk
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import (
    LONG_POLL_SECONDS,
    BackgroundCall,
    FakeExecutor,
    make_result,
    make_task_request,
)
from tests.support.memory.store import MemoryStore


class HookedStore(MemoryStore):
    """Runs one-shot hooks before or after its calls."""

    def __init__(self, clock: Any) -> None:
        super().__init__(clock)
        self.after: dict[str, Callable[[], None]] = {}
        self.before: dict[str, Callable[[], None]] = {}
        self.gets = 0
        self.losing = 0
        self.applied: list[int] = []

    def _run_hook(self, hooks: dict[str, Callable[[], None]], name: str) -> None:
        hook = hooks.pop(name, None)
        if hook is not None:
            hook()

    def queues(self) -> dict[str, TaskId]:
        result = super().queues()
        self._run_hook(self.after, "queues")
        return result

    def claimable_tasks(
        self, queues: Collection[str], limit: int, skip: Sequence[TaskId] = ()
    ) -> list[Task]:
        result = super().claimable_tasks(queues, limit, skip)
        self._run_hook(self.after, "claimable")
        return result

    def get(self, ids: Sequence[TaskId]) -> dict[TaskId, Task]:
        self.gets += 1
        result = super().get(ids)
        self._run_hook(self.after, "get")
        return result

    def apply(self, changed: Sequence[Task]) -> list[bool]:
        self._run_hook(self.before, "apply")
        self.applied.append(len(changed))
        if self.losing and changed:
            self.losing -= 1
            return [False] * len(changed)
        return super().apply(changed)

    def append_output(self, chunks: Sequence[Chunk]) -> None:
        self._run_hook(self.before, "append_output")
        super().append_output(chunks)


def raise_unavailable() -> None:
    raise Unavailable


@pytest.fixture
def world(tmp_path: Path) -> Iterator[JudicatorHarness]:
    world = JudicatorHarness(tmp_path / "uploads", HookedStore)
    world.judicator.start()
    yield world
    world.judicator.stop()


# -- no wake-up is lost ------------------------------------------------------------------


def test_task_added_between_check_and_wait_is_assigned(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.store.after["queues"] = world.add
    poll = BackgroundCall(partial(machine.poll, vacant=1, wait=LONG_POLL_SECONDS))
    assert len(poll.result().assign) == 1


def test_poll_that_loses_every_round_of_a_claim_does_not_wait(tmp_path: Path) -> None:
    world = JudicatorHarness(tmp_path, HookedStore)  # not started, so that no notice wakes a poll
    machine = world.machine()
    for _ in range(MAX_CLAIM_ROUNDS + 1):
        world.add()
    world.store.losing = MAX_CLAIM_ROUNDS
    poll = BackgroundCall(partial(machine.poll, vacant=1, wait=LONG_POLL_SECONDS))
    assert len(poll.result().assign) == 1


def test_poll_whose_candidate_another_reserves_takes_the_next(tmp_path: Path) -> None:
    world = JudicatorHarness(tmp_path, HookedStore)  # not started, so that no notice wakes a poll
    first, second = world.machine("first"), world.machine("second")
    tasks = world.add(), world.add()
    has_reserved, may_commit = threading.Event(), threading.Event()

    def pause_commit() -> None:
        has_reserved.set()
        may_commit.wait()

    rival: list[BackgroundCall[ReportResponse]] = []

    def start_rival() -> None:
        world.store.before["apply"] = pause_commit
        rival.append(BackgroundCall(partial(first.poll, vacant=1)))
        has_reserved.wait()

    world.store.after["claimable"] = start_rival
    assigned = second.poll(vacant=1).assign
    may_commit.set()
    assert [a.task.id for a in (*rival[0].result().assign, *assigned)] == [t.id for t in tasks]


def test_cancellation_between_check_and_wait_is_delivered(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add()
    machine.take()
    # A poll checks for work after it has compared what both sides hold.
    world.store.after["queues"] = partial(world.judicator.cancel, task.id)
    poll = BackgroundCall(partial(machine.poll, vacant=1, wait=LONG_POLL_SECONDS))
    assert poll.result().cancel == ((task.id, 0),)


def test_result_between_check_and_wait_wakes_the_reader(
    world: JudicatorHarness,
) -> None:
    machine = world.machine()
    task = world.add()
    (assigned,) = machine.take()
    world.store.after["get"] = partial(machine.finish, assigned)
    reader = BackgroundCall(partial(world.judicator.get, task.id, LONG_POLL_SECONDS))
    assert reader.result().status is Status.SUCCESS


def test_dropped_notices_wake_all_polls(world: JudicatorHarness, tmp_path: Path) -> None:
    class Lossy(HookedStore):
        def subscribe(self, listener: ChangeListener) -> Callable[[], None]:
            return super().subscribe(lambda _: listener([ChangeNotice()]))

    small = JudicatorHarness(tmp_path / "small", Lossy)
    small.judicator.start()
    machine = small.machine()
    poll = BackgroundCall(partial(machine.poll, vacant=3, wait=LONG_POLL_SECONDS))
    small.clock.wait_for_wait(LONG_POLL_SECONDS)
    small.judicator.add([make_task_request() for _ in range(3)])
    assert len(poll.result().assign) == 3
    small.judicator.stop()


# -- wake-ups --- ------------------------------------------------------------------------


def test_five_hundred_readers_are_not_woken_for_another_task(world: JudicatorHarness) -> None:
    machine = world.machine()
    mine, other = world.add(), world.add()
    (first, second) = machine.take(2)  # first, because a claim wakes the task's readers
    readers = [
        BackgroundCall(partial(world.judicator.get, mine.id, LONG_POLL_SECONDS)) for _ in range(500)
    ]
    world.clock.wait_for_waiters(500)
    gets_before = world.store.gets
    machine.finish(second)
    assert world.judicator.get(other.id, LONG_POLL_SECONDS).status is Status.SUCCESS
    assert world.store.gets - gets_before < 20
    machine.finish(first)
    assert all(reader.result().status is Status.SUCCESS for reader in readers)


def test_retry_wakes_the_executor_that_has_not_failed_it(
    world: JudicatorHarness,
) -> None:
    bad, good = world.machine("bad"), world.machine("good")
    world.add()
    fault = Failure(error_class=ErrorClass.INTERNAL_FAIL, message="The disk is full.")
    bad.finish(bad.take()[0], end=fault)
    polls = [
        BackgroundCall(partial(machine.poll, vacant=1, wait=LONG_POLL_SECONDS + n))
        for n, machine in enumerate((bad, good))
    ]
    world.clock.wait_for_wait(LONG_POLL_SECONDS)
    world.clock.wait_for_wait(LONG_POLL_SECONDS + 1)
    world.clock.advance(1.0)  # the back-off is over: the leader's pass makes it ready
    assert len(polls[1].result().assign) == 1
    world.clock.advance(LONG_POLL_SECONDS)
    assert polls[0].result().assign == ()


# -- in the middle of a claim ------------------------------------------------------------


def test_what_a_superseded_poll_still_claims_is_sent_by_the_next(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add()
    inside, go_on = threading.Event(), threading.Event()

    def pause() -> None:
        inside.set()
        go_on.wait(30)

    world.store.after["claimable"] = pause
    older = BackgroundCall(lambda: machine.report(poll=True, vacant=1, wait=LONG_POLL_SECONDS))
    assert inside.wait(30)
    newer = BackgroundCall(lambda: machine.report(poll=True, vacant=1, wait=LONG_POLL_SECONDS))
    world.clock.wait_for_wait(10.0)  # it waits for its turn
    go_on.set()
    assert [a.task.id for a in newer.result().assign] == [task.id]
    with contextlib.suppress(Superseded):  # or it responds on an abandoned connection
        older.result()


def test_what_is_claimed_for_an_executor_that_was_lost_meanwhile_is_given_back(
    tmp_path: Path,
) -> None:
    # Not started: the housekeeping thread could refresh the executors first, and so miss the loss.
    world = JudicatorHarness(tmp_path, HookedStore)
    machine = world.machine()
    task = world.add()

    def lose() -> None:
        stored = world.store.executors()[0]
        lost = msgspec.structs.replace(stored, state=ExecutorState.LOST)
        assert world.store.put_executor(lost, stored)
        world.judicator.housekeeping.step()  # this judicator learns of it

    world.store.before["apply"] = lose
    world.clock.advance(10)  # so that the next housekeeping step reads the executors again
    with pytest.raises(NotRegistered):
        machine.report(poll=True, vacant=1)
    assert world.status(task) is not Status.RUNNING


def test_polls_of_one_judicator_do_not_race_for_the_head_of_the_queue(
    world: JudicatorHarness,
) -> None:
    first, second = world.machine("first"), world.machine("second")
    world.judicator.add([make_task_request(), make_task_request()])
    inside, go_on = threading.Event(), threading.Event()

    def pause() -> None:
        inside.set()
        go_on.wait(30)

    world.store.before["apply"] = pause
    slow = BackgroundCall(partial(first.poll, vacant=1))
    assert inside.wait(30)
    (quick,) = second.poll(vacant=1).assign
    go_on.set()
    (assigned,) = slow.result().assign
    assert assigned.task.id != quick.task.id
    assert world.store.applied == [1, 1]


# -- lost races and failing stores -------------------------------------------------------


def test_a_lost_race_is_decided_again(world: JudicatorHarness) -> None:
    task = world.add()
    world.store.losing = 5
    assert world.judicator.cancel(task.id).status is Status.CANCELLED


def test_exhausted_conflict_retries_raise_unavailable(world: JudicatorHarness) -> None:
    task = world.add()
    world.store.losing = MAX_CAS_ATTEMPTS
    with pytest.raises(Unavailable):
        world.judicator.cancel(task.id)
    assert world.status(task) is Status.PENDING


def test_a_result_that_lost_every_race_is_not_acknowledged(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add()
    (assigned,) = machine.take()
    world.store.losing = MAX_CAS_ATTEMPTS
    assert machine.finish(assigned).acknowledged == ()
    assert machine.finish(assigned).acknowledged == ((task.id, 0),)


def test_a_result_that_the_store_failed_on_is_not_acknowledged(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.add()
    (assigned,) = machine.take()
    world.store.before["apply"] = raise_unavailable
    with pytest.raises(Unavailable):
        machine.finish(assigned)
    assert len(machine.finish(assigned).acknowledged) == 1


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
    orders = machine.report(poll=False, output=(chunk,), finished=(finished,))
    assert orders == ReportResponse(
        sequence=orders.sequence, acknowledged=((task.id, 0),), output_stored=False
    )


def test_results_of_one_report_are_stored_in_one_call(world: JudicatorHarness) -> None:
    machine = world.machine(slots=50)
    world.judicator.add([make_task_request() for _ in range(50)])
    assigned = machine.take(50)
    world.store.applied.clear()
    assert len(machine.finish(*assigned).acknowledged) == 50
    assert world.store.applied == [50]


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
    stop = threading.Event()
    accepted: list[list[TaskId]] = [[] for _ in range(6)]

    def work(number: int) -> None:
        machine = FakeExecutor(world.judicator, f"e{number}")
        machine.hello()
        while not stop.is_set():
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
            for _ in range(2):
                done = machine.report(poll=False, finished=(*ended, *killed))
            for key in done.acknowledged:
                machine.held.pop(key, None)
            accepted[number] += [a.task.id for a in orders.assign]

    workers = [BackgroundCall(partial(work, number)) for number in range(6)]
    tasks: list[Task] = []
    for turn in range(20):
        tasks += world.judicator.add([make_task_request() for _ in range(10)])
        if turn % 3 == 0:
            _cancel(world, tasks[-1])
    for task in tasks:
        assert world.judicator.get(task.id, 60).status.done
    stop.set()
    world.judicator.stop()
    for worker in workers:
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

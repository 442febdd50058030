"""Task dependencies are resolved across leader changes, crashes and races."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from accord.core.cluster.node_identity import Peer
from accord.core.lifecycle.batch import BatchSource
from accord.core.lifecycle.status import Reason, Status, reason_of
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import UserName
from accord.core.model.result import Verdict, inline_content
from accord.core.model.spec import Dependency, Source
from accord.core.model.task import DependencyOutcome, Task
from accord.core.scheduling.matching import blob_contents
from accord.judicator.authorization import Authorizer
from accord.judicator.daemons import work_generator
from accord.judicator.handlers import dependencies
from accord.judicator.records.dependency_files import (
    FILE_LIST_KEY_PREFIX,
    UNUSED_LIST_TTL_SECONDS,
    DeleteUnusedFileLists,
    attach_dependency_files,
    share_files,
)
from accord.judicator.scheduler.messages import AddTasks, Message
from accord.judicator.scheduler.tasks import task_bytes
from accord.ports.stub import JudicatorStub
from accord.rpc.frames import MAX_FRAME_BYTES
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import (
    UNKNOWN_TASK_ID,
    FakeExecutor,
    make_result,
    make_task_request,
    task_names,
)
from tests.support.suites.batch_suite import make_batch, make_sweep

RUNTIME_ERROR = make_result(verdict=Verdict.RUNTIME_ERROR)


@pytest.fixture
def world(tmp_path: Path) -> JudicatorHarness:
    return JudicatorHarness(tmp_path)


@pytest.fixture
def machine(world: JudicatorHarness) -> FakeExecutor:
    return world.machine(slots=100)


def after(*others: Any, **options: str) -> dict[str, Any]:
    """The ``after`` field of a task that depends on ``others``."""
    return {"after": tuple(Dependency(id=dependency.id, **options) for dependency in others)}


def run(world: JudicatorHarness, machine: FakeExecutor, **end: Any) -> list[str]:
    """Run all runnable tasks and return their names, sorted."""
    world.work()
    assigned = machine.poll(vacant=100).assign
    machine.finish(*assigned, **end)
    world.work()
    return sorted(task_names([assignment.task for assignment in assigned]))


def reason(world: JudicatorHarness, task: Task) -> Reason | None:
    return reason_of(world.judicator.get(task.id).task)


def test_a_task_begins_when_all_that_it_waits_for_have_succeeded(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    first, second = world.add(name="1"), world.add(name="2")
    last = world.add(name="3", **after(first, second))
    assigned = machine.poll(vacant=100).assign
    assert task_names([assignment.task for assignment in assigned]) == ["1", "2"]
    machine.finish(assigned[0])
    world.work()
    assert machine.poll(vacant=100).assign == ()
    assert "Waiting for task" in world.judicator.explain(last.id)
    assert f"{second.id} (running)" in world.judicator.explain(last.id)
    machine.finish(assigned[1])
    assert run(world, machine) == ["3"]
    assert world.status(last) is Status.SUCCESS


def test_failed_dependency_fails_the_task_and_is_named(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    first = world.add(name="1")
    second = world.add(name="2", **after(first))
    third = world.add(name="3", **after(second))
    anyway = world.add(name="4", **after(first, on="end"))
    assert run(world, machine, end=RUNTIME_ERROR) == ["1"]
    assert run(world, machine) == ["4"]
    assert [world.status(task) for task in (second, third)] == [Status.FAILED] * 2
    assert reason(world, second) is reason(world, third) is Reason.DEPENDENCY_FAILED
    assert f"{first.id} ended as runtime error" in world.judicator.explain(second.id)
    assert world.status(anyway) is Status.SUCCESS


def test_output_files_of_a_dependency_become_inputs(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    first = world.add(name="1")
    files = {
        "model.bin": inline_content(b"m"),
        "own.txt": inline_content(b"theirs"),
        "a\nb": inline_content(b""),
    }
    world.add(name="2", source=Source(files={"own.txt": inline_content(b"ours")}), **after(first))
    world.add(name="3", **after(first, directory="in"))
    assert run(world, machine, end=make_result(output_files=files)) == ["1"]
    specs = {
        assignment.task.name: assignment.task.spec for assignment in machine.poll(vacant=100).assign
    }
    inputs = {name: dict(spec.source.files) for name, spec in specs.items() if spec.source}
    assert inputs == {
        "2": {"model.bin": inline_content(b"m"), "own.txt": inline_content(b"ours")},
        "3": {"in/model.bin": inline_content(b"m"), "in/own.txt": inline_content(b"theirs")},
    }


def test_large_output_files_are_retained_as_blobs_for_dependents(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    first = world.add(name="1")
    next_ = world.add(name="2", **after(first, world.add(name="other")))
    (assignment, _) = machine.poll(vacant=100).assign
    files = {"a": inline_content(b"a" * 5000), "b": inline_content(b"b" * 5000)}
    machine.finish(assignment, end=make_result(output_files=files))
    world.work()
    world.judicator.purge(first.id)
    world.pass_time(86400 // 4000, machine)
    source = attach_dependency_files(world.store.get([next_.id])[next_.id], world.store).spec.source
    assert source
    assert [file.inline for file in source.files.values()] == [None, None]
    assert len(world.store.find_referrers([file.digest for file in source.files.values()])) == 2


def test_a_task_waits_for_a_batch_and_a_batch_for_a_task(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    first = world.add(name="first")
    sweep = make_sweep(3, template=make_task_request(name="{n}", **after(first)))
    batch = world.judicator.create_batch(sweep)
    last = world.add(name="last", **after(batch))
    world.work()
    assert "0 of 3 tasks are done" in world.judicator.explain(last.id)
    assert run(world, machine) == ["first"]
    assert run(world, machine) == ["0", "1", "2"]
    assert run(world, machine) == ["last"]
    assert not world.store.batches([batch.id])[batch.id][0].has_dependents


def test_what_has_ended_already_is_not_waited_for(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    first = world.add(name="1")
    run(world, machine)
    world.add(name="2", **after(first))
    assert run(world, machine) == ["2"]


def test_the_order_outlives_the_judicator(world: JudicatorHarness, machine: FakeExecutor) -> None:
    first = world.add(name="1")
    world.add(name="2", **after(first))
    machine.finish(*machine.poll(vacant=100).assign)  # it dies before notifying the dependents
    world.new_judicator()
    assert run(world, world.machine(registration="s2")) == ["2"]


def test_a_dependency_that_ends_while_the_task_is_being_stored_is_noticed(
    world: JudicatorHarness, machine: FakeExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = world.add(name="1")
    loop = world.judicator.context.loop
    call = loop.call

    def add_slowly(message: Message[Any]) -> Any:
        if isinstance(message, AddTasks):
            monkeypatch.undo()
            assert run(world, machine) == ["1"]
        return call(message)

    monkeypatch.setattr(loop, "call", add_slowly)
    world.add(name="2", **after(first))
    world.work()
    assert machine.poll(vacant=1).assign == ()
    world.pass_time(3, machine)
    assert run(world, machine) == ["2"]


def test_cancelling_a_blocked_task_fails_its_dependents(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    first = world.add(name="1")
    second = world.add(name="2", **after(first))
    third = world.add(name="3", **after(second))
    assert world.judicator.cancel(second.id).status is Status.CANCELLED
    world.work()
    assert reason(world, third) is Reason.DEPENDENCY_FAILED
    assert run(world, machine) == ["1"]


def test_dependency_must_exist_and_be_able_to_finish(world: JudicatorHarness) -> None:
    bobs = world.judicator.add([make_task_request(user=UserName("bob"))])[0]
    for id_ in (UNKNOWN_TASK_ID, bobs.id):
        with pytest.raises(NotFound, match="You have no task or batch"):
            world.add(after=(Dependency(id=id_),))
    assert not world.store.get([bobs.id])[bobs.id].has_dependents
    batch = world.judicator.create_batch(make_batch(BatchSource.LIST))
    with pytest.raises(Invalid, match="Close it first"):  # a task of it could wait for itself
        world.judicator.extend_batch(batch.id, 0, [make_task_request(**after(batch))], True)
    world.judicator.extend_batch(batch.id, 0, [make_task_request(), make_task_request()], True)
    world.judicator.cancel(first := world.store.batch_tasks(batch.id)[0].id)
    with pytest.raises(Invalid, match="its own batch"):
        world.judicator.replace_tasks(batch.id, [make_task_request(retry_of=first, **after(batch))])


def test_retried_task_depends_on_the_latest_attempt(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    first = world.add(name="1")
    second = world.add(name="2", **after(first))
    assert run(world, machine, end=RUNTIME_ERROR) == ["1"]
    world.judicator.retry_task(first.id)
    again = world.judicator.retry_task(second.id)
    assert world.status(again) is Status.PENDING
    assert run(world, machine) == ["1"]
    assert run(world, machine) == ["2"]


def test_purge_notifies_dependents_first(world: JudicatorHarness, machine: FakeExecutor) -> None:
    first = world.add(name="1")
    world.add(name="2", **after(first))
    machine.finish(*machine.poll(vacant=100).assign)
    world.judicator.purge(first.id)
    assert run(world, machine) == ["2"]


def test_dependents_are_notified_across_pages(
    world: JudicatorHarness, machine: FakeExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dependencies, "NOTIFY_PAGE_SIZE", 7)
    first = world.add(name="first")
    for number in range(20):
        world.add(name=str(number), **after(first))
    assert run(world, machine) == ["first"]
    assert len(run(world, machine)) == 20


def test_task_with_zero_ttl_notifies_dependents_first(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    first = world.add(name="1", ttl=0.0)
    world.add(name="2", **after(first))
    assert run(world, machine, end=make_result(output_files={"a": inline_content(b"a")})) == ["1"]
    assert world.store.get([first.id]) == {}
    (assigned,) = machine.poll(vacant=1).assign
    assert assigned.task.spec.source
    assert "a" in assigned.task.spec.source.files


def test_many_dependents_of_one_user_do_not_delay_another(
    world: JudicatorHarness, machine: FakeExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dependencies, "NOTIFY_PAGE_SIZE", 2)
    anns = [world.add(name="a") for _ in range(3)]
    others = [world.add(name="of ann", **after(*anns, on="end")).id for _ in range(5)]
    bobs = world.judicator.add([make_task_request(user=UserName("bob"))])[0]
    next_ = world.judicator.add([make_task_request(user=UserName("bob"), **after(bobs))])[0]
    machine.finish(*machine.poll(vacant=100).assign)
    world.judicator.leader.batch_jobs.step()
    stored = world.store.get([next_.id, *others])
    assert stored.pop(next_.id).dependency_outcomes
    assert not all(task.dependency_outcomes for task in stored.values()), (
        "all this before anything else is done"
    )


def test_a_task_with_too_many_files_of_others_fails_and_can_still_be_sent(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    """An assignment that is too large for a message would block each executor that claims it."""
    others = [world.add(name=str(n)) for n in range(9)]
    last = world.add(name="last", **after(*others, on="end"))
    few = world.add(name="few", **after(*others[:2]))
    files = {f"{n:0120}": inline_content(b"") for n in range(1000)}
    assigned = machine.poll(vacant=100).assign
    for assignment in assigned:
        machine.finish(assignment, end=make_result(output_files=files))
        world.work()
    assert reason(world, last) is Reason.DEPENDENCY_FAILED
    assert "kept too many files" in world.judicator.explain(last.id)
    assert task_bytes(world.store.get([last.id])[last.id]) < MAX_FRAME_BYTES // 4
    again = world.add(name="again", **after(*others))  # all have ended already
    assert task_bytes(world.store.get([again.id])[again.id]) < MAX_FRAME_BYTES // 4
    assert run(world, machine) == ["few"]
    assert world.status(few) is Status.SUCCESS


MANY_FILES = {f"file-{n}": inline_content(b"%100d" % n) for n in range(200)}


def test_dependents_share_one_list_of_files_which_outlives_the_dependency(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    first = world.add(name="first")
    early = world.add(**after(first, directory="in"))
    run(world, machine, end=make_result(output_files=MANY_FILES))
    world.clock.advance(2)
    late = world.add(**after(first, directory="in"))
    assert all(task_bytes(t) < 2000 for t in world.store.get([early.id, late.id]).values())
    assert len(world.store.scan_prefix(FILE_LIST_KEY_PREFIX)) == 1

    world.judicator.purge(first.id)
    skip_grace_periods(world, machine)
    assigned = machine.poll(vacant=2).assign
    assert len(assigned) == 2
    for assignment in assigned:
        assert assignment.task.spec.source
        files = assignment.task.spec.source.files
        for path, content in MANY_FILES.items():
            assert b"".join(world.blobs.read(files[f"in/{path}"].digest)) == content.inline

    machine.finish(*assigned)
    world.judicator.purge(early.id)
    skip_grace_periods(world, machine)
    assert world.store.scan_prefix(FILE_LIST_KEY_PREFIX)
    world.judicator.purge(late.id)
    skip_grace_periods(world, machine)
    assert not world.store.scan_prefix(FILE_LIST_KEY_PREFIX)
    assert world.blobs.size(MANY_FILES["file-0"].digest) is None


def skip_grace_periods(world: JudicatorHarness, machine: FakeExecutor) -> None:
    for _ in range(4):
        world.clock.advance(2 * 3600)
        machine.report()
        world.work()


def test_any_judicator_serves_shared_files_to_the_executor_of_a_dependent(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    world.add(**after(world.add()))
    run(world, machine, end=make_result(output_files=MANY_FILES))
    machine.take()
    authorizer = Authorizer(world.judicator.served.channel, world.store, tuple)
    executor = JudicatorStub.for_channel(authorizer.channel_for(Peer(role="executor", name="e1")))
    file = MANY_FILES["file-0"]
    assert executor.read_blob(file.digest, 0, file.size) == file.inline


def test_list_of_files_waits_for_a_dependent_that_is_being_stored(world: JudicatorHarness) -> None:
    outcome = DependencyOutcome(id="first", files=MANY_FILES)
    for _ in range(2):
        share_files(outcome, UserName("ann"), world.store, world.blobs)
        world.clock.advance(UNUSED_LIST_TTL_SECONDS - 1)
        assert DeleteUnusedFileLists(world.store).run(world.store.now()) == 0


def test_dependent_is_not_sent_as_if_a_lost_list_were_empty(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    world.add(**after(world.add()))
    run(world, machine, end=make_result(output_files=MANY_FILES))
    (pair,) = world.store.scan_prefix(FILE_LIST_KEY_PREFIX)
    world.store.compare_and_swap(pair.name, None, pair.value)
    (assignment,) = machine.poll(vacant=1).assign
    assert any(world.blobs.size(c.digest) is None for c in blob_contents(assignment.task.spec))


def test_shared_files_count_toward_the_size_of_a_response(
    world: JudicatorHarness, machine: FakeExecutor
) -> None:
    first = world.add()
    world.judicator.add([make_task_request(**after(first)) for _ in range(100)])
    files = {f"{n:0200}": inline_content(b"") for n in range(1000)}
    run(world, machine, end=make_result(output_files=files))
    assert 0 < sum(task_bytes(a.task) for a in machine.poll(vacant=100).assign) < MAX_FRAME_BYTES


def test_a_step_of_a_sweep_counts_what_its_tasks_copy_from_dependencies(
    world: JudicatorHarness, machine: FakeExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(work_generator, "MAX_BYTES_PER_TURN", 50_000)
    others = [world.add() for _ in range(10)]
    run(world, machine, end=make_result(output_files={"a": inline_content(b"a" * 900)}))
    batch = world.judicator.create_batch(
        make_sweep(50, template=make_task_request(**after(*others)))
    )
    world.judicator.leader.batch_jobs.step()
    assert 0 < sum(map(task_bytes, world.store.batch_tasks(batch.id))) < 60_000


def test_shared_dependencies_are_looked_up_once(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    others = [world.add(name=str(n)) for n in range(3)]
    lookups: list[Any] = []
    batches = world.store.batches

    def record_lookup(ids: Any) -> Any:
        lookups.append(ids)
        return batches(ids)

    monkeypatch.setattr(world.store, "batches", record_lookup)
    world.judicator.add([make_task_request(**after(*others)) for _ in range(50)])
    assert len(lookups) <= 2 * len(others)

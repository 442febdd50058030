"""Assigned work runs only in its pool, and a dedicated pool runs nothing else."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from accord.core.lifecycle.status import Status, ready_queue_of
from accord.core.model.errors import Forbidden, Invalid, NotFound
from accord.core.model.ids import UserName
from accord.core.model.result import Content, ErrorClass, Failure
from accord.core.model.spec import ProgramComparator, Redundancy, Requirements, Source
from accord.core.scheduling.toolchains import Pins
from accord.judicator.daemons.pool_mover import MOVE_PAGE_SIZE
from accord.judicator.records.pools import ASSIGNMENTS_KEY
from accord.ports.judicator import Judicator
from accord.ports.reports import FinishedReplica
from accord.ports.store import Chunk, RecordKind
from tests.support.judicator_group import JudicatorGroup
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import FakeExecutor, make_result, make_step, make_task_request
from tests.support.pools import assign, connect, join, poll_ids
from tests.unit.judicator.daemons import test_audits as audits

QUORUM = Redundancy(min_quorum=2, target_replicas=2)


@pytest.fixture
def world(tmp_path: Path) -> JudicatorHarness:
    """Alice, who owns the tasks unless a test names another user, is assigned to the pool exam."""
    world = JudicatorHarness(tmp_path)
    assign(world.judicator, "exam", "alice")
    return world


def upload(judicator: Judicator, data: bytes, user: str = "") -> Content:
    name = f"{user}/{threading.get_ident()}"
    judicator.write_blob(name, 0, data)
    digest, size = judicator.commit_blob(name, user)
    return Content(digest=digest, size=size)


@pytest.mark.parametrize("node", ["a", "b"], ids=["leader", "follower"])
@pytest.mark.parametrize("pool", ["", "lab"])
def test_certificate_decides_the_pool_whatever_the_executor_claims(
    tmp_path: Path, node: str, pool: str
) -> None:
    judicator = JudicatorGroup(tmp_path).nodes[node].judicator
    assign(judicator, "exam", "alice")
    (task,) = judicator.add([make_task_request(requires=Requirements(tags=("exam",)))])
    assert not poll_ids(join(judicator, "exam-liar", pool, pool="exam", tags=("exam",)))
    assert poll_ids(join(judicator, "honest", "exam", tags=("exam",))) == [task.id]


def test_dedicated_pool_runs_nothing_else_and_the_others_share_the_rest(
    world: JudicatorHarness,
) -> None:
    tasks = [world.add(user="bob") for _ in range(2)]
    assert not poll_ids(join(world.judicator, "dedicated", "exam"))
    for task, pool in zip(tasks, ("", "lab"), strict=True):
        assert join(world.judicator, f"in-{pool}", pool).take()[0].task.id == task.id


def test_work_of_an_empty_pool_says_why_it_waits_and_never_falls_back(
    world: JudicatorHarness,
) -> None:
    shared = join(world.judicator, "shared")
    task = world.add()
    assert "no executor in pool exam" in world.judicator.get(task.id).unschedulable
    assert "no executor in pool exam" in world.judicator.explain(task.id)
    world.pass_time(70, shared)
    assert not poll_ids(shared)


def test_retry_stays_in_the_pool(world: JudicatorHarness) -> None:
    shared, exam = join(world.judicator, "shared"), join(world.judicator, "e", "exam")
    task = world.add()
    exam.finish(*exam.take(), end=Failure(error_class=ErrorClass.INTERNAL_FAIL, message="Broken."))
    world.pass_time(10, shared, exam)
    assert not poll_ids(shared)
    exam.finish(*exam.take())  # without waiting for the untried executor outside the pool
    retry = world.judicator.retry_task(task.id)
    assert (poll_ids(shared), poll_ids(exam)) == ([], [retry.id])


def test_quorum_that_the_pool_cannot_fill_is_unschedulable(world: JudicatorHarness) -> None:
    shared, exam = join(world.judicator, "shared"), join(world.judicator, "e", "exam")
    task = world.add(redundancy=QUORUM)
    exam.finish(*exam.take())
    assert not poll_ids(shared)
    reason = world.judicator.get(task.id).unschedulable
    assert "another independent executor" in reason
    assert "in pool exam" in reason


def test_comparison_stays_in_the_pool(world: JudicatorHarness) -> None:
    shared = join(world.judicator, "shared")
    comparator = ProgramComparator(execute=make_step())
    task = world.add(redundancy=Redundancy(min_quorum=2, target_replicas=2, comparator=comparator))
    for name in ("e1", "e2"):
        executor = join(world.judicator, name, "exam")
        executor.finish(*executor.take(), end=make_result(name.encode()))
    assert not poll_ids(shared)
    assert poll_ids(join(world.judicator, "e3", "exam")) == [task.id]


def test_audit_stays_in_the_pool(world: JudicatorHarness) -> None:
    world.trust = audits.TRUST
    world.new_judicator()
    shared = join(world.judicator, "shared")
    fleet = {name: join(world.judicator, name, "exam") for name in ("e0", "e1", "e2", "honest")}
    audits.prove(world, fleet)
    audits.catch(world, fleet)
    world.work()
    (audit,) = audits.audits_of(world)
    assert audit.spec.redundancy.min_quorum == 1
    assert (poll_ids(shared), poll_ids(fleet["honest"])) == ([], [audit.id])


def test_executor_cannot_touch_a_task_of_another_pool(world: JudicatorHarness) -> None:
    secret = upload(world.judicator, b"secret" * 9999, "alice")
    task = world.add(source=Source(files={"main.py": secret}), live_input=True)
    (run,) = join(world.judicator, "e", "exam").take()
    before = world.judicator.get(task.id).task
    thief = join(world.judicator, "thief")
    with pytest.raises(Forbidden):
        thief.judicator.read_blob(secret.digest, 0, 9)
    with pytest.raises(Forbidden):
        thief.judicator.read_input(task.id, 0, 0.0)
    forged = FinishedReplica(
        task=task.id, number=0, registration=run.registration, end=make_result()
    )
    chunk = Chunk(task=task.id, number=0, stream="stdout", offset=0, data=b"lies")
    thief.report(finished=(forged,), output=(chunk,))
    assert world.judicator.get(task.id).task == before
    assert world.judicator.follow(task.id, "", 0.0).chunks == ()


def test_name_of_another_pool_gives_no_access(world: JudicatorHarness) -> None:
    secret = upload(world.judicator, b"secret" * 9999, "alice")
    world.add(source=Source(files={"main.py": secret}))
    join(world.judicator, "e", "exam").take()
    with pytest.raises(Forbidden, match="another pool"):
        connect(world.judicator, "e").read_blob(secret.digest, 0, 9)
    with pytest.raises(Forbidden, match="another pool"):  # as from a follower with an old cache
        FakeExecutor(world.judicator, "e").hello()


def test_result_can_name_only_the_uploads_of_its_pool(world: JudicatorHarness) -> None:
    exam_output = upload(connect(world.judicator, "e", "exam"), b"secret" * 9999)
    result = make_result(output_files={"out": exam_output})
    stolen, honest = world.add(user="eve"), world.add()
    for executor in (join(world.judicator, "thief"), join(world.judicator, "e", "exam")):
        executor.finish(*executor.take(), end=result)
    assert (world.status(stolen), world.status(honest)) == (Status.RETRYING, Status.SUCCESS)
    assert world.judicator.blob_size_for(exam_output.digest, "eve") is None
    world.work()
    assert not any("exam" in usage.user for usage in world.judicator.all_storage().users)


def test_toolchain_is_chosen_among_the_executors_of_the_pool(world: JudicatorHarness) -> None:
    join(world.judicator, "liar", slots=1000, languages={"python": "Python 9.9"})
    join(world.judicator, "e", "exam")
    pins: Pins = {}
    world.judicator.context.toolchains.bind(make_task_request(language="python"), pins)
    assert pins["python"].version == "Python 3.11"


def test_pending_tasks_follow_a_new_assignment_at_once(world: JudicatorHarness) -> None:
    shared, exam = join(world.judicator, "shared"), join(world.judicator, "e", "exam")
    running = world.add(user="bob")
    (run,) = shared.take()
    pending = world.add(user="bob")
    assign(world.judicator, "exam", "bob")
    assert (poll_ids(shared), poll_ids(exam)) == ([], [pending.id])
    shared.finish(run)
    assert world.status(running) is Status.SUCCESS


def test_whole_backlog_moves_even_if_the_leader_restarts(world: JudicatorHarness) -> None:
    for _ in range(MOVE_PAGE_SIZE // 100 + 1):
        world.judicator.add([make_task_request(user="bob")] * 100)
    assign(world.judicator, "exam", "bob")
    world.new_judicator()
    world.work()
    assert [*world.store.queues()] == [ready_queue_of(world.add(user="bob"))]


def test_pool_without_assignments_stays_closed_until_it_is_opened(world: JudicatorHarness) -> None:
    shared, exam = join(world.judicator, "shared"), join(world.judicator, "e", "exam")
    own, other = world.add(), world.add(user="bob")
    with pytest.raises(Invalid, match="assigned to pool exam"):
        assign(world.judicator, "lab", "alice", is_assigned=False)
    assign(world.judicator, "exam", "alice", is_assigned=False)
    assert not poll_ids(exam)
    assert not poll_ids(join(world.judicator, "later", "exam"))
    world.work()
    assert sorted(poll_ids(shared)) == [own.id, other.id]

    world.judicator.open_pool("exam")
    task = world.add(user="bob")
    assert poll_ids(exam) == [task.id]


def test_pool_stays_closed_if_its_user_moves_and_a_new_judicator_starts(
    world: JudicatorHarness,
) -> None:
    assign(world.judicator, "lab", "alice")
    world.new_judicator()
    task = world.add(user="bob")
    exam = join(world.judicator, "e", "exam")
    assert not poll_ids(exam)

    assign(world.judicator, "exam", "bob")
    world.work()
    assert poll_ids(exam) == [task.id]
    assert world.judicator.pool_assignments().closed == ()


def test_backlog_of_another_pool_is_not_read(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.judicator.add([make_task_request(user=UserName(f"u{n}"), priority=9) for n in range(100)])
    task = world.add()
    world.reload()
    queued_ids, read_queues = world.store.queued_ids, []

    def record_read(key, *rest):
        read_queues.append(key)
        return queued_ids(key, *rest)

    monkeypatch.setattr(world.store, "queued_ids", record_read)
    assert poll_ids(join(world.judicator, "e", "exam")) == [task.id]
    assert read_queues == [ready_queue_of(task)]


def test_mistyped_names_are_refused(world: JudicatorHarness) -> None:
    join(world.judicator, "e", "lab")
    with pytest.raises(NotFound, match="There are: exam, lab"):
        assign(world.judicator, "exma", "local", is_forced=False)
    for kind in ("user", "course"):
        with pytest.raises(NotFound, match=f"no {kind} typo"):
            assign(world.judicator, "lab", "typo", kind, is_forced=False)
    assign(world.judicator, "lab", "local", is_forced=False)


def test_assignments_are_in_a_backup(world: JudicatorHarness) -> None:
    pairs = (
        record.document for record in world.store.dump() if record.kind is RecordKind.KEY_VALUE
    )
    assert any(ASSIGNMENTS_KEY.encode() in pair for pair in pairs)

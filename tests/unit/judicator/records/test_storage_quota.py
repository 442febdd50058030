"""Storage quotas, and behavior when the disk is nearly full."""

from __future__ import annotations

from pathlib import Path

import pytest

from accord.apps.problems.client import ProblemStub
from accord.apps.problems.model.problem import ProblemPack, ProblemVersion
from accord.core.lifecycle.batch import BatchSource, NewBatch
from accord.core.lifecycle.status import Status, TaskQuery
from accord.core.model.errors import Invalid, StorageFull
from accord.core.model.ids import ProblemName, UserName
from accord.core.model.parameters import RangeAxis
from accord.core.model.result import inline_content
from accord.core.model.spec import Assimilation, Environment
from accord.core.model.user import DiskSpace, User
from accord.judicator.daemons.assimilator import AppendAssimilator
from accord.judicator.handlers import environments
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import make_result, make_task_request

ADA, BOB = UserName("ada"), UserName("bob")
KIB = 1 << 10
LARGE = make_result(b"x" * 100 * KIB)


@pytest.fixture
def world(tmp_path: Path) -> JudicatorHarness:
    return world_of(tmp_path, user_storage=64 * KIB)


def world_of(directory: Path, **settings: int) -> JudicatorHarness:
    world = JudicatorHarness(directory, **settings)
    world.work()
    return world


def exceed_quota(world: JudicatorHarness, user: UserName = ADA) -> None:
    """Store a result that is larger than the user's quota."""
    machine = world.machine()
    world.add(user=user)
    machine.finish(*machine.take(), end=LARGE)
    world.pass_time(7)


def test_user_over_quota_is_rejected_with_advice(world: JudicatorHarness) -> None:
    exceed_quota(world)
    with pytest.raises(
        StorageFull, match=r"You have stored 10\d.* of the 64 KiB .*accord user storage"
    ):
        world.add(user=ADA)
    with pytest.raises(StorageFull):
        world.judicator.create_batch(make_template(ADA))
    assert world.add(user=BOB).user == BOB


def test_purge_frees_documents_at_once_and_files_soon(world: JudicatorHarness) -> None:
    exceed_quota(world)
    (done,) = world.store.search(TaskQuery(user=ADA)).items
    world.judicator.purge(done.id)
    world.pass_time(7)
    assert world.judicator.storage(ADA).users[0].tasks == 0
    world.pass_time(10)
    assert world.judicator.storage(ADA).users[0].used == 0
    world.add(user=ADA)


def test_a_file_that_is_sent_again_and_again_counts_once(world: JudicatorHarness) -> None:
    for number in range(10):
        upload = f"user/{ADA}/{number}"
        world.judicator.write_blob(upload, 0, b"x" * 20 * KIB)
        world.judicator.commit_blob(upload, ADA)
    assert world.judicator.storage(ADA).users[0].files == 20 * KIB
    world.judicator.write_blob(f"user/{ADA}/other", 0, b"y" * 40 * KIB)
    world.judicator.commit_blob(f"user/{ADA}/other", ADA)
    with pytest.raises(StorageFull):
        world.judicator.write_blob(f"user/{ADA}/third", 0, b"z" * 20 * KIB)


def test_each_blob_of_a_group_counts_toward_the_quota(world: JudicatorHarness) -> None:
    with pytest.raises(StorageFull):
        world.judicator.put_blobs([b"1", b"2", b"3", b"4", b"5"], ADA)
    assert [*world.judicator.context.blobs.digests()] == []

    world.judicator.put_blobs([b"1", b"2", b"3"], ADA)
    assert world.judicator.storage(ADA).users[0].files == 3 * 16 * KIB
    world.pass_time(7)
    assert world.judicator.storage(ADA).users[0].files == 3 * 16 * KIB


def test_an_administrator_gives_a_user_another_limit(world: JudicatorHarness) -> None:
    world.store.put_user(User(name=ADA, storage=KIB))
    world.pass_time(7)
    assert [world.judicator.storage(user).users[0].limit for user in (ADA, BOB)] == [
        KIB,
        64 * KIB,
    ]
    with pytest.raises(StorageFull):
        world.judicator.add([make_task_request(user=ADA, data=inline_content(b"x" * 2 * KIB))])


def test_by_default_a_user_has_a_quarter_of_the_disk(tmp_path: Path) -> None:
    world = world_of(tmp_path)
    world.store.disk = DiskSpace(free=8 << 30, size=10 << 30)
    storage = world.judicator.all_storage()
    assert storage.users == ()
    world.pass_time(7)
    report = world.judicator.storage(ADA)
    assert report.users[0].limit == 10 << 28
    assert report.reserve == (10 << 30) // 20


def test_from_four_fifths_of_the_limit_on_a_user_is_warned(world: JudicatorHarness) -> None:
    assert world.judicator.storage(ADA).users[0].warning == ""
    exceed_quota(world)
    assert "in tasks and batches" in world.judicator.storage(ADA).users[0].warning


def test_a_nearly_full_disk_refuses_new_tasks_alone(tmp_path: Path) -> None:
    world = world_of(tmp_path, disk_reserve=1 << 20)
    machine = world.machine()
    running, waiting, done = world.add(), world.add(), world.add()
    assigned = machine.take(2)
    world.judicator.cancel(done.id)
    world.store.disk = DiskSpace(free=1 << 19, size=1 << 30)
    world.pass_time(7)
    with pytest.raises(StorageFull, match=r"nearly full: 512 KiB are free, and 1 MiB are reserved"):
        world.add()
    machine.finish(assigned[0], end=LARGE)
    assert world.status(running) is Status.SUCCESS
    assert world.judicator.cancel(waiting.id).status is Status.CANCELLING
    world.judicator.purge(done.id)
    world.store.disk = DiskSpace(free=1 << 29, size=1 << 30)
    world.pass_time(7)
    world.add()


def test_sweep_resumes_when_space_is_freed(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_template(ADA))
    world.store.put_user(User(name=ADA, storage=0))
    world.clock.advance(1)
    world.work()
    view = world.judicator.batch(batch.id)
    assert view.batch.generated == 0
    assert "No more tasks are created until storage is available" in view.explanation
    world.store.put_user(User(name=ADA))
    world.pass_time(2)
    assert world.judicator.batch(batch.id).batch.generated > 0


def test_results_may_exceed_the_limit_by_a_quarter_then_the_users_tasks_wait(
    world: JudicatorHarness,
) -> None:
    exceed_quota(world)
    world.store.put_user(User(name=ADA, storage=1 << 30))
    world.pass_time(2)
    task, other = world.add(user=ADA), world.add(user=BOB)
    world.store.put_user(User(name=ADA))
    machine = world.machine("e2")
    world.pass_time(2, machine)
    (assigned,) = machine.poll(vacant=2).assign
    assert assigned.task.id == other.id
    assert "Its user has stored 10" in world.judicator.explain(task.id)
    world.store.put_user(User(name=ADA, storage=1 << 30))
    world.pass_time(2, machine)
    assert machine.take()[0].task.id == task.id


def test_assignment_pauses_when_half_the_reserve_is_used(
    tmp_path: Path,
) -> None:
    world = world_of(tmp_path, disk_reserve=1 << 20)
    task, machine = world.add(), world.machine()
    world.store.disk = DiskSpace(free=400 << 10, size=1 << 30)
    world.pass_time(2, machine)
    assert machine.poll(vacant=1).assign == ()
    assert "The disk of the server is full" in world.judicator.explain(task.id)
    world.store.disk = DiskSpace(free=600 << 10, size=1 << 30)
    world.pass_time(2, machine)
    assert machine.take()[0].task.id == task.id


def make_template(user: UserName) -> NewBatch:
    axes = (RangeAxis(name="n", start=0, stop=5_000),)
    return NewBatch(
        user=user, source=BatchSource.TEMPLATE, template=make_task_request(user=user), axes=axes
    )


def test_live_input_counts_before_the_task_runs(world: JudicatorHarness) -> None:
    """Otherwise a user could store input in thousands of pending tasks for free."""
    first, second = (world.add(user=ADA, live_input=True) for _ in range(2))
    world.judicator.write_input(first.id, -1, b"x" * 40 * KIB, False)
    with pytest.raises(StorageFull):
        world.judicator.write_input(second.id, -1, b"x" * 40 * KIB, False)


def test_what_append_wrote_counts_after_the_task_is_purged(tmp_path: Path) -> None:
    world = JudicatorHarness(tmp_path)
    world.handlers["append"] = AppendAssimilator(tmp_path / "out")
    world.new_judicator()
    machine = world.machine()
    task = world.add(user=ADA, assimilate=Assimilation(handler="append"))
    machine.finish(*machine.take())
    world.pass_time(2)
    world.judicator.purge(task.id)
    world.pass_time(7)
    assert world.judicator.storage(ADA).users[0].used == 16 * KIB


def test_each_version_of_a_problem_counts_until_it_is_deleted(world: JudicatorHarness) -> None:
    tests = ProblemPack(content=inline_content(b"tests"), case_count=1, points=1.0)
    new = ProblemVersion(
        name=ProblemName("sum"),
        number=0,
        owner=ADA,
        created=0.0,
        groups=(),
        case_pack=tests,
        statement=inline_content(b"x" * 22 * KIB),
    )
    for _ in range(2):
        ProblemStub(world.judicator.channel).put_problem(new)
        world.pass_time(7)
    with pytest.raises(StorageFull):
        ProblemStub(world.judicator.channel).put_problem(new)
    ProblemStub(world.judicator.channel).delete_problem("sum")
    world.pass_time(7)
    ProblemStub(world.judicator.channel).put_problem(new)


def test_environments_per_user_are_limited(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(environments, "MAX_ENVIRONMENTS_PER_USER", 1)
    world.blobs.put([b"tar"], ADA)
    for _ in range(2):
        world.judicator.put_environment(ADA, Environment(name="a", archive=inline_content(b"tar")))
    with pytest.raises(Invalid, match="Delete one first"):
        world.judicator.put_environment(ADA, Environment(name="b", archive=inline_content(b"tar")))

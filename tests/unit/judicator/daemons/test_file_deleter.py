"""Deleting frees the quota soon and the bytes later. A blob that somebody needs is never deleted."""

from __future__ import annotations

import io
from collections.abc import Callable, Collection, Iterator
from pathlib import Path

import pytest

from accord.core.lifecycle.batch import BatchSource, NewBatch
from accord.core.model.errors import StorageFull
from accord.core.model.ids import Digest, UserName
from accord.core.model.policy import Policy
from accord.core.model.result import Content
from accord.core.model.serialization import encode
from accord.core.model.spec import Environment
from accord.core.model.task import Task
from accord.core.model.user import DiskSpace
from accord.judicator.daemons import file_deleter
from accord.judicator.daemons.file_deleter import DELETION_DELAY_SECONDS
from accord.stores import backup
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import make_result, make_task_request
from tests.support.memory.store import MemoryStore

ADA, BOB = UserName("ada"), UserName("bob")
SIZE = 20 << 10
DAY_SECONDS = 86400


class World(JudicatorHarness):
    def upload(self, user: str = ADA, data: bytes = bytes(SIZE)) -> Content:
        """Upload a blob as a user, or as an executor if the name is empty."""
        name = f"user/{user}/1" if user else "executor/e1/1"
        self.judicator.write_blob(name, 0, data)
        digest, size = self.judicator.commit_blob(name, user)
        return Content(digest=digest, size=size)

    def use(self, blob: Content, user: UserName = ADA, ttl: float | None = None) -> Task:
        """Return a finished task that references the blob."""
        task = self.add(user=user, data=blob, ttl=ttl)
        self.judicator.cancel(task.id)
        return task

    def wait(self, seconds: float) -> None:
        """Let the judicator see the present, and then the time some seconds later."""
        self.pass_time(3)
        self.clock.advance(seconds)
        self.pass_time(3)

    def charged(self, user: UserName = ADA) -> int:
        return self.judicator.storage(user).users[0].files

    def has(self, blob: Content) -> bool:
        return self.blobs.size(blob.digest) is not None


@pytest.fixture
def world(tmp_path: Path) -> World:
    world = World(tmp_path)
    world.pass_time(2)
    return world


def test_deleting_the_last_task_frees_the_quota_at_once_and_the_bytes_later(world: World) -> None:
    blob = world.upload()
    first, second = world.use(blob), world.use(blob)
    world.judicator.purge(first.id)
    world.wait(2 * DAY_SECONDS)
    assert (world.charged(), world.has(blob)) == (SIZE, True)
    world.judicator.purge(second.id)
    world.wait(DELETION_DELAY_SECONDS / 2)
    assert (world.charged(), world.has(blob)) == (0, True)
    world.wait(DELETION_DELAY_SECONDS)
    assert (world.has(blob), world.store.blob_records([blob.digest])) == (False, {})


@pytest.mark.parametrize("is_looked_up", [False, True])
def test_an_upload_or_a_lookup_holds_for_the_grace_period(world: World, is_looked_up: bool) -> None:
    blob = world.upload()
    if is_looked_up:
        task = world.use(blob)
        world.clock.advance(1)
        assert world.judicator.blob_size_for(blob.digest, ADA) == SIZE
        world.judicator.purge(task.id)
    world.wait(DAY_SECONDS - 60)
    assert (world.charged(), world.has(blob)) == (SIZE, True)
    world.wait(60)
    assert (world.charged(), world.has(blob)) == (0, False)


@pytest.mark.parametrize("has_task", [False, True])
def test_a_shared_blob_is_charged_only_to_the_user_who_needs_it(
    world: World, has_task: bool
) -> None:
    blob = world.upload(BOB)
    if has_task:
        world.use(blob, BOB)
    world.judicator.purge(world.use(world.upload(ADA)).id)
    world.wait(2 * DELETION_DELAY_SECONDS)
    assert (world.charged(ADA), world.charged(BOB), world.has(blob)) == (0, SIZE, True)


def test_a_released_blob_is_charged_again_when_it_is_used_again(world: World) -> None:
    blob = world.upload()
    world.judicator.purge(world.use(blob).id)
    world.wait(0)
    world.use(blob)
    world.wait(2 * DAY_SECONDS)
    assert (world.charged(), world.has(blob)) == (SIZE, True)


def test_an_output_goes_with_its_task(world: World) -> None:
    machine, task = world.machine(), world.add(user=ADA)
    (assignment,) = machine.take()
    world.pass_time(1, machine)
    output = world.upload("")
    machine.finish(assignment, end=make_result(output_files={"out": output}))
    world.wait(0)
    assert world.charged() == SIZE
    world.judicator.purge(task.id)
    world.wait(DELETION_DELAY_SECONDS)
    assert (world.charged(), world.has(output)) == (0, False)


def test_a_full_disk_deletes_leftovers_soon_but_no_users_upload(world: World) -> None:
    output, upload, used = world.upload("", b"1"), world.upload(ADA, b"2"), world.upload(ADA, b"3")
    world.judicator.purge(world.use(used).id)
    world.wait(40)
    assert [world.has(blob) for blob in (output, upload, used)] == [True, True, True]
    world.store.disk = DiskSpace(free=0, size=1 << 30)
    world.wait(0)
    assert [world.has(blob) for blob in (output, upload, used)] == [False, True, False]


def after_next_check(world: World, action: Callable[[], object]) -> None:
    """Let ``action`` happen right after the collector has next looked up a blob's references."""
    find_referrers = world.store.find_referrers

    def find_then_act(digests: Collection[Digest]) -> object:
        referrers = find_referrers(digests)
        if digests:
            del world.store.find_referrers
            action()
        return referrers

    world.store.find_referrers = find_then_act


def make_due(world: World) -> Content:
    """Return a blob that the collector's next pass would delete."""
    blob = world.upload()
    world.judicator.purge(world.use(blob).id)
    world.wait(0)
    world.clock.advance(DELETION_DELAY_SECONDS)
    return blob


def test_a_task_that_arrives_during_the_collection_keeps_its_blob(world: World) -> None:
    blob = make_due(world)
    after_next_check(world, lambda: world.use(blob))
    world.work()
    assert world.has(blob)
    world.wait(2 * DAY_SECONDS)
    assert (world.charged(), world.has(blob)) == (SIZE, True)


def test_a_reference_that_came_and_went_unseen_restarts_the_delay(world: World) -> None:
    """A request may have copied it, as a submission does from its problem, without a lookup."""
    blob = make_due(world)
    name = "env/ada/brief"
    document = encode(Environment(name="brief", archive=blob))

    def add_and_drop() -> None:
        world.store.put_if_absent(name, document)
        world.store.compare_and_swap(name, None, document)

    after_next_check(world, add_and_drop)
    world.wait(DELETION_DELAY_SECONDS / 2)
    assert world.has(blob)


def test_nothing_is_deleted_during_a_backup(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    blob = world.upload()
    task = world.use(blob)
    world.wait(0)
    monkeypatch.setattr(backup, "LEASE_SECONDS", 10 * DELETION_DELAY_SECONDS)

    def purge_then_list() -> Iterator[Digest]:
        world.judicator.purge(task.id)
        world.wait(2 * DELETION_DELAY_SECONDS)
        assert world.charged() == 0
        yield blob.digest

    monkeypatch.setattr(world.blobs, "digests", purge_then_list)
    contents = backup.write_backup(world.store, world.blobs, io.BytesIO(), "1")
    assert (contents.blobs, contents.lacks.files) == (1, ())
    world.wait(DELETION_DELAY_SECONDS)
    assert not world.has(blob)


def test_a_backup_that_was_killed_stops_nothing_for_long(world: World) -> None:
    blob = make_due(world)
    world.store.put_if_absent("collector/backup/1", b"%f" % (world.store.now() + 60))
    world.wait(0)
    assert world.has(blob)
    world.wait(DELETION_DELAY_SECONDS)
    assert (world.has(blob), world.store.scan_prefix("collector/backup/")) == (False, [])


def test_a_backup_whose_clock_is_behind_still_stops_deletion(world: World) -> None:
    blob = make_due(world)
    lease = None
    for _ in range(12):
        renewed = b"%f" % (world.store.now() - 3600)
        assert world.store.compare_and_swap("collector/backup/1", renewed, lease)
        lease = renewed
        world.wait(backup.LEASE_SECONDS / 5)
        assert world.has(blob)


def test_a_full_disk_during_a_backup_does_not_keep_the_collector_busy(world: World) -> None:
    make_due(world)
    world.store.put_if_absent("collector/backup/1", b"%f" % (world.store.now() + 3600))
    world.store.disk = DiskSpace(free=0, size=1 << 30)
    world.judicator.housekeeping.step()
    pauses = []
    for _ in range(5):
        world.clock.advance(0.001)
        pauses.append(world.judicator.leader.blob_jobs.step())
    assert pauses[-1] > 0


def test_a_restored_store_is_indexed_before_anything_is_deleted(
    world: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    blobs = [world.upload(ADA, bytes([number]) * SIZE) for number in range(5)]
    for number, blob in enumerate(blobs[:3]):
        world.judicator.put_environment(ADA, Environment(name=f"e{number}", archive=blob))
    task = world.use(blobs[3])
    with (tmp_path / "backup").open("wb") as out:
        backup.write_backup(world.store, world.blobs, out, "1")

    monkeypatch.setattr(file_deleter, "VALUES_PER_PAGE", 1)
    monkeypatch.setattr(file_deleter, "FIRST_SCAN_PAGE_SIZE", 2)
    restored = World(tmp_path)
    restored.judicator.leadership.stop()
    restored.store = MemoryStore(restored.clock)
    backup.restore_backup(tmp_path / "backup", restored.store, restored.blobs)
    restored.new_judicator()
    restored.pass_time(1)
    restored.judicator.leadership.stop()
    restored.new_judicator()  # resumes the scan
    restored.pass_time(5)
    assert restored.charged() // SIZE == 5
    restored.judicator.purge(task.id)
    restored.wait(DELETION_DELAY_SECONDS)
    assert [*map(restored.has, blobs)] == [True, True, True, False, True]
    restored.wait(DAY_SECONDS)
    assert [*map(restored.has, blobs)] == [True, True, True, False, False]


def test_the_repair_finds_an_upload_whose_judicator_crashed(world: World) -> None:
    blob = world.upload()
    world.judicator.leadership.stop()
    world.new_judicator()
    world.wait(DAY_SECONDS)
    assert (world.charged(), world.has(blob)) == (SIZE, True)
    world.wait(DAY_SECONDS)
    assert (world.charged(), world.has(blob)) == (0, False)


def test_a_released_blob_that_is_uploaded_again_survives_a_crash(world: World) -> None:
    blob = world.upload()
    world.judicator.purge(world.use(blob).id)
    world.wait(60)
    world.upload()
    world.judicator.leadership.stop()
    world.new_judicator()
    world.wait(DAY_SECONDS - 60)
    assert world.has(blob)
    world.wait(DELETION_DELAY_SECONDS)
    assert not world.has(blob)


def test_an_idle_collector_looks_at_no_stored_blob(world: World) -> None:
    world.use(world.upload())
    world.wait(DAY_SECONDS)
    after_next_check(world, lambda: pytest.fail("A blob was checked."))
    world.wait(3600)


@pytest.mark.parametrize("is_promised", [False, True])
@pytest.mark.parametrize("end", ["ttl", "batch", "purge_after", "eviction"])
def test_only_a_promised_upload_outlasts_the_expiry_of_its_task(tmp_path, end, is_promised):
    world = World(tmp_path, user_storage=25_000 if end == "eviction" else 0)
    if end == "purge_after":
        world.policy = Policy(purge_after=5)
    world.judicator.leadership.stop()
    judicator = world.new_judicator()
    world.pass_time(2)

    blob = world.upload()
    if is_promised:
        assert judicator.find_blobs([blob.digest], ADA, keep=True) == {blob.digest: SIZE}
    if end == "batch":
        batch = judicator.create_batch(NewBatch(user=ADA, source=BatchSource.LIST, ttl=5))
        judicator.extend_batch(batch.id, 0, [make_task_request(user=ADA, data=blob)], True)
        judicator.cancel_batch(batch.id)
    else:
        task = world.use(blob, ttl={"ttl": 5, "eviction": DAY_SECONDS}.get(end))
        judicator.mark_evictable(ADA, [task.id])

    world.wait(3600)
    world.wait(DAY_SECONDS - 3700)
    assert not world.store.find_referrers([blob.digest])
    assert (world.charged(), world.has(blob)) == (SIZE * is_promised, is_promised)

    world.wait(100)
    assert (world.charged(), world.has(blob)) == (0, False)


def test_the_users_own_deletion_ends_a_promise(world: World) -> None:
    blob = world.upload()
    world.judicator.find_blobs([blob.digest], ADA, keep=True)
    world.use(blob, ttl=5)
    world.wait(60)
    world.judicator.purge(world.use(blob, ttl=3600).id)
    world.wait(DELETION_DELAY_SECONDS)
    assert (world.charged(), world.has(blob)) == (0, False)


def test_releasing_uploads_ends_only_the_users_own_grace_periods(world: World) -> None:
    blobs = [world.upload(user, b"%d" % n) for n, user in enumerate((ADA, ADA, ADA, BOB, ""))]
    world.judicator.find_blobs([blobs[0].digest], ADA, keep=True)
    world.use(blobs[1])
    world.upload(BOB, b"2")
    world.clock.advance(1)
    for _ in range(3):  # a repeat does not postpone the deletion
        world.judicator.release_uploads(ADA, [blob.digest for blob in blobs])
        world.wait(DELETION_DELAY_SECONDS / 2)
    assert [*map(world.has, blobs)] == [False, True, True, True, True]


@pytest.mark.parametrize("has_backup", [False, True])
def test_a_user_waits_while_many_deleted_bytes_are_on_the_disk(tmp_path, has_backup):
    world = World(tmp_path, user_storage=SIZE + 2000)
    if has_backup:
        world.store.put_if_absent("collector/backup/1", b"%f" % (world.store.now() + 3600))
    for number in range(5):
        world.judicator.purge(world.use(world.upload(ADA, bytes([number]) * SIZE)).id)
        world.wait(0)
    with pytest.raises(StorageFull, match="deleted files are still on the disk"):
        world.upload()
    world.upload(BOB, b"other")
    world.add(user=ADA)  # its results could fill the disk too
    assert not world.machine().poll(vacant=1).assign
    assert [usage.user for usage in world.judicator.all_storage().users] == [BOB, ADA]
    world.wait(DELETION_DELAY_SECONDS)
    world.upload()
    assert world.machine("e2").take()

"""A backup is complete, and a damaged one is rejected before anything is restored."""

import gzip
import io
import math
import os
import tarfile

import msgspec
import pytest
from msgspec.structs import replace

from accord.core.model.errors import Corrupt, Fenced
from accord.core.model.ids import ExecutorName, TokenId, UserName
from accord.core.model.result import Content, inline_content
from accord.core.model.serialization import FORMAT_VERSION
from accord.core.model.user import Role, Token, User
from accord.core.scheduling.executor import Credit, ExecutorState
from accord.core.scheduling.reputation import Reliability
from accord.ports.store import Fence, RecordKind, ValueReferences, Writes
from accord.stores import backup, s3
from tests.support.clock import FakeClock
from tests.support.memory import MemoryBlobs, MemoryStore
from tests.support.samples import batch, batch_id, executor, succeeded, task
from tests.support.store_writes import add_tasks, commit
from tests.support.wire import METHODS


@pytest.fixture
def parts():
    """A store and blobs that hold something of every kind."""
    clock = FakeClock()
    store, blobs = MemoryStore(clock), MemoryBlobs(clock)
    commit(store, added_batches=[batch(1)])
    add_tasks(store, [task(n) for n in range(700)])
    add_tasks(store, [succeeded(n, batch=batch_id(1)) for n in range(1000, 1100)])
    commit(store, executors=[executor("e1")])
    commit(store, reliability=[Reliability(executor=ExecutorName("e1"), task_class="any")])
    commit(store, credit=Credit(users={UserName("ada"): 2.0}))
    user = UserName("ada")
    token = Token(id=TokenId("t"), user=user, role=Role.ADMIN, hash="h", created=1.0)
    store.put_token(token, User(name=user, weight=3.0))
    store.put_if_absent("seed", b"secret")
    for number in range(5):
        blobs.put([os.urandom(1000 * number)], user if number % 2 else None)
    return store, blobs


@pytest.fixture
def file(parts, tmp_path):
    path = tmp_path / "backup"
    with path.open("wb") as out:
        backup.write_backup(parts[0], parts[1], out, "1.2")
    return path


def test_restore_recovers_all_records_blobs_and_counters(parts, file):
    store, blobs = parts
    header, contents = backup.verify_backup(file)
    assert (header.version, header.created) == ("1.2", store.now())
    assert (contents.records["task"], contents.blobs, contents.bytes) == (800, 5, 10_000)

    new_store, new_blobs = MemoryStore(FakeClock()), MemoryBlobs(FakeClock())
    backup.restore_backup(file, new_store, new_blobs)

    assert sorted(_records_except_executors(new_store)) == sorted(_records_except_executors(store))
    (restored_executor,) = new_store.executors()
    assert (restored_executor.state, restored_executor.last_report) == (ExecutorState.DRAINING, 0.0)
    rpc_method = METHODS["executors"]
    assert rpc_method.decode_response(rpc_method.encode_response(1, [restored_executor]), 1) == [
        restored_executor
    ]

    assert new_store.counts() == store.counts()
    counters = [s.batches([batch_id(1)])[batch_id(1)][1].counts for s in (store, new_store)]
    assert counters[0] == counters[1]

    assert {d: b"".join(new_blobs.read(d)) for d in new_blobs.digests()} == {
        d: b"".join(blobs.read(d)) for d in blobs.digests()
    }
    blob_users = [[b.users(d) for d in b.digests()] for b in (blobs, new_blobs)]
    assert blob_users[0] == blob_users[1]


def test_restore_raises_the_fence_and_leaves_it_vacant(file):
    store = MemoryStore(FakeClock())
    assert store.replace_fence(Fence(term=7, token="old", holder="j1", address="a:1"), Fence())
    backup.restore_backup(file, store, MemoryBlobs(FakeClock()))
    fence = store.read_fence()
    assert (fence.term, fence.holder, fence.address) == (8, "", "")
    with pytest.raises(Fenced):
        store.commit("old", Writes())


def _records_except_executors(store):
    return [record for record in store.dump() if record.kind is not RecordKind.EXECUTOR]


def test_truncated_backup_is_rejected(file):
    archive = file.read_bytes()
    for size in [*range(0, len(archive) - 9, len(archive) // 40), len(archive) - 9]:
        file.write_bytes(archive[:size])
        with pytest.raises(Corrupt, match="backup"):
            backup.verify_backup(file)


def test_flipped_bit_is_detected_in_every_member(file):
    content = gzip.decompress(file.read_bytes())
    with tarfile.open(fileobj=io.BytesIO(content)) as tar:
        offsets = [member.offset_data for member in tar if member.size]
    for offset in offsets:
        changed = bytearray(content)
        changed[offset] ^= 1
        file.write_bytes(gzip.compress(bytes(changed), 1))
        with pytest.raises(Corrupt):
            backup.verify_backup(file)


@pytest.mark.parametrize(
    "content", [b"", b"text", gzip.compress(b"x" * 2000)], ids=["nothing", "text", "zip"]
)
def test_non_backup_file_is_rejected(tmp_path, content):
    path = tmp_path / "other"
    path.write_bytes(content)
    with pytest.raises(Corrupt, match="backup"):
        backup.verify_backup(path)


def test_a_backup_of_a_newer_format_names_the_version_that_made_it(parts, tmp_path, monkeypatch):
    monkeypatch.setattr(backup, "FORMAT_VERSION", FORMAT_VERSION + 1)
    path = tmp_path / "newer"
    with path.open("wb") as out:
        backup.write_backup(parts[0], parts[1], out, "9.1")
    monkeypatch.undo()
    with pytest.raises(Corrupt, match=r"9\.1.*Upgrade"):
        backup.verify_backup(path)


def test_a_backup_does_not_name_the_bucket(parts):
    store, blobs = parts
    before = backup.write_backup(store, blobs, io.BytesIO(), "1").records
    store.put_if_absent(s3.LOCATION_KEY, b"of this server only")
    assert backup.write_backup(store, blobs, io.BytesIO(), "1").records == before


def test_blob_deleted_during_backup_is_skipped(parts, tmp_path, monkeypatch):
    store, blobs = parts
    all_digests = list(blobs.digests())
    deleted = all_digests[2]

    def digests():
        for digest in list(all_digests):
            blobs.remove([deleted], math.inf)
            yield digest

    monkeypatch.setattr(blobs, "digests", digests)
    with (tmp_path / "f").open("wb") as out:
        assert backup.write_backup(store, blobs, out, "1").blobs == 4
    backup.verify_backup(tmp_path / "f")


def task_reading(number, content):
    made = task(number)
    return replace(made, spec=replace(made.spec, execute=replace(made.spec.execute, stdin=content)))


def test_backup_saves_the_rest_and_lists_what_it_lacks(parts, tmp_path):
    store, blobs = parts
    rotten, gone = (Content(digest=blobs.put([data])[0], size=1) for data in (b"a", b"b"))
    flipped = replace(inline_content(b"c"), inline=b"d")
    readers = [task_reading(2000 + n, c) for n, c in enumerate((rotten, rotten, gone, flipped))]
    add_tasks(store, readers)
    blobs.remove([gone.digest], math.inf)
    blobs._blobs[rotten.digest] = (b"rotten", 0.0)  # unnoticed by the store, unlike damage()
    store.put_if_absent("problem/sum", b"")
    problem = ValueReferences(UserName("tina"), [gone.digest], "problem sum")
    with (tmp_path / "f").open("wb") as out:
        backup.write_backup(store, blobs, out, "1", {"problem/": lambda _: problem})
    contents = backup.verify_backup(tmp_path / "f")[1]
    names = [f"task {reader.id}" for reader in readers]
    assert (contents.blobs, contents.lacks.is_found) == (5, True)
    assert {file.sha256: (file.state, file.used_by) for file in contents.lacks.files} == {
        rotten.digest: ("damaged", (names[0], names[1])),
        gone.digest: ("missing", ("problem sum", names[2])),
    }
    assert contents.lacks.records == (f"An input or output inside {names[3]} is damaged.",)


def test_blob_of_a_task_purged_during_the_backup_is_listed_but_is_no_damage(parts, monkeypatch):
    store, blobs = parts
    reader = task_reading(2000, replace(inline_content(b"swept"), inline=None))
    add_tasks(store, [reader])

    def purge_and_list_nothing():
        commit(store, purged=[reader.id])
        return []

    monkeypatch.setattr(blobs, "digests", purge_and_list_nothing)
    lacks = backup.write_backup(store, blobs, io.BytesIO(), "1").lacks
    assert [(file.state, file.used_by) for file in lacks.files] == [
        ("deleted", (f"task {reader.id}",))
    ]
    assert not lacks.is_found


def test_archive_layout_is_self_describing(file):
    with tarfile.open(file) as tar:
        names = tar.getnames()
        first = tar.extractfile("accord.json")
        assert first
        header = msgspec.json.decode(first.read())
    assert (names[0], names[-1]) == ("accord.json", "end.json")
    assert header["format"] == FORMAT_VERSION
    assert {name.partition("/")[0] for name in names[1:-1]} == {"records", "users", "blobs"}

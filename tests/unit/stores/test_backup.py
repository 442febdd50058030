"""A backup has everything, and one that is not whole is refused before anything is restored."""

import gzip
import io
import os
import tarfile

import msgspec
import pytest

from accord.core.model.errors import Corrupt
from accord.core.model.ids import ExecutorName, TokenId, UserName
from accord.core.model.serialization import FORMAT
from accord.core.model.user import Role, Token, User
from accord.core.scheduling.executor import Credit, ExecutorState
from accord.core.scheduling.reputation import Reliability
from accord.ports.store import RecordKind
from accord.stores import backup
from tests.support.clock import FakeClock
from tests.support.memory import MemoryBlobs, MemoryStore
from tests.support.samples import batch, batch_id, executor, succeeded, task
from tests.support.wire import METHODS


@pytest.fixture
def parts():
    """A store and blobs that hold something of every kind."""
    clock = FakeClock()
    store, blobs = MemoryStore(clock), MemoryBlobs(clock)
    store.put_batch(batch(1))
    store.add([task(n) for n in range(700)])
    store.add([succeeded(n, batch=batch_id(1)) for n in range(1000, 1100)])
    store.put_executor(executor("e1"), None)
    store.put_reliability([(Reliability(executor=ExecutorName("e1"), task_class="any"), None)])
    store.add_credit(Credit(users={UserName("ada"): 2.0}))
    user = UserName("ada")
    token = Token(id=TokenId("t"), user=user, role=Role.ADMIN, hash="h", created=1.0)
    store.put_token(token, User(name=user, weight=3.0))
    store.keep("seed", b"secret")
    for number in range(5):
        blobs.put([os.urandom(1000 * number)], user if number % 2 else None)
    return store, blobs


@pytest.fixture
def file(parts, tmp_path):
    path = tmp_path / "backup"
    with path.open("wb") as out:
        backup.write(parts[0], parts[1], out, "1.2")
    return path


def test_everything_comes_back_with_its_counters(parts, file):
    store, blobs = parts
    header, contents = backup.check(file)
    assert (header.version, header.made) == ("1.2", store.now())
    assert (contents.records["task"], contents.blobs, contents.bytes) == (800, 5, 10_000)
    new, new_blobs = MemoryStore(FakeClock()), MemoryBlobs(FakeClock())
    backup.restore(file, new, new_blobs)
    assert sorted(_but_executors(new)) == sorted(_but_executors(store))
    (there,) = new.executors()
    assert (there.state, there.last_report) == (ExecutorState.DRAINING, 0.0)
    told = METHODS["executors"]
    assert told.response(told.reply(1, [there]), 1) == [there]
    assert new.counts() == store.counts()
    counters = [s.batches([batch_id(1)])[batch_id(1)][1].counts for s in (store, new)]
    assert counters[0] == counters[1]
    assert {d: b"".join(new_blobs.read(d)) for d in new_blobs.digests()} == {
        d: b"".join(blobs.read(d)) for d in blobs.digests()
    }
    may_name = [[b.users(d) for d in b.digests()] for b in (blobs, new_blobs)]
    assert may_name[0] == may_name[1]


def _but_executors(store):
    return [record for record in store.dump() if record.kind is not RecordKind.EXECUTOR]


def test_a_part_of_a_backup_is_refused_wherever_it_breaks_off(file):
    whole = file.read_bytes()
    for size in [*range(0, len(whole) - 9, len(whole) // 40), len(whole) - 9]:
        file.write_bytes(whole[:size])
        with pytest.raises(Corrupt, match="backup"):
            backup.check(file)


def test_a_changed_byte_is_noticed_anywhere(file):
    content = gzip.decompress(file.read_bytes())
    with tarfile.open(fileobj=io.BytesIO(content)) as tar:
        places = [member.offset_data for member in tar if member.size]
    for at in places:
        changed = bytearray(content)
        changed[at] ^= 1
        file.write_bytes(gzip.compress(bytes(changed), 1))
        with pytest.raises(Corrupt):
            backup.check(file)


@pytest.mark.parametrize(
    "content", [b"", b"text", gzip.compress(b"x" * 2000)], ids=["nothing", "text", "zip"]
)
def test_what_is_no_backup_is_refused(tmp_path, content):
    path = tmp_path / "other"
    path.write_bytes(content)
    with pytest.raises(Corrupt, match="backup"):
        backup.check(path)


def test_a_backup_of_a_newer_format_names_the_version_that_made_it(parts, tmp_path, monkeypatch):
    monkeypatch.setattr(backup, "FORMAT", FORMAT + 1)
    path = tmp_path / "newer"
    with path.open("wb") as out:
        backup.write(parts[0], parts[1], out, "9.1")
    monkeypatch.undo()
    with pytest.raises(Corrupt, match=r"9\.1.*Upgrade"):
        backup.check(path)


def test_a_file_that_is_deleted_meanwhile_is_left_out(parts, tmp_path, monkeypatch):
    store, blobs = parts
    there = list(blobs.digests())
    gone = there[2]

    def digests():
        for digest in list(there):
            blobs._blobs.pop(gone, None)
            yield digest

    monkeypatch.setattr(blobs, "digests", digests)
    with (tmp_path / "f").open("wb") as out:
        assert backup.write(store, blobs, out, "1").blobs == 4
    backup.check(tmp_path / "f")


def test_a_damaged_file_makes_no_backup(parts, tmp_path):
    store, blobs = parts
    digest = next(blobs.digests())
    blobs._blobs[digest] = (b"rotten", 0.0)
    with (tmp_path / "f").open("wb") as out, pytest.raises(Corrupt, match=digest):
        backup.write(store, blobs, out, "1")
    with pytest.raises(Corrupt, match="no whole backup"):
        backup.check(tmp_path / "f")


def test_the_members_say_what_they_are(file):
    with tarfile.open(file) as tar:
        names = tar.getnames()
        first = tar.extractfile("accord.json")
        assert first
        told = msgspec.json.decode(first.read())
    assert (names[0], names[-1]) == ("accord.json", "end.json")
    assert told["format"] == FORMAT
    assert {name.partition("/")[0] for name in names[1:-1]} == {"records", "users", "blobs"}

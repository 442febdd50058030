"""The blob stores satisfy the Blobs contract, plus cases specific to each backend."""

import io
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import gridfs
import pytest

from accord.config import Settings
from accord.core.model.errors import Corrupt, Invalid, Unavailable
from accord.core.model.ids import Digest, UserName
from accord.ports.blobs import SmallBlob
from accord.stores import s3
from accord.stores.bucket_owner import RENEW_OWNER_SECONDS, identify_place
from accord.stores.checked_blobs import compute_crc, hash_blob
from accord.stores.factory import open_local_blobs
from accord.stores.mongodb.blobs import GridFsBlobStore
from accord.stores.sqlite import FileBlobStore
from accord.stores.tiered_blobs import TieredBlobStore
from accord.system import syscalls
from accord.system.clock import SystemClock
from tests.support.clock import FakeClock
from tests.support.memory import MemoryBlobs, MemoryStore
from tests.support.mongodb_server import ReplicaSet
from tests.support.s3_server import S3Server, start_s3_server
from tests.support.suites.blobs_suite import (
    ANN,
    BOB,
    GRACE_SECONDS,
    MIB,
    BlobsSuite,
    digest_of,
    sweep,
)


class TestMemoryBlobs(BlobsSuite):
    def open_blobs(self, clock):
        return MemoryBlobs(clock)


def test_local_blobs_age_by_the_stores_clock(tmp_path):
    """That clock stays ahead of the system's after the latter is set back."""
    store = MemoryStore(FakeClock(SystemClock().now() + 3600))
    blobs = open_local_blobs(Settings(data=str(tmp_path)), store)
    digest, _ = blobs.put([b"hello"])
    assert blobs.remove([digest], store.now() - 300) == set()


class DamageSuite(BlobsSuite):
    """For the stores whose bytes can be damaged."""

    def overwrite_end(self, digest: Digest, data: bytes) -> None:
        """Replace the last four stored bytes."""
        raise NotImplementedError

    @pytest.mark.parametrize("size", [100, 2 * MIB + 100])
    @pytest.mark.parametrize("end", [b"ZZZZ", b""], ids=["changed", "truncated"])
    def test_damage_is_never_read_and_an_upload_repairs_it(self, size, end):
        data = os.urandom(size)
        digest, _ = self.blobs.put([data], ANN)
        assert b"".join(self.blobs.read(digest)) == data
        self.overwrite_end(digest, end)
        for start in (size - 10, 0):  # once it is known, even the intact start is refused
            with pytest.raises(Corrupt, match=digest):
                next(self.blobs.read(digest, start, 10))
        with pytest.raises(Corrupt):
            self.blobs.verify(digest)
        assert self.blobs.size_for(digest, ANN) is None
        self.blobs.put([data])
        assert b"".join(self.blobs.read(digest)) == data
        assert self.blobs.size_for(digest, ANN) == size

    def test_an_upload_repairs_damage_that_nobody_has_noticed(self):
        data = os.urandom(MIB + 100)
        self.overwrite_end(self.put(data), b"ZZZZ")
        self.blobs.verify(self.put(data))


class RacingPutBlobs(FileBlobStore):
    """Another writer puts the blob again between a sweep's check and its removal."""

    @contextmanager
    def _lock(self):
        FileBlobStore(self._root, self._now).put([b"hello"])
        with super()._lock():
            yield


class TestFileBlobs(DamageSuite):
    def setup_method(self):
        self.directory = Path(tempfile.mkdtemp(prefix="accord-"))
        super().setup_method()

    def teardown_method(self):
        shutil.rmtree(self.directory)

    def open_blobs(self, clock):
        return FileBlobStore(self.directory / "blobs", clock.now)

    def overwrite_end(self, digest, data):
        path = self.directory / "blobs" / digest[:2] / digest[2:4] / digest
        path.write_bytes(path.read_bytes()[:-4] + data)

    def test_many_blobs_share_one_flush_before_they_appear_and_one_after(self, monkeypatch):
        blobs = [SmallBlob(b"%d" % number, [ANN]) for number in range(100)]
        visible_at_flush = []

        def flush(_: object) -> None:
            visible_at_flush.append(len(self.blobs.scan("", 1000)))

        monkeypatch.setattr(os, "fsync", flush)
        monkeypatch.setattr(syscalls, "sync_file_system", flush)
        self.blobs.put_all(blobs)
        self.blobs.allow_all([digest_of(blob.data) for blob in blobs], BOB)

        assert visible_at_flush == [0, 100, 100]

    def test_damaged_checksums_do_not_condemn_a_good_blob(self):
        data = os.urandom(MIB)
        digest = self.put(data)
        path = self.directory / "blobs" / "checksums" / digest
        path.write_bytes(path.read_bytes()[:-4] + b"ZZZZ")
        assert b"".join(self.blobs.read(digest)) == data

    def files(self):
        root = self.directory / "blobs"
        return {str(p.relative_to(root)) for p in root.rglob("*") if p.is_file()} - {"lock"}

    def test_a_blob_is_one_file_in_two_levels_of_directories(self):
        digest = self.put(b"hello")
        self.put(b"hello")
        assert self.files() == {f"{digest[:2]}/{digest[2:4]}/{digest}"}

    def test_an_iterator_that_raises_leaves_no_file(self):
        def broken():
            yield b"hello"
            raise InterruptedError

        with pytest.raises(InterruptedError):
            self.blobs.put(broken())
        assert self.files() == set()

    def test_leftovers_of_a_crashed_put_are_swept_after_the_grace_period(self):
        leftover = self.directory / "blobs" / "tmp" / "left"
        leftover.write_bytes(b"half of it")
        os.utime(leftover, (self.clock.now(), self.clock.now()))
        sweep(self.blobs, [], self.clock.now() + GRACE_SECONDS, GRACE_SECONDS)
        assert self.files() == {"tmp/left"}
        sweep(self.blobs, [], self.clock.now() + GRACE_SECONDS + 1, GRACE_SECONDS)
        assert self.files() == set()

    def test_a_put_under_way_keeps_its_temporary_file_however_old_it_is(self):
        def chunks():
            yield b"slow "
            for path in (self.directory / "blobs" / "tmp").iterdir():
                os.utime(path, (0, 0))
            other = FileBlobStore(self.directory / "blobs", self.clock.now)
            assert sweep(other, [], self.clock.now(), GRACE_SECONDS) == 0
            assert len(self.files()) == 1
            yield b"upload"

        digest, _ = self.blobs.put(chunks())
        assert self.blobs.size(digest) == len(b"slow upload")

    def test_a_blob_that_is_renewed_before_it_can_be_removed_is_kept(self):
        digest = self.put(b"hello")
        self.clock.advance(GRACE_SECONDS + 1)
        late = RacingPutBlobs(self.directory / "blobs", self.clock.now)
        assert sweep(late, [], self.clock.now(), GRACE_SECONDS) == 0
        assert self.blobs.size(digest) == 5

    def test_unknown_files_are_left_alone(self):
        unknown = self.directory / "blobs" / "README"
        unknown.write_bytes(b"")
        sweep(self.blobs, [], self.clock.now() + 9 * GRACE_SECONDS, GRACE_SECONDS)
        assert self.files() == {"README"}

    def test_blobs_survive_a_restart(self):
        digest = self.put(b"hello")
        reopened = FileBlobStore(self.directory / "blobs", FakeClock().now)
        assert b"".join(reopened.read(digest)) == b"hello"

    def test_full_disk_raises_unavailable(self):
        code = """
import resource, signal, sys
from pathlib import Path
from accord.stores.sqlite import FileBlobStore
from accord.system.clock import SystemClock
from accord.core.model.errors import Unavailable
from accord.core.model.ids import Digest
blobs = FileBlobStore(Path(sys.argv[1]), SystemClock().now)
signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))
try:
    blobs.put([b"x" * 5000])
except Unavailable as error:
    print(error)
"""
        command = [sys.executable, "-c", code, str(self.directory / "blobs")]
        completed = subprocess.run(command, capture_output=True, text=True, check=True)
        assert completed.stdout == "The blob store cannot write: File too large.\n"
        assert self.files() == set()

    def test_errors_from_the_chunk_iterator_propagate_unchanged(self):
        def unreadable():
            yield b"hello"
            raise PermissionError(13, "Permission denied")

        with pytest.raises(PermissionError):
            self.blobs.put(unreadable())
        assert not issubclass(PermissionError, Unavailable)

    def test_a_killed_writer_leaves_whole_blobs_only(self):
        code = """
import sys
from pathlib import Path
from accord.stores.sqlite import FileBlobStore
from accord.system.clock import SystemClock
blobs = FileBlobStore(Path(sys.argv[1]), SystemClock().now)
for number in range(1_000_000):
    digest, _ = blobs.put([b"%d " % number * 1000] * 20)
    print(digest, flush=True)
"""

        command = [sys.executable, "-c", code, str(self.directory / "blobs")]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as writer:
            assert writer.stdout
            digests = [writer.stdout.readline().strip() for _ in range(20)]
            writer.kill()
            digests += writer.stdout.read().split("\n")[:-1]

        assert len(digests) >= 20
        for digest in digests:
            assert digest_of(b"".join(self.blobs.read(Digest(digest)))) == digest
        for path in self.files():
            if not path.startswith("tmp/"):
                data = (self.directory / "blobs" / path).read_bytes()
                assert digest_of(data) == Path(path).name


class TestGridBlobs(DamageSuite):
    """On a real replica set, by the test's clock."""

    replica_set: ReplicaSet

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def servers(cls, replica_set):
        cls.replica_set = replica_set

    def setup_method(self):
        for name in ("files", "chunks", "uploads"):
            self.collection(name).delete_many({})
        super().setup_method()

    def collection(self, name):
        return self.replica_set.client["store"][f"blobs.{name}"]

    def open_blobs(self, clock):
        return GridFsBlobStore(self.replica_set.client, clock, "store", server_time=clock.now)

    def overwrite_end(self, digest, data):
        last = self.collection("chunks").find_one({"files_id": digest}, sort=[("n", -1)])
        change = {"$set": {"data": last["data"][:-4] + data}}
        self.collection("chunks").update_one({"_id": last["_id"]}, change)

    def documents(self):
        return {n: self.collection(n).count_documents({}) for n in ("files", "chunks", "uploads")}

    def test_a_blob_is_stored_once(self):
        for _ in range(2):
            self.put(b"x" * (2 * MIB + 1))
            self.put(b"small")
        assert self.documents() == {"files": 2, "chunks": 6, "uploads": 0}

    def test_no_document_is_over_a_mebibyte(self):
        self.put(b"x" * (2 * MIB + 1))
        sizes = self.collection("chunks").aggregate(
            [{"$project": {"size": {"$bsonSize": "$$ROOT"}}}]
        )
        assert max(chunk["size"] for chunk in sizes) <= MIB

    def test_gridfs_reads_it(self):
        data = b"abc" * MIB
        digest = self.put(data)
        bucket = gridfs.GridFSBucket(self.replica_set.client["store"], "blobs")
        assert bucket.open_download_stream(digest).read() == data

    def test_chunks_of_a_crashed_put_are_swept_after_the_grace_period(self):
        data = b"x" * (3 * MIB)
        with pytest.raises(InterruptedError):
            CrashingBlobs(
                self.replica_set.client, self.clock, "store", server_time=self.clock.now
            ).put([data])
        assert self.documents() == {"files": 0, "chunks": 6, "uploads": 1}
        sweep(self.blobs, [], self.clock.now() + GRACE_SECONDS, GRACE_SECONDS)
        assert self.documents()["chunks"] == 6
        sweep(self.blobs, [], self.clock.now() + GRACE_SECONDS + 1, GRACE_SECONDS)
        assert self.documents() == {"files": 0, "chunks": 0, "uploads": 0}

    def test_put_resumes_from_a_crashed_put(self):
        data = b"x" * (3 * MIB)
        with pytest.raises(InterruptedError):
            CrashingBlobs(
                self.replica_set.client, self.clock, "store", server_time=self.clock.now
            ).put([data])
        assert b"".join(self.blobs.read(self.put(data))) == data
        assert self.documents() == {"files": 1, "chunks": 6, "uploads": 0}

    def test_chunks_that_a_sweep_removed_before_the_end_are_sent_again(self):
        data = b"x" * (3 * MIB)
        late = RacingSweepBlobs(
            self.replica_set.client, self.clock, "store", server_time=self.clock.now
        )
        late.sweeps = [
            partial(sweep, self.blobs, [], self.clock.now() + 9 * GRACE_SECONDS, GRACE_SECONDS)
        ]
        assert b"".join(self.blobs.read(late.put([data])[0])) == data


class CrashingBlobs(GridFsBlobStore):
    """Crashes before the final write."""

    def _try_publish(self, file, chunks):
        raise InterruptedError


class RacingSweepBlobs(GridFsBlobStore):
    """Runs a sweep just before the final write."""

    sweeps: list[Callable[[], object]]

    def _try_publish(self, file, chunks):
        while self.sweeps:
            self.sweeps.pop()()
        return super()._try_publish(file, chunks)


class CountingBucket(s3.Bucket):
    upload_count = 0

    def upload(self, name, file):
        self.upload_count += 1
        super().upload(name, file)


s3_server = pytest.fixture(scope="module")(start_s3_server)


@pytest.mark.timeout(600)  # the first test may install the server
class TestBucketBlobs(DamageSuite):
    """A server's blobs after ``move-blobs``, on a real S3 server."""

    server: S3Server
    blobs: TieredBlobStore
    race_rounds = 5

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def servers(cls, s3_server):
        cls.server = s3_server

    def open_blobs(self, clock):
        self.directory = Path(tempfile.mkdtemp(prefix="accord-"))
        self.files, self.store = FileBlobStore(self.directory, clock.now), MemoryStore(clock)
        self.location = s3.BucketLocation.parse(
            f"s3://accord/{self.directory.name}", self.server.url
        )
        blobs = TieredBlobStore(self.files, self.store, identify_place("", self.directory))
        blobs.use_bucket(self.location)
        return blobs

    def teardown_method(self):
        shutil.rmtree(self.directory)

    def objects(self):
        names = self.server.list_objects(self.location.prefix)
        # Just after its start, SeaweedFS can list the probe that use_bucket has deleted and found missing.
        return [name for name in names if not name.startswith(("owner.", "probe."))]

    def overwrite_end(self, digest, data):
        (name,) = (name for name in self.objects() if name.startswith(digest))
        bucket = s3.Bucket(self.location)
        bucket.upload(name, io.BytesIO(bucket.read(name, 0, 99 * MIB)[:-4] + data))

    def test_an_upload_repairs_damage_that_nobody_has_noticed(self):
        """In a bucket, it takes a read to notice the damage first."""
        data = os.urandom(MIB + 100)
        digest = self.put(data)
        self.overwrite_end(digest, b"ZZZZ")
        with pytest.raises(Corrupt):
            self.blobs.verify(self.put(data))
        self.blobs.verify(self.put(data))

    def test_equal_blobs_are_written_once(self):
        bucket = CountingBucket(self.location)
        blobs = s3.S3BlobStore(bucket, self.store, self.store.now)
        users = [UserName(f"user{number}") for number in range(16)]

        with ThreadPoolExecutor(len(users)) as pool:
            ((digest, _),) = set(pool.map(partial(blobs.put, [b"the same output"]), users))

        assert bucket.upload_count == 1
        assert blobs.users(digest) == sorted(users)

    def test_a_blob_of_several_parts_is_one_object_until_it_is_swept(self):
        data = os.urandom(17 * MIB)
        digest = self.put(data)
        assert b"".join(self.blobs.read(digest, 5, 16 * MIB)) == data[5 : 5 + 16 * MIB]
        assert (len(self.objects()), list(self.files.digests())) == (1, [])
        sweep(self.blobs, [], self.clock.now() + GRACE_SECONDS + 1, GRACE_SECONDS)
        assert self.objects() == []

    def test_a_changed_object_with_the_same_crc_is_damage(self):
        digest = self.put(bytes(5))
        forged = bytes.fromhex("410671db01")
        assert compute_crc(forged) == compute_crc(bytes(5))
        s3.Bucket(self.location).upload(next(iter(self.objects())), io.BytesIO(forged))
        with pytest.raises(Corrupt):
            b"".join(self.blobs.read(digest))

    def test_an_object_that_an_older_version_checked_by_crc_is_read(self):
        digest = self.put(b"hello")
        remote = s3.S3BlobStore(s3.Bucket(self.location), self.store, self.store.now)
        remote._save_checksums(digest, hash_blob([b"hello"])[1])
        assert b"".join(self.blobs.read(digest)) == b"hello"

    def test_a_lost_object_is_damage(self):
        digest = self.put(b"hello")
        s3.Bucket(self.location).delete(*self.objects())
        with pytest.raises(Corrupt):
            self.blobs.verify(digest)

    def test_an_outage_is_no_damage_and_the_next_sweep_finishes_what_it_interrupted(self):
        kept, garbage = self.blobs.put([b"kept"], ANN)[0], self.put(b"garbage")
        self.clock.advance(GRACE_SECONDS + 1)
        collect = partial(sweep, self.blobs, [kept], self.clock.now(), GRACE_SECONDS)

        self.blobs.check_service()
        assert not self.blobs.has_outage()

        with self.server.outage():
            with pytest.raises(Unavailable):
                self.blobs.check_service()
            remote = s3.S3BlobStore(s3.Bucket(self.location), self.store, self.clock.now)
            remove = partial(remote.remove, [garbage], self.clock.now())
            for call in (
                partial(self.blobs.verify, kept),
                partial(self.put, b"new"),
                collect,
                remove,
            ):
                with pytest.raises(Unavailable):
                    call()
            assert self.blobs.has_outage()
            assert self.blobs.size_for(kept, ANN) == 4  # so tasks are still accepted

        self.blobs.check_service()
        assert not self.exists(garbage)
        sweep(self.blobs, [kept], self.clock.now() + GRACE_SECONDS + 1, GRACE_SECONDS)
        assert len(self.objects()) == len(self.store.scan_prefix("blobs/entry/")) == 1
        self.blobs.verify(kept)

    def test_a_move_can_be_resumed_and_keeps_access_and_open_reads(self):
        contents = [os.urandom(2 * MIB) for _ in range(3)]
        digests = [self.files.put([content], ANN)[0] for content in contents]
        reads = [self.blobs.read(digest) for digest in digests]
        starts = [next(chunks) for chunks in reads]
        next(self.blobs.move_to_bucket())
        assert list(self.blobs.digests()) == sorted(digests)
        assert len(list(self.blobs.move_to_bucket())) == 2
        assert (len(self.objects()), list(self.files.digests())) == (3, [])
        assert [b"".join((s, *rest)) for s, rest in zip(starts, reads, strict=True)] == contents
        assert [self.blobs.size_for(digests[0], user) for user in (ANN, BOB)] == [2 * MIB, None]

    def test_a_damaged_file_is_moved_only_after_its_repair(self):
        digest, _ = self.files.put([b"hello"], ANN)
        next(self.directory.glob(f"*/*/{digest}")).write_bytes(b"jello")
        assert list(self.blobs.move_to_bucket()) == [(digest, None)]
        assert b"".join(self.blobs.read(self.put(b"hello"))) == b"hello"
        assert list(self.blobs.move_to_bucket()) == [(digest, 5)]
        assert self.blobs.users(digest) == [ANN]

    def test_a_file_stays_until_the_bucket_returns_it_intact(self, monkeypatch):
        digest, _ = self.files.put([b"hello"], ANN)
        upload = s3.Bucket.upload
        with monkeypatch.context() as patch:
            patch.setattr(s3.Bucket, "upload", lambda b, n, _: upload(b, n, io.BytesIO(b"jello")))
            with pytest.raises(Unavailable, match="as it was written"):
                list(self.blobs.move_to_bucket())
        assert list(self.blobs.move_to_bucket()) == [(digest, 5)]
        assert b"".join(self.blobs.read(digest)) == b"hello"

    @pytest.mark.parametrize("kind", ["other directory", "machine image", "no owner"])
    def test_a_copy_deletes_nothing_until_it_claims_the_bucket(self, kind, tmp_path):
        def collect(blobs, *kept):
            self.clock.advance(GRACE_SECONDS + RENEW_OWNER_SECONDS + 1)
            return sweep(blobs, kept, self.clock.now(), GRACE_SECONDS)

        digest = self.put(b"hello")
        store = MemoryStore(self.clock)
        for pair in s3.scan_values(self.store):
            if (kind, pair.name) != ("no owner", "blobs/owner"):
                store.put_if_absent(pair.name, pair.value)
        place = identify_place("", tmp_path if kind == "other directory" else self.directory)
        copy = TieredBlobStore(self.files, store, place)
        if kind == "machine image":
            collect(self.blobs, digest)
        copy.use_bucket(self.location)
        assert collect(copy) == 0
        assert "accord admin claim-bucket" in copy.warning()
        self.blobs.verify(digest)
        copy.claim_bucket()
        if kind != "no owner":
            assert collect(self.blobs) == 0
        assert collect(copy) == 1
        assert not copy.warning()

    def test_a_second_bucket_is_refused(self):
        with pytest.raises(Invalid, match="already stores"):
            self.blobs.use_bucket(s3.BucketLocation.parse("s3://accord/other", self.server.url))

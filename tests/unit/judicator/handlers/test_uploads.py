"""Uploads in progress are limited in size and number, and expire."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from accord.config import JudicatorSettings
from accord.core.model.errors import Invalid, NotFound, StorageFull, TooLarge, Unavailable
from accord.core.model.result import inline_content
from accord.core.model.user import MIN_CHARGED_FILE_BYTES
from accord.judicator.records import storage_quota
from accord.judicator.records.blob_ledger import BlobLedger
from accord.judicator.records.storage_quota import (
    UPLOAD_IDLE_TTL_SECONDS,
    StorageQuota,
    UploadSpool,
)
from accord.ports.reports import MAX_UPLOAD_LEAD_BYTES
from tests.support.clock import FakeClock
from tests.support.memory import MemoryStore
from tests.support.memory.blobs import MemoryBlobs

SPOOL_BYTES = 20


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def uploads(clock: FakeClock, tmp_path: Path) -> UploadSpool:
    return start_spool(clock, tmp_path)


def start_spool(clock: FakeClock, directory: Path, **settings: Any) -> UploadSpool:
    store = MemoryStore(clock)
    blobs = BlobLedger(MemoryBlobs(clock), store, grace=60.0)
    storage = StorageQuota(store, blobs, clock, JudicatorSettings(**settings))
    storage.run(0.0)
    uploads = UploadSpool(blobs, clock, directory, SPOOL_BYTES, storage)
    uploads.start()
    return uploads


def file_count(tmp_path: Path) -> int:
    return len(list(tmp_path.iterdir()))


def test_upload_expires_after_an_idle_hour(
    uploads: UploadSpool, clock: FakeClock, tmp_path: Path
) -> None:
    uploads.write_blob("old", 0, b"abc")
    clock.advance(UPLOAD_IDLE_TTL_SECONDS / 2)
    uploads.write_blob("young", 0, b"abc")
    clock.advance(UPLOAD_IDLE_TTL_SECONDS / 2)
    assert uploads.discard_stale() == 1
    assert file_count(tmp_path) == 1
    with pytest.raises(NotFound):
        uploads.commit_blob("old")
    with pytest.raises(Invalid):
        uploads.write_blob("old", 3, b"more")
    assert uploads.commit_blob("young")[1] == 3
    assert file_count(tmp_path) == 0


def test_leftovers_of_an_earlier_process_are_removed(
    uploads: UploadSpool, clock: FakeClock, tmp_path: Path
) -> None:
    uploads.write_blob("u", 0, b"abc")
    start_spool(clock, tmp_path)
    assert file_count(tmp_path) == 0


def test_upload_name_is_not_used_as_a_path(uploads: UploadSpool, tmp_path: Path) -> None:
    uploads.write_blob("../../etc/passwd", 0, b"abc")
    assert file_count(tmp_path) == 1


def test_uploads_are_bounded_together(uploads: UploadSpool) -> None:
    uploads.write_blob("a", 0, b"1234567890")
    uploads.write_blob("b", 0, b"12345678")
    with pytest.raises(Unavailable):
        uploads.write_blob("c", 0, b"345")
    uploads.commit_blob("a")
    uploads.write_blob("c", 0, b"345")  # the commit freed space


def test_one_owner_has_half_of_the_space(uploads: UploadSpool) -> None:
    uploads.write_blob("user/ann/1", 0, b"12345678")
    with pytest.raises(Unavailable):
        uploads.write_blob("user/ann/2", 0, b"345")
    uploads.write_blob("user/bob/1", 0, b"345")
    uploads.commit_blob("user/ann/1")
    uploads.write_blob("user/ann/2", 0, b"1234567890")
    with pytest.raises(TooLarge):
        uploads.write_blob("user/ann/2", 10, b"1")
    assert uploads.commit_blob("user/ann/2")[1] == 10


def test_upload_over_quota_is_rejected_and_discarded(clock: FakeClock, tmp_path: Path) -> None:
    uploads = start_spool(clock, tmp_path, user_storage=MIN_CHARGED_FILE_BYTES + 6)
    uploads.write_blob("user/ann/1", 0, b"1234")
    uploads.commit_blob("user/ann/1", "ann")
    uploads.write_blob("user/ann/2", 0, b"123456")
    with pytest.raises(
        StorageFull, match=r"You have stored 16 KiB of the 16 KiB .*accord user storage"
    ):
        uploads.write_blob("user/ann/3", 0, b"7")
    with pytest.raises(StorageFull):
        uploads.write_blob("user/ann/2", 6, b"7")
    assert file_count(tmp_path) == 0
    uploads.write_blob("user/bob/1", 0, b"1234567890")
    uploads.write_blob("of an executor", 0, b"1234567890")


def test_overlapping_writes_of_the_same_content_are_idempotent(uploads: UploadSpool) -> None:
    uploads.write_blob("u", 0, b"abc")
    uploads.write_blob("u", 0, b"ab")
    uploads.write_blob("u", 2, b"cde")
    assert uploads.upload_size("u") == 5
    uploads.write_blob("u", 0, b"abcd")
    blob = uploads.commit_blob("u", "", inline_content(b"abcde").digest)
    assert uploads.commit_blob("u") == blob


def test_restarting_with_different_bytes_replaces_the_upload(uploads: UploadSpool) -> None:
    uploads.write_blob("u", 0, b"wrong one")
    uploads.write_blob("u", 0, b"right")
    assert uploads.upload_size("u") == 5
    uploads.commit_blob("u", "", inline_content(b"right").digest)


def test_upload_with_wrong_digest_is_discarded(uploads: UploadSpool, tmp_path: Path) -> None:
    uploads.write_blob("u", 0, b"wrong")
    with pytest.raises(Invalid, match="SHA-256"):
        uploads.commit_blob("u", "", inline_content(b"right").digest)
    assert uploads.upload_size("u") == file_count(tmp_path) == 0


def test_uploads_under_way_are_bounded_in_number(
    uploads: UploadSpool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage_quota, "MAX_OPEN_UPLOADS", 1)
    uploads.write_blob("a", 0, b"")
    with pytest.raises(Unavailable):
        uploads.write_blob("b", 0, b"")
    uploads.commit_blob("a")
    uploads.write_blob("b", 0, b"")


def test_an_executor_cannot_keep_others_from_uploading(
    uploads: UploadSpool, clock: FakeClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage_quota, "MAX_OPEN_UPLOADS_PER_OWNER", 5)
    uploads.write_blob("site", 0, b"abc")
    uploads.write_blob("e2/1", 0, b"abc")
    for number in range(3 * storage_quota.MAX_OPEN_UPLOADS_PER_OWNER):
        clock.advance(1)
        uploads.write_blob(f"e1/{number}", 0, b"x")
    assert file_count(tmp_path) == 2 + storage_quota.MAX_OPEN_UPLOADS_PER_OWNER
    assert uploads.commit_blob(f"e1/{number}")[1] == 1
    assert uploads.commit_blob("site")[1] == uploads.commit_blob("e2/1")[1] == 3


def test_user_uploads_leave_space_for_results(
    uploads: UploadSpool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage_quota, "MAX_OPEN_UPLOADS", 2)
    for user in ("ann", "bob"):
        uploads.write_blob(f"user/{user}/1", 0, bytes(SPOOL_BYTES // 2))
    with pytest.raises(Unavailable):
        uploads.write_blob("user/eve/1", 0, b"x")
    uploads.write_blob("executor/e1/1", 0, b"x")


def test_an_executors_chunks_may_arrive_out_of_order(uploads: UploadSpool) -> None:
    name = "executor/e1/output"
    for offset, chunk in ((0, b"ab"), (6, b"gh"), (4, b"e"), (4, b"ef")):
        uploads.write_blob(name, offset, chunk)
    with pytest.raises(Invalid, match="Continue from 2"):
        uploads.commit_blob(name)
    with pytest.raises(Invalid, match="gap"):
        uploads.write_blob(name, 2 + MAX_UPLOAD_LEAD_BYTES, b"x")
    uploads.write_blob(name, 2, b"cd")
    assert uploads.read_blob(uploads.commit_blob(name)[0], 0, 9) == b"abcdefgh"


def test_an_executors_uploads_do_not_wait_for_each_others_space(uploads: UploadSpool) -> None:
    uploads.write_blob("executor/e1/ahead", 0, b"123456")
    uploads.write_blob("executor/e1/behind", 0, b"1234")
    for name, offset in (("ahead", 6), ("behind", 4)):
        with pytest.raises(Unavailable):
            uploads.write_blob(f"executor/e1/{name}", offset, b"xx")
    uploads.write_blob("executor/e1/ahead", 6, b"xx")
    assert uploads.commit_blob("executor/e1/ahead")[1] == 8

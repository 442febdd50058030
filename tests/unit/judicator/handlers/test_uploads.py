"""Blobs on their way in are bounded and forgotten."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from accord.config import JudicatorSettings
from accord.core.model.errors import Invalid, NotFound, StorageFull, TooLarge, Unavailable
from accord.core.model.result import content
from accord.core.model.user import LEAST_FILE
from accord.judicator.state import storage_quota
from accord.judicator.state.storage_quota import FORGOTTEN_AFTER, StorageLimits, UploadSpool
from tests.support.clock import FakeClock
from tests.support.memory import MemoryStore
from tests.support.memory.blobs import MemoryBlobs

SPACE = 20


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def uploads(clock: FakeClock, tmp_path: Path) -> UploadSpool:
    return started(clock, tmp_path)


def started(clock: FakeClock, folder: Path, **settings: Any) -> UploadSpool:
    blobs = MemoryBlobs(clock)
    storage = StorageLimits(MemoryStore(clock), blobs, clock, JudicatorSettings(**settings))
    storage.run(0.0)
    uploads = UploadSpool(blobs, clock, folder, SPACE, storage)
    uploads.start()
    return uploads


def files(tmp_path: Path) -> int:
    return len(list(tmp_path.iterdir()))


def test_what_nobody_adds_to_for_an_hour_is_forgotten(
    uploads: UploadSpool, clock: FakeClock, tmp_path: Path
) -> None:
    uploads.write_blob("old", 0, b"abc")
    clock.advance(FORGOTTEN_AFTER / 2)
    uploads.write_blob("young", 0, b"abc")
    clock.advance(FORGOTTEN_AFTER / 2)
    assert uploads.forget() == 1
    assert files(tmp_path) == 1
    with pytest.raises(NotFound):
        uploads.commit_blob("old")
    with pytest.raises(Invalid):
        uploads.write_blob("old", 3, b"more")
    assert uploads.commit_blob("young")[1] == 3
    assert files(tmp_path) == 0


def test_leftovers_of_an_earlier_process_are_removed(
    uploads: UploadSpool, clock: FakeClock, tmp_path: Path
) -> None:
    uploads.write_blob("u", 0, b"abc")
    started(clock, tmp_path)
    assert files(tmp_path) == 0


def test_a_name_is_no_path(uploads: UploadSpool, tmp_path: Path) -> None:
    uploads.write_blob("../../etc/passwd", 0, b"abc")
    assert files(tmp_path) == 1


def test_uploads_are_bounded_together(uploads: UploadSpool) -> None:
    uploads.write_blob("a", 0, b"1234567890")
    uploads.write_blob("b", 0, b"12345678")
    with pytest.raises(Unavailable):
        uploads.write_blob("c", 0, b"345")
    uploads.commit_blob("a")
    uploads.write_blob("c", 0, b"345")  # there is room again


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


def test_who_has_no_room_left_is_refused_and_nothing_of_it_is_kept(
    clock: FakeClock, tmp_path: Path
) -> None:
    uploads = started(clock, tmp_path, user_storage=LEAST_FILE + 6)
    uploads.write_blob("user/ann/1", 0, b"1234")
    uploads.commit_blob("user/ann/1", "ann")
    uploads.write_blob("user/ann/2", 0, b"123456")
    with pytest.raises(StorageFull, match=r"You have stored 16 KiB of the 16 KiB .*accord purge"):
        uploads.write_blob("user/ann/3", 0, b"7")
    with pytest.raises(StorageFull):
        uploads.write_blob("user/ann/2", 6, b"7")
    assert files(tmp_path) == 0
    uploads.write_blob("user/bob/1", 0, b"1234567890")
    uploads.write_blob("of an executor", 0, b"1234567890")


def test_many_may_send_the_same_at_once(uploads: UploadSpool) -> None:
    uploads.write_blob("u", 0, b"abc")
    uploads.write_blob("u", 0, b"ab")
    uploads.write_blob("u", 2, b"cde")
    assert uploads.upload_size("u") == 5
    uploads.write_blob("u", 0, b"abcd")
    blob = uploads.commit_blob("u", "", content(b"abcde").digest)
    assert uploads.commit_blob("u") == blob


def test_what_was_wrong_is_replaced_by_whoever_begins_anew(uploads: UploadSpool) -> None:
    uploads.write_blob("u", 0, b"wrong one")
    uploads.write_blob("u", 0, b"right")
    assert uploads.upload_size("u") == 5
    uploads.commit_blob("u", "", content(b"right").digest)


def test_of_wrong_bytes_nothing_is_kept(uploads: UploadSpool, tmp_path: Path) -> None:
    uploads.write_blob("u", 0, b"wrong")
    with pytest.raises(Invalid, match="SHA-256"):
        uploads.commit_blob("u", "", content(b"right").digest)
    assert uploads.upload_size("u") == files(tmp_path) == 0


def test_uploads_under_way_are_bounded_in_number(
    uploads: UploadSpool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage_quota, "MOST_UPLOADS", 1)
    uploads.write_blob("a", 0, b"")
    with pytest.raises(Unavailable):
        uploads.write_blob("b", 0, b"")
    uploads.commit_blob("a")
    uploads.write_blob("b", 0, b"")


def test_an_executor_cannot_keep_others_from_uploading(
    uploads: UploadSpool, clock: FakeClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage_quota, "MOST_OWN", 5)
    uploads.write_blob("site", 0, b"abc")
    uploads.write_blob("e2/1", 0, b"abc")
    for number in range(3 * storage_quota.MOST_OWN):
        clock.advance(1)
        uploads.write_blob(f"e1/{number}", 0, b"x")
    assert files(tmp_path) == 2 + storage_quota.MOST_OWN
    assert uploads.commit_blob(f"e1/{number}")[1] == 1
    assert uploads.commit_blob("site")[1] == uploads.commit_blob("e2/1")[1] == 3


def test_users_leave_room_for_results(
    uploads: UploadSpool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage_quota, "MOST_UPLOADS", 2)
    for user in ("ann", "bob"):
        uploads.write_blob(f"user/{user}/1", 0, bytes(SPACE // 2))
    with pytest.raises(Unavailable):
        uploads.write_blob("user/eve/1", 0, b"x")
    uploads.write_blob("executor/e1/1", 0, b"x")

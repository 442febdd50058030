"""The spool keeps its entries across a crash at any moment and tolerates corrupt ones."""

from __future__ import annotations

import hashlib
from pathlib import Path

import pytest

from accord.core.model.errors import Invalid
from accord.core.model.ids import Digest, RegistrationId, TaskId
from accord.core.model.result import Content
from accord.core.model.serialization import encode
from accord.executor.spool import Spool, SpoolEntry
from accord.ports.reports import FinishedReplica
from tests.support.builders import make_result, make_step_result, make_task_id


def put(spool: Spool, finished: FinishedReplica, files: dict[Digest, Path]) -> SpoolEntry:
    entry = spool.prepare(finished, files)
    spool.write(entry, encode(entry))
    return entry


def make_finished_replica(number: int = 1, replica: int = 0) -> FinishedReplica:
    return FinishedReplica(
        task=make_task_id(number),
        number=replica,
        registration=RegistrationId("s1"),
        end=make_result(),
    )


def restore(root: Path) -> list[FinishedReplica]:
    return [entry.finished for entry in Spool(root).restore()]


def with_file(spool: Spool, data: bytes) -> tuple[FinishedReplica, dict[Digest, Path]]:
    finished = make_finished_replica()
    digest = Digest(hashlib.sha256(data).hexdigest())
    path = spool.replica_directory((finished.task, 0)) / "stdout"
    path.parent.mkdir()
    path.write_bytes(data)
    step = make_step_result()
    step = type(step)(exit_code=0, stdout=Content(digest=digest, size=len(data)))
    end = type(make_result())(verdict=make_result().verdict, execute=step)
    return FinishedReplica(
        task=finished.task, number=0, registration=finished.registration, end=end
    ), {digest: path}


def test_entries_survive_a_restart(tmp_path):
    spool = Spool(tmp_path / "spool")
    put(spool, make_finished_replica(2), {})
    put(spool, make_finished_replica(3), {})
    put(spool, make_finished_replica(1), {})
    restored = Spool(tmp_path / "spool").restore()
    assert [entry.finished for entry in restored] == [
        make_finished_replica(1),
        make_finished_replica(2),
        make_finished_replica(3),
    ]


def test_removed_entry_leaves_no_files(tmp_path):
    spool = Spool(tmp_path / "spool")
    finished, files = with_file(spool, b"x" * 100_000)
    entry = put(spool, finished, files)
    spool.remove(entry.key)
    spool.remove(entry.key)
    assert list((tmp_path / "spool").iterdir()) == []


def test_long_outputs_are_kept_with_their_result(tmp_path):
    spool = Spool(tmp_path / "spool")
    finished, files = with_file(spool, b"y" * 100_000)
    put(spool, finished, files)
    reopened = Spool(tmp_path / "spool")
    (entry,) = reopened.restore()
    (name,) = entry.blob_files.values()
    assert reopened.file_path(entry.key, name).read_bytes() == b"y" * 100_000


def test_torn_entry_is_dropped_and_the_rest_is_delivered(tmp_path):
    spool = Spool(tmp_path)
    put(spool, make_finished_replica(1), {})
    put(spool, make_finished_replica(2), {})
    path = max(tmp_path.iterdir())
    whole = path.read_bytes()
    flipped = whole[:-3] + bytes([whole[-3] ^ 1]) + whole[-2:]
    for damaged in (*(whole[:n] for n in (0, 5, 40, 100)), whole[:-2], flipped):
        path.write_bytes(damaged)
        assert restore(tmp_path) == [make_finished_replica(1)]
        assert not path.exists()


def test_an_entry_whose_file_is_missing_is_dropped(tmp_path):
    spool = Spool(tmp_path / "spool")
    finished, files = with_file(spool, b"z" * 100_000)
    put(spool, finished, files)
    for path in files.values():
        path.unlink()
    assert Spool(tmp_path / "spool").restore() == []


def test_leftovers_of_a_killed_run_are_removed(tmp_path):
    spool = Spool(tmp_path / "spool")
    directory = spool.replica_directory((make_task_id(5), 0))
    directory.mkdir()
    (directory / "stdout").write_bytes(b"half")
    assert Spool(tmp_path / "spool").restore() == []
    assert list((tmp_path / "spool").iterdir()) == []


def test_it_is_full_by_count_and_by_bytes(tmp_path):
    few = Spool(tmp_path / "few", max_entries=1)
    before = few.is_full
    put(few, make_finished_replica(), {})
    assert (before, few.is_full) == (False, True)
    assert Spool(tmp_path / "few", max_entries=1).restore()
    small = Spool(tmp_path / "small", max_bytes=50_000)
    finished, files = with_file(small, b"x" * 60_000)
    entry = put(small, finished, files)
    before = small.is_full
    small.remove(entry.key)
    assert (before, small.is_full) == (True, False)


def test_restored_entries_count_toward_the_limit(tmp_path):
    put(Spool(tmp_path / "spool"), make_finished_replica(), {})
    reopened = Spool(tmp_path / "spool", max_entries=1)
    reopened.restore()
    assert reopened.is_full


@pytest.mark.parametrize("id_", ["../../etc", "", "short", "01ARZ3NDEKTSV4RRFFQ69G5FA/"])
def test_task_id_cannot_escape_the_spool(tmp_path, id_):
    with pytest.raises(Invalid):
        Spool(tmp_path / "spool").replica_directory((TaskId(id_), 0))

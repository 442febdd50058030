"""Conformance tests for ``ports.store.BlobIndex``."""

from __future__ import annotations

from msgspec.structs import replace

from accord.core.lifecycle.blobs import BlobHolder, BlobRecord
from accord.core.model.ids import Digest, UserName
from accord.core.model.parameters import TableAxis
from accord.core.model.result import Content, Result, StepResult, Verdict
from accord.core.model.task import NewTask, Task
from accord.core.model.user import MIN_CHARGED_FILE_BYTES, name_deleted_account
from accord.ports.store import KeyValue, Store, ValueReferences
from tests.support.clock import FakeClock
from tests.support.samples import batch, ended, succeeded, task
from tests.support.store_writes import add_tasks, commit, update_tasks
from tests.support.suites.batch_store_suite import after_write

ANN, BOB = UserName("ann"), UserName("bob")
A, B, C = DIGESTS = [Digest(letter * 64) for letter in "abc"]
INLINE = Content(digest=Digest("1" * 64), size=1, inline=b"x")


def blob(digest: Digest) -> Content:
    return Content(digest=digest, size=1 << 20)


def task_with(number: int, digest: Digest, user: UserName = ANN) -> Task:
    return task(number, user=user, spec=replace(task().spec, data=blob(digest)))


def read_references(pair: KeyValue) -> ValueReferences:
    """Read a value such as ``ann a b``."""
    user, *letters = pair.value.decode().split()
    return ValueReferences(UserName(user), [Digest(letter * 64) for letter in letters])


def record(
    digest: Digest, *payers: UserName, size: int = 1, check_at: float | None = None
) -> BlobRecord:
    holders = {user: BlobHolder(has_access=True, is_charged=True) for user in payers}
    return BlobRecord(digest=digest, size=size, holders=holders, check_at=check_at)


class BlobIndexSuite:
    clock: FakeClock
    store: Store

    def referrers(self) -> dict[Digest, set[UserName]]:
        return self.store.find_referrers([*DIGESTS, INLINE.digest])

    def take_releases(self) -> list[tuple[UserName, float, tuple[Digest, ...]]]:
        releases = self.store.blob_releases(100)
        self.store.delete_blob_releases([release.id for release in releases])
        return sorted((r.user, r.used_at, tuple(sorted(r.digests))) for r in releases)

    def test_a_task_references_its_blobs_until_it_drops_them(self) -> None:
        step = StepResult(exit_code=0, stdout=blob(B), stderr=INLINE)
        result = Result(verdict=Verdict.OK, execute=step, output_files={"x": blob(C)})
        anns, bobs, other = task_with(1, A), task_with(2, A, BOB), task(3, user=ANN)
        add_tasks(self.store, [anns, bobs, other])
        update_tasks(self.store, [succeeded(3, user=ANN, replicas=(ended(0, result),))])
        assert self.referrers() == {A: {ANN, BOB}, B: {ANN}, C: {ANN}}
        assert self.take_releases() == []

        self.clock.advance(5)
        commit(self.store, purged=[other.id, bobs.id])
        assert self.referrers() == {A: {ANN}}
        assert self.take_releases() == [(ANN, other.add_time, (B, C)), (BOB, bobs.add_time, (A,))]
        update_tasks(self.store, [task(1, user=ANN)])
        assert (self.referrers(), self.take_releases()) == ({}, [(ANN, anns.add_time, (A,))])

    def test_a_batch_references_its_blobs_until_it_drops_them(self) -> None:
        template, reduce = (NewTask(user=BOB, spec=task_with(1, d).spec) for d in (A, B))
        rows = TableAxis(names=("n",), rows=blob(C), size=3)
        added = batch(1, template=template, reduce=reduce, axes=(rows,))
        commit(self.store, added_batches=[added, batch(2, axes=(replace(rows, rows=INLINE),))])
        assert self.referrers() == {digest: {added.user} for digest in DIGESTS}
        commit(self.store, updated_batches=[after_write(batch(1, reduce=reduce))])
        assert self.referrers() == {B: {added.user}}
        assert self.take_releases() == [(added.user, added.created, (A, C))]
        commit(self.store, purged_batches=[added.id])
        assert (self.referrers(), self.take_releases()) == ({}, [(added.user, added.created, (B,))])

    def test_a_pair_references_what_its_reader_finds(self) -> None:
        self.store.index_values({"app/": read_references})
        self.store.put_if_absent("other", b"ann c")
        self.store.put_if_absent("app/1", b"ann a b a")
        self.store.put_if_absent("app/1", b"ann c")
        assert not self.store.compare_and_swap("app/1", b"ann c", b"stale")
        assert self.referrers() == {A: {ANN}, B: {ANN}}
        now = self.store.now()
        self.store.compare_and_swap("app/1", b"ann b c", b"ann a b a")
        assert (self.referrers(), self.take_releases()) == (
            {B: {ANN}, C: {ANN}},
            [(ANN, now, (A,))],
        )
        self.store.compare_and_swap("app/1", b"bob b", b"ann b c")
        assert (self.referrers(), self.take_releases()) == ({B: {BOB}}, [(ANN, now, (B, C))])
        self.store.compare_and_swap("app/1", None, b"bob b")
        assert (self.referrers(), self.take_releases()) == ({}, [(BOB, now, (B,))])

    def test_an_older_pair_is_indexed_when_it_is_written_again(self) -> None:
        self.store.put_if_absent("app/1", b"ann a")
        self.store.index_values({"app/": read_references})
        for _ in range(2):
            assert self.store.compare_and_swap("app/1", b"ann a", b"ann a")
            assert (self.referrers(), self.take_releases()) == ({A: {ANN}}, [])

    def test_a_blob_with_many_references_hides_no_other_referrer(self) -> None:
        many = [task_with(number, A) for number in range(1, 600)]
        add_tasks(self.store, [*many, task_with(600, A, BOB), task_with(601, B, BOB)])
        assert self.referrers() == {A: {ANN, BOB}, B: {BOB}}

    def test_records_are_replaced_only_if_they_are_as_expected(self) -> None:
        first = {A: record(A, ANN, BOB), B: record(B, ANN, size=1 << 20)}
        assert self.store.replace_blob_records(first, {}) == set()
        assert self.store.file_bytes_by_user() == {
            ANN: MIN_CHARGED_FILE_BYTES + (1 << 20),
            BOB: MIN_CHARGED_FILE_BYTES,
        }
        changes = {A: record(A, BOB), B: None, C: record(C, ANN)}
        assert self.store.replace_blob_records(changes, {B: record(B), C: record(C)}) == {A, B, C}
        assert self.store.blob_records(DIGESTS) == first
        assert self.store.replace_blob_records({A: record(A, BOB), B: None}, first) == set()
        assert self.store.blob_records(DIGESTS) == {A: record(A, BOB)}
        assert self.store.file_bytes_by_user() == {BOB: MIN_CHARGED_FILE_BYTES}

    def test_deleted_bytes_are_summed_apart_from_the_quota(self) -> None:
        charged = {A: record(A, ANN, size=5)}
        deleted = {A: replace(charged[A], holders={ANN: BlobHolder(awaits_deletion=True)})}
        self.store.replace_blob_records(charged, {})
        self.store.replace_blob_records(deleted, charged)
        assert self.store.file_bytes_by_user() == {name_deleted_account(ANN): 5}
        self.store.replace_blob_records({A: None}, deleted)
        assert self.store.file_bytes_by_user() == {}

    def test_due_records_are_listed_by_time_and_digest(self) -> None:
        ordered = [record(C, check_at=1.0), record(A, check_at=2.0), record(B, check_at=2.0)]
        others = [record(INLINE.digest), record(Digest("d" * 64), check_at=3.0)]
        self.store.replace_blob_records({r.digest: r for r in (*ordered, *others)}, {})
        assert self.store.due_blob_records(2.0, 9) == ordered
        assert self.store.due_blob_records(2.0, 1, ordered[0]) == ordered[1:2]
        assert self.store.due_blob_records(float("inf"), 9, ordered[1]) == [ordered[2], others[1]]

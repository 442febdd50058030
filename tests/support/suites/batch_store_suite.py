"""Conformance tests for the batch methods of the store port.

``StoreSuite`` inherits these tests and opens the store. Subclasses implement ``miscount``.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from accord.core.lifecycle.batch import (
    THROUGHPUT_BUCKET_SECONDS,
    Batch,
    BatchCounters,
    BatchQuery,
    BatchSource,
)
from accord.core.lifecycle.status import Status, TaskQuery
from accord.core.model.ids import (
    BatchId,
    Digest,
    ExecutorName,
    UserName,
    batch_task_id,
    index_and_attempt,
)
from accord.core.model.parameters import ListAxis, TableAxis
from accord.core.model.replica import Phase, Replica
from accord.core.model.result import Content, Result, StepResult, Verdict
from accord.core.model.spec import Spec
from accord.core.model.task import ErrorMask, NewTask, Task
from accord.ports.store import ChangeNotice, ReplicaProgress, Store
from tests.support.clock import FakeClock
from tests.support.concurrency import in_background, run_concurrently
from tests.support.feeds import FeedRecorder
from tests.support.samples import (
    START_TIME,
    batch,
    batch_id,
    ended,
    running,
    succeeded,
    task,
    task_id,
)

BATCH_ID = batch_id(1)
BOB = UserName("bob")
RUNNING, OVER = (running(),), (ended(),)


def after_write(item: Batch, **changes: object) -> Batch:
    """The batch as it is stored after one more write."""
    return msgspec.structs.replace(item, version=item.version + 1, **changes)


def indexes_of(tasks: list[Task]) -> list[int]:
    """Return each task's index in its batch."""
    return [index_and_attempt(item.id)[0] for item in tasks]


def make_replica_lasting(wall: float) -> Replica:
    """A replica that ran for so many seconds."""
    step = StepResult(exit_code=0, wall_time=wall)
    return ended(0, Result(verdict=Verdict.OK, execute=step))


def make_task_lasting(wall: float) -> Task:
    """A task of batch 1 that ran for ``wall`` seconds, which is also its index."""
    return succeeded(int(wall), batch=BATCH_ID, replicas=(make_replica_lasting(wall),))


class BatchStoreSuite:
    clock: FakeClock
    store: Store

    def miscount(self, target_id: BatchId, counters: BatchCounters) -> None:
        """Overwrite a batch's counters, bypassing the store."""
        raise NotImplementedError(f"{type(self).__name__} must say how counters are made wrong")

    def store_batch(self, *tasks: Task, **changes: Any) -> Batch:
        """Store batch 1 with these tasks and return it as stored."""
        new = batch(**changes)
        self.store.put_batch(new)
        assert self.store.add_to_batch(new, tasks)
        return after_write(new)

    def counts(self, id_: BatchId = BATCH_ID) -> dict[Status, int]:
        """Return a batch's task counts by status."""
        return dict(self.store.batches([id_])[id_][1].counts)

    # -- counters ------------------------------------------------------------------------

    def test_counters_follow_the_tasks_that_are_added_applied_and_purged(self) -> None:
        self.store_batch(*(task(n, batch=BATCH_ID) for n in range(4)))
        assert self.counts() == {Status.PENDING: 4}
        self.store.apply(
            [
                task(0, batch=BATCH_ID, replicas=RUNNING),
                succeeded(1, batch=BATCH_ID),
                task(2, batch=BATCH_ID),
            ]
        )
        assert self.counts() == {Status.PENDING: 2, Status.RUNNING: 1, Status.SUCCESS: 1}
        self.store.purge([batch_task_id(BATCH_ID, 1), batch_task_id(BATCH_ID, 2)])
        assert self.counts() == {Status.PENDING: 1, Status.RUNNING: 1}

    def test_counters_are_per_batch(self) -> None:
        for number in (1, 2):
            self.store.put_batch(batch(number))
        self.store.add([task(1, batch=batch_id(1)), task(1, batch=batch_id(2)), task(1)])
        self.store.apply([succeeded(1, batch=batch_id(2))])
        assert self.counts(batch_id(1)) == {Status.PENDING: 1}
        assert self.counts(batch_id(2)) == {Status.SUCCESS: 1}

    def test_rejected_writes_are_not_counted(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID))
        self.store.add([task(1, batch=BATCH_ID), task(1, batch=BATCH_ID)])
        self.store.apply([succeeded(1, batch=BATCH_ID, version=7), succeeded(2, batch=BATCH_ID)])
        self.store.purge([batch_task_id(BATCH_ID, 3)])
        assert self.counts() == {Status.PENDING: 1}

    def test_two_changes_of_a_task_in_one_call_are_counted_as_they_are_stored(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID))
        second = succeeded(1, batch=BATCH_ID, version=2)
        assert self.store.apply([task(1, batch=BATCH_ID, replicas=RUNNING), second]) == [True, True]
        assert self.store.get([second.id])[second.id] == msgspec.structs.replace(second, version=3)
        assert self.counts() == {Status.SUCCESS: 1}

    def test_retried_task_no_longer_counts(self) -> None:
        failed = succeeded(1, batch=BATCH_ID)
        self.store_batch(failed)
        self.store.apply(
            [msgspec.structs.replace(failed, retried_by=batch_task_id(BATCH_ID, 1, 1))]
        )
        assert self.counts() == {}
        assert self.store.batch_tasks(BATCH_ID) == []
        assert self.store.search(TaskQuery(batch=BATCH_ID)).total == 0

    def test_reduce_task_does_not_count_in_its_batch(self) -> None:
        self.store_batch()
        self.store.add([task(1, reduces=BATCH_ID)])
        assert self.counts() == {}

    def test_compiling_counts_as_running_in_a_batch(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID, replicas=RUNNING))
        self.store.put_progress([self.compiling_progress(1)])
        assert self.counts() == {Status.RUNNING: 1}

    def compiling_progress(self, number: int) -> ReplicaProgress:
        """Return a progress record saying that this task of batch 1 is compiling."""
        replica = running()
        assert replica.registration is not None
        return ReplicaProgress(
            task=batch_task_id(BATCH_ID, number),
            number=0,
            registration=replica.registration,
            phase=Phase.COMPILING,
        )

    def test_tasks_stored_before_their_batch_count_in_it(self) -> None:
        self.store.add([task(1, batch=BATCH_ID), succeeded(2, batch=BATCH_ID)])
        self.store.put_batch(batch())
        assert self.counts() == {Status.PENDING: 1, Status.SUCCESS: 1}
        assert not self.store.recount(BATCH_ID)

    def test_completions_are_counted_per_time_bucket(self) -> None:
        self.store_batch(*(task(n, batch=BATCH_ID) for n in range(4)))
        self.store.apply([succeeded(0, batch=BATCH_ID), succeeded(1, batch=BATCH_ID)])
        self.clock.advance(THROUGHPUT_BUCKET_SECONDS)
        self.store.apply([succeeded(2, batch=BATCH_ID), task(3, batch=BATCH_ID, replicas=RUNNING)])
        # These had ended before.
        self.store.apply([succeeded(2, batch=BATCH_ID, version=2, priority=3)])
        cancelled = {"replicas": OVER, "error_mask": ErrorMask.CANCELLED}
        self.store.apply([task(2, batch=BATCH_ID, version=3, **cancelled)])
        assert self.counts() == {Status.SUCCESS: 2, Status.RUNNING: 1, Status.CANCELLED: 1}
        first = int(START_TIME // THROUGHPUT_BUCKET_SECONDS)
        assert self.store.batches([BATCH_ID])[BATCH_ID][1].ended == {first: 2, first + 1: 1}

    def test_completions_are_counted_when_other_tasks_reopen_in_the_same_call(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID), succeeded(2, batch=BATCH_ID))
        self.store.apply([succeeded(1, batch=BATCH_ID), task(2, batch=BATCH_ID)])
        assert self.store.batches([BATCH_ID])[BATCH_ID][1].ended == {
            int(START_TIME // THROUGHPUT_BUCKET_SECONDS): 2
        }

    def test_concurrent_updates_are_all_counted(self) -> None:
        self.store_batch(*(task(n, batch=BATCH_ID) for n in range(40)))
        moves = [[task(n, batch=BATCH_ID, replicas=RUNNING)] for n in range(30)]
        moves += [[succeeded(n, batch=BATCH_ID)] for n in range(20, 40)]
        results = run_concurrently([partial(self.store.apply, move) for move in moves])
        assert results.count([True]) == 40
        running_now = self.store.search(TaskQuery(batch=BATCH_ID, status=(Status.RUNNING,))).total
        assert self.counts() == {Status.RUNNING: running_now, Status.SUCCESS: 40 - running_now}
        assert not self.store.recount(BATCH_ID)

    # -- put_batch -----------------------------------------------------------------------

    def test_put_batch_stores_a_new_batch_without_any_task(self) -> None:
        assert self.store.put_batch(batch()) == batch()
        assert self.store.batches([BATCH_ID]) == {BATCH_ID: (batch(), BatchCounters())}

    def test_every_field_of_a_batch_is_read_back(self) -> None:
        content = Content(digest=Digest("a" * 64), size=3, inline=b"\x00\xff\n")
        new = NewTask(user=BOB, spec=Spec(execute=task().spec.execute, data=content))
        rows = TableAxis(names=("a", "b"), rows=content, size=7)
        full = batch(
            source=BatchSource.TEMPLATE,
            name="Größe 'x' \N{SNOWMAN}",
            labels={"app": "a b", "": "\x00"},
            key="k\x00",
            fingerprint="f",
            template=new,
            axes=(rows, ListAxis(name="c", values=("a", 3, 0.5))),
            cushion=5,
            reduce=new,
            total=9,
            generated=4,
            row_offset=17,
            closed=START_TIME + 0.1,
            retry_before=START_TIME + 0.3,
            reduce_task=task_id(1),
            reduce_round=2,
            omitted=1,
        )
        assert self.store.put_batch(full) == full
        assert self.store.batches([BATCH_ID])[BATCH_ID][0] == full

    def test_duplicate_key_returns_the_existing_batch(self) -> None:
        first = batch(1, key="k")
        self.store.put_batch(first)
        assert self.store.put_batch(batch(2, key="k")) == first
        assert self.store.batches([batch_id(2)]) == {}

    def test_keys_of_batches_are_unique_per_user_only(self) -> None:
        mine, theirs = batch(1, key="k"), batch(2, key="k", user=BOB)
        assert [self.store.put_batch(b) for b in (mine, theirs)] == [mine, theirs]
        assert len(self.store.batches([mine.id, theirs.id])) == 2

    def test_task_keys_and_batch_keys_do_not_conflict(self) -> None:
        self.store.add([task(1, key="k")])
        assert self.store.put_batch(batch(key="k")) == batch(key="k")

    def test_duplicate_id_returns_the_stored_batch(self) -> None:
        stored = self.store_batch(task(1, batch=BATCH_ID), name="as it was")
        assert self.store.put_batch(batch(name="another")) == stored
        assert self.store.batches([BATCH_ID])[BATCH_ID] == (
            stored,
            BatchCounters(counts={Status.PENDING: 1}),
        )

    def test_concurrent_puts_of_one_key_store_one_batch(self) -> None:
        puts = [partial(self.store.put_batch, batch(n, key="k")) for n in range(1, 9)]
        assert len({result.id for result in run_concurrently(puts)}) == 1
        assert len(self.store.search_batches(BatchQuery())) == 1

    # -- add_to_batch --------------------------------------------------------------------

    def test_add_to_batch_replaces_the_batch_and_stores_the_tasks(self) -> None:
        self.store.put_batch(batch())
        changed = batch(total=2, name="changed")
        new = [task(0, batch=BATCH_ID), task(1, batch=BATCH_ID)]
        assert self.store.add_to_batch(changed, new)
        assert self.store.batches([BATCH_ID])[BATCH_ID][0] == after_write(changed)
        assert self.store.get([t.id for t in new]) == {t.id: t for t in new}

    def test_add_to_batch_stores_nothing_on_a_version_conflict(self) -> None:
        self.store.put_batch(batch())
        for version in (2, 0):
            stale = batch(version=version, total=1)
            assert not self.store.add_to_batch(stale, [task(0, batch=BATCH_ID)])
        assert self.store.batches([BATCH_ID])[BATCH_ID] == (batch(), BatchCounters())
        assert self.store.get([batch_task_id(BATCH_ID, 0)]) == {}

    def test_nothing_is_added_to_a_batch_that_does_not_exist(self) -> None:
        assert not self.store.add_to_batch(batch(), [task(0, batch=BATCH_ID)])
        assert self.store.batches([BATCH_ID]) == {}
        assert self.store.get([batch_task_id(BATCH_ID, 0)]) == {}

    def test_add_to_batch_is_rolled_back_if_a_task_cannot_be_stored(self) -> None:
        self.store.put_batch(batch())
        # There is no such replica, so it has no status.
        broken = task(2, batch=BATCH_ID, canonical=7)
        try:
            self.store.add_to_batch(batch(total=2), [task(1, batch=BATCH_ID), broken])
        except Exception:  # noqa: BLE001  # each store raises its own error type
            assert self.store.batches([BATCH_ID])[BATCH_ID] == (batch(), BatchCounters())
            assert self.store.get([batch_task_id(BATCH_ID, 1)]) == {}
            return
        raise AssertionError("a task that has no status was stored")

    def test_a_task_that_is_stored_already_is_left_as_it_is(self) -> None:
        stored = self.store_batch(task(0, batch=BATCH_ID))
        self.store.apply([succeeded(0, batch=BATCH_ID)])
        before = self.store.get([batch_task_id(BATCH_ID, 0)])
        assert self.store.add_to_batch(stored, [task(0, batch=BATCH_ID), task(1, batch=BATCH_ID)])
        assert self.store.get([batch_task_id(BATCH_ID, 0)]) == before
        assert self.counts() == {Status.SUCCESS: 1, Status.PENDING: 1}

    def test_a_batch_may_be_replaced_without_any_task(self) -> None:
        self.store.put_batch(batch())
        assert self.store.add_to_batch(batch(closed=START_TIME), [])
        assert self.store.batches([BATCH_ID])[BATCH_ID][0] == after_write(batch(closed=START_TIME))

    def test_exactly_one_concurrent_add_to_batch_wins(self) -> None:
        self.store.put_batch(batch())
        calls = [
            partial(self.store.add_to_batch, batch(total=1), [task(n, batch=BATCH_ID)])
            for n in range(10)
        ]
        results = run_concurrently(calls)
        assert sorted(results) == [False] * 9 + [True]
        assert indexes_of(self.store.batch_tasks(BATCH_ID)) == [results.index(True)]

    # -- apply_batches -------------------------------------------------------------------

    def test_apply_batches_replaces_the_batch_and_increments_its_version(self) -> None:
        self.store.put_batch(batch())
        changed = batch(name="changed", done=START_TIME)
        assert self.store.apply_batches([changed]) == [True]
        assert self.store.batches([BATCH_ID])[BATCH_ID][0] == after_write(changed)

    def test_a_replaced_batch_keeps_its_counters(self) -> None:
        stored = self.store_batch(task(1, batch=BATCH_ID))
        self.store.apply_batches([stored])
        assert self.counts() == {Status.PENDING: 1}

    def test_batches_of_one_apply_succeed_or_fail_independently(self) -> None:
        for number in (1, 2, 3):
            self.store.put_batch(batch(number))
        self.store.apply_batches([batch(2)])
        results = self.store.apply_batches([batch(n) for n in (1, 2, 9, 3)])
        assert results == [True, False, False, True]
        versions = [
            b.version for b, _ in self.store.batches([batch_id(n) for n in (1, 2, 3)]).values()
        ]
        assert versions == [2, 2, 2]
        assert self.store.batches([batch_id(9)]) == {}
        assert self.store.apply_batches([]) == []

    def test_exactly_one_concurrent_batch_update_wins(self) -> None:
        self.store.put_batch(batch())
        results = run_concurrently([partial(self.store.apply_batches, [batch(name="same")])] * 10)
        assert sorted(results) == [[False]] * 9 + [[True]]

    # -- reading -------------------------------------------------------------------------

    def test_batches_omits_missing_ids(self) -> None:
        self.store.put_batch(batch(2))
        assert list(self.store.batches([batch_id(1), batch_id(2)])) == [batch_id(2)]
        assert self.store.batches([]) == {}

    def test_counters_are_read_atomically(self) -> None:
        numbers = range(30)
        self.store_batch(*(task(n, batch=BATCH_ID) for n in numbers))
        done = threading.Event()

        def move() -> None:
            for version in range(1, 21):
                new_replicas = (RUNNING, (Replica(number=0),))[version % 2]
                moved = [
                    task(n, batch=BATCH_ID, replicas=new_replicas, version=version) for n in numbers
                ]
                self.store.apply(moved)
            done.set()

        join = in_background(move)
        while not done.is_set():
            assert list(self.counts().values()) == [len(numbers)]
        join()

    def test_search_batches_gives_the_newest_first_up_to_the_limit(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID))
        self.store.put_batch(batch(3))
        self.store.put_batch(batch(2))
        rows = self.store.search_batches(BatchQuery())
        assert [(b.id, dict(c.counts)) for b, c in rows] == [
            (batch_id(3), {}),
            (batch_id(2), {}),
            (batch_id(1), {Status.PENDING: 1}),
        ]
        assert self.search_batch_numbers(limit=2) == [3, 2]
        assert self.search_batch_numbers(limit=2, cursor=batch_id(2)) == [1]

    def search_batch_numbers(self, **query: object) -> list[int]:
        """The numbers of the batches that a query finds."""
        rows = self.store.search_batches(BatchQuery(**query))  # type: ignore[arg-type]  # a test's own keywords
        return [int(b.id[3:19]) for b, _ in rows]

    def test_search_batches_by_user(self) -> None:
        self.store.put_batch(batch(1))
        self.store.put_batch(batch(2, user=BOB))
        assert self.search_batch_numbers(user=BOB) == [2]
        assert self.search_batch_numbers(user=UserName("eve")) == []

    def test_search_batches_by_whether_they_are_done(self) -> None:
        self.store.put_batch(batch(1))
        self.store.put_batch(batch(2, done=START_TIME))
        self.store.put_batch(batch(3))
        self.store.apply_batches([batch(3, done=START_TIME)])
        assert self.search_batch_numbers(live=True) == [1]
        assert self.search_batch_numbers(live=False) == [3, 2]
        assert self.search_batch_numbers(live=False, user=UserName("alice")) == [3, 2]

    def test_search_batches_by_labels_requires_all_of_them(self) -> None:
        self.store.put_batch(batch(1, labels={"app": "x", "env": "y"}))
        self.store.put_batch(batch(2, labels={"app": "x"}))
        self.store.put_batch(batch(3))
        assert self.search_batch_numbers(labels={"app": "x"}) == [2, 1]
        assert self.search_batch_numbers(labels={"app": "x", "env": "y"}) == [1]
        assert self.search_batch_numbers(labels={"app": "y"}) == []

    def test_batch_labels_may_be_any_string(self) -> None:
        texts = ['a"b', "it's", "x\\y", "new\nline", "ü \U0001f600", "", "a.b[0]", "{}", "%"]
        for n, text in enumerate(texts, start=1):
            self.store.put_batch(batch(n, labels={text: text}))
        for n, text in enumerate(texts, start=1):
            assert self.search_batch_numbers(labels={text: text}) == [n]

    def test_search_batches_since_and_until(self) -> None:
        for number in (1, 2, 3):
            self.store.put_batch(batch(number))
        assert self.search_batch_numbers(since=START_TIME + 2) == [3, 2]
        assert self.search_batch_numbers(until=START_TIME + 2) == [1]

    def test_search_batches_by_name_substring_or_id_prefix(self) -> None:
        for number, name in enumerate(["Straße 100%", "a_b", "acb"], start=1):
            self.store.put_batch(batch(number, name=name))
        assert self.search_batch_numbers(search="STRASSE") == [1]
        assert self.search_batch_numbers(search="a_b") == [2]
        assert self.search_batch_numbers(search="%") == [1]
        assert self.search_batch_numbers(search=batch_id(3)[:19].lower()) == [3]
        assert self.search_batch_numbers(search=batch_id(3)[1:]) == []

    def test_batch_filters_are_combined_with_and(self) -> None:
        matching: dict[str, object] = {"user": BOB, "labels": {"a": "b"}, "name": "Some name"}
        self.store.put_batch(batch(1, **matching))
        self.store.put_batch(batch(2, **matching | {"user": UserName("eve")}))
        self.store.put_batch(batch(3, **matching | {"labels": {}}))
        self.store.put_batch(batch(4, **matching | {"name": "Another"}))
        self.store.put_batch(batch(5, **matching, done=START_TIME))
        self.store.put_batch(batch(6, **matching))
        query = {"user": BOB, "labels": {"a": "b"}, "search": "some", "live": True}
        assert self.search_batch_numbers(**query) == [6, 1]
        assert self.search_batch_numbers(**query, until=START_TIME + 6) == [1]
        assert self.search_batch_numbers(**query, cursor=batch_id(6)) == [1]

    # -- what is due ---------------------------------------------------------------------

    def due_batch_numbers(self, **query: object) -> list[int]:
        """The numbers of the batches that are due."""
        rows = self.store.due_batches(**{"limit": 99} | query)  # type: ignore[arg-type]  # a test's own keywords
        return [int(b.id[3:19]) for b, _ in rows]

    def test_a_batch_that_receives_tasks_is_not_due(self) -> None:
        self.store_batch()
        assert self.due_batch_numbers() == []

    def test_a_closed_batch_is_due_once_none_of_its_tasks_is_open(self) -> None:
        self.store_batch(
            task(1, batch=BATCH_ID),
            task(2, batch=BATCH_ID),
            closed=START_TIME,
            total=2,
            generated=2,
        )
        self.store.apply([succeeded(1, batch=BATCH_ID), task(2, batch=BATCH_ID, replicas=RUNNING)])
        assert self.due_batch_numbers() == []
        self.store.apply([succeeded(2, batch=BATCH_ID, version=2)])
        assert self.due_batch_numbers() == [1]
        rows = self.store.due_batches(9)
        assert rows == [self.store.batches([BATCH_ID])[BATCH_ID]]

    def test_a_purge_may_make_a_batch_due(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID), closed=START_TIME, total=1, generated=1)
        self.store.purge([batch_task_id(BATCH_ID, 1)])
        assert self.due_batch_numbers() == [1]

    def test_batch_with_more_to_generate_is_due_once_few_tasks_are_pending(self) -> None:
        new = [task(n, batch=BATCH_ID) for n in range(4)]
        self.store_batch(*new, closed=START_TIME, total=9, generated=4, cushion=4)
        self.store.apply([task(0, batch=BATCH_ID, replicas=RUNNING)])
        assert self.due_batch_numbers() == []
        self.store.apply([task(1, batch=BATCH_ID, replicas=RUNNING)])
        assert self.due_batch_numbers() == [1]
        self.store.apply([task(1, batch=BATCH_ID, version=2)])
        assert self.due_batch_numbers() == []

    def test_a_batch_becomes_due_by_being_written(self) -> None:
        stored = self.store_batch(task(1, batch=BATCH_ID))
        self.store.apply_batches([msgspec.structs.replace(stored, cancel_requested_at=START_TIME)])
        assert self.due_batch_numbers() == [1]
        stored = self.store.batches([BATCH_ID])[BATCH_ID][0]
        self.store.apply_batches([msgspec.structs.replace(stored, done=START_TIME)])
        assert self.due_batch_numbers() == []

    def test_a_batch_that_is_being_removed_is_due_though_it_is_done(self) -> None:
        self.store.put_batch(batch(1, done=START_TIME))
        self.store.put_batch(batch(2, done=START_TIME, purging=True))
        assert self.due_batch_numbers() == [2]

    def test_due_batches_are_paginated_by_id(self) -> None:
        for number in (3, 1, 2):
            self.store.put_batch(batch(number, closed=START_TIME))
        assert self.due_batch_numbers() == [1, 2, 3]
        assert self.due_batch_numbers(limit=2) == [1, 2]
        assert self.due_batch_numbers(after=batch_id(1)) == [2, 3]
        assert self.due_batch_numbers(limit=1, after=batch_id(2)) == [3]

    def test_stale_batches_are_open_and_unchanged(self) -> None:
        self.store.put_batch(batch(1))
        self.store.put_batch(batch(2, closed=START_TIME))
        self.store.put_batch(batch(3, stays_open=True))
        self.store.put_batch(batch(4, last_added_at=START_TIME + 50))
        assert self.store.stale_batches(START_TIME + 50, 9) == [batch(1)]
        assert self.store.stale_batches(START_TIME + 1, 9) == []
        assert len(self.store.stale_batches(START_TIME + 51, 1)) == 1
        self.store.apply_batches([batch(1, closed=START_TIME)])
        assert self.store.stale_batches(START_TIME + 50, 9) == []

    # -- their tasks ---------------------------------------------------------------------

    def test_batch_tasks_are_ordered_by_id(self) -> None:
        self.store_batch(*(task(n, batch=BATCH_ID) for n in (2, 0, 1)))
        self.store.put_batch(batch(2))
        self.store.add([task(5, batch=batch_id(2)), task(6)])
        assert self.store.batch_tasks(BATCH_ID) == [task(n, batch=BATCH_ID) for n in (0, 1, 2)]
        assert indexes_of(self.store.batch_tasks(BATCH_ID, after=batch_task_id(BATCH_ID, 0))) == [
            1,
            2,
        ]
        assert indexes_of(self.store.batch_tasks(BATCH_ID, limit=2)) == [0, 1]
        assert self.store.batch_tasks(batch_id(9)) == []

    def test_batch_tasks_filters_by_status(self) -> None:
        self.store_batch(
            task(0, batch=BATCH_ID),
            task(1, batch=BATCH_ID, replicas=RUNNING),
            succeeded(2, batch=BATCH_ID),
            task(3, batch=BATCH_ID),
            succeeded(4, batch=BATCH_ID),
        )
        done = (Status.SUCCESS, Status.FAILED)
        mixed = (Status.SUCCESS, Status.PENDING, Status.SUCCESS)
        assert indexes_of(self.store.batch_tasks(BATCH_ID, done)) == [2, 4]
        assert indexes_of(self.store.batch_tasks(BATCH_ID, mixed)) == [0, 2, 3, 4]
        assert indexes_of(self.store.batch_tasks(BATCH_ID, mixed, limit=3)) == [0, 2, 3]
        assert indexes_of(
            self.store.batch_tasks(BATCH_ID, mixed, after=batch_task_id(BATCH_ID, 0), limit=2)
        ) == [2, 3]

    # -- recount and purge ---------------------------------------------------------------

    def test_a_recount_of_right_counters_changes_nothing(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID), succeeded(2, batch=BATCH_ID))
        before = self.store.batches([BATCH_ID])
        assert not self.store.recount(BATCH_ID)
        assert self.store.batches([BATCH_ID]) == before

    def test_recount_fixes_wrong_counters_and_returns_whether_it_did(self) -> None:
        self.store_batch(
            *(succeeded(n, batch=BATCH_ID) for n in range(2)),
            closed=START_TIME,
            total=2,
            generated=2,
        )
        correct = self.store.batches([BATCH_ID])[BATCH_ID][1]
        assert correct.ended == {int(START_TIME // THROUGHPUT_BUCKET_SECONDS): 2}
        wrong = {Status.PENDING: 5, Status.SUCCESS: 1}
        self.miscount(BATCH_ID, msgspec.structs.replace(correct, counts=wrong))
        assert self.counts() == wrong
        assert self.due_batch_numbers() == []
        results: list[bool] = []
        recount = partial(self.store.recount, BATCH_ID)
        assert self.notices_from(lambda: results.append(recount())) == [
            ChangeNotice(batch=BATCH_ID)
        ]
        assert self.store.batches([BATCH_ID])[BATCH_ID][1] == correct
        assert self.due_batch_numbers() == [1]
        assert self.notices_from(lambda: results.append(recount())) == []
        assert results == [True, False]

    def test_a_batch_whose_counters_are_wrong_is_not_purged_with_tasks_in_it(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID))
        self.miscount(BATCH_ID, BatchCounters())
        assert not self.store.purge_batch(BATCH_ID)

    def test_a_batch_that_does_not_exist_is_not_recounted(self) -> None:
        self.store.add([task(1, batch=BATCH_ID)])
        assert not self.store.recount(BATCH_ID)
        assert self.store.batches([BATCH_ID]) == {}

    def test_purge_batch_removes_an_empty_batch(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID), key="k", labels={"a": "b"}, closed=START_TIME)
        self.store.purge([batch_task_id(BATCH_ID, 1)])
        assert self.store.purge_batch(BATCH_ID)
        assert self.store.batches([BATCH_ID]) == {}
        assert self.due_batch_numbers() == []
        assert self.search_batch_numbers() == []
        assert not self.store.purge_batch(BATCH_ID)

    def test_batch_with_tasks_is_not_purged(self) -> None:
        stored = self.store_batch(succeeded(1, batch=BATCH_ID))
        assert not self.store.purge_batch(BATCH_ID)
        assert self.store.batches([BATCH_ID])[BATCH_ID] == (
            stored,
            self.store.batches([BATCH_ID])[BATCH_ID][1],
        )
        assert self.counts() == {Status.SUCCESS: 1}

    def test_purged_batch_leaves_nothing_behind(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID), closed=START_TIME)
        self.store.apply([succeeded(1, batch=BATCH_ID)])
        self.store.purge([batch_task_id(BATCH_ID, 1)])
        self.store.purge_batch(BATCH_ID)
        self.store.put_batch(batch(2, closed=START_TIME))
        assert self.due_batch_numbers(limit=1) == [2]
        self.store.put_batch(batch())
        assert self.store.batches([BATCH_ID]) == {BATCH_ID: (batch(), BatchCounters())}

    def test_the_key_of_a_purged_batch_is_free_again(self) -> None:
        self.store.put_batch(batch(1, key="k"))
        self.store.purge_batch(BATCH_ID)
        assert self.store.put_batch(batch(2, key="k")) == batch(2, key="k")

    # -- search --------------------------------------------------------------------------

    def search_indexes(self, **query: object) -> list[int]:
        """Return the indexes of the tasks of batch 1 on a query's first page."""
        page = self.store.search(TaskQuery(**{"batch": BATCH_ID} | query))  # type: ignore[arg-type]  # a test's own keywords
        return [index_and_attempt(item.id)[0] for item in page.items]

    def test_search_by_batch(self) -> None:
        self.store_batch(*(task(n, batch=BATCH_ID) for n in range(5)))
        self.store.add([task(9, batch=batch_id(2)), task(8)])
        page = self.store.search(TaskQuery(batch=BATCH_ID, limit=3))
        assert [index_and_attempt(item.id)[0] for item in page.items] == [4, 3, 2]
        assert (page.total, page.next) == (5, batch_task_id(BATCH_ID, 2))
        assert {item.batch for item in page.items} == {BATCH_ID}
        assert self.search_indexes(cursor=page.next) == [1, 0]
        assert self.search_indexes(oldest_first=True, limit=2) == [0, 1]
        assert self.search_indexes(batch=batch_id(3)) == []

    def test_search_by_batch_and_other_conditions(self) -> None:
        self.store_batch(
            task(0, batch=BATCH_ID, name="Some"),
            succeeded(1, batch=BATCH_ID, labels={"a": "b"}),
            succeeded(2, batch=BATCH_ID, user=BOB),
            task(3, batch=BATCH_ID, replicas=RUNNING),
        )
        self.store.add([succeeded(5), task(6, labels={"a": "b"}, name="Some")])
        assert self.search_indexes(status=(Status.SUCCESS,)) == [2, 1]
        assert self.search_indexes(status=(Status.RUNNING, Status.PENDING)) == [3, 0]
        assert self.search_indexes(status=(Status.SUCCESS,), user=BOB) == [2]
        assert self.search_indexes(user=BOB) == [2]
        assert self.search_indexes(labels={"a": "b"}) == [1]
        assert self.search_indexes(labels={"a": "b"}, status=(Status.SUCCESS,)) == [1]
        assert self.search_indexes(search="some") == [0]
        assert self.search_indexes(since=START_TIME + 2) == [3, 2]
        assert self.search_indexes(until=START_TIME + 2, status=(Status.SUCCESS,)) == [1]
        both = TaskQuery(batch=BATCH_ID, status=(Status.SUCCESS, Status.PENDING), limit=1)
        assert self.store.search(both).total == 3

    def test_a_task_of_a_batch_that_compiles_is_listed_as_compiling(self) -> None:
        self.store_batch(*(task(n, batch=BATCH_ID, replicas=RUNNING) for n in range(3)))
        self.store.put_progress([self.compiling_progress(1)])
        assert self.search_indexes(status=(Status.COMPILING,)) == [1]
        assert self.search_indexes(status=(Status.RUNNING,)) == [2, 0]
        assert self.search_indexes() == [2, 1, 0]
        totals = {
            statuses: self.store.search(TaskQuery(batch=BATCH_ID, status=statuses)).total
            for statuses in [(), (Status.COMPILING,), (Status.RUNNING,)]
        }
        assert totals == {(): 3, (Status.COMPILING,): 1, (Status.RUNNING,): 2}
        assert self.search_indexes(batch=batch_id(2), status=(Status.COMPILING,)) == []

    def test_slowest_first_lists_only_finished_tasks_of_the_batch(self) -> None:
        self.store_batch(
            *map(make_task_lasting, [2.0, 9.0, 4.0, 6.5]),
            task(20, batch=BATCH_ID),
            task(21, batch=BATCH_ID, replicas=RUNNING),
            task(
                22, batch=BATCH_ID, replicas=(make_replica_lasting(8.0), Replica(number=1))
            ),  # waits for another run
        )
        self.store.add([succeeded(30, batch=batch_id(2))])
        page = self.store.search(TaskQuery(batch=BATCH_ID, slowest_first=True, limit=3))
        assert [item.wall_time for item in page.items] == [9.0, 6.5, 4.0]
        assert (page.total, page.next) == (4, None)
        assert self.search_indexes(slowest_first=True, status=(Status.FAILED,)) == []
        assert self.search_indexes(slowest_first=True, status=(Status.SUCCESS,)) == [9, 6, 4, 2]
        assert self.search_indexes(slowest_first=True, search="nothing") == []

    # -- feed and blobs ------------------------------------------------------------------

    def notices_from(self, *calls: Callable[[], object]) -> list[ChangeNotice]:
        """Make these calls and return the feed notices that they cause."""
        feed = FeedRecorder(self.store)
        for call in calls:
            call()
        notices = feed.take()
        feed.close()
        return notices

    def test_feed_reports_every_batch_write(self) -> None:
        store = self.store
        assert (
            self.notices_from(
                partial(store.put_batch, batch(1)),
                partial(store.put_batch, batch(1, name="again")),
                partial(store.apply_batches, [batch(2), batch(1)]),
                partial(store.apply_batches, [batch(1)]),
                partial(store.purge_batch, BATCH_ID),
                partial(store.purge_batch, BATCH_ID),
            )
            == [ChangeNotice(batch=BATCH_ID)] * 3
        )

    def test_feed_reports_added_tasks_and_their_batch(self) -> None:
        self.store.put_batch(batch())
        self.store.add([task(0, batch=BATCH_ID)])
        new = [task(n, batch=BATCH_ID, replicas=RUNNING) for n in (0, 1)]
        notices = self.notices_from(
            partial(self.store.add_to_batch, batch(), new),
            partial(self.store.add_to_batch, batch(), [task(2, batch=BATCH_ID)]),
        )
        held = (ExecutorName("e1"),)
        assert notices == [
            ChangeNotice(task=batch_task_id(BATCH_ID, 1), held_by=held, is_open=True),
            ChangeNotice(batch=BATCH_ID),
        ]

    def test_feed_reports_a_batch_whose_last_task_finished(self) -> None:
        ids = [batch_task_id(BATCH_ID, n) for n in (1, 2)]
        self.store_batch(
            *(task(n, batch=BATCH_ID) for n in (1, 2)), closed=START_TIME, total=2, generated=2
        )
        first, second = (partial(self.store.apply, [succeeded(n, batch=BATCH_ID)]) for n in (1, 2))
        assert self.notices_from(first) == [ChangeNotice(task=ids[0])]
        assert self.notices_from(second) == [
            ChangeNotice(task=ids[1]),
            ChangeNotice(batch=BATCH_ID),
        ]

    def test_feed_reports_a_batch_that_needs_more_tasks(self) -> None:
        new = [task(n, batch=BATCH_ID) for n in range(2)]
        self.store_batch(*new, closed=START_TIME, total=9, generated=2, cushion=2)
        notices = self.notices_from(
            partial(self.store.apply, [task(0, batch=BATCH_ID, replicas=RUNNING)])
        )
        assert notices[1:] == [ChangeNotice(batch=BATCH_ID)]

    def test_feed_reports_a_batch_whose_reduce_task_was_written(self) -> None:
        self.store.put_batch(batch())
        reduce_task = task(1, reduces=BATCH_ID, replicas=())
        expected = [ChangeNotice(task=reduce_task.id, is_open=True), ChangeNotice(batch=BATCH_ID)]
        assert self.notices_from(partial(self.store.add, [reduce_task])) == expected
        assert self.notices_from(partial(self.store.apply, [reduce_task])) == expected

    def test_batch_write_is_readable_when_its_notice_arrives(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID), closed=START_TIME, total=1, generated=1)
        read: list[object] = []
        self.store.subscribe(lambda _: read.append((self.counts(), self.due_batch_numbers())))
        self.store.apply([succeeded(1, batch=BATCH_ID)])
        assert read == [({Status.SUCCESS: 1}, [1])]

    def test_referenced_blob_digests_covers_batches(self) -> None:
        blob = [Content(digest=Digest(c * 64), size=1 << 20) for c in "abc"]
        inline = Content(digest=Digest("1" * 64), size=1, inline=b"x")
        new = [NewTask(user=BOB, spec=msgspec.structs.replace(task().spec, data=b)) for b in blob]
        rows = TableAxis(names=("n",), rows=blob[2], size=3)
        self.store.put_batch(batch(1, template=new[0], reduce=new[1], axes=(rows,)))
        self.store.put_batch(batch(2, axes=(TableAxis(names=("n",), rows=inline, size=3),)))
        assert set(self.store.referenced_blob_digests()) == {b.digest for b in blob}
        self.store.apply_batches([batch(1, reduce=new[1])])
        assert set(self.store.referenced_blob_digests()) == {blob[1].digest}
        self.store.purge_batch(BATCH_ID)
        assert set(self.store.referenced_blob_digests()) == set()

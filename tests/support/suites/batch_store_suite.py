"""Conformance tests for the batch methods of the store port.

``StoreSuite`` inherits these tests and opens the store. Subclasses implement ``miscount``.
"""

from __future__ import annotations

import threading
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
    UserName,
    batch_task_id,
    index_and_attempt,
)
from accord.core.model.parameters import ListAxis, TableAxis
from accord.core.model.replica import Phase, Replica
from accord.core.model.result import Content, Result, StepResult, Verdict
from accord.core.model.spec import Spec
from accord.core.model.task import ErrorMask, NewTask, Task
from accord.ports.store import ReplicaProgress, Store
from tests.support.clock import FakeClock
from tests.support.concurrency import in_background
from tests.support.samples import (
    START_TIME,
    batch,
    batch_id,
    ended,
    judged,
    running,
    succeeded,
    task,
    task_id,
)
from tests.support.store_writes import add_tasks, commit, update_tasks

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
        """Store batch 1 with these tasks in one commit, and return it."""
        new = batch(**changes)
        commit(self.store, added_batches=[new], added=tasks)
        return new

    def counts(self, id_: BatchId = BATCH_ID) -> dict[str, int]:
        """Return a batch's task counts by status."""
        return dict(self.store.batches([id_])[id_][1].counts)

    # -- counters ------------------------------------------------------------------------

    def test_counters_follow_the_tasks_that_are_added_updated_and_purged(self) -> None:
        self.store_batch(*(task(n, batch=BATCH_ID) for n in range(4)))
        assert self.counts() == {Status.PENDING: 4}
        update_tasks(
            self.store,
            [
                task(0, batch=BATCH_ID, replicas=RUNNING),
                succeeded(1, batch=BATCH_ID),
                task(2, batch=BATCH_ID),
            ],
        )
        assert self.counts() == {Status.PENDING: 2, Status.RUNNING: 1, Status.SUCCESS: 1}
        commit(self.store, purged=[batch_task_id(BATCH_ID, 1), batch_task_id(BATCH_ID, 2)])
        assert self.counts() == {Status.PENDING: 1, Status.RUNNING: 1}

    def test_counters_are_per_batch(self) -> None:
        for number in (1, 2):
            commit(self.store, added_batches=[batch(number)])
        add_tasks(self.store, [task(1, batch=batch_id(1)), task(1, batch=batch_id(2)), task(1)])
        update_tasks(self.store, [succeeded(1, batch=batch_id(2))])
        assert self.counts(batch_id(1)) == {Status.PENDING: 1}
        assert self.counts(batch_id(2)) == {Status.SUCCESS: 1}

    def test_retried_task_no_longer_counts(self) -> None:
        failed = succeeded(1, batch=BATCH_ID)
        self.store_batch(failed)
        update_tasks(
            self.store, [msgspec.structs.replace(failed, retried_by=batch_task_id(BATCH_ID, 1, 1))]
        )
        assert self.counts() == {}
        assert self.store.batch_tasks(BATCH_ID) == []
        assert self.store.search(TaskQuery(batch=BATCH_ID)).total == 0

    def test_reduce_task_does_not_count_in_its_batch(self) -> None:
        self.store_batch()
        add_tasks(self.store, [task(1, reduces=BATCH_ID)])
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
        add_tasks(self.store, [task(1, batch=BATCH_ID), succeeded(2, batch=BATCH_ID)])
        commit(self.store, added_batches=[batch()])
        assert self.counts() == {Status.PENDING: 1, Status.SUCCESS: 1}
        assert not self.store.find_drift(BATCH_ID)

    def test_completions_are_counted_per_time_bucket(self) -> None:
        self.store_batch(*(task(n, batch=BATCH_ID) for n in range(4)))
        update_tasks(self.store, [succeeded(0, batch=BATCH_ID), succeeded(1, batch=BATCH_ID)])
        self.clock.advance(THROUGHPUT_BUCKET_SECONDS)
        update_tasks(
            self.store, [succeeded(2, batch=BATCH_ID), task(3, batch=BATCH_ID, replicas=RUNNING)]
        )
        # These had ended before.
        update_tasks(self.store, [succeeded(2, batch=BATCH_ID, version=2, priority=3)])
        cancelled = {"replicas": OVER, "error_mask": ErrorMask.CANCELLED}
        update_tasks(self.store, [task(2, batch=BATCH_ID, version=3, **cancelled)])
        assert self.counts() == {Status.SUCCESS: 2, Status.RUNNING: 1, Status.CANCELLED: 1}
        first = int(START_TIME // THROUGHPUT_BUCKET_SECONDS)
        assert self.store.batches([BATCH_ID])[BATCH_ID][1].ended == {first: 2, first + 1: 1}

    def test_completions_are_counted_when_other_tasks_reopen_in_the_same_call(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID), succeeded(2, batch=BATCH_ID))
        update_tasks(self.store, [succeeded(1, batch=BATCH_ID), task(2, batch=BATCH_ID)])
        assert self.store.batches([BATCH_ID])[BATCH_ID][1].ended == {
            int(START_TIME // THROUGHPUT_BUCKET_SECONDS): 2
        }

    # -- writing -------------------------------------------------------------------------

    def test_a_new_batch_needs_no_task(self) -> None:
        commit(self.store, added_batches=[batch()])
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

        commit(self.store, added_batches=[full])
        assert self.store.batches([BATCH_ID])[BATCH_ID][0] == full

    def test_a_batch_is_found_by_user_and_key(self) -> None:
        first = batch(1, key="k")
        commit(self.store, added_batches=[first, batch(2, key="k\x00"), batch(3)])
        assert self.store.batch_by_key(first.user, "k") == first
        assert self.store.batch_by_key(first.user, "l") is None
        assert self.store.batch_by_key(BOB, "k") is None

    def test_keys_of_batches_are_unique_per_user_only(self) -> None:
        mine, theirs = batch(1, key="k"), batch(2, key="k", user=BOB)
        commit(self.store, added_batches=[mine, theirs])
        assert len(self.store.batches([mine.id, theirs.id])) == 2

    def test_task_keys_and_batch_keys_do_not_conflict(self) -> None:
        add_tasks(self.store, [task(1, key="k")])
        commit(self.store, added_batches=[batch(key="k")])
        assert self.store.batch_by_key(batch().user, "k") == batch(key="k")

    def test_one_commit_replaces_a_batch_and_adds_its_tasks(self) -> None:
        changed = after_write(self.store_batch(), total=2)
        new = [task(0, batch=BATCH_ID), task(1, batch=BATCH_ID)]
        commit(self.store, updated_batches=[changed], added=new)
        counters = BatchCounters(counts={Status.PENDING: 2})
        assert self.store.batches([BATCH_ID]) == {BATCH_ID: (changed, counters)}
        assert self.store.batch_tasks(BATCH_ID) == new

    def test_a_replaced_batch_keeps_its_counters(self) -> None:
        stored = self.store_batch(task(1, batch=BATCH_ID))
        commit(self.store, updated_batches=[after_write(stored)])
        assert self.counts() == {Status.PENDING: 1}

    # -- reading -------------------------------------------------------------------------

    def test_batches_omits_missing_ids(self) -> None:
        commit(self.store, added_batches=[batch(2)])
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
                update_tasks(self.store, moved)
            done.set()

        join = in_background(move)
        while not done.is_set():
            assert list(self.counts().values()) == [len(numbers)]
        join()

    def test_search_batches_gives_the_newest_first_up_to_the_limit(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID))
        commit(self.store, added_batches=[batch(3)])
        commit(self.store, added_batches=[batch(2)])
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
        commit(self.store, added_batches=[batch(1)])
        commit(self.store, added_batches=[batch(2, user=BOB)])
        assert self.search_batch_numbers(user=BOB) == [2]
        assert self.search_batch_numbers(user=UserName("eve")) == []

    def test_search_batches_by_whether_they_are_done(self) -> None:
        commit(self.store, added_batches=[batch(1)])
        commit(self.store, added_batches=[batch(2, done=START_TIME)])
        commit(self.store, added_batches=[batch(3)])
        commit(self.store, updated_batches=[after_write(batch(3, done=START_TIME))])
        assert self.search_batch_numbers(live=True) == [1]
        assert self.search_batch_numbers(live=False) == [3, 2]
        assert self.search_batch_numbers(live=False, user=UserName("alice")) == [3, 2]

    def test_search_batches_by_labels_requires_all_of_them(self) -> None:
        commit(self.store, added_batches=[batch(1, labels={"app": "x", "env": "y"})])
        commit(self.store, added_batches=[batch(2, labels={"app": "x"})])
        commit(self.store, added_batches=[batch(3)])
        assert self.search_batch_numbers(labels={"app": "x"}) == [2, 1]
        assert self.search_batch_numbers(labels={"app": "x", "env": "y"}) == [1]
        assert self.search_batch_numbers(labels={"app": "y"}) == []

    def test_batch_labels_may_be_any_string(self) -> None:
        texts = ['a"b', "it's", "x\\y", "new\nline", "ü \U0001f600", "", "a.b[0]", "{}", "%"]
        for n, text in enumerate(texts, start=1):
            commit(self.store, added_batches=[batch(n, labels={text: text})])
        for n, text in enumerate(texts, start=1):
            assert self.search_batch_numbers(labels={text: text}) == [n]

    def test_search_batches_since_and_until(self) -> None:
        for number in (1, 2, 3):
            commit(self.store, added_batches=[batch(number)])
        assert self.search_batch_numbers(since=START_TIME + 2) == [3, 2]
        assert self.search_batch_numbers(until=START_TIME + 2) == [1]

    def test_search_batches_by_name_substring_or_id_prefix(self) -> None:
        for number, name in enumerate(["Straße 100%", "a_b", "acb"], start=1):
            commit(self.store, added_batches=[batch(number, name=name)])
        assert self.search_batch_numbers(search="STRASSE") == [1]
        assert self.search_batch_numbers(search="a_b") == [2]
        assert self.search_batch_numbers(search="%") == [1]
        assert self.search_batch_numbers(search=batch_id(3)[:19].lower()) == [3]
        assert self.search_batch_numbers(search=batch_id(3)[1:]) == []

    def test_batch_filters_are_combined_with_and(self) -> None:
        matching: dict[str, object] = {"user": BOB, "labels": {"a": "b"}, "name": "Some name"}
        commit(self.store, added_batches=[batch(1, **matching)])
        commit(self.store, added_batches=[batch(2, **matching | {"user": UserName("eve")})])
        commit(self.store, added_batches=[batch(3, **matching | {"labels": {}})])
        commit(self.store, added_batches=[batch(4, **matching | {"name": "Another"})])
        commit(self.store, added_batches=[batch(5, **matching, done=START_TIME)])
        commit(self.store, added_batches=[batch(6, **matching)])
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
        update_tasks(
            self.store, [succeeded(1, batch=BATCH_ID), task(2, batch=BATCH_ID, replicas=RUNNING)]
        )
        assert self.due_batch_numbers() == []
        update_tasks(self.store, [succeeded(2, batch=BATCH_ID, version=2)])
        assert self.due_batch_numbers() == [1]
        rows = self.store.due_batches(9)
        assert rows == [self.store.batches([BATCH_ID])[BATCH_ID]]

    def test_a_commit_returns_the_due_batches_whose_counters_it_changed(self) -> None:
        new = [task(n, batch=BATCH_ID) for n in (1, 2)]
        self.store_batch(*new, closed=START_TIME, total=2, generated=2)
        updates = [
            succeeded(1, batch=BATCH_ID, version=2),
            succeeded(2, batch=BATCH_ID, version=2),
            succeeded(2, batch=BATCH_ID, version=3, priority=1),
        ]
        assert [commit(self.store, updated=[update]) for update in updates] == [[], [BATCH_ID], []]

    def test_a_purge_may_make_a_batch_due(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID), closed=START_TIME, total=1, generated=1)
        commit(self.store, purged=[batch_task_id(BATCH_ID, 1)])
        assert self.due_batch_numbers() == [1]

    def test_batch_with_more_to_generate_is_due_once_few_tasks_are_pending(self) -> None:
        new = [task(n, batch=BATCH_ID) for n in range(4)]
        self.store_batch(*new, closed=START_TIME, total=9, generated=4, cushion=4)
        update_tasks(self.store, [task(0, batch=BATCH_ID, replicas=RUNNING)])
        assert self.due_batch_numbers() == []
        update_tasks(self.store, [task(1, batch=BATCH_ID, replicas=RUNNING)])
        assert self.due_batch_numbers() == [1]
        update_tasks(self.store, [task(1, batch=BATCH_ID, version=2)])
        assert self.due_batch_numbers() == []

    def test_a_batch_becomes_due_by_being_written(self) -> None:
        stored = self.store_batch(task(1, batch=BATCH_ID))
        commit(self.store, updated_batches=[after_write(stored, cancel_requested_at=START_TIME)])
        assert self.due_batch_numbers() == [1]
        stored = self.store.batches([BATCH_ID])[BATCH_ID][0]
        commit(self.store, updated_batches=[after_write(stored, done=START_TIME)])
        assert self.due_batch_numbers() == []

    def test_a_batch_that_is_being_removed_is_due_though_it_is_done(self) -> None:
        commit(self.store, added_batches=[batch(1, done=START_TIME)])
        commit(self.store, added_batches=[batch(2, done=START_TIME, purging=True)])
        assert self.due_batch_numbers() == [2]

    def test_due_batches_are_paginated_by_id(self) -> None:
        for number in (3, 1, 2):
            commit(self.store, added_batches=[batch(number, closed=START_TIME)])
        assert self.due_batch_numbers() == [1, 2, 3]
        assert self.due_batch_numbers(limit=2) == [1, 2]
        assert self.due_batch_numbers(after=batch_id(1)) == [2, 3]
        assert self.due_batch_numbers(limit=1, after=batch_id(2)) == [3]

    def test_stale_batches_are_open_and_unchanged(self) -> None:
        commit(self.store, added_batches=[batch(1)])
        commit(self.store, added_batches=[batch(2, closed=START_TIME)])
        commit(self.store, added_batches=[batch(3, stays_open=True)])
        commit(self.store, added_batches=[batch(4, last_added_at=START_TIME + 50)])
        assert self.store.stale_batches(START_TIME + 50, 9) == [batch(1)]
        assert self.store.stale_batches(START_TIME + 1, 9) == []
        assert len(self.store.stale_batches(START_TIME + 51, 1)) == 1
        commit(self.store, updated_batches=[after_write(batch(1, closed=START_TIME))])
        assert self.store.stale_batches(START_TIME + 50, 9) == []

    def test_expired_batches_are_listed_earliest_first(self) -> None:
        late = batch(1, done=START_TIME, ttl=20.0)
        early = batch(2, done=START_TIME + 10, ttl=0.0)
        others = [batch(3, done=START_TIME), batch(4, ttl=0.0)]
        commit(self.store, added_batches=[late, early, *others])
        assert self.store.expired_batches(START_TIME + 19, 9) == [early]
        assert self.store.expired_batches(START_TIME + 20, 9) == [early, late]
        assert self.store.expired_batches(START_TIME + 20, 1) == [early]

    def test_expiry_follows_the_updates_of_a_batch(self) -> None:
        ended = [batch(n, done=START_TIME, ttl=0.0) for n in (1, 2)]
        commit(self.store, added_batches=[*ended, batch(3, ttl=0.0)])
        retried = after_write(batch(1, ttl=0.0))
        purging = after_write(batch(2, done=START_TIME, ttl=0.0, purging=True))
        done = after_write(batch(3, done=START_TIME, ttl=0.0))
        commit(self.store, updated_batches=[retried, purging, done])
        assert self.store.expired_batches(START_TIME, 9) == [done]

    # -- their tasks ---------------------------------------------------------------------

    def test_batch_tasks_are_ordered_by_id(self) -> None:
        self.store_batch(*(task(n, batch=BATCH_ID) for n in (2, 0, 1)))
        commit(self.store, added_batches=[batch(2)])
        add_tasks(self.store, [task(5, batch=batch_id(2)), task(6)])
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

    # -- drift and purge -----------------------------------------------------------------

    def test_tasks_are_counted_and_found_by_status_and_by_verdict(self) -> None:
        crashed = judged(1, Verdict.RUNTIME_ERROR)
        slow = judged(2, Verdict.TIME_LIMIT)
        slow_to_compile = judged(3, Verdict.TIME_LIMIT, has_compiled=False)
        self.store_batch(crashed, slow, slow_to_compile)

        _, counters = self.store.batches([BATCH_ID])[BATCH_ID]
        assert counters.by_display_status == {"runtime_error": 1, "time_limit": 2}
        assert counters.by_status == {Status.RUN_FAILED: 2, Status.COMPILE_FAILED: 1}
        assert self.store.counts() == counters.by_status
        assert self.store.find_drift(BATCH_ID) == {}
        assert self.store.batch_tasks(BATCH_ID, [Status.RUN_FAILED]) == [crashed, slow]

        matches = {
            ("runtime_error",): [crashed],
            ("time_limit",): [slow_to_compile, slow],
            ("run_failed",): [slow, crashed],
            ("run_failed", "time_limit"): [slow_to_compile, slow, crashed],
            ("memory_limit",): [],
        }
        for names, expected in matches.items():
            for query in (
                TaskQuery(status=names),
                TaskQuery(status=names, user=slow.user),
                TaskQuery(status=names, batch=BATCH_ID),
                TaskQuery(status=names, batch=BATCH_ID, slowest_first=True),
            ):
                page = self.store.search(query)
                assert [item.id for item in page.items] == [match.id for match in expected]
                assert page.total == len(expected)

    def test_right_counters_have_no_drift(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID), succeeded(2, batch=BATCH_ID))
        assert self.store.find_drift(BATCH_ID) == {}

    def test_committing_the_drift_corrects_wrong_counters(self) -> None:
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
        drift = self.store.find_drift(BATCH_ID)
        assert drift == {Status.PENDING: -5, Status.SUCCESS: 1}
        assert self.counts() == wrong
        due = commit(self.store, corrections={BATCH_ID: drift})
        assert due == [BATCH_ID]
        assert self.store.batches([BATCH_ID])[BATCH_ID][1] == correct
        assert self.due_batch_numbers() == [1]

    def test_a_batch_whose_counters_are_wrong_is_not_purged_with_tasks_in_it(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID))
        self.miscount(BATCH_ID, BatchCounters())
        commit(self.store, purged_batches=[BATCH_ID])
        assert self.search_batch_numbers() == [1]

    def test_a_batch_that_does_not_exist_has_no_drift(self) -> None:
        add_tasks(self.store, [task(1, batch=BATCH_ID)])
        assert not self.store.find_drift(BATCH_ID)
        assert self.store.batches([BATCH_ID]) == {}

    def test_an_empty_batch_is_purged(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID), key="k", labels={"a": "b"}, closed=START_TIME)
        commit(self.store, purged=[batch_task_id(BATCH_ID, 1)])
        commit(self.store, purged_batches=[BATCH_ID])
        assert self.store.batches([BATCH_ID]) == {}
        assert self.due_batch_numbers() == []
        assert self.search_batch_numbers() == []
        commit(self.store, purged_batches=[BATCH_ID])

    def test_batch_with_tasks_is_not_purged(self) -> None:
        stored = self.store_batch(succeeded(1, batch=BATCH_ID))
        commit(self.store, purged_batches=[BATCH_ID])
        assert self.store.batches([BATCH_ID])[BATCH_ID] == (
            stored,
            self.store.batches([BATCH_ID])[BATCH_ID][1],
        )
        assert self.counts() == {Status.SUCCESS: 1}

    def test_purged_batch_leaves_nothing_behind(self) -> None:
        self.store_batch(task(1, batch=BATCH_ID), closed=START_TIME)
        update_tasks(self.store, [succeeded(1, batch=BATCH_ID)])
        commit(self.store, purged=[batch_task_id(BATCH_ID, 1)])
        commit(self.store, purged_batches=[BATCH_ID])
        commit(self.store, added_batches=[batch(2, closed=START_TIME)])
        assert self.due_batch_numbers(limit=1) == [2]
        commit(self.store, added_batches=[batch()])
        assert self.store.batches([BATCH_ID]) == {BATCH_ID: (batch(), BatchCounters())}

    def test_the_key_of_a_purged_batch_is_free_again(self) -> None:
        commit(self.store, added_batches=[batch(1, key="k")])
        commit(self.store, purged_batches=[BATCH_ID])
        commit(self.store, added_batches=[batch(2, key="k")])
        assert self.store.batch_by_key(batch().user, "k") == batch(2, key="k")

    def test_one_commit_purges_a_batch_with_its_last_tasks(self) -> None:
        last = task(1, batch=BATCH_ID)
        self.store_batch(last, closed=START_TIME, total=1, generated=1)
        due = commit(self.store, purged=[last.id], purged_batches=[BATCH_ID])
        assert (due, self.due_batch_numbers(), self.search_batch_numbers()) == ([], [], [])
        assert self.store.usage_by_user() == {}

    # -- search --------------------------------------------------------------------------

    def search_indexes(self, **query: object) -> list[int]:
        """Return the indexes of the tasks of batch 1 on a query's first page."""
        page = self.store.search(TaskQuery(**{"batch": BATCH_ID} | query))  # type: ignore[arg-type]  # a test's own keywords
        return [index_and_attempt(item.id)[0] for item in page.items]

    def test_search_by_batch(self) -> None:
        self.store_batch(*(task(n, batch=BATCH_ID) for n in range(5)))
        add_tasks(self.store, [task(9, batch=batch_id(2)), task(8)])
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
        add_tasks(self.store, [succeeded(5), task(6, labels={"a": "b"}, name="Some")])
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
        add_tasks(self.store, [succeeded(30, batch=batch_id(2))])
        page = self.store.search(TaskQuery(batch=BATCH_ID, slowest_first=True, limit=3))
        assert [item.wall_time for item in page.items] == [9.0, 6.5, 4.0]
        assert (page.total, page.next) == (4, None)
        assert self.search_indexes(slowest_first=True, status=(Status.FAILED,)) == []
        assert self.search_indexes(slowest_first=True, status=(Status.SUCCESS,)) == [9, 6, 4, 2]
        assert self.search_indexes(slowest_first=True, search="nothing") == []

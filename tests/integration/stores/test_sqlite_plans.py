"""Query plans of the SQLite store: each query uses an index and sorts nothing large."""

import itertools
import json
import re
import sqlite3

import msgspec
import pytest

from accord.core.lifecycle.batch import BatchQuery
from accord.core.lifecycle.status import Status, TaskPage, TaskQuery, index_of
from accord.core.model.ids import UserName, batch_task_id
from accord.stores import records
from accord.stores.common import CounterDeltas
from accord.stores.sqlite import batches, blob_index, output, queues, rows, search
from accord.stores.sqlite.database import connect, load_migrations, migrate
from accord.stores.sqlite.queues import PRUNE_QUEUES_SQL, get_or_create_queue_id
from accord.stores.sqlite.records import SCAN_KEY_VALUES_SQL, select_sql
from tests.support.clock import FakeClock
from tests.support.samples import START_TIME, batch, batch_id, running, succeeded, task, task_id

BATCH_ID = batch_id(1)


@pytest.fixture(scope="module")
def db(tmp_path_factory):
    """A filled database whose statistics are known, so that plans are those of a large one."""
    path = tmp_path_factory.mktemp("plans") / "accord.db"
    db = connect(path, writable=True)
    migrate(db, FakeClock(), load_migrations())
    db.execute("PRAGMA synchronous=OFF")
    numbers: dict[str, int] = {}

    def class_of(key):
        return numbers.setdefault(key, get_or_create_queue_id(db, key))

    tasks = [task(n, key=str(n), priority=n % 7, labels={"app": str(n % 3)}) for n in range(2000)]
    tasks += [task(n, replicas=(running(f"e{n % 50}"),)) for n in range(2000, 2200)]
    tasks += [succeeded(n, transition_time=START_TIME + n) for n in range(2200, 3000)]
    tasks += [task(n, batch=BATCH_ID, priority=n % 7) for n in range(1000)]
    tasks += [succeeded(n, batch=BATCH_ID) for n in range(1000, 2000)]
    for number in range(200):
        batches.insert_batch(
            db, batch(number, closed=START_TIME if number % 9 == 0 else None, key=str(number))
        )
    deltas = CounterDeltas()
    rows.insert_tasks(db, rows.prepare_rows(tasks, class_of), deltas)
    batches.write_counters(db, deltas, START_TIME)
    yield db
    db.close()


def plan(db: sqlite3.Connection, query: str, values) -> list[str]:
    return [row[3] for row in db.execute(f"EXPLAIN QUERY PLAN {query}", values)]


def assert_indexed(db, query, values, *, may_sort=False):
    steps = plan(db, query, values)
    assert steps
    for step in steps:
        scan = re.match(r"SCAN (\w+)", step)
        table = scan and scan[1]
        assert (
            not scan
            or "INDEX" in step
            or table in {"wanted", "json_each", "heads", "new"}
            or (re.match(r"SCAN (\d+|new|CONSTANT|\(subquery)", step))
        ), steps
        assert may_sort or "TEMP B-TREE" not in step, steps


QUERIES: dict[str, tuple[str, list[object]]] = {
    "get": (queues.GET_TASKS_SQL, [json.dumps([task_id(1)])]),
    "class": (queues.QUEUE_ID_SQL, ["x"]),
    "by key": (rows.tasks_by_key_sql(2), ["alice", "7", "alice", "8"]),
    "clear classes": (PRUNE_QUEUES_SQL, ["[1]"]),
    "queued": (queues.COUNT_QUEUED_SQL, ["x", queues.MAX_TASK_ID, 5]),
    "ready": (queues.QUEUED_IDS_SQL, ["x", 0, task_id(1500), 5]),
    "due": (queues.DUE_TASKS_SQL, [START_TIME, 5]),
    "next due": (queues.NEXT_DUE_SQL, []),
    "to assimilate": (queues.TO_ASSIMILATE_SQL, ["ann", "", 5]),
    "next user to assimilate": (queues.NEXT_USER_TO_ASSIMILATE_SQL, [""]),
    "held": (queues.HELD_TASKS_SQL, ["e1", 5]),
    "kept below": (SCAN_KEY_VALUES_SQL, ["a/", "", "a0", 5]),
    "first referrer": (blob_index.FIRST_REFERRER_SQL, ["f"]),
    "next referrer": (blob_index.NEXT_REFERRER_SQL, ["f", "ann"]),
    "due blob records": (blob_index.DUE_RECORDS_SQL, [9.0, 0.0, "", 5]),
    "executor": (select_sql(records.EXECUTORS, "name"), ["e1"]),
    "executors": (select_sql(records.EXECUTORS), []),
    "records": (select_sql(records.RELIABILITY), []),
    "record": (select_sql(records.RELIABILITY, *records.RELIABILITY.key), ["e1", "c"]),
    "credit": (select_sql(records.CREDIT), []),
    "tokens": (select_sql(records.TOKENS), []),
    "users": (select_sql(records.USERS), []),
    "kept": (select_sql(records.KEY_VALUES, "name"), ["x"]),
    "token by hash": (select_sql(records.TOKENS, "hash"), ["x"]),
    "tokens by user": (select_sql(records.TOKENS, "user"), ["x"]),
    "token by id": (select_sql(records.TOKENS, "id"), ["x"]),
    "output pieces": (output.OUTPUT_CHUNKS_SQL, ["t", 0, "stdout", "t", 0, "stdout", 5, 9]),
    "output sizes": (output.OUTPUT_SIZES_SQL, ["t", 0]),
    "counts of a user": (search.USER_COUNTS_SQL, ["alice"]),
    "batches": (batches.GET_BATCHES_SQL, [json.dumps([BATCH_ID, batch_id(2)])]),
    "due batches": (batches.DUE_BATCHES_SQL, ["", 5]),
    "stale batches": (batches.STALE_BATCHES_SQL, [START_TIME + 9, 5]),
    "expired batches": (batches.EXPIRED_BATCHES_SQL, [START_TIME + 9, 5]),
    "batch by key": (batches.BATCH_BY_KEY_SQL, ["alice", "7"]),
    "counters": (batches.COUNTERS_SQL, [BATCH_ID]),
    "recount": (batches.RECOUNT_SQL, [BATCH_ID]),
    "does a task count": (batches.HAS_TASKS_SQL, [BATCH_ID]),
    "tasks of a batch": (batches.BATCH_TASKS_SQL, [BATCH_ID, batch_task_id(BATCH_ID, 500), 5]),
    "tasks by status": (
        batches.BATCH_TASKS_BY_STATUS_SQL,
        [BATCH_ID, "success", batch_task_id(BATCH_ID, 1500), 5],
    ),
}


@pytest.mark.parametrize("name", QUERIES)
def test_a_query_walks_an_index(db, name):
    # json_each's key gives the order of what was asked for: a sort of no more than that.
    assert_indexed(db, *QUERIES[name], may_sort="wanted" in QUERIES[name][0])


MAX_VM_STEPS = 600
"""SQLite VM steps; a scan of the 2,000 pending tasks takes many thousands."""


def count_vm_steps(db, call) -> int:
    """Return the number of SQLite VM steps that a call takes."""
    taken = 0

    def count():
        nonlocal taken
        taken += 1

    db.set_progress_handler(count, 1)
    try:
        call()
    finally:
        db.set_progress_handler(None, 1)
    return taken


# Left out: a recount is a count, and an executor is asked for all that it holds.
@pytest.mark.parametrize("name", sorted(QUERIES.keys() - {"held", "recount"}))
def test_query_is_cheap_with_many_pending_tasks(db, name):
    query, values = QUERIES[name]
    ready = index_of(task()).ready
    values = [ready if value == "x" else value for value in values]
    assert count_vm_steps(db, lambda: db.execute(query, values).fetchall()) < MAX_VM_STEPS


def test_queues_are_found_by_one_step_for_each(db):
    steps = plan(db, queues.ALL_QUEUE_HEADS_SQL, [])
    assert sum("tasks_ready" in step for step in steps) == 2, steps
    assert not any(re.match(r"SCAN (tasks|t)\b", step) for step in steps), steps


def test_a_recount_reads_the_index_alone(db):
    assert any(
        "COVERING INDEX tasks_batch_status" in s for s in plan(db, batches.RECOUNT_SQL, [BATCH_ID])
    )


def test_counter_update_is_cheap_for_a_large_batch(db):
    fold = CounterDeltas()
    for _ in range(100):
        fold.decrement("alice", "pending", BATCH_ID)
        fold.increment("alice", "running", BATCH_ID)
    db.execute("BEGIN")
    assert count_vm_steps(db, lambda: batches.write_counters(db, fold, START_TIME)) < MAX_VM_STEPS
    db.execute("ROLLBACK")


FILTERS = {
    "user": "alice",
    "batch": BATCH_ID,
    "status": (Status.PENDING, Status.SUCCESS),
    "labels": {"app": "1", "env": "x"},
    "since": START_TIME,
    "until": START_TIME + 9,
    "search": "x",
    "cursor": task_id(50),
    "oldest_first": True,
}


@pytest.mark.parametrize("compiling", [False, True])
def test_every_list_walks_an_index_in_its_order(db, compiling):
    summary = index_of(task(2000, replicas=(running(),))).summary
    compiling_tasks = {summary.id: summary} if compiling else {}
    for filters in itertools.product([False, True], repeat=len(FILTERS)):
        chosen = {name: FILTERS[name] for name in itertools.compress(FILTERS, filters)}
        query = msgspec.convert(chosen, TaskQuery)
        for walk in search.plan_scans(query, compiling_tasks):
            by_ids = "tasks_id" in walk.from_clause and "labels" not in walk.from_clause
            assert_indexed(db, *search.page_sql(walk, query), may_sort=by_ids)
            assert_indexed(db, *search.count_sql(walk), may_sort=by_ids)


@pytest.mark.parametrize("filters", [{}, {"status": (Status.SUCCESS,)}, {"search": "x"}])
def test_the_slowest_of_a_batch_come_from_an_index_in_its_order(db, filters):
    query = TaskQuery(batch=BATCH_ID, slowest_first=True, **filters)
    page = search.page_sql(search._wall_time_scan(query), query)
    assert_indexed(db, *page)
    assert any("tasks_slow (batch=?" in step for step in plan(db, *page))


def test_a_page_of_a_batch_walks_the_batch(db):
    for status in [(), (Status.PENDING,)]:
        for cursor in [None, batch_task_id(BATCH_ID, 500)]:
            query = TaskQuery(batch=BATCH_ID, status=status, cursor=cursor, limit=5)
            (walk,) = search.plan_scans(query, {})
            page = search.page_sql(walk, query)
            assert count_vm_steps(db, lambda page=page: db.execute(*page).fetchall()) < MAX_VM_STEPS


@pytest.mark.parametrize("status", [(), (Status.PENDING, Status.SUCCESS)])
def test_the_total_of_a_batch_comes_from_its_counters(db, status):
    query = TaskQuery(batch=BATCH_ID, status=status, limit=5)
    pages: list[TaskPage] = []
    assert count_vm_steps(db, lambda: pages.append(search.read_page(db, query, {}))) < MAX_VM_STEPS
    assert (pages[0].total, len(pages[0].items)) == (2000, 5)


BATCH_FILTERS = {
    "user": "alice",
    "labels": {"app": "1", "env": "x"},
    "live": True,
    "since": START_TIME,
    "until": START_TIME + 9,
    "search": "x",
    "cursor": batch_id(50),
}


def test_every_list_of_batches_walks_an_index_in_its_order(db):
    for filters in itertools.product([False, True], repeat=len(BATCH_FILTERS)):
        names = itertools.compress(BATCH_FILTERS, filters)
        query = msgspec.convert({name: BATCH_FILTERS[name] for name in names}, BatchQuery)
        assert_indexed(db, *batches.search_sql(query))


def test_an_update_finds_its_rows_by_id(db):
    row = rows.prepare_rows([task(1, version=2)], lambda _: 1)[0]
    steps = plan(db, rows._update_sql(1), row[: len(rows._MUTABLE_COLUMNS)])
    assert any("tasks_id (id=?)" in step for step in steps), steps
    assert not any(re.match(r"SCAN tasks", step) for step in steps), steps


@pytest.mark.parametrize("owner", [None, UserName("alice")])
def test_scores_are_read_from_their_index_alone(db, owner):
    query = search.task_scores_sql(owner)
    values = ["[]"] if owner is None else ["[]", owner]
    assert_indexed(db, query, values)
    assert any("COVERING INDEX tasks_problem" in step for step in plan(db, query, values))


@pytest.mark.parametrize("table", ["progress", "output"])
@pytest.mark.parametrize("condition", [output.TASKS_CONDITION, output.REPLICAS_CONDITION])
def test_output_is_dropped_by_an_index(db, table, condition):
    steps = plan(db, f"DELETE FROM {table} WHERE {condition}", ["[]"])
    assert any(f"SEARCH {table}" in step for step in steps), steps


def test_output_is_appended_by_an_index(db):
    values = {"task": "t", "number": 0, "stream": "stdout", "offset": 0, "data": b"x"}
    steps = plan(db, output.APPEND_OUTPUT_SQL, values)
    assert any("SEARCH output USING" in step and "output_range" in step for step in steps), steps
    assert not any("TEMP B-TREE" in step for step in steps), steps


def test_a_list_reads_no_page_of_a_document(db):
    names = [row[1] for row in db.execute("PRAGMA table_info(tasks)")]
    assert names[-2:] == ["summary", "document"]


@pytest.mark.parametrize("user", [None, UserName("alice")])
def test_dead_letters_are_grouped_by_their_index_alone(db, user):
    steps = plan(db, *search.dead_letter_groups_sql(user, 10))
    assert any("USING COVERING INDEX tasks_dead" in step for step in steps), steps

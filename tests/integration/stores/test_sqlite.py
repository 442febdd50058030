"""SQLite-specific guarantees: durability, group commit, schemas, and other processes."""

import os
import signal
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing
from functools import partial

import pytest

from accord.core.lifecycle.batch import BatchCounters
from accord.core.lifecycle.status import Status, TaskQuery, index_of
from accord.core.model.errors import AccordError, Corrupt, NotDone, Unavailable
from accord.core.model.ids import ExecutorName, TaskId, index_and_attempt
from accord.core.model.serialization import encode
from accord.ports.store import Chunk
from accord.stores.directory import Ballast
from accord.stores.paging import SearchTimeout
from accord.stores.sqlite import SqliteStore, database
from accord.stores.sqlite.database import connect, load_migrations, migrate, stop_at
from accord.stores.sqlite.queues import QUEUE_ID_TTL_SECONDS
from accord.stores.sqlite.writer import GroupCommitWriter
from tests.support.clock import FakeClock
from tests.support.concurrency import in_background, run_concurrently
from tests.support.leaks import open_descriptors
from tests.support.samples import (
    START_TIME,
    batch,
    batch_id,
    running,
    succeeded,
    task,
    task_id,
)
from tests.support.store_writes import add_tasks, commit, update_tasks


@pytest.fixture
def path(tmp_path):
    return tmp_path / "store" / "accord.db"


@pytest.fixture
def store(path):
    store = SqliteStore(path, FakeClock())
    yield store
    store.close()


def tamper(path, statement):
    """Change the database behind the store's back."""
    with closing(sqlite3.connect(path)) as db, db:
        db.execute(statement)


def open_files(path):
    """How many descriptors of this process are open on the store's files."""
    return sum(str(target).startswith(str(path)) for _, target in open_descriptors())


@pytest.mark.parametrize("is_unfinished", [True, False])
def test_time_does_not_run_backwards_across_a_restart_while_tasks_are_unfinished(
    store, path, is_unfinished
):
    add_tasks(store, [task(1) if is_unfinished else succeeded(1)])
    store.close()
    earlier = task(1).add_time - 3600
    with closing(SqliteStore(path, FakeClock(earlier))) as reopened:
        assert reopened.now() == (task(1).add_time if is_unfinished else earlier)


# -- durability ----------------------------------------------------------------------------

TASK_WRITER = """
import sys, threading
from pathlib import Path
import msgspec
from accord.stores.sqlite import SqliteStore
from accord.system.clock import SystemClock
from accord.ports.store import Chunk, Fence
from tests.support.samples import task, running
from tests.support.store_writes import add_tasks, update_tasks

store = SqliteStore(Path(sys.argv[1]), SystemClock())
lock = threading.Lock()

def tell(*words):
    with lock:
        print(*words, flush=True)

def work(first):
    for number in range(first, 10_000_000, 4):
        new = task(number, key=str(number), labels={"n": str(number % 5)})
        add_tasks(store, [new])
        tell("added", new.id)
        update_tasks(store, [msgspec.structs.replace(new, replicas=(running(),))])
        tell("applied", new.id)
        store.append_output(
            [Chunk(task=new.id, number=0, stream="stdout", offset=0, data=b"hello")]
        )
        tell("output", new.id)

for first in range(4):
    threading.Thread(target=work, args=(first,)).start()
"""


def test_acknowledged_writes_survive_a_kill(path):
    lines = []
    with subprocess.Popen(
        [sys.executable, "-c", TASK_WRITER, str(path)], stdout=subprocess.PIPE, text=True
    ) as writer:
        assert writer.stdout
        lines += [writer.stdout.readline() for _ in range(300)]
        writer.send_signal(signal.SIGKILL)
        lines += [line for line in writer.stdout if line.endswith("\n")]
    assert len(lines) >= 300
    store = SqliteStore(path, FakeClock())
    acknowledged = [(operation, TaskId(id_)) for operation, id_ in map(str.split, lines)]
    tasks = store.get([id_ for _, id_ in acknowledged])
    for operation, id_ in acknowledged:
        assert tasks[id_].version >= (1 if operation == "added" else 2), (operation, id_)
        if operation == "output":
            assert store.output(id_, 0, "stdout", 0, 9) == b"hello"
    assert_consistent(store, path)
    store.close()


def assert_consistent(store, path):
    """Assert that the derived tables agree with the tasks."""
    db = connect(path, writable=False)
    assert db.execute("PRAGMA integrity_check").fetchone() == ("ok",)
    counted = dict(db.execute("SELECT status, count(*) FROM tasks GROUP BY status"))
    assert counted == {status.value: n for status, n in store.counts().items()}
    held = db.execute("SELECT task FROM assignments ORDER BY task").fetchall()
    assert (
        held == db.execute("SELECT id FROM tasks WHERE held_by IS NOT NULL ORDER BY id").fetchall()
    )
    labeled = db.execute("SELECT task FROM labels ORDER BY task").fetchall()
    assert labeled == db.execute("SELECT id FROM tasks ORDER BY id").fetchall()
    db.close()


def test_acknowledged_writes_are_synced(store):
    synchronous = store._writer.execute(lambda db: db.execute("PRAGMA synchronous").fetchone()[0])
    mode = store._writer.execute(lambda db: db.execute("PRAGMA journal_mode").fetchone()[0])
    assert (synchronous, mode) == (2, "wal")  # 2 is FULL


BATCH_WRITER = """
import sys, threading
from pathlib import Path
import msgspec
from accord.stores.sqlite import SqliteStore
from accord.system.clock import SystemClock
from tests.support.samples import batch, batch_id, running, succeeded, task
from tests.support.store_writes import commit, update_tasks

store = SqliteStore(Path(sys.argv[1]), SystemClock())
lock = threading.Lock()

def work(number):
    there = batch(number)
    commit(store, added_batches=[there])
    for first in range(0, 10_000_000, 10):
        new = [task(n, batch=there.id) for n in range(first, first + 10)]
        there = msgspec.structs.replace(there, total=first + 10, version=there.version + 1)
        commit(store, updated_batches=[there], added=new)
        with lock:
            print(number, there.version, flush=True)
        update_tasks(store, [task(n, batch=there.id, replicas=(running(),)) for n in range(first, first + 9)])
        update_tasks(store, [succeeded(n, batch=there.id, version=2) for n in range(first, first + 5)])

for number in range(1, 4):
    threading.Thread(target=work, args=(number,)).start()
"""


def test_batch_and_counters_survive_a_kill(path):
    with subprocess.Popen(
        [sys.executable, "-c", BATCH_WRITER, str(path)], stdout=subprocess.PIPE, text=True
    ) as writer:
        assert writer.stdout
        lines = [writer.stdout.readline() for _ in range(60)]
        writer.send_signal(signal.SIGKILL)
        lines += [line for line in writer.stdout if line.endswith("\n")]
    store = SqliteStore(path, FakeClock())
    for number, version in sorted(tuple(map(int, line.split())) for line in lines):
        stored, counters = store.batches([batch_id(number)])[batch_id(number)]
        assert stored.version >= version
        tasks = store.batch_tasks(stored.id, limit=1_000_000)
        assert [index_and_attempt(t.id)[0] for t in tasks] == list(range(stored.total))
        assert sum(counters.counts.values()) == stored.total
        assert not store.find_drift(stored.id)
    store.close()


# -- batches -------------------------------------------------------------------------------

BATCH_ID = batch_id(1)


def counters_of(store):
    return store.batches([BATCH_ID])[BATCH_ID][1]


def test_unstorable_task_rolls_back_its_batch_update(store):
    commit(store, added_batches=[batch()])
    unstorable = task(2, batch=BATCH_ID, version=2**63)
    with pytest.raises(AccordError):
        commit(
            store,
            updated_batches=[batch(total=2, version=2)],
            added=[task(1, batch=BATCH_ID), unstorable],
        )
    assert store.batches([BATCH_ID])[BATCH_ID] == (batch(), BatchCounters())
    assert store.batch_tasks(BATCH_ID) == []


def test_counters_are_updated_once_per_commit(store):
    commit(store, added_batches=[batch()])
    add_tasks(store, [task(n, batch=BATCH_ID) for n in range(20)])
    written: list[str] = []
    store._writer.execute(lambda db: db.set_trace_callback(written.append))
    update_tasks(store, [succeeded(n, batch=BATCH_ID) for n in range(20)])
    assert sum(s.startswith("UPDATE counters") for s in written) == 1
    assert counters_of(store).counts == {Status.SUCCESS: 20}


# -- group commit --------------------------------------------------------------------------


class BlockedWriter:
    """A writer on its own file, whose first commit blocks until released."""

    def __init__(self, path):
        self.db = connect(path, writable=True)
        self.db.execute("CREATE TABLE t (n INTEGER PRIMARY KEY)")
        self.db.execute("PRAGMA foreign_keys=ON")
        self.db.execute(
            "CREATE TABLE child (n INTEGER REFERENCES t (n) DEFERRABLE INITIALLY DEFERRED)"
        )
        self.commits = 0
        self.db.set_trace_callback(self._count)
        self.writer = GroupCommitWriter(self.db, Ballast(path.parent))
        self.held, self.go_on = threading.Event(), threading.Event()
        self.first = in_background(lambda: self.writer.execute(self._hold))
        self.held.wait()

    def _count(self, statement):
        self.commits += statement == "COMMIT"

    def _hold(self, db):
        self.held.set()
        self.go_on.wait()

    def insert(self, number):
        return lambda db: db.execute("INSERT INTO t VALUES (?)", (number,)).rowcount

    def enqueue(self, *calls):
        """Queue calls in order while the first commit is blocked."""
        pending = []
        for call in calls:
            with self.writer._changed:
                before = len(self.writer._pending)
            pending.append(in_background(partial(_outcome, self.writer, call)))
            while len(self.writer._pending) == before:
                os.sched_yield()
        return pending

    def release(self):
        self.go_on.set()
        self.first()


def _outcome(writer, call):
    try:
        return writer.execute(call)
    except AccordError as error:
        return error


@pytest.fixture
def recorder(tmp_path):
    recorder = BlockedWriter(tmp_path / "writer.db")
    yield recorder
    recorder.go_on.set()
    recorder.writer.close()


def test_writes_during_a_commit_are_grouped_into_the_next(recorder):
    pending = recorder.enqueue(*[recorder.insert(n) for n in range(20)])
    recorder.release()
    assert [result() for result in pending] == [1] * 20
    assert recorder.commits == 2


def test_write_to_idle_store_commits_immediately(recorder):
    recorder.release()
    for n in range(3):
        assert recorder.writer.execute(recorder.insert(n)) == 1
    assert recorder.commits == 4


def test_a_failing_write_fails_alone(recorder):
    numbers = [1, 2, 1, 3]
    pending = recorder.enqueue(*[recorder.insert(n) for n in numbers])
    recorder.release()
    outcomes = [result() for result in pending]
    assert outcomes[:2] + outcomes[3:] == [1, 1, 1]
    assert isinstance(outcomes[2], Corrupt)
    assert isinstance(outcomes[2].__cause__, sqlite3.IntegrityError)
    rows = recorder.writer.execute(lambda db: db.execute("SELECT n FROM t ORDER BY n").fetchall())
    assert rows == [(1,), (2,), (3,)]


def test_live_output_counts_as_stored_until_it_is_dropped(path):
    def output(number):
        return [Chunk(task=task_id(number), number=0, stream="stdout", offset=0, data=b"x" * 1000)]

    store = SqliteStore(path, FakeClock())
    add_tasks(store, [task(1), task(2), task(3)])
    store.append_output(output(1))
    user, sizes = task().user, [len(encode(task(n))) for n in (1, 2, 3)]
    assert store.usage_by_user() == {user: sum(sizes) + 1000}
    store.append_output(output(2) + output(3) + output(3) + output(4))
    assert store.usage_by_user() == {user: sum(sizes) + 3000}
    commit(store, purged=[task_id(1)])
    store.drop_output(task_id(2))
    store.close()  # after what was to be dropped a moment later
    store = SqliteStore(path, FakeClock())
    assert store.usage_by_user() == {user: sum(sizes[1:]) + 1000}
    store.close()


class FullDiskBallast(Ballast):
    """Simulates a full disk: the database can grow only once the ballast is released."""

    def __init__(self, directory, db):
        super().__init__(directory)
        self.db = db
        pages = db.execute("PRAGMA page_count").fetchone()[0]
        db.execute(f"PRAGMA max_page_count={pages}")

    def release(self, size):
        if size:
            self.db.execute("PRAGMA max_page_count=1000")
        return super().release(size)


def test_full_disk_releases_the_ballast_and_loses_no_write(tmp_path):
    db = connect(tmp_path / "writer.db", writable=True)
    db.execute("CREATE TABLE t (data BLOB)")
    ballast = FullDiskBallast(tmp_path, db)
    ballast.reserve()
    reserved = ballast.size
    writer = GroupCommitWriter(db, ballast)
    insert = "INSERT INTO t VALUES (zeroblob(100000))"
    assert writer.execute(lambda db: db.execute(insert).rowcount) == 1
    assert 0 < ballast.size < reserved  # the rest is kept from whatever fills the disk
    assert writer.execute(lambda db: db.execute("SELECT count(*) FROM t").fetchone()) == (1,)
    writer.close()


def test_failed_write_is_rolled_back(recorder):
    def half(db):
        db.execute("INSERT INTO t VALUES (7)")
        raise NotDone

    pending = recorder.enqueue(recorder.insert(1), half, recorder.insert(2))
    recorder.release()
    assert [type(result()) for result in pending] == [int, NotDone, int]
    rows = recorder.writer.execute(lambda db: db.execute("SELECT n FROM t ORDER BY n").fetchall())
    assert rows == [(1,), (2,)]


def test_a_commit_that_fails_fails_all_of_its_group(recorder):
    def orphan(db):  # seen by the commit only
        db.execute("INSERT INTO child VALUES (99)")

    pending = recorder.enqueue(recorder.insert(1), orphan, recorder.insert(2))
    recorder.release()
    outcomes = [result() for result in pending]
    assert [str(outcome) for outcome in outcomes] == [
        "The store rejected the operation: FOREIGN KEY constraint failed."
    ] * 3
    assert recorder.writer.execute(recorder.insert(1)) == 1


def test_transaction_rollback_fails_the_whole_group(recorder):
    def gives_up(db):
        db.execute("INSERT OR ROLLBACK INTO t VALUES (1)")

    pending = recorder.enqueue(recorder.insert(1), gives_up, recorder.insert(2))
    recorder.release()
    assert all(isinstance(result(), Corrupt) for result in pending)
    assert recorder.writer.execute(recorder.insert(1)) == 1


def test_close_finishes_what_was_accepted_and_refuses_the_rest(recorder):
    pending = recorder.enqueue(*[recorder.insert(n) for n in range(5)])
    closing = in_background(recorder.writer.close)
    while not recorder.writer._closing:
        os.sched_yield()
    with pytest.raises(Unavailable, match="closed"):
        recorder.writer.execute(recorder.insert(9))
    recorder.release()
    closing()
    assert [result() for result in pending] == [1] * 5


def test_unstorable_task_fails_alone(store):
    unstorable = task(7, version=2**63)
    calls = [partial(_try_add, store, t) for t in [*map(task, range(1, 6)), unstorable]]
    assert run_concurrently(calls) == [True] * 5 + [False]
    assert store.search(TaskQuery()).total == 5
    assert not _try_add(store, task(8), unstorable)
    assert store.get([task_id(8)]) == {}


def _try_add(store, *tasks):
    try:
        add_tasks(store, tasks)
    except AccordError:
        return False
    return True


# -- files and connections -----------------------------------------------------------------


def test_close_releases_all_files(path):
    store = SqliteStore(path, FakeClock())
    add_tasks(store, [task(1)])
    run_concurrently([lambda: store.search(TaskQuery())] * 8)
    assert open_files(path) > 0
    store.close()
    assert open_files(path) == 0
    assert sorted(p.name for p in path.parent.iterdir()) == ["accord.db"]


def test_closed_store_raises_unavailable(path):
    store = SqliteStore(path, FakeClock())
    store.close()
    for call in (
        lambda: add_tasks(store, [task(1)]),
        lambda: store.search(TaskQuery()),
        store.tokens,
    ):
        with pytest.raises(Unavailable, match="closed"):
            call()


def test_readers_do_not_pile_up(store, path, monkeypatch):
    monkeypatch.setattr(database, "MAX_IDLE_READERS", 3)
    run_concurrently([lambda: store.search(TaskQuery())] * 12)
    assert len(store._readers._idle) <= 3


def test_readers_do_not_wait_for_a_write(store):
    add_tasks(store, [task(1)])
    begun, release = threading.Event(), threading.Event()

    def slow(db):
        begun.set()
        release.wait()

    write = in_background(lambda: store._writer.execute(slow))
    begun.wait()
    assert store.search(TaskQuery()).total == 1
    release.set()
    write()


def test_another_process_may_write_while_the_store_is_open(store, path):
    code = """
import sys
from pathlib import Path
from accord.stores.sqlite import SqliteStore
from accord.system.clock import SystemClock
from accord.core.model.user import Role, Token, User
store = SqliteStore(Path(sys.argv[1]), SystemClock())
for n in range(20):
    token = Token(id=str(n), user="bob", role=Role.ADMIN, hash=f"h{n}", created=float(n))
    store.put_token(token, User(name="bob"))
store.close()
"""

    with subprocess.Popen([sys.executable, "-c", code, str(path)]) as other:
        number = 0
        while other.poll() is None:
            number += 1
            add_tasks(store, [task(number)])

    assert other.returncode == 0
    assert [token.id for token in store.tokens()] == [str(n) for n in range(20)]
    assert store.token_by_hash("h7").user == "bob"


def test_new_store_can_be_opened_concurrently(tmp_path):
    for attempt in range(10):
        path = tmp_path / str(attempt) / "accord.db"
        stores = run_concurrently([partial(SqliteStore, path, FakeClock()) for _ in range(8)])
        for n, store in enumerate(stores):
            add_tasks(store, [task(n)])
        assert stores[0].search(TaskQuery()).total == 8
        run_concurrently([store.close for store in stores])


# -- schema --------------------------------------------------------------------------------


def test_newer_schema_is_rejected_with_advice(path):
    SqliteStore(path, FakeClock()).close()
    db = connect(path, writable=True)
    db.execute("INSERT INTO schema VALUES (99, 0)")
    db.close()
    with pytest.raises(Corrupt, match=r"version 99.*Upgrade this one"):
        SqliteStore(path, FakeClock())
    assert open_files(path) == 0


def test_a_foreign_database_is_refused_and_left_untouched(path):
    path.parent.mkdir()
    db = sqlite3.connect(path)
    db.executescript("PRAGMA journal_mode=WAL; CREATE TABLE schema (version, applied);")
    db.close()
    before = path.read_bytes()
    with pytest.raises(Corrupt, match=r"not a database of Accord.*another data directory"):
        SqliteStore(path, FakeClock())
    assert {file: file.read_bytes() for file in path.parent.iterdir()} == {path: before}


def test_a_new_migration_is_applied_to_an_existing_store(path, tmp_path, monkeypatch):
    store = SqliteStore(path, FakeClock())
    add_tasks(store, [task(1)])
    store.close()
    script = tmp_path / "next.sql"
    script.write_text("CREATE TABLE copied AS SELECT id FROM tasks;")
    steps = {**load_migrations(), max(load_migrations()) + 1: script}
    monkeypatch.setattr("accord.stores.sqlite.store.load_migrations", lambda: steps)
    SqliteStore(path, FakeClock()).close()
    db = connect(path, writable=False)
    assert db.execute("SELECT id FROM copied").fetchall() == [(task_id(1),)]
    db.close()


def test_non_database_file_is_rejected(path):
    path.parent.mkdir()
    path.write_bytes(b"hello, I am not a database" * 1000)
    with pytest.raises(Corrupt, match=r"accord.db.*not a database"):
        SqliteStore(path, FakeClock())


def test_unopenable_file_raises_unavailable(path):
    path.mkdir(parents=True)
    with pytest.raises(Unavailable, match=r"accord.db"):
        SqliteStore(path, FakeClock())


def test_a_query_is_stopped_at_its_deadline_and_its_connection_still_works(tmp_path):
    endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n"
    with closing(connect(tmp_path / "db", writable=True)) as db:
        with pytest.raises(SearchTimeout), stop_at(db, 0.0):
            db.execute(endless)
        assert db.execute("SELECT 1").fetchall() == [(1,)]


def test_migrations_are_numbered_without_gaps():
    versions = list(load_migrations())
    assert versions == list(range(1, versions[-1] + 1))


def test_a_migration_that_fails_changes_nothing(tmp_path):
    one, two = tmp_path / "0101.sql", tmp_path / "0102.sql"
    one.write_text("CREATE TABLE a (x);\n")
    two.write_text("CREATE TABLE b (x); -- and then\nCREATE TABLE a (x);\n")
    steps = {100: one, 101: one, 102: two}
    with closing(connect(tmp_path / "x.db", writable=True)) as db:
        migrate(db, FakeClock(), {100: one})
        with pytest.raises(sqlite3.OperationalError, match="already exists"):
            migrate(db, FakeClock(), steps)
        assert db.execute("SELECT * FROM sqlite_schema WHERE name IN ('a', 'b')").fetchall() == []

        two.write_text("CREATE TABLE b (x);\n")
        migrate(db, FakeClock(), steps)
        migrate(db, FakeClock(), steps)
        assert db.execute("SELECT * FROM schema").fetchall() == [
            (100, START_TIME),
            (102, START_TIME),
        ]


def test_empty_queues_are_pruned(path):
    clock = FakeClock()
    store = SqliteStore(path, clock)

    def queue_keys():
        with closing(sqlite3.connect(path)) as db:
            return dict(db.execute("SELECT id, key FROM queues").fetchall())

    def add_pending(number, user):
        add_tasks(store, [task(number, user=user)])
        return index_of(task(user=user)).ready

    left, stays = add_pending(1, "left"), add_pending(2, "stays")
    commit(store, purged=[task_id(1)])
    clock.advance(QUEUE_ID_TTL_SECONDS + 1)
    late = add_pending(3, "late")  # what was in use until now may be in a write that is under way
    assert set(queue_keys().values()) == {left, stays, late}
    clock.advance(QUEUE_ID_TTL_SECONDS + 1)
    new = add_pending(4, "new")
    keys = queue_keys()
    assert set(keys.values()) == {stays, late, new}
    assert len(keys) == 3
    assert add_pending(5, "left") == left  # whose number was forgotten with it
    assert set(store.queues()) == {stays, late, new, left}
    assert store.queued_ids(left, None, 9) == [task_id(5)]
    store.close()


def test_pruned_queue_number_is_not_reused(path):
    clock = FakeClock()
    store = SqliteStore(path, clock)
    add_tasks(store, [task(1, user="one"), task(2, user="two")])
    clock.advance(QUEUE_ID_TTL_SECONDS + 1)
    add_tasks(store, [task(3, user="left")])
    assert len(store.queues()) == 3  # their numbers are remembered
    commit(store, purged=[task_id(3)])
    for number, user in ((4, "one"), (5, "two")):
        clock.advance(QUEUE_ID_TTL_SECONDS + 1)
        add_tasks(store, [task(number, user=user)])
    add_tasks(store, [task(6, user="new")])
    users = ("one", "two", "new")
    assert set(store.queues()) == {index_of(task(user=user)).ready for user in users}
    store.close()


def test_a_damaged_page_is_remembered_once_a_read_has_met_it(store, path):
    store.compare_and_swap("name", b"value", None)
    store.close()
    with closing(sqlite3.connect(path)) as db:
        (page,) = db.execute(
            "SELECT rootpage FROM sqlite_schema WHERE name = 'key_values'"
        ).fetchone()
        (page_bytes,) = db.execute("PRAGMA page_size").fetchone()
    with path.open("r+b") as file:
        file.seek((page - 1) * page_bytes)
        file.write(b"\xff" * page_bytes)
    with closing(SqliteStore(path, FakeClock())) as damaged:
        assert not damaged.known_damage()
        with pytest.raises(Corrupt):
            damaged.get_value("name")
        assert "malformed" in damaged.known_damage()


def test_undecodable_document_raises_corrupt(store, path):
    add_tasks(store, [task(1, replicas=(running(),))])
    tamper(path, "UPDATE tasks SET document = x'00'")
    with pytest.raises(Corrupt, match="Task"):
        store.tasks_held_by(ExecutorName("e1"), limit=1)


def test_stored_secret_never_appears_in_logs_or_errors(store, path, caplog):
    secret = b"the seed of the cluster's key..."
    caplog.set_level("DEBUG")
    assert store.put_if_absent("key", secret) == secret
    tamper(path, "DROP TABLE key_values")
    with pytest.raises(Unavailable) as caught:
        store.put_if_absent("key", secret)
    logged = caplog.text + caught.value.message + str(caught.value.fields)
    for encoding in (secret.decode(), secret.hex(), repr(secret)):
        assert encoding not in logged


def test_an_empty_database_file_is_refused(tmp_path):
    (tmp_path / "accord.db").touch()
    with pytest.raises(Corrupt, match="is empty"):
        SqliteStore(tmp_path / "accord.db", FakeClock())
    assert not (tmp_path / "accord.db").stat().st_size

"""What each release has really stored opens, whole: directly, from its backup, and after a crash."""

from __future__ import annotations

import csv
import io
import itertools
import logging
import sqlite3
import tarfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from accord.apps.lti.connections import Delivery
from accord.apps.problems.catalog.handler import REFERENCE_READERS, find_version
from accord.apps.problems.model.problem import ProblemVersion, read_record, selector_for
from accord.apps.workspaces.judicator.handler import scan_workspaces
from accord.apps.workspaces.judicator.snapshots import decode_snapshot
from accord.config import Settings
from accord.core.grading.case_pack import PackReader
from accord.core.grading.function_tests import DEFAULT_TESTER, find_unisolated_reason
from accord.core.lifecycle.status import TaskQuery, index_of
from accord.core.model.errors import Corrupt, Unavailable
from accord.core.model.ids import UserName
from accord.core.model.replica import Stage
from accord.core.model.result import inline_content
from accord.core.model.serialization import FORMAT_VERSION, Decoder, encode
from accord.core.model.spec import Case, Requirements
from accord.core.model.task import Task
from accord.ports.blobs import BlobStore
from accord.ports.store import RecordKind, Store
from accord.stores.backup import restore_backup, verify_backup
from accord.stores.damage import find_damage
from accord.stores.factory import open_store
from accord.stores.mongodb.blobs import GridFsBlobStore
from accord.stores.mongodb.schema import COLLECTIONS
from accord.stores.mongodb.store import MongoStore
from accord.stores.old_formats import tasks as old_tasks
from accord.stores.old_formats.migration import migrate_documents, migrate_restored_documents
from accord.stores.rewriting import MigrationProgress, Replacement, RewritableStore, is_migrated
from accord.stores.sqlite.blobs import FileBlobStore
from accord.stores.sqlite.store import SqliteStore
from accord.system.clock import SystemClock
from tests.support.concurrency import run_concurrently
from tests.support.releases.installation import COMMITS
from tests.support.releases.responses import fetch_responses, find_differences
from tests.support.releases.stores import ArchiveName, Recording, unpack
from tests.support.site import Site, open_site
from tests.support.tls_credentials import OffsetClock

type Storage = tuple[RewritableStore, BlobStore]

each_release = pytest.mark.parametrize("version", COMMITS)
read_task = Decoder(Task)
_WRITES = {"compare_and_swap", "put_if_absent", "put_token", "replace_migration"}
_WRITES |= {"rewrite_tasks", "rewrite_batches"}


class KilledError(Exception):
    pass


class DyingStore:
    """Passes calls to a real store, until it has made some writes."""

    def __init__(self, store: RewritableStore, writes: int) -> None:
        self._store = store
        self._writes_left = writes

    def __getattr__(self, name: str) -> Any:
        if not self._writes_left:
            raise KilledError
        self._writes_left -= name in _WRITES
        return getattr(self._store, name)


@pytest.fixture(autouse=True)
def skipped_records(caplog: pytest.LogCaptureFixture) -> Iterator[list[str]]:
    """The records that the test expects a migration to skip as damaged."""
    expected: list[str] = []
    logger = logging.getLogger("accord.store")
    logger.addHandler(caplog.handler)
    yield expected
    logger.removeHandler(caplog.handler)
    logged = {vars(r)["record"] for r in caplog.get_records("call") if "record" in vars(r)}
    assert logged == {*expected}


def check_whole(site: Site, storage: Storage, recording: Recording) -> None:
    def get(path: str, token: str | None) -> tuple[int, bytes]:
        response = site.get(path, token=token)
        return response.status_code, response.data

    subjects = recording.subjects
    assert find_differences(recording.responses, fetch_responses(get, subjects)) == []
    assert not find_damage(*storage, REFERENCE_READERS)[2].is_found
    check_indexes(storage[0])

    pages = ["/", "/evaluations", "/courses/intro/scores", "/courses/olympiad/scores"]
    pages += [f"/batches/{batch}" for batch in subjects["batches"].values()]
    pages += [f"/tasks/{task}" for task in subjects["submissions"]]
    assert {page: site.get(page).status_code for page in pages} == dict.fromkeys(pages, 200)


def check_indexes(store: RewritableStore) -> None:
    documents = [record.document for record in store.dump() if record.kind is RecordKind.TASK]
    tasks = [*map(read_task, documents)]
    assert [*map(msgspec.msgpack.decode, documents)] == [
        msgspec.msgpack.decode(encode(t)) for t in tasks
    ]
    assert store.counts() == Counter(index_of(task).status for task in tasks)
    assert not any(store.find_drift(task.batch) for task in tasks if task.batch)

    batches = [record.document for record in store.dump() if record.kind is RecordKind.BATCH]
    charged = sum(map(len, documents + batches)) + sum(index_of(t).charge_offset for t in tasks)
    streams = [store.output_sizes(task.id, r.number) for task in tasks for r in task.replicas]
    live_output = sum(sum(sizes.values()) for sizes in streams)  # only SQLite charges for it
    assert sum(store.usage_by_user().values()) in (charged, charged + live_output)
    assert len(store.tokens_of([*map(UserName, ("ada", "grace", "linus"))])) == 3


def read_first_version(store: Store, problem: str) -> ProblemVersion:
    version = find_version(store, problem, 1)
    assert version
    return version


def change_value(store: Store, name: str, fields: dict[str, Any]) -> None:
    stored = store.get_value(name)
    assert stored
    store.compare_and_swap(name, encode(msgspec.msgpack.decode(stored) | fields), stored)


def dump(store: RewritableStore) -> list[Any]:
    """Return all records. A batch gets a new version each time that it is rewritten."""
    documents = [msgspec.msgpack.decode(record.document) for record in store.dump()]
    return [d | {"version": 0} if "cushion" in d else d for d in documents]


class OldFormatsSuite:
    """A subclass says how a recording gets into a database."""

    archive: ArchiveName
    open: Callable[[Recording | None], AbstractContextManager[Storage]]
    """Provides the recording's store with the present schema, or else a new store."""

    @pytest.fixture(autouse=True)
    def _set_directory(self, tmp_path: Path) -> None:
        self.directories = (tmp_path / str(number) for number in itertools.count())
        self.clock = OffsetClock()

    def unpack(self, version: str, archive: ArchiveName | None = None) -> Recording:
        """Unpack a recording, and set the stores' clock back to its time."""
        recording = unpack(version, archive or self.archive, next(self.directories))
        self.clock.ahead = recording.time - SystemClock().now()
        return recording

    @contextmanager
    def serve(self, recording: Recording) -> Iterator[tuple[Site, Storage]]:
        with self.open(recording) as storage:
            migrate_documents(*storage, SystemClock())
            with open_site(recording.directory, storage=storage, clock=self.clock) as site:
                yield site, storage

    @each_release
    def test_a_store_opens_whole(self, version):
        recording = self.unpack(version)
        with self.serve(recording) as (site, storage):
            check_whole(site, storage, recording)

    @each_release
    def test_a_backup_is_restored_whole(self, version):
        recording = self.unpack(version)
        header, _ = verify_backup(recording.backup)
        with self.open(None) as storage:
            restore_backup(recording.backup, *storage)
            migrate_restored_documents(*storage, SystemClock(), header.format)
            with open_site(recording.directory, storage=storage, clock=self.clock) as site:
                check_whole(site, storage, recording)

    @pytest.mark.parametrize("version", ["0.1.0", "0.2.0"])
    def test_a_migration_that_is_killed_after_each_write_has_the_same_result(self, version):
        with self.open(self.unpack(version)) as (store, blobs):
            migrate_documents(store, blobs, SystemClock())
            expected = dump(store)

        with self.open(self.unpack(version)) as (store, blobs):
            # Each attempt gets a little further than the last, until it has stored its progress.
            writes, kills = 1, 0
            while not is_migrated(store):
                progress = store.read_migration()
                with suppress(KilledError):
                    migrate_documents(DyingStore(store, writes), blobs, SystemClock())
                writes = 1 if store.read_migration() != progress else writes + 1
                kills += 1
            assert kills > 20
            assert dump(store) == expected
            check_indexes(store)

    def test_judicators_that_start_together_migrate_once(self):
        recording = self.unpack("0.1.0")
        with self.open(recording) as storage:
            run_concurrently([partial(migrate_documents, *storage, SystemClock())] * 3)
            with open_site(recording.directory, storage=storage, clock=self.clock) as site:
                check_whole(site, storage, recording)

    def test_a_task_or_batch_that_has_changed_meanwhile_is_not_rewritten(self):
        recording = self.unpack("0.7.0")
        with self.open(recording) as (store, _):
            (task,) = store.get([recording.subjects["tasks"]["file"]]).values()
            ((batch, _),) = store.batches([recording.subjects["batches"]["listed"]]).values()
            before = dump(store)

            renamed = replace(task, priority=1)
            store.rewrite_tasks([Replacement(renamed, b"earlier")])
            store.rewrite_tasks([Replacement(renamed, None)])
            store.rewrite_batches([Replacement(replace(batch, total=9), b"earlier")])
            assert dump(store) == before

    def test_documents_of_a_newer_format_are_refused(self):
        with self.open(None) as (store, blobs):
            store.replace_migration(MigrationProgress(FORMAT_VERSION + 1), store.read_migration())
            with pytest.raises(Corrupt, match="A newer Accord wrote"):
                migrate_documents(store, blobs, SystemClock())

    def test_an_old_evaluation_finds_the_code_of_its_samples(self):
        with self.serve(self.unpack("0.4.0")) as (_, (store, _)):
            assert (
                store.search(TaskQuery(labels={"code": "main.py", "problem": "double"})).total >= 2
            )


class TestSqlite(OldFormatsSuite):
    archive = "sqlite"

    @contextmanager
    def open(self, recording: Recording | None) -> Iterator[Storage]:
        directory = (recording.data if recording else next(self.directories)) / "store"
        with closing(SqliteStore(directory / "accord.db", self.clock)) as store:
            yield store, FileBlobStore(directory / "blobs", store.now)

    def test_a_store_that_has_reached_0_7_with_older_documents_is_repaired(self):
        recording = self.unpack("0.1.0", "stepwise")
        recording.responses["/courses/intro"] = "{}"  # it has another title
        with self.serve(recording) as (site, storage):
            check_whole(site, storage, recording)

    @each_release
    def test_the_migrations_give_the_schema_of_a_new_store(self, version):
        def describe(store: Any) -> set[Any]:
            objects = store._readers.fetch_all("SELECT type, name, sql FROM sqlite_schema")
            tables = [name for kind, name, _ in objects if kind == "table"]
            columns = "SELECT ?, name, type, pk FROM pragma_table_xinfo(?)"
            return {
                *(
                    (name, "".join(sql.split()))
                    for kind, name, sql in objects
                    if sql and kind != "table"
                ),
                *(row for name in tables for row in store._readers.fetch_all(columns, name, name)),
            }

        with self.open(self.unpack(version)) as (old, _), self.open(None) as (new, _):
            assert describe(old) == describe(new)

    def test_nothing_is_migrated_while_an_earlier_release_has_the_store_open(self, monkeypatch):
        monkeypatch.setattr("accord.stores.sqlite.database.BUSY_TIMEOUT_SECONDS", 0.0)
        data = self.unpack("0.3.0").data
        with closing(sqlite3.connect(data / "store" / "accord.db")) as server:
            before = server.execute("SELECT * FROM schema").fetchall()
            with pytest.raises(Unavailable, match=r"An earlier version of Accord.*Stop it"):
                open_store(Settings(data=str(data)))
            assert server.execute("SELECT * FROM schema").fetchall() == before

        with closing(open_store(Settings(data=str(data)))) as store:
            assert read_first_version(store, "double").title == "Double"

    def test_a_damaged_record_does_not_keep_the_others_from_opening(self, skipped_records):
        recording = self.unpack("0.2.0")
        task = recording.subjects["tasks"]["crash"]
        with closing(sqlite3.connect(recording.data / "store" / "accord.db")) as db, db:
            db.execute("UPDATE tasks SET document = x'c1' WHERE id = ?", (task,))
            db.execute("UPDATE key_values SET value = x'c1' WHERE name = 'course/tutorial'")
            db.execute("INSERT INTO key_values VALUES ('workspace/shapeless', x'80')")
        skipped_records += [task, "course/tutorial", "workspace/shapeless"]

        with closing(open_store(Settings(data=str(recording.data)))) as store:
            assert len(store.get(recording.subjects["submissions"])) == 8

    @pytest.mark.parametrize("version", ["0.1.0", "0.3.0"])
    def test_a_retry_with_changes_keeps_the_limits_of_an_old_task(self, version):
        recording = self.unpack(version)
        with self.serve(recording) as (site, _):
            path = f"/api/v1/tasks/{recording.subjects['tasks']['own_limits']}/retry"
            retry = site.post(path, json={"source": "echo second"}).get_json()
            (task,) = site.store.get([retry["id"]]).values()
        assert (task.spec.execute.limits.memory, task.spec.execute.limits.cpu) == (100 << 20, 3)

    def test_a_source_that_0_1_has_deleted_is_no_damage(self):
        recording = self.unpack("0.1.0")
        where = (recording.subjects["submissions"][0],)
        with closing(sqlite3.connect(recording.data / "store" / "accord.db")) as db, db:
            (stored,) = db.execute("SELECT document FROM tasks WHERE id = ?", where).fetchone()
            task = msgspec.msgpack.decode(stored) | {"file_delete_state": Stage.DONE}
            task["spec"]["source"]["files"]["large.txt"] = {"digest": "a" * 64, "size": 1 << 20}
            db.execute("UPDATE tasks SET document = ? WHERE id = ?", (encode(task), *where))

        with self.serve(recording) as (_, storage):
            assert not find_damage(*storage, REFERENCE_READERS)[2].is_found

    @pytest.mark.parametrize(("selector", "variant"), [("3.11", ""), ("pypy", "pypy")])
    def test_a_language_version_of_0_2_still_chooses_the_toolchain(self, selector, variant):
        recording = self.unpack("0.2.0")
        task_id = recording.subjects["submissions"][4]
        requires = {"requires": {"language_version": selector}}
        with self.open(recording) as (store, blobs):
            change_value(store, "problem-version/stack/1", requires)
            ((_, document),) = store.read_task_documents([task_id])
            task = old_tasks.read_task(document)
            spec = replace(task.spec, requires=Requirements(language_version=selector))
            store.rewrite_tasks([Replacement(replace(task, spec=spec), document)])

            migrate_documents(store, blobs, SystemClock())
            assert selector_for(read_first_version(store, "stack"), "python", "") == selector
            assert read_record(store.get([task_id])[task_id].spec).variant == variant

    def test_a_problem_of_0_1_with_rules_gives_its_other_users_a_course(self):
        recording = self.unpack("0.1.0")
        with self.open(recording) as storage:
            change_value(storage[0], "problem/open", {"max_attempts": 1})
            migrate_documents(*storage, SystemClock())

            with open_site(recording.directory, storage=storage, clock=self.clock) as site:
                token = recording.subjects["tokens"]["linus"]
                courses = site.get("/api/v1/courses").get_json()["items"]
                (course,) = (c["name"] for c in courses if c["name"].startswith("shared-"))
                scores = site.get(f"/api/v1/courses/{course}/scores?format=csv").data.decode(
                    "utf-8-sig"
                )
                assert scores.splitlines()[1].startswith("linus,2,2,")
                program = {"source": "echo", "language": "bash"}
                again = site.post("/api/v1/problems/open/submissions", json=program, token=token)
                assert again.status_code == 403

    def test_a_student_who_had_left_a_course_of_0_1_keeps_their_scores(self):
        recording = self.unpack("0.1.0")

        def read_row(site: Site, course: str) -> dict[str, str]:
            scores = site.get(f"/api/v1/courses/{course}/scores?format=csv").data.decode(
                "utf-8-sig"
            )
            return next(r for r in csv.DictReader(scores.splitlines()) if r["user"] == "linus")

        with self.serve(recording) as (site, _):
            expected = read_row(site, "intro")
        assert float(expected["exam"]) > 0

        with self.open(self.unpack("0.1.0")) as storage:
            for course in storage[0].scan_prefix("course/"):
                change_value(storage[0], course.name, {"students": ["ada"]})
            migrate_documents(*storage, SystemClock())

            with open_site(recording.directory, storage=storage, clock=self.clock) as site:
                courses = site.get("/api/v1/courses").get_json()["items"]
                (former,) = (c for c in courses if c["problems"] == ["exam"] and not c["created"])
                assert read_row(site, former["name"])["exam"] == expected["exam"]
                assert site.get(f"/api/v1/courses/{former['name']}/assignments/exam").get_json()[
                    "hidden"
                ]

                change_value(storage[0], "course/intro", {"students": ["ada", "linus"]})
            with open_site(recording.directory, storage=storage, clock=self.clock) as site:
                assert read_row(site, "intro") == expected

    def test_the_tokens_in_a_class_list_of_0_7_are_removed(self):
        roster = {
            "columns": ["name", "token", "link"],
            "rows": {"ada": ["Ada", "secret", "http://localhost/sign-in#secret"]},
        }
        with self.open(self.unpack("0.7.0")) as (store, blobs):
            store.put_if_absent("course-roster/tokens", encode(roster))

            migrate_documents(store, blobs, SystemClock())

            (stored,) = store.scan_prefix("course-roster/tokens")
            assert Decoder(dict)(stored.value) == {"columns": ["name"], "rows": {"ada": ["Ada"]}}

    def test_a_sweep_of_0_7_goes_on_without_quoting_its_values(self):
        recording = self.unpack("0.7.0")
        batch_id = recording.subjects["unfinished"]["batch"]
        with self.open(recording) as (store, blobs):
            ((batch, _),) = store.batches([batch_id]).values()
            ((_, document),) = (s for s in store.scan_batch_documents("") if s.id == batch_id)
            assert not old_tasks.read_batch(document).quotes_values
            assert old_tasks.read_batch(encode(batch)).quotes_values

            migrate_documents(store, blobs, SystemClock())
            ((batch, _),) = store.batches([batch_id]).values()
            assert not batch.quotes_values

    def test_the_rules_of_a_problem_of_0_1_hold_for_its_assignment(self):
        recording = self.unpack("0.1.0")
        with self.serve(recording) as (site, _):
            submit = partial(site.post, json={"source": "echo", "language": "bash"})
            token = recording.subjects["tokens"]["linus"]
            late = submit("/api/v1/courses/intro/assignments/exam/submissions", token=token)
            direct = submit("/api/v1/problems/exam/submissions", token=token)
        assert (late.status_code, direct.status_code) == (403, 403)

    @pytest.mark.parametrize("version", ["0.1.0", "0.2.0"])
    def test_an_isolated_function_test_stays_isolated(self, version):
        with self.serve(self.unpack(version)) as (_, (store, blobs)):
            stack = read_first_version(store, "stack")
            assert "Push or upload it again" in stack.unisolated_tests[0]
            content = stack.case_pack.content
            pack = content.inline or b"".join(blobs.read(content.digest))
        reader = PackReader(lambda offset, size: pack[offset : offset + size])
        (case,) = reader.tests.cases
        assert reader.tests.interactor
        assert case.test
        assert find_unisolated_reason(reader.tests.interactor, case) == ""
        assert (case.interface, case.write_back) == (("*",), True)
        assert b"".join(reader.chunks(case.test)).startswith(b"stack = Stack()")

    @pytest.mark.parametrize(
        ("test", "is_required", "is_isolated"),
        [
            (
                b"from math import sqrt; assert [f(n) for n in range(2)] == [0, sqrt(4)]",
                False,
                True,
            ),
            (b"assert apply(lambda n: n, 1) == 1", False, False),
            (b"assert apply(lambda n: n, 1) == 1", True, True),
            (b"bump(); assert count == 1", False, False),
            (b"import random; random = f()", False, False),
            (b"save('a'); assert open('a').read()", False, False),
            (b"assert (", False, False),
            (None, False, False),
        ],
    )
    def test_a_function_test_of_0_2_stays_isolated_if_it_must_or_can(
        self, test, is_required, is_isolated
    ):
        recording = self.unpack("0.2.0")
        with self.open(recording) as (store, _):
            ((_, document),) = store.read_task_documents([recording.subjects["tasks"]["crash"]])
        task = msgspec.msgpack.decode(document)
        tester = msgspec.msgpack.decode(encode(DEFAULT_TESTER)) | {"require_isolation": is_required}
        del tester["isolated"]
        case = Case(name="a", test=test and inline_content(test))
        task["spec"] |= {"interactor": tester, "cases": [case]}

        (converted,) = old_tasks.read_task(encode(task)).spec.cases
        assert (find_unisolated_reason(DEFAULT_TESTER, converted) == "") == is_isolated

    def test_the_files_of_a_workspace_of_0_2_become_blobs_that_root_owns(self):
        with self.open(self.unpack("0.2.0")) as (store, blobs):
            store.put_if_absent("collector/indexed/workspace/", b"done")
            migrate_documents(store, blobs, SystemClock())

            (workspace,) = scan_workspaces(store)
            (snapshot,) = (decode_snapshot(pair.value) for pair in store.scan_prefix("snapshot/"))
            for setup in (workspace.setup, snapshot.setup):
                assert (setup.user, setup.env["HOME"]) == ("root", "/home/user")
                layer = b"".join(blobs.read(setup.layers[-1].digest))
                with tarfile.open(fileobj=io.BytesIO(layer)) as tar:
                    assert any(name.endswith("notes.txt") for name in tar.getnames())
            # Otherwise the collector would take the new blobs for unreferenced.
            assert store.scan_prefix("collector/indexed/") == []

    def test_a_grade_that_0_2_has_sent_to_an_lms_is_not_sent_again_for_its_comment(self):
        with self.serve(self.unpack("0.2.0")) as (_, (store, _)):
            (pair,) = store.scan_prefix("lti-grades/")
        deliveries = msgspec.msgpack.decode(pair.value, type=dict[str, dict[str, Delivery]])
        assert deliveries["by_subject"]["subject-of-linus"].comment == "By hand"


class TestMongodb(OldFormatsSuite):
    archive = "mongodb"

    @pytest.fixture(autouse=True)
    def _set_client(self, replica_set) -> None:
        self.client = replica_set.client

    @contextmanager
    def open(self, recording: Recording | None, **options: Any) -> Iterator[Storage]:
        name = "old_formats"
        with ExitStack() as stack:
            stack.callback(self.client.drop_database, name)
            if recording:
                recording.load_into_mongodb(self.client, name)
            store = MongoStore(self.client, self.clock, name, self.clock.now, **options)
            stack.callback(store.close)
            yield store, GridFsBlobStore(self.client, SystemClock(), name)

    def test_the_oldest_database_gets_the_indexes_of_a_new_one(self):
        with self.open(self.unpack("0.1.0")):
            database = self.client["old_formats"]
            for name, indexes in COLLECTIONS.items():
                expected = {"_id_", *(index.document["name"] for index in indexes)}
                assert database[name].index_information().keys() == expected
            assert database["schema"].find_one({"_id": "schema"})["min_version"] == 12

    def test_nothing_is_migrated_while_an_earlier_judicator_runs(self):
        def refuse() -> None:
            assert (
                self.client["old_formats"]["schema"].find_one({"_id": "schema"})["min_version"] < 12
            )
            raise Unavailable

        with pytest.raises(Unavailable), self.open(self.unpack("0.7.0"), check_unused=refuse):
            pytest.fail("The store has opened.")
        with self.open(None, check_unused=refuse) as (store, _):
            assert is_migrated(store)

"""The work generator and the other batch jobs, stepped by hand."""

from __future__ import annotations

import io
import json
import random  # noqa: TID251 - seeded by number
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from accord.core.lifecycle.batch import (
    SUBMISSION_IDLE_TIMEOUT_SECONDS,
    Batch,
    BatchQuery,
    BatchStatus,
)
from accord.core.lifecycle.status import Status, TaskQuery
from accord.core.model.errors import AlreadyDone, Invalid, NotDone, NotFound, Unavailable
from accord.core.model.ids import (
    MAX_ATTEMPTS_PER_INDEX,
    BatchId,
    UserName,
    batch_task_id,
    index_and_attempt,
)
from accord.core.model.parameters import ListAxis, RangeAxis, TableAxis
from accord.core.model.replica import Stage
from accord.core.model.result import EMPTY_CONTENT, Content, Result, Verdict, inline_content
from accord.core.model.serialization import encode
from accord.core.model.spec import Assimilation, Redundancy
from accord.core.model.task import Task
from accord.judicator.daemons import assimilator, work_generator
from accord.judicator.daemons.assimilator import AppendAssimilator
from accord.judicator.handlers.results_archive import ResultsArchive
from accord.ports.assimilator import TaskCompletion
from accord.ports.store import Writes
from tests.support.builders import make_problem
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import FakeExecutor, make_result, make_step, make_task_request
from tests.support.memory.store import MemoryStore
from tests.support.seeds import list_seeds
from tests.support.store_writes import commit
from tests.support.suites.batch_suite import make_batch, make_sweep
from tests.support.suites.blobs_suite import sweep as remove_old


@pytest.fixture
def world(tmp_path: Path) -> JudicatorHarness:
    return JudicatorHarness(tmp_path)


RUNTIME_ERROR = make_result(verdict=Verdict.RUNTIME_ERROR)


def advance_one_second(world: JudicatorHarness, machine: FakeExecutor) -> None:
    """Advance the clock by a second and send a heartbeat."""
    world.clock.advance(1)
    machine.report()


def counts(world: JudicatorHarness, batch: Batch) -> dict[str, int]:
    return dict(world.judicator.batch(batch.id).counters.counts)


def run_all(world: JudicatorHarness, machine: FakeExecutor, **end: Any) -> list[Task]:
    """Run tasks until none is pending, and return them."""
    tasks = []
    world.work()
    while assignments := machine.poll(vacant=50).assign:
        machine.finish(*assignments, **end)
        tasks += [g.task for g in assignments]
        world.work()
    return tasks


# -- the generator -----------------------------------------------------------------------


def test_pending_tasks_never_exceed_the_cushion(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(1_000_000, cushion=100))
    world.work()
    assert counts(world, batch) == {Status.PENDING: 100}
    machine = world.machine(slots=50)
    machine.poll(vacant=49)
    world.work()
    assert counts(world, batch) == {Status.PENDING: 51, Status.RUNNING: 49}
    machine.poll(vacant=1)
    world.work()
    assert counts(world, batch)[Status.PENDING] == 100
    assert world.judicator.batch(batch.id).batch.generated == 150


def test_large_tasks_are_generated_in_commits_of_bounded_size(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    sweep = make_sweep(20)
    monkeypatch.setattr(work_generator, "MAX_BYTES_PER_TURN", 9 * len(encode(sweep.template)) // 2)
    added_counts = []
    store_commit = world.store.commit

    def count_added(token: str, writes: Writes) -> list[BatchId]:
        added_counts.append(len(writes.added))
        due_batches: list[BatchId] = store_commit(token, writes)
        return due_batches

    monkeypatch.setattr(world.store, "commit", count_added)
    world.judicator.create_batch(sweep)
    world.work()
    assert (sum(added_counts), max(added_counts)) == (20, 4)


def test_a_sweep_makes_each_task_once_and_in_order(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(250, cushion=20))
    tasks = run_all(world, world.machine())
    assert [task.parameters["n"] for task in tasks] == list(range(250))
    assert world.judicator.batch(batch.id).status is BatchStatus.DONE


@pytest.mark.parametrize(
    ("quotes_values", "command"), [(True, 'ls "${ACCORD_VALUE_n}"'), (False, "ls -l -a")]
)
def test_a_sweep_fills_in_its_tasks_and_retries_as_it_began(
    world: JudicatorHarness, quotes_values: bool, command: str
) -> None:
    template = make_task_request(execute=make_step(command="ls {n}"))
    axes = (ListAxis(name="n", values=("-l -a",)),)
    batch = world.judicator.create_batch(make_sweep(template=template, axes=axes))
    stored = msgspec.structs.replace(batch, quotes_values=quotes_values, version=batch.version + 1)
    commit(world.store, updated_batches=[stored])

    machine = world.machine()
    tasks = run_all(world, machine, end=RUNTIME_ERROR)
    advance_one_second(world, machine)
    world.judicator.retry_batch(batch.id)
    advance_one_second(world, machine)
    tasks += run_all(world, machine)
    assert [task.spec.execute.command for task in tasks] == [command, command]


@contextmanager
def refusing_task_updates(world: JudicatorHarness) -> Iterator[None]:
    """Fail the commits that change an existing task."""
    store_commit = world.store.commit

    def refuse(token: str, writes: Writes) -> Any:
        if writes.updated:
            raise Unavailable("killed")
        return store_commit(token, writes)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(world.store, "commit", refuse)
        yield


class CrashingStore(MemoryStore):
    """Raises Unavailable at random, before or after a commit that changes a batch or adds tasks."""

    chance: random.Random | None = None

    def _die(self) -> None:
        if self.chance is not None and self.chance.random() < 0.2:
            raise Unavailable("killed")

    def commit(self, token: str, writes: Writes) -> list[BatchId]:
        may_die = writes.updated_batches or writes.added
        if may_die:
            self._die()
        due_batches = super().commit(token, writes)
        if may_die:
            self._die()
        return due_batches


@pytest.mark.parametrize("seed", list_seeds(4, soak=40))
def test_a_generator_that_is_killed_at_random_makes_no_task_twice_and_leaves_none_out(
    tmp_path: Path, seed: int
) -> None:
    world = JudicatorHarness(tmp_path, CrashingStore)
    rows = "".join(f'["r{n}"]\n' for n in range(40)).encode()
    axes = (
        TableAxis(names=("row",), rows=inline_content(rows), size=40),
        RangeAxis(name="n", start=0, stop=7),
    )
    sweep = make_sweep(axes=axes, cushion=13, reduce=make_task_request(name="last"))
    batch = world.judicator.create_batch(sweep)

    world.store.chance = random.Random(seed)
    machine = world.machine()
    ran: list[Any] = []
    while world.judicator.batch(batch.id).batch.done is None:
        world.new_judicator()  # a process that knows nothing but what was stored
        machine = world.machine(registration=f"s{len(ran)}")
        for _ in range(3):
            world.judicator.leader.batch_jobs.step()
            world.run_completion_jobs()
            world.clock.advance(10)
        assignments = machine.poll(vacant=9).assign
        machine.finish(*assignments)
        ran += [tuple(g.task.parameters.values()) or g.task.name for g in assignments]

    assert ran[-1] == "last"
    assert ran[:-1] == [(f"r{row}", n) for row in range(40) for n in range(7)]
    assert counts(world, batch) == {Status.SUCCESS: 280}


def test_invalid_parameter_values_fail_only_their_task(world: JudicatorHarness) -> None:
    template = make_task_request(execute=make_step(args=("{x}",)))
    rows = inline_content(b'["a"]\n["\\u0000"]\n')
    axes = (TableAxis(names=("x",), rows=rows, size=2),)
    batch = world.judicator.create_batch(make_sweep(template=template, axes=axes))
    run_all(world, world.machine())
    assert counts(world, batch) == {Status.SUCCESS: 1, Status.FAILED: 1}
    bad = world.judicator.get(batch_task_id(batch.id, 1)).task
    assert "execute.args" in world.judicator.explain(bad.id)
    assert bad.parameters == {"x": "\0"}


def test_a_batch_that_cannot_go_on_does_not_keep_the_others_waiting(
    world: JudicatorHarness,
) -> None:
    short = TableAxis(names=("n",), rows=inline_content(b'["a"]\n'), size=3)
    bad = world.judicator.create_batch(make_sweep(axes=(short,)))
    good = world.judicator.create_batch(make_sweep(1200))
    machine = world.machine()
    assert len(run_all(world, machine)) == 1200
    assert world.judicator.batch(good.id).status is BatchStatus.DONE
    assert world.judicator.batch(bad.id).status is BatchStatus.RUNNING
    failures = world.judicator.leader.batch_jobs.counters["batches"].failures
    assert failures == 0


@pytest.mark.parametrize("part", ["template", "reduce"])
@pytest.mark.parametrize(
    "changes",
    [{"redundancy": Redundancy(max_error_replicas=20)}, {"key": "k"}, {"user": UserName("bob")}],
)
def test_invalid_template_is_rejected_on_creation(
    world: JudicatorHarness, part: str, changes: dict[str, Any]
) -> None:
    with pytest.raises(Invalid):
        world.judicator.create_batch(make_sweep(3, **{part: make_task_request(**changes)}))


def test_long_values_are_cut_in_lists_and_whole_in_tasks(world: JudicatorHarness) -> None:
    long = "y" * 60_000
    batch = world.judicator.create_batch(make_sweep(axes=(ListAxis(name="n", values=(long,)),)))
    world.work()
    (item,) = world.judicator.search(TaskQuery(batch=batch.id)).items
    assert len(str(item.parameters["n"])) <= 1024
    assert world.judicator.get(item.id).task.parameters == {"n": long}


# -- the submission ----------------------------------------------------------------------


def test_interrupted_submission_is_closed_after_an_idle_hour(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_batch())
    world.judicator.extend_batch(batch.id, 0, [make_task_request()], False)
    open_batch = world.judicator.create_batch(make_batch(stays_open=True))
    machine = world.machine()
    run_all(world, machine)
    world.clock.advance(SUBMISSION_IDLE_TIMEOUT_SECONDS - 60)
    machine.report()
    world.work()
    assert world.judicator.batch(batch.id).status is BatchStatus.RECEIVING
    world.clock.advance(130)
    world.work()
    view = world.judicator.batch(batch.id)
    assert view.status is BatchStatus.DONE
    assert "was interrupted" in view.explanation
    assert world.judicator.batch(open_batch.id).status is BatchStatus.RECEIVING


def test_open_batch_is_closed_once_its_submitter_is_silent(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_batch(stays_open=True, idle_timeout=20))
    for _ in range(3):
        world.clock.advance(15)
        world.work()
        assert world.judicator.batch(batch.id).status is BatchStatus.RECEIVING
        world.judicator.extend_batch(batch.id, 0, [], False)
    world.clock.advance(31)
    world.work()
    assert world.judicator.batch(batch.id).status is BatchStatus.DONE


# -- expiry ------------------------------------------------------------------------------


def exists_after(world: JudicatorHarness, batch: Batch, seconds: float) -> bool:
    world.clock.advance(seconds)
    world.work()
    return bool(world.store.batches([batch.id]))


def test_batch_is_deleted_with_its_tasks_after_its_ttl(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(3, ttl=100.0))
    kept = world.judicator.create_batch(make_sweep(1))
    assert exists_after(world, batch, 200)
    run_all(world, world.machine())
    assert exists_after(world, batch, 80)
    assert not exists_after(world, batch, 30)
    remaining = world.store.search(TaskQuery()).items
    assert [task.id for task in remaining] == [batch_task_id(kept.id, 0)]


def test_retry_restarts_the_ttl(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(1, ttl=100.0))
    run_all(world, world.machine(), end=RUNTIME_ERROR)
    world.judicator.retry_batch(batch.id)
    assert exists_after(world, batch, 200)
    world.judicator.cancel_batch(batch.id)
    world.work()
    assert exists_after(world, batch, 80)
    assert not exists_after(world, batch, 30)


@pytest.mark.parametrize("fields", [{}, {"stays_open": True, "idle_timeout": 20}])
def test_abandoned_batch_expires(world: JudicatorHarness, fields: dict[str, Any]) -> None:
    batch = world.judicator.create_batch(make_batch(ttl=100.0, **fields))
    assert exists_after(world, batch, SUBMISSION_IDLE_TIMEOUT_SECONDS + 1)
    assert not exists_after(world, batch, 101)


def test_batch_with_a_ttl_rejects_submissions(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_batch(ttl=100.0))
    submission = make_task_request(problem=make_problem())
    with pytest.raises(Invalid, match="without a ttl"):
        world.judicator.extend_batch(batch.id, 0, [submission], True)


# -- retries -----------------------------------------------------------------------------


def test_what_fails_again_after_a_retry_is_not_retried_by_itself(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(3))
    machine = world.machine()
    run_all(world, machine, end=make_result(verdict=Verdict.RUNTIME_ERROR))
    world.clock.advance(1)
    machine.report()
    world.judicator.retry_batch(batch.id)
    world.clock.advance(1)
    again = run_all(world, machine, end=make_result(verdict=Verdict.RUNTIME_ERROR))
    assert [index_and_attempt(task.id) for task in again] == [(0, 1), (1, 1), (2, 1)]
    assert counts(world, batch) == {Status.RUN_FAILED: 3}
    assert world.judicator.batch(batch.id).status is BatchStatus.DONE


def test_other_tasks_take_the_places_of_failed_ones(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(3))
    machine = world.machine()
    former = run_all(world, machine, end=make_result(verdict=Verdict.RUNTIME_ERROR))
    advance_one_second(world, machine)
    new = [make_task_request(name="fixed", retry_of=task.id) for task in former[:2]]
    for _ in range(2):  # a repeat replaces nothing twice
        assert world.judicator.replace_tasks(batch.id, new).status is BatchStatus.RUNNING
    again = run_all(world, machine)
    assert [(index_and_attempt(task.id), task.name) for task in again] == [
        ((0, 1), "fixed"),
        ((1, 1), "fixed"),
    ]
    assert [task.parameters for task in again] == [task.parameters for task in former[:2]]
    assert counts(world, batch) == {Status.SUCCESS: 2, Status.RUN_FAILED: 1}
    assert world.judicator.batch(batch.id).status is BatchStatus.DONE
    with pytest.raises(NotFound):
        world.judicator.replace_tasks(batch.id, [make_task_request()])


def test_a_task_cannot_be_replaced_while_it_runs_or_if_that_would_resume_a_cancelled_batch(
    world: JudicatorHarness,
) -> None:
    batch = world.judicator.create_batch(make_sweep(9, cushion=1))
    machine = world.machine()
    world.work()
    (run,) = machine.take()
    new = [make_task_request(retry_of=run.task.id)]
    with pytest.raises(NotDone, match="not done"):
        world.judicator.replace_tasks(batch.id, new)
    machine.finish(run, end=RUNTIME_ERROR)
    world.judicator.cancel_batch(batch.id)
    with pytest.raises(NotDone, match="was cancelled"):
        world.judicator.replace_tasks(batch.id, new)


def test_a_retry_that_was_interrupted_makes_nothing_twice(tmp_path: Path) -> None:
    world = JudicatorHarness(tmp_path, CrashingStore)
    batch = world.judicator.create_batch(make_sweep(5))
    run_all(world, world.machine(), end=make_result(verdict=Verdict.RUNTIME_ERROR))
    world.clock.advance(1)
    world.judicator.retry_batch(batch.id)
    old = world.store.batch_tasks(batch.id)
    with refusing_task_updates(world):  # the second half never comes
        world.judicator.leader.batch_jobs.step()
    assert sum(counts(world, batch).values()) == 10
    world.new_judicator()
    run_all(world, world.machine(registration="s2"))
    assert counts(world, batch) == {Status.SUCCESS: 5}
    replaced = world.store.get([task.id for task in old])
    assert [t.retried_by for t in replaced.values()] == [
        batch_task_id(batch.id, n, 1) for n in range(5)
    ]


def test_a_retry_begins_at_the_first_task_though_a_former_one_was_broken_off(
    world: JudicatorHarness,
) -> None:
    batch = world.judicator.create_batch(make_sweep(1200, cushion=2000))
    machine = world.machine()
    run_all(world, machine, end=RUNTIME_ERROR)
    advance_one_second(world, machine)
    world.judicator.retry_batch(batch.id)
    world.judicator.leader.batch_jobs.step()  # one page of three
    world.judicator.cancel_batch(batch.id)
    world.work()
    assert world.judicator.batch(batch.id).status is BatchStatus.CANCELLED
    advance_one_second(world, machine)
    world.judicator.retry_batch(batch.id)
    run_all(world, machine)
    assert counts(world, batch) == {Status.SUCCESS: 1200}


# -- purging -----------------------------------------------------------------------------


def test_purging_removes_every_task(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(30, reduce=make_task_request()))
    run_all(world, world.machine())
    world.judicator.purge_batch(batch.id)
    world.work()
    assert world.judicator.counts() == {}
    assert world.store.batches([batch.id]) == {}
    assert world.store.search_batches(BatchQuery()) == []


def test_purging_removes_what_a_retry_replaced(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(3, reduce=make_task_request()))
    other = world.add()
    machine = world.machine()
    run_all(world, machine, end=RUNTIME_ERROR)
    advance_one_second(world, machine)
    world.judicator.retry_batch(batch.id)
    run_all(world, machine)
    assert sum(world.judicator.counts().values()) == 9
    world.judicator.purge_batch(batch.id)
    world.work()
    assert world.judicator.counts() == {Status.RUN_FAILED: 1}
    assert world.status(other) is Status.RUN_FAILED


def test_key_of_a_batch_being_purged_is_unavailable(world: JudicatorHarness) -> None:
    new = make_sweep(1, key="k", fingerprint="f")
    batch = world.judicator.create_batch(new)
    run_all(world, world.machine())
    world.judicator.purge_batch(batch.id)
    with pytest.raises(Unavailable):
        world.judicator.create_batch(new)
    world.work()
    assert world.judicator.create_batch(new).id != batch.id


# -- the recount -------------------------------------------------------------------------


def test_recount_fixes_wrong_counters(tmp_path: Path) -> None:
    world = JudicatorHarness(tmp_path)
    batch = world.judicator.create_batch(make_sweep(3))
    run_all(world, world.machine())
    assert not world.store.find_drift(batch.id)
    commit(world.store, corrections={batch.id: {Status.PENDING: 7}})
    assert counts(world, batch) == {Status.SUCCESS: 3, Status.PENDING: 7}
    world.clock.advance(31)
    world.work()
    assert counts(world, batch) == {Status.SUCCESS: 3}


def test_recount_does_not_scan_a_large_batch(tmp_path: Path) -> None:
    world = JudicatorHarness(tmp_path)
    batch = world.judicator.create_batch(make_sweep(3))
    run_all(world, world.machine())
    commit(world.store, corrections={batch.id: {Status.SUCCESS: 1_000_000}})
    world.clock.advance(31)
    world.work()
    assert counts(world, batch) == {Status.SUCCESS: 1_000_003}


# -- reduce tasks ------------------------------------------------------------------------


def archive_of(world: JudicatorHarness, batch: Batch, disk_bytes: int = 1 << 20) -> zipfile.ZipFile:
    archive = ResultsArchive(world.store, world.blobs, batch, disk_bytes)
    return zipfile.ZipFile(io.BytesIO(b"".join(archive.chunks())))


def finish_batch(world: JudicatorHarness, end: Result, count: int = 1) -> Batch:
    batch = world.judicator.create_batch(make_sweep(count))
    run_all(world, world.machine(), end=end)
    return batch


def test_the_archive_has_the_whole_stdout_and_all_files(world: JudicatorHarness) -> None:
    stdout = 'é"\n' * 100_000
    files = {"a/b": inline_content(b"y")}
    batch = finish_batch(world, make_result(stdout.encode(), output_files=files), 2)
    archive = archive_of(world, batch, 4 << 20)
    lines = [json.loads(line) for line in archive.read("results.jsonl").splitlines()]
    assert [(line["stdout"], line["stdout_truncated"]) for line in lines] == [(stdout, False)] * 2
    assert [archive.read(line["files"]["a/b"]["path"]) for line in lines] == [b"y", b"y"]


@pytest.mark.parametrize("stdout", [b"a\xff", b"a\xc3"])
def test_stdout_that_is_no_text_is_also_a_file(world: JudicatorHarness, stdout: bytes) -> None:
    archive = archive_of(world, finish_batch(world, make_result(stdout)))
    line = json.loads(archive.read("results.jsonl"))
    assert (line["stdout"], archive.read(line["stdout_path"])) == ("a\ufffd", stdout)


@pytest.mark.parametrize(
    ("end", "message"),
    [
        (make_result(bytes(600_000)), "half of its limits.disk"),
        (
            make_result(output_files={"big": inline_content(bytes(600_000))}),
            "half of its limits.disk",
        ),
        (make_result(output_files={"a\\b": inline_content(b"y")}), "no backslash"),
        (make_result(output_files={"/".join("d" * 40): inline_content(b"y")}), "30 levels"),
        (make_result(output_files=dict.fromkeys(map(str, range(10_001)), EMPTY_CONTENT)), "10,000"),
        (make_result(dropped_output_files=("withheld",)), "not available"),
    ],
    ids=["stdout", "file", "backslash", "depth", "count", "dropped"],
)
def test_an_archive_is_whole_or_refused(world: JudicatorHarness, end: Result, message: str) -> None:
    batch = finish_batch(world, end)
    with pytest.raises(Invalid, match=message):
        archive_of(world, batch, (8 if len(end.output_files) > 1 else 1) << 20)


@pytest.mark.parametrize("fault", ["missing", "damaged"])
def test_an_unreadable_file_is_not_left_out_of_the_archive(
    world: JudicatorHarness, fault: str
) -> None:
    digest, size = world.blobs.put([b"x" * 100_000])
    batch = finish_batch(world, make_result(output_files={"f": Content(digest=digest, size=size)}))
    if fault == "missing":
        remove_old(world.blobs, [], world.clock.now() + 1, 0)
    else:
        world.blobs.damage(digest)
    with pytest.raises(Invalid, match=f"is {fault} on the server"):
        archive_of(world, batch)


def test_the_same_results_make_the_same_archive(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(3))
    run_all(world, world.machine())
    first, second = (
        b"".join(ResultsArchive(world.store, world.blobs, batch, 1 << 20).chunks())
        for _ in range(2)
    )
    assert first == second


def test_retry_reruns_a_failed_reduce_task(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(1, reduce=make_task_request()))
    machine = world.machine()
    world.work()
    machine.finish(*machine.take())
    world.work()
    machine.finish(*machine.take(), end=make_result(verdict=Verdict.RUNTIME_ERROR))
    world.work()
    view = world.judicator.batch(batch.id)
    assert (view.status, view.reduce_status) == (BatchStatus.DONE, Status.RUN_FAILED)
    world.judicator.retry_batch(batch.id)
    run_all(world, machine)
    again = world.judicator.batch(batch.id)
    assert again.reduce_status is Status.SUCCESS
    assert again.batch.reduce_task != view.batch.reduce_task


def test_cancelling_a_batch_cancels_its_reduce_task(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(1, reduce=make_task_request()))
    machine = world.machine()
    world.work()
    machine.finish(*machine.take())
    world.work()
    world.judicator.cancel_batch(batch.id)
    world.work()
    view = world.judicator.batch(batch.id)
    assert (view.status, view.reduce_status) == (BatchStatus.CANCELLED, Status.CANCELLED)


class HookedStore(MemoryStore):
    """Calls ``meanwhile`` once while a batch's results are being collected."""

    meanwhile: Any = None

    def batch_tasks(self, batch: Any, *args: Any, **options: Any) -> list[Task]:
        happens, self.meanwhile = self.meanwhile, None
        page = super().batch_tasks(batch, *args, **options)
        if happens:
            happens()
        return page


def batch_before_reduce(tmp_path: Path) -> tuple[JudicatorHarness, FakeExecutor, Batch]:
    """A batch with one failed task, whose results the next pass will collect."""
    world = JudicatorHarness(tmp_path, HookedStore)
    batch = world.judicator.create_batch(make_sweep(2, reduce=make_task_request(name="last")))
    machine = world.machine()
    world.work()
    one, two = machine.take(2)
    machine.finish(one)
    machine.finish(two, end=RUNTIME_ERROR)
    advance_one_second(world, machine)
    return world, machine, batch


def test_retry_during_result_collection_reduces_the_new_results(tmp_path: Path) -> None:
    world, machine, batch = batch_before_reduce(tmp_path)
    world.store.meanwhile = lambda: world.judicator.retry_batch(batch.id)
    world.run_completion_jobs()
    assert [t.name for t in run_all(world, machine)] == ["n=1", "last"]
    task_id = world.judicator.batch(batch.id).batch.reduce_task
    assert task_id is not None
    last = world.judicator.get(task_id).task
    assert last.spec.data is not None
    data = b"".join(world.blobs.read(last.spec.data.digest))
    lines = zipfile.ZipFile(io.BytesIO(data)).read("results.jsonl").splitlines()
    assert [json.loads(line)["status"] for line in lines] == ["success", "success"]


def test_nothing_runs_of_a_batch_that_is_cancelled_while_results_are_gathered(
    tmp_path: Path,
) -> None:
    world, machine, batch = batch_before_reduce(tmp_path)
    world.store.meanwhile = lambda: world.judicator.cancel_batch(batch.id)
    world.run_completion_jobs()
    assert run_all(world, machine) == []
    assert world.judicator.batch(batch.id).status is BatchStatus.CANCELLED


def test_retry_cancels_a_running_reduce_task(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(1, reduce=make_task_request()))
    machine = world.machine()
    world.work()
    machine.finish(*machine.take(), end=RUNTIME_ERROR)
    advance_one_second(world, machine)
    world.work()
    (running,) = machine.take()
    world.judicator.retry_batch(batch.id)
    world.work()
    assert world.status(running.task) is Status.CANCELLING


def test_reduce_attempts_are_limited_by_the_id_space(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(1, reduce=make_task_request()))
    machine = world.machine()
    run_all(world, machine)
    stored = world.store.batches([batch.id])[batch.id][0]
    many = msgspec.structs.replace(stored, reduce_round=MAX_ATTEMPTS_PER_INDEX - 1, done=None)
    many = msgspec.structs.replace(many, reduce_task=None)
    assert world.judicator.context.task_updater.update_batch(many)
    run_all(world, machine, end=RUNTIME_ERROR)
    last = world.judicator.batch(batch.id).batch.reduce_task
    assert last == batch_task_id(batch.id, (1 << 28) - 1, MAX_ATTEMPTS_PER_INDEX - 1)
    with pytest.raises(AlreadyDone):
        world.judicator.retry_batch(batch.id)


# -- assimilators ------------------------------------------------------------------------


class RecordingAssimilator:
    """Records its calls, and raises on the next ``raises`` of them."""

    def __init__(self) -> None:
        self.completions: list[TaskCompletion] = []
        self.raises = 0

    def check(self, options: Any) -> None:
        if "bad" in options:
            raise Invalid("no", field="assimilate.options")

    def assimilate(self, completion: TaskCompletion) -> None:
        self.completions.append(completion)
        if self.raises:
            self.raises -= 1
            raise RuntimeError("not now")


def test_assimilator_is_called_once_with_a_token(world: JudicatorHarness) -> None:
    notes = world.handlers["notes"] = RecordingAssimilator()
    world.new_judicator()
    assimilation = Assimilation(handler="notes", options={"a": "b"})
    task = world.add(assimilate=assimilation)
    machine = world.machine()
    world.work()
    assert notes.completions == []
    machine.finish(*machine.take(), end=make_result(b"said"))
    world.work()
    world.work()
    (ending,) = notes.completions
    assert (ending.token, ending.options) == (task.id, {"a": "b"})
    assert (ending.result["status"], ending.result["stdout"]) == ("success", "said")
    assert world.judicator.get(task.id).task.assimilate_state is Stage.DONE


def test_a_handler_that_raises_is_called_again_with_the_same_token(world: JudicatorHarness) -> None:
    notes = world.handlers["notes"] = RecordingAssimilator()
    world.new_judicator()
    notes.raises = 2
    world.add(assimilate=Assimilation(handler="notes"))
    other = world.add()
    machine = world.machine()
    machine.finish(*machine.take(2))
    for _ in range(20):
        world.pass_time(1, machine)
    assert len(notes.completions) == 3
    assert len({ending.token for ending in notes.completions}) == 1
    assert world.judicator.get(other.id).task.assimilate_state is Stage.DONE


def test_purging_loses_no_result_that_is_still_to_be_delivered(world: JudicatorHarness) -> None:
    notes = world.handlers["notes"] = RecordingAssimilator()
    world.new_judicator()
    notes.raises = 1000
    request = make_task_request(assimilate=Assimilation(handler="notes"))
    (task,) = world.judicator.add([request])
    batch = world.judicator.create_batch(make_sweep(1, template=request))
    run_all(world, world.machine())
    with pytest.raises(NotDone, match="would be lost"):
        world.judicator.purge(task.id)
    world.judicator.purge_batch(batch.id)
    world.pass_time(3)
    notes.raises = 0
    notes.completions.clear()
    world.pass_time(60)
    assert len(notes.completions) == 2
    world.judicator.purge(task.id)
    with pytest.raises(NotFound):
        world.judicator.batch(batch.id)


def test_tasks_whose_handlers_keep_raising_keep_no_others_waiting(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(assimilator, "READY_PAGE_SIZE", 3)
    notes = world.handlers["notes"] = RecordingAssimilator()
    good = world.handlers["good"] = RecordingAssimilator()
    world.new_judicator()
    notes.raises = 1000
    for _ in range(10):
        world.add(assimilate=Assimilation(handler="notes"))
    last = world.add(assimilate=Assimilation(handler="good"))
    machine = world.machine()
    machine.finish(*machine.take(11))
    world.pass_time(3, machine)
    assert [ending.token for ending in good.completions] == [last.id]


def test_crash_before_recording_assimilation_repeats_the_call(tmp_path: Path) -> None:
    world = JudicatorHarness(tmp_path)
    notes = world.handlers["notes"] = RecordingAssimilator()
    world.new_judicator()
    world.add(assimilate=Assimilation(handler="notes"))
    machine = world.machine()
    machine.finish(*machine.take())
    with refusing_task_updates(world):
        world.run_completion_jobs()
    world.new_judicator()
    world.work()
    assert len(notes.completions) == 2


def test_a_handler_refuses_options(world: JudicatorHarness) -> None:
    world.handlers["notes"] = RecordingAssimilator()
    world.new_judicator()
    with pytest.raises(Invalid):
        world.add(assimilate=Assimilation(handler="notes", options={"bad": ""}))


def test_append_writes_a_line_for_each_task(world: JudicatorHarness, tmp_path: Path) -> None:
    world.handlers["append"] = AppendAssimilator(tmp_path / "out")
    world.new_judicator()
    new = make_task_request(assimilate=Assimilation(handler="append"))
    batch = world.judicator.create_batch(make_sweep(3, template=new))
    named = Assimilation(handler="append", options={"file": "mine"})
    world.add(user=UserName("bob"), assimilate=named)
    run_all(world, world.machine())
    path = tmp_path / "out" / "alice" / f"{batch.id}.jsonl"
    lines = [json.loads(line) for line in path.read_bytes().splitlines()]
    assert [line["parameters"] for line in lines] == [{"n": n} for n in range(3)]
    assert len({line["token"] for line in lines}) == 3
    assert (tmp_path / "out" / "bob" / "mine.jsonl").exists()


def test_append_begins_a_new_line_behind_one_that_is_torn(tmp_path: Path) -> None:
    world = JudicatorHarness(tmp_path)
    world.handlers["append"] = AppendAssimilator(tmp_path / "out")
    world.new_judicator()
    machine = world.machine()
    path = tmp_path / "out" / "alice" / "tasks.jsonl"
    for _ in range(2):
        world.add(assimilate=Assimilation(handler="append"))
        machine.finish(*machine.take())
        world.work()
        with path.open("ab") as file:
            file.write(b'{"tok')
    first, torn, second, _ = path.read_bytes().split(b"\n")
    assert torn == b'{"tok'
    assert json.loads(first)["token"] < json.loads(second)["token"]


@pytest.mark.parametrize("options", [{"file": "../x"}, {"file": "a/b"}, {"path": "x"}])
def test_append_writes_nowhere_else(tmp_path: Path, options: dict[str, str]) -> None:
    with pytest.raises(Invalid):
        AppendAssimilator(tmp_path).check(options)


def test_the_lists_of_tasks_know_their_batch(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(3))
    world.add()
    world.work()
    page = world.judicator.search(TaskQuery(batch=batch.id, oldest_first=True))
    assert [item.parameters for item in page.items] == [{"n": n} for n in range(3)]
    assert page.total == 3


def test_stale_batch_write_is_rejected(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(3))
    stale = msgspec.structs.replace(batch, name="stale")
    world.work()
    assert not world.judicator.context.task_updater.update_batch(stale)


def test_explain_names_a_failing_assimilator(world: JudicatorHarness) -> None:
    notes = world.handlers["notes"] = RecordingAssimilator()
    world.new_judicator()
    notes.raises = 1
    task = world.add(assimilate=Assimilation(handler="notes"))
    machine = world.machine()
    machine.finish(*machine.take())
    world.work()
    assert "assimilator notes" in world.judicator.explain(task.id)
    world.pass_time(3, machine)
    assert "assimilator" not in world.judicator.explain(task.id)


def test_results_are_readable_after_their_files_expire(world: JudicatorHarness) -> None:
    batch = world.judicator.create_batch(make_sweep(2))
    long = make_result(b"x" * 20_000)
    run_all(world, world.machine(), end=long)
    line = json.loads(world.judicator.results(batch.id, "", 10).lines[0])
    assert len(line["stdout"]) == 20_000
    remove_old(world.blobs, [], 1e12, 0)  # as if no task referenced them any more
    lines = [json.loads(entry) for entry in world.judicator.results(batch.id, "", 10).lines]
    assert [(entry["status"], entry["stdout"], entry["stdout_error"]) for entry in lines] == [
        ("success", None, "missing")
    ] * 2

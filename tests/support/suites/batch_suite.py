"""Conformance tests for batches in ``ports.judicator``; part of ``JudicatorSuite``."""

from __future__ import annotations

import io
import json
import zipfile
from functools import partial
from typing import Any

import pytest

from accord.core.lifecycle.batch import BatchQuery, BatchSource, BatchStatus, NewBatch
from accord.core.lifecycle.status import Status, TaskQuery
from accord.core.model.errors import AlreadyDone, Invalid, KeyReused, NotDone, NotFound
from accord.core.model.ids import BatchId, UserName, index_and_attempt
from accord.core.model.parameters import ListAxis, RangeAxis, TableAxis
from accord.core.model.result import Result, StepResult, Verdict, inline_content
from accord.core.model.spec import Assimilation, Redundancy, Spec
from accord.ports.judicator import Judicator
from accord.ports.reports import AssignedReplica
from tests.support.clock import FakeClock
from tests.support.judicator_helpers import (
    UNKNOWN_TASK_ID,
    BackgroundCall,
    FakeExecutor,
    make_result,
    make_step,
    make_task_request,
)

UNKNOWN_BATCH_ID = BatchId(UNKNOWN_TASK_ID)
WAIT_SECONDS = 7.5
"""The long-poll timeout in these tests. The fake clock never reaches it."""


_IMPOSSIBLE_QUORUM = Redundancy(min_quorum=3, target_replicas=2)


def make_batch(source: BatchSource = BatchSource.LIST, **changes: Any) -> NewBatch:
    """A batch to create."""
    return NewBatch(**{"user": UserName("alice"), "source": source, **changes})


def make_sweep(count: int = 3, **changes: Any) -> NewBatch:
    """A template that is filled with the numbers from 0."""
    fields: dict[str, Any] = {
        "template": make_task_request(
            name="n={n}", execute=make_step(command=("/bin/echo", "{n}"))
        ),
        "axes": (RangeAxis(name="n", start=0, stop=count),),
    }
    return make_batch(BatchSource.TEMPLATE, **fields | changes)


def wait_for_assignments(machine: FakeExecutor, count: int) -> list[AssignedReplica]:
    assignments: list[AssignedReplica] = []
    while missing := count - len(assignments):
        assignments += BackgroundCall(partial(machine.poll, missing, WAIT_SECONDS)).result().assign
    return assignments


def wait_until_done(judicator: Judicator, batch_id: BatchId) -> Any:
    """Wait until the batch is done and return its view."""
    view = BackgroundCall(lambda: judicator.batch(batch_id, WAIT_SECONDS)).result()
    assert view.status.done
    return view


def result_lines(judicator: Judicator, batch_id: BatchId, limit: int = 100) -> list[dict[str, Any]]:
    """Return all result lines of a batch, parsed."""
    rows: list[dict[str, Any]] = []
    cursor: str | None = ""
    while cursor is not None:
        page = judicator.results(batch_id, cursor, limit)
        rows += map(json.loads, page.lines)
        cursor = page.next
    return rows


def create_closed_batch(judicator: Judicator, count: int = 3, **changes: Any) -> BatchId:
    """Create a closed batch of ``count`` tasks and return its id."""
    batch = judicator.create_batch(make_batch(**changes))
    judicator.extend_batch(
        batch.id, 0, [make_task_request(name=str(n)) for n in range(count)], True
    )
    return batch.id


class BatchSuite:
    # -- creating and extending ----------------------------------------------------------

    def test_tasks_of_a_list_are_added_closed_and_counted(self, judicator: Judicator) -> None:
        batch = judicator.create_batch(make_batch(name="mine", labels={"a": "b"}))
        assert judicator.batch(batch.id).status is BatchStatus.RECEIVING
        batch = judicator.extend_batch(
            batch.id, 0, [make_task_request(name="x"), make_task_request(name="y")], False
        )
        assert (batch.total, batch.closed) == (2, None)
        batch = judicator.extend_batch(batch.id, 2, [make_task_request(name="z")], True)
        assert batch.total == 3
        assert batch.closed is not None
        view = judicator.batch(batch.id)
        assert view.batch == batch
        assert view.counters.counts == {Status.PENDING: 3}
        assert view.status is BatchStatus.RUNNING
        assert "0 of 3" in view.explanation

    def test_batch_tasks_are_listed_by_index(self, judicator: Judicator) -> None:
        batch_id = create_closed_batch(judicator, 5)
        page = judicator.search(TaskQuery(batch=batch_id, oldest_first=True, limit=3))
        assert [item.name for item in page.items] == ["0", "1", "2"]
        assert (page.total, page.items[0].batch) == (5, batch_id)
        rest = judicator.search(TaskQuery(batch=batch_id, oldest_first=True, cursor=page.next))
        assert [index_and_attempt(item.id) for item in rest.items] == [(3, 0), (4, 0)]

    def test_a_repeated_addition_adds_nothing(self, judicator: Judicator) -> None:
        batch = judicator.create_batch(make_batch())
        tasks = [make_task_request(name=str(n)) for n in range(4)]
        judicator.extend_batch(batch.id, 0, tasks[:3], False)
        assert judicator.extend_batch(batch.id, 0, tasks, True).total == 4
        assert judicator.extend_batch(batch.id, 2, tasks[2:], True).total == 4
        assert judicator.batch(batch.id).counters.counts == {Status.PENDING: 4}

    def test_different_tasks_at_used_indexes_are_rejected(self, judicator: Judicator) -> None:
        batch_id = create_closed_batch(judicator, 2)
        with pytest.raises(KeyReused):
            judicator.extend_batch(batch_id, 0, [make_task_request(name="other")], True)

    def test_a_gap_is_refused(self, judicator: Judicator) -> None:
        batch = judicator.create_batch(make_batch())
        with pytest.raises(Invalid, match="next index is 0"):
            judicator.extend_batch(batch.id, 1, [make_task_request()], True)

    def test_index_minus_one_appends(self, judicator: Judicator) -> None:
        batch = judicator.create_batch(make_batch(stays_open=True))
        for name in ("x", "y"):
            judicator.extend_batch(batch.id, -1, [make_task_request(name=name)], False)
        assert judicator.extend_batch(batch.id, -1, [], True).total == 2
        assert judicator.extend_batch(batch.id, -1, [], True).closed is not None

    def test_a_closed_batch_takes_no_more(self, judicator: Judicator) -> None:
        batch_id = create_closed_batch(judicator)
        with pytest.raises(AlreadyDone, match="closed"):
            judicator.extend_batch(batch_id, -1, [make_task_request()], False)

    def test_all_tasks_of_a_call_are_added_or_none(self, judicator: Judicator) -> None:
        batch = judicator.create_batch(make_batch())
        with pytest.raises(Invalid) as refused:
            judicator.extend_batch(
                batch.id, 0, [make_task_request(), make_task_request(priority=500)], True
            )
        assert refused.value.fields["index"] == 1
        with pytest.raises(Invalid):
            judicator.extend_batch(batch.id, 0, [make_task_request()] * 101, True)
        with pytest.raises(Invalid, match="key"):
            judicator.extend_batch(batch.id, 0, [make_task_request(key="k")], True)
        with pytest.raises(Invalid, match="owner"):
            judicator.extend_batch(batch.id, 0, [make_task_request(user=UserName("bob"))], True)
        assert judicator.batch(batch.id).batch.total == 0

    def test_the_same_key_with_the_same_content_gives_the_same_batch(
        self, judicator: Judicator
    ) -> None:
        new = make_batch(key="k", fingerprint="f")
        first = judicator.create_batch(new)
        assert judicator.create_batch(new) == first
        with pytest.raises(KeyReused):
            judicator.create_batch(make_batch(key="k", fingerprint="other"))
        assert judicator.create_batch(make_batch(key="k", user=UserName("bob"))).id != first.id

    @pytest.mark.parametrize(
        ("new", "field"),
        [
            (make_batch(name="a\nb"), "name"),
            (make_batch(labels={"": "x"}), "labels"),
            (make_batch(key=""), "key"),
            (make_batch(BatchSource.TEMPLATE), "template"),
            (make_sweep(cushion=0), "cushion"),
            (make_sweep(0), "parameters.n"),
            (make_sweep(axes=(RangeAxis(name="n", start=0, stop=1, step=0),)), "parameters.n"),
            (make_sweep(axes=(ListAxis(name="n", values=()),)), "parameters.n"),
            (make_sweep(axes=(ListAxis(name="1", values=(1,)),)), "parameters"),
            (make_sweep(axes=(ListAxis(name="n", values=(1,)),) * 2), "parameters"),
            (make_sweep(200_000_000), "parameters"),
            (make_sweep(template=make_task_request(priority=500)), "priority"),
            (make_batch(reduce=make_task_request(data=inline_content(b""))), "reduce.data"),
            (make_batch(reduce=make_task_request(outputs=("../*",))), "outputs"),
            (
                make_sweep(template=make_task_request(redundancy=_IMPOSSIBLE_QUORUM)),
                "redundancy.min_quorum",
            ),
            (
                make_batch(reduce=make_task_request(redundancy=_IMPOSSIBLE_QUORUM)),
                "redundancy.min_quorum",
            ),
        ],
        ids=lambda value: value if isinstance(value, str) else "",
    )
    def test_invalid_batch_is_rejected_with_the_field(
        self, judicator: Judicator, new: NewBatch, field: str
    ) -> None:
        with pytest.raises(Invalid) as refused:
            judicator.create_batch(new)
        assert refused.value.fields["field"] == field
        assert judicator.batches(BatchQuery()).items == ()

    def test_unknown_assimilator_is_rejected(self, judicator: Judicator) -> None:
        with pytest.raises(Invalid, match="Choose one of: none"):
            judicator.add([make_task_request(assimilate=Assimilation(handler="nobody"))])

    # -- templates -----------------------------------------------------------------------

    def test_a_template_makes_a_task_of_each_combination(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        axes = (RangeAxis(name="n", start=0, stop=2), ListAxis(name="c", values=("a b", 0.5)))
        template = make_task_request(
            name="{n}{c}",
            execute=make_step(command="echo {n} ${n}", args=("{c}",), env={"X": "{n}"}),
        )

        batch = judicator.create_batch(make_sweep(template=template, axes=axes))
        assert (batch.total, batch.closed is None) == (4, False)

        assignments = sorted(wait_for_assignments(machine, 4), key=lambda a: a.task.id)
        assert [assignment.task.parameters for assignment in assignments] == [
            {"n": 0, "c": "a b"},
            {"n": 0, "c": 0.5},
            {"n": 1, "c": "a b"},
            {"n": 1, "c": 0.5},
        ]
        step = assignments[3].task.spec.execute
        assert (step.command, step.args, step.env) == ("echo 1 ${n}", ("0.5",), {"X": "1"})

        machine.finish(*assignments)
        assert wait_until_done(judicator, batch.id).counters.counts == {Status.SUCCESS: 4}

    def test_the_rows_of_a_table_vary_together(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        rows = TableAxis(names=("n", "m"), rows=inline_content(b'["1","x"]\n["2","y"]\n'), size=2)
        batch = judicator.create_batch(
            make_sweep(axes=(rows, RangeAxis(name="k", start=0, stop=2)))
        )
        assignments = sorted(wait_for_assignments(machine, 4), key=lambda a: a.task.id)
        assert [tuple(assignment.task.parameters.values()) for assignment in assignments] == [
            ("1", "x", 0),
            ("1", "x", 1),
            ("2", "y", 0),
            ("2", "y", 1),
        ]
        assert batch.total == 4

    def test_a_combination_that_gives_no_valid_task_fails_alone(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        template = make_task_request(outputs=("{p}",))
        axes = (ListAxis(name="p", values=("fine", "../bad")),)
        batch = judicator.create_batch(make_sweep(template=template, axes=axes))
        machine.finish(*wait_for_assignments(machine, 1))
        view = wait_until_done(judicator, batch.id)
        assert view.counters.counts == {Status.SUCCESS: 1, Status.FAILED: 1}
        (bad,) = judicator.search(TaskQuery(batch=batch.id, status=(Status.FAILED,))).items
        assert "outputs" in judicator.explain(bad.id)

    # -- the end -------------------------------------------------------------------------

    def test_a_batch_is_done_when_all_of_its_tasks_are(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        batch_id = create_closed_batch(judicator, 2)
        waiting = BackgroundCall(lambda: judicator.batch(batch_id, WAIT_SECONDS))
        machine.finish(*wait_for_assignments(machine, 2))
        view = waiting.result()
        assert view.status is BatchStatus.DONE
        assert view.batch.done is not None
        assert view.counters.counts == {Status.SUCCESS: 2}

    def test_an_open_batch_is_not_done(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        batch = judicator.create_batch(make_batch(stays_open=True))
        judicator.extend_batch(batch.id, 0, [make_task_request()], False)
        machine.finish(*wait_for_assignments(machine, 1))
        assert judicator.batch(batch.id).status is BatchStatus.RECEIVING
        judicator.extend_batch(batch.id, -1, [], True)
        assert wait_until_done(judicator, batch.id).status is BatchStatus.DONE

    def test_reduce_task_gets_the_results_as_its_data(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        reduce = make_task_request(name="sum up")
        batch = judicator.create_batch(make_sweep(2, reduce=reduce))

        assignments = sorted(wait_for_assignments(machine, 2), key=lambda a: a.task.id)
        output_files = {"out/a.txt": inline_content(b"kept")}
        machine.finish(assignments[0], end=make_result(b"zero\n", output_files=output_files))
        machine.finish(assignments[1], end=make_result(b"", verdict=Verdict.RUNTIME_ERROR))

        (reduce_run,) = wait_for_assignments(machine, 1)
        assert reduce_run.task.name == "sum up"
        assert reduce_run.task.reduces == batch.id
        assert judicator.batch(batch.id).status is BatchStatus.FINISHING

        archive = _read_data_archive(judicator, reduce_run.task.spec)
        rows = [json.loads(line) for line in archive.read("results.jsonl").splitlines()]
        assert [(line["index"], line["parameters"], line["status"]) for line in rows] == [
            (0, {"n": 0}, "success"),
            (1, {"n": 1}, "run_failed"),
        ]
        assert rows[0]["stdout"] == "zero\n"
        path = rows[0]["files"]["out/a.txt"]["path"]
        assert (path, archive.read(path)) == ("files/0/out/a.txt", b"kept")

        machine.finish(reduce_run)
        view = wait_until_done(judicator, batch.id)
        assert (view.batch.reduce_task, view.reduce_status) == (reduce_run.task.id, Status.SUCCESS)
        assert view.counters.counts == {Status.SUCCESS: 1, Status.RUN_FAILED: 1}
        (listed,) = judicator.batches(BatchQuery()).items
        assert (listed.reduce_status, listed.explanation) == (view.reduce_status, view.explanation)

    def test_batch_results_are_read_in_order(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        batch_id = create_closed_batch(judicator, 5)
        first = min(wait_for_assignments(machine, 5), key=lambda a: a.task.id)
        machine.finish(first, end=make_result(b"first"))
        rows = result_lines(judicator, batch_id, limit=2)
        assert [(line["index"], line["name"]) for line in rows] == [(n, str(n)) for n in range(5)]
        assert (rows[0]["stdout"], rows[0]["exit_code"]) == ("first", 0)
        assert rows[1]["status"] == "running"
        with pytest.raises(Invalid):
            judicator.results(batch_id, "nonsense", 2)

    def test_slowest_tasks_are_listed_first(self, judicator: Judicator, clock: FakeClock) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        batch_id = create_closed_batch(judicator, 3)
        jobs = wait_for_assignments(machine, 3)
        clock.advance(9)
        for seconds, assignment in zip((2.0, 9.0, 4.0), jobs, strict=True):
            machine.finish(assignment, end=_make_result_lasting(seconds))
        page = judicator.search(TaskQuery(batch=batch_id, slowest_first=True, limit=2))
        assert [item.wall_time for item in page.items] == [9.0, 4.0]
        with pytest.raises(Invalid):
            judicator.search(TaskQuery(slowest_first=True))

    # -- cancel, retry, purge ------------------------------------------------------------

    def test_cancelling_ends_all_of_its_tasks(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        batch = judicator.create_batch(make_sweep(4, cushion=2))
        (running,) = wait_for_assignments(machine, 1)
        view = judicator.cancel_batch(batch.id)
        assert view.status is BatchStatus.CANCELLING
        response = BackgroundCall(lambda: machine.poll(wait=WAIT_SECONDS)).result()
        assert response.cancel == ((running.task.id, 0),)
        machine.finish(running, killed=True)
        view = wait_until_done(judicator, batch.id)
        assert view.status is BatchStatus.CANCELLED
        assert set(view.counters.counts) == {Status.CANCELLED}
        assert judicator.cancel_batch(batch.id).status is BatchStatus.CANCELLED

    def test_a_done_batch_cannot_be_cancelled(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        batch_id = create_closed_batch(judicator, 1)
        machine.finish(*wait_for_assignments(machine, 1))
        wait_until_done(judicator, batch_id)
        with pytest.raises(AlreadyDone):
            judicator.cancel_batch(batch_id)

    def test_failed_task_is_retried_at_the_same_index(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        batch = judicator.create_batch(make_sweep(3, reduce=make_task_request()))
        assignments = sorted(wait_for_assignments(machine, 3), key=lambda a: a.task.id)
        machine.finish(assignments[0], assignments[2])
        machine.finish(assignments[1], end=make_result(verdict=Verdict.RUNTIME_ERROR))
        machine.finish(*wait_for_assignments(machine, 1))
        wait_until_done(judicator, batch.id)

        view = judicator.retry_batch(batch.id)
        assert view.status is BatchStatus.RUNNING
        (again,) = wait_for_assignments(machine, 1)
        assert (again.task.retry_of, again.task.parameters) == (assignments[1].task.id, {"n": 1})
        assert index_and_attempt(again.task.id) == (1, 1)

        machine.finish(again)
        (reduce_run,) = wait_for_assignments(machine, 1)
        assert reduce_run.task.reduces == batch.id
        machine.finish(reduce_run)

        view = wait_until_done(judicator, batch.id)
        assert view.counters.counts == {Status.SUCCESS: 3}
        assert [line["status"] for line in result_lines(judicator, batch.id)] == ["success"] * 3
        assert judicator.get(assignments[1].task.id).task.retried_by == again.task.id

    def test_a_retry_of_a_batch_without_failures_changes_nothing(
        self, judicator: Judicator
    ) -> None:
        batch_id = create_closed_batch(judicator, 1)
        before = judicator.batch(batch_id).batch
        assert judicator.retry_batch(batch_id).batch == before

    def test_retry_resumes_a_cancelled_sweep(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        batch = judicator.create_batch(make_sweep(6, cushion=2))
        judicator.cancel_batch(batch.id)
        wait_until_done(judicator, batch.id)
        judicator.retry_batch(batch.id)
        machine.finish(*wait_for_assignments(machine, 6))
        assert wait_until_done(judicator, batch.id).counters.counts == {Status.SUCCESS: 6}

    def test_a_done_batch_is_purged_with_its_tasks(self, judicator: Judicator) -> None:
        machine = FakeExecutor(judicator)
        machine.hello()
        batch_id = create_closed_batch(judicator, 2)
        with pytest.raises(NotDone):
            judicator.purge_batch(batch_id)
        machine.finish(*wait_for_assignments(machine, 2))
        wait_until_done(judicator, batch_id)
        judicator.purge_batch(batch_id)
        with pytest.raises(NotFound):
            judicator.batch(batch_id)
        assert judicator.batches(BatchQuery()).items == ()

    # -- lists ---------------------------------------------------------------------------

    def test_batches_are_paginated_newest_first(self, judicator: Judicator) -> None:
        batch_ids = [judicator.create_batch(make_batch(name=f"b{n}")).id for n in range(3)]
        page = judicator.batches(BatchQuery(limit=2))
        assert [view.batch.id for view in page.items] == batch_ids[:0:-1]
        rest = judicator.batches(BatchQuery(limit=2, cursor=page.next))
        assert ([view.batch.id for view in rest.items], rest.next) == (batch_ids[:1], None)
        matches = judicator.batches(BatchQuery(search="B1"))
        assert [view.batch.name for view in matches.items] == ["b1"]
        for query in (BatchQuery(limit=0), BatchQuery(cursor="x")):
            with pytest.raises(Invalid):
                judicator.batches(query)

    def test_unknown_batch_id_raises_not_found(self, judicator: Judicator) -> None:
        for call in (
            lambda: judicator.batch(UNKNOWN_BATCH_ID),
            lambda: judicator.batch(UNKNOWN_BATCH_ID, WAIT_SECONDS),
            lambda: judicator.extend_batch(UNKNOWN_BATCH_ID, 0, [make_task_request()], True),
            lambda: judicator.cancel_batch(UNKNOWN_BATCH_ID),
            lambda: judicator.retry_batch(UNKNOWN_BATCH_ID),
            lambda: judicator.purge_batch(UNKNOWN_BATCH_ID),
            lambda: judicator.results(UNKNOWN_BATCH_ID, "", 10),
        ):
            with pytest.raises(NotFound):
                call()


def _make_result_lasting(seconds: float) -> Result:
    return Result(verdict=Verdict.OK, execute=StepResult(exit_code=0, wall_time=seconds))


def _read_data_archive(judicator: Judicator, spec: Spec) -> zipfile.ZipFile:
    blob = spec.data
    assert blob is not None
    data = b""
    while chunk := judicator.read_blob(blob.digest, len(data), 1 << 20):
        data += chunk
    assert len(data) == blob.size
    return zipfile.ZipFile(io.BytesIO(data))

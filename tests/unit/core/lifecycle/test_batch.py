"""Batches: the next step, the status, task ids and parameter templates."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from accord.core.lifecycle.batch import (
    ALWAYS_DUE,
    Batch,
    BatchCounters,
    BatchSource,
    BatchStatus,
    BatchStep,
    BatchView,
    batch_expires_at,
    due_thresholds,
    explain_batch,
    next_step,
    status_of_batch,
)
from accord.core.lifecycle.status import Status
from accord.core.model.errors import Invalid
from accord.core.model.ids import (
    MAX_ATTEMPTS_PER_INDEX,
    MAX_BATCH_INDEXES,
    BatchId,
    TaskId,
    UserName,
    batch_task_id,
    index_and_attempt,
)
from accord.core.model.parameters import (
    Axis,
    ListAxis,
    RangeAxis,
    Substituter,
    TableAxis,
    check_axes,
    fill_template,
    grid_size,
    parameters_at,
)
from accord.core.model.result import inline_content
from accord.core.model.spec import Assimilation, Source
from tests.support.judicator_helpers import make_step, make_task_request

BATCH = BatchId("01ARZ3NDEKTSV4RRFFQ69G5FAV")


def make_batch(**changes):
    fields: dict[str, Any] = {
        "id": BATCH,
        "user": UserName("alice"),
        "source": BatchSource.LIST,
        "created": 1.0,
        "closed": 1.0,
        "total": 3,
        "generated": 3,
    }
    return Batch(**fields | changes)


def counters(**counts):
    return BatchCounters(counts={Status(k): n for k, n in counts.items()})


REDUCE_TASK = make_task_request()

STEPS = [
    (make_batch(), counters(pending=1, success=2), False, BatchStep.NOTHING, BatchStatus.RUNNING),
    (make_batch(), counters(success=3), False, BatchStep.MARK_DONE, BatchStatus.RUNNING),
    (make_batch(), counters(), False, BatchStep.MARK_DONE, BatchStatus.RUNNING),
    (make_batch(closed=None), counters(success=3), False, BatchStep.NOTHING, BatchStatus.RECEIVING),
    (
        make_batch(reduce=REDUCE_TASK),
        counters(success=3),
        False,
        BatchStep.REDUCE,
        BatchStatus.FINISHING,
    ),
    (
        make_batch(reduce=REDUCE_TASK, reduce_task=TaskId("t")),
        counters(success=3),
        False,
        BatchStep.NOTHING,
        BatchStatus.FINISHING,
    ),
    (
        make_batch(reduce=REDUCE_TASK, reduce_task=TaskId("t")),
        counters(success=3),
        True,
        BatchStep.MARK_DONE,
        BatchStatus.FINISHING,
    ),
    (make_batch(done=2.0), counters(success=3), False, BatchStep.NOTHING, BatchStatus.DONE),
    (
        make_batch(total=9, cushion=4),
        counters(pending=2, running=1),
        False,
        BatchStep.GENERATE,
        BatchStatus.RUNNING,
    ),
    (
        make_batch(total=9, cushion=4),
        counters(pending=2, retrying=1),
        False,
        BatchStep.NOTHING,
        BatchStatus.RUNNING,
    ),
    (make_batch(total=9), counters(success=3), False, BatchStep.GENERATE, BatchStatus.RUNNING),
    (
        make_batch(cancel_requested_at=2.0, total=9),
        counters(cancelling=1),
        False,
        BatchStep.CANCEL,
        BatchStatus.CANCELLING,
    ),
    (
        make_batch(cancel_requested_at=2.0, total=9),
        counters(cancelled=3),
        False,
        BatchStep.MARK_DONE,
        BatchStatus.CANCELLING,
    ),
    (
        make_batch(cancel_requested_at=2.0, reduce=REDUCE_TASK, reduce_task=TaskId("t")),
        counters(success=3),
        False,
        BatchStep.CANCEL,
        BatchStatus.CANCELLING,
    ),
    (
        make_batch(cancel_requested_at=2.0, done=3.0),
        counters(cancelled=3),
        False,
        BatchStep.NOTHING,
        BatchStatus.CANCELLED,
    ),
    (make_batch(retry_before=2.0), counters(failed=3), False, BatchStep.RETRY, BatchStatus.RUNNING),
    (make_batch(done=2.0, purging=True), counters(), False, BatchStep.PURGE, BatchStatus.DONE),
]


@pytest.mark.parametrize(("batch", "counts", "finished", "step", "status"), STEPS)
def test_next_step_and_status(batch, counts, finished, step, status):
    assert next_step(batch, counts, reduce_done=finished) is step
    assert status_of_batch(batch, counts) is status


@pytest.mark.parametrize(("batch", "counts", "finished", "step", "status"), STEPS)
def test_marks_select_every_batch_with_a_due_step(batch, counts, finished, step, status):
    marks = due_thresholds(batch)
    selected = counts.open <= marks.open or counts.pending <= marks.pending
    assert selected or step is BatchStep.NOTHING


def test_batch_waiting_only_for_its_tasks_is_not_selected():
    assert due_thresholds(make_batch()).open == 0
    assert due_thresholds(make_batch(closed=None)).open < 0
    assert due_thresholds(make_batch(done=2.0)).open < 0
    assert due_thresholds(make_batch(cancel_requested_at=2.0)).open == ALWAYS_DUE


@given(st.integers(0, MAX_BATCH_INDEXES - 1), st.integers(0, MAX_ATTEMPTS_PER_INDEX - 1))
def test_index_and_attempt_round_trip_through_the_id(index, attempt):
    id_ = batch_task_id(BATCH, index, attempt)
    assert index_and_attempt(id_) == (index, attempt)
    assert len(id_) == 26
    assert id_[:19] == BATCH[:19]


@given(st.lists(st.tuples(st.integers(0, 999), st.integers(0, 9)), min_size=2))
def test_ids_sort_by_index_then_attempt(places):
    assert [
        index_and_attempt(i) for i in sorted(batch_task_id(BATCH, *p) for p in places)
    ] == sorted(places)


axes = st.lists(
    st.one_of(
        st.builds(
            lambda start, size, step: (start, start + size * step, step),
            st.integers(-5, 5),
            st.integers(1, 4),
            st.sampled_from([1, 2, -3, 0.25]),
        ),
        st.lists(st.sampled_from(["a", "b", 1.5, True]), min_size=1, max_size=3),
    ),
    max_size=3,
)


@given(axes)
def test_a_grid_is_the_product_of_its_axes_last_one_fastest(described):
    grid_axes: list[Axis] = []
    expected: list[dict[str, Any]] = [{}]
    for number, axis in enumerate(described):
        name = f"p{number}"
        if isinstance(axis, tuple):
            start, stop, step = axis
            grid_axes.append(RangeAxis(name=name, start=start, stop=stop, step=step))
            values = [start + i * step for i in range(round((stop - start) / step))]
        else:
            grid_axes.append(ListAxis(name=name, values=tuple(axis)))
            values = axis
        expected = [{**row, name: value} for row in expected for value in values]
    check_axes(grid_axes)
    assert grid_size(grid_axes) == len(expected)
    assert [parameters_at(grid_axes, n) for n in range(len(expected))] == expected


@pytest.mark.parametrize(
    ("text", "filled"),
    [
        ("{n}", "5"),
        ("{n}{n}", "55"),
        ("${n}", "${n}"),
        ("{{n}}", "{n}"),
        ("{m} {} { n }", "{m} {} { n }"),
        ('{"n": {n}}', '{"n": 5}'),
        ("{c}", "{n}"),
    ],
)
def test_a_placeholder_is_filled_once(text, filled):
    assert Substituter({"n": 5, "c": "{n}"})(text) == filled


def test_placeholders_are_filled_in_every_supported_field():
    step = make_step(
        command=("{n}", "x"), args=("{n}",), env={"K": "{n}"}, stdin=inline_content(b"{n}\xff")
    )
    template = make_task_request(
        name="{n}",
        labels={"l": "{n}"},
        execute=step,
        compile=make_step(command="make {n}"),
        source=Source(files={"{n}.txt": inline_content(b"{n}")}),
        outputs=("{n}/*",),
    )

    filled = fill_template(template, {"n": "v"})
    spec = filled.spec

    assert (filled.name, filled.labels, spec.outputs) == ("v", {"l": "v"}, ("v/*",))
    assert spec.execute.command == ("v", "x")
    assert (spec.execute.args, spec.execute.env) == (("v",), {"K": "v"})
    assert spec.execute.stdin == inline_content(b"v\xff")
    assert spec.compile
    assert spec.compile.command == "make v"
    assert spec.source
    assert spec.source.files == {"v.txt": inline_content(b"{n}")}


def test_file_name_collision_after_filling_is_rejected():
    template = make_task_request(
        source=Source(files={"{n}": inline_content(b"a"), "x": inline_content(b"b")})
    )
    with pytest.raises(Invalid):
        fill_template(template, {"n": "x"})


def test_table_must_be_the_first_axis():
    rows = TableAxis(names=("a",), rows=inline_content(b'["1"]\n'), size=1)
    check_axes([rows, ListAxis(name="b", values=(1,))])
    with pytest.raises(Invalid):
        check_axes([ListAxis(name="b", values=(1,)), rows])


def test_counters_add_up():
    totals = BatchCounters().with_deltas({Status.PENDING: 3}, 0, 5.0)
    totals = totals.with_deltas({Status.PENDING: -2, Status.SUCCESS: 2}, 2, 15.0)
    totals = totals.with_deltas({Status.PENDING: -1, Status.FAILED: 1}, 1, 25.0)
    assert totals.counts == {Status.SUCCESS: 2, Status.FAILED: 1}
    assert (totals.open, totals.pending, totals.done) == (0, 0, 3)
    assert totals.ended == {1: 2, 2: 1}
    assert totals.throughput(30.0) == 3 / 20
    assert totals.throughput(1000.0) == 0.0
    later = totals.with_deltas({}, 1, 10_000.0)
    assert later.ended == {1000: 1}


def test_a_batch_says_how_its_tasks_failed_most_frequent_first() -> None:
    counts: dict[str, int] = {Status.SUCCESS: 1, Status.FAILED: 2, Status.RUN_FAILED: 1700}
    batch = Batch(id=BATCH, user=UserName("ada"), source=BatchSource.LIST, created=0.0, total=1703)
    view = BatchView(
        batch=batch, counters=BatchCounters(counts=counts), status=BatchStatus.DONE, now=9.0
    )
    assert "1,702 did not (1,700 runtime error, 2 failed)" in explain_batch(view)


def test_filled_template_must_respect_the_task_size_limit() -> None:
    few_bytes = make_task_request(execute=make_step(args=("{x}" * 200,)))
    assert fill_template(few_bytes, {"x": "y" * 600}).spec.execute.args == ("y" * 120_000,)
    with pytest.raises(Invalid, match="128 KiB"):
        fill_template(few_bytes, {"x": "y" * 1000})


def test_a_template_has_a_bounded_number_of_parameters() -> None:
    names = tuple(f"p{n}" for n in range(64))
    check_axes([TableAxis(names=names, rows=inline_content(b""), size=1)])
    with pytest.raises(Invalid, match="65 parameters"):
        check_axes([TableAxis(names=(*names, "more"), rows=inline_content(b""), size=1)])


@pytest.mark.parametrize(
    ("fields", "expires_at"),
    [
        ({"has_dependents": True}, None),
        ({"on_finish": Assimilation(handler="webhook")}, None),
        ({"on_finish": Assimilation(handler="webhook"), "on_finish_notified": True}, 15.0),
    ],
)
def test_batch_expires_only_after_its_notifications(fields, expires_at):
    assert batch_expires_at(make_batch(done=10.0, ttl=5.0, **fields)) == expires_at

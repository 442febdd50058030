"""Parses a request into a NewBatch: a list of tasks, or a template with parameters.

Everything is validated before anything is sent to a judicator, including a template's first and last
tasks.

An *axis* is one parameter with its values, or a table of parameters that vary together.
"""

from __future__ import annotations

import hashlib
import io
import itertools
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from functools import partial
from types import MappingProxyType
from typing import IO, Annotated, Any, cast

import msgspec

from accord.client.files.tables import Row, Table, read_table
from accord.client.files.text import BadText, read_lines
from accord.config import Settings
from accord.core.grading.case_pack import unpack_inline_cases
from accord.core.lifecycle.admission import MAX_CUSHION, check_batch, check_task
from accord.core.lifecycle.batch import DEFAULT_CUSHION, BatchSource, NewBatch
from accord.core.model.errors import Invalid, TooLarge
from accord.core.model.ids import UserName
from accord.core.model.parameters import (
    MAX_PARAMETERS,
    Axis,
    ListAxis,
    RangeAxis,
    TableAxis,
    are_parameter_names,
    check_axes,
    fill_template,
    find_plain_parameters,
    format_value,
    grid_size,
    parameters_at,
    placeholder_names,
)
from accord.core.model.result import EMPTY_CONTENT, Content
from accord.core.model.serialization import check_constraints, constraint, encode
from accord.core.model.shell_values import check_plain
from accord.core.model.spec import (
    MAX_INLINE_CASES,
    YEAR_SECONDS,
    Assimilation,
    Labels,
    Name,
    Spec,
    Ttl,
    contents_in,
)
from accord.core.model.task import MAX_INLINE_STREAM_BYTES, NewTask, Scalar
from accord.core.model.units import format_size
from accord.gateway.api.intake.contents import ContentLoader, PendingBlobs
from accord.gateway.api.intake.conversion import convert_document, reject_content
from accord.gateway.api.intake.short_form import webhook_assimilation
from accord.gateway.api.intake.task import TaskParser
from accord.gateway.api.intake.uploaded_cases import UploadedCases, has_uploaded_cases
from accord.gateway.http.errors import call_with_field_prefix, with_field_prefix
from accord.gateway.http.fairness import run_in_thread, yield_to_others

_TEMPLATED_FIELDS = ("stdin", "text", "expected")
"""The contents in which placeholders are substituted."""
_MAX_PLACEHOLDER_BYTES = 70
MAX_TASKS_PER_LIST = 10_000
"""The most tasks in a batch that is sent as JSON. A JSON list is held in memory whole. Larger
batches are sent as NDJSON.
"""
_MAX_EXPANDED_LIST_BYTES = 32 << 20
"""The size limit for a list's tasks with uploaded test cases, which may be far larger than the request."""
MAX_TASKS_PER_TEMPLATE = 100_000_000
_MAX_LISTED_VALUES_BYTES = 64 * 1024
"""The size limit for all listed parameter values together, because they are stored in the batch's
document.
"""

TaskDocument = Annotated[
    dict[str, Any],
    msgspec.Meta(extra_json_schema={"$ref": "#/components/schemas/Submission"}),
]
"""A task as submitted, before ``TaskParser`` parses it."""


_AfterField = Annotated[
    object,
    msgspec.Meta(extra_json_schema={"$ref": "#/components/schemas/Submission/properties/after"}),
]


class AxisIn(msgspec.Struct, frozen=True, kw_only=True):
    """The values of one parameter."""

    range: Annotated[tuple[int | float, ...] | None, constraint(minItems=2, maxItems=3)] = None
    """Start, stop (exclusive) and an optional step."""
    list: tuple[Scalar, ...] | None = None
    """The values, in order."""


class BatchFields(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of a batch as a whole."""

    name: Name = ""
    """A display name."""
    labels: Labels = {}
    """Key-value pairs to search by."""
    reduce: TaskDocument | None = None
    """The reduce task, which runs on the results once all other tasks are done."""
    open: bool = False
    """True if more tasks will be added."""
    idle_timeout: Annotated[float | None, constraint(minimum=1, maximum=YEAR_SECONDS)] = None
    """Close an open batch once nothing, not even an empty list, was added for this many seconds."""
    assimilate: str | Assimilation | None = None
    """The default handler, such as a webhook, that receives the result of each of the batch's tasks."""
    after: _AfterField | None = None
    """The default dependencies for the batch's tasks, written as in a task."""
    on_finish: str | None = None
    """A webhook URL, called when the batch is done."""
    ttl: Ttl = None
    """The batch and its tasks are deleted this many seconds after it is done or cancelled."""


class UploadedText(msgspec.Struct, frozen=True, kw_only=True):
    """Text that was uploaded as a blob."""

    sha256: str
    """The blob's SHA-256."""


class BatchIn(BatchFields, frozen=True, kw_only=True):
    """A batch as it is submitted: a list of tasks, or a template with its parameters."""

    tasks: Annotated[tuple[TaskDocument, ...] | None, constraint(maxItems=MAX_TASKS_PER_LIST)] = (
        None
    )
    """All tasks of the batch."""
    template: TaskDocument | None = None
    """A task in which {name} is replaced by a parameter's value."""
    parameters: Annotated[Mapping[str, AxisIn], constraint(maxProperties=MAX_PARAMETERS)] = {}
    """One task is generated for each combination of values. The last parameter varies fastest."""
    csv: str | UploadedText | None = None
    """A table of parameters that vary together, with a header. Upload a large one first, as a blob."""
    cushion: Annotated[int | None, constraint(minimum=1, maximum=MAX_CUSHION)] = None
    """How many of the template's tasks are created in advance and kept waiting for an executor."""


class TasksIn(msgspec.Struct, frozen=True, kw_only=True):
    """Tasks that are added to an open batch."""

    tasks: Annotated[tuple[TaskDocument, ...], constraint(maxItems=MAX_TASKS_PER_LIST)]
    """The tasks, in order."""


def parse_batch_document[T: msgspec.Struct](document: object, type_: type[T]) -> T:
    """Convert a batch document to ``type_``, leaving its tasks unparsed. Raises Invalid."""
    if not isinstance(document, dict):
        raise Invalid('A batch is a JSON object. Send one, such as {"tasks": [...]}.')
    parsed = convert_document(document, type_, reject_content)
    check_constraints(parsed)
    return parsed


def task_defaults(head: BatchFields) -> dict[str, Any]:
    """Return the batch's fields that are defaults for its tasks."""
    defaults = {"assimilate": head.assimilate, "after": head.after}
    return {name: value for name, value in defaults.items() if value is not None}


class BatchParser:
    """Parses and validates the batch of one request. Large contents are queued in ``blobs``."""

    def __init__(
        self,
        settings: Settings,
        blobs: PendingBlobs,
        user: UserName,
        defaults: Mapping[str, Any] = MappingProxyType({}),
        *,
        admin: bool,
        uploaded_cases: UploadedCases,
    ) -> None:
        self._user = user
        self._settings = settings
        self.blobs = blobs
        make_parser = partial(
            TaskParser, settings, blobs, user, admin=admin, uploaded_cases=uploaded_cases
        )
        self._task_parser = make_parser(defaults)
        self.parse_task: Callable[[object], NewTask] = self._task_parser.parse
        """Parses one task of a list or stream."""
        self._parse_without_defaults = make_parser().parse

    def parse_tasks(self, documents: Sequence[object]) -> list[NewTask]:
        """Parse a list of tasks. Raises Invalid with the index in the field path."""
        tasks = []
        expanded_bytes = 0
        for index, document in enumerate(documents):
            tasks.append(
                call_with_field_prefix(f"tasks.{index}", partial(self.parse_task, document))
            )
            if has_uploaded_cases(document):
                expanded_bytes += len(encode(tasks[-1]))
            if expanded_bytes > _MAX_EXPANDED_LIST_BYTES:
                raise TooLarge(
                    f"With their cases, the tasks exceed {format_size(_MAX_EXPANDED_LIST_BYTES)}. "
                    "Send them as NDJSON, one task per line.",
                    field="tasks",
                )
            yield_to_others()
        return tasks

    def build_batch(
        self, head: BatchFields, source: BatchSource, key: str | None, fingerprint: str
    ) -> NewBatch:
        """Build a batch without its tasks. The reduce task is validated, but its blobs are not sent.

        Raises Invalid.
        """
        new_batch = NewBatch(
            user=self._user,
            source=source,
            name=head.name,
            labels=head.labels,
            key=key,
            fingerprint=fingerprint,
            reduce=self._parse_reduce_task(head.reduce) if head.reduce else None,
            stays_open=head.open,
            idle_timeout=head.idle_timeout,
            ttl=head.ttl,
            on_finish=webhook_assimilation(head.on_finish) if head.on_finish else None,
        )
        check_batch(new_batch)
        return new_batch

    def build_sweep(self, batch_in: BatchIn, key: str | None, fingerprint: str) -> NewBatch:
        """Build a template batch and upload all of its blobs. Raises Invalid, or the upload's errors."""
        with self._open_table(batch_in.csv) if batch_in.csv is not None else nullcontext() as table:
            axes = _parse_axes(batch_in, table)
            template = self._parse_template(batch_in.template or {}, axes, table)
            new_batch = self.build_batch(batch_in, BatchSource.TEMPLATE, key, fingerprint)
            self.blobs.send([task for task in (template, new_batch.reduce) if task])
            return msgspec.structs.replace(
                new_batch,
                template=template,
                axes=self._upload_table(axes, table),
                cushion=batch_in.cushion or DEFAULT_CUSHION,
            )

    @contextmanager
    def _open_table(self, csv_field: str | UploadedText) -> Iterator[CsvTable]:
        if isinstance(csv_field, str):
            text: IO[bytes] = io.BytesIO(csv_field.encode())
        else:
            max_bytes = self._settings.gateway.max_body_bytes
            text = self.blobs.download(
                self.blobs.resolve_digest(csv_field.sha256, "csv"), max_bytes, "csv"
            )
        with text, open_table(text) as table:
            yield table

    def _parse_template(
        self, document: Mapping[str, Any], axes: Sequence[Axis], table: CsvTable | None
    ) -> NewTask:
        template = call_with_field_prefix(
            "template", lambda: self._task_parser.parse_template(document)
        )
        # Decode the test cases, so that their placeholders can be filled in when the tasks are
        # generated.
        template = msgspec.structs.replace(template, spec=unpack_inline_cases(template.spec))
        self._check_no_placeholders_in_blobs(template.spec, axes)
        run_in_thread(partial(_check_shell_values, template.spec, axes, table))
        self._check_first_and_last(template, axes, table)
        return template

    def _check_no_placeholders_in_blobs(self, spec: Spec, axes: Sequence[Axis]) -> None:
        """Raise Invalid if a blob has placeholders. All tasks share a blob, so they could not be
        substituted.
        """
        names = {name for axis in axes for name in axis.names}
        pack = spec.case_pack and spec.case_pack.content
        if pack and not run_in_thread(lambda: names.isdisjoint(self._placeholder_names(pack))):
            raise Invalid(
                f"More than {MAX_INLINE_CASES} cases cannot have placeholders, because they are the "
                "same for all tasks. Write the placeholders into args, or send the tasks as a list "
                "or stream.",
                field="template.cases",
            )

        for field, content in contents_in(spec):
            if content.inline is not None or field.rpartition(".")[2] not in _TEMPLATED_FIELDS:
                continue
            text = self.blobs.read_unsent(content).decode("utf-8", "replace")
            if not run_in_thread(lambda text=text: names.isdisjoint(placeholder_names(text))):  # type: ignore[misc]  # binds the loop variable
                raise Invalid(
                    f"A {field} with placeholders is limited to {format_size(MAX_INLINE_STREAM_BYTES)}, and "
                    "shares the inline size limit with the sources. Shorten it, or send large "
                    "sources as a zip.",
                    field=f"template.{field}",
                )

    def _placeholder_names(self, content: Content) -> Iterator[str]:
        """Yield the placeholder names in a blob, reading it in chunks because it may not fit in memory."""
        overlap = b""
        for chunk in self.blobs.read(content):
            yield from placeholder_names((overlap + chunk).decode("latin-1"))
            overlap = chunk[-_MAX_PLACEHOLDER_BYTES:]

    def _check_first_and_last(
        self, template: NewTask, axes: Sequence[Axis], table: CsvTable | None
    ) -> None:
        """Validate a template's first and last tasks. Raises Invalid with their parameter values."""
        rows_by_index = {
            0: table.first_row if table else [],
            grid_size(axes) - 1: table.last_row if table else [],
        }
        policy = self._settings.policy
        for index, row in rows_by_index.items():
            values = parameters_at(axes, index, row)
            try:
                task = fill_template(template, values)
                check_task(task, self._settings.caps, network=policy.network_allowed)
            except Invalid as error:
                template_error = with_field_prefix(error, "template")
                template_error.message += f" (With {_format_values(values)}.)"
                raise template_error from error

    def _upload_table(self, axes: tuple[Axis, ...], table: CsvTable | None) -> tuple[Axis, ...]:
        """Upload the CSV rows, if any, and return the axes with a reference to that content."""
        if table is None:
            return axes
        rows = ContentLoader(self.blobs, self._settings.sandbox).load_stream(table.lines)
        self.blobs.send_contents([rows])
        return (TableAxis(names=table.names, rows=rows, size=table.row_count), *axes[1:])

    def _parse_reduce_task(self, task: Mapping[str, Any]) -> NewTask:
        if task.get("data") is not None:
            raise Invalid(
                "A reduce task gets the results of the batch in data/. Remove data.",
                field="reduce.data",
            )
        return call_with_field_prefix("reduce", lambda: self._parse_without_defaults(task))


def check_list_or_template(batch_in: BatchIn) -> None:
    """Raise Invalid unless the batch is either a list or a template, with only the fields of that kind."""
    if (batch_in.tasks is None) == (batch_in.template is None):
        raise Invalid("Send either a list of tasks or a template.", field="tasks")
    if batch_in.template is not None and batch_in.open:
        raise Invalid(
            "A batch from a template cannot stay open. Remove open.",
            field="open",
        )
    if batch_in.tasks is None:
        return
    for name in ("parameters", "csv", "cushion"):
        if getattr(batch_in, name):
            raise Invalid(f"{name} goes with a template, not with a list of tasks.", field=name)
    if not batch_in.tasks and not batch_in.open:
        raise no_tasks_error()


def no_tasks_error() -> Invalid:
    return Invalid("There are no tasks. Send at least one task, or open=true.", field="tasks")


def fingerprint_of(document: object) -> str:
    """Return a document's SHA-256, ignoring formatting and key order, except for the order of parameters."""
    if isinstance(document, dict) and isinstance(document.get("parameters"), dict):
        document = {**document, "parameters": list(document["parameters"].items())}
    return hashlib.sha256(msgspec.json.encode(document, order="sorted")).hexdigest()


# -- parameters ------------------------------------------------------------------------------


def _check_shell_values(spec: Spec, axes: Sequence[Axis], table: CsvTable | None) -> None:
    """Raise Invalid if any value of the sweep would become shell code. A range has only numbers."""
    names = find_plain_parameters(spec, (name for axis in axes for name in axis.names))

    def check_values() -> None:
        for axis in axes:
            if isinstance(axis, ListAxis) and axis.name in names:
                for value in axis.values:
                    check_plain(f"{{{axis.name}}}", format_value(value))

        if table is not None and not names.isdisjoint(table.names):
            for line in table.lines:
                for name, cell in zip(table.names, msgspec.json.decode(line), strict=True):
                    if name in names:
                        check_plain(f"{{{name}}}", cell)
            table.lines.seek(0)

    call_with_field_prefix("template", check_values)


def _parse_axes(batch_in: BatchIn, table: CsvTable | None) -> tuple[Axis, ...]:
    """Return the validated axes. A table's rows are left empty until they are uploaded."""
    axes = [_parse_axis(name, axis) for name, axis in batch_in.parameters.items()]
    if table is not None:
        axes.insert(0, TableAxis(names=table.names, rows=EMPTY_CONTENT, size=table.row_count))
    check_axes(axes)
    _check_listed_values(axes)
    if grid_size(axes) > MAX_TASKS_PER_TEMPLATE:
        raise Invalid(
            f"These parameters make more than {MAX_TASKS_PER_TEMPLATE:,} tasks. Split "
            "them into several batches.",
            field="parameters",
        )
    return tuple(axes)


def _parse_axis(name: str, axis: AxisIn) -> Axis:
    if (axis.range is None) == (axis.list is None):
        raise Invalid(
            f"Give the values of {name[:80]} either as a range or as a list.",
            field=f"parameters.{name[:80]}",
        )
    if axis.range is not None:
        start, stop, *step = axis.range
        return RangeAxis(name=name, start=start, stop=stop, step=step[0] if step else 1)
    return ListAxis(name=name, values=tuple(axis.list or ()))


def _check_listed_values(axes: Sequence[Axis]) -> None:
    for axis in axes:
        if isinstance(axis, ListAxis) and any("\0" in format_value(value) for value in axis.values):
            field = f"parameters.{axis.name}.list"
            raise Invalid(f"{field} must not hold a NUL character.", field=field)
    size = sum(
        len(format_value(value).encode()) + 1
        for axis in axes
        if isinstance(axis, ListAxis)
        for value in axis.values
    )
    if size > _MAX_LISTED_VALUES_BYTES:
        raise Invalid(
            f"The listed values exceed {format_size(_MAX_LISTED_VALUES_BYTES)} in total. Send them as csv.",
            field="parameters",
        )


def _format_values(values: dict[str, Scalar]) -> str:
    return ", ".join(f"{name}={format_value(value)[:40]}" for name, value in values.items())[:200]


# -- CSV tables------------------------------------------------------------------------------

_TABLE_NAME = "The csv"
_SPOOL_MEMORY_BYTES = 1 << 20
_MAX_ROW_CHARS = 64 * 1024
"""The maximum length of a CSV row. A row's values are stored in every task that is generated from it."""
_MAX_LINE_CHARS = 1 << 20
"""No valid row needs a longer line, and parsing one would block other requests."""
_ROWS_PER_CHUNK = 1000
"""Rows are validated in bulk, because there may be millions of short ones."""
_encoder = msgspec.json.Encoder()


class CsvTable(msgspec.Struct, frozen=True, kw_only=True):
    """A parsed CSV file of parameter values."""

    names: tuple[str, ...]
    row_count: int
    first_row: list[str]
    last_row: list[str]
    lines: IO[bytes]
    """One JSON array per row, positioned at the start."""


@contextmanager
def open_table(text: IO[bytes]) -> Iterator[CsvTable]:
    r"""Parse a CSV file with a header of parameter names. Values stay strings, and blank lines are skipped.

    Raises Invalid with the line number.

    >>> with open_table(io.BytesIO(b"n,word\n1,a b\n2,\n")) as table:
    ...     table.names, table.row_count, table.last_row, table.lines.read()
    (('n', 'word'), 2, ['2', ''], b'["1","a b"]\n["2",""]\n')
    """
    with tempfile.SpooledTemporaryFile(_SPOOL_MEMORY_BYTES) as lines:
        try:
            table = run_in_thread(partial(_convert_csv, text, cast("IO[bytes]", lines)))
        except BadText as error:
            raise Invalid(str(error), field="csv", line=error.line) from error
        yield table


def _convert_csv(text: IO[bytes], lines: IO[bytes]) -> CsvTable:
    """Validate the CSV ``text`` and write its rows to ``lines`` as JSON."""
    text_lines = read_lines(cast("io.BufferedIOBase", text), _TABLE_NAME, _MAX_LINE_CHARS)
    table = read_table(text_lines, _TABLE_NAME, are_parameter_names)
    names = _read_names(table)

    row_count = 0
    first_row: list[str] = []
    last_row: list[str] = []
    while chunk := list(itertools.islice(table.rows, _ROWS_PER_CHUNK)):
        chunk_rows = [row.cells for row in chunk]
        encoded = _encoder.encode_lines(chunk_rows)
        # Check rows one by one only if the chunk as a whole looks suspicious.
        if len(encoded) > _MAX_ROW_CHARS or {*map(len, chunk_rows)} != {len(names)}:
            for row in chunk:
                _check_row(row, names)

        lines.write(encoded)
        row_count += len(chunk_rows)
        first_row = first_row or chunk_rows[0]
        last_row = chunk_rows[-1]

    if not row_count:
        raise Invalid("The CSV has a header but no rows. Add at least one row.", field="csv")
    lines.seek(0)
    return CsvTable(
        names=names, row_count=row_count, first_row=first_row, last_row=last_row, lines=lines
    )


def _read_names(table: Table) -> tuple[str, ...]:
    if table.header is None:
        if (first := next(table.rows, None)) is None:
            raise Invalid(
                "The CSV is empty. The first line needs the names of the parameters, "
                "the other lines their values.",
                field="csv",
            )
        name = next((cell for cell in first.cells if not are_parameter_names([cell])), "")
        raise BadText(
            _TABLE_NAME,
            first.line,
            f"the header names the columns, and {name[:80]!r} is not a valid name. Use letters, digits "
            "and _, at most 64.",
        )

    line, names = table.header
    if len(names) > MAX_PARAMETERS:
        raise BadText(_TABLE_NAME, line, f"there can be at most {MAX_PARAMETERS} parameters.")
    return tuple(names)


def _check_row(row: Row, names: tuple[str, ...]) -> None:
    if sum(map(len, row.cells)) > _MAX_ROW_CHARS:
        raise BadText(
            _TABLE_NAME,
            row.line,
            f"its values have over {_MAX_ROW_CHARS} characters. Shorten them, or send long values as files.",
        )
    if len(row.cells) < len(names):
        raise BadText(
            _TABLE_NAME,
            row.line,
            f"it has {len(row.cells)} cells, but the header has {len(names)}. Give one for each column.",
        )

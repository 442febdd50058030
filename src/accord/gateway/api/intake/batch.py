"""From a request to a NewBatch: lists of tasks, and templates with what they vary in.

All is checked before the first byte goes to a judicator, also the first and last tasks of a template.
"""

from __future__ import annotations

import csv
import hashlib
import io
import itertools
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from functools import partial
from types import MappingProxyType
from typing import IO, Annotated, Any, TypeVar, cast

import msgspec

from accord.config import Settings
from accord.core.lifecycle.admission import MOST_CUSHION, check_batch, check_task
from accord.core.lifecycle.batch import CUSHION, BatchSource, NewBatch
from accord.core.model.errors import Invalid
from accord.core.model.ids import UserName
from accord.core.model.parameters import (
    MOST_NAMES,
    NAME,
    Axis,
    Range,
    Rows,
    Values,
    at,
    check_axes,
    fill,
    grid_size,
    names_in,
    spelled,
)
from accord.core.model.result import EMPTY, Content
from accord.core.model.serialization import bound, check_bounds
from accord.core.model.spec import CASES_INLINE, Assimilation, Labels, Name, Spec, contents_in
from accord.core.model.task import INLINE_STREAM, NewTask, Scalar
from accord.gateway.api.intake.task import Intake, converted, no_contents, webhook
from accord.gateway.api.intake.uploads import PendingBlobs, SubmissionContents
from accord.gateway.http.errors import placed, within
from accord.gateway.http.fairness import apart, let_others

_FILLED = ("stdin", "text", "expected")
"""Contents in which placeholders are filled in."""
_LONGEST_PLACEHOLDER = 70
"""Bytes."""
MOST_LISTED = 10_000
"""Tasks of one JSON list, which is whole in memory; more of them travel as NDJSON."""
MOST_TASKS = 100_000_000
"""Tasks that the parameters of a template may make."""
_LONGEST_VALUES = 64 * 1024
"""Bytes of all listed values: they lie in the batch's document."""

Document = Annotated[
    dict[str, Any],
    msgspec.Meta(extra_json_schema={"$ref": "#/components/schemas/Submission"}),
]
"""A task as it is submitted: ``Intake`` reads it."""


_After = Annotated[
    object,
    msgspec.Meta(extra_json_schema={"$ref": "#/components/schemas/Submission/properties/after"}),
]


class AxisIn(msgspec.Struct, frozen=True, kw_only=True):
    """The values of one parameter."""

    range: Annotated[tuple[int | float, ...] | None, bound(minItems=2, maxItems=3)] = None
    """From, up to but without, and the step."""
    list: tuple[Scalar, ...] | None = None
    """One after the other."""


class BatchHead(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of a batch as a whole."""

    name: Name = ""
    """Its name for people."""
    labels: Labels = {}
    """By which it can be found."""
    finish: Document | None = None
    """A task that runs when all are done, on their results."""
    open: bool = False
    """True if more tasks will be added."""
    assimilate: str | Assimilation | None = None
    """The handler of tasks that name none."""
    after: _After | None = None
    """What its tasks wait for, unless they name it themselves: as in a task."""
    on_finish: str | None = None
    """An address that is called when the batch is done."""


class UploadedText(msgspec.Struct, frozen=True, kw_only=True):
    """A text that was uploaded as a blob."""

    sha256: str
    """Of its bytes."""


class BatchIn(BatchHead, frozen=True, kw_only=True):
    """A batch as it is submitted: a list of tasks, or a template with its parameters."""

    tasks: Annotated[tuple[Document, ...] | None, bound(maxItems=MOST_LISTED)] = None
    """All of its tasks."""
    template: Document | None = None
    """A task in which {name} stands for a parameter's value."""
    parameters: Annotated[Mapping[str, AxisIn], bound(maxProperties=MOST_NAMES)] = {}
    """Their grid makes the tasks. The last one varies fastest."""
    csv: str | UploadedText | None = None
    """A table of parameters that vary together, with a header. Upload a large one first, as a blob."""
    cushion: Annotated[int | None, bound(minimum=1, maximum=MOST_CUSHION)] = None
    """Unsent tasks of a template in the store."""


class TasksIn(msgspec.Struct, frozen=True, kw_only=True):
    """Tasks that are added to an open batch."""

    tasks: Annotated[tuple[Document, ...], bound(maxItems=MOST_LISTED)]
    """One after the other."""


T = TypeVar("T", bound=msgspec.Struct)


def read(document: object, type_: type[T]) -> T:
    """Return what is said of a batch; its tasks are left as they are. Raises Invalid."""
    if not isinstance(document, dict):
        raise Invalid('A batch is a JSON object. Send one, such as {"tasks": [...]}.')
    found = converted(document, type_, no_contents)
    check_bounds(found)
    return found


def given(head: BatchHead) -> dict[str, Any]:
    """Return the fields that a batch has for its tasks."""
    found = {"assimilate": head.assimilate, "after": head.after}
    return {name: value for name, value in found.items() if value is not None}


class BatchIntake:
    """Makes what is submitted of one request; what is large waits in ``blobs``."""

    def __init__(
        self,
        settings: Settings,
        blobs: PendingBlobs,
        user: UserName,
        default: Mapping[str, Any] = MappingProxyType({}),
        *,
        admin: bool,
    ) -> None:
        self._user = user
        self._settings = settings
        self.blobs = blobs
        self.task: Callable[[object], NewTask] = Intake(
            settings, blobs, user, default, admin=admin
        ).task
        """Makes one task of a list or stream."""
        self._finishing = Intake(settings, blobs, user, admin=admin).task

    def tasks(self, tasks: Sequence[object]) -> list[NewTask]:
        """Return the tasks of a list. Raises Invalid, naming the place."""
        found = []
        for number, one in enumerate(tasks):
            found.append(within(f"tasks.{number}", lambda one=one: self.task(one)))  # type: ignore[misc]  # the default binds the loop's value
            let_others()
        return found

    def head(
        self, head: BatchHead, source: BatchSource, key: str | None, fingerprint: str
    ) -> NewBatch:
        """Return a batch without its tasks; its finishing task is checked, and not sent yet. Raises
        Invalid.
        """
        new = NewBatch(
            user=self._user,
            source=source,
            name=head.name,
            labels=head.labels,
            key=key,
            fingerprint=fingerprint,
            finish=self._finish(head.finish) if head.finish else None,
            stays_open=head.open,
            on_finish=webhook(head.on_finish) if head.on_finish else None,
        )
        check_batch(new)
        return new

    def sweep(self, asked: BatchIn, key: str | None, fingerprint: str) -> NewBatch:
        """Return a batch of a template, all of which is sent when this returns. Raises Invalid, and
        what uploads raise.
        """
        with self._table(asked.csv) if asked.csv is not None else nullcontext() as table:
            axes = _axes(asked, table)
            template = self._template(asked.template or {}, axes, table)
            new = self.head(asked, BatchSource.TEMPLATE, key, fingerprint)
            self.blobs.send([one for one in (template, new.finish) if one])
            return msgspec.structs.replace(
                new,
                template=template,
                axes=self._stored(axes, table),
                cushion=asked.cushion or CUSHION,
            )

    @contextmanager
    def _table(self, given: str | UploadedText) -> Iterator[Table]:
        if isinstance(given, str):
            text: IO[bytes] = io.BytesIO(given.encode())
        else:
            most = self._settings.gateway.largest_body
            text = self.blobs.opened(self.blobs.named(given.sha256, "csv"), most, "csv")
        with text, read_table(text) as table:
            yield table

    def _template(
        self, wish: Mapping[str, Any], axes: Sequence[Axis], table: Table | None
    ) -> NewTask:
        template = within("template", lambda: self.task(wish))
        self._check_texts(template.spec, axes)
        self._check_ends(template, axes, table)
        return template

    def _check_texts(self, spec: Spec, axes: Sequence[Axis]) -> None:
        """A text that is a blob is the same for all tasks, so it can hold no placeholders."""
        names = {name for axis in axes for name in axis.names}
        pack = spec.tests and spec.tests.pack
        if pack and not apart(lambda: names.isdisjoint(self._names_in(pack))):
            raise Invalid(
                f"More than {CASES_INLINE} cases cannot have placeholders, because they are the same for all "
                "tasks. Write the placeholders into args, or send the tasks as a list or stream.",
                field="template.cases",
            )
        for field, found in contents_in(spec):
            if found.inline is not None or field.rpartition(".")[2] not in _FILLED:
                continue
            text = self.blobs.text_of(found).decode("utf-8", "replace")
            if not apart(lambda text=text: names.isdisjoint(names_in(text))):  # type: ignore[misc]  # the default binds the loop's value
                raise Invalid(
                    f"A {field} with placeholders has at most {INLINE_STREAM} bytes, and sources "
                    "leave it room beside them. Shorten it, or send large sources as a zip.",
                    field=f"template.{field}",
                )

    def _names_in(self, found: Content) -> Iterator[str]:
        """Yield the names of all placeholders in a blob, which may be larger than our memory."""
        before = b""
        for piece in self.blobs.read(found):
            yield from names_in((before + piece).decode("latin-1"))
            before = piece[-_LONGEST_PLACEHOLDER:]

    def _check_ends(self, template: NewTask, axes: Sequence[Axis], table: Table | None) -> None:
        """Check the first and the last task that a template makes. Raises Invalid, naming their values."""
        ends = {0: table.first if table else [], grid_size(axes) - 1: table.last if table else []}
        policy = self._settings.policy
        for number, row in ends.items():
            values = at(axes, number, row)
            try:
                filled = fill(template, values)
                check_task(filled, self._settings.caps, network=policy.network_allowed)
            except Invalid as error:
                told = placed(error, "template")
                told.message += f" (With {_shown(values)}.)"
                raise told from error

    def _stored(self, axes: tuple[Axis, ...], table: Table | None) -> tuple[Axis, ...]:
        if table is None:
            return axes
        rows = SubmissionContents(self.blobs, self._settings.sandbox).put_stream(table.lines)
        self.blobs.send_contents([rows])
        return (Rows(names=table.names, rows=rows, size=table.size), *axes[1:])

    def _finish(self, task: Mapping[str, Any]) -> NewTask:
        if task.get("data") is not None:
            raise Invalid(
                "A finishing task gets the results of the batch in data/. Remove data.",
                field="finish.data",
            )
        return within("finish", lambda: self._finishing(task))


def check_kind(asked: BatchIn) -> None:
    """Check that it is one kind of batch, and wholly. Raises Invalid."""
    if (asked.tasks is None) == (asked.template is None):
        raise Invalid("Send either a list of tasks or a template.", field="tasks")
    if asked.template is not None and asked.open:
        raise Invalid(
            "A batch from a template cannot stay open. Remove open.",
            field="open",
        )
    if asked.tasks is None:
        return
    for name in ("parameters", "csv", "cushion"):
        if getattr(asked, name):
            raise Invalid(f"{name} goes with a template, not with a list of tasks.", field=name)
    if not asked.tasks and not asked.open:
        raise no_tasks()


def no_tasks() -> Invalid:
    """Return the error that says so."""
    return Invalid("There are no tasks. Send at least one task, or open=true.", field="tasks")


def fingerprint_of(document: object) -> str:
    """SHA-256 of a request's document, however it was spelled; the order of parameters counts."""
    if isinstance(document, dict) and isinstance(document.get("parameters"), dict):
        document = {**document, "parameters": list(document["parameters"].items())}
    return hashlib.sha256(msgspec.json.encode(document, order="sorted")).hexdigest()


# -- parameters ------------------------------------------------------------------------------


def _axes(asked: BatchIn, table: Table | None) -> tuple[Axis, ...]:
    """All checked; the rows of a table are put in their place when they are stored."""
    axes = [_axis(name, axis) for name, axis in asked.parameters.items()]
    if table is not None:
        axes.insert(0, Rows(names=table.names, rows=EMPTY, size=table.size))
    check_axes(axes)
    _check_values(axes)
    if grid_size(axes) > MOST_TASKS:
        raise Invalid(
            f"These parameters make more than {MOST_TASKS:,} tasks. Split them into several batches.",
            field="parameters",
        )
    return tuple(axes)


def _axis(name: str, axis: AxisIn) -> Axis:
    if (axis.range is None) == (axis.list is None):
        raise Invalid(
            f"Give the values of {name[:80]} either as a range or as a list.",
            field=f"parameters.{name[:80]}",
        )
    if axis.range is not None:
        start, stop, *step = axis.range
        return Range(name=name, start=start, stop=stop, step=step[0] if step else 1)
    return Values(name=name, values=tuple(axis.list or ()))


def _check_values(axes: Sequence[Axis]) -> None:
    for axis in axes:
        if isinstance(axis, Values) and any("\0" in spelled(value) for value in axis.values):
            field = f"parameters.{axis.name}.list"
            raise Invalid(f"{field} must not hold a NUL character.", field=field)
    size = sum(
        len(spelled(value).encode()) + 1
        for axis in axes
        if isinstance(axis, Values)
        for value in axis.values
    )
    if size > _LONGEST_VALUES:
        raise Invalid(
            f"The listed values have over {_LONGEST_VALUES} bytes together. Send them as csv.",
            field="parameters",
        )


def _shown(values: dict[str, Scalar]) -> str:
    return ", ".join(f"{name}={spelled(value)[:40]}" for name, value in values.items())[:200]


# -- tables ----------------------------------------------------------------------------------

_IN_MEMORY = 1 << 20
_LONGEST_ROW = 64 * 1024
"""Characters of the values of one row: they lie in the document of each task that it makes."""
_LONGEST_LINE = 1 << 20
"""Characters of a line that are read at once: more than a row of the longest values can have."""
_ROWS = 1000
"""Rows that are checked together: rows may be short, and there may be millions."""
_encoder = msgspec.json.Encoder()


class Table(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of a CSV text."""

    names: tuple[str, ...]
    size: int
    """Rows."""
    first: list[str]
    last: list[str]
    lines: IO[bytes]
    """A JSON list for each row, from the beginning."""


@contextmanager
def read_table(text: IO[bytes]) -> Iterator[Table]:
    r"""Return the table that a CSV text spells: a header of parameters' names, then their values.

    Values are texts. Blank lines are passed over. Raises Invalid, naming the line.

    >>> with read_table(io.BytesIO(b"n,word\n1,a b\n2,\n")) as table:
    ...     table.names, table.size, table.last, table.lines.read()
    (('n', 'word'), 2, ['2', ''], b'["1","a b"]\n["2",""]\n')
    """
    with tempfile.SpooledTemporaryFile(_IN_MEMORY) as lines:
        yield apart(partial(_written, text, cast("IO[bytes]", lines)))


def _written(text: IO[bytes], lines: IO[bytes]) -> Table:
    rows = _rows(text)
    names = _names(next(rows, (1, []))[1])
    size = 0
    first: list[str] = []
    last: list[str] = []
    while piece := list(itertools.islice(rows, _ROWS)):
        found = [row for _, row in piece]
        encoded = _encoder.encode_lines(found)
        if (
            len(encoded) > _LONGEST_ROW
            or rb"\u0000" in encoded
            or {*map(len, found)} != {len(names)}
        ):
            for number, row in piece:
                _check_row(row, names, number)
        lines.write(encoded)
        size += len(found)
        first, last = first or found[0], found[-1]
    if not size:
        raise Invalid("The CSV has a header but no rows. Add at least one row.", field="csv")
    lines.seek(0)
    return Table(names=names, size=size, first=first, last=last, lines=lines)


def _rows(text: IO[bytes]) -> Iterator[tuple[int, list[str]]]:
    """Yield each row with the number of the line on which it ends."""
    lines = io.TextIOWrapper(text, "utf-8-sig", newline="")
    # What is cut here is refused in any case. Nobody else goes on while a line is read.
    reader = csv.reader(iter(partial(lines.readline, _LONGEST_LINE), ""), strict=True)
    try:
        for row in reader:
            if len(row) > MOST_NAMES:  # so many take much memory
                raise Invalid(
                    f"Line {reader.line_num} of the csv has {len(row)} values. There can be at most "
                    f"{MOST_NAMES} parameters.",
                    field="csv",
                    line=reader.line_num,
                )
            if row:
                yield reader.line_num, row
    except (csv.Error, UnicodeDecodeError) as error:
        number = reader.line_num
        raise Invalid(
            f"Line {number} of the csv cannot be read: {error}. Correct it.",
            field="csv",
            line=number,
        ) from error


def _names(header: list[str]) -> tuple[str, ...]:
    names = tuple(name.strip() for name in header)
    if not names:
        raise Invalid(
            "The CSV is empty. The first line needs the names of the parameters, "
            "the other lines their values.",
            field="csv",
        )
    for name in names:
        if not NAME.fullmatch(name):
            raise Invalid(
                f"The csv's first line names its columns, and {name[:80]!r} is not a valid name. "
                "Use letters, digits and _, at most 64.",
                field="csv",
                line=1,
            )
    return names


def _check_row(row: list[str], names: tuple[str, ...], number: int) -> None:
    if "\0" in "".join(row):
        raise Invalid("The CSV has a NUL character. Send it as text.", field="csv")
    if sum(map(len, row)) > _LONGEST_ROW:
        raise Invalid(
            f"Line {number} of the csv has values of over {_LONGEST_ROW} characters. Shorten them, "
            "or send long values as files.",
            field="csv",
            line=number,
        )
    if len(row) != len(names):
        raise Invalid(
            f"Line {number} of the csv has {len(row)} values, its header {len(names)}. "
            "Give one for each column; put a value with commas in quotes.",
            field="csv",
            line=number,
        )

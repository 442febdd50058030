"""``accord batch``: submit, monitor and collect a group of tasks."""

from __future__ import annotations

import collections
import enum
import io
import itertools
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any, TextIO, cast

from typer import Argument, Exit, Option, Typer

from accord.cli.connection import connect, resolve_dependency_ids
from accord.cli.errors import EXIT_FAILURE, EXIT_UNAVAILABLE, EXIT_USAGE, CliError, print_error
from accord.cli.options import (
    Json,
    Labels,
    Limit,
    OutputPath,
    Quiet,
    SearchText,
    Since,
    Token,
    Url,
    UserFilter,
    Wait,
    parse_duration,
    without_none,
)
from accord.cli.output import (
    escape_unprintable,
    format_json,
    print_fields,
    print_json,
    print_json_lines,
    print_status,
    print_table,
)
from accord.cli.progress import batch_progress, create_progress_display, format_rate
from accord.cli.task_options import TaskOptions, with_task_options
from accord.cli.user import batch_params
from accord.cli.user.batch_failures import describe_failures
from accord.client import (
    AccordClientError,
    Batch,
    Client,
    Unavailable,
    Unreachable,
    new_idempotency_key,
)
from accord.client.batches import flatten_result
from accord.client.errors import hide_password
from accord.client.files.tables import read_table
from accord.client.files.text import read_lines, read_text
from accord.client.function_calls import FUNCTIONS_LABEL, fetch_call_summaries
from accord.client.options import BatchFilters
from accord.core.model.parameter_syntax import parse_parameters
from accord.core.model.parameters import are_parameter_names
from accord.core.model.reruns import describe_reruns_with_link
from accord.core.model.spreadsheets import format_csv
from accord.core.model.units import format_duration
from accord.system.clock import SystemClock

_NDJSON_SUFFIXES = frozenset({".ndjson", ".jsonl"})
_MAX_NAME_CHARS = 200
_MAX_LINE_CHARS = 1 << 20
"""The gateway takes no longer line of a task."""
_BATCH_LEVEL_OPTIONS = frozenset(
    {"--name", "--label", "--after", "--on-finish", "--idempotency-key"}
)
"""The task options that also work with a file of tasks."""
app = Typer(help="Submit and monitor batches of tasks.", no_args_is_help=True)

BatchId = Annotated[str, Argument(help="The batch id, an id prefix, or 'last'.")]
BatchIds = Annotated[list[str], Argument(help="The batch ids, or 'last'.")]


class ResultFormat(enum.StrEnum):
    """An output format of ``accord batch results``."""

    JSONL = "jsonl"
    CSV = "csv"


@app.command()
@with_task_options()
def submit(
    file: Annotated[
        str | None,
        Argument(
            help="A .json file with tasks or a template, an .ndjson or .jsonl file with one task"
            " per line, or - for stdin."
        ),
    ] = None,
    template: Annotated[
        str | None,
        Option(
            help="A command, a source file, or a .json file with a task. {n} is replaced by the "
            "parameter n."
        ),
    ] = None,
    param: Annotated[
        list[str] | None,
        Option(
            help="A parameter: n=1..1000, x=0..1..0.1 or c=a,b,c. Repeat it for all combinations."
        ),
    ] = None,
    csv: Annotated[
        Path | None,
        Option(metavar="FILE", help="A CSV file of parameters. The first line has their names."),
    ] = None,
    *,
    options: TaskOptions,
    reduce: Annotated[
        str | None,
        Option(
            metavar="FILE",
            help="The reduce task, which receives all results: a source file, or a .json file with a task.",
        ),
    ] = None,
    reduce_output_files: Annotated[
        list[str] | None,
        Option(metavar="GLOB", help="Files to collect from the reduce task. Can be repeated."),
    ] = None,
    open_: Annotated[
        bool, Option("--open", help="Keep the batch open, so that tasks can be added.")
    ] = False,
    ttl: Annotated[
        float | None,
        Option(
            parser=parse_duration,
            metavar="TIME",
            help="Delete the batch and its tasks this long after it has ended, such as 12h.",
        ),
    ] = None,
    wait: Wait = False,
    quiet: Quiet = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    r"""Submit a batch and print its id.

    With --wait, the exit code is 0 only if all tasks succeeded.

    Examples:
      accord batch submit --template 'echo {n}' --param n=1..1000 --wait

      accord batch submit --template tile.cpp -a '{x}' -a '{y}' --output-files '*.ppm' \
        --param x=0..7 --param y=0..7 --reduce join.py --reduce-output-files '*.png'

      generate-tasks | accord batch submit - --name night --reduce report.py
    """
    if (file is None) == (template is None):
        raise CliError(
            "Name a file with tasks, or a template, such as --template 'echo {n}' --param n=1..10.",
            EXIT_USAGE,
        )
    if template is None and (
        per_task := [option for option in options.given if option not in _BATCH_LEVEL_OPTIONS]
    ):
        raise CliError(
            f"{', '.join(per_task)} cannot be used with a file of tasks. Set this in the file, or use "
            "--template.",
            EXIT_USAGE,
        )
    reduce_task = batch_params.load_reduce_task(reduce)

    if reduce_task is None and reduce_output_files:
        raise CliError(
            "--reduce-output-files needs a reduce task. Specify it with --reduce.", EXIT_USAGE
        )
    batch_fields = without_none(
        name=options.name or None,
        labels=options.labels or None,
        reduce=reduce_task and batch_params.with_output_patterns(reduce_task, reduce_output_files),
        open=open_ or None,
        ttl=ttl,
        key=options.idempotency_key or new_idempotency_key(),
    )

    parameters = parse_parameters(param or ()) or None
    sweep = without_none(parameters=parameters, csv=csv and read_text(csv))
    if template is not None:
        batch_fields.setdefault("name", default_batch_name(template))
        task_template = batch_params.build_template(template, options)
        header, rows = read_table(io.StringIO(sweep.get("csv", "")), str(csv), are_parameter_names)
        collections.deque(rows, maxlen=0)  # an error here has the file's name, unlike the server's
        if header or csv is None:  # or else the server says what is wrong with it
            names = [*(parameters or {}), *(header.cells if header else ())]
            batch_params.check_parameters_used(task_template, names)
        sweep["template"] = task_template

    with connect(url, token) as client:
        batch_fields |= resolve_dependency_ids(client, batch_params.batch_level_fields(options))
        batch = _create_batch(client, file, batch_fields, sweep)

        if not json:
            print(batch.id, flush=True)
        elif not wait:
            print_json(batch.raw)
        if wait:
            batch = wait_with_progress(client, batch.id, quiet)
            if json:
                print_json(batch.raw)
            report_reruns(client, batch)
            exit_with_batch_status(client, batch)


def default_batch_name(file_or_command: str) -> str:
    """Derive a batch name from the file name or the command."""
    if file_or_command == "-":
        return ""
    name = (
        Path(file_or_command).name if batch_params.names_file(file_or_command) else file_or_command
    )
    return "".join(c if c.isprintable() else " " for c in name)[:_MAX_NAME_CHARS]


def _create_batch(
    client: Client, file: str | None, batch_fields: Mapping[str, Any], sweep: Mapping[str, Any]
) -> Batch:
    if file is None:
        return client.create_batch(**batch_fields, **sweep)
    default = {"name": default_batch_name(file)}
    if not _is_ndjson(file):
        from_file = _read_batch_file(file)
        if "parameters" in sweep:
            merged_parameters = {**(from_file.get("parameters") or {}), **sweep["parameters"]}
            sweep = {**sweep, "parameters": merged_parameters}
        return client.create_batch(**{**default, **from_file, **batch_fields, **sweep})
    if sweep:
        raise CliError(
            "--param and --csv need a --template. They do not work with a stream.",
            EXIT_USAGE,
        )
    with _resume_hint_on_error(batch_fields["key"]):
        return client.stream_batch(_read_lines(file), **{**default, **batch_fields})


def _is_ndjson(file: str) -> bool:
    suffix = Path(file).suffix.lower()
    if file == "-" or suffix in _NDJSON_SUFFIXES:
        return True
    if suffix == ".json":
        return False
    raise CliError(
        f"The format of {file} is unknown. Name it .json if it has tasks or a template, or .ndjson if it "
        "has one task per line. For a program, use --template.",
        EXIT_USAGE,
    )


def _read_lines(file: str) -> Iterable[bytes]:
    if file == "-":
        return _encode_filled(
            read_lines(cast("io.BufferedReader", sys.stdin.buffer), "stdin", _MAX_LINE_CHARS)
        )
    Path(file).open("rb").close()  # fail before the batch is created
    return _FileLines(file)


class _FileLines:
    """The non-blank lines of a file. Can be iterated more than once."""

    def __init__(self, file: str) -> None:
        self._file = file

    def __iter__(self) -> Iterator[bytes]:
        with Path(self._file).open("rb") as stream:
            yield from _encode_filled(read_lines(stream, self._file, _MAX_LINE_CHARS))


def _encode_filled(lines: Iterable[str]) -> Iterator[bytes]:
    return (line.encode() for line in lines if not line.isspace())


@contextmanager
def _resume_hint_on_error(key: str) -> Iterator[None]:
    """Tell the user how to resume if the upload of a task stream is interrupted."""
    hint = f"To continue, send everything again with --idempotency-key {key}. No task runs twice."
    try:
        yield
    except KeyboardInterrupt:
        print_error(f"The stream was interrupted. {hint}")
        raise
    except (Unreachable, Unavailable) as error:
        raise CliError(f"{error.message} {hint}", EXIT_UNAVAILABLE) from error
    except AccordClientError as error:
        if "batch" not in error.document:
            raise
        raise CliError(f"{error.message} Its key is set by --idempotency-key {key}.") from error


def _read_batch_file(file: str) -> dict[str, Any]:
    """Read a .json batch.

    Only the fields that the client processes are checked here; the server checks the rest.
    """
    document = batch_params.read_json_object(file)
    if not isinstance(document.get("tasks", []), list | None):
        raise CliError(f"In {file}, tasks must be a list.")
    if not isinstance(document.get("parameters", {}), dict | None):
        raise CliError(f"In {file}, parameters must be an object.")
    return document


def wait_with_progress(client: Client, batch_id: str, quiet: bool) -> Batch:
    """Show the progress of a batch, and return it when it is done."""
    progress = create_progress_display(SystemClock(), quiet=quiet)
    batch: Batch | None = None
    try:
        for batch in client.batch_events(batch_id):
            progress.update(batch_progress(batch))
    except KeyboardInterrupt:
        progress.finish(None)
        print_error(f"batch {batch_id} continues. To cancel it: accord cancel {batch_id}")
        raise
    except AccordClientError:
        progress.finish(None)
        raise
    progress.finish(batch_progress(batch) if batch else None)
    return client.batch(batch_id)


def report_reruns(client: Client, batch: Batch) -> None:
    """Say on stderr how many tasks ran again after a machine was lost, if any did."""
    if line := _describe_survival(client, batch):
        print_error(line)


def _describe_survival(client: Client, batch: Batch) -> str | None:
    if not batch.ran_again:
        return None
    return describe_reruns_with_link(batch.ran_again, hide_password(client.url), batch.id)


def exit_with_batch_status(client: Client, *batches: Batch) -> None:
    """Exit with 0 if all tasks succeeded. Otherwise report the failed batches and exit with 1."""
    unsuccessful = [batch for batch in batches if not batch.ok]
    for batch in unsuccessful:
        print_error(f"batch {batch.id}: {batch.explanation}")
        for cause in describe_failures(client, batch):
            print(f"  {escape_unprintable(cause)}", file=sys.stderr)
    raise Exit(EXIT_FAILURE if unsuccessful else 0)


@app.command()
def show(
    batch_ids: BatchIds,
    wait: Wait = False,
    quiet: Quiet = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Show the progress of batches, the reason for their state, and the causes of failures.

    With --wait, the exit code is 0 only if all their tasks succeeded.
    """
    with connect(url, token) as client:
        batches = [
            wait_with_progress(client, batch_id, quiet) if wait else client.batch(batch_id)
            for batch_id in batch_ids
        ]
        for number, batch in enumerate(batches):
            if json:
                print_json_lines([batch.raw])
                continue
            if number:
                print()
            causes = [] if wait else describe_failures(client, batch)  # --wait reports them below
            print_fields([*_batch_fields(client, batch), *(("failure", cause) for cause in causes)])
        if wait:
            exit_with_batch_status(client, *batches)


def _batch_fields(client: Client, batch: Batch) -> list[tuple[str, object]]:
    counts = [f"{number} {status}" for status, number in batch.display_counts.items()]
    counts += [f"{batch.to_generate} not created yet"] if batch.to_generate else []
    return [
        ("id", batch.id),
        ("name", batch.name),
        ("user", batch.user),
        ("labels", ", ".join(f"{key}:{value}" for key, value in batch.labels.items())),
        ("status", batch.status),
        ("explanation", batch.explanation),
        ("tasks", f"{batch.total}{' so far' if batch.open else ''}: {', '.join(counts)}"),
        ("survived", _describe_survival(client, batch)),
        ("speed", format_rate(batch.rate) if batch.rate else ""),
        ("eta", format_duration(batch.eta) if batch.eta is not None else ""),
        ("reduce task", batch.reduce_task),
        ("created", batch.created),
        ("done", batch.done_time),
    ]


@app.command(name="list")
def list_batches(
    live: Annotated[
        bool | None,
        Option("--live/--done", help="Only batches that are not done, or only done ones."),
    ] = None,
    label: Labels = None,
    user: UserFilter = None,
    since: Since = None,
    text: SearchText = None,
    limit: Limit = 20,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """List batches, newest first.

    Example: accord batch list --live
    """
    filters: BatchFilters = {
        "live": live,
        "label": label,
        "user": user,
        "since": since,
        "search": text,
    }
    with connect(url, token) as client:
        batches = client.batches(limit=limit, **filters)
        if json:
            print_json_lines(batch.raw for batch in batches)
            return
        columns = ("id", "name", "status", "done", "unsuccessful", "created")
        print_table(columns, [_batch_row(batch) for batch in batches], shrink_column="name")


def _batch_row(batch: Batch) -> tuple[object, ...]:
    return (
        batch.id,
        batch.name,
        batch.status,
        f"{batch.finished_count}/{batch.total}",
        batch.failed or "",
        batch.created[:19].replace("T", " "),
    )


@app.command()
def add(
    batch_id: BatchId,
    file: Annotated[
        str, Argument(help="A .json, .ndjson or .jsonl file with tasks, or - for stdin.")
    ],
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Add tasks to an open batch."""
    tasks = (
        _read_lines(file) if _is_ndjson(file) else batch_params.read_json_object(file).get("tasks")
    )
    if not isinstance(tasks, Iterable):
        raise CliError(f'{file} must hold {{"tasks": [...]}}.')
    with connect(url, token) as client:
        print_status(client.extend_batch(batch_id, tasks), json=json)


@app.command()
def close(batch_id: BatchId, json: Json = False, url: Url = None, token: Token = None) -> None:
    """Close an open batch. No more tasks can be added to it."""
    with connect(url, token) as client:
        print_status(client.close_batch(batch_id), json=json)


@app.command()
def results(
    batch_id: BatchId,
    format_: Annotated[
        ResultFormat, Option("--format", help="jsonl: one JSON object per line. csv: a table.")
    ] = ResultFormat.JSONL,
    output: OutputPath = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Write the results of a batch, one line for each task in order.

    A batch of Python functions has one line for each call, with its arguments and its result.

    Example: accord batch results 01J… --format csv --output sweep.csv
    """
    with connect(url, token) as client:
        remaining = _expand_calls(client, client.batch_results(batch_id))
        first = next(remaining, None)  # fail before overwriting the output file
        rows = itertools.chain([] if first is None else [first], remaining)
        write = _write_csv if format_ is ResultFormat.CSV else _write_jsonl
        if output is None:
            write(rows, first, sys.stdout)
            return
        with output.open("w", encoding="utf-8", newline="") as stream:
            write(rows, first, stream)


ResultRow = Mapping[str, Any]


def _expand_calls(client: Client, rows: Iterator[ResultRow]) -> Iterator[ResultRow]:
    """Yield the rows, with one row per call for tasks that ran several Python function calls."""
    for row in rows:
        if FUNCTIONS_LABEL not in row["labels"]:
            yield row
            continue
        yield from (_merge_call(row, call) for call in fetch_call_summaries(client, row))


def _merge_call(row: ResultRow, call: ResultRow) -> ResultRow:
    merged = {"call": call["call"], "result": call.get("result"), **row}
    if "error" in call:
        return {**merged, "error": call["error"]}
    if "result" in call:  # This call succeeded, even if another call made its task fail.
        no_error = dict.fromkeys(("error", "error_class", "error_code"))
        return {**merged, **no_error, "status": "success", "verdict": "ok"}
    return merged


def _write_jsonl(rows: Iterator[ResultRow], _: ResultRow | None, stream: TextIO) -> None:
    for row in rows:
        stream.write(format_json(row) + "\n")


def _write_csv(rows: Iterator[ResultRow], first: ResultRow | None, stream: TextIO) -> None:
    columns = list(flatten_result(first)) if first else ["index", "id"]
    stream.write(format_csv([columns]))
    for row in map(flatten_result, rows):
        stream.write(format_csv([[_csv_cell(row.get(name), stream) for name in columns]]))


def _csv_cell(value: object, stream: TextIO) -> object:
    if isinstance(value, str) and not value.isprintable() and stream.isatty():
        return escape_unprintable(value)
    return str(value).lower() if isinstance(value, bool) else value

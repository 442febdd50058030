"""``accord batch``: many tasks as one thing, from its submission to its results."""

from __future__ import annotations

import csv as tables
import enum
import itertools
import json as jsons
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any, TextIO

from typer import Argument, Exit, Option, Typer

from accord.cli.connection import connect, known
from accord.cli.errors import FAILED, UNREACHABLE, USAGE, CliError, complain
from accord.cli.options import (
    CASES,
    FEW_LIMITS,
    LIMITS,
    QUORUM,
    RUN,
    Args,
    Asked,
    Files,
    Json,
    Keep,
    Key,
    Labels,
    Language,
    Limit,
    Name,
    NewFiles,
    Quiet,
    Since,
    Source,
    Stdin,
    Text,
    ToFile,
    Token,
    Until,
    Url,
    User,
    Wait,
    WaitStopped,
    given,
    labels,
    takes,
)
from accord.cli.output import print_facts, print_json, print_json_lines, print_status, print_table
from accord.cli.progress import display, speed, state_of
from accord.cli.user import batch_params
from accord.cli.user.download import get_batch
from accord.cli.user.run import changes
from accord.client import AccordClientError, Batch, Client, Unreachable, fresh_key
from accord.client.batches import row_of
from accord.clock import SystemClock
from accord.core.model.units import format_duration

_STREAMS = frozenset({".ndjson", ".jsonl"})
_LONGEST_NAME = 200
app = Typer(help="Submit many tasks as one batch, and watch them.", no_args_is_help=True)

BatchId = Annotated[str, Argument(help="The id of the batch, its beginning, or last.")]
BatchIds = Annotated[list[str], Argument(help="The ids of the batches, or last.")]


class Format(enum.StrEnum):
    """A format of results."""

    JSONL = "jsonl"
    CSV = "csv"


@app.command()
@takes("after", "on_finish", "environment", "secret_env", "public", *LIMITS, *QUORUM)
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
        Path | None, Option(help="A CSV file of parameters. The first line has their names.")
    ] = None,
    language: Language = None,
    arg: Args = None,
    stdin: Stdin = None,
    files: Files = None,
    keep: Keep = None,
    name: Name = None,
    label: Labels = None,
    finish: Annotated[
        str | None,
        Option(
            help="The finishing task: a source file, or a .json file with a task. It gets all "
            "results."
        ),
    ] = None,
    finish_keep: Annotated[
        list[str] | None,
        Option(help="Output files of the finishing task to keep. Can be repeated."),
    ] = None,
    cushion: Annotated[
        int | None, Option(min=1, help="How many tasks are created in advance.")
    ] = None,
    open_: Annotated[
        bool, Option("--open", help="Keep the batch open, so that tasks can be added.")
    ] = False,
    key: Key = None,
    *,
    asked: Asked,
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

      accord batch submit --template tile.cpp -a '{x}' -a '{y}' --keep '*.ppm' \
        --param x=0..7 --param y=0..7 --finish join.py --finish-keep '*.png'

      generate-tasks | accord batch submit - --name night --finish report.py
    """
    order: Asked = {name: asked.pop(name) for name in ("after", "on_finish") if name in asked}
    if (file is None) == (template is None):
        raise CliError(
            "Name a file with tasks, or a template, such as --template 'echo {n}' --param n=1..10.",
            USAGE,
        )
    if template is None and any(
        value is not None for value in (language, arg, stdin, files, keep, asked or None)
    ):
        raise CliError(
            "These options do not work with a file of tasks. Write arguments, input, "
            "limits, quorum and kept files into the file.",
            USAGE,
        )
    head = given(
        name=name or None,
        labels=labels(label) or None,
        finish=batch_params.keeping(batch_params.finishing(finish), finish_keep, "--finish-keep"),
        open=open_ or None,
        key=key or fresh_key(),
    )
    parameters = batch_params.parameters(param or ()) or None
    sweep = given(parameters=parameters, csv=_text(csv), cushion=cushion)
    if template is not None:
        head.setdefault("name", named(template))
        filled = batch_params.template(
            template, language, arg or (), stdin, asked.get("limits"), files
        )
        kept = batch_params.keeping(filled, keep, "--keep")
        shared = batch_params.with_secrets(kept, asked.get("env", {}))
        filled = batch_params.redundant(template, shared, asked.get("redundancy")) or {}
        header = next(tables.reader([sweep.get("csv", "").partition("\n")[0]]), [])
        batch_params.check_used(filled, [*(parameters or {}), *header])
        more = given(environment=asked.get("environment"), public=asked.get("public"))
        sweep["template"] = {**filled, **more}
    with connect(url, token) as client:
        batch = _submit(client, file, {**head, **known(client, order)}, sweep)
        if not json:
            print(batch.id, flush=True)
        elif not wait:
            print_json(batch.raw)
        if wait:
            batch = _followed(client, batch.id, quiet)
            if json:
                print_json(batch.raw)
            _exit(batch)


def _text(path: Path | None) -> str | None:
    if path is None:
        return None
    try:
        return path.read_text(encoding="utf-8-sig")
    except UnicodeDecodeError as error:
        raise CliError(f"{path} is not a UTF-8 file. Save it as UTF-8.") from error


def named(what: str) -> str:
    """Return the name of a batch that was given none: that of its file, or its command."""
    name = "" if what == "-" else Path(what).name if Path(what).is_file() else what
    return "".join(c if c.isprintable() else " " for c in name)[:_LONGEST_NAME]


def _submit(
    client: Client, file: str | None, head: Mapping[str, Any], sweep: Mapping[str, Any]
) -> Batch:
    if file is None:
        return client.create_batch(**head, **sweep)
    default = {"name": named(file)}
    if not _is_stream(file):
        found = batch_params.document(file)
        if "parameters" in sweep:
            both = {**found.get("parameters", {}), **sweep["parameters"]}
            sweep = {**sweep, "parameters": both}
        return client.create_batch(**{**default, **found, **head, **sweep})
    if sweep:
        raise CliError(
            "--param, --csv and --cushion need a --template. They do not work with a stream.", USAGE
        )
    with _resumable(head["key"]):
        return client.stream_batch(_lines(file), **{**default, **head})


def _is_stream(file: str) -> bool:
    suffix = Path(file).suffix.lower()
    if file == "-" or suffix in _STREAMS:
        return True
    if suffix == ".json":
        return False
    raise CliError(
        f"The format of {file} is unknown. Name it .json if it has tasks or a template, or .ndjson if it "
        "has one task per line. For a program, use --template.",
        USAGE,
    )


def _lines(file: str) -> Iterable[bytes]:
    if file == "-":
        return (line for line in sys.stdin.buffer if line.strip())
    Path(file).open("rb").close()  # what cannot be read is told before anything is made
    return _FileLines(file)


class _FileLines:
    """The lines of a file. They can be read again."""

    def __init__(self, file: str) -> None:
        self._file = file

    def __iter__(self) -> Iterator[bytes]:
        with Path(self._file).open("rb") as lines:
            yield from (line for line in lines if line.strip())


@contextmanager
def _resumable(key: str) -> Iterator[None]:
    """Say how to continue a stream that breaks off."""
    hint = f"To continue, send everything again with --key {key}. No task runs twice."
    try:
        yield
    except KeyboardInterrupt:
        complain(f"The stream was interrupted. {hint}")
        raise
    except Unreachable as error:
        raise CliError(f"{error.message} {hint}", UNREACHABLE) from error
    except AccordClientError as error:
        if "batch" not in error.document:
            raise
        raise CliError(f"{error.message} Its key is set by --key {key}.") from error


def _followed(client: Client, id_: str, quiet: bool) -> Batch:
    """Show the progress of a batch, and return it when it is done."""
    shown = display(SystemClock(), quiet=quiet)
    batch: Batch | None = None
    try:
        for batch in client.batch_events(id_):
            shown.show(state_of(batch))
    except KeyboardInterrupt:
        shown.end(None)
        complain(f"batch {id_} continues. To cancel it: accord batch cancel {id_}")
        raise
    except AccordClientError:
        shown.end(None)
        raise
    shown.end(state_of(batch) if batch else None)
    return client.batch(id_)


def _exit(*batches: Batch) -> None:
    """Exit with 0 if all tasks succeeded, and else say which batches have failed tasks."""
    bad = [batch for batch in batches if not batch.ok]
    for batch in bad:
        complain(f"batch {batch.id}: {batch.explanation}")
    raise Exit(FAILED if bad else 0)


@app.command()
def status(batch_ids: BatchIds, json: Json = False, url: Url = None, token: Token = None) -> None:
    """Show the progress of batches, and the reason for their state."""
    with connect(url, token) as client:
        for number, id_ in enumerate(batch_ids):
            batch = client.batch(id_)
            if json:
                print_json_lines([batch.raw])
                continue
            if number:
                print()
            print_facts(_facts(batch))


def _facts(batch: Batch) -> list[tuple[str, object]]:
    counts = [f"{number} {status}" for status, number in batch.counts.items()]
    counts += [f"{batch.to_generate} not created yet"] if batch.to_generate else []
    return [
        ("id", batch.id),
        ("name", batch.name),
        ("user", batch.user),
        ("labels", ", ".join(f"{key}:{value}" for key, value in batch.labels.items())),
        ("status", batch.status),
        ("why", batch.explanation),
        ("tasks", f"{batch.total}{' so far' if batch.open else ''}: {', '.join(counts)}"),
        ("speed", speed(batch.rate) if batch.rate else ""),
        ("left", format_duration(batch.eta) if batch.eta is not None else ""),
        ("finish", f"{batch.finish_task} {batch.finish_status}".strip()),
        ("created", batch.created),
        ("done", batch.done_time),
    ]


@app.command(name="list")
def list_(
    live: Annotated[
        bool | None,
        Option("--live/--done", help="Only batches that are not done, or only done ones."),
    ] = None,
    label: Labels = None,
    user: User = None,
    since: Since = None,
    until: Until = None,
    text: Text = None,
    limit: Limit = 20,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """List batches, newest first.

    Example: accord batch list --live
    """
    filters = {
        "live": None if live is None else str(live).lower(),
        "label": label,
        "user": user,
        "since": since,
        "until": until,
        "text": text,
    }
    with connect(url, token) as client:
        found = client.batches(limit=limit, **filters)
        if json:
            print_json_lines(batch.raw for batch in found)
            return
        columns = ("id", "name", "status", "done", "failed", "created")
        print_table(columns, [_row(batch) for batch in found], yielding="name")


def _row(batch: Batch) -> tuple[object, ...]:
    return (
        batch.id,
        batch.name,
        batch.status,
        f"{batch.ended}/{batch.total}",
        batch.failed or "",
        batch.created[:19].replace("T", " "),
    )


@app.command()
def wait(
    batch_ids: BatchIds,
    quiet: Quiet = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Wait until batches are done.

    The exit code is 0 only if all their tasks succeeded.
    """
    with connect(url, token) as client:
        done = [_followed(client, id_, quiet) for id_ in batch_ids]
    if json:
        print_json_lines(batch.raw for batch in done)
    _exit(*done)


app.command(name="get")(get_batch)


@app.command()
def cancel(
    batch_ids: BatchIds,
    wait: WaitStopped = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Cancel batches. Their running programs are killed."""
    with connect(url, token) as client:
        for id_ in batch_ids:
            batch = client.cancel_batch(id_)
            print_status(client.wait_batch(id_) if wait else batch, json=json)


@app.command()
@takes(*FEW_LIMITS, *RUN, *CASES)
def retry(
    batch_id: BatchId,
    source: Source = None,
    files: NewFiles = None,
    stdin: Stdin = None,
    arg: Args = None,
    *,
    asked: Asked,
    wait: Wait = False,
    quiet: Quiet = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Run the failed tasks of a batch again, in the same batch.

    A cancelled batch continues with all tasks that are not done. Options change the tasks that run again.

    Examples:
      accord batch retry last --source fixed.py --wait

      accord batch retry last --memory 2G
    """
    different = changes(source, stdin, arg, asked, files)
    with connect(url, token) as client:
        batch = client.retry_batch(batch_id, **different)
        if wait:
            batch = _followed(client, batch_id, quiet)
    print_status(batch, json=json)
    if wait:
        _exit(batch)


@app.command()
def add(
    batch_id: BatchId,
    file: Annotated[
        str, Argument(help="A .json, .ndjson or .jsonl file with tasks, or - for stdin.")
    ],
    close: Annotated[bool, Option("--close", help="Close the batch after these tasks.")] = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Add tasks to an open batch."""
    tasks = _lines(file) if _is_stream(file) else batch_params.document(file).get("tasks")
    if not isinstance(tasks, Iterable):
        raise CliError(f'{file} must hold {{"tasks": [...]}}.')
    with connect(url, token) as client:
        print_status(client.extend_batch(batch_id, tasks, close=close), json=json)


@app.command()
def close(batch_id: BatchId, json: Json = False, url: Url = None, token: Token = None) -> None:
    """Close an open batch. No more tasks can be added to it."""
    with connect(url, token) as client:
        print_status(client.close_batch(batch_id), json=json)


@app.command()
def purge(batch_ids: BatchIds, url: Url = None, token: Token = None) -> None:
    """Delete done batches and all their tasks. They cannot be restored."""
    with connect(url, token) as client:
        for id_ in batch_ids:
            client.purge_batch(id_)


@app.command()
def results(
    batch_id: BatchId,
    format_: Annotated[
        Format, Option("--format", help="ndjson: one JSON object per line. csv: a table.")
    ] = Format.JSONL,
    output: ToFile = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Write the results of a batch, one line for each task in order.

    Example: accord batch results 01J… --format csv --output sweep.csv
    """
    with connect(url, token) as client:
        found = client.batch_results(batch_id)
        first = next(found, None)  # what is wrong is told before a file is touched
        rows = itertools.chain([] if first is None else [first], found)
        write = _write_csv if format_ is Format.CSV else _write_lines
        if output is None:
            write(rows, first, sys.stdout)
            return
        with output.open("w", encoding="utf-8", newline="") as to:
            write(rows, first, to)


Result = Mapping[str, Any]


def _write_lines(rows: Iterator[Result], _: Result | None, to: TextIO) -> None:
    for row in rows:
        to.write(jsons.dumps(row, ensure_ascii=False) + "\n")


def _write_csv(rows: Iterator[Result], first: Result | None, to: TextIO) -> None:
    names = list(row_of(first)) if first else ["index", "id"]
    table = tables.DictWriter(to, names, extrasaction="ignore", lineterminator="\n")
    table.writeheader()
    for row in map(row_of, rows):
        table.writerow({name: _cell(value) for name, value in row.items()})


def _cell(value: object) -> object:
    return str(value).lower() if isinstance(value, bool) else value

"""``accord get``: download output files."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

from typer import Option

from accord.cli.connection import connect, find_task_or_batch
from accord.cli.errors import EXIT_USAGE, CliError, print_error
from accord.cli.options import TaskOrBatchId, Token, Url
from accord.client import Batch, Client, Task

_OUTPUT_FILES_HINT = "Name them when you submit: --output-files '*.csv'."

OutputDirectory = Annotated[
    Path | None,
    Option(
        "--output-dir",
        "-o",
        metavar="DIR",
        help="Where to save output files. Default: the current directory.",
    ),
]
Force = Annotated[bool, Option("--force", help="Overwrite existing files.")]


def get(
    reference: TaskOrBatchId,
    output_dir: OutputDirectory = None,
    force: Force = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Download the output files of a task or batch, and print their paths.

    In a batch, each task's files go into a subdirectory named after its index. The reduce task's files go
    into the top directory.

    Example: accord get last -o results
    """
    with connect(url, token) as client:
        target = find_task_or_batch(client, reference)
        if isinstance(target, Batch):
            _save_batch_files(client, target, output_dir or Path(), force=force)
            return
        if not target.outputs:
            raise CliError(
                f"Task {target.id} ({target.status}) has no output files. {_OUTPUT_FILES_HINT}"
            )
        for path in save_output_files(client, target, output_dir or Path(), force=force):
            print(path)


def _save_batch_files(client: Client, batch: Batch, output: Path, *, force: bool) -> None:
    has_files = False
    for result in client.batch_results(batch.id):
        if result["files"]:
            has_files = True
            directory = output / str(result["index"])
            for path in _download_files(
                client, result["id"], result["files"], directory, force=force
            ):
                print(path)
    if batch.reduce_task:
        for path in save_output_files(client, client.get(batch.reduce_task), output, force=force):
            has_files = True
            print(path)
    if not has_files:
        raise CliError(
            f"No task of batch {batch.id} ({batch.status}) has output files. {_OUTPUT_FILES_HINT}"
        )
    if not batch.done:
        print_error(f"batch {batch.id} is {batch.status}, so more files may come")


def check_download_options(patterns: object, output_dir: Path | None, *, force: bool) -> None:
    """Raise CliError if ``--output-dir`` or ``--force`` is given without ``--output-files``."""
    if not patterns and (output_dir is not None or force):
        raise CliError(
            "--output-dir and --force need files to save. Name them with --output-files.",
            EXIT_USAGE,
        )


def save_output_files(client: Client, task: Task, directory: Path, *, force: bool) -> list[Path]:
    """Download a task's output files and return their paths.

    Raises CliError if a path escapes the directory, or if a file exists and ``force`` is not set.
    """
    paths = [str(file["name"]).removeprefix("outputs/") for file in task.outputs]
    return _download_files(client, task.id, paths, directory, force=force)


def _download_files(
    client: Client, task_id: str, paths: Iterable[str], directory: Path, *, force: bool
) -> list[Path]:
    saved = []
    for path in paths:
        if Path(path).anchor or ".." in Path(path).parts:  # the name is untrusted
            raise CliError(f"The file {path!r} would be outside of {directory}. It is not saved.")
        target = directory / path
        target.parent.mkdir(parents=True, exist_ok=True)
        if not target.resolve().is_relative_to(directory.resolve()):
            raise CliError(
                f"{target} follows a symlink to another directory. Choose a directory with -o."
            )
        if target.exists() and not force:
            raise CliError(
                f"{target} already exists. Choose another directory with -o, or add --force."
            )
        target.write_bytes(client.file(task_id, f"outputs/{path}"))
        saved.append(target)
    return saved

"""``accord get`` and ``accord batch get``: download output files."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

from typer import Argument, Option

from accord.cli.connection import connect
from accord.cli.errors import CliError, print_error
from accord.cli.options import TaskId, Token, Url
from accord.client import Client, Task

_OUTPUT_FILES_HINT = "Name them when you submit: --keep '*.csv'."

OutputDirectory = Annotated[
    Path, Option("--output", "-o", help="The directory to save the files in. Created if missing.")
]
Force = Annotated[bool, Option("--force", help="Overwrite existing files.")]


def get(
    task_id: TaskId,
    output: OutputDirectory = Path(),
    force: Force = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Download the output files of a task, and print their paths.

    Example: accord get last -o results
    """
    with connect(url, token) as client:
        task = client.get(task_id)
        if not task.outputs:
            raise CliError(
                f"Task {task.id} ({task.status}) has no output files. {_OUTPUT_FILES_HINT}"
            )
        for path in save_output_files(client, task, output, force=force):
            print(path)


def get_batch(
    batch_id: Annotated[str, Argument(help="The batch id, an id prefix, or 'last'.")],
    output: OutputDirectory = Path(),
    force: Force = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Download the output files of a batch, and print their paths.

    Each task's files go into a subdirectory named after its index. The reduce task's files go into the top
    directory.

    Example: accord batch get last -o results
    """
    has_files = False
    with connect(url, token) as client:
        batch = client.batch(batch_id)
        for result in client.batch_results(batch.id):
            if result["files"]:
                has_files = True
                directory = output / str(result["index"])
                for path in _download_files(
                    client, result["id"], result["files"], directory, force=force
                ):
                    print(path)
        if batch.reduce_task:
            for path in save_output_files(
                client, client.get(batch.reduce_task), output, force=force
            ):
                has_files = True
                print(path)
    if not has_files:
        raise CliError(
            f"No task of batch {batch.id} ({batch.status}) has output files. {_OUTPUT_FILES_HINT}"
        )
    if not batch.done:
        print_error(f"batch {batch.id} is {batch.status}, so more files may come")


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
        if Path(path).is_absolute() or ".." in Path(path).parts:  # the name is untrusted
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

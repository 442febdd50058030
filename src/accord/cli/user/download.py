"""``accord get`` and ``accord batch get``: bring the files home that tasks kept."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

from typer import Argument, Option

from accord.cli.connection import connect
from accord.cli.errors import CliError, complain
from accord.cli.options import TaskId, Token, Url
from accord.client import Client, Task

_HOW = "Name them when you submit: --keep '*.csv'."

Folder = Annotated[
    Path, Option("--output", "-o", help="The folder for the files. It is made if it is not there.")
]
Force = Annotated[bool, Option("--force", help="Replace files that are there already.")]


def get(
    task_id: TaskId,
    output: Folder = Path(),
    force: Force = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Save the files that a task kept, and print their names.

    Example: accord get last -o results
    """
    with connect(url, token) as client:
        task = client.get(task_id)
        if not task.outputs:
            raise CliError(f"Task {task.id} ({task.status}) has no kept files. {_HOW}")
        for path in save(client, task, output, force=force):
            print(path)


def get_batch(
    batch_id: Annotated[str, Argument(help="The id of the batch, its beginning, or last.")],
    output: Folder = Path(),
    force: Force = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Save the files that the tasks of a batch kept, and print their names.

    The files of each task are in a folder with its number. Those of the finishing task are not in a
    folder.

    Example: accord batch get last -o results
    """
    found = False
    with connect(url, token) as client:
        batch = client.batch(batch_id)
        for line in client.batch_results(batch.id):
            if line["files"]:
                found = True
                folder = output / str(line["index"])
                for path in _saved(client, line["id"], line["files"], folder, force=force):
                    print(path)
        if batch.finish_task:
            for path in save(client, client.get(batch.finish_task), output, force=force):
                found = True
                print(path)
    if not found:
        raise CliError(f"No task of batch {batch.id} ({batch.status}) has kept files. {_HOW}")
    if not batch.done:
        complain(f"batch {batch.id} is {batch.status}, so more files may come")


def save(client: Client, task: Task, folder: Path, *, force: bool) -> list[Path]:
    """Save the kept files of a task in a folder, and return their paths. Raises CliError."""
    kept = [str(file["name"]).removeprefix("outputs/") for file in task.outputs]
    return _saved(client, task.id, kept, folder, force=force)


def _saved(
    client: Client, task: str, paths: Iterable[str], folder: Path, *, force: bool
) -> list[Path]:
    saved = []
    for path in paths:
        if Path(path).is_absolute() or ".." in Path(path).parts:  # a program chose the name
            raise CliError(f"The file {path!r} would be outside of {folder}. It is not saved.")
        target = folder / path
        target.parent.mkdir(parents=True, exist_ok=True)
        if not target.resolve().is_relative_to(folder.resolve()):
            raise CliError(f"{target} goes through a link to another folder. Name one with -o.")
        if target.exists() and not force:
            raise CliError(
                f"{target} is there already. Name another folder with -o, or add --force."
            )
        target.write_bytes(client.file(task, f"outputs/{path}"))
        saved.append(target)
    return saved

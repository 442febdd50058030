"""``accord get``: download output files.

The program chooses their names, and it may be untrusted. A name such as ``.ssh/authorized_keys`` must not
take effect in the current directory, and no name may send commands to the terminal. The server may be
hostile too, so every part of a path that it sends is checked.
"""

from __future__ import annotations

import io
import os
import zipfile
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Protocol
from urllib.parse import quote

from typer import Option

from accord.cli.connection import connect, find_task_or_batch
from accord.cli.errors import EXIT_USAGE, CliError, print_error
from accord.cli.options import TaskOrBatchId, Token, Url
from accord.client import Batch, Client, Task, Unavailable
from accord.core.model.units import pluralize

_OUTPUT_FILES_HINT = "Name them when you submit: --output-files '*.csv'."
_MAX_SINGLE_DOWNLOADS = 100
"""More files are fetched as one archive, because the server reads the task's whole list for each request."""

OutputDirectory = Annotated[
    Path | None,
    Option(
        "--output-dir",
        "-o",
        metavar="DIR",
        help="Where to save output files. Default: the current directory. Hidden files, and those that "
        "match only a catch-all pattern such as '*', go into a new directory accord-TASK_ID instead.",
    ),
]
Force = Annotated[bool, Option("--force", help="Overwrite existing files.")]


class TaskFiles(Protocol):
    """The part of a ``Client`` that reads a task's streams and output files."""

    def file(self, task_id: str, name: str, start: int = 0, /) -> bytes: ...


def get(
    reference: TaskOrBatchId,
    output_dir: Annotated[
        Path | None,
        Option(
            "--output-dir", "-o", metavar="DIR", help="Where to save the files. Default: accord-ID."
        ),
    ] = None,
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
        directory = output_dir or _own_directory(target)
        if isinstance(target, Batch):
            _save_batch_files(client, target, directory, force=force)
            return
        for path in _save_output_files(client, target, directory, force=force):
            print(path)
        _check_nothing_dropped([target.id] if target.outputs_dropped else [])
        if not target.outputs:
            raise CliError(
                f"Task {target.id} ({target.display_status}) has no output files. {_OUTPUT_FILES_HINT}"
            )


def _save_batch_files(client: Client, batch: Batch, output: Path, *, force: bool) -> None:
    has_files = False
    incomplete_ids = []
    for result in client.batch_results(batch.id, preview=True):
        if result["files_dropped"]:
            incomplete_ids.append(result["id"])
        if result["files"]:
            has_files = True
            directory = output / _check_name(result["index"])
            for path in _download_files(
                client, result["id"], result["files"], directory, force=force
            ):
                print(path)

    if batch.reduce_task:
        reduce_task = client.get(batch.reduce_task)
        if reduce_task.outputs_dropped:
            incomplete_ids.append(reduce_task.id)
        for path in _save_output_files(client, reduce_task, output, force=force):
            has_files = True
            print(path)

    _check_nothing_dropped(incomplete_ids)
    if not has_files:
        raise CliError(
            f"No task of batch {batch.id} ({batch.status}) has output files. {_OUTPUT_FILES_HINT}"
        )
    if not batch.done:
        print_error(f"batch {batch.id} is {batch.status}, so more files may come")


def _check_nothing_dropped(incomplete_ids: Sequence[str]) -> None:
    """Raise CliError if there are tasks of which the server lacks output files."""
    if incomplete_ids:
        raise CliError(
            f"The download is incomplete, because the server could not keep all files of "
            f"{pluralize(len(incomplete_ids), 'task')}. To see why: accord show {incomplete_ids[0]}"
        )


def check_download_options(patterns: object, output_dir: Path | None, *, force: bool) -> None:
    """Raise CliError if ``--output-dir`` or ``--force`` is given without ``--output-files``."""
    if not patterns and (output_dir is not None or force):
        raise CliError(
            "--output-dir and --force need files to save. Name them with --output-files.",
            EXIT_USAGE,
        )


def save_requested_files(
    client: TaskFiles, task: Task, patterns: Sequence[str], output_dir: Path | None, *, force: bool
) -> list[Path]:
    """Download the files that the user asked for with ``patterns``, and return their paths.

    Without ``output_dir``, a file goes into the current directory if the user can expect its name, and
    otherwise into the task's own directory. Raises CliError if a file cannot be saved.
    """
    if output_dir is not None:
        return _save_output_files(client, task, output_dir, force=force)
    paths = _output_paths(task)
    expected = [path for path in paths if _is_expected_name(path, patterns)]
    others = [path for path in paths if path not in expected]
    saved = _download_files(client, task.id, others, _own_directory(task), force=force)
    if saved:
        print_error(f"files whose names the program chose are in {_own_directory(task)}")
    return saved + _download_files(client, task.id, expected, Path(), force=force)


def _is_expected_name(path: str, patterns: Sequence[str]) -> bool:
    """Return whether the user named the file, or restricted its name and it looks ordinary."""
    is_restricted = all(pattern.strip("*?./") for pattern in patterns)
    is_plain = not any(part.startswith((".", "-")) for part in Path(path).parts)
    return path in patterns or (is_restricted and is_plain)


def _check_name(value: object) -> str:
    """Return an ID or index as the name of a directory. Raises CliError if it could be a path."""
    if not (str(value).isascii() and str(value).isalnum()):
        raise CliError(f"The server sent {value!r} as an ID or index. Check --url.")
    return str(value)


def _own_directory(source: Task | Batch) -> Path:
    return Path(f"accord-{_check_name(source.id)}")


def _output_paths(task: Task) -> list[str]:
    return [str(file["name"]).removeprefix("outputs/") for file in task.outputs]


def _save_output_files(
    client: TaskFiles, task: Task, directory: Path, *, force: bool
) -> list[Path]:
    return _download_files(client, task.id, _output_paths(task), directory, force=force)


def _download_files(
    client: TaskFiles, task_id: str, paths: Collection[str], directory: Path, *, force: bool
) -> list[Path]:
    """Download a task's output files into a directory.

    Raises CliError if a path leaves the directory, or if a file exists and ``force`` is not set.
    """
    read = _open_outputs(client, task_id, len(paths))
    saved = []
    for path in paths:
        if Path(path).anchor or ".." in Path(path).parts:
            raise CliError(f"The file {path!r} would be outside of {directory}. It is not saved.")
        target = directory / "".join(c if c.isprintable() else quote(os.fsencode(c)) for c in path)
        if not target.resolve().is_relative_to(directory.resolve()):
            raise CliError(
                f"{target} follows a symlink to another directory. Choose a directory with -o."
            )
        if target.exists() and not force:
            raise CliError(
                f"{target} already exists. Choose another directory with -o, or add --force."
            )
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(read(path))
        saved.append(target)
    return saved


def _open_outputs(client: TaskFiles, task_id: str, count: int) -> Callable[[str], bytes]:
    """Return a function that reads an output file by its path, for ``count`` calls."""
    if count > _MAX_SINGLE_DOWNLOADS and isinstance(client, Client):
        # The archive breaks off at a damaged file. Single requests then get the others, and its error.
        with suppress(Unavailable, zipfile.BadZipFile):
            return zipfile.ZipFile(io.BytesIO(client.file(task_id, "outputs"))).read
    return lambda path: client.file(task_id, f"outputs/{path}")

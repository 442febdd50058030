"""Read a submission from local files, and print an autograder's report."""

# ruff: noqa: T201  # this module is part of the command line

from __future__ import annotations

import io
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from accord.cli.errors import CliError
from accord.cli.output import print_table
from accord.cli.user.run import read_as_zip
from accord.client import Client, Task


def upload_files(client: Client, paths: Sequence[Path]) -> dict[str, Any]:
    """Return the arguments of ``submit_to`` for some files, or for one directory or zip archive.

    Raises CliError or OSError.
    """
    if len(paths) == 1 and (archive := read_as_zip(paths[0])) is not None:
        return {"archive": client.upload(io.BytesIO(archive))}
    if any(path.is_dir() for path in paths) or len({path.name for path in paths}) < len(paths):
        raise CliError("Give files with different names, or one directory that holds them all.")
    return {"source": {path.name: client.upload(path) for path in paths}}


def print_report(client: Client, task: Task) -> None:
    """Print the score and the tests of a finished submission, as far as the user may see them."""
    if task.verdict is None:
        print(f"{task.id} {task.display_status}")
        return

    report = client.autograder_report(task.id)
    if report["error"]:
        print(f"{task.id} {_remove_control_characters(report['error'])}")
    elif report["score"] is None:
        print(f"{task.id} graded. The score is not shown yet, because some tests are hidden.")
    else:
        print(f"{task.id} {report['score']:g} of {task.max_score:g} points")
    for text in filter(None, (report["output"], report["stdout"])):
        print(_remove_control_characters(text))

    rows = [
        (
            _remove_control_characters(f"{test['number']} {test['name']}"),
            test["status"] or "",
            "/".join(f"{test[key]:g}" for key in ("score", "max_score") if test[key] is not None),
            _remove_control_characters(test["output"]),
        )
        for test in report["tests"]
    ]
    if rows:
        print_table(("test", "result", "points", "output"), rows, overflow="fold")


def _remove_control_characters(text: str) -> str:
    """Keep a submission's output from sending commands to a teacher's terminal."""
    return "".join(char for char in text.strip() if char.isprintable() or char in "\n\t")

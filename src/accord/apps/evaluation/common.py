"""The options and the setup that ``accord eval`` and ``accord dataset audit`` share."""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Annotated

from typer import Option

from accord.cli.connection import connect
from accord.cli.errors import EXIT_UNAVAILABLE, EXIT_USAGE, CliError, print_error
from accord.cli.options import parse_duration, parse_memory, parse_typed_object
from accord.client import NotFound
from accord.grader.errors import DataError, GraderError
from accord.grader.formats.comparisons import COMPARISON_TYPES
from accord.grader.formats.documents import ROWS_ROLE
from accord.grader.formats.encodings import MAX_INTEGER_DIGITS
from accord.grader.formats.fields import FieldPaths, check_roles
from accord.grader.formats.problems import build_read_options
from accord.grader.options import ReadOptions, TaskOptions
from accord.grader.session import Session
from accord.grader.verdicts.runner import TaskRunner, log

PROBLEMS_PER_ROUND = 500
"""So many problems are tried together. Their decisions are then saved, and survive an interruption."""
_MAX_REUPLOADS = 3


FieldOptions = Annotated[
    list[str] | None,
    Option(
        "--field",
        metavar="ROLE=PATH",
        help="A field with an unusual name, such as tests=info.asserts. May be repeated.",
    ),
]
Checkers = Annotated[
    Path | None,
    Option(
        metavar="DIR",
        exists=True,
        file_okay=False,
        help="The directory of the checkers that problems name.",
    ),
]
Files = Annotated[
    Path | None,
    Option(
        metavar="DIR",
        exists=True,
        file_okay=False,
        help="The directory below which problems name their files.",
    ),
]
Compare = Annotated[
    str | None,
    Option(
        metavar="TYPE|JSON",
        help="How to compare the outputs of the problems without a checker, such as numbers or "
        """'{"ignore_case": true}'. Default: as the data set does.""",
    ),
]
Language = Annotated[
    str | None,
    Option(
        "--language",
        "-l",
        metavar="NAME",
        help="The language of all replies. Default: that of each row or sample, or else python.",
    ),
]
Wall = Annotated[
    float | None,
    Option(
        parser=parse_duration,
        metavar="TIME",
        help="The time limit of a sample, or of each test in contests. "
        "Default: that of the data set's own harness.",
    ),
]
Memory = Annotated[
    int | None, Option(parser=parse_memory, metavar="SIZE", help="The memory limit of a sample.")
]
Environment = Annotated[
    str | None,
    Option(
        "--environment",
        "--env",
        metavar="NAME",
        help="An environment with the packages that samples and tests import.",
    ),
]


def build_task_options(
    wall: float | None, memory: int | None, environment: str | None
) -> TaskOptions:
    if 0 in (wall, memory):
        raise CliError("--wall and --memory must be more than 0.", EXIT_USAGE)
    return TaskOptions(wall=wall, memory=memory, environment=environment)


def parse_read_options(
    task: TaskOptions,
    checkers: Path | None,
    compare: str | None,
    language: str | None,
    *,
    files: Path | None = None,
    starts_in_reasoning: bool = False,
    reasoning_tags: Sequence[str] | None = None,
) -> ReadOptions:
    """Return the options about rows and replies. Raises CliError."""
    comparison = (
        None if compare is None else parse_typed_object("--compare", compare, COMPARISON_TYPES)
    )
    try:
        return build_read_options(
            task,
            checkers,
            comparison,
            language,
            files=files,
            starts_in_reasoning=starts_in_reasoning,
            reasoning_tags=reasoning_tags,
        )
    except ValueError as error:
        raise CliError(str(error), EXIT_USAGE) from error


def parse_fields(options: Sequence[str] | None, roles: Collection[str]) -> FieldPaths:
    """Return the paths that ``--field`` gives. Raises CliError."""
    paths = {}
    for option in options or ():
        role, equals, path = option.partition("=")
        if not equals or role in paths:
            message = "--field takes ROLE=PATH once for each role, such as tests=info.asserts."
            raise CliError(message, EXIT_USAGE)
        paths[role] = path
    try:
        check_roles(paths, [*roles, ROWS_ROLE])
    except ValueError as error:
        raise CliError(str(error), EXIT_USAGE) from error
    return paths


def require_file(problems: Path) -> None:
    """Raise CliError if the argument looks like the name of a data set."""
    if not problems.exists() and problems.name == str(problems) and not problems.suffix:
        raise CliError(
            f"There is no file {problems}. Accord does not download data sets: get the file of "
            "problems from its publisher, such as HumanEval.jsonl.gz, and pass its path.",
            EXIT_USAGE,
        )


def check_output(output: Path, inputs: Sequence[Path]) -> None:
    """Raise CliError if the results would replace an input, or be read as one next time."""
    real_output = Path(os.path.realpath(output))  # Path.resolve raises for a symlink loop
    if output.is_dir() or any(
        real_output.is_relative_to(os.path.realpath(path)) for path in inputs
    ):
        raise CliError(f"The results cannot go to {output}. Choose another --output.", EXIT_USAGE)


@contextmanager
def open_session(url: str | None, token: str | None, options: TaskOptions) -> Iterator[Session]:
    """Connect to a server, and turn the grader's errors into CliError.

    Afterwards, only the session's tasks keep its uploads, so deleting those tasks frees the space.
    """
    # Rows are written again, and the tests of APPS have longer numbers than Python allows.
    sys.set_int_max_str_digits(MAX_INTEGER_DIGITS)
    log.addHandler(logging.StreamHandler())  # it announces an outage
    with connect(url, token) as client:
        runner = TaskRunner(client.url, token, report_wait=print_error)
        digests: set[str] = set()

        def upload(file: IO[bytes]) -> dict[str, str]:
            reference = runner.client.upload(file)
            digests.add(reference["sha256"])
            return reference

        try:
            with runner.client:
                yield Session(runner, options, upload=upload)
        except DataError as error:
            raise CliError(str(error), EXIT_USAGE) from error
        except GraderError as error:
            raise CliError(str(error), EXIT_UNAVAILABLE) from error
        finally:
            runner.release_uploads(sorted(digests))


def is_lost_upload(error: Exception) -> bool:
    return isinstance(error, NotFound) and "digest" in error.document


def repeat_if_uploads_are_lost[T](
    session: Session, inputs: Sequence[Path], work: Callable[[], T]
) -> T:
    """Run ``work``, which reads the inputs and can resume, again if the server has deleted a test.

    That happens after a day, or if the user deletes tasks or ends another command with the same tests.
    """
    has_pipe = not all(path.is_file() or path.is_dir() for path in inputs)
    for _ in range(1 if has_pipe else 1 + _MAX_REUPLOADS):
        try:
            return work()
        except NotFound as error:
            if not is_lost_upload(error):
                raise
        session.forget_uploads()
    raise CliError(
        "The server has deleted some uploaded tests. Run the same command again to resume."
    )

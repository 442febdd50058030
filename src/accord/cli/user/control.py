"""``accord cancel`` and ``accord retry``, for tasks, batches and groups of dead letters."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any

from typer import Argument, Exit, Option

from accord.cli.connection import connect, find_task_or_batch
from accord.cli.errors import EXIT_FAILURE, CliError
from accord.cli.options import Json, Quiet, Token, Url, Wait
from accord.cli.output import print_json, print_status
from accord.cli.task_options import RETRY_OPTIONS, TaskOptions, with_task_options
from accord.cli.user.batch import exit_with_batch_status, report_reruns, wait_with_progress
from accord.cli.user.run import exit_code_of, read_file_or_stdin, with_files
from accord.cli.user.tasks import wait_for_task
from accord.client import Batch, Client


def cancel(
    references: Annotated[
        list[str],
        Argument(metavar="ID...", help="The ids of tasks or batches, id prefixes, or 'last'."),
    ],
    wait: Annotated[
        bool, Option("--wait", "-w", help="Wait until all programs have stopped.")
    ] = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Cancel tasks or batches. Their running programs are killed."""
    with connect(url, token) as client:
        for reference in references:
            target = find_task_or_batch(client, reference)
            if isinstance(target, Batch):
                batch = client.cancel_batch(target.id)
                print_status(client.wait_batch(batch.id) if wait else batch, json=json)
            else:
                task = client.cancel(target.id)
                print_status(client.wait(task.id) if wait else task, json=json)


@with_task_options(RETRY_OPTIONS)
def retry(
    reference: Annotated[
        str,
        Argument(
            metavar="ID",
            help="The id of a task or batch, an id prefix, 'last', or a group of dead letters.",
        ),
    ],
    source: Annotated[
        str | None,
        Option(
            metavar="FILE",
            help="A new source file, or - for stdin. It replaces the program's main file.",
        ),
    ] = None,
    files: Annotated[
        list[Path] | None,
        Option(
            "--file",
            metavar="PATH",
            help="Add a file, or replace the one of the same name. Can be repeated.",
        ),
    ] = None,
    *,
    options: TaskOptions,
    wait: Wait = False,
    quiet: Quiet = False,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """Run a task, the failed tasks of a batch, or a group of dead letters again.

    A task or dead letter is submitted as a new task, whose id is printed. The tasks of a batch run again in
    the same batch, and a cancelled batch resumes its unfinished tasks.

    Options override the settings of the original tasks. With --wait, the exit code is 0 only if all
    tasks succeeded.

    Examples:
      accord retry 01JGZ4T3V5 --source fixed.py --memory 1G

      accord retry last --wait

      accord retry memory_limit:memory_limit:1f2e3d4c --memory 2G
    """
    overrides = _build_overrides(source, files, options)
    with connect(url, token) as client:
        if ":" in reference:  # every group name has a colon, and no id has one
            _replay_group(client, reference, overrides, wait=wait, json=json)
            return

        target = find_task_or_batch(client, reference)
        if isinstance(target, Batch):
            batch = client.retry_batch(target.id, **overrides)
            if wait:
                batch = wait_with_progress(client, batch.id, quiet)
            print_status(batch, json=json)
            if wait:
                report_reruns(client, batch)
                exit_with_batch_status(client, batch)
            return

        task = client.retry(target.id, **overrides)
        if wait:
            task = wait_for_task(client, task.id)

    if json:
        print_json(task.raw)
    else:
        print(f"{task.id} {task.display_status}" if wait else task.id)
    if wait:
        raise Exit(exit_code_of(task))


def _replay_group(
    client: Client, group: str, overrides: Mapping[str, Any], *, wait: bool, json: bool
) -> None:
    task_ids = client.replay(group, **overrides)
    if json:
        print_json(task_ids)
    else:
        print(*task_ids, sep="\n", flush=True)
    if wait:
        failed_count = sum(not client.wait(task_id).ok for task_id in task_ids)
        if failed_count:
            raise CliError(f"{failed_count} of {len(task_ids)} tasks failed again.", EXIT_FAILURE)


def _build_overrides(
    source: str | None, files: Sequence[Path] | None, options: TaskOptions
) -> dict[str, Any]:
    """Return the fields to change in the retried tasks. Raises CliError for conflicting options."""
    if files and (source is not None or any(path.is_dir() for path in files)):
        raise CliError(
            "--file replaces files by name. It cannot be used with directories or --source."
        )
    overrides = {**options.fields, "args": options.args or None}
    if files:
        overrides["source"] = {"files": with_files({}, files)["source"]}
    elif source is not None:
        overrides["source"] = read_file_or_stdin(source)
    if options.stdin is not None:
        overrides["stdin"] = read_file_or_stdin(options.stdin)
    return overrides

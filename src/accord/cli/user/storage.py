"""``accord user storage`` and ``accord delete``: show and free a user's storage."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Annotated, Any, get_args

from typer import Argument, Option

from accord.cli.connection import connect, find_task_or_batch
from accord.cli.errors import EXIT_USAGE, CliError, print_error
from accord.cli.options import Json, Token, Url, parse_duration
from accord.cli.output import escape_unprintable, print_json, print_table
from accord.client import Batch, Client, Conflict, Forbidden, NotFound
from accord.client.errors import hide_password
from accord.client.model import UNFINISHED_STATUSES, TaskStatus
from accord.core.model.units import format_size
from accord.system.clock import SystemClock

DONE_STATUSES = [status for status in get_args(TaskStatus) if status not in UNFINISHED_STATUSES]


def storage(json: Json = False, url: Url = None, token: Token = None) -> None:
    """Show your storage usage and quota, and what holds the space.

    Administrators see all users.
    """
    with connect(url, token) as client:
        usage: Mapping[str, Any] = client.storage()
    if json:
        print_json(usage)
        return
    size_columns = ("used", "limit", "tasks", "files", "uploads")
    rows = [
        (item["user"], *(format_size(item[name]) for name in size_columns))
        for item in usage["items"]
    ]
    print_table(("user", *size_columns), rows)
    free, size, reserve = (
        format_size(usage[f"disk_{name}"]) for name in ("free", "size", "reserve")
    )
    print(f"\n{free} of {size} are free on the disk. New tasks need more than {reserve}.")
    if usage["warning"]:
        print("Your quota is nearly used up.")
    for item in usage["items"]:
        if item["user"] == usage["user"]:
            _print_parts(item.get("parts", ()), url)


def _print_parts(parts: Sequence[Mapping[str, Any]], url: str | None) -> None:
    """Say what holds the caller's storage, with the commands that free it on the same server."""
    option = f" --url {shlex.quote(hide_password(url))}" if url else ""
    for part in parts:
        print(escape_unprintable(f"You have {format_size(part['size'])} in {part['kind']}."))
        for step in part["steps"]:
            print(escape_unprintable(f"  {step['purpose']}: {step['command']}{option}"))


def delete(
    ids: Annotated[list[str] | None, Argument(help="The ids of done tasks or batches.")] = None,
    done: Annotated[bool, Option("--done", help="All your done tasks and batches.")] = False,
    older_than: Annotated[
        float | None,
        Option(
            parser=parse_duration, metavar="TIME", help="With --done: only those older than this."
        ),
    ] = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Delete done tasks or batches, with their results and files. They cannot be restored.

    Example: accord delete --done --older-than 7d
    """
    if bool(ids) == done:
        raise CliError(
            "Name tasks or batches, or delete all that are done with --done.", EXIT_USAGE
        )
    if ids and older_than is not None:
        raise CliError("--older-than works only with --done, not with ids.", EXIT_USAGE)
    with connect(url, token) as client:
        for reference in ids or ():
            target = find_task_or_batch(client, reference)
            if isinstance(target, Batch):
                client.purge_batch(target.id)
            else:
                client.purge(target.id)
        if done:
            tasks, batches = _purge_done(client, older_than or 0.0)
            print(f"{tasks} tasks and {batches} batches deleted")


def _purge_done(client: Client, min_age_seconds: float) -> tuple[int, int]:
    """Delete the caller's done tasks and batches of at least this age. Return the two counts."""
    until = datetime.fromtimestamp(SystemClock().now() - min_age_seconds, UTC).isoformat()
    user = client.storage()["user"]
    batch_ids = [batch.id for batch in client.batches(user=user, live=False, until=until)]
    # Oldest first, because an evaluation's later batches can be deleted only with its first.
    batch_count = sum(_try_purge(client.purge_batch, batch_id) for batch_id in reversed(batch_ids))
    task_count = 0
    for task in client.list(user=user, status=DONE_STATUSES, until=until):
        if not task.batch:  # tasks of a batch are deleted with the batch
            task_count += _try_purge(client.purge, task.id)
    return task_count, batch_count


def _try_purge(purge: Callable[[str], object], reference: str) -> bool:
    """Delete a task or batch, and return whether that was allowed.

    A submission that counts toward a score is kept, and so is an evaluation that runs again.
    """
    try:
        purge(reference)
    except NotFound:  # it was deleted with an earlier batch
        return True
    except (Forbidden, Conflict) as error:
        print_error(f"{reference} is kept. {error}")
        return False
    return True

"""``accord storage`` and ``accord purge``: show and free what a user has stored."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Annotated

from typer import Argument, Option

from accord.cli.connection import connect
from accord.cli.errors import USAGE, CliError
from accord.cli.options import Json, Token, Url, seconds
from accord.cli.output import print_json, print_table, printable
from accord.client import Client
from accord.clock import SystemClock
from accord.core.lifecycle.status import Status
from accord.core.model.units import format_size

DONE = [status.value for status in Status if status.done]


def storage(json: Json = False, url: Url = None, token: Token = None) -> None:
    """Show how much you have stored, and how much you can store.

    Administrators see all users.
    """
    with connect(url, token) as client:
        found = client.storage()
    if json:
        print_json(found)
        return
    sizes = ("used", "limit", "tasks", "files", "uploads")
    rows = [(one["user"], *(format_size(one[name]) for name in sizes)) for one in found["items"]]
    print_table(("user", *sizes), rows)
    free, size, reserve = (
        format_size(found[f"disk_{name}"]) for name in ("free", "size", "reserve")
    )
    print(f"\n{free} of {size} are free on the disk. New tasks need more than {reserve}.")
    if found["warning"]:
        print(printable(found["warning"]))


def purge(
    ids: Annotated[list[str] | None, Argument(help="The ids of done tasks.")] = None,
    done: Annotated[bool, Option("--done", help="All your done tasks and batches.")] = False,
    older: Annotated[
        float | None,
        Option(parser=seconds, metavar="TIME", help="With --done: only those older than this."),
    ] = None,
    url: Url = None,
    token: Token = None,
) -> None:
    """Delete done tasks with their results and files. They cannot be restored.

    Example: accord purge --done --older 7d
    """
    if bool(ids) == done:
        raise CliError("Name the tasks, or delete all that are done with --done.", USAGE)
    with connect(url, token) as client:
        for id_ in ids or ():
            client.purge(id_)
        if done:
            tasks, batches = _purge_done(client, older or 0.0)
            print(f"{tasks} tasks and {batches} batches deleted")


def _purge_done(client: Client, older: float) -> tuple[int, int]:
    """Delete what the caller has that is done and was submitted so many seconds ago; how much it was."""
    until = datetime.fromtimestamp(SystemClock().now() - older, UTC).isoformat()
    user = client.storage()["user"]
    batches = [one.id for one in client.batches(user=user, live="false", until=until)]
    for id_ in batches:
        client.purge_batch(id_)
    tasks = 0
    for task in client.list(user=user, status=DONE, until=until):
        if not task.batch:  # those of a batch go with it
            client.purge(task.id)
            tasks += 1
    return tasks, len(batches)

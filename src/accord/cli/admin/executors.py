"""``accord executor``: list and control the machines that run tasks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated

from typer import Argument

from accord.cli.connection import ask_status, connect, raise_problems
from accord.cli.options import Json, Token, Url
from accord.cli.output import escape_unprintable, print_json, print_table
from accord.client import Client, Executor
from accord.client.options import ExecutorAction
from accord.core.model.units import format_size, pluralize
from accord.system.clock import call_in_thread

ExecutorName = Annotated[str, Argument(help="The name of the executor.")]


def list_executors(json: Json = False, url: Url = None, token: Token = None) -> None:
    """List the executors, and say whether a draining one is safe to stop.

    During an outage, the table is followed by the cause, and the exit code is 1.
    """
    # Send both requests at once, because a problem can delay each by seconds.
    listing = call_in_thread(lambda: ask_status(url, token, Client.executors))
    health = ask_status(url, token, Client.health)
    listed = listing.result()
    if json:
        print_json([executor.raw for executor in listed])
    else:
        credit = ["credit"] if any(executor.public for executor in listed) else []
        pool = ["pool"] if any(executor.pool for executor in listed) else []
        columns = ("name", *pool, "state", "slots", "memory", "isolation", *credit, "languages")
        rows = [[cells[column] for column in columns] for cells in map(_format_cells, listed)]
        print_table(columns, rows, overflow="fold")
        for line in [*_describe_drains(listed), *_idle_warnings(listed)]:
            print(line)
        if len(listed) > 1 and not health.get("problems"):
            for sentence in ask_status(url, token, Client.language_listing).get("differences", ()):
                print(escape_unprintable(sentence))
    raise_problems(health)


def _describe_drains(listed: Sequence[Executor]) -> Iterator[str]:
    """Yield lines that say whether each draining executor can be stopped, and what it still runs."""
    for executor in listed:
        name = escape_unprintable(executor.name)
        if executor.safe_to_stop:
            yield f"{name} is safe to stop."
        elif executor.remaining:
            counts = [pluralize(count, kind) for kind, count in executor.remaining.items()]
            yield f"Do not stop {name} yet. It still has {' and '.join(counts)}."
            for kind, ids in executor.remaining_ids.items():
                yield from (escape_unprintable(f"  {kind} {id_}") for id_ in ids)


def _idle_warnings(listed: Sequence[Executor]) -> list[str]:
    """Return a line for each reason why an executor is not getting work."""
    return [
        escape_unprintable(f"{executor.name}: {reputation['note']}.")
        for executor in listed
        for reputation in executor.reliability
        if reputation.get("note")
    ]


def _format_cells(executor: Executor) -> dict[str, object]:
    return {
        "name": executor.name,
        "pool": executor.pool,
        "state": f"{executor.state}, disk full" if executor.disk_full else executor.state,
        "slots": executor.slots,
        "memory": format_size(executor.memory),
        "isolation": executor.isolation,
        "credit": f"{executor.credit:.1f}",
        "languages": " ".join(sorted(executor.languages)),
    }


def drain(name: ExecutorName, url: Url = None, token: Token = None) -> None:
    """Let an executor finish its tasks, but send it no new ones."""
    _control(name, "drain", url, token)


def quarantine(name: ExecutorName, url: Url = None, token: Token = None) -> None:
    """Send an executor no tasks until it is released."""
    _control(name, "quarantine", url, token)


def release(name: ExecutorName, url: Url = None, token: Token = None) -> None:
    """Send a drained or quarantined executor tasks again."""
    _control(name, "release", url, token)


def delete(name: ExecutorName, url: Url = None, token: Token = None) -> None:
    """Remove a lost executor from the list."""
    with connect(url, token) as client:
        client.control_executor(name, "forget")
    print(f"{name} deleted")


def _control(name: str, action: ExecutorAction, url: str | None, token: str | None) -> None:
    with connect(url, token) as client:
        executor = client.control_executor(name, action)
    print(escape_unprintable(f"{executor.name} {executor.state}"))

"""Commands for the machines of a platform: executors, judicators, and pools of executors."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Annotated, Any

from typer import Argument, Option, Typer

from accord.cli.connection import connect
from accord.cli.errors import USAGE, CliError
from accord.cli.options import Json, Token, Url, seconds
from accord.cli.output import print_found, print_json, print_table, printable
from accord.client import Client, Executor, Judicator, Server
from accord.clock import SystemClock
from accord.core.lifecycle.status import Status
from accord.core.model.limits import amount

pools = Typer(
    help="Manage pools. A pool starts and stops executors automatically.", no_args_is_help=True
)
PoolName = Annotated[str, Argument(help="The name of the pool.")]


def executors(
    drain: Annotated[
        str | None,
        Option(metavar="NAME", help="Let this executor finish its tasks, but send it no new ones."),
    ] = None,
    quarantine: Annotated[
        str | None, Option(metavar="NAME", help="Send this executor no tasks until it is released.")
    ] = None,
    release: Annotated[
        str | None, Option(metavar="NAME", help="Send this executor tasks again.")
    ] = None,
    forget: Annotated[
        str | None, Option(metavar="NAME", help="Remove a lost executor from the list.")
    ] = None,
    json: Json = False,
    url: Url = None,
    token: Token = None,
) -> None:
    """List the executors, or control one of them.

    Example: accord executors --drain lab-3
    """
    verbs = {"drain": drain, "quarantine": quarantine, "release": release, "forget": forget}
    wanted = [(verb, name) for verb, name in verbs.items() if name is not None]
    if len(wanted) > 1:
        raise CliError("Use only one of --drain, --quarantine, --release and --forget.", USAGE)
    with connect(url, token) as client:
        for verb, name in wanted:
            client.steer(name, verb)
        found = client.executors()
    if json:
        print_json([executor.raw for executor in found])
        return
    columns = ("name", "state", "slots", "memory", "isolation", "credit", "languages")
    print_table(columns, [_row(executor) for executor in found], overflow="fold")
    for line in _notes(found):
        print(line)


def _notes(found: Sequence[Executor]) -> list[str]:
    """Return sentences about executors that get no work."""
    stalled = [
        printable(f"{executor.name}: idle, although tasks wait that it can run. Read its log.")
        for executor in found
        if executor.stalled_since
    ]
    return stalled + [
        printable(f"{executor.name}: {standing['note']}.")
        for executor in found
        for standing in executor.reliability
        if standing.get("note")
    ]


def _row(executor: Executor) -> tuple[object, ...]:
    return (
        executor.name,
        executor.state,
        executor.slots,
        amount(executor.memory),
        executor.isolation,
        f"{executor.credit:.1f}",
        " ".join(sorted(executor.languages)),
    )


def judicators(json: Json = False, url: Url = None, token: Token = None) -> None:
    """List the judicators, and show which one is the leader.

    In a cluster, the members of etcd and MongoDB are listed too.
    """
    with connect(url, token) as client:
        found, servers = client.judicators(), client.servers()
    if json:
        print_json({"items": [j.raw for j in found], "servers": [s.raw for s in servers]})
        return
    rows = [
        (j.name, j.version, _standing(j), f"{round(j.clock_offset * 1000):+d} ms", _disk(j))
        for j in found
    ]
    print_table(("name", "version", "state", "clock", "disk"), rows, yielding="state")
    if servers:
        print()
        print_table(("server", "node", "state", "lag", "version", "address"), map(_server, servers))


def _standing(judicator: Judicator) -> str:
    if judicator.trouble:
        return judicator.trouble
    return f"leader, term {judicator.term}" if judicator.leader else ""


def _disk(judicator: Judicator) -> str:
    if judicator.disk_free is None:
        return ""
    return f"{amount(judicator.disk_free)} free{', nearly full' if judicator.disk_low else ''}"


def _server(server: Server) -> tuple[object, ...]:
    unit = "s" if server.kind == "mongodb" else "entries"
    lag = "" if server.lag is None else f"{server.lag:g} {unit}"
    return server.kind, server.name, server.state, lag, server.version, server.address


@pools.command(name="list")
def list_(json: Json = False, url: Url = None, token: Token = None) -> None:
    """List the pools of executors, with the latest decision about each.

    Example: accord scaling list
    """
    with connect(url, token) as client:
        found = client.pools()
    columns = ("pool", "scaler", "wanted", "bounds", "last decision")
    print_found(found, columns, map(_pool_row, found), json=json)


def _pool_row(pool: Mapping[str, Any]) -> tuple[object, ...]:
    last = pool["decisions"][0]["why"] if pool["decisions"] else ""
    fixed = "" if pool["fixed"] is None else f", kept at {pool['fixed']}"
    bounds = f"{pool['minimum']} to {pool['maximum']}{fixed}"
    return pool["name"], pool["scaler"], pool["wanted"], bounds, pool["trouble"] or last


@pools.command()
def show(name: PoolName, json: Json = False, url: Url = None, token: Token = None) -> None:
    """Show the latest decisions about a pool, and the reasons for them.

    Example: accord scaling show lab
    """
    with connect(url, token) as client:
        pool = client.pool(name)
    if pool["trouble"] and not json:
        print(printable(f"It cannot be scaled: {pool['trouble']}"))
    columns = ("at", "had", "wanted", "done", "waiting", "machines", "why")
    print_found(pool, columns, map(_decision_row, pool["decisions"]), json=json)


def _decision_row(one: Mapping[str, Any]) -> tuple[object, ...]:
    counts = (_counts(one["waiting"]), _counts(one["machines"]))
    return (one["at"][:19], one["had"], one["wanted"], _done(one), *counts, one["why"])


def _done(decision: Mapping[str, Any]) -> str:
    """Return what a decision does, in a few words.

    >>> _done({"start": 2, "back": [], "drain": ["a"], "remove": [], "dry_run": True})
    'would start 2, drain a'
    """
    said = [f"start {decision['start']}"] if decision["start"] else []
    verbs = {"back": "take back", "drain": "drain", "remove": "remove"}
    said += [f"{verb} {' '.join(decision[key])}" for key, verb in verbs.items() if decision[key]]
    return ("would " if decision["dry_run"] and said else "") + ", ".join(said)


def _counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{number} {name}" for name, number in counts.items())


@pools.command()
def fix(
    name: PoolName,
    number: Annotated[int, Argument(min=0, help="The number of executors.")],
    url: Url = None,
    token: Token = None,
) -> None:
    """Keep a pool at a fixed number of executors. Only administrators can do this.

    Example: accord scaling fix lab 4
    """
    with connect(url, token) as client:
        client.fix_pool(name, number)


@pools.command()
def follow(name: PoolName, url: Url = None, token: Token = None) -> None:
    """Let a pool start and stop executors automatically again. Only administrators can do this.

    Example: accord scaling follow lab
    """
    with connect(url, token) as client:
        client.fix_pool(name, None)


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
    rows = [(one["user"], *(amount(one[name]) for name in sizes)) for one in found["items"]]
    print_table(("user", *sizes), rows)
    free, size, reserve = (amount(found[f"disk_{name}"]) for name in ("free", "size", "reserve"))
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

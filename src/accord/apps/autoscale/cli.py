"""``accord scaling``: list the pools of executors, and pin or release their size."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

from typer import Argument, Typer

from accord.cli.connection import connect
from accord.cli.options import Json, Token, Url
from accord.cli.output import escape_unprintable, print_json_or_table

app = Typer(
    help="Manage pools. A pool starts and stops executors automatically.", no_args_is_help=True
)
PoolName = Annotated[str, Argument(help="The name of the pool.")]


@app.command(name="list")
def list_pools(json: Json = False, url: Url = None, token: Token = None) -> None:
    """List the pools of executors, with the latest decision about each.

    Example: accord scaling list
    """
    with connect(url, token) as client:
        records = client.pools()
    columns = ("pool", "scaler", "wanted", "bounds", "last decision")
    print_json_or_table(records, columns, map(_pool_row, records), json=json)


def _pool_row(pool: Mapping[str, Any]) -> tuple[object, ...]:
    last = pool["decisions"][0]["why"] if pool["decisions"] else ""
    fixed = "" if pool["fixed"] is None else f", kept at {pool['fixed']}"
    bounds = f"{pool['minimum']} to {pool['maximum']}{fixed}"
    return pool["name"], pool["scaler"], pool["wanted"], bounds, pool["trouble"] or last


@app.command()
def show(name: PoolName, json: Json = False, url: Url = None, token: Token = None) -> None:
    """Show the latest decisions about a pool, and the reasons for them.

    Example: accord scaling show lab
    """
    with connect(url, token) as client:
        pool = client.pool(name)
    if pool["trouble"] and not json:
        print(escape_unprintable(f"It cannot be scaled: {pool['trouble']}"))
    columns = ("at", "had", "wanted", "done", "waiting", "machines", "why")
    print_json_or_table(pool, columns, map(_decision_row, pool["decisions"]), json=json)


def _decision_row(decision: Mapping[str, Any]) -> tuple[object, ...]:
    counts = (_format_counts(decision["waiting"]), _format_counts(decision["machines"]))
    return (
        decision["at"][:19],
        decision["had"],
        decision["wanted"],
        _describe_actions(decision),
        *counts,
        decision["why"],
    )


def _describe_actions(decision: Mapping[str, Any]) -> str:
    """Return what a decision does, in a few words.

    >>> _describe_actions({"start": 2, "back": [], "drain": ["a"], "remove": [], "dry_run": True})
    'would start 2, drain a'
    """
    actions = [f"start {decision['start']}"] if decision["start"] else []
    verbs = {"back": "take back", "drain": "drain", "remove": "remove"}
    actions += [f"{verb} {' '.join(decision[key])}" for key, verb in verbs.items() if decision[key]]
    return ("would " if decision["dry_run"] and actions else "") + ", ".join(actions)


def _format_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{number} {name}" for name, number in counts.items())


@app.command()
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
        client.pin_pool_size(name, number)


@app.command()
def follow(name: PoolName, url: Url = None, token: Token = None) -> None:
    """Let a pool start and stop executors automatically again. Only administrators can do this.

    Example: accord scaling follow lab
    """
    with connect(url, token) as client:
        client.pin_pool_size(name, None)

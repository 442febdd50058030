"""``accord executor pool``: list the pools, fix their size, or let them scale with demand again."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any

from typer import Argument

from accord.cli.connection import connect
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import Json, Token, Url
from accord.cli.output import escape_unprintable, print_json_or_table

PoolName = Annotated[str, Argument(help="The name of the pool.")]


def _print_pools(records: Sequence[Mapping[str, Any]], *, json: bool) -> None:
    columns = ("pool", "scaler", "desired", "limits", "last decision")
    print_json_or_table(records, columns, map(_pool_row, records), json=json)


def _pool_row(pool: Mapping[str, Any]) -> tuple[object, ...]:
    last = pool["decisions"][0]["reason"] if pool["decisions"] else ""
    pinned = "" if pool["pinned_size"] is None else f", pinned at {pool['pinned_size']}"
    bounds = f"{pool['minimum']} to {pool['maximum']}{pinned}"
    return pool["name"], pool["scaler"], pool["desired_size"], bounds, pool["error"] or last


def list_pools(json: Json = False, url: Url = None, token: Token = None) -> None:
    """List the autoscaled pools, each with its last decision or its error."""
    with connect(url, token) as client:
        _print_pools(client.pools(), json=json)


def show(name: PoolName, json: Json = False, url: Url = None, token: Token = None) -> None:
    """Show the latest decisions about a pool, with their reasons.

    Example: accord executor pool show lab
    """
    with connect(url, token) as client:
        pool = client.pool(name)
    if pool["error"] and not json:
        print(escape_unprintable(f"It cannot be scaled: {pool['error']}"))
    columns = ("at", "before", "desired", "action", "pending", "machines", "reason")
    print_json_or_table(pool, columns, map(_decision_row, pool["decisions"]), json=json)


def _decision_row(decision: Mapping[str, Any]) -> tuple[object, ...]:
    counts = (_format_counts(decision["pending"]), _format_counts(decision["machines"]))
    return (
        decision["at"][:19],
        decision["previous_size"],
        decision["desired_size"],
        _describe_actions(decision),
        *counts,
        decision["reason"],
    )


def _describe_actions(decision: Mapping[str, Any]) -> str:
    """Return what a decision does, in a few words.

    >>> _describe_actions({"start": 2, "resume": [], "drain": ["a"], "remove": [], "dry_run": True})
    'would start 2, drain a'
    """
    actions = [f"start {decision['start']}"] if decision["start"] else []
    verbs = {"resume": "resume", "drain": "drain", "remove": "remove"}
    actions += [f"{verb} {' '.join(decision[key])}" for key, verb in verbs.items() if decision[key]]
    return ("would " if decision["dry_run"] and actions else "") + ", ".join(actions)


def _format_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{number} {name}" for name, number in counts.items())


def pin(
    name: PoolName,
    number: Annotated[
        str, Argument(help="The number of executors, or 'auto' to resume autoscaling.")
    ],
    url: Url = None,
    token: Token = None,
) -> None:
    """Keep a pool at a fixed number of executors. Only administrators can do this.

    Example: accord executor pool pin lab 4
    """
    if number != "auto" and not number.isdecimal():
        raise CliError(f"{number!r} is not a number of executors, or 'auto'.", EXIT_USAGE)
    with connect(url, token) as client:
        client.pin_pool_size(name, None if number == "auto" else int(number))

"""``accord status``: whether a server serves its users, and the state of its judicators."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from accord.cli.connection import ask_status, raise_problems
from accord.cli.errors import print_error
from accord.cli.options import Json, Token, Url
from accord.cli.output import print_json, print_table
from accord.client import Client, Forbidden, Judicator, StoreMember
from accord.client.errors import hide_password
from accord.core.model.units import format_size


def status(json: Json = False, url: Url = None, token: Token = None) -> None:
    """Show which server is used, and whether it works.

    A table shows the judicators and their leader, and in a cluster the etcd and MongoDB members.
    Teachers and course members do not get it. During an outage, this names the cause, and the exit
    code is 1.
    """
    document = ask_status(url, token, _fetch_status)
    if json:
        print_json(document)
    else:
        state = "has a problem" if document.get("problems") else "works"
        print(f"The server at {document['url']} {state}.")
        if "items" in document:
            print()
            _print_judicators(
                [Judicator.from_json(item) for item in document["items"]],
                [StoreMember.from_json(item) for item in document["servers"]],
            )
    raise_problems(document)


def _fetch_status(client: Client) -> Mapping[str, Any]:
    try:
        document: Mapping[str, Any] = client.status()
    except Forbidden:
        document = client.health()
    return {"url": hide_password(client.url), **document}


def _print_judicators(statuses: Sequence[Judicator], servers: Sequence[StoreMember]) -> None:
    rows = [
        (
            j.name,
            j.version,
            _judicator_state(j),
            "" if j.error else f"{round(j.clock_offset * 1000):+d} ms",
            _format_free_disk(j),
        )
        for j in statuses
    ]
    print_table(("name", "version", "state", "clock", "disk"), rows, shrink_column="state")
    if servers:
        print()
        print_table(
            ("server", "node", "state", "lag", "version", "address"), map(_server_row, servers)
        )
    for judicator in statuses:
        if judicator.warning:
            print_error(judicator.warning)


def _judicator_state(judicator: Judicator) -> str:
    if judicator.error:
        return judicator.error
    return f"leader, term {judicator.term}" if judicator.leader else ""


def _format_free_disk(judicator: Judicator) -> str:
    if judicator.disk_free is None:
        return ""
    return f"{format_size(judicator.disk_free)} free{', nearly full' if judicator.disk_low else ''}"


def _server_row(server: StoreMember) -> tuple[object, ...]:
    unit = "s" if server.kind == "mongodb" else "entries"
    lag = "" if server.lag is None else f"{server.lag:g} {unit}"
    return server.kind, server.name, server.state, lag, server.version, server.address

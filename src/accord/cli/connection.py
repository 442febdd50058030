"""The platform that a command is about: one that answers at an address, or one in a data directory."""

from __future__ import annotations

import os
import sys
import warnings
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import msgspec

from accord.boot.data_dir import Layout
from accord.cli.errors import UNREACHABLE, CliError, complain
from accord.client import AccordClientError, Batch, Client, NotFound, Task, Unreachable
from accord.clock import until
from accord.config import Settings, load
from accord.ports.store import Store

_WHOLE = 26
"""Letters of an id."""
STARTING = 240.0
"""Seconds for which commands wait for a node that is starting."""


@contextmanager
def connect(url: str | None, token: str | None) -> Iterator[Client]:
    """Connect to the platform named, or to the one at the default port. Raises CliError."""
    with Client(url, token) as client, warnings.catch_warnings():
        warnings.showwarning = lambda message, *_, **__: complain(str(message))
        if not answers(client):  # later, a platform may be away for a while
            other = "Start one with: accord up. Or name one" if url is None else "Name another"
            message = f"No platform answers at {client.url}. {other} with --url or ACCORD_URL."
            raise CliError(message, UNREACHABLE)
        yield client


def known(client: Client, asked: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a submission with the whole ids of what it waits for. Raises CliError."""
    after = [{**one, "id": _whole(client, one["id"])} for one in asked.get("after", ())]
    return {**asked, "after": after} if after else dict(asked)


def _whole(client: Client, id_: str) -> str:
    """Return the id of a task or batch by its beginning, or that of the newest as ``last``."""
    if len(id_) == _WHOLE:
        return id_
    found: list[Task | Batch] = []
    for read in (client.get, client.batch):
        with suppress(NotFound):
            found.append(read(id_))
    match found:
        case [Task(batch=batch), Batch(id=whole)] if batch == whole:  # the task is one of its own
            return whole
        case []:
            raise CliError(f"You have no task or batch {id_}.")
    return max(one.id for one in found)


def answers(client: Client) -> bool:
    """Return True if a platform is there. It is asked once."""
    try:
        client.health()
    except Unreachable:
        return False
    except AccordClientError:  # one that refuses us is there too
        return True
    return True


def default_data() -> Path:
    """Return the data directory of this user: ``$XDG_DATA_HOME/accord``."""
    base = os.environ.get("XDG_DATA_HOME") or Path.home() / ".local" / "share"
    return Path(base) / "accord"


def layout_of(data: Path | None) -> Layout:
    """Return the files of a data directory, by default this user's."""
    return Layout((data or default_data()).absolute())


def load_settings(config: Path | None, data: Path | None, overrides: Mapping[str, Any]) -> Settings:
    """Return the settings of file, environment and options, with an absolute data directory."""
    settings = load(config, os.environ, overrides)
    chosen = data or (Path(settings.data) if settings.data else default_data())
    return msgspec.structs.replace(settings, data=str(chosen.absolute()))


def platform_settings(config: Path | None, data: Path | None, *, make: bool = False) -> Settings:
    """Return the settings of the platform in a data directory, or of the judicator's node there. Raises
    CliError if there is neither, unless one is to be made.

    A container's variables say that it is a node, and of which role, before the node has started.
    """
    from accord.stores.factory import store_path

    settings = load_settings(config, data, {})
    layout = Layout(Path(settings.data))
    if make and settings.node.join:
        raise CliError("This node is no judicator. Run the command on the node of a judicator.")
    if make and settings.node.authority:
        _await_node(layout)
    written = layout.config("judicator")
    if written.exists() and (there := load(written, {}, {})).node.role:
        settings = there
    elif not (make or store_path(settings).exists()):
        raise CliError(f"There is no platform in {settings.data}. Name its directory with --data.")
    layout.make()
    return settings


def _await_node(layout: Layout) -> None:
    if not layout.address.exists():
        tell("Waiting until this node works")
    try:
        until(layout.address.exists, STARTING)
    except TimeoutError as error:
        message = f"This node does not work yet. Its logs are in {layout.logs}. Try again later."
        raise CliError(message, UNREACHABLE) from error


@contextmanager
def opened_store(config: Path | None, data: Path | None, *, make: bool = False) -> Iterator[Store]:
    """Open the store of that platform. Raises CliError as ``platform_settings`` does."""
    from accord.stores.factory import open_store

    store = open_store(platform_settings(config, data, make=make))
    try:
        yield store
    finally:
        store.close()


def tell(sentence: str) -> None:
    """Print how a command gets on, to stderr."""
    print(f"{sentence}.", file=sys.stderr, flush=True)

"""Locates the server that a command operates on, by URL or by data directory."""

from __future__ import annotations

import os
import shlex
import sys
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import msgspec

from accord.cli.errors import EXIT_UNAVAILABLE, CliError, print_error
from accord.cli.output import escape_unprintable
from accord.client import AccordClientError, Batch, Client, NotFound, Task, Unreachable
from accord.client.credentials import read_saved_url
from accord.client.errors import hide_password
from accord.client.local_server import find_local_server
from accord.client.waiting import ExplainingClient
from accord.config import Settings, load
from accord.core.model.spec import WEAK_ISOLATION_NOTICES
from accord.system.clock import poll_until
from accord.system.user_data import find_data_home

if TYPE_CHECKING:
    from accord.boot.data_dir import DataLayout
    from accord.ports.store import Store


_FULL_ID_CHARS = 26
NODE_START_TIMEOUT_SECONDS = 240.0


STATUS_TIMEOUT_SECONDS = 4.0
"""The timeout of a status request. A gateway answers a status request sooner, even during an outage."""


def ask_status[T](url: str | None, token: str | None, ask: Callable[[Client], T]) -> T:
    """Make one request that is not retried. Raises CliError if there is no response within seconds."""
    with Client(url, token, timeout=STATUS_TIMEOUT_SECONDS) as client:
        try:
            status = ask(client)
        except Unreachable as error:
            raise _no_server_error(client) from error
        _warn_if_unsandboxed(client)
        return status


def raise_problems(status: Mapping[str, Any]) -> None:
    """Raise CliError if the response to a status request has ``problems``."""
    if problems := status.get("problems"):
        raise CliError(" ".join(problem["message"] for problem in problems))


def _no_server_error(client: Client) -> CliError:
    url = hide_password(client.url)
    message = f"No Accord server responds at {url}. Specify another with --url or ACCORD_URL."
    if urlsplit(client.url).hostname in ("localhost", "127.0.0.1", "::1"):
        message += " To start one here: accord up."
    if client.url == read_saved_url():
        message += " To forget this saved address: accord config delete url"
    return CliError(message, EXIT_UNAVAILABLE)


@contextmanager
def connect(url: str | None, token: str | None) -> Iterator[Client]:
    """Connect to the server at ``url``, or the user's own. Raises CliError if it is unreachable.

    Whenever the client waits long for a task or batch, it prints the reason.
    """
    with ExplainingClient(url, token, report=print_error) as client, warnings.catch_warnings():
        warnings.showwarning = lambda message, *_, **__: print_error(str(message))
        if not is_reachable(client):  # fail fast here; later requests tolerate an outage
            raise _no_server_error(client)
        _warn_if_unsandboxed(client)
        yield client


def _warn_if_unsandboxed(client: Client) -> None:
    if client.is_unsandboxed:
        print_error(WEAK_ISOLATION_NOTICES["none"])


def wait_through_outages(client: Client, seconds: float) -> None:
    """Make the client's requests outlast a restart of the server, and tell the user when they wait."""
    message = f"the server does not respond; waiting up to {seconds:g} s for it (--reconnect)"
    client.tolerate_outages(seconds, lambda: print_error(message))


def resolve_dependency_ids(client: Client, fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return submission fields with the ids in ``after`` expanded. Raises CliError for an unknown id."""
    after = [
        {**dependency, "id": _resolve_id(client, dependency["id"])}
        for dependency in fields.get("after", ())
    ]
    return {**fields, "after": after} if after else dict(fields)


def _resolve_id(client: Client, id_or_prefix: str) -> str:
    """Return the full id of a task or batch, given an id prefix or ``last``."""
    if len(id_or_prefix) == _FULL_ID_CHARS:
        return id_or_prefix
    return find_task_or_batch(client, id_or_prefix).id


def find_task_or_batch(client: Client, reference: str) -> Task | Batch:
    """Return the task or batch with this id or id prefix. Raises CliError if there is none, or
    both.

    ``last`` is the newer of the user's last task and last batch. If that task belongs to that
    batch, the batch is returned.
    """
    matches: list[Task | Batch] = []
    for fetch in (client.get, client.batch):
        with suppress(NotFound):
            matches.append(fetch(reference))
        if matches and len(reference) == _FULL_ID_CHARS:
            break
    match matches:
        case []:
            raise CliError(f"You have no task or batch {reference}.")
        case [_, _] if reference != "last":
            raise CliError(f"{reference} matches a task and a batch. Give more of the id.")
        case [Task() as task, Batch() as batch] if (
            task.batch == batch.id or task.id == batch.reduce_task
        ):
            return batch
    # Ids sort by creation time, so this picks the newer one.
    return max(matches, key=lambda candidate: candidate.id)


def is_reachable(client: Client) -> bool:
    """Return whether an Accord server responds. Does not retry."""
    try:
        return client.health().get("status") in ("ok", "busy", "degraded")
    except Unreachable:
        return False
    except AccordClientError as error:
        # An error status counts as reachable, so that the command's own request reports it.
        return error.status != 200


def has_local_server() -> bool:
    """Return whether the user has a server on this machine. Raises AccordClientError if there are several."""
    try:
        find_local_server()
    except Unreachable:
        return False
    return True


def default_data_dir() -> Path:
    """Return the current user's data directory, ``$XDG_DATA_HOME/accord``."""
    return find_data_home() / "accord"


def data_dir_layout(data: Path | None) -> DataLayout:
    """Return the layout of ``data``, or of the default data directory."""
    from accord.boot.data_dir import DataLayout  # Linux only

    return DataLayout((data or default_data_dir()).absolute())


def load_settings(
    config: Path | None,
    data: Path | None,
    overrides: Mapping[str, Any],
    defaults: Mapping[str, Any] = MappingProxyType({}),
) -> Settings:
    """Merge the config file, environment variables and options. The data directory is made absolute."""
    settings = load(config, os.environ, overrides, defaults)
    data_dir = data or (Path(settings.data) if settings.data else default_data_dir())
    return msgspec.structs.replace(settings, data=str(data_dir.absolute()))


def load_server_settings(
    config: Path | None, data: Path | None, *, create: bool = False, new_directory: bool = False
) -> Settings:
    """Return the settings of the standalone server or judicator node in a data directory.

    Raises CliError if there is neither, unless
    ``create`` is set. To catch misspelled paths, ``create`` still requires a directory other than
    the default to exist; ``new_directory`` lifts that requirement. In a container, environment
    variables identify the node and its role before it has started.
    """
    from accord.stores.factory import store_path

    settings = load_settings(config, data, {})
    layout = data_dir_layout(Path(settings.data))
    if create and settings.node.join:
        raise CliError("This node is not a judicator. Run the command on a judicator node.")
    if create and settings.node.authority:
        _wait_for_node(layout)

    judicator_config = layout.config_file("judicator")
    if _is_cluster_node(judicator_config):
        from accord.stores.old_formats.node_settings import convert_node_settings

        # The file is from the node's last start, which may have been with an earlier version.
        settings = load(judicator_config, {}, {}, convert=convert_node_settings)
    elif not store_path(settings).exists():
        missing = f"There is no Accord server in {settings.data}"
        if not create:
            raise CliError(f"{missing}. Specify its directory with --data.")
        if not (new_directory or layout.root.is_dir() or layout == data_dir_layout(None)):
            raise CliError(
                f"There is no directory {settings.data}. Check --data. For a server that has never "
                f"started, create it first: mkdir -p {shlex.quote(settings.data)}"
            )
        if not settings.node.role:
            print_progress(
                f"{missing} yet, so its data are created. For another server, specify --data"
            )

    if not settings.node.role:
        layout.check_host()
    layout.create_dirs()
    return settings


def _is_cluster_node(service_config: Path) -> bool:
    """Return whether a service's settings file gives it a role in a cluster.

    Only the role is read, because a newer version of Accord may have written settings that this one
    rejects.
    """
    try:
        return bool(msgspec.json.decode(service_config.read_bytes()).get("node", {}).get("role"))
    except FileNotFoundError:
        return False
    except msgspec.DecodeError as error:
        raise CliError(f"{service_config} is damaged. Start Accord to write it again.") from error


def _wait_for_node(layout: DataLayout) -> None:
    if not layout.url_file.exists():
        print_progress("Waiting until this node is ready")
    try:
        poll_until(layout.url_file.exists, NODE_START_TIMEOUT_SECONDS)
    except TimeoutError as error:
        message = f"This node is not ready yet. Its logs are in {layout.log_dir}. Try again later."
        raise CliError(message, EXIT_UNAVAILABLE) from error


@contextmanager
def open_server_store(
    config: Path | None, data: Path | None, *, create: bool = False
) -> Iterator[Store]:
    """Open the store of the server in a data directory. Raises CliError like ``load_server_settings``."""
    from accord.stores.factory import open_store

    store = open_store(load_server_settings(config, data, create=create))
    try:
        yield store
    finally:
        store.close()


def print_progress(message: str) -> None:
    """Print a progress message to stderr, adding a period. It may quote untrusted names."""
    lines = map(escape_unprintable, message.split("\n"))
    print("\n".join(lines) + ".", file=sys.stderr, flush=True)

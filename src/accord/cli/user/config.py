"""``accord config``: show the effective settings with their sources, and save the server's address."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any, NamedTuple
from urllib.parse import urlsplit

import msgspec
from typer import Argument, Context, Option, Typer

from accord import config as server_config
from accord.cli.connection import (
    STATUS_TIMEOUT_SECONDS,
    data_dir_layout,
    is_reachable,
    load_settings,
    print_progress,
)
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import Config, Data, Json
from accord.cli.output import print_json_or_table
from accord.cli.server_extra import has_server_extra
from accord.cli.settings import Setting, iter_settings
from accord.client import AccordClientError, Client
from accord.client.api import normalize_url, resolve_server
from accord.client.credentials import (
    read_saved_tokens,
    read_saved_url,
    saved_tokens_path,
    saved_url_path,
)
from accord.client.errors import hide_password
from accord.system.disk import open_replacement

app = Typer(help="Show the settings and where each comes from, or save the server's address.")

_HIDDEN = "(hidden)"
_DEFAULT = "default"
SavedName = Annotated[str, Argument(metavar="url", help="The setting. Only url can be saved.")]


class _Row(NamedTuple):
    name: str
    value: Any
    source: str


@app.callback(invoke_without_command=True)
def _show_by_default(context: Context) -> None:
    if context.invoked_subcommand is None:
        file = os.environ.get("ACCORD_CONFIG_FILE")
        show(config=Path(file) if file else None)


@app.command()
def show(
    name: Annotated[
        str | None, Argument(help="Only this setting or table, such as gateway.port or caps.")
    ] = None,
    show_all: Annotated[
        bool, Option("--all", help="Include the server's settings that have their default.")
    ] = False,
    json: Json = False,
    data: Data = None,
    config: Config = None,
) -> None:
    """Show the effective settings, and where each comes from.

    url and token are those that commands use. The other settings are those of the server that runs in
    the data directory, or else those that it would start with. Secrets are hidden.
    """
    rows = list(_describe_client())
    if has_server_extra():
        rows += _describe_server(data, config)
    if name is not None:
        rows = [row for row in rows if name in (row.name, row.name.partition(".")[0])]
        if not rows:
            raise CliError(f"There is no setting {name}. See: accord config show --all", EXIT_USAGE)
    elif not show_all:
        rows = [row for row in rows if row.source != _DEFAULT or "." not in row.name]
    documents = [row._asdict() for row in rows]
    cells = [(row.name, _format_value(row.value), row.source) for row in rows]
    print_json_or_table(documents, _Row._fields, cells, json=json, shrink_column="value")


def _format_value(value: Any) -> str:
    if isinstance(value, list):
        return ",".join(map(str, value))
    if isinstance(value, bool):
        return str(value).lower()
    return "" if value is None else str(value)


def _describe_client() -> Iterator[_Row]:
    try:
        url, token = resolve_server(None, None)
    except AccordClientError as error:
        yield _Row("url", None, error.message.partition(". ")[0])
        return
    own_server = "your server on this machine"
    if os.environ.get("ACCORD_URL"):
        url_source = "ACCORD_URL"
    else:
        url_source = str(saved_url_path()) if read_saved_url() else own_server
    yield _Row("url", hide_password(url), url_source)
    if os.environ.get("ACCORD_TOKEN"):
        token_source = "ACCORD_TOKEN"  # the name of the variable
    else:
        token_source = str(saved_tokens_path()) if url in read_saved_tokens() else own_server
    yield _Row("token", _HIDDEN, token_source) if token else _Row("token", None, _DEFAULT)


def _describe_server(data: Path | None, file: Path | None) -> Iterator[_Row]:
    configured = load_settings(file, data, {})
    running = _load_running_settings(Path(configured.data))
    sources = server_config.find_sources(file, os.environ)
    if data is not None and str(data) != os.environ.get("ACCORD_DATA"):
        sources["data"] = "--data"
    for setting in iter_settings():
        name = ".".join(filter(None, (setting.group, setting.name)))
        value = _get_value(running or configured, setting)
        if value != _get_value(configured, setting):
            source = "the running server"
        elif name in sources:
            source = sources[name]
        else:
            source = _DEFAULT if value == setting.default or name == "data" else "other settings"
        yield _Row(name, _hide_secrets(name, setting.with_unit(value)), source)


def _load_running_settings(data: Path) -> server_config.Settings | None:
    layout = data_dir_layout(data)
    if layout.pid_file("boot").read_if_alive() is None:
        return None
    paths = map(layout.config_file, ("judicator", "executor", "gateway"))
    return next((server_config.load(path, {}, {}) for path in paths if path.exists()), None)


def _get_value(settings: server_config.Settings, setting: Setting) -> Any:
    if table := server_config.app_tables().get(setting.group):
        return getattr(table.of(settings), setting.name)
    return getattr(getattr(settings, setting.group) if setting.group else settings, setting.name)


def _hide_secrets(name: str, value: Any) -> Any:
    """Return a value as JSON data. Lists of tables are only counted, because they may hold secrets."""
    if value and (name.endswith("_secret") or name in ("node.join", "mongodb.key")):
        return _HIDDEN
    if isinstance(value, tuple):
        if any(isinstance(item, msgspec.Struct) for item in value):
            return f"({len(value)} configured)"
        return [_hide_secrets(name, item) for item in value]
    return hide_password(value) if isinstance(value, str) and "://" in value else value


@app.command(name="set")
def set_url(
    name: SavedName,
    value: Annotated[str, Argument(metavar="URL", help="The address of the server.")],
) -> None:
    """Save the address of the server that commands and the Python client use.

    --url and ACCORD_URL take precedence.

    Example: accord config set url https://accord.example.org
    """
    _require_url_setting(name)
    url = normalize_url(value)
    if not _is_http_url(url):
        raise CliError(f"{hide_password(value)} is not a URL like https://HOST:PORT.", EXIT_USAGE)
    path = saved_url_path()
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with open_replacement(path, durable=False) as file:
        file.write(f"{url}\n".encode())
    print(f"Commands now use {hide_password(url)}", flush=True)
    if os.environ.get("ACCORD_URL"):
        print_progress("ACCORD_URL takes precedence. Unset it")
    with Client(url, timeout=STATUS_TIMEOUT_SECONDS) as client:
        if not is_reachable(client):
            print_progress(
                "No Accord server responds there now. To undo this: accord config delete url"
            )


def _is_http_url(url: str) -> bool:
    try:
        parts = urlsplit(url)
        has_address = bool(parts.hostname) and parts.port != 0
    except ValueError:  # a malformed port or IPv6 address
        return False
    return has_address and parts.scheme in ("http", "https") and len(url.split()) == 1


@app.command()
def delete(name: SavedName) -> None:
    """Forget the saved address. Commands then use your own server on this machine."""
    _require_url_setting(name)
    saved_url_path().unlink(missing_ok=True)
    print("No address is saved now")


def _require_url_setting(name: str) -> None:
    if name == "token":
        raise CliError("Set ACCORD_TOKEN, or save a token with: accord user login", EXIT_USAGE)
    if name != "url":
        raise CliError(
            f"Only url can be saved, not {name}. A server's settings go into a file: "
            "accord up --config FILE",
            EXIT_USAGE,
        )

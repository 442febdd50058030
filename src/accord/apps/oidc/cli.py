"""``accord user login`` and ``accord user logout``."""

from __future__ import annotations

import json
import os
import sys
import webbrowser
from collections.abc import Mapping
from contextlib import closing, suppress
from typing import Annotated, Any

from typer import Option

from accord.apps.oidc.interface import split_token_hash
from accord.cli.connection import connect
from accord.cli.errors import CliError
from accord.cli.options import Url
from accord.cli.output import escape_unprintable
from accord.client import AccordClientError, Client, NotFound, Unauthenticated
from accord.client.credentials import read_saved_tokens, saved_tokens_path
from accord.client.http.transport import Transport
from accord.core.model.user import hash_token
from accord.system.clock import SystemIds, call_in_thread
from accord.system.disk import open_replacement

_TOKEN_PATH = "/api/v1/token"
_REQUEST_TIMEOUT_SECONDS = 30.0
_POLL_SECONDS = 1.0
_MAX_POLLS = 600


def login(
    url: Url = None,
    browser: Annotated[
        bool, Option(help="Open the link in a browser. You can also open it on another device.")
    ] = True,
) -> None:
    """Sign in through the browser, and save a token for this server.

    Commands and the Python client then use it, unless you give them another one.

    Example: accord user login --url https://accord.example.org
    """
    _, secret = SystemIds().new_token()
    with connect(url, secret) as client:
        server = client.url

    with closing(Transport(server, secret, _REQUEST_TIMEOUT_SECONDS)) as transport:
        _fetch_token(transport)  # fails at once on a server without single sign-on
        link_part, code = split_token_hash(hash_token(secret))
        link = f"{server}/tokens/approve/{link_part}"
        print(f"Open {link}\nand type the code {code}", flush=True)

        has_display = sys.platform != "linux" or {"DISPLAY", "WAYLAND_DISPLAY"} & {*os.environ}
        if browser and has_display:  # a text browser would hide the code
            call_in_thread(lambda: webbrowser.open(link))
        token = _wait_for_approval(transport)

    saved = read_saved_tokens()
    _save_tokens(saved | {server: secret})
    if server in saved:
        _revoke(server, saved[server])

    print(escape_unprintable(f"Signed in as {token['user']}, until {token['expires'][:10]}."))
    if not _is_default_server(server):
        print(f"To use this server by default: accord config set url {server}")
    if os.environ.get("ACCORD_TOKEN"):
        print("ACCORD_TOKEN takes precedence over the saved token. Unset it.")


def _is_default_server(url: str) -> bool:
    try:
        with Client() as default:
            return default.url == url
    except AccordClientError:  # there is no default
        return False


def logout(url: Url = None) -> None:
    """Revoke and delete the token that accord user login saved for this server."""
    with Client(url) as client:
        server = client.url
    saved = read_saved_tokens()
    if server not in saved:
        raise CliError(f"No token is saved for {server}. Specify the server with --url.")
    _revoke(server, saved.pop(server))
    _save_tokens(saved)
    print("Signed out.")


def _fetch_token(transport: Transport) -> dict[str, Any] | None:
    """Return the description of the transport's token, or None if it is not valid yet."""
    try:
        token: dict[str, Any] = json.loads(
            transport.request("GET", _TOKEN_PATH, idempotent=True).text
        )
    except Unauthenticated:
        return None
    except NotFound as error:
        raise CliError(
            "This server has no single sign-on. Ask its administrator for a token, and set ACCORD_TOKEN."
        ) from error
    return token


def _wait_for_approval(transport: Transport) -> dict[str, Any]:
    for _ in range(_MAX_POLLS):
        transport.sleep(_POLL_SECONDS)
        if token := _fetch_token(transport):
            return token
    raise CliError("The code was not entered within ten minutes. Run the command again.")


def _revoke(server: str, secret: str) -> None:
    transport = Transport(server, secret, _REQUEST_TIMEOUT_SECONDS)
    with closing(transport), suppress(Unauthenticated):  # the token has expired or was revoked
        transport.request("DELETE", _TOKEN_PATH, idempotent=True)


def _save_tokens(tokens: Mapping[str, str]) -> None:
    path = saved_tokens_path()
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with open_replacement(path, durable=False) as file:
            file.write(json.dumps(tokens, indent=2).encode())
    except OSError as error:
        raise CliError(f"Cannot write {path}: {error.strerror}. Set XDG_CONFIG_HOME.") from error

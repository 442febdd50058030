"""Completes the commands that pages print, so that they act on this server and on no other."""

from __future__ import annotations

import shlex

from flask import current_app, request
from jinja2 import pass_context
from jinja2.runtime import Context

from accord.gateway.http.auth import current_services


def site_url() -> str:
    """Return the URL at which the current request's client reaches this server."""
    return str(current_app.config["EXTERNAL_URL"] or request.url_root).rstrip("/")


@pass_context  # or else Jinja would evaluate it only once for a literal, when it compiles the template
def add_url(_context: Context, command: str) -> str:
    """Complete a command that uses the HTTP API. It would otherwise go to the user's default server."""
    return f"{command} --url {shlex.quote(site_url())}"


def find_data_dir() -> tuple[str, str]:
    """Return where to run a command that opens the store: the machine in words, and its option ``--data``.

    Raises Unavailable in a cluster, where only a judicator knows its directory.
    """
    services = current_services()
    if not services.settings.node.role:
        return "this server's machine", f"--data {shlex.quote(services.settings.data)}"

    judicator = services.judicator.ping()
    return f"the machine of {judicator.name}", f"--data {shlex.quote(judicator.data_dir)}"

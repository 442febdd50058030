"""``accord node``: one node of a cluster, kept running here; ``accord leave`` takes it out for good."""

from __future__ import annotations

import platform
import signal
import threading
from pathlib import Path
from typing import Annotated, Any

from msgspec.structs import replace
from typer import Argument, Context, Exit, Option, Typer

from accord.cli.admin.up import JUDICATOR
from accord.cli.connection import default_data, layout_of, load_settings, tell
from accord.cli.errors import CliError
from accord.cli.options import Config, Data, Json
from accord.cli.settings import ANY_OPTION_OWN_HELP, parse
from accord.clock import SystemClock, SystemIds
from accord.config import Settings, load
from accord.core.cluster import join_token
from accord.core.cluster.node_identity import EXECUTOR

app = Typer(no_args_is_help=True, help="Run a node of a cluster, or list the nodes.")

STOP = 120.0
"""Seconds for a node to stop; its services have time-outs of their own."""
_PAUSE = 0.5
"""Seconds between two looks whether a name lists this node."""
_GROUPS = {
    "judicator": ("node", "etcd", "mongodb", *JUDICATOR),
    "executor": ("node", "executor", "sandbox"),
    "gateway": ("node", "etcd", "gateway"),
}
"""Groups of settings that a node of each role reads."""


@app.command(context_settings=ANY_OPTION_OWN_HELP)
def judicator(context: Context) -> None:
    """Run a judicator with its etcd and MongoDB until Ctrl-C. Every setting is an option.

    Example: accord node judicator --node-host j1.lab
    """
    _run("judicator", judicator.__doc__, context)


@app.command(context_settings=ANY_OPTION_OWN_HELP)
def executor(context: Context) -> None:
    """Run an executor until Ctrl-C. Every setting is an option.

    Example: accord node executor --node-join TOKEN --executor-tags gpu
    """
    _run("executor", executor.__doc__, context)


@app.command(context_settings=ANY_OPTION_OWN_HELP)
def gateway(context: Context) -> None:
    """Run a gateway with the website and the API until Ctrl-C. Every setting is an option.

    Example: accord node gateway --node-join TOKEN --gateway-host 0.0.0.0
    """
    _run("gateway", gateway.__doc__, context)


@app.command(name="list")
def list_(json: Json = False, data: Data = None, config: Config = None) -> None:
    """List the nodes that have certificates. Run this on the machine of a judicator."""
    from accord.cli.admin.join_tokens import print_nodes

    print_nodes(config, data, json=json)


@app.command()
def revoke(
    name: Annotated[
        str, Argument(help="The name of the node, as in accord node list, or ROLE/NAME.")
    ],
    data: Data = None,
    config: Config = None,
) -> None:
    """Remove the access of a node within seconds. Run this on the machine of a judicator."""
    from accord.cli.admin.join_tokens import revoke_node

    revoke_node(name, config, data)


def _run(role: str, about: str | None, context: Context) -> None:
    def node(given: dict[str, Any], data: Data = None, config: Config = None) -> int:
        return _start(role, given, data, config)

    node.__doc__ = about
    code = parse(context.args, _GROUPS[role], node, context.command_path)
    raise Exit(code if isinstance(code, int) else 0)


def join(context: Context) -> None:
    """Let this machine run tasks of another one until Ctrl-C.

    It needs the token only for the first start. Every setting of an executor is an option.

    Examples:
      accord join TOKEN

      accord join --executor-slots 2
    """

    def joined(
        given: dict[str, Any],
        token: Annotated[
            str | None,
            Argument(help="The join token, or a file with it. accord up --join prints one."),
        ] = None,
        data: Data = None,
        config: Config = None,
    ) -> int:
        from accord.boot.services import with_defaults
        from accord.cli.admin.launcher import run_until_stopped

        given.setdefault("node", {})["role"] = EXECUTOR
        if token:
            given["node"]["join"] = token
        settings = load_settings(config, data, given)
        if settings.data == str(default_data()):  # which a platform of this machine may have
            settings = replace(settings, data=f"{settings.data}-joined")
        settings = with_defaults(_named(settings))
        name = settings.node.name
        told = f"{name} runs tasks now. Ctrl-C stops it, and accord join starts it again"
        run_until_stopped(settings, lambda _: tell(told))
        return 0

    joined.__doc__ = join.__doc__
    code = parse(context.args, _GROUPS[EXECUTOR], joined, context.command_path)
    raise Exit(code if isinstance(code, int) else 0)


def _named(settings: Settings) -> Settings:
    """Return the settings with the name that this machine has already, or one that no other has. A token of
    another platform takes the place of what it had.
    """
    from accord.boot.enrollment import token_in
    from accord.tls import authority
    from accord.tls.credentials import Credentials, folder_of

    known, text = Credentials(folder_of(settings)), token_in(settings)
    token = join_token.read(text) if text else None
    holder = authority.holder_of(known.node.read_bytes()) if known.node.exists() else None
    if token and holder:
        same = authority.fingerprint(known.authority.read_bytes()) == token.authority
        if not same or holder.owner != token.owner:
            known.node.unlink()
            holder = None
    if settings.node.name or settings.executor.name:
        return settings
    host = "".join(c if c.isalnum() and c.isascii() else "-" for c in platform.node())[:24]
    parts = (token.owner if token else "", host.strip("-"), SystemIds().random()[-4:].lower())
    name = holder.name if holder else "-".join(filter(None, parts))
    return replace(settings, node=replace(settings.node, name=name))


def _start(role: str, given: dict[str, Any], data: Path | None, config: Path | None) -> int:
    from accord.boot.services import with_defaults
    from accord.cli.admin.launcher import run_node

    given.setdefault("node", {})["role"] = role
    settings = load_settings(config, data, given)
    if role == "judicator" and settings.etcd.discover and not settings.node.host:
        settings = _located(settings)
    return run_node(with_defaults(settings))


def _located(settings: Settings) -> Settings:
    """With the address by which the others find this node: that of its own which the name lists. Waits
    until it does.
    """
    from accord.boot import etcd

    clock, told = SystemClock(), False
    while (host := etcd.host(settings)) is None:
        if not told:
            tell(f"Waiting until {settings.etcd.discover} lists this node")
            told = True
        clock.wait_event(threading.Event(), _PAUSE)
    return replace(settings, node=replace(settings.node, host=host))


def leave(
    dead: Annotated[
        str | None,
        Option(
            metavar="NAME",
            help="Remove this judicator instead of the own node. It must be lost forever.",
        ),
    ] = None,
    data: Data = None,
) -> None:
    """Remove the node of this machine from its cluster, and stop it.

    This is possible only if more than half of the other judicators work. To stop a node for a short
    time, send it SIGTERM instead. It then stays in the cluster.
    """
    from accord.boot import decommission, pidfile

    layout = layout_of(data)
    boot = layout.pid_file("boot").running()
    written = [path for name in ("etcd", "executor") if (path := layout.config(name)).exists()]
    settings = load(written[0], {}, {}) if written else None
    if settings is None or not settings.node.role:
        raise CliError(f"There is no node of a cluster in {layout.data}. Name one with --data.")
    if dead is not None:
        decommission.remove(settings, dead)
        print(f"{dead} is removed from the cluster")
        return
    if boot is None:
        raise CliError(
            f"The node {settings.node.name} does not run. Start it, so that it can leave."
        )
    with decommission.left(settings, layout):
        pidfile.send(boot, signal.SIGTERM)
        if not pidfile.wait_gone(boot, STOP):
            raise CliError(f"{settings.node.name} (pid {boot.pid}) has left, but does not stop.")
    print(f"{settings.node.name} has left the cluster")


def recover(
    yes: Annotated[
        bool,
        Option(
            "--yes",
            help="Confirm that the other judicators are lost forever, or that their data will be"
            " deleted.",
        ),
    ] = False,
    data: Data = None,
) -> None:
    """Continue with this judicator alone.

    Use this only if more than half of the judicators are lost forever.

    Never start the other judicators with their old data again. They would form a second cluster.
    Without data, they can join as new nodes.
    """
    from accord.boot import decommission

    layout = layout_of(data)
    if layout.pid_file("boot").running() is None or not layout.config("etcd").exists():
        raise CliError(
            f"No node of a cluster runs in {layout.data}. Start it, or name it by --data."
        )
    settings = load(layout.config("etcd"), {}, {})
    if not yes:
        raise CliError(
            f"{settings.node.name} would go on without the other judicators, and these could never come "
            "back with their data. If they are gone for good, say so with --yes."
        )
    decommission.go_on_alone(settings, layout, SystemClock())
    print(f"{settings.node.name} continues alone. Add judicators, so that there are three again.")

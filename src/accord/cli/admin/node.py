"""Commands that run a cluster node, or change the members of its cluster."""

from __future__ import annotations

import platform
import signal
import sys
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Annotated, Any

from msgspec.structs import replace
from typer import Argument, Context, Exit, Option

from accord.cli.admin.log_viewer import (
    DEFAULT_LINES,
    Follow,
    JsonLines,
    Level,
    Lines,
    Services,
    print_logs,
)
from accord.cli.admin.up import JUDICATOR_SETTING_GROUPS
from accord.cli.connection import (
    data_dir_layout,
    default_data_dir,
    load_server_settings,
    load_settings,
    print_progress,
)
from accord.cli.errors import CliError
from accord.cli.options import Config, Data, Json
from accord.cli.settings import run_with_setting_options
from accord.config import Settings, load
from accord.core.cluster import join_token
from accord.core.cluster.node_identity import EXECUTOR
from accord.system.clock import SystemClock, SystemIds

NODE_STOP_TIMEOUT_SECONDS = 120.0
"""How long to wait for a node to stop. It is generous, because each service has its own stop timeout."""
_DNS_POLL_INTERVAL_SECONDS = 0.5
_SETTING_GROUPS_BY_ROLE = {
    "judicator": ("node", "etcd", "mongodb", *JUDICATOR_SETTING_GROUPS),
    "executor": ("node", "executor", "sandbox"),
    "gateway": ("node", "gateway"),
}
_COMMON_OPTIONS_BY_ROLE = {
    "judicator": "--node-name --node-host --node-join --etcd-members --data --config",
    "executor": "--node-name --node-join --executor-slots --executor-tags --data --config",
    "gateway": "--node-name --node-join --gateway-host --gateway-port --gateway-tls --data --config",
}


def judicator(context: Context) -> None:
    """Run a judicator with its etcd and MongoDB until Ctrl-C. Every setting is an option.

    Example: accord node run judicator --node-host j1.lab
    """
    _run_node_command("judicator", judicator.__doc__, context)


def executor(context: Context) -> None:
    """Run an executor until Ctrl-C. Every setting is an option.

    Example: ACCORD_NODE_JOIN=TOKEN accord node run executor --executor-tags gpu
    """
    _run_node_command("executor", executor.__doc__, context)


def gateway(context: Context) -> None:
    """Run a gateway with the website and the API until Ctrl-C. Every setting is an option.

    Example: ACCORD_NODE_JOIN=TOKEN accord node run gateway --gateway-host 0.0.0.0
    """
    _run_node_command("gateway", gateway.__doc__, context)


def logs(
    service: Services = None,
    level: Level = "debug",
    lines: Lines = DEFAULT_LINES,
    follow: Follow = False,
    json: JsonLines = False,
    data: Data = None,
    config: Config = None,
) -> None:
    """Show the logs of the node or server on this machine, with all its services in one timeline.

    Examples:
      accord node logs --level warning

      accord node logs --service mongodb --follow
    """
    layout = data_dir_layout(Path(load_settings(config, data, {}).data))
    print_logs({"": layout.log_dir}, service or (), level, lines, follow=follow, as_json=json)


def list_nodes(json: Json = False, data: Data = None, config: Config = None) -> None:
    """List the nodes that have certificates. Run this on the machine of a judicator."""
    from accord.cli.admin.join_tokens import print_nodes

    print_nodes(config, data, json=json)


def revoke(
    name: Annotated[
        str, Argument(help="The name of the node, as in accord node list, or ROLE/NAME.")
    ],
    data: Data = None,
    config: Config = None,
) -> None:
    """Revoke a node's access. Takes effect within seconds. Run this on a judicator's machine."""
    from accord.cli.admin.join_tokens import revoke_node

    revoke_node(name, config, data)


def _run_node_command(role: str, help_text: str | None, context: Context) -> None:
    def node(setting_values: dict[str, Any], data: Data = None, config: Config = None) -> int:
        return _start_node(role, setting_values, data, config)

    node.__doc__ = help_text
    code = run_with_setting_options(
        context.args,
        _SETTING_GROUPS_BY_ROLE[role],
        node,
        context.command_path,
        common=_COMMON_OPTIONS_BY_ROLE[role].split(),
    )
    raise Exit(code if isinstance(code, int) else 0)


def join(context: Context) -> None:
    """Join another server as an executor, and run its tasks until Ctrl-C.

    The token is needed only for the first start. Every setting of an executor is an option.

    Examples:
      ACCORD_NODE_JOIN=TOKEN accord node join

      accord node join --executor-slots 2
    """

    def run_executor(
        setting_values: dict[str, Any],
        token: Annotated[
            str | None,
            Argument(
                help="A file with the join token, or the token. ACCORD_NODE_JOIN is safer for a token."
            ),
        ] = None,
        data: Data = None,
        config: Config = None,
    ) -> int:
        from accord.boot.services import with_node_defaults
        from accord.cli.admin.launcher import run_until_stopped

        setting_values.setdefault("node", {})["role"] = EXECUTOR
        if token:
            setting_values["node"]["join"] = token
        settings = load_settings(config, data, setting_values)
        if settings.data == str(default_data_dir()):  # a local server may be using it
            settings = replace(settings, data=f"{settings.data}-joined")
        _refuse_server_data(settings)
        # Show the hint only on a terminal, not in the log of a service or a Slurm job.
        hint = (
            ". Ctrl-C stops it, and accord node join starts it again" if sys.stderr.isatty() else ""
        )
        run_until_stopped(
            settings,
            lambda launcher: print_progress(f"{launcher.address} runs tasks now{hint}"),
            lambda settings: nullcontext(with_node_defaults(_with_node_name(settings))),
        )
        return 0

    run_executor.__doc__ = join.__doc__
    code = run_with_setting_options(
        context.args,
        _SETTING_GROUPS_BY_ROLE[EXECUTOR],
        run_executor,
        context.command_path,
        common=("--executor-slots", "--executor-tags", "--node-name", "--data", "--config"),
    )
    raise Exit(code if isinstance(code, int) else 0)


def _refuse_server_data(settings: Settings) -> None:
    """Raise CliError for a server's data directory. Joining would replace its certificate."""
    from accord.tls.credentials import Credentials, node_directory

    if Credentials(node_directory(settings)).ca_key.exists():
        raise CliError(
            f"{settings.data} is the data directory of a server. Choose another one with --data."
        )


def _with_node_name(settings: Settings) -> Settings:
    """Fill in the node name: the one in the existing certificate, or a new unique one.

    A join token for another cluster, owner or pool gets a new name. The old certificate is kept until
    the node has joined under the new name.
    """
    from accord.boot.enrollment import is_token_foreign, read_join_token
    from accord.tls import authority
    from accord.tls.credentials import Credentials, node_directory

    credentials = Credentials(node_directory(settings))
    token_text = read_join_token(settings)
    # Decode it even for a named node, so that a damaged token is rejected.
    token = join_token.decode_unverified(token_text) if token_text else None
    if settings.node.name:
        return settings
    holder = (
        authority.certificate_peer(credentials.node_pem.read_bytes())
        if credentials.node_pem.exists() and not (token and is_token_foreign(token, credentials))
        else None
    )
    host = "".join(c if c.isalnum() and c.isascii() else "-" for c in platform.node())[:24]
    parts = (
        token.owner if token else "",
        host.strip("-"),
        SystemIds().random_string()[-4:].lower(),
    )
    name = holder.name if holder else "-".join(filter(None, parts))
    return replace(settings, node=replace(settings.node, name=name))


def _start_node(
    role: str, setting_values: dict[str, Any], data: Path | None, config: Path | None
) -> int:
    from accord.boot.services import with_node_defaults
    from accord.cli.admin.launcher import run_node

    setting_values.setdefault("node", {})["role"] = role
    settings = load_settings(config, data, setting_values)
    if role == "judicator" and settings.etcd.discover and not settings.node.host:
        settings = _with_discovered_host(settings)
    return run_node(with_node_defaults(settings))


def _with_discovered_host(settings: Settings) -> Settings:
    """Wait until ``etcd.discover`` resolves to an address of this machine, and use it as the node's host."""
    from accord.boot import etcd

    clock = SystemClock()
    announced = False
    while (host := etcd.advertised_host(settings)) is None:
        if not announced:
            print_progress(f"Waiting until {settings.etcd.discover} lists this node")
            announced = True
        clock.sleep(_DNS_POLL_INTERVAL_SECONDS)
    return replace(settings, node=replace(settings.node, host=host))


def leave(
    dead: Annotated[
        str | None,
        Option(
            metavar="NAME",
            help="Remove this permanently lost judicator instead of the local node.",
        ),
    ] = None,
    data: Data = None,
) -> None:
    """Remove this machine's node from its cluster, and stop it.

    This requires a healthy majority of the other judicators. To stop a node temporarily, send it SIGTERM
    instead. It then stays in the cluster.
    """
    from accord.boot import decommission, pidfile

    layout = data_dir_layout(data)
    boot = layout.pid_file("boot").read_if_alive()
    config_paths = [
        path
        for name in ("etcd", "executor", "gateway")
        if (path := layout.config_file(name)).exists()
    ]
    settings = load(config_paths[0], {}, {}) if config_paths else None
    if settings is None or not settings.node.role:
        raise CliError(
            f"There is no cluster node in {layout.root}. Specify its directory with --data."
        )

    if dead is not None and settings.node.role != "judicator":
        raise CliError("Only a judicator can remove another one. Run this on a judicator node.")
    if dead is not None:
        decommission.remove_dead_judicator(settings, dead)
        print(f"{dead} is removed from the cluster")
        return

    if boot is None:
        raise CliError(
            f"The node {settings.node.name} does not run. Start it, so that it can leave."
        )
    with decommission.leave_cluster(settings, layout):
        pidfile.send_signal(boot, signal.SIGTERM)
        gateway = settings.gateway
        drain = gateway.shutdown_delay + gateway.drain if settings.node.role == "gateway" else 0
        if not pidfile.wait_for_exit(boot, NODE_STOP_TIMEOUT_SECONDS + drain):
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

    layout = data_dir_layout(data)
    if layout.pid_file("boot").read_if_alive() is None or not layout.config_file("etcd").exists():
        raise CliError(
            f"No cluster node is running in {layout.root}. Start it, or specify its directory with --data."
        )
    settings = load(layout.config_file("etcd"), {}, {})
    if not yes:
        raise CliError(
            f"{settings.node.name} would continue without the other judicators, which could never "
            "rejoin with their data. If they are permanently lost, confirm with --yes."
        )
    decommission.force_single_node_cluster(settings, layout, SystemClock())
    print(f"{settings.node.name} continues alone. Add judicators, so that there are three again.")


def finish_mongodb_upgrade(data: Data = None) -> None:
    """Convert the cluster's data to the MongoDB release series that all members now run.

    Run this on the machine of one judicator, after each was restarted with the new mongod. The cluster
    keeps running. Afterwards, the previous series cannot read the data.
    """
    from accord.stores.factory import etcd_client, mongo_client
    from accord.stores.mongodb.client import load_shared_key, member_statuses, raise_feature_version

    settings = load_server_settings(None, data)
    if not settings.node.role:
        raise CliError("This server is not part of a cluster, so it does not use MongoDB.")
    with closing(etcd_client(settings)) as etcd, mongo_client(settings) as client:
        key = load_shared_key(etcd, settings.mongodb.key)
        series = raise_feature_version(client, member_statuses(client, key, etcd.credentials))
    print(f"The data are now those of MongoDB {series}.")

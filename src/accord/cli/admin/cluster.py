"""``accord cluster``: run a whole cluster on one machine, for evaluation, fault testing and small labs."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

from typer import Argument, Option, Typer

from accord.cli.admin.health import check_cluster
from accord.cli.admin.log_viewer import (
    DEFAULT_LINES,
    Follow,
    JsonLines,
    Level,
    Lines,
    Services,
    print_logs,
)
from accord.cli.connection import default_data_dir, load_settings, print_progress
from accord.cli.errors import EXIT_USAGE, CliError
from accord.cli.options import Config, Data, Json
from accord.cli.output import print_json, print_json_or_table
from accord.core.model.health import describe_health_problem
from accord.system.clock import SystemClock, poll_until

if TYPE_CHECKING:
    from accord.boot.data_dir import LocalNode
    from accord.cli.admin.local_cluster import LocalCluster

app = Typer(
    no_args_is_help=True, help="Run a whole cluster on this machine, to try it or to test it."
)

ClusterDirectory = Annotated[
    Path | None,
    Option(
        "--dir",
        envvar="ACCORD_CLUSTER_DIR",
        help="The directory of the cluster. Default: $XDG_DATA_HOME/accord-cluster.",
        show_default=False,
    ),
]
NodeName = Annotated[str, Argument(help="The name of the node, as in accord cluster status.")]
OptionalNodeName = Annotated[
    str | None, Argument(help="The name of a node. Default: all nodes.", show_default=False)
]
Role = Literal["judicator", "executor", "gateway"]
_MAX_NODES_PER_ROLE = 50
_ELECTION_TIMEOUT_SECONDS = 30.0
"""How long to wait for a leader to be elected. A script that has just started a cluster, or killed
its leader, is faster than the election.
"""


def _open_cluster(directory: Path | None) -> LocalCluster:
    from accord.cli.admin.local_cluster import LocalCluster

    return LocalCluster(directory or default_data_dir().with_name("accord-cluster"), print_progress)


def _open_existing_cluster(directory: Path | None) -> LocalCluster:
    cluster = _open_cluster(directory)
    if not cluster.nodes():
        raise CliError(f"There is no cluster in {cluster.directory}. Create one: accord cluster up")
    return cluster


@app.command()
def init(
    tokens: Annotated[
        Path | None,
        Option(
            metavar="DIRECTORY",
            help="Write two reusable tokens into this directory, in the files executor and "
            "gateway. They are valid for ten years. Use them for nodes in containers. "
            "Existing files are kept.",
        ),
    ] = None,
    pool: Annotated[
        list[str] | None,
        Option(
            metavar="NAME",
            help="With --tokens: also write the token of this pool, in the file executor-NAME. Can be "
            "repeated.",
        ),
    ] = None,
    data: Data = None,
) -> None:
    """Create the certificate authority of a new cluster. The nodes need it to trust each other.

    Run this on the machine of the first judicator, before you start that judicator.

    Examples:
      accord cluster init --data /var/lib/accord

      accord cluster init --data ./authority --tokens ./tokens --pool exam
    """
    from accord.boot.data_dir import DataLayout, make_private_dir
    from accord.cli.admin.join_tokens import write_token_files
    from accord.core.cluster.node_identity import validate_pool_name
    from accord.tls.authority import create_authority
    from accord.tls.credentials import Credentials

    pools = [validate_pool_name(name) for name in pool or ()]
    if pools and tokens is None:
        raise CliError("--pool writes a token file. Name its directory with --tokens.", EXIT_USAGE)

    data_dir = Path(load_settings(None, data, {}).data)
    make_private_dir(data_dir)
    authority_dir = data_dir / "node"
    if tokens is None or not Credentials(authority_dir).ca_key.exists():
        layout = DataLayout(data_dir)
        # Lock the directory, which fails if a node is running in it. That node may be waiting for
        # the certificates of another cluster.
        with layout.claim() if layout.run_dir.exists() else nullcontext():
            create_authority(authority_dir, SystemClock().now())

    print(
        f"The certificate authority of the cluster is in {authority_dir}. Keep ca.key "
        "secret: it can add any node."
    )
    if tokens is not None:
        write_token_files(authority_dir, tokens, pools)
        print(f"Its executors and gateways join with the tokens in {tokens}")
        return

    data_option = f" --data {data}" if data else ""
    print(f"Start its first judicator: accord node run judicator --node-host HOST{data_option}")
    print(f"Then add more judicators:  accord token create --node judicator{data_option}")


@app.command()
def up(
    judicators: Annotated[
        int | None, Option(min=1, max=_MAX_NODES_PER_ROLE, help="The number of judicators: 3 or 5.")
    ] = None,
    executors: Annotated[
        int | None, Option(min=0, max=_MAX_NODES_PER_ROLE, help="The number of executors.")
    ] = None,
    gateways: Annotated[
        int | None, Option(min=0, max=_MAX_NODES_PER_ROLE, help="The number of gateways.")
    ] = None,
    directory: ClusterDirectory = None,
    port: Annotated[
        int | None,
        Option(min=0, max=65535, help="The port of the first gateway. 0 takes a free port."),
    ] = None,
    config: Config = None,
    json: Json = False,
) -> None:
    """Start a cluster in the background, and wait until it is ready.

    A new cluster has 3 judicators, 2 executors and 1 gateway by default. An existing cluster starts
    with the nodes that it has. Missing programs are installed first, as by accord admin install.

    Examples:
      accord cluster up

      accord cluster up --judicators 3 --executors 2 --gateways 1 --dir ./cluster --port 7100
    """
    cluster = _open_cluster(directory)
    counts = {"judicator": judicators, "executor": executors, "gateway": gateways}
    is_new_directory = not cluster.directory.exists()

    with cluster.lock():
        if cluster.nodes():
            _check_matches_existing(cluster, counts, port)
            cluster.start(cluster.nodes())
        else:
            default_counts = {"judicator": 3, "executor": 2, "gateway": 1}
            node_counts = {
                role: default_counts[role] if count is None else count
                for role, count in counts.items()
            }
            gateway_port = 7000 if port is None else port
            _create_and_start(
                cluster,
                node_counts,
                gateway_port,
                config,
                is_new_directory=is_new_directory,
            )

    _print_location(cluster, json=json)


def _create_and_start(
    cluster: LocalCluster,
    counts: Mapping[str, int],
    port: int,
    config: Path | None,
    *,
    is_new_directory: bool,
) -> None:
    """Create the nodes and start them.

    Ctrl-C removes the nodes, and the directory too if it is new. After a failed start they are kept for
    their logs.
    """
    try:
        if counts["executor"]:
            cluster.choose_isolation(config)
        cluster.create_nodes(counts, port, config)
        cluster.start(cluster.nodes())
    except KeyboardInterrupt:
        cluster.delete_all()
        if is_new_directory:
            shutil.rmtree(cluster.directory)
        raise


def _check_matches_existing(
    cluster: LocalCluster, counts: dict[str, int | None], port: int | None
) -> None:
    """Raise CliError if the options conflict with the existing cluster."""
    for role, requested in counts.items():
        existing = len(cluster.nodes(role))
        if requested is not None and requested != existing:
            raise CliError(
                f"The cluster in {cluster.directory} has {existing} {role}s already. Start it without "
                f"--{role}s, then use: accord cluster add {role}, or accord cluster remove NODE"
            )
    if port and not cluster.url.endswith(f":{port}"):
        raise CliError(f"The site of the cluster in {cluster.directory} is at {cluster.url}.")


def _print_location(cluster: LocalCluster, *, json: bool) -> None:
    if json:
        print_json({"url": cluster.url, "dir": str(cluster.directory)})
        return
    if cluster.url:
        print(f"Accord is at {cluster.url}")
    print(f"Its nodes are in {cluster.directory}. Stop them with: accord cluster down")


@app.command()
def status(directory: ClusterDirectory = None, json: Json = False) -> None:
    """Show the state of all nodes, and which of them are leaders.

    During an outage, this names the cause, and the exit code is 1.
    """
    cluster = _open_existing_cluster(directory)
    states, leaders, problems = check_cluster(cluster)
    summaries = [_node_summary(node, states[node.name], leaders) for node in cluster.nodes()]
    columns = ("name", "role", "state", "pid", "leads")
    rows = [
        (
            summary["name"],
            summary["role"],
            summary["state"],
            summary["pid"] or "",
            ", ".join(summary["leads"]),
        )
        for summary in summaries
    ]
    described = [{"code": p.code, "message": describe_health_problem(p)} for p in problems]
    document = {"url": cluster.url, "nodes": summaries, "problems": described}
    print_json_or_table(document, columns, rows, json=json)
    if problems:
        raise CliError(" ".join(map(describe_health_problem, problems)))


def _node_summary(node: LocalNode, state: str, leaders: Mapping[str, str]) -> dict[str, Any]:
    boot = node.boot_process
    return {
        "name": node.name,
        "role": node.role,
        "state": state,
        "pid": boot.pid if boot else None,
        "leads": [title for title, name in leaders.items() if name == node.name],
        "dir": str(node.data_dir),
    }


@app.command()
def logs(
    node: OptionalNodeName = None,
    service: Services = None,
    level: Level = "debug",
    lines: Lines = DEFAULT_LINES,
    follow: Follow = False,
    json: JsonLines = False,
    directory: ClusterDirectory = None,
) -> None:
    """Show the logs of one node or of all nodes, in one timeline.

    Examples:
      accord cluster logs --level warning --follow

      accord cluster logs judicator-1 --service mongodb
    """
    cluster = _open_existing_cluster(directory)
    nodes = [cluster.node(node)] if node else cluster.nodes()
    directories = {each.name: each.layout.log_dir for each in nodes}
    print_logs(directories, service or (), level, lines, follow=follow, as_json=json)


@app.command()
def down(node: OptionalNodeName = None, directory: ClusterDirectory = None) -> None:
    """Stop one node or all, gracefully. They keep their data. Start them again with: accord cluster up"""
    cluster = _open_existing_cluster(directory)
    with cluster.lock():
        cluster.stop(cluster.nodes() if node is None else [cluster.node(node)])
    print(f"Stopped {node}" if node else f"Stopped. Everything is in {cluster.directory}")


@app.command()
def kill(
    node: Annotated[
        str, Argument(help="A node, leader, mongodb-primary or etcd-leader.", metavar="NODE")
    ],
    service: Annotated[
        str | None,
        Option(metavar="NAME", help="Kill only this service of the node. Boot starts it again."),
    ] = None,
    directory: ClusterDirectory = None,
) -> None:
    """Kill a node suddenly, as in a power failure (SIGKILL to all its processes).

    Examples:
      accord cluster kill leader

      accord cluster kill mongodb-primary --service mongodb
    """
    cluster = _open_existing_cluster(directory)
    target = _resolve_node(cluster, node)
    if target.boot_process is None:
        raise CliError(
            f"{target.name} is not running. Start it with: accord cluster start {target.name}"
        )
    killed_count = cluster.kill(target, service)
    if service:
        print(f"Killed {service} of {target.name}")
    else:
        print(
            f"Killed {target.name} ({killed_count} processes). Start it: accord cluster start {target.name}"
        )


def _resolve_node(cluster: LocalCluster, name: str) -> LocalNode:
    if name not in ("leader", "mongodb-primary", "etcd-leader"):
        return cluster.node(name)
    try:
        leader = poll_until(lambda: cluster.leaders().get(name), _ELECTION_TIMEOUT_SECONDS)
    except TimeoutError as error:
        raise CliError(f"There is no {name}. See accord cluster status, or name a node.") from error
    return cluster.node(leader)


@app.command()
def start(node: NodeName, directory: ClusterDirectory = None) -> None:
    """Start a killed or stopped node, and wait until it is ready."""
    cluster = _open_existing_cluster(directory)
    with cluster.lock():
        target = cluster.node(node)
        if target.boot_process is not None:
            raise CliError(f"{node} is already running (pid {target.boot_process.pid}).")
        cluster.start([target])


@app.command()
def add(
    role: Annotated[Role, Argument(help="judicator, executor or gateway.")],
    port: Annotated[
        int, Option(min=0, max=65535, help="The port of a gateway. 0 takes a free port.")
    ] = 0,
    directory: ClusterDirectory = None,
    config: Config = None,
) -> None:
    """Add a node to the cluster, and wait until it is ready."""
    cluster = _open_existing_cluster(directory)
    with cluster.lock():
        node = cluster.add(role, port, config)
        cluster.start([node])
    if role == "gateway":
        print(f"Its site is at http://127.0.0.1:{node.settings.gateway.port}")


@app.command()
def remove(node: NodeName, directory: ClusterDirectory = None) -> None:
    """Remove a node from the cluster, and delete its directory. The node may be running or dead.

    A judicator can be removed only if a majority of the other judicators is healthy.
    """
    cluster = _open_existing_cluster(directory)
    with cluster.lock():
        target = cluster.node(node)
        cluster.remove(target)
    print(f"{node} is removed")

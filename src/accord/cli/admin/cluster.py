"""``accord cluster``: a whole cluster on this machine, to try it, to break it, and for small labs."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

from typer import Argument, Option, Typer

from accord.cli.connection import default_data, load_settings, tell
from accord.cli.errors import CliError
from accord.cli.options import Config, Data, Json
from accord.cli.output import print_found, print_json
from accord.clock import SystemClock

if TYPE_CHECKING:
    from accord.boot.data_dir import LocalNode
    from accord.cli.admin.local_cluster import Cluster

app = Typer(
    no_args_is_help=True, help="Run a whole cluster on this machine, to try it or to test it."
)

Directory = Annotated[
    Path | None,
    Option(
        "--dir",
        envvar="ACCORD_CLUSTER_DIR",
        help="The directory of the cluster. Default: $XDG_DATA_HOME/accord-cluster.",
        show_default=False,
    ),
]
NodeName = Annotated[str, Argument(help="The name of the node, as in accord cluster status.")]
Role = Literal["judicator", "executor", "gateway"]
_MOST = 50


def _cluster(folder: Path | None) -> Cluster:
    from accord.cli.admin.local_cluster import Cluster

    return Cluster(folder or default_data().with_name("accord-cluster"), tell)


def _existing(folder: Path | None) -> Cluster:
    cluster = _cluster(folder)
    if not cluster.nodes():
        raise CliError(f"There is no cluster in {cluster.folder}. Create one: accord cluster up")
    return cluster


@app.command()
def init(
    tokens: Annotated[
        Path | None,
        Option(
            metavar="DIRECTORY",
            help="Write two reusable tokens into this directory, in the files executor and "
            "gateway. They are valid for ten years. Use them for nodes in containers. "
            "Existing files stay.",
        ),
    ] = None,
    data: Data = None,
) -> None:
    """Create the certificate authority of a new cluster. The nodes need it to trust each other.

    Run this on the machine of the first judicator, before you start that judicator.

    Examples:
      accord cluster init --data /var/lib/accord

      accord cluster init --data ./authority --tokens ./tokens
    """
    from accord.boot.data_dir import make_private
    from accord.cli.admin.join_tokens import write_tokens
    from accord.tls.authority import make_authority
    from accord.tls.credentials import Credentials

    home = Path(load_settings(None, data, {}).data)
    make_private(home)
    folder = home / "node"
    if tokens is None or not Credentials(folder).authority_key.exists():
        make_authority(folder, SystemClock().now())
    print(
        f"The certificate authority of the cluster is in {folder}. Keep ca.key secret: it can add any node."
    )
    if tokens is not None:
        write_tokens(folder, tokens)
        print(f"Its executors and gateways join with the tokens in {tokens}")
        return
    where = f" --data {data}" if data else ""
    print(f"Start its first judicator: accord node judicator --node-host HOST{where}")
    print(f"Then add more judicators:  accord token create --node judicator{where}")


@app.command()
def up(
    judicators: Annotated[
        int | None, Option(min=1, max=_MOST, help="The number of judicators: 3 or 5.")
    ] = None,
    executors: Annotated[
        int | None, Option(min=0, max=_MOST, help="The number of executors.")
    ] = None,
    gateways: Annotated[
        int | None, Option(min=0, max=_MOST, help="The number of gateways.")
    ] = None,
    folder: Directory = None,
    port: Annotated[
        int | None,
        Option(min=0, max=65535, help="The port of the first gateway. 0 takes a free port."),
    ] = None,
    plain: Annotated[
        bool,
        Option(
            "--plain",
            help="Nodes speak without TLS, to measure what that costs. Every user of this machine can "
            "then do everything.",
        ),
    ] = False,
    config: Config = None,
    json: Json = False,
) -> None:
    """Start a cluster in the background, and wait until it works.

    A new cluster has 3 judicators, 2 executors and 1 gateway by default. An existing cluster starts
    with the nodes that it has.

    Examples:
      accord cluster up

      accord cluster up --judicators 3 --executors 2 --gateways 1 --dir ./cluster --port 7100
    """
    cluster = _cluster(folder)
    counts = {"judicator": judicators, "executor": executors, "gateway": gateways}
    fresh = not cluster.folder.exists()
    with cluster.changing():
        if cluster.nodes():
            _check_same(cluster, counts, port, plain=plain)
            cluster.start(cluster.nodes())
        else:
            usual = {"judicator": 3, "executor": 2, "gateway": 1}
            wanted = {r: usual[r] if n is None else n for r, n in counts.items()}
            chosen = 7000 if port is None else port
            _begin(cluster, wanted, chosen, config, fresh=fresh, tls=not plain)
    _say_where(cluster, json=json)


def _begin(
    cluster: Cluster,
    counts: Mapping[str, int],
    port: int,
    config: Path | None,
    *,
    fresh: bool,
    tls: bool,
) -> None:
    """Make the nodes and start them. An interrupt leaves nothing of it; ``fresh`` says that the
    cluster's folder was not there before. Where a node does not start its logs are wanted.
    """
    try:
        cluster.found(counts, port, config, tls=tls)
        cluster.start(cluster.nodes())
    except KeyboardInterrupt:
        cluster.forget()
        if fresh:
            shutil.rmtree(cluster.folder)
        raise


def _check_same(
    cluster: Cluster, counts: dict[str, int | None], port: int | None, *, plain: bool
) -> None:
    """Raise CliError where something else is asked for than there is."""
    if plain and cluster.nodes()[0].settings.node.tls:
        raise CliError(f"The nodes in {cluster.folder} use TLS. Create another cluster with --dir")
    for role, wanted in counts.items():
        there = len(cluster.nodes(role))
        if wanted is not None and wanted != there:
            raise CliError(
                f"The cluster in {cluster.folder} has {there} {role}s already. Start it without "
                f"--{role}s, then use: accord cluster add {role}, or accord cluster remove NODE"
            )
    if port and not cluster.url.endswith(f":{port}"):
        raise CliError(f"The site of the cluster in {cluster.folder} is at {cluster.url}.")


def _say_where(cluster: Cluster, *, json: bool) -> None:
    if json:
        print_json({"url": cluster.url, "dir": str(cluster.folder)})
        return
    if cluster.url:
        print(f"Accord is at {cluster.url}")
    print(f"Its nodes are in {cluster.folder}. Stop them with: accord cluster down")


@app.command()
def status(folder: Directory = None, json: Json = False) -> None:
    """Show the state of all nodes, and which of them are leaders."""
    cluster = _existing(folder)
    leaders = cluster.leaders()
    found = [_described(node, leaders) for node in cluster.nodes()]
    columns = ("name", "role", "state", "pid", "leads")
    rows = [
        (d["name"], d["role"], d["state"], d["pid"] or "", ", ".join(d["leads"])) for d in found
    ]
    print_found({"url": cluster.url, "nodes": found}, columns, rows, json=json)


def _described(node: LocalNode, leaders: Mapping[str, str]) -> dict[str, Any]:
    boot = node.boot
    return {
        "name": node.name,
        "role": node.role,
        "state": node.state,
        "pid": boot.pid if boot else None,
        "leads": [what for what, name in leaders.items() if name == node.name],
        "dir": str(node.folder),
    }


@app.command()
def down(folder: Directory = None) -> None:
    """Stop all nodes. They keep their data. Start them again with: accord cluster up"""
    cluster = _existing(folder)
    with cluster.changing():
        cluster.stop(cluster.nodes())
    print(f"Stopped. Everything is in {cluster.folder}")


@app.command()
def kill(
    node: Annotated[
        str, Argument(help="A node, leader, mongodb-primary or etcd-leader.", metavar="NODE")
    ],
    only: Annotated[
        str | None,
        Option(metavar="SERVICE", help="Kill only this service of the node. Boot starts it again."),
    ] = None,
    folder: Directory = None,
) -> None:
    """Kill a node suddenly, as in a power failure (SIGKILL to all its processes).

    Examples:
      accord cluster kill leader

      accord cluster kill mongodb-primary --only mongodb
    """
    cluster = _existing(folder)
    chosen = _resolve(cluster, node)
    if chosen.boot is None:
        raise CliError(
            f"{chosen.name} is not running. Start it with: accord cluster start {chosen.name}"
        )
    number = cluster.kill(chosen, only)
    if only:
        print(f"Killed {only} of {chosen.name}")
    else:
        print(
            f"Killed {chosen.name} ({number} processes). Start it: accord cluster start {chosen.name}"
        )


def _resolve(cluster: Cluster, name: str) -> LocalNode:
    if name not in ("leader", "mongodb-primary", "etcd-leader"):
        return cluster.node(name)
    leaders = cluster.leaders()
    if name not in leaders:
        raise CliError(f"There is no {name} now. Try again in some seconds, or name a node.")
    return cluster.node(leaders[name])


@app.command()
def start(node: NodeName, folder: Directory = None) -> None:
    """Start a node that was killed or stopped, and wait until it works."""
    cluster = _existing(folder)
    with cluster.changing():
        chosen = cluster.node(node)
        if chosen.boot is not None:
            raise CliError(f"{node} is already running (pid {chosen.boot.pid}).")
        cluster.start([chosen])


@app.command()
def stop(node: NodeName, folder: Directory = None) -> None:
    """Stop a node in the normal way. It stays in the cluster, and can be started again."""
    cluster = _existing(folder)
    with cluster.changing():
        cluster.stop([cluster.node(node)])
    print(f"Stopped {node}")


@app.command()
def add(
    role: Annotated[Role, Argument(help="judicator, executor or gateway.")],
    port: Annotated[
        int, Option(min=0, max=65535, help="The port of a gateway. 0 takes a free port.")
    ] = 0,
    folder: Directory = None,
    config: Config = None,
) -> None:
    """Add a node to the cluster, and wait until it works."""
    cluster = _existing(folder)
    with cluster.changing():
        node = cluster.add(role, port, config)
        cluster.start([node])
    if role == "gateway":
        print(f"Its site is at http://127.0.0.1:{node.settings.gateway.port}")


@app.command()
def remove(node: NodeName, folder: Directory = None) -> None:
    """Remove a node from the cluster, and delete its directory. The node may be running or dead.

    A judicator can be removed only if more than half of the other judicators work.
    """
    cluster = _existing(folder)
    with cluster.changing():
        chosen = cluster.node(node)
        cluster.remove(chosen)
    print(f"{node} is removed")

"""``accord node status``, and the checks behind ``accord cluster status``."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from operator import methodcaller
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

from typer import Option

from accord.cli.connection import data_dir_layout
from accord.cli.errors import CliError
from accord.cli.options import Data
from accord.cli.output import escape_unprintable
from accord.config import Settings, load, local_judicator_address
from accord.core.model.health import USER_PROBLEM_CODES, HealthProblem, describe_health_problem
from accord.core.scheduling.toolchains import describe_host_differences
from accord.system.clock import call_in_thread, map_with_timeout

if TYPE_CHECKING:
    from accord.boot.data_dir import LocalNode
    from accord.cli.admin.local_cluster import LocalCluster
    from accord.ports.judicator import Judicator


def status(
    local: Annotated[
        bool,
        Option(
            "--local", help="Check only the services of this node, as a readiness probe should."
        ),
    ] = False,
    data: Data = None,
) -> None:
    """Check whether the server or node in a data directory serves its users.

    If it does not, this names the cause, and the exit code is 1. Accord restarts its own services,
    so do not use this check to trigger restarts.
    """
    from accord.boot.health import find_node_faults
    from accord.rpc.discovery import known_judicators

    layout = data_dir_layout(data)
    config_paths = [layout.config_file(service) for service in ("judicator", "executor", "gateway")]
    existing = [path for path in config_paths if path.exists()]
    if not existing or layout.pid_file("boot").read_if_alive() is None:
        raise CliError(
            f"No server is running in {layout.root}. Specify another directory with --data."
        )

    settings = load(existing[0], {}, {})
    faults = call_in_thread(partial(find_node_faults, settings, layout))
    causes = []
    if not local and settings.node.role != "executor":
        addresses = known_judicators(settings) if settings.node.role == "gateway" else ()
        (problems,) = _ask(settings, addresses, methodcaller("problems"))
        causes = [
            describe_health_problem(problem)
            for problem in ([_NO_JUDICATOR] if problems is None else problems)
            if problem.code not in USER_PROBLEM_CODES  # containers use this as their health check
        ]
    causes += [
        f"The {name} {fault}; see {layout.log_file(name)}."
        for name, fault in faults.result().items()
    ]

    if causes:
        raise CliError(" ".join(causes))
    print("It works.")

    if not local and settings.node.role != "executor":
        calls = map(methodcaller, ("executors", "list_toolchains", "judicators"))
        executors, installations, judicators = _ask(settings, addresses, *calls)
        for judicator in judicators or ():
            if judicator.warning:
                print(escape_unprintable(judicator.warning))
        installed = installations.toolchains if installations else ()
        for sentence in describe_host_differences(executors or (), installed):
            print(escape_unprintable(sentence))


_NO_JUDICATOR = HealthProblem(code="no_judicator")


def _ask(
    settings: Settings, addresses: Sequence[str], *calls: Callable[[Judicator], Any]
) -> list[Any]:
    """Make the calls at once, each to the first judicator that responds. One that fails yields None."""
    from accord.boot.health import CHECK_TIMEOUT_SECONDS, ask_judicator

    return map_with_timeout(
        lambda call: ask_judicator(settings, call, *addresses), calls, CHECK_TIMEOUT_SECONDS
    )


class ClusterStatus(NamedTuple):
    """The state of a local cluster."""

    states: dict[str, str]
    """Each node's state, by node name: ``ready``, ``starting``, ``stopped``, or what is wrong with it."""
    leaders: dict[str, str]
    """Maps ``leader``, ``mongodb-primary`` and ``etcd-leader`` to node names."""
    problems: list[HealthProblem]


def check_cluster(cluster: LocalCluster) -> ClusterStatus:
    """Check all nodes at once, so that hung ones cost one timeout."""
    nodes = cluster.nodes()
    states = {node.name: call_in_thread(partial(_node_state, node)) for node in nodes}
    running = [node.settings for node in nodes if node.role == "judicator" and node.boot_process]
    addresses = list(map(local_judicator_address, running))
    calls = map(methodcaller, ("problems", "judicators", "servers"))
    problems, judicators, servers = _ask(running[0], addresses, *calls) if running else [None] * 3
    problems = [_NO_JUDICATOR] if problems is None else problems
    gateways = [states[node.name].result() for node in nodes if node.role == "gateway"]
    if gateways and "ready" not in gateways:
        problems.append(HealthProblem(code="no_gateway"))
    leaders = cluster.name_leaders(judicators or (), servers or ())
    return ClusterStatus(
        {name: state.result() for name, state in states.items()}, leaders, problems
    )


def _node_state(node: LocalNode) -> str:
    from accord.boot.health import find_node_faults

    if (state := node.state) != "ready":
        return state
    faults = find_node_faults(node.settings, node.layout)
    return ", ".join(f"{name} {fault}" for name, fault in faults.items()) or state

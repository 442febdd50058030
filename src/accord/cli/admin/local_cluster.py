"""A cluster on one machine. Each node has its own directory, settings and background Boot process,
which supervises the node's services.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
import psutil

from accord.boot import decommission, pidfile, services
from accord.boot.data_dir import (
    LOOPBACK_HOST,
    DataLayout,
    LocalNode,
    NodePlacement,
    make_private_dir,
)
from accord.boot.health import ask_judicator
from accord.boot.process_tree import list_processes, wait_for_processes
from accord.boot.services import SERVICES_BY_ROLE, with_node_defaults
from accord.cli.admin.launcher import check_port_available, find_free_ports
from accord.cli.admin.log_viewer import LogReader
from accord.cli.errors import CliError
from accord.cli.local_sandbox import ACCEPT_LANDLOCK, check_sandbox
from accord.config import Settings, debug_service_settings, dump, load
from accord.core.cluster.join_token import JoinToken
from accord.core.model.errors import NotFound
from accord.ports.judicator import JudicatorStatus, ServerStatus
from accord.programs.locate import BWRAP, ETCD, MONGOD, PROGRAMS, ensure_program
from accord.sandbox.launch.backends import LANDLOCK
from accord.sandbox.uids import UIDS_PER_EXECUTOR
from accord.stores.old_formats.node_settings import migrate_node_settings
from accord.system.clock import SystemClock, SystemIds
from accord.system.disk import replace_file
from accord.system.locks import FileLock
from accord.tls.authority import create_authority, load_authority

NODE_STOP_TIMEOUT_SECONDS = 120.0
"""How long to wait for a node to stop. It is generous, because each service has its own stop timeout."""
_BWRAP_BACKENDS = ("auto", "bwrap", "bwrap-root")
_POLL_INTERVAL_SECONDS = 0.1
_LEADER_TITLES = {"judicator": "leader", "mongodb": "mongodb-primary", "etcd": "etcd-leader"}
"""What the leader of each service is called on the command line."""
_JOIN_TOKEN_TTL_SECONDS = 3650 * 86400.0
"""The lifetime of the nodes' join tokens: ten years, so that a node's first start can be
arbitrarily late.
"""


class LocalCluster:
    """Creates, starts and stops the nodes in a directory. ``notify`` receives progress messages."""

    boot_command: Sequence[str] = ("serve", "node")

    def __init__(
        self,
        directory: Path,
        notify: Callable[[str], None] = lambda _: None,
        placement: NodePlacement = NodePlacement(),
    ) -> None:
        self.directory = directory.absolute()
        self._notify = notify
        self._placement = placement
        self._clock = SystemClock()
        self._defaults: Mapping[str, Any] = {}
        self._boot_processes: list[subprocess.Popen[bytes]] = []

    def nodes(self, role: str = "") -> list[LocalNode]:
        all_nodes = [self._load_node(path) for path in self.directory.glob("*/node.json")]
        role_order = list(SERVICES_BY_ROLE)
        matching = [node for node in all_nodes if role in ("", node.role)]
        return sorted(matching, key=lambda n: (role_order.index(n.role), len(n.name), n.name))

    def _load_node(self, path: Path) -> LocalNode:
        migrate_node_settings(path)
        return LocalNode(path.parent, load(path, {}, {}))

    def node(self, name: str) -> LocalNode:
        """Return the named node. Raises CliError if there is none."""
        all_nodes = self.nodes()
        matching = next((node for node in all_nodes if node.name == name), None)
        if matching is None:
            names = ", ".join(node.name for node in all_nodes) or "none"
            raise CliError(f"There is no node {name} in {self.directory}. There are: {names}.")
        return matching

    @property
    def url(self) -> str:
        """The URL of the first gateway. Empty if there is no gateway."""
        gateways = self.nodes("gateway")
        return f"http://{LOOPBACK_HOST}:{gateways[0].settings.gateway.port}" if gateways else ""

    def leaders(self) -> dict[str, str]:
        """Map ``leader``, ``mongodb-primary`` and ``etcd-leader`` to node names.

        Uses the first judicator that responds. Empty if none does. A dead leader is left out,
        although the other nodes still report it until its leadership times out.
        """
        for node in self.nodes("judicator"):
            if node.boot_process and (
                lists := ask_judicator(node.settings, lambda j: (j.judicators(), j.servers()))
            ):
                return self.name_leaders(*lists)
        return {}

    def name_leaders(
        self, judicators: Iterable[JudicatorStatus], servers: Iterable[ServerStatus]
    ) -> dict[str, str]:
        """Map ``leader``, ``mongodb-primary`` and ``etcd-leader`` to node names, as one judicator
        sees them.
        """
        running = {node.name: node for node in self.nodes("judicator") if node.boot_process}
        leaders = [("judicator", status.name) for status in judicators if status.leader]
        leaders += [(server.kind, server.name) for server in servers if server.leader]
        return {
            _LEADER_TITLES[service]: name
            for service, name in leaders
            if name in running and running[name].layout.pid_file(service).read_if_alive()
        }

    @contextlib.contextmanager
    def lock(self) -> Iterator[None]:
        """Lock the cluster against other commands. Raises CliError if it is already locked."""
        make_private_dir(self.directory)
        lock = FileLock(self.directory / "lock")
        if not lock.acquire():
            raise CliError(
                f"Another command is changing the cluster in {self.directory}. Wait until it "
                "finishes."
            )
        try:
            yield
        finally:
            lock.release()

    # -- making nodes --------------------------------------------------------------------

    def create_nodes(self, counts: Mapping[str, int], port: int, config: Path | None) -> None:
        """Create the initial nodes, ``counts[role]`` of each role, without starting them. Raises CliError."""
        self.create_authority()
        names = [f"judicator-{n + 1}" for n in range(counts["judicator"])]
        # Four ports per judicator: etcd client, etcd peer, MongoDB and Thrift.
        ports = self._allocate_ports(4 * len(names), port)
        hosts = [self._placement.host_for(name, "judicator") for name in names]
        peers = [f"{n}={hosts[i]}:{ports[4 * i + 1]}" for i, n in enumerate(names)]
        for i, name in enumerate(names):
            self._create_judicator(name, ports[4 * i : 4 * i + 4], {"members": peers}, config)
        for role in ("gateway", "executor"):  # gateways first, to reserve the gateway's port
            for n in range(counts[role]):
                self._create_executor_or_gateway(role, f"{role}-{n + 1}", 0 if n else port, config)

    def choose_isolation(self, config: Path | None) -> None:
        """Accept Landlock if there is nothing stronger, and only this user has the cluster.

        Call this before ``create_nodes``. Raises SandboxRefusal.
        """
        settings = load(config, os.environ, {})
        if settings.sandbox.backend in _BWRAP_BACKENDS:
            ensure_program(BWRAP, settings.sandbox.bwrap, self._notify)
        if check_sandbox(settings) == LANDLOCK and not settings.serves_others:
            self._defaults = ACCEPT_LANDLOCK

    def add(self, role: str, port: int, config: Path | None) -> LocalNode:
        """Create another node. It joins the cluster when it is started."""
        taken = {int(node.name.rpartition("-")[2]) for node in self.nodes(role)}
        name = f"{role}-{max(taken, default=0) + 1}"
        if any(node.settings.judicator.min_isolation == LANDLOCK for node in self.nodes()):
            self._defaults = ACCEPT_LANDLOCK
        if role == "judicator":
            return self._create_judicator(
                name, self._allocate_ports(4), {"join": self._etcd_endpoints()}, config
            )
        return self._create_executor_or_gateway(role, name, port, config)

    def _allocate_ports(self, count: int, reserved: int = 0) -> list[int]:
        """Return free ports, excluding ``reserved`` and the ports of all nodes, even stopped ones."""
        taken = {reserved}
        for node in self.nodes():
            settings = node.settings
            taken |= {settings.etcd.client_port, settings.etcd.peer_port, settings.mongodb.port}
            taken |= {settings.judicator.port, settings.gateway.port}
            debug = debug_service_settings(settings.gateway)
            taken |= {debug.port} if debug else set()
        while taken.intersection(ports := find_free_ports(count)):
            pass
        return ports

    def create_authority(self) -> None:
        """Create the cluster's certificate authority."""
        create_authority(self._authority_dir, self._clock.now())

    @property
    def _authority_dir(self) -> Path:
        """The certificate authority's directory. It does not exist if TLS is off."""
        return self.directory / "authority"

    def join_settings(self, role: str, judicators: Sequence[str]) -> dict[str, Any]:
        """Return the settings with which a new node joins the cluster through ``judicators``."""
        if not self._authority_dir.exists():
            return {"tls": False, "judicators": judicators}
        if role == "judicator":
            return {"authority": str(self._authority_dir)}
        token = JoinToken(
            id=bytes.fromhex(SystemIds().new_token()[0]),
            role=role,
            expires=int(self._clock.now() + _JOIN_TOKEN_TTL_SECONDS),
            judicators=tuple(judicators),
        )
        return {"join": load_authority(self._authority_dir).sign_join_token(token)}

    def _etcd_endpoints(self) -> list[str]:
        return [node.etcd_address for node in self.nodes("judicator")]

    def _create_judicator(
        self,
        name: str,
        ports: Sequence[int],
        etcd_membership: Mapping[str, Any],
        config: Path | None,
    ) -> LocalNode:
        etcd_client_port, etcd_peer_port, mongodb_port, thrift_port = ports
        overrides = {
            "etcd": {
                "client_port": etcd_client_port,
                "peer_port": etcd_peer_port,
                **etcd_membership,
            },
            "mongodb": {"port": mongodb_port},
            "judicator": {"port": thrift_port},
        }
        return self._create_node("judicator", name, overrides, config)

    def _create_executor_or_gateway(
        self, role: str, name: str, port: int, config: Path | None
    ) -> LocalNode:
        # The last port is for the debug service.
        website_port, *_ = self._allocate_ports(3, port)
        overrides: dict[str, Any] = {}
        if role == "executor":
            number = int(name.rpartition("-")[2])
            first_uid = load(config, os.environ, {}).executor.first_uid
            overrides["executor"] = {"first_uid": first_uid + (number - 1) * UIDS_PER_EXECUTOR}
        else:
            if port:
                check_port_available(LOOPBACK_HOST, port, "--port")
            overrides["gateway"] = {"host": LOOPBACK_HOST, "port": port or website_port}
        return self._create_node(role, name, overrides, config)

    def _create_node(
        self, role: str, name: str, overrides: dict[str, Any], config: Path | None
    ) -> LocalNode:
        directory = self.directory / name
        host = self._placement.host_for(name, role)
        judicator_addresses = [
            f"{judicator.settings.node.host}:{judicator.settings.judicator.port}"
            for judicator in self.nodes("judicator")
        ]
        node = {
            "role": role,
            "name": name,
            "host": host,
            **self.join_settings(role, judicator_addresses),
        }

        overrides = {**overrides, "data": str(directory), "node": node}
        settings = _with_unique_metrics_port(
            with_node_defaults(load(config, os.environ, overrides, self._defaults))
        )

        DataLayout(directory).create_dirs()
        # Other commands read the file without the lock.
        replace_file(directory / "node.json", dump(settings).encode())
        return LocalNode(directory, settings)

    # -- starting ------------------------------------------------------------------------

    def start(self, nodes: Iterable[LocalNode]) -> None:
        """Start the stopped nodes in the background, and wait until all are ready.

        On a failure or interrupt, stops the nodes that it started. Raises CliError with the failed node's
        last message.
        """
        stopped = [node for node in nodes if node.boot_process is None]
        self._install_programs(stopped)

        self._announce("Starting", stopped)
        started: dict[str, subprocess.Popen[bytes]] = {}
        try:
            with contextlib.ExitStack() as stack:
                logs = [stack.enter_context(_follow_boot_warnings(node)) for node in stopped]
                for node in stopped:
                    started[node.name] = self._spawn(node)
                self._wait_until_ready(stopped, started, logs)
        except BaseException:
            self._terminate(list(started.values()))
            raise

        for warning in {node.layout.read_isolation_warning() for node in stopped} - {""}:
            self._notify(warning)
        if os.geteuid() == 0 and any(node.role != "executor" for node in stopped):
            self._notify(
                "Warning: all nodes run as root, including gateways. Before others can reach this "
                "cluster, run each node as its own user: see deploy/systemd"
            )

    def _announce(self, action: str, nodes: Sequence[LocalNode]) -> None:
        if nodes:
            self._notify(f"{action} {', '.join(node.name for node in nodes)}")

    def _install_programs(self, nodes: Sequence[LocalNode]) -> None:
        """Install the programs that these nodes need and this machine lacks. Raises Unavailable."""
        needed: dict[tuple[str, str], None] = {}
        for node in nodes:
            settings = node.settings
            names = SERVICES_BY_ROLE[node.role]
            if "etcd" in names:
                needed[ETCD.name, settings.etcd.program] = None
            if "mongodb" in names:
                needed[MONGOD.name, settings.mongodb.program] = None
            if "executor" in names and settings.sandbox.backend in _BWRAP_BACKENDS:
                needed[BWRAP.name, settings.sandbox.bwrap] = None
        for name, configured in needed:
            ensure_program(PROGRAMS[name], configured, self._notify)

    def _wait_until_ready(
        self,
        nodes: Sequence[LocalNode],
        started: Mapping[str, subprocess.Popen[bytes]],
        logs: Sequence[LogReader],
    ) -> None:
        """Wait until the nodes are ready.

        Meanwhile, pass on the warnings of their Boot processes, such as a service restart.
        """
        waiting = list(nodes)
        while waiting:
            ready = [node for node in waiting if node.state == "ready"]
            for entry in (entry for log in logs for entry in log.read_new()):
                self._notify(f"{entry.source}: {entry.fields['message']}")
            for node in list(waiting):
                if started[node.name].poll() is not None:
                    raise CliError(f"{node.name} does not start: {_failure_message(node)}")
                if node in ready:
                    self._notify(f"{node.name} works")
                    waiting.remove(node)
            self._clock.sleep(_POLL_INTERVAL_SECONDS)

    def _terminate(self, started: Sequence[subprocess.Popen[bytes]]) -> None:
        """Stop Boot processes that may not have written their pid files yet."""
        for process in started:
            process.terminate()
        for process in started:
            process.wait()

    def _spawn(self, node: LocalNode) -> subprocess.Popen[bytes]:
        node.layout.url_file.unlink(missing_ok=True)  # stale if Boot was killed
        self._reap()
        config = str(node.data_dir / "node.json")
        argv = [sys.executable, "-m", "accord", *self.boot_command, "--config", config]
        process = services.start_detached(
            self._placement.wrap_command(node, argv), node.data_dir, _output_path(node)
        )
        self._boot_processes.append(process)
        return process

    def _reap(self) -> None:
        """Reap the Boot processes that have exited, so that they do not remain as zombies."""
        self._boot_processes = [
            process for process in self._boot_processes if process.poll() is None
        ]

    # -- ending --------------------------------------------------------------------------

    def stop(self, nodes: Iterable[LocalNode]) -> None:
        """Stop the nodes and wait until they have exited. Raises CliError on timeout.

        Judicators stop last, because the other nodes hand their work back to them. SIGINT stops a node as
        Ctrl-C does: a gateway does not wait for requests, whose executors may be stopping too.
        """
        targets = list(nodes)
        judicators = [node for node in targets if node.role == "judicator"]
        for group in ([node for node in targets if node not in judicators], judicators):
            running = [(node, node.boot_process) for node in group]
            self._announce("Stopping", [node for node, boot in running if boot])
            for _, boot in running:
                if boot:
                    pidfile.send_signal(boot, signal.SIGINT)
            for node, boot in running:
                if boot and not pidfile.wait_for_exit(boot, NODE_STOP_TIMEOUT_SECONDS):
                    raise CliError(
                        f"{node.name} (pid {boot.pid}) does not stop. See {_output_path(node)}."
                    )
        self._reap()

    def kill(self, node: LocalNode, only: str | None = None) -> int:
        """SIGKILL all processes of a node, or of its service ``only``, and return their number.

        Simulates a power failure. Raises CliError for an unknown service.
        """
        if only is not None and only not in SERVICES_BY_ROLE[node.role]:
            service_names = ", ".join(SERVICES_BY_ROLE[node.role])
            raise CliError(f"{node.name} has no service {only!r}. It has: {service_names}.")
        victims = list_processes(node, only or "boot")
        for process in victims:  # parent first, so that it cannot restart its children
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        wait_for_processes(victims, timeout=10.0)
        self._reap()
        return len(victims)

    def remove(self, node: LocalNode) -> None:
        """Remove a node permanently and delete its directory.

        Raises CliError if no other judicator runs, and Unavailable if too few do.
        """
        if node.boot_process is not None:
            with decommission.leave_cluster(node.settings, node.layout):
                self.stop([node])
        elif node.role == "judicator":
            self._remove_dead(node)
        self.delete_node_directory(node)

    def _remove_dead(self, node: LocalNode) -> None:
        alive = next((n for n in self.nodes("judicator") if n.state == "ready"), None)
        if alive is None:
            raise CliError("No other judicator runs. Start the cluster first.")
        with contextlib.suppress(NotFound):  # already removed
            decommission.remove_dead_judicator(alive.settings, node.name)

    def delete_all(self) -> None:
        """Delete all nodes and the certificate authority."""
        for node in self.nodes():
            self.delete_node_directory(node)
        shutil.rmtree(self._authority_dir, ignore_errors=True)

    def delete_node_directory(self, node: LocalNode) -> None:
        shutil.rmtree(node.data_dir)


def _with_unique_metrics_port(settings: Settings) -> Settings:
    """Offset the Prometheus port by the node's number, so that nodes of one role do not collide."""
    role = settings.node.role
    number = int(settings.node.name.rpartition("-")[2])
    role_settings = getattr(settings, role)
    if role == "gateway" or not role_settings.metrics_port:
        return settings
    role_settings = msgspec.structs.replace(
        role_settings, metrics_port=role_settings.metrics_port + number - 1
    )
    return msgspec.structs.replace(settings, **{role: role_settings})


@contextlib.contextmanager
def _follow_boot_warnings(node: LocalNode) -> Iterator[LogReader]:
    """Yield a reader of the warnings that the node's Boot logs from now on."""
    node.layout.create_dirs()
    path = node.layout.log_file("boot")
    path.touch(0o600)
    with contextlib.closing(LogReader(path, node.name, "warning")) as reader:
        reader.read_last(0)
        yield reader


def _output_path(node: LocalNode) -> Path:
    return node.layout.log_dir / "node.out"


def _failure_message(node: LocalNode) -> str:
    lines = _output_path(node).read_text(encoding="utf-8", errors="replace").splitlines()
    last = lines[-1].removeprefix("accord: ") if lines else "it ended without a message."
    return f"{last} Its logs are in {node.layout.log_dir}; see: accord cluster logs {node.name}"

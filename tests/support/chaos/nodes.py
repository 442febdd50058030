"""Run a local cluster's nodes as simulated machines, and inject faults into them."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import re
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Protocol

import psutil

from accord.boot.data_dir import LocalNode, NodePlacement
from accord.boot.process_tree import list_processes
from accord.client import AccordClientError, Client
from accord.core.model.errors import Unavailable
from accord.executor.toolchains import DEFAULT_PATH
from accord.executor.workers.zygote import WORKER_NAME_PREFIX
from accord.system.clock import poll_until
from tests.support.chaos.invariants import History
from tests.support.chaos.network import Network, run_tool

RECOVERY_TIMEOUT_SECONDS = 180.0
"""The cluster must run tasks again within this time after any fault."""
SERVER_PROCESS_NAMES = {"etcd": "etcd", "mongodb": "mongod"}
CLOCK_SCRIPT = """
import mmap, os, time
with open(os.path.join(os.path.dirname(__file__), "offset"), "rb") as file:
    offset = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)).cast("q")
right = time.time
time.time = lambda: right() + offset[0]
"""
"""Installed as sitecustomize.py, so Python runs it at startup. The monotonic clock is unaffected."""
_OVERLAY_SCRIPT = """set -e; mount -t tmpfs accord-chaos "$1"; mkdir -m 755 "$1/upper" "$1/work"
mount -t overlay -o "lowerdir=$0,upperdir=$1/upper,workdir=$1/work" accord-chaos "$0"; shift; exec "$@"
"""
SMALL_DISKS = (("executor", "executor", "24m"), ("judicator", "mongodb", "900m"))
"""For the last node of a role: the directory to mount as a tmpfs, and its size."""
STANDALONE_SMALL_DISKS = (SMALL_DISKS[0], ("judicator", "store", "900m"))
_CHAOS_DIR = "chaos"
"""In a node's data directory."""
_HISTORY_EVENT_PATTERN = re.compile('"(term_started|claimed|result_accepted)"')


class IsolatedPlacement(NodePlacement):
    """Gives each node a clock that can be set, and optionally its own network and its own ``compiler``."""

    def __init__(self, network: Network | None, compiler: Path | None = None) -> None:
        self.network = network
        self.compiler = compiler

    def host_for(self, name: str, role: str) -> str:
        """Return the node's IP address. Gateways use the host's address on the bridge."""
        if self.network is None:
            return super().host_for(name, role)
        return self.network.bridge_address if role == "gateway" else self.network.ensure_host(name)

    def wrap_command(self, node: LocalNode, argv: list[str]) -> list[str]:
        """Wrap a command so that it runs in the node's namespaces and with its clock."""
        clock = node.data_dir / _CHAOS_DIR
        if not clock.exists():
            (clock / "overlay").mkdir(parents=True)
            (clock / "offset").write_bytes(struct.pack("q", 0))
            (clock / "sitecustomize.py").write_text(CLOCK_SCRIPT, encoding="ascii")
        path = os.pathsep.join(filter(None, [str(clock), os.environ.get("PYTHONPATH")]))
        # The state directory hides the node from the user's other commands.
        argv = ["env", f"PYTHONPATH={path}", f"XDG_STATE_HOME={clock}", *argv]
        if self.compiler and node.role == "executor":
            argv = _with_private_copy(self.compiler.parent, clock / "overlay", argv)
        if self.network is None or node.role == "gateway":
            return argv
        return ["nsenter", f"--net={self.network.namespace_path(node.name)}", *argv]


class ClusterControl(Protocol):
    """Starts and stops the nodes of a local cluster."""

    @property
    def url(self) -> str:
        """The first gateway's URL."""

    def nodes(self, role: str = "") -> list[LocalNode]:
        """Return all nodes, or those of a role, by role and number."""

    def node(self, name: str) -> LocalNode:
        """Return the node of that name."""

    def start(self, nodes: Iterable[LocalNode]) -> None:
        """Start those that are stopped; returns when all of them work."""

    def stop(self, nodes: Iterable[LocalNode]) -> None:
        """Stop these; returns when nothing of them is left."""

    def kill(self, node: LocalNode, only: str | None = None) -> int:
        """Kill everything of a node at once; how many processes that were."""


def probe_small_disks() -> str:
    """Try to mount a tmpfs. Return why that fails, or an empty string if it works."""
    if os.geteuid() != 0:
        return "small disks need root"
    with tempfile.TemporaryDirectory(prefix="accord-") as directory:
        try:
            _mount_tmpfs(Path(directory), "1m")
            run_tool("umount", directory)
        except (Unavailable, FileNotFoundError) as error:
            return f"no small disks here: {error}"
    return ""


def find_compiler() -> Path | None:
    """Return the program that gcc runs to compile C, if there is one."""
    if (gcc := shutil.which("gcc", path=DEFAULT_PATH)) is None:
        return None
    process = subprocess.run(
        [gcc, "-print-prog-name=cc1"], capture_output=True, text=True, check=False
    )
    path = Path(process.stdout.strip())
    return path if path.is_absolute() else None


def probe_private_compiler() -> str:
    """Try to give a process its own copy of gcc. Return why that fails, or an empty string if it works."""
    if os.geteuid() != 0 or (compiler := find_compiler()) is None:
        return "a private compiler needs root and gcc"
    with tempfile.TemporaryDirectory(prefix="accord-") as directory:
        try:
            run_tool(*_with_private_copy(compiler.parent, Path(directory), ["true"]))
        except (Unavailable, FileNotFoundError) as error:
            return f"no private compiler here: {error}"
    return ""


def _with_private_copy(directory: Path, scratch: Path, argv: list[str]) -> list[str]:
    """Wrap a command so that changes to ``directory`` stay within its own mount namespace."""
    script = ["sh", "-c", _OVERLAY_SCRIPT, str(directory), str(scratch)]
    return ["unshare", "--mount", "--propagation", "slave", *script, *argv]


def _mount_tmpfs(directory: Path, size: str) -> None:
    run_tool("mount", "-t", "tmpfs", "-o", f"size={size},mode=700", "accord-chaos", str(directory))


class ChaosCluster:
    """A local cluster with fault injection. With ``disks``, some nodes get small disks that can be filled."""

    def __init__(
        self, cluster: ClusterControl, placement: IsolatedPlacement, *, disks: bool
    ) -> None:
        self.cluster = cluster
        self.placement = placement
        self.judicators = [node.name for node in cluster.nodes("judicator")]
        self.executors = [node.name for node in cluster.nodes("executor")]
        self.client = Client(cluster.url, timeout=10)
        self._is_standalone = self.judicators == self.executors
        specs = STANDALONE_SMALL_DISKS if self._is_standalone else SMALL_DISKS
        self._disk_specs = specs if disks else ()
        self._disks: list[Path] = []

    def _mount_disks(self) -> None:
        for role, name, size in self._disk_specs:
            node = self.cluster.nodes(role)[-1]
            directory = node.data_dir / name
            directory.mkdir(mode=0o700)
            _mount_tmpfs(directory, size)
            self._disks.append(directory)

    @property
    def network(self) -> Network:
        """The nodes' network. Raises Unavailable if they have no network namespaces."""
        if self.placement.network is None:
            raise Unavailable("These nodes have no network of their own.")
        return self.placement.network

    def start(self) -> None:
        """Start all stopped nodes, and wait until the cluster is healthy."""
        if not self._disks:
            self._mount_disks()
        self.cluster.start(self.cluster.nodes())
        self.wait_healthy()

    def stop(self) -> None:
        """Stop all nodes and unmount the small disks. The nodes' directories are kept."""
        with contextlib.ExitStack() as cleanup:
            for disk in self._disks:
                cleanup.callback(run_tool, "umount", "-l", str(disk))
            cleanup.callback(self._kill_all)
            cleanup.callback(self.client.close)
            if self.placement.network:
                self.placement.network.heal()
            self.cluster.stop(self.cluster.nodes())

    def _kill_all(self) -> None:
        for node in self.cluster.nodes():
            self.cluster.kill(node)

    def wait_healthy(self) -> None:
        """Wait until all judicators, database members and executors are up. Raises TimeoutError."""
        poll_until(
            self._is_healthy, RECOVERY_TIMEOUT_SECONDS, "every node is back and does its work"
        )

    def _is_healthy(self) -> bool:
        try:
            judicators, servers = self.client.judicators(), self.client.servers()
            online = [e for e in self.client.executors() if e.state == "online"]
        except AccordClientError:
            return False
        expected = len(self.judicators)
        server_health = [server.healthy for server in servers]
        return (
            [judicator.error for judicator in judicators] == [""] * expected
            and (self._is_standalone or server_health == [True] * 2 * expected)
            and len(online) == len(self.executors)
        )

    def wait_for_leader(self, kind: str) -> str:
        """Return the node that leads ``judicator``, ``mongodb`` or ``etcd``, waiting until there is one."""

        def find_leader() -> str | None:
            try:
                if kind == "judicator":
                    return next((j.name for j in self.client.judicators() if j.leader), None)
                servers = self.client.servers()
            except AccordClientError:
                return None
            return next((s.name for s in servers if s.kind == kind and s.leader), None)

        return (
            poll_until(find_leader, RECOVERY_TIMEOUT_SECONDS, f"there is a leader of {kind}") or ""
        )

    def pids(self, name: str, service: str) -> list[int]:
        """Return the PIDs of a service, waiting until it runs."""
        process_name = SERVER_PROCESS_NAMES.get(service, "")

        def find_pids() -> list[int]:
            running = list_processes(self.cluster.node(name), service)
            return [p.pid for p in running if not process_name or _process_name(p) == process_name]

        return poll_until(find_pids, 30.0, f"{service} of {name} runs")

    def kill(self, name: str, service: str) -> None:
        """SIGKILL to every process of a service."""
        _send_signal(self.pids(name, service), signal.SIGKILL)

    def kill_programs(self, name: str) -> None:
        """SIGKILL to the programs in an executor's sandboxes, as soon as there are any."""

        def find_programs() -> list[int]:
            return [pid for pid in self.pids(name, "executor") if _is_sandboxed_program(pid)]

        _send_signal(poll_until(find_programs, 60.0, f"{name} runs a program"), signal.SIGKILL)

    def hang_worker(self, name: str) -> None:
        """SIGSTOP to a slot worker that runs a program. Only its executor can end that."""

        def find_worker() -> int | None:
            for process in list_processes(self.cluster.node(name), "executor"):
                with contextlib.suppress(psutil.NoSuchProcess):
                    if process.name().startswith(WORKER_NAME_PREFIX) and any(
                        _is_sandboxed_program(child.pid)
                        for child in process.children(recursive=True)
                    ):
                        return process.pid
            return None

        _send_signal([poll_until(find_worker, 60.0, f"{name} runs a program")], signal.SIGSTOP)

    @contextlib.contextmanager
    def freeze(self, name: str, service: str) -> Iterator[None]:
        """Suspend all processes of a service for the duration of the context."""
        pids = self.pids(name, service)
        try:
            _send_signal(pids, signal.SIGSTOP)
            yield
        finally:
            _send_signal(reversed(pids), signal.SIGCONT)

    @contextlib.contextmanager
    def partition(
        self, name: str, *, etcd_only: bool = False, executors: bool = False, one_way: bool = False
    ) -> Iterator[None]:
        """Cut a node off from the judicators, or only from their etcd, for the duration of the context.

        With ``executors``, from those too. If ``one_way``, it can still send.
        """
        peers = [*self.judicators, *(self.executors if executors else ())]
        others = [self.cluster.node(peer) for peer in peers if peer != name]
        members = [self.cluster.node(name), *others] if etcd_only else []
        etcds = [node.settings.etcd for node in members]
        ports = [port for etcd in etcds for port in (etcd.client_port, etcd.peer_port)]
        self.network.partition(name, [node.name for node in others], ports, one_way=one_way)
        try:
            yield
        finally:
            self.network.heal()

    @contextlib.contextmanager
    def fill_disk(self, name: str) -> Iterator[None]:
        """Keep the node's small disks full for the duration of the context."""
        data_dir = self.cluster.node(name).data_dir
        fillers = [disk / "filler" for disk in self._disks if disk.parent == data_dir]
        for filler, size in itertools.product(fillers, (1 << 20, 512)):
            with contextlib.suppress(OSError), filler.open("ab", buffering=0) as file:
                while True:
                    file.write(bytes(size))
        try:
            yield
        finally:
            for filler in fillers:
                filler.unlink()

    @contextlib.contextmanager
    def skew_clock(self, name: str, offset_seconds: int) -> Iterator[None]:
        """Make the clock of the node's running services jump, and jump back on exit."""
        with (self.cluster.node(name).data_dir / _CHAOS_DIR / "offset").open("r+b", 0) as file:
            os.pwrite(file.fileno(), struct.pack("q", offset_seconds), 0)
            try:
                yield
            finally:
                os.pwrite(file.fileno(), struct.pack("q", 0), 0)

    @contextlib.contextmanager
    def remove_compiler(self, name: str) -> Iterator[None]:
        """Rename an executor's private cc1 for the duration of the context, as a package upgrade does."""
        shared = self.placement.compiler
        own = Path(f"/proc/{self.pids(name, 'executor')[0]}/root{shared}")
        if shared is None or own.parent.stat().st_dev == shared.parent.stat().st_dev:
            raise Unavailable(f"{name} has no compiler of its own.")
        moved = own.rename(own.with_suffix(".dpkg-tmp"))
        try:
            yield
        finally:
            moved.rename(own)

    def damage_blob(self, name: str, digest: str) -> None:
        """Change some bytes of a blob in the store of a judicator. Raises Unavailable."""
        node = self.cluster.node(name)
        argv = [sys.executable, "-m", "tests.support.chaos.blobs", str(node.data_dir / "node.json")]
        run_tool(*self.placement.wrap_command(node, [*argv, digest]))

    def add_log_events(self, history: History) -> None:
        """Add the claims, stored results and leader terms from the judicators' logs to ``history``."""
        for name in self.judicators:
            for record in self._read_log_events(name):
                action = record.get("action")
                if action == "term_started":
                    history.terms.append((record["term"], name))
                elif record.get("task") not in history.tasks:
                    continue
                elif action == "claimed":
                    history.claims.append((record["task"], record["replica"], record["executor"]))
                elif action == "result_accepted":
                    history.stored_results.append((record["task"], record["replica"]))

    def _read_log_events(self, name: str) -> Iterator[dict[str, Any]]:
        directory = self.cluster.node(name).layout.log_dir
        for path in sorted(directory.glob("judicator.log*")):
            for line in path.read_text(encoding="utf-8", errors="replace").splitlines():
                if _HISTORY_EVENT_PATTERN.search(line):  # avoid parsing irrelevant lines
                    with contextlib.suppress(ValueError):  # truncated when a process was killed
                        yield json.loads(line)


def _send_signal(pids: Iterable[int], signum: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signum)


def _is_sandboxed_program(pid: int) -> bool:
    """It is in another pid namespace, and not its init. Without namespaces, its environment shows it."""
    try:
        nested_pids, own_pids = (
            Path(f"/proc/{name}/status")
            .read_bytes()
            .partition(b"NSpid:")[2]
            .partition(b"\n")[0]
            .split()
            for name in (pid, "self")
        )
        if len(nested_pids) > len(own_pids):
            return nested_pids[-1] != b"1"
        return b"ACCORD_TASK=" in Path(f"/proc/{pid}/environ").read_bytes()
    except OSError:  # it has exited
        return False


def _process_name(process: psutil.Process) -> str:
    try:
        return process.name()
    except psutil.NoSuchProcess:
        return ""

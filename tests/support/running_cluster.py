"""A real cluster for tests: ``accord cluster up`` in its own directory, on free ports.

A watcher process stops the cluster if the test process is killed.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil

from accord.boot.process_tree import list_processes, wait_for_processes
from accord.cli.admin.local_cluster import LocalCluster
from tests.support.running_server import GatewayClient, clean_env
from tests.support.waiting import poll_until

UID_ENV = {"ACCORD_EXECUTOR_FIRST_UID": "500000"}
"""A separate sandbox uid range, since single-machine servers may run at the same time."""
STARTUP_TIMEOUT_SECONDS = 240.0
"""Enough for a busy machine."""
_SERVER_PROCESS_NAMES = {"etcd": "etcd", "mongodb": "mongod"}
_WATCHER_SCRIPT = """
import subprocess, sys
sys.stdin.read()
subprocess.run([sys.executable, "-m", "accord", "cluster", "down", "--dir", sys.argv[1]],
               stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
"""
"""Stops the cluster when its stdin closes, for whatever reason."""


class RunningCluster(GatewayClient):
    """A cluster whose directory and logs remain after it stops.

    Example:
        cluster = RunningCluster(directory / "cluster", executors=2)
        cluster.start()
        leader = cluster.wait_for_leader("leader")
        cluster.send(leader, "mongodb", signal.SIGSTOP)  # mongod itself, not its supervisor
        cluster.accord("kill", leader)  # the whole node, like a power cut
        cluster.accord("start", leader)
        cluster.stop()
    """

    def __init__(
        self,
        directory: Path,
        judicators: int = 3,
        executors: int = 2,
        gateways: int = 1,
        **env: str,
    ) -> None:
        self.directory = directory
        self._counts = [
            *("--judicators", str(judicators)),
            *("--executors", str(executors)),
            *("--gateways", str(gateways)),
        ]
        self._env = clean_env(**{**UID_ENV, **env})
        self.python = sys.executable
        """Runs the commands, and so the nodes that they start."""
        self._watcher: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the cluster, or restart its stopped nodes. Return once everything is ready."""
        if self._watcher is None:
            self._watcher = subprocess.Popen(
                [sys.executable, "-c", _WATCHER_SCRIPT, str(self.directory)],
                stdin=subprocess.PIPE,
                env=self._env,
                start_new_session=True,
            )
        counts, port = ([], []) if self.url else (self._counts, ["--port", "0"])
        self.url = json.loads(self.accord("up", "--json", *counts, *port))["url"]

    def accord(self, *arguments: str) -> str:
        """Run ``accord cluster …`` and return its stdout. Fail with its stderr on a nonzero exit code."""
        completed = self.try_accord(*arguments)
        assert completed.returncode == 0, (
            f"accord cluster {' '.join(arguments)}: {completed.stderr}"
        )
        return completed.stdout

    def try_accord(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run ``accord cluster …`` without checking the exit code."""
        return subprocess.run(
            [self.python, "-m", "accord", "cluster", *arguments, "--dir", str(self.directory)],
            capture_output=True,
            text=True,
            env=self._env,
            timeout=STARTUP_TIMEOUT_SECONDS,
            check=False,
        )

    def states(self) -> dict[str, str]:
        """Whether each node is ``ready``, ``starting`` or ``stopped``."""
        return {node.name: node.state for node in LocalCluster(self.directory).nodes()}

    def wait_for_leader(
        self, role: str = "leader", excluding: str = "", seconds: float = 60.0
    ) -> str:
        """Wait until a node other than ``excluding`` has this role, and return its name.

        The roles are ``leader``, ``mongodb-primary`` and ``etcd-leader``.
        """

        def find_leader() -> str | None:
            name = LocalCluster(self.directory).leaders().get(role)
            return name if name != excluding else None

        return poll_until(find_leader, seconds, description=f"there is a {role}") or ""

    def pid(self, node: str, service: str) -> int:
        """Wait until a service runs and return its pid.

        For ``etcd`` and ``mongodb`` this is the server itself, not the service that supervises it.
        """
        name = _SERVER_PROCESS_NAMES.get(service, "")

        def find_pid() -> int | None:
            running = list_processes(LocalCluster(self.directory).node(node), service)
            matching = running if not name else [p for p in running if has_name(p, name)]
            return matching[0].pid if matching else None

        return poll_until(find_pid, 60.0, description=f"{service} of {node} runs") or 0

    def send(self, node: str, service: str, number: signal.Signals = signal.SIGKILL) -> int:
        """Send a signal to that process; returns its pid."""
        pid = self.pid(node, service)
        os.kill(pid, number)
        return pid

    def stop(self) -> None:
        """Stop the cluster and fail if any process survives. Idempotent."""
        if self._watcher is None:
            return
        node_processes = [
            p for node in LocalCluster(self.directory).nodes() for p in list_processes(node)
        ]
        try:
            if self.directory.exists():
                self.accord("down")
            survivors = wait_for_processes(node_processes, timeout=10.0)
            assert not survivors, f"still there: {survivors}"
        finally:
            for process in node_processes:
                if process.is_running():
                    process.kill()
            self._watcher.kill()
            self._watcher.communicate()
            self._watcher = None


def has_name(process: psutil.Process, name: str) -> bool:
    try:
        return process.name() == name
    except psutil.NoSuchProcess:
        return False

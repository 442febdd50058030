"""A real cluster for tests: ``accord cluster up`` in a directory of its own, on free ports.

    running = RunningCluster(folder / "cluster", executors=2)
    running.start()
    leader = running.leads("leader")          # or mongodb-primary, etcd-leader: the node's name
    running.send(leader, "mongodb", signal.SIGSTOP)   # the real mongod, not the service above it
    running.accord("kill", leader)            # the whole node, as a power cut would
    running.accord("start", leader)
    running.stop()

Whoever is killed with the tests leaves nothing running: a watcher stops the cluster then.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil

from accord.boot.process_tree import processes
from accord.cli.admin.local_cluster import Cluster
from tests.support.platforms import Site, clean_env
from tests.support.waiting import until

UIDS = {"ACCORD_EXECUTOR_FIRST_UID": "500000"}
"""Platforms of one machine may run beside these, and have other users for their boxes."""
START = 240.0
"""Seconds for everything to come up on a machine that does much else."""
_SERVERS = {"etcd": "etcd", "mongodb": "mongod"}
_WATCH = """
import subprocess, sys
sys.stdin.read()
subprocess.run([sys.executable, "-m", "accord", "cluster", "down", "--dir", sys.argv[1]],
               stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
"""
"""Stops the cluster when the other end of its input closes, however that comes about."""


class RunningCluster(Site):
    """See the module's docstring. Its folder and logs outlive it."""

    def __init__(
        self,
        folder: Path,
        judicators: int = 3,
        executors: int = 2,
        gateways: int = 1,
        *,
        plain: bool = False,
        **env: str,
    ) -> None:
        self.folder = folder
        self._counts = [
            *("--judicators", str(judicators)),
            *("--executors", str(executors)),
            *("--gateways", str(gateways)),
            *(["--plain"] if plain else []),
        ]
        self._env = clean_env(**{**UIDS, **env})
        self._watcher: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start all of it, or start again what is stopped; returns when everything works."""
        if self._watcher is None:
            self._watcher = subprocess.Popen(
                [sys.executable, "-c", _WATCH, str(self.folder)],
                stdin=subprocess.PIPE,
                env=self._env,
                start_new_session=True,
            )
        counts, port = ([], []) if self.url else (self._counts, ["--port", "0"])
        self.url = json.loads(self.accord("up", "--json", *counts, *port))["url"]

    def accord(self, *arguments: str) -> str:
        """What ``accord cluster …`` prints. Fails with what it says where it fails."""
        done = self.tried(*arguments)
        assert done.returncode == 0, f"accord cluster {' '.join(arguments)}: {done.stderr}"
        return done.stdout

    def tried(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """The same, whatever comes of it."""
        return subprocess.run(
            [sys.executable, "-m", "accord", "cluster", *arguments, "--dir", str(self.folder)],
            capture_output=True,
            text=True,
            env=self._env,
            timeout=START,
            check=False,
        )

    def states(self) -> dict[str, str]:
        """Whether each node is ``ready``, ``starting`` or ``stopped``."""
        return {node.name: node.state for node in Cluster(self.folder).nodes()}

    def leads(self, what: str = "leader", but: str = "", seconds: float = 60.0) -> str:
        """The node that is ``leader``, ``mongodb-primary`` or ``etcd-leader``, as soon as there is one,
        other than ``but``.
        """

        def found() -> str | None:
            name = Cluster(self.folder).leaders().get(what)
            return name if name != but else None

        return until(found, seconds, what=f"there is a {what}") or ""

    def pid(self, node: str, service: str) -> int:
        """The process that does the work: of ``etcd`` and ``mongodb`` the real server, else the service
        (``judicator``, ``executor``, ``gateway``, ``boot``). Waits until it runs.
        """
        name = _SERVERS.get(service, "")

        def found() -> int | None:
            running = processes(Cluster(self.folder).node(node), service)
            chosen = running if not name else [p for p in running if _is(p, name)]
            return chosen[0].pid if chosen else None

        return until(found, 60.0, what=f"{service} of {node} runs") or 0

    def send(self, node: str, service: str, number: signal.Signals = signal.SIGKILL) -> int:
        """Send a signal to that process; returns its pid."""
        pid = self.pid(node, service)
        os.kill(pid, number)
        return pid

    def stop(self) -> None:
        """Stop it; fails where something of it stays. May be called twice."""
        if self._watcher is None:
            return
        seen = [p for node in Cluster(self.folder).nodes() for p in processes(node)]
        try:
            if self.folder.exists():
                self.accord("down")
            _, stay = psutil.wait_procs(seen, timeout=10.0)
            assert not stay, f"still there: {stay}"
        finally:
            for process in seen:
                if process.is_running():
                    process.kill()
            self._watcher.kill()
            self._watcher.communicate()
            self._watcher = None


def _is(process: psutil.Process, name: str) -> bool:
    try:
        return process.name() == name
    except psutil.NoSuchProcess:
        return False

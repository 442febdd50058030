"""A whole cluster on this machine: a folder for each node, with its settings and a Boot in the background."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
import psutil

from accord.boot import decommission, pidfile, services
from accord.boot.data_dir import HOST, FileLock, Layout, LocalNode, Placement, make_private
from accord.boot.process_tree import processes
from accord.boot.services import ROLES, with_defaults
from accord.cli.admin.launcher import check_port, free_ports
from accord.cli.errors import CliError
from accord.clock import SystemClock, SystemIds
from accord.config import Settings, debug_service, dump, load
from accord.core.cluster.join_token import JoinToken
from accord.core.model.errors import AccordError, NotFound
from accord.rpc.discovery import connect_own
from accord.tls.authority import authority_in, make_authority

STOP = 120.0
"""Seconds for a node to stop; its services have time-outs of their own."""
_POLL = 0.1
_TOKEN = 3650 * 86400.0
"""Seconds for which a node may wait for its first start."""


class Cluster:
    """See the module's docstring. ``tell`` takes sentences for a person."""

    def __init__(
        self,
        folder: Path,
        tell: Callable[[str], None] = lambda _: None,
        places: Placement = Placement(),
    ) -> None:
        self.folder = folder.absolute()
        self._tell = tell
        self._places = places
        self._clock = SystemClock()
        self._started: list[subprocess.Popen[bytes]] = []

    def nodes(self, role: str = "") -> list[LocalNode]:
        found = [self._read(path) for path in self.folder.glob("*/node.json")]
        order = list(ROLES)
        chosen = [node for node in found if role in ("", node.role)]
        return sorted(chosen, key=lambda n: (order.index(n.role), len(n.name), n.name))

    def _read(self, path: Path) -> LocalNode:
        return LocalNode(path.parent, load(path, {}, {}))

    def node(self, name: str) -> LocalNode:
        """Return the node of that name. Raises CliError."""
        known = self.nodes()
        found = next((node for node in known if node.name == name), None)
        if found is None:
            names = ", ".join(node.name for node in known) or "none"
            raise CliError(f"There is no node {name} in {self.folder}. There are: {names}.")
        return found

    @property
    def url(self) -> str:
        """The address of the first gateway's site, empty where there is no gateway."""
        found = self.nodes("gateway")
        return f"http://{HOST}:{found[0].settings.gateway.port}" if found else ""

    def leaders(self) -> dict[str, str]:
        """Return the names of the nodes that are ``leader`` of the judicators, ``mongodb-primary`` and
        ``etcd-leader``, as far as a judicator knows.
        """
        for node in self.nodes("judicator"):
            if node.boot is None:
                continue
            client = connect_own(node.settings, patience=5.0)
            try:
                pongs, servers = client.judicators(), client.servers()
            except AccordError:
                continue
            finally:
                client.close()
            found = [("leader", pong.name) for pong in pongs if pong.leader]
            titles = {"mongodb": "mongodb-primary", "etcd": "etcd-leader"}
            return dict(found + [(titles[one.kind], one.name) for one in servers if one.leads])
        return {}

    @contextlib.contextmanager
    def changing(self) -> Iterator[None]:
        """Keep other commands from changing the cluster meanwhile. Raises CliError if one does already."""
        make_private(self.folder)
        lock = FileLock(self.folder / "lock")
        if not lock.acquire():
            raise CliError(
                f"Another command changes the cluster in {self.folder}. Wait for its end."
            )
        try:
            yield
        finally:
            lock.release()

    # -- making nodes --------------------------------------------------------------------

    def found(
        self, counts: Mapping[str, int], port: int, config: Path | None, *, tls: bool = True
    ) -> None:
        """Make the first nodes, so many of each role; they are not started. Raises CliError."""
        if tls:
            self.make_authority()
        names = [f"judicator-{n + 1}" for n in range(counts["judicator"])]
        ports = self._free_ports(4 * len(names), port)
        homes = [self._places.home(name, "judicator") for name in names]
        peers = [f"{n}={homes[i]}:{ports[4 * i + 1]}" for i, n in enumerate(names)]
        for i, name in enumerate(names):
            self._judicator(name, ports[4 * i : 4 * i + 4], {"members": peers}, config)
        for role in ("gateway", "executor"):  # so that nobody else takes the site's port
            for n in range(counts[role]):
                self._other(role, f"{role}-{n + 1}", 0 if n else port, config)

    def add(self, role: str, port: int, config: Path | None) -> LocalNode:
        """Make one more node, which joins the others when it is started."""
        taken = {int(node.name.rpartition("-")[2]) for node in self.nodes(role)}
        name = f"{role}-{max(taken, default=0) + 1}"
        if role == "judicator":
            return self._judicator(name, self._free_ports(4), {"join": self._judicators()}, config)
        return self._other(role, name, port, config)

    def _free_ports(self, count: int, chosen: int = 0) -> list[int]:
        """Ports that nothing uses and no node has, be it stopped, and that are not the ``chosen`` one."""
        taken = {chosen}
        for node in self.nodes():
            found = node.settings
            taken |= {found.etcd.client_port, found.etcd.peer_port, found.mongodb.port}
            taken |= {found.judicator.port, found.gateway.port}
            debug = debug_service(found.gateway)
            taken |= {debug.port} if debug else set()
        while taken.intersection(ports := free_ports(count)):
            pass
        return ports

    def make_authority(self) -> None:
        """Make the authority by which the nodes trust each other."""
        make_authority(self._authority, self._clock.now())

    @property
    def _authority(self) -> Path:
        """The folder of the authority. It does not exist if the nodes do not use TLS."""
        return self.folder / "authority"

    def trusting(self, role: str, judicators: Sequence[str]) -> dict[str, Any]:
        """Return the settings by which a new node joins the cluster with these ``judicators``."""
        if not self._authority.exists():
            return {"tls": False, "judicators": judicators}
        if role == "judicator":
            return {"authority": str(self._authority)}
        token = JoinToken(
            id=bytes.fromhex(SystemIds().token()[0]),
            role=role,
            expires=int(self._clock.now() + _TOKEN),
            judicators=tuple(judicators),
        )
        return {"join": authority_in(self._authority).invite(token)}

    def _judicators(self) -> list[str]:
        return [node.etcd for node in self.nodes("judicator")]

    def _judicator(
        self, name: str, ports: Sequence[int], others: Mapping[str, Any], config: Path | None
    ) -> LocalNode:
        client, peer, mongodb, thrift = ports
        chosen = {
            "etcd": {"client_port": client, "peer_port": peer, **others},
            "mongodb": {"port": mongodb},
            "judicator": {"port": thrift},
        }
        return self._make("judicator", name, chosen, config)

    def _other(self, role: str, name: str, port: int, config: Path | None) -> LocalNode:
        client, site, *_ = self._free_ports(4, port)  # the last for the debug service
        chosen: dict[str, Any] = {"etcd": {"client_port": client, "join": self._judicators()}}
        if role == "executor":
            number = int(name.rpartition("-")[2])
            first = load(config, os.environ, {}).executor.first_uid
            chosen["executor"] = {"first_uid": first + (number - 1) * services.UIDS}
        else:
            if port:
                check_port(HOST, port, "--port")
            chosen["gateway"] = {"host": HOST, "port": port or site}
        return self._make(role, name, chosen, config)

    def _make(self, role: str, name: str, chosen: dict[str, Any], config: Path | None) -> LocalNode:
        folder = self.folder / name
        home = self._places.home(name, role)
        known = [
            f"{one.settings.node.host}:{one.settings.judicator.port}"
            for one in self.nodes("judicator")
        ]
        node = {"role": role, "name": name, "host": home, **self.trusting(role, known)}
        chosen = {**chosen, "data": str(folder), "node": node}
        settings = _metrics_apart(with_defaults(load(config, os.environ, chosen)))
        Layout(folder).make()
        file = folder / "node.json"
        file.touch(0o600)  # a join token may be in it
        file.write_text(dump(settings), encoding="utf-8")
        return LocalNode(folder, settings)

    # -- starting ------------------------------------------------------------------------

    def start(self, nodes: Iterable[LocalNode]) -> None:
        """Start those of them that are stopped, in the background, and return when all of them work.
        Where one does not, or the wait is interrupted, all that were started are stopped. Raises CliError
        with what the node said at its end.
        """
        chosen = [node for node in nodes if node.boot is None]
        started: dict[str, subprocess.Popen[bytes]] = {}
        try:
            for node in chosen:
                started[node.name] = self._spawn(node)
            self._await(chosen, started)
        except BaseException:
            self._end(list(started.values()))
            raise

    def _await(
        self, nodes: Sequence[LocalNode], started: Mapping[str, subprocess.Popen[bytes]]
    ) -> None:
        waiting = list(nodes)
        while waiting:
            for node in list(waiting):
                if started[node.name].poll() is not None:
                    raise CliError(f"{node.name} does not start: {_last_words(node)}")
                if node.state == "ready":
                    self._tell(f"{node.name} works")
                    waiting.remove(node)
            self._clock.wait_event(threading.Event(), _POLL)

    def _end(self, started: Sequence[subprocess.Popen[bytes]]) -> None:
        """Stop Boots that may not have written down yet that they run."""
        for process in started:
            process.terminate()
        for process in started:
            process.wait()

    def _spawn(self, node: LocalNode) -> subprocess.Popen[bytes]:
        node.layout.make()
        node.layout.address.unlink(missing_ok=True)  # of a Boot that was killed
        self._reap()
        config = str(node.folder / "node.json")
        argv = [sys.executable, "-m", "accord", "serve", "node", "--config", config]
        process = services.in_background(self._places.within(node, argv), node.folder, _said(node))
        self._started.append(process)
        return process

    def _reap(self) -> None:
        """Have the system forget those Boots of ours that have ended, since we may outlive them."""
        self._started = [process for process in self._started if process.poll() is None]

    # -- ending --------------------------------------------------------------------------

    def stop(self, nodes: Iterable[LocalNode]) -> None:
        """Stop these; returns when nothing of them is left. Judicators go last, since the others hand
        back to them what they hold.
        """
        chosen = list(nodes)
        judicators = [node for node in chosen if node.role == "judicator"]
        for group in ([node for node in chosen if node not in judicators], judicators):
            running = [(node, node.boot) for node in group]
            for _, boot in running:
                if boot:
                    pidfile.send(boot, signal.SIGTERM)
            for node, boot in running:
                if boot and not pidfile.wait_gone(boot, STOP):
                    raise CliError(
                        f"{node.name} (pid {boot.pid}) does not stop. See {_said(node)}."
                    )
        self._reap()

    def kill(self, node: LocalNode, only: str | None = None) -> int:
        """Kill everything of a node at once, as a power cut would, or everything of one service; how
        many processes that were. Raises CliError for an unknown service.
        """
        if only is not None and only not in ROLES[node.role]:
            known = ", ".join(ROLES[node.role])
            raise CliError(f"{node.name} has no service {only!r}. It has: {known}.")
        found = processes(node, only or "boot")
        for process in found:  # the parent first, so that it starts nothing again
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        psutil.wait_procs(found, timeout=10.0)
        self._reap()
        return len(found)

    def remove(self, node: LocalNode) -> None:
        """Take a node out for good, with its folder. Raises CliError, and Unavailable where the others
        are too few.
        """
        if node.boot is not None:
            with decommission.left(node.settings, node.layout):
                self.stop([node])
        elif node.role == "judicator":
            self._remove_dead(node)
        self.drop(node)

    def _remove_dead(self, node: LocalNode) -> None:
        alive = next((n for n in self.nodes("judicator") if n.state == "ready"), None)
        if alive is None:
            raise CliError("No other judicator runs. Start the cluster first.")
        with contextlib.suppress(NotFound):  # it was taken out already
            decommission.remove(alive.settings, node.name)

    def forget(self) -> None:
        """Remove what ``found`` has made."""
        for node in self.nodes():
            self.drop(node)
        shutil.rmtree(self._authority, ignore_errors=True)

    def drop(self, node: LocalNode) -> None:
        shutil.rmtree(node.folder)


def _metrics_apart(settings: Settings) -> Settings:
    """Give each judicator and each executor its own port for Prometheus: the first the one of the settings,
    the second the next one, and so on.
    """
    role, number = settings.node.role, int(settings.node.name.rpartition("-")[2])
    own = getattr(settings, role)
    if role == "gateway" or not own.metrics_port:
        return settings
    own = msgspec.structs.replace(own, metrics_port=own.metrics_port + number - 1)
    return msgspec.structs.replace(settings, **{role: own})


def _said(node: LocalNode) -> Path:
    return node.layout.logs / "node.out"


def _last_words(node: LocalNode) -> str:
    lines = _said(node).read_text(encoding="utf-8", errors="replace").splitlines()
    last = lines[-1].removeprefix("accord: ") if lines else "it ended without a message."
    return f"{last} Its logs are in {node.layout.logs}"

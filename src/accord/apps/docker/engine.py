"""The images, networks, containers and execs of one run."""

from __future__ import annotations

import contextlib
import re
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

from cachetools import LRUCache
from msgspec.structs import replace

from accord.apps.docker.config import Options, parse_container, parse_endpoints, parse_exec
from accord.apps.docker.container import Container, EngineParts
from accord.apps.docker.errors import BadRequest, Conflict, DaemonError, Missing
from accord.apps.docker.execs import Exec
from accord.apps.docker.gateway import Gateway, delete_each
from accord.apps.docker.host_ports import HostPorts
from accord.apps.docker.images import Images
from accord.apps.docker.networks import Network, Networks
from accord.apps.docker.records import Recorder
from accord.system.clock import BackgroundLoop

_NAME_PATTERN = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]+")
_MAINTENANCE_INTERVAL_SECONDS = 1.0
_MAX_MAINTENANCE_THREADS = 64
_REMOVED_EXECS_KEPT = 4096


class Engine:
    """What Docker's daemon would keep. Thread-safe. Its methods raise DaemonError.

    ``report`` receives each line for the user.
    """

    def __init__(
        self,
        gateway: Gateway,
        options: Options,
        directory: Path,
        recorder: Recorder,
        host_ports: HostPorts,
        report: Callable[[str], None],
    ) -> None:
        self.images = Images(gateway)
        self.networks = Networks(gateway.clock)
        self.clock = gateway.clock
        self.recorder = recorder
        self._parts = EngineParts(
            gateway=gateway,
            options=options,
            directory=directory,
            recorder=recorder,
            host_ports=host_ports,
            warn=self.warn,
            on_removed=self._forget,
        )

        self._report = report
        self._lock = threading.RLock()
        self._containers: dict[str, Container] = {}
        self._execs: dict[str, Exec] = {}
        self._removed_execs: LRUCache[str, Exec] = LRUCache(_REMOVED_EXECS_KEPT)
        """A client asks for an exec's exit code even after its container has been removed."""
        self._warnings: set[str] = set()
        self._is_closed = False

        self._maintenance_pool = ThreadPoolExecutor(_MAX_MAINTENANCE_THREADS)
        self._maintenance: dict[Container, Future[None]] = {}
        self._maintainer = BackgroundLoop("containers", self._maintain, gateway.clock)
        self._maintainer.start()

    def warn(self, message: str) -> None:
        """Tell the user something once. A harness may hide the errors that it gets in its logs."""
        with self._lock:
            if message not in self._warnings:
                self._warnings.add(message)
                self._report(message)

    def create_container(self, name: str, platform: str, body: Mapping[str, Any]) -> Container:
        config, host = parse_container(body, self._parts.options)
        membership = self.networks.resolve(host.network_mode, parse_endpoints(body))
        host = replace(host, network_mode="default" if membership.has_route else "none")
        if name and not _NAME_PATTERN.fullmatch(name):
            raise BadRequest(
                f"Invalid container name ({name}), only {_NAME_PATTERN.pattern} is allowed"
            )

        try:
            image = self.images.find(config.image)
        except Missing:  # the harness may count on a pull of an earlier run
            image = self.images.pull(config.image, platform)
        image.check_platform(platform)
        config = config.apply_image(image)

        for other in self.list_containers():
            if other.name == name and other.host.auto_remove and other.workspace.loss:
                other.remove()

        with self._lock:
            if self._is_closed:
                raise DaemonError("The command of accord docker has ended.")
            if any(other.name == name for other in self._containers.values()):
                raise Conflict(
                    f'Conflict. The container name "/{name}" is already in use. Remove that container.'
                )

            lost_ids = {other.id for other in self._containers.values() if other.workspace.loss}
            self.networks.check_vacant(membership, lost_ids)
            container = Container(name, image, config, host, self._parts)
            container.own_names = membership.list_host_names(container.name, container.id)
            self.networks.join(container.id, membership)
            self._containers[container.id] = container
        return container

    def list_containers(self) -> list[Container]:
        """Return the containers, the newest first."""
        with self._lock:
            return list(reversed(self._containers.values()))

    def find_container(self, name: str) -> Container:
        """Return a container by its name, or by the start of its ID."""
        containers = self.list_containers()
        matches = [c for c in containers if c.name == name.removeprefix("/")]
        matches = matches or [c for c in containers if c.id.startswith(name)]
        if len(matches) != 1:
            raise Missing(f"No such container: {name}")
        return matches[0]

    def list_running_members(self, network: Network) -> list[Container]:
        members = self.networks.list_members(network)
        return [c for c in self.list_containers() if c.id in members and c.state.is_running]

    def remove_network(self, name: str) -> None:
        network = self.networks.find(name)
        if not network.is_predefined and self.list_running_members(network):
            raise Conflict(f"network {network.name} has active endpoints. Stop its container.")
        self.networks.remove(network)

    def create_exec(self, container: Container, body: Mapping[str, Any]) -> Exec:
        container.get_process()
        created = Exec(container, parse_exec(body))
        with self._lock:
            self._execs[created.id] = created
        return created

    def find_exec(self, exec_id: str) -> Exec:
        with self._lock:
            found = self._execs.get(exec_id) or self._removed_execs.get(exec_id)
        if found is None:
            raise Missing(f"No such exec instance: {exec_id}")
        return found

    def claim_exec(self, exec_id: str) -> Exec:
        """Return an exec that the caller alone may run."""
        with self._lock:
            found = self.find_exec(exec_id)
            found.container.get_process()
            if found.is_claimed:
                raise Conflict(f"Exec command {exec_id} has already run")
            found.is_claimed = True
        return found

    def _forget(self, container: Container) -> None:
        with self._lock:
            if self._containers.pop(container.id, None) is None:
                return
            self.networks.leave(container.id)
            for exec_id in [e.id for e in self._execs.values() if e.container is container]:
                self._removed_execs[exec_id] = self._execs.pop(exec_id)

        if hosts := ", ".join(sorted(container.workspace.refused_hosts)):
            self._report(f"{container.subject.describe()} was refused connections to {hosts}")
            self.warn("Tests may fail for that reason. The setting is sandbox.allowed_hosts.")

    def _maintain(self) -> float:
        # Storing one container's files must not delay the leases of the others.
        self._maintenance = {
            c: future for c, future in self._maintenance.items() if not future.done()
        }
        for container in self.list_containers():
            with contextlib.suppress(DaemonError), container.workspace.guard():  # it is recorded
                container.calls.close_abandoned()
                if container.needs_maintenance() and container not in self._maintenance:
                    self._maintenance[container] = self._maintenance_pool.submit(container.maintain)
        return _MAINTENANCE_INTERVAL_SECONDS

    def close(self) -> None:
        """Remove all containers."""
        with self._lock:
            self._is_closed = True
        self._maintainer.stop()
        self._maintenance_pool.shutdown(wait=False, cancel_futures=True)
        delete_each(Container.remove, self.list_containers())

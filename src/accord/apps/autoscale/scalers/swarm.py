"""Run executors as Docker Swarm services, one each, because Swarm cannot remove a chosen replica."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import Any

import docker

from accord.apps.autoscale.settings import PoolSettings
from accord.core.model.errors import Invalid, Unavailable
from accord.core.model.ids import ExecutorName
from accord.ports.clock import IdGenerator

POOL_LABEL = "accord.pool"
TIMEOUT_SECONDS = 5


class SwarmScaler:
    """Creates and removes services. ``connect`` returns a client, by default for ``DOCKER_HOST``."""

    def __init__(
        self,
        pool: PoolSettings,
        ids: IdGenerator,
        connect: Callable[[], docker.APIClient] | None = None,
    ) -> None:
        self._pool = pool
        self._ids = ids
        self._connect = connect or _connect
        self._client: docker.APIClient | None = None

    @contextmanager
    def _api(self) -> Iterator[docker.APIClient]:
        """Yield the client and translate its errors. It connects lazily, since that queries the engine."""
        try:
            if self._client is None:
                self._client = self._connect()
            yield self._client
        except docker.errors.APIError as error:
            reason = error.explanation or error
            raise Unavailable(
                f"Docker refuses to scale pool {self._pool.name}: {reason}."
            ) from error
        except (docker.errors.DockerException, OSError) as error:
            raise Unavailable(f"Docker does not respond: {type(error).__name__}.") from error

    def list_machines(self) -> list[ExecutorName]:
        with self._api() as api:
            services = api.services(filters={"label": f"{POOL_LABEL}={self._pool.name}"})
        return sorted(ExecutorName(service["Spec"]["Name"]) for service in services)

    def last_error(self) -> str:
        return ""

    def grow(self, total: int) -> None:
        """Create the missing services as copies of the template service."""
        missing = total - len(self.list_machines())
        if missing <= 0:
            return
        with self._api() as api:
            template = self._template_spec(api)
            for _ in range(missing):
                name = f"{self._pool.name}-{self._ids.random_string()[-8:]}"
                labels = {**(template.get("Labels") or {}), POOL_LABEL: self._pool.name}
                # With this label, Docker would treat the clone as part of the stack, and could
                # remove it.
                labels.pop("com.docker.stack.namespace", None)
                api.create_service(
                    _with_executor_name(template["TaskTemplate"], name),
                    name=name,
                    labels=labels,
                    mode={"Replicated": {"Replicas": 1}},
                    networks=[],  # The task template already lists the networks.
                    endpoint_spec={},
                )

    def _template_spec(self, api: docker.APIClient) -> dict[str, Any]:
        name = self._pool.target or self._pool.name
        try:
            spec: dict[str, Any] = api.inspect_service(name)["Spec"]
        except docker.errors.NotFound as error:
            raise Invalid(
                f"There is no service {name} to use as the executor template. Create it with no "
                "replicas, or name another as target."
            ) from error
        return spec

    def remove(self, names: Collection[ExecutorName]) -> None:
        """Remove the services of these machines; Docker gives each task its ``stop-grace-period``."""
        existing = self.list_machines()
        with self._api() as api:
            for name in names:
                if name in existing:
                    api.remove_service(name)

    def close(self) -> None:
        """Close the client. The services keep running."""
        if self._client is not None:
            self._client.close()
            self._client = None


def _connect() -> docker.APIClient:
    return docker.from_env(timeout=TIMEOUT_SECONDS).api


def _with_executor_name(template: dict[str, Any], name: str) -> dict[str, Any]:
    container = template["ContainerSpec"]
    prefix = "ACCORD_NODE_NAME="
    env = [entry for entry in container.get("Env") or () if not entry.startswith(prefix)]
    env.append(prefix + name)
    return {**template, "ContainerSpec": {**container, "Hostname": name, "Env": env}}

"""Executors as services of a Docker Swarm, one service for each, since Swarm itself picks which tasks end."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import Any

import docker
import requests

from accord.config import Pool
from accord.core.model.errors import Invalid, Unavailable
from accord.core.model.ids import ExecutorName
from accord.ports.clock import Ids

LABEL = "accord.pool"
TIMEOUT = 5
"""Seconds to wait for an answer."""


class SwarmScaler:
    """See the module's docstring. ``connect`` gives a client; by default that of ``DOCKER_HOST``."""

    def __init__(
        self, pool: Pool, ids: Ids, connect: Callable[[], docker.APIClient] | None = None
    ) -> None:
        self._pool = pool
        self._ids = ids
        self._connect = connect or _connect
        self._client: docker.APIClient | None = None

    @contextmanager
    def _api(self) -> Iterator[docker.APIClient]:
        """The client, which asks the engine for its version once."""
        try:
            if self._client is None:
                self._client = self._connect()
            yield self._client
        except docker.errors.APIError as error:
            said = error.explanation or error
            raise Unavailable(f"Docker refuses to scale pool {self._pool.name}: {said}.") from error
        except (docker.errors.DockerException, requests.RequestException) as error:
            raise Unavailable(f"Docker does not answer: {type(error).__name__}.") from error

    def machines(self) -> list[ExecutorName]:
        with self._api() as api:
            found = api.services(filters={"label": f"{LABEL}={self._pool.name}"})
        return sorted(ExecutorName(service["Spec"]["Name"]) for service in found)

    def trouble(self) -> str:
        return ""

    def grow(self, total: int) -> None:
        """Make as many copies as are missing."""
        missing = total - len(self.machines())
        if missing <= 0:
            return
        with self._api() as api:
            model = self._model(api)
            for _ in range(missing):
                name = f"{self._pool.name}-{self._ids.random()[-8:]}"
                labels = {**(model.get("Labels") or {}), LABEL: self._pool.name}
                labels.pop("com.docker.stack.namespace", None)  # the stack would remove it
                api.create_service(
                    _named(model["TaskTemplate"], name),
                    name=name,
                    labels=labels,
                    mode={"Replicated": {"Replicas": 1}},
                    networks=[],  # the template has them
                    endpoint_spec={},
                )

    def _model(self, api: docker.APIClient) -> dict[str, Any]:
        name = self._pool.target or self._pool.name
        try:
            found: dict[str, Any] = api.inspect_service(name)["Spec"]
        except docker.errors.NotFound as error:
            raise Invalid(
                f"There is no service {name} of which executors could be copies. Create it with no replicas, "
                "or name another as target."
            ) from error
        return found

    def remove(self, names: Collection[ExecutorName]) -> None:
        """Remove their services; Docker gives each task its ``stop-grace-period``."""
        there = self.machines()
        with self._api() as api:
            for name in names:
                if name in there:
                    api.remove_service(name)

    def close(self) -> None:
        """The services go on."""
        if self._client is not None:
            self._client.close()
            self._client = None


def _connect() -> docker.APIClient:
    return docker.from_env(timeout=TIMEOUT).api


def _named(template: dict[str, Any], name: str) -> dict[str, Any]:
    container = template["ContainerSpec"]
    own = ("ACCORD_EXECUTOR_NAME=", "ACCORD_NODE_NAME=")
    env = [one for one in container.get("Env") or () if not one.startswith(own)]
    env += [f"{variable}{name}" for variable in own]
    return {**template, "ContainerSpec": {**container, "Hostname": name, "Env": env}}

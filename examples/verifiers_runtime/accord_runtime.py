"""A runtime for verifiers that runs each rollout's container under ``accord docker --forward``.

It is verifiers' own Docker runtime with two changes: how a container reaches the trainer, and that a lost
container is an error. It overrides private methods, so it works only with the version in requirements.txt.
"""

import errno
import json
import os
import socket
from importlib.metadata import version
from typing import Any

from verifiers.v1.errors import SandboxError
from verifiers.v1.runtimes import (
    CustomRuntimeConfig,
    CustomRuntimeInfo,
    DockerBackend,
    DockerConfig,
    ProgramResult,
    Runtime,
)
from verifiers.v1.runtimes.egress import EgressProxy, NetworkPolicy
from verifiers.v1.trace import Trace

if version("verifiers") != "0.5.2":
    raise ImportError(f"This runtime needs verifiers 0.5.2, not {version('verifiers')}.")


class AccordConfig(CustomRuntimeConfig):
    """The settings. They have no network policy, so verifiers refuses a task that needs one."""

    first_port: int
    last_port: int
    """The range that ``accord docker --forward`` names."""
    image: str = "python:3.14-slim"
    workdir: str | None = None
    cpu: float | None = None
    memory: float | None = None
    """In GiB. By default, that of ``accord docker --memory``."""
    gpu: str | None = None
    """Accord has no GPUs. Without this field, verifiers would ignore that a task needs one."""


class AccordBackend(DockerBackend):
    """One container."""

    config_class = AccordConfig
    SUPPORTS_COMPOSE = False
    _proxy_host = "host.docker.internal"

    def __init__(self, config: AccordConfig, name: str | None = None) -> None:
        if "ACCORD_DOCKER_RECORDS" not in os.environ:
            ports = f"{config.first_port}-{config.last_port}"
            raise SandboxError(f"Run the trainer under `accord docker --forward {ports}`.")

        super().__init__(DockerConfig(), name)
        self.config = config
        self.info = CustomRuntimeInfo(**config.model_dump())

    async def _start_proxy(self, policy: NetworkPolicy) -> None:
        # The interception server takes any free port, and forwarding all of them would expose the
        # trainer's other services. This proxy leads only to the URLs that verifiers gives the rollout.
        self._proxy = EgressProxy(policy)
        await self._proxy.start(listener=_listen(self.config.first_port, self.config.last_port))

    async def run(self, runtime: Runtime, argv: list[str], env: dict[str, str]) -> ProgramResult:
        """Raises SandboxError after a loss, which ``docker`` reports like a command that has failed."""
        result = await super().run(runtime, argv, env)

        for record in _read_records(self.info.id):
            if record["event"] in ("loss", "refusal"):
                raise SandboxError(f"{record['cause']} [caused_by={record['caused_by']}]")
        return result


def read_reward(trace: Trace) -> float | None:
    """Return a finished rollout's reward, or None to mask it.

    A runtime cannot fail a rollout whose task catches its error, or that is scored after a timeout.
    This also covers those.
    """
    records = _read_records(trace.agent.runtime and trace.agent.runtime.id)
    events = {record["event"] for record in records}

    # Masking this would teach an agent to destroy its container when it is about to fail.
    if any(record["caused_by"] == "workspace" for record in records):
        return 0.0
    if not trace.ok or events & {"loss", "refusal"} or (trace.is_timeout and "delay" in events):
        return None
    return trace.reward


def _read_records(container_id: str | None) -> list[dict[str, Any]]:
    """Return the records of a container. verifiers keeps only the start of its ID."""
    if container_id is None:
        return []
    with open(os.environ["ACCORD_DOCKER_RECORDS"]) as file:
        # The last line may be incomplete, but then the call that it concerns has not returned yet.
        records = [json.loads(line) for line in file if line.endswith("\n")]
    return [record for record in records if record["container_id"].startswith(container_id)]


def _listen(first_port: int, last_port: int) -> socket.socket:
    """Listen on the first free loopback port of the range. Raises SandboxError if there is none."""
    for port in range(first_port, last_port + 1):
        try:
            return socket.create_server(("127.0.0.1", port))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    raise SandboxError(f"The ports {first_port}-{last_port} are all in use. Forward more.")

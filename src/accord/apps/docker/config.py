"""Reads the configuration of a container, exec or network, and refuses each field that Accord cannot honour.

The fields are those of Docker's Engine API 1.44. Go's clients send every field, so a zero value means unset.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from accord.apps.docker.errors import BadRequest, Unsupported
from accord.apps.docker.images import Image
from accord.client.workspace_model import HOST_GATEWAY, HOST_NAME_PATTERN
from accord.system.linux_constants import SIGNAL_NAMES

HOSTNAME = "box"
"""The host name of every workspace."""
LOOPBACK_ADDRESS = "127.0.0.1"
LISTEN_BACKLOG = 65535
"""The kernel lowers it to its own limit. ``socket.SOMAXCONN`` is only 128 in some builds of Python."""
_MAX_PROCESSES = 4096
MAX_PORT = 65535
_SIGRTMIN = 34
_SIGRTMAX = 64
_NEUTRAL_VALUES: Mapping[str, tuple[object, ...]] = {
    "MemorySwappiness": (-1,),
    "RestartPolicy": ({"Name": "no"},),
    "LogConfig": ({"Type": "json-file"}, {"Type": "local"}),
    "Healthcheck": ({"Test": ["NONE"]},),
    "IpcMode": ("private",),
    "Runtime": ("runc",),
    "Hostname": (HOSTNAME,),
    "IPAM": ({"Driver": "default"},),
    "IPAMConfig": ({},),
    "ConfigFrom": ({},),
    "Scope": ("local",),
}
"""The values that ask for what a workspace does anyway."""
_CLIENT_FIELDS = ("CheckDuplicate", "Container", "ContainerIDFile", "Detach")
"""The fields that Docker's daemon does not act on either."""
COPY_ADVICE = "The container runs on another machine. Copy files with docker cp."
NETWORK_ADVICE = (
    "Create the container on the default network, which reaches the server's sandbox.allowed_hosts, on "
    "none, or alone on a new one. Run programs that talk to each other in one container."
)
DOCKER_ADVICE = "Do without it, or run this job on a Docker engine."
_REFUSALS = {
    "Binds": ("bind mounts", COPY_ADVICE),
    "Mounts": ("mounts", COPY_ADVICE),
    "Volumes": ("volumes", COPY_ADVICE),
    "VolumesFrom": ("volumes", COPY_ADVICE),
    "Tmpfs": ("tmpfs mounts", "Use /dev/shm, or an ordinary directory."),
    "DeviceRequests": ("GPUs", DOCKER_ADVICE),
    "Devices": ("devices", DOCKER_ADVICE),
    "Privileged": ("privileged containers", DOCKER_ADVICE),
    "Links": ("links between containers", NETWORK_ADVICE),
    "IPAM": ("a choice of addresses", DOCKER_ADVICE),
    "IPAMConfig": ("a choice of addresses", DOCKER_ADVICE),
    "Healthcheck": ("health checks", "Wait for the service in your first command instead."),
    "PublishAllPorts": ("publishing all ports", "Name each one with --publish."),
    "CpusetCpus": ("a choice of cores", "Use --cpus."),
    "CpuShares": ("CPU shares", "Use --cpus."),
    "Ulimits": ("ulimits", "Call ulimit in the command."),
    "CapAdd": (
        "added capabilities",
        "To run without them, use: accord docker --ignore-cap-add. Tests that need them, such as "
        "SWE-bench's browser tests, then fail.",
    ),
}


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """The options of ``accord docker``."""

    default_memory_bytes: int
    ignores_cap_add: bool = False
    forwarded_ports: tuple[range, ...] = ()
    fails_fast: bool = False
    allows_moves: bool = True
    socket_path: Path | None = None
    records_path: Path | None = None


class _Section(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A JSON object of Docker's. It declares exactly the fields that Accord honours."""


class ProcessConfig(_Section, frozen=True, kw_only=True):
    """An exec, or the part of a container's configuration that describes its command."""

    cmd: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    user: str = ""
    working_dir: str = ""
    tty: bool = False
    console_size: tuple[int, int] = (0, 0)
    attach_stdin: bool = False
    attach_stdout: bool = False
    attach_stderr: bool = False


class Config(ProcessConfig, frozen=True, kw_only=True):
    """A container's ``Config``."""

    image: str = ""
    entrypoint: tuple[str, ...] | None = None
    open_stdin: bool = False
    stdin_once: bool = False
    labels: Mapping[str, str] = {}
    exposed_ports: Mapping[str, Any] = {}
    network_disabled: bool = False
    stop_signal: str = ""
    stop_timeout: int = 10

    @property
    def argv(self) -> tuple[str, ...]:
        return (*(self.entrypoint or ()), *self.cmd)

    def apply_image(self, image: Image) -> Config:
        """Fill in the image's defaults, as ``merge`` in Docker's daemon does. Raises BadRequest."""
        entrypoint = tuple(image.entrypoint) if self.entrypoint is None else self.entrypoint
        merged = replace(
            self,
            entrypoint=() if entrypoint == ("",) else entrypoint,
            cmd=self.cmd if self.cmd or self.entrypoint else tuple(image.cmd),
            env=format_env(apply_env(image.env, self.env)),
            user=self.user or image.user,
            working_dir=self.working_dir or image.cwd,
            stop_signal=self.stop_signal or image.stop_signal,
        )
        if not merged.argv:
            raise BadRequest("No command specified")
        return merged


class _Binding(_Section, frozen=True, kw_only=True):
    host_ip: str = ""
    host_port: str = ""


class PublishedPort(NamedTuple):
    """A TCP port of a container, and where the client reaches it. A ``host_port`` of 0 is any free one."""

    port: int
    host_address: str
    host_port: int


class HostConfig(_Section, frozen=True, kw_only=True):
    """A container's ``HostConfig``. Sizes are in bytes."""

    auto_remove: bool = False
    init: bool = False
    console_size: tuple[int, int] = (0, 0)
    network_mode: str = "default"
    port_bindings: Mapping[str, list[_Binding] | None] = {}
    extra_hosts: tuple[str, ...] = ()
    memory: int = 0
    memory_swap: int = 0
    """A workspace has no swap, like a container on a machine without any."""
    shm_size: int = 0
    """A workspace's /dev/shm always has half of its memory."""
    nano_cpus: int = 0
    cpu_quota: int = 0
    cpu_period: int = 0
    pids_limit: int = 0

    @property
    def cpus(self) -> float:
        return self.nano_cpus / 1e9 or max(0, self.cpu_quota) / (self.cpu_period or 100_000)

    def list_extra_hosts(self) -> list[tuple[str, str]]:
        """Return pairs of a name and an address. Raises BadRequest."""
        return [*map(_parse_extra_host, self.extra_hosts)]

    def list_ports(self) -> list[PublishedPort]:
        """Raises Unsupported."""
        return [
            _parse_binding(name, binding)
            for name, bindings in self.port_bindings.items()
            for binding in bindings or ()
        ]


class NetworkConfig(_Section, frozen=True, kw_only=True):
    """A network."""

    name: str = ""
    driver: str = ""
    internal: bool = False
    attachable: bool = False
    """Containers can attach to a bridge in any case."""
    enable_ipv4: bool = msgspec.field(default=True, name="EnableIPv4")
    labels: Mapping[str, str] = {}


class Endpoint(_Section, frozen=True, kw_only=True):
    """A container's settings for one network."""

    aliases: tuple[str, ...] = ()


class _NetworkingConfig(_Section, frozen=True, kw_only=True):
    endpoints_config: Mapping[str, Mapping[str, Any] | None] = {}


def parse_container(body: Mapping[str, Any], options: Options) -> tuple[Config, HostConfig]:
    """Read the body of ``POST /containers/create``, apart from its endpoints. Raises BadRequest."""
    fields = dict(body)
    host_fields = dict(fields.pop("HostConfig", None) or {})
    fields.pop("NetworkingConfig", None)
    if options.ignores_cap_add:
        host_fields.pop("CapAdd", None)
    host = _parse_section(host_fields, HostConfig)
    config = _parse_section(fields, Config)

    if host.shm_size > (host.memory or options.default_memory_bytes) // 2:
        raise Unsupported("more than half of the memory in /dev/shm (ShmSize)", "Raise --memory.")
    if host.pids_limit > _MAX_PROCESSES:
        raise Unsupported(f"more than {_MAX_PROCESSES} processes (PidsLimit)", "Ask for fewer.")
    if config.working_dir and not config.working_dir.startswith("/"):
        raise BadRequest(f"The working directory {config.working_dir} must be an absolute path.")
    host.list_ports()
    host.list_extra_hosts()
    return config, host


def parse_endpoints(body: Mapping[str, Any]) -> dict[str, Endpoint]:
    """Read the endpoints in the body of ``POST /containers/create``, by network. Raises BadRequest."""
    fields = body.get("NetworkingConfig") or {}
    if "EndpointsConfig" not in fields:  # docker-py's ``containers.run`` leaves this level out
        fields = {"EndpointsConfig": fields}

    endpoints = _parse_section(fields, _NetworkingConfig).endpoints_config
    return {name: _parse_section(settings or {}, Endpoint) for name, settings in endpoints.items()}


def parse_network(body: Mapping[str, Any]) -> NetworkConfig:
    """Read the body of ``POST /networks/create``. Raises BadRequest."""
    config = _parse_section(body, NetworkConfig)
    if not config.name.strip():
        raise BadRequest("A network needs a name.")
    if config.driver not in ("", "bridge"):
        raise Unsupported(f"the network driver {config.driver}", "Use bridge.")
    if not config.enable_ipv4:
        raise Unsupported("a network without IPv4 (EnableIPv4: false)", DOCKER_ADVICE)
    return config


def parse_exec(body: Mapping[str, Any]) -> ProcessConfig:
    """Read the body of ``POST /containers/ID/exec``. Raises BadRequest."""
    # Clients send the keys of their configuration file with every exec. Only a terminal would use them.
    fields = {name: value for name, value in body.items() if name != "DetachKeys"}
    config = _parse_section(fields, ProcessConfig)
    if not config.cmd:
        raise BadRequest("No exec command specified")
    return config


def _parse_section[SectionT: _Section](
    body: Mapping[str, Any], section: type[SectionT]
) -> SectionT:
    known = {field.encode_name for field in msgspec.structs.fields(section)}.union(_CLIENT_FIELDS)
    for name, value in body.items():
        if name not in known and not _is_neutral(name, value):
            feature, advice = _REFUSALS.get(name, ("this setting", DOCKER_ADVICE))
            raise Unsupported(
                f"{feature} ({name}: {msgspec.json.encode(value).decode()[:200]})", advice
            )
    try:
        return msgspec.convert(
            {name: value for name, value in body.items() if value is not None}, section
        )
    except msgspec.ValidationError as error:
        raise BadRequest(str(error)) from error


def _is_neutral(name: str, value: object) -> bool:
    if name in _NEUTRAL_VALUES and isinstance(value, dict):
        value = {key: inner for key, inner in value.items() if inner}
    return not value or value in _NEUTRAL_VALUES.get(name, ())


def _parse_extra_host(entry: str) -> tuple[str, str]:
    name, _, address = entry.partition(":")
    try:
        # An IPv6 address can have any text as its scope, after a percent sign.
        is_valid = address == HOST_GATEWAY or "%" not in str(ipaddress.ip_address(address))
    except ValueError:
        is_valid = False
    if not (is_valid and re.fullmatch(HOST_NAME_PATTERN, name)):
        raise BadRequest(f"The extra host {entry!r} must be NAME:ADDRESS or NAME:{HOST_GATEWAY}.")
    return name, address


def _parse_binding(name: str, binding: _Binding) -> PublishedPort:
    try:
        address = ipaddress.IPv4Address(binding.host_ip or LOOPBACK_ADDRESS)
        port = int(name.removesuffix("/tcp"))
        host_port = int(binding.host_port or 0)
        is_valid = 0 < port <= MAX_PORT and 0 <= host_port <= MAX_PORT
    except ValueError:
        is_valid = False
    if not is_valid or not (address.is_loopback or address.is_unspecified):
        raise Unsupported(
            f"publishing {name} at {binding.host_ip}:{binding.host_port}",
            f"Publish single TCP ports on {LOOPBACK_ADDRESS}.",
        )
    return PublishedPort(port, str(address) if address.is_loopback else LOOPBACK_ADDRESS, host_port)


def apply_env(defaults: Mapping[str, str], assignments: Iterable[str]) -> dict[str, str]:
    """Return the variables after some assignments. A name without a value is removed.

    >>> apply_env({"A": "1", "B": "2"}, ["A", "C=x=y"])
    {'B': '2', 'C': 'x=y'}
    """
    env = dict(defaults)
    for assignment in assignments:
        name, equals, value = assignment.partition("=")
        if equals:
            env[name] = value
        else:
            env.pop(name, None)
    return env


def format_env(env: Mapping[str, str]) -> tuple[str, ...]:
    return tuple(f"{name}={value}" for name, value in env.items())


def parse_signal(text: str) -> int:
    """Return Linux's number of a signal. Raises BadRequest.

    >>> parse_signal("SIGUSR1"), parse_signal("term"), parse_signal("9"), parse_signal("RTMIN+3")
    (10, 15, 9, 37)
    """
    numbers = {name: number for number, name in SIGNAL_NAMES.items()}
    numbers |= {str(number): number for number in range(1, _SIGRTMAX + 1)}
    numbers |= {f"RTMIN+{number - _SIGRTMIN}": number for number in range(_SIGRTMIN, _SIGRTMAX)}
    if (number := numbers.get(text.upper().removeprefix("SIG"))) is None:
        raise BadRequest(f"Invalid signal: {text}")
    return number

"""Images, networks, containers, execs and files, as Docker's Engine API describes them."""

from __future__ import annotations

import base64
import json
import stat
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

import msgspec

from accord.apps.docker.archives import PathStatus
from accord.apps.docker.config import HOSTNAME, format_env
from accord.apps.docker.container import Container
from accord.apps.docker.execs import Exec
from accord.apps.docker.images import Image
from accord.apps.docker.lifecycle import DAEMON_ERROR_EXIT_CODE, Status
from accord.apps.docker.networks import Membership, Network

_GO_FILE_TYPES = {
    stat.S_IFDIR: 1 << 31,
    stat.S_IFLNK: 1 << 27,
    stat.S_IFBLK: 1 << 26,
    stat.S_IFCHR: 1 << 26 | 1 << 21,
    stat.S_IFIFO: 1 << 25,
    stat.S_IFSOCK: 1 << 24,
}
_GO_MODE_BITS = {stat.S_ISUID: 1 << 23, stat.S_ISGID: 1 << 22, stat.S_ISVTX: 1 << 20}
"""Both tables give the bits of Go's ``os.FileMode``."""


def format_time(seconds: float | None) -> str:
    """Return a time in RFC 3339 with nanoseconds, or Go's zero time for None."""
    if seconds is None:
        return "0001-01-01T00:00:00Z"
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S.%f000Z")


def summarize_image(image: Image, names: Sequence[str]) -> dict[str, Any]:
    repositories = {name.rpartition("@" if "@" in name else ":")[0] for name in names}
    return {
        "Id": image.id,
        "RepoTags": [name for name in names if "@" not in name],
        "RepoDigests": [f"{name}@sha256:{image.digest}" for name in sorted(repositories)],
        "Created": 0,
        "Size": image.size,
        "VirtualSize": image.size,
    }


def describe_image(image: Image, names: Sequence[str]) -> dict[str, Any]:
    return {
        **summarize_image(image, names),
        "Created": format_time(None),
        "Architecture": image.architecture,
        "Os": "linux",
        "Config": {
            "Env": format_env(image.env),
            "User": image.user,
            "WorkingDir": image.cwd,
            "Entrypoint": image.entrypoint or None,
            "Cmd": image.cmd or None,
            "StopSignal": image.stop_signal,
        },
    }


def describe_network(network: Network, members: Sequence[Container]) -> dict[str, Any]:
    config = network.config
    return {
        "Id": network.id,
        "Name": network.name,
        "Created": format_time(network.created_at),
        "Scope": "local",
        "Driver": config.driver or "bridge",
        "EnableIPv6": False,
        "IPAM": {"Driver": "default", "Options": None, "Config": []},
        "Internal": config.internal,
        "Attachable": config.attachable,
        "Containers": {container.id: {"Name": container.name} for container in members},
        "Options": {},
        "Labels": config.labels,
    }


def _describe_endpoints(membership: Membership) -> dict[str, Any]:
    # There is no address at which the client could reach a container.
    return {
        each.network.name: {
            "NetworkID": each.network.id,
            "Aliases": each.aliases or None,
            "IPAddress": "",
        }
        for each in membership.attachments
    }


def summarize_container(container: Container, membership: Membership) -> dict[str, Any]:
    status = container.status
    texts = {Status.RUNNING: "Up", Status.EXITED: f"Exited ({container.exit_code})"}
    return {
        "Id": container.id,
        "Names": [f"/{container.name}"],
        "Image": container.config.image,
        "ImageID": container.image.id,
        "Command": " ".join(container.config.argv),
        "Created": int(container.created_at),
        "Labels": container.config.labels,
        "State": status,
        "Status": texts.get(status, status.capitalize()),
        "Ports": [
            {"IP": address, "PrivatePort": port, "PublicPort": host_port, "Type": "tcp"}
            for port, address, host_port in (each.published for each in container.publishers)
        ],
        "HostConfig": {"NetworkMode": membership.mode},
        "NetworkSettings": {"Networks": _describe_endpoints(membership)},
        "Mounts": [],
    }


def describe_container(container: Container, membership: Membership) -> dict[str, Any]:
    ports: dict[str, list[dict[str, str]]] = {}
    for port, address, host_port in (each.published for each in container.publishers):
        ports.setdefault(f"{port}/tcp", []).append({"HostIp": address, "HostPort": str(host_port)})

    loss = container.workspace.loss
    return {
        "Id": container.id,
        "Name": f"/{container.name}",
        "Created": format_time(container.created_at),
        "Path": container.config.argv[0],
        "Args": container.config.argv[1:],
        "Image": container.image.id,
        "Platform": "linux",
        "RestartCount": 0,
        "Config": {**msgspec.to_builtins(container.config), "Hostname": HOSTNAME},
        "HostConfig": {
            **msgspec.to_builtins(container.host),
            "NetworkMode": membership.mode,
            "LogConfig": {"Type": "json-file", "Config": {}},
        },
        "NetworkSettings": {
            "Ports": ports,
            "IPAddress": "",
            "Networks": _describe_endpoints(membership),
        },
        "Mounts": [],
        "State": {
            "Status": container.status,
            "Running": container.status is Status.RUNNING,
            "Paused": False,
            "Restarting": False,
            "Dead": loss is not None,
            "OOMKilled": container.is_out_of_memory,
            "Pid": 0,  # Docker gives a pid of this machine, which some harnesses kill
            "ExitCode": DAEMON_ERROR_EXIT_CODE if loss else container.exit_code,
            "Error": loss.reason if loss else "",
            "StartedAt": format_time(container.started_at),
            "FinishedAt": format_time(container.finished_at),
        },
    }


def describe_exec(execution: Exec) -> dict[str, Any]:
    config = execution.config
    exit_code = execution.exit_code
    return {
        "ID": execution.id,
        "ContainerID": execution.container.id,
        "Running": execution.is_claimed and exit_code is None,
        "ExitCode": exit_code,
        "Pid": execution.process.pid if execution.process else 0,
        "OpenStdin": config.attach_stdin,
        "OpenStdout": config.attach_stdout,
        "OpenStderr": config.attach_stderr,
        "ProcessConfig": {
            "entrypoint": config.cmd[0],
            "arguments": config.cmd[1:],
            "tty": config.tty,
            "user": config.user,
        },
    }


def encode_path_status(status: PathStatus) -> str:
    """Return the value of the header X-Docker-Container-Path-Stat."""
    mode = status.mode & 0o777 | _GO_FILE_TYPES.get(stat.S_IFMT(status.mode), 0)
    mode |= sum(go_bit for bit, go_bit in _GO_MODE_BITS.items() if status.mode & bit)
    document = {
        "name": status.name,
        "size": status.size,
        "mode": mode,
        "mtime": format_time(status.modified_at),
        "linkTarget": status.link_target,
    }
    return base64.b64encode(json.dumps(document).encode()).decode()

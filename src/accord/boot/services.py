"""Define the services that Boot runs on a node: their commands, health checks and start order."""

from __future__ import annotations

import math
import os
import platform
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from accord.boot import uwsgi
from accord.boot.data_dir import LOOPBACK_HOST, DataLayout
from accord.boot.process import ServiceSpec
from accord.config import (
    Settings,
    check_single_machine,
    choose_wildcard_host,
    config_error,
    dump,
    is_loopback,
)
from accord.core.model.errors import AccordError, NoResponse
from accord.core.model.ids import Digest
from accord.ports.clock import Clock
from accord.system.clock import SystemClock
from accord.system.disk import replace_file

if TYPE_CHECKING:
    from accord.ports.judicator import Judicator

SERVICE_NAMES = ("etcd", "mongodb", "judicator", "executor", "gateway")
"""The services that a node can run, as named on the command line."""
HEARTBEAT_TIMEOUT_SECONDS = 15.0
"""An executor without a heartbeat for this long is considered hung."""


def write_configuration(settings: Settings, layout: DataLayout, names: Sequence[str]) -> None:
    """Write each service's settings, as merged from file, environment and options."""
    for name in names:
        text = dump(settings, has_secrets=name not in ("gateway", "proxy", "executor"))
        replace_file(layout.config_file(name), text.encode())


def executor_name(settings: Settings) -> str:
    return settings.executor.name or platform.node()


def service_environment(
    environ: Mapping[str, str] = os.environ, *, uses_bucket: bool = False
) -> dict[str, str]:
    """Return the environment without ``ACCORD_*`` variables: settings, which are already merged, and user
    tokens.

    Only a process that ``uses_bucket`` gets the ``AWS_*`` variables, which may hold the bucket's key.

    DNS lookups time out after two seconds instead of ten or more, so that a dead judicator does not delay
    requests to the others.
    """
    dns_options = {"RES_OPTIONS": "timeout:1 attempts:2"}
    hidden = ("ACCORD_",) if uses_bucket else ("ACCORD_", "AWS_")
    return dns_options | {k: v for k, v in environ.items() if not k.startswith(hidden)}


def serve_command(name: str, layout: DataLayout) -> tuple[str, ...]:
    config = str(layout.config_file(name))
    return (sys.executable, "-m", "accord", "serve", name, "--config", config)


def start_detached(argv: Sequence[str], cwd: Path, output_path: Path) -> subprocess.Popen[bytes]:
    """Start a Boot process that outlives its caller, with its output redirected to a file."""
    output_path.touch(0o600)
    with output_path.open("wb") as output:
        return subprocess.Popen(
            argv,
            env=service_environment(uses_bucket=True),
            cwd=cwd,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
            umask=0o077,
        )


def judicator_service(
    layout: DataLayout, client: Callable[[], Judicator], depends_on: tuple[str, ...] = ()
) -> ServiceSpec:
    """Return the judicator service. ``client`` returns a client of this judicator only."""
    return ServiceSpec(
        name="judicator",
        argv=serve_command("judicator", layout),
        env=service_environment(uses_bucket=True),
        cwd=layout.run_dir,
        ready=lambda: _ping_succeeds(client()),
        healthy=lambda: _responds_to_ping(client()),
        depends_on=depends_on,
    )


def _ping_succeeds(judicator: Judicator) -> bool:
    try:
        judicator.ping()
    except AccordError:
        return False
    return True


def _responds_to_ping(judicator: Judicator) -> bool:
    """Return whether the judicator responds at all. A restart would not help if its store is down."""
    try:
        judicator.ping()
    except NoResponse:
        return False
    except AccordError:
        return True
    return True


def responds_without_store(judicator: Judicator) -> bool:
    """Return whether the judicator responds to a call that needs no store. Others may block on a failover."""
    try:
        judicator.blob_size(Digest(""))  # an invalid digest is rejected without reading the store
    except NoResponse:
        return False
    except AccordError:
        return True
    return True


def write_heartbeat(path: Path, *, is_cut_off: bool) -> None:
    """Touch an executor's heartbeat file.

    Its size is 1 if the executor cannot reach a judicator. Setting that size needs no free space.
    """
    path.touch()
    os.truncate(path, int(is_cut_off))


class HeartbeatMonitor:
    """Watches a heartbeat file. Only changes of its mtime count, so wall clock jumps do not matter."""

    def __init__(self, path: Path, clock: Clock) -> None:
        self._path = path
        self._clock = clock
        self._last_mtime = -1
        self._changed_at = 0.0

    def is_alive(self) -> bool:
        """Return whether the mtime was seen to change within the heartbeat timeout."""
        try:
            mtime = self._path.stat().st_mtime_ns
        except FileNotFoundError:
            return False
        now = self._clock.monotonic()
        if mtime != self._last_mtime:
            self._last_mtime = mtime
            self._changed_at = now
        return now - self._changed_at < HEARTBEAT_TIMEOUT_SECONDS


def executor_service(settings: Settings, layout: DataLayout) -> ServiceSpec:
    """Return the executor service. It starts its heartbeat, and is ready, once a judicator knows it."""
    heartbeat = layout.heartbeat_file("executor")
    return ServiceSpec(
        name="executor",
        argv=serve_command("executor", layout),
        env=service_environment(),
        cwd=layout.run_dir,
        ready=heartbeat.exists,
        healthy=HeartbeatMonitor(heartbeat, SystemClock()).is_alive,
        prepare=lambda: heartbeat.unlink(missing_ok=True),
        stop_timeout=settings.executor.drain + 15.0,
        urgent_signal=signal.SIGINT,  # it then does not wait for busy workspaces
    )


_replace = msgspec.structs.replace

SERVICES_BY_ROLE = {
    "judicator": ("etcd", "mongodb", "judicator"),
    "executor": ("executor",),
    "gateway": ("gateway",),
}
"""The services of each node role, in start order."""


def embedded_services(
    settings: Settings, layout: DataLayout, judicator: Callable[[], Judicator]
) -> list[ServiceSpec]:
    """Return the judicator, executor and gateway services in start order. Raises Invalid for bad settings."""
    check_single_machine(settings)
    # No service waits for the judicator. It is the first to be ready, and calls to it are retried.
    executors = [executor_service(settings, layout)] if settings.executor.embedded else []
    return [judicator_service(layout, judicator), *executors, *_gateway_services(settings, layout)]


def _gateway_services(settings: Settings, layout: DataLayout) -> list[ServiceSpec]:
    gateway_spec = uwsgi.gateway_service(settings.gateway, layout, service_environment())
    has_proxy = settings.gateway.uses_proxy
    return (
        [gateway_spec, uwsgi.proxy_service(settings.gateway, layout, service_environment())]
        if has_proxy
        else [gateway_spec]
    )


def with_node_defaults(settings: Settings) -> Settings:
    """Fill in the settings that derive from the node's name and host. Raises Invalid for an unknown role.

    >>> from accord.config import NodeSettings
    >>> node = with_node_defaults(Settings(node=NodeSettings(role="judicator", name="a", host="10.0.0.1")))
    >>> node.judicator.name, node.judicator.host, node.executor.name
    ('a', '0.0.0.0', 'a')
    """
    node = settings.node
    if node.role not in SERVICES_BY_ROLE:
        roles = ", ".join(SERVICES_BY_ROLE)
        raise config_error(f"node.role must be one of {roles}.")
    name = node.name or platform.node()
    host = node.host or platform.node()
    judicator = settings.judicator
    # Do not bind to the host name: /etc/hosts often maps it to a loopback address.
    wildcard = choose_wildcard_host(node.host)
    default_host = LOOPBACK_HOST if is_loopback(host) else wildcard
    return _replace(
        settings,
        node=_replace(node, name=name, host=host),
        judicator=_replace(judicator, name=name, host=judicator.host or default_host),
        executor=_replace(settings.executor, name=name),
    )


def node_services(
    settings: Settings, layout: DataLayout, judicator: Callable[[], Judicator]
) -> list[ServiceSpec]:
    """Return this node's services in start order."""
    role = settings.node.role
    if role == "executor":
        # Reports can fail because of a certificate that has expired or was revoked, or a server that is
        # down.
        executor = _replace(executor_service(settings, layout), failure_action="report_failed")
        return [_without_stall_timeout(executor)]
    if role == "gateway":
        return _gateway_services(settings, layout)
    judicator_spec = judicator_service(layout, judicator, depends_on=("mongodb",))
    return [
        _database_service("etcd", layout, lambda: _is_database_ready("etcd", settings)),
        _database_service(
            "mongodb", layout, lambda: _is_database_ready("mongodb", settings), "etcd"
        ),
        _without_stall_timeout(
            _replace(judicator_spec, healthy=lambda: responds_without_store(judicator()))
        ),
    ]


def _database_service(
    name: str, layout: DataLayout, ready: Callable[[], bool], *depends_on: str
) -> ServiceSpec:
    """Return a service that wraps etcd or mongod and does its own liveness checks."""
    service = ServiceSpec(
        name=name,
        argv=serve_command(name, layout),
        env=service_environment(),
        cwd=layout.run_dir,
        ready=ready,
        depends_on=depends_on,
        stop_timeout=30.0,
    )
    return _without_stall_timeout(service)


def _without_stall_timeout(service: ServiceSpec) -> ServiceSpec:
    """Return the service without a startup timeout, because it may have to wait for other nodes."""
    return _replace(service, stall_timeout=math.inf)


def _is_database_ready(name: str, settings: Settings) -> bool:
    # These are imported lazily, because ``accord up`` needs neither. Both are imported at once, because
    # threads that import the same packages in different orders can fail.
    from accord.boot import etcd, mongodb

    return etcd.is_ready(settings) if name == "etcd" else mongodb.is_ready(settings)

"""The gateway service: uWSGI with gevent.

Reasons for the less obvious options:

- Without ``lazy-apps``, a worker sometimes accepts a connection and never responds.
- uWSGI applies the gevent patch after loading the application, so the application patches itself.
- ``need-app`` makes uWSGI exit if the application fails to load.
- The default buffer size silently drops long URLs.
- A graceful stop has no signal of its own, so ``hook-master-start`` gives it one.
- By default, it logs two lines for each client that disconnects early, with the whole URL.
"""

from __future__ import annotations

import errno
import os
import shutil
import socket
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from accord.boot.data_dir import DataLayout
from accord.boot.process import DRAIN_SIGNAL, ServiceSpec
from accord.config import (
    GatewaySettings,
    debug_service_settings,
    format_address,
    local_connect_host,
)
from accord.rpc.sockets import dial
from accord.tls.credentials import GATEWAY_SOCKET_NAME

WSGI_APPLICATION = "accord.entrypoints.gateway:application()"
CONFIG_ENV_VAR = "ACCORD_CONFIG"
"""The environment variable that passes the path of the settings file to the application."""
INI_FILE_NAME = "gateway.ini"
RELOAD_FILE_NAME = "gateway.reload"
"""Touching this file, beside the ini, replaces the workers without losing a request."""
STOPPING_FILE_NAME = "gateway.stopping"
"""This file, beside the ini, has the size 1 during a planned stop. Setting that needs no free space."""
METRICS_DIR_NAME = "gateway.metrics"
"""Each worker writes its metrics here, so that any worker can report the totals."""
_CHUNK_HEADROOM_BYTES = 1 << 20
"""The bytes that are added to the body limit, so that the application, not uWSGI, rejects an
oversized single chunk.
"""
LAUNCH_ARGS = ("-c", "import sys, pyuwsgi; pyuwsgi.run(sys.argv[1:])")


def listen_addresses(host: str, port: int) -> list[str]:
    """Return the addresses to listen on. ``localhost`` means IPv4 and IPv6, if the machine has both.

    >>> listen_addresses("::1", 7000)
    ['[::1]:7000']
    """
    return [format_address(listen_host, port) for listen_host in expand_host(host)]


def expand_host(host: str) -> list[str]:
    """Expand ``localhost`` to the available loopback addresses. Other hosts are unchanged."""
    if host != "localhost":
        return [host]
    return ["127.0.0.1", "::1"] if is_port_free("::1", 0) else ["127.0.0.1"]


def gateway_url(settings: GatewaySettings) -> str:
    return f"http://{format_address(local_connect_host(settings.host), settings.port)}"


def debug_url(settings: GatewaySettings) -> str:
    """Return the URL of the debug service, or an empty string if it is disabled or its port is in use."""
    debug = debug_service_settings(settings)
    if debug is None or not all(is_port_free(host, debug.port) for host in expand_host(debug.host)):
        return ""
    return gateway_url(debug)


def render_ini(settings: GatewaySettings, *, debug: bool = False) -> str:
    """Return uWSGI's configuration. It contains no paths, because uWSGI would expand ``%`` and ``$(…)``."""
    listeners = [
        None if settings.uses_proxy else settings,
        debug_service_settings(settings) if debug else None,
    ]
    sockets = [
        socket
        for listener in listeners
        if listener
        for socket in listen_addresses(listener.host, listener.port)
    ]
    proxy_socket_lines = [f"http-socket = {GATEWAY_SOCKET_NAME}"] if settings.uses_proxy else []

    # The spare ones keep accepting, so that a request beyond the limit gets a response.
    greenlets = settings.max_open_requests + 2 * settings.concurrency
    lines = [
        "[uwsgi]",
        "master = true",
        "single-interpreter = true",
        *(f"http-socket = {socket}" for socket in sockets),
        *proxy_socket_lines,
        f"listen = {_listen_backlog()}",
        f"processes = {settings.process_count}",
        f"gevent = {greenlets}",
        "gevent-monkey-patch = true",
        "lazy-apps = true",
        "need-app = true",
        f"module = {WSGI_APPLICATION}",
        "die-on-term = true",
        f"hook-master-start = unix_signal:{DRAIN_SIGNAL:d} gracefully_kill_them_all",
        "no-orphans = true",
        "buffer-size = 65535",
        f"chunked-input-limit = {settings.max_body_bytes + _CHUNK_HEADROOM_BYTES}",
        "disable-logging = true",
        "ignore-sigpipe = true",
        "ignore-write-errors = true",
        "disable-write-exception = true",
        "add-header = Connection: close",
        "worker-reload-mercy = 5",
        f"touch-chain-reload = {RELOAD_FILE_NAME}",
    ]
    return "\n".join(lines) + "\n"


def _listen_backlog(preferred: int = 4096) -> int:
    """Return the listen backlog. uWSGI refuses to start if it exceeds the kernel's limit."""
    somaxconn = int(Path("/proc/sys/net/core/somaxconn").read_text(encoding="ascii"))
    return min(preferred, somaxconn)


def gateway_service(
    settings: GatewaySettings,
    layout: DataLayout,
    env: Mapping[str, str],
) -> ServiceSpec:
    """Return the gateway service. Its uWSGI configuration is written to the run directory."""
    run_dir = layout.run_dir
    config = layout.config_file("gateway")

    def prepare() -> None:
        # Checked before each start: a debug port that is now in use must not keep the gateway down.
        text = render_ini(settings, debug=bool(debug_url(settings)))
        (run_dir / INI_FILE_NAME).write_text(text, encoding="ascii")
        (run_dir / RELOAD_FILE_NAME).touch()
        (run_dir / STOPPING_FILE_NAME).write_bytes(b"")
        shutil.rmtree(run_dir / METRICS_DIR_NAME, ignore_errors=True)  # counters restart from 0
        (run_dir / METRICS_DIR_NAME).mkdir(mode=0o700)

    unix_socket = run_dir / GATEWAY_SOCKET_NAME if settings.uses_proxy else None
    # When uWSGI re-executes itself, it must find both its own module and ours.
    python_path = os.pathsep.join(p for p in sys.path if p)
    return ServiceSpec(
        name="gateway",
        argv=(sys.executable, "-m", "accord", "serve", "gateway", "--config", str(config)),
        env={
            **env,
            CONFIG_ENV_VAR: str(config),
            "PYTHONPATH": python_path,
            "PROMETHEUS_MULTIPROC_DIR": str(run_dir / METRICS_DIR_NAME),
        },
        cwd=run_dir,
        ready=lambda: is_responding(settings, unix_socket=unix_socket),
        healthy=lambda: is_responding(settings, "/static/icon.svg", unix_socket=unix_socket),
        prepare=prepare,
        stop_timeout=12.0,
        # A proxy stops before the gateway, and has then finished the requests.
        drain_timeout=0.0 if settings.uses_proxy else settings.drain,
        before_drain=partial(_announce_stop, run_dir),
    )


def proxy_service(
    settings: GatewaySettings, layout: DataLayout, env: Mapping[str, str]
) -> ServiceSpec:
    """Return the proxy service, which accepts connections for the gateway (``gateway.proxy``)."""
    config = str(layout.config_file("gateway"))
    return ServiceSpec(
        name="proxy",
        argv=(sys.executable, "-m", "accord", "serve", "proxy", "--config", config),
        env=env,
        cwd=layout.run_dir,
        ready=lambda: is_responding(settings),
        depends_on=("gateway",),
        drain_timeout=settings.shutdown_delay + settings.drain,
        before_drain=partial(_announce_stop, layout.run_dir),
    )


def _announce_stop(run_dir: Path) -> None:
    with suppress(OSError):  # the requests are finished all the same
        os.truncate(run_dir / STOPPING_FILE_NAME, 1)


def is_responding(
    settings: GatewaySettings,
    path: str = "/api/v1/live",
    timeout: float = 5.0,
    unix_socket: Path | None = None,
) -> bool:
    """Return whether the gateway sends any HTTP response, regardless of the judicators' state.

    Pass ``unix_socket`` to bypass the proxy.
    """
    # urllib3 is slow to import, and the services import this module too. Importing a submodule first
    # can fail while another thread imports the package.
    import urllib3

    host = local_connect_host(settings.host)
    connection = urllib3.connection.HTTPConnection(host, settings.port, timeout=timeout)
    try:
        if unix_socket:
            connection.sock = dial(str(unix_socket), timeout)
        connection.request("GET", path, preload_content=False)
        with connection.getresponse() as response:
            return response.status > 0
    except (OSError, urllib3.exceptions.HTTPError, urllib3.connection.HTTPException):
        return False
    finally:
        connection.close()


def check_can_bind(host: str, port: int) -> None:
    """Raise OSError if the address cannot be bound."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as servers do
        try:
            probe.bind((host, port))
        except OverflowError as error:
            raise OSError(errno.EINVAL, "there is no such port") from error


def is_port_free(host: str, port: int) -> bool:
    try:
        check_can_bind(host, port)
    except OSError:
        return False
    return True

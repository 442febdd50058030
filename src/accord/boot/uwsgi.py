"""The gateway's service: uWSGI with gevent.

Each option has a reason that was seen: without ``lazy-apps`` a worker sometimes accepts and never answers;
the patch of ``gevent`` comes after the application is loaded, so that patches by itself; ``need-app`` makes
a broken application end; the default buffer drops longer URLs silently.
"""

from __future__ import annotations

import errno
import http.client
import os
import shutil
import socket
import sys
from collections.abc import Mapping
from pathlib import Path

from accord.boot.data_dir import Layout
from accord.boot.process import Service
from accord.config import GatewaySettings, address, debug_service, reachable
from accord.rpc.sockets import dial
from accord.tls.credentials import SOCKET

APPLICATION = "accord.entrypoints.gateway:application()"
CONFIG = "ACCORD_CONFIG"
"""In uWSGI's environment: the settings file that the application reads."""
RELOAD = "gateway.reload"
"""Touching this file, beside the ini, replaces the workers without losing a request."""
COUNTS = "gateway.metrics"
"""The folder in which each worker counts what it answers, so that any of them can tell of all."""
_LARGEST_CHUNK = 1 << 20
"""Beyond what is allowed, so that a body sent in one chunk is refused by the application."""
_ROOM = 2
"""Places for each connection that is kept: while the others are taken, ``gateway.http.slow_clients`` ends
some."""
RUN = ("-c", "import sys, pyuwsgi; pyuwsgi.run(sys.argv[1:])")


def addresses(host: str, port: int) -> list[str]:
    """Return the addresses to listen on. ``localhost`` means IPv4 and IPv6, if the machine has both.

    >>> addresses("::1", 7000)
    ['[::1]:7000']
    """
    return [address(one, port) for one in hosts(host)]


def hosts(host: str) -> list[str]:
    """Return the hosts that a host stands for."""
    if host != "localhost":
        return [host]
    return ["127.0.0.1", "::1"] if is_free("::1", 0) else ["127.0.0.1"]


def url(settings: GatewaySettings) -> str:
    return f"http://{address(reachable(settings.host), settings.port)}"


def debug_url(settings: GatewaySettings) -> str:
    """Return the URL of the debug service; empty if it is off, or something else has its port."""
    debug = debug_service(settings)
    if debug is None or not all(is_free(host, debug.port) for host in hosts(debug.host)):
        return ""
    return url(debug)


def ini(settings: GatewaySettings, *, debug: bool = False) -> str:
    """Return uWSGI's configuration. It holds no path, since uWSGI would expand ``%`` and ``$(…)``."""
    served = [None if settings.fronted else settings, debug_service(settings) if debug else None]
    sockets = [socket for one in served if one for socket in addresses(one.host, one.port)]
    behind = [f"http-socket = {SOCKET}"] if settings.fronted else []
    lines = [
        "[uwsgi]",
        "master = true",
        "single-interpreter = true",
        *(f"http-socket = {socket}" for socket in sockets),
        *behind,
        f"listen = {_backlog()}",
        f"processes = {settings.processes}",
        f"gevent = {settings.concurrency * _ROOM + settings.held}",
        "gevent-monkey-patch = true",
        "lazy-apps = true",
        "need-app = true",
        f"module = {APPLICATION}",
        "die-on-term = true",
        "no-orphans = true",
        "buffer-size = 65535",
        f"chunked-input-limit = {settings.largest_body + _LARGEST_CHUNK}",
        "disable-logging = true",
        "add-header = Connection: close",
        "worker-reload-mercy = 5",
        f"touch-chain-reload = {RELOAD}",
    ]
    return "\n".join(lines) + "\n"


def _backlog(wanted: int = 1024) -> int:
    """Return the connections that may wait; uWSGI does not start with more than the kernel allows."""
    allowed = int(Path("/proc/sys/net/core/somaxconn").read_text(encoding="ascii"))
    return min(wanted, allowed)


def service(
    settings: GatewaySettings, layout: Layout, env: Mapping[str, str], needs: tuple[str, ...]
) -> Service:
    """Return the gateway under uWSGI, configured by files in the folder ``run``."""
    run, config = layout.run, layout.config("gateway")

    def prepare() -> None:
        # looked at before each start: whoever has taken its port meanwhile must not keep the site down
        text = ini(settings, debug=bool(debug_url(settings)))
        (run / "gateway.ini").write_text(text, encoding="ascii")
        (run / RELOAD).touch()
        shutil.rmtree(run / COUNTS, ignore_errors=True)  # counters begin at 0 with the service
        (run / COUNTS).mkdir(mode=0o700)

    behind = run / SOCKET if settings.fronted else None
    # where uWSGI runs itself anew it must find its own module and ours
    path = os.pathsep.join(p for p in sys.path if p)
    return Service(
        name="gateway",
        argv=(sys.executable, "-m", "accord", "serve", "gateway", "--config", str(config)),
        env={
            **env,
            CONFIG: str(config),
            "PYTHONPATH": path,
            "PROMETHEUS_MULTIPROC_DIR": str(run / COUNTS),
        },
        cwd=run,
        ready=lambda: answers(settings, behind=behind),
        healthy=lambda: answers(settings, "/static/icon.svg", behind=behind),
        prepare=prepare,
        needs=needs,
        stop_timeout=12.0,
    )


def front(settings: GatewaySettings, layout: Layout, env: Mapping[str, str]) -> Service:
    """Return the process that takes the gateway's connections (``gateway.proxy``)."""
    config = str(layout.config("gateway"))
    return Service(
        name="front",
        argv=(sys.executable, "-m", "accord", "serve", "front", "--config", config),
        env=env,
        cwd=layout.run,
        ready=lambda: answers(settings),
        needs=("gateway",),
    )


class _Behind(http.client.HTTPConnection):
    """A connection to the gateway's own socket."""

    def __init__(self, path: Path, timeout: float) -> None:
        super().__init__("localhost", timeout=timeout)
        self._path = path
        self._patience = timeout

    def connect(self) -> None:
        self.sock = dial(str(self._path), self._patience)


def answers(
    settings: GatewaySettings,
    path: str = "/api/v1/health",
    timeout: float = 5.0,
    behind: Path | None = None,
) -> bool:
    """Return whether the gateway answers HTTP at all; the judicators do not matter here. ``behind`` is its
    own socket, if another process takes its connections.
    """
    connection = (
        _Behind(behind, timeout)
        if behind
        else http.client.HTTPConnection(reachable(settings.host), settings.port, timeout=timeout)
    )
    try:
        connection.request("GET", path)
        return connection.getresponse().status > 0
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()


def try_port(host: str, port: int) -> None:
    """Raise OSError where nothing can listen there."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as servers do
        try:
            probe.bind((host, port))
        except OverflowError as error:
            raise OSError(errno.EINVAL, "there is no such port") from error


def is_free(host: str, port: int) -> bool:
    try:
        try_port(host, port)
    except OSError:
        return False
    return True

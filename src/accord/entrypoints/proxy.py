"""Entry point of the proxy in front of the gateway."""

import gevent

from accord.apps.compat.proxy_paths import SANDBOXFUSION_PATHS
from accord.boot import uwsgi
from accord.boot.process import DRAIN_SIGNAL
from accord.config import Settings
from accord.gateway.proxy.server import Proxy

APP_RETRIED_PATHS: list[tuple[bytes, ...]] = [
    SANDBOXFUSION_PATHS,
]
"""For each app, the paths whose POST requests the proxy holds and retries."""


def run(settings: Settings) -> None:
    """Serve until Boot has the proxy drain. Raises OSError if the certificate cannot be used."""
    retried_paths = [path for paths in APP_RETRIED_PATHS for path in paths]
    proxy = Proxy(settings, retried_paths)
    gevent.signal_handler(DRAIN_SIGNAL, proxy.request_stop)
    proxy.serve(uwsgi.expand_host(settings.gateway.host))

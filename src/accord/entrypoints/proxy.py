"""The proxy in front of the gateway."""

from accord.apps.compat.proxy_paths import SANDBOXFUSION_PATHS
from accord.boot import uwsgi
from accord.config import Settings
from accord.gateway.proxy import Front

APPS: list[tuple[bytes, ...]] = [
    SANDBOXFUSION_PATHS,
]
"""For each app, the paths whose POST requests the proxy holds and retries."""


def run(settings: Settings) -> None:
    """Serve for ever. Raises OSError if the certificate cannot be used."""
    retried_paths = [path for paths in APPS for path in paths]
    Front(settings, retried_paths).serve(uwsgi.hosts(settings.gateway.host))

"""Count what a process does, and let Prometheus read it. ``metrics.catalog`` describes each metric."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

from accord.clock import SystemClock
from accord.core.model.user import Token
from accord.metrics.catalog import Sample


@contextmanager
def readable(
    read: Callable[[], Iterable[Sample]], host: str, port: int, ask: Callable[[str], Token | None]
) -> Iterator[None]:
    """Let Prometheus read the samples while the context lasts; with the port 0 nobody can read them."""
    if not port:
        yield
        return
    from accord.metrics.endpoint import Endpoint

    endpoint = Endpoint(read, host, port, ask, SystemClock())
    endpoint.start()
    try:
        yield
    finally:
        endpoint.stop()

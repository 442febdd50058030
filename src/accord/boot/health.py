"""Check a running node from outside: for ``accord node status`` and ``accord cluster status``."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import closing, suppress
from functools import partial
from operator import methodcaller
from typing import Any

from accord.boot import services
from accord.boot.data_dir import DataLayout
from accord.boot.process import ServiceSpec
from accord.config import Settings, local_judicator_address
from accord.core.model.errors import AccordError
from accord.core.model.health import is_outage
from accord.ports.judicator import Judicator
from accord.rpc.discovery import connect_local, connect_to
from accord.system import disk
from accord.system.clock import SystemClock, call_in_thread, map_with_timeout

CHECK_TIMEOUT_SECONDS = 3.0
"""The timeout of a health check. It is longer than a judicator needs to report an outage, and short
enough for a command to end in 5 s.
"""
MAX_HEARTBEAT_AGE_SECONDS = 10.0
_SUSPICION_SECONDS = 0.2
"""A readiness check that takes longer than this may be waiting for other nodes."""


def ask_judicator[T](
    settings: Settings, call: Callable[[Judicator], T], *addresses: str
) -> T | None:
    """Call one of these judicators, by default the node's own. Return None if that fails."""
    addresses = addresses or (local_judicator_address(settings),)
    client = connect_to(settings, *addresses, response_timeout=CHECK_TIMEOUT_SECONDS)
    with closing(client), suppress(AccordError):
        return call(client)
    return None


def find_node_faults(settings: Settings, layout: DataLayout) -> dict[str, str]:
    """Return what is wrong with each of the node's services that cannot work, such as "does not respond"."""
    build = services.node_services if settings.node.role else services.embedded_services
    with closing(connect_local(settings, response_timeout=CHECK_TIMEOUT_SECONDS)) as judicator:
        specs = build(settings, layout, lambda: judicator)
        faults = map_with_timeout(
            partial(_find_fault, settings, layout), specs, CHECK_TIMEOUT_SECONDS
        )
    return {
        spec.name: fault or "does not respond"
        for spec, fault in zip(specs, faults, strict=True)
        if fault != ""
    }


def _find_fault(settings: Settings, layout: DataLayout, service: ServiceSpec) -> str:
    ready = call_in_thread(service.ready)
    if not wait([ready], _SUSPICION_SECONDS).done:
        outage = call_in_thread(partial(_find_outage, settings, service.name))
        checks: list[Future[Any]] = [ready, outage]
        wait(checks, return_when=FIRST_COMPLETED)
        if not ready.done() and outage.result():
            return outage.result()
    if not ready.result():
        return "is not ready"

    if service.name != "executor":
        return ""

    try:
        heartbeat = layout.heartbeat_file(service.name).stat()
    except FileNotFoundError:  # the service has just been restarted
        return "is not ready"
    if SystemClock().now() - heartbeat.st_mtime > MAX_HEARTBEAT_AGE_SECONDS:
        return "does not respond"
    # The size carries this flag because an executor can set it even on a full disk.
    if heartbeat.st_size:
        return "cannot reach a judicator"
    return "" if disk.measure(layout.root / "executor").has_room_for_runs else "has a full disk"


def _find_outage(settings: Settings, service: str) -> str:
    """Return a description of the outage elsewhere that blocks a running service, or an empty
    string.

    During such an outage, the service's readiness check hangs although the service itself works.
    """
    if service == "etcd":
        from accord.boot import etcd  # imported lazily, because ``accord up`` does not need it

        return "has no majority" if etcd.lacks_leader(settings) else ""
    if service == "judicator":
        problems = ask_judicator(settings, methodcaller("problems")) or ()
        return "waits for its database" if is_outage(problems) else ""
    return ""

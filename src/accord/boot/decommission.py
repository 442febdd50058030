"""Take a node out of its cluster for good, or have it go on alone.

Any process of the machine may ask for it, and again if it broke off.
"""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from accord.boot import pidfile
from accord.boot.data_dir import Layout
from accord.config import Settings
from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.ports.clock import Clock

STOP = 60.0
"""Seconds for a service to stop."""


@contextmanager
def left(settings: Settings, layout: Layout) -> Iterator[None]:
    """Have the node deregistered; within, it is to be stopped, since it serves no more.

    Raises Invalid where it is the only judicator, Unavailable where fewer than a majority of the others
    work; the node then goes on.
    """
    if settings.node.role != "judicator":
        yield
        return
    from accord.boot import etcd
    from accord.boot.mongodb import decommission as mongodb

    lock = layout.lock("judicator")
    lock.acquire(wait=True)  # so that Boot does not start it again
    try:
        stop_service(layout, "judicator")
        mongodb.leave(settings)
        try:
            etcd.leave(settings)
        except BaseException:
            stop_service(layout, "mongodb")  # Boot starts it again, and it joins again
            raise
        yield
    finally:
        lock.release()


def remove(settings: Settings, name: str) -> None:
    """Remove the dead judicator ``name``. Raises NotFound, Unavailable, Invalid if it is alive."""
    if settings.node.role != "judicator":
        raise Invalid("Only judicators can remove other nodes. Run the command on one of them.")
    from accord.boot import etcd
    from accord.boot.mongodb import decommission as mongodb

    with suppress(NotFound):  # an earlier attempt may have ended between the two
        mongodb.remove(settings, name)
    etcd.remove(settings, name)


def stop_service(layout: Layout, service: str) -> None:
    """Stop a service whose lock is held. Raises Unavailable where it does not end."""
    running = layout.pid_file(service).running()
    if running:
        pidfile.send(running, signal.SIGTERM)
        if not pidfile.wait_gone(running, STOP):
            raise Unavailable(f"{service} (pid {running.pid}) does not stop. See its log.")


PATIENCE = 120.0
"""Seconds for each of the two servers to work again alone."""
_PAUSE = 0.5
_SETTLED = 6.0
"""Seconds after which MongoDB's members know that a primary is gone."""


def go_on_alone(settings: Settings, layout: Layout, clock: Clock) -> None:
    """Make this node's etcd and MongoDB a cluster of one, with all their data.

    Neither does that by itself: a node that cannot reach the others cannot know whether they are gone, so a
    person says so. What only the others had is lost. That is at most what they acknowledged in their last
    moments, since this node is sent everything that a majority has.

    Raises Invalid where it is no judicator, or the cluster has a majority; Unavailable where they do not
    come to work.
    """
    from accord.boot import etcd
    from accord.boot.mongodb import decommission as mongodb

    if settings.node.role != "judicator":
        raise Invalid(
            "Only judicators have the data of the cluster. Run the command on one of them."
        )
    if etcd.ready(settings) and mongodb.has_primary(settings):
        raise Invalid(
            "Most judicators work, so this is not needed. To remove a judicator that has failed, run: accord "
            "leave --dead NAME"
        )
    if not etcd.ready(settings):
        etcd.forget_others(settings)
        stop_service(layout, "etcd")  # Boot starts it again
        _wait(lambda: etcd.ready(settings), clock, layout, "etcd")
    if _lacks(lambda: mongodb.has_primary(settings), clock):
        mongodb.forget_others(settings)
    _wait(lambda: mongodb.has_primary(settings), clock, layout, "mongodb")


def _lacks(there: Callable[[], bool], clock: Clock) -> bool:
    until = clock.monotonic() + _SETTLED
    while there():
        if clock.monotonic() >= until:
            return False
        clock.wait_event(threading.Event(), _PAUSE)
    return True


def _wait(works: Callable[[], bool], clock: Clock, layout: Layout, service: str) -> None:
    until = clock.monotonic() + PATIENCE
    while not works():
        if clock.monotonic() >= until:
            raise Unavailable(f"{service} does not work yet. See {layout.log(service)}.")
        clock.wait_event(threading.Event(), _PAUSE)

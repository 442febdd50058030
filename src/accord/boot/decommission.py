"""Remove a node from its cluster permanently, or recover the cluster from one surviving node.

Any local process may call these functions, and may retry them after an interruption.

Only judicator nodes need these steps, because each runs a member of etcd and of MongoDB.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from accord.boot import pidfile
from accord.boot.data_dir import DataLayout
from accord.boot.startup import read_failure_cause
from accord.config import Settings
from accord.core.model.errors import Invalid, NotFound, Unavailable
from accord.ports.clock import Clock

STOP_TIMEOUT_SECONDS = 60.0


@contextmanager
def leave_cluster(settings: Settings, layout: DataLayout) -> Iterator[None]:
    """Deregister the node. It no longer serves, so stop it inside the ``with`` block.

    Raises Invalid if it is the only judicator, and Unavailable if fewer than a majority of the others are
    healthy. In both cases the node keeps running.
    """
    if settings.node.role != "judicator":
        yield
        return
    from accord.boot import etcd
    from accord.boot.mongodb import decommission as mongodb

    lock = layout.lock("judicator")
    lock.acquire(wait=True)  # so that Boot does not start the service again
    try:
        stop_service(layout, "judicator")
        mongodb.leave(settings)
        try:
            etcd.leave(settings)
        except BaseException:
            stop_service(layout, "mongodb")  # Boot restarts mongod, which then rejoins
            raise
        yield
    finally:
        lock.release()


def remove_dead_judicator(settings: Settings, name: str) -> None:
    """Remove the dead judicator ``name``. Raises NotFound, Unavailable, Invalid if it is alive."""
    if settings.node.role != "judicator":
        raise Invalid("Only judicators can remove other nodes. Run the command on one of them.")
    from accord.boot import etcd
    from accord.boot.mongodb import decommission as mongodb

    with suppress(NotFound):  # an earlier attempt may have stopped between the two removals
        mongodb.remove_dead_member(settings, name)
    etcd.remove_dead_member(settings, name)


def stop_service(layout: DataLayout, service: str) -> None:
    """Send SIGTERM to a service and wait. Boot restarts it unless its lock is held. Raises Unavailable on
    timeout.
    """
    identity = layout.pid_file(service).read_if_alive()
    if identity:
        pidfile.send_signal(identity, signal.SIGTERM)
        if not pidfile.wait_for_exit(identity, STOP_TIMEOUT_SECONDS):
            raise Unavailable(f"{service} (pid {identity.pid}) does not stop. See its log.")


RECOVERY_TIMEOUT_SECONDS = 120.0
"""The timeout of each wait for etcd or MongoDB during a recovery."""
_POLL_SECONDS = 0.5
_PRIMARY_LOSS_DETECTION_SECONDS = 6.0
"""Time that MongoDB's members need to notice that the primary is gone."""


def force_single_node_cluster(settings: Settings, layout: DataLayout, clock: Clock) -> None:
    """Reconfigure this node's etcd and MongoDB as single-member clusters, keeping their data.

    This is never automatic: a node cannot tell a partition from dead peers, so an operator must decide.
    Data that only the other nodes had is lost. That can include acknowledged writes, because the
    majority that acknowledged them need not include this node.

    Raises Invalid if this node is not a judicator or the cluster still has a majority, and Unavailable if
    recovery times out.
    """
    from accord.boot import etcd
    from accord.boot.mongodb import decommission as mongodb

    if settings.node.role != "judicator":
        raise Invalid(
            "Only judicators have the data of the cluster. Run the command on one of them."
        )
    if etcd.is_ready(settings) and mongodb.has_primary(settings):
        raise Invalid(
            "Most judicators work, so this is not needed. To remove a judicator that has failed, run: accord "
            "node leave --dead NAME"
        )
    if not etcd.is_ready(settings):
        etcd.force_single_member(settings)
        stop_service(layout, "etcd")  # Boot starts it again
        _wait_until_ready(lambda: etcd.is_ready(settings), clock, layout, "etcd")
    # On a node that was started without a majority, mongod starts only now that etcd works.
    _wait_until_ready(lambda: mongodb.has_loaded_config(settings), clock, layout, "mongodb")
    if _becomes_false(lambda: mongodb.has_primary(settings), clock):
        mongodb.force_single_member(settings)
    _wait_until_ready(lambda: mongodb.has_primary(settings), clock, layout, "mongodb")


def _becomes_false(condition: Callable[[], bool], clock: Clock) -> bool:
    deadline = clock.monotonic() + _PRIMARY_LOSS_DETECTION_SECONDS
    while condition():
        if clock.monotonic() >= deadline:
            return False
        clock.sleep(_POLL_SECONDS)
    return True


def _wait_until_ready(
    is_ready: Callable[[], bool], clock: Clock, layout: DataLayout, service: str
) -> None:
    deadline = clock.monotonic() + RECOVERY_TIMEOUT_SECONDS
    while not is_ready():
        if clock.monotonic() >= deadline:
            log_file = layout.log_file(service)
            cause = read_failure_cause(log_file) or "it has logged no error"
            raise Unavailable(f"{service} does not work yet: {cause}. Its full log is {log_file}")
        clock.sleep(_POLL_SECONDS)

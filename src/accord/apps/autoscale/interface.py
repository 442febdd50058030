"""The interfaces of autoscaling: its remote calls, and the scalers that start and remove machines."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Protocol

from accord.apps.autoscale.planner import PoolRecord, Pools
from accord.core.model.ids import ExecutorName
from accord.ports.calls import (
    GATEWAYS,
    HIDDEN,
    ThriftService,
    always,
    remote,
    rpc,
)

SERVICE = ThriftService(
    path=Path(__file__).with_name("autoscale.thrift"),
    name="Autoscale",
    response_documents=(PoolRecord, Pools),
)


@remote(SERVICE)
class PoolCalls(Protocol):
    """RPCs for inspecting executor pools and for fixing their size."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def list_pools(self) -> Pools:
        """Return the configured pools, with their recent decisions."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def pin_pool_size(self, name: str, size: int) -> PoolRecord:
        """Pin a pool to ``size`` executors regardless of demand, or unpin it with -1.

        Raises NotFound, or Invalid if ``size`` exceeds the pool's maximum.
        """


class Scaler(Protocol):
    """Starts and removes the machines of one pool, as decided by ``planner``.

    Every method is safe to retry, and returns within about ten seconds without waiting for machines to
    start or stop. All raise Unavailable for a temporary backend failure, and Invalid for a configuration
    error.
    """

    def list_machines(self) -> Sequence[ExecutorName]:
        """Return the executor names of existing and requested machines; "" for each that has no name yet.

        Removed machines are excluded, even while they shut down. Names are never reused.
        """

    def last_error(self) -> str:
        """Return why machines fail to start, as of the last ``list_machines`` call; empty if unknown."""

    def grow(self, total: int) -> None:
        """Ensure that at least ``total`` machines exist or are requested. Never removes any."""

    def remove(self, names: Collection[ExecutorName]) -> None:
        """Stop exactly these machines, ignoring unknown names.

        Their executors get SIGTERM and may finish their current tasks.
        """

    def close(self) -> None:
        """Release resources when the judicator stops. Idempotent.

        Machines that can outlive this host keep running; the others are stopped.
        """

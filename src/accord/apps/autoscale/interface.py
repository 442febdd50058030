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
    """Calls by which administrators inspect and pin pools."""

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def pools(self) -> Pools:
        """Return the pools of executors, with the latest decisions about each; none where none are
        configured.
        """

    @rpc(callers=GATEWAYS, retry=always, visibility=HIDDEN)
    def fix_pool(self, name: str, number: int) -> PoolRecord:
        """Keep a pool at so many executors, whatever is to be done; -1: let it follow the work again.

        NotFound; Invalid for a number beyond the pool's maximum.
        """


class Scaler(Protocol):
    """The machines of one pool. Which are wanted, and which may go, is not its affair (``planner``).

    Every method may be repeated after a failure, whether or not it had done its work, and returns within
    some ten seconds, sooner than its machines have started or ended. All raise Unavailable where what is
    behind it does not answer or cannot do it at the moment, and Invalid where it never will as it is
    configured.
    """

    def machines(self) -> Sequence[ExecutorName]:
        """Return those that are there or were asked for, by the names of their executors; an empty name for
        each that has none yet. One that was removed is not among them, even where it is still ending. No two
        machines ever have the same name.
        """

    def trouble(self) -> str:
        """Return why machines do not start, as ``machines`` last saw it; empty where nothing is known."""

    def grow(self, total: int) -> None:
        """See to it that there are at least so many, counted as ``machines`` does. None is removed by it."""

    def remove(self, names: Collection[ExecutorName]) -> None:
        """End these machines and no others. Those that are not there are passed over. An executor that is
        removed is asked to end (SIGTERM), and may finish what it has.
        """

    def close(self) -> None:
        """The judicator ends: release what is held here. Machines that would outlive this one go on; others
        end with it. May be called twice.
        """

"""The RPC stub that this app's views use to call the judicator."""

from __future__ import annotations

from accord.apps.autoscale.interface import SERVICE, PoolCalls
from accord.apps.autoscale.planner import PoolRecord, Pools
from accord.gateway.http.auth import current_services
from accord.ports.calls import Channel
from accord.rpc.codec import load_service

load_service(SERVICE)  # at import, so that no request waits for it and no two threads race


def pool_client() -> PoolStub:
    """Return a stub with the restrictions of the current request's caller."""
    return PoolStub(current_services().judicator.channel)


class PoolStub(PoolCalls):
    """Passes each call to ``channel``."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def list_pools(self) -> Pools:
        return self._channel.call(PoolCalls.list_pools)

    def pin_pool_size(self, name: str, size: int) -> PoolRecord:
        return self._channel.call(PoolCalls.pin_pool_size, name, size)

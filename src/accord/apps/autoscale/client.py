"""The stub by which the app's views call the judicator."""

from __future__ import annotations

from accord.apps.autoscale.interface import SERVICE, PoolCalls
from accord.apps.autoscale.planner import PoolRecord, Pools
from accord.gateway.http.auth import gateway
from accord.ports.calls import Channel
from accord.rpc.codec import load_service

load_service(SERVICE)  # at import, so that no request waits for it and no two threads race


def pool_client() -> PoolStub:
    """Return a stub with the restrictions of the current request's caller."""
    return PoolStub(gateway().judicator.channel)


class PoolStub(PoolCalls):
    """Passes each call to ``channel``."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def pools(self) -> Pools:
        return self._channel.call(PoolCalls.pools)

    def fix_pool(self, name: str, number: int) -> PoolRecord:
        return self._channel.call(PoolCalls.fix_pool, name, number)

"""What workspaces add to the judicator."""

from __future__ import annotations

import functools
from collections.abc import Mapping

from accord.apps.workspaces.judicator.grants import EndLostAccess, GrantHandler
from accord.apps.workspaces.judicator.handler import (
    REFERENCE_READERS,
    DeleteExpired,
    WorkspaceHandler,
    list_storage_kinds,
)
from accord.apps.workspaces.judicator.refusals import describe_refusals
from accord.apps.workspaces.judicator.relay import Relay
from accord.apps.workspaces.judicator.snapshots import SweepSnapshots
from accord.apps.workspaces.protocol import Host
from accord.config import Settings
from accord.core.model.ids import ExecutorName, UserName
from accord.core.scheduling.matching import is_in_pool
from accord.judicator.extension import JudicatorExtension, Kernel
from accord.ports.calls import Channel
from accord.rpc.discovery import connect_to

_MAX_CHARGED_SECONDS = 10.0
"""The longest gap between an executor's polls for which its workspaces count toward users' usage.

After a longer gap, the executor has been polling another judicator, which counted that time.
"""


def extend(settings: Settings, kernel: Kernel) -> JudicatorExtension:
    """Return what the judicator needs to manage workspaces."""
    context = kernel.context
    store = kernel.context.store

    @functools.lru_cache(maxsize=16)
    def connect(address: str) -> Channel:
        return connect_to(settings, address, response_timeout=2.0, max_idle=64).channel

    def list_peers() -> Mapping[str, Channel]:
        return {address: connect(address) for address in kernel.list_peer_addresses()}

    charged_at: dict[str, float] = {}

    def charge_fair_share(host: Host) -> None:
        now = context.clock.monotonic()
        seconds = min(now - charged_at.get(host.name, now), _MAX_CHARGED_SECONDS)
        charged_at[host.name] = now
        if executor := context.executors.get(ExecutorName(host.name)):
            assignments = context.pools.read_cached()
            for user, memory in host.memory_by_user.items():
                if not is_in_pool(executor, assignments.find_pool(UserName(user))):
                    continue  # an executor must not lower a user's share of another pool
                slots = executor.info.slots * memory / executor.info.memory
                kernel.charge_usage(UserName(user), slots * seconds)

    relay = Relay(context.clock, list_peers, charge_fair_share)
    handler = WorkspaceHandler(context, relay)
    return JudicatorExtension(
        handlers=[handler, relay, GrantHandler(store)],
        leader_jobs=[
            DeleteExpired(context),
            SweepSnapshots(handler.snapshots),
            EndLostAccess(kernel, handler),
        ],
        reference_readers=REFERENCE_READERS,
        storage_kinds=list_storage_kinds(store),
        may_read_blob=handler.may_read_blob,
        list_running=handler.list_running,
        describe_warnings=functools.partial(describe_refusals, store),
        close=relay.close,
    )

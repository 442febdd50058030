"""The remote calls with which administrators assign users and courses to pools."""

from __future__ import annotations

from collections.abc import Callable, Collection

from accord.core.cluster.node_identity import validate_pool_name
from accord.core.model.errors import Invalid, NotFound
from accord.core.model.ids import UserName, validate_name
from accord.core.model.user import AUDIT_USER, LOCAL_USER
from accord.core.scheduling.pools import (
    AssigneeKind,
    PoolAssignments,
    PoolChange,
)
from accord.judicator.context import JudicatorContext
from accord.judicator.scheduler.messages import ReloadPools
from accord.ports.judicator import PoolAssignmentCalls
from accord.system import logs

_log = logs.get_logger("judicator")


class PoolAssignmentHandler(PoolAssignmentCalls):
    """Checks and stores assignments.

    Args:
        configured_pools: The pools whose executors an app starts. They may have none at present.
        wake_mover: Starts the job that moves unfinished tasks to their pools.
    """

    def __init__(
        self,
        context: JudicatorContext,
        configured_pools: Collection[str],
        wake_mover: Callable[[], None],
    ) -> None:
        self._store = context.store
        self._pools = context.pools
        self._loop = context.loop
        self._submissions = context.submissions
        self._configured_pools = configured_pools
        self._wake_mover = wake_mover

    def pool_assignments(self) -> PoolAssignments:
        return self._pools.read()

    def change_pool_assignment(self, change: PoolChange) -> PoolAssignments:
        validate_pool_name(change.pool)
        validate_name(change.name, change.kind)
        if change.kind is AssigneeKind.USER and change.name == AUDIT_USER:
            raise Invalid("An audit runs in the pool of the task that it repeats.", field="user")
        if change.is_assigned and not change.is_forced:
            self._check_pool_exists(change.pool)
            self._check_assignee_exists(change)

        def apply(current: PoolAssignments) -> PoolAssignments:
            pool = current.select(change.kind).get(change.name, change.pool)
            if not change.is_assigned and pool != change.pool:
                raise Invalid(
                    f"The {change.kind} {change.name} is assigned to pool {pool}. Name that pool.",
                    field="pool",
                )
            return current.apply(change)

        assignments = self._update(apply)

        action = "pool_assigned" if change.is_assigned else "pool_unassigned"
        extra = {"action": action, "pool": change.pool, change.kind.value: change.name}
        _log.info("An administrator changed the assignments of a pool", extra=extra)
        return assignments

    def open_pool(self, pool: str) -> PoolAssignments:
        validate_pool_name(pool)
        if pool not in (known := self._list_known_pools()):
            raise NotFound(
                f"There is no pool {pool}. There are: {', '.join(sorted(known)) or 'none'}.",
                field="pool",
            )

        assignments = self._update(lambda current: current.open(pool))
        _log.info("An administrator opened a pool", extra={"action": "pool_opened", "pool": pool})
        return assignments

    def _update(self, change: Callable[[PoolAssignments], PoolAssignments]) -> PoolAssignments:
        assignments = self._pools.update(change)
        self._loop.call(ReloadPools())
        self._wake_mover()
        return assignments

    def _list_known_pools(self) -> set[str]:
        joined = {executor.info.pool for executor in self._store.executors() if executor.info.pool}
        return {*joined, *self._configured_pools, *self._pools.read().dedicated_pools}

    def _check_pool_exists(self, pool: str) -> None:
        if pool not in (known := self._list_known_pools()):
            raise NotFound(
                f"No executor has joined a pool {pool}. There are: {', '.join(sorted(known)) or 'none'}. "
                "If its executors come later, force the assignment (--force).",
                field="pool",
            )

    def _check_assignee_exists(self, change: PoolChange) -> None:
        if change.kind is AssigneeKind.USER:
            exists = change.name == LOCAL_USER or bool(
                self._store.find_users([UserName(change.name)])
            )
        else:
            rules = self._submissions.rules
            exists = rules is not None and rules.has_course(change.name)
        if not exists:
            raise NotFound(
                f"There is no {change.kind} {change.name}. Check the name. To assign it in advance, force "
                "the assignment (--force).",
                field=change.kind.value,
            )

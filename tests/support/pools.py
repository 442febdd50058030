"""Assign users and courses to pools, and connect as an executor whose certificate names one."""

from __future__ import annotations

from typing import Any

from accord.core.cluster.node_identity import EXECUTOR, Peer
from accord.core.scheduling.pools import AssigneeKind, PoolChange
from accord.judicator.authorization import Authorizer
from accord.judicator.service import JudicatorService
from accord.ports.judicator import Judicator
from accord.ports.stub import JudicatorStub
from tests.support.judicator_helpers import FakeExecutor


def assign(judicator: Judicator, pool: str, name: str, kind: str = "user", **fields: bool) -> None:
    """Change an assignment, even of a pool, user or course that does not exist."""
    change = PoolChange(
        pool=pool, kind=AssigneeKind(kind), name=name, **{"is_forced": True, **fields}
    )
    judicator.change_pool_assignment(change)


def connect(judicator: JudicatorService, name: str, pool: str = "") -> Judicator:
    """Return what the holder of an executor's certificate can call."""
    context = judicator.context
    authorizer = Authorizer(
        judicator.served.channel,
        context.store,
        tuple,
        may_read_blob=judicator.extensions.may_read_blob,
        find_executor=context.executors.get,
    )
    return JudicatorStub.for_channel(
        authorizer.channel_for(Peer(role=EXECUTOR, name=name, pool=pool))
    )


def join(judicator: JudicatorService, name: str, pool: str = "", /, **claims: Any) -> FakeExecutor:
    """Register an executor whose certificate names ``pool``, and which says ``claims`` about itself."""
    executor = FakeExecutor(connect(judicator, name, pool), name, **claims)
    executor.hello()
    return executor


def poll_ids(executor: FakeExecutor) -> list[str]:
    """Ask for work, and return the ids of the tasks that the executor gets."""
    return [assigned.task.id for assigned in executor.poll(vacant=9).assign]

"""The API that assigns users and courses to pools."""

from __future__ import annotations

from typing import Literal

from flask import Response
from pydantic import BaseModel, ConfigDict, Field

from accord.core.model.user import Role
from accord.core.scheduling.executor import ExecutorState
from accord.core.scheduling.pools import (
    AssigneeKind,
    PoolAssignments,
    PoolChange,
    explain_closed_pools,
)
from accord.gateway.api.responses import API_PREFIX, json_response
from accord.gateway.http.auth import current_caller, current_services
from accord.gateway.http.errors import api_blueprint
from accord.gateway.http.parsing import NoQuery

api = api_blueprint("pool_assignments", "Pools", API_PREFIX)

_KINDS = {"users": AssigneeKind.USER, "courses": AssigneeKind.COURSE}


class AssignedPoolPath(BaseModel):
    """Identifies a pool."""

    name: str = Field(description="The pool's name.")


class AssigneePath(AssignedPoolPath):
    """Identifies a pool, and a user or course."""

    kind: Literal["users", "courses"]
    assignee: str = Field(description="The name of the user or course.")


class AssignQuery(BaseModel):
    """The options of an assignment."""

    model_config = ConfigDict(extra="forbid")

    force: bool = Field(
        default=False, description="Accept a pool, user or course that does not exist yet."
    )


class AssignedPoolOut(BaseModel):
    """A pool with its assignments and executors."""

    name: str
    users: list[str]
    courses: list[str]
    executors: list[str] = Field(description="Its executors that are not lost.")
    is_dedicated: bool = Field(
        description="Whether it runs only assigned work. That stays so after its last assignment has "
        "ended, until it is opened."
    )


class PoolAssignmentsOut(BaseModel):
    """The pools that are dedicated or have executors, by name."""

    items: list[AssignedPoolOut]


class PoolChangeOut(PoolAssignmentsOut):
    """The pools after a change."""

    warning: str = Field(
        description="Empty unless a pool has lost its last assignment, and so runs nothing."
    )


def list_assigned_pools() -> list[AssignedPoolOut]:
    """Return the pools that are dedicated or have executors. Raises Forbidden."""
    current_caller().require_role(Role.ADMIN)
    return _describe_pools(current_services().judicator.pool_assignments())


def _describe_pools(assignments: PoolAssignments) -> list[AssignedPoolOut]:
    executors = {
        executor.info.name: executor.info.pool
        for executor in current_services().judicator.executors()
        if executor.info.pool and executor.state is not ExecutorState.LOST
    }
    dedicated_pools = assignments.dedicated_pools
    return [
        AssignedPoolOut(
            name=name,
            users=sorted(user for user, pool in assignments.users.items() if pool == name),
            courses=sorted(course for course, pool in assignments.courses.items() if pool == name),
            executors=sorted(executor for executor, pool in executors.items() if pool == name),
            is_dedicated=name in dedicated_pools,
        )
        for name in sorted({*dedicated_pools, *executors.values()})
    ]


def _change(path: AssigneePath, *, is_assigned: bool, is_forced: bool = False) -> Response:
    current_caller().require_role(Role.ADMIN)
    change = PoolChange(
        pool=path.name,
        kind=_KINDS[path.kind],
        name=path.assignee,
        is_assigned=is_assigned,
        is_forced=is_forced,
    )

    judicator = current_services().judicator
    before = judicator.pool_assignments()
    after = judicator.change_pool_assignment(change)
    warning = explain_closed_pools(before, after)
    return json_response(PoolChangeOut(items=_describe_pools(after), warning=warning))


@api.get(
    "/pool-assignments", responses={200: PoolAssignmentsOut}, operation_id="list_pool_assignments"
)
def index(query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """List the pools with their users, courses and executors. Only administrators may do this."""
    return json_response(PoolAssignmentsOut(items=list_assigned_pools()))


@api.put(
    "/pool-assignments/<name>/<kind>/<assignee>",
    responses={200: PoolChangeOut},
    operation_id="assign_to_pool",
)
def assign(path: AssigneePath, query: AssignQuery) -> Response:
    """Assign a user or course to a pool, in place of any other.

    Their work then runs only in this pool, and the pool runs only assigned work.
    """
    return _change(path, is_assigned=True, is_forced=query.force)


@api.delete(
    "/pool-assignments/<name>/<kind>/<assignee>",
    responses={200: PoolChangeOut},
    operation_id="unassign_from_pool",
)
def unassign(path: AssigneePath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """End an assignment, if it exists. The work of this user or course is shared again."""
    return _change(path, is_assigned=False)


@api.post(
    "/pool-assignments/<name>/open", responses={200: PoolAssignmentsOut}, operation_id="open_pool"
)
def open_pool(path: AssignedPoolPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Let a pool that has lost its last assignment run everyone's work.

    Every user of workspaces can then pull images with the credentials of its executors.
    """
    current_caller().require_role(Role.ADMIN)
    assignments = current_services().judicator.open_pool(path.name)
    return json_response(PoolAssignmentsOut(items=_describe_pools(assignments)))

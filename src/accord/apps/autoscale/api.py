"""The HTTP API for executor pools and their scaling decisions.

An administrator can fix a pool's size regardless of demand.
"""

from __future__ import annotations

import msgspec
from flask import Response
from pydantic import BaseModel, Field

from accord.apps.autoscale.client import pool_client
from accord.apps.autoscale.planner import PoolRecord, ScalingDecision
from accord.apps.autoscale.settings import PoolSettings
from accord.core.model.errors import NotFound
from accord.core.model.user import Role
from accord.gateway.api.cluster import redact_requirements
from accord.gateway.api.documents import ApiDocument, OptionalTime
from accord.gateway.api.responses import API_PREFIX, json_response
from accord.gateway.http.auth import current_caller
from accord.gateway.http.errors import api_blueprint
from accord.gateway.http.parsing import NoQuery

api = api_blueprint("scaling", "Pools", f"{API_PREFIX}/pools")


class PoolPath(BaseModel):
    """The path parameters that identify a pool."""

    name: str


class PinPath(PoolPath):
    """The path parameters for pinning a pool's size."""

    number: int = Field(
        ge=0, le=1 << 20, description="The number of executors, at most the pool's maximum."
    )


class DecisionOut(ApiDocument):
    """A scaling decision, and the figures behind it."""

    SOURCES = (ScalingDecision,)

    at: OptionalTime = Field(description="When the decision was made.")
    previous_size: int = Field(description="Executors that were accepting work or starting.")
    desired_size: int
    reason: str
    start: int = Field(description="Executors that were started.")
    resume: list[str] = Field(description="Draining executors that were resumed.")
    drain: list[str] = Field(description="Executors chosen to be drained.")
    remove: list[str] = Field(description="Drained, empty executors that were stopped.")
    pending: dict[str, int] = Field(description="Pending tasks, by requirements.")
    running: dict[str, int] = Field(description="Tasks on its executors, by requirements.")
    machines: dict[str, int] = Field(description="The number of machines, by state.")
    minimum: int = Field(description="The minimum number of executors.")
    maximum: int = Field(description="The maximum number of executors.")
    pinned_size: int | None = Field(description="The size that an administrator pinned.")
    dry_run: bool = Field(description="Whether decisions are only shown, and not carried out.")


class PoolOut(ApiDocument):
    """A pool of identical executors."""

    SOURCES = (PoolRecord, PoolSettings)
    COMPUTED = frozenset({"decisions"})

    name: str
    scaler: str = Field(
        description="What starts and stops the executors, such as kubernetes or slurm."
    )
    desired_size: int = Field(
        description="The desired size. External autoscalers such as KEDA read it."
    )
    minimum: int = Field(description="The minimum number of executors.")
    maximum: int = Field(description="The maximum number of executors.")
    pinned_size: int | None = Field(description="The size that an administrator pinned.")
    dry_run: bool = Field(description="Whether decisions are only shown, and not carried out.")
    removal_phases: dict[str, str] = Field(
        description="The removal phase of each departing executor."
    )
    error: str = Field(description="The scaler's current error, if any.")
    decisions: list[DecisionOut] = Field(
        description="The last 50 scaling decisions, the latest first."
    )


class PoolsOut(BaseModel):
    """All pools, in the order of the configuration."""

    items: list[PoolOut]


def _pool_out(record: PoolRecord) -> PoolOut:
    decisions = [
        msgspec.structs.replace(
            decision,
            pending=redact_requirements(decision.pending),
            running=redact_requirements(decision.running),
        )
        for decision in record.decisions[::-1]
    ]
    return PoolOut.from_sources(record, record.pool, decisions=decisions)


def list_pools() -> list[PoolOut]:
    """Return all pools. Raises Forbidden."""
    current_caller().require_machine_access()
    return [_pool_out(record) for record in pool_client().list_pools().items]


def pin_size(name: str, size: int | None) -> PoolOut:
    """Pin a pool's size, or unpin it with None. Raises Forbidden, NotFound or Invalid."""
    current_caller().require_role(Role.ADMIN)
    return _pool_out(pool_client().pin_pool_size(name, -1 if size is None else size))


@api.get("", responses={200: PoolsOut}, operation_id="list_pools")
def index(query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """List the pools of executors, with the latest decisions about each."""
    return json_response(PoolsOut(items=list_pools()))


@api.get("/<name>", responses={200: PoolOut}, operation_id="get_pool")
def show(path: PoolPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Read one pool. KEDA's `metrics-api` scaler reads `desired_size` from here."""
    match = next((pool for pool in list_pools() if pool.name == path.name), None)
    if match is None:
        raise NotFound("There is no pool with this name. List the pools.")
    return json_response(match)


@api.put("/<name>/pinned-size/<number>", responses={200: PoolOut}, operation_id="pin_pool_size")
def pin(path: PinPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Pin a pool to a number of executors, regardless of demand."""
    return json_response(pin_size(path.name, path.number))


@api.delete("/<name>/pinned-size", responses={200: PoolOut}, operation_id="unpin_pool_size")
def unpin(path: PoolPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """Unpin a pool, so that it scales with demand again."""
    return json_response(pin_size(path.name, None))

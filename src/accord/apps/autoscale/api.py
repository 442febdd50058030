"""The API of pools: executors that come and go with the work, and why."""

from __future__ import annotations

import msgspec
from flask import Response
from pydantic import BaseModel, Field

from accord.apps.autoscale.client import pool_client
from accord.apps.autoscale.planner import PoolRecord, ScalingDecision
from accord.config import Pool
from accord.core.model.errors import NotFound
from accord.core.model.user import Role
from accord.gateway.api.cluster import needs_seen
from accord.gateway.api.responses import API, ApiDocument, OptionalTime, answer
from accord.gateway.http.auth import caller
from accord.gateway.http.errors import blueprint
from accord.gateway.http.parsing import NoQuery

api = blueprint("scaling", "Pools of executors", f"{API}/pools")


class PoolPath(BaseModel):
    """The pool that is meant."""

    name: str


class FixedPath(PoolPath):
    """The pool that is meant, and at how many executors it is to be kept."""

    number: int = Field(ge=0, le=1 << 20, description="At most the pool's maximum.")


class DecisionOut(ApiDocument):
    """A decision, and the figures behind it."""

    SOURCES = (ScalingDecision,)

    at: OptionalTime
    had: int = Field(description="Executors that took work, or would once they had started.")
    wanted: int
    why: str
    start: int = Field(description="Executors that were started.")
    back: list[str] = Field(description="Those that were taken back though they were to go.")
    drain: list[str]
    remove: list[str] = Field(description="Those that were drained and empty.")
    waiting: dict[str, int] = Field(description="Tasks that found no executor, by what they need.")
    running: dict[str, int] = Field(description="Tasks of its executors, by what they need.")
    machines: dict[str, int] = Field(description="What there was, by state.")
    minimum: int
    maximum: int
    fixed: int | None
    dry_run: bool


class PoolOut(ApiDocument):
    """A pool of executors that are alike."""

    SOURCES = (PoolRecord, Pool)
    COMPUTED = frozenset({"decisions"})

    name: str
    scaler: str
    wanted: int = Field(description="Executors that there should be. KEDA and the like go by it.")
    minimum: int
    maximum: int
    fixed: int | None = Field(description="The number at which an administrator keeps it.")
    dry_run: bool
    leaving: dict[str, str] = Field(description="Executors that are to go, and how far they are.")
    trouble: str = Field(description="Why its scaler does not do what it is told.")
    decisions: list[DecisionOut] = Field(description="At most 50, the latest first.")


class PoolsOut(BaseModel):
    """All pools, in the order of the configuration."""

    items: list[PoolOut]


def _pool_out(known: PoolRecord) -> PoolOut:
    decisions = [
        msgspec.structs.replace(
            one, waiting=needs_seen(one.waiting), running=needs_seen(one.running)
        )
        for one in known.decisions[::-1]
    ]
    return PoolOut.of(known, known.pool, decisions=decisions)


def pools() -> list[PoolOut]:
    """Return all pools. Raises Forbidden."""
    caller().need_machines()
    return [_pool_out(known) for known in pool_client().pools().all]


def fix(name: str, number: int | None) -> PoolOut:
    """Keep a pool at a number of executors. None: its size follows the work again. Raises Forbidden,
    NotFound, Invalid.
    """
    caller().need(Role.ADMIN)
    return _pool_out(pool_client().fix_pool(name, -1 if number is None else number))


@api.get("", responses={200: PoolsOut})
def index(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """List the pools of executors, with the latest decisions about each."""
    return answer(PoolsOut(items=pools()))


@api.get("/<name>", responses={200: PoolOut})
def show(path: PoolPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Tell of one pool; KEDA's scaler `metrics-api` reads `wanted` here."""
    found = next((pool for pool in pools() if pool.name == path.name), None)
    if found is None:
        raise NotFound("There is no pool with this name. List the pools.")
    return answer(found)


@api.put("/<name>/fixed/<number>", responses={200: PoolOut})
def put_fixed(path: FixedPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Keep a pool at a number of executors, whatever is to be done."""
    return answer(fix(path.name, path.number))


@api.delete("/<name>/fixed", responses={200: PoolOut})
def delete_fixed(path: PoolPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Let a pool follow the work again."""
    return answer(fix(path.name, None))

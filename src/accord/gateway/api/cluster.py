"""The cluster API: health, executors, judicators, credit and storage."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Literal
from urllib.parse import quote

import msgspec
from flask import Response, request
from pydantic import BaseModel, ConfigDict, Field

from accord import __version__
from accord.core.model.errors import Unauthenticated, Unavailable
from accord.core.model.health import (
    HEALTH_PROBLEM_SUMMARIES,
    USER_PROBLEM_CODES,
    describe_health_problem,
)
from accord.core.model.ids import ExecutorName
from accord.core.model.images import IMAGE_ARCHITECTURES
from accord.core.model.languages import PRESETS
from accord.core.model.spec import ISOLATION_LEVELS
from accord.core.model.user import MAX_EVICTABLE_IDS, Role
from accord.core.scheduling.executor import (
    Credit,
    Executor,
    ExecutorState,
    own_executors,
)
from accord.core.scheduling.matching import platform_of
from accord.core.scheduling.reputation import ANY_TASK_CLASS
from accord.gateway.api.languages import list_executor_languages
from accord.gateway.api.responses import (
    API_PREFIX,
    CreditOut,
    ExecutorOut,
    JudicatorOut,
    StorageOut,
    StoreMemberOut,
    UserStorageOut,
    executor_out,
    json_response,
    judicator_out,
)
from accord.gateway.http.auth import (
    current_caller,
    current_services,
    read_request_courses,
    request_secret,
)
from accord.gateway.http.errors import api_blueprint
from accord.gateway.http.parsing import NoQuery, QueryModel
from accord.gateway.http.status import current_members, current_problems, is_stopping
from accord.tls.credentials import PROXY_LOAD_HEADER, PROXY_USER_HEADER

api = api_blueprint("cluster", "Cluster", API_PREFIX)

_STOPPING_MESSAGE = HEALTH_PROBLEM_SUMMARIES["stopping"]


class ProxyLoad(BaseModel):
    """The requests to the SandboxFusion-compatible API that Accord's reverse proxy is handling."""

    running: int
    pending: int = Field(description="The requests that wait because the capacity is used up.")
    capacity: int


class HealthProblemOut(BaseModel):
    """A fault of the cluster that currently affects users."""

    code: str = Field(description=f"One of: {', '.join(HEALTH_PROBLEM_SUMMARIES)}.")
    message: str = Field(
        description="A description, which names machines only to those who may see them."
    )


class ProbeOut(BaseModel):
    """The answer to a liveness or readiness probe."""

    problems: list[HealthProblemOut]


def problems_out(*, with_detail: bool) -> list[HealthProblemOut]:
    return [
        HealthProblemOut(
            code=problem.code, message=describe_health_problem(problem, with_detail=with_detail)
        )
        for problem in current_problems()
    ]


class Health(BaseModel):
    """The state of the gateway and of a judicator. Without a valid token it has few details."""

    status: Literal["ok", "busy", "degraded"] = Field(
        description="'degraded' if there are problems; 'busy' if requests are pending in the proxy."
    )
    problems: list[HealthProblemOut] = []
    version: str | None = None
    caps: dict[str, int | float] | None = Field(
        default=None, description="The highest limits that a task may request."
    )
    judicator: JudicatorOut | None = None
    proxy: ProxyLoad | None = None


class ExecutorsQuery(QueryModel):
    """Selects executors."""

    own_pool: bool = Field(
        default=False, description="Leave out the executors whose pool does not run your work."
    )


class ExecutorSizeOut(BaseModel):
    """What an executor offers. Sizes are in bytes."""

    slots: int
    memory: int
    disk: int | None = Field(description="Null if working directories are in memory.")
    public: bool


class CapacityOut(BaseModel):
    """The sizes of the online executors that run your work."""

    items: list[ExecutorSizeOut]


class ExecutorsOut(BaseModel):
    """All known executors."""

    items: list[ExecutorOut]


class JudicatorsOut(BaseModel):
    """All judicators, including those that are down."""

    problems: list[HealthProblemOut]
    items: list[JudicatorOut]
    servers: list[StoreMemberOut] = Field(
        description="The etcd and MongoDB members. Empty on a single-machine server."
    )


class ExecutorPath(BaseModel):
    """Identifies an executor and the action to apply."""

    name: str
    action: Literal["drain", "quarantine", "release", "forget"]


@api.get("/live", responses={200: ProbeOut}, operation_id="get_liveness")
def live(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Check that this gateway's process responds.

    It contacts no other process, so it is safe to restart the gateway whenever this check fails.
    """
    return json_response(ProbeOut(problems=[]))


@api.get("/ready", responses={200: ProbeOut, 503: ProbeOut}, operation_id="get_readiness")
def ready(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Check that a new task would be accepted and run. Returns 503 and the problems if not."""
    problems = [p for p in problems_out(with_detail=False) if p.code not in USER_PROBLEM_CODES]
    if is_stopping():
        problems.append(HealthProblemOut(code="stopping", message=_STOPPING_MESSAGE))
    return json_response(ProbeOut(problems=problems), 503 if problems else 200)


@api.get("/health", responses={200: Health}, operation_id="get_health")
def health(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Check that this gateway can serve requests. Returns 503, with the cause, if it cannot.

    While users can still read, cancel and purge, other problems only make the status 'degraded'.
    """
    asks_for_user = PROXY_USER_HEADER in request.headers
    # Only a load balancer is told to go elsewhere. It sends no token, unlike a client that is still served.
    if is_stopping() and not (asks_for_user or request_secret()):
        raise Unavailable(_STOPPING_MESSAGE, problem="stopping")

    proxy = _proxy_load()
    problems = problems_out(with_detail=False)
    status: Literal["ok", "busy", "degraded"] = "ok"
    if problems:
        status = "degraded"
    elif proxy and proxy.pending:
        status = "busy"
    state = Health(status=status, problems=problems)

    try:
        caller = current_caller()
    except Unauthenticated:
        return json_response(state)

    state.version = __version__
    state.caps = msgspec.structs.asdict(current_services().settings.caps)
    if caller.sees_machines:
        state.judicator = judicator_out(current_services().judicator.ping())
        state.proxy = proxy
        state.problems = problems_out(with_detail=True)

    response = json_response(state)
    if asks_for_user:
        response.headers[PROXY_USER_HEADER] = quote(caller.user)
    return response


def _proxy_load() -> ProxyLoad | None:
    match = re.match(r"(\d{1,9}) (\d{1,9}) (\d{1,9})", request.headers.get(PROXY_LOAD_HEADER, ""))
    if match is None:
        return None
    running, pending, capacity = map(int, match.groups())
    return ProxyLoad(running=running, pending=pending, capacity=capacity)


@api.get("/executors", responses={200: ExecutorsOut}, operation_id="list_executors")
def executors(query: ExecutorsQuery) -> Response:
    """List the executors.

    Their reliability is tracked separately for each value of the tasks' 'app' label. Only
    administrators see those entries.
    """
    listed = visible_executors()
    if query.own_pool:
        listed = _select_own_pool(listed)
    return json_response(ExecutorsOut(items=executors_out(listed)))


def executors_out(listed: Sequence[Executor]) -> list[ExecutorOut]:
    """Return the executors' documents, each with the work that remains if it is draining."""
    has_drains = any(executor.state is ExecutorState.DRAINING for executor in listed)
    remaining = current_services().judicator.drains().by_executor if has_drains else {}
    return [executor_out(e, list_executor_languages(e), remaining.get(e.name)) for e in listed]


@api.get("/capacity", responses={200: CapacityOut}, operation_id="get_capacity")
def capacity(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Get what a client needs to choose its concurrency and limits. It identifies no machine."""
    current_caller().require_role(Role.SUBMITTER)
    items = [
        ExecutorSizeOut.model_validate(executor.info, from_attributes=True)
        for executor in _select_own_pool(current_services().judicator.executors())
        if executor.state is ExecutorState.ONLINE
    ]
    return json_response(CapacityOut(items=items))


def _select_own_pool(listed: list[Executor]) -> list[Executor]:
    assignments = current_services().judicator.pool_assignments()
    pool = assignments.find_pool(current_caller().user, read_request_courses())
    return [executor for executor in listed if executor.served_pool == pool]


def visible_executors() -> list[Executor]:
    """Return the executors as the caller may see them. Raises Forbidden.

    Reliability statistics that are named after a user's task label are shown only to
    administrators.
    """
    caller = current_caller()
    caller.require_machine_access()
    all_executors = current_services().judicator.executors()
    return (
        all_executors if caller.admin else [_without_labels(executor) for executor in all_executors]
    )


def _without_labels(executor: Executor) -> Executor:
    public_classes = {ANY_TASK_CLASS, *PRESETS, *executor.info.languages}
    reputations = tuple(s for s in executor.reputations if s.task_class in public_classes)
    return msgspec.structs.replace(executor, reputations=reputations)


def redact_requirements(counts: Mapping[str, int]) -> dict[str, int]:
    """Return pending task counts, keyed by what the tasks require, as the caller may see them.

    A required tag that no executor offers is arbitrary text from a submitter. It is replaced by
    "unknown", except for administrators.
    """
    if current_caller().admin:
        return dict(counts)
    offered = {"network", "os", "os+cpu", *ISOLATION_LEVELS}
    offered |= {f"image:{architecture}" for architecture in IMAGE_ARCHITECTURES.values()}
    for executor in own_executors(current_services().judicator.executors()):
        info = executor.info
        offered |= {
            *info.tags,
            *(platform_of(info.os, info.cpu, kind) for kind in ("os", "os+cpu")),
        }
    redacted: dict[str, int] = {}
    for requirements, count in counts.items():
        size, *extras = requirements.split(" +")
        visible = {extra if extra in offered else "unknown": None for extra in extras}
        name = " +".join([size, *visible])
        redacted[name] = redacted.get(name, 0) + count
    return redacted


@api.post(
    "/executors/<name>/<action>", responses={200: ExecutorOut}, operation_id="apply_executor_action"
)
def executor_action(path: ExecutorPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Drain, quarantine or release an executor, or forget a lost one.

    Draining and quarantining stop the executor from getting new tasks, and releasing resumes them.
    """
    executor = apply_executor_action(path)
    return json_response(executors_out([executor])[0])


def apply_executor_action(path: ExecutorPath) -> Executor:
    """Apply the action and return the executor. Raises Forbidden, NotFound or Invalid."""
    current_caller().require_role(Role.ADMIN)
    judicator = current_services().judicator
    calls = {
        "drain": judicator.drain_executor,
        "quarantine": judicator.quarantine_executor,
        "release": judicator.release_executor,
        "forget": judicator.forget_executor,
    }
    return calls[path.action](ExecutorName(path.name))


@api.get("/credit", responses={200: CreditOut}, operation_id="get_credit")
def credit(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Get the CPU time that users have consumed and that executors' owners have contributed.

    The totals are a few seconds old. Only administrators see other users.
    """
    return json_response(CreditOut.from_sources(visible_credit()))


def visible_credit() -> Credit:
    """Return the credit as the caller may see it."""
    caller = current_caller()
    caller.require_machine_access()
    all_credit = current_services().judicator.credit()
    if caller.admin:
        return all_credit
    users, owners = (
        {name: amount for name, amount in by_name.items() if name == caller.user}
        for by_name in (all_credit.users, all_credit.owners)
    )
    return Credit(users=users, owners=owners)


@api.get("/storage", responses={200: StorageOut}, operation_id="get_storage")
def storage(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Get your storage usage, as of a few seconds ago. Administrators see all users."""
    return json_response(storage_out())


class EvictableIds(BaseModel):
    """Tasks and batches that may be deleted before their TTL expires."""

    model_config = ConfigDict(extra="forbid")

    ids: list[str] = Field(
        max_length=MAX_EVICTABLE_IDS, description="Their full IDs, or the SHA-256 of an upload."
    )


@api.post("/storage/evictable", responses={200: EvictableIds}, operation_id="mark_evictable")
def mark_evictable(body: EvictableIds, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Allow the deletion of tasks and batches whose results you have read, once you near your quota.

    The response lists those that were marked: your own that have a 'ttl', except submissions to problems.
    """
    marked = current_services().judicator.mark_evictable(current_caller().user, body.ids)
    return json_response(EvictableIds(ids=marked))


def storage_out() -> StorageOut:
    """Return the storage usage that the caller may see. Raises Forbidden."""
    caller = current_caller()
    judicator = current_services().judicator
    caller.require_role(Role.READER)
    own_usage = judicator.storage(caller.user)
    visible_usage = judicator.all_storage().users
    if not caller.admin:  # only this list has the parts of a user who is far from the quota
        visible_usage = tuple(u for u in visible_usage if u.user == caller.user) or own_usage.users
    return StorageOut(
        user=caller.user,
        warning=own_usage.users[0].warning,
        items=[UserStorageOut.from_sources(usage) for usage in visible_usage],
        disk_free=own_usage.space.free,
        disk_size=own_usage.space.size,
        disk_reserve=own_usage.reserve,
    )


@api.get("/judicators", responses={200: JudicatorsOut}, operation_id="list_judicators")
def judicators(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """List the judicators and the etcd and MongoDB members."""
    current_caller().require_machine_access()
    statuses, servers = current_members()
    return json_response(
        JudicatorsOut(
            problems=problems_out(with_detail=True),
            items=[judicator_out(status) for status in statuses],
            servers=[StoreMemberOut.from_sources(server) for server in servers],
        )
    )

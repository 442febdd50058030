"""The API of the machines: health, executors, judicators, languages."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import msgspec
from flask import Response
from pydantic import BaseModel, Field

from accord import __version__
from accord.core.model.errors import Unauthenticated
from accord.core.model.ids import ExecutorName
from accord.core.model.languages import PRESETS
from accord.core.model.spec import ISOLATION_LEVELS
from accord.core.model.user import Role
from accord.core.scheduling.executor import Credit, Executor, ExecutorState, base_of
from accord.core.scheduling.matching import platform_of
from accord.core.scheduling.reputation import ANY
from accord.gateway.api.responses import (
    API,
    CreditOut,
    ExecutorOut,
    JudicatorOut,
    ServerOut,
    StorageOut,
    UserStorageOut,
    answer,
    executor_out,
    judicator_out,
)
from accord.gateway.http.auth import caller, gateway
from accord.gateway.http.errors import blueprint
from accord.gateway.http.parsing import NoQuery

api = blueprint("nodes", "Machines", API)


class Health(BaseModel):
    """The state of the gateway and of a judicator. Without a valid token only the status is shown."""

    status: Literal["ok"]
    version: str | None = None
    judicator: JudicatorOut | None = None
    stalled: int | None = Field(
        default=None,
        description="Executors that are online and idle while work that they could do waits; 20 "
        "stands for more too. More than 0 is an alarm.",
    )


class ExecutorsOut(BaseModel):
    """All executors that are known."""

    items: list[ExecutorOut]


class JudicatorsOut(BaseModel):
    """All judicators that are registered."""

    items: list[JudicatorOut]
    servers: list[ServerOut] = Field(
        description="The members of etcd and MongoDB below them; none on a platform of one machine."
    )


class LanguageOut(BaseModel):
    """A language, and who runs it."""

    name: str
    title: str
    file: str = Field(description="The name that a single source gets.")
    compiled: bool
    executors: dict[str, str] = Field(description="Executors that take work, with its version.")


class LanguagesOut(BaseModel):
    """All languages that there are presets for."""

    items: list[LanguageOut]


class ExecutorPath(BaseModel):
    """The executor that is meant, and what to do with it."""

    name: str
    verb: Literal["drain", "quarantine", "release", "forget"]


@api.get("/health", responses={200: Health})
def health(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Say whether this gateway can reach a working judicator; 503 where it cannot."""
    pong = gateway().judicator.ping()
    try:
        who = caller()
    except Unauthenticated:
        return answer(Health(status="ok"))
    if not who.sees_machines:
        return answer(Health(status="ok", version=__version__))
    judicator = judicator_out(pong)
    stalled = len(pong.stalled)
    return answer(Health(status="ok", version=__version__, judicator=judicator, stalled=stalled))


@api.get("/executors", responses={200: ExecutorsOut})
def executors(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """List the executors. Their record with tasks of a label 'app' is shown to administrators only."""
    return answer(ExecutorsOut(items=[executor_out(e) for e in executors_seen()]))


def executors_seen() -> list[Executor]:
    """Return the executors as the caller may see them: others' labels are none of a user's business."""
    who = caller()
    who.need_machines()
    found = gateway().judicator.executors()
    return found if who.admin else [_without_labels(executor) for executor in found]


def _without_labels(executor: Executor) -> Executor:
    known = {ANY, *PRESETS, *executor.info.languages}
    shown = tuple(s for s in executor.standings if s.task_class in known)
    return msgspec.structs.replace(executor, standings=shown)


def needs_seen(counts: Mapping[str, int]) -> dict[str, int]:
    """Return numbers of tasks by what they need, as the caller may see them: a tag that no executor has
    is a word of whoever submitted the task.
    """
    if caller().admin:
        return dict(counts)
    offered = {"network", "os", "os+cpu", *ISOLATION_LEVELS}
    for info in (executor.info for executor in gateway().judicator.executors()):
        offered |= {
            *info.tags,
            *(platform_of(info.os, info.cpu, kind) for kind in ("os", "os+cpu")),
        }
    found: dict[str, int] = {}
    for needs, number in counts.items():
        size, *more = needs.split(" +")
        shown = {word if word in offered else "unknown": None for word in more}
        name = " +".join([size, *shown])
        found[name] = found.get(name, 0) + number
    return found


@api.post("/executors/<name>/<verb>", responses={200: ExecutorOut})
def steer(path: ExecutorPath, query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Drain, quarantine or release an executor, or forget a lost one."""
    caller().need(Role.ADMIN)
    return answer(executor_out(gateway().judicator.steer(ExecutorName(path.name), path.verb)))


@api.get("/credit", responses={200: CreditOut})
def credit(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Say what users and owners were granted, as of a few seconds ago. Only administrators see others."""
    return answer(CreditOut.of(credit_seen()))


def credit_seen() -> Credit:
    """Return the credit as the caller may see it."""
    who = caller()
    who.need_machines()
    found = gateway().judicator.credit()
    if who.admin:
        return found
    users, owners = (
        {name: had for name, had in all_.items() if name == who.user}
        for all_ in (found.users, found.owners)
    )
    return Credit(users=users, owners=owners)


@api.get("/storage", responses={200: StorageOut})
def storage(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """Say what you have stored, as of a few seconds ago. Administrators see all users."""
    return answer(storage_out())


def storage_out() -> StorageOut:
    """Return what the caller may see of the storage. Raises Forbidden."""
    who, judicator = caller(), gateway().judicator
    who.need(Role.READER)
    own = judicator.storage(who.user)
    shown = judicator.storage("") if who.admin else own
    return StorageOut(
        user=who.user,
        warning=own.users[0].warning,
        items=[UserStorageOut.of(one) for one in shown.users],
        disk_free=own.space.free,
        disk_size=own.space.size,
        disk_reserve=own.reserve,
    )


@api.get("/judicators", responses={200: JudicatorsOut})
def judicators(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """List the judicators, and the members of etcd and MongoDB below them."""
    caller().need_machines()
    judicator = gateway().judicator
    items = [judicator_out(j) for j in judicator.judicators()]
    return answer(
        JudicatorsOut(items=items, servers=[ServerOut.of(s) for s in judicator.servers()])
    )


@api.get("/languages", responses={200: LanguagesOut})
def languages(query: NoQuery) -> Response:  # noqa: ARG001  # refuses parameters
    """List the languages, each with the executors that run it."""
    caller().need(Role.READER)
    return answer(LanguagesOut(items=languages_of(gateway().judicator.executors())))


def announced(languages: Mapping[str, str], language: str) -> list[str]:
    return [text for name, text in languages.items() if base_of(name) == language]


def languages_of(found: list[Executor]) -> list[LanguageOut]:
    """Return the presets, with the executors that take work and have what they need."""
    working = [e for e in found if e.state is ExecutorState.ONLINE]
    return [
        LanguageOut(
            name=preset.name,
            title=preset.title,
            file=preset.file,
            compiled=bool(preset.compile),
            executors={
                e.name: ", ".join(versions)
                for e in working
                if (versions := announced(e.info.languages, preset.name))
            },
        )
        for preset in PRESETS.values()
    ]

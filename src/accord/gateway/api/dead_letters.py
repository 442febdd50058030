"""The API of dead letters: tasks for which nothing more will be tried, by what they failed by."""

from __future__ import annotations

from flask import Response, request
from pydantic import BaseModel, Field

from accord.core.lifecycle.status import Group, Query
from accord.core.model.errors import NotFound
from accord.core.model.user import Role
from accord.gateway.api.responses import API, ApiDocument, SummaryOut, answer, iso
from accord.gateway.api.tasks import EDIT, changes_of, retried, user_of
from accord.gateway.http.auth import Caller, caller, gateway
from accord.gateway.http.errors import blueprint
from accord.gateway.http.parsing import Parameters, moment_of

PORTION = 100
"""Tasks that one call replays."""

api = blueprint("dead", "Dead letters", f"{API}/dead")


class DeadQuery(Parameters):
    """The owner of the dead letters."""

    user: str | None = Field(
        default=None, description="Only an administrator may name somebody else."
    )


TICK = 1e-6
"""Seconds to which a time is rounded when it is told, up or down."""


class ReplayQuery(Parameters):
    """The tasks of the group to submit again."""

    until: str | None = Field(
        default=None, description="Only those added before: as the answer to the first call has it."
    )


class GroupPath(BaseModel):
    """The group that is meant."""

    group: str = Field(description="Its name, as the list has it.")


class DeadGroupOut(ApiDocument):
    """Tasks that failed alike."""

    SOURCES = (Group,)
    COMPUTED = frozenset({"error_class", "error_code", "why"})

    name: str
    error_class: str
    error_code: str
    why: str = Field(description="What the latest failed by.")
    number: int
    latest: SummaryOut


class GroupsOut(BaseModel):
    """At most 200 groups, the largest first."""

    items: list[DeadGroupOut]


class ReplayOut(BaseModel):
    """The tasks that were submitted again."""

    tasks: list[str]
    left: int = Field(description="How many of the group are left for the next call.")
    until: str = Field(
        description="To be given to the next call, so that it replays none of those that it follows."
    )


def groups(user: str | None, who: Caller) -> list[DeadGroupOut]:
    """Return the groups that a caller may see. Raises Forbidden."""
    found = gateway().judicator.dead(user_of(user, who) or "")
    return [group_out(group) for group in found.all]


def group_out(group: Group) -> DeadGroupOut:
    error_class, error_code, _ = group.name.split(":")
    return DeadGroupOut.of(
        group, error_class=error_class, error_code=error_code, why=group.latest.why
    )


def replay(group: str, changes: object, who: Caller, until: str | None = None) -> ReplayOut:
    """Submit a portion of a group once more. Raises NotFound where there is none of it."""
    who.need(Role.SUBMITTER)
    services = gateway()
    wanted = Query(
        dead=group,
        user=user_of(None, who),
        until=moment_of(until, "until"),
        limit=PORTION,
        oldest_first=True,
    )
    page = services.judicator.search(wanted)
    if not page.items:
        raise NotFound("There is no group of dead letters with this name. List the groups.")
    fresh = [retried(services.judicator.get(item.id), changes) for item in page.items]
    return ReplayOut(
        tasks=[task.id for task in fresh],
        left=page.total - len(fresh),
        until=until or iso(fresh[0].add_time - TICK) or "",
    )


@api.get("", responses={200: GroupsOut})
def index(query: DeadQuery) -> Response:
    """List dead letters by what they failed by."""
    return answer(GroupsOut(items=groups(query.user, caller())))


@api.post("/<group>/replay", responses={200: ReplayOut}, openapi_extensions=EDIT)
def replay_group(path: GroupPath, query: ReplayQuery) -> Response:
    """Submit at most 100 tasks of a group once more, the oldest first; perhaps with changes."""
    who = caller()  # before a body of any size is read
    return answer(replay(path.group, changes_of(request), who, query.until))

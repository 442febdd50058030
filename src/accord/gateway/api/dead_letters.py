"""The API for dead letters: tasks that will not be retried any more, grouped by cause of failure."""

from __future__ import annotations

from flask import Response, request
from pydantic import BaseModel, Field

from accord.core.lifecycle.status import DeadLetterGroup, TaskQuery
from accord.core.model.errors import NotFound
from accord.core.model.user import Role
from accord.gateway.api.documents import ApiDocument, format_timestamp
from accord.gateway.api.responses import API_PREFIX, SummaryOut, json_response
from accord.gateway.api.tasks import (
    EDIT_OPENAPI,
    read_changes,
    resolve_user_filter,
    retry_tasks,
    search_full_page,
)
from accord.gateway.http.auth import Caller, current_caller, current_services
from accord.gateway.http.errors import api_blueprint
from accord.gateway.http.parsing import QueryModel, parse_timestamp

MAX_TASKS_PER_REPLAY = 100

api = api_blueprint("dead_letters", "Dead letters", f"{API_PREFIX}/dead-letters")


class DeadLettersQuery(QueryModel):
    """Selects whose dead letters are listed."""

    user: str | None = Field(
        default=None, description="Only an administrator may name another user."
    )


TIME_RESOLUTION_SECONDS = 1e-6
"""The API rounds times to this resolution, up or down."""


class ReplayQuery(QueryModel):
    """Selects the tasks to replay."""

    until: str | None = Field(
        default=None,
        description="Only tasks added before this time. Pass the 'until' of the first response.",
    )


class GroupPath(BaseModel):
    """Identifies a group of dead letters."""

    group: str = Field(description="The group's name, as listed.")


class DeadLetterGroupOut(ApiDocument):
    """Dead letters with the same cause of failure."""

    SOURCES = (DeadLetterGroup,)
    COMPUTED = frozenset({"error_class", "error_code", "failure_message"})

    name: str = Field(description="A stable identifier, of the form class:code:fingerprint.")
    error_class: str = Field(description="The category of the failure.")
    error_code: str = Field(description="The specific cause of the failure.")
    failure_message: str = Field(description="Why the latest task failed.")
    count: int
    latest: SummaryOut = Field(description="The latest task in the group.")


class GroupsOut(BaseModel):
    """Up to 200 groups, largest first."""

    items: list[DeadLetterGroupOut]


class ReplayOut(BaseModel):
    """The tasks that were resubmitted."""

    tasks: list[str]
    remaining: int = Field(description="How many tasks remain for the next call.")
    until: str = Field(
        description="Pass this to the next call, so that it does not replay the new tasks."
    )


def list_groups(user: str | None, caller: Caller) -> list[DeadLetterGroupOut]:
    """Return the groups that a caller may see. Raises Forbidden."""
    owner = resolve_user_filter(user, caller)
    judicator = current_services().judicator
    dead_letters = judicator.all_dead_letters() if owner is None else judicator.dead_letters(owner)
    return [group_out(group) for group in dead_letters.groups]


def group_out(group: DeadLetterGroup) -> DeadLetterGroupOut:
    error_class, error_code, _ = group.name.split(":")
    return DeadLetterGroupOut.from_sources(
        group,
        error_class=error_class,
        error_code=error_code,
        failure_message=group.latest.failure_message,
    )


def replay(group: str, changes: object, caller: Caller, until: str | None = None) -> ReplayOut:
    """Resubmit the oldest tasks of a group. Raises NotFound if none match."""
    caller.require_role(Role.SUBMITTER)
    services = current_services()
    query = TaskQuery(
        dead_letter_group=group,
        user=resolve_user_filter(None, caller),
        until=parse_timestamp(until, "until"),
        limit=MAX_TASKS_PER_REPLAY,
        oldest_first=True,
    )
    page = search_full_page(query)
    if not page.items:
        raise NotFound("There is no group of dead letters with this name. List the groups.")
    new_tasks = retry_tasks([services.judicator.get(item.id) for item in page.items], changes)
    first_time = min(task.add_time for task in new_tasks)
    return ReplayOut(
        tasks=[task.id for task in new_tasks],
        remaining=page.remaining,
        until=until or format_timestamp(first_time - TIME_RESOLUTION_SECONDS) or "",
    )


@api.get("", responses={200: GroupsOut}, operation_id="list_dead_letters")
def index(query: DeadLettersQuery) -> Response:
    """List dead letters, grouped by cause of failure."""
    return json_response(GroupsOut(items=list_groups(query.user, current_caller())))


@api.post(
    "/<group>/replay",
    responses={200: ReplayOut},
    openapi_extensions=EDIT_OPENAPI,
    operation_id="replay_dead_letters",
)
def replay_group(path: GroupPath, query: ReplayQuery) -> Response:
    """Resubmit up to 100 tasks of a group, oldest first, optionally with changes."""
    caller = current_caller()  # authenticate before reading the body
    return json_response(replay(path.group, read_changes(request), caller, query.until))

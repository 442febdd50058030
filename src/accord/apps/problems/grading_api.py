"""The HTTP API for what teachers change without a new version: deadlines, extensions and manual points."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from flask import Response
from flask_openapi3.models.tag import Tag
from pydantic import BaseModel, ConfigDict, Field

from accord.apps.problems.api import (
    ProblemOut,
    ProblemPath,
    caller_teaches,
    get_visible_problem,
    problem_out,
)
from accord.apps.problems.client import problem_client
from accord.apps.problems.deadlines import (
    MAX_COMMENT_CHARS,
    Adjustment,
    AdjustmentChange,
    Schedule,
    ScheduleChange,
)
from accord.apps.problems.model import ProblemVersion
from accord.core.model.errors import Forbidden
from accord.core.model.user import Role
from accord.gateway.api.responses import API_PREFIX, ApiDocument, OptionalTime, json_response
from accord.gateway.http.auth import current_caller
from accord.gateway.http.errors import ERROR_RESPONSES
from accord.gateway.http.parsing import NoQuery, parse_timestamp
from accord.gateway.http.routing import LazyApiBlueprint

TIME_FORMAT = "ISO 8601 (UTC unless it has a zone), or seconds since the epoch."
_TIME_FIELDS = frozenset({"opens", "closes", "extension", "starts", "ends"})

api = LazyApiBlueprint(
    "grading",
    __name__,
    url_prefix=f"{API_PREFIX}/problems",
    abp_tags=[Tag(name="Problems")],
    abp_responses=ERROR_RESPONSES,
)


class ScheduleIn(BaseModel):
    """A partial update of a problem's schedule. Omitted fields are unchanged, and null removes a time."""

    model_config = ConfigDict(extra="forbid", allow_inf_nan=False)

    opens: str | float | None = Field(default=None, description=TIME_FORMAT)
    closes: str | float | None = Field(default=None, description=f"The deadline. {TIME_FORMAT}")
    late_days: float = Field(
        default=0.0, description="For how many days after the deadline submissions are accepted."
    )
    late_penalty: float = Field(
        default=0.0, description="The percentage of its points that a submission loses per day."
    )


class StudentPath(ProblemPath):
    """A student of a problem."""

    user: str = Field(description="The student's user name.")


class AdjustmentIn(BaseModel):
    """A partial update of an adjustment. Omitted fields are unchanged, and null removes a value."""

    model_config = ConfigDict(extra="forbid", allow_inf_nan=False)

    extension: str | float | None = Field(
        default=None, description=f"The student's own deadline. {TIME_FORMAT}"
    )
    points: float | None = Field(
        default=None, description="Added to the score after the late penalty. May be negative."
    )
    comment: str = Field(default="", max_length=MAX_COMMENT_CHARS)


class AdjustmentOut(ApiDocument):
    """What a teacher has set for one student in one problem."""

    SOURCES = (Adjustment,)
    COMPUTED = frozenset({"user"})

    user: str
    extension: OptionalTime = Field(description="The student's own deadline.")
    points: float | None = Field(description="Manual points.")
    comment: str


class AdjustmentsOut(BaseModel):
    """The adjustments in a problem, by user."""

    items: list[AdjustmentOut]


def parse_times(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields with each time in seconds since the epoch. Raises Invalid."""
    return {
        name: parse_timestamp(value, name)
        if name in _TIME_FIELDS and isinstance(value, str)
        else value
        for name, value in fields.items()
    }


def get_taught_problem(name: str) -> ProblemVersion:
    """Return a problem that the caller owns or co-teaches. Raises NotFound or Forbidden."""
    version = get_visible_problem(name)
    current_caller().require_role(Role.TEACHER)
    if not caller_teaches(version):
        raise Forbidden("Only the teachers of this problem can do this.")
    return version


def change_schedule(name: str, fields: Mapping[str, Any]) -> None:
    """Change fields of a problem's schedule as the caller. Raises NotFound, Forbidden or Invalid."""
    change = ScheduleChange(fields=tuple(fields), values=Schedule(**parse_times(fields)))
    problem_client().change_schedule(get_taught_problem(name).name, change)


def adjust(name: str, user: str, fields: Mapping[str, Any]) -> Adjustment:
    """Change fields of a student's adjustment as the caller. Raises NotFound, Forbidden or Invalid."""
    change = AdjustmentChange(fields=tuple(fields), values=Adjustment(**parse_times(fields)))
    return problem_client().adjust(get_taught_problem(name).name, user, change)


@api.patch("/<problem>/schedule", responses={200: ProblemOut}, operation_id="change_schedule")
def patch_schedule(path: ProblemPath, query: NoQuery, body: ScheduleIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Move a problem's deadline or change its late policy, without a new version. Scores follow at once."""
    change_schedule(path.problem, body.model_dump(exclude_unset=True))
    return json_response(problem_out(get_visible_problem(path.problem)))


@api.get("/<problem>/adjustments", responses={200: AdjustmentsOut}, operation_id="list_adjustments")
def list_adjustments(path: ProblemPath, query: NoQuery) -> Response:  # noqa: ARG001  # rejects query parameters
    """List extensions, manual points and comments: your own, or everyone's if you teach the problem."""
    version = get_visible_problem(path.problem)
    user = "" if caller_teaches(version) else current_caller().user
    adjustments = sorted(problem_client().adjustments(version.name, user).items.items())
    items = [AdjustmentOut.from_sources(adjustment, user=name) for name, adjustment in adjustments]
    return json_response(AdjustmentsOut(items=items))


@api.patch("/<problem>/adjustments/<user>", responses={200: AdjustmentOut}, operation_id="adjust")
def patch_adjustment(path: StudentPath, query: NoQuery, body: AdjustmentIn) -> Response:  # noqa: ARG001  # rejects query parameters
    """Give a student an extension, or manual points with a comment."""
    adjustment = adjust(path.problem, path.user, body.model_dump(exclude_unset=True))
    return json_response(AdjustmentOut.from_sources(adjustment, user=path.user))

"""The requests and responses of the HTTP API for scores, deadlines and adjustments."""

# ruff: noqa: D101  # shared documents have the docstrings of the client's models

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field

from accord.apps.problems.courses.schemas import AssignmentPath
from accord.apps.problems.forms import TIME_FORMAT
from accord.apps.problems.model.deadlines import MAX_COMMENT_CHARS, Adjustment
from accord.apps.problems.model.scores import Score
from accord.client import model
from accord.gateway.api.documents import ApiDocument, OptionalTime, SharedDocument, shares_fields
from accord.gateway.http.parsing import QueryModel


@shares_fields(model.Score)
class ScoreOut(SharedDocument):
    SOURCES = (Score,)
    COMPUTED = frozenset({"versions", "assignment"})


class ScoresOut(BaseModel):
    """The scores in a problem, by user."""

    problem: str
    version: int = Field(description="The version that judges it.")
    max_score: float = Field(description="The full score in that version. Each item has its own.")
    items: list[ScoreOut]


class StudentPath(AssignmentPath):
    """A student of an assignment."""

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
    extra_attempts: int = Field(default=0, description="Added to max_attempts for this student.")
    comment: str = Field(default="", max_length=MAX_COMMENT_CHARS)
    excused: bool = Field(
        default=False, description="Leave the assignment out of their total and maximum."
    )
    voided: list[Annotated[str, Field(pattern="^[0-9A-Za-z]{26}$")]] = Field(
        default=[],
        description="All their submissions that give no score and use no attempt, by task ID.",
    )


class AdjustmentOut(ApiDocument):
    """What a teacher has set for one student in one assignment."""

    SOURCES = (Adjustment,)
    COMPUTED = frozenset({"user"})

    user: str
    extension: OptionalTime = Field(description="The student's own deadline.")
    points: float | None = Field(description="Manual points.")
    extra_attempts: int
    comment: str
    excused: bool
    voided: list[str]


class AdjustmentsOut(BaseModel):
    """The adjustments in an assignment, by user."""

    items: list[AdjustmentOut]


class ScoresParameters(QueryModel):
    """Selects the score table and its format."""

    problem: str = Field(
        default="", description="Show this assignment's test cases instead of all assignments."
    )
    section: str = Field(default="", description="For staff: only the students of this section.")
    format: Literal["json", "csv"] = "json"


class ExportParameters(QueryModel):
    """Selects the submissions to export."""

    problem: str = Field(default="", description="Only submissions to this assignment.")

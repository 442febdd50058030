"""The requests and responses of the HTTP API for scores, deadlines and adjustments."""

from __future__ import annotations

from typing import Literal

from pydantic import BaseModel, ConfigDict, Field

from accord.apps.problems.catalog.schemas import ProblemPath
from accord.apps.problems.forms import TIME_FORMAT
from accord.apps.problems.scoring.deadlines import MAX_COMMENT_CHARS, Adjustment
from accord.apps.problems.scoring.model import Score
from accord.gateway.api.responses import ApiDocument, OptionalTime
from accord.gateway.http.parsing import QueryModel


class ScoreOut(ApiDocument):
    """One user's effective score."""

    SOURCES = (Score,)
    COMPUTED = frozenset({"versions"})

    user: str
    score: float | None = Field(
        description="With the late penalty and manual points. Null if there is no verdict yet."
    )
    task: str | None = Field(description="The submission that counts, if there is one.")
    version: int | None = Field(description="The version that judged it.")
    submitted: OptionalTime = Field(description="When it was submitted.")
    days_late: int = Field(description="The days that had begun since the user's deadline.")
    manual_points: float | None
    attempts: int = Field(description="The number of submissions. Rejudging does not increase it.")
    versions: dict[str, float] = Field(description="The unadjusted points under each version.")


class ScoresOut(BaseModel):
    """The scores in a problem, by user."""

    problem: str
    version: int = Field(description="The active version.")
    max_score: float
    items: list[ScoreOut]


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


class ScoresParameters(QueryModel):
    """Selects the score table and its format."""

    problem: str = Field(
        default="", description="Show this problem's test cases instead of all problems."
    )
    format: Literal["json", "csv"] = "json"


class ExportParameters(QueryModel):
    """Selects the submissions to export."""

    problem: str = Field(default="", description="Only those to this problem.")

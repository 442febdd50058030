"""The requests and responses of the HTTP API for submissions."""

from __future__ import annotations

from pydantic import BaseModel, Field

from accord.apps.problems.model.submissions import Judging, SubmissionPage
from accord.gateway.api.documents import ApiDocument, Time
from accord.gateway.api.responses import SummaryOut
from accord.gateway.http.parsing import QueryModel


class SubmissionsQuery(QueryModel):
    """The filters of a list of submissions."""

    user: str | None = Field(
        default=None, description="For teachers and assistants: list only this user's submissions."
    )
    limit: int = Field(default=50, ge=1, le=1000)
    cursor: str | None = Field(default=None, description="The previous page's 'next' value.")


class JudgingOut(ApiDocument):
    """A task that judged a submission."""

    SOURCES = (Judging,)

    task: str
    version: int = Field(description="The version of the problem.")
    time: Time = Field(description="When the task was added.")
    status: str
    points: float | None
    max_points: float


class SubmissionOut(SummaryOut):
    """A submission, with the fields of the task that counts."""

    COMPUTED = frozenset(
        {"status", "add_time", "days_late", "history", "max_score", "outdated", "void"}
    )

    status: str = Field(
        description="The task's status; or graded while an autograder hides the score from you, ungraded "
        "if it gave no result, or abandoned if a run without a verdict used an attempt."
    )
    days_late: int = Field(description="The days that had begun since the user's deadline.")
    max_score: float = Field(description="The points of all tests of the version that judged it.")
    outdated: bool = Field(
        description="Whether that version judges differently from the active one."
    )
    void: bool = Field(description="Whether a teacher has voided it.")
    history: list[JudgingOut] = Field(description="Its other judgings, oldest first.")


class SubmissionsOut(ApiDocument):
    """One page of submissions, newest first."""

    SOURCES = (SubmissionPage,)
    COMPUTED = frozenset({"items"})

    items: list[SubmissionOut]
    total: int
    next: str | None = Field(description="The cursor of the next page; null on the last.")


class SubmitQuery(QueryModel):
    """The query parameters of a submission."""

    user: str | None = Field(
        default=None, description="For teachers and assistants: the student whose submission it is."
    )
    test_run: bool = Field(
        default=False,
        description="Run only the visible tests. This uses no attempt and does not count.",
    )


class RejudgeIn(BaseModel):
    """Selects the submissions to rejudge."""

    user: str | None = Field(
        default=None, description="The user whose submissions are rejudged. By default, all users."
    )

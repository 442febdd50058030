"""The requests of the HTTP API for submissions."""

from __future__ import annotations

from pydantic import BaseModel, Field

from accord.gateway.http.parsing import QueryModel


class SubmissionsQuery(QueryModel):
    """The filters of a list of submissions."""

    user: str | None = Field(
        default=None, description="For teachers and assistants: list only this user's submissions."
    )
    limit: int = Field(default=50, ge=1, le=1000)
    cursor: str | None = Field(default=None, description="The previous page's 'next' value.")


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

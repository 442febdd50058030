"""The requests and responses of the HTTP API for problems."""

from __future__ import annotations

from typing import Any

from pydantic import BaseModel, Field

from accord.apps.problems.model.problem import (
    GroupSummary,
    LanguageChoice,
    ProblemEntry,
    ProblemVersion,
)
from accord.gateway.api.responses import ApiDocument, Time, ToolchainOut
from accord.gateway.http.parsing import QueryModel


class ProblemPath(BaseModel):
    """The path parameters that identify a problem."""

    problem: str = Field(description="The problem's name.")


class ProblemFilePath(ProblemPath):
    """A picture or an attachment of a problem."""

    name: str = Field(description="pictures/NAME or attachments/NAME")


class SampleOut(BaseModel):
    """A sample test case."""

    name: str
    stdin: str | None
    expected: str | None


class GroupOut(ApiDocument):
    """Test cases that are scored together."""

    SOURCES = (GroupSummary,)

    name: str
    parent: str = Field(
        description="The name of the group that contains it; empty if there is none."
    )
    sample: bool = Field(description="Whether submitters can see these test cases.")
    points: float = Field(description="The group's total points.")
    case_count: int = Field(description="The number of its own test cases.")


class ToolchainsIn(BaseModel, extra="forbid"):
    """Changes to a problem's toolchains."""

    toolchains: dict[str, str] = Field(
        min_length=1,
        max_length=64,
        description="Each language's toolchain: a version, a variant such as pypy, a digest, or 'default'.",
    )


class LanguageChoiceOut(ApiDocument):
    """A language or variant that submitters can choose."""

    SOURCES = (LanguageChoice,)

    language: str = Field(description="The value for a submission, such as python@pypy.")
    toolchain: ToolchainOut
    selector: str = Field(
        description="The value of requires.language_version that selects this toolchain for any task."
    )
    pinned: bool = Field(description="False until the owner or the first submission has fixed it.")
    available: bool = Field(description="False if the toolchain is gone.")


class ProblemOut(ApiDocument):
    """A problem as the caller may see it."""

    SOURCES = (ProblemVersion,)
    COMPUTED = frozenset(
        {
            "title",
            "version",
            "statement",
            "warnings",
            "attachments",
            "samples",
            "max_score",
            "limits",
            "language_limits",
            "language_choices",
            "audience",
            "assignment",
            "assignments",
            "environment",
            "autograder",
            "links",
        }
    )

    name: str = Field(
        description="The problem's name. It is NAME@OWNER if another teacher had the name first."
    )
    title: str
    owner: str
    version: int
    created: Time
    statement: str = Field(description="The problem statement, in Markdown.")
    warnings: list[str] = Field(
        description="For its teachers: a risk to its hidden test cases, and what the website cannot show "
        "of the statement."
    )
    attachments: dict[str, str] = Field(description="The URL path of each attachment, by name.")
    samples: list[SampleOut]
    groups: list[GroupOut]
    max_score: float
    toolchains: dict[str, str] = Field(
        description="The versions that the owner has chosen, by language."
    )
    language_choices: list[LanguageChoiceOut]
    languages: list[str] = Field(description="The allowed languages. Empty allows all.")
    environment: str | None = Field(
        description="The name of the environment that submissions run in."
    )
    limits: dict[str, Any] = Field(description="The resource limits per test case.")
    language_limits: dict[str, dict[str, Any]] = Field(
        description="Overrides of the limits, by language."
    )
    show: str = Field(
        description="What submitters see: score (only the score), tests (also each test case's verdict) or "
        "differences (also the first difference)."
    )
    autograder: bool = Field(description="Whether a Gradescope autograder grades it.")
    exam: bool = Field(description="Whether hidden test cases run apart from all other programs.")
    audience: dict[str, Any] | None = Field(
        description="The users with whom the problem is shared. Only its owner sees them."
    )
    assignment: str | None = Field(
        description="The assignment through which you see it: COURSE/NAME."
    )
    assignments: list[str] = Field(
        description="The problem's assignments in all courses. Only its owner sees them."
    )
    links: dict[str, str] = Field(description="The URL paths of related resources.")


class EntryOut(ApiDocument):
    """A problem summary in a listing."""

    SOURCES = (ProblemEntry,)
    COMPUTED = frozenset({"title", "max_score"})

    name: str
    title: str
    owner: str
    version: int
    max_score: float
    case_count: int


class ProblemsOut(BaseModel):
    """One page of problems, by name."""

    items: list[EntryOut]
    next: str | None = Field(description="The cursor of the next page; null on the last.")


class ProblemsQuery(QueryModel):
    """The filters of a list of problems."""

    search: str = Field(default="", max_length=200, description="A substring of the name or title.")
    limit: int = Field(default=50, ge=1, le=1000)
    cursor: str = Field(default="", description="The previous page's 'next' value.")


class ProblemVersionQuery(QueryModel):
    """The query parameters for reading a problem."""

    version: int = Field(
        default=0,
        ge=0,
        description="The problem's version, by default the active one. Only its teachers see others.",
    )


class ActivateVersionIn(BaseModel):
    """The version to activate."""

    version: int = Field(ge=1)

"""The requests and responses of the HTTP API for problems."""

# ruff: noqa: D101  # shared documents have the docstrings of the client's models

from __future__ import annotations

from typing import Any

from pydantic import BaseModel, Field

from accord.apps.problems.model.problem import (
    GroupSummary,
    LanguageChoice,
    ProblemEntry,
    ProblemVersion,
)
from accord.client import model
from accord.gateway.api.documents import ApiDocument, SharedDocument, shares_fields
from accord.gateway.http.parsing import QueryModel


class ProblemPath(BaseModel):
    """The path parameters that identify a problem."""

    problem: str = Field(description="The problem's name.")


class ProblemFilePath(ProblemPath):
    """A picture or an attachment of a problem."""

    name: str = Field(description="pictures/NAME or attachments/NAME")


@shares_fields(model.Sample)
class SampleOut(SharedDocument):
    COMPUTED = frozenset({"name", "args", "files", "stdin", "expected", "exit_code"})


@shares_fields(model.Group)
class GroupOut(SharedDocument):
    SOURCES = (GroupSummary,)


class ToolchainsIn(BaseModel, extra="forbid"):
    """Changes to a problem's toolchains."""

    toolchains: dict[str, str] = Field(
        min_length=1,
        max_length=64,
        description="Each language's toolchain: a version, a variant such as pypy, a digest, or 'default'.",
    )


@shares_fields(model.LanguageChoice)
class LanguageChoiceOut(SharedDocument):
    SOURCES = (LanguageChoice,)


@shares_fields(model.Problem)
class ProblemOut(SharedDocument):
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
    limits: dict[str, Any]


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

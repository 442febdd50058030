"""The table of problems on the page of an evaluation, or of a grader's batch."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

import msgspec
from pydantic import BaseModel, Field

from accord.apps.evaluation.reports import PASSED, Counts, Entry, count_entries


class ProblemsQuery(BaseModel):
    """The parameters in the links to a part of the table. An empty one matches everything."""

    kind: str = ""
    """Selects the problems with a sample that is counted as this."""
    language: str = ""
    difficulty: str = ""
    start: int = Field(default=0, ge=0, le=1 << 40)
    """The number of matching entries on earlier pages."""


class Reason(msgspec.Struct, frozen=True):
    """The samples of one problem that have the same result for the same reason."""

    kind: str
    text: str
    entries: Sequence[Entry]

    @property
    def count(self) -> int:
        return sum(entry.count for entry in self.entries)


class ProblemRow(msgspec.Struct, frozen=True, kw_only=True):
    """The samples of one problem."""

    name: str
    counts: Counts
    reasons: list[Reason]
    """The most common one comes first, and the samples that have passed come last."""


class ProblemsPage(msgspec.Struct, frozen=True, kw_only=True):
    """Consecutive rows of the table."""

    rows: list[ProblemRow]
    next: int | None
    """The value of ``start`` for the next page."""


def select_problems(entries: Iterable[Entry], query: ProblemsQuery, size: int) -> ProblemsPage:
    """Return a page with about ``size`` entries. Those of one problem must be consecutive."""
    rows: list[ProblemRow] = []
    position = 0
    for group in _group_matches(entries, query):
        # A problem is never split, because each part would have its own share of passed samples.
        if rows and position + len(group) > query.start + size:
            return ProblemsPage(rows=rows, next=position)
        if position >= query.start:
            rows.append(_build_row(group, query.kind))
        position += len(group)
    return ProblemsPage(rows=rows, next=None)


def _group_matches(entries: Iterable[Entry], query: ProblemsQuery) -> Iterator[list[Entry]]:
    matching = (
        entry
        for entry in entries
        if query.language in ("", entry.language) and query.difficulty in ("", entry.difficulty)
    )
    for _, same_problem in itertools.groupby(matching, lambda entry: entry.problem):
        group = list(same_problem)
        if any(query.kind in ("", entry.kind) for entry in group):
            yield group


def _build_row(entries: Sequence[Entry], kind: str) -> ProblemRow:
    by_reason = defaultdict(list)
    for entry in entries:
        if kind in ("", entry.kind):
            by_reason[entry.kind, entry.reason].append(entry)

    reasons = [Reason(kind, text, same) for (kind, text), same in by_reason.items()]
    return ProblemRow(
        name=entries[0].problem,
        counts=count_entries(entries),
        reasons=sorted(reasons, key=lambda reason: (reason.kind == PASSED, -reason.count)),
    )

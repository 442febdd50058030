"""Counts the samples of an evaluation, or the replies of a grader's call, for all parts of its page.

Each sample is counted as exactly one thing: passed, a kind of failure, or a reason for having no verdict.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from accord.apps.evaluation.summaries import (
    StoredEvaluation,
    Summary,
    is_evaluation,
    read_numbers,
    summarize_results,
)
from accord.client.model import UNFINISHED_STATUSES
from accord.grader.labels import (
    CALL_LABEL,
    COPY_COUNT_LABEL,
    FOLLOWS_LABEL,
    NO_CODE_COUNT_LABEL,
    REPLY_COUNT_LABEL,
    SAMPLE_LABEL,
    SKIPPED_COUNT_LABEL,
)
from accord.grader.notes import NOTES_LABEL_PREFIX, ReplyNote, read_notes
from accord.grader.verdicts.outcomes import SampleResult, read_outcome

PASSED = "passed"
NOT_JUDGED = "not judged"
UNFINISHED = "unfinished"
SKIPPED = "skipped"
_JUDGED = "judged"
"""Stands for passes and failures alike while a large evaluation runs, whose results are not yet read."""
_COUNT_LABEL_BY_KIND = {"no code": NO_CODE_COUNT_LABEL, SKIPPED: SKIPPED_COUNT_LABEL}
_NON_FAILURES = frozenset({PASSED, NOT_JUDGED, UNFINISHED, SKIPPED, _JUDGED})
_UNJUDGED_STATUSES = ("cancelled", "failed")


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """A sample, or several replies to one problem that have the same result for the same reason."""

    problem: str
    kind: str
    """What it is counted as."""
    reason: str
    """Why it has not passed. Empty if its kind says it all."""
    names: Sequence[str]
    """The numbers of its samples. A call may have recorded only some of them."""
    count: int
    task_id: str | None = None
    language: str = ""
    difficulty: str = ""
    is_isolated: bool = True


class Counts(msgspec.Struct, frozen=True):
    """The number of samples of each kind."""

    by_kind: Counter[str]

    @property
    def judged_count(self) -> int:
        """The number of samples that count toward the score."""
        return self.passed + self.by_kind[_JUDGED] + sum(count for _, count in self.failures)

    @property
    def passed(self) -> int:
        return self.by_kind[PASSED]

    @property
    def total(self) -> int:
        """The number of all samples, except the replies to skipped problems."""
        return self.by_kind.total() - self.by_kind[SKIPPED]

    @property
    def failures(self) -> list[tuple[str, int]]:
        """Each kind of failure with its number of samples, the most common first."""
        return [item for item in self.by_kind.most_common() if item[0] not in _NON_FAILURES]

    @property
    def segments(self) -> list[tuple[str, int, str]]:
        """The progress bar from left to right, as (kind, number of samples, name of the color)."""
        segments = [
            (PASSED, self.passed, "success"),
            (_JUDGED, self.by_kind[_JUDGED], "running"),
            *((kind, count, "unsuccessful") for kind, count in self.failures),
            (NOT_JUDGED, self.by_kind[NOT_JUDGED], "cancelled"),
            (UNFINISHED, self.by_kind[UNFINISHED], ""),
        ]
        return [(kind, count, color) for kind, count, color in segments if count]


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """All samples of a group of batches."""

    counts: Counts
    entries: Sequence[Entry] = ()
    """Those of one problem are consecutive. Empty if the results were not read."""
    unisolated: int = 0
    summary: Summary | None = None
    """Only a finished evaluation has one."""


def classify(line: Mapping[str, Any], result: SampleResult) -> str:
    """Return what a line of a batch's results is counted as, given the result that it has."""
    if line["status"] in UNFINISHED_STATUSES:
        return UNFINISHED
    if not result.has_verdict:
        return NOT_JUDGED
    return PASSED if result.passed else result.failure_kind


def read_entry(line: Mapping[str, Any], result: SampleResult) -> Entry:
    """Return the entry for a line of a batch's results, given the result that it has."""
    labels = line["labels"]
    kind = classify(line, result)
    reason = result.reason
    if kind in (PASSED, UNFINISHED) or line["status"] == "cancelled":
        reason = ""
    return Entry(
        problem=result.problem or line["name"],
        kind=kind,
        reason=reason,
        names=(labels.get(SAMPLE_LABEL, str(line["index"])),),
        count=max(read_numbers(labels, COPY_COUNT_LABEL), default=1),
        task_id=result.task_id,
        language=result.language or "unknown",
        difficulty=result.difficulty or "unknown",
        is_isolated=result.is_isolated,
    )


def build_report(
    evaluation: StoredEvaluation, lines: Iterable[Mapping[str, Any]], task_count: int
) -> Report:
    """Read all merged results. ``task_count`` includes the tasks that have not been submitted."""
    results = []
    entries = []
    labels_with_notes = []
    for line in lines:
        results.append(result := read_outcome(line))
        entries.append(read_entry(line, result))
        if any(name.startswith(NOTES_LABEL_PREFIX) for name in line["labels"]):
            labels_with_notes.append(line["labels"])

    # A later batch repeats the labels of the first, but they do not describe it once that is gone.
    labels = {} if FOLLOWS_LABEL in evaluation.batch.labels else evaluation.batch.labels
    if CALL_LABEL in labels:  # a batch that several calls share has the notes of each
        entries = _apply_notes(entries, read_notes(labels_with_notes))
        entries += _list_unnamed_replies(entries, labels)

    counts = count_entries(entries)
    total = max([task_count, *read_numbers(labels, REPLY_COUNT_LABEL)])
    if (missing := total - counts.by_kind.total()) > 0:
        counts.by_kind[NOT_JUDGED if evaluation.is_done else UNFINISHED] += missing

    ranks = {name: rank for rank, name in enumerate(dict.fromkeys(e.problem for e in entries))}
    has_summary = evaluation.is_done and is_evaluation(labels)
    return Report(
        counts=counts,
        entries=sorted(entries, key=lambda entry: ranks[entry.problem]),
        unisolated=sum(entry.count for entry in entries if not entry.is_isolated),
        summary=summarize_results(evaluation.batch, results) if has_summary else None,
    )


def count_entries(entries: Iterable[Entry]) -> Counts:
    by_kind: Counter[str] = Counter()
    for entry in entries:
        by_kind[entry.kind] += entry.count
    return Counts(by_kind)


def count_verdicts(counts_by_status: Mapping[str, int]) -> int:
    """Return how many of a batch's tasks have a verdict."""
    return sum(
        count
        for status, count in counts_by_status.items()
        if status not in (*UNFINISHED_STATUSES, *_UNJUDGED_STATUSES)
    )


def count_unread(counts_by_status: Mapping[str, int], total: int) -> Counts:
    """Return what the statuses of tasks show. They do not tell passes from partial scores, for example."""
    judged = count_verdicts(counts_by_status)
    unjudged = sum(counts_by_status.get(status, 0) for status in _UNJUDGED_STATUSES)
    by_kind = {_JUDGED: judged, NOT_JUDGED: unjudged, UNFINISHED: total - judged - unjudged}
    return Counts(Counter(by_kind))


def _apply_notes(entries: Sequence[Entry], notes: Sequence[ReplyNote]) -> list[Entry]:
    """Name the equal replies of each entry, and add an entry for replies that ran no task."""
    equal_names = {}
    added = []
    for note in notes:
        if not (names := tuple(map(str, note.indexes))):
            continue
        if note.kind == "equal":
            equal_names[names[:1]] = names
        else:
            added.append(
                Entry(
                    problem=note.problem,
                    kind=note.kind,
                    reason=note.reason,
                    names=names,
                    count=len(names),
                )
            )
    named = (replace(e, names=equal_names.get(tuple(e.names), e.names)) for e in entries)
    return [*named, *added]


def _list_unnamed_replies(entries: Sequence[Entry], labels: Mapping[str, str]) -> Iterator[Entry]:
    """Yield entries for the replies that a call's labels count, but that no note names."""
    named = count_entries(entries).by_kind
    for kind, label in _COUNT_LABEL_BY_KIND.items():
        if (count := sum(read_numbers(labels, label)) - named[kind]) > 0:
            yield Entry(problem="", kind=kind, reason="", names=(), count=count)

"""Counts the replies of a grader's call. Unlike an evaluation's samples, not each of them has a task."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

import msgspec

from accord.apps.evaluation.summaries import (
    ResultReader,
    StoredEvaluation,
    merge_results,
    read_numbers,
)
from accord.grader.labels import (
    CALL_LABEL,
    COPY_COUNT_LABEL,
    GRADER_LABELS,
    NO_CODE_COUNT_LABEL,
    REPLY_COUNT_LABEL,
    SKIPPED_COUNT_LABEL,
)


class CallSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The numbers of a call's replies."""

    replies: int
    """Those that get a reward, which excludes the replies to skipped problems."""
    passed: int
    skipped: int
    unjudged: int
    unisolated: int
    failures: list[tuple[str, int]]
    """Each kind of failure with its number of replies, the most common first."""


def is_call(labels: Mapping[str, str]) -> bool:
    """Return whether a batch with these labels judges the replies of a grader's call."""
    return GRADER_LABELS.items() <= labels.items() and CALL_LABEL in labels


def count_copies(labels: Mapping[str, str]) -> int:
    """Return how many samples a task with these labels stands for."""
    return max(read_numbers(labels, COPY_COUNT_LABEL), default=1)


def count_replies(call: StoredEvaluation, read_results: ResultReader) -> CallSummary:
    """Return the summary of a finished call. This reads all its results."""
    total, no_code, skipped = (
        sum(read_numbers(call.batch.labels, label))
        for label in (REPLY_COUNT_LABEL, NO_CODE_COUNT_LABEL, SKIPPED_COUNT_LABEL)
    )
    judged = [
        (result, count_copies(labels))
        for result, labels in merge_results(call, read_results)
        if result.has_verdict
    ]

    failures = Counter({"no code": no_code} if no_code else {})
    for result, copies in judged:
        if not result.passed:
            failures[result.failure_kind] += copies

    replies = no_code + sum(copies for _, copies in judged)
    return CallSummary(
        replies=replies,
        passed=replies - failures.total(),
        skipped=skipped,
        unjudged=max(0, total - skipped - replies),
        unisolated=sum(copies for result, copies in judged if not result.is_isolated),
        failures=failures.most_common(),
    )

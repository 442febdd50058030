"""Summarizes an evaluation from the results of its batches, for both the commands and the pages."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from accord.apps.evaluation.labels import (
    BASE_LABEL,
    BATCH_LABELS,
    DATASET_LABEL,
    KS_LABEL,
    SAMPLE_COUNT_LABEL,
)
from accord.apps.evaluation.scores import DEFAULT_KS, Score, break_down, compute_score
from accord.client.model import Batch
from accord.core.model.units import pluralize
from accord.grader.labels import FOLLOWS_LABEL, PROBLEM_LABEL, SAMPLE_LABEL
from accord.grader.verdicts.outcomes import SampleResult, read_outcome

LABEL_FILTERS = [f"{key}:{value}" for key, value in BATCH_LABELS.items()]
"""Selects evaluations and their follow-up batches from a list of batches."""

ResultReader = Callable[[str], Iterable[Mapping[str, Any]]]
"""Returns the results of the batch with this id."""


class StoredEvaluation(msgspec.Struct, frozen=True):
    """The batches of one evaluation, or of one call of a grader."""

    batch: Batch
    follow_ups: Sequence[Batch]
    """The same user's batches in which some samples were judged again, newest first."""

    @property
    def name(self) -> str:
        """The name, or the id if it has none."""
        return self.batch.name or self.batch.id

    @property
    def dataset(self) -> str:
        """The name of the data set."""
        return self.batch.labels.get(DATASET_LABEL, "")

    @property
    def batches(self) -> list[Batch]:
        """All batches, oldest first."""
        return [self.batch, *reversed(self.follow_ups)]

    @property
    def is_done(self) -> bool:
        """True if all batches have ended."""
        return all(batch.done for batch in self.batches)

    @property
    def cache_key(self) -> str:
        """A key that changes when a batch is added, ends or is retried."""
        return " ".join(f"{batch.id}@{batch.done_time}" for batch in self.batches)


class ProblemSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The samples of one problem."""

    samples: int
    passed: int
    best: SampleResult
    """The first sample that passed, or else the first one."""
    worst: SampleResult
    """The first sample that failed, or else the first one."""
    conditions: dict[str, str]
    """Describes the tests, limits, toolchains and isolation modes. A value is empty if it is unknown."""


class Overview(msgspec.Struct, frozen=True, kw_only=True):
    """What a list shows of an evaluation: its score, or why it has none."""

    score: Score | None = None
    no_score_reason: str | None = None


class Summary(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a whole evaluation. It has no score while any sample lacks a verdict."""

    overview: Overview
    unjudged: int = 0
    base_score: Score | None = None
    groups: dict[str, dict[str, Score]] = {}
    isolated: int = 0
    toolchains: list[Mapping[str, str]] = []
    problems: dict[str, ProblemSummary] = {}


def is_evaluation(labels: Mapping[str, str]) -> bool:
    """Return whether a batch with these labels is the first batch of an evaluation."""
    return BATCH_LABELS.items() <= labels.items() and FOLLOWS_LABEL not in labels


def summarize(evaluation: StoredEvaluation, read_results: ResultReader) -> Summary:
    """Return the summary. This reads all results of a finished evaluation, and none of another."""
    if not evaluation.is_done:
        return Summary(overview=Overview(no_score_reason="not finished"))

    results = map(read_outcome, merge_results(evaluation, read_results))
    return summarize_results(evaluation.batch, list(results))


def summarize_results(batch: Batch, results: Sequence[SampleResult]) -> Summary:
    """Return the summary of a finished evaluation, given its first batch and each sample's result."""
    total = max([len(results), *read_numbers(batch.labels, SAMPLE_COUNT_LABEL)])

    if unjudged := total - sum(result.has_verdict for result in results):
        reason = f"{pluralize(unjudged, 'sample')} not judged"
        return Summary(overview=Overview(no_score_reason=reason), unjudged=unjudged)
    if any(result.is_score_out_of_range for result in results):
        return Summary(overview=Overview(no_score_reason="a checker's score is out of range"))
    if not results:
        return Summary(overview=Overview(no_score_reason="no samples"))

    ks = read_numbers(batch.labels, KS_LABEL) or DEFAULT_KS
    groups = break_down(results, ks)
    if len(groups["language"]) == 1:
        del groups["language"]

    by_problem = defaultdict(list)
    for result in results:
        by_problem[result.problem].append(result)

    return Summary(
        overview=Overview(score=compute_score(results, ks)),
        base_score=compute_score(results, ks, base=True) if BASE_LABEL in batch.labels else None,
        groups={field: scores for field, scores in groups.items() if scores},
        isolated=sum(result.is_isolated for result in results),
        toolchains=list({repr(r.toolchain): r.toolchain for r in results if r.toolchain}.values()),
        problems={name: _summarize_problem(samples) for name, samples in by_problem.items()},
    )


def find_code_path(sample: SampleResult, paths: Collection[str]) -> str | None:
    """Return which of its task's source files has a sample's code, or None if there is no such file."""
    return sample.code_path if sample.code_path in paths else None


def merge_results(
    evaluation: StoredEvaluation, read_results: ResultReader
) -> Iterator[Mapping[str, Any]]:
    """Yield one line of results for each sample: its last one with a verdict, or else its last one.

    All batches have their samples in the same order, so they are read side by side, and only as far as the
    caller needs.
    """
    streams = [iter(read_results(batch.id)) for batch in evaluation.batches]
    heads = [next(stream, None) for stream in streams]
    postponed = {}
    while first := next(filter(None, heads), None):
        sample = _identify_sample(first)
        positions = [n for n, head in enumerate(heads) if head and _identify_sample(head) == sample]
        attempts = [head for n, head in enumerate(heads) if head and n in positions]
        line = next(filter(_has_verdict, reversed(attempts)), attempts[-1])
        for position in positions:
            heads[position] = next(streams[position], None)

        # Earlier releases could delete single tasks. The batches are then out of step, and a later one may
        # still have this sample.
        if any(heads[positions[-1] + 1 :]) and not _has_verdict(line):
            postponed[sample] = line
        else:
            postponed.pop(sample, None)
            yield line
    yield from postponed.values()


def _has_verdict(line: Mapping[str, Any]) -> bool:
    return line["verdict"] is not None or read_outcome(line).has_verdict


def _identify_sample(line: Mapping[str, Any]) -> tuple[str, str]:
    return line["labels"].get(PROBLEM_LABEL, ""), line["labels"].get(SAMPLE_LABEL, line["id"])


def read_numbers(labels: Mapping[str, str], label: str) -> list[int]:
    """Return the positive numbers in a label, which anyone may have set to anything."""
    return [int(word) for word in re.findall(r"\b[1-9][0-9]{0,8}\b", labels.get(label, ""))]


def _summarize_problem(samples: Sequence[SampleResult]) -> ProblemSummary:
    return ProblemSummary(
        samples=len(samples),
        passed=sum(sample.passed for sample in samples),
        best=max(samples, key=lambda sample: sample.passed),
        worst=min(samples, key=lambda sample: sample.passed),
        conditions={
            "tests": _join_distinct(sample.tests for sample in samples),
            "limits": _join_distinct(sample.limits for sample in samples),
            "toolchains": _join_distinct(map(_describe_toolchain, samples)),
            "isolation modes": _join_distinct(map(_describe_isolation, samples)),
        },
    )


def _join_distinct(values: Iterable[str]) -> str:
    return " / ".join(sorted(set(values) - {""}))


def _describe_toolchain(sample: SampleResult) -> str:
    if not (toolchain := sample.toolchain):
        return ""
    return f"{toolchain['name']}: {toolchain['version']} [{toolchain['digest'][:12] or 'host'}]"


def _describe_isolation(sample: SampleResult) -> str:
    if sample.verdict in (None, "compile_error") or not sample.has_code:  # no test has run
        return ""
    mode = "isolated tests" if sample.is_isolated else "unisolated tests"
    return f"{mode} (sandbox: {sample.sandbox})" if sample.sandbox else mode

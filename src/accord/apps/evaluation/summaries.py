"""Summarizes an evaluation from the results of its batches, for both the commands and the pages."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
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
from accord.grader.labels import FOLLOWS_LABEL, SAMPLE_LABEL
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
    failures: list[tuple[str, int]] = []
    """Each kind of failure with its number of samples, the most common first."""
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

    batch = evaluation.batch
    results = [result for result, _ in merge_results(evaluation, read_results)]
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
        failures=Counter(r.failure_kind for r in results if not r.passed).most_common(),
        isolated=sum(result.is_isolated for result in results),
        toolchains=list({repr(r.toolchain): r.toolchain for r in results if r.toolchain}.values()),
        problems={name: _summarize_problem(samples) for name, samples in by_problem.items()},
    )


def find_code_path(sample: SampleResult, paths: Collection[str]) -> str | None:
    """Return which of its task's source files has a sample's code, or None if there is no such file."""
    return sample.code_path if sample.code_path in paths else None


def merge_results(
    evaluation: StoredEvaluation, read_results: ResultReader
) -> list[tuple[SampleResult, Mapping[str, str]]]:
    """Return each sample's result and labels, from the last batch that has it."""
    results = {}
    for batch in evaluation.batches:
        for line in read_results(batch.id):
            result = read_outcome(line)
            labels = line["labels"]
            results[result.problem, labels.get(SAMPLE_LABEL, result.task_id)] = result, labels
    return list(results.values())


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

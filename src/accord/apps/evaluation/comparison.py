"""Compares two evaluations problem by problem. A is the baseline, and each difference is B minus A."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterator, Sequence

import msgspec

from accord.apps.evaluation.scores import estimate_difference_interval, estimate_pass_at_k
from accord.apps.evaluation.summaries import ProblemSummary, StoredEvaluation, Summary
from accord.core.model.errors import Invalid
from accord.core.model.units import pluralize
from accord.grader.verdicts.outcomes import SampleResult


class ProblemPair(msgspec.Struct, frozen=True, kw_only=True):
    """One problem in both evaluations, with its pass@k in each."""

    name: str
    a: ProblemSummary
    b: ProblemSummary
    score_a: float
    score_b: float

    @property
    def difference(self) -> float:
        """Positive if the problem was gained, and negative if it was lost."""
        return self.score_b - self.score_a

    @property
    def examples(self) -> tuple[SampleResult, SampleResult]:
        """A sample of A and one of B. The side with the lower score shows a failure."""
        return (
            self.a.worst if self.difference > 0 else self.a.best,
            self.b.worst if self.difference < 0 else self.b.best,
        )


class Comparison(msgspec.Struct, frozen=True, kw_only=True):
    """The pass@k of two evaluations on their common problems."""

    a: StoredEvaluation
    b: StoredEvaluation
    k: int
    problems: dict[str, ProblemPair]
    only_in_a: int
    only_in_b: int
    score_a: float
    score_b: float
    interval: tuple[float, float] | None
    """The 95% confidence interval of the difference, or None for a single problem."""
    gained: list[ProblemPair]
    """The largest change comes first, as in ``lost``."""
    lost: list[ProblemPair]
    warnings: list[str]

    @property
    def difference(self) -> float:
        """The mean of the problems' differences."""
        return self.score_b - self.score_a

    @property
    def conclusion(self) -> str:
        """What the interval means, in a sentence."""
        if self.interval is None:
            return "One problem is too few for a confidence interval."
        low, high = self.interval
        if low <= 0 <= high:
            return "No significant difference: the interval includes 0."
        return f"B scores significantly {'higher' if low > 0 else 'lower'} than A."

    def get_problem(self, name: str) -> ProblemPair:
        """Return a common problem. Raises Invalid."""
        if name not in self.problems:
            example = next(iter(self.problems))
            raise Invalid(f"{name} is not in both evaluations. Name a problem such as {example}.")
        return self.problems[name]


def compare(
    a: StoredEvaluation,
    b: StoredEvaluation,
    k: int,
    load_summary: Callable[[StoredEvaluation], Summary],
) -> Comparison:
    """Compare pass@k. Raises Invalid if a score is missing, no problem is common, or k is too large."""
    problems_a = _require_problems(a, load_summary(a))
    problems_b = _require_problems(b, load_summary(b))
    pairs = [
        _pair_problem(name, problem, problems_b[name], k)
        for name, problem in problems_a.items()
        if name in problems_b
    ]
    if not pairs:
        raise Invalid("The evaluations have no problem in common. Choose two of the same data set.")

    only_in_a = len(problems_a) - len(pairs)
    only_in_b = len(problems_b) - len(pairs)
    warnings = []
    if a.batch.id == b.batch.id:
        warnings.append("A and B are the same evaluation.")
    if a.dataset and b.dataset and a.dataset != b.dataset:
        warnings.append(f"The data sets differ: {a.dataset} in A, but {b.dataset} in B.")
    if only_in_a or only_in_b:
        warnings.append(
            f"Only common problems count. Left out: {only_in_a:,} of A and {only_in_b:,} of B."
        )

    by_change = sorted(pairs, key=lambda pair: -abs(pair.difference))
    return Comparison(
        a=a,
        b=b,
        k=k,
        problems={pair.name: pair for pair in pairs},
        only_in_a=only_in_a,
        only_in_b=only_in_b,
        score_a=statistics.fmean(pair.score_a for pair in pairs),
        score_b=statistics.fmean(pair.score_b for pair in pairs),
        interval=estimate_difference_interval([pair.difference for pair in pairs]),
        gained=[pair for pair in by_change if pair.difference > 0],
        lost=[pair for pair in by_change if pair.difference < 0],
        warnings=[*warnings, *_compare_conditions(pairs)],
    )


def _require_problems(evaluation: StoredEvaluation, summary: Summary) -> dict[str, ProblemSummary]:
    if reason := summary.overview.no_score_reason:
        raise Invalid(
            f"{evaluation.name} has no score: {reason}. "
            "Let its 'accord eval' command finish, or run that again."
        )
    return summary.problems


def _pair_problem(name: str, a: ProblemSummary, b: ProblemSummary, k: int) -> ProblemPair:
    if k > min(a.samples, b.samples):
        raise Invalid(
            f"pass@{k} needs {k} samples of each problem, but {name} has {a.samples} in A and "
            f"{b.samples} in B. Use a smaller k."
        )
    return ProblemPair(
        name=name,
        a=a,
        b=b,
        score_a=estimate_pass_at_k(a.samples, a.passed, k),
        score_b=estimate_pass_at_k(b.samples, b.passed, k),
    )


def _compare_conditions(pairs: Sequence[ProblemPair]) -> Iterator[str]:
    """Yield a warning for each kind of condition that differs, or that cannot be compared."""
    for kind in pairs[0].a.conditions:
        known = [pair for pair in pairs if pair.a.conditions[kind] and pair.b.conditions[kind]]
        changed = [pair for pair in known if pair.a.conditions[kind] != pair.b.conditions[kind]]
        if changed:
            example = changed[0]
            yield (
                f"The {kind} differ for {pluralize(len(changed), 'problem')}. {example.name} has "
                f"{example.a.conditions[kind]} in A, but {example.b.conditions[kind]} in B."
            )
        if not known:
            yield f"The {kind} may differ: they are not recorded in both evaluations."

"""pass@k with its standard error, and the confidence interval of a difference between two scores."""

from __future__ import annotations

import math
import statistics
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence

import msgspec

from accord.grader.verdicts.outcomes import SampleResult

DEFAULT_KS = (1, 10, 100)
_Z_95_PERCENT = statistics.NormalDist().inv_cdf(0.975)
_DIFFICULTY_ORDER = (
    *("introductory", "interview", "competition"),
    *("easy", "medium", "medium_hard", "hard", "very_hard", "harder", "hardest"),
)


class Estimate(msgspec.Struct, frozen=True):
    """A mean over problems. The standard error is None if there is only one."""

    value: float
    standard_error: float | None


class Score(msgspec.Struct, frozen=True, kw_only=True):
    """The score of some samples."""

    pass_at_k: dict[int, Estimate]
    """A k above the number of any problem's samples is left out."""
    problems: int
    samples: int
    passed: int
    mean_score: Estimate | None = None
    """The mean over problems of their samples' mean score. None unless a checker may award points."""


def estimate_pass_at_k(samples: int, passed: int, k: int) -> float:
    """Return the chance that at least one of ``k`` samples passes, drawn without replacement.

    This is the unbiased estimator of Chen et al., "Evaluating Large Language Models Trained on Code" (2021).

    >>> estimate_pass_at_k(4, 1, 1), estimate_pass_at_k(4, 1, 2), estimate_pass_at_k(4, 2, 3)
    (0.25, 0.5, 1.0)
    """
    return 1 - math.comb(samples - passed, k) / math.comb(samples, k)


def compute_score(
    results: Iterable[SampleResult], ks: Iterable[int], *, base: bool = False
) -> Score:
    """Return the score of one or more samples. With ``base``, only EvalPlus's base inputs count."""
    by_problem = defaultdict(list)
    for result in results:
        by_problem[result.problem].append(result)
    problems = by_problem.values()

    mean_score = None
    if any(result.max_points for samples in problems for result in samples):
        mean_score = _estimate_mean(
            [statistics.fmean(r.score for r in samples) for samples in problems]
        )

    groups = [[r.passed_first_case if base else r.passed for r in samples] for samples in problems]
    return Score(
        pass_at_k={
            k: _estimate_mean([estimate_pass_at_k(len(group), sum(group), k) for group in groups])
            for k in ks
            if k <= min(map(len, groups))
        },
        problems=len(groups),
        samples=sum(map(len, groups)),
        passed=sum(map(sum, groups)),
        mean_score=mean_score,
    )


def _estimate_mean(values: Sequence[float]) -> Estimate:
    error = statistics.stdev(values) / math.sqrt(len(values)) if len(values) > 1 else None
    return Estimate(statistics.fmean(values), error)


def estimate_difference_interval(differences: Sequence[float]) -> tuple[float, float] | None:
    """Return the 95% confidence interval of the mean of paired differences, or None if there is only one.

    This is the normal interval after adding one gain and one loss. Without them it is too narrow if few
    problems change, and has no width if none does. For one sample of each problem it is the interval of
    Bonett and Price, "Adjusted Wald Confidence Interval for a Difference of Binomial Proportions Based on
    Paired Data" (2012).
    """
    if len(differences) <= 1:
        return None
    adjusted = [*differences, 1.0, -1.0]
    center = statistics.fmean(adjusted)
    margin = _Z_95_PERCENT * statistics.pstdev(adjusted) / math.sqrt(len(adjusted))
    return max(center - margin, -1.0), min(center + margin, 1.0)


def break_down(results: Sequence[SampleResult], ks: Sequence[int]) -> dict[str, dict[str, Score]]:
    """Return the scores by ``language`` and by ``difficulty``. The latter is empty if the data has none."""

    def score_groups(key: Callable[[SampleResult], str]) -> dict[str, Score]:
        groups = defaultdict(list)
        for result in results:
            groups[key(result) or "unknown"].append(result)
        names = sorted(groups, key=_rank) if any(map(key, results)) else []
        return {name: compute_score(groups[name], ks) for name in names}

    return {
        "language": score_groups(lambda result: result.language),
        "difficulty": score_groups(lambda result: result.difficulty),
    }


def _rank(name: str) -> tuple[int, str]:
    is_known = name.lower() in _DIFFICULTY_ORDER
    return _DIFFICULTY_ORDER.index(name.lower()) if is_known else len(_DIFFICULTY_ORDER), name

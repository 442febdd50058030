"""The IOI's score for a problem: the sum of each subtask's best result over all submissions."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence

from accord.apps.problems.model.problem import GroupSummary

_SCORE_DECIMALS = 9
_TOLERANCE_POINTS = 1e-6

GroupPoints = Mapping[int, float]
"""A submission's points in each group, by the group's position. Skipped groups may be missing."""


def combine_subtasks(
    groups: Sequence[GroupSummary], results: Sequence[tuple[GroupPoints, float]]
) -> float:
    """Return the score. Each result comes with the fraction that its late penalty leaves.

    The subtasks are the top-level groups. One that only adds up its subgroups, as ``secret`` does in a
    Kattis package, is replaced by them.

    >>> groups = [GroupSummary(points=points, case_count=1) for points in (60, 40)]
    >>> combine_subtasks(groups, [({0: 60}, 1), ({1: 40}, 1)])
    100.0
    """
    children: defaultdict[str, list[int]] = defaultdict(list)
    for position, group in enumerate(groups):
        children[group.parent].append(position)

    def adds_up(position: int, parts: Sequence[int]) -> bool:
        return all(
            abs(points.get(position, 0) - math.fsum(points.get(part, 0) for part in parts))
            < _TOLERANCE_POINTS
            for points, _ in results
        )

    def best(position: int) -> float:
        group = groups[position]
        if group.name and group.aggregation == "sum" and not group.case_count:
            parts = children[group.name]
            # The group's score is the sum of all its subgroups or, with Kattis's option
            # ignore_sample, the score of the last one. The results show which applies.
            for counted in (parts, parts[-1:]):
                if adds_up(position, counted):
                    return math.fsum(map(best, counted))
        return max(points.get(position, 0) * fraction for points, fraction in results)

    return round(math.fsum(map(best, children[""])), _SCORE_DECIMALS)

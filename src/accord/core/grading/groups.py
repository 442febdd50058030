"""The tree of test groups: which test cases must run, and the verdict and score that their results give.

The rules are those of the Kattis problem package format, versions ``legacy`` ("Graders") and ``2025-09``
("Result aggregation"). The tree is stored as a list in which each group is followed by its descendants. A
group's own test cases come before its subgroups, so the test cases are in the order in which they are judged.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from typing import Annotated, NamedTuple

import msgspec

from accord.core.grading.checks import CheckResult
from accord.core.model.result import Verdict
from accord.core.model.serialization import constraint
from accord.core.model.spec import Case

MAX_GROUPS = 1_000
MAX_POINTS = 1e15
"""The upper limit for a score that no other rule limits. Integers up to this value are exact as floats."""
_SCORE_DECIMALS = 9
"""Scores are rounded to this many decimals, which hides the rounding errors of sums such as three
thirds.
"""
_AGGREGATIONS: Mapping[str, Callable[[Sequence[float]], float]] = {
    "sum": math.fsum,
    "avg": lambda scores: math.fsum(scores) / len(scores),  # ``statistics`` is slow to import
    "min": min,
    "max": max,
}
_VERDICTS_WORST_FIRST = (
    Verdict.RUNTIME_ERROR,
    Verdict.MEMORY_LIMIT,
    Verdict.DISK_LIMIT,
    Verdict.TIME_LIMIT,
    Verdict.OUTPUT_LIMIT,
    Verdict.WRONG_ANSWER,
    Verdict.FORMAT_ERROR,
)

Points = Annotated[float, constraint(minimum=0, maximum=MAX_POINTS)]
GroupName = Annotated[str, constraint(maxLength=128)]


class GroupRules(msgspec.Struct, frozen=True, kw_only=True):
    """How a group's test cases and subgroups are judged."""

    name: GroupName = ""
    """The display name, such as "small numbers"."""
    parent: GroupName = ""
    """The name of an earlier group that contains this one. The scores of groups without a parent add up."""
    sample: bool = False
    """Show this group's own test cases and their expected outputs to submitters."""
    points: Annotated[float | None, constraint(minimum=0, maximum=1_000_000)] = None
    """Points for passing the whole group. By default its score is aggregated."""
    aggregation: Annotated[str, constraint(enum=tuple(_AGGREGATIONS))] = "sum"
    """How the scores of the group's test cases and subgroups give the group's score."""
    verdict: Annotated[str, constraint(enum=("first_error", "worst_error", "always_accept"))] = (
        "first_error"
    )
    """How the verdicts of the group's test cases and subgroups give the group's verdict."""
    accept_if_any_accepted: bool = False
    """Accept the group if any of its test cases and subgroups is accepted."""
    ignore_sample: bool = False
    """Count only the last test case or subgroup that was judged, which leaves out the samples before it."""
    stop_at_failure: bool = False
    """Skip the group's remaining test cases and subgroups after the first that is not accepted."""
    require_pass: Annotated[tuple[GroupName, ...], constraint(maxItems=100)] = ()
    """Earlier groups whose test cases must all pass. Otherwise this group is skipped and scores 0."""
    reject_points: Points = 0.0
    """The points for each of the group's own test cases that fails."""
    unbounded: bool = False
    """Let a Kattis output validator award the group's own test cases more than their points."""
    validator_score: Annotated[str, constraint(enum=("optional", "required", "forbidden"))] = (
        "optional"
    )
    """Whether a Kattis output validator must or must not score the test cases that it accepts."""
    aggregator_args: Annotated[tuple[str, ...] | None, constraint(maxItems=100)] = None
    """If given, the problem's aggregator runs with these arguments and decides the verdict and score."""
    max_points: Points | None = None
    """The group's full score, if an aggregator or an output validator awards the points."""


class TestGroup(GroupRules, frozen=True, kw_only=True):
    """A group of test cases, as it is stored with them."""

    number: int
    """The number of test cases directly in the group, not counting its subgroups."""
    # Stored packs have this field under another name.
    aggregator_args: tuple[str, ...] | None = msgspec.field(default=None, name="grader_args")


class _Node(msgspec.Struct):
    group: TestGroup
    position: int
    """The group's index in the list of groups; -1 for the implicit root."""
    indexes: range
    """The indexes of the test cases directly in the group."""
    children: list[_Node] = msgspec.field(default_factory=list)

    @property
    def end(self) -> int:
        """The index after the last test case in or below this group."""
        return self.children[-1].end if self.children else self.indexes.stop


def group_ranges(groups: Sequence[TestGroup], case_count: int) -> Iterator[tuple[TestGroup, range]]:
    """Yield each group with the indexes of its own test cases.

    Without groups, a single implicit group has all test cases.
    """
    start = 0
    for group in groups or (TestGroup(number=case_count),):
        end = min(start + group.number, case_count)
        yield group, range(start, end)
        start = end


def _build_tree(groups: Sequence[TestGroup], case_count: int) -> _Node:
    root = _Node(TestGroup(number=0), -1, range(0))
    by_name = {"": root}
    for position, (group, indexes) in enumerate(group_ranges(groups, case_count)):
        node = _Node(group, position, indexes)
        by_name[group.parent].children.append(node)
        by_name.setdefault(group.name, node)
    return root


# -- full scores -----------------------------------------------------------------------------


def full_scores(groups: Sequence[TestGroup], cases: Sequence[Case]) -> tuple[float, list[float]]:
    """Return the score of a perfect program, in total and in each group.

    Where points are unbounded and ``max_points`` is missing, the test cases' own points are used
    instead.
    """
    by_position: dict[int, float] = {}

    def visit(node: _Node) -> tuple[float, float]:
        """Return the upper bound of the group's score, which may be infinite, and its finite full score."""
        group = node.group
        own = [cases[index].points for index in node.indexes]
        parts = [(math.inf if group.unbounded else points, points) for points in own]
        parts += map(visit, node.children)
        parts = (parts[-1:] if group.ignore_sample else parts) or [(0.0, 0.0)]
        bound, nominal = map(_AGGREGATIONS[group.aggregation], zip(*parts, strict=True))
        if group.aggregator_args is not None:
            bound = math.inf
        if group.points is not None:
            bound = group.points
        if group.max_points is not None:
            bound = min(bound, group.max_points)
        nominal = nominal if math.isinf(bound) else bound
        by_position[node.position] = round(nominal, _SCORE_DECIMALS)
        return bound, nominal

    visit(_build_tree(groups, len(cases)))
    return by_position[-1], [by_position[position] for position in range(len(groups))]


def score_limit(groups: Sequence[TestGroup], cases: Sequence[Case]) -> float:
    """Return a score that no program can exceed.

    The limit may be above the full score. A group that stops early takes the minimum or average of
    fewer test cases, which can be higher than that of all of them.
    """

    def visit(node: _Node) -> float:
        group = node.group
        if group.points is not None:
            return group.points
        if group.unbounded or group.aggregator_args is not None:
            return MAX_POINTS
        own = (max(cases[index].points, group.reject_points) for index in node.indexes)
        return math.fsum((*own, *map(visit, node.children)))

    return round(min(MAX_POINTS, visit(_build_tree(groups, len(cases)))), _SCORE_DECIMALS)


# -- judging ---------------------------------------------------------------------------------


class PartResult(NamedTuple):
    """The result of a test case or group."""

    verdict: Verdict
    points: float
    share: float = 1.0
    """The lowest fraction of its points that an accepted test case earned."""


class AggregatorCall(msgspec.Struct, frozen=True):
    """A request to run the problem's aggregator on the results of a group's parts."""

    args: tuple[str, ...]
    grades: Sequence[PartResult]


def share_of(case: Case, check: CheckResult) -> float:
    """Return the fraction of a test case's points that a check awarded, from 0 to 1."""
    if check.points is None or not case.points:
        return check.share
    return min(max(check.points / case.points, 0.0), 1.0)


class Scorer:
    """Computes a score by walking the tree of test groups in order, asking for one result at a time.

    Args:
        stop_at_failure: skip everything after the first failed test case, whatever the groups say.
    """

    def __init__(
        self, groups: Sequence[TestGroup], cases: Sequence[Case], *, stop_at_failure: bool = False
    ) -> None:
        self._cases = cases
        self._group_count = len(groups)
        self.stop_at_failure = stop_at_failure
        self._failures = 0
        """The number of failed test cases, plus the groups whose requirements were not met."""
        self._passed_groups: set[str] = set()
        self.position = 0
        """Every test case before this index has been judged or skipped."""
        self.group_points: dict[int, float] = {}
        """The score of each group that has been judged, by its position."""
        self.grade = PartResult(Verdict.OK, 0.0)
        """The overall result, once ``needs`` is None."""
        self._walk = self._judge_group(_build_tree(groups, len(cases)))
        self.needs: int | AggregatorCall | None = next(self._walk, None)
        """The index of the test case whose result is needed, or a run of the aggregator; None at the end."""

    def advance(self, result: CheckResult) -> None:
        """Supply the result that ``needs`` asks for."""
        try:
            self.needs = self._walk.send(result)
        except StopIteration as end:
            self.grade = end.value._replace(points=round(end.value.points, _SCORE_DECIMALS))
            self.position = len(self._cases)
            self.needs = None

    def _judge_group(self, node: _Node) -> Generator[int | AggregatorCall, CheckResult, PartResult]:
        group = node.group
        earlier_failures = self._failures
        if not self._passed_groups.issuperset(group.require_pass):
            self._failures += 1
            return self._record(node, PartResult(Verdict.WRONG_ANSWER, 0.0))

        grades: list[PartResult] = []
        parts: tuple[int | _Node, ...] = (*node.indexes, *node.children)
        for part in parts:
            if isinstance(part, _Node):
                grades.append((yield from self._judge_group(part)))
            else:
                self.position = part
                grades.append(self._grade_case(group, self._cases[part], (yield part)))
            if (self.stop_at_failure and self._failures) or (
                group.stop_at_failure and grades[-1].verdict is not Verdict.OK
            ):
                break

        self.position = node.end
        if self._failures == earlier_failures:
            self._passed_groups.add(group.name)

        if group.aggregator_args is None or not grades:
            grade = _aggregate(group, grades)
        else:
            graded = yield AggregatorCall(group.aggregator_args, grades)
            grade = PartResult(graded.verdict, graded.points or 0.0)
        if group.points is not None:
            points = group.points * grade.share if grade.verdict is Verdict.OK else 0.0
            grade = grade._replace(points=points)
        return self._record(node, grade)

    def _grade_case(self, group: TestGroup, case: Case, check: CheckResult) -> PartResult:
        if check.verdict is not Verdict.OK:
            self._failures += 1
            return PartResult(check.verdict, group.reject_points)
        share = share_of(case, check)
        if group.unbounded and check.points is not None:
            return PartResult(Verdict.OK, min(max(check.points, -MAX_POINTS), MAX_POINTS), share)
        return PartResult(Verdict.OK, case.points * share, share)

    def _record(self, node: _Node, grade: PartResult) -> PartResult:
        if 0 <= node.position < self._group_count:
            self.group_points[node.position] = round(grade.points, _SCORE_DECIMALS)
        return grade


def _aggregate(group: GroupRules, grades: Sequence[PartResult]) -> PartResult:
    """Combine the results of a group's parts, as Kattis does by default."""
    grades = grades[-1:] if group.ignore_sample else grades
    errors = [grade.verdict for grade in grades if grade.verdict is not Verdict.OK]
    has_accepted = len(errors) < len(grades)
    if (
        not errors
        or group.verdict == "always_accept"
        or (group.accept_if_any_accepted and has_accepted)
    ):
        verdict = Verdict.OK
    elif group.verdict == "worst_error":
        verdict = min(errors, key=_VERDICTS_WORST_FIRST.index)
    else:
        verdict = errors[0]
    points = _AGGREGATIONS[group.aggregation]([grade.points for grade in grades] or [0.0])
    return PartResult(verdict, points, min((grade.share for grade in grades), default=1.0))

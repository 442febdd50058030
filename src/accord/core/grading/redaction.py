"""Who sees what of a submission to a problem.

The tests of a problem are secret, and what a program makes of them would tell them: it could print its
input, exit with a byte of it, or raise it. So all that is shown of a task, to whomever and by whatever way,
is the answer of ``disclosed``; only who made the problem and administrators see the task itself.

What is left is little: the verdict, time and memory of each test still depend on its input.
"""

from __future__ import annotations

import msgspec

from accord.core.grading.cases import decisive, place_of
from accord.core.grading.checker_protocols import BROKE
from accord.core.model.ids import UserName
from accord.core.model.limits import MIB
from accord.core.model.replica import Replica
from accord.core.model.result import EMPTY, CaseResult, Finding, Result, StepResult
from accord.core.model.spec import Tests
from accord.core.model.task import NewTask, Task

DIFFERENCES, TESTS, SCORE = "differences", "tests", "score"
"""What submitters see (``Rules.show``), from most to least."""

replace = msgspec.structs.replace


def teaches(user: UserName, task: Task | NewTask) -> bool:
    """Return whether this user made the problem that the task was submitted to."""
    tests = task.spec.tests
    return tests is not None and bool(tests.problem) and tests.owner == user


def disclosed(task: Task) -> Task:
    """Return the task as all may see it who may see it at all. An ordinary task is returned as it is."""
    tests = task.spec.tests
    if tests is None or not tests.problem or tests.pack == EMPTY:
        return task
    judging = task.judging and replace(task.judging, message="")
    return replace(
        task,
        spec=replace(task.spec, tests=replace(tests, pack=EMPTY)),
        replicas=tuple(_replica(one, tests) for one in task.replicas),
        judging=judging,
    )


def _replica(replica: Replica, tests: Tests) -> Replica:
    """Without messages: what went wrong with a checker may tell what it read."""
    result = replica.result and _result(replica.result, tests)
    return replace(replica, message="", credit=_about(replica.credit), result=result)


def _result(result: Result, tests: Tests) -> Result:
    cases = [
        replace(case, place=place_of(result.cases, n), finding=_told(case.finding))
        for n, case in enumerate(result.cases)
    ]
    samples = tuple(case for case in cases if (case.place or 0) < tests.samples)
    by_sample = bool(samples) and cases[decisive(cases)] in samples
    differs = by_sample or tests.show == DIFFERENCES
    others = [_case(case) for case in cases if case not in samples and tests.show != SCORE]
    return replace(
        result,
        execute=result.execute and _step(result.execute, samples, by_sample=by_sample),
        kept={},
        kept_dropped=(),
        finding=_told(result.finding) if differs else None,
        cases=(*samples, *others),
        many=replace(result.many, file=EMPTY) if result.many and tests.show != SCORE else None,
    )


def _told(finding: Finding | None) -> Finding | None:
    """Return a finding, but for one on how the judge broke."""
    return None if finding is None or finding.check == BROKE else finding


def _step(step: StepResult, samples: tuple[CaseResult, ...], *, by_sample: bool) -> StepResult:
    """With what was printed in samples, which come first; and the exit only if it is that of a sample."""
    stdout = max((case.stdout[1] for case in samples), default=0)
    stderr = max((case.stderr[1] for case in samples), default=0)
    return replace(
        step,
        exit_code=step.exit_code if by_sample else None,
        signal=step.signal if by_sample else None,
        raised=step.raised if by_sample else None,
        wall_time=_about(step.wall_time),
        cpu_time=_about(step.cpu_time),
        peak_memory=_whole(step.peak_memory),
        processes=0,
        written=0,
        stdout=step.stdout if step.stdout.size <= stdout else EMPTY,
        stderr=step.stderr if step.stderr.size <= stderr else EMPTY,
    )


def _case(case: CaseResult) -> CaseResult:
    return CaseResult(
        verdict=case.verdict,
        limit=case.limit,
        wall_time=_about(case.wall_time),
        cpu_time=_about(case.cpu_time),
        peak_memory=_whole(case.peak_memory),
        place=case.place,
    )


def _about(seconds: float) -> float:
    """Return a time to a hundredth of a second: a program could tell a lot by a precise one."""
    return round(seconds, 2)


def _whole(size: int) -> int:
    """Return bytes as whole MiB, for the same reason."""
    return -(-size // MIB) * MIB


def is_secret(task: Task) -> bool:
    """Return whether its tests are those of a problem."""
    return task.spec.tests is not None and bool(task.spec.tests.problem)

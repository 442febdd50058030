"""Rules for results and failures that volunteers' untrusted machines report.

A volunteer's report of a replica counts only once a machine of another owner confirms it by reporting the
same.

All machines of one owner count as one. Accepting a result does not confirm all of it: the
comparison may ignore some outputs, and always ignores failure messages. Unconfirmed parts stay in
the task's document, but are withheld from its user.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import msgspec

from accord.core.model.replica import Outcome, Replica
from accord.core.model.result import (
    EMPTY_CONTENT,
    CaseResult,
    Result,
    StepResult,
    TestIsolation,
    Verdict,
    encode_cases,
)
from accord.core.model.spec import FilesComparator
from accord.core.model.task import Task

MAX_FAILURES_PER_VOLUNTEER = 3
"""After this many failed replicas of a task, none of the volunteer's machines gets it again."""
UNCONFIRMED_FAILURE_MESSAGE = (
    "A volunteer's machine reported a failure that no other owner confirmed."
)

_FAILURE_OUTCOMES = (
    Outcome.CLIENT_ERROR,
    Outcome.VALIDATE_ERROR,
    Outcome.NO_REPLY,
    Outcome.DETACHED,
    Outcome.ABORTED,
)

replace = msgspec.structs.replace


# -- failures ----------------------------------------------------------------------------


def counted_replicas(task: Task) -> Sequence[Replica]:
    """Return the replicas that count toward the task's limits.

    Only the last failure of each volunteer counts, and only if the task has also failed on another
    owner's machine.
    """
    if not task.spec.public:
        return task.replicas
    failed = [r for r in task.replicas if r.outcome in _FAILURE_OUTCOMES]
    last_by_owner = {r.owner: r.number for r in failed if r.volunteer}
    is_confirmed = len(last_by_owner) > 1 or not all(r.volunteer for r in failed)
    ignored = {r.number for r in failed if r.volunteer}
    if is_confirmed:
        ignored -= {*last_by_owner.values()}
    return [r for r in task.replicas if r.number not in ignored]


def barred_owners(task: Task) -> set[str]:
    """Return the volunteers who have failed the task too often to get it again."""
    if not task.spec.public:
        return set()
    counts = Counter(
        r.owner for r in task.replicas if r.volunteer and r.outcome in _FAILURE_OUTCOMES
    )
    return {owner for owner, count in counts.items() if count >= MAX_FAILURES_PER_VOLUNTEER}


# -- results -----------------------------------------------------------------------------


def withhold_unconfirmed(task: Task) -> Task:
    """Return the task as its user may see it.

    Replicas other than the accepted one keep their stdout and stderr, which show how they differ.
    """
    if not task.spec.public:
        return task
    replicas = tuple(
        confirmed_part(task, r, keep_streams=r.number != task.canonical) for r in task.replicas
    )
    return replace(task, replicas=replicas)


def confirmed_part(task: Task, replica: Replica, *, keep_streams: bool = False) -> Replica:
    """Return a replica without the files, streams and messages that no other owner confirmed.

    The operator's own machines are trusted. Only their output files need confirmation, and only if
    the task does not accept a single trusted result (``redundancy.adaptive``).
    """
    if not task.spec.public or (task.spec.redundancy.adaptive and not replica.volunteer):
        return replica

    others = [
        r
        for r in task.replicas
        if r.executor != replica.executor and (not r.owner or r.owner != replica.owner)
    ]
    is_reported = replica.outcome in (Outcome.CLIENT_ERROR, Outcome.RETRIED)
    if replica.volunteer and is_reported and all(r.message != replica.message for r in others):
        replica = replace(replica, message=UNCONFIRMED_FAILURE_MESSAGE)

    if replica.result is None:
        return replica

    witnesses = [r.result for r in others if r.result]
    result = _confirmed_files(replica.result, witnesses)
    if replica.volunteer:
        result = _confirmed_dropped_paths(result, witnesses)
    if replica.volunteer and not keep_streams:
        was_stdout_compared = (
            replica.number == task.canonical
            and result.verdict is Verdict.OK
            and not isinstance(task.spec.redundancy.comparator, FilesComparator)
        )
        result = _confirmed_text(result, witnesses, was_stdout_compared=was_stdout_compared)
    return replace(replica, result=result)


def _confirmed_files(result: Result, witnesses: Sequence[Result]) -> Result:
    known = {(path, file.digest) for w in witnesses for path, file in w.output_files.items()}
    files = {path: f for path, f in result.output_files.items() if (path, f.digest) in known}
    dropped = (*result.dropped_output_files, *(p for p in result.output_files if p not in files))
    return replace(result, output_files=files, dropped_output_files=dropped)


def _confirmed_dropped_paths(result: Result, witnesses: Sequence[Result]) -> Result:
    known = {path for w in witnesses for path in (*w.output_files, *w.dropped_output_files)}
    dropped = tuple(path for path in result.dropped_output_files if path in known)
    return replace(result, dropped_output_files=dropped)


def _confirmed_text(
    result: Result, witnesses: Sequence[Result], *, was_stdout_compared: bool
) -> Result:
    feedback = {None, *(w.feedback for w in witnesses)}
    feedback |= {case.feedback for w in witnesses for case in w.cases}
    cases = [c if c.feedback in feedback else replace(c, feedback=None) for c in result.cases]
    cases = [replace(c, test_isolation=_confirmed_isolation(c, witnesses)) for c in cases]

    executed = _confirmed_step(result.execute, [w.execute for w in witnesses if w.execute])
    if executed and result.execute and was_stdout_compared:
        executed = replace(executed, stdout=result.execute.stdout)

    spilled = result.spilled_cases
    case_files = {w.spilled_cases.file.digest for w in witnesses if w.spilled_cases}
    if spilled and spilled.file.digest not in case_files:
        spilled = replace(spilled, file=EMPTY_CONTENT)

    return replace(
        result,
        compile=_confirmed_step(result.compile, [w.compile for w in witnesses if w.compile]),
        execute=executed,
        feedback=result.feedback if result.feedback in feedback else None,
        encoded_cases=encode_cases(cases),
        spilled_cases=spilled,
        test_isolation=_confirmed_isolation(result, witnesses),
    )


def _confirmed_isolation(
    result: Result | CaseResult, witnesses: Sequence[Result]
) -> TestIsolation | None:
    isolation = result.test_isolation
    known = {w.test_isolation for w in witnesses}
    known |= {case.test_isolation for w in witnesses for case in w.cases}
    return isolation if isolation is None or isolation in known else TestIsolation(isolated=False)


def _confirmed_step(step: StepResult | None, witnesses: Sequence[StepResult]) -> StepResult | None:
    if step is None:
        return None
    same_stdout = any(w.stdout.digest == step.stdout.digest for w in witnesses)
    same_stderr = any(w.stderr.digest == step.stderr.digest for w in witnesses)
    same_exception = any(w.exception == step.exception for w in witnesses)
    return replace(
        step,
        stdout=step.stdout if same_stdout else EMPTY_CONTENT,
        stderr=step.stderr if same_stderr else EMPTY_CONTENT,
        exception=step.exception if same_exception else None,
    )

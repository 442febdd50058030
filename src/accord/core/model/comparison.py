"""The state of a task's comparison run.

Large outputs, and results with a custom comparator, are compared on an executor that produced none
of them. The task document holds the run: the replicas to compare, its executor and finally its result,
which ``validator`` uses. While the run is pending, the task still awaits validation, and no result is
marked valid or invalid.

    unsent → in_progress → over (with a result)
      ↑            │
      └── lost, failed ──→ over (abandoned, after Policy.comparison_attempts)

The sandbox runs the submitter's comparator or the built-in one (``grading.compare``). To the executor this
is an ordinary run. It gets the program's own files and, for each candidate N, ``results/N/stdout`` and
``results/N/outputs/PATH``. The candidates' numbers are appended to the arguments. The program must exit
with 0 after printing one JSON object that groups equal candidates:

    {"groups": [[0, 2], [1]], "unreadable": []}

Anything else fails the comparison run.

A comparison run has a negative replica number, so executors need no special handling for it: -1 the first
time it is sent, -2 the second time, and so on.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from accord.core.model import backoff
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.limits import MIB, Limits
from accord.core.model.policy import Policy
from accord.core.model.replica import ComparisonResult, ComparisonRun, ComparisonState
from accord.core.model.result import Content, ErrorClass, Failure, Result, Verdict
from accord.core.model.spec import (
    Comparator,
    ProgramComparator,
    Redundancy,
    Requirements,
    Source,
    Spec,
    Step,
)
from accord.core.model.task import Task

BUILTIN_COMPARATOR_FILE = "compare.py"
"""The name in the sandbox of a verbatim copy of ``grading.compare``."""
RESULTS_DIR = "results"
_BUILTIN_COMPARATOR_LIMITS = Limits(wall=120.0, cpu=120.0, memory=1024 * MIB)

replace = msgspec.structs.replace


def request_run(
    previous: ComparisonRun | None, candidates: tuple[int, ...], now: float
) -> ComparisonRun:
    """Return a comparison run for these candidates: the previous one if it is still pending, else a new
    one.
    """
    if previous is None:
        return ComparisonRun(candidates=candidates, ready_time=now)
    if previous.state is ComparisonState.IN_PROGRESS:
        return previous  # results that arrived meanwhile go into the next run
    if previous.state is ComparisonState.UNSENT:
        return (
            previous
            if previous.candidates == candidates
            else replace(previous, candidates=candidates)
        )
    return ComparisonRun(
        number=previous.number,
        candidates=candidates,
        ready_time=now,
        attempts=previous.attempts,
        message=previous.message,
        failed_on=previous.failed_on,
        failed_at=previous.failed_at,
    )


def mark_sent(
    run: ComparisonRun,
    executor: ExecutorName,
    registration: RegistrationId,
    now: float,
    policy: Policy,
) -> ComparisonRun:
    return replace(
        run,
        number=run.number + 1,
        state=ComparisonState.IN_PROGRESS,
        not_before=0.0,
        executor=executor,
        registration=registration,
        sent_time=now,
        deadline=now + policy.comparison_timeout,
        transfer_delay=0.0,
    )


def record_result(run: ComparisonRun, result: ComparisonResult) -> ComparisonRun:
    """Finish the run with its result, ignoring replica numbers that are repeated or were not to be
    compared. The executor stays recorded.
    """
    ungrouped = set(run.candidates)
    groups = []
    for group in result.groups:
        members = tuple(dict.fromkeys(n for n in group if n in ungrouped))
        ungrouped.difference_update(members)
        groups += [members] if members else []
    unreadable = tuple(n for n in run.candidates if n in ungrouped and n in result.unreadable)
    sanitized = ComparisonResult(groups=tuple(groups), unreadable=unreadable)
    return replace(run, state=ComparisonState.OVER, deadline=None, result=sanitized)


def record_failure(run: ComparisonRun, message: str, now: float, policy: Policy) -> ComparisonRun:
    """Record a lost or failed attempt. Retry after a backoff, or abandon the run if no attempts remain."""
    attempts = run.attempts + 1
    if run.executor is not None:
        run = replace(run, failed_on=(*run.failed_on, run.executor), failed_at=now)
    if attempts >= policy.comparison_attempts:
        return abandon(run, message, policy)
    delay = backoff.delay_after_failures(attempts, policy)
    return replace(requeue(run), attempts=attempts, not_before=now + delay, message=message)


def abandon(run: ComparisonRun, message: str, policy: Policy) -> ComparisonRun:
    """End the run, and allow no further comparison runs for the task."""
    return replace(
        cancel(run), attempts=max(run.attempts, policy.comparison_attempts), message=message
    )


def cancel(run: ComparisonRun) -> ComparisonRun:
    return replace(requeue(run), state=ComparisonState.OVER, not_before=0.0)


def record_handback(run: ComparisonRun, now: float, policy: Policy) -> ComparisonRun:
    """Requeue a run that never started, without counting an attempt.

    Other executors are preferred. If the same executor hands the run back again, the next attempt
    is delayed.
    """
    handbacks = run.failed_on.count(run.executor) if run.executor else 0
    delay = backoff.delay_after_failures(handbacks, policy)
    if run.executor and handbacks < backoff.HANDBACKS_BEFORE_BACKOFF:
        run = replace(run, failed_on=(*run.failed_on, run.executor))
    return replace(requeue(run), failed_at=now, not_before=now + delay if delay else 0.0)


def requeue(run: ComparisonRun) -> ComparisonRun:
    """Detach the run from its executor, so that it can be sent again."""
    return replace(
        run,
        state=ComparisonState.UNSENT,
        executor=None,
        registration=None,
        sent_time=None,
        deadline=None,
    )


def results_agree(run: ComparisonRun | None, first: int, second: int) -> bool | None:
    """Return whether two replicas' results are equal, or None if the run has not compared them.

    >>> result = ComparisonResult(groups=((0, 2), (1,)))
    >>> run = ComparisonRun(candidates=(0, 1, 2), state=ComparisonState.OVER, result=result)
    >>> results_agree(run, 0, 2), results_agree(run, 0, 1), results_agree(run, 0, 3)
    (True, False, None)
    """
    if run is None or run.result is None:
        return None
    if first not in run.candidates or second not in run.candidates:
        return None
    return first == second or any(first in group and second in group for group in run.result.groups)


def is_expired(run: ComparisonRun | None, now: float) -> bool:
    return (
        run is not None and run.state is ComparisonState.IN_PROGRESS and (run.deadline or 0.0) < now
    )


def is_ready(run: ComparisonRun | None, now: float) -> bool:
    return run is not None and run.state is ComparisonState.UNSENT and run.not_before <= now


def is_abandoned(run: ComparisonRun, policy: Policy) -> bool:
    """Return whether the task has used up its comparison attempts."""
    return not run.pending and run.attempts >= policy.comparison_attempts


def comparator_program(comparator: Comparator) -> ProgramComparator:
    """Return the program of a comparison run. The built-in one is returned without its source file."""
    if isinstance(comparator, ProgramComparator):
        return comparator
    fields = msgspec.to_builtins(comparator)
    type_ = fields.pop("type")
    options = msgspec.json.encode(fields, order="sorted").decode()
    command = ("python3", BUILTIN_COMPARATOR_FILE, type_, options)
    return ProgramComparator(execute=Step(command=command, limits=_BUILTIN_COMPARATOR_LIMITS))


def base_spec(task: Task) -> Spec:
    """Return a comparison run's spec without the results to compare, which is enough for scheduling."""
    program = comparator_program(task.spec.redundancy.comparator)
    return Spec(
        execute=program.execute,
        compile=program.compile,
        source=program.source,
        language=program.language,
        toolchain=task.spec.checker_toolchains.get(program.language or ""),
        requires=Requirements(isolation=task.spec.requires.isolation),
        redundancy=Redundancy(),
    )


def full_spec(task: Task, run: ComparisonRun, builtin_source: Content) -> Spec:
    """Return the spec to send to the executor, including the results to compare."""
    spec = base_spec(task)
    source = spec.source or Source()
    files = {**source.files, **_candidate_files(task, run)}
    if not isinstance(task.spec.redundancy.comparator, ProgramComparator):
        files[BUILTIN_COMPARATOR_FILE] = builtin_source
    numbers = tuple(str(number) for number in _ok_candidates(task, run))
    return replace(
        spec,
        source=Source(files=files, zip=source.zip),
        execute=replace(spec.execute, args=(*spec.execute.args, *numbers)),
    )


def _ok_candidates(task: Task, run: ComparisonRun) -> list[int]:
    """Return the candidates with the verdict ok. The validator compares failed runs itself, without
    a sandbox.
    """
    replicas = [task.replica(number) for number in run.candidates]
    return [r.number for r in replicas if r and r.result and r.result.verdict is Verdict.OK]


def _candidate_files(task: Task, run: ComparisonRun) -> Mapping[str, Content]:
    files: dict[str, Content] = {}
    for number in _ok_candidates(task, run):
        replica = task.replica(number)
        result = replica.result if replica else None
        if result is None or result.execute is None:
            continue
        files[f"{RESULTS_DIR}/{number}/stdout"] = result.execute.stdout
        files.update(
            {
                f"{RESULTS_DIR}/{number}/outputs/{path}": file
                for path, file in result.output_files.items()
            }
        )
    return files


class _ComparatorOutput(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    groups: tuple[tuple[int, ...], ...]
    unreadable: tuple[int, ...] = ()


_output_decoder = msgspec.json.Decoder(_ComparatorOutput)


def parse_result(outcome: Result | Failure) -> ComparisonResult | Failure:
    """Parse the comparator's output. Return a Failure if it failed or printed something invalid."""
    if isinstance(outcome, Failure):
        return outcome
    if outcome.verdict is not Verdict.OK or outcome.execute is None:
        return _internal_failure(f"The comparator ended with {outcome.verdict}.")
    stdout = outcome.execute.stdout.inline
    if stdout is None:
        return _internal_failure("The comparator printed too much.")
    try:
        output = _output_decoder.decode(stdout)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        return _internal_failure(f"The output of the comparator is not valid: {error}")
    return ComparisonResult(groups=output.groups, unreadable=output.unreadable)


def _internal_failure(message: str) -> Failure:
    return Failure(error_class=ErrorClass.INTERNAL_FAIL, message=message, started=True)

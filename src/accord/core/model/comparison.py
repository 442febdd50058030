"""Judging runs: when core cannot see by itself whether results agree.

Large outputs, and whatever a user's own program is to compare, are interpreted in a box, on an
executor that made none of the results. The task document carries the run: which results are to be
told apart, where the run is, and in the end its answer, by which ``validator`` decides. While it
is out ``need_validate`` stays set and no result changes (V3, and the fix Q3).

    unsent → in_progress → over (answered)
      ↑            │
      └── lost, failed ──→ over (given up, after Policy.judging_attempts)

What runs in the box is the comparator's own program (``task.Program``), or else the built-in one
(``grading.compare``). To the executor it is a run like any other: files, an optional compile step, an execute
step. The files are the program's own and, for each candidate N, what it left: ``results/N/stdout`` and
``results/N/outputs/PATH``. The numbers of the candidates are appended to the program's arguments. It exits
with 0 after printing one JSON object on standard output,

    {"groups": [[0, 2], [1]], "unreadable": []}

the candidates in groups of equal ones; anything else is a failure of the judging run.

Among the runs of a task a judging run goes by a negative number, so that executors need to know nothing
more of it: -1 is the first sending, -2 the second.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from accord.core.model import failures
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.limits import MIB, Limits
from accord.core.model.policy import Policy
from accord.core.model.replica import Judgement, Judging, JudgingState
from accord.core.model.result import Content, ErrorClass, Failure, Result, Verdict
from accord.core.model.spec import (
    Comparator,
    ProgramComparator,
    Redundancy,
    Requires,
    Source,
    Spec,
    Step,
)
from accord.core.model.task import Task

BUILT_IN = "judge.py"
"""The file name of the built-in program, which is ``grading.compare`` as it stands."""
RESULTS = "results"
"""The folder of the candidates."""
_LIMITS = Limits(wall=120.0, cpu=120.0, memory=1024 * MIB)

replace = msgspec.structs.replace


def asked(former: Judging | None, candidates: tuple[int, ...], now: float) -> Judging:
    """Return the judging run of these candidates: the former one if it is under way, else another."""
    if former is None:
        return Judging(candidates=candidates, since=now)
    if former.state is JudgingState.IN_PROGRESS:
        return former  # what came meanwhile is judged after it
    if former.state is JudgingState.UNSENT:
        return former if former.candidates == candidates else replace(former, candidates=candidates)
    return Judging(
        number=former.number,
        candidates=candidates,
        since=now,
        attempts=former.attempts,
        message=former.message,
        failed_on=former.failed_on,
        failed_at=former.failed_at,
    )


def sent(
    run: Judging, executor: ExecutorName, registration: RegistrationId, now: float, policy: Policy
) -> Judging:
    return replace(
        run,
        number=run.number + 1,
        state=JudgingState.IN_PROGRESS,
        not_before=0.0,
        executor=executor,
        registration=registration,
        sent_time=now,
        deadline=now + policy.judging_bound,
    )


def answered(run: Judging, answer: Judgement) -> Judging:
    """It was answered. Who answered stays on record."""
    left = set(run.candidates)
    groups = []
    for group in answer.groups:
        mine = tuple(dict.fromkeys(n for n in group if n in left))
        left.difference_update(mine)
        groups += [mine] if mine else []
    unreadable = tuple(n for n in run.candidates if n in left and n in answer.unreadable)
    kept = Judgement(groups=tuple(groups), unreadable=unreadable)
    return replace(run, state=JudgingState.OVER, deadline=None, answer=kept)


def failed(run: Judging, message: str, now: float, policy: Policy) -> Judging:
    """It was lost or failed: another after the back-off, as long as there may be."""
    attempts = run.attempts + 1
    if run.executor is not None:
        run = replace(run, failed_on=(*run.failed_on, run.executor), failed_at=now)
    if attempts >= policy.judging_attempts:
        return abandoned(run, message, policy)
    delay = failures.after_faults(attempts, policy)
    return replace(returned(run), attempts=attempts, not_before=now + delay, message=message)


def abandoned(run: Judging, message: str, policy: Policy) -> Judging:
    """No more runs are made for the task."""
    return replace(
        dropped(run), attempts=max(run.attempts, policy.judging_attempts), message=message
    )


def dropped(run: Judging) -> Judging:
    return replace(returned(run), state=JudgingState.OVER, not_before=0.0)


def handed_back(run: Judging, now: float, policy: Policy) -> Judging:
    """It did not begin, which was no attempt. Others are tried first, after a pause the second time."""
    before = run.failed_on.count(run.executor) if run.executor else 0
    pause = failures.after_faults(before, policy)
    if run.executor and before < failures.RETURNS:
        run = replace(run, failed_on=(*run.failed_on, run.executor))
    return replace(returned(run), failed_at=now, not_before=now + pause if pause else 0.0)


def returned(run: Judging) -> Judging:
    """It is on no executor any more, and may be sent again."""
    return replace(
        run,
        state=JudgingState.UNSENT,
        executor=None,
        registration=None,
        sent_time=None,
        deadline=None,
    )


def same(run: Judging | None, one: int, other: int) -> bool | None:
    """Return whether two results are equal by the answer; None if there is none, or it does not have these.

    >>> answer = Judgement(groups=((0, 2), (1,)))
    >>> run = Judging(candidates=(0, 1, 2), state=JudgingState.OVER, answer=answer)
    >>> same(run, 0, 2), same(run, 0, 1), same(run, 0, 3)
    (True, False, None)
    """
    if run is None or run.answer is None:
        return None
    if one not in run.candidates or other not in run.candidates:
        return None
    return one == other or any(one in group and other in group for group in run.answer.groups)


def expired(run: Judging | None, now: float) -> bool:
    return run is not None and run.state is JudgingState.IN_PROGRESS and (run.deadline or 0.0) < now


def ready(run: Judging | None, now: float) -> bool:
    return run is not None and run.state is JudgingState.UNSENT and run.not_before <= now


def given_up(run: Judging, policy: Policy) -> bool:
    """Return whether no more runs are made for the task."""
    return not run.pending and run.attempts >= policy.judging_attempts


def program_of(comparator: Comparator) -> ProgramComparator:
    """The program of a task's judging runs, the built-in one without its file."""
    if isinstance(comparator, ProgramComparator):
        return comparator
    fields = msgspec.to_builtins(comparator)
    type_ = fields.pop("type")
    options = msgspec.json.encode(fields, order="sorted").decode()
    command = ("python3", BUILT_IN, type_, options)
    return ProgramComparator(execute=Step(command=command, limits=_LIMITS))


def bare_spec(task: Task) -> Spec:
    """Return what a judging run of the task needs of an executor: its spec without any results."""
    program = program_of(task.spec.redundancy.comparator)
    return Spec(
        execute=program.execute,
        compile=program.compile,
        source=program.source,
        language=program.language,
        requires=Requires(isolation=task.spec.requires.isolation),
        redundancy=Redundancy(),
    )


def spec_of(task: Task, run: Judging, built_in: Content) -> Spec:
    """The spec that is sent. ``built_in`` is the file of the built-in program."""
    spec = bare_spec(task)
    own = spec.source or Source()
    files = {**own.files, **_left(task, run)}
    if not isinstance(task.spec.redundancy.comparator, ProgramComparator):
        files[BUILT_IN] = built_in
    numbers = tuple(str(number) for number in _judged(task, run))
    return replace(
        spec,
        source=Source(files=files, zip=own.zip),
        execute=replace(spec.execute, args=(*spec.execute.args, *numbers)),
    )


def _judged(task: Task, run: Judging) -> list[int]:
    """The candidates that ended well: core compares the others by itself."""
    found = [task.replica(number) for number in run.candidates]
    return [r.number for r in found if r and r.result and r.result.verdict is Verdict.OK]


def _left(task: Task, run: Judging) -> Mapping[str, Content]:
    files: dict[str, Content] = {}
    for number in _judged(task, run):
        replica = task.replica(number)
        result = replica.result if replica else None
        if result is None or result.execute is None:
            continue
        files[f"{RESULTS}/{number}/stdout"] = result.execute.stdout
        files.update({f"{RESULTS}/{number}/outputs/{p}": c for p, c in result.kept.items()})
    return files


class _Answer(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    groups: tuple[tuple[int, ...], ...]
    unreadable: tuple[int, ...] = ()


_answers = msgspec.json.Decoder(_Answer)


def answer_of(end: Result | Failure) -> Judgement | Failure:
    """Return what a judging run has found, by how it ended."""
    if isinstance(end, Failure):
        return end
    if end.verdict is not Verdict.OK or end.execute is None:
        return _failed(f"The judging program ended with {end.verdict}.")
    said = end.execute.stdout.inline
    if said is None:
        return _failed("The judging program printed too much.")
    try:
        answer = _answers.decode(said)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        return _failed(f"The answer of the judging program is not valid: {error}")
    return Judgement(groups=answer.groups, unreadable=answer.unreadable)


def _failed(message: str) -> Failure:
    return Failure(error_class=ErrorClass.INTERNAL_FAIL, message=message, started=True)

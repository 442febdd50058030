"""The transitioner: times out and creates a task's replicas, fails hopeless tasks, and expires
files.

Each rule is a small stage, and a pure function of the task's current state.

A task interrupted between stages therefore always reaches the same end. A stage with nothing to do returns
the same object. ``state_machine.decide`` runs ``PRE_VALIDATION_STAGES``, then validation, then
``POST_VALIDATION_STAGES``.

The last stages decide how long files are retained. Deleting a file only marks it in the document; its
blob is deleted once no document references it. Digests are kept.

Rule numbers such as T15 refer to docs/reference/redundancy.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

import msgspec

from accord.core.grading.cases import count_runs_by_limits
from accord.core.grading.checks import check_seconds_per_run
from accord.core.lifecycle.status import is_done
from accord.core.model import backoff, retries
from accord.core.model.dependencies import (
    FIRST_RECHECK_SECONDS,
    RECHECK_INTERVAL_SECONDS,
    failed_dependency,
    is_blocked,
)
from accord.core.model.errors import InvalidTransition
from accord.core.model.policy import Policy
from accord.core.model.replica import (
    ComparisonState,
    Outcome,
    Replica,
    ReplicaState,
    Stage,
    Validity,
    is_comparison_number,
)
from accord.core.model.result import TRANSIENT_ERROR_CLASSES, ErrorClass
from accord.core.model.task import NEVER, ErrorMask, Task, quorum_of
from accord.core.model.volunteers import counted_replicas
from accord.core.scheduling.matching import duplicates_source

SAFETY_NET_SECONDS = 10 * 86400.0
"""An open task is checked after this long even if nothing is due (rule T15)."""

_CANCELLED = int(ErrorMask.CANCELLED)
_UNDECIDED_VALIDITIES = (Validity.INIT, Validity.INCONCLUSIVE)
_LOST_OUTCOMES = (Outcome.NO_REPLY, Outcome.DETACHED)
_ERROR_OUTCOMES = (Outcome.CLIENT_ERROR, Outcome.VALIDATE_ERROR)

replace = msgspec.structs.replace


def transition(task: Task, now: float, policy: Policy) -> Task:
    """Return the task after one pass of all stages, without validation. Accepts any state and never
    raises.
    """
    for stage in (*PRE_VALIDATION_STAGES, *POST_VALIDATION_STAGES, schedule_next_pass, mark_done):
        task = stage(task, now, policy)
    return task


# -- replica counts ----------------------------------------------------------------------


class ReplicaCounts(msgspec.Struct):
    """The replica counts that the rules refer to (rules T3, T4)."""

    unsent: int = 0
    in_progress: int = 0
    successes: int = 0
    """Successes that are not known to be invalid, whether validated or not."""
    unchecked: int = 0
    """Successes that the validator has not seen yet (rule T3)."""
    errors: int = 0
    lost_or_killed: int = 0
    """The replicas that were lost or killed. They count neither as successes nor as errors."""
    over: int = 0
    total: int = 0
    """The number of replicas, excluding those that were handed back: returned by their executor without
    being started.
    """
    couldnt_send: int = 0
    bad_input: set[str | None] = msgspec.field(default_factory=set)
    """The executors that reported bad input. None stands for a replica that was never sent."""
    lost_on: set[str | None] = msgspec.field(default_factory=set)
    """The executors that were lost after starting a replica."""


def tally(replicas: Iterable[Replica]) -> ReplicaCounts:
    """Count replicas by state and outcome (rules T3, T4).

    Lost replicas are counted per executor, not as errors.
    """
    counts = ReplicaCounts()
    for replica in replicas:
        if was_handed_back(replica):
            continue
        counts.total += 1
        if replica.state is ReplicaState.UNSENT:
            counts.unsent += 1
        elif replica.state is ReplicaState.IN_PROGRESS:
            counts.in_progress += 1
        else:
            _tally_finished(counts, replica)
    return counts


def _tally_finished(counts: ReplicaCounts, replica: Replica) -> None:
    outcome = replica.outcome
    counts.over += 1
    if outcome is Outcome.SUCCESS:
        if replica.validity is not Validity.INVALID:
            counts.successes += 1
        if is_unchecked_success(replica):
            counts.unchecked += 1
    elif replica.error_class in TRANSIENT_ERROR_CLASSES:
        counts.lost_or_killed += 1
    elif outcome in _ERROR_OUTCOMES:
        counts.errors += 1
        if replica.error_class is ErrorClass.BAD_INPUT:
            counts.bad_input.add(replica.executor)
    elif outcome in _LOST_OUTCOMES:
        counts.lost_or_killed += 1
        if replica.started:
            counts.lost_on.add(replica.executor)
    elif outcome is Outcome.ABORTED:
        counts.lost_or_killed += 1
    elif outcome is Outcome.COULDNT_SEND:
        counts.couldnt_send += 1


def is_unchecked_success(replica: Replica) -> bool:
    """Return whether the replica succeeded and the validator has not seen it yet (rule T3)."""
    return replica.outcome is Outcome.SUCCESS and replica.validity is Validity.INIT


def was_handed_back(replica: Replica) -> bool:
    """Return whether the replica was sent, but came back unstarted or turned out not to be needed."""
    return replica.outcome is Outcome.DIDNT_NEED and replica.sent_time is not None


def is_cancelling(task: Task) -> bool:
    """Return whether the task was cancelled, but not every sandbox is confirmed empty yet (rule F2)."""
    requested = task.cancel_requested_at is not None and bool(task.error_mask & _CANCELLED)
    return requested and not is_done(task)


# -- report deadline ---------------------------------------------------------------------


def delay_bound(task: Task, policy: Policy) -> float:
    """Return the seconds from sending a replica to its report deadline (rule S1)."""
    configured = task.spec.redundancy.delay_bound
    if configured is not None:
        return configured
    compile_time = task.spec.compile.limits.wall if task.spec.compile else 0.0
    check_time = check_seconds_per_run(task.spec)
    run_time = sum(
        count * (limits.wall + check_time)
        for limits, count in count_runs_by_limits(task.spec).items()
    )
    fetch_time = task.spec.environment.max_fetch_seconds if task.spec.environment else 0.0
    for toolchain in task.spec.installed_toolchains:
        fetch_time += toolchain.environment.max_fetch_seconds
    return fetch_time + compile_time + run_time + policy.grace


MAX_DEADLINE_FACTOR = 200
"""The largest factor by which load extends a report deadline. A run that is slowed down more than this
is stopped without a verdict, for lack of CPU time.
"""


def extended_deadline(task: Task, replica: Replica, load: int, policy: Policy) -> float | None:
    """Return the replica's report deadline at ``load`` runnable threads per CPU, or None if it is
    unchanged (rule S1).

    Time limits do not count waiting for a CPU, so a run can take ``load`` times as long. A task's
    own ``delay_bound`` is never extended, and the load that a volunteer's machine reports is not
    trusted.
    """
    is_fixed = task.spec.redundancy.delay_bound is not None or replica.volunteer
    if is_fixed or replica.state is not ReplicaState.IN_PROGRESS:
        return None
    factor = min(load, MAX_DEADLINE_FACTOR)
    deadline = (
        (replica.sent_time or 0.0) + factor * delay_bound(task, policy) + replica.transfer_delay
    )
    return deadline if deadline > (replica.report_deadline or 0.0) else None


class TransferExtension(NamedTuple):
    """A run's report deadline, and the seconds for which it is known to have waited for transfers."""

    deadline: float
    delay: float


def find_transfer_extension(task: Task, number: int) -> TransferExtension | None:
    """Return the deadline and delay of a replica or comparison run, or None if it is not in progress."""
    if is_comparison_number(number):
        run = task.comparison
        if run and run.number == -number and run.state is ComparisonState.IN_PROGRESS:
            return TransferExtension(run.deadline or 0.0, run.transfer_delay)
        return None
    replica = task.replica(number)
    if replica is None or replica.state is not ReplicaState.IN_PROGRESS:
        return None
    return TransferExtension(replica.report_deadline or 0.0, replica.transfer_delay)


# -- the stages, in their order ----------------------------------------------------------


def expire_overdue_replicas(task: Task, now: float, _policy: Policy) -> Task:
    """End replicas past their report deadline as no_reply (rule T2).

    This is skipped during a cancellation, which must wait until the executor confirms that the
    replica has stopped.
    """
    overdue = [r for r in task.replicas if _is_overdue(r, now)]
    if not overdue or is_cancelling(task):
        return task
    return replace_replicas(task, [replace(r, **_NO_REPLY_FIELDS, over_time=now) for r in overdue])


def _is_overdue(replica: Replica, now: float) -> bool:
    return (
        replica.state is ReplicaState.IN_PROGRESS
        and replica.report_deadline is not None
        and replica.report_deadline < now
    )


_NO_REPLY_FIELDS = {
    "state": ReplicaState.OVER,
    "outcome": Outcome.NO_REPLY,
    "error_class": ErrorClass.LOST,
    "message": "The executor did not report in time.",
    "started": True,
}


def reject_late_results(task: Task, _now: float, _policy: Policy) -> Task:
    """Mark unvalidated results as ``too_late`` once the canonical files, with which they would be
    compared, are deleted (rule T3).

    Their executors are not penalized.
    """
    if not canonical_files_deleted(task):
        return task
    late = [r for r in task.replicas if is_unchecked_success(r)]
    return _with_validity(task, late, Validity.TOO_LATE)


def request_validation(task: Task, _now: float, _policy: Policy) -> Task:
    """Request validation if there is a new success and the successes reach the quorum (rule T5)."""
    if task.need_validate or not any(map(is_unchecked_success, task.replicas)):
        return task
    if tally(task.replicas).successes < quorum_of(task):
        return task
    return replace(task, need_validate=True)


def fail_if_hopeless(task: Task, now: float, _policy: Policy) -> Task:
    """Fail a task that can no longer produce a result, or whose deadline has passed
    (rules T6, T7, T9, F6).

    Skipped if there is a canonical result, because a finished task cannot fail afterward (Q1). Also
    skipped once the task is done, so that its failure reason never changes.
    """
    if task.canonical is not None or task.done_time is not None or is_cancelling(task):
        return task
    mask = error_mask_for(task, tally(counted_replicas(task)))
    mask |= retries.exhausted_retries_mask(task)
    if retries.kills_executors(task):
        mask |= ErrorMask.KILLS_EXECUTORS
    if now >= task_deadline(task):
        mask |= ErrorMask.DEADLINE
    if failed_dependency(task):
        mask |= ErrorMask.DEPENDENCY
    return replace(task, error_mask=int(task.error_mask | mask)) if mask else task


def error_mask_for(task: Task, counts: ReplicaCounts) -> int:
    """Return the reasons for which the task must fail, as ErrorMask bits (rules T6, T7, T9).

    The reasons are a replica that no executor can run, bad input, and too many errors, lost
    executors or replicas.
    """
    redundancy = task.spec.redundancy
    mask = 0
    if counts.couldnt_send:
        mask |= ErrorMask.COULDNT_SEND
    if None in counts.bad_input or len(counts.bad_input) > quorum_of(task) // 2:
        mask |= ErrorMask.BAD_INPUT
    if counts.errors > redundancy.max_error_replicas:
        mask |= ErrorMask.TOO_MANY_ERRORS
    if len(counts.lost_on) > redundancy.max_lost_replicas:
        mask |= ErrorMask.TOO_MANY_LOST
    replicas_left = redundancy.max_total_replicas - counts.total
    needs_more = replica_shortfall(counts, task.target_replicas) and not _can_reach_quorum(
        counts, quorum_of(task)
    )
    if replicas_left < 0 or (replicas_left == 0 and needs_more):
        mask |= ErrorMask.TOO_MANY_REPLICAS
    return mask


def _can_reach_quorum(counts: ReplicaCounts, quorum: int) -> bool:
    """Return whether the existing replicas can still produce a result without another one (rule Q10)."""
    pending = counts.unsent + counts.in_progress
    return bool(pending or counts.unchecked) and pending + counts.successes >= quorum


def replica_shortfall(counts: ReplicaCounts, target: int) -> int:
    return max(0, target - counts.unsent - counts.in_progress - counts.successes)


def task_deadline(task: Task) -> float:
    """Return the time by which the task must be done, or NEVER."""
    seconds = task.spec.deadline
    return NEVER if seconds is None else task.add_time + seconds


def release_platform(task: Task, _now: float, _policy: Policy) -> Task:
    """If the task is tied to one OS or CPU type that has produced only errors, allow another (rule T8).

    Skipped if there is a canonical result (rule Q1).
    """
    if not task.hr_class or task.canonical is not None:
        return task
    counts = tally(task.replicas)
    may_succeed = counts.successes or counts.in_progress or counts.lost_or_killed
    return task if may_succeed or not counts.errors else replace(task, hr_class="")


def stop_outstanding_work(task: Task, now: float, _policy: Policy) -> Task:
    """Once the task has a result or has failed, send nothing more (rules T10, V5, Q6).

    A failed task validates nothing more.
    """
    if not task.error_mask and task.canonical is None:
        return task
    task = drop_unsent(task, now)
    if not task.error_mask:
        return task
    unchecked = [
        r
        for r in task.replicas
        if r.outcome is Outcome.SUCCESS and r.validity in _UNDECIDED_VALIDITIES
    ]
    return _with_validity(task, unchecked, Validity.NO_CHECK)


def drop_unsent(task: Task, now: float) -> Task:
    """End all unsent replicas as didnt_need."""
    over = [
        replace(r, state=ReplicaState.OVER, outcome=Outcome.DIDNT_NEED, over_time=now)
        for r in task.replicas
        if r.state is ReplicaState.UNSENT
    ]
    return replace_replicas(task, over)


def mark_done(task: Task, now: float, _policy: Policy) -> Task:
    """Set the completion time of a task that is done (rules T10, V5). A cancelled task is done only
    once all its processes have stopped.

    A failed task also becomes ready for assimilation.
    """
    if task.error_mask and not is_cancelling(task) and task.assimilate_state is Stage.INIT:
        task = replace(task, assimilate_state=Stage.READY)
    if task.done_time is not None or not is_done(task):
        return task
    return replace(task, done_time=now)


def resume_assimilation(task: Task, _now: float, _policy: Policy) -> Task:
    """If the handler of the task's result asked to be called later, make that call due once all
    replicas are finished (rule T13).
    """
    deferred = task.canonical is not None and task.assimilate_state is Stage.INIT
    if not deferred or not all_replicas_checked(task):
        return task
    return replace(task, assimilate_state=Stage.READY)


def create_replicas(task: Task, now: float, policy: Policy) -> Task:
    """Create the missing replicas, with a backoff after a fault or after repeated hand-backs (rules
    T9, T11).

    New replicas replace those that were handed back, so the document stays small even if many draining
    executors return the task. Numbering continues from the highest number.
    """
    if task.error_mask or task.canonical is not None or is_blocked(task):
        return task

    counts = tally(counted_replicas(task))
    replicas_left = task.spec.redundancy.max_total_replicas - counts.total
    needed = min(replica_shortfall(counts, task.target_replicas), replicas_left)
    if needed <= 0:
        return task

    attempt = retries.next_attempt(task, policy)
    returned = [r for r in task.replicas if was_handed_back(r)]
    returns = 1 + returned[-1].handbacks if returned else 0
    delay = max(attempt.delay, backoff.delay_after_handbacks(returns, policy))

    first_number = 1 + max((r.number for r in task.replicas), default=-1)
    created = [
        Replica(
            number=first_number + i,
            not_before=now + delay if delay else 0.0,
            ready_time=now,
            priority=priority_boost(counts, policy),
            memory=attempt.memory,
            handbacks=returns,
            handed_back_by=returned[-1].executor if returned else None,
        )
        for i in range(needed)
    ]

    kept = [r for r in task.replicas if not was_handed_back(r)]
    return replace(task, replicas=(*kept, *created))


def priority_boost(counts: ReplicaCounts, policy: Policy) -> int:
    """Return the priority boost for a replica that follows finished ones (rule T11)."""
    if counts.over and policy.priority_on_over:
        return policy.priority_on_over
    if counts.over and not counts.errors:
        return policy.priority_on_over_except_error
    return 0


def end_backoffs(task: Task, now: float, _policy: Policy) -> Task:
    """Make replicas whose backoff has elapsed sendable (rule T11)."""
    ready = [
        replace(r, not_before=0.0, ready_time=now)
        for r in task.replicas
        if r.state is ReplicaState.UNSENT and 0 < r.not_before <= now
    ]
    return replace_replicas(task, ready)


def schedule_next_pass(task: Task, now: float, policy: Policy) -> Task:
    """Set ``transition_time``, when the task's next pass is due (rule T15).

    For an open task, it is at most ``SAFETY_NET_SECONDS`` from now.
    """
    next_time = min(next_file_deletion_time(task, now, policy), *due_times(task))
    if is_cancelling(task) or not (task.error_mask or task.canonical is not None):
        next_time = min(next_time, now + max(SAFETY_NET_SECONDS, 1.5 * delay_bound(task, policy)))
    if is_blocked(task):
        first_check = task.add_time + FIRST_RECHECK_SECONDS
        next_time = min(
            next_time, first_check if now < first_check else now + RECHECK_INTERVAL_SECONDS
        )
    return task if task.transition_time == next_time else replace(task, transition_time=next_time)


def due_times(task: Task) -> list[float]:
    """Return every time at which something is due for the task. Entries may be NEVER."""
    times = [task_expires_at(task)]
    awaits_kill_confirmation = is_cancelling(task)
    for replica in task.replicas:
        if replica.state is ReplicaState.UNSENT and replica.not_before:
            times.append(replica.not_before)
        elif replica.state is ReplicaState.IN_PROGRESS and not awaits_kill_confirmation:
            times.append(replica.report_deadline or 0.0)
    if not is_done(task) and not awaits_kill_confirmation:
        times.append(task_deadline(task))
    run = task.comparison
    if (
        run is not None
        and run.state is ComparisonState.IN_PROGRESS
        and not awaits_kill_confirmation
    ):
        times.append(run.deadline or 0.0)
    elif run is not None and run.state is ComparisonState.UNSENT and run.not_before:
        times.append(run.not_before)
    return times


# -- file retention ----------------------------------------------------------------------


_DISCARDED_OUTCOMES = (
    Outcome.CLIENT_ERROR,
    Outcome.VALIDATE_ERROR,
    Outcome.NO_REPLY,
    Outcome.RETRIED,
)


def canonical_files_deleted(task: Task) -> bool:
    """Return whether the canonical result's files are deleted or about to be (rules T1, Q7)."""
    canonical = None if task.canonical is None else task.replica(task.canonical)
    return canonical is not None and canonical.file_delete_state is not Stage.INIT


def is_settled(task: Task, now: float) -> bool:
    """Return whether no more results can arrive: all are checked, and no lost replica has time left
    (rule T12).
    """
    return all_replicas_checked(task) and not any(
        r.outcome is Outcome.NO_REPLY and (r.report_deadline or 0.0) > now for r in task.replicas
    )


def all_replicas_checked(task: Task) -> bool:
    """Return whether every replica is over, and the validator has seen every success."""
    return all(
        r.state is ReplicaState.OVER
        and not (r.outcome is Outcome.SUCCESS and r.validity is Validity.INIT)
        for r in task.replicas
    )


def outputs_expire_at(task: Task, policy: Policy) -> float:
    """Return when outputs expire: ``delete_delay`` after the last result or the task's end (rule T14).

    Returns NEVER if the task has no outputs that expire.
    """
    if task.assimilate_state is not Stage.DONE:
        return NEVER
    kept_number = None if is_in_course(task) else task.canonical
    if not any(_has_deletable_outputs(r, kept_number) for r in task.replicas):
        return NEVER

    received_times = (r.received_time or 0.0 for r in task.replicas if r.state is ReplicaState.OVER)
    last_received = max(received_times, default=0.0)
    return max(last_received, task.done_time or 0.0) + policy.delete_delay


def is_in_course(task: Task) -> bool:
    """Return whether the task is a submission to an assignment, or a test run of one."""
    return task.spec.problem is not None and bool(task.spec.problem.assignment)


def mark_files_for_deletion(task: Task, now: float, policy: Policy) -> Task:
    """Mark the expired outputs of an assimilated task for deletion (rules T14, Q5).

    The inputs stay, and so do the canonical outputs, except in a course. There they are marked once no
    more results can arrive. The outputs of another replica are marked as soon as its validity is known.
    """
    if task.has_dependents or now < outputs_expire_at(task, policy):
        return task
    if is_in_course(task) and is_settled(task, now):
        return _mark_outputs(task, except_number=None)
    return _mark_outputs(task, except_number=task.canonical)


def next_file_deletion_time(task: Task, now: float, policy: Policy) -> float:
    """Return when files next become due for deletion, or NEVER if time alone changes nothing (rule T14)."""
    expires_at = outputs_expire_at(task, policy)
    return expires_at if now < expires_at else NEVER


def task_expires_at(task: Task) -> float:
    """Return when the task's TTL expires and the whole task is to be deleted, or NEVER."""
    ttl = task.spec.ttl
    if ttl is None or task.batch is not None or task.assimilate_state is not Stage.DONE:
        return NEVER
    if task.has_dependents:  # notify dependent tasks first
        return NEVER
    return NEVER if task.done_time is None else task.done_time + ttl


def discard_redundant_outputs(task: Task, now: float, _policy: Policy) -> Task:
    """Mark the non-canonical outputs for deletion once no more results can arrive, without waiting
    for ``delete_delay``.
    """
    if task.canonical is None or task.assimilate_state is not Stage.DONE:
        return task
    return _mark_outputs(task, except_number=task.canonical) if is_settled(task, now) else task


def complete_file_deletion(task: Task, _now: float, _policy: Policy) -> Task:
    """Record the files that are marked for deletion as deleted (rule D1)."""
    if task.assimilate_state is not Stage.DONE:
        return task
    if not any(r.file_delete_state is Stage.READY for r in task.replicas):
        return task
    return replace(task, replicas=tuple(_complete_output_deletion(r) for r in task.replicas))


def is_purgeable(task: Task, now: float, after: float) -> bool:
    """Return whether the task ended ``after`` seconds ago, and nothing needs it any more (rule D2)."""
    if task.done_time is None or now < task.done_time + after:
        return False
    return task.assimilate_state is Stage.DONE and not task.has_dependents and is_settled(task, now)


def _mark_outputs(task: Task, except_number: int | None) -> Task:
    """Mark the deletable outputs of every replica except ``except_number``."""
    if not any(_has_deletable_outputs(r, except_number) for r in task.replicas):
        return task
    marked = tuple(
        replace(r, file_delete_state=Stage.READY) if _has_deletable_outputs(r, except_number) else r
        for r in task.replicas
    )
    return replace(task, replicas=marked)


def _has_deletable_outputs(replica: Replica, except_number: int | None) -> bool:
    if replica.file_delete_state is not Stage.INIT or replica.number == except_number:
        return False
    if replica.outcome is Outcome.SUCCESS:
        return replica.validity is not Validity.INIT
    return replica.outcome in _DISCARDED_OUTCOMES


def _complete_output_deletion(replica: Replica) -> Replica:
    ready = replica.file_delete_state is Stage.READY
    return replace(replica, file_delete_state=Stage.DONE) if ready else replica


# -- the order of the stages -------------------------------------------------------------

Stages = tuple[Callable[[Task, float, Policy], Task], ...]

PRE_VALIDATION_STAGES: Stages = (expire_overdue_replicas, reject_late_results, request_validation)
"""The stages that account for results that have arrived or timed out (rules T2-T5)."""

POST_VALIDATION_STAGES: Stages = (
    fail_if_hopeless,
    release_platform,
    stop_outstanding_work,
    resume_assimilation,
    mark_files_for_deletion,
    create_replicas,
    end_backoffs,
)
"""The stages that act on the validator's decisions (rules T6-T14). ``schedule_next_pass`` and
``mark_done`` then end the pass.
"""


# -- helpers and invariants --------------------------------------------------------------


def _with_validity(task: Task, replicas: Sequence[Replica], validity: Validity) -> Task:
    return replace_replicas(task, [replace(r, validity=validity) for r in replicas])


def replace_replicas(task: Task, changed: Sequence[Replica]) -> Task:
    """Return the task with ``changed`` substituted for the replicas that have the same numbers."""
    if not changed:
        return task
    by_number = {r.number: r for r in changed}
    return replace(task, replicas=tuple(by_number.get(r.number, r) for r in task.replicas))


_OUTCOMES_WITH_RESULT = (Outcome.SUCCESS, Outcome.VALIDATE_ERROR)
_LATE_REPORT_OUTCOMES = (Outcome.NO_REPLY, Outcome.DETACHED)


def check_invariants(task: Task) -> None:
    """Raise InvalidTransition, with a dump of the task's state, if an invariant is violated."""
    violation = _find_violation(task)
    if violation:
        raise InvalidTransition(
            f"Task {task.id}: {violation}.", task=task.id, story=format_state(task)
        )


def check_transition(before: Task, after: Task) -> None:
    """Raise InvalidTransition if the change from ``before`` to ``after`` is not allowed."""
    violation = _transition_violation(before, after)
    if violation:
        states = f"{format_state(before)} | {format_state(after)}"
        raise InvalidTransition(f"Task {after.id}: {violation}.", task=after.id, story=states)


def format_state(task: Task) -> str:
    """Return a one-line dump of the task's state, for diagnostics."""
    replicas = ", ".join(_format_replica(r) for r in task.replicas)
    return (
        f"mask {task.error_mask}, canonical {task.canonical}, done {task.done_time}, "
        f"assimilation {task.assimilate_state}, next pass {task.transition_time}; [{replicas}]"
    )


def _format_replica(replica: Replica) -> str:
    location = f" on {replica.executor}/{replica.registration}" if replica.executor else ""
    outcome = f" {replica.outcome}/{replica.validity}" if replica.outcome else ""
    return f"{replica.number} {replica.state}{outcome}{location}"


def _find_violation(task: Task) -> str:
    """Describe the first violated invariant, or return an empty string."""
    previous_number = -1
    for replica in task.replicas:
        if replica.number <= previous_number:
            return "replica numbers must rise"
        previous_number = replica.number
        violation = _replica_violation(replica)
        if violation:
            return f"replica {replica.number}: {violation}"
    return _completion_violation(task) or _comparison_violation(task) or _liveness_violation(task)


def _replica_violation(replica: Replica) -> str:
    state = replica.state
    if (state is ReplicaState.OVER) != (replica.outcome is not None):
        return "it has an outcome exactly when it is over"
    if replica.outcome is Outcome.SUCCESS and replica.result is None:
        return "it succeeded, yet has no result"
    if replica.result is not None and replica.outcome not in (
        *_OUTCOMES_WITH_RESULT,
        Outcome.RETRIED,
    ):
        return "it has a result, yet did not succeed"
    if state is ReplicaState.UNSENT and replica.executor is not None:
        return "it is unsent, yet on an executor"
    if state is ReplicaState.IN_PROGRESS and not _is_assigned(replica):
        return "it is in progress, yet not assigned"
    if replica.killed_at is not None and state is not ReplicaState.OVER:
        return "it was killed, yet is not over"
    return ""


def _is_assigned(replica: Replica) -> bool:
    return None not in (
        replica.executor,
        replica.registration,
        replica.sent_time,
        replica.report_deadline,
    )


def _completion_violation(task: Task) -> str:
    if task.canonical is not None:
        if task.error_mask:
            return "a task with a result cannot have failed (Q1)"
        canonical = task.replica(task.canonical)
        if canonical is None or canonical.validity is not Validity.VALID:
            return "the canonical replica must be a valid one of the task"
    if (task.done_time is not None) != is_done(task):
        return "done_time is set exactly when the status is final"
    if task.assimilate_state is not Stage.INIT and not is_done(task):
        return "assimilation is only due when the status is final"
    if (
        task.assimilate_state is Stage.INIT
        and is_done(task)
        and (task.error_mask or all_replicas_checked(task))
    ):
        return "assimilation is due when the status is final, unless put off until all is in"
    return _deletion_violation(task)


def _deletion_violation(task: Task) -> str:
    states = [task.file_delete_state, *(r.file_delete_state for r in task.replicas)]
    if Stage.READY in states:
        return "what is to be deleted is deleted in the same write (D1)"
    if Stage.DONE in states and task.assimilate_state is not Stage.DONE:
        return "no file goes before the task is assimilated (T14)"
    has_result = task.canonical is not None
    if task.file_delete_state is Stage.DONE and has_result and not canonical_files_deleted(task):
        return "the canonical files go with the inputs (T14)"
    return ""


def _comparison_violation(task: Task) -> str:
    run = task.comparison
    pending = run is not None and run.pending
    if task.need_validate and not pending:
        return "it wants validation, which nothing will do"
    if pending and not task.need_validate and not is_cancelling(task):
        return "a comparison run is pending that nothing waits for"
    if run is None:
        return ""
    if (run.state is ComparisonState.IN_PROGRESS) != (
        run.executor is not None and run.result is None
    ):
        return "a comparison run must be in progress exactly when it has an executor and no result"
    if run.result is not None and run.state is not ComparisonState.OVER:
        return "a comparison run has a result but is not over"
    return ""


def _liveness_violation(task: Task) -> str:
    """Check the invariants which guarantee that an open task makes progress."""
    unsent = any(r.state is ReplicaState.UNSENT for r in task.replicas)
    running = [r for r in task.replicas if r.state is ReplicaState.IN_PROGRESS]
    if task.error_mask or task.canonical is not None:
        if unsent:
            return "nothing more may be sent of a task that has its end"
    elif is_blocked(task):
        if task.replicas:
            return "it has a replica, yet waits for its dependencies"
    elif not unsent and not running and not (task.comparison and task.comparison.pending):
        return "an open task must have a replica that can still end it"

    if len(task.replicas) > 1 and _requires_distinct_executors(task):
        if len({r.executor for r in running}) < len(running):
            return "two replicas run on one executor"
        if any(duplicates_source(task, r) for r in task.replicas if r.outcome is Outcome.SUCCESS):
            return "two results are of one executor or owner"

    if task.transition_time > min(due_times(task)):
        return "it would be looked at too late"
    if task.done_time is None and task.transition_time >= NEVER:
        return "it would never be looked at again"
    return ""


def _requires_distinct_executors(task: Task) -> bool:
    """Return whether replicas must run on different executors.

    A cancelled task is exempt. Cancelling sets timed-out replicas back to in progress, so one
    executor may then have two.
    """
    return task.spec.redundancy.distinct != "none" and not task.error_mask & _CANCELLED


def _transition_violation(before: Task, after: Task) -> str:
    if (before.id, before.version, before.add_time) != (after.id, after.version, after.add_time):
        return "id, version and add_time are not for events to change"
    if before.done_time is not None and _final_fields(before) != _final_fields(after):
        return "a final status must not change"
    if before.canonical is not None and before.canonical != after.canonical:
        return "the canonical replica must not change"

    after_by_number = {r.number: r for r in after.replicas}
    newly_cancelled = bool(after.error_mask & ~before.error_mask & _CANCELLED)
    for replica in before.replicas:
        updated = after_by_number.get(replica.number)
        if updated is None:
            if not _may_be_dropped(replica):
                return f"replica {replica.number} was dropped"
        elif (
            newly_cancelled
            and timed_out_silently(replica)
            and updated.state is ReplicaState.IN_PROGRESS
        ):
            # Cancelling sets a timed-out replica back to in progress until its kill is confirmed
            # (rule F2).
            continue
        elif replica.state is ReplicaState.OVER and not _is_allowed_after_over(replica, updated):
            return f"replica {replica.number} was over and changed"
    return ""


def timed_out_silently(replica: Replica) -> bool:
    """Return whether the replica ended as no_reply and no report has arrived since."""
    return replica.outcome is Outcome.NO_REPLY and replica.received_time is None


def _final_fields(task: Task) -> tuple[object, ...]:
    return task.done_time, task.canonical, task.error_mask


def _may_be_dropped(replica: Replica) -> bool:
    """Return whether a replica may be removed from its task.

    Only a replica that is handed back, possibly by a late report after it was lost, may be removed.
    """
    may_report_late = replica.outcome in _LATE_REPORT_OUTCOMES and replica.received_time is None
    return may_report_late or (
        replica.state is ReplicaState.IN_PROGRESS or replica.outcome is Outcome.DIDNT_NEED
    )


def _is_allowed_after_over(replica: Replica, updated: Replica) -> bool:
    """Return whether a finished replica may change in this way. A lost one accepts a single late report."""
    if updated.state is not ReplicaState.OVER:
        return False
    if replica.outcome is updated.outcome:
        return replica.result is updated.result
    if (replica.outcome, updated.outcome) == _OUTCOMES_WITH_RESULT:
        return replica.result is updated.result  # the result could not be read (rule V3)
    return replica.outcome in _LATE_REPORT_OUTCOMES and replica.received_time is None

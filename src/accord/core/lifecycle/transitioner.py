"""The transitioner: rules T1-T17 as small stages, each a function of the task as it is.

Whoever finds a task half-way brings it to the same end. A stage that has nothing to do returns the same
object. ``state_machine.decide`` runs them in the order of ``ARRIVALS`` and ``CONSEQUENCES``, with validation
between the two. The last ones decide how long files are kept: to delete a file is to say so in the
document, and the blob goes when no document calls for it. Digests stay.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import msgspec

from accord.core.grading.cases import limits_of
from accord.core.grading.checks import time_for
from accord.core.lifecycle.status import done
from accord.core.model import failures
from accord.core.model.dependencies import FIRST_LOOK, NEXT_LOOK, broken, waits
from accord.core.model.errors import InvalidTransition
from accord.core.model.policy import Policy
from accord.core.model.replica import JudgingState, Outcome, Replica, ReplicaState, Stage, Validity
from accord.core.model.result import ErrorClass
from accord.core.model.task import NEVER, ErrorMask, Task, quorum_of
from accord.core.scheduling.matching import repeats

SAFETY_NET = 10 * 86400.0
"""Seconds after which an open task is looked at though nothing called for it (T15)."""

_CANCELLED = int(ErrorMask.CANCELLED)
_UNCHECKED = (Validity.INIT, Validity.INCONCLUSIVE)
_LOST = (Outcome.NO_REPLY, Outcome.DETACHED)
_ERRORS = (Outcome.CLIENT_ERROR, Outcome.VALIDATE_ERROR)

replace = msgspec.structs.replace


def transition(task: Task, now: float, policy: Policy) -> Task:
    """Return the task after one pass of T1-T15, whatever state it is in. Raises nothing."""
    for stage in (*ARRIVALS, *CONSEQUENCES, schedule, conclude):
        task = stage(task, now, policy)
    return task


# -- what the rules count ----------------------------------------------------------------


class Tally(msgspec.Struct):
    """The counts that the rules speak of (T3, T4)."""

    unsent: int = 0
    in_progress: int = 0
    successes: int = 0
    """Not invalid ones, whether or not anything has looked at them."""
    fresh: int = 0
    """Successes that nothing has looked at (T3)."""
    errors: int = 0
    silent: int = 0
    """Lost or killed: neither a success nor an error."""
    over: int = 0
    total: int = 0
    """All but those that were handed back: these were never tried."""
    couldnt_send: int = 0
    bad_input: set[str | None] = msgspec.field(default_factory=set)
    """Executors that say so; None for a replica that was never sent."""
    lost_on: set[str | None] = msgspec.field(default_factory=set)
    """Executors on which a box had begun and that were never heard of again."""


def tally(replicas: Iterable[Replica]) -> Tally:
    """Count (T3, T4). A lost replica is no error: it counts by its executor."""
    counts = Tally()
    for replica in replicas:
        if handed_back(replica):
            continue
        counts.total += 1
        if replica.state is ReplicaState.UNSENT:
            counts.unsent += 1
        elif replica.state is ReplicaState.IN_PROGRESS:
            counts.in_progress += 1
        else:
            _tally_over(counts, replica)
    return counts


def _tally_over(counts: Tally, replica: Replica) -> None:
    outcome = replica.outcome
    counts.over += 1
    if outcome is Outcome.SUCCESS:
        counts.successes += replica.validity is not Validity.INVALID
        counts.fresh += is_fresh(replica)
    elif outcome in _ERRORS:
        counts.errors += 1
        if replica.error_class is ErrorClass.BAD_INPUT:
            counts.bad_input.add(replica.executor)
    elif outcome in _LOST:
        counts.silent += 1
        if replica.started:
            counts.lost_on.add(replica.executor)
    elif outcome is Outcome.ABORTED:
        counts.silent += 1
    elif outcome is Outcome.COULDNT_SEND:
        counts.couldnt_send += 1


def is_fresh(replica: Replica) -> bool:
    """T3: a success that nothing has looked at."""
    return replica.outcome is Outcome.SUCCESS and replica.validity is Validity.INIT


def handed_back(replica: Replica) -> bool:
    """Return whether it was sent and came back unstarted, or was not needed there after all."""
    return replica.outcome is Outcome.DIDNT_NEED and replica.sent_time is not None


def cancelling(task: Task) -> bool:
    """Return whether a user's cancellation is to be proved yet: every box must be seen empty (F2)."""
    asked = task.cancel_requested_at is not None and bool(task.error_mask & _CANCELLED)
    return asked and not done(task)


# -- what may be asked for ---------------------------------------------------------------


def delay_bound(task: Task, policy: Policy) -> float:
    """Seconds from sending a replica to its report deadline (S1)."""
    wished = task.spec.redundancy.delay_bound
    if wished is not None:
        return wished
    compile_time = task.spec.compile.limits.wall if task.spec.compile else 0.0
    runs = limits_of(task.spec)
    run_time = sum(limits.wall for limits in runs) + len(runs) * time_for(task.spec)
    return compile_time + run_time + policy.grace


# -- the stages, in their order ----------------------------------------------------------


def expire(task: Task, now: float, _policy: Policy) -> Task:
    """T2: a replica is over, no_reply, after its report deadline. Not while cancelling, which needs proof."""
    late = [r for r in task.replicas if _overdue(r, now)]
    if not late or cancelling(task):
        return task
    return replace_replicas(task, [replace(r, **_NO_REPLY, over_time=now) for r in late])


def _overdue(replica: Replica, now: float) -> bool:
    return (
        replica.state is ReplicaState.IN_PROGRESS
        and replica.report_deadline is not None
        and replica.report_deadline < now
    )


_NO_REPLY = {
    "state": ReplicaState.OVER,
    "outcome": Outcome.NO_REPLY,
    "error_class": ErrorClass.LOST,
    "message": "The executor did not report in time.",
    "started": True,
}


def refuse_late(task: Task, _now: float, _policy: Policy) -> Task:
    """T3: a success is too late when the canonical result's files are gone. Its executor is not to blame."""
    if not canonical_gone(task):
        return task
    late = [r for r in task.replicas if is_fresh(r)]
    return _with_validity(task, late, Validity.TOO_LATE)


def want_validation(task: Task, _now: float, _policy: Policy) -> Task:
    """T5: something fresh and enough successes: the task wants validation."""
    if task.need_validate or not any(map(is_fresh, task.replicas)):
        return task
    if tally(task.replicas).successes < quorum_of(task):
        return task
    return replace(task, need_validate=True)


def give_up(task: Task, now: float, _policy: Policy) -> Task:
    """T6, T7, T9 and the task's own deadline: end what can no longer come to a result.

    Passed over once there is a canonical result: a finished task cannot fail afterwards (Q1); and
    once its end is told, so that the reason stays what it was.
    """
    if task.canonical is not None or task.done_time is not None or cancelling(task):
        return task
    mask = failings(task, tally(task.replicas))
    mask |= failures.exhausted(task)
    if now >= own_deadline(task):
        mask |= ErrorMask.DEADLINE
    if broken(task):
        mask |= ErrorMask.DEPENDENCY
    return replace(task, error_mask=int(task.error_mask | mask)) if mask else task


def failings(task: Task, counts: Tally) -> int:
    """Which bits of ErrorMask the counts call for (T6, T7, T9)."""
    policy = task.spec.redundancy
    mask = 0
    if counts.couldnt_send:
        mask |= ErrorMask.COULDNT_SEND
    if None in counts.bad_input or len(counts.bad_input) > quorum_of(task) // 2:
        mask |= ErrorMask.BAD_INPUT
    if counts.errors > policy.max_error_replicas:
        mask |= ErrorMask.TOO_MANY_ERRORS
    if len(counts.lost_on) > policy.max_lost_replicas:
        mask |= ErrorMask.TOO_MANY_LOST
    room = policy.max_total_replicas - counts.total
    short = missing(counts, task.target_replicas) and not _may_agree(counts, quorum_of(task))
    if room < 0 or (room == 0 and short):
        mask |= ErrorMask.TOO_MANY_REPLICAS
    return mask


def _may_agree(counts: Tally, quorum: int) -> bool:
    """Return whether the replicas that are there can still give a result without another one (Q10)."""
    pending = counts.unsent + counts.in_progress
    return bool(pending or counts.fresh) and pending + counts.successes >= quorum


def missing(counts: Tally, target: int) -> int:
    return max(0, target - counts.unsent - counts.in_progress - counts.successes)


def own_deadline(task: Task) -> float:
    """Return the time by which the task itself is to be done; NEVER if there is none."""
    wished = task.spec.deadline
    return NEVER if wished is None else task.add_time + wished


def uncommit(task: Task, _now: float, _policy: Policy) -> Task:
    """T8: where a platform brought nothing but errors, another may try. Not with a canonical result (Q1)."""
    if not task.hr_class or task.canonical is not None:
        return task
    counts = tally(task.replicas)
    hopeful = counts.successes or counts.in_progress or counts.silent
    return task if hopeful or not counts.errors else replace(task, hr_class="")


def wind_up(task: Task, now: float, _policy: Policy) -> Task:
    """T10, V5, Q6: with a result or without hope of one, nothing more is sent or checked."""
    if not task.error_mask and task.canonical is None:
        return task
    task = drop_unsent(task, now)
    if not task.error_mask:
        return task
    unchecked = [
        r for r in task.replicas if r.outcome is Outcome.SUCCESS and r.validity in _UNCHECKED
    ]
    return _with_validity(task, unchecked, Validity.NO_CHECK)


def drop_unsent(task: Task, now: float) -> Task:
    """End all replicas that were not sent: they are not needed any more."""
    over = [
        replace(r, state=ReplicaState.OVER, outcome=Outcome.DIDNT_NEED, over_time=now)
        for r in task.replicas
        if r.state is ReplicaState.UNSENT
    ]
    return replace_replicas(task, over)


def conclude(task: Task, now: float, _policy: Policy) -> Task:
    """T10, V5: end the task, a cancelled one once its boxes are empty. A failed one is assimilated."""
    if task.error_mask and not cancelling(task) and task.assimilate_state is Stage.INIT:
        task = replace(task, assimilate_state=Stage.READY)
    if task.done_time is not None or not done(task):
        return task
    return replace(task, done_time=now)


def resume(task: Task, _now: float, _policy: Policy) -> Task:
    """T13: an assimilation that its handler put off is due again once all replicas are in."""
    put_off = task.canonical is not None and task.assimilate_state is Stage.INIT
    if not put_off or not judged(task):
        return task
    return replace(task, assimilate_state=Stage.READY)


def create(task: Task, now: float, policy: Policy) -> Task:
    """T9, T11: make the replicas that are missing; after a fault they wait for their back-off, and so
    they do where the task is handed back time and again.

    The ones that were handed back give way to those made in their place, so that the document of
    a task that many a draining executor returned stays small. Numbers go on from the highest.
    """
    if task.error_mask or task.canonical is not None or waits(task):
        return task
    counts = tally(task.replicas)
    room = task.spec.redundancy.max_total_replicas - counts.total
    need = min(missing(counts, task.target_replicas), room)
    if need <= 0:
        return task
    after = failures.next_attempt(task, policy)
    returned = [r for r in task.replicas if handed_back(r)]
    returns = 1 + returned[-1].returns if returned else 0
    delay = max(after.delay, failures.after_returns(returns, policy))
    first = 1 + max((r.number for r in task.replicas), default=-1)
    made = [
        Replica(
            number=first + i,
            not_before=now + delay if delay else 0.0,
            since=now,
            priority=bump(counts, policy),
            memory=after.memory,
            returns=returns,
            returned_by=returned[-1].executor if returned else None,
        )
        for i in range(need)
    ]
    kept = [r for r in task.replicas if not handed_back(r)]
    return replace(task, replicas=(*kept, *made))


def bump(counts: Tally, policy: Policy) -> int:
    """T11: what is added to the priority of a replica that follows others."""
    if counts.over and policy.priority_on_over:
        return policy.priority_on_over
    if counts.over and not counts.errors:
        return policy.priority_on_over_except_error
    return 0


def wake(task: Task, now: float, _policy: Policy) -> Task:
    """T11: a replica whose back-off is over may be sent at once."""
    awake = [
        replace(r, not_before=0.0, since=now)
        for r in task.replicas
        if r.state is ReplicaState.UNSENT and 0 < r.not_before <= now
    ]
    return replace_replicas(task, awake)


def schedule(task: Task, now: float, policy: Policy) -> Task:
    """T15: return when to look at the task next. An open task has the safety net besides."""
    least = min(waits_until(task, now, policy), *waits_for(task))
    if cancelling(task) or not (task.error_mask or task.canonical is not None):
        least = min(least, now + max(SAFETY_NET, 1.5 * delay_bound(task, policy)))
    if waits(task):
        first = task.add_time + FIRST_LOOK
        least = min(least, first if now < first else now + NEXT_LOOK)
    return task if task.transition_time == least else replace(task, transition_time=least)


def waits_for(task: Task) -> list[float]:
    """Every time at which something of a task is to be looked at; NEVER where there is none."""
    times = [leaves_at(task)]
    proving = cancelling(task)
    for replica in task.replicas:
        if replica.state is ReplicaState.UNSENT and replica.not_before:
            times.append(replica.not_before)
        elif replica.state is ReplicaState.IN_PROGRESS and not proving:
            times.append(replica.report_deadline or 0.0)
    if not done(task) and not proving:
        times.append(own_deadline(task))
    run = task.judging
    if run is not None and run.state is JudgingState.IN_PROGRESS and not proving:
        times.append(run.deadline or 0.0)
    elif run is not None and run.state is JudgingState.UNSENT and run.not_before:
        times.append(run.not_before)
    return times


# -- how long files are kept -------------------------------------------------------------


_NOT_TAKEN = (
    Outcome.CLIENT_ERROR,
    Outcome.VALIDATE_ERROR,
    Outcome.NO_REPLY,
    Outcome.RETRIED,
)


def canonical_gone(task: Task) -> bool:
    """T1, Q7: whether the canonical result's files are deleted or about to be."""
    canonical = None if task.canonical is None else task.replica(task.canonical)
    return canonical is not None and canonical.file_delete_state is not Stage.INIT


def settled(task: Task, now: float) -> bool:
    """T12: nothing more can come: all is over, judged, and no lost one has time left."""
    return judged(task) and not any(
        r.outcome is Outcome.NO_REPLY and (r.report_deadline or 0.0) > now for r in task.replicas
    )


def judged(task: Task) -> bool:
    """T12 without its last clause: every replica is over, and no success unlooked at."""
    return all(
        r.state is ReplicaState.OVER
        and not (r.outcome is Outcome.SUCCESS and r.validity is Validity.INIT)
        for r in task.replicas
    )


def keep_until(task: Task, policy: Policy) -> float:
    """T14: return until when files stay: ``delete_delay`` after the last result or the end."""
    over = (r.received_time or 0.0 for r in task.replicas if r.state is ReplicaState.OVER)
    last = max(over, default=0.0)
    return max(last, task.done_time or 0.0) + policy.delete_delay


def delete(task: Task, now: float, policy: Policy) -> Task:
    """T14, Q5: which files of an assimilated task are to be deleted.

    The inputs once it is settled; the outputs of a replica once it is known what it is worth, but
    those of the canonical one not before the task is settled.
    """
    if task.assimilate_state is not Stage.DONE or task.awaited or now < keep_until(task, policy):
        return task
    if not settled(task, now):
        return _outputs(task, keep=task.canonical)
    if task.file_delete_state is Stage.INIT:
        task = replace(task, file_delete_state=Stage.READY)
    return _outputs(task, keep=None)


def waits_until(task: Task, now: float, policy: Policy) -> float:
    """T14: when ``delete`` is to look again; NEVER where time alone changes nothing."""
    if task.assimilate_state is not Stage.DONE:
        return NEVER
    until = keep_until(task, policy)
    return until if now < until else NEVER


def leaves_at(task: Task) -> float:
    """Return when the whole task is to be deleted, as its submitter wants it; NEVER where time alone decides
    nothing.
    """
    keep = task.spec.keep
    if keep is None or task.batch is not None or task.assimilate_state is not Stage.DONE:
        return NEVER
    if task.awaited:  # those that wait for it are told first
        return NEVER
    return NEVER if task.done_time is None else task.done_time + keep


def tidy(task: Task, now: float, _policy: Policy) -> Task:
    """Delete the outputs of a settled task sooner, but for those of the canonical replica."""
    if task.canonical is None or task.assimilate_state is not Stage.DONE:
        return task
    return _outputs(task, keep=task.canonical) if settled(task, now) else task


def deleted(task: Task, _now: float, _policy: Policy) -> Task:
    """D1: what was to be deleted is."""
    if task.assimilate_state is not Stage.DONE:
        return task
    if task.file_delete_state is Stage.READY:
        task = replace(task, file_delete_state=Stage.DONE)
    if not any(r.file_delete_state is Stage.READY for r in task.replicas):
        return task
    return replace(task, replicas=tuple(_done(r) for r in task.replicas))


def purgeable(task: Task, now: float, after: float) -> bool:
    """D2: return whether the document may go: its inputs are deleted, and it ended ``after`` seconds ago."""
    ended = task.file_delete_state is Stage.DONE and task.done_time is not None
    return ended and now >= (task.done_time or 0.0) + after


def _outputs(task: Task, keep: int | None) -> Task:
    """Mark the outputs of all replicas that have come to something, but for one."""
    if not any(_goes(r, keep) for r in task.replicas):
        return task
    ready = tuple(
        replace(r, file_delete_state=Stage.READY) if _goes(r, keep) else r for r in task.replicas
    )
    return replace(task, replicas=ready)


def _goes(replica: Replica, keep: int | None) -> bool:
    if replica.file_delete_state is not Stage.INIT or replica.number == keep:
        return False
    if replica.outcome is Outcome.SUCCESS:
        return replica.validity is not Validity.INIT
    return replica.outcome in _NOT_TAKEN


def _done(replica: Replica) -> Replica:
    ready = replica.file_delete_state is Stage.READY
    return replace(replica, file_delete_state=Stage.DONE) if ready else replica


# -- the order of the stages -------------------------------------------------------------

Stages = tuple[Callable[[Task, float, Policy], Task], ...]

ARRIVALS: Stages = (expire, refuse_late, want_validation)
"""T2-T5: what has come in, or will not come."""

CONSEQUENCES: Stages = (give_up, uncommit, wind_up, resume, delete, create, wake)
"""T6-T14: what follows from it. Then ``schedule`` and ``conclude`` end the pass."""


# -- pieces ------------------------------------------------------------------------------


def _with_validity(task: Task, replicas: Sequence[Replica], validity: Validity) -> Task:
    return replace_replicas(task, [replace(r, validity=validity) for r in replicas])


def replace_replicas(task: Task, changed: Sequence[Replica]) -> Task:
    if not changed:
        return task
    by_number = {r.number: r for r in changed}
    return replace(task, replicas=tuple(by_number.get(r.number, r) for r in task.replicas))


_RESULTS = (Outcome.SUCCESS, Outcome.VALIDATE_ERROR)
_LATE = (Outcome.NO_REPLY, Outcome.DETACHED)


def check_invariants(task: Task) -> None:
    """Raises InvalidTransition, with the task's story, where one is broken."""
    broken = _broken(task)
    if broken:
        raise InvalidTransition(f"Task {task.id}: {broken}.", task=task.id, story=story(task))


def check_step(before: Task, after: Task) -> None:
    """Check what a change must keep. Raises InvalidTransition where it does not."""
    broken = _broken_step(before, after)
    if broken:
        told = f"{story(before)} | {story(after)}"
        raise InvalidTransition(f"Task {after.id}: {broken}.", task=after.id, story=told)


def story(task: Task) -> str:
    replicas = ", ".join(_told(r) for r in task.replicas)
    return (
        f"mask {task.error_mask}, canonical {task.canonical}, done {task.done_time}, "
        f"assimilation {task.assimilate_state}, next look {task.transition_time}; [{replicas}]"
    )


def _told(replica: Replica) -> str:
    where = f" on {replica.executor}/{replica.registration}" if replica.executor else ""
    what = f" {replica.outcome}/{replica.validity}" if replica.outcome else ""
    return f"{replica.number} {replica.state}{what}{where}"


def _broken(task: Task) -> str:
    """The first invariant that does not hold, in words, else an empty string."""
    last = -1
    for replica in task.replicas:
        if replica.number <= last:
            return "replica numbers must rise"
        last = replica.number
        broken = _broken_replica(replica)
        if broken:
            return f"replica {replica.number}: {broken}"
    return _broken_ends(task) or _broken_judging(task) or _broken_waiting(task)


def _broken_replica(replica: Replica) -> str:
    state = replica.state
    if (state is ReplicaState.OVER) != (replica.outcome is not None):
        return "it has an outcome exactly when it is over"
    if replica.outcome is Outcome.SUCCESS and replica.result is None:
        return "it succeeded, yet has no result"
    if replica.result is not None and replica.outcome not in (*_RESULTS, Outcome.RETRIED):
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


def _broken_ends(task: Task) -> str:
    if task.canonical is not None:
        if task.error_mask:
            return "a task with a result cannot have failed (Q1)"
        canonical = task.replica(task.canonical)
        if canonical is None or canonical.validity is not Validity.VALID:
            return "the canonical replica must be a valid one of the task"
    if (task.done_time is not None) != done(task):
        return "done_time is set exactly when the status is final"
    if task.assimilate_state is not Stage.INIT and not done(task):
        return "assimilation is only due when the status is final"
    if task.assimilate_state is Stage.INIT and done(task) and (task.error_mask or judged(task)):
        return "assimilation is due when the status is final, unless put off until all is in"
    return _broken_deletion(task)


def _broken_deletion(task: Task) -> str:
    states = [task.file_delete_state, *(r.file_delete_state for r in task.replicas)]
    if Stage.READY in states:
        return "what is to be deleted is deleted in the same write (D1)"
    if Stage.DONE in states and task.assimilate_state is not Stage.DONE:
        return "no file goes before the task is assimilated (T14)"
    has_result = task.canonical is not None
    if task.file_delete_state is Stage.DONE and has_result and not canonical_gone(task):
        return "the canonical files go with the inputs (T14)"
    return ""


def _broken_judging(task: Task) -> str:
    run = task.judging
    pending = run is not None and run.pending
    if task.need_validate and not pending:
        return "it wants validation, which nothing will do"
    if pending and not task.need_validate and not cancelling(task):
        return "a judging run is pending that nothing waits for"
    if run is None:
        return ""
    if (run.state is JudgingState.IN_PROGRESS) != (run.executor is not None and run.answer is None):
        return "a judging run is on an executor exactly while in progress or answered"
    if run.answer is not None and run.state is not JudgingState.OVER:
        return "a judging run is answered, yet not over"
    return ""


def _broken_waiting(task: Task) -> str:
    """Invariants of what a task waits for: it is never forgotten."""
    unsent = any(r.state is ReplicaState.UNSENT for r in task.replicas)
    running = [r for r in task.replicas if r.state is ReplicaState.IN_PROGRESS]
    if task.error_mask or task.canonical is not None:
        if unsent:
            return "nothing more may be sent of a task that has its end"
    elif waits(task):
        if task.replicas:
            return "it has a replica, yet waits for its dependencies"
    elif not unsent and not running and not (task.judging and task.judging.pending):
        return "an open task must have a replica that can still end it"
    if len(task.replicas) > 1 and _is_distinct(task):
        if len({r.executor for r in running}) < len(running):
            return "two replicas run on one executor"
        if any(repeats(task, r) for r in task.replicas if r.outcome is Outcome.SUCCESS):
            return "two results are of one executor or owner"
    if task.transition_time > min(waits_for(task)):
        return "it would be looked at too late"
    if task.done_time is None and task.transition_time >= NEVER:
        return "it would never be looked at again"
    return ""


def _is_distinct(task: Task) -> bool:
    """Return whether its replicas must run apart. A cancelled task may wait for two on one executor."""
    return task.spec.redundancy.distinct != "none" and not task.error_mask & _CANCELLED


def _broken_step(before: Task, after: Task) -> str:
    if (before.id, before.version, before.add_time) != (after.id, after.version, after.add_time):
        return "id, version and add_time are not for events to change"
    if before.done_time is not None and _end(before) != _end(after):
        return "a final status must not change"
    if before.canonical is not None and before.canonical != after.canonical:
        return "the canonical replica must not change"
    now = {r.number: r for r in after.replicas}
    cancels = bool(after.error_mask & ~before.error_mask & _CANCELLED)
    for replica in before.replicas:
        later = now.get(replica.number)
        if later is None:
            if not _may_go(replica):
                return f"replica {replica.number} was dropped"
        elif cancels and given_up(replica) and later.state is ReplicaState.IN_PROGRESS:
            continue  # its box is to be seen empty (F2)
        elif replica.state is ReplicaState.OVER and not _may_follow(replica, later):
            return f"replica {replica.number} was over and changed"
    return ""


def given_up(replica: Replica) -> bool:
    """Return whether it is over for its silence alone, and nothing was heard of it since."""
    return replica.outcome is Outcome.NO_REPLY and replica.received_time is None


def _end(task: Task) -> tuple[object, ...]:
    return task.done_time, task.canonical, task.error_mask


def _may_go(replica: Replica) -> bool:
    """Only one that was handed back gives way to another, or one that was lost and comes late."""
    late = replica.outcome in _LATE and replica.received_time is None
    return late or (
        replica.state is ReplicaState.IN_PROGRESS or replica.outcome is Outcome.DIDNT_NEED
    )


def _may_follow(replica: Replica, later: Replica) -> bool:
    """Nothing leaves over but a late message of a lost replica, once."""
    if later.state is not ReplicaState.OVER:
        return False
    if replica.outcome is later.outcome:
        return replica.result is later.result
    if (replica.outcome, later.outcome) == _RESULTS:
        return replica.result is later.result  # it could not be read (V3)
    return replica.outcome in _LATE and replica.received_time is None

"""Executor reputation: quotas, quarantine, trust, credit and audits.

One small document per executor and task class (usually the language) determines the daily quota,
the quarantine, and whether results are accepted without replication. Constants come from BOINC
where noted. Random draws are passed in as arguments, and times are by the database's clock.

Rule numbers such as S4 refer to docs/reference/redundancy.md.
"""

from __future__ import annotations

import enum
import functools
import zlib
from collections import Counter
from collections.abc import Callable, Mapping

import msgspec

from accord.core.model.backoff import exponential_delay
from accord.core.model.ids import ExecutorName, UserName
from accord.core.model.languages import PRESETS
from accord.core.model.replica import Outcome, Replica, ReplicaState, Validity
from accord.core.model.result import TRANSIENT_ERROR_CLASSES, ErrorClass
from accord.core.model.task import Task, quorum_of

DAY_SECONDS = 86400.0
LOSS_WINDOW_SECONDS = 30.0
"""Replicas that one executor loses within this window count as a single failure."""

replace = msgspec.structs.replace

MAX_PROBATION_DOUBLINGS = 6
"""The most times that an executor's probation (the number of confirmed results that it needs to be
trusted) doubles. The cap ensures that an executor can always regain trust.
"""
INITIAL_QUARANTINE_SECONDS = 60.0
"""The time until a quarantined executor gets one task as a probe. Doubles after each failed probe."""
MAX_QUARANTINE_SECONDS = 3600.0
"""Caps the interval between probes, so that a repaired executor returns within an hour."""


class TrustPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """The administrator's settings for trust. Times are in seconds."""

    daily_quota: int = 500
    """How many replicas a new executor may start per day, slot and task class."""
    quarantine_after: int = 5
    """The number of consecutive failures after which an executor is quarantined."""
    probation: int = 50
    """How many results of a new executor must be verified before it is trusted. Doubles after each wrong
    result.
    """
    min_spot_check_rate: float = 0.08
    """The minimum fraction of a trusted executor's tasks that are spot-checked. With 0.08, an executor
    that starts cheating gets about 6 wrong results accepted before it is caught.
    """
    suspension: float = 600.0
    """Seconds for which a trusted executor is suspended after a wrong result. Doubles each time."""


class MovingAverage(msgspec.Struct, frozen=True, kw_only=True):
    """A mean that favors recent samples (BOINC's AVERAGE)."""

    count: int = 0
    mean: float = 0.0


def add_sample(average: MovingAverage, sample: float) -> MovingAverage:
    """Return the average updated with a sample, by BOINC's rule.

    Below 20 samples this is the arithmetic mean. From then on, each sample has a weight of 0.01. Samples
    are capped at 10 times the mean, and negative ones are ignored.

    >>> add_sample(add_sample(MovingAverage(), 1.0), 3.0).mean
    2.0
    >>> add_sample(MovingAverage(count=1, mean=1.0), 99.0).mean  # counts as 10
    5.5
    """
    if sample < 0:
        return average
    if average.count and average.mean:
        sample = min(sample, 10 * average.mean)
    count = average.count + 1
    weight = 0.01 if count >= 20 else 1 / count
    return MovingAverage(count=count, mean=average.mean + weight * (sample - average.mean))


class Reliability(msgspec.Struct, frozen=True, kw_only=True):
    """The stored track record of one executor for one task class."""

    executor: ExecutorName
    task_class: str
    consecutive_valid: int = 0
    """Valid results of replicated tasks since the last invalid result, error or timeout."""
    confirmed_results: int = 0
    """Results confirmed by other executors since the last invalid one. Timeouts do not reset it."""
    invalid_results: int = 0
    """The number of the executor's results that were found invalid."""
    error_rate: float = 0.1
    """The recent fraction of replicas that failed or were invalid."""
    turnaround: MovingAverage = MovingAverage()
    """Seconds from sending a replica to its report."""
    quota: int = 0
    """The executor's quota of replicas per day and slot. 0 means the policy's default."""
    sent_today: int = 0
    day: int = 0
    """The day that ``sent_today`` refers to, counted from the epoch with a per-executor offset."""
    failures: int = 0
    """Consecutive infrastructure failures."""
    quarantined_until: float = 0.0
    """When a quarantined executor gets its next probe."""
    suspended_until: float = 0.0
    """The end of the executor's suspension for a wrong result on an adaptive task."""
    lost_at: float = 0.0
    """When the executor last lost a replica. Losses shortly afterward count as the same failure."""
    credit: float = 0.0
    """The credit that the executor's valid replicas earned."""
    suspects: tuple[tuple[UserName, ...], ...] = ()
    """For each failure of the latest series, the users whose input may have caused it (``suspects_of``)."""


MAX_CLASSES_PER_EXECUTOR = 200
"""The most task classes that are tracked per executor. Further task classes are recorded under
``ANY_TASK_CLASS``.
"""
ANY_TASK_CLASS = "any"


def task_class(task: Task) -> str:
    """Return the class under which reputation is tracked: the label ``app``, else the language, else
    ``any``.

    A label that collides with a language or with ``any`` gets the prefix ``app:``.
    """
    app = task.labels.get("app")
    if app:
        return f"app:{app}" if app in PRESETS or app == ANY_TASK_CLASS else app
    return task.spec.language or ANY_TASK_CLASS


# -- the daily quota: linear decay, recovery by doubling (BOINC's numbers) ----------------


def daily_limit(record: Reliability, slots: int, policy: TrustPolicy) -> int:
    """Return how many replicas the executor may start today: quota times slots, or 1 if the quota is 1."""
    quota = _quota(record, policy)
    return 1 if quota == 1 else quota * slots


def started_today(record: Reliability, now: float) -> int:
    """Return how many replicas count against today's quota."""
    return record.sent_today if record.day == _day(record.executor, now) else 0


def after_sent(record: Reliability, now: float, count: int = 1) -> Reliability:
    """Count replicas against today's quota (rule S4). Do not call this when resending a replica."""
    day = _day(record.executor, now)
    started = record.sent_today if record.day == day else 0
    return replace(record, sent_today=max(0, started + count), day=day)


@functools.lru_cache(maxsize=16384)
def day_offset(executor: ExecutorName) -> float:
    """Return how many seconds before midnight UTC the executor's quota resets, so that not all reset at
    once.
    """
    return float(zlib.crc32(executor.encode()) % int(DAY_SECONDS))


def _day(executor: ExecutorName, now: float) -> int:
    return int((now + day_offset(executor)) // DAY_SECONDS)


def _quota(record: Reliability, policy: TrustPolicy) -> int:
    return record.quota or policy.daily_quota


# -- updating a record -------------------------------------------------------------------


def after_success(record: Reliability, policy: TrustPolicy) -> Reliability:
    """Record a reported verdict. The quarantine ends, and the quota doubles up to the default, then grows
    by one.

    BOINC raises the quota only for a valid result. Accord does not wait for validation: thousands
    of results per hour may be waiting for a second result, so a healthy executor would use up its
    quota meanwhile.
    """
    quota = _quota(record, policy)
    quota = min(2 * quota, policy.daily_quota) if quota < policy.daily_quota else quota + 1
    return replace(record, quota=quota, failures=0, quarantined_until=0.0)


def after_valid(record: Reliability, *, turnaround: float, replicated: bool) -> Reliability:
    """Record a valid result. It builds trust only if another executor confirmed it."""
    confirmations = 1 if replicated else 0
    return replace(
        record,
        consecutive_valid=record.consecutive_valid + confirmations,
        confirmed_results=record.confirmed_results + confirmations,
        error_rate=_next_error_rate(record, failed=False),
        turnaround=add_sample(record.turnaround, turnaround),
    )


def after_confirmed(record: Reliability) -> Reliability:
    """Record that another executor confirmed a result that was already valid."""
    return replace(
        record,
        consecutive_valid=record.consecutive_valid + 1,
        confirmed_results=record.confirmed_results + 1,
    )


def after_invalid(
    record: Reliability, policy: TrustPolicy, now: float, *, suspend: bool = True
) -> Reliability:
    """Record an invalid result, which resets all trust.

    Set ``suspend`` if the executor was trusted and the task relied on that. A result that was
    merely outvoted by other replicas was never accepted, and may come from a nondeterministic
    program.
    """
    quota = _quota(record, policy)
    suspension = policy.suspension * 2.0 ** min(record.invalid_results, 16)
    return replace(
        record,
        consecutive_valid=0,
        confirmed_results=0,
        invalid_results=record.invalid_results + 1,
        error_rate=_next_error_rate(record, failed=True),
        quota=quota - 1 if quota > policy.daily_quota else quota,
        suspended_until=now + suspension if suspend else record.suspended_until,
    )


def after_error(record: Reliability, policy: TrustPolicy, now: float) -> Reliability:
    """Record an infrastructure failure. The quota drops by one, and consecutive failures lead to
    quarantine.

    Do not call this for aborted replicas or bad input. A quota that had grown falls back to the default,
    and the successes that grew it are deducted from today's count. Otherwise, one error after thousands of
    successes would exhaust the quota for the day.

    In quarantine, only a failed probe counts as another failure. Anything that fails before the probe is
    due was sent earlier: a disk that is full for a second fails dozens of replicas, and each would double
    the delay.
    """
    quota = _quota(record, policy)
    extra_quota = max(0, quota - policy.daily_quota)
    in_quarantine = is_quarantined(record, policy, now)
    failures = record.failures if in_quarantine else record.failures + 1
    return replace(
        record,
        consecutive_valid=0,
        error_rate=_next_error_rate(record, failed=True),
        quota=max(1, min(quota, policy.daily_quota) - 1),
        sent_today=max(0, record.sent_today - extra_quota),
        failures=failures,
        quarantined_until=record.quarantined_until
        if in_quarantine
        else _next_probe_time(failures, policy, now),
    )


def after_timeout(
    record: Reliability, policy: TrustPolicy, now: float, *, delay_bound: float
) -> Reliability:
    """Record a missed report deadline as an error, with ``delay_bound`` as the turnaround.

    Losses within ``LOSS_WINDOW_SECONDS`` count as one failure: a power cut loses the replicas of all slots
    at once, and says no more than the loss of one.
    """
    updated = after_error(record, policy, now)
    if record.lost_at and now < record.lost_at + LOSS_WINDOW_SECONDS:
        unchanged = {"failures": record.failures, "quarantined_until": record.quarantined_until}
        updated = replace(updated, **unchanged)
    else:
        updated = replace(updated, lost_at=now)
    return replace(updated, turnaround=add_sample(record.turnaround, delay_bound))


def after_release(record: Reliability) -> Reliability:
    """End an executor's quarantine and suspension at an operator's request."""
    return replace(record, failures=0, quarantined_until=0.0, suspended_until=0.0)


def after_acquittal(record: Reliability, checked: int) -> Reliability:
    """Undo a wrongful invalid mark: restore the count of confirmed results to ``checked``, and end the
    suspension.
    """
    return replace(
        record,
        invalid_results=max(0, record.invalid_results - 1),
        confirmed_results=max(record.confirmed_results, checked),
        suspended_until=0.0,
    )


def _next_error_rate(record: Reliability, *, failed: bool) -> float:
    """Apply BOINC's update rule: a moving average with a weight of 1/20."""
    return 0.95 * record.error_rate + (0.05 if failed else 0.0)


# -- whose fault it is -------------------------------------------------------------------

MAX_REMEMBERED_FAILURES = 8


def suspects_of(task: Task) -> tuple[UserName, ...]:
    """Return the users who supplied a task's input: its submitter, and the author of its problem."""
    author = task.spec.problem and task.spec.problem.access.owner
    return (task.user, author) if author and author != task.user else (task.user,)


def blamed_users(record: Reliability) -> set[UserName]:
    """Return the users who supplied the input of most of the latest failures, with at most one exception.

    Quarantine, suspension and the daily quota then apply only to those users' tasks, so that no
    user can block a machine for others. If there are none, the machine is to blame and they apply
    to all tasks.

    >>> def blame(*users):
    ...     suspects = tuple((user,) for user in users)
    ...     return blamed_users(Reliability(executor="e", task_class="c", suspects=suspects))
    >>> blame("eve"), blame("ada", "eve", "eve"), blame("ada", "bob", "eve", "eve")
    ({'eve'}, {'eve'}, set())
    """
    counts = Counter(user for users in record.suspects for user in users)
    top = max(counts.values(), default=0)
    if top < len(record.suspects) - 1 or 2 * top <= len(record.suspects):
        return set()
    return {user for user, count in counts.items() if count == top}


def _record_suspects(record: Reliability, event: ReputationEvent, now: float) -> Reliability:
    earlier = record.suspects if record.failures or now < record.suspended_until else ()
    return replace(record, suspects=(*earlier, event.suspects)[-MAX_REMEMBERED_FAILURES:])


# -- quarantine --------------------------------------------------------------------------


def is_quarantined(record: Reliability, policy: TrustPolicy, now: float) -> bool:
    """Return whether the executor has failed repeatedly and its next probe is not due yet."""
    return record.failures >= policy.quarantine_after and now < record.quarantined_until


def is_probing(record: Reliability, policy: TrustPolicy) -> bool:
    """Return whether the executor is limited to one replica at a time, until one succeeds."""
    return record.failures >= policy.quarantine_after


def sendable_count(
    record: Reliability, policy: TrustPolicy, now: float, *, slots: int, running: int
) -> int:
    """Return how many more replicas of the class may be sent now, given that ``running`` are in progress."""
    if now < record.suspended_until or is_quarantined(record, policy, now):
        return 0
    if is_probing(record, policy):
        return max(0, 1 - running)
    quota_left = daily_limit(record, slots, policy) - started_today(record, now)
    return max(0, min(quota_left, slots - running))


def _next_probe_time(failures: int, policy: TrustPolicy, now: float) -> float:
    excess = failures - policy.quarantine_after
    if excess < 0:
        return 0.0
    return now + exponential_delay(excess + 1, INITIAL_QUARANTINE_SECONDS, MAX_QUARANTINE_SECONDS)


# -- trust: accepting a result without replication ---------------------------------------


def probation_length(record: Reliability, policy: TrustPolicy) -> int:
    """Return how many confirmed results the executor needs before it is trusted."""
    return policy.probation << min(record.invalid_results, MAX_PROBATION_DOUBLINGS)


def is_trusted(record: Reliability, policy: TrustPolicy) -> bool:
    """Return whether the executor has completed its probation."""
    return record.confirmed_results >= probation_length(record, policy)


def skips_spot_check(record: Reliability, policy: TrustPolicy, draw: float) -> bool:
    """Return whether the executor is trusted and ``draw``, uniform in [0, 1), does not select a spot
    check.
    """
    return is_trusted(record, policy) and draw >= max(
        policy.min_spot_check_rate, 1 / max(record.confirmed_results, 1)
    )


# -- reputation events from task changes -------------------------------------------------


class ReputationEventKind(enum.StrEnum):
    """The kinds of event that affect an executor's reputation."""

    SUCCESS = "success"
    """The executor reported a verdict, whether or not the program passed."""
    VALID = "valid"
    CONFIRMED = "confirmed"
    """Another executor confirmed a result that was already valid."""
    INVALID = "invalid"
    ERROR = "error"
    TIMEOUT = "timeout"
    SENT = "sent"
    """A replica was sent to the executor."""
    EXCUSED = "excused"
    """A replica ended without a result through no fault of the executor. It does not use up quota."""
    ACQUITTED = "acquitted"
    """An audit showed that a result marked invalid was correct."""
    RELEASED = "released"
    """An operator released the executor from quarantine."""
    RESET = "renewed"
    """A different installation has taken over the executor's name, so its record is reset."""


class ReputationEvent(msgspec.Struct, frozen=True, kw_only=True):
    """An event that affects an executor's reputation."""

    executor: ExecutorName
    kind: ReputationEventKind
    number: int
    """The replica's number."""
    turnaround: float = 0.0
    """Seconds from sending to the report or, for a timeout, to the deadline."""
    replicated: bool = False
    """True if another executor has confirmed the result of the task."""
    adaptive: bool = False
    """True if the task used adaptive replication."""
    credit: float = 0.0
    """The credit earned for a valid result."""
    owner: str = ""
    """The executor's owner."""
    count: int = 1
    """For SENT, the number of replicas. For ACQUITTED, the count of confirmed results to restore."""
    suspects: tuple[UserName, ...] = ()
    """For a failure or an invalid result, the users whose input may have caused it."""


def reputation_events(before: Task, after: Task) -> tuple[ReputationEvent, ...]:
    """Return the reputation events caused by a task's change from ``before`` to ``after``, each once."""
    old = before.replicas
    new = after.replicas
    old_by_number = {r.number: r for r in old}
    events: list[ReputationEvent] = []
    for replica in new:
        events += _replica_events(after, old_by_number.pop(replica.number, None), replica)
    # Replicas that are no longer in the task were returned unstarted.
    handed_back = (r for r in old_by_number.values() if r.state is ReplicaState.IN_PROGRESS)
    events += [_build_event(after, replica, ReputationEventKind.EXCUSED) for replica in handed_back]
    return tuple(events + _confirmation_events(before, after))


def _replica_events(
    task: Task, earlier: Replica | None, replica: Replica
) -> tuple[ReputationEvent, ...]:
    """Return the events caused by the change of one replica."""
    if earlier is replica or replica.state is not ReplicaState.OVER or replica.executor is None:
        return ()
    return tuple(
        [_build_event(task, replica, kind) for kind in _event_kinds(task, earlier, replica)]
    )


def _confirmation_events(before: Task, after: Task) -> list[ReputationEvent]:
    """Return the events that were withheld until the task's result was confirmed."""
    if not _is_confirmed(after):
        return []
    if _is_confirmed(before):
        already_charged = _contradicted_replicas(before)
        new_kinds = {
            n: kind for n, kind in _contradicted_replicas(after).items() if n not in already_charged
        }
    else:
        confirmed = {
            r.number: ReputationEventKind.CONFIRMED for r in before.replicas if _is_valid(r)
        }
        new_kinds = confirmed | _contradicted_replicas(after)
    return [
        _build_event(after, r, new_kinds[r.number])
        for r in after.replicas
        if r.number in new_kinds and _is_evidence_about(after, r)
    ]


def _is_evidence_about(task: Task, replica: Replica) -> bool:
    """Return whether the task's result may change the reputation of this replica's executor.

    Results from volunteers' machines alone never change the reputation of the operator's own
    machines. Otherwise volunteers could influence which machines are trusted with private tasks.
    """
    if replica.volunteer or not task.spec.public:
        return True
    return any(_is_valid(r) and not r.volunteer and r is not replica for r in task.replicas)


def _contradicted_replicas(task: Task) -> dict[int, ReputationEventKind]:
    """Map each replica that contradicts the task's result to the event that it gets if that result is
    right.
    """
    kinds = {r.number: _penalty_kind(r) for r in task.replicas if r.executor}
    return {number: kind for number, kind in kinds.items() if kind is not None}


def _penalty_kind(replica: Replica) -> ReputationEventKind | None:
    differs = replica.outcome is Outcome.SUCCESS and replica.validity is Validity.INVALID
    if differs or replica.outcome is Outcome.VALIDATE_ERROR:
        return ReputationEventKind.INVALID
    return ReputationEventKind.ERROR if replica.error_class is ErrorClass.BAD_INPUT else None


def _is_confirmed(task: Task) -> bool:
    """Return whether a second executor has confirmed the task's result, making it evidence for reputation."""
    if task.canonical is None or task.spec.redundancy.distinct == "none":
        return False
    return quorum_of(task) > 1 or sum(map(_is_valid, task.replicas)) > 1


def _is_valid(replica: Replica) -> bool:
    return replica.outcome is Outcome.SUCCESS and replica.validity is Validity.VALID


def apply_reputation_event(
    record: Reliability, event: ReputationEvent, policy: TrustPolicy, now: float
) -> Reliability:
    """Return the record updated with one event."""
    if event.kind is ReputationEventKind.SENT:  # hot path
        return after_sent(record, now, event.count)
    if event.kind is ReputationEventKind.SUCCESS:  # hot path
        return after_success(record, policy)
    if event.suspects:
        record = _record_suspects(record, event, now)
    return _EVENT_HANDLERS[event.kind](record, event, policy, now)


def _apply_invalid(
    record: Reliability, event: ReputationEvent, policy: TrustPolicy, now: float
) -> Reliability:
    """Record an invalid result.

    Only a trusted executor is suspended. The results of others are always replicated, so they do no
    harm.
    """
    suspend = event.adaptive and is_trusted(record, policy)
    return after_invalid(record, policy, now, suspend=suspend)


def _apply_valid(
    record: Reliability, event: ReputationEvent, _policy: TrustPolicy, _now: float
) -> Reliability:
    updated = after_valid(record, turnaround=event.turnaround, replicated=event.replicated)
    return replace(updated, credit=record.credit + event.credit) if event.credit else updated


_EVENT_HANDLERS: Mapping[
    ReputationEventKind, Callable[[Reliability, ReputationEvent, TrustPolicy, float], Reliability]
] = {
    ReputationEventKind.VALID: _apply_valid,
    ReputationEventKind.EXCUSED: lambda record, _event, _policy, now: after_sent(record, now, -1),
    ReputationEventKind.CONFIRMED: lambda record, _event, _policy, _now: after_confirmed(record),
    ReputationEventKind.INVALID: _apply_invalid,
    ReputationEventKind.ERROR: lambda record, _event, policy, now: after_error(record, policy, now),
    ReputationEventKind.TIMEOUT: lambda record, event, policy, now: after_timeout(
        record, policy, now, delay_bound=event.turnaround
    ),
    ReputationEventKind.ACQUITTED: lambda record, event, _policy, _now: after_acquittal(
        record, event.count
    ),
    ReputationEventKind.RELEASED: lambda record, _event, _policy, _now: after_release(record),
    ReputationEventKind.RESET: lambda record, _event, _policy, _now: Reliability(
        executor=record.executor, task_class=record.task_class
    ),
}


def _event_kinds(
    task: Task, earlier: Replica | None, replica: Replica
) -> list[ReputationEventKind]:
    """Return the kinds of event that a replica's change causes.

    The executor is not blamed if the program failed, or if the replica was aborted or returned
    unstarted. Nor is it blamed if transfers took some of the time that the task's own ``delay_bound`` allows,
    or if it died, which the task may have caused.
    """
    kinds = []
    was_in_progress = earlier is not None and earlier.state is ReplicaState.IN_PROGRESS
    if earlier is None or earlier.outcome is not replica.outcome:
        if replica.outcome is Outcome.SUCCESS:
            kinds.append(ReputationEventKind.SUCCESS)
        elif replica.outcome is Outcome.NO_REPLY:
            is_excused = replica.executor_died or (
                replica.transfer_delay and task.spec.redundancy.delay_bound is not None
            )
            kinds.append(ReputationEventKind.EXCUSED if is_excused else ReputationEventKind.TIMEOUT)
        elif _is_executor_error(replica):
            kinds.append(ReputationEventKind.ERROR)
        elif was_in_progress and replica.outcome is not Outcome.VALIDATE_ERROR:
            kinds.append(ReputationEventKind.EXCUSED)
    if _is_valid(replica) and (earlier is None or earlier.validity is not replica.validity):
        kinds.append(ReputationEventKind.VALID)
    return kinds


def _is_executor_error(replica: Replica) -> bool:
    return replica.outcome is Outcome.CLIENT_ERROR and replica.error_class not in (
        ErrorClass.BAD_INPUT,
        ErrorClass.CHECKER_FAIL,
        ErrorClass.DAMAGED_INPUT,
        ErrorClass.ENVIRONMENT_FAIL,
        ErrorClass.NO_SPACE,
        *TRANSIENT_ERROR_CLASSES,
    )


def _build_event(task: Task, replica: Replica, kind: ReputationEventKind) -> ReputationEvent:
    if kind is ReputationEventKind.SUCCESS:  # hot path, and the other fields are not needed
        executor = replica.executor or ExecutorName("")
        return ReputationEvent(executor=executor, kind=kind, number=replica.number)

    ended_at = (
        replica.received_time
        if kind is not ReputationEventKind.TIMEOUT
        else replica.report_deadline
    )
    turnaround = (ended_at or 0.0) - (replica.sent_time or 0.0)
    return ReputationEvent(
        executor=replica.executor or ExecutorName(""),
        kind=kind,
        number=replica.number,
        turnaround=max(0.0, turnaround),
        replicated=_is_confirmed(task) and _is_evidence_about(task, replica),
        # A volunteer's result is always replicated, so there is nothing to audit.
        adaptive=task.spec.redundancy.adaptive and not task.spec.public,
        credit=replica.credit if kind is ReputationEventKind.VALID else 0.0,
        owner=replica.owner,
        suspects=suspects_of(task) if kind in _FAULT_KINDS else (),
    )


_FAULT_KINDS = (ReputationEventKind.ERROR, ReputationEventKind.TIMEOUT, ReputationEventKind.INVALID)


# -- credit ------------------------------------------------------------------------------


def claimed_credit(replica: Replica, benchmark: float) -> float:
    """Return what a replica's work is worth: CPU seconds times its executor's benchmark."""
    if replica.result is None:
        return 0.0
    compiled = replica.result.compile
    executed = replica.result.execute
    seconds = executed.cpu_time if executed else 0.0
    if compiled and not compiled.cached:
        seconds += compiled.cpu_time
    return benchmark * seconds


def grant_credit(task: Task, benchmarks: Mapping[ExecutorName, float]) -> Task:
    """Return the task with credit granted to its valid replicas: each gets the median of their
    ``claimed_credit``.

    Volunteers' claims count only if there are no others, and then the lower median is taken, so
    that no single owner can raise it. A replica validated later gets the same as the others
    (rule V1). An unknown benchmark counts as 1.
    """
    import statistics  # slow to import for a command

    valid = [r for r in task.replicas if r.validity is Validity.VALID]
    if not valid:
        return task
    own = [r for r in valid if not r.volunteer]
    claims = [
        claimed_credit(r, benchmarks.get(r.executor, 1.0) if r.executor else 1.0)
        for r in own or valid
    ]
    median = statistics.median if own else statistics.median_low
    credit = max(r.credit for r in valid) or median(claims)
    if all(r.credit == credit for r in valid):
        return task
    credited = {r.number: replace(r, credit=credit) for r in valid}
    return replace(task, replicas=tuple(credited.get(r.number, r) for r in task.replicas))


AuditResults = Mapping[ExecutorName, str]
"""Maps each executor to its result in an audit."""

MAX_AUDIT_SAMPLE = 100
"""The maximum number of executors in an audit. It is limited because the results of an audit round
are stored in one document.
"""

MAX_AUDIT_DISSENT = 0.2
"""If more than this fraction of an audit's results differ from the most common one, the program is
considered nondeterministic and no executor is penalized.
"""
LARGE_AUDIT_RESULTS = 10
"""In an audit with fewer results than this, one third may differ instead of ``MAX_AUDIT_DISSENT``."""


class AuditPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """The administrator's settings for audits."""

    sample: int = 100
    """The number of executors that rerun a task in an audit. 0 disables audits."""


class AuditOutcome(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of an audit so far."""

    majority_result: str | None
    """The result taken as correct. None if there are no results, or the task is nondeterministic."""
    right: frozenset[ExecutorName] = frozenset()
    wrong: frozenset[ExecutorName] = frozenset()


def evaluate_audit(results: AuditResults) -> AuditOutcome:
    """Classify executors as right or wrong by whether they returned the most common result."""
    counts = Counter(results.values())
    if not counts:
        return AuditOutcome(majority_result=None)
    majority, majority_count = counts.most_common(1)[0]
    total = len(results)
    max_dissent = MAX_AUDIT_DISSENT if total >= LARGE_AUDIT_RESULTS else 1 / 3
    if total - majority_count > max_dissent * total:
        return AuditOutcome(majority_result=None)
    right = frozenset(name for name, result in results.items() if result == majority)
    return AuditOutcome(majority_result=majority, right=right, wrong=frozenset(results) - right)


def colluded(results: AuditResults) -> bool:
    """Return whether two executors returned the same wrong result."""
    outcome = evaluate_audit(results)
    counts = Counter(results[name] for name in outcome.wrong)
    return any(count > 1 for count in counts.values())

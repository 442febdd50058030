"""Decide how far an executor is to be trusted, by class of tasks, and what it has earned.

One small document per executor and task class says the day's quota, the quarantine, and whether a result of
its own may stand alone. The numbers are BOINC's where the docstrings say so. Chance is an argument; times
are store time.
"""

from __future__ import annotations

import enum
import functools
import statistics
import zlib
from collections import Counter
from collections.abc import Callable, Mapping, Sequence

import msgspec

from accord.core.model.ids import ExecutorName
from accord.core.model.languages import PRESETS
from accord.core.model.replica import Outcome, Replica, ReplicaState, Validity
from accord.core.model.result import ErrorClass
from accord.core.model.task import Task, quorum_of

DAY = 86400.0
TOGETHER = 30.0
"""Seconds within which losses of one executor are one."""

replace = msgspec.structs.replace


class TrustPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """The administrator's settings for trust. Times are in seconds."""

    daily_quota: int = 500
    """The quota of a new executor: how many replicas it can start per day and slot, for each kind of task."""
    quarantine_after: int = 5
    """An executor goes into quarantine after so many failures in a row."""
    quarantine_first: float = 60.0
    """The time in quarantine before an executor gets one task as a test. It doubles each time that the
    test fails."""
    quarantine_most: float = 3600.0
    """The longest time between two such tests."""
    probation: int = 50
    """So many results of a new executor are checked before Accord trusts it. The number doubles after each
    wrong result."""
    probation_doublings: int = 6
    """The number of checked results doubles at most so many times."""
    check_floor: float = 0.08
    """The part of the tasks of a trusted executor that is still checked. With 0.08, an executor that begins
    to lie has about 6 wrong results accepted before Accord notices."""
    rest: float = 600.0
    """A trusted executor gets no tasks for this time after a wrong result. The time doubles each time."""


class Average(msgspec.Struct, frozen=True, kw_only=True):
    """A mean that follows what is recent (BOINC's AVERAGE)."""

    count: int = 0
    mean: float = 0.0


def averaged(average: Average, x: float) -> Average:
    """Return the average after another sample (BOINC's update rule).

    It is the plain mean of fewer than 20 samples. From then on each sample has a weight of 0.01. A
    sample counts as at most 10 times the mean, a negative one not at all.

    >>> averaged(averaged(Average(), 1.0), 3.0).mean
    2.0
    >>> averaged(Average(count=1, mean=1.0), 99.0).mean  # counts as 10
    5.5
    """
    if x < 0:
        return average
    if average.count and average.mean:
        x = min(x, 10 * average.mean)
    count = average.count + 1
    weight = 0.01 if count >= 20 else 1 / count
    return Average(count=count, mean=average.mean + weight * (x - average.mean))


class Reliability(msgspec.Struct, frozen=True, kw_only=True):
    """The record of one executor and one class of tasks. One document in the store."""

    executor: ExecutorName
    task_class: str
    consecutive_valid: int = 0
    """Valid results of replicated tasks without an invalid one, error or time-out between."""
    checked: int = 0
    """Results that others confirmed since it was last caught; silence does not reset it."""
    caught: int = 0
    """The number of its results that were found invalid."""
    error_rate: float = 0.1
    """Share of its replicas that came to nothing or were invalid, of late; begins at 0.1."""
    turnaround: Average = Average()
    """Seconds from sending to the report."""
    quota: int = 0
    """Replicas a day and slot; 0 where nothing has changed it yet: the policy's."""
    sent_today: int = 0
    day: int = 0
    """The day that ``sent_today`` is of, counted from the epoch, shifted by executor."""
    failures: int = 0
    """Infrastructure failures in a row."""
    quarantined_until: float = 0.0
    """While it fails in a row: when it gets one replica as a probe."""
    rests_until: float = 0.0
    """After it was caught with a task that went by trust: until when it gets no work."""
    lost_at: float = 0.0
    """The time at which a replica was last lost with it; what goes with it at once is one failure."""
    credit: float = 0.0
    """The credit that its valid replicas earned."""


CLASSES = 200
"""Classes of tasks that are remembered of one executor; further ones count as ``ANY``."""
ANY = "any"


def task_class(task: Task) -> str:
    """Return the class of a task: ``app:`` and its label ``app``, else its language, else ``any``."""
    app = task.labels.get("app")
    if app:
        return f"app:{app}" if app in PRESETS or app == ANY else app
    return task.spec.language or ANY


# -- the daily quota: linear decay, recovery by doubling (BOINC's numbers) ----------------


def limit(record: Reliability, slots: int, policy: TrustPolicy) -> int:
    """Return how many replicas it may begin today: its quota by slots; a quota of one is one in all."""
    quota = _quota(record, policy)
    return 1 if quota == 1 else quota * slots


def begun_today(record: Reliability, now: float) -> int:
    """Return how many it has begun on the day that now is in."""
    return record.sent_today if record.day == _day(record.executor, now) else 0


def after_sent(record: Reliability, now: float, count: int = 1) -> Reliability:
    """So many replicas were sent to it (S4). Not for one that is only sent again."""
    day = _day(record.executor, now)
    begun = record.sent_today if record.day == day else 0
    return replace(record, sent_today=max(0, begun + count), day=day)


@functools.lru_cache(maxsize=16384)
def shift(executor: ExecutorName) -> float:
    """Seconds by which its days begin before midnight UTC: not all are to ask for work then."""
    return float(zlib.crc32(executor.encode()) % int(DAY))


def _day(executor: ExecutorName, now: float) -> int:
    return int((now + shift(executor)) // DAY)


def _quota(record: Reliability, policy: TrustPolicy) -> int:
    return record.quota or policy.daily_quota


# -- what is learnt ----------------------------------------------------------------------


def after_success(record: Reliability, policy: TrustPolicy) -> Reliability:
    """It reported a verdict: a quarantine is over, and the quota recovers by doubling; from the
    policy's on it grows by one.

    BOINC lets only a valid result raise it. Here thousands of results an hour may wait for a
    second one, and the quota is against those that waste what they are sent.
    """
    quota = _quota(record, policy)
    quota = min(2 * quota, policy.daily_quota) if quota < policy.daily_quota else quota + 1
    return replace(record, quota=quota, failures=0, quarantined_until=0.0)


def after_valid(record: Reliability, *, turnaround: float, replicated: bool) -> Reliability:
    """Its result was valid. A result that nobody else confirmed proves nothing."""
    return replace(
        record,
        consecutive_valid=record.consecutive_valid + replicated,
        checked=record.checked + replicated,
        error_rate=_rate(record, bad=False),
        turnaround=averaged(record.turnaround, turnaround),
    )


def after_confirmed(record: Reliability) -> Reliability:
    """Another executor has confirmed a result that was valid already."""
    return replace(
        record, consecutive_valid=record.consecutive_valid + 1, checked=record.checked + 1
    )


def after_invalid(
    record: Reliability, policy: TrustPolicy, now: float, *, rests: bool = True
) -> Reliability:
    """Its result was invalid: whatever trust there was is gone.

    It ``rests`` where it was trusted and its trust was asked for. A result that merely lost a vote
    does no harm, and may be a program's fault, whose output is another on every run.
    """
    quota = _quota(record, policy)
    pause = policy.rest * 2.0 ** min(record.caught, 16)
    return replace(
        record,
        consecutive_valid=0,
        checked=0,
        caught=record.caught + 1,
        error_rate=_rate(record, bad=True),
        quota=quota - 1 if quota > policy.daily_quota else quota,
        rests_until=now + pause if rests else record.rests_until,
    )


def after_error(record: Reliability, policy: TrustPolicy, now: float) -> Reliability:
    """It could not run a replica: the quota decays by one, and a run of these quarantines it.

    Not for what was aborted on the task's own behalf, nor for input that nobody could run. A quota
    that had grown falls back to the policy's, and the successes by which it grew no longer count
    as begun: else one error after thousands of them would be the end of the day.

    In quarantine only a probe counts as another failure. What fails before it is due was sent earlier: a disk
    that is full for a second makes dozens fail, and each would double the pause.
    """
    quota = _quota(record, policy)
    grown = max(0, quota - policy.daily_quota)
    waits = quarantined(record, policy, now)
    failures = record.failures + (not waits)
    return replace(
        record,
        consecutive_valid=0,
        error_rate=_rate(record, bad=True),
        quota=max(1, min(quota, policy.daily_quota) - 1),
        sent_today=max(0, record.sent_today - grown),
        failures=failures,
        quarantined_until=record.quarantined_until if waits else _next_probe(failures, policy, now),
    )


def after_timeout(
    record: Reliability, policy: TrustPolicy, now: float, *, delay_bound: float
) -> Reliability:
    """It did not report in time: an error, and the time it had counts as its turnaround.

    Whatever is lost within ``TOGETHER`` counts as one failure in a row: a power cut takes the
    replicas of all slots at once, and says no more than the loss of one.
    """
    after = after_error(record, policy, now)
    if record.lost_at and now < record.lost_at + TOGETHER:
        same = {"failures": record.failures, "quarantined_until": record.quarantined_until}
        after = replace(after, **same)
    else:
        after = replace(after, lost_at=now)
    return replace(after, turnaround=averaged(record.turnaround, delay_bound))


def released(record: Reliability) -> Reliability:
    """A person says that it is well: its quarantine and its rest end."""
    return replace(record, failures=0, quarantined_until=0.0, rests_until=0.0)


def acquitted(record: Reliability, checked: int) -> Reliability:
    """It had been right after all: its ``checked`` of before is given back, and its rest ends."""
    return replace(
        record,
        caught=max(0, record.caught - 1),
        checked=max(record.checked, checked),
        rests_until=0.0,
    )


def _rate(record: Reliability, *, bad: bool) -> float:
    """BOINC's error rate: a twentieth of the old gives way to the new."""
    return 0.95 * record.error_rate + 0.05 * bad


# -- quarantine --------------------------------------------------------------------------


def quarantined(record: Reliability, policy: TrustPolicy, now: float) -> bool:
    """Return whether it fails in a row, and its next probe is not due."""
    return record.failures >= policy.quarantine_after and now < record.quarantined_until


def probing(record: Reliability, policy: TrustPolicy) -> bool:
    """Return whether it is to have one replica at a time, until one of them succeeds."""
    return record.failures >= policy.quarantine_after


def room(record: Reliability, policy: TrustPolicy, now: float, *, slots: int, running: int) -> int:
    """Return how many more replicas of the class may be sent to it now, ``running`` being there."""
    if now < record.rests_until or quarantined(record, policy, now):
        return 0
    if probing(record, policy):
        return max(0, 1 - running)
    left = limit(record, slots, policy) - begun_today(record, now)
    return max(0, min(left, slots - running))


def _next_probe(failures: int, policy: TrustPolicy, now: float) -> float:
    excess = failures - policy.quarantine_after
    if excess < 0:
        return 0.0
    return now + min(policy.quarantine_most, policy.quarantine_first * 2.0 ** min(excess, 64))


# -- whether a result may stand alone ----------------------------------------------------


def probation(record: Reliability, policy: TrustPolicy) -> int:
    """Return how many checked results it takes until a result of its own may stand alone."""
    return policy.probation << min(record.caught, policy.probation_doublings)


def proven(record: Reliability, policy: TrustPolicy) -> bool:
    """Return whether its probation is over (audited trust)."""
    return record.checked >= probation(record, policy)


def spared(record: Reliability, policy: TrustPolicy, draw: float) -> bool:
    """Audited trust: its probation is over, and this task is not drawn for a check."""
    return proven(record, policy) and draw >= max(policy.check_floor, 1 / max(record.checked, 1))


# -- what a change of a task teaches -----------------------------------------------------


class Kind(enum.StrEnum):
    """The event that an executor is remembered for."""

    SUCCESS = "success"
    """It reported a verdict."""
    VALID = "valid"
    CONFIRMED = "confirmed"
    """Its result was valid before, and now another executor has confirmed it."""
    INVALID = "invalid"
    ERROR = "error"
    TIMEOUT = "timeout"
    SENT = "sent"
    """A replica was sent to it."""
    EXCUSED = "excused"
    """A replica ended without a result, and not by its fault. It does not use up the quota."""
    ACQUITTED = "acquitted"
    """It was found invalid, and an audit says that it was right."""
    RELEASED = "released"
    """A person let it go on."""
    RENEWED = "renewed"
    """Another installation has its name: nothing is known of that one."""


class Lesson(msgspec.Struct, frozen=True, kw_only=True):
    """One thing that a change of a task says of an executor."""

    executor: ExecutorName
    kind: Kind
    number: int
    """The replica."""
    turnaround: float = 0.0
    """Seconds from sending to the report; with a time-out, what it had."""
    replicated: bool = False
    """True if another executor has confirmed the result of the task."""
    adaptive: bool = False
    """True if the task went by trust."""
    credit: float = 0.0
    """The credit that it earned by being valid."""
    owner: str = ""
    """Whose executor it is."""
    count: int = 1
    """The number of replicas that were sent; of one that is acquitted, its ``checked`` before."""


def lessons(before: Task, after: Task) -> tuple[Lesson, ...]:
    """Return what the change from ``before`` to ``after`` says of executors, each thing once."""
    old, new = before.replicas, after.replicas
    if len(old) == len(new) == 1 and old[0].number == new[0].number:  # thousands of these a second
        return _between(after, old[0], new[0])
    was = {r.number: r for r in old}
    found: list[Lesson] = []
    for replica in new:
        found += _between(after, was.pop(replica.number, None), replica)
    handed_back = (r for r in was.values() if r.state is ReplicaState.IN_PROGRESS)  # they are gone
    found += [_lesson(after, replica, Kind.EXCUSED) for replica in handed_back]
    return tuple(found + _proved(before, after))


def _between(task: Task, earlier: Replica | None, replica: Replica) -> tuple[Lesson, ...]:
    """Return what became of one replica of the task."""
    if earlier is replica or replica.state is not ReplicaState.OVER or replica.executor is None:
        return ()
    return tuple([_lesson(task, replica, kind) for kind in _kinds(earlier, replica)])


def _proved(before: Task, after: Task) -> list[Lesson]:
    """Return who was right and who was wrong before the task's result was confirmed."""
    if not _confirmed(after):
        return []
    if _confirmed(before):
        known = _in_doubt(before)
        fresh = {n: kind for n, kind in _in_doubt(after).items() if n not in known}
    else:
        right = {r.number: Kind.CONFIRMED for r in before.replicas if _is_valid(r)}
        fresh = right | _in_doubt(after)
    return [_lesson(after, r, fresh[r.number]) for r in after.replicas if r.number in fresh]


def _in_doubt(task: Task) -> dict[int, Kind]:
    """By the numbers of such replicas, what they are if the task's result is right."""
    kinds = {r.number: _if_belied(r) for r in task.replicas if r.executor}
    return {number: kind for number, kind in kinds.items() if kind is not None}


def _if_belied(replica: Replica) -> Kind | None:
    differs = replica.outcome is Outcome.SUCCESS and replica.validity is Validity.INVALID
    if differs or replica.outcome is Outcome.VALIDATE_ERROR:
        return Kind.INVALID
    return Kind.ERROR if replica.error_class is ErrorClass.BAD_INPUT else None


def _confirmed(task: Task) -> bool:
    """Return whether its result says whom to trust: another executor has confirmed it."""
    if task.canonical is None or task.spec.redundancy.distinct == "none":
        return False
    return quorum_of(task) > 1 or sum(map(_is_valid, task.replicas)) > 1


def _is_valid(replica: Replica) -> bool:
    return replica.outcome is Outcome.SUCCESS and replica.validity is Validity.VALID


def learnt(record: Reliability, lesson: Lesson, policy: TrustPolicy, now: float) -> Reliability:
    if lesson.kind is Kind.SENT:  # thousands of these a second
        return after_sent(record, now, lesson.count)
    if lesson.kind is Kind.SUCCESS:  # and of these
        return after_success(record, policy)
    return _LEARNT[lesson.kind](record, lesson, policy, now)


def _invalid(record: Reliability, lesson: Lesson, policy: TrustPolicy, now: float) -> Reliability:
    """Of who was not proven no result stands alone: there is no harm that a rest could end."""
    rests = lesson.adaptive and proven(record, policy)
    return after_invalid(record, policy, now, rests=rests)


def _valid(record: Reliability, lesson: Lesson, _policy: TrustPolicy, _now: float) -> Reliability:
    after = after_valid(record, turnaround=lesson.turnaround, replicated=lesson.replicated)
    return replace(after, credit=record.credit + lesson.credit) if lesson.credit else after


_LEARNT: Mapping[Kind, Callable[[Reliability, Lesson, TrustPolicy, float], Reliability]] = {
    Kind.VALID: _valid,
    Kind.EXCUSED: lambda record, _lesson, _policy, now: after_sent(record, now, -1),
    Kind.CONFIRMED: lambda record, _lesson, _policy, _now: after_confirmed(record),
    Kind.INVALID: _invalid,
    Kind.ERROR: lambda record, _lesson, policy, now: after_error(record, policy, now),
    Kind.TIMEOUT: lambda record, lesson, policy, now: after_timeout(
        record, policy, now, delay_bound=lesson.turnaround
    ),
    Kind.ACQUITTED: lambda record, lesson, _policy, _now: acquitted(record, lesson.count),
    Kind.RELEASED: lambda record, _lesson, _policy, _now: released(record),
    Kind.RENEWED: lambda record, _lesson, _policy, _now: Reliability(
        executor=record.executor, task_class=record.task_class
    ),
}


def _kinds(earlier: Replica | None, replica: Replica) -> list[Kind]:
    """A program's own end is no fault of its executor, nor is what was aborted or handed back."""
    kinds = []
    was_out = earlier is not None and earlier.state is ReplicaState.IN_PROGRESS
    if earlier is None or earlier.outcome is not replica.outcome:
        if replica.outcome is Outcome.SUCCESS:
            kinds.append(Kind.SUCCESS)
        elif replica.outcome is Outcome.NO_REPLY:
            kinds.append(Kind.TIMEOUT)
        elif _is_error(replica):
            kinds.append(Kind.ERROR)
        elif was_out and replica.outcome is not Outcome.VALIDATE_ERROR:
            kinds.append(Kind.EXCUSED)
    if _is_valid(replica) and (earlier is None or earlier.validity is not replica.validity):
        kinds.append(Kind.VALID)
    return kinds


def _is_error(replica: Replica) -> bool:
    return replica.outcome is Outcome.CLIENT_ERROR and replica.error_class not in (
        ErrorClass.BAD_INPUT,
        ErrorClass.JUDGE_FAIL,
    )


def _lesson(task: Task, replica: Replica, kind: Kind) -> Lesson:
    if kind is Kind.SUCCESS:  # thousands of these a second, and nothing more is learnt of them
        executor = replica.executor or ExecutorName("")
        return Lesson(executor=executor, kind=kind, number=replica.number)
    ended = replica.received_time if kind is not Kind.TIMEOUT else replica.report_deadline
    took = (ended or 0.0) - (replica.sent_time or 0.0)
    return Lesson(
        executor=replica.executor or ExecutorName(""),
        kind=kind,
        number=replica.number,
        turnaround=max(0.0, took),
        replicated=_confirmed(task),
        # no result of a stranger stands alone, so there is nothing to audit
        adaptive=task.spec.redundancy.adaptive and not task.spec.public,
        credit=replica.credit if kind is Kind.VALID else 0.0,
        owner=replica.owner,
    )


# -- credit ------------------------------------------------------------------------------


def claimed_credit(replica: Replica, benchmark: float) -> float:
    """Return what a replica's work is worth: CPU seconds times its executor's benchmark."""
    if replica.result is None:
        return 0.0
    compiled, executed = replica.result.compile, replica.result.execute
    seconds = executed.cpu_time if executed else 0.0
    if compiled and not compiled.cached:
        seconds += compiled.cpu_time
    return benchmark * seconds


def granted(task: Task, benchmarks: Mapping[ExecutorName, float]) -> Task:
    """The task with the credit of its valid replicas: the median of their claims, for each alike.

    An equal share leaves nothing to gain by a long claim; the median, little by two. Who is valid
    later gets what the others got (V1). An executor without a benchmark counts as 1.
    """
    if len(task.replicas) == 1:  # thousands of these a second
        return _paid(task, task.replicas[0], benchmarks)
    valid = [r for r in task.replicas if r.validity is Validity.VALID]
    if not valid:
        return task
    credit = max(r.credit for r in valid) or _median(
        [claimed_credit(r, benchmarks.get(r.executor, 1.0) if r.executor else 1.0) for r in valid]
    )
    if all(r.credit == credit for r in valid):
        return task
    paid = {r.number: replace(r, credit=credit) for r in valid}
    return replace(task, replicas=tuple(paid.get(r.number, r) for r in task.replicas))


def _paid(task: Task, replica: Replica, benchmarks: Mapping[ExecutorName, float]) -> Task:
    """With what its only replica claims."""
    if replica.validity is not Validity.VALID or replica.credit:
        return task
    benchmark = benchmarks.get(replica.executor, 1.0) if replica.executor else 1.0
    credit = claimed_credit(replica, benchmark)
    return replace(task, replicas=(replace(replica, credit=credit),)) if credit else task


def _median(claims: Sequence[float]) -> float:
    return claims[0] if len(claims) == 1 else statistics.median(claims)


Answers = Mapping[ExecutorName, str]
"""The answer of each executor."""

MOST_ASKED = 100
"""Executors that one round asks at most: their answers lie in one document."""


class AuditPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """The administrator's settings for audits."""

    sample: int = 100
    """The number of executors that run the same task in an audit. 0: no audits."""
    unsettled: float = 0.2
    """If more than this part of the results differ from the most frequent one, the program is not
    deterministic, and no executor is blamed. With few results, the limit is a third."""
    many: int = 10
    """From this number on, ``unsettled`` is the limit, and not a third."""


class Findings(msgspec.Struct, frozen=True, kw_only=True):
    """The result of an audit so far."""

    truth: str | None
    """The right answer; None where the task is not deterministic."""
    right: frozenset[ExecutorName] = frozenset()
    wrong: frozenset[ExecutorName] = frozenset()


def findings(answers: Answers, policy: AuditPolicy) -> Findings:
    """Return who is right by the answers so far: those with the most frequent one."""
    counts = Counter(answers.values())
    if not counts:
        return Findings(truth=None)
    truth, agree = counts.most_common(1)[0]
    total = len(answers)
    share = policy.unsettled if total >= policy.many else 1 / 3
    if total - agree > share * total:
        return Findings(truth=None)
    right = frozenset(name for name, answer in answers.items() if answer == truth)
    return Findings(truth=truth, right=right, wrong=frozenset(answers) - right)


def erred_together(answers: Answers, policy: AuditPolicy) -> bool:
    """Return whether two have given the same wrong answer."""
    found = findings(answers, policy)
    counts = Counter(answers[name] for name in found.wrong)
    return any(count > 1 for count in counts.values())

"""Decides on retries: how often, how soon, where and with how much memory.

By default only infrastructure failures are retried, and network errors of tasks that may use the network.
Anything else that a program does is a result. A task's ``retry`` rules override this. Each attempt is a
replica. While attempts remain, a failed replica gets the outcome ``retried``: its result can be read, but
does not become the task's result.
"""

from __future__ import annotations

import itertools
import zlib
from collections.abc import Iterable, Mapping

import msgspec

from accord.core.model.backoff import (
    MAX_RETRY_DELAY_SECONDS,
    delay_after_failures,
    exponential_delay,
)
from accord.core.model.failures import (
    FailureKind,
    classify_replica,
    classify_result,
    describe_failure,
)
from accord.core.model.policy import Policy
from accord.core.model.replica import Outcome, Replica, ReplicaState
from accord.core.model.result import (
    ErrorClass,
    Result,
)
from accord.core.model.spec import RetryRule, Spec
from accord.core.model.task import NEVER, ErrorMask, Task
from accord.core.model.volunteers import counted_replicas

DEFAULT_RETRY_RULES: Mapping[str, RetryRule] = {str(ErrorClass.NETWORK_FAIL): RetryRule(attempts=3)}


FAILED_OUTCOMES = frozenset(
    {
        Outcome.CLIENT_ERROR,
        Outcome.NO_REPLY,
        Outcome.VALIDATE_ERROR,
        Outcome.ABORTED,
        Outcome.DETACHED,
        Outcome.RETRIED,
    }
)
"""The outcomes of failed attempts. A replica that was not needed or was returned unstarted (handed
back) is not an attempt.
"""


_ERROR_BIT_BY_OUTCOME = {
    Outcome.CLIENT_ERROR: ErrorMask.TOO_MANY_ERRORS,
    Outcome.NO_REPLY: ErrorMask.TOO_MANY_LOST,
    Outcome.DETACHED: ErrorMask.TOO_MANY_LOST,
}
_MIB = 1 << 20


class NextAttempt(msgspec.Struct, frozen=True):
    """The delay and the memory of the next attempt."""

    delay: float = 0.0
    """Seconds before the attempt may be sent."""
    memory: int = 0
    """The execute step's memory limit in bytes; 0 to use the spec's."""


def count_failed_attempts(replicas: Iterable[Replica]) -> int:
    return sum(r.outcome in FAILED_OUTCOMES for r in replicas)


MAX_INTERRUPTED_REPLICAS = 2


def may_repeat_interrupted_run(task: Task) -> bool:
    """Return whether the task would be retried if a replica reported an interruption: a failure
    after a signal, a pause or a clock change.

    A program can cause such an interruption itself, on every attempt. So if no retry is left, the
    executor must report the program's verdict instead, or the task would fail without one.
    """
    replicas = [r for r in counted_replicas(task) if r.outcome is not Outcome.DIDNT_NEED]
    rule = task.spec.retry.get(ErrorClass.INTERRUPTED)
    retries_left = (rule.attempts if rule else MAX_INTERRUPTED_REPLICAS) - sum(
        r.error_class is ErrorClass.INTERRUPTED for r in replicas
    )
    replicas_left = task.spec.redundancy.max_total_replicas - len(replicas)
    # All replicas that are not over may be interrupted at once.
    return retries_left > 0 and replicas_left >= sum(r.outcome is None for r in replicas)


KILLS_EXECUTORS_MESSAGE = (
    "The program repeatedly killed its executor, also when it ran alone. It may use up the memory."
)
_DEATHS_BEFORE_RUNNING_ALONE = 2
"""One death is usually the machine's fault. Giving each of its tasks a whole executor would cost too much."""


def list_executor_deaths(task: Task) -> list[Replica]:
    """Return the replicas whose executor died. One that was reported later had only been cut off."""
    return [r for r in task.replicas if r.executor_died and r.started and r.received_time is None]


def must_run_alone(task: Task) -> bool:
    """Return whether the task's next replica needs an executor to itself (rule F5)."""
    return len(list_executor_deaths(task)) >= _DEATHS_BEFORE_RUNNING_ALONE or any(
        r.error_class is ErrorClass.MEMORY_SHORTAGE for r in task.replicas
    )


def kills_executors(task: Task) -> bool:
    """Return whether the task has been shown to kill its executors (rule F6)."""
    deaths = list_executor_deaths(task)
    if len(deaths) <= task.spec.redundancy.max_lost_replicas:
        return False
    alone = [r for r in deaths if r.alone]
    # Replicas that ran at the same time may have died in one outage.
    died_in_turn = any(
        (earlier.over_time or 0.0) <= (later.sent_time or 0.0)
        for earlier, later in itertools.permutations(alone, 2)
    )
    return died_in_turn and not any(r.result for r in task.replicas)


def retry_rule_for(
    spec: Spec, failure: FailureKind, exit_code: int | None = None
) -> tuple[str, RetryRule] | None:
    """Return the (key, rule) that retries a failure, or None. Tries exit:N, then its code, then its class."""
    for name in (f"exit:{exit_code}", failure.code, str(failure.failure_class)):
        rule = spec.retry.get(name) or DEFAULT_RETRY_RULES.get(name)
        if rule is not None:
            return name, rule
    return None


def retry_rule_for_replica(spec: Spec, replica: Replica) -> tuple[str, RetryRule] | None:
    """Return the (key, rule) that retries a finished replica, or None."""
    failure = classify_replica(spec, replica)
    if not failure:
        return None
    step = replica.result.execute if replica.result else None
    return retry_rule_for(spec, failure, step.exit_code if step else None)


def retry_fields(
    task: Task, result: Result, now: float, policy: Policy
) -> dict[str, object] | None:
    """Return the fields to set on the replica if its result is to be retried before the deadline, else
    None.
    """
    failure = classify_result(result, network=task.spec.network)
    if failure is None or task.error_mask or task.canonical is not None:
        return None
    step = result.execute or result.compile
    match = retry_rule_for(task.spec, failure, step.exit_code if step else None)
    if match is None:
        return None
    name, rule = match
    retries_used = _count_failures_for_rule(task, name)
    attempts = sum(r.outcome is not Outcome.DIDNT_NEED for r in counted_replicas(task))
    if retries_used >= rule.attempts or attempts >= task.spec.redundancy.max_total_replicas:
        return None
    timeout = task.spec.deadline
    deadline = NEVER if timeout is None else task.add_time + timeout
    if now + _retry_delay(task, rule, retries_used + 1, policy) >= deadline:
        return None
    error_class = failure.failure_class if isinstance(failure.failure_class, ErrorClass) else None
    return {"error_class": error_class, "message": describe_failure(failure, result)}


def _count_failures_for_rule(task: Task, name: str) -> int:
    rules = (
        retry_rule_for_replica(task.spec, r) for r in task.replicas if r.outcome in FAILED_OUTCOMES
    )
    return sum(rule is not None and rule[0] == name for rule in rules)


def exhausted_retries_mask(task: Task) -> int:
    """Return the ErrorMask bits for infrastructure failures that have used up the task's own retry rules."""
    mask = 0
    if not task.spec.retry:
        return mask
    counts: dict[str, int] = {}
    for replica in counted_replicas(task):
        bit = _ERROR_BIT_BY_OUTCOME.get(replica.outcome) if replica.outcome else None
        match = retry_rule_for_replica(task.spec, replica) if bit else None
        # Interrupted runs never fail the task: the last attempt reports its verdict instead.
        if bit and match and replica.error_class is not ErrorClass.INTERRUPTED:
            name, rule = match
            counts[name] = counts.get(name, 0) + 1
            mask |= bit if counts[name] > rule.attempts else 0
    return mask


def next_attempt(task: Task, policy: Policy) -> NextAttempt:
    """Return the delay and memory limit of the next attempt, based on the previous ones."""
    latest = latest_failed_attempt(task)
    if latest is None:
        return NextAttempt()
    match = retry_rule_for_replica(task.spec, latest)
    if match is None:
        count = count_failed_attempts(task.replicas)
        memory = max(r.memory for r in task.replicas)
        return NextAttempt(
            _add_jitter(task, count, delay_after_failures(count, policy), policy), memory
        )
    name, rule = match
    return NextAttempt(
        _retry_delay(task, rule, _count_failures_for_rule(task, name), policy),
        _retry_memory(task, rule),
    )


def attempts_left(task: Task) -> tuple[str, int] | None:
    """Return the key of the rule that retries the latest failure and its remaining attempts, or None."""
    latest = latest_failed_attempt(task)
    match = retry_rule_for_replica(task.spec, latest) if latest else None
    if match is None:
        return None
    name, rule = match
    return name, max(0, 1 + rule.attempts - _count_failures_for_rule(task, name))


def latest_failed_attempt(task: Task) -> Replica | None:
    failed = [r for r in task.replicas if r.outcome in FAILED_OUTCOMES]
    return max(failed, key=lambda r: r.over_time or 0.0, default=None)


def _retry_delay(task: Task, rule: RetryRule, count: int, policy: Policy) -> float:
    initial = policy.initial_retry_delay if rule.delay is None else rule.delay
    maximum = max(MAX_RETRY_DELAY_SECONDS, initial) if rule.max_delay is None else rule.max_delay
    return _add_jitter(task, count, exponential_delay(count, initial, maximum), policy)


def _add_jitter(task: Task, count: int, delay: float, policy: Policy) -> float:
    """Lengthen the delay by a fraction hashed from the task id, since the core has no randomness."""
    if not policy.retry_jitter:
        return delay
    fraction = zlib.crc32(f"{task.id}/{count}".encode()) / 0xFFFF_FFFF
    return delay * (1 + policy.retry_jitter * fraction)


def _retry_memory(task: Task, rule: RetryRule) -> int:
    """Return the memory limit for a retry: the previous one times the rule's factor, in whole MiB."""
    if rule.memory_factor <= 1:
        return max((r.memory for r in task.replicas), default=0)
    previous = max([task.spec.execute.limits.memory, *(r.memory for r in task.replicas)])
    return max(previous, min(int(previous * rule.memory_factor) // _MIB * _MIB, rule.max_memory))


def with_memory(spec: Spec, memory: int) -> Spec:
    """Return the spec with the execute step's memory limit set to ``memory`` bytes."""
    step = spec.execute
    limits = msgspec.structs.replace(step.limits, memory=memory)
    return msgspec.structs.replace(spec, execute=msgspec.structs.replace(step, limits=limits))


def needed_memory(task: Task) -> int:
    """Return the next attempt's memory limit in bytes if it exceeds the spec's, else 0."""
    unsent_limits = (r.memory for r in task.replicas if r.state is ReplicaState.UNSENT)
    return max(unsent_limits, default=0)


def preferred_executor(task: Task) -> str:
    """Return the executor preference of the next attempt: ``other``, ``same`` or ``any``."""
    latest = latest_failed_attempt(task) if task.spec.retry else None
    match = retry_rule_for_replica(task.spec, latest) if latest else None
    return match[1].executor if match else "other"

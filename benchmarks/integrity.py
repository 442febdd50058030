"""Simulates how many wrong results are accepted, and at what cost: ``python -m benchmarks.integrity``.

Runs 100,000 tasks on 1,000 simulated executors, some of which are faulty, collude or vanish, under several
redundancy policies. Tasks use the real ``accord.core.lifecycle.state_machine``, and trust uses
``accord.core.scheduling.reputation``. Only the executors, the choice among idle ones, and time are
simulated. Five seeds take 22 minutes, and ``--world others`` adds scenarios with more, independent and
careful cheaters. The simulation assumes:

- Four tasks arrive per second, and run for a minute on average. A replica whose executor disappears times
  out after 10 minutes. Latency is measured from submission to result.
- Each executor runs only about 110 replicas. Real executors live longer, so probation costs relatively less.
- Colluders agree on which tasks to cheat on without communicating, and cheat in audits too. Careful ones
  answer correctly if another colluder had the same task 2 minutes earlier.
- Correct results are always identical. Wrong results from non-colluders are all different.
- Executors cannot return under a new name.

Results are aggregated over all seeds, for the second half of the tasks and for the whole run.
"""

from __future__ import annotations

import argparse
import heapq
import math
import random
import statistics
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from typing import Any

import msgspec
from rich.console import Console
from rich.table import Table

from accord.core.lifecycle import state_machine
from accord.core.lifecycle.events import Claimed, Event, Reported, Tick
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId, UserName
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.core.model.policy import Policy
from accord.core.model.replica import ReplicaState
from accord.core.model.result import Result, StepResult, Verdict, inline_content
from accord.core.model.spec import Redundancy, Spec, Step
from accord.core.model.task import NewTask, Task, quorum_of
from accord.core.scheduling import reputation
from accord.core.scheduling.matching import is_excluded
from accord.core.scheduling.reputation import (
    AuditPolicy,
    Reliability,
    ReputationEvent,
    ReputationEventKind,
    TrustPolicy,
)

EXECUTORS = 1000
TASKS_PER_SECOND = 4.0
"""Poisson arrivals, at a quarter of the executors' capacity."""
MEAN_RUN_SECONDS = 60.0
"""Run times are log-normal with sigma 0.5."""
DELAY_BOUND_SECONDS = 600.0
VANISH_PROBABILITY = 0.05
"""Per run, for an unreliable executor."""
WARY_AFTER_SECONDS = 120.0
"""Wary colluders stop lying on a task this long after one of them first received it."""
REGISTRATION = RegistrationId("s")

replace = msgspec.structs.replace


def seeded_rng(seed: str) -> random.Random:
    """Return a random generator that is reproducible across processes."""
    return random.Random(seed)  # not used for security


# -- the executors ------------------------------------------------------------------------


@dataclass
class Worker:
    """A simulated executor that is always correct and available."""

    name: ExecutorName
    owner: str
    rng: random.Random
    runs: int = 0
    pinned: deque[tuple[TaskId, int]] = field(default_factory=deque)
    """Replicas that must run on this executor."""

    def run_task(self, question: int, now: float) -> str | None:
        """Return its output for a question, or None if it vanishes."""
        self.runs += 1
        return self.compute_output(question, now)

    def compute_output(self, question: int, _now: float) -> str | None:
        return f"right {question}"

    def unique_wrong_output(self) -> str:
        """Return a wrong output that no other executor gives."""
        return f"wrong {self.rng.random()}"


class AlwaysWrongWorker(Worker):
    def compute_output(self, _question: int, _now: float) -> str | None:
        return self.unique_wrong_output()


class SometimesWrongWorker(Worker):
    def compute_output(self, question: int, now: float) -> str | None:
        return (
            self.unique_wrong_output()
            if self.rng.random() < 0.05
            else super().compute_output(question, now)
        )


class VanishingWorker(Worker):
    def compute_output(self, question: int, now: float) -> str | None:
        return (
            None
            if self.rng.random() < VANISH_PROBABILITY
            else super().compute_output(question, now)
        )


@dataclass
class Collusion:
    """The colluders' strategy and shared knowledge."""

    lie_fraction: float
    """The fraction of tasks on which they lie."""
    initial_honest_runs: int
    independent: bool
    """Whether each decides on its own when to give the agreed wrong output."""
    wary: bool
    """Whether they are honest on a task that one of them received some time ago."""
    first_seen_at: dict[int, float] = field(default_factory=dict)

    def should_lie(self, worker: Worker, question: int, now: float) -> bool:
        first_seen = self.first_seen_at.setdefault(question, now)
        if worker.runs <= self.initial_honest_runs or (
            self.wary and now > first_seen + WARY_AFTER_SECONDS
        ):
            return False
        rng = worker.rng if self.independent else seeded_rng(f"chosen {question}")
        return rng.random() < self.lie_fraction


@dataclass
class Colluder(Worker):
    """Gives the agreed wrong output whenever the collusion strategy says so."""

    collusion: Collusion | None = None

    def compute_output(self, question: int, now: float) -> str | None:
        assert self.collusion is not None
        if self.collusion.should_lie(self, question, now):
            return f"the lie of {question}"
        return super().compute_output(question, now)


@dataclass(frozen=True)
class Population:
    """The mix of dishonest and faulty executors."""

    name: str = ""
    colluders: int = 20
    lie_fraction: float = 0.1
    initial_honest_runs: int = 50
    independent: bool = False
    wary: bool = False
    common_owner: bool = False
    """Whether the colluders are known to have the same owner."""

    def make_workers(self, seed: int) -> list[Worker]:
        kinds: list[type[Worker]] = [AlwaysWrongWorker] * 10 + [SometimesWrongWorker] * 10
        kinds += [Colluder] * self.colluders + [VanishingWorker] * 50
        kinds += [Worker] * (EXECUTORS - len(kinds))
        collusion = Collusion(
            self.lie_fraction, self.initial_honest_runs, self.independent, self.wary
        )
        return [
            self.make_worker(kind, number, seed, collusion) for number, kind in enumerate(kinds)
        ]

    def make_worker(
        self, kind: type[Worker], number: int, seed: int, collusion: Collusion
    ) -> Worker:
        colludes = kind is Colluder
        owner = "them" if self.common_owner and colludes else f"o{number}"
        rng = seeded_rng(f"worker {number} of {seed}")
        worker = kind(ExecutorName(f"e{number}"), owner, rng)
        if isinstance(worker, Colluder):
            worker.collusion = collusion
        return worker


# -- the policies -------------------------------------------------------------------------


@dataclass(frozen=True)
class Scheme:
    """A redundancy policy with a fixed quorum."""

    name: str
    quorum: int = 2
    distinct: str = "executor"
    trust: TrustPolicy = TrustPolicy(suspension=0.0)
    audits: AuditPolicy | None = None

    adaptive = False

    def required_quorum(self, _record: Reliability, _draw: float) -> int:
        """Return the quorum of a task whose first replica goes to this executor (S3)."""
        return self.quorum

    def is_banned(self, _record: Reliability) -> bool:
        """Return whether this executor receives no more work."""
        return False


class AdaptiveScheme(Scheme):
    """BOINC's adaptive replication: after n >= 10 consecutive valid results, one in n is checked."""

    adaptive = True

    def required_quorum(self, record: Reliability, draw: float) -> int:
        streak = record.consecutive_valid
        return 1 if streak >= 10 and draw > 1 / streak else 2


def credibility(passed: int, faulty: float) -> float:
    """Return a lower bound on the probability that a result is correct, after ``passed`` checks.

    ``faulty`` is the fraction of executors that ever err, and any that is caught is banned. The bound
    holds for any constant error rate.

    >>> credibility(0, 0.04), round(credibility(153, 0.04), 5)
    (0.96, 0.9999)
    """
    if not passed:
        return 1 - faulty
    return 1 - min(faulty, faulty / ((1 - faulty) * passed * math.e))


def group_credibility(groups: Sequence[Sequence[float]]) -> list[float]:
    """Return, for each group of equal results, the probability that it is the correct one.

    Each group lists the credibilities of its members, which are assumed to err independently.

    >>> [round(p, 4) for p in group_credibility([[0.96, 0.96], [0.96]])]
    [0.9584, 0.0399]
    """
    good = [math.prod(group) for group in groups]
    bad = [math.prod(1 - c for c in group) for group in groups]
    only_correct = [g * _product_without(bad, index) for index, g in enumerate(good)]
    total = sum(only_correct) + math.prod(bad)
    return [a / total if total else 0.0 for a in only_correct]


def _product_without(factors: Sequence[float], skipped: int) -> float:
    return math.prod(f for index, f in enumerate(factors) if index != skipped)


class CredibilityScheme(Scheme):
    """Sarmenta's scheme: replicate until the group is credible, and ban executors that are caught."""

    adaptive = True
    faulty_fraction = 0.04
    threshold = 0.9999

    def required_quorum(self, record: Reliability, _draw: float) -> int:
        member_credibility = credibility(record.confirmed_results, self.faulty_fraction)
        for quorum in (1, 2):
            if group_credibility([[member_credibility] * quorum])[0] >= self.threshold:
                return quorum
        return self.quorum

    def is_banned(self, record: Reliability) -> bool:
        return record.invalid_results > 0


class AuditedScheme(Scheme):
    """Probation, a minimum spot-check rate, and audits."""

    adaptive = True

    def required_quorum(self, record: Reliability, draw: float) -> int:
        return 1 if reputation.skips_spot_check(record, self.trust, draw) else 2


# -- audits, in rounds --------------------------------------------------------------------


class Audit(msgspec.Struct, frozen=True, kw_only=True):
    """The state of one audit."""

    task: TaskId
    """The task that is rerun."""
    answers: reputation.AuditResults = {}
    """The outputs of the original replicas, then those of the audited executors."""
    outstanding: frozenset[ExecutorName] = frozenset()
    """Executors that were asked and have neither reported nor been lost."""
    asked: frozenset[ExecutorName] = frozenset()
    escalated: bool = False
    """Whether all executors are asked, because some colluded."""


def start_audit_round(
    audit: Audit, candidates: Iterable[ExecutorName], policy: AuditPolicy
) -> Audit:
    """Select the next round: a sample of the candidates, or all of them if the audit is escalated.

    The caller shuffles the candidates. Executors that were already asked are skipped.
    """
    selected = [
        name for name in candidates if name not in audit.asked and name not in audit.answers
    ]
    if not audit.escalated:
        selected = selected[: policy.sample]
    return replace(
        audit, outstanding=audit.outstanding | set(selected), asked=audit.asked | set(selected)
    )


def record_audit_output(audit: Audit, executor: ExecutorName, answer: str | None) -> Audit:
    """Record an audited executor's output, or None if it was lost. Idempotent."""
    if executor not in audit.outstanding:
        return audit
    answers = audit.answers if answer is None else {**audit.answers, executor: answer}
    return replace(audit, answers=answers, outstanding=audit.outstanding - {executor})


def should_escalate(audit: Audit) -> bool:
    """Return whether the first round is complete and shows collusion."""
    return not audit.outstanding and not audit.escalated and reputation.colluded(audit.answers)


# -- one run ------------------------------------------------------------------------------


@dataclass
class Job:
    """A task and its simulation state."""

    task: Task
    question: int
    submitted_at: float
    audit: TaskId | None = None
    """The audited task, if this job is a rerun for an audit."""
    offered: set[int] = field(default_factory=set)


@dataclass
class TaskStats:
    """Statistics for a range of tasks."""

    tasks: int = 0
    wrong: int = 0
    failed: int = 0
    replicas: int = 0
    delays: list[float] = field(default_factory=list)


class Simulation:
    """A discrete-event simulation of one policy with one seed."""

    def __init__(self, scheme: Scheme, population: Population, seed: int, tasks: int) -> None:
        self.scheme, self.seed, self.tasks = scheme, seed, tasks
        self.rng = seeded_rng(f"run {seed}")
        self.policy = Policy()
        self.now = 0.0
        self.heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self.event_count = 0
        self.workers = {w.name: w for w in population.make_workers(seed)}
        self.records = {name: Reliability(executor=name, task_class="any") for name in self.workers}
        self.idle = list(self.workers)
        self.idle_index = {name: index for index, name in enumerate(self.idle)}
        self.queue: deque[tuple[TaskId, int]] = deque()
        self.jobs: dict[TaskId, Job] = {}
        self.audits: dict[TaskId, Audit] = {}
        self.outvoted: dict[TaskId, tuple[ExecutorName, int]] = {}
        self.task_template = new_task(redundancy_of(scheme))
        self.audit_template = new_task(Redundancy(delay_bound=DELAY_BOUND_SECONDS))
        self.stats_by_half = {False: TaskStats(), True: TaskStats()}
        self.submitted_count = 0
        self.escalated_audits = self.opened_audits = 0

    def run(self) -> Outcome:
        self.schedule(0.0, self.on_arrival)
        while self.heap:
            self.now, _, action, arguments = heapq.heappop(self.heap)
            action(*arguments)
        return Outcome(
            self.scheme.name,
            self.seed,
            self.stats_by_half[False],
            self.stats_by_half[True],
            self.opened_audits,
            self.escalated_audits,
        )

    def schedule(self, moment: float, action: Callable[..., None], *arguments: Any) -> None:
        self.event_count += 1
        heapq.heappush(self.heap, (moment, self.event_count, action, arguments))

    # tasks

    def on_arrival(self) -> None:
        self.add_job(self.submitted_count)
        self.submitted_count += 1
        if self.submitted_count < self.tasks:
            self.schedule(self.now + self.rng.expovariate(TASKS_PER_SECOND), self.on_arrival)

    def add_job(self, question: int, audited_task: TaskId | None = None) -> Job:
        task_id = TaskId(
            f"t{question}" if audited_task is None else f"a{self.event_count}-{len(self.jobs)}"
        )
        new = self.task_template if audited_task is None else self.audit_template
        task = state_machine.create_task(new, task_id, self.now, self.policy)
        job = self.jobs[task_id] = Job(task, question, self.now, audited_task)
        if audited_task is None:
            self.stats_for(job).tasks += 1
            self.offer_all(job)
        return job

    def stats_for(self, job: Job) -> TaskStats:
        """Audit replicas count in the half in which they are sent; all else counts by task number."""
        number = self.submitted_count if job.audit is not None else job.question
        return self.stats_by_half[number >= self.tasks // 2]

    def apply_event(self, job: Job, event: Event) -> bool:
        """Apply an event through the state machine and handle its consequences. Return False if refused."""
        before = job.task
        decision = state_machine.decide(before, event, self.now, self.policy)
        if decision.refused:
            return False
        job.task = decision.task
        if job.audit is None:
            for reputation_event in reputation.reputation_events(before, job.task):
                self.update_reputation(job, reputation_event)
            self.offer_all(job)
            if job.task.done_time is not None and before.done_time is None:
                self.record_completion(job)
        return True

    def record_completion(self, job: Job) -> None:
        stats, task = self.stats_for(job), job.task
        if task.canonical is None:
            stats.failed += 1
            return
        stats.delays.append(self.now - job.submitted_at)
        stats.wrong += replica_output(task, task.canonical) != f"right {job.question}"

    def offer_all(self, job: Job) -> None:
        """Find executors for unsent replicas, rescheduling those that are in backoff."""
        for replica in job.task.replicas:
            if replica.state is not ReplicaState.UNSENT or replica.number in job.offered:
                continue
            if replica.not_before > self.now:
                self.schedule(replica.not_before, self.tick, job)
                continue
            job.offered.add(replica.number)
            self.offer(job.task.id, replica.number)

    def tick(self, job: Job) -> None:
        self.apply_event(job, Tick())

    # executors

    def offer(self, task_id: TaskId, number: int) -> None:
        for name in self.candidates():
            if self.is_eligible(name, task_id):
                self.send(name, task_id, number)
                return
        self.queue.append((task_id, number))

    def candidates(self) -> Iterable[ExecutorName]:
        """Yield idle executors in random order. The first few are drawn without a full shuffle."""
        for _ in range(min(8, len(self.idle))):
            yield self.idle[int(self.rng.random() * len(self.idle))]
        yield from self.rng.sample(self.idle, len(self.idle))

    def is_eligible(self, name: ExecutorName, task_id: TaskId) -> bool:
        record, task = self.records[name], self.jobs[task_id].task
        if self.scheme.is_banned(record) or is_excluded(task, name, self.workers[name].owner):
            return False
        capacity = reputation.sendable_count(
            record, self.scheme.trust, self.now, slots=1, running=0
        )
        return capacity > 0

    def send(self, name: ExecutorName, task_id: TaskId, number: int) -> None:
        """Claim a replica, and raise the quorum if its executor is not trusted alone (S1-S4)."""
        job, worker = self.jobs[task_id], self.workers[name]
        quorum = self.quorum_for(job, name)
        claimed = Claimed(
            number=number,
            executor=name,
            registration=REGISTRATION,
            owner=worker.owner,
            trusted=quorum < self.scheme.quorum,
        )
        if not self.apply_event(job, claimed):
            return
        self.stats_for(job).replicas += 1
        self.mark_busy(name)
        self.records[name] = reputation.after_sent(self.records[name], self.now)
        if 1 < quorum < self.scheme.quorum:
            target = max(quorum, job.task.target_replicas)  # disagreement may have raised it
            job.task = replace(job.task, quorum=quorum, target_replicas=target)
            self.tick(job)
        answer = worker.run_task(job.question, self.now)
        if answer is None:
            self.schedule(self.now + DELAY_BOUND_SECONDS + 1, self.on_vanished, job, name)
        else:
            duration = min(
                DELAY_BOUND_SECONDS - 1,
                self.rng.lognormvariate(math.log(MEAN_RUN_SECONDS) - 0.125, 0.5),
            )
            self.schedule(self.now + duration, self.report, job, name, number, answer)

    def quorum_for(self, job: Job, name: ExecutorName) -> int:
        """Return the quorum required if this executor gets the next replica."""
        task = job.task
        below_full_quorum = (
            quorum_of(task) < task.spec.redundancy.min_quorum and task.canonical is None
        )
        if job.audit is not None or not self.scheme.adaptive or not below_full_quorum:
            return self.scheme.quorum
        return self.scheme.required_quorum(self.records[name], self.rng.random())

    def mark_busy(self, name: ExecutorName) -> None:
        index, last = self.idle_index.pop(name), self.idle.pop()
        if last != name:
            self.idle[index] = last
            self.idle_index[last] = index

    def mark_idle(self, name: ExecutorName) -> None:
        """Mark an executor idle and give it work: pinned replicas first, then the oldest queued one."""
        self.idle_index[name] = len(self.idle)
        self.idle.append(name)
        pinned = self.workers[name].pinned
        if pinned:
            self.send(name, *pinned.popleft())
            return
        for _ in range(min(20, len(self.queue))):
            task_id, number = self.queue.popleft()
            if self.is_unsent(task_id, number) and self.is_eligible(name, task_id):
                self.send(name, task_id, number)
                return
            if self.is_unsent(task_id, number):
                self.queue.append((task_id, number))

    def is_unsent(self, task_id: TaskId, number: int) -> bool:
        replica = self.jobs[task_id].task.replica(number)
        return replica is not None and replica.state is ReplicaState.UNSENT

    def report(self, job: Job, name: ExecutorName, number: int, answer: str) -> None:
        result = Result(
            verdict=Verdict.OK,
            execute=StepResult(exit_code=0, stdout=inline_content(answer.encode())),
        )
        event = Reported(number=number, executor=name, registration=REGISTRATION, end=result)
        self.apply_event(job, event)
        if job.audit is not None:
            self.on_audit_output(job.audit, name, answer)
        self.mark_idle(name)

    def on_vanished(self, job: Job, name: ExecutorName) -> None:
        self.tick(job)
        if job.audit is not None:
            self.on_audit_output(job.audit, name, None)
        self.mark_idle(name)

    # trust

    def update_reputation(self, job: Job, event: ReputationEvent) -> None:
        record, trust = self.records[event.executor], self.scheme.trust
        self.records[event.executor] = reputation.apply_reputation_event(
            record, event, trust, self.now
        )
        if event.kind is ReputationEventKind.INVALID and reputation.is_trusted(record, trust):
            self.open_audit(job, event.executor, record.confirmed_results)

    # audits

    def open_audit(self, job: Job, caught: ExecutorName, checked: int) -> None:
        if self.scheme.audits is None or job.task.id in self.audits:
            return
        answers = {
            r.executor: replica_output(job.task, r.number)
            for r in job.task.replicas
            if r.executor and r.result
        }
        self.opened_audits += 1
        self.outvoted[job.task.id] = (caught, checked)
        self.audits[job.task.id] = Audit(task=job.task.id, answers=answers)
        self.send_audit_round(job.task.id)

    def send_audit_round(self, task_id: TaskId) -> None:
        assert self.scheme.audits is not None
        before = self.audits[task_id]
        names = self.rng.sample(list(self.workers), len(self.workers))
        available = [n for n in names if self.records[n].suspended_until <= self.now]
        after = self.audits[task_id] = start_audit_round(before, available, self.scheme.audits)
        for name in sorted(after.asked - before.asked):
            rerun = self.add_job(self.jobs[task_id].question, task_id)
            self.pin(name, rerun.task.id)

    def pin(self, name: ExecutorName, task_id: TaskId) -> None:
        if name in self.idle_index:
            self.send(name, task_id, 0)
        else:
            self.workers[name].pinned.append((task_id, 0))

    def on_audit_output(self, task_id: TaskId, name: ExecutorName, answer: str | None) -> None:
        policy = self.scheme.audits
        assert policy is not None
        audit = self.audits[task_id] = record_audit_output(self.audits[task_id], name, answer)
        if audit.escalated:
            self.score_audit(task_id, [name])
        elif not audit.outstanding:
            self.score_audit(task_id, audit.asked)
            self.acquit(task_id)
            if should_escalate(audit):
                self.escalated_audits += 1
                self.audits[task_id] = replace(audit, escalated=True)
                self.send_audit_round(task_id)

    def score_audit(self, task_id: TaskId, names: Iterable[ExecutorName]) -> None:
        """Record a valid or invalid result for each of these audited executors."""
        assert self.scheme.audits is not None
        outcome = reputation.evaluate_audit(self.audits[task_id].answers)
        trust = self.scheme.trust
        for name in sorted(names):
            record = self.records[name]
            if name in outcome.right:
                self.records[name] = reputation.after_valid(
                    record, turnaround=MEAN_RUN_SECONDS, replicated=True
                )
            elif name in outcome.wrong:
                self.records[name] = reputation.after_invalid(record, trust, self.now)

    def acquit(self, task_id: TaskId) -> None:
        """Restore the reputation of the outvoted executor, unless the audit shows that it was wrong."""
        assert self.scheme.audits is not None
        name, checked = self.outvoted[task_id]
        outcome = reputation.evaluate_audit(self.audits[task_id].answers)
        if name in outcome.right or outcome.majority_result is None:
            self.records[name] = reputation.after_acquittal(self.records[name], checked)


def new_task(redundancy: Redundancy) -> NewTask:
    step = Step(command=("/bin/true",), limits=DEFAULT_EXECUTE_LIMITS)
    return NewTask(user=UserName("u"), spec=Spec(execute=step, redundancy=redundancy))


def redundancy_of(scheme: Scheme) -> Redundancy:
    """Return a scheme's redundancy, with replica limits high enough that no task fails on them."""
    return Redundancy(
        min_quorum=scheme.quorum,
        target_replicas=scheme.quorum,
        adaptive=scheme.adaptive,
        distinct=scheme.distinct,
        max_error_replicas=10,
        max_total_replicas=40,
        max_success_replicas=20,
        max_lost_replicas=10,
        delay_bound=DELAY_BOUND_SECONDS,
    )


def replica_output(task: Task, number: int) -> str:
    replica = task.replica(number)
    assert replica is not None
    assert replica.result is not None
    assert replica.result.execute is not None
    return (replica.result.execute.stdout.inline or b"").decode()


# -- figures ------------------------------------------------------------------------------


@dataclass
class Outcome:
    """The result of one simulation run."""

    scheme: str
    seed: int
    first_half: TaskStats
    second_half: TaskStats
    audits: int
    escalated_audits: int


def confidence_interval(values: Sequence[float]) -> tuple[float, float]:
    """Mean and half-width of its 95 % interval, by Student's t over the seeds."""
    mean = statistics.fmean(values)
    if len(values) < 2:
        return mean, math.nan
    quantile = _T_QUANTILES.get(len(values) - 1, 1.96)
    return mean, quantile * statistics.stdev(values) / math.sqrt(len(values))


_T_QUANTILES = {
    1: 12.71,
    2: 4.303,
    3: 3.182,
    4: 2.776,
    5: 2.571,
    6: 2.447,
    7: 2.365,
    8: 2.306,
    9: 2.262,
}


def poisson_interval(count: int) -> tuple[float, float]:
    """Return the exact 95 % interval of a Poisson mean, given an observed ``count`` (Garwood)."""
    low = 0.0 if count == 0 else find_root(lambda m: 1 - poisson_cdf(count - 1, m) - 0.025, count)
    return low, find_root(lambda m: 0.025 - poisson_cdf(count, m), count)


def poisson_cdf(count: int, mean: float) -> float:
    if count < 0:
        return 0.0
    logs = (k * math.log(mean) - mean - math.lgamma(k + 1) for k in range(count + 1))
    return sum(math.exp(x) for x in logs)


def find_root(increasing: Callable[[float], float], near: float) -> float:
    """Find the root of an increasing function by bisection."""
    low, high = 1e-12, 10.0 + 3 * near
    for _ in range(100):
        middle = (low + high) / 2
        low, high = (middle, high) if increasing(middle) < 0 else (low, middle)
    return high


def format_row(name: str, outcomes: Sequence[Outcome], part: str) -> list[str]:
    stats = [combined_stats(o) if part == "all" else o.second_half for o in outcomes]
    wrong, tasks = sum(p.wrong for p in stats), sum(p.tasks for p in stats)
    scale = 1e4 / tasks
    low, high = poisson_interval(wrong)
    cost, cost_error = confidence_interval([p.replicas / p.tasks for p in stats])
    delay, delay_error = confidence_interval([statistics.fmean(p.delays) for p in stats])
    p99_delay = statistics.fmean(percentile(p.delays, 0.99) for p in stats)
    return [
        name,
        f"{wrong * scale:.2f} ({low * scale:.2f} to {high * scale:.2f})",
        f"{cost:.3f} ± {cost_error:.3f}",
        f"{delay:.0f} ± {delay_error:.0f}",
        f"{p99_delay:.0f}",
        f"{sum(p.failed for p in stats)}",
        f"{sum(o.audits for o in outcomes)}/{sum(o.escalated_audits for o in outcomes)}",
    ]


def combined_stats(outcome: Outcome) -> TaskStats:
    first, last = outcome.first_half, outcome.second_half
    return TaskStats(
        first.tasks + last.tasks,
        first.wrong + last.wrong,
        first.failed + last.failed,
        first.replicas + last.replicas,
        first.delays + last.delays,
    )


def percentile(values: Sequence[float], fraction: float) -> float:
    return sorted(values)[int(fraction * (len(values) - 1))]


# -- what is measured ---------------------------------------------------------------------

BASELINE = Population()
COMMON_OWNER = Population("they have one owner", common_owner=True)
VARIANT_POPULATIONS = (
    Population("they lie in 1 %", lie_fraction=0.01),
    Population("100 colluders", colluders=100),
    Population("each by itself", independent=True),
    Population("wary ones", wary=True),
)

QUORUM_2 = Scheme("quorum 2")
DISTINCT_OWNERS = Scheme("quorum 2, owners apart", distinct="owner")
ADAPTIVE = AdaptiveScheme("adaptive (BOINC)")
CREDIBLE = CredibilityScheme("credibility 0.9999 (Sarmenta)", quorum=3)
AUDITED = AuditedScheme("audited", trust=TrustPolicy(), audits=AuditPolicy())

Scenario = tuple[Scheme, Population]

SCENARIOS: dict[str, list[Scenario]] = {
    "given": [
        (QUORUM_2, BASELINE),
        (DISTINCT_OWNERS, COMMON_OWNER),
        (Scheme("quorum 3", quorum=3), BASELINE),
        (ADAPTIVE, BASELINE),
        (CREDIBLE, BASELINE),
        (AuditedScheme("audited, without audits", trust=TrustPolicy()), BASELINE),
        (AUDITED, BASELINE),
    ],
    "others": [
        (s, w) for w in VARIANT_POPULATIONS for s in (QUORUM_2, ADAPTIVE, CREDIBLE, AUDITED)
    ],
}


def scenario_name(scenario: Scenario) -> str:
    scheme, population = scenario
    return f"{scheme.name}; {population.name}" if population.name else scheme.name


def simulate(scenario: Scenario, seed: int, tasks: int) -> Outcome:
    return Simulation(*scenario, seed, tasks).run()


def print_results(title: str, results: dict[str, list[Outcome]], part: str) -> None:
    columns = ("wrong in 10,000 (95 %)", "replicas a task", "delay, s", "p99, s", "none", "audits")
    table = Table("policy", *columns, title=title)
    for name, outcomes in results.items():
        table.add_row(*format_row(name, outcomes, part))
    Console(width=160).print(table)


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--tasks", type=int, default=100_000)
    parser.add_argument("--seeds", type=int, default=5)
    parser.add_argument("--first-seed", type=int, default=1000)
    parser.add_argument("--processes", type=int, default=2)
    parser.add_argument("--world", choices=[*SCENARIOS], default="given")
    parser.add_argument("--only", default="", help="cases whose names contain this")
    options = parser.parse_args(arguments)
    start = time.perf_counter()
    scenarios = [
        scenario for scenario in SCENARIOS[options.world] if options.only in scenario_name(scenario)
    ]
    seeds = range(options.first_seed, options.first_seed + options.seeds)
    with ProcessPoolExecutor(options.processes) as pool:
        runs = {
            scenario_name(scenario): [
                pool.submit(simulate, scenario, s, options.tasks) for s in seeds
            ]
            for scenario in scenarios
        }
        results = {name: [r.result() for r in pending] for name, pending in runs.items()}
    print_results("the last half of the tasks", results, "last")
    print_results("all tasks", results, "all")
    print(f"{options.tasks:,} tasks, {options.seeds} seeds, {time.perf_counter() - start:.0f} s")


if __name__ == "__main__":
    main()

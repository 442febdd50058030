"""Check whether the cluster can serve users, and diagnose why not. Status commands and pages show
the result.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, wait
from typing import Any

from accord.core.model.errors import AccordError, Corrupt, DiskFull, Unavailable
from accord.core.model.health import HealthProblem
from accord.core.model.ids import ExecutorName
from accord.core.scheduling.executor import Executor, ExecutorState, own_executors
from accord.core.scheduling.matching import RequirementClass
from accord.core.scheduling.pools import SHARED, describe_executors
from accord.judicator.context import JudicatorContext
from accord.judicator.loop.leadership import Leadership
from accord.judicator.monitoring.probe import Probe
from accord.ports.judicator import ServerStatus

PROBE_TIMEOUT_SECONDS = 2.0
_SUSPICION_SECONDS = 0.2
"""The members of etcd and MongoDB are queried only if a probe fails or takes longer than this, as
that is costly.
"""
_SILENT_LEASE_FRACTION = 2 / 3
"""The fraction of the executor timeout (``settings.lease``) after which an executor counts as
unresponsive.

A healthy executor stays below it: it reports every third of the timeout, and storing the report's
time takes at most another fifth.
"""
_MAX_NAMED_EXECUTORS = 5
_STORE_JOB = "presence"
"""The periodic job that is watched. It writes every few seconds, so its failure shows that writes fail."""

FailingJobs = Callable[[], Mapping[str, tuple[type[Exception], str]]]
"""A function that returns the type and message of the last error of each periodic job that keeps
failing, by name.
"""


class HealthChecker:
    """Probes the store, the S3 bucket, the registry of judicators and the executors' records. Thread-safe."""

    def __init__(
        self,
        context: JudicatorContext,
        leadership: Leadership,
        servers: Probe[list[ServerStatus]],
        failing_jobs: FailingJobs,
    ) -> None:
        self._context = context
        self._servers = servers
        self._failing_jobs = failing_jobs
        self._read = Probe(self._check_executors, context.clock)
        # This write changes nothing, but like any write it needs SQLite's write lock or MongoDB's
        # majority.
        self._write = Probe(lambda: context.store.touch({ExecutorName(""): 0.0}), context.clock)
        self._leader = Probe(leadership.elector.registry.leader, context.clock)
        self._leadership = leadership
        self._bucket = Probe(context.blobs.check_service, context.clock)

    def find(self) -> list[HealthProblem]:
        """Return the problems within ``PROBE_TIMEOUT_SECONDS``."""
        read = self._read.start()
        write = self._write.start()
        leader = self._leader.start()
        bucket = self._bucket.start()
        probes: list[Future[Any]] = [read, write, leader]

        wait(probes, _SUSPICION_SECONDS)
        servers = self._servers.start() if any(map(_describe_failure, probes)) else None
        deadline = self._context.clock.monotonic() + PROBE_TIMEOUT_SECONDS - _SUSPICION_SECONDS
        wait([*probes, bucket], PROBE_TIMEOUT_SECONDS - _SUSPICION_SECONDS)
        read_failure, write_failure, leader_failure = map(_describe_failure, probes)

        members: Sequence[ServerStatus] = ()
        if servers and (read_failure or write_failure or leader_failure):
            wait([servers], max(0.0, deadline - self._context.clock.monotonic()))
            members = () if _describe_failure(servers) else servers.result()

        if (read_failure or write_failure) and (lost := _describe_lost_majority(members)):
            return [HealthProblem(code="no_majority", detail=lost)]
        if read_failure:
            is_damaged = read.done() and isinstance(read.exception(), Corrupt)
            code = "store_damaged" if is_damaged else "store_down"
            return [
                HealthProblem(
                    code=code, detail=f"{read_failure} {_describe_members(members)}".strip()
                )
            ]

        problems = list(self._find_store_problems(write_failure))
        if bucket_failure := _describe_failure(bucket):
            problems.append(HealthProblem(code="bucket_failing", detail=bucket_failure))
        if leader_failure:
            fallback = f"etcd has no majority, or cannot be reached: {leader_failure}"
            detail = _describe_lost_majority(members) or fallback
            problems.append(HealthProblem(code="etcd_down", detail=detail))
        if not (self._leadership.leader_name or write_failure):
            problems.append(
                HealthProblem(code="no_leader", detail="An election takes a few seconds.")
            )
        return problems + read.result() + self._context.holds.list_problems()

    def _find_store_problems(self, write_failure: str) -> Iterator[HealthProblem]:
        failing = self._failing_jobs()
        if detail := self._context.storage.disk_problem:
            yield HealthProblem(code="disk_full", detail=detail)
        elif write_failure:
            yield HealthProblem(code="store_failing", detail=write_failure)
        elif _STORE_JOB in failing and issubclass(failing[_STORE_JOB][0], Unavailable):
            kind, message = failing[_STORE_JOB]
            yield HealthProblem(
                code="disk_full" if kind is DiskFull else "store_failing", detail=message
            )
        job_errors = (text for kind, text in failing.values() if kind is Corrupt)
        if damage := self._context.store.known_damage() or next(job_errors, ""):
            yield HealthProblem(
                code="store_damaged",
                detail=f"{damage} On the server, run: accord admin verify-store --data DIR",
            )

    def _check_executors(self) -> list[HealthProblem]:
        """Check whether executors are available to run tasks, in each dedicated pool and for shared work.

        Having no executor at all is a problem only once a task waits: an autoscaled pool may have
        scaled to zero.
        """
        store = self._context.store
        store.next_due_time()  # fails if the store does, even while the executors are cached
        self._context.executors.refresh_if_stale()
        listed = [e for e in self._context.executors.all() if not e.has_left]
        pools = {executor.served_pool for executor in listed}
        dedicated_pools = self._context.pools.read_cached().dedicated_pools
        if {SHARED, *dedicated_pools} - pools:
            pools |= {RequirementClass.parse(key).pool for key in store.queues()}
        details = []
        for pool in sorted(pools):
            if detail := self._explain_outage([e for e in listed if e.served_pool == pool]):
                scope = f"This concerns executors {describe_executors(pool)}."
                details.append(f"{scope} {detail}" if dedicated_pools else detail)
        return [HealthProblem(code="no_executor", detail=" ".join(details))] if details else []

    def _explain_outage(self, executors: Sequence[Executor]) -> str:
        """Return why none of a pool's executors takes tasks, or an empty string if one does."""
        known = own_executors(executors) or executors  # volunteers run only public tasks
        now = self._context.store.now()
        reasons = []
        failing = self._context.recent_runs.find_failing_executors(now)
        for executor in self._context.presence.describe(known):
            reason = self._explain_idleness(executor, now)
            if not reason and executor.name in failing:
                reason = f"fails every run: {failing[executor.name]}. See its log"
            if not reason:
                return ""
            reasons.append(f"{executor.name} {reason}.")
        return " ".join(reasons[:_MAX_NAMED_EXECUTORS]) or "Tasks are pending, and there is none."

    def _explain_idleness(self, executor: Executor, now: float) -> str:
        """Return why the executor takes no task at all, or an empty string if it does."""
        context = self._context
        silence = now - executor.last_report
        if executor.state is not ExecutorState.ONLINE:
            return f"is {executor.state}"
        if silence > _SILENT_LEASE_FRACTION * context.settings.lease:
            return f"has not reported for {silence:.0f} s"
        if executor.disk_full:
            return "has a full disk"
        records = executor.reputations
        if records and all(max(r.quarantined_until, r.suspended_until) > now for r in records):
            return f"is restricted: {records[0].note}"
        return ""


def _describe_failure(probe: Future[Any]) -> str:
    """Return why a probe failed, or an empty string if it has succeeded."""
    if not probe.done():
        return f"There was no response within {PROBE_TIMEOUT_SECONDS:g} s."
    error = probe.exception()
    if error is not None and not isinstance(error, AccordError):
        raise error
    return error.message if error else ""


def _is_down(member: ServerStatus) -> bool:
    return not member.healthy and member.state != "without a leader"


def _describe_members(members: Sequence[ServerStatus]) -> str:
    return " ".join(
        f"The {m.kind} of {m.name or m.address} is {m.state}." for m in members if _is_down(m)
    )


def _describe_lost_majority(members: Sequence[ServerStatus]) -> str:
    """Describe which of etcd and MongoDB has lost its majority.

    Return an empty string if both etcd and MongoDB have a majority, or that is unknown.
    """
    for kind in ("mongodb", "etcd"):
        voters = [member for member in members if member.kind == kind and member.voting]
        down = sorted(member.name or member.address for member in voters if _is_down(member))
        if down and 2 * len(down) >= len(voters):
            return (
                f"The {kind} of {len(down)} of {len(voters)} is down or unreachable, which leaves no "
                f"majority: {', '.join(down)}. Start these nodes, or repair the network."
            )
    return ""

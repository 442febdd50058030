"""Runs an evaluation as batches that can be resumed.

Each batch has an idempotency key that derives from the evaluation's. Running the same steps again therefore
finds the same batches, and submits only what they lack.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import msgspec

from accord.apps.evaluation.datasets import (
    Problem,
    Sample,
    problem_name,
    reference_program,
)
from accord.apps.evaluation.outcomes import (
    BATCH_LABELS,
    FOLLOWS_LABEL,
    NOT_SUBMITTED,
    Outcome,
    read_outcome,
)
from accord.apps.evaluation.tasks import TaskBuilder
from accord.cli.progress import ProgressDisplay, ProgressState, batch_progress
from accord.client import Batch, Client
from accord.core.model.result import CAPABILITIES

_TASKS_PER_REQUEST = 500
_REFERENCE = "reference"


class _Job(NamedTuple):
    problem: Problem
    program: str
    sample: str
    unisolated: str = ""
    capabilities: tuple[str, ...] = ()


class Evaluation(msgspec.Struct, frozen=True, kw_only=True):
    """The results of all samples."""

    batch_id: str
    outcomes: list[Outcome]
    """In the order of the samples."""
    broken: dict[str, str]
    """The problems whose own solution fails, with the reason."""


def _refuse(reason: str) -> Outcome:
    reason = f"Its test cannot be isolated. {reason}"
    return msgspec.structs.replace(NOT_SUBMITTED, reason=reason, is_bad_input=True)


class Judge:
    """Judges samples on a server. ``key`` identifies the evaluation, and ``name`` is for its batches."""

    def __init__(
        self,
        client: Client,
        builder: TaskBuilder,
        key: str,
        name: str,
        create_progress: Callable[[], ProgressDisplay],
    ) -> None:
        self._client = client
        self._builder = builder
        self._key = key
        self._name = name
        self._create_progress = create_progress
        self.batch_ids: list[str] = []
        """The batches so far, in order."""

    def evaluate(self, samples: Sequence[Sample]) -> Evaluation:
        """Judge all samples. Raises the client's errors.

        A problem is judged again in one process only if its own solution fails isolated and passes there.
        No sample can bring that about. If isolation is required, its samples get no verdict instead.
        A sample gets capabilities only after it has failed without them, if that solution needs them too.
        """
        by_problem: dict[str, list[int]] = defaultdict(list)
        for index, sample in enumerate(samples):
            by_problem[problem_name(sample.problem.task_id)].append(index)

        def jobs_of(reasons: Mapping[str, str]) -> dict[int, _Job]:
            return {
                n: _Job(samples[n].problem, samples[n].program, str(samples[n].number), reason)
                for name, reason in reasons.items()
                for n in by_problem[name]
            }

        jobs = jobs_of(dict.fromkeys(by_problem, ""))
        results = self._run("samples", list(jobs.values()), BATCH_LABELS)
        outcomes = dict(zip(jobs, results, strict=True))
        batch_id = self.batch_ids[0]
        if not all(outcome.is_final for outcome in results):
            by_problem.clear()  # the next steps must be the same when the rest have been retried
        doubtful = {
            name: samples[indexes[0]].problem
            for name, indexes in by_problem.items()
            if not all(outcomes[n].passed for n in indexes)
        }
        references, reasons, broken = self._check_references(doubtful)
        for name, reference in references.items():
            if not reference.is_final:  # without it, these outcomes cannot be confirmed
                outcomes.update(dict.fromkeys(by_problem[name], reference))
        labels = {**BATCH_LABELS, FOLLOWS_LABEL: batch_id}
        needed = dict.fromkeys(broken, CAPABILITIES) | {
            name: reference.capabilities
            for name, reference in references.items()
            if reference.passed
        }
        jobs = {
            n: jobs[n]._replace(capabilities=capabilities)
            for name, capabilities in needed.items()
            for n in by_problem[name]
            if capabilities and not (outcomes[n].passed or outcomes[n].unisolated)
        }
        results = self._run("samples with capabilities", list(jobs.values()), labels)
        outcomes.update(zip(jobs, results, strict=True))
        jobs = jobs_of(reasons)
        if self._builder.require_isolation:
            results = [_refuse(job.unisolated) for job in jobs.values()]
        else:
            results = self._run("samples in one process", list(jobs.values()), labels)
        outcomes.update(zip(jobs, results, strict=True))
        return Evaluation(
            batch_id=batch_id,
            outcomes=[outcomes[index] for index in range(len(samples))],
            broken=broken,
        )

    def _check_references(
        self, problems: Mapping[str, Problem]
    ) -> tuple[dict[str, Outcome], dict[str, str], dict[str, str]]:
        """Return the outcomes of the problems' own solutions, by name.

        Also return the reasons of those that pass only in one process, and of those that never do.
        """
        jobs = {
            name: _Job(problem, program, _REFERENCE)
            for name, problem in problems.items()
            if (program := reference_program(problem)) is not None
        }
        results = self._run("references", list(jobs.values()), {})
        outcomes = dict(zip(jobs, results, strict=True))
        jobs = {
            name: jobs[name]._replace(capabilities=CAPABILITIES)
            for name, o in outcomes.items()
            if o.is_final and not (o.passed or o.unisolated)
        }
        results = self._run("references with capabilities", list(jobs.values()), {})
        outcomes.update(zip(jobs, results, strict=True))
        failed = {name: o for name, o in outcomes.items() if not o.passed and o.is_final}
        jobs = {
            name: jobs[name]._replace(
                unisolated=f"With isolation, its own solution fails: {o.reason}"
            )
            for name, o in failed.items()
            if not o.unisolated
        }
        results = self._run("references in one process", list(jobs.values()), {})
        reasons = {n: jobs[n].unisolated for n, o in zip(jobs, results, strict=True) if o.passed}
        outcomes |= {n: o for n, o in zip(jobs, results, strict=True) if not o.is_final}
        return (
            outcomes,
            reasons,
            {name: o.reason for name, o in failed.items() if name not in reasons},
        )

    def _run(self, step: str, jobs: Sequence[_Job], labels: Mapping[str, str]) -> list[Outcome]:
        """Run the jobs, or resume them. Return their outcomes in the same order.

        Those that an earlier run of the command left without a verdict go into a further batch.
        """
        outcomes = [NOT_SUBMITTED] * len(jobs)
        pending = list(range(len(jobs)))
        key = f"{self._key} {step}"
        while pending:
            names = [(jobs[n].problem.task_id, jobs[n].sample) for n in pending]
            key = hashlib.sha256(repr((key, names)).encode()).hexdigest()
            batch = self._client.create_batch(
                tasks=[], open=True, name=f"{self._name}: {step}", labels=labels, key=key
            )
            self.batch_ids.append(batch.id)
            self._complete(batch, step, [jobs[n] for n in pending])
            for line in self._client.batch_results(batch.id):
                outcomes[pending[line["index"]]] = read_outcome(line)
            pending = [n for n in pending if batch.done and not outcomes[n].is_final]
            labels = labels and {FOLLOWS_LABEL: batch.id, **labels}
        return outcomes

    def _complete(self, batch: Batch, step: str, jobs: Sequence[_Job]) -> None:
        """Submit the jobs that the batch lacks, and wait until it is done."""
        progress = self._create_progress()

        def state_of(batch: Batch) -> ProgressState:
            unjudged = sum(batch.counts.get(status, 0) for status in ("failed", "cancelled"))
            return msgspec.structs.replace(
                batch_progress(batch),
                total=len(jobs),
                total_is_final=True,
                status=step,
                failed=unjudged,
                wrong=batch.failed - unjudged,
            )

        try:
            while batch.open:
                chunk = jobs[batch.total : batch.total + _TASKS_PER_REQUEST]
                tasks = [self._builder.build(*job) for job in chunk]
                is_last = batch.total + len(chunk) == len(jobs)
                batch = self._client.extend_batch(batch.id, tasks, index=batch.total, close=is_last)
                progress.update(state_of(batch))
            for latest in self._client.batch_events(batch.id):
                progress.update(state_of(batch := latest))
        finally:
            progress.finish(state_of(batch))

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

_TASKS_PER_REQUEST = 500
_REFERENCE = "reference"


class _Job(NamedTuple):
    problem: Problem
    program: str
    sample: str


class Evaluation(msgspec.Struct, frozen=True, kw_only=True):
    """The results of all samples."""

    batch_id: str
    outcomes: list[Outcome]
    """In the order of the samples."""
    in_process: list[str]
    """The problems whose tests only work in the program's process."""
    broken: dict[str, str]
    """The problems whose own solution fails, with the reason."""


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
        self._client, self._builder = client, builder
        self._key, self._name = key, name
        self._create_progress = create_progress
        self.batch_ids: list[str] = []
        """The batches so far, in order."""

    def evaluate(self, samples: Sequence[Sample]) -> Evaluation:
        """Judge all samples. Raises the client's errors.

        A problem is judged again in one process only if its own solution fails isolated and passes there.
        No sample can bring that about.
        """
        by_problem: dict[str, list[int]] = defaultdict(list)
        for index, sample in enumerate(samples):
            by_problem[problem_name(sample.problem.task_id)].append(index)

        def jobs_of(names: Sequence[str]) -> dict[int, _Job]:
            indexes = (index for name in names for index in by_problem[name])
            return {
                n: _Job(samples[n].problem, samples[n].program, str(samples[n].number))
                for n in indexes
            }

        jobs = jobs_of(list(by_problem))
        results = self._run("samples", list(jobs.values()), BATCH_LABELS)
        outcomes, batch_id = dict(zip(jobs, results, strict=True)), self.batch_ids[0]
        if not all(outcome.is_final for outcome in results):
            by_problem.clear()  # the next steps must be the same when the rest have been retried
        unsolved = {
            name: samples[indexes[0]].problem
            for name, indexes in by_problem.items()
            if not any(outcomes[n].passed for n in indexes)
        }
        in_process, broken = self._check_references(unsolved)
        jobs, labels = jobs_of(in_process), {**BATCH_LABELS, FOLLOWS_LABEL: batch_id}
        results = self._run("samples in one process", list(jobs.values()), labels, isolated=False)
        outcomes.update(zip(jobs, results, strict=True))
        return Evaluation(
            batch_id=batch_id,
            outcomes=[outcomes[index] for index in range(len(samples))],
            in_process=in_process,
            broken=broken,
        )

    def _check_references(
        self, problems: Mapping[str, Problem]
    ) -> tuple[list[str], dict[str, str]]:
        """Return the problems whose solution passes only in one process, and those where it never does."""
        jobs = {
            name: _Job(problem, program, _REFERENCE)
            for name, problem in problems.items()
            if (program := reference_program(problem)) is not None
        }
        results = self._run("references", list(jobs.values()), {})
        failed = {
            name: outcome
            for name, outcome in zip(jobs, results, strict=True)
            if not outcome.passed and outcome.is_final
        }
        results = self._run(
            "references in one process", [jobs[name] for name in failed], {}, isolated=False
        )
        in_process = [name for name, outcome in zip(failed, results, strict=True) if outcome.passed]
        return in_process, {n: o.reason for n, o in failed.items() if n not in in_process}

    def _run(
        self, step: str, jobs: Sequence[_Job], labels: Mapping[str, str], *, isolated: bool = True
    ) -> list[Outcome]:
        """Run the jobs, or resume them. Return their outcomes in the same order.

        Those that an earlier run of the command left without a verdict go into a further batch.
        """
        outcomes = [NOT_SUBMITTED] * len(jobs)
        pending, key = list(range(len(jobs))), f"{self._key} {step}"
        while pending:
            names = [(jobs[n].problem.task_id, jobs[n].sample) for n in pending]
            key = hashlib.sha256(repr((key, names)).encode()).hexdigest()
            batch = self._client.create_batch(
                tasks=[], open=True, name=f"{self._name}: {step}", labels=labels, key=key
            )
            self.batch_ids.append(batch.id)
            self._complete(batch, step, [jobs[n] for n in pending], isolated=isolated)
            for line in self._client.batch_results(batch.id):
                outcome = msgspec.structs.replace(read_outcome(line), isolated=isolated)
                outcomes[pending[line["index"]]] = outcome
            pending = [n for n in pending if batch.done and not outcomes[n].is_final]
            labels = labels and {FOLLOWS_LABEL: batch.id, **labels}
        return outcomes

    def _complete(self, batch: Batch, step: str, jobs: Sequence[_Job], *, isolated: bool) -> None:
        """Submit the jobs that the batch lacks, and wait until it is done."""
        progress = self._create_progress()

        def state_of(batch: Batch) -> ProgressState:
            changes = {"total": len(jobs), "total_is_final": True, "status": step}
            return msgspec.structs.replace(batch_progress(batch), **changes)

        try:
            while batch.open:
                chunk = jobs[batch.total : batch.total + _TASKS_PER_REQUEST]
                tasks = [self._builder.build(*job, isolated=isolated) for job in chunk]
                is_last = batch.total + len(chunk) == len(jobs)
                batch = self._client.extend_batch(batch.id, tasks, index=batch.total, close=is_last)
                progress.update(state_of(batch))
            for latest in self._client.batch_events(batch.id):
                progress.update(state_of(batch := latest))
        finally:
            progress.finish(state_of(batch))

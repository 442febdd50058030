"""Runs an evaluation as batches that can be resumed.

Each batch has an idempotency key that derives from the evaluation's. Running the same steps again therefore
finds the same batches, and submits only what they lack.

A *sample* is a program that a model wrote, and a *reference* is the data set's own solution. Tests are
*isolated* if they run in another sandbox than the program.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence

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
    SampleResult,
    read_outcome,
)
from accord.apps.evaluation.tasks import ProgramToJudge, TaskBuilder
from accord.cli.progress import ProgressDisplay, ProgressState, batch_progress
from accord.client import Batch, Client
from accord.core.model.result import MAX_REASON_CHARS, TestIsolation

_TASKS_PER_REQUEST = 500
_REFERENCE = "reference"
_ISOLATION_BY_OPTION = {
    True: TestIsolation(isolated=True),
    False: TestIsolation(isolated=False, reason="--no-isolated was given."),
    None: TestIsolation(
        isolated=False,
        reason="The problem has no solution of its own, and --isolated was not given.",
    ),
}
"""How tests run for each value of the ``isolated`` option, unless a reference's run has decided that."""


class Evaluation(msgspec.Struct, frozen=True, kw_only=True):
    """The results of all samples."""

    batch_id: str
    outcomes: list[SampleResult]
    """The outcome of each sample, in the order of the samples."""
    obstacles: dict[str, SampleResult] = {}
    """The problems whose samples cannot be judged. If there are any, no sample has run."""
    broken: dict[str, str] = {}
    """The problems whose own solution fails, with the reason."""


def _find_obstacle(reference: SampleResult, *, requires_isolation: bool) -> SampleResult | None:
    """Return why a problem's samples cannot be judged, given its reference's outcome, or None if they can.

    The reason is returned as an outcome without a verdict.
    """
    isolation = reference.isolation
    if not reference.has_verdict:
        return reference
    if isolation.isolated and isolation.used_interface is None:
        reason = "An executor is too old to isolate its test. Upgrade all executors."
    elif requires_isolation and not isolation.isolated:
        reason = f"Its test cannot be isolated. {isolation.reason}"
    else:
        return None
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

    def evaluate(self, samples: Sequence[Sample], *, isolated: bool | None) -> Evaluation:
        """Judge all samples. Raises the client's errors.

        Each problem's own solution runs first, and decides whether its tests are isolated. ``isolated``
        requires isolation if it is True, and turns it off if it is False.
        """
        names = [problem_name(sample.problem.task_id) for sample in samples]
        problems = {name: sample.problem for name, sample in zip(names, samples, strict=True)}
        references, broken = self._run_references({} if isolated is False else problems)
        obstacles = {
            name: obstacle
            for name, reference in references.items()
            if (obstacle := _find_obstacle(reference, requires_isolation=bool(isolated)))
        }
        if obstacles:
            return Evaluation(batch_id=self.batch_ids[0], outcomes=[], obstacles=obstacles)
        default = _ISOLATION_BY_OPTION[isolated]
        jobs = [
            ProgramToJudge(
                sample.problem,
                sample.program,
                str(sample.number),
                references[name].isolation if name in references else default,
            )
            for name, sample in zip(names, samples, strict=True)
        ]
        first_batch = len(self.batch_ids)
        outcomes = self._run("samples", jobs, BATCH_LABELS)
        return Evaluation(batch_id=self.batch_ids[first_batch], outcomes=outcomes, broken=broken)

    def _run_references(
        self, problems: Mapping[str, Problem]
    ) -> tuple[dict[str, SampleResult], dict[str, str]]:
        """Return the outcomes of the problems' own solutions, and why some fail even without isolation."""
        jobs = {
            name: ProgramToJudge(problem, program, _REFERENCE, is_reference=True)
            for name, problem in problems.items()
            if (program := reference_program(problem)) is not None
        }
        outcomes = dict(zip(jobs, self._run("references", list(jobs.values()), {}), strict=True))
        if not all(outcome.is_final for outcome in outcomes.values()):
            return outcomes, {}
        retries = {}
        for name, outcome in outcomes.items():
            isolation = outcome.isolation
            if outcome.is_bad_input:
                isolation = TestIsolation(isolated=False, reason=outcome.reason[:MAX_REASON_CHARS])
            if not outcome.passed:
                retries[name] = jobs[name]._replace(isolation=isolation, is_reference=False)
        results = self._run("references without isolation", list(retries.values()), {})
        outcomes.update(zip(retries, results, strict=True))
        return outcomes, {name: o.reason for name, o in outcomes.items() if not o.passed}

    def _run(
        self, step: str, jobs: Sequence[ProgramToJudge], labels: Mapping[str, str]
    ) -> list[SampleResult]:
        """Run the jobs, or resume them. Return their outcomes in the same order.

        Jobs that an earlier run of the command left without a verdict go into a further batch.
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

    def _complete(self, batch: Batch, step: str, jobs: Sequence[ProgramToJudge]) -> None:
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
                tasks = [self._builder.build(job) for job in chunk]
                is_last = batch.total + len(chunk) == len(jobs)
                batch = self._client.extend_batch(batch.id, tasks, index=batch.total, close=is_last)
                progress.update(state_of(batch))
            for latest in self._client.batch_events(batch.id):
                progress.update(state_of(batch := latest))
        finally:
            progress.finish(state_of(batch))

"""Runs an evaluation as batches that can be resumed.

Each batch has an idempotency key that derives from the evaluation's. Running the same steps again therefore
finds the same batches, and submits only what they lack.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Mapping, Sequence

from accord.apps.evaluation.reports import NOT_JUDGED, count_verdicts
from accord.cli.progress import ProgressDisplay, ProgressState
from accord.cli.user.batch import report_reruns
from accord.client import Batch, Client
from accord.grader.labels import FOLLOWS_LABEL
from accord.grader.tasks.builder import ProgramToJudge, TaskBuilder
from accord.grader.verdicts.outcomes import NOT_SUBMITTED, SampleResult, read_outcome

_TASKS_PER_REQUEST = 100
"""The server looks up the files of each task's test cases before it responds."""


class Judge:
    """Judges samples on a server. ``key`` identifies the evaluation, and ``name`` is for its batches."""

    def __init__(
        self,
        client: Client,
        builder: TaskBuilder,
        key: str,
        name: str,
        progress: ProgressDisplay,
    ) -> None:
        self._client = client
        self._builder = builder
        self._key = key
        self._name = name
        self._progress = progress
        self._state: ProgressState | None = None
        self.batch_ids: list[str] = []
        """The batches so far, in order."""

    def run(self, jobs: Sequence[ProgramToJudge], labels: Mapping[str, str]) -> list[SampleResult]:
        """Run the jobs, or resume them. Return their outcomes in the same order.

        Jobs that an earlier run of the command left without a verdict go into a further batch.
        """
        try:
            outcomes = self._run_batches(jobs, labels)
            self._state = _count_outcomes(outcomes, self._state.rate if self._state else 0.0)
        finally:
            self._progress.finish(self._state)
        return outcomes

    def _run_batches(
        self, jobs: Sequence[ProgramToJudge], labels: Mapping[str, str]
    ) -> list[SampleResult]:
        outcomes = [NOT_SUBMITTED] * len(jobs)

        # The batch's page lists consecutive tasks as one problem, but a file may have them in any order.
        ranks: dict[str, int] = {}
        for job in jobs:
            ranks.setdefault(job.problem.name, len(ranks))
        pending = sorted(range(len(jobs)), key=lambda n: ranks[jobs[n].problem.name])

        key = self._key
        while pending:
            names = [(jobs[n].problem.name, jobs[n].name) for n in pending]
            key = hashlib.sha256(repr((key, names)).encode()).hexdigest()
            batch = self._client.create_batch(
                tasks=[], open=True, name=self._name, labels=labels, key=key
            )
            self.batch_ids.append(batch.id)

            self._complete(batch, [jobs[n] for n in pending], total=len(jobs))
            for line in self._client.batch_results(batch.id, preview=True):
                outcomes[pending[line["index"]]] = read_outcome(line)

            # The server closes a batch whose submission was interrupted long ago.
            is_cut_short = not batch.open and batch.total < len(pending)
            was_over = batch.done or batch.status == "cancelling" or is_cut_short
            pending = [n for n in pending if was_over and not outcomes[n].has_verdict]
            labels = {FOLLOWS_LABEL: batch.id, **labels}
        return outcomes

    def _complete(self, batch: Batch, jobs: Sequence[ProgramToJudge], total: int) -> None:
        """Submit the jobs that the batch lacks, and wait until it is done.

        ``total`` also counts the samples that earlier batches have judged.
        """

        def show_progress(batch: Batch) -> None:
            # The batch's own counts of verdicts would call a sample without code a runtime error.
            judged = total - len(jobs) + count_verdicts(batch.counts)
            self._state = ProgressState(
                total=total, finished=judged, rate=batch.rate, eta=batch.eta, status="samples"
            )
            self._progress.update(self._state)

        while batch.open:
            next_jobs = jobs[batch.total : batch.total + _TASKS_PER_REQUEST]
            tasks = list(map(self._builder.build, next_jobs))
            is_last = batch.total + len(tasks) == len(jobs)
            batch = self._client.extend_batch(batch.id, tasks, index=batch.total, close=is_last)
            show_progress(batch)
        for latest in self._client.batch_events(batch.id):
            show_progress(batch := latest)

        with self._progress.suspended():
            report_reruns(self._client, batch)


def _count_outcomes(outcomes: Sequence[SampleResult], rate: float) -> ProgressState:
    """Return the last line of the progress, which counts as the evaluation's page does."""
    kinds = Counter(
        outcome.failure_kind if outcome.has_verdict else NOT_JUDGED
        for outcome in outcomes
        if not outcome.passed
    )
    return ProgressState(
        total=len(outcomes),
        finished=len(outcomes) - kinds[NOT_JUDGED],
        unsuccessful=dict(kinds),
        rate=rate,
        status="samples",
    )

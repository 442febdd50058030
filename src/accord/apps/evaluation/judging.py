"""Runs an evaluation as batches that can be resumed.

Each batch has an idempotency key that derives from the evaluation's. Running the same steps again therefore
finds the same batches, and submits only what they lack.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence

import msgspec

from accord.cli.progress import ProgressDisplay, ProgressState, batch_progress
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
        create_progress: Callable[[], ProgressDisplay],
    ) -> None:
        self._client = client
        self._builder = builder
        self._key = key
        self._name = name
        self._create_progress = create_progress
        self.batch_ids: list[str] = []
        """The batches so far, in order."""

    def run(self, jobs: Sequence[ProgramToJudge], labels: Mapping[str, str]) -> list[SampleResult]:
        """Run the jobs, or resume them. Return their outcomes in the same order.

        Jobs that an earlier run of the command left without a verdict go into a further batch.
        """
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

            self._complete(batch, [jobs[n] for n in pending])
            for line in self._client.batch_results(batch.id, preview=True):
                outcomes[pending[line["index"]]] = read_outcome(line)

            # The server closes a batch whose submission was interrupted long ago.
            is_cut_short = not batch.open and batch.total < len(pending)
            was_over = batch.done or batch.status == "cancelling" or is_cut_short
            pending = [n for n in pending if was_over and not outcomes[n].has_verdict]
            labels = {FOLLOWS_LABEL: batch.id, **labels}
        return outcomes

    def _complete(self, batch: Batch, jobs: Sequence[ProgramToJudge]) -> None:
        """Submit the jobs that the batch lacks, and wait until it is done."""
        progress = self._create_progress()

        def state_of(batch: Batch) -> ProgressState:
            return msgspec.structs.replace(
                batch_progress(batch), total=len(jobs), total_is_final=True, status="samples"
            )

        try:
            while batch.open:
                next_jobs = jobs[batch.total : batch.total + _TASKS_PER_REQUEST]
                tasks = list(map(self._builder.build, next_jobs))
                is_last = batch.total + len(tasks) == len(jobs)
                batch = self._client.extend_batch(batch.id, tasks, index=batch.total, close=is_last)
                progress.update(state_of(batch))
            for latest in self._client.batch_events(batch.id):
                progress.update(state_of(batch := latest))
        finally:
            progress.finish(state_of(batch))
        report_reruns(self._client, batch)

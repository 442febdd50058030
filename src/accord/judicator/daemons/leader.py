"""The periodic jobs that only the leader runs. They read the store, and hand events to the loop.

The jobs run in several loops, so that a slow job does not delay the others.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from accord.core.scheduling.matching import Forecast
from accord.judicator.context import JudicatorContext
from accord.judicator.daemons.assimilator import AssimilateTasks
from accord.judicator.daemons.eviction import EvictAnswered, ExpireEvictionMarks
from accord.judicator.daemons.file_deleter import CleanUpBlobStore, CollectBlobs, RepairBlobRecords
from accord.judicator.daemons.periodic import JobRunner, PeriodicJob
from accord.judicator.daemons.pool_mover import MoveTasksToPools
from accord.judicator.daemons.purge import (
    ExpireBatches,
    PruneDepartedExecutors,
    PurgeOldTasks,
    RecountBatches,
)
from accord.judicator.daemons.transitioner import (
    FailUnsendable,
    TransitionDueTasks,
)
from accord.judicator.daemons.user_workers import UserWorkers
from accord.judicator.daemons.work_generator import AdvanceBatches, FinalizeBatches
from accord.judicator.handlers.dependencies import DependencyTracker
from accord.judicator.handlers.tasks import TaskFactory
from accord.judicator.records.dependency_files import DeleteUnusedFileLists
from accord.ports.assimilator import Assimilator

MAX_JOB_INTERVAL_SECONDS = 1.0
"""The leader's jobs run at least this often, even if nothing wakes them."""
DELIVERY_THREADS = 16
"""The threads that call webhooks and other assimilators. They mostly wait for receivers."""
ARCHIVE_THREADS = 4
"""The threads that archive results for reduce tasks. They need CPU time, so more would not help."""


class LeaderJobs:
    """Runs the leader's jobs while this judicator leads.

    ``start`` and ``stop`` are idempotent. The keyword arguments are contributed by apps that extend
    the judicator.
    """

    def __init__(
        self,
        context: JudicatorContext,
        task_factory: TaskFactory,
        dependencies: DependencyTracker,
        assimilators: Mapping[str, Assimilator],
        *,
        jobs: Sequence[PeriodicJob],
        value_prefixes: Collection[str],
        forecast: Forecast,
    ) -> None:
        self._context = context
        store = context.store
        blobs = context.blobs
        settings = context.settings

        outage_gap = max(settings.lease / 2, 3 * MAX_JOB_INTERVAL_SECONDS)
        self.task_jobs = self._make_runner(
            TransitionDueTasks(context, outage_gap, dependencies),
            FailUnsendable(context, forecast),
            wake_when_task_due=True,
        )
        """The jobs that handle task deadlines, and tasks that no executor can run."""

        delivery_workers = UserWorkers(DELIVERY_THREADS, context.clock, self._may_run)
        archive_workers = UserWorkers(ARCHIVE_THREADS, context.clock, self._may_run)
        self.workers = (delivery_workers, archive_workers)
        self.completion_jobs = self._make_runner(
            AssimilateTasks(context, assimilators, delivery_workers),
            FinalizeBatches(
                context,
                task_factory,
                assimilators,
                delivery_workers=delivery_workers,
                archive_workers=archive_workers,
            ),
        )
        """The jobs that find the webhooks, other assimilators and reduce tasks that are due. A user
        decides how long these take, so ``workers`` run them.
        """

        self.slow_jobs = self._make_runner(
            RecountBatches(context),
            PurgeOldTasks(context),
            PruneDepartedExecutors(context),
            DeleteUnusedFileLists(store),
        )

        collector = CollectBlobs(
            store,
            blobs,
            context.clock,
            settings.blob_grace,
            value_prefixes,
            lambda: context.storage.is_short_of_space,
        )
        self.blob_jobs = self._make_runner(
            collector,
            RepairBlobRecords(store, blobs, collector),
            CleanUpBlobStore(blobs, settings.blob_grace),
        )

        self.batch_jobs = self._make_runner(
            dependencies,
            ExpireBatches(context),
            AdvanceBatches(
                context, task_factory, dependencies, wake_finalizer=self.completion_jobs.kick
            ),
        )
        """The jobs that advance batches. They have a separate loop, so that many batches do not
        delay the other jobs.
        """

        self.eviction_jobs = self._make_runner(EvictAnswered(context), ExpireEvictionMarks(context))
        self.pool_jobs = self._make_runner(MoveTasksToPools(context))
        self.extension_runners = tuple(self._make_runner(job) for job in jobs)

        self.runners = (
            self.task_jobs,
            self.batch_jobs,
            self.completion_jobs,
            self.slow_jobs,
            self.blob_jobs,
            self.eviction_jobs,
            self.pool_jobs,
            *self.extension_runners,
        )

    def _make_runner(self, *jobs: PeriodicJob, wake_when_task_due: bool = False) -> JobRunner:
        context = self._context
        return JobRunner(
            jobs,
            context.store,
            context.clock,
            self._may_run,
            MAX_JOB_INTERVAL_SECONDS,
            wake_when_task_due=wake_when_task_due,
        )

    def _may_run(self) -> bool:
        return self._context.loop.is_current

    def kick(self) -> None:
        for runner in self.runners:
            runner.kick()

    def start(self) -> None:
        """Start the job runners, which stay idle while another judicator leads."""
        for runner in self.runners:
            runner.start()
        for workers in self.workers:
            workers.start()

    def stop(self) -> None:
        for runner in self.runners:
            runner.stop()
        for workers in self.workers:
            workers.stop()

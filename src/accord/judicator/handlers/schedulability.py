"""Finds the tasks that no known executor or pool can run, so that their clients need not wait.

Nothing is stored. Such a task stays queued until a suitable executor joins or ``FailUnsendable`` fails it.
"""

from __future__ import annotations

from collections.abc import Callable

from accord.core.lifecycle.batch import Batch
from accord.core.lifecycle.explain import explain_unschedulable
from accord.core.lifecycle.status import Status
from accord.core.model.task import Task
from accord.core.scheduling.executor import Executor
from accord.core.scheduling.matching import Forecast, accepts_work, awaited_class, satisfies
from accord.judicator.context import JudicatorContext
from accord.judicator.state.long_poll import Watch

RECHECK_SECONDS = 5.0
"""A long poll checks this often, because changes of executors and pools do not wake it."""
CONFIRM_SECONDS = 0.5
"""A long poll for something unschedulable lasts this long, so a caller that repeats it does not spin."""
_QUEUED_STATUSES = (Status.PENDING, Status.RETRYING, Status.VALIDATING)


class Schedulability:
    """Compares what tasks require with what the executors and pools offer."""

    def __init__(self, context: JudicatorContext, forecast: Forecast) -> None:
        self._store = context.store
        self._executors = context.executors
        self._sessions = context.sessions
        self._policy = context.policy
        self._min_isolation = context.settings.min_isolation
        self._forecast = forecast

    def explain_task(self, task: Task) -> str:
        """Return why the task is unschedulable, or an empty string if it is not."""
        needs = awaited_class(task)
        if needs is None or any(
            accepts_work(executor) and satisfies(executor, needs, self._min_isolation)
            for executor in self._executors.all()
        ):
            return ""  # the usual case, which must not read the store
        reason = explain_unschedulable(needs, self._list_known_executors(), self._min_isolation)
        return reason if reason and needs not in self._forecast({needs}) else ""

    def explain_batch(self, batch: Batch) -> str:
        """Return why the batch's first queued task or its reduce task is unschedulable, if it is."""
        if batch.done is not None or batch.cancel_requested_at is not None:
            return ""
        if batch.reduce_task:
            tasks = list(self._store.get([batch.reduce_task]).values())
        else:
            tasks = self._store.batch_tasks(batch.id, _QUEUED_STATUSES, limit=1)
        return self.explain_task(tasks[0]) if tasks else ""

    def _list_known_executors(self) -> list[Executor]:
        """Return the executors that are here or may come back.

        The list is empty until an online executor has reported since the last outage. Before that, the
        records may be out of date: people restart a server after they have installed a language.
        """
        self._executors.refresh_if_stale()
        executors = self._executors.all()
        up_since = self._sessions.up_since
        last_report = self._sessions.last_report
        if not any(accepts_work(e) and last_report(e) >= up_since for e in executors):
            return []
        cutoff = self._store.now() - self._policy.unsendable_after
        return [e for e in executors if max(last_report(e), up_since) > cutoff]


def wait_while_schedulable(watch: Watch, explain: Callable[[], str]) -> bool:
    """Wait for a change. Return False if the long poll has timed out or ``explain`` has a reason."""
    if not explain():
        return watch.wait(RECHECK_SECONDS)
    return watch.wait(CONFIRM_SECONDS) and not explain()

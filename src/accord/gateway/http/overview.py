"""A snapshot of the cluster for the website's home page."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from accord.core.lifecycle.status import Status, TaskQuery
from accord.core.scheduling.activity import Activity
from accord.core.scheduling.executor import Executor
from accord.ports.judicator import Judicator, JudicatorStatus


class ClusterOverview(msgspec.Struct, frozen=True, kw_only=True):
    """Activity, nodes and queue length at one moment."""

    activity: Activity
    executors: Sequence[Executor]
    judicators: Sequence[JudicatorStatus]
    pending_count: int
    """The number of tasks that are pending or retrying."""


def fetch_overview(judicator: Judicator) -> ClusterOverview:
    queue = judicator.search(TaskQuery(status=(Status.PENDING, Status.RETRYING), limit=1))
    return ClusterOverview(
        activity=judicator.activity(True),
        executors=judicator.executors(),
        judicators=judicator.judicators(),
        pending_count=queue.total,
    )

"""The whole cluster at one moment, for the first page of the website."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from accord.core.lifecycle.status import Query, Status
from accord.core.scheduling.activity import Activity
from accord.core.scheduling.executor import Executor
from accord.ports.judicator import Judicator, Pong


class Glance(msgspec.Struct, frozen=True, kw_only=True):
    """The whole at one moment."""

    activity: Activity
    executors: Sequence[Executor]
    judicators: Sequence[Pong]
    all_waiting: int


def glance(judicator: Judicator) -> Glance:
    """Ask a judicator for the whole."""
    queue = judicator.search(Query(status=(Status.PENDING, Status.RETRYING), limit=1))
    return Glance(
        activity=judicator.activity(True),
        executors=judicator.executors(),
        judicators=judicator.judicators(),
        all_waiting=queue.total,
    )

"""Submits the tasks of concurrent HTTP requests to the judicator (the scheduler) in one call.

Tasks that arrive together are also stored, assigned and reported together, which costs the
judicator much less than one by one. A task is delayed to collect a group only while many requests
are already waiting for results. The delay is then small compared with the time that it would queue
anyway.
"""

from __future__ import annotations

import threading
from concurrent.futures import Future

from accord.core.model.errors import AccordError, StorageFull, Unavailable
from accord.core.model.ids import UserName
from accord.core.model.task import NewTask, Task
from accord.ports.clock import Clock
from accord.ports.judicator import TaskCalls

MIN_WAITING_REQUESTS = 8
"""Tasks are grouped only while at least this many requests wait. With fewer, a task is sent at once."""
DELAY_PER_WAITING_REQUEST_SECONDS = 0.0005
MAX_DELAY_SECONDS = 0.025
MAX_GROUP_TASKS = 32


class GroupedAdds:
    """Adds the tasks of concurrent requests in one judicator call.

    Thread-safe. The tasks must have idempotency keys, because they may be sent twice.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._open: dict[UserName, tuple[list[NewTask], Future[list[Task]]]] = {}

    def add(self, judicator: TaskCalls, new_task: NewTask, waiting_requests: int) -> Task:
        """Add one task through the judicator, possibly together with those of other requests.

        No task fails because of another in its group.
        """
        if waiting_requests < MIN_WAITING_REQUESTS:
            return judicator.add([new_task])[0]
        with self._lock:
            group, stored = self._open.setdefault(new_task.user, ([], Future()))
            index = len(group)
            group.append(new_task)
            if len(group) == MAX_GROUP_TASKS:
                del self._open[new_task.user]
        if index == 0:
            delay = min(MAX_DELAY_SECONDS, waiting_requests * DELAY_PER_WAITING_REQUEST_SECONDS)
            self._clock.wait_event(threading.Event(), delay)
            with self._lock:
                if len(group) < MAX_GROUP_TASKS:
                    del self._open[new_task.user]
            try:
                stored.set_result(judicator.add(group))
            except Exception as error:  # noqa: BLE001  # each request gets it from the future
                stored.set_exception(error)
        try:
            return stored.result()[index]
        except AccordError as error:
            is_outage = isinstance(error, Unavailable) and not isinstance(error, StorageFull)
            if is_outage or len(group) == 1:
                raise
        return judicator.add([new_task])[0]

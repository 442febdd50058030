"""Access to the state of a job table whose threads are running."""

from collections.abc import Iterator
from contextlib import contextmanager

from accord.executor.job_table import JobTable
from accord.executor.jobs.state import JobState


@contextmanager
def locked_state(table: JobTable) -> Iterator[JobState]:
    with table._lock:
        yield table._state

"""Which results have their output files uploaded now. ``uploads`` sends the files."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable

from accord.executor.job import Job
from accord.executor.jobs.state import JobState
from accord.executor.link import (
    MAX_CONCURRENT_CALLS,
)
from accord.ports.clock import Clock

LARGE_FILE_BYTES = 256 << 10
MAX_LARGE_UPLOADS = 3
"""If a result's files average over ``LARGE_FILE_BYTES``, this many such results are uploaded at once, and
this many files of each. That fills the link, and leaves room for small results to pass them.
"""

StartUpload = Callable[[Job, threading.Event, int], None]
"""Starts a job's upload in a thread, given the event that stops it and how many files to send at once."""


class UploadQueue:
    """Starts uploads, oldest first and several at a time. Not thread-safe."""

    def __init__(self, jobs: JobState, clock: Clock) -> None:
        self._jobs = jobs
        self._clock = clock
        self._active: dict[Job, threading.Event] = {}
        """The jobs being uploaded, each with the event that stops it."""

    @property
    def is_uploading(self) -> bool:
        return bool(self._active)

    def stop_unwanted(self) -> None:
        """Stop the uploads of cancelled jobs, or all uploads if the table is closed."""
        for job, stop in self._active.items():
            if job.is_cancelled or self._jobs.closed:
                stop.set()

    def start_due(self, start: StartUpload) -> float | None:
        """Return the seconds until a postponed upload is due, or None if there is none."""
        now = self._clock.monotonic()
        delays = []
        counts = Counter(map(_count_parallel_uploads, self._active))
        for job in [*self._jobs.outgoing.values()]:
            if not job.needs_upload or job in self._active:
                continue
            limit = _count_parallel_uploads(job)
            if job.upload_at > now and not job.is_cancelled:
                delays.append(job.upload_at - now)
            elif counts[limit] < limit or job.is_cancelled:
                counts[limit] += 1
                stop = threading.Event()
                start(job, stop, limit)
                self._active[job] = stop
        return min(delays, default=None)

    def release_result(self, job: Job) -> bool:
        """Let an uploaded result be reported. Return False instead if its job was cancelled."""
        if job.is_cancelled:
            return False
        job.uploaded_at = self._clock.monotonic()
        job.transfer_timer.stop(job.uploaded_at)
        self._jobs.report_now()
        return True

    def end(self, job: Job) -> None:
        del self._active[job]
        self._jobs.wake.uploader()


def _count_parallel_uploads(job: Job) -> int:
    """Return how many results like this job's are uploaded at once, and how many files of each."""
    entry = job.spooled
    is_large = entry is not None and entry.blob_bytes > LARGE_FILE_BYTES * len(entry.blob_files)
    return MAX_LARGE_UPLOADS if is_large else MAX_CONCURRENT_CALLS

"""Uploads the output files of spooled results. A result is reported once the judicator has all its files.

``Uploader`` runs the uploads that the job table starts. ``BlobSender`` sends small files together, and a
large one in chunks, which it resumes after an interruption.
"""

from __future__ import annotations

import operator
import os
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import IO

from msgspec.structs import replace

from accord.core.cluster.node_identity import EXECUTOR
from accord.core.model.backoff import Backoff
from accord.core.model.blob_groups import group_small_blobs, is_small
from accord.core.model.errors import (
    AccordError,
    Corrupt,
    Invalid,
    NoResponse,
    NotFound,
    StorageFull,
    TooLarge,
    Unavailable,
)
from accord.core.model.ids import Digest
from accord.core.model.result import EMPTY_CONTENT, Content, ErrorClass, Failure, inline_content
from accord.executor.job import Job
from accord.executor.job_table import JobTable
from accord.executor.link import (
    MAX_CHUNK_BYTES,
    MAX_CONCURRENT_CALLS,
    TransferWindow,
    run_ahead,
    run_concurrently,
)
from accord.executor.run.failures import internal_failure
from accord.executor.spool import Spool
from accord.executor.stopping import Stopped
from accord.ports.clock import Clock, IdGenerator
from accord.ports.reports import BlobCalls, FinishedReplica
from accord.system import logs
from accord.system.clock import call_in_thread

REFUSED_RETRY_SECONDS = 2.0
NO_SPACE_TIMEOUT_SECONDS = 45.0
"""How long a result may wait for room in the store before it is dropped.

It cannot wait forever, because its own files may be what fills the disk. The timeout leaves the
judicator time to delete unused files.
"""
_DAMAGED_MESSAGE = "A stored output was damaged on the disk of the executor."

_log = logs.get_logger("executor.uploads")


class BlobSender:
    """Uploads files as blobs, at the pace of the link. Thread-safe."""

    def __init__(self, judicator: BlobCalls, clock: Clock, ids: IdGenerator) -> None:
        self._judicator = judicator
        self._clock = clock
        self._ids = ids
        self._window = TransferWindow(clock)
        self._permits = threading.Semaphore(MAX_CONCURRENT_CALLS)

    def send(self, file: IO[bytes], stop: threading.Event) -> Content:
        """Upload a file and return its digest and size. After an outage, continue where it was interrupted.

        Raises Stopped if ``stop`` is set, OSError if the file cannot be read, or the error with which
        the judicator refuses it, such as StorageFull.
        """
        backoff = Backoff(self._ids.jitter)
        refusals: list[AccordError] = []
        size = file.seek(0, os.SEEK_END)
        file_lock = threading.Lock()  # threads of a lost attempt may still read during the next

        def read(offset: int, length: int) -> bytes:
            with file_lock:
                file.seek(offset)
                return file.read(length)

        with self._permits:
            while (blob := self._try_send(read, size, stop, refusals)) is None:
                self._clock.wait_event(stop, backoff.next())
                if refusals:
                    raise refusals[0]
        return Content(digest=blob[0], size=blob[1])

    def send_files(
        self, files: Mapping[Digest, Path], stop: threading.Event, parallel_calls: int
    ) -> None:
        """Upload files, given by their digests. Raises Corrupt if one has another, and like ``send``."""
        blobs = [Content(digest=digest, size=path.stat().st_size) for digest, path in files.items()]
        uploads = [
            *(partial(self._send_group, group, files, stop) for group in group_small_blobs(blobs)),
            *(partial(self._send_file, blob, files, stop) for blob in blobs if not is_small(blob)),
        ]
        run_concurrently(operator.call, uploads, parallel_calls)

    def _send_file(
        self, blob: Content, files: Mapping[Digest, Path], stop: threading.Event
    ) -> None:
        with files[blob.digest].open("rb") as file:
            if self.send(file, stop) != blob:
                raise Corrupt(_DAMAGED_MESSAGE)

    def _send_group(
        self, group: Sequence[Content], files: Mapping[Digest, Path], stop: threading.Event
    ) -> None:
        """Upload small files, as many in each call as the link allows."""

        def read(blob: Content) -> bytes:
            data = files[blob.digest].read_bytes()
            if inline_content(data).digest != blob.digest:
                raise Corrupt(_DAMAGED_MESSAGE)
            return data

        def send_first(blobs: Sequence[Content]) -> int:
            with self._window.reserve_whole([blob.size for blob in blobs]) as count:
                if count:
                    self._judicator.put_blobs([*map(read, blobs[:count])])
            return count

        while group:
            count = self._retry(partial(send_first, group), stop, is_pinned=False)
            if not count:
                self._send_file(group[0], files, stop)
            group = group[count or 1 :]

    def _try_send(
        self,
        read: Callable[[int, int], bytes],
        size: int,
        stop: threading.Event,
        refusals: list[AccordError],
    ) -> tuple[Digest, int] | None:
        """Return None if the part that was already sent is lost.

        A judicator without room discards the upload, so the other chunks in flight find it lost too.
        Its reason is added to ``refusals``.
        """
        upload = f"{EXECUTOR}/{self._ids.random_string()}"

        def write_chunk(offset: int, end: int) -> int:
            with self._window.reserve(end - offset) as allowed:
                chunk = read(offset, allowed)
                if offset < end and not chunk:
                    raise OSError("the file has shrunk")
                self._judicator.write_blob(upload, offset, chunk)
            return len(chunk)

        def write_range(offset: int) -> None:
            end = min(offset + MAX_CHUNK_BYTES, size)
            try:
                while offset < end:
                    offset += self._retry(partial(write_chunk, offset, end), stop)
            except StorageFull as error:
                refusals.append(error)
                raise

        try:
            # The first chunk goes alone, because it selects the judicator for the others.
            first_size = self._retry(partial(write_chunk, 0, size), stop)
            writes = [partial(write_range, at) for at in range(first_size, size, MAX_CHUNK_BYTES)]
            list(run_ahead(writes, stop))
            return self._retry(partial(self._judicator.commit_blob, upload), stop)
        except (Invalid, NotFound, _JudicatorGone) as error:
            extra = {"action": "upload_restarted", "reason": str(error)}
            _log.warning("The judicator has lost an upload; it starts again", extra=extra)
            return None

    def _retry[T](
        self, call: Callable[[], T], stop: threading.Event, *, is_pinned: bool = True
    ) -> T:
        """Repeat a call of an upload until it succeeds.

        If the call ``is_pinned``, only the judicator that has the first chunk can take it. If that one
        stays unreachable while another one answers, raise _JudicatorGone.
        """
        backoff = Backoff(self._ids.jitter)
        failures = 0
        has_alternative = False
        while not stop.is_set():
            try:
                return call()
            except StorageFull:
                raise
            except Unavailable as error:
                extra = {"action": "upload_retry", "reason": error.message}
                _log.warning("An upload was interrupted and will be resumed", extra=extra)
                is_unreachable = is_pinned and isinstance(error, NoResponse)
                if is_unreachable and has_alternative:
                    raise _JudicatorGone(error.message) from error
                failures += 1
                has_alternative = is_unreachable and failures > 1 and self._can_reach_any()
                self._clock.wait_event(stop, backoff.next())
        raise Stopped

    def _can_reach_any(self) -> bool:
        try:
            self._judicator.blob_size(EMPTY_CONTENT.digest)
        except AccordError as error:  # a refusal is an answer too
            return not isinstance(error, Unavailable)
        return True


class _JudicatorGone(Exception):
    """The judicator that has the first part of an upload cannot be reached, but another can."""


class Uploader:
    """Uploads the blobs of spooled results, oldest first. Its thread calls ``run``."""

    def __init__(self, sender: BlobSender, jobs: JobTable, spool: Spool, clock: Clock) -> None:
        self._sender = sender
        self._jobs = jobs
        self._spool = spool
        self._clock = clock

    def run(self) -> None:
        """Start a thread for each upload that is due. Return when the table is closed and all have ended."""
        self._jobs.dispatch_uploads(self._start_upload)

    def _start_upload(self, job: Job, stop: threading.Event, parallel_files: int) -> None:
        call_in_thread(partial(self._run_upload, job, stop, parallel_files), "upload")

    def _run_upload(self, job: Job, stop: threading.Event, parallel_files: int) -> None:
        try:
            self._upload(job, stop, parallel_files)
        except Exception as error:  # noqa: BLE001 - top-level handler of the upload's thread
            _log.warning(
                "An output upload failed and will be retried",
                extra={"action": "upload_retry", "task": job.task_id, "reason": str(error)},
                exc_info=not isinstance(error, AccordError),
            )
            job.upload_at = self._clock.monotonic() + REFUSED_RETRY_SECONDS
        self._jobs.end_upload(job)

    def _upload(self, job: Job, stop: threading.Event, parallel_files: int) -> None:
        names = job.spooled.blob_files if job.spooled and not job.is_cancelled else {}
        files = {digest: self._spool.file_path(job.key, name) for digest, name in names.items()}

        try:
            self._sender.send_files(files, stop, parallel_files)
        except Stopped:
            return  # the next pass reports a cancelled job, and a closed table leaves it in the spool
        except (Corrupt, OSError) as error:
            self._fail_damaged_result(job, error)
        except (StorageFull, TooLarge) as error:
            self._postpone_or_drop(job, error)
        else:
            self._release_result(job)

    def _release_result(self, job: Job) -> None:
        if not self._jobs.release_result(job):
            self._replace_result(job, replace(job.ended_unstarted(killed=True), started=True))

    def _postpone_or_drop(self, job: Job, error: AccordError) -> None:
        """Postpone a result that the store has no room for, or drop it after a timeout.

        Other results go first, since they may be smaller.
        """
        now = self._clock.monotonic()
        if job.no_space_since is None:
            job.no_space_since = now
        job.upload_at = now + REFUSED_RETRY_SECONDS
        if isinstance(error, TooLarge) or now - job.no_space_since >= NO_SPACE_TIMEOUT_SECONDS:
            _log.warning(
                "The store has no room for an output; its replica fails",
                extra={"action": "result_dropped", "task": job.task_id, "reason": error.message},
            )
            message = f"The output could not be stored. {error.message}"
            failure = Failure(error_class=ErrorClass.NO_SPACE, message=message, started=True)
            self._replace_result(job, job.failed_with(failure))

    def _fail_damaged_result(self, job: Job, error: Exception) -> None:
        _log.error(
            "A spooled output is damaged; its replica will run again",
            extra={"action": "spool_damaged", "task": job.task_id, "reason": str(error)},
        )
        message = "The executor's disk damaged the result before it was stored."
        self._replace_result(job, job.failed_with(internal_failure(message)))

    def _replace_result(self, job: Job, finished: FinishedReplica) -> None:
        self._spool.remove(job.key)
        self._jobs.replace_result(job, finished)

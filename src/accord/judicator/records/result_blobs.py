"""Give a task's user access to the blobs of its results, and charge them to the user's quota."""

from __future__ import annotations

import threading

from cachetools import LRUCache

from accord.core.grading.autograder import has_autograder
from accord.core.grading.redaction import redact_without_cases
from accord.core.model.ids import Digest, TaskId
from accord.core.model.result import Content
from accord.core.model.task import Task
from accord.core.model.user import name_hidden_account
from accord.core.model.volunteers import confirmed_part
from accord.judicator.records.storage_quota import StorageQuota
from accord.ports.blobs import BlobStore

_MAX_REMEMBERED_GRANTS = 50_000


class ResultBlobs:
    """Thread-safe.

    Each grant is a write, and a result may have thousands. So the report's handler makes them for the
    change that it expects, and the loop only makes those that it has missed.
    """

    def __init__(self, blobs: BlobStore, storage: StorageQuota) -> None:
        self._blobs = blobs
        self._storage = storage
        self._lock = threading.Lock()
        self._granted: LRUCache[tuple[TaskId, Digest], None] = LRUCache(_MAX_REMEMBERED_GRANTS)

    def grant(self, before: Task, after: Task) -> None:
        """Grant the blobs that a change of a task makes available. Durable on return."""
        if not has_result_blobs(after):
            return
        holder = name_hidden_account(after.user) if has_autograder(after.spec) else after.user
        with self._lock:
            blobs = [
                content
                for content in dict.fromkeys(_find_new_blobs(before, after))
                if (after.id, content.digest) not in self._granted
            ]
        if not blobs:
            return

        self._blobs.allow_all([content.digest for content in blobs], holder)
        with self._lock:
            for content in blobs:
                self._storage.record_result(after.user, content.digest, content.size)
                self._granted[after.id, content.digest] = None


def has_result_blobs(task: Task) -> bool:
    return any(c.inline is None for r in task.replicas if r.result for c in r.result.contents())


def _find_new_blobs(before: Task, after: Task) -> list[Content]:
    """Return the blobs of new results, except those of hidden test cases.

    Those from a volunteer's untrusted machine count only once another machine has confirmed them.
    """
    # A submission can fill the output files of an autograder, so they count toward the submitter's
    # quota. But the submitter may not read them.
    charged = after if has_autograder(after.spec) else redact_without_cases(after)
    blobs: list[Content] = []
    for replica in charged.replicas:
        if replica.volunteer:
            is_new = before.canonical is None and replica.number == after.canonical
            replica = confirmed_part(after, replica) if is_new else replica
        else:
            is_new = not ((previous := before.replica(replica.number)) and previous.result)
        if replica.result and is_new:
            blobs += (content for content in replica.result.contents() if content.inline is None)
    return blobs

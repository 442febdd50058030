"""A task. ``Spec`` and its parts are the one description of what a submitter asks for: the API's
documents, the wire and the stores have the same fields by the same names. What a task came to is
beside it in ``Task``, one document that holds its replicas and is only replaced whole.

A field that is added here needs a default, which never changes: documents leave out what is as usual. Its
docstring is what the API's schema and the reference say of it.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping

import msgspec

from accord.core.model.ids import BatchId, Digest, ExecutorName, TaskId, UserName
from accord.core.model.replica import Judging, Replica, Stage
from accord.core.model.result import Content
from accord.core.model.spec import Labels, Name, Priority, Spec

NEVER = 1e18
"""A time that does not come: the transition time of a task that waits for nothing."""

INLINE_STREAM = 8 * 1024
"""A stream up to this many bytes lies in the document; a longer one is a blob."""
INLINE_DOCUMENT = 128 * 1024
"""All inline bytes of one document together; beyond it the largest become blobs."""


Scalar = str | int | float | bool
"""A value of a batch's parameter."""


class ErrorMask(enum.IntFlag):
    """Why a task has no result. The values up to 32 are BOINC's."""

    COULDNT_SEND = 1
    TOO_MANY_ERRORS = 2
    TOO_MANY_SUCCESSES = 4
    TOO_MANY_REPLICAS = 8
    CANCELLED = 16
    NO_CANONICAL = 32
    """Assimilation was due without a result and without another reason (A2)."""
    TOO_MANY_LOST = 64
    DEADLINE = 128
    BAD_INPUT = 256
    DEPENDENCY = 512
    """A task or batch for which it waited did not succeed."""


class End(msgspec.Struct, frozen=True, kw_only=True):
    """The end of a task or batch, as those learn of it that wait for it."""

    id: str
    failed: str = ""
    """What became of it, such as run_failed; empty if it succeeded."""
    files: Mapping[str, Content] = {}
    """The files that it kept."""


class Task(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One document. Every change is a compare-and-set on ``version``; times are store time."""

    id: TaskId
    user: UserName
    spec: Spec
    add_time: float
    name: str = ""
    batch: BatchId | None = None
    """The batch that it was made for."""
    parameters: Mapping[str, Scalar] = {}
    """The values with which its batch's template was filled."""
    finishes: BatchId | None = None
    """The batch whose finishing task it is; it is not one of that batch's own."""
    retried_by: TaskId | None = None
    """The task that took its place in its batch. This one does not count there any more."""
    replayed_by: TaskId | None = None
    """The task by which it was tried once more after its end, where it was a dead letter."""
    labels: Mapping[str, str] = {}
    priority: int = 0
    key: str | None = None
    """Idempotency key, unique per user."""
    retry_of: TaskId | None = None
    version: int = 1
    start_time: float | None = None
    done_time: float | None = None
    error_mask: int = 0
    canonical: int | None = None
    """The number of the replica whose result is the task's result."""
    need_validate: bool = False
    assimilate_state: Stage = Stage.INIT
    file_delete_state: Stage = Stage.INIT
    transition_time: float = 0.0
    cancel_requested_at: float | None = None
    target_replicas: int = 1
    """Grows where results disagree (V6)."""
    quorum: int | None = None
    """The quorum that holds now, where it is not the policy's (S3); see ``quorum_of``."""
    hr_class: str = ""
    """The platform that it is committed to, where its replicas must be of one (S1, T8)."""
    barred: tuple[ExecutorName, ...] = ()
    """Executors that it must not be sent to: of an audit, those that have answered already."""
    disputed_by: TaskId | None = None
    """The audit whose answers say that its result is wrong."""
    judged_by: ExecutorName | None = None
    """The executor whose judging run told which results agree, where the result was chosen by that."""
    judging: Judging | None = None
    """The judging run that validation waits for, or whose answer it goes by."""
    ended: tuple[End, ...] = ()
    """The ends of the dependencies that have ended."""
    awaited: bool = False
    """True if other tasks wait for its end and were not told of it yet."""
    replicas: tuple[Replica, ...] = ()

    def replica(self, number: int) -> Replica | None:
        """Return the replica of that number, or None."""
        for replica in self.replicas:
            if replica.number == number:
                return replica
        return None


class NewTask(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A task as a judicator is asked to add it: all that the submitter decides."""

    user: UserName
    spec: Spec
    name: Name = ""
    labels: Labels = {}
    priority: Priority = 0
    key: str | None = None
    retry_of: TaskId | None = None


def quorum_of(task: Task) -> int:
    """Return how many results must be there before one can be the task's."""
    return task.spec.redundancy.min_quorum if task.quorum is None else task.quorum


def inputs(task: Task) -> tuple[Content, ...]:
    """Return the contents of its description, and the files of its dependencies."""
    if not task.ended:
        return task.spec.contents
    return (*task.spec.contents, *(c for end in task.ended for c in end.files.values()))


def blobs(task: Task) -> frozenset[Digest]:
    """Return the digests of the blobs that must not be swept while this task stands: of all files that
    are not deleted (D1).
    """
    found = [] if task.file_delete_state is Stage.DONE else [*inputs(task)]
    for replica in task.replicas:
        if replica.result and replica.file_delete_state is not Stage.DONE:
            found += replica.result.contents()
    return frozenset([c.digest for c in found if c.inline is None])

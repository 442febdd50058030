"""The task document: a submitter's ``Spec`` together with the task's state and its replicas.

The API, the wire and the stores use the same field names. A document is always replaced as a whole.

A new field needs a default that never changes, because documents omit default values. Field docstrings
appear in the API schema and the reference.

Rule numbers such as A2 refer to docs/reference/redundancy.md.
"""

from __future__ import annotations

import enum
from collections import defaultdict
from collections.abc import Iterable, Mapping

import msgspec

from accord.core.model.ids import BatchId, Digest, ExecutorName, TaskId, UserName
from accord.core.model.replica import ComparisonRun, Replica, Stage
from accord.core.model.result import Content
from accord.core.model.spec import Labels, Name, Priority, Spec, contents_in

NEVER = 1e18
"""The value of ``Task.transition_time``, the time of the task's next check, if no check is needed."""

MAX_INLINE_STREAM_BYTES = 8 * 1024
"""An output stream longer than this is stored as a blob instead of in the document."""
MAX_INLINE_TOTAL_BYTES = 128 * 1024
"""The limit on all inline contents of one document. Above it, the largest become blobs."""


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
    """The task was marked as finished with neither a result nor an error, so its document is
    corrupt (rule A2).
    """
    TOO_MANY_LOST = 64
    DEADLINE = 128
    BAD_INPUT = 256
    DEPENDENCY = 512
    """A task or batch that this task depends on did not succeed."""
    KILLS_EXECUTORS = 1024


class SharedFiles(msgspec.Struct, frozen=True, kw_only=True):
    """Names a list of a dependency's output files, which is stored once for all dependents."""

    key: str
    entry_bytes: int
    """The size of the list's entries, by ``dependencies.count_entry_bytes``."""


class DependencyOutcome(msgspec.Struct, frozen=True, kw_only=True):
    """How a task or batch ended, as recorded in the tasks that depend on it."""

    id: str
    failed: str = ""
    """The dependency's status or verdict, such as "time limit"; empty if it succeeded."""
    files: Mapping[str, Content] = {}
    """The dependency's output files, unless they are in ``shared_files``."""
    shared_files: SharedFiles | None = None


class ExplicitFields(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The fields that a request gave itself, among those whose defaults depend on other fields.

    The spec has their values. A retry with changes derives the others again.
    """

    paths: tuple[str, ...] = ()
    """Paths in the short form of the request, such as ``limits.wall``."""
    case_limits: Mapping[str, bytes] = {}
    """For each limit, a little-endian bitmap of the test cases that gave it."""


def to_case_bitmaps(names_by_case: Iterable[Iterable[str]]) -> dict[str, bytes]:
    """Return ``ExplicitFields.case_limits``, given the names of the limits that each test case gave."""
    masks: defaultdict[str, int] = defaultdict(int)
    for index, names in enumerate(names_by_case):
        for name in names:
            masks[name] |= 1 << index
    return {
        name: mask.to_bytes(mask.bit_length() // 8 + 1, "little")
        for name, mask in sorted(masks.items())
    }


class Task(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A stored task. Every change is a compare-and-swap on ``version``. Times are by the store's clock."""

    id: TaskId
    user: UserName
    spec: Spec
    add_time: float
    name: str = ""
    batch: BatchId | None = None
    """The batch that this task belongs to."""
    parameters: Mapping[str, Scalar] = {}
    """The parameter values that were substituted into the batch's template to create this task."""
    reduces: BatchId | None = None
    """The batch whose results this task combines, as its reduce task. A reduce task is not a member
    of that batch.
    """
    retried_by: TaskId | None = None
    """The task that replaced this task in its batch. The batch no longer counts this one."""
    replayed_by: TaskId | None = None
    """The task that resubmitted this failed one, which removes this one from the list of unresolved
    failures (dead letters).
    """
    labels: Mapping[str, str] = {}
    priority: int = 0
    key: str | None = None
    """The idempotency key, which is unique per user."""
    retry_of: TaskId | None = None
    explicit: ExplicitFields | None = None
    """Which fields its request gave, if that is known."""
    edited: tuple[str, ...] = ()
    """The fields that this retry, or one that it repeats, has changed."""
    courses: tuple[str, ...] = ()
    """The courses whose hidden test cases the task has, although it is not a submission to them."""
    audited_user: UserName | None = None
    """For an audit: the user of the task that it repeats."""
    pool: str = ""
    """The pool whose executors get the task's next runs, or empty for the shared executors. Only the
    scheduler sets it, by ``PoolAssignments.find_task_pool``.
    """
    version: int = 1
    start_time: float | None = None
    done_time: float | None = None
    error_mask: int = 0
    canonical: int | None = None
    """The number of the replica whose result is the task's result."""
    need_validate: bool = False
    assimilate_state: Stage = Stage.INIT
    file_delete_state: Stage = Stage.INIT
    """DONE if the task's inputs are gone. Only releases up to 0.7 deleted them before the task."""
    transition_time: float = 0.0
    cancel_requested_at: float | None = None
    target_replicas: int = 1
    """The number of replicas that the task should have. It increases when results disagree (rule V6)."""
    quorum: int | None = None
    """The number of results needed, if it differs from the spec's. It is 1 while a trusted
    executor's result would be enough (rule S3).
    """
    hr_class: str = ""
    """The homogeneous redundancy class: the OS or CPU type that all this task's replicas must run
    on (rules S1, T8).
    """
    excluded_executors: tuple[ExecutorName, ...] = ()
    """Executors that this task must not be sent to. An audit excludes the executors that have already run
    it.
    """
    disputed_by: TaskId | None = None
    """The audit whose result contradicts this task's."""
    compared_by: ExecutorName | None = None
    """The executor that ran ``comparison``, if that run decided which result is accepted."""
    comparison: ComparisonRun | None = None
    """The extra run that compares the replicas' results in a sandbox, if one is needed."""
    dependency_outcomes: tuple[DependencyOutcome, ...] = ()
    """The outcomes of the dependencies that are done."""
    has_dependents: bool = False
    """True if this task has dependents that have not yet been notified that it is done."""
    is_source_deleted: bool = False
    """True for a submission whose large source files are gone. Only releases up to 0.2 deleted them."""
    replicas: tuple[Replica, ...] = ()

    def replica(self, number: int) -> Replica | None:
        """Return the replica of that number, or None."""
        for replica in self.replicas:
            if replica.number == number:
                return replica
        return None


class NewTask(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A request to add a task: the fields that the submitter chooses."""

    user: UserName
    spec: Spec
    name: Name = ""
    labels: Labels = {}
    priority: Priority = 0
    key: str | None = None
    retry_of: TaskId | None = None
    explicit: ExplicitFields | None = None
    edited: tuple[str, ...] = ()
    courses: tuple[str, ...] = ()
    """The courses for which the user, who teaches them, runs the task."""


def copy_for_retry(task: Task) -> NewTask:
    """Return a new task with the content of an earlier one, but without its idempotency key."""
    fields = {name: getattr(task, name) for name in NewTask.__struct_fields__}
    return msgspec.structs.replace(NewTask(**fields), key=None, retry_of=task.id)


def quorum_of(task: Task) -> int:
    """Return how many results are needed before one can be accepted as the task's result."""
    return task.spec.redundancy.min_quorum if task.quorum is None else task.quorum


def input_contents(task: Task) -> tuple[Content, ...]:
    """Return the contents in the task's spec, and the files that it has copied from its dependencies."""
    if not task.dependency_outcomes:
        return task.spec.contents
    return (
        *task.spec.contents,
        *(file for outcome in task.dependency_outcomes for file in outcome.files.values()),
    )


def referenced_blobs(task: Task) -> frozenset[Digest]:
    """Return the blobs that must not be garbage-collected while the task exists: all its undeleted
    files (rule D1).
    """
    problem = task.spec.problem
    if task.file_delete_state is not Stage.DONE:
        contents = [*input_contents(task)]
    elif problem and problem.assignment and not (problem.is_test_run or task.is_source_deleted):
        contents = [content for _, content in contents_in(task.spec.source)]  # for rejudging
    else:
        contents = []
    if problem and problem.assignment and problem.autograder_metadata:
        # Rejudging needs the metadata. The autograder's output is kept too, because a teacher may
        # publish hidden results at the end of the term.
        contents.append(problem.autograder_metadata)
        for replica in task.replicas:
            contents += replica.result.contents() if replica.result else ()
    for replica in task.replicas:
        if replica.result and replica.file_delete_state is not Stage.DONE:
            contents += replica.result.contents()
    return frozenset([content.digest for content in contents if content.inline is None])

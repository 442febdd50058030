"""The types of the client's arguments. Tests keep their keys equal to those of the HTTP API.

Type checkers check the names and types. At run time the server does, and the client raises Invalid.
"""

import os
from collections.abc import Iterable, Mapping
from typing import Literal, Required, TypedDict

from accord.client.model import StatusOrVerdict

UploadRef = Mapping[str, str]
"""The return value of ``Client.upload``, accepted in place of content."""
Content = str | bytes | os.PathLike[str] | UploadRef
"""A file's content: text, bytes, a ``Path`` to read it from, or an upload."""
Source = Content | Mapping[str, Content]
"""One file's content, or several files by path."""
JsonObject = Mapping[str, object]
"""An object of the HTTP API, such as a test case. Any mapping will do, such as a data set's row."""
ExecutorAction = Literal["drain", "quarantine", "release", "forget"]
Argument = str | os.PathLike[str]
EnvValue = str | Mapping[str, str]
"""An environment variable's value. ``{"secret": value}`` is masked in responses."""
Step = str | Iterable[Argument] | JsonObject
"""A bash script, a program with its arguments, or the API's object with ``command``, ``limits`` and so on."""
Time = str | float
"""ISO 8601, or seconds since the epoch."""


class Limits(TypedDict, total=False):
    """The resource limits of a step. Omitted limits have their defaults."""

    wall: float
    """Elapsed time, in seconds."""
    cpu: float
    """CPU time of all processes together, in seconds."""
    memory: int
    """Memory of all processes together, in bytes."""
    processes: int
    """The number of concurrent processes and threads."""
    output: int
    """Bytes of stdout and stderr together."""
    file: int
    """The largest file that the program can write, in bytes."""
    disk: int
    """Bytes in the working directory and /tmp together."""
    open_files: int
    """Open file descriptors of one process."""


class Requirements(TypedDict, total=False):
    """What an executor must have to run a task."""

    tags: Iterable[str]
    cpus: int
    memory: int
    """The machine's minimum memory, in bytes."""
    isolation: str
    """The minimum isolation level."""
    language_version: str
    """A prefix of the version, such as 3.11, or a toolchain's name or digest."""
    allow_single_user: bool


class Redundancy(TypedDict, total=False):
    """How many replicas run, and how their results are compared."""

    min_quorum: int
    """The number of results that are compared. More than half must agree."""
    target_replicas: int
    max_error_replicas: int
    max_total_replicas: int
    max_success_replicas: int
    max_lost_replicas: int
    delay_bound: float | None
    """Seconds from sending a replica until its result is due."""
    distinct: str
    """What must differ between replicas: executor, owner or none."""
    comparator: str | JsonObject
    """The rule by which two results agree, such as ``lines``."""
    homogeneous: str
    """What the machines of all replicas must share: none, os or os+cpu."""
    adaptive: bool


class _EditableOptions(TypedDict, total=False):
    stdin: Content | None
    args: Iterable[Argument] | None
    """Arguments that follow the command."""
    env: Mapping[str, EnvValue] | None
    """Environment variables. Only the program sees a value of ``{"secret": value}``."""
    limits: Limits | None
    """The limits of the execute step."""
    umask: str | int | None
    live: bool | None
    """Flush output after each line."""
    network: bool | None
    deadline: float | None
    """The task fails unless it is done within this many seconds of submission."""
    priority: int | None
    """From -100 to 100. Only administrators can ask for more than 0."""
    retry: Mapping[str, int | JsonObject] | None
    """A number of retries or a retry rule, by failure class, failure code or ``exit:N``."""
    check: JsonObject | Iterable[JsonObject] | None
    """Checks of the output's format, such as ``{"type": "json"}``."""
    expected: Content | JsonObject | None
    """The expected output, or how it is compared, such as ``{"type": "tokens", "text": "42"}``."""
    cases: Iterable[JsonObject] | UploadRef | None
    """Test cases, such as ``[{"stdin": "1 2", "expected": "3", "points": 10}]``."""
    stop_at_failure: bool | None
    """Skip the remaining test cases after the first failure."""


class TaskChanges(_EditableOptions, total=False):
    """The fields that a retry can change."""

    source: Content | JsonObject | None
    """One file's content, or ``{"files": {path: content}}``."""


class TaskOptions(_EditableOptions, total=False):
    """The fields of a task, apart from its source. None is the same as leaving a field out."""

    language: str | None
    """The language, which supplies default commands."""
    archive: Content | None
    """A zip file with the source."""
    data: Content | None
    """A zip file, extracted to data/ before the execute step."""
    read_only_files: Mapping[str, Content] | None
    """Large inputs by path, which executors cache and do not copy."""
    checker_files: Mapping[str, Content] | None
    """The same for the checkers and the interactor."""
    compile: Step | None
    execute: Step | None
    name: str | None
    labels: Mapping[str, str] | None
    outputs: Iterable[Argument] | None
    """The output files to collect, as globs."""
    environment: str | None
    """The name of an environment: an image, or Python packages."""
    live_input: bool | None
    """Accept input while the program runs."""
    warm_worker: str | None
    public: bool | None
    """Allow volunteers' machines to run the task, and so to read it."""
    requires: Requirements | None
    redundancy: Redundancy | None
    after: str | Iterable[str | JsonObject] | None
    """The IDs of tasks and batches that must be done first."""
    assimilate: str | JsonObject | None
    """A registered handler that is notified when the task is done."""
    on_finish: str | None
    """A webhook URL, called when the task is done."""
    ttl: float | None
    """The task is deleted this many seconds after it is done."""
    interactor: JsonObject | None
    """A program that interacts with this one and decides the verdict."""
    total_timeout: float | None
    max_timeouts: int | None
    max_initial_timeouts: int | None
    """The most seconds of wall time for all test cases together."""


class BatchOptions(TypedDict, total=False):
    """The fields of a batch, apart from its tasks."""

    name: str | None
    labels: Mapping[str, str] | None
    reduce: JsonObject | None
    """The task that runs on the results of all others."""
    open: bool | None
    """Accept more tasks until the batch is closed."""
    idle_timeout: float | None
    """Seconds without new tasks after which an open batch is closed."""
    ttl: float | None
    """The batch and its tasks are deleted this many seconds after it is done or cancelled."""
    after: str | Iterable[str | JsonObject] | None
    """The IDs of tasks and batches that must be done first."""
    assimilate: str | JsonObject | None
    on_finish: str | None
    """A webhook URL, called when the batch is done."""


class _Filters(TypedDict, total=False):
    user: str | None
    label: str | Iterable[str] | None
    """One or more labels, each as ``KEY:VALUE``."""
    since: Time | None
    until: Time | None
    search: str | None


class TaskFilters(_Filters, total=False):
    """Selects tasks. Times are ISO 8601, or seconds since the epoch."""

    status: StatusOrVerdict | Iterable[StatusOrVerdict] | None
    """One or more statuses or verdicts, such as ``pending`` or ``time_limit``."""
    batch: str | None
    dead_letter_group: str | None
    ran_again: bool | None
    lost_with: str | None
    """The ``loss`` of a lost executor."""
    order: str | None
    """The order of the list: newest, oldest or slowest."""


class BatchFilters(_Filters, total=False):
    """Selects batches. Times are ISO 8601, or seconds since the epoch."""

    live: bool | None
    """True selects the batches that are not done, and False those that are."""


class ContestOptions(TypedDict, total=False):
    """The rules of a contest."""

    starts: Required[Time]
    ends: Required[Time]
    ranking: str
    """How users are ranked: icpc or points."""
    penalty_minutes: int
    freeze_minutes: int


class CourseOptions(TypedDict, total=False):
    """The fields of a course."""

    title: str | None
    students: Iterable[str] | None
    teachers: Iterable[str] | None
    timezone: str | None
    problems: Iterable[str] | None
    contest: ContestOptions | None


class AssignmentOptions(TypedDict, total=False):
    """The fields of an assignment, which ``Assignment`` describes."""

    problem: str
    version: int | None
    title: str
    hidden: bool
    opens: Time | None
    closes: Time | None
    late_days: float
    late_penalty: float
    max_attempts: int | None
    max_manual_points: float
    count_compile_errors: bool
    grades_published: bool
    scoring_submission: str


class AdjustmentOptions(TypedDict, total=False):
    """A student's exceptions in an assignment."""

    extension: Time | None
    extra_attempts: int
    points: float | None
    comment: str
    excused: bool
    voided: Iterable[str]


class MemberOptions(TypedDict, total=False):
    """The fields of a course's member."""

    name: str | None
    section: str | None
    role: str | None

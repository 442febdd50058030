"""The types of the results that the client returns as dictionaries. Tests keep their keys equal to those
of the HTTP API. A newer server may add keys. Times are ISO 8601 in UTC.
"""

from collections.abc import Mapping, Sequence
from typing import NotRequired, TypedDict

from accord.client.model import TaskStatus, TestIsolation, Toolchain, Verdict

ParameterValue = str | int | float | bool


class StoredFile(TypedDict):
    """An output file."""

    size: int
    """The file's size in bytes."""
    sha256: str


class _TaskOutcome(TypedDict):
    id: str
    name: str
    labels: Mapping[str, str]
    parameters: Mapping[str, ParameterValue]
    status: TaskStatus
    reason: str | None
    verdict: Verdict | None
    score: float | None
    executor: str | None
    wall_time: float | None
    """Elapsed time, in seconds."""
    cpu_time: float | None
    """The CPU time of all processes, in seconds."""
    peak_memory: int | None
    """The peak memory of all processes, in bytes."""


class BatchResult(_TaskOutcome):
    """The result of one task of a batch. Most fields are None until it has run."""

    index: int
    """The task's position in the batch, starting at 0."""
    feedback: str | None
    feedback_check: str | None
    feedback_location: str | None
    test_isolation: TestIsolation | None
    error: str | None
    error_class: str | None
    error_code: str | None
    exit_code: int | None
    signal: int | None
    toolchain: Toolchain | None
    isolation: str | None
    stdout: str | None
    """The output, or None if there is a ``stdout_error``."""
    stdout_truncated: bool
    stdout_error: str | None
    """Why the output cannot be read: missing or damaged."""
    files: Mapping[str, StoredFile]
    """The output files, by path."""
    files_dropped: Sequence[str]
    """The first paths that match ``outputs``, but are not in ``files``."""
    edited: Sequence[str]
    """The fields that a retry has changed, such as source."""


class TaskSummary(_TaskOutcome):
    """A task in brief. ``Task`` describes most fields."""

    user: str
    language: str | None
    priority: int
    attempts: int
    batch: str | None
    problem: str | None
    problem_version: int | None
    dead_letter_group: str | None
    failure_message: str
    add_time: str
    start_time: str | None
    done_time: str | None


class DeadLetterGroup(TypedDict):
    """Tasks that failed in the same way."""

    name: str
    count: int
    error_class: str
    error_code: str
    failure_message: str
    latest: TaskSummary


class Image(TypedDict):
    """The OCI image of an environment."""

    reference: str
    architecture: str
    env: Mapping[str, str]
    languages: Sequence[str]
    layers: Sequence[str]
    """The SHA-256 of each layer, the lowest first."""


class Environment(TypedDict):
    """Python packages or an image, which tasks select by name."""

    name: str
    python: str
    """The Python version."""
    interpreter: bool
    """Whether the archive includes the interpreter."""
    size: int
    """The size as uploaded, in bytes."""
    sha256: str
    image: Image | None


class OfferedToolchain(Toolchain):
    """A toolchain that tasks can get."""

    default: bool
    """Whether tasks that name no version can get it."""
    packages: Sequence[str]
    size: int
    """The size of its archives, in bytes."""


class Language(TypedDict):
    """A language, and where it can run."""

    name: str
    title: str
    file: str
    """The file name given to a single-file source."""
    compiled: bool
    architecture: str
    """The CPU architecture of most executors, such as x86_64."""
    executors: Mapping[str, str]
    """The language's version on each online executor."""
    toolchains: Sequence[OfferedToolchain]


class LanguageListing(TypedDict):
    """All languages."""

    items: Sequence[Language]
    differences: Sequence[str]
    """A sentence for each language whose version differs between executors."""


class Installation(Toolchain):
    """An installed toolchain with its files."""

    architecture: str
    definition: Mapping[str, object] | None
    env: Mapping[str, str]
    image_shell: str
    layers: Sequence[str]
    packages: Sequence[str]


class Credit(TypedDict):
    """Credit, in CPU seconds on a machine with benchmark 1."""

    users: Mapping[str, float]
    """What each user's tasks consumed."""
    owners: Mapping[str, float]
    """What each owner's executors earned."""


class StoragePart(TypedDict):
    """The bytes that one kind of thing, such as workspaces, takes of a quota."""

    kind: str
    size: int
    steps: Sequence[Mapping[str, str]]
    """The commands that help to free it, each with the keys ``purpose`` and ``command``."""


class UserStorage(TypedDict):
    """One user's storage. All numbers are bytes."""

    user: str
    used: int
    limit: int
    tasks: int
    files: int
    uploads: int
    parts: Sequence[StoragePart]
    """``used`` by what holds it, the largest first."""


class Storage(TypedDict):
    """The server's storage. All numbers are bytes."""

    user: str
    """Your user name."""
    warning: str
    items: Sequence[UserStorage]
    disk_free: int
    disk_size: int
    disk_reserve: int
    """New tasks are refused if fewer bytes are free."""


class HealthProblem(TypedDict):
    """A fault that affects users."""

    code: str
    message: str


class Status(TypedDict):
    """The state of the cluster."""

    problems: Sequence[HealthProblem]
    items: Sequence[Mapping[str, object]]
    """The judicators, with the fields of ``Judicator``."""
    servers: Sequence[Mapping[str, object]]
    """The etcd and MongoDB members, with the fields of ``StoreMember``."""


class ProxyLoad(TypedDict):
    """The numbers of requests in a gateway's proxy."""

    running: int
    pending: int
    capacity: int


class Health(TypedDict):
    """The health of a gateway and its judicator. Only ``status`` is shown to everyone."""

    status: str
    """The status: ok, busy or degraded."""
    problems: NotRequired[Sequence[HealthProblem]]
    version: NotRequired[str | None]
    caps: NotRequired[Mapping[str, float] | None]
    """The highest limits that a task may request, in the units of ``Limits``."""
    judicator: NotRequired[Mapping[str, object] | None]
    """The fields of ``Judicator``."""
    proxy: NotRequired[ProxyLoad | None]


class _PoolSize(TypedDict):
    minimum: int
    maximum: int
    desired_size: int
    pinned_size: int | None
    dry_run: bool


class ScalingDecision(_PoolSize):
    """A decision about a pool. Sizes are numbers of executors."""

    at: str | None
    reason: str
    previous_size: int
    start: int
    drain: Sequence[str]
    resume: Sequence[str]
    remove: Sequence[str]
    machines: Mapping[str, int]
    pending: Mapping[str, int]
    running: Mapping[str, int]


class Pool(_PoolSize):
    """A pool of executors. Sizes are numbers of executors."""

    name: str
    scaler: str
    error: str
    removal_phases: Mapping[str, str]
    decisions: Sequence[ScalingDecision]
    """The last 50 decisions, the latest first."""


class AssignedPool(TypedDict):
    """A pool with the names of its users, courses and executors."""

    name: str
    users: Sequence[str]
    courses: Sequence[str]
    executors: Sequence[str]
    is_dedicated: bool
    """Whether it runs only assigned work. Without assignments, it then runs nothing until it is opened."""


class AutograderTest(TypedDict):
    """One test in an autograder's report."""

    name: str
    name_format: str
    number: str
    status: str | None
    score: float | None
    max_score: float | None
    output: str
    output_format: str
    visibility: str


class AutograderReport(TypedDict):
    """What an autograder reported about a submission."""

    score: float | None
    score_visibility: str
    tests: Sequence[AutograderTest]
    output: str
    output_format: str
    stdout: str
    error: str
    leaderboard: Mapping[str, str]


class Contest(TypedDict):
    """The rules of a contest."""

    starts: str
    ends: str
    ranking: str
    penalty_minutes: int
    freeze_minutes: int


class Course(TypedDict):
    """A course. A student gets None for ``students`` and ``assistants``."""

    name: str
    title: str
    owner: str
    timezone: str
    created: str
    teachers: Sequence[str]
    invited: Sequence[str]
    assistants: Sequence[str] | None
    students: Sequence[str] | None
    problems: Sequence[str]
    """The names of the assignments that you may see."""
    contest: Contest | None


class Member(TypedDict):
    """A student or an assistant."""

    user: str
    name: str
    section: str
    role: str


class AddedMember(TypedDict):
    """A member's credentials. They are None if the user already had a token."""

    user: str
    listed_as: str
    token: str | None
    link: str | None
    expires: str | None


class Adjustment(TypedDict):
    """A student's exceptions in an assignment."""

    user: str
    extension: str | None
    """The student's own deadline."""
    extra_attempts: int
    points: float | None
    """Manual points."""
    comment: str
    excused: bool
    voided: list[str]
    """The IDs of the submissions that give no score and use no attempt."""


class ScoreboardColumn(TypedDict):
    """An assignment on a scoreboard."""

    name: str
    title: str
    max_score: float
    """The full score in the active version."""
    outdated_submissions: int


class ScoreboardRow(TypedDict):
    """A user on a scoreboard. A contest has ``rank`` and ``penalty`` instead of ``name`` and ``section``."""

    user: str
    score: float
    problems: Mapping[str, Mapping[str, object]]
    """The ``score``, ``max_score``, ``attempts``, ``outdated_submissions``, ``state`` and ``task``, by
    assignment.
    """
    max_score: NotRequired[float]
    """The maximum of this user's ``score``. A contest has none."""
    name: NotRequired[str]
    section: NotRequired[str]
    rank: NotRequired[int]
    penalty: NotRequired[int]
    """The penalty time, in minutes."""


class Scoreboard(TypedDict):
    """The scores of a course, or the ranking of a contest."""

    course: str
    problems: Sequence[ScoreboardColumn]
    items: Sequence[ScoreboardRow]
    contest: NotRequired[Contest]
    frozen: NotRequired[bool]

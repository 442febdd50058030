"""The API's responses. The gateway and its OpenAPI description are derived from these classes, so the
docstring of a field is also its description there.

Unknown fields appear only in ``raw``, so an older client works with a newer server.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Literal, Self, TypedDict, TypeVar

from accord.client.display import format_repr, render_html

_T = TypeVar("_T")
Nullable = Annotated[_T, "nullable"]
"""A field that can be null in JSON. The attribute then has its default."""
Timestamp = Annotated[str, "timestamp"]
"""A time as ISO 8601 in UTC."""

TaskStatus = Literal[
    "pending",
    "compiling",
    "running",
    "validating",
    "retrying",
    "cancelling",
    "success",
    "compile_failed",
    "run_failed",
    "wrong_answer",
    "format_error",
    "failed",
    "cancelled",
]
SubmissionStatus = Literal["graded", "ungraded", "abandoned"]
"""The further statuses in lists of submissions."""
BatchStatus = Literal["receiving", "running", "finishing", "cancelling", "done", "cancelled"]
FailingVerdict = Literal[
    "compile_error",
    "runtime_error",
    "wrong_answer",
    "format_error",
    "time_limit",
    "memory_limit",
    "output_limit",
    "disk_limit",
]
Verdict = Literal["ok", FailingVerdict]
StatusOrVerdict = Literal[TaskStatus, Verdict]

STEP_FAILURE_STATUSES = ("compile_failed", "run_failed")
UNFINISHED_STATUSES: frozenset[TaskStatus] = frozenset(
    {"pending", "compiling", "running", "validating", "retrying", "cancelling"}
)
_MAX_SHOWN_CASES = 10


@dataclasses.dataclass(frozen=True, kw_only=True)
class ApiModel:
    """A JSON object of a response."""

    raw: Mapping[str, Any] = dataclasses.field(default_factory=dict, repr=False, compare=False)
    """The complete JSON response."""

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> Self:
        """Build the model from the API's JSON. Raises TypeError if a required field is missing."""
        names = cls.__dataclass_fields__
        known_fields = {k: v for k, v in document.items() if v is not None and k in names}
        return cls(**(known_fields | cls._parse_nested(document) | {"raw": document}))

    @staticmethod
    def _parse_nested(_document: Mapping[str, Any]) -> dict[str, Any]:
        """Return the fields that are models themselves."""
        return {}


@dataclasses.dataclass(frozen=True, kw_only=True)
class Usage(ApiModel):
    """How a run of a program ended, and what it used. The fields are None without a result."""

    exit_code: int | None = None
    signal: int | None = None
    """The number of the signal that killed the program, if any."""
    limit: str | None = None
    """The name of the limit that the program hit, if any."""
    wall_time: float | None = None
    """Elapsed time, in seconds."""
    cpu_time: float | None = None
    """The CPU time of all processes, in seconds."""
    peak_memory: int | None = None
    """The peak memory of all processes, in bytes."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class StepUsage(Usage):
    """What is measured for a whole step, but not for each test case."""

    bytes_written: int | None = None
    """Bytes written to any destination; 0 if not measured."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Replica(StepUsage):
    """One run of a task on one executor."""

    number: int
    """Starts at 0, and is unique within the task."""
    executor: Nullable[str] = ""
    owner: str = ""
    """The owner of the executor; empty if it has none."""
    state: str = ""
    """The replica's state: unsent, in_progress or over."""
    phase: Nullable[str] = ""
    """While it runs: fetching, compiling, running, checking or uploading."""
    outcome: Nullable[str] = ""
    """How it ended: success, client_error, no_reply, couldnt_send, didnt_need, validate_error, aborted,
    detached or retried. With success the program got a verdict, good or bad.
    """
    verdict: Verdict | None = None
    """The verdict about the program, if the outcome is ``success``."""
    validity: str = ""
    """The state of comparing this replica's result with the others: init, valid, invalid, inconclusive,
    no_check or too_late.
    """
    canonical: bool = False
    """True if this replica's result is the task's result."""
    digest: str | None = None
    """The SHA-256 of the program's stdout."""
    output_digests: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The SHA-256 of each output file, by path."""
    credit: float = 0.0
    """The credit earned, in CPU seconds on a machine with benchmark 1."""
    sent_time: Nullable[Timestamp] = ""
    """When it was sent to the executor."""
    received_time: Nullable[Timestamp] = ""
    """When the executor reported its end, unless it was lost."""
    message: str = ""
    """The reason for the outcome, if it needs one."""
    report_deadline: Nullable[Timestamp] = ""
    """When its result is due."""
    killed_at: Nullable[Timestamp] = ""
    """When its sandbox was reported empty after a kill."""
    over_time: Nullable[Timestamp] = ""
    """When it ended."""
    error: str | None = None
    """The error class, if it failed."""
    error_code: str | None = None
    """The specific cause of the failure."""

    def __repr__(self) -> str:
        return format_repr(self, "number", "executor", "state", "outcome", "verdict")


class File(TypedDict):
    """A file that belongs to a task."""

    name: str
    size: int
    """The file's size in bytes."""
    sha256: str
    href: str
    """The URL path to download it from."""


class ComparisonRun(TypedDict):
    """The comparison run, for tasks that need one."""

    state: str
    executor: str | None
    candidates: Sequence[int]
    """The numbers of the replicas to compare."""
    attempts: int
    """The number of comparison runs that failed or were lost."""
    message: str
    """Why the last attempt produced no result."""


class Toolchain(TypedDict):
    """One exact installation of a language."""

    name: str
    """The language, or LANGUAGE@VARIANT."""
    version: str
    """The line that the language's version command prints."""
    digest: str
    """The SHA-256 of its files. Empty for an executor's own toolchain."""


class TestIsolation(TypedDict):
    """Whether test code that calls the program's functions ran in a sandbox of its own. If not, the
    program could have tampered with the test.
    """

    isolated: bool
    reason: str
    """Why the test was not isolated."""
    unsupported: int
    """The number of test cases in which an isolated test could not judge the program."""
    write_back: bool
    """With interactor.reference: the write_back that the test case needs for submissions."""
    used_interface: Sequence[str] | None
    """With interactor.reference: the attributes and operators that the test used."""
    entry_points: Sequence[str]
    """With interactor.reference: the names that the test took from the program."""


class Frame(TypedDict):
    """A stack frame of an exception's traceback."""

    file: str
    line: int
    function: str
    locals: Mapping[str, str]
    """The local variables, by name."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Feedback(ApiModel):
    """The first mismatch that a check found in an output."""

    check: str = ""
    """The type of the check, such as ``json`` or ``tokens``."""
    message: str = ""
    location: str = ""
    """Where the mismatch is: a line, a token or a JSON path. Empty if it concerns the whole output."""
    expected: str | None = None
    actual: str | None = None

    def __repr__(self) -> str:
        return format_repr(self, "location", "message", "expected", "actual")


@dataclasses.dataclass(frozen=True, kw_only=True)
class ExceptionInfo(ApiModel):
    """An uncaught exception of a Python program."""

    type: str = ""
    message: str = ""
    frames: Sequence[Frame] = ()
    """The traceback, innermost frame last."""

    def __repr__(self) -> str:
        return format_repr(self, "type", "message")


@dataclasses.dataclass(frozen=True, kw_only=True)
class Case(Usage):
    """The result of one test case."""

    number: int
    """The test case's number, starting at 1."""
    name: str = ""
    verdict: Verdict | None = None
    """The test case's verdict, or None if it was not run."""
    points: Nullable[float] = 0.0
    """The points earned. A problem has them only for samples with points."""
    max_points: Nullable[float] = 0.0
    runs: int | None = None
    """How often the test case ran: more than once if it ended just over a time limit and ran again. The
    fastest run counts.
    """
    feedback: Feedback | None = None
    """Feedback on the mismatch, if the output is wrong."""
    test_skipped: bool | None = None
    """True if the function test has skipped itself. The verdict is then ok, without points."""
    test_isolation: TestIsolation | None = None
    """For a test that calls the program's functions: whether it ran ``isolated`` in a sandbox of its own,
    and otherwise the ``reason``.
    """
    stdout: Nullable[str] = ""
    """The first 1 KiB of the output, unless it is missing or damaged."""
    stdout_range: Sequence[int] = ()
    """The byte range of the output in the task's stdout file."""
    stderr_range: Sequence[int] = ()
    """The byte range of its error output in the task's stderr file."""

    @staticmethod
    def _parse_nested(document: Mapping[str, Any]) -> dict[str, Any]:
        return {"feedback": _parse_feedback(document)}

    def __repr__(self) -> str:
        return format_repr(self, "number", "name", "verdict", "points", "stdout")


def _parse_feedback(document: Mapping[str, Any]) -> Feedback | None:
    feedback = document.get("feedback")
    return Feedback.from_json(feedback) if feedback else None


@dataclasses.dataclass(frozen=True, kw_only=True)
class Task(StepUsage):
    """A task with its result."""

    id: str
    status: TaskStatus | SubmissionStatus = "pending"
    user: str = ""
    name: str = ""
    language: Nullable[str] = ""
    toolchain: Toolchain | None = None
    """What compiled and ran the program. None without a result or a language."""
    isolation: str | None = None
    """The isolation level that the program ran with. ``none`` means without a sandbox."""
    sandbox_advice: str = ""
    """If the ``landlock`` sandbox may have caused the result: what it forbids, and how to get a full one."""
    labels: Mapping[str, str] = dataclasses.field(default_factory=dict)
    priority: int = 0
    """Higher priorities run first."""
    verdict: Verdict | None = None
    """How the program ended. None if there is no result."""
    reason: str | None = None
    """If the status is failed, why there is no result."""
    unschedulable: str = ""
    """Why no known executor or pool can run the task, or empty. Not set in lists."""
    results_differ: bool = False
    """Whether no result is accepted, because the replicas' results differ. Not set in lists."""
    error_class: str | None = None
    """The kind of failure, such as ``network_fail`` or ``runtime_error``."""
    error_code: str | None = None
    """The exact failure, such as ``connection_refused``."""
    exception: ExceptionInfo | None = None
    """The exception that ended a Python program."""
    feedback: Feedback | None = None
    """Feedback on the mismatch, if the status is ``wrong_answer`` or ``format_error``."""
    test_isolation: TestIsolation | None = None
    """For tests that call the program's functions: whether all ran ``isolated`` in their own sandbox. If
    not, ``reason`` explains the first that did not.
    """
    score: float | None = None
    """Points earned, out of ``max_score``. None without test cases or without a verdict."""
    max_score: float | None = None
    group_points: Nullable[Mapping[str, float]] = dataclasses.field(default_factory=dict)
    """For a problem's teachers: the points in each group that was judged, by its position from "0"."""
    problem: Nullable[str] = ""
    """The problem to which the task was submitted."""
    assignment: str | None = None
    """The assignment that the task counts for, as ``COURSE/NAME``."""
    test_run: bool = False
    """True if the task runs only a problem's visible test cases, and does not count."""
    submitted_by: str | None = None
    """The teacher or assistant who submitted the task for its user."""
    problem_version: int | None = None
    """The version of the problem that it is graded against."""
    unstable: bool = False
    """True if the task's replicas produced different results."""
    cases: Sequence[Case] = ()
    """At most 100 test case results, failed ones first."""
    case_count: int = 0
    """The total number of test cases."""
    stdout: Nullable[str] = ""
    """The first 64 KiB of the output, as text. The task's files have all the bytes."""
    stderr: Nullable[str] = ""
    compile_stdout: Nullable[str] = ""
    compile_stderr: Nullable[str] = ""
    compile_cached: bool = False
    """Whether the build and its output came from the cache."""
    truncated: bool = False
    """Whether any of the four output streams is incomplete in this response."""
    unreadable: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The streams that have no text here because they are ``missing`` (expired or lost) or ``damaged``."""
    add_time: Timestamp = ""
    """When the task was submitted."""
    start_time: Nullable[Timestamp] = ""
    done_time: Nullable[Timestamp] = ""
    retry_of: Nullable[str] = ""
    """The ID of the task that this one retries."""
    batch: Nullable[str] = ""
    """The ID of the batch that it belongs to."""
    index: int | None = None
    """The task's position in the batch, starting at 0."""
    parameters: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    """The values with which its batch's template was filled."""
    reduces: Nullable[str] = ""
    """If this is a reduce task: the ID of its batch."""
    retried_by: Nullable[str] = ""
    """The ID of the task that replaced this one in its batch."""
    quorum: int = 1
    """The number of results that are compared. More than half must agree."""
    target_replicas: int = 1
    """The number of replicas to run. Increases when results disagree."""
    replicas: Sequence[Replica] = ()
    outputs: Sequence[File] = ()
    """The output files that were collected."""
    outputs_dropped: Sequence[str] = ()
    """The first 100 output files that were not kept, because of a limit or because they were links."""
    stdout_truncated: bool = False
    stderr_truncated: bool = False
    compile_stdout_truncated: bool = False
    compile_stderr_truncated: bool = False
    autograder: bool = False
    """Whether an autograder grades it. Its tests are then at /tasks/ID/autograder."""
    hr_class: str = ""
    """The homogeneous redundancy class: the platform that all replicas must run on. Empty if there is
    none.
    """
    disputed_by: str | None = None
    """The ID of the audit that contradicts its result."""
    need_validate: bool = False
    """Whether results are waiting to be validated."""
    comparison: ComparisonRun | None = None
    """The run of the program that compares the replicas' results, if any."""
    key: str | None = None
    """The idempotency key."""
    replayed_by: str | None = None
    """The id of the task that replays this one."""
    cancel_requested_at: Nullable[Timestamp] = ""
    spec: Mapping[str, Any] = dataclasses.field(default_factory=dict, repr=False)
    """What to run, as submitted. File contents are replaced by their size and SHA-256, and secrets are
    masked.
    """
    links: Mapping[str, str] = dataclasses.field(default_factory=dict, repr=False)
    """The URL paths of related resources."""

    @staticmethod
    def _parse_nested(document: Mapping[str, Any]) -> dict[str, Any]:
        exception = document.get("exception")
        return {
            "replicas": tuple(map(Replica.from_json, document.get("replicas") or ())),
            "cases": tuple(map(Case.from_json, document.get("cases") or ())),
            "feedback": _parse_feedback(document),
            "exception": ExceptionInfo.from_json(exception) if exception else None,
        }

    @property
    def done(self) -> bool:
        """True if the task has ended, successfully or not."""
        return self.status not in UNFINISHED_STATUSES

    @property
    def display_status(self) -> StatusOrVerdict | SubmissionStatus:
        """The status, with the verdict in place of ``compile_failed`` and ``run_failed``."""
        if self.verdict and self.status in STEP_FAILURE_STATUSES:
            return self.verdict
        return self.status

    @property
    def result_count(self) -> int:
        """The number of replicas that produced a verdict."""
        return sum(replica.outcome == "success" for replica in self.replicas)

    @property
    def agreeing_count(self) -> int:
        """The number of replicas that agree with the task's result, including the one that produced it."""
        return sum(replica.validity == "valid" for replica in self.replicas)

    @property
    def ok(self) -> bool:
        """True if the status is ``success``."""
        return self.status == "success"

    def __repr__(self) -> str:
        return format_repr(self, "id", "name", "status", "verdict", "score", "stdout")

    def _repr_html_(self) -> str:
        """Return the view that a notebook shows."""
        fields = {
            "name": self.name,
            "status": self.display_status,
            "reason": self.reason or self.unschedulable,
            "feedback": self.feedback and self.feedback.message,
            "score": None if self.score is None else f"{self.score:g} of {self.max_score or 0:g}",
            "test cases": self.case_count or None,
            "language": self.language,
            "isolation": self.isolation,
            "exit code": self.exit_code,
            "signal": self.signal,
            "limit": self.limit,
            "wall time": None if self.wall_time is None else f"{self.wall_time:.3f} s",
            "memory": f"{self.peak_memory / (1 << 20):.1f} MiB" if self.peak_memory else None,
            "output files": ", ".join(file["name"] for file in self.outputs),
        }

        failed_cases = [
            (case.name or case.number, case.verdict, case.feedback and case.feedback.message)
            for case in self.cases
            if case.verdict not in ("ok", None)
        ]

        streams = ("compile_stdout", "compile_stderr", "stdout", "stderr")
        return render_html(
            f"Task {self.id}",
            fields | {name: f"{state} on the server" for name, state in self.unreadable.items()},
            columns=("first failed test cases", "verdict", "feedback"),
            rows=failed_cases[:_MAX_SHOWN_CASES],
            texts={name: getattr(self, name) for name in streams},
        )


@dataclasses.dataclass(frozen=True, kw_only=True)
class Batch(ApiModel):
    """Tasks that were submitted together."""

    id: str
    name: str = ""
    user: str = ""
    labels: Mapping[str, str] = dataclasses.field(default_factory=dict)
    source: str = ""
    """Where the batch's tasks come from: list, stream or template."""
    status: BatchStatus = "receiving"
    """The batch's status: receiving, running, finishing, cancelling, done or cancelled."""
    done: bool = False
    """Whether it has ended, successfully or not."""
    explanation: str = ""
    """An explanation of the batch's status and of what happens next."""
    unschedulable: str = ""
    """Why no known executor or pool can run the batch's next task, or empty. Not set in lists."""
    total: int = 0
    """The number of tasks that the template expands to, or that have been added so far."""
    counts: Mapping[str, int] = dataclasses.field(default_factory=dict)
    """The number of tasks created so far, by status."""
    display_counts: Mapping[StatusOrVerdict, int] = dataclasses.field(default_factory=dict)
    """The same, with verdicts such as ``time_limit`` in place of ``compile_failed`` and ``run_failed``."""
    ran_again: int = 0
    """The number of tasks that ran again after a machine was lost. Not set in lists."""
    to_generate: int = 0
    """The number of tasks that have yet to be generated from the template."""
    open: bool = False
    """Whether tasks can still be added."""
    interrupted: bool = False
    """Whether it was closed because its submission was interrupted."""
    parameters: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    """For each parameter: its list, its range, or the number of CSV rows."""
    reduce_task: Nullable[str] = ""
    """The ID of the reduce task, once it is submitted."""
    reduce_status: Nullable[Literal[TaskStatus, ""]] = ""
    """The status of the reduce task, if there is one."""
    rate: float = 0.0
    """Tasks finished per second, over the last minute."""
    eta: float | None = None
    """Estimated seconds until all tasks are done."""
    created: Timestamp = ""
    """When the batch was created."""
    closed: Nullable[Timestamp] = ""
    """When it stopped accepting tasks."""
    done_time: Nullable[Timestamp] = ""
    ttl: float | None = None
    """If set, the batch and its tasks are deleted this many seconds after ``done_time``."""
    toolchains: Mapping[str, Toolchain] = dataclasses.field(default_factory=dict)
    """The toolchains that its tasks use, by the language that they ask for."""
    cushion: int = 0
    """How many unsent tasks are generated ahead from the template."""
    template: Mapping[str, Any] | None = None
    """The task that is filled in with each combination of parameters."""
    reduce: Mapping[str, Any] | None = None
    """The task to run on the results once all tasks are done."""
    omitted: int = 0
    """The number of results and files that the reduce task did not get, if it ran under 0.7 or earlier."""
    cancel_requested_at: Nullable[Timestamp] = ""
    links: Mapping[str, str] = dataclasses.field(default_factory=dict, repr=False)
    """The URL paths of related resources."""

    @property
    def finished_count(self) -> int:
        """The number of finished tasks, successful or not."""
        return sum(n for status, n in self.counts.items() if status not in UNFINISHED_STATUSES)

    @property
    def succeeded(self) -> int:
        """The number of tasks that succeeded."""
        return self.counts.get("success", 0)

    @property
    def failed(self) -> int:
        """The number of finished tasks that did not succeed."""
        return self.finished_count - self.succeeded

    @property
    def ok(self) -> bool:
        """True if all the batch's tasks succeeded, including the reduce task."""
        is_complete = self.status == "done" and not self.interrupted
        return is_complete and not self.failed and self.reduce_status in {"", "success"}

    def __repr__(self) -> str:
        return format_repr(self, "id", "name", "status", "total", "succeeded", "failed")

    def _repr_html_(self) -> str:
        """Return the view that a notebook shows."""
        fields = {
            "name": self.name,
            "status": self.status,
            "finished": f"{self.finished_count} of {self.total}",
            "explanation": self.explanation,
            "reduce task": f"{self.reduce_task} {self.reduce_status}".strip(),
        }
        counts = [(status, count) for status, count in self.display_counts.items() if count]
        return render_html(f"Batch {self.id}", fields, columns=("status", "tasks"), rows=counts)


class Sample(TypedDict):
    """A sample test case."""

    name: str
    args: list[str]
    """The program's arguments."""
    files: dict[str, str | None]
    """The text of each file in the working directory, by path. None if it is too large to show."""
    stdin: str | None
    expected: str | None
    exit_code: int
    """The exit code with which the program must end."""


class Group(TypedDict):
    """Test cases that are scored together."""

    name: str
    parent: str
    """The name of the group that contains it; empty if there is none."""
    sample: bool
    """Whether submitters can see these test cases."""
    points: float
    """The group's total points."""
    case_count: int
    """The number of its own test cases."""


class LanguageChoice(TypedDict):
    """A language or variant that submitters can choose."""

    language: str
    """The value for a submission, such as python@pypy."""
    toolchain: Toolchain
    selector: str
    """The value of requires.language_version that selects this toolchain for any task."""
    pinned: bool
    """False until the owner or the first submission has fixed it."""
    available: bool
    """False if the toolchain is gone."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Problem(ApiModel):
    """A problem as visible to the caller. Listings omit the statement, samples and rules."""

    name: str
    """The problem's name. It is NAME@OWNER if another teacher had the name first."""
    title: str = ""
    owner: str = ""
    version: int = 0
    statement: str = ""
    """The problem statement, in Markdown."""
    autograder: bool = False
    """Whether a Gradescope autograder grades the problem."""
    warnings: Sequence[str] = ()
    """Warnings for the problem's teachers: risks to its hidden test cases, and parts of the statement
    that cannot be shown.
    """
    attachments: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The URL path of each attachment, by name."""
    samples: Sequence[Sample] = ()
    """The public test cases."""
    groups: Sequence[Group] = ()
    max_score: float = 0.0
    languages: Sequence[str] = ()
    """The allowed languages. Empty allows all."""
    environment: str | None = None
    """The name of the environment that submissions run in."""
    limits: Mapping[str, float] = dataclasses.field(default_factory=dict)
    """The resource limits per test case."""
    assignment: str | None = None
    """The assignment through which you see the problem, as ``COURSE/NAME``."""
    assignments: Sequence[str] = ()
    """The problem's assignments in all courses. Only its owner sees them."""
    created: Timestamp = ""
    toolchains: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The versions that the owner has chosen, by language."""
    language_choices: Sequence[LanguageChoice] = ()
    language_limits: Mapping[str, Mapping[str, Any]] = dataclasses.field(default_factory=dict)
    """Overrides of the limits, by language."""
    show: str = ""
    """What submitters see: score (only the score), tests (also each test case's verdict) or differences
    (also the first difference).
    """
    exam: bool = False
    """Whether hidden test cases run apart from all other programs."""
    audience: Mapping[str, Any] | None = None
    """The users with whom the problem is shared. Only its owner sees them."""
    links: Mapping[str, str] = dataclasses.field(default_factory=dict, repr=False)
    """The URL paths of related resources."""

    def __repr__(self) -> str:
        return format_repr(self, "name", "title", "version", "max_score")


@dataclasses.dataclass(frozen=True, kw_only=True)
class Assignment(ApiModel):
    """A problem in a course. Students get their own deadline and number of attempts."""

    course: str
    name: str
    title: str = ""
    problem: str = ""
    active: bool = True
    """False if the problem was deleted, or its owner does not teach the course."""
    version: int | None = None
    """The fixed version of the problem that the assignment uses. None follows the active version."""
    max_score: float = 0.0
    timezone: str = "UTC"
    """The course's time zone."""
    hidden: bool = False
    opens: Nullable[Timestamp] = ""
    """When submissions open, if that is restricted."""
    closes: Nullable[Timestamp] = ""
    """The deadline. In a contest, it is no later than the contest's end."""
    late_until: Nullable[Timestamp] = ""
    """When submissions end, late ones included."""
    late_days: float = 0.0
    """For how many calendar days after ``closes`` late submissions are accepted."""
    late_penalty: float = 0.0
    """The percentage of its points that a late submission loses per day."""
    max_attempts: int | None = None
    """The number of attempts that a student has. None means unlimited."""
    max_manual_points: float = 0.0
    """The part of ``max_score`` that the staff award by hand."""
    count_compile_errors: bool = False
    """Whether a program that does not compile uses an attempt."""
    grades_published: bool = False
    """Whether grades are published, which shows students the results that an autograder had hidden."""
    scoring_submission: str = "best"
    """The submission that counts: best or last."""

    def __repr__(self) -> str:
        return format_repr(self, "course", "name", "problem", "closes")


@dataclasses.dataclass(frozen=True, kw_only=True)
class Score(ApiModel):
    """One user's score on a problem or an assignment."""

    user: str
    assignment: str | None = None
    """The assignment as ``COURSE/NAME``, or None for submissions directly to the problem."""
    max_score: float = 0.0
    """The full score in the version that judged the counted submission."""
    score: float | None = None
    """The score, with the late penalty and manual points. None if there is no verdict yet."""
    task: Nullable[str] = ""
    """The submission that counts, if there is one."""
    version: Nullable[int] = 0
    """The version of the problem against which the counted submission was judged."""
    submitted: Nullable[Timestamp] = ""
    """When the counted submission was made."""
    days_late: int = 0
    """The days that had begun since the user's deadline."""
    manual_points: float | None = None
    """The points that a teacher has added by hand. They are included in ``score``, as is the late penalty."""
    state: str = ""
    """``ungraded`` if the submission that counts has no result, whatever the manual points. ``hidden`` if
    an autograder hides the score. ``excused`` if the student is, and ``void`` if all their submissions are.
    ``cancelled`` if the submission that would count was. Staff also get ``checker_failed``, ``unsupported``
    or ``unisolated`` for a score that they should review. Otherwise empty.
    """
    void_submissions: int = 0
    """How many of the user's submissions a teacher has voided."""
    attempts: int = 0
    """The number of attempts used. Rejudging does not increase it."""
    versions: Mapping[str, float] = dataclasses.field(default_factory=dict)
    """The points under each version of the problem, before penalties and manual points."""
    outdated_submissions: int = 0
    """How many of the user's submissions the active version has not judged."""
    previous_score: float | None = None
    """What ``score`` would be without the rejudges by the active version."""
    previous_max_score: float | None = None
    """The maximum of ``previous_score``. None if those rejudges changed nothing, and for students."""

    def __repr__(self) -> str:
        return format_repr(self, "user", "assignment", "score", "max_score", "state")


class Reputation(TypedDict):
    """How reliable an executor has been for one class of tasks. A task's class is its 'app' label,
    otherwise its language, otherwise 'any'.
    """

    task_class: str
    consecutive_valid: int
    """Valid results since the last invalid result, error or timeout."""
    confirmed_results: int
    """Results confirmed by other executors since its last invalid one."""
    invalid_results: int
    """How many of its results were found invalid."""
    error_rate: float
    """The recent error rate. Starts at 0.1."""
    turnaround: float
    """Mean seconds from sending a replica to receiving its result."""
    quota: int
    """The daily limit: how many replicas it may start today."""
    sent_today: int
    """Replicas sent to it today. They count toward the daily limit."""
    failures: int
    """Infrastructure failures in a row."""
    quarantined_until: Timestamp | None
    """If it is quarantined, when it gets its next trial task."""
    suspended_until: Timestamp | None
    """The end of its suspension for a wrong result on an adaptive task."""
    trusted: bool
    """Whether adaptive tasks may accept its result without a second replica."""
    credit: float
    """The credit earned, in CPU seconds on a machine with benchmark 1."""
    note: str
    """Why it gets no work of this class, or only one task."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Executor(ApiModel):
    """A machine that runs tasks."""

    name: str
    state: str = ""
    """The executor's state: online, draining, quarantined or lost."""
    safe_to_stop: bool = False
    """True if it is draining, and nothing runs on it any more."""
    remaining: Mapping[str, int] = dataclasses.field(default_factory=dict)
    """While it drains: how much it still runs of each kind of work, such as task or workspace."""
    remaining_ids: Mapping[str, Sequence[str]] = dataclasses.field(default_factory=dict)
    """For administrators: the first 20 IDs of each kind in ``remaining``."""
    loss: str | None = None
    """While it is lost: the value of the filter ``lost_with`` that lists the tasks which it had."""
    disk_full: bool = False
    """True if the executor's disk is too full to start tasks."""
    slots: int = 0
    """How many replicas it can run at once."""
    cores: int = 0
    memory: int = 0
    """The executor's memory, in bytes."""
    languages: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The version of each toolchain that it can run, by name: its own, and the installed ones."""
    tags: Sequence[str] = ()
    """Capabilities that tasks can require, such as gpu."""
    isolation: str = ""
    """The isolation level of its sandboxes."""
    isolation_reason: str = ""
    """Why the isolation level is not higher."""
    network: bool = False
    """Whether it gives network access to tasks that request it."""
    no_route_reason: str = ""
    """Why its sandboxes cannot reach the hosts that its settings allow."""
    image_architecture: str = ""
    """The architecture of the images that the executor can run, such as amd64. Empty if none."""
    no_images_reason: str = ""
    """Why it can run no images."""
    credit: float = 0.0
    """The CPU time that the executor has contributed, in seconds of a typical core."""
    reliability: Sequence[Reputation] = ()
    """The executor's reputation for each task class."""
    last_report: Nullable[Timestamp] = ""
    """When it last reported to a judicator."""
    owner: str = ""
    address: str = ""
    os: str = ""
    cpu: str = ""
    disk: int | None = None
    """The bytes of disk space for large working directories. None if they are in memory."""
    isolation_checks: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The result of each attack in the sandbox self-test: blocked, or why it was not run."""
    public: bool = False
    """Whether it is a volunteer's machine, which gets only public tasks."""
    pool: str = ""
    """The pool that its certificate names, or empty."""
    is_dedicated: bool = False
    """Whether it runs only the work of the users and courses that are assigned to its pool."""
    version: str = ""
    """The version of Accord that the executor runs."""
    benchmark: float = 0.0
    """The relative speed of one core. A typical core is 1."""
    registered: Nullable[Timestamp] = ""

    def __repr__(self) -> str:
        return format_repr(self, "name", "state", "slots", "isolation")


@dataclasses.dataclass(frozen=True, kw_only=True)
class Judicator(ApiModel):
    """A scheduler process."""

    name: str
    version: str = ""
    """The version of Accord that the judicator runs."""
    leader: bool = False
    term: int | None = None
    """The number of the current leadership period, if this judicator is the leader."""
    address: str = ""
    """The address at which executors and gateways reach it."""
    clock_offset: float = 0.0
    """Seconds by which the clock of the judicator's machine is ahead of the store's time."""
    disk_free: int | None = None
    """Free bytes on the disk that holds its data, and in a cluster also that of MongoDB and etcd."""
    disk_size: int | None = None
    """The size of the judicator's data disk, in bytes."""
    warning: str = ""
    """A fault that needs an administrator although users are still served, or empty."""
    disk_low: bool = False
    """True if less than a tenth of the disk is free."""
    error: str = ""
    """Why the judicator does not respond, or empty."""
    now: Nullable[Timestamp] = ""
    """The current time by the store's clock."""

    def __repr__(self) -> str:
        return format_repr(self, "name", "leader", "version", "error")


@dataclasses.dataclass(frozen=True, kw_only=True)
class StoreMember(ApiModel):
    """An etcd or MongoDB member of a cluster."""

    kind: str
    """The kind of server: ``etcd`` or ``mongodb``."""
    name: str
    """The name of the member's node."""
    address: str = ""
    state: str = ""
    """The member's state as etcd or MongoDB names it, such as leader or primary."""
    healthy: bool = False
    """Whether it responds and participates in the cluster."""
    voting: bool = False
    """True if the member counts for the majority."""
    leader: bool = False
    version: str = ""
    lag: float | None = None
    """Replication lag behind the leader: seconds for MongoDB, log entries for etcd."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class Event:
    """A task event. A status change sets ``task``; output sets ``stream`` and ``data``."""

    id: str
    """The position in the stream. Pass it as ``after`` to resume there."""
    kind: str
    """The kind of event: ``state``, ``output`` or ``done``."""
    task: Task | None = None
    stream: str = ""
    """The name of the output stream: stdout, stderr, compile_stdout or compile_stderr."""
    offset: int = 0
    data: bytes = b""
    replica: int = 0
    """The number of the replica that wrote the output. Each replica starts at offset 0."""

    def __repr__(self) -> str:
        return format_repr(self, "kind", "stream", "offset", "data", "task")

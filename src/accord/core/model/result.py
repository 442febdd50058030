"""What a run produces: contents, verdicts, step and case results, and infrastructure failures."""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Mapping

import msgspec

from accord.core.model.ids import Digest


class Content(msgspec.Struct, frozen=True, kw_only=True):
    """Bytes that are either inline in the document, or in the blob store under their digest."""

    digest: Digest
    size: int
    inline: bytes | None = None


def inline_content(data: bytes) -> Content:
    digest = Digest(hashlib.sha256(data).hexdigest())
    return Content(digest=digest, size=len(data), inline=data)


EMPTY_CONTENT = inline_content(b"")


class Verdict(enum.StrEnum):
    """The classification of what a program did. A limit hit in the compile step gives that limit's
    verdict.
    """

    OK = "ok"
    COMPILE_ERROR = "compile_error"
    RUNTIME_ERROR = "runtime_error"
    WRONG_ANSWER = "wrong_answer"
    FORMAT_ERROR = "format_error"
    TIME_LIMIT = "time_limit"
    MEMORY_LIMIT = "memory_limit"
    OUTPUT_LIMIT = "output_limit"
    DISK_LIMIT = "disk_limit"


class ErrorClass(enum.StrEnum):
    """The reason why the infrastructure failed a replica."""

    NETWORK_FAIL = "network_fail"
    INTERNAL_FAIL = "internal_fail"
    RESOURCE_FAIL = "resource_fail"
    LOST = "lost"
    CHECKER_FAIL = "checker_fail"
    """A problem's checker failed on the output. If it fails again, the output counts as wrong."""
    BAD_INPUT = "bad_input"
    """The task's own archive or files are unusable, so a retry would fail too."""


class StackFrame(msgspec.Struct, frozen=True, kw_only=True):
    """One frame of an exception's traceback."""

    file: str
    line: int
    function: str
    locals: Mapping[str, str] = {}
    """The truncated values of its local variables."""


class ExceptionInfo(msgspec.Struct, frozen=True, kw_only=True):
    """An uncaught exception, as reported by the Python program itself."""

    type: str
    """The class name, qualified with its module."""
    message: str = ""
    classes: tuple[str, ...] = ()
    """The names of its class and base classes, most specific first."""
    frames: tuple[StackFrame, ...] = ()
    """Outermost first. A long traceback keeps only its first and last frames."""


class StepResult(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of one step. Exactly one of exit_code and signal is set once it has run."""

    exit_code: int | None = None
    signal: int | None = None
    wall_time: float = 0.0
    cpu_time: float = 0.0
    """Seconds, for the whole process tree."""
    peak_memory: int = 0
    """Bytes, for the whole process tree if a cgroup measures it, otherwise from sampled RSS."""
    processes: int = 0
    """The peak number of processes; 0 if not measured."""
    bytes_written: int = 0
    """Bytes that its processes wrote to any destination; 0 if not measured."""
    limit: str | None = None
    """The name of the limit that was hit, a field of Limits."""
    stdout: Content = EMPTY_CONTENT
    stderr: Content = EMPTY_CONTENT
    stdout_truncated: bool = False
    stderr_truncated: bool = False
    cached: bool = False
    """True if the executor reused an identical earlier compile step. The other fields describe that run."""
    exception: ExceptionInfo | None = None
    """The uncaught exception, if a Python program reported one."""


class Feedback(msgspec.Struct, frozen=True, kw_only=True):
    """The first error that a check found in an output."""

    check: str
    """The type of the check."""
    message: str
    """A complete human-readable sentence, with the location and what was expected."""
    location: str = ""
    """The location: a line, a token or a JSON path. Empty if it concerns the whole output."""
    expected: str | None = None
    """The expected value at that location, if known. Truncated."""
    actual: str | None = None
    """The actual value at that location."""


class CaseResult(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of one test case."""

    verdict: Verdict
    exit_code: int | None = None
    signal: int | None = None
    limit: str | None = None
    wall_time: float = 0.0
    cpu_time: float = 0.0
    peak_memory: int = 0
    stdout: tuple[int, int] = (0, 0)
    """The start and end offsets of its output within the execute step's."""
    stderr: tuple[int, int] = (0, 0)
    feedback: Feedback | None = None
    share: float = 1.0
    """The fraction of its points that the checker awarded, from 0 to 1."""
    index: int | None = None
    """Its index among the spec's test cases, from 0. None if that equals its index in the list of results."""


class SpilledCases(msgspec.Struct, frozen=True, kw_only=True):
    """A summary of test case results that are too many for the task's document."""

    ran: int
    """The number of test cases that ran."""
    passed: int
    """The number of test cases with the verdict ok."""
    verdicts: Digest
    """The SHA-256 of all verdicts, for comparing two results."""
    file: Content
    """All results in their order, as a msgpack list of ``CaseResult``."""


class Result(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=True):
    """An executor's report of a replica that ran to a verdict."""

    verdict: Verdict
    compile: StepResult | None = None
    execute: StepResult | None = None
    output_files: Mapping[str, Content] = {}
    """Output files by path. Paths are relative and never contain ``..``."""
    dropped_output_files: tuple[str, ...] = ()
    """Paths that matched ``outputs`` but were over the caps or not regular files."""
    feedback: Feedback | None = None
    """The reason for wrong_answer or format_error. With test cases, that of the first failure."""
    cases: tuple[CaseResult, ...] = ()
    """The test cases that ran. The execute step has their concatenated output and total times."""
    spilled_cases: SpilledCases | None = None
    """Set if there are too many test cases for ``cases``, which then has only some, failures first."""
    points: float | None = None
    """The score, if the test cases are in a pack (``Spec.case_pack``)."""
    fetch_time: float = 0.0
    """Seconds that the executor spent preparing the sandbox and its files before the first step."""

    def contents(self) -> list[Content]:
        contents: list[Content] = []
        for step in (self.compile, self.execute):
            if step:
                contents += step.stdout, step.stderr
        contents += self.output_files.values()
        return [*contents, self.spilled_cases.file] if self.spilled_cases else contents


class Failure(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor's report of a replica that it could not run."""

    error_class: ErrorClass
    message: str
    """A human-readable description of what failed and what to do about it."""
    started: bool = False
    """True if a program of the task had begun to run."""

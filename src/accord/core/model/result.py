"""What a run produces: contents, verdicts, step and case results, and infrastructure failures."""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Mapping

import msgspec

from accord.core.model.ids import Digest


class Content(msgspec.Struct, frozen=True, kw_only=True):
    """Some bytes: here in the document, or in the blob store under their digest."""

    digest: Digest
    size: int
    inline: bytes | None = None


def content(data: bytes) -> Content:
    digest = Digest(hashlib.sha256(data).hexdigest())
    return Content(digest=digest, size=len(data), inline=data)


EMPTY = content(b"")


class Verdict(enum.StrEnum):
    """The judgement of what a program did. Limits of the compile step carry the limit's verdict too."""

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
    JUDGE_FAIL = "judge_fail"
    """The program that judges a problem broke on the output. If it does so again, the output is wrong."""
    BAD_INPUT = "bad_input"
    """The task's own archive or files cannot be used; another attempt would fail alike."""


class StackFrame(msgspec.Struct, frozen=True, kw_only=True):
    """A call that was under way when an exception was raised."""

    file: str
    line: int
    function: str
    locals: Mapping[str, str] = {}
    """The values of its variables, in few characters each."""


class Raised(msgspec.Struct, frozen=True, kw_only=True):
    """An exception that a Python program did not catch, as the program itself has it."""

    type: str
    """The name of its class, with the module's."""
    message: str = ""
    kinds: tuple[str, ...] = ()
    """The names of its class and of those above, the most special first."""
    frames: tuple[StackFrame, ...] = ()
    """From the outermost to where it was raised; of many the first and last."""


class StepResult(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of one step. Exactly one of exit_code and signal is set once it has run."""

    exit_code: int | None = None
    signal: int | None = None
    wall_time: float = 0.0
    cpu_time: float = 0.0
    """Seconds, of the whole process tree."""
    peak_memory: int = 0
    """Bytes, of the whole process tree where a cgroup measures it, else of sampled RSS."""
    processes: int = 0
    """The most processes seen at once; 0 where nothing counts them."""
    written: int = 0
    """Bytes that its processes wrote, wherever to; 0 where nothing counts them."""
    limit: str | None = None
    """The name of the limit that was hit, a field of Limits."""
    stdout: Content = EMPTY
    stderr: Content = EMPTY
    stdout_truncated: bool = False
    stderr_truncated: bool = False
    cached: bool = False
    """The executor had run the same compile step before. What stands here is of that run."""
    raised: Raised | None = None
    """The exception that ended it, where it is a Python program that tells."""


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """The first thing that a check found wrong in an output."""

    check: str
    """The type of the check."""
    message: str
    """One whole sentence for people, with the place and what was expected."""
    where: str = ""
    """A line, a word, a path in JSON; empty where it is of the whole."""
    expected: str | None = None
    """The right value at that place, if it can be said; cut short."""
    found: str | None = None
    """The value at that place."""


class CaseResult(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of one case, in the order of the spec's."""

    verdict: Verdict
    exit_code: int | None = None
    signal: int | None = None
    limit: str | None = None
    wall_time: float = 0.0
    cpu_time: float = 0.0
    peak_memory: int = 0
    stdout: tuple[int, int] = (0, 0)
    """The beginning and the end of its output in that of the execute step."""
    stderr: tuple[int, int] = (0, 0)
    finding: Finding | None = None
    share: float = 1.0
    """The part of its points that a right output gets, from 0 to 1, as a checker program has it."""
    place: int | None = None
    """Its place among the spec's, from 0. None: the same as in this list."""


class ManyCases(msgspec.Struct, frozen=True, kw_only=True):
    """The results of so many cases that a task's document does not hold them."""

    ran: int
    """The number of those that were run."""
    right: int
    """The number of those with the verdict ok."""
    verdicts: Digest
    """The SHA-256 of all verdicts: where two results agree, it is the same."""
    file: Content
    """All results in their order, as a msgpack list of ``CaseResult``."""


class Result(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=True):
    """An executor's report of a replica that the box ran to a verdict."""

    verdict: Verdict
    compile: StepResult | None = None
    execute: StepResult | None = None
    kept: Mapping[str, Content] = {}
    """Kept output files by path, always relative, never with ``..``."""
    kept_dropped: tuple[str, ...] = ()
    """Paths that matched ``outputs`` but were over the caps or not regular files."""
    finding: Finding | None = None
    """The reason for the verdict wrong_answer or format_error; of several cases, of the first that failed."""
    cases: tuple[CaseResult, ...] = ()
    """Those that were run. The execute step has their outputs and times together."""
    many: ManyCases | None = None
    """All cases, where there are too many for ``cases``. Then that has only some, the failed ones first."""
    points: float | None = None
    """The points that were made, where the tests lie apart (``Spec.tests``)."""
    fetch_time: float = 0.0
    """Seconds that went by on the executor before the first program: for the box and its files."""

    def contents(self) -> list[Content]:
        found: list[Content] = []
        for step in (self.compile, self.execute):
            if step:
                found += step.stdout, step.stderr
        found += self.kept.values()
        return [*found, self.many.file] if self.many else found


class Failure(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An executor's report of a replica that it could not run."""

    error_class: ErrorClass
    message: str
    """For a person: what failed and what to do about it."""
    started: bool = False
    """True if a program of the task had begun to run."""

"""What a run produces: contents, verdicts, step and case results, and infrastructure failures."""

from __future__ import annotations

import enum
import functools
import hashlib
import itertools
import struct
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from accord.core.model.errors import Corrupt
from accord.core.model.ids import Digest
from accord.core.model.limits import Limits
from accord.core.model.serialization import Decoder, encode


class Content(msgspec.Struct, frozen=True, kw_only=True):
    """Bytes that are either inline in the document, or in the blob store under their digest."""

    digest: Digest
    size: int
    inline: bytes | None = None


def inline_content(data: bytes) -> Content:
    digest = Digest(hashlib.sha256(data).hexdigest())
    return Content(digest=digest, size=len(data), inline=data)


def is_damaged(content: Content) -> bool:
    """Return whether the content has inline bytes that do not match its digest. SQLite has no
    checksums, so it would not notice such corruption.
    """
    return content.inline is not None and inline_content(content.inline) != content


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


LIMIT_VERDICTS = (
    Verdict.TIME_LIMIT,
    Verdict.MEMORY_LIMIT,
    Verdict.OUTPUT_LIMIT,
    Verdict.DISK_LIMIT,
)


class ErrorClass(enum.StrEnum):
    """The reason why the infrastructure failed a replica."""

    NETWORK_FAIL = "network_fail"
    INTERNAL_FAIL = "internal_fail"
    RESOURCE_FAIL = "resource_fail"
    LOST = "lost"
    CHECKER_FAIL = "checker_fail"
    """A problem's checker failed on the output. If it fails again, the output counts as wrong."""
    STARVED = "starved"
    """The machine was too busy, or paused, for a verdict. This does not count against the executor
    or the task.
    """
    MEMORY_SHORTAGE = "memory_shortage"
    """A compiler or checker needed more memory than the executor's other runs left. The retry runs alone."""
    INTERRUPTED = "interrupted"
    """The run failed after a signal, a pause or a clock change. If the retries are interrupted too,
    the last verdict is accepted.
    """
    TOOLCHAIN_FAIL = "toolchain_fail"
    """The run failed while the machine's compiler or interpreter was broken, or being changed."""
    ENVIRONMENT_FAIL = "environment_fail"
    """A run with an image or packages failed for an unknown reason, on an executor whose other sandboxes
    work. It is retried, but does not count against the executor, because a user's files may cause it.
    """
    NO_SPACE = "no_space"
    """The task's environment or output did not fit on a disk. This does not count against the executor."""
    DAMAGED_INPUT = "damaged_input"
    """The server's copy of an input file is damaged or missing. This does not count against the
    executor.
    """
    BAD_INPUT = "bad_input"
    """The task's own archive or files are unusable, so a retry would fail too."""


TRANSIENT_ERROR_CLASSES = (
    ErrorClass.STARVED,
    ErrorClass.MEMORY_SHORTAGE,
    ErrorClass.INTERRUPTED,
    ErrorClass.TOOLCHAIN_FAIL,
)
"""The error classes that count neither against the executor's reputation nor toward
``max_error_replicas``.
"""


class StackFrame(msgspec.Struct, frozen=True, kw_only=True):
    """One frame of an exception's traceback."""

    file: str
    line: int
    function: str
    locals: Mapping[str, str] = {}
    """The truncated values of the frame's local variables."""


class ExceptionInfo(msgspec.Struct, frozen=True, kw_only=True):
    """An uncaught exception, as reported by the Python program itself."""

    type: str
    """The class name, qualified with its module."""
    message: str = ""
    classes: tuple[str, ...] = ()
    """The names of the exception's class and base classes, most specific first."""
    frames: tuple[StackFrame, ...] = ()
    """The traceback's frames, outermost first. A long traceback keeps only its first and last frames."""


class StepResult(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of one step. Exactly one of exit_code and signal is set once it has run."""

    exit_code: int | None = None
    signal: int | None = None
    wall_time: float = 0.0
    cpu_time: float = 0.0
    """The CPU time of the whole process tree, in seconds."""
    peak_memory: int = 0
    """The peak memory in bytes: of the whole process tree if a cgroup measures it, otherwise from
    sampled RSS.
    """
    processes: int = 0
    """The peak number of processes; 0 if not measured."""
    bytes_written: int = 0
    """Bytes that the step's processes wrote to any destination; 0 if not measured."""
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
    """The expected value at ``location``, truncated; None if it is unknown."""
    actual: str | None = None
    """The actual value at ``location``."""


MAX_REASON_CHARS = 300
MAX_TEST_NAMES = 1000
"""The most names that a function test may take from the program, and the most attributes and operators
that it may use on the program's objects.
"""
_MAX_TEST_NAME_CHARS = 100


class TestIsolation(msgspec.Struct, frozen=True, kw_only=True):
    """Whether a function test ran apart from the program, which could otherwise have cheated it.

    For a reference solution, it says instead how the test is to be run for submissions.
    """

    isolated: bool
    reason: str = ""
    """Why the test is not isolated."""
    unsupported: int = 0
    """The number of test cases that needed a value or operation that cannot pass between the
    isolated test and the program.
    """
    write_back: bool = False
    """For a reference solution: whether the test needs to see changes to shared values."""
    used_interface: tuple[str, ...] | None = None
    """For a reference solution: the attributes and operators that the test used on its objects."""
    entry_points: tuple[str, ...] = ()
    """For a reference solution: the names that the test took from it."""


def combine_isolations(isolations: Iterable[TestIsolation]) -> TestIsolation | None:
    """Merge the isolation reports of several tests, or return None if there are none.

    ``isolated`` and ``reason`` come from the first test that is not isolated, if any. The counts are
    added up, and the names are merged.
    """
    isolations = list(isolations)
    if not isolations:
        return None
    interfaces = [item.used_interface for item in isolations if item.used_interface is not None]
    return msgspec.structs.replace(
        min(isolations, key=lambda item: item.isolated),
        unsupported=sum(item.unsupported for item in isolations),
        write_back=any(item.write_back for item in isolations),
        used_interface=tuple(sorted(set().union(*interfaces))) if interfaces else None,
        entry_points=tuple(sorted({name for item in isolations for name in item.entry_points})),
    )


def sanitize_test_isolation(isolation: TestIsolation | None) -> TestIsolation | None:
    if isolation is None:
        return None
    clean = msgspec.structs.replace(
        isolation,
        reason=isolation.reason[:MAX_REASON_CHARS],
        unsupported=max(0, isolation.unsupported),
        used_interface=isolation.used_interface and _limit_names(isolation.used_interface),
        entry_points=_limit_names(isolation.entry_points),
    )
    return isolation if clean == isolation else clean


def _limit_names(names: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(n[:_MAX_TEST_NAME_CHARS] for n in names[:MAX_TEST_NAMES] if n.isidentifier())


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
    """The start and end offsets of the test case's output within the execute step's stdout."""
    stderr: tuple[int, int] = (0, 0)
    feedback: Feedback | None = None
    share: float = 1.0
    """The fraction of the test case's points that the checker awarded, from 0 to 1."""
    index: int | None = None
    """The test case's index among the spec's test cases, from 0. None if that equals its index in
    the list of results.
    """
    runs: int = 1
    """How often the test case ran: more than once if it ended just over a time limit. The other
    fields describe the fastest run.
    """
    test_isolation: TestIsolation | None = None
    """Whether the function test was isolated from the program. None for other kinds of test case."""
    test_skipped: bool = False
    """True if the function test has skipped itself. The verdict is then ok, without points."""


class EncodedCases(msgspec.Struct, frozen=True, kw_only=True):
    """Test case results in the form in which they are sent and stored. ``Result.cases`` decodes them.

    The judicator only limits and compares these byte strings, so its work does not grow with the number
    of test cases. What replicas must agree on is separate from the rest, and is stored only once: an
    executor cannot report one verdict for the comparison and another for display.
    """

    verdicts: bytes
    """The verdicts, as one byte per test case. Each is a key of ``VERDICT_BY_CODE``."""
    stdout_offsets: bytes
    """The start and end of each test case's output, as two 64-bit big-endian integers."""
    details: bytes
    """The remaining fields of each test case's result, as a msgpack list of ``_CaseDetails``."""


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


SHORT_DIGEST_CHARS = 12
"""This many digits of a toolchain's digest are shown, and are enough to select it."""
MAX_VERSION_CHARS = 200


class ToolchainInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The identity of a toolchain."""

    name: str
    """The language, or ``LANGUAGE@VARIANT``, such as java@21 or python@pypy."""
    version: str = ""
    """The line that the language's version command prints."""
    digest: str = ""
    """The SHA-256 of an installed toolchain. It is empty for a host toolchain."""

    @property
    def language(self) -> str:
        return self.name.partition("@")[0]

    @property
    def variant(self) -> str:
        return self.name.partition("@")[2]

    def __str__(self) -> str:
        return f"{self.name}: {self.version} [{self.digest[:SHORT_DIGEST_CHARS] or 'host'}]"


class Result(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag=True, dict=True):
    """An executor's report of a replica that ran to a verdict."""

    verdict: Verdict
    compile: StepResult | None = None
    execute: StepResult | None = None
    output_files: Mapping[str, Content] = {}
    """Output files by path. Paths are relative and never contain ``..``."""
    dropped_output_files: tuple[str, ...] = ()
    """The first paths that matched ``outputs``, but could not be kept. ``output_files.py`` has the rules."""
    feedback: Feedback | None = None
    """The reason for wrong_answer or format_error. With test cases, it describes the first failure."""
    encoded_cases: EncodedCases | None = None
    """The test cases that ran. The execute step has their concatenated output and total times."""
    spilled_cases: SpilledCases | None = None
    """A reference to all test case results, if they are too many to store inline. ``cases`` then
    has only some, failures first.
    """
    points: float | None = None
    """The score, if the test cases are in a pack (``Spec.case_pack``)."""
    score_visibility: str = "visible"
    """When students may see ``points``. Unless it is ``visible``, summaries and redacted tasks omit them."""
    group_points: Mapping[int, float] = {}
    """The score of each of the pack's groups that was judged, by its position from 0."""
    fetch_time: float = 0.0
    """Seconds that the executor spent preparing the sandbox and its files before the first step."""
    test_isolation: TestIsolation | None = None
    """Whether the function tests were isolated. If any was not, this describes the first such test."""
    toolchain: ToolchainInfo | None = None
    """The toolchain that compiled and ran the program. None if the task has no language."""
    isolation: str | None = None
    """The isolation level of the sandboxes, if any has run."""

    @functools.cached_property
    def cases(self) -> tuple[CaseResult, ...]:
        """The test cases that ran, decoded and sanitized. Malformed details are left out."""
        if self.encoded_cases is None:
            return ()
        cases = _decode_cases(self.encoded_cases)
        return sanitize_cases(cases, self.execute or StepResult(), MAX_INLINE_FEEDBACK_CHARS)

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


# -- encoding test case results ----------------------------------------------------------


VERDICT_BY_CODE = {
    ord("A"): Verdict.OK,
    ord("C"): Verdict.COMPILE_ERROR,
    ord("R"): Verdict.RUNTIME_ERROR,
    ord("W"): Verdict.WRONG_ANSWER,
    ord("F"): Verdict.FORMAT_ERROR,
    ord("T"): Verdict.TIME_LIMIT,
    ord("M"): Verdict.MEMORY_LIMIT,
    ord("O"): Verdict.OUTPUT_LIMIT,
    ord("D"): Verdict.DISK_LIMIT,
}
"""The verdict for each one-byte code. The codes are stored, so they must never change."""
_CODE_BY_VERDICT = {verdict: code for code, verdict in VERDICT_BY_CODE.items()}
STDOUT_OFFSETS_FORMAT = struct.Struct(">qq")
MAX_INLINE_FEEDBACK_CHARS = 16 << 10
"""The maximum total length of the feedback in a task's document. Test cases beyond it keep only
their verdict.
"""
SCORE_RANGE_CHECK = "score_range"
"""The ``check`` of a task's feedback if its checker has given a score outside a test case's range."""
_VERDICTS_WITH_FEEDBACK = frozenset(Verdict) - {Verdict.OK, Verdict.COMPILE_ERROR}


class _CaseDetails(msgspec.Struct, frozen=True, array_like=True):
    """The fields of ``CaseResult`` that replicas need not agree on. Add new ones at the end."""

    exit_code: int | None
    signal: int | None
    limit: str | None
    wall_time: float
    cpu_time: float
    peak_memory: int
    stderr: tuple[int, int]
    feedback: Feedback | None
    share: float
    index: int | None
    runs: int = 1
    test_isolation: TestIsolation | None = None
    test_skipped: bool = False


_decode_details = Decoder(tuple[_CaseDetails, ...])


def encode_cases(cases: Sequence[CaseResult]) -> EncodedCases | None:
    """Return the value of ``Result.encoded_cases`` for these test case results."""
    if not cases:
        return None
    fields = _CaseDetails.__struct_fields__
    return EncodedCases(
        verdicts=bytes(_CODE_BY_VERDICT[case.verdict] for case in cases),
        stdout_offsets=b"".join(STDOUT_OFFSETS_FORMAT.pack(*case.stdout) for case in cases),
        details=encode([[getattr(case, name) for name in fields] for case in cases]),
    )


def _decode_cases(encoded: EncodedCases) -> list[CaseResult]:
    try:
        details = _decode_details(encoded.details)
    except Corrupt:  # the verdicts were validated and compared, so they can still be shown
        details = ()
    return [
        CaseResult(
            verdict=VERDICT_BY_CODE[code],
            stdout=offsets,
            **(msgspec.structs.asdict(details[n]) if n < len(details) else {}),
        )
        for n, (code, offsets) in enumerate(
            zip(
                encoded.verdicts,
                STDOUT_OFFSETS_FORMAT.iter_unpack(encoded.stdout_offsets),
                strict=True,
            )
        )
    ]


def sanitize_cases(
    cases: Iterable[CaseResult], step: StepResult, max_feedback_chars: int
) -> tuple[CaseResult, ...]:
    """Clamp reported test case results to the execute step that ran them all, and limit their feedback.

    The judicator has already clamped that step to what is plausible.
    """
    return limit_total_feedback([_sanitize_case(case, step) for case in cases], max_feedback_chars)


def _sanitize_case(case: CaseResult, step: StepResult) -> CaseResult:
    return msgspec.structs.replace(
        case,
        limit=case.limit if case.limit in Limits.__struct_fields__ else None,
        wall_time=clamp(case.wall_time, step.wall_time),
        cpu_time=clamp(case.cpu_time, step.cpu_time),
        peak_memory=max(0, case.peak_memory),
        stdout=_clamp_offsets(case.stdout, step.stdout),
        stderr=_clamp_offsets(case.stderr, step.stderr),
        feedback=sanitize_feedback(case.feedback, case.verdict, is_partial=case.share < 1),
        share=case.share if 0 <= case.share <= 1 else 0.0,  # also catches NaN
        index=None if case.index is None else max(0, case.index),
        test_isolation=sanitize_test_isolation(case.test_isolation),
    )


def _clamp_offsets(offsets: tuple[int, int], stream: Content) -> tuple[int, int]:
    start = min(max(offsets[0], 0), stream.size)
    return start, min(max(offsets[1], start), stream.size)


def clamp(value: float, maximum: float) -> float:
    """Limit a value to the range from 0 to ``maximum``. NaN becomes 0."""
    return min(value, maximum) if value > 0 else 0.0


def sanitize_feedback(
    feedback: Feedback | None, verdict: Verdict, *, is_partial: bool = False
) -> Feedback | None:
    """Return the feedback, or None if it is too long or the verdict should have none.

    Feedback is expected for a failed check, a partial score, a score out of range, and a failed run, on
    which an interactor may comment.
    """
    is_expected = is_partial or verdict in _VERDICTS_WITH_FEEDBACK
    is_expected |= feedback is not None and feedback.check == SCORE_RANGE_CHECK
    fits = _feedback_chars(feedback) <= MAX_INLINE_FEEDBACK_CHARS
    return feedback if is_expected and fits else None


def limit_total_feedback(
    cases: Sequence[CaseResult], max_chars: int = MAX_INLINE_FEEDBACK_CHARS
) -> tuple[CaseResult, ...]:
    """Drop the feedback of all test cases from the one at which the total exceeds ``max_chars``."""
    sizes = itertools.accumulate(_feedback_chars(case.feedback) for case in cases)
    return tuple(
        case if size <= max_chars else msgspec.structs.replace(case, feedback=None)
        for case, size in zip(cases, sizes, strict=True)
    )


def _feedback_chars(feedback: Feedback | None) -> int:
    if feedback is None:
        return 0
    texts = (feedback.message, feedback.location, feedback.expected, feedback.actual)
    return sum(len(text) for text in texts if text)

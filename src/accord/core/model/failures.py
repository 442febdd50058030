"""Classifies failures.

One table maps exceptions, signals, limits and exit codes to a failure class and a stable code.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping

import msgspec

from accord.core.model.output_files import explain_lost_files
from accord.core.model.replica import Replica
from accord.core.model.result import (
    ErrorClass,
    ExceptionInfo,
    Result,
    StepResult,
    Verdict,
)
from accord.core.model.spec import Spec

FailureClass = ErrorClass | Verdict


class FailureSource(enum.StrEnum):
    """The evidence that identifies a failure, in order of precedence."""

    CHECK = "check"
    LIMIT = "limit"
    EXCEPTION = "exception"
    SIGNAL = "signal"
    EXIT_CODE = "exit code"
    EXECUTOR = "executor"


class FailureKind(msgspec.Struct, frozen=True):
    """A row of the failure table."""

    source: FailureSource
    key: str
    """An exception class name, a limit name, a signal number, an exit code, or ``any``."""
    failure_class: FailureClass
    code: str
    description: str
    message_contains: str = ""
    """A substring that the exception's message must also contain."""


def _failure_kinds(
    source: FailureSource,
    failure_class: FailureClass,
    *rows: tuple[str, str, str],
    message_contains: str = "",
) -> list[FailureKind]:
    """Build the table rows of one failure class from (key, code, description) tuples."""
    return [
        FailureKind(source, key, failure_class, code, description, message_contains)
        for key, code, description in rows
    ]


def _network_failures(
    code: str, description: str, *names: str, message_contains: str = ""
) -> list[FailureKind]:
    rows = ((name, code, description) for name in names)
    return _failure_kinds(
        FailureSource.EXCEPTION, ErrorClass.NETWORK_FAIL, *rows, message_contains=message_contains
    )


_RUNTIME = Verdict.RUNTIME_ERROR
_NO_ROUTE = "The network or host cannot be reached."


FAILURE_KINDS: tuple[FailureKind, ...] = (
    *_failure_kinds(
        FailureSource.CHECK,
        Verdict.WRONG_ANSWER,
        ("expected", "wrong_answer", "The output is not the expected one."),
    ),
    *_failure_kinds(
        FailureSource.CHECK,
        Verdict.FORMAT_ERROR,
        ("format", "format_error", "The output has the wrong format."),
    ),
    *_failure_kinds(
        FailureSource.LIMIT,
        Verdict.TIME_LIMIT,
        ("wall", "wall_limit", "The program ran too long."),
        ("cpu", "cpu_limit", "The program used too much CPU time."),
    ),
    *_failure_kinds(
        FailureSource.LIMIT,
        Verdict.MEMORY_LIMIT,
        ("memory", "memory_limit", "The program used too much memory."),
    ),
    *_failure_kinds(
        FailureSource.LIMIT,
        Verdict.OUTPUT_LIMIT,
        (
            "output",
            "output_limit",
            "The program printed too much, or an output file could not be kept.",
        ),
    ),
    *_failure_kinds(
        FailureSource.LIMIT,
        Verdict.DISK_LIMIT,
        ("file", "file_limit", "The program wrote a file that is too large."),
        ("disk", "disk_limit", "The program wrote too much to disk."),
    ),
    *_failure_kinds(
        FailureSource.LIMIT,
        _RUNTIME,
        ("processes", "process_limit", "The program needs more processes than allowed."),
        ("open_files", "open_files_limit", "The program opened too many files."),
    ),
    *_network_failures(
        "name_not_found", "The name of the host was not found.", "socket.gaierror", "socket.herror"
    ),
    *_network_failures(
        "connection_refused", "The connection was refused.", "ConnectionRefusedError"
    ),
    *_network_failures(
        "connection_lost",
        "The other side closed the connection.",
        "ConnectionResetError",
        "ConnectionAbortedError",
        "ConnectionError",
    ),
    *_network_failures(
        "network_timeout", "The request timed out.", "TimeoutError", message_contains="timed out"
    ),
    *_network_failures("network_timeout", "The request timed out.", "socket.timeout"),
    *_network_failures(
        "unreachable", _NO_ROUTE, "OSError", message_contains="Network is unreachable"
    ),
    *_network_failures("unreachable", _NO_ROUTE, "OSError", message_contains="No route to host"),
    *_network_failures("tls", "No secure connection could be made.", "ssl.SSLError"),
    *_network_failures(
        "http_status",
        "The server responded with an error.",
        "urllib.error.HTTPError",
        "requests.exceptions.HTTPError",
        "httpx.HTTPStatusError",
        "aiohttp.client_exceptions.ClientResponseError",
    ),
    *_failure_kinds(
        FailureSource.EXCEPTION,
        _RUNTIME,
        *(
            (name, "bad_url", "The URL is not valid.")
            for name in (
                "http.client.InvalidURL",
                "requests.exceptions.InvalidURL",
                "requests.exceptions.InvalidSchema",
                "requests.exceptions.MissingSchema",
                "httpx.UnsupportedProtocol",
            )
        ),
    ),
    *_network_failures(
        "http",
        "A request over HTTP failed.",
        "urllib.error.URLError",
        "http.client.HTTPException",
        "requests.exceptions.ConnectionError",
        "requests.exceptions.Timeout",
        "requests.exceptions.RequestException",
        "urllib3.exceptions.HTTPError",
        "httpx.TransportError",
        "httpx.HTTPError",
        "aiohttp.client_exceptions.ClientError",
    ),
    *_failure_kinds(
        FailureSource.EXCEPTION,
        _RUNTIME,
        ("MemoryError", "out_of_memory", "Python ran out of memory."),
        ("RecursionError", "recursion", "The recursion is too deep."),
        ("SyntaxError", "syntax", "The Python code has a syntax error."),
        ("ImportError", "import", "A Python module is missing."),
        ("EOFError", "input_ended", "The program expected more input."),
        ("any", "exception", "Any other exception."),
    ),
    *_failure_kinds(
        FailureSource.SIGNAL,
        _RUNTIME,
        ("4", "illegal_instruction", "SIGILL"),
        ("6", "aborted", "SIGABRT: the program aborted, for example after a failed assertion."),
        ("7", "bus_error", "SIGBUS"),
        ("8", "arithmetic", "SIGFPE: an arithmetic error, such as a division by zero."),
        (
            "9",
            "killed",
            "SIGKILL from the program itself or from outside. Accord cannot tell which.",
        ),
        ("11", "segmentation_fault", "SIGSEGV: the program used invalid memory."),
        ("13", "broken_pipe", "SIGPIPE: the program wrote to a closed pipe."),
        (
            "31",
            "forbidden_call",
            "SIGSYS: a forbidden system call, such as any of a 32-bit program.",
        ),
        ("any", "signal", "Any other signal."),
    ),
    *_failure_kinds(
        FailureSource.EXIT_CODE,
        _RUNTIME,
        ("126", "not_executable", "The command cannot be run."),
        ("127", "command_not_found", "There is no such command."),
        ("any", "exit_code", "Any other exit code but 0."),
    ),
    *_failure_kinds(
        FailureSource.EXIT_CODE,
        Verdict.COMPILE_ERROR,
        ("compile", "compile_error", "The program does not compile."),
    ),
    *(
        FailureKind(FailureSource.EXECUTOR, what, fails_as, code, meaning)
        for what, fails_as, code, meaning in (
            (
                "sandbox",
                ErrorClass.INTERNAL_FAIL,
                "internal",
                "The sandbox or the executor failed.",
            ),
            ("network", ErrorClass.NETWORK_FAIL, "network", "The network of the executor failed."),
            (
                "resources",
                ErrorClass.RESOURCE_FAIL,
                "resources",
                "The machine had no free memory, processes or file descriptors.",
            ),
            (
                "environment",
                ErrorClass.ENVIRONMENT_FAIL,
                "environment",
                "The executor failed to unpack, mount or run the task's environment.",
            ),
            (
                "disk",
                ErrorClass.NO_SPACE,
                "no_space",
                "There was no disk space for the task's environment or output.",
            ),
            (
                "store",
                ErrorClass.DAMAGED_INPUT,
                "damaged_input",
                "An input file is damaged or missing on the server. Upload it again.",
            ),
            (
                "overload",
                ErrorClass.STARVED,
                "starved",
                "The machine was too busy, paused or short of disk space for a verdict.",
            ),
            (
                "memory",
                ErrorClass.MEMORY_SHORTAGE,
                "memory_shortage",
                "The executor's other runs left too little memory for a compiler or checker.",
            ),
            (
                "interruption",
                ErrorClass.INTERRUPTED,
                "interrupted",
                "The run failed after a signal, a pause or a clock change.",
            ),
            (
                "toolchain",
                ErrorClass.TOOLCHAIN_FAIL,
                "toolchain",
                "The machine's compiler or interpreter was broken, or being changed.",
            ),
            ("no response", ErrorClass.LOST, "lost", "The executor stopped responding."),
            (
                "checker",
                ErrorClass.CHECKER_FAIL,
                "checker",
                "The problem's checker failed on the output.",
            ),
            ("input", ErrorClass.BAD_INPUT, "bad_input", "The files of the task cannot be used."),
        )
    ),
)
"""The table that classifies failures. The first matching row wins. For an exception, its most
specific class is tried first.
"""


NETWORK_OFF = FailureKind(
    FailureSource.EXCEPTION,
    "network",
    _RUNTIME,
    "network_off",
    "The network is off for this task.",
)
"""The failure kind that replaces any network_fail if the task has no network access."""


VERDICT_BY_LIMIT: Mapping[str, Verdict] = {
    kind.key: kind.failure_class
    for kind in FAILURE_KINDS
    if kind.source is FailureSource.LIMIT
    and isinstance(kind.failure_class, Verdict)
    and kind.failure_class is not _RUNTIME
}
"""The limits that determine the verdict when they are hit, however the program exits."""


FAILURE_CODES = frozenset(kind.code for kind in (*FAILURE_KINDS, NETWORK_OFF))
FAILURE_CLASSES = frozenset(str(kind.failure_class) for kind in FAILURE_KINDS)


def classify_replica(spec: Spec, replica: Replica) -> FailureKind | None:
    """Return how a replica failed, or None if it did not fail or is not over."""
    if replica.result is not None:
        return classify_result(replica.result, network=spec.network)
    if replica.error_class is None:
        return None
    return next(
        kind
        for kind in FAILURE_KINDS
        if kind.source is FailureSource.EXECUTOR and kind.failure_class is replica.error_class
    )


def classify_result(result: Result, *, network: bool) -> FailureKind | None:
    """Return how a program failed, or None if its verdict is ok. ``network``: whether it had network
    access.
    """
    verdict = result.verdict
    if verdict is Verdict.OK:
        return None
    if verdict in (Verdict.WRONG_ANSWER, Verdict.FORMAT_ERROR):
        return next(kind for kind in FAILURE_KINDS if kind.failure_class is verdict)
    if verdict is Verdict.COMPILE_ERROR:
        return _find_kind(FailureSource.EXIT_CODE, "compile")
    if explain_lost_files(result):
        return _find_kind(FailureSource.LIMIT, "output")

    step = result.execute or result.compile or StepResult()
    if step.limit is not None and (failure := _find_kind(FailureSource.LIMIT, step.limit)):
        return failure
    if step.exception is not None:
        failure = _classify_exception(step.exception)
        return (
            NETWORK_OFF
            if failure.failure_class is ErrorClass.NETWORK_FAIL and not network
            else failure
        )

    if step.signal is not None:
        return _find_kind(FailureSource.SIGNAL, str(step.signal)) or _find_kind(
            FailureSource.SIGNAL, "any"
        )
    return _find_kind(FailureSource.EXIT_CODE, str(step.exit_code)) or _find_kind(
        FailureSource.EXIT_CODE, "any"
    )


def _find_kind(source: FailureSource, key: str) -> FailureKind | None:
    return _KIND_BY_KEY.get((source, key))


_KIND_BY_KEY = {(kind.source, kind.key): kind for kind in reversed(FAILURE_KINDS)}
_KINDS_BY_EXCEPTION: dict[str, list[FailureKind]] = {}
for _kind in FAILURE_KINDS:
    if _kind.source is FailureSource.EXCEPTION:
        _KINDS_BY_EXCEPTION.setdefault(_kind.key, []).append(_kind)


def _classify_exception(exception: ExceptionInfo) -> FailureKind:
    for class_name in (*exception.classes, "any"):
        for failure in _KINDS_BY_EXCEPTION.get(class_name, ()):
            if failure.message_contains in exception.message:
                return failure
    return _KINDS_BY_EXCEPTION["any"][0]


def describe_failure(failure: FailureKind, result: Result) -> str:
    if explanation := explain_lost_files(result):
        return explanation

    step = result.execute or result.compile
    if step is not None and step.exception is not None:
        return f"{step.exception.type}: {step.exception.message}"[:500].rstrip(": ")
    if step is not None and step.exit_code and step.limit is None:
        return f"It ended with exit code {step.exit_code}."
    return failure.description

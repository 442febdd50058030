"""Classify failures, and decide on retries: how often, how soon, where and with how much memory.

One table maps exceptions, signals, limits and exit codes to a failure class and a stable code. By default
only infrastructure failures are retried, and network errors of tasks that may use the network; anything
else that a program does is a result. A task's ``retry`` rules override this. Each attempt is a replica.
While attempts remain, a failed replica gets the outcome ``retried``: its result can be read, but does not
become the task's result.
"""

from __future__ import annotations

import enum
import itertools
import zlib
from collections.abc import Callable, Collection, Iterable, Mapping

import msgspec

from accord.core.model.masking import mask_secrets
from accord.core.model.output_files import explain_lost_files
from accord.core.model.policy import Policy
from accord.core.model.replica import Outcome, Replica, ReplicaState
from accord.core.model.result import (
    ErrorClass,
    ExceptionInfo,
    Result,
    StackFrame,
    StepResult,
    Verdict,
)
from accord.core.model.spec import SECRET_MASK, RetryRule, Spec
from accord.core.model.task import NEVER, ErrorMask, Task
from accord.core.model.volunteers import counted_replicas

MAX_RETRY_DELAY_SECONDS = 60.0
"""Caps the backoff between attempts, unless a task's retry rule sets ``max_delay``."""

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


# -- exception records -------------------------------------------------------------------

_EXCEPTION_DECODER = msgspec.json.Decoder(ExceptionInfo)
_MAX_TYPE_CHARS = 200
_MAX_MESSAGE_CHARS = 2_000
_MAX_CLASSES = 12
_MAX_FRAMES = 20
_MAX_LOCALS = 12
_MAX_TEXT_CHARS = 100
_MAX_PATH_CHARS = 300
_SECRET_PREFIX_CHARS = 6
"""Secrets are recognized by a prefix, because the values of locals may be truncated."""


def parse_exception_info(data: bytes, secrets: Collection[str]) -> ExceptionInfo | None:
    """Parse a program's exception record, mask ``secrets`` and truncate it. Return None if it is
    malformed.
    """
    try:
        exception = _EXCEPTION_DECODER.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return None
    prefixes = [
        _strip_backslashes(repr(secret)[1:-1])[:_SECRET_PREFIX_CHARS]
        for secret in secrets
        if secret
    ]
    message = mask_secrets(
        exception.message, secrets, truncated=len(exception.message) >= _MAX_MESSAGE_CHARS
    )
    frames = tuple(_mask_locals(frame, prefixes) for frame in exception.frames)
    return truncate_exception_info(
        msgspec.structs.replace(exception, message=message, frames=frames)
    )


def _mask_locals(frame: StackFrame, secret_prefixes: list[str]) -> StackFrame:
    masked_locals = {
        name: SECRET_MASK
        if any(prefix in _strip_backslashes(text) for prefix in secret_prefixes)
        else text
        for name, text in frame.locals.items()
    }
    return msgspec.structs.replace(frame, locals=masked_locals)


def _strip_backslashes(text: str) -> str:
    """Remove all backslashes from a string.

    Whether ``repr`` escapes a quote depends on the rest of the string, so compare without backslashes.
    """
    return text.replace("\\", "")


def truncate_exception_info(exception: ExceptionInfo) -> ExceptionInfo:
    """Limit the size of every part of an untrusted exception record."""
    return ExceptionInfo(
        type=exception.type[:_MAX_TYPE_CHARS],
        message=exception.message[:_MAX_MESSAGE_CHARS],
        classes=tuple(kind[:_MAX_TYPE_CHARS] for kind in exception.classes[:_MAX_CLASSES]),
        frames=tuple(
            StackFrame(
                file=frame.file[-_MAX_PATH_CHARS:],
                line=min(max(frame.line, 0), 1 << 31),
                function=frame.function[:_MAX_TEXT_CHARS],
                locals={
                    name[:_MAX_TEXT_CHARS]: text[:_MAX_TEXT_CHARS]
                    for name, text in list(frame.locals.items())[:_MAX_LOCALS]
                },
            )
            for frame in exception.frames[:_MAX_FRAMES]
        ),
    )


# -- which failures are retried ----------------------------------------------------------


DEFAULT_RETRY_RULES: Mapping[str, RetryRule] = {str(ErrorClass.NETWORK_FAIL): RetryRule(attempts=3)}

FAILED_OUTCOMES = frozenset(
    {
        Outcome.CLIENT_ERROR,
        Outcome.NO_REPLY,
        Outcome.VALIDATE_ERROR,
        Outcome.ABORTED,
        Outcome.DETACHED,
        Outcome.RETRIED,
    }
)
"""The outcomes of failed attempts. A replica that was not needed or was returned unstarted (handed
back) is not an attempt.
"""

_ERROR_BIT_BY_OUTCOME = {
    Outcome.CLIENT_ERROR: ErrorMask.TOO_MANY_ERRORS,
    Outcome.NO_REPLY: ErrorMask.TOO_MANY_LOST,
    Outcome.DETACHED: ErrorMask.TOO_MANY_LOST,
}
_MIB = 1 << 20


class NextAttempt(msgspec.Struct, frozen=True):
    """The delay and the memory of the next attempt."""

    delay: float = 0.0
    """Seconds before the attempt may be sent."""
    memory: int = 0
    """The execute step's memory limit in bytes; 0 to use the spec's."""


def count_failed_attempts(replicas: Iterable[Replica]) -> int:
    return sum(r.outcome in FAILED_OUTCOMES for r in replicas)


MAX_INTERRUPTED_REPLICAS = 2


def may_repeat_interrupted_run(task: Task) -> bool:
    """Return whether the task would be retried if a replica reported an interruption: a failure
    after a signal, a pause or a clock change.

    A program can cause such an interruption itself, on every attempt. So if no retry is left, the
    executor must report the program's verdict instead, or the task would fail without one.
    """
    replicas = [r for r in counted_replicas(task) if r.outcome is not Outcome.DIDNT_NEED]
    rule = task.spec.retry.get(ErrorClass.INTERRUPTED)
    retries_left = (rule.attempts if rule else MAX_INTERRUPTED_REPLICAS) - sum(
        r.error_class is ErrorClass.INTERRUPTED for r in replicas
    )
    replicas_left = task.spec.redundancy.max_total_replicas - len(replicas)
    # All replicas that are not over may be interrupted at once.
    return retries_left > 0 and replicas_left >= sum(r.outcome is None for r in replicas)


# -- tasks that kill executors -----------------------------------------------------------


KILLS_EXECUTORS_MESSAGE = (
    "The program repeatedly killed its executor, also when it ran alone. It may use up the memory."
)
_DEATHS_BEFORE_RUNNING_ALONE = 2
"""One death is usually the machine's fault. Giving each of its tasks a whole executor would cost too much."""


def list_executor_deaths(task: Task) -> list[Replica]:
    """Return the replicas whose executor died. One that was reported later had only been cut off."""
    return [r for r in task.replicas if r.executor_died and r.started and r.received_time is None]


def must_run_alone(task: Task) -> bool:
    """Return whether the task's next replica needs an executor to itself (rule F5)."""
    return len(list_executor_deaths(task)) >= _DEATHS_BEFORE_RUNNING_ALONE or any(
        r.error_class is ErrorClass.MEMORY_SHORTAGE for r in task.replicas
    )


def kills_executors(task: Task) -> bool:
    """Return whether the task has been shown to kill its executors (rule F6)."""
    deaths = list_executor_deaths(task)
    if len(deaths) <= task.spec.redundancy.max_lost_replicas:
        return False
    alone = [r for r in deaths if r.alone]
    # Replicas that ran at the same time may have died in one outage.
    died_in_turn = any(
        (earlier.over_time or 0.0) <= (later.sent_time or 0.0)
        for earlier, later in itertools.permutations(alone, 2)
    )
    return died_in_turn and not any(r.result for r in task.replicas)


# -- a task's retry rules ----------------------------------------------------------------


def retry_rule_for(
    spec: Spec, failure: FailureKind, exit_code: int | None = None
) -> tuple[str, RetryRule] | None:
    """Return the (key, rule) that retries a failure, or None. Tries exit:N, then its code, then its class."""
    for name in (f"exit:{exit_code}", failure.code, str(failure.failure_class)):
        rule = spec.retry.get(name) or DEFAULT_RETRY_RULES.get(name)
        if rule is not None:
            return name, rule
    return None


def retry_rule_for_replica(spec: Spec, replica: Replica) -> tuple[str, RetryRule] | None:
    """Return the (key, rule) that retries a finished replica, or None."""
    failure = classify_replica(spec, replica)
    if not failure:
        return None
    step = replica.result.execute if replica.result else None
    return retry_rule_for(spec, failure, step.exit_code if step else None)


def retry_fields(
    task: Task, result: Result, now: float, policy: Policy
) -> dict[str, object] | None:
    """Return the fields to set on the replica if its result is to be retried before the deadline, else
    None.
    """
    failure = classify_result(result, network=task.spec.network)
    if failure is None or task.error_mask or task.canonical is not None:
        return None
    step = result.execute or result.compile
    match = retry_rule_for(task.spec, failure, step.exit_code if step else None)
    if match is None:
        return None
    name, rule = match
    retries_used = _count_failures_for_rule(task, name)
    attempts = sum(r.outcome is not Outcome.DIDNT_NEED for r in counted_replicas(task))
    if retries_used >= rule.attempts or attempts >= task.spec.redundancy.max_total_replicas:
        return None
    timeout = task.spec.deadline
    deadline = NEVER if timeout is None else task.add_time + timeout
    if now + _retry_delay(task, rule, retries_used + 1, policy) >= deadline:
        return None
    error_class = failure.failure_class if isinstance(failure.failure_class, ErrorClass) else None
    return {"error_class": error_class, "message": describe_failure(failure, result)}


def _count_failures_for_rule(task: Task, name: str) -> int:
    rules = (
        retry_rule_for_replica(task.spec, r) for r in task.replicas if r.outcome in FAILED_OUTCOMES
    )
    return sum(rule is not None and rule[0] == name for rule in rules)


def describe_failure(failure: FailureKind, result: Result) -> str:
    if explanation := explain_lost_files(result):
        return explanation

    step = result.execute or result.compile
    if step is not None and step.exception is not None:
        return f"{step.exception.type}: {step.exception.message}"[:500].rstrip(": ")
    if step is not None and step.exit_code and step.limit is None:
        return f"It ended with exit code {step.exit_code}."
    return failure.description


def exhausted_retries_mask(task: Task) -> int:
    """Return the ErrorMask bits for infrastructure failures that have used up the task's own retry rules."""
    mask = 0
    if not task.spec.retry:
        return mask
    counts: dict[str, int] = {}
    for replica in counted_replicas(task):
        bit = _ERROR_BIT_BY_OUTCOME.get(replica.outcome) if replica.outcome else None
        match = retry_rule_for_replica(task.spec, replica) if bit else None
        # Interrupted runs never fail the task: the last attempt reports its verdict instead.
        if bit and match and replica.error_class is not ErrorClass.INTERRUPTED:
            name, rule = match
            counts[name] = counts.get(name, 0) + 1
            mask |= bit if counts[name] > rule.attempts else 0
    return mask


# -- the next attempt --------------------------------------------------------------------


def next_attempt(task: Task, policy: Policy) -> NextAttempt:
    """Return the delay and memory limit of the next attempt, based on the previous ones."""
    latest = latest_failed_attempt(task)
    if latest is None:
        return NextAttempt()
    match = retry_rule_for_replica(task.spec, latest)
    if match is None:
        count = count_failed_attempts(task.replicas)
        memory = max(r.memory for r in task.replicas)
        return NextAttempt(
            _add_jitter(task, count, delay_after_failures(count, policy), policy), memory
        )
    name, rule = match
    return NextAttempt(
        _retry_delay(task, rule, _count_failures_for_rule(task, name), policy),
        _retry_memory(task, rule),
    )


def attempts_left(task: Task) -> tuple[str, int] | None:
    """Return the key of the rule that retries the latest failure and its remaining attempts, or None."""
    latest = latest_failed_attempt(task)
    match = retry_rule_for_replica(task.spec, latest) if latest else None
    if match is None:
        return None
    name, rule = match
    return name, max(0, 1 + rule.attempts - _count_failures_for_rule(task, name))


def latest_failed_attempt(task: Task) -> Replica | None:
    failed = [r for r in task.replicas if r.outcome in FAILED_OUTCOMES]
    return max(failed, key=lambda r: r.over_time or 0.0, default=None)


def _retry_delay(task: Task, rule: RetryRule, count: int, policy: Policy) -> float:
    initial = policy.initial_retry_delay if rule.delay is None else rule.delay
    maximum = max(MAX_RETRY_DELAY_SECONDS, initial) if rule.max_delay is None else rule.max_delay
    return _add_jitter(task, count, exponential_delay(count, initial, maximum), policy)


def _add_jitter(task: Task, count: int, delay: float, policy: Policy) -> float:
    """Lengthen the delay by a fraction hashed from the task id, since the core has no randomness."""
    if not policy.retry_jitter:
        return delay
    fraction = zlib.crc32(f"{task.id}/{count}".encode()) / 0xFFFF_FFFF
    return delay * (1 + policy.retry_jitter * fraction)


def _retry_memory(task: Task, rule: RetryRule) -> int:
    """Return the memory limit for a retry: the previous one times the rule's factor, in whole MiB."""
    if rule.memory_factor <= 1:
        return max((r.memory for r in task.replicas), default=0)
    previous = max([task.spec.execute.limits.memory, *(r.memory for r in task.replicas)])
    return max(previous, min(int(previous * rule.memory_factor) // _MIB * _MIB, rule.max_memory))


def with_memory(spec: Spec, memory: int) -> Spec:
    """Return the spec with the execute step's memory limit set to ``memory`` bytes."""
    step = spec.execute
    limits = msgspec.structs.replace(step.limits, memory=memory)
    return msgspec.structs.replace(spec, execute=msgspec.structs.replace(step, limits=limits))


def needed_memory(task: Task) -> int:
    """Return the next attempt's memory limit in bytes if it exceeds the spec's, else 0."""
    unsent_limits = (r.memory for r in task.replicas if r.state is ReplicaState.UNSENT)
    return max(unsent_limits, default=0)


def preferred_executor(task: Task) -> str:
    """Return the executor preference of the next attempt: ``other``, ``same`` or ``any``."""
    latest = latest_failed_attempt(task) if task.spec.retry else None
    match = retry_rule_for_replica(task.spec, latest) if latest else None
    return match[1].executor if match else "other"


# -- backoff -----------------------------------------------------------------------------


HANDBACKS_BEFORE_BACKOFF = 3


def exponential_delay(count: int, initial: float, maximum: float) -> float:
    """Return the delay in seconds after ``count`` failures: ``initial``, then doubling up to ``maximum``.

    >>> [exponential_delay(n, 1.0, 5.0) for n in range(5)]
    [0.0, 1.0, 2.0, 4.0, 5.0]
    """
    if count == 0:
        return 0.0
    doublings = min(count - 1, 64)  # avoids float overflow; the cap applies long before
    return min(maximum, initial * 2.0**doublings)


def delay_after_failures(count: int, policy: Policy) -> float:
    """Return the delay in seconds after ``count`` failed attempts."""
    return exponential_delay(count, policy.initial_retry_delay, MAX_RETRY_DELAY_SECONDS)


def delay_after_handbacks(count: int, policy: Policy) -> float:
    """Return the delay in seconds after executors returned a task unstarted ``count`` times in a
    row.

    >>> [delay_after_handbacks(n, Policy(initial_retry_delay=1.0)) for n in range(6)]
    [0.0, 0.0, 0.0, 1.0, 2.0, 4.0]
    """
    return delay_after_failures(max(0, count - HANDBACKS_BEFORE_BACKOFF + 1), policy)


class Backoff:
    """Exponential backoff with jitter, so that machines that failed together do not retry together."""

    def __init__(
        self, jitter: Callable[[], float], initial: float = 0.1, maximum: float = 3.0
    ) -> None:
        self._jitter = jitter
        self._initial = initial
        self._maximum = maximum
        self._failures = 0

    def next(self) -> float:
        """Return the next delay in seconds."""
        self._failures += 1
        ceiling = exponential_delay(self._failures, self._initial, self._maximum)
        return ceiling * (0.5 + 0.5 * self._jitter())

    def reset(self) -> None:
        """Return to the initial delay, after a success."""
        self._failures = 0

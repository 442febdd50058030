"""Name what went wrong, and decide what is tried again: how often, how soon, where, with how much memory.

One table names exceptions, signals, limits and exit codes by a class and a stable code. By itself the
platform only retries what the infrastructure failed at, and what failed by the network that a task may use.
What a program did is a result. A task's ``retry`` may ask for more, or less. As long as there are attempts
left, the replica is *retried*: its result can be read, and counts for nothing.
"""

from __future__ import annotations

import enum
import zlib
from collections.abc import Callable, Collection, Iterable, Mapping

import msgspec

from accord.core.model.masking import masked
from accord.core.model.policy import Policy
from accord.core.model.replica import Outcome, Replica, ReplicaState
from accord.core.model.result import ErrorClass, Raised, Result, StackFrame, StepResult, Verdict
from accord.core.model.spec import MASK, RetryRule, Spec
from accord.core.model.task import NEVER, ErrorMask, Task

FailureClass = ErrorClass | Verdict


class By(enum.StrEnum):
    """The signs of a failure, in the order in which they are looked for."""

    CHECK = "check"
    LIMIT = "limit"
    EXCEPTION = "exception"
    SIGNAL = "signal"
    EXIT_CODE = "exit code"
    EXECUTOR = "executor"


class FailureKind(msgspec.Struct, frozen=True):
    """A row of the table."""

    by: By
    what: str
    """The name of an exception's class or of a limit, a number, or ``any``."""
    fails_as: FailureClass
    code: str
    meaning: str
    says: str = ""
    """A text that the exception's message must hold besides."""


def _rows(
    by: By, fails_as: FailureClass, *rows: tuple[str, str, str], says: str = ""
) -> list[FailureKind]:
    """Return the failures of one class; each row has ``what``, ``code`` and ``meaning``."""
    return [FailureKind(by, what, fails_as, code, meaning, says) for what, code, meaning in rows]


def _network(code: str, meaning: str, *names: str, says: str = "") -> list[FailureKind]:
    rows = ((name, code, meaning) for name in names)
    return _rows(By.EXCEPTION, ErrorClass.NETWORK_FAIL, *rows, says=says)


_RUNTIME = Verdict.RUNTIME_ERROR
_NO_ROUTE = "The network or host cannot be reached."

FAILURES: tuple[FailureKind, ...] = (
    *_rows(
        By.CHECK,
        Verdict.WRONG_ANSWER,
        ("answer", "wrong_answer", "The output is not the expected one."),
    ),
    *_rows(
        By.CHECK,
        Verdict.FORMAT_ERROR,
        ("form", "wrong_form", "The output does not have the right form."),
    ),
    *_rows(
        By.LIMIT,
        Verdict.TIME_LIMIT,
        ("wall", "wall_limit", "The program ran too long."),
        ("cpu", "cpu_limit", "The program used too much CPU time."),
    ),
    *_rows(
        By.LIMIT,
        Verdict.MEMORY_LIMIT,
        ("memory", "memory_limit", "The program used too much memory."),
    ),
    *_rows(
        By.LIMIT, Verdict.OUTPUT_LIMIT, ("output", "output_limit", "The program printed too much.")
    ),
    *_rows(
        By.LIMIT,
        Verdict.DISK_LIMIT,
        ("file", "file_limit", "The program wrote a file that is too large."),
        ("disk", "disk_limit", "The program wrote too much to disk."),
    ),
    *_rows(
        By.LIMIT,
        _RUNTIME,
        ("processes", "process_limit", "The program needs more processes than allowed."),
        ("open_files", "open_files_limit", "The program opened too many files."),
    ),
    *_network(
        "name_not_found", "The name of the host was not found.", "socket.gaierror", "socket.herror"
    ),
    *_network("connection_refused", "The connection was refused.", "ConnectionRefusedError"),
    *_network(
        "connection_lost",
        "The other side closed the connection.",
        *("ConnectionResetError", "ConnectionAbortedError", "ConnectionError"),
    ),
    *_network("network_timeout", "No answer came in time.", "TimeoutError", says="timed out"),
    *_network("network_timeout", "No answer came in time.", "socket.timeout"),
    *_network("unreachable", _NO_ROUTE, "OSError", says="Network is unreachable"),
    *_network("unreachable", _NO_ROUTE, "OSError", says="No route to host"),
    *_network("tls", "No secure connection could be made.", "ssl.SSLError"),
    *_network(
        "http_status",
        "The server answered with an error.",
        *("urllib.error.HTTPError", "requests.exceptions.HTTPError", "httpx.HTTPStatusError"),
        "aiohttp.client_exceptions.ClientResponseError",
    ),
    *_rows(
        By.EXCEPTION,
        _RUNTIME,
        *(
            (name, "bad_address", "The address is not valid.")
            for name in (
                "http.client.InvalidURL",
                "requests.exceptions.InvalidURL",
                "requests.exceptions.InvalidSchema",
                "requests.exceptions.MissingSchema",
                "httpx.UnsupportedProtocol",
            )
        ),
    ),
    *_network(
        "http",
        "A request over HTTP failed.",
        *("urllib.error.URLError", "http.client.HTTPException"),
        *("requests.exceptions.ConnectionError", "requests.exceptions.Timeout"),
        *("requests.exceptions.RequestException", "urllib3.exceptions.HTTPError"),
        *("httpx.TransportError", "httpx.HTTPError", "aiohttp.client_exceptions.ClientError"),
    ),
    *_rows(
        By.EXCEPTION,
        _RUNTIME,
        ("MemoryError", "out_of_memory", "Python ran out of memory."),
        ("RecursionError", "recursion", "The recursion is too deep."),
        ("SyntaxError", "syntax", "The Python code has a syntax error."),
        ("ImportError", "import", "A Python module is missing."),
        ("EOFError", "input_ended", "The program expected more input."),
        ("any", "exception", "Any other exception."),
    ),
    *_rows(
        By.SIGNAL,
        _RUNTIME,
        ("4", "illegal_instruction", "SIGILL"),
        ("6", "aborted", "SIGABRT: the program aborted, for example after a failed assertion."),
        ("7", "bus_error", "SIGBUS"),
        ("8", "arithmetic", "SIGFPE: an arithmetic error, such as a division by zero."),
        ("9", "killed", "SIGKILL: the program killed itself."),
        ("11", "segmentation_fault", "SIGSEGV: the program used invalid memory."),
        ("13", "broken_pipe", "SIGPIPE: the program wrote to a closed pipe."),
        ("any", "signal", "Any other signal."),
    ),
    *_rows(
        By.EXIT_CODE,
        _RUNTIME,
        ("126", "not_executable", "The command cannot be run."),
        ("127", "command_not_found", "There is no such command."),
        ("any", "exit_code", "Any other exit code but 0."),
    ),
    *_rows(
        By.EXIT_CODE,
        Verdict.COMPILE_ERROR,
        ("compile", "compile_error", "The program does not compile."),
    ),
    *(
        FailureKind(By.EXECUTOR, what, fails_as, code, meaning)
        for what, fails_as, code, meaning in (
            ("box", ErrorClass.INTERNAL_FAIL, "internal", "The box or the executor failed."),
            ("network", ErrorClass.NETWORK_FAIL, "network", "The network of the executor failed."),
            (
                "room",
                ErrorClass.RESOURCE_FAIL,
                "resources",
                "The machine had no free memory or disk space.",
            ),
            ("silence", ErrorClass.LOST, "lost", "The executor stopped answering."),
            (
                "judge",
                ErrorClass.JUDGE_FAIL,
                "judge",
                "The judge of a problem broke on the output.",
            ),
            ("input", ErrorClass.BAD_INPUT, "bad_input", "The files of the task cannot be used."),
        )
    ),
)
"""Of several rows that fit the first holds; of an exception's classes, the most special."""

NETWORK_OFF = FailureKind(
    By.EXCEPTION,
    "network",
    _RUNTIME,
    "network_off",
    "The network is off for this task.",
)
"""The failure that stands for all of network_fail where the task's network is off."""

VERDICTS: Mapping[str, Verdict] = {
    known.what: known.fails_as
    for known in FAILURES
    if known.by is By.LIMIT
    and isinstance(known.fails_as, Verdict)
    and known.fails_as is not _RUNTIME
}
"""By limits that are a verdict of their own, whatever the program made of it."""

CODES = frozenset(known.code for known in (*FAILURES, NETWORK_OFF))
CLASSES = frozenset(str(known.fails_as) for known in FAILURES)


def failure_of(spec: Spec, replica: Replica) -> FailureKind | None:
    """Return what a replica failed by; None where it did not, or is not over."""
    if replica.result is not None:
        return cause_of(replica.result, network=spec.network)
    if replica.error_class is None:
        return None
    return next(k for k in FAILURES if k.by is By.EXECUTOR and k.fails_as is replica.error_class)


def cause_of(result: Result, *, network: bool) -> FailureKind | None:
    """Return what a program failed by; None where its verdict is ok. ``network`` is whether it may use it."""
    verdict = result.verdict
    if verdict is Verdict.OK:
        return None
    if verdict in (Verdict.WRONG_ANSWER, Verdict.FORMAT_ERROR):
        return next(known for known in FAILURES if known.fails_as is verdict)
    if verdict is Verdict.COMPILE_ERROR:
        return _first(By.EXIT_CODE, "compile")
    step = result.execute or result.compile or StepResult()
    if step.limit is not None and (found := _first(By.LIMIT, step.limit)):
        return found
    if step.raised is not None:
        found = _of_exception(step.raised)
        return NETWORK_OFF if found.fails_as is ErrorClass.NETWORK_FAIL and not network else found
    if step.signal is not None:
        return _first(By.SIGNAL, str(step.signal)) or _first(By.SIGNAL, "any")
    return _first(By.EXIT_CODE, str(step.exit_code)) or _first(By.EXIT_CODE, "any")


def _first(by: By, what: str) -> FailureKind | None:
    return _BY_WHAT.get((by, what))


_BY_WHAT = {(known.by, known.what): known for known in reversed(FAILURES)}
_BY_CLASS: dict[str, list[FailureKind]] = {}
for _known in FAILURES:
    if _known.by is By.EXCEPTION:
        _BY_CLASS.setdefault(_known.what, []).append(_known)


def _of_exception(raised: Raised) -> FailureKind:
    for kind in (*raised.kinds, "any"):
        for known in _BY_CLASS.get(kind, ()):
            if known.says in raised.message:
                return known
    return _BY_CLASS["any"][0]


# -- records of exceptions ---------------------------------------------------------------

_RECORD = msgspec.json.Decoder(Raised)
_TYPE, _MESSAGE, _KINDS, _FRAMES, _LOCALS, _TEXT = 200, 2_000, 12, 20, 12, 100
_FILE = 300
_SECRET = 6
"""Characters by which a secret is recognised, also where it was cut short."""


def read_record(data: bytes, secrets: Collection[str]) -> Raised | None:
    """Return a program's record of its exception, bounded and without ``secrets``; None if it is nonsense."""
    try:
        found = _RECORD.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return None
    signs = [_bare(repr(secret)[1:-1])[:_SECRET] for secret in secrets if secret]
    message = masked(found.message, secrets, cut=len(found.message) >= _MESSAGE)
    frames = tuple(_masked(frame, signs) for frame in found.frames)
    return bounded_record(msgspec.structs.replace(found, message=message, frames=frames))


def _masked(frame: StackFrame, signs: list[str]) -> StackFrame:
    shown = {
        name: MASK if any(sign in _bare(text) for sign in signs) else text
        for name, text in frame.locals.items()
    }
    return msgspec.structs.replace(frame, locals=shown)


def _bare(text: str) -> str:
    """Without backslashes: whether a quote has one depends on what else the text holds."""
    return text.replace("\\", "")


def bounded_record(raised: Raised) -> Raised:
    """A record as an executor tells it, no larger than any should be."""
    return Raised(
        type=raised.type[:_TYPE],
        message=raised.message[:_MESSAGE],
        kinds=tuple(kind[:_TYPE] for kind in raised.kinds[:_KINDS]),
        frames=tuple(
            StackFrame(
                file=frame.file[-_FILE:],
                line=min(max(frame.line, 0), 1 << 31),
                function=frame.function[:_TEXT],
                locals={
                    name[:_TEXT]: text[:_TEXT]
                    for name, text in list(frame.locals.items())[:_LOCALS]
                },
            )
            for frame in raised.frames[:_FRAMES]
        ),
    )


# -- which failures are tried again ------------------------------------------------------


DEFAULTS: Mapping[str, RetryRule] = {str(ErrorClass.NETWORK_FAIL): RetryRule(attempts=3)}
"""The rules that hold though nobody asked for them."""

FAULTS = frozenset(
    {
        Outcome.CLIENT_ERROR,
        Outcome.NO_REPLY,
        Outcome.VALIDATE_ERROR,
        Outcome.ABORTED,
        Outcome.DETACHED,
        Outcome.RETRIED,
    }
)
"""Outcomes of attempts that came to nothing. An unneeded or handed-back replica was no attempt."""

_BY_INFRASTRUCTURE = {
    Outcome.CLIENT_ERROR: ErrorMask.TOO_MANY_ERRORS,
    Outcome.NO_REPLY: ErrorMask.TOO_MANY_LOST,
    Outcome.DETACHED: ErrorMask.TOO_MANY_LOST,
}
_MIB = 1 << 20


class NextAttempt(msgspec.Struct, frozen=True):
    """The delay and the memory of the next attempt."""

    delay: float = 0.0
    """Seconds before it may be sent."""
    memory: int = 0
    """Bytes for its execute step; 0: as the task has it."""


def faults(replicas: Iterable[Replica]) -> int:
    return sum(r.outcome in FAULTS for r in replicas)


# -- what a task asks for ----------------------------------------------------------------


def rule_of(
    spec: Spec, known: FailureKind, exit_code: int | None = None
) -> tuple[str, RetryRule] | None:
    """By which of its names a failure is tried again, and how; None where it is not."""
    for name in (f"exit:{exit_code}", known.code, str(known.fails_as)):
        found = spec.retry.get(name) or DEFAULTS.get(name)
        if found is not None:
            return name, found
    return None


def rule_after(spec: Spec, replica: Replica) -> tuple[str, RetryRule] | None:
    """The same, of a replica that is over."""
    known = failure_of(spec, replica)
    step = replica.result.execute if replica.result else None
    return rule_of(spec, known, step.exit_code if step else None) if known else None


def retry_cause(task: Task, result: Result, now: float, policy: Policy) -> dict[str, object] | None:
    """Return the fields that the replica takes if its result is to be tried again, in time; else None."""
    known = cause_of(result, network=task.spec.network)
    if known is None or task.error_mask or task.canonical is not None:
        return None
    step = result.execute or result.compile
    found = rule_of(task.spec, known, step.exit_code if step else None)
    if found is None:
        return None
    name, rule = found
    spent = _spent(task, name)
    tried = sum(r.outcome is not Outcome.DIDNT_NEED for r in task.replicas)
    if spent >= rule.attempts or tried >= task.spec.redundancy.max_total_replicas:
        return None
    wished = task.spec.deadline
    deadline = NEVER if wished is None else task.add_time + wished
    if now + _delay(task, rule, spent + 1, policy) >= deadline:
        return None
    error_class = known.fails_as if isinstance(known.fails_as, ErrorClass) else None
    return {"error_class": error_class, "message": cause_text(known, result)}


def _spent(task: Task, name: str) -> int:
    rules = (rule_after(task.spec, r) for r in task.replicas if r.outcome in FAULTS)
    return sum(rule is not None and rule[0] == name for rule in rules)


def cause_text(known: FailureKind, result: Result) -> str:
    step = result.execute or result.compile
    if step is not None and step.raised is not None:
        return f"{step.raised.type}: {step.raised.message}"[:500].rstrip(": ")
    if step is not None and step.exit_code and step.limit is None:
        return f"It ended with exit code {step.exit_code}."
    return known.meaning


def exhausted(task: Task) -> int:
    """Which bits of ErrorMask the task's own rules call for, of what the infrastructure did."""
    mask = 0
    if not task.spec.retry:
        return mask
    counts: dict[str, int] = {}
    for replica in task.replicas:
        bit = _BY_INFRASTRUCTURE.get(replica.outcome) if replica.outcome else None
        found = rule_after(task.spec, replica) if bit else None
        if bit and found:
            name, rule = found
            counts[name] = counts.get(name, 0) + 1
            mask |= bit if counts[name] > rule.attempts else 0
    return mask


# -- the attempt that follows ------------------------------------------------------------


def next_attempt(task: Task, policy: Policy) -> NextAttempt:
    """Return the delay and the memory of the next attempt, by what became of those before it."""
    latest = latest_fault(task)
    if latest is None:
        return NextAttempt()
    found = rule_after(task.spec, latest)
    if found is None:
        count, had = faults(task.replicas), max(r.memory for r in task.replicas)
        return NextAttempt(_jittered(task, count, after_faults(count, policy), policy), had)
    name, rule = found
    return NextAttempt(_delay(task, rule, _spent(task, name), policy), _memory(task, rule))


def attempts_left(task: Task) -> tuple[str, int] | None:
    """Return the name by which the latest attempt is tried again, and how many more there are; or None."""
    latest = latest_fault(task)
    found = rule_after(task.spec, latest) if latest else None
    if found is None:
        return None
    name, rule = found
    return name, max(0, 1 + rule.attempts - _spent(task, name))


def latest_fault(task: Task) -> Replica | None:
    failed = [r for r in task.replicas if r.outcome in FAULTS]
    return max(failed, key=lambda r: r.over_time or 0.0, default=None)


def _delay(task: Task, rule: RetryRule, count: int, policy: Policy) -> float:
    first = policy.retry_first if rule.delay is None else rule.delay
    most = max(policy.retry_most, first) if rule.longest is None else rule.longest
    return _jittered(task, count, doubled(count, first, most), policy)


def _jittered(task: Task, count: int, delay: float, policy: Policy) -> float:
    """Longer by a part that is the task's own."""
    if not policy.retry_jitter:
        return delay
    part = zlib.crc32(f"{task.id}/{count}".encode()) / 0xFFFF_FFFF
    return delay * (1 + policy.retry_jitter * part)


def _memory(task: Task, rule: RetryRule) -> int:
    """More than the last one had, in whole MiB."""
    if rule.memory <= 1:
        return max((r.memory for r in task.replicas), default=0)
    had = max([task.spec.execute.limits.memory, *(r.memory for r in task.replicas)])
    return max(had, min(int(had * rule.memory) // _MIB * _MIB, rule.most_memory))


def with_memory(spec: Spec, memory: int) -> Spec:
    """Return the spec with so many bytes for the execute step."""
    step = spec.execute
    limits = msgspec.structs.replace(step.limits, memory=memory)
    return msgspec.structs.replace(spec, execute=msgspec.structs.replace(step, limits=limits))


def needed_memory(task: Task) -> int:
    """Bytes that the next attempt needs, where that is more than the task's limit; else 0."""
    waiting = (r.memory for r in task.replicas if r.state is ReplicaState.UNSENT)
    return max(waiting, default=0)


def preferred_executor(task: Task) -> str:
    """Return where the next attempt goes first: ``other``, ``same`` or ``any``."""
    latest = latest_fault(task) if task.spec.retry else None
    found = rule_after(task.spec, latest) if latest else None
    return found[1].executor if found else "other"


# -- the pause before the next attempt ---------------------------------------------------


RETURNS = 3
"""Times in a row that a task is handed back before the next attempt has to wait."""


def doubled(count: int, first: float, longest: float) -> float:
    """Return the pause in seconds after so many failures: ``first``, then twice as long each time.

    >>> [doubled(n, 1.0, 5.0) for n in range(5)]
    [0.0, 1.0, 2.0, 4.0, 5.0]
    """
    if count == 0:
        return 0.0
    doublings = min(count - 1, 64)  # a float would overflow after more, long after any limit
    return min(longest, first * 2.0**doublings)


def after_faults(count: int, policy: Policy) -> float:
    """Return the seconds to wait after so many attempts that came to nothing."""
    return doubled(count, policy.retry_first, policy.retry_most)


def after_returns(count: int, policy: Policy) -> float:
    """Return the seconds to wait after a task was handed back so many times in a row.

    >>> [after_returns(n, Policy(retry_first=1.0)) for n in range(6)]
    [0.0, 0.0, 0.0, 1.0, 2.0, 4.0]
    """
    return after_faults(max(0, count - RETURNS + 1), policy)


class Backoff:
    """Doubling pauses in seconds, with ``jitter``, so that machines that failed together come back apart."""

    def __init__(
        self, jitter: Callable[[], float], first: float = 0.1, longest: float = 3.0
    ) -> None:
        self._jitter = jitter
        self._first = first
        self._longest = longest
        self._failures = 0

    def next(self) -> float:
        """Return the next pause in seconds."""
        self._failures += 1
        bound = doubled(self._failures, self._first, self._longest)
        return bound * (0.5 + 0.5 * self._jitter())

    def reset(self) -> None:
        """Begin anew with the shortest pause, because an attempt went well."""
        self._failures = 0

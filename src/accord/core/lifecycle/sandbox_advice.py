"""Tells a user when Landlock, rather than their program, may have caused a result.

The kernel does not tell an unprivileged process what Landlock has denied, so this looks for signs of it.
They never affect a verdict.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from accord.core.grading.cases import number_of_cases
from accord.core.grading.redaction import redact_hidden_cases
from accord.core.lifecycle.status import displayed_step, result_of
from accord.core.model.languages import HELPER_DIR
from accord.core.model.result import Result, StepResult, Verdict
from accord.core.model.spec import FULL_SANDBOX_ADVICE, LANDLOCK_RESTRICTIONS, Spec
from accord.core.model.task import Task

LANDLOCK_ADVICE = (
    f"The sandbox may have caused this result. {LANDLOCK_RESTRICTIONS} {FULL_SANDBOX_ADVICE}"
)
_DENIAL_PATTERN = re.compile(
    rb"permission ?(denied|error)|accessdenied|unauthorizedaccess|operation not (permitted|supported)"
    rb"|family (not supported|unavailable)|function not implemented(?!\.)|out of pty devices"
    rb"|unknown system error 97\b"  # Node.js does not always have a name for EAFNOSUPPORT
    rb"|uid not found|cannot find name for|\be(acces|perm|afnosupport|nosys|notsup)\b",
    re.IGNORECASE,
)
"""How C libraries and runtimes word the errors of forbidden calls."""
_OWN_FILE_DENIAL_PATTERN = re.compile(
    rb"(?<![\w./])\./[^\s:]{1,200}: Permission denied"
    rb"|PermissionError: \[Errno 13\] Permission denied: '\./"
)
"""Landlock allows the working directory, so a denial there comes from a file's mode."""
_COMMENT_PATTERN = re.compile(rb"(?<!\S)((#(?!define)|//).*|/\*[\s*](?s:.*?)(\*/|\Z))")
_FORBIDDEN_USE_PATTERN = re.compile(
    rb"""(?<![\w.})\]])/(tmp|var/tmp|box|proc|dev/shm)[/"'\n]"""
    rb"""|\b(cd|ls) +/(tmp|var/tmp|proc|dev/shm)\b"""
    rb"""|(sep|["']/[^"'\n]{0,40}["']), ?["']tmp["']|(glob|listdir)\(["']/\*?["']"""
    rb"""|(\bsocket|Socket|(start|create)_server) ?\("""
    rb"""|://(localhost|127\.0\.0\.1)|(localhost|127\.0\.0\.1)(["'], ?|:)(\d|port|PORT)"""
    rb"|\b(openpty|shmget|semget|msgget|mq_open) ?\("
)
"""What a source may use without reporting that it failed, as with C++'s ``ofstream``."""


def advise_on_task(task: Task) -> str:
    """Return the advice for a task's accepted result, or an empty string.

    It depends only on what the submitter may see, or it could carry a bit of a hidden test case.
    """
    result = result_of(task)
    if result is None or result.isolation != "landlock":  # saves the redaction
        return ""
    shown = redact_hidden_cases(task)
    result = result_of(shown)
    return advise_on_result(shown.spec, result) if result else ""


def advise_on_result(spec: Spec, result: Result) -> str:
    """Return the advice for a result without hidden data, or an empty string."""
    return LANDLOCK_ADVICE if result.isolation == "landlock" and _is_suspect(spec, result) else ""


def names_denial(message: str) -> bool:
    """Return whether a program's error message reads like that of a forbidden call."""
    return bool(_find_denials([message.encode(errors="replace")]))


def _is_suspect(spec: Spec, result: Result) -> bool:
    step = displayed_step(result) or StepResult()
    # Without a check, ok means only the exit code 0, which a shell also returns after a failed command.
    is_checked = spec.expected or spec.interactor or number_of_cases(spec)
    if result.verdict is Verdict.OK and is_checked:
        return False
    sources = [_COMMENT_PATTERN.sub(b"", source) for source in _iter_sources(spec)]
    # A program may print these words itself, and compilers and tracebacks quote its lines.
    if _find_denials(_iter_messages(result, step)) - _find_denials(sources):
        return True
    has_run = result.execute is not None
    return has_run and any(map(_FORBIDDEN_USE_PATTERN.search, sources))


def _find_denials(texts: Iterable[bytes]) -> set[bytes]:
    """Return the phrases in ``texts`` that read like the error of a forbidden call."""
    return {
        match[0]
        for text in texts
        for match in _DENIAL_PATTERN.finditer(_OWN_FILE_DENIAL_PATTERN.sub(b"", text))
    }


def _iter_messages(result: Result, step: StepResult) -> Iterator[bytes]:
    yield step.stderr.inline or b""
    if result.verdict is not Verdict.OK:
        yield step.stdout.inline or b""
    if step.exception:
        yield f"{step.exception.type}: {step.exception.message}".encode(errors="replace")
    if result.feedback:  # that of a function test has the program's exception
        yield result.feedback.message.encode(errors="replace")


def _iter_sources(spec: Spec) -> Iterator[bytes]:
    for path, content in spec.source.files.items() if spec.source else ():
        if content.inline and not path.startswith(f"{HELPER_DIR}/"):
            yield content.inline

"""Decides whether the machine, and not the program, may have caused a bad verdict.

A broken toolchain can be proven, so a run that fails with one never gets a verdict. An interruption cannot
be proven, because a program can send itself any signal. An interrupted run is therefore repeated as often
as the judicator allows, and then its verdict stands. Neither kind of fault counts against the executor's
reliability.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Iterable

from accord.core.grading.redaction import has_hidden_cases
from accord.core.model.errors import Interrupted, SandboxError, ToolchainBroken
from accord.core.model.result import Verdict
from accord.executor.run.checker_runner import FIRST_CHECKER_SLOT
from accord.executor.run.context import Run
from accord.executor.spool import OutputCapture
from accord.ports.sandbox import CommandResult

SMALL_EXECUTOR_MESSAGE = (
    "The program was stopped below its memory limit, because the executor has less memory than that. "
    "Give the executor more."
)
_KILL_SIGNALS = (signal.SIGKILL, signal.SIGTERM)
"""The signals that out-of-memory killers, service managers and administrators send."""
_SHELL_SIGNAL_OFFSET = 128
_KILLED_CHILD_PATTERN = re.compile(
    rb"(?:Killed|Terminated) signal terminated|terminated with signal (?:9|15)\b"  # gcc
    rb"|(?:execute command|compiler error): (?:Killed|Terminated)"  # clang, gcc before version 8
    rb"|signal: (?:killed|terminated|9\b|15\b)|died with <Signals\.SIG(?:KILL|TERM)"  # Go, Rust, Python
    rb"|(?:\d |\] |^)(?:Killed|Terminated)(?:  |$)",  # shells, make
    re.MULTILINE,
)
_FAILED_LOAD_PATTERN = re.compile(
    rb"(?:cannot run |could not be started|error while loading shared libraries|^\S*sh: ).*"
    rb"(?:Input/output error|Cannot allocate memory|Too many open files)",
    re.MULTILINE,
)
_NOT_RUN_EXIT_CODES = (126, 127)
"""What a sandbox's init, a shell or the loader prints and exits with if the machine cannot load a program."""
_MESSAGE_SEARCH_BYTES = 4096
_MIN_INTERRUPTION_SECONDS = 1.0
"""The shortest pause of the machine that counts as an interruption, because it may trigger the
program's own timeouts. The sandbox accounts for shorter pauses when it applies the wall limit.
"""


def note_interruption(run: Run, result: CommandResult, *messages: OutputCapture) -> None:
    """Remember if something outside the sandbox may have interfered with a step that has ended.

    ``messages`` are the streams in which a parent may report the death of its child.
    """
    signum = result.signal or (result.exit_code or 0) - _SHELL_SIGNAL_OFFSET
    # With hidden test cases, a message about a killed child counts only if the program failed.
    # Otherwise a student who always prints "Killed" would get another try after each wrong answer.
    is_credible = result.exit_code != 0 or not has_hidden_cases(run.assignment.task)

    if result.disturbed_seconds >= _MIN_INTERRUPTION_SECONDS:
        run.interruption = "The machine was paused, or its clock was set, during the run."
    elif result.saw_oom_kill:  # the victim's parent may hide its death, or wait for it forever
        run.interruption = (
            "The machine ran out of memory during the run, and the kernel killed a process."
        )
    elif result.exceeded_budget:  # a larger executor may give the program its whole limit
        run.interruption = SMALL_EXECUTOR_MESSAGE
    elif result.was_stopped and result.limit == "wall":
        run.interruption = "A process of the run was stopped by a signal."
    elif not result.limit and (
        signum in _KILL_SIGNALS or (is_credible and _search(_KILLED_CHILD_PATTERN, messages))
    ):
        run.interruption = "A process of the run was killed by a signal that Accord did not send."
    elif result.exit_code in _NOT_RUN_EXIT_CODES and _search(_FAILED_LOAD_PATTERN, messages):
        run.interruption = "The machine failed to load a program of the run."


def _search(pattern: re.Pattern[bytes], streams: Iterable[OutputCapture]) -> bool:
    """Return whether the end of one of these streams has the pattern."""
    for stream in streams:
        start = max(0, stream.size - _MESSAGE_SEARCH_BYTES)
        if stream.size and pattern.search(stream.read(start, stream.size - start)):
            return True
    return False


def confirm_verdict(run: Run, verdict: Verdict) -> None:
    """Raise an error if the verdict is not ok and a fault of the machine may have caused it."""
    # A pause also counts toward a total timeout, which fails a later test case.
    may_be_wrong = verdict is not Verdict.OK or (
        run.interruption and run.assignment.task.spec.total_timeout
    )
    if may_be_wrong and (fault := find_machine_fault(run)):
        raise fault


def find_machine_fault(run: Run) -> SandboxError | None:
    """Return the fault of the machine that may have made the run fail, if any.

    No checker may be at work: the toolchain is tested in the checker's slot.
    """
    if run.control.stop.is_set():
        return None
    context = run.context
    problem = context.toolchains.find_problem(
        run.specs.values(),
        context.sandbox_provider,
        run.slot + FIRST_CHECKER_SLOT,
        run.started_at,
        run.control.stop,
    )
    if problem:
        return ToolchainBroken(problem)
    return Interrupted(run.interruption) if run.interruption and run.assignment.may_repeat else None

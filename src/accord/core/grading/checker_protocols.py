"""Checker protocols: how a custom checker is invoked, and how its exit is interpreted.

* ``accord``: the paths of the input, output and expected output follow the checker's own arguments. It
  exits with 0 (correct), 1 (wrong answer) or 2 (format error). With 1 or 2 it must print a reason on
  standard output, because in many languages a crash also exits with 1 but prints nothing there.
* ``testlib``: the same arguments. It prints its verdict on standard error, and the exit code must match.
* ``kattis``: a problem package's output validator. It gets the paths of the input, the expected output
  and a feedback directory, then its own arguments, and reads the output from standard input. It exits
  with 42 (correct) or 43 (wrong).

Any other behavior is the checker's fault and raises Invalid. It is never a wrong answer.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Mapping

import msgspec

from accord.core.grading.checks import (
    MAX_FEEDBACK_CHARS,
    RESULTS_DIR,
    Check,
    CheckResult,
    checker_disk_bytes,
    describe_exit,
    failure_verdict,
    first_line,
    output_path,
    stderr_summary,
)
from accord.core.model.errors import Invalid
from accord.core.model.limits import MIB
from accord.core.model.result import Feedback, StepResult, Verdict
from accord.core.model.spec import (
    CheckerProgram,
    CustomChecker,
    Interactor,
    Requirements,
    Source,
    Spec,
)

replace = msgspec.structs.replace

INPUT_PATH = f"{RESULTS_DIR}/stdin"
EXPECTED_OUTPUT_PATH = f"{RESULTS_DIR}/answer"
FEEDBACK_DIR = f"{RESULTS_DIR}/feedback/"
"""The directory in which a Kattis output validator may write files."""
JUDGE_MESSAGE_PATH = f"{FEEDBACK_DIR}judgemessage.txt"
NEXT_PASS_INPUT_PATH = f"{FEEDBACK_DIR}nextpass.in"
"""If a validator writes this file, the program runs again with it as input."""
_SCORE_PATH = f"{FEEDBACK_DIR}score.txt"
_MULTIPLIER_PATH = f"{FEEDBACK_DIR}score_multiplier.txt"
MAX_FEEDBACK_DIR_BYTES = 16 * MIB

CHECKER_FAILED_CHECK = "checker"
"""The ``check`` of feedback that reports a failure of the problem's checker. Only the teacher sees it."""

_CANNOT_EXECUTE_EXIT_CODES = (126, 127)
_PROTOCOL_HINTS = {
    "accord": "It must exit with 0 if the output is right. If it is wrong, it must print the reason and "
    "exit with 1.",
    "testlib": "It must end by quitf or quitp of testlib, and not with _fail.",
    "kattis": "It must exit with 42 if the output is right, and with 43 if it is wrong.",
}
_TESTLIB_REJECTIONS = {
    1: "wrong answer",
    2: "wrong output format",
    4: "wrong output format",
    8: "unexpected eof",
}
"""The prefix of testlib's message, by exit code."""
_TESTLIB_POINTS_EXIT_CODE = 7
_TESTLIB_PREFIXES = {
    0: "ok ",
    3: "FAIL ",
    _TESTLIB_POINTS_EXIT_CODE: "points ",
    **_TESTLIB_REJECTIONS,
}
_MAX_UNREAD_BYTES = 32 << 10
"""If a blocked program has left more output unread than this (half of a pipe's buffer), it is
blamed for printing too much.
"""
_TESTLIB_PARTIAL_PREFIX = "partially correct "
_TESTLIB_PARTIAL_PATTERN = re.compile(rf"{_TESTLIB_PARTIAL_PREFIX}\((\d+)\)(.*)")
_TESTLIB_POINTS_PATTERN = re.compile(r"points (\S+)(.*)")
_KATTIS_ACCEPTED = 42
_KATTIS_WRONG_ANSWER = 43


class CheckerOutput(msgspec.Struct, frozen=True, kw_only=True):
    """The raw outcome of a checker's run."""

    verdict: Verdict
    step: StepResult | None
    """The result of the checker's run, or None if the checker did not compile."""
    stdout: bytes
    """The beginning of the checker's standard output."""
    stderr: bytes
    """The beginning of the checker's standard error, or of its compiler's."""
    feedback_files: Mapping[str, bytes] = {}
    """The files that the checker wrote to the feedback directory."""


def checker_spec(program: CheckerProgram, size: int) -> Spec:
    """Return the spec that runs a custom checker on ``size`` bytes of files."""
    step = program.execute
    args = (*step.args, INPUT_PATH, output_path(program), EXPECTED_OUTPUT_PATH)
    if program.protocol == "kattis":
        args = (INPUT_PATH, EXPECTED_OUTPUT_PATH, FEEDBACK_DIR, *step.args)
    limits = replace(step.limits, disk=max(step.limits.disk, checker_disk_bytes(size)))
    return Spec(
        source=program.source or Source(),
        compile=program.compile,
        execute=replace(step, args=args, limits=limits),
        language=program.language,
        requires=Requirements(),
        outputs=(f"{FEEDBACK_DIR}**",) if program.protocol == "kattis" else (),
    )


def interactor_spec(checker: CheckerProgram, size: int) -> Spec:
    """Return the spec that runs an interactor. A testlib interactor writes an output for a checker to
    read.
    """
    spec = checker_spec(checker, size)
    return spec if spec.outputs else replace(spec, outputs=(output_path(checker),))


def feedback_dir_placeholder(program: CheckerProgram) -> dict[str, Callable[[], Iterable[bytes]]]:
    """Return an empty file that makes the feedback directory exist, if the protocol needs it."""
    return {JUDGE_MESSAGE_PATH: tuple} if program.protocol == "kattis" else {}


def parse_custom_checker_output(
    check: Check, program: CheckerProgram, output: CheckerOutput
) -> CheckResult | None:
    """Return a custom checker's result, or None if the output is fully correct.

    Raises Invalid if the checker did not compile, could not run or violated its protocol.
    """
    if output.step is None:
        raise _compile_error(check, output.stderr)
    if output.step.exit_code in _CANNOT_EXECUTE_EXIT_CODES:
        raise Invalid(
            f"The program in {check.field} cannot be run{stderr_summary(output.stderr)}. "
            "Correct its command.",
            field=f"{check.field}.execute",
        )
    result: CheckResult | bool = False
    if output.step.limit is None or output.verdict is Verdict.OK:
        result = _PARSERS[program.protocol](check, output.step.exit_code, output)
    if result is False:
        raise Invalid(
            f"The program in {check.field} failed: it {describe_exit(output.step)}"
            f"{stderr_summary(output.stderr)}. "
            f"{_PROTOCOL_HINTS[program.protocol]}",
            field=check.field,
        )
    return result if isinstance(result, CheckResult) else None


def is_checker_bug(error: Invalid) -> bool:
    """Return whether an error says that a checker ran and misbehaved.

    The other errors say that it could not be compiled or started on this executor.
    """
    return not str(error.fields.get("field")).endswith((".compile", ".execute"))


def checker_failure_result(error: Invalid) -> CheckResult:
    """Return the result for an output on which a problem's checker failed on two executors."""
    message = (
        f"The checker failed on this output, on two executors. Please review it. {error.message}"
    )
    return CheckResult(Verdict.WRONG_ANSWER, Feedback(check=CHECKER_FAILED_CHECK, message=message))


# -- interactors -----------------------------------------------------------------------------


class InteractionResult(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a program's interaction with its interactor."""

    step: StepResult
    """The program's run."""
    verdict: Verdict
    """The verdict from the program's run alone."""
    program_exited_first: bool
    unread_bytes: int
    """How much of the program's output the interactor had not read when the program ended."""
    interactor_output: CheckerOutput


def interactor_as_checker(interactor: Interactor, program_wall_seconds: float) -> CustomChecker:
    """Convert an interactor to a checker, whose protocols it shares.

    Its wall limit is extended by the program's, so that time spent waiting for the program is not counted.
    """
    step = interactor.execute
    limits = replace(step.limits, wall=step.limits.wall + program_wall_seconds)
    return CustomChecker(
        language=interactor.language,
        source=interactor.source,
        compile=interactor.compile,
        execute=replace(step, limits=limits),
        protocol=interactor.protocol,
        passes=interactor.passes,
    )


def grade_interaction(
    check: Check, program: CheckerProgram, interaction: InteractionResult
) -> CheckResult:
    """Return the result of an interaction. The side that failed first is at fault.

    Raises Invalid if the interactor failed first.
    """
    if interaction.program_exited_first and interaction.verdict is not Verdict.OK:
        return CheckResult(interaction.verdict, _diagnose_deadlock(check, interaction))
    result = parse_custom_checker_output(
        check, program, interaction.interactor_output
    ) or CheckResult(Verdict.OK)
    if result.verdict is Verdict.OK and interaction.verdict is not Verdict.OK:
        return CheckResult(interaction.verdict)
    return result


def _diagnose_deadlock(check: Check, interaction: InteractionResult) -> Feedback | None:
    """Explain who waited for whom if the program hit its wall limit while mostly idle.

    Raises Invalid if the interactor is at fault: it was busy, or left the program's output unread.
    """
    step = interaction.step
    interactor_step = interaction.interactor_output.step or StepResult()
    if step.limit != "wall" or step.cpu_time > step.wall_time / 2:
        return None
    if interaction.unread_bytes > _MAX_UNREAD_BYTES:
        message = "The program prints more than the interactor reads."
    elif interaction.unread_bytes or interactor_step.cpu_time > step.wall_time / 2:
        raise Invalid(
            f"The interactor did not respond to the program for {step.wall_time:.1f} s. Make it faster, or "
            "check whether it reads all that the program prints.",
            field=check.field,
        )
    else:
        message = (
            "The program and the interactor waited for each other. The program must print what the "
            "interactor waits for, and flush its output after each line."
        )
    return Feedback(check=check.type, message=message)


# There is one parser per protocol. Each returns a result, True if the output is fully correct, or False
# if the checker failed.


def _parse_accord(check: Check, exit_code: int | None, output: CheckerOutput) -> CheckResult | bool:
    message = first_line(output.stdout)
    if exit_code in (1, 2) and message:
        verdict = Verdict.FORMAT_ERROR if exit_code == 2 else failure_verdict(check)
        return CheckResult(verdict, Feedback(check=check.type, message=message))
    return exit_code == 0


def _parse_testlib(
    check: Check, exit_code: int | None, output: CheckerOutput
) -> CheckResult | bool:
    stderr = output.stderr.decode("utf-8", "replace")

    # A checker's own log may quote the program, so a verdict that starts a line takes precedence.
    own_prefix = _TESTLIB_PREFIXES.get(exit_code or 0, _TESTLIB_PARTIAL_PREFIX)
    if verdict_line := re.search(
        f"^({own_prefix}|{_TESTLIB_PARTIAL_PREFIX})", stderr, re.MULTILINE
    ):
        stderr = stderr[verdict_line.start() :]

    # Any other verdict may go on to quote the program, which can print "partially correct" too.
    partial = _TESTLIB_PARTIAL_PATTERN.search(stderr)
    if partial and exit_code is not None:
        other_prefix = _TESTLIB_PREFIXES.get(exit_code)
        if other_prefix is None or other_prefix not in stderr[: partial.start()]:
            return _partial_result(check, int(partial[1]) / 100, partial[2])

    if exit_code == _TESTLIB_POINTS_EXIT_CODE and (
        points := _TESTLIB_POINTS_PATTERN.search(stderr)
    ):
        return _partial_result(check, _fraction(_float_or_nan(points[1]), check.points), points[2])
    prefix = _TESTLIB_REJECTIONS.get(exit_code or 0)
    if prefix is None or prefix not in stderr:
        return exit_code == 0
    message = stderr.partition(prefix)[2].partition("\n")[0].strip()[:MAX_FEEDBACK_CHARS]
    verdict = Verdict.FORMAT_ERROR if prefix != _TESTLIB_REJECTIONS[1] else failure_verdict(check)
    return CheckResult(
        verdict, Feedback(check=check.type, message=message or f"The checker says: {prefix}.")
    )


def _parse_kattis(check: Check, exit_code: int | None, output: CheckerOutput) -> CheckResult | bool:
    message = first_line(output.feedback_files.get(JUDGE_MESSAGE_PATH, b"")) or first_line(
        output.stderr
    )
    if exit_code == _KATTIS_WRONG_ANSWER:
        message = message or "The output validator rejected the output."
        return CheckResult(failure_verdict(check), Feedback(check=check.type, message=message))
    if exit_code != _KATTIS_ACCEPTED:
        return False

    files = output.feedback_files
    if _SCORE_PATH in files and _MULTIPLIER_PATH in files:
        return False
    score_file = files.get(_SCORE_PATH, files.get(_MULTIPLIER_PATH))
    if score_file is None or not check.checks_correctness:
        return True

    number = _float_or_nan(score_file.decode("ascii", "replace"))
    points = number if _SCORE_PATH in files else None
    if not math.isfinite(number) or (points is None and not 0 <= number <= 1):
        raise Invalid(
            f"The program in {check.field} failed: it wrote {first_line(score_file)[:40]!r} as a score. "
            "score.txt must hold a number, and score_multiplier.txt one from 0 to 1.",
            field=check.field,
        )

    awarded = number if points is None else _fraction(points, check.points)
    share = min(max(awarded, 0.0), 1.0)
    feedback = _partial_feedback(check, share, message) if share < 1 else None
    return CheckResult(
        Verdict.OK, feedback, share, points, score_warning=_check_range(check, awarded)
    )


_PARSERS = {"accord": _parse_accord, "testlib": _parse_testlib, "kattis": _parse_kattis}


def _partial_result(check: Check, share: float, message: str) -> CheckResult | bool:
    """Return the result for an output that earns ``share`` of the points. A share of 0 is a wrong answer."""
    if math.isnan(share):
        return False
    warning = _check_range(check, share)
    if share >= 1:
        return CheckResult(Verdict.OK, score_warning=warning) if warning else True
    verdict = Verdict.OK if share > 0 else failure_verdict(check)
    return CheckResult(
        verdict, _partial_feedback(check, share, message), max(share, 0.0), score_warning=warning
    )


def _check_range(check: Check, share: float) -> str:
    """Return ``CheckResult.score_warning`` for a checker that has awarded this share of the points."""
    if 0 <= share <= 1 or not check.checks_correctness:
        return ""
    awarded = share * check.points
    return (
        f"The checker awards {awarded:.10g} points, outside the range from 0 to {check.points:g}."
    )


def _partial_feedback(check: Check, share: float, message: str) -> Feedback:
    message = message.strip()[:MAX_FEEDBACK_CHARS] or f"The output gets {share:.0%} of the points."
    return Feedback(check=check.type, message=message)


def _fraction(points: float, max_points: float) -> float:
    return points / max_points if max_points else 1.0


def _float_or_nan(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return math.nan


# -- checker failures ------------------------------------------------------------------------


def _compile_error(check: Check, stderr: bytes) -> Invalid:
    reason = first_line(stderr)
    return Invalid(
        f"The program in {check.field} does not compile{f': {reason}' if reason else ''}.",
        field=f"{check.field}.compile",
    )

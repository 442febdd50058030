"""Output checks: which ones a run needs, and the interface to the built-in checker.

Right after a successful run, the executor checks the output's format (``Spec.check``), then
compares it with the expected output (``Spec.expected``). It compares all but the largest in its own
process. Anything that interprets a user's pattern, schema or program runs in a separate sandbox in
which no process or file of the checked program remains. There, the files are under ``results/``:
``stdin``, ``stdout``, ``answer`` and ``outputs/PATH``.

* The built-in checker is ``accord.checker``. It prints one JSON object.
* A custom checker follows one of the ``checker_protocols``.

A checker that misbehaves never causes a wrong answer. It raises Invalid, which fails the task as
``bad_input``, or SandboxError if the executor is at fault.

Test cases are several runs of a program that is compiled once. They combine into one result, with the
verdict of the first failure and an execute step that sums all runs. Code that compares or
displays results therefore needs no special handling for them.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from accord.core.grading.diff import MAX_EXCERPT_CHARS
from accord.core.model.errors import Invalid, SandboxError
from accord.core.model.limits import MIB, Limits
from accord.core.model.result import (
    Content,
    Feedback,
    StepResult,
    TestIsolation,
    Verdict,
)
from accord.core.model.spec import (
    CheckerProgram,
    ExpectedOutput,
    FormatCheck,
    Interactor,
    Spec,
    Step,
    checks_of,
    type_tag,
)

replace = msgspec.structs.replace

RESULTS_DIR = "results"
"""The directory in the checker's sandbox that holds the files to check."""
CHECKER_INPUT_PATH = f"{RESULTS_DIR}/checks.json"
"""The file that holds the list of checks for the built-in checker."""
MAX_CHECKER_OUTPUT_BYTES = 64 << 10
MAX_FEEDBACK_CHARS = 400
"""The maximum length of each field of a check's feedback."""
CHECKER_CPU_SECONDS = 5.0
"""The built-in checker's base CPU time limit. It gets one more second for each MiB that it reads."""
_CHECKER_DISK_BYTES = 256 * MIB
_EXTRA_PASS_SECONDS = 60.0
"""The time allowed for each further run of the program on the same test case."""


class CheckResult(msgspec.Struct, frozen=True):
    """A check's verdict on an output that is wrong or only partly correct."""

    verdict: Verdict
    feedback: Feedback | None = None
    share: float = 1.0
    """The fraction of the points that the output earns."""
    points: float | None = None
    """The absolute score, if a Kattis output validator or an aggregator gave one."""
    test_skipped: bool = False
    """True if the test was a part of a script that has skipped itself (see accord_isolation/parts.py)."""
    has_withheld_changes: bool = False
    """True if a test that calls the program's functions from another sandbox exchanged a value with
    it, and one side then changed its copy without the other side seeing the change.
    """
    test_needs: TestIsolation | None = None
    """The names, attributes and operators of a reference solution that a test used when it called
    the solution's functions.
    """
    score_warning: str = ""
    """Says that the checker's score is negative or above the points, so that ``share`` is not its score."""


class Check(msgspec.Struct, frozen=True, kw_only=True):
    """One check to apply to one run."""

    config: FormatCheck | ExpectedOutput
    checks_correctness: bool = False
    """True if the check is about the output's correctness, False if it is only about its format."""
    expected_output: Content | None = None
    points: float = 1.0
    """The points for a correct output."""
    is_interactor: bool = False

    @property
    def type(self) -> str:
        """The check's type tag, or ``interactor``."""
        return "interactor" if self.is_interactor else type_tag(self.config)

    @property
    def field(self) -> str:
        """The name of the task spec's field that defines this check."""
        if self.is_interactor:
            return "interactor"
        return "expected" if self.checks_correctness else "check"

    @property
    def options(self) -> Mapping[str, Any]:
        """The options specific to the check's type, omitting those that are not set."""
        names = set(self.config.__struct_fields__) - {"file", "text"}
        values = {name: getattr(self.config, name) for name in sorted(names)}
        return {name: value for name, value in values.items() if value is not None}

    @property
    def program(self) -> CheckerProgram | None:
        """The custom checker, if the check has one."""
        return self.config if isinstance(self.config, CheckerProgram) else None


def plan_checks(spec: Spec, points: float = 1.0) -> tuple[Check, ...]:
    """Return a run's checks in order. Correctness is checked only with an expected output or a checker."""
    checks = [Check(config=format_check) for format_check in spec.check]
    expected = spec.expected
    if spec.interactor is not None and not isinstance(expected, CheckerProgram):
        return ()  # the interactor had the expected output and has already decided
    if expected is not None and (expected.text is not None or isinstance(expected, CheckerProgram)):
        checks.append(
            Check(
                config=expected,
                checks_correctness=True,
                expected_output=expected.text,
                points=points,
            )
        )
    return tuple(checks)


def check_exit_code(step: StepResult, verdict: Verdict, expected: int) -> CheckResult:
    """Return how a run has ended, given its verdict for an expected exit code of 0.

    A limit or a signal fails the run, whichever code is expected.
    """
    if not expected or step.exit_code is None or step.limit:
        return CheckResult(verdict)
    if step.exit_code == expected:
        return CheckResult(Verdict.OK)

    feedback = Feedback(
        check="exit_code",
        message=f"The exit code differs: expected {expected}, got {step.exit_code}.",
    )
    return CheckResult(Verdict.RUNTIME_ERROR if step.exit_code else Verdict.WRONG_ANSWER, feedback)


def group_by_checker(checks: Iterable[Check]) -> list[tuple[Check, ...]]:
    """Group consecutive built-in checks into one checker run. Each custom checker gets its own group."""
    numbers = itertools.count()
    grouped = itertools.groupby(checks, lambda check: next(numbers) if check.program else -1)
    return [tuple(group) for _, group in grouped]


def output_path(check: FormatCheck | ExpectedOutput) -> str:
    """Return the path of the checked output, relative to the checker's working directory."""
    return f"{RESULTS_DIR}/outputs/{check.file}" if check.file else f"{RESULTS_DIR}/stdout"


# -- running the built-in checker --------------------------------------------------------


def builtin_checker_spec(python: str, package_paths: Sequence[str], size: int) -> Spec:
    """Return the spec that runs the built-in checker on ``size`` bytes of files.

    ``package_paths`` are the packages that it imports, with ``accord`` first.
    """
    limits = Limits(
        wall=60.0 + 4 * size / MIB,
        cpu=CHECKER_CPU_SECONDS + size / MIB,
        memory=1024 * MIB,
        disk=checker_disk_bytes(size),
    )
    script = f"{package_paths[0]}/checker/main.py"
    command = (python, "-I", "-S", script, CHECKER_INPUT_PATH, *package_paths)
    return Spec(execute=Step(command=command, limits=limits))


def encode_checker_input(checks: Sequence[Check]) -> bytes:
    """Encode the list of checks for the built-in checker."""
    return msgspec.json.encode(
        [
            {
                "type": check.type,
                "options": check.options,
                "output": output_path(check.config),
                **(
                    {"expected": expected_output_path(index)}
                    if check.expected_output is not None
                    else {}
                ),
            }
            for index, check in enumerate(checks)
        ]
    )


def expected_output_path(index: int) -> str:
    """Return where the built-in checker finds the expected output of the check at ``index``."""
    return f"{RESULTS_DIR}/answer-{index}"


def checker_disk_bytes(size: int) -> int:
    """Return the disk limit for checking ``size`` bytes.

    The limit is usually constant, so sandboxes can be reused.
    """
    return _CHECKER_DISK_BYTES if size < _CHECKER_DISK_BYTES // 2 else 2 * size


def check_seconds_per_run(spec: Spec) -> float:
    """Return the maximum seconds for checking one run, which count toward the executor's deadline
    for reporting the result.

    This includes the checks that are stored in a blob with the test cases (``spec.case_pack``).
    """
    inline_seconds = max_check_seconds(checks_of(spec), spec.interactor)
    return inline_seconds + (spec.case_pack.check_seconds if spec.case_pack else 0.0)


def max_check_seconds(
    checks: Sequence[FormatCheck | ExpectedOutput], interactor: Interactor | None = None
) -> float:
    """Return the maximum time for these checks of one run, and for the interactor after the program ends."""
    if not checks and interactor is None:
        return 0.0
    programs: list[CheckerProgram | Interactor] = [
        check for check in checks if isinstance(check, CheckerProgram)
    ]
    extra_seconds = 60.0 if len(programs) < len(checks) else 0.0
    programs += [interactor] if interactor else []
    steps = [
        step
        for program in programs
        for step in (program.compile, *(program.execute,) * program.passes)
        if step
    ]
    extra_seconds += sum(_EXTRA_PASS_SECONDS * (program.passes - 1) for program in programs)
    return extra_seconds + sum(step.limits.wall for step in steps)


# -- parsing checker output---------------------------------------------------------------


def parse_checker_output(
    checks: Sequence[Check], step: StepResult, stdout: bytes, stderr: bytes
) -> CheckResult | None:
    """Return the built-in checker's result, or None if all checks passed.

    Raises Invalid if a check is malformed or too expensive, or SandboxError if the checker itself failed.
    """
    names = ", ".join(dict.fromkeys(check.type for check in checks))
    if step.limit == "wall" or (step.limit is None and step.exit_code != 0):
        detail = stderr_summary(stderr)
        raise SandboxError(f"The built-in checker for {names} {describe_exit(step)}{detail}.")
    if step.limit is not None:
        raise Invalid(
            f"The check {names} was stopped at its limit {step.limit}. Use a simpler pattern or "
            "schema, or make the output smaller.",
            field="check",
        )

    try:
        report: dict[str, Any] = msgspec.json.decode(stdout, type=dict[str, Any])
        if not report:
            return None
        check = checks[report.pop("check")]
        return _parse_report(check, report)
    except (msgspec.MsgspecError, LookupError, TypeError) as error:
        raise SandboxError(
            f"The built-in checker for {names} printed invalid output: {error}."
        ) from error


def _parse_report(check: Check, report: Mapping[str, str]) -> CheckResult:
    if "invalid" in report:
        raise Invalid(
            f"The check {check.type} does not work: {report['invalid']}", field=check.field
        )
    if "unsupported" in report:
        raise SandboxError(report["unsupported"])
    feedback = Feedback(
        check=check.type, **{name: text[:MAX_FEEDBACK_CHARS] for name, text in report.items()}
    )
    return CheckResult(failure_verdict(check), feedback)


def missing_file_result(check: Check) -> CheckResult:
    """Return the result for a check whose output file was not collected."""
    message = f"The file {check.config.file} is missing. The program must write it, and outputs must name it."
    return CheckResult(failure_verdict(check), Feedback(check=check.type, message=message))


def failure_verdict(check: Check) -> Verdict:
    """Return the verdict of an output that fails the check."""
    return Verdict.WRONG_ANSWER if check.checks_correctness else Verdict.FORMAT_ERROR


def stderr_summary(stderr: bytes) -> str:
    """Return the last line of ``stderr`` as `` (line)``, or an empty string if there is none."""
    last = first_line(stderr[-MAX_EXCERPT_CHARS * 8 :].strip().rpartition(b"\n")[2])
    return f" ({last})" if last else ""


def first_line(output: bytes) -> str:
    """Return the first line of a checker's output, truncated."""
    lines = output[: 8 * MAX_FEEDBACK_CHARS].decode("utf-8", "replace").strip().splitlines()
    return lines[0][:MAX_FEEDBACK_CHARS] if lines else ""


def describe_exit(step: StepResult) -> str:
    """Describe how a run ended, as a phrase such as "ended with exit code 1"."""
    if step.limit is not None:
        return f"was stopped at its limit {step.limit}"
    if step.signal is not None:
        return f"was ended by signal {step.signal}"
    return f"ended with exit code {step.exit_code}"

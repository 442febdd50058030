"""Function tests: Python code that calls a program's functions from another sandbox.

They are an interactor with the protocol ``python``. Accord supplies both ends of the interaction:
``accord_program`` and ``accord_tester`` in ``sandbox/guest/runtime``. The verdict comes from the tester's
report alone, so nothing that the program prints, changes or exits with can pass a test.

A test that needs the program's process runs there instead, and its result says so.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from accord.core.grading.checker_protocols import InteractionResult
from accord.core.grading.checks import (
    MAX_CHECKER_OUTPUT_BYTES,
    MAX_FEEDBACK_CHARS,
    CheckResult,
    describe_exit,
    stderr_summary,
)
from accord.core.model.errors import Invalid
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.core.model.result import (
    CAPABILITIES,
    MAX_REASON_CHARS,
    Content,
    Feedback,
    Result,
    StepResult,
    TestIsolation,
    Verdict,
)
from accord.core.model.spec import Case, Interactor, Spec, Step

replace = msgspec.structs.replace

PYTHON_PROTOCOL = "python"
PYTHON_COMMAND = ("python3", "main.py")
DEFAULT_TESTER = Interactor(
    protocol=PYTHON_PROTOCOL, execute=Step(command=PYTHON_COMMAND, limits=DEFAULT_EXECUTE_LIMITS)
)
TEST_PATH = ".accord-test.py"
"""A test case's ``test``, in the tester's sandbox. Without one, the tester's own main.py runs."""
HELPERS_PATH = "accord_helpers.py"
"""Among the tester's files: an isolated test's own copy of the helpers that the program has too."""
ASSERTION_CHECK = "assert"
"""The ``check`` of the feedback on a failed ``assert`` statement. For any other failure it is ``test``."""
_REPORT_START = b"\0report\0"
"""Must match ``REPORT_START`` in accord_tester.py."""


class NotIsolable(Invalid):
    """A test needs the program's process, and has said so before the program could have a say in it."""

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"{reason} It cannot be isolated, so change it or do not require that.", field="test"
        )
        self.reason = reason[:MAX_REASON_CHARS]


class TestMode(msgspec.Struct, frozen=True, kw_only=True):
    """How a function test is run."""

    unisolated: str = ""
    """The reason to run it in the program's process, if there is one."""
    has_reference: bool = False
    """Whether a reference solution has decided that it can be isolated."""
    denied: tuple[str, ...] = ()
    """The capabilities that the program has to do without."""
    is_live: bool = False
    """Whether the program's real objects answer the test, instead of plain copies."""
    has_passed: bool = False
    """Whether the program has passed with those copies, so that no answer of its objects is an attack."""


_COPIES = "copies"
_CHANGED_EXPECTED = "expected"
_ATTACK = "attack"
_AMBIGUOUS = "ambiguous"
"""Notes of ``Program.take_notes`` in accord_handles.py. With the last, the test may expect objects."""
_CHANGES_REASON = "The program passes only because it changes the test's values or files."
_OBJECTS_REASON = "The program passes only because its results are objects with their own behavior."


def judge_isolated(
    run: Callable[[TestMode], tuple[Result, CheckResult]],
    case: Case,
    *,
    has_reference: bool,
    requires_isolation: bool,
) -> tuple[Result, CheckResult]:
    """Run a function test as often as it takes to tell a pass from an attack. Raises Invalid.

    The runs with copies come first, because a live run shows the expected values to the program. Only a
    reference solution tells ``draw(deck) not in deck``, which needs a change, from ``new(ids) not in ids``,
    which a change cheats. Without one, a pass that rests on such a change is not called isolated.
    """
    allowed = CAPABILITIES if case.capabilities is None else case.capabilities
    mode = TestMode(has_reference=has_reference)
    strict = replace(mode, denied=() if "objects" in allowed else ("objects",))
    result, check = run(strict)
    notes = check.notes
    reason = _OBJECTS_REASON if _COPIES in check.notes else ""
    is_misused = "changes" in notes and ("changes" not in allowed or _CHANGED_EXPECTED in notes)
    if check.verdict is Verdict.OK and is_misused:
        result, check = run(replace(strict, denied=(*strict.denied, "changes")))
        reason = _OBJECTS_REASON if _COPIES in check.notes else reason
        if check.verdict is not Verdict.OK:
            reason = _CHANGES_REASON
            message = f"{reason} {check.feedback.message}" if check.feedback else reason
            feedback = Feedback(check="test", message=message[:MAX_FEEDBACK_CHARS])
            result = replace(result, feedback=feedback)
    has_passed = check.verdict is Verdict.OK
    if not reason or (not has_passed and (has_reference or _ATTACK in notes)):
        return result, check
    isolation = (
        result.test_isolation if has_passed else TestIsolation(isolated=False, reason=reason)
    )
    result, check = run(replace(mode, is_live=True, has_passed=has_passed))
    if check.verdict is not Verdict.OK:
        return result, check
    if not has_passed and reason == _OBJECTS_REASON and _AMBIGUOUS not in notes:
        raise Invalid(f"{reason} If the test means that, run it unisolated.", field="test")
    if not has_passed and requires_isolation:
        raise NotIsolable(f"{reason} The test may mean that.")
    return replace(result, test_isolation=isolation), check


def has_function_tests(spec: Spec) -> bool:
    return spec.interactor is not None and spec.interactor.protocol == PYTHON_PROTOCOL


def check_function_tests(spec: Spec) -> None:
    """Validate a task's function tests, if it has any. Raises Invalid, naming the field."""
    tester = spec.interactor
    if tester is None or not has_function_tests(spec):
        for name in ("modules", "entry_points", "require_isolation"):
            if getattr(tester, name, None):
                raise Invalid(f"{name} needs the protocol python.", field=f"interactor.{name}")
        if any(case.unisolated for case in spec.cases):
            raise Invalid("Only a function test can be unisolated.", field="cases")
        if any(case.capabilities is not None for case in spec.cases):
            raise Invalid("Only a function test has capabilities. Leave them out.", field="cases")
        if any(case.test is not None for case in spec.cases):
            raise Invalid(
                "Cases with a test need an interactor with the protocol python, or none.",
                field="interactor",
            )
        return
    check_program(spec)
    _check_tester(tester)
    if tester.require_isolation and any(case.unisolated for case in spec.cases):
        raise Invalid(
            "A case cannot be unisolated if the interactor requires isolation. Remove one of them.",
            field="interactor.require_isolation",
        )
    unused: dict[str, object] = {"execute.stdin": spec.execute.stdin}
    for number, case in enumerate(spec.cases):
        if {*(case.capabilities or ())} - {*CAPABILITIES}:
            raise Invalid(
                f"Choose capabilities from {', '.join(CAPABILITIES)}.",
                field=f"cases.{number}.capabilities",
            )
        unused |= {f"cases.{number}.stdin": case.stdin, f"cases.{number}.expected": case.expected}
    unused["expected"] = spec.expected
    if field := next((field for field, value in unused.items() if value is not None), None):
        raise Invalid(f"Function tests do not use {field}. Leave it out.", field=field)
    source = tester.source
    if spec.case_pack or (source and (source.zip or PYTHON_COMMAND[1] in source.files)):
        return
    if not spec.cases or any(case.test is None for case in spec.cases):
        raise Invalid("Give every case a test, or give the interactor a main.py.", field="cases")


def check_program(spec: Spec) -> None:
    """Raise Invalid unless the task's program is one whose functions tests can call."""
    if spec.language != "python":
        raise Invalid("Function tests need a program in the language python.", field="language")
    command = spec.execute.command
    if isinstance(command, str) or len(command) != 2 or command[0] != PYTHON_COMMAND[0]:
        raise Invalid(
            "Function tests import the program instead of running a command. Leave it out.",
            field="execute.command",
        )


def _check_tester(tester: Interactor) -> None:
    unused = {
        "language": tester.language not in (None, "python"),
        "compile": tester.compile is not None,
        "execute.command": tester.execute.command != PYTHON_COMMAND,
        "execute.stdin": tester.execute.stdin is not None,
        "passes": tester.passes > 1,
    }
    if name := next((name for name, is_set in unused.items() if is_set), None):
        field = f"interactor.{name}"
        raise Invalid(f"The protocol python does not use {field}. Leave it out.", field=field)
    if not all(name.isidentifier() for name in tester.modules):
        raise Invalid(
            "Name top-level modules as they are imported, such as stack for stack.py.",
            field="interactor.modules",
        )
    if not all(name.isidentifier() for name in tester.entry_points):
        raise Invalid(
            "Name top-level functions and classes, such as Solution for Solution().add.",
            field="interactor.entry_points",
        )


def program_step(spec: Spec, runtime_dir: str) -> Step:
    """Return the step that serves the program's functions."""
    return replace(spec.execute, command=(PYTHON_COMMAND[0], f"{runtime_dir}/accord_program.py"))


def _tester_args(spec: Spec, test_path: str, *modes: str) -> tuple[str, ...]:
    tester = spec.interactor or DEFAULT_TESTER
    source = tester.source
    has_files = source is not None and bool(source.zip or source.files.keys() - {HELPERS_PATH})
    options = [*modes, "has_files"] if has_files else [*modes]
    lists = options, [test_path], tester.modules or ["main"], tester.entry_points
    return *map(",".join, lists), *tester.execute.args


def tester_spec(spec: Spec, runtime_dir: str, mode: TestMode) -> Spec:
    """Return the spec that runs the test, with the same Python and environment as the program.

    Its wall limit is extended by the program's, so that time spent waiting for the program is not counted.
    """
    tester = spec.interactor or DEFAULT_TESTER
    step = tester.execute
    test_path = PYTHON_COMMAND[1] if spec.execute.stdin is None else TEST_PATH
    flags = {
        "has_reference": mode.has_reference,
        "live": mode.is_live,
        "has_passed": mode.has_passed,
    }
    modes = [*filter(flags.get, flags), *(f"deny_{name}" for name in mode.denied)]
    return Spec(
        language=spec.language,
        requires=spec.requires,
        environment=spec.environment,
        source=tester.source,
        execute=replace(
            step,
            command=(PYTHON_COMMAND[0], f"{runtime_dir}/accord_tester.py"),
            args=_tester_args(spec, test_path, "isolated", *modes),
            limits=replace(step.limits, wall=step.limits.wall + spec.execute.limits.wall),
        ),
    )


def unisolated_step(spec: Spec, runtime_dir: str) -> Step:
    """Return the step that runs the test in the program's process, within the program's limits."""
    tester = spec.interactor or DEFAULT_TESTER
    # HOME is the work directory, so a .pth file of the program would run before the tests can hide files.
    protection = {"PYTHONNOUSERSITE": "1"} if tester.source else {}
    return replace(
        spec.execute,
        command=(PYTHON_COMMAND[0], f"{runtime_dir}/accord_tester.py"),
        args=_tester_args(spec, TEST_PATH),
        env={**spec.execute.env, **tester.execute.env, **protection},
    )


def list_unisolated_files(spec: Spec) -> dict[str, Content]:
    """Return the tests' files by their path beside the program. Raises Invalid if they are in a zip file."""
    source = spec.interactor.source if spec.interactor else None
    if source is not None and source.zip is not None:
        raise Invalid(
            "A test that runs in the program's process needs its files one by one, not in a zip file.",
            field="interactor.source.zip",
        )
    files = (
        {path: file for path, file in source.files.items() if path != HELPERS_PATH}
        if source
        else {}
    )
    main = files.pop(PYTHON_COMMAND[1], None)
    return files | ({TEST_PATH: test} if (test := spec.execute.stdin or main) else {})


def grade_function_test(interaction: InteractionResult) -> CheckResult:
    """Return the result of an isolated test. Raises NotIsolable, or Invalid if the test itself is at fault.

    A test that is stopped at a limit or crashes counts against the program, which can cause both by what it
    returns.
    """
    output = interaction.interactor_output
    step = output.step or StepResult()
    (status, *notes), fields = _parse_report(output.stderr)
    is_cut_off = len(output.stderr) >= MAX_CHECKER_OUTPUT_BYTES or (status and step.exit_code)
    if step.limit or step.signal or is_cut_off:
        # The last report is missing. A test's function may have written an earlier one for the program.
        if status not in ("failed", "assertion_failed"):
            fields = []
        status = "failed"
    if status == "not_isolable":
        raise NotIsolable(f"The test {''.join(fields)[:MAX_FEEDBACK_CHARS]}.")
    if not status:
        raise Invalid(
            f"The test {describe_exit(step)} without a result{stderr_summary(output.stderr)}. "
            "It must not call os._exit.",
            field="test",
        )
    check = _grade(status, fields or [f"The test {describe_exit(step)}."], interaction.verdict)
    used = (name for name in CAPABILITIES if name in notes and check.verdict is Verdict.OK)
    return replace(check, capabilities=tuple(used), notes=tuple(notes))


def grade_unisolated_test(report: bytes, step: StepResult, verdict: Verdict) -> CheckResult:
    """Return the result of a test that ran in the program's process. Raises Invalid if it is at fault."""
    (status, *_), fields = _parse_report(report)
    message = f"The program {describe_exit(step)} before the test had finished."
    return _grade(status, fields or [message], verdict)


def _parse_report(output: bytes) -> tuple[list[str], list[str]]:
    """Return the status with its notes, and the other fields."""
    _, found, report = output.rpartition(_REPORT_START)
    status, *fields = report.decode("utf-8", "replace").split("\0") if found else ("",)
    return status.split(" "), fields


def _grade(status: str, fields: list[str], verdict: Verdict) -> CheckResult:
    if status == "passed":
        return CheckResult(verdict)
    if status == "invalid":
        raise Invalid(f"The test {''.join(fields)[:MAX_FEEDBACK_CHARS]}.", field="test")
    texts = (text[:MAX_FEEDBACK_CHARS] for text in fields)
    names = ("message", "location", "expected", "actual")
    check = ASSERTION_CHECK if status == "assertion_failed" else "test"
    feedback = Feedback(check=check, **dict(zip(names, texts, strict=False)))
    return CheckResult(Verdict.WRONG_ANSWER if verdict is Verdict.OK else verdict, feedback)

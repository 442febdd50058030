"""Function tests: Python code that calls a program's functions from another sandbox.

They are an interactor with the protocol ``python``. Accord supplies both ends of the interaction:
``accord_program`` and ``accord_tester`` in ``sandbox/guest/runtime``. The verdict comes from the tester's
report alone, so nothing that the program prints, changes or exits with can pass a test.
"""

from __future__ import annotations

import msgspec

from accord.core.grading.checker_protocols import InteractionResult
from accord.core.grading.checks import (
    MAX_FEEDBACK_CHARS,
    CheckResult,
    describe_exit,
    stderr_summary,
)
from accord.core.model.errors import Invalid
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.core.model.result import Feedback, StepResult, Verdict
from accord.core.model.spec import Interactor, Spec, Step

replace = msgspec.structs.replace

PYTHON_PROTOCOL = "python"
PYTHON_COMMAND = ("python3", "main.py")
DEFAULT_TESTER = Interactor(
    protocol=PYTHON_PROTOCOL, execute=Step(command=PYTHON_COMMAND, limits=DEFAULT_EXECUTE_LIMITS)
)
TEST_PATH = ".accord-test.py"
"""A test case's ``test``, in the tester's sandbox. Without one, the tester's own main.py runs."""
NOT_ISOLABLE_MESSAGE = "The test cannot run apart from the program"
"""Starts the error for a test that passes an object of its own, which no result of the program caused."""
UNDEFINED_NAME_MESSAGE = "The test neither defines nor imports"
"""Starts the error for a test with ``__implicit_imports__ = False`` that lacks a name."""

_FEEDBACK_CHECK = "test"
_ERROR_START_BY_STATUS = {
    "invalid": "The test",
    "not_isolable": f"{NOT_ISOLABLE_MESSAGE}, because it",
    "undefined": UNDEFINED_NAME_MESSAGE,
}
_REPORT_START = b"\0report\0"
"""Must match ``REPORT_START`` in accord_tester.py."""


def has_function_tests(spec: Spec) -> bool:
    return spec.interactor is not None and spec.interactor.protocol == PYTHON_PROTOCOL


def check_function_tests(spec: Spec) -> None:
    """Validate a task's function tests, if it has any. Raises Invalid, naming the field."""
    tester = spec.interactor
    if tester is None or not has_function_tests(spec):
        if tester is not None and tester.modules:
            raise Invalid("modules needs the protocol python.", field="interactor.modules")
        if any(case.test is not None for case in spec.cases):
            raise Invalid(
                "Cases with a test need an interactor with the protocol python, or none.",
                field="interactor",
            )
        return
    check_program(spec)
    _check_tester(tester)
    unused: dict[str, object] = {"execute.stdin": spec.execute.stdin}
    for number, case in enumerate(spec.cases):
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


def program_step(spec: Spec, runtime_dir: str) -> Step:
    """Return the step that serves the program's functions."""
    return replace(spec.execute, command=(PYTHON_COMMAND[0], f"{runtime_dir}/accord_program.py"))


def tester_spec(spec: Spec, runtime_dir: str) -> Spec:
    """Return the spec that runs the test, with the same Python and environment as the program.

    Its wall limit is extended by the program's, so that time spent waiting for the program is not counted.
    """
    tester = spec.interactor or DEFAULT_TESTER
    step = tester.execute
    test_path = PYTHON_COMMAND[1] if spec.execute.stdin is None else TEST_PATH
    return Spec(
        language=spec.language,
        requires=spec.requires,
        environment=spec.environment,
        source=tester.source,
        execute=replace(
            step,
            command=(PYTHON_COMMAND[0], f"{runtime_dir}/accord_tester.py"),
            args=(test_path, ",".join(tester.modules or ("main",)), *step.args),
            limits=replace(step.limits, wall=step.limits.wall + spec.execute.limits.wall),
        ),
    )


def grade_function_test(interaction: InteractionResult) -> CheckResult:
    """Return the result of a function test. Raises Invalid if the test itself is at fault.

    A test that is stopped at a limit or crashes counts against the program, which can cause both by what it
    returns.
    """
    output, verdict = interaction.interactor_output, interaction.verdict
    step = output.step or StepResult()
    _, found, report = output.stderr.rpartition(_REPORT_START)
    status, *fields = report.decode("utf-8", "replace").split("\0") if found else ("",)
    if status == "passed":
        return CheckResult(verdict)
    if start := _ERROR_START_BY_STATUS.get(status):
        raise Invalid(f"{start} {''.join(fields)[:MAX_FEEDBACK_CHARS]}.", field="test")
    if not fields and step.limit is None and step.signal is None:
        raise Invalid(
            f"The test {describe_exit(step)} without a result{stderr_summary(output.stderr)}. "
            "It must not call os._exit.",
            field="test",
        )
    texts = (text[:MAX_FEEDBACK_CHARS] for text in fields or [f"The test {describe_exit(step)}."])
    names = ("message", "location", "expected", "actual")
    feedback = Feedback(check=_FEEDBACK_CHECK, **dict(zip(names, texts, strict=False)))
    return CheckResult(Verdict.WRONG_ANSWER if verdict is Verdict.OK else verdict, feedback)

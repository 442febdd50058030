"""Runs one test case.

``judge`` launches the program, runs its interactor if any, and checks its output.

A task without test cases is judged by the same function. ``cases`` decides which test case runs where.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import msgspec

from accord.core.grading import checks, function_tests
from accord.core.grading.aggregator import aggregator_spec, parse_aggregator_output
from accord.core.grading.case_pack import TestSet, expand_spec, sample_indexes
from accord.core.grading.cases import spec_for_case
from accord.core.grading.checker_protocols import checker_failure_result, is_checker_bug
from accord.core.grading.checks import CheckResult
from accord.core.grading.exposure import has_confidential_cases
from accord.core.grading.function_tests import TestMode
from accord.core.grading.groups import AggregatorCall, TestGroup
from accord.core.grading.text_files import normalize_chunks
from accord.core.grading.validator_scores import ScoreRule, find_score_error, list_score_rules
from accord.core.model.errors import CheckerFailed, Invalid, SandboxError
from accord.core.model.ids import Digest
from accord.core.model.languages import HELPER_DIR
from accord.core.model.replica import Phase, is_comparison_number
from accord.core.model.result import (
    Content,
    ErrorClass,
    Result,
    StepResult,
    Verdict,
)
from accord.core.model.spec import Runnable, Spec
from accord.executor.run.checker import run_checker
from accord.executor.run.checker_runner import CheckerRequest, CheckerRunner, RunOutput
from accord.executor.run.context import NO_CASE_CUTOFF, Run
from accord.executor.run.interactor import Pipes, run_with_report
from accord.executor.run.outputs import STREAM_NAMES, Outputs
from accord.executor.run.preload import choose_preload, may_owe_success_to_preload
from accord.executor.run.program_runner import ProgramRunner, StepOutcome
from accord.executor.run.resident_tester import TesterOutOfMemory
from accord.ports.sandbox import Preload
from accord.sandbox.launch.mounts import FUNCTION_TEST_FILES, HOST_RUNTIME_DIR

_USAGE_FIELDS = ("wall_time", "cpu_time", "peak_memory")
_PROBLEM_OVERTIME = 1.25
"""The overtime factor: a test case of a stored problem is killed only at this multiple of its time
limits. One that exceeds a limit but ends by then is borderline, because CPU time varies by about as
much between runs.
"""
_MAX_BORDERLINE_RUNS = 3

replace = msgspec.structs.replace


class CasePlan(msgspec.Struct, frozen=True, kw_only=True):
    """The test cases of a task."""

    spec: Spec
    """The task's spec, with the test cases, checks and files from its pack."""
    test_set: TestSet | None = None
    """The pack's list of test cases, groups and checks, if there is a pack."""
    is_problem: bool = False
    hidden_indexes: frozenset[int] = frozenset()
    """The hidden test cases, whose outputs must not be disclosed."""
    first_confidential: int = NO_CASE_CUTOFF
    """The index of the first test case that the task's user may not read. All later ones are
    confidential too.
    """
    score_rules: tuple[tuple[ScoreRule, ...], ...] = ()
    """The scores that a Kattis output validator may give, for each test case. Empty without such a
    validator.
    """
    snapshot: Path | None = None
    """The prepared work directory; None if the source is written for each test case."""

    @property
    def groups(self) -> tuple[TestGroup, ...]:
        return self.test_set.groups if self.test_set else ()


class SpilledStream(msgspec.Struct, frozen=True):
    """A test case's stream that is too long for memory."""

    path: str
    size: int


class CaseOutcome(msgspec.Struct, frozen=True, kw_only=True):
    """A finished test case, in a form that can be sent to another worker process.

    A hidden one has no outputs.
    """

    index: int
    result: Result
    share: float
    """The fraction of its points that the test case earned."""
    points: float | None = None
    """The absolute score, if a Kattis output validator gave one."""
    test_skipped: bool = False
    score_warning: str = ""
    streams: tuple[bytes | SpilledStream, ...] = (b"", b"")
    """The program's stdout and stderr."""
    file_paths: dict[Digest, str] = {}
    """The files that hold the result's output files."""
    runs: int = 1
    """How often the test case ran. This outcome describes the fastest run."""


def judge(
    run: Run,
    runner: ProgramRunner,
    spec: Spec,
    outputs: Outputs,
    checker: CheckerRunner,
    *,
    points: float = 1.0,
    exit_code: int = 0,
    hidden_index: int | None = None,
    overtime: float = 1.0,
    mode: TestMode = TestMode(),
) -> tuple[Result, CheckResult]:
    """Run the prepared program once and check it. Return its result, and what it earned of ``points``.

    ``exit_code`` is the one that the program must end with. ``hidden_index`` is the test case's index if
    it is hidden. ``mode`` applies to a function test. The streams stay in ``outputs``. Raises if the
    program or a checker cannot be run.
    """
    execute = partial(
        runner.execute,
        outputs=outputs,
        record_exceptions=hidden_index is None,
        overtime=overtime,
        watchdog=spec.interactor.watchdog if spec.interactor else None,
    )

    interactor_output = None
    if function_tests.has_function_tests(spec):
        step, check = _run_function_test(run, runner, spec, checker, execute, mode)
    elif spec.interactor is not None:

        def launch(pipes: Pipes) -> StepOutcome:
            return execute(spec.execute, pipes=pipes)

        step, check, interactor_output = checker.interact(spec.interactor, points, spec, launch)
    else:
        with (
            run.context.open_live_input(run.assignment.task.id)
            if spec.live_input
            else runner.open_stdin(spec.execute.stdin, outputs.read)
        ) as stdin:
            step, verdict = execute(spec.execute, stdin=stdin)
        check = checks.check_exit_code(step, verdict, exit_code)

    files = runner.collect(outputs)
    if check.verdict is Verdict.OK and files.feedback is not None:
        # The checks are skipped, because they would see only some of the files.
        check = CheckResult(Verdict.OUTPUT_LIMIT, files.feedback)

    requested = checks.plan_checks(spec, points)
    if (
        check.verdict is Verdict.OK
        and requested
        and not is_comparison_number(run.assignment.number)
    ):
        outputs.enter_phase(Phase.CHECKING)
        output = _output_to_check(spec, outputs, files.contents, interactor_output)
        try:
            check = checker.check(requested, output) or check
        except (Invalid, SandboxError) as error:
            if hidden_index is None:
                raise
            message = f"The output of test case {hidden_index + 1} could not be checked."
            raise type(error)(message) from error  # the checker's message may leak hidden data

    return files.attach(Result(verdict=check.verdict, feedback=check.feedback, execute=step)), check


def _run_function_test(
    run: Run,
    runner: ProgramRunner,
    spec: Spec,
    checker: CheckerRunner,
    execute: Callable[..., StepOutcome],
    mode: TestMode,
) -> tuple[StepResult, CheckResult]:
    """Run the program with its function test. Raises Invalid if it is not in Python."""
    function_tests.check_program(spec)  # a problem's tests are not known when a task is submitted

    runtime_dir = run.context.sandbox_provider.recorder_dir
    files = {}
    if not runtime_dir:  # a sandbox without mounts, which cannot read Accord's installation
        runtime_dir = HELPER_DIR
        files = {
            f"{HELPER_DIR}/{name}": (HOST_RUNTIME_DIR / name).read_bytes()
            for name in FUNCTION_TEST_FILES
        }
    for path, data in files.items():
        runner.sandbox.write(path, [data])

    if mode.mode != "plain":
        step = function_tests.program_step(spec, runtime_dir)
        tester = function_tests.tester_spec(spec, runtime_dir, mode)

        def launch(pipes: Pipes) -> StepOutcome:
            return execute(step, pipes=pipes)

        holder = run.context.tester
        if holder and not files and (interaction := holder.interact(run, spec, tester, launch)):
            return checker.grade_function_test(interaction)
        return checker.run_function_test(spec, tester, files, launch)

    for path, content in function_tests.list_unisolated_files(spec).items():
        runner.sandbox.write(path, run.read(content))
    runner.link_files(spec.checker_files)
    step = function_tests.unisolated_step(spec, runtime_dir, mode)
    result, verdict, report = run_with_report(lambda pipes: execute(step, pipes=pipes))
    return result, checker.grade_unisolated_test(report, result, verdict)


def _output_to_check(
    spec: Spec, outputs: Outputs, files: dict[str, Content], interactor_output: bytes | None
) -> RunOutput:
    """Return what the checks read. What an interactor wrote for the checker replaces stdout."""
    stdout = outputs.streams["stdout"]
    return RunOutput(
        stdin=spec.execute.stdin,
        stdout=stdout.chunks if interactor_output is None else lambda: (interactor_output,),
        stdout_size=stdout.size if interactor_output is None else len(interactor_output),
        output_files=files,
    )


def _reraise(error: Invalid) -> CheckResult:
    raise error


def create_checker_runner(
    run: Run,
    outputs: Outputs,
    *,
    keep_prepared: bool = False,
    on_error: Callable[[Invalid], CheckResult] = _reraise,
) -> CheckerRunner:
    """Return the checker of the program that writes ``outputs``. ``on_error`` decides if a check fails."""
    run_in_sandbox = partial(run_checker, run, keep_prepared=keep_prepared)
    return CheckerRunner(run.context.sandbox_provider, outputs.read, run_in_sandbox, on_error)


def run_case(run: Run, runner: ProgramRunner, plan: CasePlan, index: int) -> CaseOutcome:
    """Run a test case.

    A problem's test case is repeated if it ends just over a time limit. Raises if it cannot be run.

    If the runner is open, it must be prepared and unused, and so it is afterwards.
    """
    had_parent = runner.has_parent
    fastest = _run_passes(run, runner, plan, index, f"case-{index}-")
    runs = 1
    while plan.is_problem and runs < _MAX_BORDERLINE_RUNS and _is_borderline(fastest.result):
        runs += 1
        outcome = _run_passes(run, runner, plan, index, f"case-{index}.{runs}-")
        fastest, slower = sorted((fastest, outcome), key=_slowness)
        _delete_outputs(slower)
    if had_parent or runner.preload != Preload():
        fastest = _confirm_memory_verdict(run, runner, plan, fastest)
    return replace(fastest, runs=runs)


def _confirm_memory_verdict(
    run: Run, runner: ProgramRunner, plan: CasePlan, outcome: CaseOutcome
) -> CaseOutcome:
    """Repeat a test case without preloading or a parent if it came close to its memory limit.

    The second run can change the verdict only to a memory limit, so the program gets no second guess.
    """
    limits = plan.spec.cases[outcome.index].limits or plan.spec.execute.limits
    if not may_owe_success_to_preload(outcome.result.execute or StepResult(), limits.memory):
        return outcome

    runner.clean_up()
    preload, runner.preload = runner.preload, Preload()
    try:
        repeated = _run_passes(run, runner, plan, outcome.index, f"case-{outcome.index}.memory-")
    finally:
        runner.preload = preload
    if repeated.result.verdict is Verdict.MEMORY_LIMIT:
        _delete_outputs(outcome)
        return repeated
    _delete_outputs(repeated)
    return outcome


def _delete_outputs(outcome: CaseOutcome) -> None:
    spilled = (stream.path for stream in outcome.streams if isinstance(stream, SpilledStream))
    for path in (*spilled, *outcome.file_paths.values()):
        Path(path).unlink(missing_ok=True)


def _is_borderline(result: Result) -> bool:
    """Return whether the program exceeded a time limit, but ended by itself within the overtime."""
    step = result.execute or StepResult()
    if result.test_isolation and result.feedback:
        # The function test has already failed, so a rerun would give the program a second guess.
        return False
    return result.verdict is Verdict.TIME_LIMIT and step.exit_code is not None


def _slowness(outcome: CaseOutcome) -> tuple[bool, float]:
    step = outcome.result.execute or StepResult()
    seconds = step.cpu_time if step.limit == "cpu" else step.wall_time
    return outcome.result.verdict is Verdict.TIME_LIMIT, seconds


def _read_case_input(run: Run, plan: CasePlan, index: int, content: Content) -> Iterator[bytes]:
    """Yield an input, normalized if it is a test file that was saved on Windows.

    Submitters who write their own test cases may use CRLF on purpose. Checks normalize their
    expected outputs.
    """
    case = plan.spec.cases[index]
    chunks = run.read(content)
    if content == case.stdin or (plan.is_problem and content == case.expected):
        return normalize_chunks(chunks, keep_plain_crlf=not plan.is_problem)
    return chunks


def _run_passes(
    run: Run, runner: ProgramRunner, plan: CasePlan, index: int, file_prefix: str
) -> CaseOutcome:
    """Run all passes of a test case once, each in a clean sandbox.

    There are several passes if the checker asks to run the program again on a new input.
    """
    case = plan.spec.cases[index]
    is_hidden = index in plan.hidden_indexes
    outputs = Outputs(run, file_prefix, partial(_read_case_input, run, plan, index))
    blame = partial(_blame_checker_error, run, f"the output of test case {index + 1}")
    checker = create_checker_runner(
        run,
        outputs,
        keep_prepared=len(plan.spec.cases) > 1,
        on_error=blame if plan.is_problem else _reraise,
    )

    def run_pass(spec: Spec, mode: TestMode = TestMode()) -> tuple[Result, CheckResult]:
        try:
            return run_once(spec, mode)
        except TesterOutOfMemory:
            return run_once(spec, mode)

    def run_once(spec: Spec, mode: TestMode) -> tuple[Result, CheckResult]:
        outputs.discard()
        try:
            open_prepared(run, runner, plan)
            for path, content in case.files.items():
                runner.sandbox.write(path, outputs.read(content))
            hidden_index = index if is_hidden else None
            return judge(
                run,
                runner,
                spec,
                outputs,
                checker,
                points=case.points,
                exit_code=case.exit_code,
                hidden_index=hidden_index,
                overtime=_PROBLEM_OVERTIME if plan.is_problem else 1.0,
                mode=mode,
            )
        finally:
            runner.end_case()

    try:
        spec = spec_for_case(plan.spec, case)
        result, check = function_tests.judge_test_case(
            partial(run_pass, spec), spec.interactor, case
        )
        while result.verdict is Verdict.OK and (stdin := checker.next_input):
            previous = result
            result, check = run_pass(replace(spec, execute=replace(spec.execute, stdin=stdin)))
            result = _with_peak_usage(result, previous)

        if result.verdict is Verdict.OK and plan.score_rules:
            errors = (find_score_error(rule, check) for rule in plan.score_rules[index])
            if error := next(filter(None, errors), ""):
                check = blame(Invalid(error, field="expected"))
                result = replace(result, verdict=check.verdict, feedback=check.feedback)
    except BaseException:
        outputs.discard()
        raise

    outcome = CaseOutcome(
        index=index,
        result=result,
        share=check.share,
        points=check.points,
        test_skipped=check.test_skipped,
    )
    if is_hidden:
        outputs.discard()
        return replace(outcome, result=replace(result, output_files={}, dropped_output_files=()))
    return replace(
        outcome,
        score_warning=check.score_warning,
        streams=tuple(_detach_stream(outputs, name) for name in STREAM_NAMES),
        file_paths={digest: str(path) for digest, path in outputs.blob_paths.items()},
    )


def open_prepared(run: Run, runner: ProgramRunner, plan: CasePlan) -> None:
    """Give the runner a sandbox with the prepared program, unless it has one."""
    if run.cleanup_error is not None:
        raise SandboxError(run.cleanup_error)
    if runner.has_lost_parent:  # the cancellation of later test cases has killed the sandbox
        runner.clean_up()
    if not runner.is_open:
        runner.open(plan.snapshot)
        if plan.snapshot is None:
            runner.write_source()
            runner.link_files(plan.spec.read_only_files)


def _detach_stream(outputs: Outputs, name: str) -> bytes | SpilledStream:
    capture = outputs.streams.get(name)
    if capture is None:  # the interactor failed before the program started
        return b""
    path = capture.spilled_path
    stream = SpilledStream(str(path), capture.size) if path else capture.read(0, capture.size)
    capture.close()
    return stream


def _with_peak_usage(result: Result, previous: Result) -> Result:
    """Return the result with the peak usage of this pass and the previous one.

    Limits apply to each pass, so a test case reports the highest usage of any pass.
    """
    if previous.execute is None or result.execute is None:
        return result
    peak_usage = {
        name: max(getattr(previous.execute, name), getattr(result.execute, name))
        for name in _USAGE_FIELDS
    }
    return replace(result, execute=replace(result.execute, **peak_usage))


def run_aggregator(run: Run, aggregator: Runnable, call: AggregatorCall) -> CheckResult:
    """Score a group of test cases by running the problem's scoring program in a sandbox. Raises if it
    cannot be run.
    """
    request = CheckerRequest(spec=aggregator_spec(aggregator, call), files={})
    try:
        return parse_aggregator_output(call, run_checker(run, request, keep_prepared=True))
    except Invalid as error:
        return _blame_checker_error(run, "the results of a group", error)


def _blame_checker_error(run: Run, subject: str, error: Invalid) -> CheckResult:
    """Handle the failure of a problem's checker, which was validated when the problem was created.

    The first failure is therefore attributed to this machine: it raises, and the task is retried.
    If the checker has also failed in an earlier attempt, the program's output is taken to be the
    cause, and a failing result is returned.
    """
    if not is_checker_bug(error):
        raise SandboxError("The problem's checker cannot be run on this executor.") from error
    replicas = run.assignment.task.replicas
    if not any(replica.error_class is ErrorClass.CHECKER_FAIL for replica in replicas):
        message = f"The checker failed on {subject}."
        raise CheckerFailed(message) from error
    return checker_failure_result(error)


def load_cases(run: Run) -> CasePlan:
    """Return the task's test cases, fetching their pack if there is one."""
    spec = run.assignment.task.spec
    pack_ref = spec.case_pack
    if pack_ref is None:
        return CasePlan(spec=spec)

    run.pack = run.context.inputs.open_pack(pack_ref.content, run.control.stop)
    tests = run.pack.tests
    hidden_indexes: frozenset[int] = frozenset()
    problem = spec.problem
    if problem:
        hidden_indexes = frozenset(range(pack_ref.case_count)) - sample_indexes(tests)

    spec = expand_spec(spec, tests)
    return CasePlan(
        spec=spec,
        score_rules=list_score_rules(spec, tests.groups) if problem else (),
        test_set=tests,
        is_problem=problem is not None,
        hidden_indexes=hidden_indexes,
        first_confidential=problem.access.samples
        if problem and has_confidential_cases(run.assignment.task)
        else NO_CASE_CUTOFF,
    )


def create_case_runner(run: Run, plan: CasePlan) -> ProgramRunner:
    return ProgramRunner(run, plan.spec, preload=choose_preload(plan.spec, run.read))

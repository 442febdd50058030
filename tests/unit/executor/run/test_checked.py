"""Runs with output checks and runs with several test cases, in scripted sandboxes."""

from __future__ import annotations

import threading
from collections.abc import Iterable
from typing import Any

import msgspec
import pytest

from accord.core.grading import case_pack, checks
from accord.core.grading.groups import TestGroup as Group
from accord.core.grading.redaction import redact_hidden_cases
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.errors import SandboxError, Starved
from accord.core.model.limits import Limits
from accord.core.model.policy import Policy
from accord.core.model.replica import Phase
from accord.core.model.result import (
    CaseResult,
    Content,
    ErrorClass,
    Feedback,
    Verdict,
    inline_content,
    limit_total_feedback,
)
from accord.core.model.spec import (
    MAX_INLINE_CASES,
    Case,
    CustomChecker,
    ExpectedLines,
    JsonFormat,
    RegexFormat,
    Runnable,
    Source,
)
from accord.executor.run import cases, program_runner
from accord.executor.run.checker_runner import FIRST_CHECKER_SLOT, MAX_COMPARED_BYTES
from accord.executor.run.context import StopReason
from accord.executor.run.replica import RunOutcome, run_replica
from tests.support.builders import make_compile_step, make_problem, make_spec, make_step
from tests.support.scripted_sandbox import ScriptedProgram, ScriptedSandbox
from tests.support.virtual_cluster import VirtualCluster
from tests.unit.executor.run.test_replica import Bench, failure, make_zip, result

CHECKS_PASSED = b"{}\n"
REGEX = RegexFormat(pattern="a")


@pytest.fixture
def bench(tmp_path):
    return Bench(tmp_path)


def run(bench: Bench, **spec: Any) -> RunOutcome:
    return bench.run(**spec)


def lines(text: bytes) -> ExpectedLines:
    return ExpectedLines(text=inline_content(text))


def checker_reply(*, exit_code: int = 0, **fields: Any) -> ScriptedProgram:
    """A reply of the built-in checker."""
    return ScriptedProgram(stdout=msgspec.json.encode(fields), exit_code=exit_code)


def test_small_outputs_are_compared_without_a_second_sandbox(bench):
    assert result(run(bench, expected=lines(b"hello"))).verdict is Verdict.OK
    wrong = result(run(bench, expected=lines(b"bye")))
    assert wrong.verdict is Verdict.WRONG_ANSWER
    assert wrong.feedback == Feedback(
        check="lines",
        message="Line 1 differs: expected bye, got hello.",
        location="line 1",
        expected="bye",
        actual="hello",
    )
    assert [sandbox.slot for sandbox in bench.provider.sandboxes] == [0, 0]


def test_regex_check_runs_in_a_separate_sandbox(bench):
    bench.provider.acts["python3"] = checker_reply(check=0, message="No.", location="line 1")
    outcome = result(run(bench, check=(REGEX,), expected=lines(b"hello")))
    assert outcome.verdict is Verdict.FORMAT_ERROR
    checker = bench.sandbox
    assert checker.slot == FIRST_CHECKER_SLOT
    assert checker.files["results/stdout"] == b"hello\n"
    requested = msgspec.json.decode(checker.files[checks.CHECKER_INPUT_PATH])
    assert [check["type"] for check in requested] == ["regex", "lines"]
    assert checker.files[requested[1]["expected"]] == b"hello"
    assert all(sandbox.closed for sandbox in bench.provider.sandboxes)
    assert [*bench.recorder.streams] == [
        "stdout",
        "stderr",
    ]  # the checker's streams are not exposed


MAX_LINES_BYTES = MAX_COMPARED_BYTES["lines"]


def run_with_large_output(bench, stdout: bytes, expected: ExpectedLines) -> Verdict:
    bench.provider.acts |= {
        "big": ScriptedProgram(stdout=stdout),
        "python3": ScriptedProgram(stdout=CHECKS_PASSED),
    }
    execute = make_step(command=("big",), limits=Limits(output=2 * MAX_LINES_BYTES))
    return result(run(bench, execute=execute, expected=expected)).verdict


@pytest.mark.parametrize(("end", "verdict"), [(b" \n", Verdict.OK), (b"y", Verdict.WRONG_ANSWER)])
def test_outputs_up_to_the_bound_are_compared_without_a_second_sandbox(bench, end, verdict):
    text = b"x" * (MAX_LINES_BYTES - 2)
    assert run_with_large_output(bench, text + end, lines(text)) is verdict
    assert bench.sandbox.slot == 0


def test_identical_outputs_of_any_size_need_no_second_sandbox(bench):
    large = b"x" * (MAX_LINES_BYTES + 1)
    assert run_with_large_output(bench, large, lines(large)) is Verdict.OK
    assert bench.sandbox.slot == 0


@pytest.mark.parametrize("expected_bytes", [1, MAX_LINES_BYTES + 1])
def test_large_output_reaches_the_checker_complete(bench, expected_bytes):
    large = b"x" * (MAX_LINES_BYTES + 1)
    assert run_with_large_output(bench, large, lines(b"y" * expected_bytes)) is Verdict.OK
    assert bench.sandbox.files["results/stdout"] == large


def test_a_program_that_failed_is_not_checked(bench):
    bench.provider.acts["/bin/echo"] = ScriptedProgram(exit_code=3)
    outcome = result(run(bench, expected=lines(b"x")))
    assert (outcome.verdict, outcome.feedback) == (Verdict.RUNTIME_ERROR, None)


@pytest.mark.parametrize(
    ("act", "error_class", "message"),
    [
        (
            checker_reply(check=0, invalid="It is none."),
            ErrorClass.BAD_INPUT,
            "does not work: It is none.",
        ),
        (
            checker_reply(check=0, unsupported="Python is too old."),
            ErrorClass.INTERNAL_FAIL,
            "too old",
        ),
        (ScriptedProgram(stdout=b"?"), ErrorClass.INTERNAL_FAIL, "printed invalid output"),
        (checker_reply(check=7), ErrorClass.INTERNAL_FAIL, "printed invalid output"),
        (
            ScriptedProgram(exit_code=1, stderr=b"a\nb"),
            ErrorClass.INTERNAL_FAIL,
            "ended with exit code 1 (b)",
        ),
        (
            ScriptedProgram(signal=9, exit_code=None, limit="cpu"),
            ErrorClass.BAD_INPUT,
            "at its limit cpu",
        ),
        (
            ScriptedProgram(signal=9, exit_code=None, limit="wall"),
            ErrorClass.INTERNAL_FAIL,
            "limit wall",
        ),
        (
            ScriptedProgram(fails=SandboxError("The box broke.")),
            ErrorClass.INTERNAL_FAIL,
            "The box broke.",
        ),
    ],
)
def test_checker_failure_is_never_a_wrong_answer(bench, act, error_class, message):
    bench.provider.acts["python3"] = act
    outcome = failure(run(bench, check=(REGEX,)))
    assert outcome.error_class is error_class
    assert message in outcome.message


def test_checker_compile_error_is_bad_input(bench):
    bench.provider.acts["gcc"] = ScriptedProgram(stderr=b"judge.c:1: error\n", exit_code=1)
    checker = CustomChecker(compile=make_compile_step(), execute=make_step(command=("./judge",)))
    outcome = failure(run(bench, expected=checker))
    assert outcome.error_class is ErrorClass.BAD_INPUT
    assert "judge.c:1: error" in outcome.message


def test_cancel_kills_a_running_checker(bench):
    bench.provider.acts["python3"] = ScriptedProgram(until=threading.Event())
    bench.assign(check=(REGEX,))
    run_end: list[RunOutcome] = []
    thread = threading.Thread(target=lambda: run_end.append(run_replica(bench.current)))
    thread.start()
    bench.provider.wait_for(lambda provider: len(provider.runs) == 2)
    assert bench.recorder.phases[-1] is Phase.CHECKING
    bench.current.control.cancel(StopReason.CANCELLED)
    thread.join(30)
    assert run_end[0].finished.killed
    assert all(sandbox.closed for sandbox in bench.provider.sandboxes)


def test_checker_sandbox_cleanup_failure_disables_the_slot(bench):
    def broken(_command: object) -> ScriptedProgram:
        bench.provider.close_fails = SandboxError("It hangs.")
        return ScriptedProgram(stdout=CHECKS_PASSED)

    bench.provider.acts["python3"] = broken
    assert not run(bench, check=(REGEX,)).reusable


def test_missing_output_file_is_a_format_error(bench):
    outcome = result(run(bench, outputs=("*.csv",), check=(JsonFormat(file="a.csv"),)))
    assert outcome.verdict is Verdict.FORMAT_ERROR
    assert outcome.feedback is not None
    assert "The file a.csv is missing" in outcome.feedback.message


# -- cases -------------------------------------------------------------------------------


def make_case(stdin: bytes, expected: bytes, **changes: Any) -> Case:
    return Case(stdin=inline_content(stdin), expected=inline_content(expected), **changes)


CASES = (make_case(b"1", b"1"), make_case(b"2", b"?"), make_case(b"3", b"3"))


def run_cases(bench: Bench, **spec: Any) -> list[tuple[str, str | None]]:
    spec = {"execute": make_step(command=("cat",)), "expected": ExpectedLines(), **spec}
    outcome = result(run(bench, **{"cases": CASES, **spec}))
    return [
        (case.verdict, case.feedback.actual if case.feedback else None) for case in outcome.cases
    ]


def test_cases_get_separate_sandboxes_and_compile_once(bench):
    bench.provider.acts["gcc"] = ScriptedProgram(files={"main": b"\x7fELF"}, modes={"main": 0o755})
    expected = [("ok", None), ("wrong_answer", "2"), ("ok", None)]
    assert run_cases(bench, compile=make_compile_step()) == expected
    assert [argv[0] for argv in bench.provider.runs] == ["gcc", "cat", "cat", "cat"]
    assert [sandbox.modes["main"] for sandbox in bench.provider.sandboxes] == [0o755] * 3


def test_cases_never_share_a_sandbox(bench, monkeypatch):
    bench.provider.acts["gcc"] = ScriptedProgram(files={"a": b"", "b": b""})
    monkeypatch.setattr(program_runner, "_MAX_SNAPSHOT_FILES", 1)
    outcome = failure(run(bench, cases=CASES, compile=make_compile_step()))
    assert outcome.error_class is ErrorClass.BAD_INPUT
    assert "cannot be copied" in outcome.message
    assert [argv[0] for argv in bench.provider.runs] == ["gcc"]


def test_case_outputs_are_concatenated_and_files_are_per_case(bench):
    bench.provider.acts["cat"] = ScriptedProgram(echo_stdin=True, files={"out": b"x"})
    outcome = result(run(bench, execute=make_step(command=("cat",)), cases=CASES, outputs=("out",)))
    assert outcome.execute is not None
    assert outcome.execute.stdout.inline == b"123"
    assert [case.stdout for case in outcome.cases] == [(0, 1), (1, 2), (2, 3)]
    assert [*outcome.output_files] == ["1/out", "2/out", "3/out"]


def test_checker_is_unpacked_once_for_all_cases(bench, monkeypatch):
    unpacked, unpack = [], ScriptedSandbox.unpack

    def counted(sandbox: ScriptedSandbox, archive: Iterable[bytes], **extra: Any) -> None:
        unpacked.append(sandbox)
        unpack(sandbox, archive, **extra)

    monkeypatch.setattr(ScriptedSandbox, "unpack", counted)
    bench.provider.acts["./judge"] = ScriptedProgram()
    source = Source(zip=inline_content(make_zip({"judge": b"#!", "more": b"1"})))
    checker = CustomChecker(source=source, execute=make_step(command=("./judge",)))
    outcome = run_cases(bench, expected=checker)
    assert [verdict for verdict, _ in outcome] == ["ok"] * 3
    checker_sandboxes = [
        sandbox for sandbox in bench.provider.sandboxes if sandbox.slot == FIRST_CHECKER_SLOT
    ]
    assert [sandbox.files["more"] for sandbox in checker_sandboxes] == [b"1"] * 3
    assert unpacked == checker_sandboxes[:1]


def test_a_program_that_does_not_compile_has_no_cases(bench):
    bench.provider.acts["gcc"] = ScriptedProgram(exit_code=1)
    outcome = result(run(bench, compile=make_compile_step(), cases=CASES))
    assert (outcome.verdict, outcome.cases) == (Verdict.COMPILE_ERROR, ())


def test_feedback_of_many_failed_cases_fits_in_a_document():
    feedback = Feedback(check="lines", message="x" * 300, expected="y" * 100, actual="z" * 100)
    cases = [CaseResult(verdict=Verdict.WRONG_ANSWER, feedback=feedback)] * MAX_INLINE_CASES
    has_feedback = [case.feedback is not None for case in limit_total_feedback(cases)]
    assert has_feedback == sorted(has_feedback, reverse=True)
    assert 20 < sum(has_feedback) < 40


# -- test case packs ----- --------------------------------------------------------------------


def packed_spec(bench: Bench, problem: str = "", **changes: Any) -> dict[str, Any]:
    """The spec fields of a task whose test cases are in a pack."""
    tests = case_pack.TestSet(**{"cases": CASES, "salt": b"salt", **changes})
    blob = bench.blobs.put(b"".join(case_pack.encode_pack(tests, lambda _: ())))
    return {
        "execute": make_step(command=("cat",)),
        "case_pack": case_pack.make_pack_ref(tests, blob),
        "problem": make_problem(problem) if problem else None,
    }


SAMPLE_FIRST = (
    Group(sample=True, number=1),
    Group(number=2, points=10.0),
)


def test_packed_cases_run_like_inline_cases(bench):
    outcome = result(run(bench, **packed_spec(bench)))
    assert outcome.execute is not None
    assert [case.verdict for case in outcome.cases] == ["ok", "wrong_answer", "ok"]
    assert outcome.execute.stdout.inline == b"123"
    assert outcome.points == 2


def test_skipped_and_identical_cases_of_a_problem_do_not_run(bench):
    right, wrong, other = make_case(b"1", b"1"), make_case(b"2", b"?"), make_case(b"3", b"3")
    groups = (Group(sample=True, number=1), Group(number=4, stop_at_failure=True), Group(number=3))
    cases = (right, right, wrong, make_case(b"4", b"4"), other, wrong, other, right)
    outcome = result(run(bench, **packed_spec(bench, "sums", cases=cases, groups=groups)))
    assert len(bench.provider.runs) == 3
    assert [case.index for case in outcome.cases] == [None, None, None, 5, 6, 7]
    assert outcome.group_points == {0: 1, 1: 1, 2: 2}
    assert outcome.execute is not None
    assert outcome.execute.stdout.inline == b"1"


def test_a_case_brings_its_own_arguments_and_files(bench):
    case = Case(args=("-n",), files={"in.txt": inline_content(b"7")})
    run(bench, **packed_spec(bench, cases=(case, Case())))
    first, second = bench.provider.sandboxes
    assert (first.commands[0].argv, "in.txt" in first.files) == (("cat", "-n"), True)
    assert (second.commands[0].argv, "in.txt" in second.files) == (("cat",), False)


def test_an_aggregator_that_fails_is_the_problems_fault(bench):
    bench.provider.acts["./grade"] = ScriptedProgram(stdout=b"JE 0")
    aggregator = Runnable(execute=make_step(command=("./grade",)))
    spec = packed_spec(
        bench, "sums", groups=(Group(number=3, aggregator_args=()),), aggregator=aggregator
    )
    assert failure(run(bench, **spec)).error_class is ErrorClass.CHECKER_FAIL


def late(seconds: float, **changes: Any) -> ScriptedProgram:
    return ScriptedProgram(echo_stdin=True, limit="cpu", wall_time=seconds, **changes)


@pytest.mark.parametrize(
    ("problem", "programs", "verdict", "cpu_time"),
    [
        ("sums", [late(1.1), ScriptedProgram(echo_stdin=True, wall_time=0.9)], "ok", 0.9),
        ("sums", [late(1.2), late(1.05), late(1.1)], "time_limit", 1.05),
        ("sums", [late(1.25, signal=9)], "time_limit", 1.25),
        ("", [late(1.01)], "time_limit", 1.01),
    ],
    ids=["faster", "always late", "killed", "no problem"],
)
def test_a_problems_borderline_case_runs_again(bench, problem, programs, verdict, cpu_time):
    remaining = iter(programs)
    bench.provider.acts["cat"] = lambda _: next(remaining)
    bench.provider.acts["cc"] = ScriptedProgram(files={"main": b"x"})
    spec = packed_spec(bench, problem, cases=(make_case(b"1", b"1"),))
    (case,) = result(run(bench, **spec, compile=make_compile_step(command=("cc",)))).cases
    assert (case.verdict, case.cpu_time, case.runs) == (verdict, cpu_time, len(programs))
    assert all("main" in sandbox.files for sandbox in bench.provider.sandboxes)


@pytest.mark.parametrize(
    ("problem", "stdin", "received"),
    [
        ("sums", b"1\r\n", b"1\n"),
        ("sums", "1\r\n".encode("utf-16"), b"1\n"),
        ("", "1\r\n".encode("utf-8-sig"), b"1\n"),
        ("", b"1\r\n", b"1\r\n"),
    ],
)
def test_test_files_from_windows_are_normalized(bench, problem, stdin, received):
    groups = (Group(sample=True, number=1),)
    spec = packed_spec(bench, problem, cases=(make_case(stdin, stdin),), groups=groups)
    outcome = result(run(bench, **spec))
    assert outcome.execute is not None
    assert (outcome.verdict, outcome.execute.stdout.inline) == ("ok", received)


def test_a_starved_case_is_an_infrastructure_failure(bench):
    bench.provider.acts["cat"] = ScriptedProgram(fails=Starved())
    assert failure(run(bench, **packed_spec(bench))).error_class is ErrorClass.STARVED


@pytest.mark.parametrize(
    ("runtime", "stderr", "exit_code", "verdict"),
    [
        ("java", b"Caused by: java.lang.OutOfMemoryError: Java heap space", 1, "memory_limit"),
        (
            "java",
            b"OutOfMemoryError: Cannot reserve 9 bytes of direct buffer memory",
            1,
            "memory_limit",
        ),
        ("main", b"fatal error: runtime: out of memory\n", 2, "memory_limit"),
        (
            "java",
            b'Exception in thread "T" java.lang.OutOfMemoryError: Java heap space',
            0,
            "memory_limit",
        ),
        ("java", b"java.lang.OutOfMemoryError: Java heap space", 0, "ok"),
        ("java", b"java.lang.OutOfMemoryError: unable to create native thread", 1, "runtime_error"),
        ("node", b"FATAL ERROR: JavaScript heap out of memory", 134, "memory_limit"),
        ("cat", b"FATAL ERROR: JavaScript heap out of memory", 134, "runtime_error"),
    ],
)
def test_a_full_heap_is_the_memory_limit(bench, runtime, stderr, exit_code, verdict):
    bench.provider.acts[runtime] = ScriptedProgram(stderr=stderr, exit_code=exit_code)
    assert result(run(bench, execute=make_step(command=(runtime,)))).verdict == verdict


def test_a_pack_is_fetched_once(bench):
    spec = packed_spec(bench)
    run(bench, **spec)
    reads = bench.blobs.reads
    assert result(run(bench, **spec)).points == 2
    assert bench.blobs.reads == reads


def test_a_pack_that_is_too_large_for_the_cache_is_read_in_parts(bench):
    large = b"x" * bench.cache.max_item_bytes
    cases = (make_case(b"1", b"1"), make_case(large, large))
    spec = packed_spec(bench, cases=cases)
    # Compares the long outputs.
    bench.provider.acts["python3"] = ScriptedProgram(stdout=CHECKS_PASSED)
    assert result(run(bench, **spec)).points == 2


def test_a_damaged_pack_is_the_machines_fault(bench):
    spec = packed_spec(bench)
    blob = spec["case_pack"].content
    bench.blobs.data[blob.digest] = b"?" * blob.size
    assert failure(run(bench, **spec)).error_class is ErrorClass.INTERNAL_FAIL


def test_output_of_a_hidden_case_is_discarded(bench):
    bench.provider.acts["cat"] = ScriptedProgram(
        echo_stdin=True, stderr=b"err", files={"out": b"x"}, exit_code=1, record=b"{}"
    )
    spec = packed_spec(bench, problem="sums", groups=SAMPLE_FIRST) | {"outputs": ("out",)}
    run_end = run(bench, **spec)
    outcome = result(run_end)
    assert outcome.execute is not None
    assert outcome.execute.stdout.inline == b"1"
    assert outcome.execute.stderr.inline == b"err"
    assert [case.stdout for case in outcome.cases] == [(0, 1), (1, 1), (1, 1)]
    assert [*outcome.output_files] == ["1/out"]
    assert len(run_end.files) == 1
    assert [capture.size for capture in bench.recorder.streams.values()] == [1, 3]
    directory = bench.current.directory
    assert [path.name for path in directory.iterdir()] == [next(iter(run_end.files.values())).name]


def test_checker_stderr_on_a_hidden_case_is_not_disclosed(bench):
    bench.provider.acts["./judge"] = ScriptedProgram(exit_code=7, stderr=b"the answer is 42")
    checker = CustomChecker(execute=make_step(command=("./judge",)))
    outcome = failure(run(bench, **packed_spec(bench, problem="sums", expected=checker)))
    assert outcome.error_class is ErrorClass.CHECKER_FAIL
    assert outcome.message == "The output of test case 1 could not be checked."


@pytest.mark.parametrize("executors", [1, 2])
def test_output_that_crashes_a_validated_checker_twice_is_wrong(tmp_path, executors):
    """Neither the machine nor the submitter's input is blamed; only the teacher gets the feedback."""
    checker = CustomChecker(execute=make_step(command=("./judge",)))
    tests = case_pack.TestSet(cases=CASES, salt=b"salt", expected=checker)
    acts = {
        "cat": ScriptedProgram(echo_stdin=True),
        "./judge": ScriptedProgram(exit_code=7, stderr=b"the answer is 2"),
    }

    cluster = VirtualCluster(tmp_path, Policy(initial_retry_delay=0.01))
    try:
        for number in range(executors):
            cluster.executor(acts, data=f"e{number}", name=f"e{number}")
        cluster.judicator.write_blob("a/b", 0, b"".join(case_pack.encode_pack(tests, lambda _: ())))
        digest, size = cluster.judicator.commit_blob("a/b", "alice")
        described = case_pack.make_pack_ref(tests, Content(digest=digest, size=size))
        problem = make_problem(owner="alice", show="differences")
        spec = make_spec(execute=make_step(command=("cat",)), case_pack=described, problem=problem)
        task = cluster.done(cluster.add(spec=spec))
    finally:
        cluster.close()

    assert status_of(task) is Status.WRONG_ANSWER
    first, second = task.replicas
    assert first.error_class is ErrorClass.CHECKER_FAIL
    assert (first.executor != second.executor) is (executors == 2)
    assert second.result is not None
    assert [case.verdict for case in second.result.cases] == ["wrong_answer"] * 3
    assert second.result.points == 0
    assert second.result.feedback is not None
    assert "The checker failed on this output" in second.result.feedback.message

    redacted = redact_hidden_cases(task).replicas[1].result
    assert redacted is not None
    assert redacted.feedback is None


def test_a_program_that_does_not_compile_gets_no_points(bench):
    bench.provider.acts["gcc"] = ScriptedProgram(exit_code=1)
    assert result(run(bench, **packed_spec(bench), compile=make_compile_step())).points == 0


def test_many_case_results_spill_to_a_file_and_failures_stay_inline(bench):
    cases = [make_case(b"%d" % n, b"%d" % n) for n in range(150)]
    cases[3] = cases[149] = make_case(b"1", b"?")
    run_end = run(bench, **packed_spec(bench, cases=tuple(cases)))
    outcome = result(run_end)
    assert outcome.spilled_cases is not None
    assert (outcome.spilled_cases.ran, outcome.spilled_cases.passed, outcome.points) == (
        150,
        148,
        148,
    )
    assert len(outcome.cases) == MAX_INLINE_CASES
    assert [case.index for case in outcome.cases[:4]] == [3, 149, 0, 1]
    assert outcome.feedback is not None
    assert outcome.feedback.actual == "1"
    file = run_end.files[outcome.spilled_cases.file.digest].read_bytes()
    everything = msgspec.msgpack.decode(file, type=tuple[CaseResult, ...])
    assert [n for n, case in enumerate(everything) if case.verdict != "ok"] == [3, 149]
    assert everything[10].stdout == (10, 12)


def test_hidden_failures_displace_no_sample_if_only_the_score_is_shown(bench):
    cases = (make_case(b"a", b"a"), *[make_case(b"1", b"?")] * MAX_INLINE_CASES)
    spec = packed_spec(bench, cases=cases) | {"problem": make_problem(samples=1, show="score")}
    assert result(run(bench, **spec)).cases[0].index == 0


def test_total_output_of_cases_is_limited(bench, monkeypatch):
    monkeypatch.setattr(cases, "_MAX_STREAM_BYTES", 2)
    outcome = result(run(bench, cases=CASES, execute=make_step(command=("cat",))))
    assert outcome.execute is not None
    assert (outcome.execute.stdout.inline, outcome.execute.stdout_truncated) == (b"12", True)
    assert [case.stdout for case in outcome.cases] == [(0, 1), (1, 2), (2, 2)]

"""Runs whose output is checked, and runs for several cases, with scripted boxes."""

from __future__ import annotations

import threading
from collections.abc import Iterable
from typing import Any

import msgspec
import pytest

from accord.core.grading import case_pack, checks
from accord.core.grading.cases import with_few_findings
from accord.core.grading.redaction import disclosed
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.errors import SandboxError
from accord.core.model.policy import Policy
from accord.core.model.replica import Phase
from accord.core.model.result import CaseResult, Content, ErrorClass, Finding, Verdict, content
from accord.core.model.spec import (
    CASES_INLINE,
    Case,
    JsonForm,
    LinesAnswer,
    ProgramAnswer,
    RegexForm,
    Source,
)
from accord.core.model.task import INLINE_STREAM
from accord.executor.run import cases, checked
from accord.executor.run.cases import run_of
from accord.executor.run.checked import CheckedRun
from accord.executor.run.checker_runner import FIRST_SLOT
from accord.executor.run.replica import RunEnd
from tests.support.builders import a_compile_step, a_spec, a_step
from tests.support.scripted_sandbox import Act, ScriptedBox
from tests.support.virtual_platform import Platform
from tests.unit.executor.run.test_replica import Bench, a_zip, failure, result

WELL = b"{}\n"
REGEX = RegexForm(pattern="a")


@pytest.fixture
def bench(tmp_path):
    return Bench(tmp_path)


def run(bench: Bench, **spec: Any) -> RunEnd:
    job = bench.assign(**spec)
    return run_of(job.work.task.spec)(bench.tools, 0, job, job.work).end()


def lines(text: bytes) -> LinesAnswer:
    return LinesAnswer(text=content(text))


def told(*, exit_code: int = 0, **word: Any) -> Act:
    """The built-in judge's word."""
    return Act(stdout=msgspec.json.encode(word), exit_code=exit_code)


def test_small_texts_are_compared_without_another_box(bench):
    assert result(run(bench, expected=lines(b"hello"))).verdict is Verdict.OK
    wrong = result(run(bench, expected=lines(b"bye")))
    assert wrong.verdict is Verdict.WRONG_ANSWER
    assert wrong.finding == Finding(
        check="lines",
        message="Line 1 differs: expected bye, got hello.",
        where="line 1",
        expected="bye",
        found="hello",
    )
    assert [box.slot for box in bench.sandbox.boxes] == [0, 0]


def test_what_interprets_a_pattern_runs_in_a_box_that_never_had_the_program(bench):
    bench.sandbox.acts["python3"] = told(check=0, message="No.", where="line 1")
    found = result(run(bench, check=(REGEX,), expected=lines(b"hello")))
    assert found.verdict is Verdict.FORMAT_ERROR
    judge = bench.box
    assert judge.slot == FIRST_SLOT
    assert judge.files["results/stdout"] == b"hello\n"
    asked = msgspec.json.decode(judge.files[checks.ASKED])
    assert [one["type"] for one in asked] == ["regex", "lines"]
    assert judge.files[asked[1]["answer"]] == b"hello"
    assert all(box.closed for box in bench.sandbox.boxes)
    assert [*bench.job.streams] == ["stdout", "stderr"]  # the judge's are nobody's to see


def test_a_large_output_goes_to_the_judge_whole(bench):
    large = b"x" * (INLINE_STREAM + 1)
    bench.sandbox.acts |= {"big": Act(stdout=large), "python3": Act(stdout=WELL)}
    execute = a_step(command=("big",))
    assert result(run(bench, execute=execute, expected=lines(b"x"))).verdict is Verdict.OK
    assert bench.box.files["results/stdout"] == large


def test_a_program_that_failed_is_not_checked(bench):
    bench.sandbox.acts["/bin/echo"] = Act(exit_code=3)
    found = result(run(bench, expected=lines(b"x")))
    assert (found.verdict, found.finding) == (Verdict.RUNTIME_ERROR, None)


@pytest.mark.parametrize(
    ("act", "error_class", "said"),
    [
        (told(check=0, invalid="It is none."), ErrorClass.BAD_INPUT, "does not work: It is none."),
        (told(check=0, unable="Python is too old."), ErrorClass.INTERNAL_FAIL, "too old"),
        (Act(stdout=b"?"), ErrorClass.INTERNAL_FAIL, "gave no valid answer"),
        (told(check=7), ErrorClass.INTERNAL_FAIL, "gave no valid answer"),
        (Act(exit_code=1, stderr=b"a\nb"), ErrorClass.INTERNAL_FAIL, "ended with exit code 1 (b)"),
        (Act(signal=9, exit_code=None, limit="cpu"), ErrorClass.BAD_INPUT, "at its limit cpu"),
        (Act(signal=9, exit_code=None, limit="wall"), ErrorClass.INTERNAL_FAIL, "limit wall"),
        (Act(fails=SandboxError("The box broke.")), ErrorClass.INTERNAL_FAIL, "The box broke."),
    ],
)
def test_a_judge_that_fails_never_makes_a_wrong_answer(bench, act, error_class, said):
    bench.sandbox.acts["python3"] = act
    found = failure(run(bench, check=(REGEX,)))
    assert found.error_class is error_class
    assert said in found.message


def test_a_judge_that_does_not_compile_is_its_authors_fault(bench):
    bench.sandbox.acts["gcc"] = Act(stderr=b"judge.c:1: error\n", exit_code=1)
    judge = ProgramAnswer(compile=a_compile_step(), execute=a_step(command=("./judge",)))
    found = failure(run(bench, expected=judge))
    assert found.error_class is ErrorClass.BAD_INPUT
    assert "judge.c:1: error" in found.message


def test_a_cancelled_task_is_killed_while_it_is_judged(bench):
    bench.sandbox.acts["python3"] = Act(until=threading.Event())
    job = bench.assign(check=(REGEX,))
    ended: list[RunEnd] = []
    thread = threading.Thread(
        target=lambda: ended.append(CheckedRun(bench.tools, 0, job, job.work).end())
    )
    thread.start()
    bench.sandbox.wait_for(lambda sandbox: len(sandbox.runs) == 2)
    assert job.phase is Phase.JUDGING
    bench.jobs.cancel([job.key], job.registration)
    thread.join(30)
    assert ended[0].finished.killed
    assert all(box.closed for box in bench.sandbox.boxes)


def test_a_judge_whose_box_cannot_be_emptied_takes_the_slot_out_of_service(bench):
    def broken(_command: object) -> Act:
        bench.sandbox.close_fails = SandboxError("It hangs.")
        return Act(stdout=WELL)

    bench.sandbox.acts["python3"] = broken
    assert not run(bench, check=(REGEX,)).reusable


def test_a_file_that_was_not_written_is_told(bench):
    found = result(run(bench, outputs=("*.csv",), check=(JsonForm(file="a.csv"),)))
    assert found.verdict is Verdict.FORMAT_ERROR
    assert found.finding is not None
    assert "The file a.csv is missing" in found.finding.message


# -- cases -------------------------------------------------------------------------------


def a_case(stdin: bytes, answer: bytes, **changes: Any) -> Case:
    return Case(stdin=content(stdin), expected=content(answer), **changes)


CASES = (a_case(b"1", b"1"), a_case(b"2", b"?"), a_case(b"3", b"3"))


def judged(bench: Bench, **spec: Any) -> list[tuple[str, str | None]]:
    spec = {"execute": a_step(command=("cat",)), "expected": LinesAnswer(), **spec}
    found = result(run(bench, **{"cases": CASES, **spec}))
    return [(case.verdict, case.finding.found if case.finding else None) for case in found.cases]


def test_each_case_has_its_own_box_and_one_compile_step_serves_all(bench):
    bench.sandbox.acts["gcc"] = Act(files={"main": b"\x7fELF"}, modes={"main": 0o755})
    expected = [("ok", None), ("wrong_answer", "2"), ("ok", None)]
    assert judged(bench, compile=a_compile_step()) == expected
    assert [argv[0] for argv in bench.sandbox.runs] == ["gcc", "cat", "cat", "cat"]
    assert [box.modes["main"] for box in bench.sandbox.boxes] == [0o755] * 3


def test_cases_never_share_a_box(bench, monkeypatch):
    bench.sandbox.acts["gcc"] = Act(files={"a": b"", "b": b""})
    monkeypatch.setattr(checked, "_MOST_FILES", 1)
    found = failure(run(bench, cases=CASES, compile=a_compile_step()))
    assert found.error_class is ErrorClass.BAD_INPUT
    assert "cannot be copied" in found.message
    assert [argv[0] for argv in bench.sandbox.runs] == ["gcc"]


def test_outputs_of_cases_follow_each_other_and_their_files_lie_apart(bench):
    bench.sandbox.acts["cat"] = Act(echo_stdin=True, files={"out": b"x"})
    found = result(run(bench, execute=a_step(command=("cat",)), cases=CASES, outputs=("out",)))
    assert found.execute is not None
    assert found.execute.stdout.inline == b"123"
    assert [case.stdout for case in found.cases] == [(0, 1), (1, 2), (2, 3)]
    assert [*found.kept] == ["1/out", "2/out", "3/out"]


def test_a_judge_of_several_cases_is_unpacked_once(bench, monkeypatch):
    unpacked, unpack = [], ScriptedBox.unpack

    def counted(box: ScriptedBox, archive: Iterable[bytes], **more: Any) -> None:
        unpacked.append(box)
        unpack(box, archive, **more)

    monkeypatch.setattr(ScriptedBox, "unpack", counted)
    bench.sandbox.acts["./judge"] = Act()
    source = Source(zip=content(a_zip({"judge": b"#!", "more": b"1"})))
    judge = ProgramAnswer(source=source, execute=a_step(command=("./judge",)))
    found = judged(bench, expected=judge)
    assert [verdict for verdict, _ in found] == ["ok"] * 3
    judges = [box for box in bench.sandbox.boxes if box.slot == FIRST_SLOT]
    assert [box.files["more"] for box in judges] == [b"1"] * 3
    assert unpacked == judges[:1]


def test_a_program_that_does_not_compile_has_no_cases(bench):
    bench.sandbox.acts["gcc"] = Act(exit_code=1)
    found = result(run(bench, compile=a_compile_step(), cases=CASES))
    assert (found.verdict, found.cases) == (Verdict.COMPILE_ERROR, ())


def test_what_is_said_of_many_wrong_cases_fits_into_a_document():
    finding = Finding(check="lines", message="x" * 300, expected="y" * 100, found="z" * 100)
    cases = [CaseResult(verdict=Verdict.WRONG_ANSWER, finding=finding)] * CASES_INLINE
    kept = [case.finding is not None for case in with_few_findings(cases)]
    assert kept == sorted(kept, reverse=True)
    assert 20 < sum(kept) < 40


# -- tests that lie apart --------------------------------------------------------------------


def apart(bench: Bench, problem: str = "", **changes: Any) -> dict[str, Any]:
    """A task whose cases lie in a pack."""
    tests = case_pack.TestSet(**{"cases": CASES, "salt": b"salt", **changes})
    blob = bench.blobs.put(b"".join(case_pack.packed(tests, lambda _: ())))
    return {"execute": a_step(command=("cat",)), "tests": case_pack.described(tests, blob, problem)}


SAMPLE_FIRST = (
    case_pack.TestGroup(sample=True, number=1),
    case_pack.TestGroup(number=2, points=10.0),
)


def test_tests_that_lie_apart_are_run_as_if_they_stood_in_the_task(bench):
    found = result(run(bench, **apart(bench)))
    assert found.execute is not None
    assert [case.verdict for case in found.cases] == ["ok", "wrong_answer", "ok"]
    assert found.execute.stdout.inline == b"123"
    assert found.points == 2


def test_a_pack_is_fetched_once(bench):
    spec = apart(bench)
    run(bench, **spec)
    reads = bench.blobs.reads
    assert result(run(bench, **spec)).points == 2
    assert bench.blobs.reads == reads


def test_a_pack_that_is_too_large_for_the_cache_is_read_in_parts(bench):
    large = b"x" * bench.cache.largest
    cases = (a_case(b"1", b"1"), a_case(large, large))
    spec = apart(bench, cases=cases)
    bench.sandbox.acts["python3"] = Act(stdout=WELL)  # it compares long texts
    assert result(run(bench, **spec)).points == 2


def test_a_damaged_pack_is_the_machines_fault(bench):
    spec = apart(bench)
    blob = spec["tests"].pack
    bench.blobs.data[blob.digest] = b"?" * blob.size
    assert failure(run(bench, **spec)).error_class is ErrorClass.INTERNAL_FAIL


def test_nothing_that_a_program_made_of_a_hidden_test_is_kept(bench):
    bench.sandbox.acts["cat"] = Act(
        echo_stdin=True, stderr=b"err", files={"out": b"x"}, exit_code=1, record=b"{}"
    )
    spec = apart(bench, problem="sums", groups=SAMPLE_FIRST) | {"outputs": ("out",)}
    ended = run(bench, **spec)
    found = result(ended)
    assert found.execute is not None
    assert found.execute.stdout.inline == b"1"
    assert found.execute.stderr.inline == b"err"
    assert [case.stdout for case in found.cases] == [(0, 1), (1, 1), (1, 1)]
    assert [*found.kept] == ["1/out"]
    assert len(ended.files) == 1
    assert [capture.size for capture in bench.job.streams.values()] == [1, 3]
    folder = bench.spool.folder(bench.job.key)
    assert [path.name for path in folder.iterdir()] == [next(iter(ended.files.values())).name]


def test_what_a_judge_says_of_a_hidden_test_is_not_told(bench):
    bench.sandbox.acts["./judge"] = Act(exit_code=7, stderr=b"the answer is 42")
    judge = ProgramAnswer(execute=a_step(command=("./judge",)))
    found = failure(run(bench, **apart(bench, problem="sums", expected=judge)))
    assert found.error_class is ErrorClass.JUDGE_FAIL
    assert found.message == "The output of test 1 could not be judged."


@pytest.mark.parametrize("executors", [1, 2])
def test_an_output_that_breaks_a_proved_judge_twice_is_wrong(tmp_path, executors):
    """Never a machine's fault, and not the submitter's input; the teacher is told."""
    judge = ProgramAnswer(execute=a_step(command=("./judge",)))
    tests = case_pack.TestSet(cases=CASES, salt=b"salt", expected=judge)
    acts = {"cat": Act(echo_stdin=True), "./judge": Act(exit_code=7, stderr=b"the answer is 2")}
    platform = Platform(tmp_path, Policy(retry_first=0.01))
    try:
        for number in range(executors):
            platform.executor(acts, data=f"e{number}", name=f"e{number}")
        platform.judicator.write_blob("a/b", 0, b"".join(case_pack.packed(tests, lambda _: ())))
        digest, size = platform.judicator.commit_blob("a/b", "alice")
        described = case_pack.described(tests, Content(digest=digest, size=size), "sums")
        described = msgspec.structs.replace(described, show="differences")
        spec = a_spec(execute=a_step(command=("cat",)), tests=described)
        task = platform.done(platform.add(spec=spec))
    finally:
        platform.close()
    assert status_of(task) is Status.WRONG_ANSWER
    first, second = task.replicas
    assert first.error_class is ErrorClass.JUDGE_FAIL
    assert (first.executor != second.executor) is (executors == 2)
    assert second.result is not None
    assert [case.verdict for case in second.result.cases] == ["wrong_answer"] * 3
    assert second.result.points == 0
    assert second.result.finding is not None
    assert "The judge broke on this output" in second.result.finding.message
    shown = disclosed(task).replicas[1].result
    assert shown is not None
    assert shown.finding is None


def test_a_program_that_does_not_compile_gets_no_points(bench):
    bench.sandbox.acts["gcc"] = Act(exit_code=1)
    assert result(run(bench, **apart(bench), compile=a_compile_step())).points == 0


def test_results_of_many_cases_lie_in_a_file_and_the_failed_ones_are_at_hand(bench):
    cases = [a_case(b"%d" % n, b"%d" % n) for n in range(150)]
    cases[3] = cases[149] = a_case(b"1", b"?")
    ended = run(bench, **apart(bench, cases=tuple(cases)))
    found = result(ended)
    assert found.many is not None
    assert (found.many.ran, found.many.right, found.points) == (150, 148, 148)
    assert len(found.cases) == CASES_INLINE
    assert [case.place for case in found.cases[:4]] == [3, 149, 0, 1]
    assert found.finding is not None
    assert found.finding.found == "1"
    file = ended.files[found.many.file.digest].read_bytes()
    everything = msgspec.msgpack.decode(file, type=tuple[CaseResult, ...])
    assert [n for n, case in enumerate(everything) if case.verdict != "ok"] == [3, 149]
    assert everything[10].stdout == (10, 12)


def test_what_many_cases_print_is_bounded(bench, monkeypatch):
    monkeypatch.setattr(cases, "_MOST_OUTPUT", 2)
    found = result(run(bench, cases=CASES, execute=a_step(command=("cat",))))
    assert found.execute is not None
    assert (found.execute.stdout.inline, found.execute.stdout_truncated) == (b"12", True)
    assert [case.stdout for case in found.cases] == [(0, 1), (1, 2), (2, 2)]

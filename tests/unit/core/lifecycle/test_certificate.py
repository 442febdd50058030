"""What a certificate states of a task, and which tasks have one."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from accord.core.lifecycle import state_machine
from accord.core.lifecycle.certificate import (
    KIND,
    CertifiedPart,
    Statement,
    Unreadable,
    _plain,
    agreed_by,
    canonical,
    fingerprint,
    from_pem,
    parse,
    result_digest,
    spec_digest,
    spelled,
    statement_of,
    to_pem,
    written,
)
from accord.core.lifecycle.events import ComparisonClaimed, ComparisonReported, Reported, Tick
from accord.core.lifecycle.validator import validate
from accord.core.model.errors import Invalid, NoResult, NotDone
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId
from accord.core.model.limits import Limits
from accord.core.model.policy import Policy
from accord.core.model.replica import (
    ComparisonResult,
    ComparisonRun,
    ComparisonState,
    Outcome,
    Stage,
    Validity,
)
from accord.core.model.result import Content, Verdict, inline_content
from accord.core.model.spec import (
    ExactComparator,
    FilesComparator,
    NumbersComparator,
    ProgramComparator,
    Secret,
    Source,
    Spec,
    Step,
)
from accord.core.model.task import ErrorMask, Task
from tests.support.builders import (
    NOW,
    a_compile_step,
    a_finished_replica,
    a_result,
    a_spec,
    a_step,
    a_step_result,
    a_task,
    a_task_of,
    replica_codes,
)

KEY = bytes(range(32))
POLICY = Policy()
replace = msgspec.structs.replace


def stated(task: Task) -> Statement:
    """Its statement, issued a minute after tests begin."""
    return statement_of(task, KEY, NOW + 60)


def judged(codes: str, **changes: Any) -> Task:
    """The task after validation."""
    return validate(a_task_of(codes, need_validate=True, **changes), NOW, POLICY)


# -- what is stated ----------------------------------------------------------------------


def test_of_one_result_it_says_that_nobody_confirmed_it():
    task = validate(
        a_task(replicas=(a_finished_replica(owner="lab"),), need_validate=True, name="sum"),
        NOW,
        POLICY,
    )
    task = replace(task, done_time=NOW + 1)
    statement = stated(task)
    assert (statement.kind, statement.cluster) == (KIND, fingerprint(KEY))
    assert (statement.task, statement.user, statement.name) == (task.id, "alice", "sum")
    assert (statement.quorum, statement.agreed, statement.verdict) == (1, 1, Verdict.OK)
    assert (statement.added, statement.decided, statement.issued) == (NOW, NOW + 1, NOW + 60)
    assert statement.comparator == {"type": "default"}
    assert statement.stdout == CertifiedPart(digest=inline_content(b"hello\n").digest, size=6)
    [run] = statement.runs
    assert (run.number, run.executor, run.owner) == (0, "e1", "lab")
    assert (run.outcome, run.validity, run.verdict) == (Outcome.SUCCESS, Validity.VALID, "ok")
    assert (run.sent, run.received, run.result) == (NOW, NOW, statement.result)


@pytest.mark.parametrize("quorum", [2, 3])
def test_of_several_it_counts_those_that_agreed_and_lists_every_run_that_was_sent(quorum):
    task = judged("S=x E " + "S=a " * quorum + "P U", min_quorum=quorum)
    statement = stated(task)
    assert (statement.quorum, statement.agreed) == (quorum, quorum)
    assert [run.executor for run in statement.agreeing] == [f"e{n + 2}" for n in range(quorum)]
    # The one in progress is listed too; that which was never sent is not.
    assert [run.number for run in statement.runs] == list(range(quorum + 3))
    wrong, failed, *_, out = statement.runs
    assert (wrong.validity, wrong.verdict) == (Validity.INVALID, Verdict.OK)
    assert wrong.result not in (None, statement.result)
    assert (failed.outcome, failed.verdict, failed.result) == (Outcome.CLIENT_ERROR, None, None)
    assert (out.outcome, out.received) == (None, None)


def test_a_straggler_that_agrees_counts_once_it_is_in():
    task = judged("S=a S=a")
    more = replace(task, replicas=(*task.replicas, a_finished_replica(2, result=a_result(b"a"))))
    assert stated(more).agreed == 2
    late = validate(replace(more, need_validate=True), NOW, POLICY)
    assert stated(late).agreed == 3


def test_the_quorum_that_holds_is_stated_not_that_of_the_policy():
    task = judged("S=a", quorum=1)
    assert (stated(task).quorum, stated(task).agreed) == (1, 1)


def test_results_that_differ_within_the_comparators_tolerance_agree():
    statement = stated(judged("S=1.0 S=1.01", comparator=NumbersComparator(rel=0.1)))
    assert statement.agreed == 2
    assert len({run.result for run in statement.runs}) == 2
    assert statement.result == statement.runs[0].result
    assert statement.comparator == {"type": "numbers", "abs": 0.0, "rel": 0.1}
    assert spelled(statement.comparator) == "numbers (abs 0.0, rel 0.1)"


def test_who_judged_is_stated_and_a_program_by_its_digest():
    program = ProgramComparator(execute=a_step(command="x" * 100_000))
    e9, s9 = ExecutorName("e9"), RegistrationId("s9")
    task = a_task_of("S=1.0 P", comparator=program)
    end = Reported(
        number=1, executor=ExecutorName("e1"), registration=RegistrationId("s1"), end=a_result()
    )
    task = state_machine.decide(task, end, NOW, POLICY).task
    task = state_machine.decide(
        task, ComparisonClaimed(executor=e9, registration=s9, owner="judge"), NOW, POLICY
    ).task
    with pytest.raises(NotDone, match="validating"):
        stated(task)
    answer = ComparisonReported(
        number=1, executor=e9, registration=s9, end=ComparisonResult(groups=((0, 1),))
    )
    statement = stated(state_machine.decide(task, answer, NOW, POLICY).task)
    assert (statement.agreed, statement.judged_by) == (2, "e9")
    assert set(statement.comparator) == {"type", "digest"}
    assert len(canonical(statement)) < 4096


def test_a_majority_of_the_quorum_suffices():
    statement = stated(a_task_of("SV=a SI=b SV=a", canonical=0, min_quorum=3, target_replicas=3))
    assert (statement.agreed, statement.majority, statement.quorum) == (2, 2, 3)


def test_who_judged_stays_on_record_while_a_late_result_is_judged():
    later = ComparisonRun(number=1, candidates=(0, 2), state=ComparisonState.UNSENT)
    task = a_task_of("SV=a SV=b S=c", canonical=0, comparison=later, compared_by=ExecutorName("e9"))
    assert stated(task).judged_by == "e9"


def test_nobody_judged_where_a_judging_run_gave_no_answer():
    out = ComparisonRun(state=ComparisonState.IN_PROGRESS, executor=ExecutorName("e9"))
    assert stated(a_task_of("SV=a SV=a", canonical=0, comparison=out)).judged_by is None


def test_a_result_that_an_audit_disputes_is_certified_with_the_dispute():
    task = a_task_of("SV=a SV=a", canonical=0, disputed_by=TaskId("01ARZ3NDEKTSV4RRFFQ69G5FAV"))
    assert stated(task).disputed_by == "01ARZ3NDEKTSV4RRFFQ69G5FAV"
    assert stated(a_task_of("SV=a SV=a", canonical=0)).disputed_by is None


def test_only_runs_to_a_verdict_agree():
    lost = a_finished_replica(2, Outcome.NO_REPLY, validity=Validity.VALID)
    task = judged("S=a S=a")
    assert stated(replace(task, replicas=(*task.replicas, lost))).agreed == 2


def test_kept_files_are_stated_and_a_program_that_did_not_compile_put_out_nothing():
    kept = {"b/é.csv": inline_content(b"1"), "a": inline_content(b"")}
    result = a_result(output_files=kept)
    statement = stated(
        judged(
            "S S",
            replicas=(a_finished_replica(0, result=result), a_finished_replica(1, result=result)),
        )
    )
    assert {path: piece.size for path, piece in statement.kept.items()} == {"b/é.csv": 1, "a": 0}
    broken = a_result(verdict=Verdict.COMPILE_ERROR, compile=a_step_result(), execute=None)
    statement = stated(
        judged(
            "S S",
            replicas=(a_finished_replica(0, result=broken), a_finished_replica(1, result=broken)),
        )
    )
    assert (statement.verdict, statement.stdout) == (Verdict.COMPILE_ERROR, None)


def test_it_stays_the_same_when_files_are_deleted_by_their_age():
    task = judged("S=a S=a", spec=a_spec(min_quorum=2, data=inline_content(b"zip")))
    gone = replace(
        task,
        file_delete_state=Stage.DONE,
        replicas=tuple(replace(r, file_delete_state=Stage.DONE) for r in task.replicas),
    )
    assert stated(gone) == stated(task)
    assert agreed_by(gone)


def test_a_tick_after_the_deletion_delay_leaves_it_to_be_certified():
    task = state_machine.decide(judged("S=a S=a", assimilate_state=Stage.DONE), Tick(), NOW, POLICY)
    later = state_machine.decide(task.task, Tick(), NOW + 90 * 86400, POLICY).task
    assert statement_of(later, KEY, NOW).result == stated(task.task).result


# -- which tasks have one ----------------------------------------------------------------


@pytest.mark.parametrize(
    ("task", "error", "status"),
    [
        (a_task(), NotDone, "pending"),
        (a_task_of("SV=a P"), NotDone, "running"),
        (a_task_of("E E E", error_mask=ErrorMask.TOO_MANY_ERRORS), NoResult, "failed"),
        (a_task_of("S=a S=b", error_mask=ErrorMask.TOO_MANY_SUCCESSES), NoResult, "failed"),
        (a_task_of("G G", error_mask=ErrorMask.CANCELLED), NoResult, "cancelled"),
        (a_task_of("P G", error_mask=ErrorMask.CANCELLED), NotDone, "cancelling"),
    ],
    ids=["pending", "running", "failed", "no consensus", "cancelled", "cancelling"],
)
def test_what_has_no_agreed_result_says_why(task, error, status):
    with pytest.raises(error, match=status) as caught:
        stated(task)
    assert caught.value.fields["status"] == status
    assert agreed_by(task) == ()


def test_a_chosen_result_that_too_few_agree_with_is_not_certified():
    with pytest.raises(NoResult, match="Only 1 results of the task agree, but 2 must"):
        stated(a_task_of("SV=a SI=b", canonical=0))


# -- digests -----------------------------------------------------------------------------


def blob(data: bytes) -> Content:
    """As it is written once it lies in the blob store."""
    return replace(inline_content(data), inline=None)


def test_where_contents_are_stored_makes_no_difference():
    def spec(put: Any) -> Any:
        return a_spec(
            source=Source(files={"main.c": put(b"c"), "x": put(b"y")}),
            data=put(b"zip"),
            compile=a_compile_step(stdin=put(b"c")),
            execute=a_step(stdin=put(b"in"), env={"inline": "x", "digest": "y", "size": "1"}),
            comparator=ProgramComparator(execute=a_step(stdin=put(b"p"))),
        )

    assert spec_digest(spec(inline_content)) == spec_digest(spec(blob))
    step = a_step_result(stdout=b"")

    def result(put: Any) -> Any:
        return a_result(execute=replace(step, stdout=put(b"out")), output_files={"a": put(b"b")})

    assert result_digest(result(inline_content)) == result_digest(result(blob))


SPEC = a_spec(data=inline_content(b"zip"), language="c")


@pytest.mark.parametrize(
    "changes",
    [
        {"data": None},
        {"data": inline_content(b"zap")},
        {"language": "cpp"},
        {"network": True},
        {"execute": a_step(command="/bin/echo hello")},
        {"execute": a_step(args=("hello",))},
        {"execute": a_step(env={"inline": "1"})},
        {"execute": a_step(limits=replace(a_step().limits, wall=61.0))},
        {"outputs": ("*",)},
        {"deadline": 5.0},
        {"redundancy": replace(SPEC.redundancy, min_quorum=2)},
        {"redundancy": replace(SPEC.redundancy, comparator=ExactComparator())},
        {"redundancy": replace(SPEC.redundancy, comparator=FilesComparator(paths=("a",)))},
    ],
)
def test_whatever_is_asked_otherwise_has_another_digest(changes):
    assert spec_digest(replace(SPEC, **changes)) != spec_digest(SPEC)


def test_a_certificate_confirms_no_guess_of_a_secret():
    def spec(value: str | Secret) -> Spec:
        return a_spec(execute=a_step(env={"A": "1", "T": value}))

    hush, rush = Secret(secret="hush"), Secret(secret="rush")
    assert spec_digest(spec(hush)) == spec_digest(spec(rush))
    assert spec_digest(spec("hush")) != spec_digest(spec("rush"))
    assert spec_digest(spec(hush)) != spec_digest(spec("***"))
    plain = {"command": ["/bin/echo", "hello"], "env": {"A": "1", "T": {"secret": "***"}}}
    told = _plain(spec(hush))
    assert isinstance(told, dict)
    assert told["execute"].items() >= plain.items()


RESULT = a_result(output_files={"a": inline_content(b"b")})
STEP = a_step_result()


@pytest.mark.parametrize(
    "changes",
    [
        {"verdict": Verdict.RUNTIME_ERROR},
        {"output_files": {}},
        {"output_files": {"b": inline_content(b"b")}},
        {"output_files": {"a": inline_content(b"c")}},
        {"execute": None},
        {"execute": replace(STEP, exit_code=1)},
        {"execute": replace(STEP, exit_code=None, signal=9)},
        {"execute": replace(STEP, stdout=inline_content(b"x"))},
    ],
)
def test_whatever_comparators_see_is_in_the_digest_of_a_result(changes):
    assert result_digest(replace(RESULT, **changes)) != result_digest(RESULT)


@pytest.mark.parametrize(
    "changes",
    [
        {"compile": a_step_result(b"warning")},
        {"execute": replace(STEP, wall_time=9.0, cpu_time=8.0, peak_memory=7, processes=6)},
        {"execute": replace(STEP, stderr=inline_content(b"at 12:30"))},
        {"dropped_output_files": ("too-large",)},
    ],
)
def test_what_they_do_not_see_is_not(changes):
    assert result_digest(replace(RESULT, **changes)) == result_digest(RESULT)


class LaterStep(Step, frozen=True, kw_only=True):
    """A step as a later version has it, with fields that documents of today lack."""

    niceness: int = 7
    beside: bool = True
    shell: str = "bash"


class LaterLimits(Limits, frozen=True, kw_only=True):
    """Limits as a later version has them."""

    threads: int = 64


def test_digests_are_the_same_for_ever():
    """Whoever kept a certificate compares digests with those of a later version."""
    assert spec_digest(a_spec()) == SPEC_DIGEST
    later = LaterStep(command=("/bin/echo", "hello"), limits=LaterLimits())
    assert spec_digest(a_spec(execute=later)) == SPEC_DIGEST
    assert result_digest(a_result()) == RESULT_DIGEST


SPEC_DIGEST = "2833cbb09a1e0f04d88c73a77f7ba994c544e06fc509fff71c0353a81dd88892"
RESULT_DIGEST = "0cd1ac4b47503278dbb03eec166334eea17cffde75d472f9b7a5ea350b36a066"


# -- keys and files ----------------------------------------------------------------------


def test_a_file_reads_back_as_it_was_written():
    statement = stated(judged("S=a S=a", name='"é\u2028\x7f\\'))
    data = written(statement, KEY, b"s" * 64)
    assert data.endswith(b"}}\n")
    assert data.count(b"\n") == 1
    found = parse(data)
    assert (found.key, found.signature, found.statement) == (KEY, b"s" * 64, statement)
    assert data[data.index(b'"statement":') + 12 : -2] == canonical(statement)


@pytest.mark.parametrize(
    "data",
    [b"", b"{}", b"[]", b"null", b"\xff", b'{"statement":{}}', b"[" * 100_000, b"-----BEGIN"],
    ids=lambda data: data[:12],
)
def test_what_is_no_certificate_is_told_apart(data):
    with pytest.raises(Unreadable, match="no certificate"):
        parse(data)


def test_one_of_another_kind_is_named():
    with pytest.raises(Unreadable, match=r"accord\.certificate/2"):
        parse(b'{"statement":{"kind":"accord.certificate/2","more":1}}')


@pytest.mark.parametrize(
    "text",
    [
        "",
        to_pem(KEY)[:-40],
        to_pem(KEY[:31]),
        to_pem(KEY + b"x"),
        to_pem(KEY).replace("MCow", "MCox"),
        to_pem(KEY).replace("PUBLIC", "PRIVATE"),
        to_pem(KEY).replace("A", "!"),
    ],
)
def test_what_is_no_key_is_refused(text):
    with pytest.raises(Invalid, match="accord key"):
        from_pem(text)


def test_the_task_of_these_tests_is_valid():
    assert replica_codes(judged("S=x S=a S=a")) == "SI SV SV"

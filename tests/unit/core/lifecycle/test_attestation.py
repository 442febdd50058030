"""The statement of an attestation, its digests, and which tasks have one."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from accord.core.lifecycle import state_machine
from accord.core.lifecycle.attestation import (
    AttestedFile,
    Statement,
    _digest_input,
    agreeing_replicas,
    build_statement,
    fingerprint,
    format_comparator,
    result_digest,
    spec_digest,
)
from accord.core.lifecycle.events import ComparisonClaimed, ComparisonReported, Reported, Tick
from accord.core.lifecycle.validator import validate
from accord.core.model.errors import NoResult, NotDone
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
    make_compile_step,
    make_finished_replica,
    make_result,
    make_spec,
    make_step,
    make_step_result,
    make_task,
    make_task_from_codes,
)

KEY = bytes(range(32))
POLICY = Policy()
replace = msgspec.structs.replace


def statement_for(task: Task) -> Statement:
    """Return the task's statement, issued one minute after NOW."""
    return build_statement(task, KEY, NOW + 60)


def validated_task(codes: str, **changes: Any) -> Task:
    """Return a validated task with the given replica codes."""
    return validate(make_task_from_codes(codes, need_validate=True, **changes), NOW, POLICY)


# -- the statement -----------------------------------------------------------------------


def test_single_result_is_stated_as_unconfirmed():
    task = validate(
        make_task(replicas=(make_finished_replica(owner="lab"),), need_validate=True, name="sum"),
        NOW,
        POLICY,
    )
    task = replace(task, done_time=NOW + 1)
    statement = statement_for(task)
    assert statement.key_fingerprint == fingerprint(KEY)
    assert (statement.task_id, statement.user, statement.name) == (task.id, "alice", "sum")
    assert (statement.quorum, statement.agreeing_count, statement.verdict) == (1, 1, Verdict.OK)
    assert (statement.submitted_at, statement.finished_at, statement.issued_at) == (
        NOW,
        NOW + 1,
        NOW + 60,
    )
    assert statement.comparator == {"type": "default"}
    assert statement.stdout == AttestedFile(digest=inline_content(b"hello\n").digest, size=6)
    [replica] = statement.replicas
    assert (replica.number, replica.executor, replica.owner) == (0, "e1", "lab")
    assert (replica.outcome, replica.validity, replica.verdict) == (
        Outcome.SUCCESS,
        Validity.VALID,
        "ok",
    )
    assert (replica.sent_at, replica.received_at, replica.result_digest) == (
        NOW,
        NOW,
        statement.result_digest,
    )


@pytest.mark.parametrize("quorum", [2, 3])
def test_statement_counts_agreeing_replicas_and_lists_all_sent_ones(quorum):
    task = validated_task("S=x E " + "S=a " * quorum + "P U", min_quorum=quorum)
    statement = statement_for(task)
    assert (statement.quorum, statement.agreeing_count) == (quorum, quorum)
    assert [replica.executor for replica in statement.agreeing_replicas] == [
        f"e{n + 2}" for n in range(quorum)
    ]
    # The replica in progress is listed; the unsent one is not.
    assert [replica.number for replica in statement.replicas] == list(range(quorum + 3))
    wrong, failed, *_, in_progress = statement.replicas
    assert (wrong.validity, wrong.verdict) == (Validity.INVALID, Verdict.OK)
    assert wrong.result_digest not in (None, statement.result_digest)
    assert (failed.outcome, failed.verdict, failed.result_digest) == (
        Outcome.CLIENT_ERROR,
        None,
        None,
    )
    assert (in_progress.outcome, in_progress.received_at) == (None, None)


def test_late_result_counts_once_validated():
    task = validated_task("S=a S=a")
    extra = replace(
        task, replicas=(*task.replicas, make_finished_replica(2, result=make_result(b"a")))
    )
    assert statement_for(extra).agreeing_count == 2
    late = validate(replace(extra, need_validate=True), NOW, POLICY)
    assert statement_for(late).agreeing_count == 3


def test_statement_has_the_effective_quorum():
    task = validated_task("S=a", quorum=1)
    assert (statement_for(task).quorum, statement_for(task).agreeing_count) == (1, 1)


def test_results_within_the_tolerance_agree():
    statement = statement_for(validated_task("S=1.0 S=1.01", comparator=NumbersComparator(rel=0.1)))
    assert statement.agreeing_count == 2
    assert len({replica.result_digest for replica in statement.replicas}) == 2
    assert statement.result_digest == statement.replicas[0].result_digest
    assert statement.comparator == {"type": "numbers", "abs": 0.0, "rel": 0.1}
    assert format_comparator(statement.comparator) == "numbers (abs 0.0, rel 0.1)"


def test_comparator_program_is_stated_by_digest_with_its_executor():
    program = ProgramComparator(execute=make_step(command="x" * 100_000))
    e9, s9 = ExecutorName("e9"), RegistrationId("s9")
    task = make_task_from_codes("S=1.0 P", comparator=program)
    end = Reported(
        number=1, executor=ExecutorName("e1"), registration=RegistrationId("s1"), end=make_result()
    )
    task = state_machine.decide(task, end, NOW, POLICY).task
    task = state_machine.decide(
        task, ComparisonClaimed(executor=e9, registration=s9, owner="judge"), NOW, POLICY
    ).task
    with pytest.raises(NotDone, match="validating"):
        statement_for(task)
    report = ComparisonReported(
        number=1, executor=e9, registration=s9, end=ComparisonResult(groups=((0, 1),))
    )
    statement = statement_for(state_machine.decide(task, report, NOW, POLICY).task)
    assert (statement.agreeing_count, statement.compared_by) == (2, "e9")
    assert set(statement.comparator) == {"type", "digest"}
    assert len(msgspec.json.encode(statement)) < 4096


def test_majority_of_the_quorum_suffices():
    statement = statement_for(
        make_task_from_codes("SV=a SI=b SV=a", canonical=0, min_quorum=3, target_replicas=3)
    )
    assert (statement.agreeing_count, statement.majority, statement.quorum) == (2, 2, 3)


def test_compared_by_is_preserved_during_a_later_comparison_run():
    later = ComparisonRun(number=1, candidates=(0, 2), state=ComparisonState.UNSENT)
    task = make_task_from_codes(
        "SV=a SV=b S=c", canonical=0, comparison=later, compared_by=ExecutorName("e9")
    )
    assert statement_for(task).compared_by == "e9"


def test_unfinished_comparison_run_is_not_stated():
    in_progress = ComparisonRun(state=ComparisonState.IN_PROGRESS, executor=ExecutorName("e9"))
    assert (
        statement_for(
            make_task_from_codes("SV=a SV=a", canonical=0, comparison=in_progress)
        ).compared_by
        is None
    )


def test_disputed_result_names_the_audit():
    task = make_task_from_codes(
        "SV=a SV=a", canonical=0, disputed_by=TaskId("01ARZ3NDEKTSV4RRFFQ69G5FAV")
    )
    assert statement_for(task).disputed_by == "01ARZ3NDEKTSV4RRFFQ69G5FAV"
    assert statement_for(make_task_from_codes("SV=a SV=a", canonical=0)).disputed_by is None


def test_only_successful_replicas_agree():
    lost = make_finished_replica(2, Outcome.NO_REPLY, validity=Validity.VALID)
    task = validated_task("S=a S=a")
    assert statement_for(replace(task, replicas=(*task.replicas, lost))).agreeing_count == 2


def test_output_files_are_listed_and_compile_error_has_no_stdout():
    files = {"b/é.csv": inline_content(b"1"), "a": inline_content(b"")}
    result = make_result(output_files=files)
    statement = statement_for(
        validated_task(
            "S S",
            replicas=(
                make_finished_replica(0, result=result),
                make_finished_replica(1, result=result),
            ),
        )
    )
    assert {path: file.size for path, file in statement.output_files.items()} == {
        "b/é.csv": 1,
        "a": 0,
    }
    broken = make_result(verdict=Verdict.COMPILE_ERROR, compile=make_step_result(), execute=None)
    statement = statement_for(
        validated_task(
            "S S",
            replicas=(
                make_finished_replica(0, result=broken),
                make_finished_replica(1, result=broken),
            ),
        )
    )
    assert (statement.verdict, statement.stdout) == (Verdict.COMPILE_ERROR, None)


def test_statement_is_unchanged_after_files_are_deleted():
    task = validated_task("S=a S=a", spec=make_spec(min_quorum=2, data=inline_content(b"zip")))
    deleted = replace(
        task,
        file_delete_state=Stage.DONE,
        replicas=tuple(replace(r, file_delete_state=Stage.DONE) for r in task.replicas),
    )
    assert statement_for(deleted) == statement_for(task)
    assert agreeing_replicas(deleted)


def test_task_can_be_attested_after_the_deletion_delay():
    task = state_machine.decide(
        validated_task("S=a S=a", assimilate_state=Stage.DONE), Tick(), NOW, POLICY
    )
    later = state_machine.decide(task.task, Tick(), NOW + 90 * 86400, POLICY).task
    assert build_statement(later, KEY, NOW).result_digest == statement_for(task.task).result_digest


# -- which tasks have one ----------------------------------------------------------------


@pytest.mark.parametrize(
    ("task", "error", "status"),
    [
        (make_task(), NotDone, "pending"),
        (make_task_from_codes("SV=a P"), NotDone, "running"),
        (make_task_from_codes("E E E", error_mask=ErrorMask.TOO_MANY_ERRORS), NoResult, "failed"),
        (
            make_task_from_codes("S=a S=b", error_mask=ErrorMask.TOO_MANY_SUCCESSES),
            NoResult,
            "failed",
        ),
        (make_task_from_codes("G G", error_mask=ErrorMask.CANCELLED), NoResult, "cancelled"),
        (make_task_from_codes("P G", error_mask=ErrorMask.CANCELLED), NotDone, "cancelling"),
    ],
    ids=["pending", "running", "failed", "no consensus", "cancelled", "cancelling"],
)
def test_task_without_a_result_raises_with_its_status(task, error, status):
    with pytest.raises(error, match=status) as caught:
        statement_for(task)
    assert caught.value.fields["status"] == status
    assert agreeing_replicas(task) == ()


def test_canonical_result_without_a_majority_is_not_attested():
    with pytest.raises(NoResult, match="requires 2 agreeing results, but the task has 1"):
        statement_for(make_task_from_codes("SV=a SI=b", canonical=0))


# -- digests -----------------------------------------------------------------------------


def blob(data: bytes) -> Content:
    """Return the content as a reference to the blob store."""
    return replace(inline_content(data), inline=None)


def test_digests_are_the_same_for_inline_and_blob_content():
    def spec(make_content: Any) -> Any:
        return make_spec(
            source=Source(files={"main.c": make_content(b"c"), "x": make_content(b"y")}),
            data=make_content(b"zip"),
            compile=make_compile_step(stdin=make_content(b"c")),
            execute=make_step(
                stdin=make_content(b"in"), env={"inline": "x", "digest": "y", "size": "1"}
            ),
            comparator=ProgramComparator(execute=make_step(stdin=make_content(b"p"))),
        )

    assert spec_digest(spec(inline_content)) == spec_digest(spec(blob))
    step = make_step_result(stdout=b"")

    def result(make_content: Any) -> Any:
        return make_result(
            execute=replace(step, stdout=make_content(b"out")),
            output_files={"a": make_content(b"b")},
        )

    assert result_digest(result(inline_content)) == result_digest(result(blob))


SPEC = make_spec(data=inline_content(b"zip"), language="c")


@pytest.mark.parametrize(
    "changes",
    [
        {"data": None},
        {"data": inline_content(b"zap")},
        {"language": "cpp"},
        {"network": True},
        {"execute": make_step(command="/bin/echo hello")},
        {"execute": make_step(args=("hello",))},
        {"execute": make_step(env={"inline": "1"})},
        {"execute": make_step(limits=replace(make_step().limits, wall=61.0))},
        {"outputs": ("*",)},
        {"deadline": 5.0},
        {"redundancy": replace(SPEC.redundancy, min_quorum=2)},
        {"redundancy": replace(SPEC.redundancy, comparator=ExactComparator())},
        {"redundancy": replace(SPEC.redundancy, comparator=FilesComparator(paths=("a",)))},
    ],
)
def test_spec_digest_covers_each_field(changes):
    assert spec_digest(replace(SPEC, **changes)) != spec_digest(SPEC)


def test_spec_digest_does_not_depend_on_secret_values():
    def spec(value: str | Secret) -> Spec:
        return make_spec(execute=make_step(env={"A": "1", "T": value}))

    hush, rush = Secret(secret="hush"), Secret(secret="rush")
    assert spec_digest(spec(hush)) == spec_digest(spec(rush))
    assert spec_digest(spec("hush")) != spec_digest(spec("rush"))
    assert spec_digest(spec(hush)) != spec_digest(spec("***"))
    expected = {"command": ["/bin/echo", "hello"], "env": {"A": "1", "T": {"secret": "***"}}}
    digest_input = _digest_input(spec(hush))
    assert isinstance(digest_input, dict)
    assert digest_input["execute"].items() >= expected.items()


RESULT = make_result(output_files={"a": inline_content(b"b")})
STEP = make_step_result()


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
def test_result_digest_covers_what_comparators_see(changes):
    assert result_digest(replace(RESULT, **changes)) != result_digest(RESULT)


@pytest.mark.parametrize(
    "changes",
    [
        {"compile": make_step_result(b"warning")},
        {"execute": replace(STEP, wall_time=9.0, cpu_time=8.0, peak_memory=7, processes=6)},
        {"execute": replace(STEP, stderr=inline_content(b"at 12:30"))},
        {"dropped_output_files": ("too-large",)},
    ],
)
def test_result_digest_ignores_usage_stderr_and_compiler_output(changes):
    assert result_digest(replace(RESULT, **changes)) == result_digest(RESULT)


class LaterStep(Step, frozen=True, kw_only=True):
    """A step of a future version, with additional fields."""

    niceness: int = 7
    beside: bool = True
    shell: str = "bash"


class LaterLimits(Limits, frozen=True, kw_only=True):
    """Limits of a future version, with an additional field."""

    threads: int = 64


def test_digests_are_stable_across_versions():
    """Old attestations must stay comparable with those of later versions."""
    assert spec_digest(make_spec()) == SPEC_DIGEST
    later = LaterStep(command=("/bin/echo", "hello"), limits=LaterLimits())
    assert spec_digest(make_spec(execute=later)) == SPEC_DIGEST
    assert result_digest(make_result()) == RESULT_DIGEST


SPEC_DIGEST = "2833cbb09a1e0f04d88c73a77f7ba994c544e06fc509fff71c0353a81dd88892"
RESULT_DIGEST = "f853f503c1a4bd622e084c0435e8a96f30a42500df1d44dd2d68efabc9eab333"

"""Conformance tests for redundant tasks in ``ports.judicator``; part of ``JudicatorSuite``."""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import partial
from typing import Any

import pytest

from accord.core.lifecycle.status import Reason, Status, reason_of
from accord.core.model.comparison import BUILTIN_COMPARATOR_FILE
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.core.model.replica import ComparisonState, Outcome, ReplicaState, Validity
from accord.core.model.result import ErrorClass, Failure, Result, Verdict, inline_content
from accord.core.model.spec import (
    JsonComparator,
    LinesComparator,
    NumbersComparator,
    ProgramComparator,
    Redundancy,
    Source,
    Step,
)
from accord.core.model.task import Task
from accord.ports.judicator import Judicator
from accord.ports.reports import AssignedReplica
from tests.support.judicator_helpers import (
    LONG_POLL_SECONDS,
    BackgroundCall,
    FakeExecutor,
    make_result,
    make_task_request,
)
from tests.support.open_calls import OpenCalls

LARGE_OUTPUT = b"1.0 " * 3000
"""Too large for the judicator to compare without a comparison run."""


def register_executors(judicator: Judicator, *names: str, **info_fields: Any) -> list[FakeExecutor]:
    executors = [
        FakeExecutor(judicator, name, f"registration of {name}", **info_fields) for name in names
    ]
    for machine in executors:
        machine.hello()
    return executors


def add_redundant_task(judicator: Judicator, quorum: int = 2, **policy: Any) -> Task:
    """Add a task that needs ``quorum`` matching results."""
    redundancy = Redundancy(**{"min_quorum": quorum, "target_replicas": quorum, **policy})
    return judicator.add([make_task_request(redundancy=redundancy)])[0]


def upload_blob(judicator: Judicator, data: bytes) -> Any:
    """Upload the data and return a Content that refers to it."""
    judicator.write_blob(f"upload of {len(data)} {data[:9].hex()}", 0, data)
    digest, size = judicator.commit_blob(f"upload of {len(data)} {data[:9].hex()}")
    return inline_content(data).__class__(digest=digest, size=size)


def make_large_result(judicator: Judicator, data: bytes) -> Result:
    """A result whose output is too large for a document."""
    small = make_result()
    assert small.execute is not None
    step = small.execute.__class__(exit_code=0, stdout=upload_blob(judicator, data))
    return Result(verdict=Verdict.OK, execute=step)


def make_comparison_result(
    groups: Sequence[Sequence[int]], unreadable: Sequence[int] = ()
) -> Result:
    """The result of a comparison run that found these groups of equal results."""
    stdout = json.dumps({"groups": groups, "unreadable": unreadable}).encode()
    return make_result(stdout)


def run_replica(machine: FakeExecutor, output: bytes | Result) -> AssignedReplica:
    """Take the only available replica and finish it with this output."""
    (assignment,) = machine.take()
    machine.finish(assignment, end=output if isinstance(output, Result) else make_result(output))
    return assignment


def validities(task: Task) -> list[str]:
    """Return the validity of each replica."""
    return [r.validity.value for r in task.replicas]


def add_task_awaiting_comparison(
    judicator: Judicator, executors: Sequence[FakeExecutor], **policy: Any
) -> Task:
    """Add a task and give it two results that need a comparison run."""
    policy = {"comparator": NumbersComparator(rel=1e-3), **policy}
    task = add_redundant_task(judicator, **policy)
    run_replica(executors[0], make_large_result(judicator, LARGE_OUTPUT))
    run_replica(executors[1], make_large_result(judicator, LARGE_OUTPUT + b" "))
    return task


class RedundancySuite:
    # -- quorum --------------------------------------------------------------------------

    def test_matching_results_reach_the_quorum(self, judicator: Judicator) -> None:
        first, second = register_executors(judicator, "e1", "e2")
        task = add_redundant_task(judicator)
        run_replica(first, b"same")
        assert judicator.get(task.id).status is not Status.SUCCESS
        run_replica(second, b"same")
        view = judicator.get(task.id)
        assert view.status is Status.SUCCESS
        assert validities(view.task) == ["valid", "valid"]
        assert view.task.canonical == 0
        assert {r.executor for r in view.task.replicas} == {"e1", "e2"}

    def test_replicas_go_to_different_executors(self, judicator: Judicator) -> None:
        (only_executor,) = register_executors(judicator, "e1")
        task = add_redundant_task(judicator)
        assert len(only_executor.poll(vacant=5).assign) == 1
        assert not only_executor.poll(vacant=5).assign
        held = next(iter(only_executor.held.values()))
        assert held.number == 0
        assert "Start another executor" in judicator.explain(task.id)
        assert not only_executor.poll(vacant=5).assign

    def test_distinct_owner_sends_replicas_to_different_owners(self, judicator: Judicator) -> None:
        ours = register_executors(judicator, "e1", "e2", owner="we")
        (theirs,) = register_executors(judicator, "e3", owner="they")
        add_redundant_task(judicator, distinct="owner")
        ours[0].take()
        assert not ours[1].poll(vacant=1).assign
        theirs.take()

    def test_distinct_none_lets_one_executor_run_all_replicas(self, judicator: Judicator) -> None:
        (only_executor,) = register_executors(judicator, "e1")
        task = add_redundant_task(judicator, distinct="none")
        run_replica(only_executor, b"x")
        run_replica(only_executor, b"x")
        assert judicator.get(task.id).status is Status.SUCCESS

    def test_ineligible_replicas_do_not_block_later_tasks(self, judicator: Judicator) -> None:
        (first,) = register_executors(judicator, "e1")
        for _ in range(30):
            add_redundant_task(judicator)
            run_replica(first, b"x")
        later = judicator.add([make_task_request(name="later")])[0]
        (assignment,) = first.take()
        assert assignment.task.id == later.id

    def test_second_replica_wakes_an_eligible_executor(
        self, judicator: Judicator, open_calls: OpenCalls
    ) -> None:
        first, second = register_executors(judicator, "e1", "e2")
        polls = []
        for number, machine in enumerate((first, second)):
            polls.append(
                BackgroundCall(partial(machine.poll, vacant=1, wait=LONG_POLL_SECONDS + number))
            )
            open_calls.wait_for(LONG_POLL_SECONDS + number)
        task = add_redundant_task(judicator)
        assignments = [poll.result().assign[0] for poll in polls]
        assert {assignment.task.id for assignment in assignments} == {task.id}
        assert sorted(assignment.number for assignment in assignments) == [0, 1]

    def test_third_replica_breaks_a_tie(self, judicator: Judicator) -> None:
        first, second, third = register_executors(judicator, "e1", "e2", "e3")
        task = add_redundant_task(judicator)
        run_replica(first, b"a")
        run_replica(second, b"b")
        assert "2 of 3 results have arrived, but too few agree" in judicator.explain(task.id)
        run_replica(third, b"b")
        view = judicator.get(task.id)
        assert view.status is Status.SUCCESS
        assert validities(view.task) == ["invalid", "valid", "valid"]
        assert view.task.canonical == 1
        assert "2 of 3 results agree" in judicator.explain(task.id)

    def test_task_fails_without_consensus(self, judicator: Judicator) -> None:
        (only_executor,) = register_executors(judicator, "e1")
        task = add_redundant_task(judicator, distinct="none", max_success_replicas=3)
        for n in range(4):
            run_replica(only_executor, str(n).encode())
        view = judicator.get(task.id)
        assert (view.status, reason_of(view.task)) == (Status.FAILED, Reason.NO_CONSENSUS)

    def test_identical_program_failures_agree(self, judicator: Judicator) -> None:
        first, second = register_executors(judicator, "e1", "e2")
        task = add_redundant_task(judicator)
        failed = make_result(b"", verdict=Verdict.RUNTIME_ERROR)
        run_replica(first, failed)
        run_replica(second, failed)
        assert judicator.get(task.id).status is Status.RUN_FAILED

    def test_numeric_tolerance_is_honored(self, judicator: Judicator) -> None:
        first, second = register_executors(judicator, "e1", "e2")
        task = add_redundant_task(judicator, comparator=NumbersComparator(abs=0.01))
        run_replica(first, b"1.0")
        run_replica(second, b"1.001")
        assert judicator.get(task.id).status is Status.SUCCESS

    def test_homogeneous_task_runs_on_one_platform(self, judicator: Judicator) -> None:
        linux, windows = "Debian GNU/Linux 12, Linux 6", "Windows 11"
        (first,) = register_executors(judicator, "e1", os=linux)
        (second,) = register_executors(judicator, "e2", os=windows)
        (third,) = register_executors(judicator, "e3", os=linux)
        (unknown,) = register_executors(judicator, "e4", os="")
        task = add_redundant_task(judicator, homogeneous="os")
        assert not unknown.poll(vacant=1).assign
        run_replica(first, b"x")
        assert not second.poll(vacant=1).assign
        run_replica(third, b"x")
        view = judicator.get(task.id)
        assert view.status is Status.SUCCESS
        assert view.task.hr_class == "debian gnu/linux 12"

    # -- comparison runs-----------------------------------------------------------------

    def test_comparison_run_decides_large_outputs(self, judicator: Judicator) -> None:
        first, second, third = register_executors(judicator, "e1", "e2", "e3")
        task = add_task_awaiting_comparison(judicator, (first, second))
        view = judicator.get(task.id)
        assert view.status is Status.VALIDATING
        assert (
            "The comparison waits for an executor that made none of the results"
            in judicator.explain(task.id)
        )
        assert not first.poll(vacant=1).assign
        assert not second.poll(vacant=1).assign
        (assignment,) = third.take()
        assert assignment.number == -1
        assert judicator.get(task.id).task.comparison is not None
        assert "The comparison runs on e3" in judicator.explain(task.id)
        third.finish(assignment, end=make_comparison_result([[0, 1]]))
        ended = judicator.get(task.id)
        assert ended.status is Status.SUCCESS
        assert validities(ended.task) == ["valid", "valid"]
        assert not third.held

    def test_comparison_run_gets_the_results_and_a_comparator(self, judicator: Judicator) -> None:
        first, second, third = register_executors(judicator, "e1", "e2", "e3")
        add_task_awaiting_comparison(judicator, (first, second))
        (assignment,) = third.take()
        spec = assignment.task.spec
        assert spec.source is not None
        assert sorted(spec.source.files) == [
            BUILTIN_COMPARATOR_FILE,
            "results/0/stdout",
            "results/1/stdout",
        ]
        assert spec.source.files["results/0/stdout"].digest == inline_content(LARGE_OUTPUT).digest
        command, args = spec.execute.command, spec.execute.args
        assert command == ("python3", BUILTIN_COMPARATOR_FILE, "numbers", '{"abs":0.0,"rel":0.001}')
        assert args == ("0", "1")
        assert not assignment.task.replicas

    def test_custom_comparator_is_sent_with_its_files(self, judicator: Judicator) -> None:
        first, second, third = register_executors(judicator, "e1", "e2", "e3")
        program = ProgramComparator(
            execute=Step(command="python3 mine.py", args=("-v",), limits=DEFAULT_EXECUTE_LIMITS),
            source=Source(files={"mine.py": inline_content(b"print()")}),
            language="python",
        )
        task = add_redundant_task(judicator, comparator=program)

        run_replica(first, make_result(b"a", output_files={"x/y": inline_content(b"kept")}))
        run_replica(second, b"b")

        (assignment,) = third.take()
        spec = assignment.task.spec
        assert spec.source is not None
        assert sorted(spec.source.files) == [
            "mine.py",
            "results/0/outputs/x/y",
            "results/0/stdout",
            "results/1/stdout",
        ]
        assert (spec.language, spec.execute.args) == ("python", ("-v", "0", "1"))

        third.finish(assignment, end=make_comparison_result([[1, 0]]))
        assert judicator.get(task.id).status is Status.SUCCESS

    def test_only_capable_executors_get_a_comparison_run(self, judicator: Judicator) -> None:
        first, second = register_executors(judicator, "e1", "e2")
        (incapable,) = register_executors(judicator, "e3", languages={})
        program = ProgramComparator(
            execute=Step(command="python3 mine.py", limits=DEFAULT_EXECUTE_LIMITS),
            language="python",
        )
        add_redundant_task(judicator, comparator=program)
        run_replica(first, b"a")
        run_replica(second, b"b")
        assert not incapable.poll(vacant=1).assign
        (capable,) = register_executors(judicator, "e4")
        capable.take()

    def test_differing_results_add_a_replica(self, judicator: Judicator) -> None:
        first, second, third = register_executors(judicator, "e1", "e2", "e3")
        task = add_task_awaiting_comparison(judicator, (first, second))
        (assignment,) = third.take()
        third.finish(assignment, end=make_comparison_result([[0], [1]]))
        assert validities(judicator.get(task.id).task) == ["inconclusive", "inconclusive", "init"]
        run_replica(third, make_large_result(judicator, LARGE_OUTPUT))
        assert judicator.get(task.id).status is Status.SUCCESS

    def test_unreadable_result_is_a_validate_error(self, judicator: Judicator) -> None:
        first, second, third = register_executors(judicator, "e1", "e2", "e3")
        task = add_task_awaiting_comparison(judicator, (first, second), comparator=JsonComparator())
        (assignment,) = third.take()
        third.finish(assignment, end=make_comparison_result([[1]], [0]))
        replica = judicator.get(task.id).task.replicas[0]
        assert (replica.outcome, replica.validity) == (Outcome.VALIDATE_ERROR, Validity.INVALID)

    @pytest.mark.parametrize(
        "end",
        [
            make_result(b"nonsense"),
            make_result(b'{"groups": "all"}'),
            make_result(b'{"groups": [[0]], "comment": 1}'),
            make_result(b'{"groups": [[0, 1]]}', verdict=Verdict.RUNTIME_ERROR),
            Failure(error_class=ErrorClass.RESOURCE_FAIL, message="The disk is full."),
        ],
        ids=["nonsense", "no groups", "more than asked", "failed", "not run"],
    )
    def test_failed_comparison_is_retried_after_a_delay(
        self, judicator: Judicator, open_calls: OpenCalls, end: Result | Failure
    ) -> None:
        first, second, third = register_executors(judicator, "e1", "e2", "e3")
        task = add_task_awaiting_comparison(judicator, (first, second))
        (assignment,) = third.take()
        third.finish(assignment, end=end)
        view = judicator.get(task.id)
        assert validities(view.task) == ["init", "init"]
        run = view.task.comparison
        assert run is not None
        assert (run.state, run.attempts) == (ComparisonState.UNSENT, 1)
        assert "The next comparison starts in 1 s" in judicator.explain(task.id)
        assert not third.poll(vacant=1).assign
        again = BackgroundCall(lambda: third.poll(vacant=1, wait=LONG_POLL_SECONDS))
        open_calls.wait_for(LONG_POLL_SECONDS)
        open_calls.advance(1.5)
        (assignment,) = again.result().assign
        assert assignment.number == -2
        third.finish(assignment, end=make_comparison_result([[0, 1]]))
        assert judicator.get(task.id).status is Status.SUCCESS

    def test_failed_comparison_prefers_another_executor(
        self, judicator: Judicator, open_calls: OpenCalls
    ) -> None:
        first, second, bad, good = register_executors(judicator, "e1", "e2", "e3", "e4")
        task = add_task_awaiting_comparison(judicator, (first, second))
        (assignment,) = bad.take()
        full = Failure(error_class=ErrorClass.RESOURCE_FAIL, message="The disk is full.")
        bad.finish(assignment, end=full)
        again = BackgroundCall(lambda: bad.poll(vacant=1, wait=LONG_POLL_SECONDS))
        open_calls.wait_for(LONG_POLL_SECONDS)
        other = BackgroundCall(lambda: good.poll(vacant=1, wait=LONG_POLL_SECONDS + 1))
        open_calls.wait_for(LONG_POLL_SECONDS + 1)
        open_calls.advance(1.5)
        (assignment,) = other.result().assign
        assert assignment.number == -2
        good.finish(assignment, end=make_comparison_result([[0, 1]]))
        assert judicator.get(task.id).status is Status.SUCCESS
        open_calls.advance(LONG_POLL_SECONDS)
        assert again.result().assign == ()

    def test_comparison_is_resent_after_a_lost_response(self, judicator: Judicator) -> None:
        first, second, third = register_executors(judicator, "e1", "e2", "e3")
        add_task_awaiting_comparison(judicator, (first, second))
        (assignment,) = third.take()
        third.held.clear()  # the response with the assignment never arrived
        assert third.poll(vacant=1).assign == (assignment,)

    def test_comparison_is_requeued_after_an_executor_restart(self, judicator: Judicator) -> None:
        first, second, third = register_executors(judicator, "e1", "e2", "e3")
        task = add_task_awaiting_comparison(judicator, (first, second))
        third.take()
        restarted = FakeExecutor(judicator, "e3", "another registration")
        restarted.hello()
        restarted.poll()
        run = judicator.get(task.id).task.comparison
        assert run is not None
        assert (run.state, run.attempts) == (ComparisonState.UNSENT, 1)

    def test_handed_back_comparison_goes_to_another_executor(self, judicator: Judicator) -> None:
        first, second, third, fourth = register_executors(judicator, "e1", "e2", "e3", "e4")
        add_task_awaiting_comparison(judicator, (first, second))
        (assignment,) = third.take()
        third.finish(assignment, started=False)
        (again,) = fourth.take()
        assert (again.task.id, again.number) == (assignment.task.id, -2)

    def test_repeated_comparison_result_is_acknowledged_and_ignored(
        self, judicator: Judicator
    ) -> None:
        first, second, third = register_executors(judicator, "e1", "e2", "e3")
        task = add_task_awaiting_comparison(judicator, (first, second))
        (assignment,) = third.take()
        third.finish(assignment, end=make_comparison_result([[0, 1]]))
        version = judicator.get(task.id).task.version
        response = third.finish(assignment, end=make_comparison_result([[0], [1]]))
        assert response.acknowledged == ((task.id, -1),)
        assert judicator.get(task.id).task.version == version

    def test_cancel_completes_once_the_comparison_run_is_killed(self, judicator: Judicator) -> None:
        first, second, third = register_executors(judicator, "e1", "e2", "e3")
        task = add_task_awaiting_comparison(judicator, (first, second))
        (assignment,) = third.take()
        assert judicator.cancel(task.id).status is Status.CANCELLING
        assert third.poll().cancel == ((task.id, -1),)
        third.finish(assignment, killed=True)
        assert judicator.get(task.id).status is Status.CANCELLED

    def test_distinct_none_lets_any_executor_compare(self, judicator: Judicator) -> None:
        (only_executor,) = register_executors(judicator, "e1")
        task = add_task_awaiting_comparison(
            judicator, (only_executor, only_executor), distinct="none", comparator=LinesComparator()
        )
        (assignment,) = only_executor.take()
        only_executor.finish(assignment, end=make_comparison_result([[0, 1]]))
        assert judicator.get(task.id).status is Status.SUCCESS

    def test_result_arriving_during_a_comparison_is_compared_afterwards(
        self, judicator: Judicator
    ) -> None:
        first, second, third, fourth = register_executors(judicator, "e1", "e2", "e3", "e4")
        task = add_redundant_task(
            judicator, target_replicas=3, comparator=NumbersComparator(rel=1e-3)
        )
        (late,) = third.take()
        run_replica(first, make_large_result(judicator, LARGE_OUTPUT))
        run_replica(second, make_large_result(judicator, LARGE_OUTPUT + b" "))
        (assignment,) = fourth.take()
        third.finish(late, end=make_large_result(judicator, LARGE_OUTPUT + b"\n"))
        fourth.finish(assignment, end=make_comparison_result([[1, 2]]))
        replicas = judicator.get(task.id).task.replicas
        assert [r.state for r in replicas] == [ReplicaState.OVER] * 3
        (assignment,) = fourth.take()
        assert assignment.task.spec.execute.args == ("0", "1", "2")
        fourth.finish(assignment, end=make_comparison_result([[0, 1, 2]]))
        ended = judicator.get(task.id)
        assert ended.status is Status.SUCCESS
        assert validities(ended.task) == ["valid"] * 3

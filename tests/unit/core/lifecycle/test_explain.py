"""Why a task is in its state: the text that API, command line and website show."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from accord.core.lifecycle.explain import ClusterSnapshot, explain
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.ids import ExecutorName
from accord.core.model.limits import Limits
from accord.core.model.replica import (
    ComparisonRun,
    ComparisonState,
    Outcome,
    Phase,
    Stage,
    Validity,
)
from accord.core.model.result import ExceptionInfo, Feedback, Verdict
from accord.core.model.spec import Requirements
from accord.core.model.task import ErrorMask, Task
from accord.core.scheduling.executor import ExecutorState, Isolation, Reputation
from accord.core.scheduling.matching import requirement_class
from tests.support.builders import (
    NOW,
    make_compile_step,
    make_executor,
    make_finished_replica,
    make_replica,
    make_result,
    make_sent_replica,
    make_spec,
    make_step,
    make_step_result,
    make_task,
    make_task_from_codes,
)


def explanation(task: Task, **snapshot: Any) -> str:
    fields: dict[str, Any] = {
        "now": NOW,
        "executors": (make_executor("e1"), make_executor("e2")),
        "min_isolation": "bwrap+poll",
    }
    return explain(task, ClusterSnapshot(**fields | snapshot))


# -- waiting -------------------------------------------------------------------------------


def test_pending_task_reports_matching_executors_and_queue_position() -> None:
    executors = (make_executor("e1"), make_executor("e2", languages={"go": "1.22"}))
    task = make_task(spec=make_spec(language="cpp"))
    assert explanation(task, executors=executors, queue_position=3) == (
        "Waiting for an executor. 1 of 2 online executors can run it."
        " 3 tasks are before it in the queue."
    )
    assert "It is the next in the queue." in explanation(task)


def test_task_waiting_for_a_pool_does_not_ask_to_start_an_executor() -> None:
    task = make_task(spec=make_spec(language="cpp"))
    forecasts = {requirement_class(task): "Pool lab starts an executor for it."}
    assert explanation(task, executors=(), forecasts=forecasts) == (
        "Waiting for an executor. Pool lab starts an executor for it."
    )
    assert "It is the next in the queue." in explanation(task, forecasts=forecasts)
    assert "Start one" in explanation(task, executors=())


def test_pending_task_lists_executors_blocked_for_its_class() -> None:
    reputations = [
        Reputation(task_class="cpp", note="n"),
        Reputation(task_class="any", note="other"),
    ]
    executors = [make_executor(f"e{n}", reputations=tuple(reputations)) for n in range(5)]
    task = make_task(spec=make_spec(language="cpp"))
    text = explanation(task, executors=(*executors, make_executor("e9")))
    assert text.endswith(" These executors do not get it now: e0 (n), e1 (n), e2 (n), and 2 more.")
    assert "do not get it" not in explanation(
        make_task(spec=make_spec(language="c")), executors=tuple(executors)
    )


def test_missing_language_is_named_with_the_available_ones() -> None:
    text = explanation(make_task(spec=make_spec(language="go")), now=NOW + 600)
    assert text == (
        "Waiting for an executor. No executor has language go. Available: c, cpp, python."
        " To install it: accord language install go."
        " If no such executor comes, the task fails as unsendable in 50 min."
    )


@pytest.mark.parametrize(
    ("spec", "words"),
    [
        ({"requires": Requirements(tags=("gpu",))}, "No executor has tag gpu. Available: none."),
        (
            {"language": "python", "requires": Requirements(language_version="3.12")},
            "No executor has language python 3.12. Available: 3.11.",
        ),
        (
            {"language": "go", "requires": Requirements(language_version="1")},
            "No executor has language go. Available: c, cpp, python.",
        ),
        ({"requires": Requirements(cpus=16)}, "No executor has 16 cores."),
        (
            {"requires": Requirements(isolation="bwrap+cgv2")},
            "No executor has isolation bwrap+cgv2. Available: bwrap+poll.",
        ),
    ],
)
def test_unmet_requirement_is_named(spec: dict[str, Any], words: str) -> None:
    weak = (make_executor(isolation=Isolation(level="bwrap+poll")),)
    assert words in explanation(make_task(spec=make_spec(**spec)), executors=weak)


def test_different_unmet_requirements_are_listed_per_executor() -> None:
    executors = (make_executor("e1", tags=("gpu",)), make_executor("e2", languages={"go": "1.22"}))
    task = make_task(spec=make_spec(language="go", requires=Requirements(tags=("gpu",))))
    assert "e1 lacks language go; e2 lacks tag gpu" in explanation(task, executors=executors)


def test_a_cluster_without_executors_says_so() -> None:
    assert "There is no executor. Start one." in explanation(make_task(), executors=())


def test_executors_that_match_but_take_no_work_are_named_with_their_state() -> None:
    executors = (
        make_executor("e1", state=ExecutorState.DRAINING),
        make_executor("e2", state=ExecutorState.LOST),
    )
    assert "e1 is draining, e2 is lost" in explanation(make_task(), executors=executors)


def test_a_task_that_is_about_to_fail_as_unsendable_says_so() -> None:
    task = make_task(spec=make_spec(language="go"))
    assert "about to fail as unsendable" in explanation(task, now=NOW + 4000)


def test_task_in_backoff_reports_the_failure_and_the_next_attempt() -> None:
    task = make_task(
        replicas=(
            make_finished_replica(0, Outcome.CLIENT_ERROR),
            make_replica(1, not_before=NOW + 4),
        )
    )
    assert explanation(task) == (
        "Attempt 1 failed on e1: The disk is full. At most 9 more attempts will follow."
        " The next attempt starts in 4 s."
    )


def test_retrying_task_reports_deprioritized_executors() -> None:
    task = make_task(replicas=(make_finished_replica(0, Outcome.CLIENT_ERROR), make_replica(1)))
    assert "2 of 2 online executors can run it" in explanation(task)
    assert "Other executors come first, because it failed on e1." in explanation(task)
    assert "Other executors" not in explanation(task, executors=(make_executor("e1"),))


# -- running -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("phase", "activity"),
    [
        (None, "Starting"),
        (Phase.FETCHING, "Fetching its files"),
        (Phase.COMPILING, "Compiling"),
        (Phase.RUNNING, "Running"),
        (Phase.CHECKING, "Checking its output"),
    ],
)
def test_running_task_reports_executor_elapsed_time_and_deadline(
    phase: Phase | None, activity: str
) -> None:
    phases = {0: phase} if phase else {}
    assert explanation(make_task(replicas=(make_sent_replica(),)), now=NOW + 3, phases=phases) == (
        f"{activity} on e1, sent 3 s ago. Its time limit is 60 s, with 30 s of CPU time."
    )
    late = explanation(make_task(replicas=(make_sent_replica(),)), now=NOW + 70, phases=phases)
    assert late.endswith("it is tried again.")


def test_retried_task_reports_the_earlier_failure() -> None:
    text = explanation(
        make_task(replicas=(make_finished_replica(0, Outcome.CLIENT_ERROR), make_sent_replica(1)))
    )
    assert "Attempt 1 failed on e1: The disk is full." in text


def test_results_that_are_compared_are_counted() -> None:
    task = make_task(
        replicas=(make_finished_replica(0), make_finished_replica(1)),
        need_validate=True,
        min_quorum=2,
        target_replicas=2,
    )
    assert explanation(task) == "2 of 2 results are being compared."


def comparison_explanation(**run: Any) -> str:
    comparison = ComparisonRun(candidates=(0, 1), **run)
    return explanation(
        make_task(
            replicas=(make_finished_replica(0), make_finished_replica(1)),
            need_validate=True,
            min_quorum=2,
            comparison=comparison,
        )
    )


def test_state_of_the_comparison_run_is_reported() -> None:
    assert comparison_explanation() == (
        "2 of 2 results are being compared. The comparison waits for an executor that"
        " made none of the results. 1 of 2 online executors can run it. It is the next in the queue."
    )
    out = comparison_explanation(state=ComparisonState.IN_PROGRESS, executor="e9")
    assert out == "2 of 2 results are being compared. The comparison runs on e9."
    again = comparison_explanation(message="The disk is full.", attempts=1, not_before=NOW + 2)
    assert again == (
        "2 of 2 results are being compared. The last comparison failed: The disk is full."
        " The next comparison starts in 2 s."
    )


def test_received_results_are_reported_while_waiting_for_more() -> None:
    one = explanation(make_task_from_codes("S=a U"))
    assert one.startswith("1 of 2 results has arrived. Waiting for an executor.")
    two = explanation(make_task_from_codes("SC=a SC=b U", target_replicas=3))
    assert two.startswith(
        "The results differ in line 1 of the output: replica 0 has “a”, and replica 1 has “b”. "
        "2 of 3 results have arrived, but too few agree. Waiting for an executor."
    )


def test_another_executor_is_suggested_if_all_have_run_the_task() -> None:
    task = make_task_from_codes("S=a U")
    alone = explanation(task, executors=(make_executor("e0"),))
    assert (
        "All executors that can run it have run it already (e0). The next result must come from"
        " another executor. Start another executor, or submit it with redundancy.distinct none."
        " If no such executor comes, the task fails as unsendable in"
    ) in alone
    assert "is the next in the queue" in explanation(
        task, executors=(make_executor("e0"), make_executor("e5"))
    )


def test_unsent_replica_is_reported_beside_a_running_one() -> None:
    text = explanation(make_task_from_codes("P U"), executors=(make_executor("e0"),))
    assert "Starting on e0" in text
    assert "1 more replica waits for an executor. All executors that can run it have run it" in text


def test_finished_task_reports_how_many_results_agree() -> None:
    ended = make_task_from_codes("SV=a SV=a SI=b", canonical=0, target_replicas=3, done_time=NOW)
    assert explanation(ended).endswith(" 2 of 3 results agree.")


def test_cancelling_task_names_the_executor_it_waits_for() -> None:
    task = make_task(replicas=(make_sent_replica(),), error_mask=int(ErrorMask.CANCELLED))
    assert explanation(task).startswith("Cancelling: e1 is stopping the program.")


# -- the end -------------------------------------------------------------------------------


def finished_task(**result: Any) -> Task:
    spec = make_spec(
        compile=make_compile_step(),
        execute=make_step(limits=Limits(wall=10.0, memory=256 << 20)),
    )
    return make_task(
        spec=spec,
        replicas=(make_finished_replica(0, result=make_result(**result), validity=Validity.VALID),),
        canonical=0,
        done_time=NOW,
        assimilate_state=Stage.DONE,
    )


@pytest.mark.parametrize(
    ("result", "text"),
    [
        ({}, "The program ended with exit code 0 on e1 after 500 ms."),
        (
            {"verdict": Verdict.RUNTIME_ERROR, "execute": make_step_result(exit_code=3)},
            "The program ended with exit code 3 on e1 after 500 ms (runtime error)."
            " See stderr for details.",
        ),
        (
            {
                "verdict": Verdict.RUNTIME_ERROR,
                "execute": make_step_result(exit_code=None, signal=11),
            },
            "The program was killed by signal 11 (SIGSEGV) on e1 after 500 ms (runtime error)."
            " See stderr for details.",
        ),
        (
            {
                "verdict": Verdict.RUNTIME_ERROR,
                "execute": make_step_result(exit_code=None, signal=31),
            },
            "The program was killed by signal 31 (SIGSYS) on e1 after 500 ms (runtime error)."
            " The sandbox killed it for a forbidden system call. 32-bit binaries and 32-bit system"
            " calls (int 0x80) are not allowed; build it as a 64-bit program.",
        ),
        (
            {"verdict": Verdict.MEMORY_LIMIT, "execute": make_step_result(limit="memory")},
            "The program was stopped at its memory limit (256 MiB) on e1 after 500 ms"
            " (memory limit). Make it use less, or submit it again with a larger limits.memory.",
        ),
        (
            {
                "verdict": Verdict.COMPILE_ERROR,
                "compile": make_step_result(exit_code=1),
                "execute": None,
            },
            "The compile step ended with exit code 1 on e1 after 500 ms (compile error)."
            " See compile_stderr for details.",
        ),
        (
            {"compile": make_step_result(cached=True)},
            "The program ended with exit code 0 on e1 after 500 ms."
            " The compiled program came from the cache.",
        ),
        (
            {
                "verdict": Verdict.TIME_LIMIT,
                "compile": make_step_result(limit="wall"),
                "execute": None,
            },
            "The compile step was stopped at its wall limit (1 min) on e1 after 500 ms"
            " (time limit). Make it use less, or submit it again with a larger limits.wall.",
        ),
    ],
)
def test_finished_program_reports_its_exit_and_advice(result: dict[str, Any], text: str) -> None:
    assert explanation(finished_task(**result)) == text


def test_exception_and_attempt_count_are_reported() -> None:
    raised = ExceptionInfo(type="ValueError", message="no\nway.", classes=("ValueError",))
    step = make_step_result(exit_code=1, exception=raised)
    task = finished_task(verdict=Verdict.RUNTIME_ERROR, execute=step)
    assert explanation(task).endswith(
        r" It raised ValueError: no\nway. See stderr for the traceback."
    )
    before = make_finished_replica(1, outcome=Outcome.RETRIED, result=task.replicas[0].result)
    again = msgspec.structs.replace(task, replicas=(*task.replicas, before))
    assert explanation(again).endswith(" It took 2 attempts.")


@pytest.mark.parametrize("message", ["Line 2 is empty.", "Line 2 is empty"])
def test_feedback_is_reported_as_a_sentence(message: str) -> None:
    feedback = Feedback(check="program", message=message)
    text = explanation(finished_task(verdict=Verdict.FORMAT_ERROR, feedback=feedback))
    assert text.endswith("(format error). Line 2 is empty.")


def test_network_error_explains_that_the_network_is_off() -> None:
    step = make_step_result(exit_code=1, stderr=b"curl: (6) Could not resolve host: x.org")
    text = explanation(finished_task(verdict=Verdict.RUNTIME_ERROR, execute=step))
    assert "the network is off for this task" in text
    task = finished_task(verdict=Verdict.RUNTIME_ERROR, execute=step)
    assert "network" not in explanation(msgspec.structs.replace(task, spec=make_spec(network=True)))


@pytest.mark.parametrize(
    ("mask", "reason", "what_to_do"),
    [
        (
            ErrorMask.TOO_MANY_ERRORS,
            "2 attempts failed because of errors on the executors",
            "accord doctor",
        ),
        (ErrorMask.TOO_MANY_LOST, "1 executor stopped responding", "lower its limits"),
        (ErrorMask.TOO_MANY_REPLICAS, "3 attempts gave no result", "raise max_total_replicas"),
        (
            ErrorMask.TOO_MANY_SUCCESSES,
            "There are 0 results, and 1 must agree",
            "print the same on every run",
        ),
        (ErrorMask.COULDNT_SEND, "no executor could run it for 1 h", "Start an executor"),
        (ErrorMask.DEADLINE, "its deadline of 50 s", "a longer deadline"),
        (ErrorMask.BAD_INPUT, "has an error", "Correct the task"),
    ],
)
def test_failed_task_reports_reason_and_advice(
    mask: ErrorMask, reason: str, what_to_do: str
) -> None:
    faults = (
        make_finished_replica(0, Outcome.CLIENT_ERROR),
        make_finished_replica(1, Outcome.NO_REPLY),
    )
    task = make_task(
        spec=make_spec(deadline=50.0),
        replicas=(*faults, make_finished_replica(2, Outcome.CLIENT_ERROR, message="Bad zip.")),
        error_mask=int(mask),
        done_time=NOW,
    )
    text = explanation(task)
    assert reason in text
    assert "Attempt 3 failed on e1: Bad zip." in text
    assert what_to_do in text


def test_program_is_not_blamed_for_results_that_could_not_be_compared() -> None:
    run = ComparisonRun(
        candidates=(0, 1), state=ComparisonState.OVER, attempts=3, message="It crashed."
    )
    task = make_task(comparison=run, error_mask=int(ErrorMask.TOO_MANY_SUCCESSES), done_time=NOW)
    assert "could not be compared. It crashed. Check the comparator" in explanation(task)


def test_cancelled_task_reports_how_long_cancellation_took() -> None:
    task = make_task(
        replicas=(make_finished_replica(0, Outcome.ABORTED),),
        error_mask=int(ErrorMask.CANCELLED),
        cancel_requested_at=NOW,
        done_time=NOW + 0.25,
    )
    assert explanation(task) == (
        "Cancelled after 250 ms. Nothing of it runs any more. Retry starts it again as a new task."
    )


def test_every_status_that_a_task_can_have_is_explained() -> None:
    """Skipped is for a dependency that failed, which no task can have."""
    from accord.core.lifecycle.explain import _EXPLAINERS

    assert set(_EXPLAINERS) == set(Status)


@pytest.mark.parametrize("verdict", [Verdict.WRONG_ANSWER, Verdict.FORMAT_ERROR])
def test_checked_output_reports_its_verdict(verdict: Verdict) -> None:
    task = finished_task(verdict=verdict)
    assert status_of(task).value == verdict.value
    assert f"({verdict.replace('_', ' ')})" in explanation(task)


def test_unknown_executor_does_not_break_the_explanation() -> None:
    task = make_task(
        replicas=(
            make_finished_replica(0, Outcome.NO_REPLY, executor=ExecutorName("x")),
            make_replica(1),
        )
    )
    assert "Attempt 1 failed on x: no response." in explanation(task)

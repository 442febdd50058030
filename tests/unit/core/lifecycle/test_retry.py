"""What a task asks to be tried again: how often, how soon, where, and with how much memory."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.lifecycle.events import Claimed, Lost, Reported, Tick
from accord.core.lifecycle.explain import Surroundings, explain
from accord.core.lifecycle.state_machine import decide, submitted
from accord.core.lifecycle.status import Reason, Status, letter_of, reason_of, result_of, status_of
from accord.core.model import failures
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.limits import MIB
from accord.core.model.policy import Policy
from accord.core.model.replica import Outcome
from accord.core.model.result import ErrorClass, Raised, StepResult, Verdict
from accord.core.model.spec import RetryRule
from accord.core.model.task import Task
from accord.core.scheduling.matching import avoids, requirement_class
from tests.support.builders import NOW, a_failure, a_new_task, a_result, a_spec, a_task_id

POLICY = Policy()
E1, E2, S1 = ExecutorName("e1"), ExecutorName("e2"), RegistrationId("s1")

REFUSED = Raised(
    type="ConnectionRefusedError",
    message="[Errno 111] Connection refused",
    kinds=("ConnectionRefusedError", "ConnectionError", "OSError"),
)
OFFLINE = a_result(verdict=Verdict.RUNTIME_ERROR, execute=StepResult(exit_code=1, raised=REFUSED))


def exits(code):
    return a_result(verdict=Verdict.RUNTIME_ERROR, execute=StepResult(exit_code=code))


class Life:
    """A task, run again and again by executors that report what they are told to."""

    def __init__(self, policy: Policy = POLICY, **spec: Any) -> None:
        self.policy = policy
        self.now = NOW
        new = a_new_task(spec=a_spec(**spec))
        self.task: Task = submitted(new, a_task_id(), NOW, policy)
        self.waits: list[float] = []

    def run(self, end, executor=E1):
        waiting = next(r for r in self.task.replicas if r.state == "unsent")
        if waiting.not_before:
            self.waits.append(waiting.not_before - self.now)
            self.now = waiting.not_before
            self._take(Tick())
        who: dict[str, Any] = {"number": waiting.number, "executor": executor, "registration": S1}
        self._take(Claimed(**who))
        self._take(Reported(**who, end=end))
        return self

    def _take(self, event):
        decision = decide(self.task, event, self.now, self.policy)
        assert not decision.refused, decision.refused
        self.task = decision.task

    @property
    def status(self):
        return status_of(self.task)


def test_a_network_that_fails_is_tried_again_three_times_then_it_is_the_result():
    life = Life(network=True)
    for _ in range(3):
        life.run(OFFLINE)
        assert life.status is Status.RETRYING
        last = life.task.replicas[-2]
        assert (last.outcome, last.error_class) == (Outcome.RETRIED, ErrorClass.NETWORK_FAIL)
        assert "Connection refused" in last.message
    assert life.run(OFFLINE).status is Status.RUN_FAILED
    assert result_of(life.task) == OFFLINE
    assert life.waits == [1.0, 2.0, 4.0]


def test_it_is_told_when_the_next_attempt_is_and_why():
    life = Life(network=True).run(OFFLINE)
    text = explain(life.task, Surroundings(now=life.now, weakest="bwrap"))
    assert "ConnectionRefusedError: [Errno 111] Connection refused" in text
    assert "3 more attempts will follow after network fail" in text
    assert "The next attempt starts in 1 s." in text


def test_a_network_that_comes_back_leaves_a_success():
    assert Life(network=True).run(OFFLINE).run(a_result()).status is Status.SUCCESS


def test_without_a_network_the_same_is_the_program_s_own_end():
    assert Life().run(OFFLINE).status is Status.RUN_FAILED


def test_what_is_not_asked_for_is_not_tried_again():
    assert Life(retry={"exit:75": RetryRule(attempts=2)}).run(exits(1)).status is Status.RUN_FAILED


def test_none_may_be_asked_for():
    life = Life(network=True, retry={"network_fail": RetryRule(attempts=0)})
    assert life.run(OFFLINE).status is Status.RUN_FAILED


@pytest.mark.parametrize("name", ["exit:75", "exit_code", "runtime_error"])
def test_an_exit_code_by_each_of_its_names(name):
    life = Life(retry={name: RetryRule(attempts=1)})
    assert life.run(exits(75)).status is Status.RETRYING
    assert life.run(exits(75)).status is Status.RUN_FAILED


def test_the_most_exact_name_counts():
    rules = {"runtime_error": RetryRule(attempts=5), "exit:2": RetryRule(attempts=0)}
    assert Life(retry=rules).run(exits(2)).status is Status.RUN_FAILED


def test_pauses_double_up_to_the_longest():
    life = Life(retry={"exit:75": RetryRule(attempts=4, delay=10.0, longest=25.0)})
    for _ in range(5):
        life.run(exits(75))
    assert life.waits == [10.0, 20.0, 25.0, 25.0]


def test_pauses_double_after_faults_of_the_infrastructure_too():
    life = Life(retry={"internal_fail": RetryRule(attempts=3, delay=10.0, longest=25.0)})
    for _ in range(4):
        life.run(a_failure())
    assert life.waits == [10.0, 20.0, 25.0]


def test_an_executor_that_gives_up_for_the_network_is_tried_again_and_told_of():
    life = Life(retry={"network_fail": RetryRule(attempts=1)})
    life.run(a_failure(error_class=ErrorClass.NETWORK_FAIL))
    text = explain(life.task, Surroundings(now=life.now, weakest="bwrap"))
    assert "1 more attempt will follow after network fail." in text
    life.run(a_failure(error_class=ErrorClass.NETWORK_FAIL))
    assert reason_of(life.task) is Reason.TOO_MANY_ERRORS
    letter = letter_of(life.task)
    assert letter is not None
    assert letter[0].startswith("network_fail:network:")


def test_no_more_attempts_are_told_of_than_the_task_may_have():
    rule = {"exit:75": RetryRule(attempts=9)}
    life = Life(retry=rule, max_total_replicas=3, max_success_replicas=1).run(exits(75))
    text = explain(life.task, Surroundings(now=life.now, weakest="bwrap"))
    assert "2 more attempts will follow after exit:75." in text


def test_a_pause_is_longer_by_a_part_of_the_task_s_own():
    waits = Life(Policy(retry_jitter=0.5), network=True).run(OFFLINE).run(OFFLINE).waits
    assert 1.0 <= waits[0] <= 1.5
    assert waits == Life(Policy(retry_jitter=0.5), network=True).run(OFFLINE).run(OFFLINE).waits


def test_memory_grows_up_to_what_is_allowed():
    rule = RetryRule(attempts=3, memory=2.0, most_memory=1536 * MIB)
    full = a_result(verdict=Verdict.MEMORY_LIMIT, execute=StepResult(signal=9, limit="memory"))
    life = Life(retry={"memory_limit": rule})
    had = []
    for _ in range(3):
        life.run(full)
        had.append(life.task.replicas[-1].memory // MIB)
    assert had == [1024, 1536, 1536]
    needs = requirement_class(life.task)
    assert (needs.memory, needs.takes) == (2048 * MIB, 1536 * MIB)
    spec = failures.with_memory(life.task.spec, 1024 * MIB)
    assert spec.execute.limits.memory == 1024 * MIB


def test_a_result_is_not_given_up_for_an_attempt_that_cannot_come():
    rule = {"exit:75": RetryRule(attempts=3, delay=60.0)}
    assert Life(retry=rule, deadline=30.0).run(exits(75)).status is Status.RUN_FAILED
    few = Life(retry=rule, max_total_replicas=1, max_error_replicas=1, max_success_replicas=1)
    assert few.run(exits(75)).status is Status.RUN_FAILED


def test_the_runs_of_a_quorum_share_the_attempts_and_agree_on_the_failure():
    life = Life(
        min_quorum=2,
        target_replicas=2,
        retry={"exit:75": RetryRule(attempts=1)},
    )
    life.run(exits(75), E1)
    assert life.status is Status.RETRYING
    life.run(exits(75), E2)
    assert life.run(exits(75), E1).status is Status.RUN_FAILED
    assert [r.outcome for r in life.task.replicas].count(Outcome.RETRIED) == 1


def test_faults_of_the_infrastructure_can_be_bounded_too():
    life = Life(retry={"internal_fail": RetryRule(attempts=1)})
    assert life.run(a_failure()).status is Status.RETRYING
    assert life.run(a_failure()).status is Status.FAILED
    assert reason_of(life.task) is Reason.TOO_MANY_ERRORS


def test_a_lost_executor_counts_by_its_own_rule():
    life = Life(retry={"lost": RetryRule(attempts=0)})
    life._take(Claimed(number=0, executor=E1, registration=S1))
    life._take(Lost(executor=E1))
    assert reason_of(life.task) is Reason.TOO_MANY_LOST


@pytest.mark.parametrize(("executor", "kept_from"), [("other", [E1]), ("same", [E2]), ("any", [])])
def test_where_the_next_attempt_goes_first(executor, kept_from):
    life = Life(retry={"exit:75": RetryRule(attempts=2, executor=executor)}).run(exits(75), E1)
    names = [E1, E2]
    assert [name for name in names if avoids(life.task, name, names, life.now)] == kept_from
    assert not any(avoids(life.task, name, names, life.now + 3600) for name in names)

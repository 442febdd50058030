"""Retry rules: how often, how soon, where and with how much memory a task is retried."""

from __future__ import annotations

from typing import Any

import pytest

from accord.core.lifecycle.events import Claimed, Lost, Reported, Tick
from accord.core.lifecycle.explain import ClusterSnapshot, explain
from accord.core.lifecycle.state_machine import create_task, decide
from accord.core.lifecycle.status import (
    Reason,
    Status,
    dead_letter_key,
    reason_of,
    result_of,
    status_of,
)
from accord.core.model import retries
from accord.core.model.ids import ExecutorName, RegistrationId
from accord.core.model.limits import MIB
from accord.core.model.policy import Policy
from accord.core.model.replica import Outcome
from accord.core.model.result import ErrorClass, ExceptionInfo, StepResult, Verdict
from accord.core.model.spec import RetryRule
from accord.core.model.task import Task
from accord.core.scheduling.matching import requirement_class, should_avoid
from tests.support.builders import (
    NOW,
    make_failure,
    make_new_task,
    make_result,
    make_spec,
    make_task_id,
)

POLICY = Policy()
E1, E2, S1 = ExecutorName("e1"), ExecutorName("e2"), RegistrationId("s1")

REFUSED = ExceptionInfo(
    type="ConnectionRefusedError",
    message="[Errno 111] Connection refused",
    classes=("ConnectionRefusedError", "ConnectionError", "OSError"),
)
NETWORK_FAILURE = make_result(
    verdict=Verdict.RUNTIME_ERROR, execute=StepResult(exit_code=1, exception=REFUSED)
)


def exit_result(code):
    return make_result(verdict=Verdict.RUNTIME_ERROR, execute=StepResult(exit_code=code))


class TaskDriver:
    """Runs a task's attempts one by one, with the results that the test supplies."""

    def __init__(self, policy: Policy = POLICY, **spec: Any) -> None:
        self.policy = policy
        self.now = NOW
        new = make_new_task(spec=make_spec(**spec))
        self.task: Task = create_task(new, make_task_id(), NOW, policy)
        self.waits: list[float] = []

    def run(self, end, executor=E1):
        waiting = next(r for r in self.task.replicas if r.state == "unsent")
        if waiting.not_before:
            self.waits.append(waiting.not_before - self.now)
            self.now = waiting.not_before
            self.apply(Tick())
        sender: dict[str, Any] = {
            "number": waiting.number,
            "executor": executor,
            "registration": S1,
        }
        self.apply(Claimed(**sender))
        self.apply(Reported(**sender, end=end))
        return self

    def apply(self, event):
        decision = decide(self.task, event, self.now, self.policy)
        assert not decision.refused, decision.refused
        self.task = decision.task

    @property
    def status(self):
        return status_of(self.task)


def test_network_failure_is_retried_three_times_then_final():
    driver = TaskDriver(network=True)
    for _ in range(3):
        driver.run(NETWORK_FAILURE)
        assert driver.status is Status.RETRYING
        last = driver.task.replicas[-2]
        assert (last.outcome, last.error_class) == (Outcome.RETRIED, ErrorClass.NETWORK_FAIL)
        assert "Connection refused" in last.message
    assert driver.run(NETWORK_FAILURE).status is Status.RUN_FAILED
    assert result_of(driver.task) == NETWORK_FAILURE
    assert driver.waits == [1.0, 2.0, 4.0]


def test_explanation_gives_the_reason_and_time_of_the_next_attempt():
    driver = TaskDriver(network=True).run(NETWORK_FAILURE)
    text = explain(driver.task, ClusterSnapshot(now=driver.now, min_isolation="bwrap"))
    assert "ConnectionRefusedError: [Errno 111] Connection refused" in text
    assert "3 more attempts will follow after network fail" in text
    assert "The next attempt starts in 1 s." in text


def test_retry_after_a_network_failure_can_succeed():
    assert TaskDriver(network=True).run(NETWORK_FAILURE).run(make_result()).status is Status.SUCCESS


def test_connection_error_is_not_retried_when_the_network_is_off():
    assert TaskDriver().run(NETWORK_FAILURE).status is Status.RUN_FAILED


def test_failure_without_a_matching_rule_is_not_retried():
    assert (
        TaskDriver(retry={"exit:75": RetryRule(attempts=2)}).run(exit_result(1)).status
        is Status.RUN_FAILED
    )


def test_zero_attempts_disables_the_default_retry():
    driver = TaskDriver(network=True, retry={"network_fail": RetryRule(attempts=0)})
    assert driver.run(NETWORK_FAILURE).status is Status.RUN_FAILED


@pytest.mark.parametrize("name", ["exit:75", "exit_code", "runtime_error"])
def test_rule_matches_an_exit_code_by_any_of_its_names(name):
    driver = TaskDriver(retry={name: RetryRule(attempts=1)})
    assert driver.run(exit_result(75)).status is Status.RETRYING
    assert driver.run(exit_result(75)).status is Status.RUN_FAILED


def test_most_specific_rule_wins():
    rules = {"runtime_error": RetryRule(attempts=5), "exit:2": RetryRule(attempts=0)}
    assert TaskDriver(retry=rules).run(exit_result(2)).status is Status.RUN_FAILED


def test_backoff_doubles_up_to_the_max():
    driver = TaskDriver(retry={"exit:75": RetryRule(attempts=4, delay=10.0, max_delay=25.0)})
    for _ in range(5):
        driver.run(exit_result(75))
    assert driver.waits == [10.0, 20.0, 25.0, 25.0]


def test_backoff_also_doubles_for_infrastructure_faults():
    driver = TaskDriver(retry={"internal_fail": RetryRule(attempts=3, delay=10.0, max_delay=25.0)})
    for _ in range(4):
        driver.run(make_failure())
    assert driver.waits == [10.0, 20.0, 25.0]


def test_executor_network_failure_is_retried_then_dead_lettered():
    driver = TaskDriver(retry={"network_fail": RetryRule(attempts=1)})
    driver.run(make_failure(error_class=ErrorClass.NETWORK_FAIL))
    text = explain(driver.task, ClusterSnapshot(now=driver.now, min_isolation="bwrap"))
    assert "1 more attempt will follow after network fail." in text
    driver.run(make_failure(error_class=ErrorClass.NETWORK_FAIL))
    assert reason_of(driver.task) is Reason.TOO_MANY_ERRORS
    letter = dead_letter_key(driver.task)
    assert letter is not None
    assert letter[0].startswith("network_fail:network:")


def test_explained_attempts_respect_max_total_replicas():
    rule = {"exit:75": RetryRule(attempts=9)}
    driver = TaskDriver(retry=rule, max_total_replicas=3, max_success_replicas=1).run(
        exit_result(75)
    )
    text = explain(driver.task, ClusterSnapshot(now=driver.now, min_isolation="bwrap"))
    assert "2 more attempts will follow after exit:75." in text


def test_jitter_is_bounded_and_deterministic_per_task():
    waits = (
        TaskDriver(Policy(retry_jitter=0.5), network=True)
        .run(NETWORK_FAILURE)
        .run(NETWORK_FAILURE)
        .waits
    )
    assert 1.0 <= waits[0] <= 1.5
    assert (
        waits
        == TaskDriver(Policy(retry_jitter=0.5), network=True)
        .run(NETWORK_FAILURE)
        .run(NETWORK_FAILURE)
        .waits
    )


def test_memory_limit_grows_up_to_the_max():
    rule = RetryRule(attempts=3, memory_factor=2.0, max_memory=1536 * MIB)
    out_of_memory = make_result(
        verdict=Verdict.MEMORY_LIMIT, execute=StepResult(signal=9, limit="memory")
    )
    driver = TaskDriver(retry={"memory_limit": rule})
    limits_mib = []
    for _ in range(3):
        driver.run(out_of_memory)
        limits_mib.append(driver.task.replicas[-1].memory // MIB)
    assert limits_mib == [1024, 1536, 1536]
    needs = requirement_class(driver.task)
    assert (needs.memory, needs.reserved_memory) == (2048 * MIB, 1536 * MIB)
    spec = retries.with_memory(driver.task.spec, 1024 * MIB)
    assert spec.execute.limits.memory == 1024 * MIB


def test_result_is_final_if_no_retry_is_possible():
    rule = {"exit:75": RetryRule(attempts=3, delay=60.0)}
    assert TaskDriver(retry=rule, deadline=30.0).run(exit_result(75)).status is Status.RUN_FAILED
    few = TaskDriver(retry=rule, max_total_replicas=1, max_error_replicas=1, max_success_replicas=1)
    assert few.run(exit_result(75)).status is Status.RUN_FAILED


def test_quorum_replicas_share_the_retry_budget():
    driver = TaskDriver(
        min_quorum=2,
        target_replicas=2,
        retry={"exit:75": RetryRule(attempts=1)},
    )
    driver.run(exit_result(75), E1)
    assert driver.status is Status.RETRYING
    driver.run(exit_result(75), E2)
    assert driver.run(exit_result(75), E1).status is Status.RUN_FAILED
    assert [r.outcome for r in driver.task.replicas].count(Outcome.RETRIED) == 1


def test_infrastructure_retries_can_be_limited():
    driver = TaskDriver(retry={"internal_fail": RetryRule(attempts=1)})
    assert driver.run(make_failure()).status is Status.RETRYING
    assert driver.run(make_failure()).status is Status.FAILED
    assert reason_of(driver.task) is Reason.TOO_MANY_ERRORS


def test_lost_executor_has_its_own_rule():
    driver = TaskDriver(retry={"lost": RetryRule(attempts=0)})
    driver.apply(Claimed(number=0, executor=E1, registration=S1))
    driver.apply(Lost(executor=E1))
    assert reason_of(driver.task) is Reason.TOO_MANY_LOST


@pytest.mark.parametrize(("executor", "kept_from"), [("other", [E1]), ("same", [E2]), ("any", [])])
def test_rule_selects_the_executor_of_the_next_attempt(executor, kept_from):
    driver = TaskDriver(retry={"exit:75": RetryRule(attempts=2, executor=executor)}).run(
        exit_result(75), E1
    )
    names = [E1, E2]
    assert [
        name for name in names if should_avoid(driver.task, name, names, driver.now)
    ] == kept_from
    assert not any(should_avoid(driver.task, name, names, driver.now + 3600) for name in names)

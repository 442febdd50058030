"""What judicators and executors count of replicas, and the whole in numbers."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import msgspec
import pytest

from accord.core.model.policy import Policy
from accord.core.model.replica import Outcome, ReplicaState
from accord.core.model.result import ErrorClass, ExceptionInfo, Failure, Result, StepResult, Verdict
from accord.judicator.handlers import statistics
from accord.metrics.catalog import Sample
from accord.metrics.counters import SlotMetrics
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import FakeExecutor, a_result, a_step

BROKEN = Failure(error_class=ErrorClass.RESOURCE_FAIL, message="the disk is full")


@pytest.fixture
def world(tmp_path: Path) -> JudicatorHarness:
    return JudicatorHarness(tmp_path)


def finish_after(
    world: JudicatorHarness, machine: FakeExecutor, seconds: float, end: Result | None = None
) -> None:
    """Let the machine take a task and deliver its end after so long."""
    (given,) = machine.take()
    world.clock.advance(seconds)
    machine.finish(given, end=end)


def told(samples: Iterable[Sample]) -> dict[str, float]:
    """Values by metric and labels; of histograms the sum."""
    return {" ".join((s.metric.name, *s.labels)): s.value for s in samples}


def test_a_judicator_counts_what_was_sent_and_what_became_of_it(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.add()
    world.clock.advance(4.0)
    finish_after(world, machine, 1.0)  # it ran for half a second
    world.add()
    machine.finish(*machine.take(), end=BROKEN)
    world.add()
    machine.take()
    world.pass_time(16)  # its executor is lost

    found = told(world.judicator.collect_metrics())
    assert found["accord_claims_total"] == 3
    assert found["accord_replica_wait_seconds"] == 4.0
    assert found["accord_replica_run_seconds"] == 0.5
    outcomes = {k.split()[1]: v for k, v in found.items() if k.startswith("accord_replicas_total")}
    assert outcomes == dict.fromkeys(Outcome, 0) | {"success": 1, "client_error": 1, "no_reply": 1}
    assert found["accord_replica_failures_total resource_fail"] == 1


def test_a_run_whose_verdict_is_tried_again_is_neither_a_success_nor_our_failure(
    world: JudicatorHarness,
) -> None:
    world.policy = Policy(network_allowed=True)
    world.new_judicator()
    machine = world.machine(network=True)
    world.add(network=True)
    refused = ExceptionInfo(
        type="ConnectionRefusedError", classes=("ConnectionRefusedError", "OSError")
    )
    step = StepResult(exit_code=1, wall_time=0.5, exception=refused)
    finish_after(world, machine, 1.0, a_result(verdict=Verdict.RUNTIME_ERROR, execute=step))
    found = told(world.judicator.collect_metrics())
    assert found["accord_replicas_total retried"] == 1
    assert found["accord_replicas_total success"] == 0
    assert found["accord_replica_failures_total network_fail"] == 0
    assert found["accord_replica_run_seconds"] == 0.5


def test_a_program_that_was_compiled_before_ran_only_for_its_run(world: JudicatorHarness) -> None:
    machine = world.machine()
    compiled = StepResult(exit_code=0, wall_time=8.0)
    for step in (compiled, msgspec.structs.replace(compiled, cached=True)):
        world.add(compile=a_step())
        finish_after(world, machine, 9.0, a_result(compile=step))
    assert told(world.judicator.collect_metrics())["accord_replica_run_seconds"] == 8.0 + 2 * 0.5


def test_a_program_that_does_not_compile_ran_only_for_that(world: JudicatorHarness) -> None:
    machine = world.machine()
    world.add(compile=a_step())
    step = StepResult(exit_code=1, wall_time=3.0)
    end = a_result(verdict=Verdict.COMPILE_ERROR, compile=step, execute=None)
    finish_after(world, machine, 3.0, end)
    assert told(world.judicator.collect_metrics())["accord_replica_run_seconds"] == 3.0


def test_a_run_that_is_looked_for_once_more_was_sent_once(world: JudicatorHarness) -> None:
    machine = world.machine()
    task = world.add()
    machine.take()
    world.pass_time(180, machine)  # its deadline passes, and its executor is alive
    world.judicator.cancel(task.id)
    assert world.judicator.get(task.id).task.replicas[0].state is ReplicaState.IN_PROGRESS
    assert told(world.judicator.collect_metrics())["accord_claims_total"] == 1


def test_a_judicator_tells_whether_it_leads_and_which_jobs_fail(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError

    assert told(world.judicator.collect_metrics())["accord_judicator_is_leader"] == 0
    world.work()
    monkeypatch.setattr(world.store, "queues", fail)
    world.pass_time(11)
    found = told(world.judicator.collect_metrics())
    assert found["accord_judicator_is_leader"] == 1
    assert found["accord_periodic_job_failures_total unsendable"] > 0
    assert found["accord_periodic_job_failures_total expire_executors"] == 0


def test_an_executor_counts_verdicts_and_failures(world: JudicatorHarness) -> None:
    runs = SlotMetrics()
    runs.add(a_result(), 2.0)
    runs.add(a_result(verdict=Verdict.TIME_LIMIT), 3.0)
    runs.add(BROKEN, 0.5)
    runs.add(None, 1.0)  # it was cancelled
    found = told(runs.read())
    assert found.pop("accord_executor_run_seconds") == 6.5
    assert {name: value for name, value in found.items() if value} == {
        "accord_executor_verdicts_total ok": 1,
        "accord_executor_verdicts_total time_limit": 1,
        "accord_executor_failures_total resource_fail": 1,
    }


def test_the_whole_in_numbers(world: JudicatorHarness) -> None:
    machine = world.machine()  # of two slots
    world.machine("e2", slots=4)
    world.judicator.drain_executor(world.executor("e2").name)
    for _ in range(5):
        world.add()
    world.add(language="c")
    machine.take()
    found = world.judicator.cluster_stats()
    assert found.tasks == {"pending": 5, "running": 1}
    assert found.pending == {"any": 4, "c": 1}
    assert found.executors == {"online": 1, "draining": 1}
    assert found.slots == 2


def test_many_watchers_cost_one_count(world: JudicatorHarness) -> None:
    world.add()
    first = world.judicator.cluster_stats()
    world.add()
    assert world.judicator.cluster_stats() is first
    world.clock.advance(statistics.MIN_CACHE_TTL_SECONDS)
    assert world.judicator.cluster_stats().tasks == {"pending": 2}


def test_what_takes_long_to_count_is_counted_seldom(
    world: JudicatorHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    def slow(_: str) -> int:
        world.clock.advance(2)
        return 1

    monkeypatch.setattr(world.store, "count_queued", slow)
    world.add()
    first = world.judicator.cluster_stats()
    world.clock.advance(2 * statistics.RECOUNT_BACKOFF_FACTOR - 1)
    assert world.judicator.cluster_stats() is first
    world.clock.advance(1)
    assert world.judicator.cluster_stats() is not first

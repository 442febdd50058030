"""A task is unschedulable only if no known executor or pool can run it, and it stays queued."""

import pytest

from accord.apps.autoscale.handler import PoolHandler
from accord.apps.autoscale.planner import PoolRecord
from accord.apps.autoscale.settings import PoolSettings
from accord.core.model.result import Result, StepResult, Verdict
from accord.core.model.spec import (
    DefaultComparator,
    Dependency,
    NumbersComparator,
    Redundancy,
    Requirements,
)
from accord.core.scheduling.executor import update_languages
from accord.judicator.handlers.schedulability import (
    CONFIRM_SECONDS,
    RECHECK_SECONDS,
    STARTUP_GRACE_SECONDS,
)
from tests.support.builders import make_executor, make_result
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import BackgroundCall
from tests.support.open_calls import OpenCalls

RUBY = {"ruby": "ruby 3.1"}


@pytest.fixture
def world(tmp_path):
    return JudicatorHarness(tmp_path)


def read_reason(world, task):
    return world.judicator.get(task.id).unschedulable


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"language": "ruby"}, "language ruby. To install it: accord language install ruby."),
        (
            {"language": "c", "requires": Requirements(language_version="9")},
            "language c 9. To install",
        ),
        ({"requires": Requirements(tags=("gpu",))}, "tag gpu. Start an executor with the tag"),
        ({"requires": Requirements(cpus=64)}, "64 cores. Start such an executor"),
    ],
)
def test_the_reason_says_what_is_missing_and_how_to_get_it(world, fields, expected):
    world.machine()
    assert f"No executor has {expected}" in read_reason(world, world.add(**fields))


def test_the_task_runs_once_a_suitable_executor_joins(world):
    world.machine()
    task = world.add(language="ruby")
    assert read_reason(world, task)
    machine = world.machine("e2", languages=RUBY)
    assert not read_reason(world, task)
    assert machine.take()[0].task.id == task.id


def test_waiting_clients_are_told_only_after_the_first_executor_has_registered(world, monkeypatch):
    open_calls = OpenCalls(world.clock, monkeypatch)
    task = world.add(language="ruby")
    before = world.judicator.follow(task.id, "", 0)
    assert not before.view.unschedulable
    call = BackgroundCall(lambda: world.judicator.get(task.id, 60))
    open_calls.wait_for(RECHECK_SECONDS)
    world.machine()
    open_calls.advance(RECHECK_SECONDS)
    open_calls.wait_for(CONFIRM_SECONDS)
    open_calls.advance(CONFIRM_SECONDS)
    assert call.result().unschedulable
    assert world.judicator.follow(task.id, before.cursor, 0).view.unschedulable


def test_records_from_before_a_restart_prove_nothing(world):
    world.machine()
    task = world.add(language="ruby")
    world.clock.advance(1)
    world.new_judicator()
    assert not read_reason(world, task)
    world.machine(registration="s2")
    assert read_reason(world, task)


def test_a_drained_or_lost_executor_counts_until_it_has_been_away_for_long(world):
    other = world.machine()
    world.machine("e2", languages=RUBY)
    task = world.add(language="ruby")
    world.judicator.drain_executor("e2")
    assert not read_reason(world, task)
    world.pass_time(60, other)
    assert not read_reason(world, task)
    for _ in range(round(world.policy.unsendable_after / 5)):  # a longer gap would be an outage
        world.clock.advance(5)
        other.report()
    assert read_reason(world, task)


def test_a_pool_counts_before_it_has_started_an_executor(world):
    world.pools = [PoolSettings(name="lab", maximum=1)]
    world.new_judicator()
    world.machine()
    assert not read_reason(world, world.add(language="ruby"))


def test_pools_at_size_zero_rule_out_what_none_of_them_offers(world):
    world.pools = [PoolSettings(name="lab", maximum=1)]
    world.new_judicator()
    record = PoolRecord(pool=world.pools[0], executor_profile=make_executor().info)
    assert PoolHandler(world.store, ["lab"]).replace_if_unchanged(record, None)
    task = world.add(requires=Requirements(tags=("gpu",)))
    assert not read_reason(world, task)
    world.clock.advance(STARTUP_GRACE_SECONDS + 1)
    assert "no pool can start one" in read_reason(world, task)
    assert not read_reason(world, world.add())


def test_a_task_waits_for_a_language_that_an_executor_has_lost(world):
    info = world.machine(languages=RUBY).info
    lost = update_languages(update_languages(info, {}), {}).lost_languages
    world.machine(registration="s2", languages={}, lost_languages=lost)
    assert not read_reason(world, world.add(language="ruby"))
    assert read_reason(world, world.add(language="lua"))


def test_an_executor_gets_tasks_in_the_languages_that_it_has_now(world):
    world.add(language="ruby")
    world.add(language="ruby")
    machine = world.machine(languages={})
    assert not machine.poll(vacant=1).assign
    machine.info = update_languages(machine.info, RUBY)
    machine.hello()
    machine.finish(*machine.take())
    machine.info = update_languages(machine.info, {})
    machine.hello()
    assert not machine.poll(vacant=1).assign


def test_a_task_has_the_reason_of_its_dependencies(world):
    world.machine()
    first = world.add(language="ruby")
    second = world.add(after=(Dependency(id=first.id),))
    third = world.add(after=(Dependency(id=second.id),))
    assert f"waits for task {first.id}. No executor has language ruby" in read_reason(world, third)


def test_a_quorum_is_unreachable_once_every_executor_has_given_its_result(world):
    machine = world.machine()
    task = world.add(redundancy=Redundancy(min_quorum=2, target_replicas=2))
    (replica,) = machine.take()
    assert not read_reason(world, task)
    machine.finish(replica)
    assert "another independent executor" in read_reason(world, task)


@pytest.mark.parametrize(
    ("comparator", "other", "place"),
    [
        (
            DefaultComparator(),
            make_result(b"1.0\n3\n"),
            "line 2 of the output: replica 0 has “2”, and replica 1 has “3”.",
        ),
        (NumbersComparator(abs=0.5), make_result(b"1.1\n3\n"), "word 2 of the output"),
        (
            DefaultComparator(),
            Result(verdict=Verdict.RUNTIME_ERROR, execute=StepResult(exit_code=3)),
            "how the program ended: replica 0 has the verdict ok, and replica 1 has exit code 3.",
        ),
    ],
)
def test_results_that_no_executor_can_decide_say_first_where_they_differ(
    world, comparator, other, place
):
    machines = world.machine(), world.machine("second")
    task = world.add(redundancy=Redundancy(min_quorum=2, target_replicas=2, comparator=comparator))
    replicas = [machine.take()[0] for machine in machines]

    for machine, replica, result in zip(
        machines, replicas, (make_result(b"1.0\n2\n"), other), strict=True
    ):
        machine.finish(replica, end=result)

    assert read_reason(world, task).startswith(f"The results differ in {place}")

"""Concurrent requests share a call to the judicator, but not their errors."""

from collections.abc import Sequence
from functools import partial

import pytest

from accord.core.model.errors import Invalid
from accord.gateway.grouped_adds import MAX_DELAY_SECONDS, GroupedAdds
from tests.support.clock import FakeClock
from tests.support.concurrency import in_background
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import make_task_request
from tests.support.waiting import poll_until


def add_together(world, new_tasks):
    """Add each task from its own thread of a busy gateway. Return functions that give the results."""
    clock = FakeClock()
    groups = GroupedAdds(clock)
    results = [in_background(partial(groups.add, world.judicator, t, 64)) for t in new_tasks]
    clock.wait_for_waiters()
    poll_until(lambda: len(groups._open[new_tasks[0].user][0]) == len(new_tasks))
    clock.advance(2 * MAX_DELAY_SECONDS)
    return results


def test_concurrent_tasks_are_stored_in_one_write_and_each_request_gets_its_own(tmp_path):
    world = JudicatorHarness(tmp_path)
    writes: list[Sequence[object]] = []
    world.store.subscribe(writes.append)
    results = add_together(world, [make_task_request(key=key) for key in "abc"])
    assert [result().key for result in results] == ["a", "b", "c"]
    assert [len(notices) for notices in writes] == [3]


def test_an_invalid_task_fails_only_its_own_request(tmp_path):
    new_tasks = [make_task_request(key="a"), make_task_request(key="b", outputs=("../x",))]
    valid, invalid = add_together(JudicatorHarness(tmp_path), new_tasks)
    assert valid().key == "a"
    with pytest.raises(Invalid):
        invalid()


def test_a_quiet_gateway_does_not_wait(tmp_path):
    judicator = JudicatorHarness(tmp_path).judicator
    assert GroupedAdds(FakeClock()).add(judicator, make_task_request(key="a"), 1).key == "a"

"""An exam ends the workspaces of its executor, so it prefers one that has none."""

from __future__ import annotations

from functools import partial

import pytest

from accord.core.model.result import EMPTY_CONTENT
from accord.core.model.spec import CasePackRef, Requirements
from accord.judicator.scheduler.assignment import ReplicaClaimer
from tests.support.builders import make_problem
from tests.support.judicator_harness import JudicatorHarness
from tests.support.judicator_helpers import LONG_POLL_SECONDS, BackgroundCall, make_task_request
from tests.support.open_calls import OpenCalls


class Cluster:
    """Executors with one slot each, which wait for work in the order in which they are added."""

    def __init__(self, world, open_calls):
        self._world = world
        self._open_calls = open_calls
        self._polls = {}

    def add_executor(self, name, *, has_workspaces, vacant=1, **info):
        machine = self._world.machine(name, slots=1, **info)
        poll = partial(machine.poll, vacant, LONG_POLL_SECONDS, has_workspaces=has_workspaces)
        self._polls[name] = BackgroundCall(poll)
        self._open_calls.wait_for(LONG_POLL_SECONDS, len(self._polls))

    def submit(self, count=1, *, exam=True, **fields):
        """Add submissions in one turn, and return the names of the executors that get them."""
        pack = CasePackRef(content=EMPTY_CONTENT, case_count=1, points=1)
        request = make_task_request(case_pack=pack, problem=make_problem(exam=exam), **fields)
        self._world.judicator.add([request] * count)
        self._open_calls.advance(LONG_POLL_SECONDS)
        return [name for name, poll in self._polls.items() for _ in poll.result().assign]


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    world = JudicatorHarness(tmp_path)
    yield Cluster(world, OpenCalls(world.clock, monkeypatch))
    world.judicator.stop()


@pytest.mark.parametrize(("exam", "expected"), [(True, "plain"), (False, "hosting")])
def test_only_an_exam_passes_over_an_executor_with_workspaces(cluster, exam, expected):
    cluster.add_executor("hosting", has_workspaces=True)
    cluster.add_executor("plain", has_workspaces=False)
    assert cluster.submit(exam=exam) == [expected]


def test_an_exam_takes_an_idle_slot_beside_workspaces_rather_than_wait(cluster):
    cluster.add_executor("hosting", has_workspaces=True)
    cluster.add_executor("plain", has_workspaces=False, vacant=2)
    assert cluster.submit(2) == ["hosting", "plain"]


def test_an_exam_runs_beside_workspaces_if_no_other_executor_can_run_it(cluster):
    cluster.add_executor("hosting", has_workspaces=True, tags=("gpu",))
    cluster.add_executor("plain", has_workspaces=False)
    assert cluster.submit(requires=Requirements(tags=("gpu",))) == ["hosting"]


def test_the_cost_of_an_exam_does_not_grow_with_the_executors(cluster, monkeypatch):
    for number in range(10):
        cluster.add_executor(f"e{number}", has_workspaces=number < 5)
    claim, claimants = ReplicaClaimer.claim, []

    def record_claim(claimer, session, *arguments):
        claimants.append(session.name)
        return claim(claimer, session, *arguments)

    monkeypatch.setattr(ReplicaClaimer, "claim", record_claim)
    assert cluster.submit() == claimants == ["e5"]

"""The transitioner and the validator agree with a naive reference implementation in any state.

States are drawn whether or not they are reachable: mixed outcomes, a failed canonical replica, error masks
beside results.
"""

from __future__ import annotations

import random  # noqa: TID251 - seeded, and the seed is told
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from accord.core.lifecycle import transitioner, validator
from accord.core.lifecycle.events import Tick
from accord.core.lifecycle.state_machine import decide
from accord.core.lifecycle.transitioner import check_invariants
from accord.core.lifecycle.validator import Readability
from accord.core.model.policy import Policy
from accord.core.model.replica import Replica, Stage
from accord.core.model.result import ErrorClass
from accord.core.model.spec import (
    FilesComparator,
    JsonComparator,
    NumbersComparator,
    ProgramComparator,
)
from accord.core.model.task import NEVER, Task
from tests.support.builders import (
    CODES,
    NOW,
    make_coded_replica,
    make_step,
    make_task_from_codes,
    replica_codes,
)
from tests.unit.core.lifecycle import rules

SUCCESSES = ("S", "S", "S", "SV", "SI", "SC", "SN", "SL")
OTHER_CODES = tuple(code for code in CODES if not code.startswith("S"))
POLICIES: dict[str, tuple[Any, ...]] = {
    "min_quorum": (1, 2, 2, 3),
    "max_error_replicas": (1, 3),
    "max_total_replicas": (2, 4, 6, 9),
    "max_success_replicas": (1, 2, 4, 6),
    "max_lost_replicas": (1, 100),
    "delay_bound": (100.0, 1e6),
}
FIELDS: dict[str, tuple[Any, ...]] = {
    "target_replicas": (1, 2, 3, 5),
    "error_mask": (0, 0, 0, 0, 1, 2, 4, 8, 16, 10),
    "need_validate": (True, True, False),
    "assimilate_state": tuple(Stage),
    "file_delete_state": tuple(Stage),
    "transition_time": (NOW - 9, NOW, NOW + 50, NOW + 9e4, NEVER),
    "hr_class": ("", "linux"),
}
CLUSTER: dict[str, tuple[Any, ...]] = {
    "delete_delay": (0.0, 30.0),
    "priority_on_over": (0, 10),
    "priority_on_over_except_error": (0, 5),
}
TIMES: dict[str, tuple[Any, ...]] = {
    "report_deadline": (NOW - 1, NOW, NOW + 100),
    "received_time": (NOW - 100, NOW - 10, NOW),
    "file_delete_state": (Stage.INIT, Stage.INIT, Stage.INIT, Stage.READY, Stage.DONE),
}
BAD_INPUT: dict[str, tuple[Any, ...]] = {
    "error_class": (ErrorClass.BAD_INPUT,),
    "executor": ("e0", "e1", "e2", "e3", "e3", None),
}
DEATH: dict[str, tuple[Any, ...]] = {
    "executor_died": (True, True, True, False),
    "alone": (True, True, False),
    "received_time": (None, None, None, NOW - 10),
}


PROGRAM_COMPARATOR = ProgramComparator(execute=make_step())


class Sampler:
    """Draws from tuples, with hypothesis (which shrinks) or a seeded generator (which is fast)."""

    def __init__(self, source: Any) -> None:
        self._source = source

    def choose(self, choices: Any) -> Any:
        if isinstance(self._source, random.Random):
            return self._source.choice(choices)
        return self._source(st.sampled_from(choices))

    def choose_each(self, choices: dict[str, tuple[Any, ...]]) -> dict[str, Any]:
        return {name: self.choose(options) for name, options in choices.items()}


def make_replica_of_any_state(sampler: Sampler, number: int) -> Replica:
    code = (
        sampler.choose(SUCCESSES) if sampler.choose((True, False)) else sampler.choose(OTHER_CODES)
    )
    if code == "VE":
        code = "VE=1"
    if code.startswith("S"):
        code += sampler.choose(("=1", "=1", "=2", "=3", "=4", "!", "=~"))
    facts = sampler.choose_each(TIMES)
    if code in ("U", "I"):
        return make_coded_replica(number, code, not_before=sampler.choose((0.0, NOW - 1, NOW + 7)))
    if code == "P":
        return make_coded_replica(number, code, report_deadline=facts["report_deadline"])
    if code in ("CS", "D"):
        facts = {"file_delete_state": facts["file_delete_state"]}
    if code == "H":
        facts["handbacks"] = sampler.choose((0, 0, 1, 2, 5, 1500))
    if code == "E" and sampler.choose((True, False)):
        facts |= sampler.choose_each(BAD_INPUT)
    return make_coded_replica(number, code, **facts)


def make_lost_replica(sampler: Sampler, number: int) -> Replica:
    sent_time = NOW - sampler.choose((50, 45, 40, 20))
    facts = sampler.choose_each(DEATH)
    return make_coded_replica(number, "N", sent_time=sent_time, over_time=sent_time + 10, **facts)


def make_task_of_any_state(sampler: Sampler) -> Task:
    count = sampler.choose(range(7))
    lost_count = sampler.choose((0, 0, 0, 3))
    replicas = tuple(
        (make_lost_replica if n < lost_count else make_replica_of_any_state)(sampler, n)
        for n in range(count)
    )
    fields = {**sampler.choose_each(POLICIES), **sampler.choose_each(FIELDS)}
    canonical = sampler.choose((None, None, None, *range(count), 99))
    return make_task_from_codes("", replicas=replicas, canonical=canonical, **fields)


class DigitComparison:
    """The comparison that the reference implementation uses."""

    def readability(self, replica: Replica) -> Readability:
        text = rules.replica_to_dict(replica)["text"]
        return {"!": Readability.UNREADABLE, "~": Readability.RETRY_LATER}.get(
            text, Readability.READABLE
        )

    def agree(self, first: Replica, second: Replica) -> bool | None:
        texts = [rules.replica_to_dict(r)["text"] for r in (first, second)]
        return "~" not in texts and "!" not in texts and rules.agree(*texts)


def assert_matches_reference(task: Task, cluster: Policy) -> None:
    """Run both passes in both implementations and compare the results."""
    expected = rules.to_workunit(task)
    rules.transition(expected, NOW, cluster)
    after = transitioner.transition(task, NOW, cluster)
    assert rules.to_workunit(after) == expected, replica_codes(task)
    expected = rules.to_workunit(task)
    rules.validate(expected, NOW)
    after = validator.validate(task, NOW, cluster, DigitComparison())
    assert rules.to_workunit(after) == expected, replica_codes(task)


@settings(max_examples=100, deadline=None)
@given(st.data())
def test_rules_match_the_reference_implementation(data: Any) -> None:
    sampler = Sampler(data.draw)
    assert_matches_reference(
        make_task_of_any_state(sampler), Policy(**sampler.choose_each(CLUSTER))
    )


@pytest.mark.parametrize("states", [5_000, pytest.param(200_000, marks=pytest.mark.soak)])
def test_rules_match_the_reference_on_many_random_states(states: int) -> None:
    """Without shrinking, but far more of them."""
    seed = random.randrange(2**32)
    print(f"seed {seed}")  # noqa: T201 - shown when it fails
    sampler = Sampler(random.Random(seed))
    for _ in range(states):
        assert_matches_reference(
            make_task_of_any_state(sampler), Policy(**sampler.choose_each(CLUSTER))
        )


@settings(max_examples=150, deadline=None)
@given(st.data())
def test_no_task_state_raises(data: Any) -> None:
    """Uses the real comparators, including one that requests comparison runs."""
    sampler = Sampler(data.draw)
    task = make_task_of_any_state(sampler)
    comparator = sampler.choose(
        (
            NumbersComparator(abs=1.0),
            JsonComparator(),
            FilesComparator(paths=("a",)),
            PROGRAM_COMPARATOR,
        )
    )
    policy = transitioner.replace(task.spec.redundancy, comparator=comparator)
    task = transitioner.replace(task, spec=transitioner.replace(task.spec, redundancy=policy))
    for one_pass in (validator.validate, transitioner.transition):
        task = one_pass(task, NOW, Policy())
    assert validator.validate(task, NOW, Policy()).id == task.id


MAX_TICKS_TO_SETTLE = 4
"""Ticks after which nothing is left to do, however odd the state was."""


@pytest.mark.parametrize("code", ["S S", "S=1 S=2 P", "E E", "N S", "SC SC S=1", "U U", "H U"])
def test_ticks_reach_a_fixed_point(code: str) -> None:
    task = make_task_from_codes(code)
    for _ in range(MAX_TICKS_TO_SETTLE):
        task = decide(task, Tick(), NOW, Policy()).task
    check_invariants(task)
    assert decide(task, Tick(), NOW, Policy()).task is task

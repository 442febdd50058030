"""Scheduling order: queues, task sizes and scores."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import pytest

from accord.core.lifecycle.status import index_of
from accord.core.model.ids import TaskId, UserName
from accord.core.model.limits import DEFAULT_COMPILE_LIMITS, MIB, Limits
from accord.core.model.result import Content, inline_content
from accord.core.model.spec import Case, Requirements, Source
from accord.core.scheduling.matching import (
    CandidateQueue,
    ExecutorResources,
    Queue,
    QueueScore,
    Resources,
    Turn,
    UserShare,
    bytes_to_fetch,
    free_resources,
    pick_by_locality,
    plan_turns,
    queue_key,
    requirement_class,
    resources_for,
    score,
)
from tests.support.builders import (
    make_compile_step,
    make_executor,
    make_spec,
    make_step,
    make_task,
    make_task_id,
)

GIB = 1024 * MIB
NEEDS = requirement_class(make_task())
DEFAULT_SIZE = Resources(1, 512 * MIB)


# -- queues ----------------------------------------------------------------------------------


def test_interchangeable_tasks_share_a_queue() -> None:
    key = index_of(make_task()).ready
    assert index_of(make_task(id=make_task_id(2), name="other")).ready == key
    others = [
        make_task(user=UserName("bob")),
        make_task(priority=1),
        make_task(spec=make_spec(language="c")),
    ]
    assert len({key, *(index_of(task).ready for task in others)}) == 4


def test_queue_key_round_trips() -> None:
    queue = Queue.parse(queue_key(NEEDS, UserName("alice"), -5))
    assert (queue.needs, queue.user, queue.priority) == (NEEDS, "alice", -5)
    assert queue.class_key == NEEDS.key


def test_legacy_queue_key_has_no_user() -> None:
    queue = Queue.parse(NEEDS.key)
    assert (queue.needs, queue.user, queue.priority) == (NEEDS, "", 0)


# -- packing ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("requires", "limits", "size"),
    [
        (Requirements(), Limits(), Resources(1, 512 * MIB)),
        (Requirements(cpus=2), Limits(), Resources(2, 512 * MIB)),
        (Requirements(cpus=4), Limits(), Resources(4, 512 * MIB)),
        (Requirements(memory=4 * GIB), Limits(), Resources(1, 4096 * MIB)),
        (Requirements(), Limits(memory=3 * GIB), Resources(1, 3072 * MIB)),
        (Requirements(memory=600 * MIB), Limits(), Resources(1, 640 * MIB)),
    ],
)
def test_a_task_takes_what_it_asks_for(
    requires: Requirements, limits: Limits, size: Resources
) -> None:
    spec = make_spec(requires=requires, execute=make_step(limits=limits))
    info = make_executor(slots=4, cores=4, memory=8 * GIB).info
    assert resources_for(requirement_class(make_task(spec=spec)), info) == size
    assert ExecutorResources(4, 4, 8 * GIB).required_by(spec) == size


def test_an_ordinary_task_takes_one_slot_however_small_the_slots_are() -> None:
    """The administrator has chosen how many there are."""
    crowded = make_executor(slots=8, cores=2, memory=2 * GIB).info
    assert resources_for(NEEDS, crowded) == Resources(1, 256 * MIB)
    compiled = requirement_class(make_task(spec=make_spec(compile=make_compile_step())))
    assert resources_for(compiled, crowded) == Resources(1, 256 * MIB)


def test_a_compile_step_counts_where_more_than_the_default_is_asked_for_it() -> None:
    limits = Limits(memory=2 * DEFAULT_COMPILE_LIMITS.memory)
    spec = make_spec(compile=make_compile_step(limits=limits))
    assert ExecutorResources(4, 4, 8 * GIB).required_by(spec) == Resources(1, 4096 * MIB)


def test_unreported_free_memory_is_proportional_to_vacant_slots() -> None:
    info = make_executor(slots=4, memory=8 * GIB).info
    assert free_resources(info, 2, None) == Resources(2, 4 * GIB)
    assert free_resources(info, 2, 7 * GIB) == Resources(2, 7 * GIB)


# -- scores ----------------------------------------------------------------------------------


def make_offer(
    user: str = "alice", first: int = 1, priority: int = 0, **changes: Any
) -> CandidateQueue:
    key = f"{user}/{priority}/{first}"
    queue = Queue(class_key="", needs=NEEDS, user=UserName(user), priority=priority)
    return CandidateQueue(key, queue, DEFAULT_SIZE, make_task_id(first))._replace(**changes)


def usage(**used: float) -> Any:
    """Claimants with the given past usage. Each task costs 1."""

    def shares_of(users: Collection[UserName]) -> Mapping[UserName, UserShare]:
        return {user: UserShare(used.get(user, 0.0), 0, 1.0) for user in users}

    return shares_of


def counts_by_queue(scheduled: list[Turn]) -> dict[str, int]:
    return {"+".join(turn.queues): turn.number for turn in scheduled}


def test_the_terms_of_a_score_count_in_their_order() -> None:
    user = UserShare(2.0, 7, 1.0)
    offer = make_offer(priority=3, first=5)
    assert score(offer, user) == QueueScore(
        not_overdue=True,
        negated_priority=-3,
        usage=2.0,
        last_turn=7,
        lane_usage=0.0,
        oldest_task=make_task_id(5),
    )
    ranked = [
        score(offer, user, {offer.key}),  # it is its turn, whatever its priority
        score(make_offer(priority=9), UserShare(99.0, 9, 1.0)),
        score(make_offer(priority=3, first=9), UserShare(1.0, 9, 1.0)),
        score(make_offer(priority=3, first=9), UserShare(2.0, 6, 1.0)),
        score(make_offer(priority=3, first=4), user),
        score(offer, user),
        score(make_offer(priority=3, first=1, lane_usage=0.5), user),
    ]
    assert ranked == sorted(ranked)


def test_single_user_fills_the_capacity_oldest_first() -> None:
    offers = [make_offer(first=7), make_offer(first=3), make_offer(first=1, priority=-1)]
    assert counts_by_queue(plan_turns(offers, Resources(5, 8 * GIB), usage())) == {
        "alice/0/3+alice/0/7": 5
    }


def test_priority_beats_fair_share() -> None:
    offers = [make_offer("alice", priority=5), make_offer("bob")]
    assert counts_by_queue(plan_turns(offers, Resources(2, 8 * GIB), usage(alice=99.0))) == {
        "alice/5/1": 2
    }


def test_user_with_the_least_usage_goes_first() -> None:
    offers = [make_offer("alice", 1), make_offer("bob", 2), make_offer("carol", 3)]
    assert counts_by_queue(
        plan_turns(offers, Resources(1, 8 * GIB), usage(alice=1.0, carol=1.0))
    ) == {"bob/0/2": 1}
    even = counts_by_queue(plan_turns(offers, Resources(6, 8 * GIB), usage()))
    assert even == {"alice/0/1": 2, "bob/0/2": 2, "carol/0/3": 2}
    behind = counts_by_queue(plan_turns(offers, Resources(4, 8 * GIB), usage(alice=3.0, bob=1.5)))
    assert behind == {"carol/0/3": 3, "bob/0/2": 1}


def test_a_claim_for_hundreds_serves_some_users_with_several_tasks_each() -> None:
    offers = [make_offer(f"u{n}") for n in range(100)]
    result = plan_turns(offers, Resources(80, 80 * GIB), usage())
    assert [turn.number for turn in result] == [10] * 8


def test_what_does_not_fit_beside_the_others_is_left() -> None:
    wide = make_offer("bob", size=Resources(2, 6 * GIB))
    assert counts_by_queue(plan_turns([wide], Resources(4, 8 * GIB), usage())) == {wide.key: 1}
    both = plan_turns([make_offer("alice"), wide], Resources(2, 8 * GIB), usage(bob=1.0))
    assert counts_by_queue(both) == {"alice/0/1": 2}


def test_overdue_queue_gets_one_turn_first() -> None:
    old = make_offer("bob", priority=-9)
    result = plan_turns([make_offer(), old], Resources(3, 8 * GIB), usage(), {old.key})
    assert counts_by_queue(result) == {old.key: 1, "alice/0/1": 2}


def test_no_turns_without_offers_or_capacity() -> None:
    assert plan_turns([], Resources(3, 8 * GIB), usage()) == []
    assert plan_turns([make_offer()], Resources(0, 8 * GIB), usage()) == []


# -- locality --------------------------------------------------------------------------------


def test_an_executor_prefers_tasks_whose_inputs_it_has() -> None:
    small, large = (
        Content(digest=inline_content(b).digest, size=s) for b, s in ((b"s", 9), (b"l", 900))
    )
    inline = make_spec(source=Source(files={"main.py": inline_content(b"print()")}))
    specs = [
        make_spec(data=large),
        make_spec(data=small),
        inline,
        make_spec(data=large, source=Source()),
    ]

    assert [bytes_to_fetch(spec, ()) for spec in specs] == [900, 9, 0, 900]
    assert bytes_to_fetch(specs[0], {large.digest}) == 0

    with_cases = make_spec(
        cases=(Case(stdin=small, expected=inline_content(b"1")), Case(stdin=large))
    )
    assert bytes_to_fetch(with_cases, {small.digest}) == 900

    tasks = [make_task(id=make_task_id(n), spec=spec) for n, spec in enumerate(specs)]
    assert [t.id for t in pick_by_locality(tasks, 2, {large.digest})] == [
        make_task_id(0),
        make_task_id(2),
    ]
    assert pick_by_locality(tasks, 9, ())[-1].id == TaskId(make_task_id(3))

"""Whose turn it is: queues, what tasks take of an executor, and the order of scores."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import pytest

from accord.core.lifecycle.status import index_of
from accord.core.model.ids import TaskId, UserName
from accord.core.model.limits import COMPILE_DEFAULTS, MIB, Limits
from accord.core.model.result import Content, content
from accord.core.model.spec import Case, Requires, Source
from accord.core.scheduling.matching import (
    Claimant,
    ExecutorResources,
    Offer,
    Queue,
    Room,
    Score,
    Turn,
    fetched,
    nearest,
    queue_key,
    requirement_class,
    room_of,
    score,
    size_of,
    turns,
)
from tests.support.builders import a_compile_step, a_spec, a_step, a_task, a_task_id, an_executor

GIB = 1024 * MIB
NEEDS = requirement_class(a_task())
ONE = Room(1, 512 * MIB)


# -- queues ----------------------------------------------------------------------------------


def test_tasks_wait_behind_each_other_that_could_take_each_others_place() -> None:
    one = index_of(a_task()).ready
    assert index_of(a_task(id=a_task_id(2), name="other")).ready == one
    others = [
        a_task(user=UserName("bob")),
        a_task(priority=1),
        a_task(spec=a_spec(language="c")),
    ]
    assert len({one, *(index_of(task).ready for task in others)}) == 4


def test_a_queue_reads_back_as_what_its_key_spells() -> None:
    queue = Queue.parse(queue_key(NEEDS, UserName("alice"), -5))
    assert (queue.needs, queue.user, queue.priority) == (NEEDS, "alice", -5)
    assert queue.class_ == NEEDS.key


def test_what_a_former_version_wrote_is_a_queue_of_nobody() -> None:
    queue = Queue.parse(NEEDS.key)
    assert (queue.needs, queue.user, queue.priority) == (NEEDS, "", 0)


# -- packing ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("requires", "limits", "size"),
    [
        (Requires(), Limits(), Room(1, 512 * MIB)),
        (Requires(cpus=2), Limits(), Room(2, 512 * MIB)),
        (Requires(cpus=4), Limits(), Room(4, 512 * MIB)),
        (Requires(memory=4 * GIB), Limits(), Room(1, 4 * GIB)),
        (Requires(), Limits(memory=3 * GIB), Room(1, 3 * GIB)),
        (Requires(memory=600 * MIB), Limits(), Room(1, 640 * MIB)),
    ],
)
def test_a_task_takes_what_it_asks_for(requires: Requires, limits: Limits, size: Room) -> None:
    spec = a_spec(requires=requires, execute=a_step(limits=limits))
    info = an_executor(slots=4, cores=4, memory=8 * GIB).info
    assert size_of(requirement_class(a_task(spec=spec)), info) == size
    assert ExecutorResources(4, 4, 8 * GIB).size(spec) == size


def test_an_ordinary_task_takes_one_slot_however_small_the_slots_are() -> None:
    """The administrator has chosen how many there are."""
    crowded = an_executor(slots=8, cores=2, memory=2 * GIB).info
    assert size_of(NEEDS, crowded) == Room(1, 256 * MIB)
    compiled = requirement_class(a_task(spec=a_spec(compile=a_compile_step())))
    assert size_of(compiled, crowded) == Room(1, 256 * MIB)


def test_a_compile_step_counts_where_more_than_the_default_is_asked_for_it() -> None:
    limits = Limits(memory=2 * COMPILE_DEFAULTS.memory)
    spec = a_spec(compile=a_compile_step(limits=limits))
    assert ExecutorResources(4, 4, 8 * GIB).size(spec) == Room(1, 4 * GIB)


def test_who_does_not_tell_of_memory_has_as_much_as_goes_with_its_vacant_slots() -> None:
    info = an_executor(slots=4, memory=8 * GIB).info
    assert room_of(info, 2, None) == Room(2, 4 * GIB)
    assert room_of(info, 2, 7 * GIB) == Room(2, 7 * GIB)


# -- scores ----------------------------------------------------------------------------------


def an_offer(user: str = "alice", first: int = 1, priority: int = 0, **changes: Any) -> Offer:
    key = f"{user}/{priority}/{first}"
    queue = Queue(class_="", needs=NEEDS, user=UserName(user), priority=priority)
    return Offer(key, queue, ONE, a_task_id(first))._replace(**changes)


def standing(**had: float) -> Any:
    """Claimants who had so much; each task counts 1."""

    def of(users: Collection[UserName]) -> Mapping[UserName, Claimant]:
        return {user: Claimant(had.get(user, 0.0), 0, 1.0) for user in users}

    return of


def given(found: list[Turn]) -> dict[str, int]:
    return {"+".join(turn.queues): turn.number for turn in found}


def test_the_terms_of_a_score_count_in_their_order() -> None:
    user = Claimant(2.0, 7, 1.0)
    offer = an_offer(priority=3, first=5)
    assert score(offer, user) == Score(ordinary=True, band=-3, share=2.0, last=7, age=a_task_id(5))
    ranked = [
        score(offer, user, {offer.key}),  # it is its turn, whatever its priority
        score(an_offer(priority=9), Claimant(99.0, 9, 1.0)),
        score(an_offer(priority=3, first=9), Claimant(1.0, 9, 1.0)),
        score(an_offer(priority=3, first=9), Claimant(2.0, 6, 1.0)),
        score(an_offer(priority=3, first=4), user),
        score(offer, user),
    ]
    assert ranked == sorted(ranked)


def test_one_user_fills_the_room_with_the_oldest_of_all_queues() -> None:
    offers = [an_offer(first=7), an_offer(first=3), an_offer(first=1, priority=-1)]
    assert given(turns(offers, Room(5, 8 * GIB), standing())) == {"alice/0/3+alice/0/7": 5}


def test_a_higher_priority_goes_first_whoever_had_least() -> None:
    offers = [an_offer("alice", priority=5), an_offer("bob")]
    assert given(turns(offers, Room(2, 8 * GIB), standing(alice=99.0))) == {"alice/5/1": 2}


def test_users_share_the_room_and_who_had_least_is_next() -> None:
    offers = [an_offer("alice", 1), an_offer("bob", 2), an_offer("carol", 3)]
    assert given(turns(offers, Room(1, 8 * GIB), standing(alice=1.0, carol=1.0))) == {"bob/0/2": 1}
    even = given(turns(offers, Room(6, 8 * GIB), standing()))
    assert even == {"alice/0/1": 2, "bob/0/2": 2, "carol/0/3": 2}
    behind = given(turns(offers, Room(4, 8 * GIB), standing(alice=3.0, bob=1.5)))
    assert behind == {"carol/0/3": 3, "bob/0/2": 1}


def test_a_claim_for_hundreds_serves_some_users_with_several_tasks_each() -> None:
    offers = [an_offer(f"u{n}") for n in range(100)]
    found = turns(offers, Room(80, 80 * GIB), standing())
    assert [turn.number for turn in found] == [10] * 8


def test_what_does_not_fit_beside_the_others_is_left() -> None:
    wide = an_offer("bob", size=Room(2, 6 * GIB))
    assert given(turns([wide], Room(4, 8 * GIB), standing())) == {wide.key: 1}
    both = turns([an_offer("alice"), wide], Room(2, 8 * GIB), standing(bob=1.0))
    assert given(both) == {"alice/0/1": 2}


def test_what_is_overdue_gets_one_turn_before_the_others() -> None:
    old = an_offer("bob", priority=-9)
    found = turns([an_offer(), old], Room(3, 8 * GIB), standing(), {old.key})
    assert given(found) == {old.key: 1, "alice/0/1": 2}


def test_without_offers_or_room_there_are_no_turns() -> None:
    assert turns([], Room(3, 8 * GIB), standing()) == []
    assert turns([an_offer()], Room(0, 8 * GIB), standing()) == []


# -- locality --------------------------------------------------------------------------------


def test_an_executor_prefers_tasks_whose_inputs_it_has() -> None:
    small, large = (Content(digest=content(b).digest, size=s) for b, s in ((b"s", 9), (b"l", 900)))
    inline = a_spec(source=Source(files={"main.py": content(b"print()")}))
    specs = [a_spec(data=large), a_spec(data=small), inline, a_spec(data=large, source=Source())]
    assert [fetched(spec, ()) for spec in specs] == [900, 9, 0, 900]
    assert fetched(specs[0], {large.digest}) == 0
    judged = a_spec(cases=(Case(stdin=small, expected=content(b"1")), Case(stdin=large)))
    assert fetched(judged, {small.digest}) == 900
    tasks = [a_task(id=a_task_id(n), spec=spec) for n, spec in enumerate(specs)]
    assert [t.id for t in nearest(tasks, 2, {large.digest})] == [a_task_id(0), a_task_id(2)]
    assert nearest(tasks, 9, ())[-1].id == TaskId(a_task_id(3))

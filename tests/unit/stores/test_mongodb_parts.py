"""Parts of the cluster's store that need no server: group commit, and where claims begin."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from functools import partial

import pytest

from accord.core.model.errors import Corrupt, Unavailable
from accord.core.model.ids import TaskId
from accord.stores.mongodb.database import Contended, GroupCommit
from accord.stores.mongodb.queues import MOMENT, STEP, STEPS, ClaimOffset
from tests.support.clock import FakeClock
from tests.support.samples import task_id
from tests.support.together import in_background
from tests.support.waiting import until


class Commits:
    """Commits that wait until they may go on, and what they were given."""

    def __init__(self, most: int = 100) -> None:
        self.groups: list[list[int]] = []
        self.begun = threading.Semaphore(0)
        self.go_on = threading.Semaphore(0)
        self.calls: GroupCommit[int, int] = GroupCommit(self.commit, lambda _: 1, most)

    def commit(self, given: Sequence[int], *, alone: bool) -> list[int]:
        self.groups.append(list(given))
        self.begun.release()
        assert self.go_on.acquire(timeout=30)
        if -1 in given:
            raise Corrupt("-1 cannot be stored")
        if -2 in given:
            raise Unavailable("there is no primary")
        if -3 in given and not alone:
            raise Contended
        return [10 * n for n in given]

    def begin(self, *numbers: int):
        """Make calls one after the other that all wait."""
        answers = []
        for number in numbers:
            answers.append(in_background(partial(self.calls.do, number)))
            until(partial(self.has, number))
        return answers

    def has(self, number: int) -> bool:
        """Whether the call waits, or is being committed."""
        waiting = [call.argument for call in self.calls._waiting]
        return number in waiting or any(number in group for group in self.groups)


def test_what_comes_while_one_commit_is_under_way_goes_into_the_next():
    commits = Commits()
    answers = commits.begin(1, 2, 3, 4)
    for _ in range(2):
        commits.go_on.release()
    assert [answer() for answer in answers] == [10, 20, 30, 40]
    assert commits.groups == [[1], [2, 3, 4]]


def test_a_commit_takes_no_more_than_its_most():
    commits = Commits(most=2)
    answers = commits.begin(1, 2, 3, 4)
    for _ in range(3):
        commits.go_on.release()
    assert [answer() for answer in answers] == [10, 20, 30, 40]
    assert commits.groups == [[1], [2, 3], [4]]


def test_of_those_that_are_committed_together_one_that_is_refused_fails_alone():
    commits = Commits()
    answers = commits.begin(1, 2, -1, 3)
    for _ in range(5):
        commits.go_on.release()
    assert [answers[n]() for n in (0, 1, 3)] == [10, 20, 30]
    with pytest.raises(Corrupt, match="-1 cannot be stored"):
        answers[2]()


def test_where_there_is_no_primary_all_are_told_and_nobody_waits_for_the_others_turn():
    commits = Commits()
    answers = commits.begin(1, 2, -2)
    for _ in range(2):
        commits.go_on.release()
    assert answers[0]() == 10
    for answer in answers[1:]:
        with pytest.raises(Unavailable):
            answer()
    assert commits.groups == [[1], [2, -2]]


def test_who_meets_another_that_writes_the_same_waits_by_itself_and_the_next_go_on():
    commits = Commits()
    answers = commits.begin(-3)
    commits.go_on.release()  # the shared attempt
    until(lambda: len(commits.groups) == 2)
    answers += commits.begin(1)
    assert commits.groups == [[-3], [-3], [1]]
    for _ in range(2):
        commits.go_on.release()
    assert [answer() for answer in answers] == [-30, 10]


def test_closing_finishes_what_was_accepted_and_accepts_no_more():
    commits = Commits()
    answers = commits.begin(1, 2)
    closed = in_background(commits.calls.close)
    until(lambda: commits.calls._closed)
    with pytest.raises(Unavailable):
        commits.calls.do(3)
    for _ in range(2):
        commits.go_on.release()
    closed()
    assert [answer() for answer in answers] == [10, 20]


def found(first: int, many: int = 2000) -> list[TaskId]:
    """Five ready tasks of so many, from a place on."""
    return [task_id(n) for n in range(many)[first : first + 5]]


def test_whoever_loses_a_claim_leaves_the_head_of_the_queue_to_others_for_a_moment():
    clock = FakeClock()
    head = ClaimOffset(clock)
    places = set()
    for _ in range(200):
        assert head.taken(found, 5) == found(0)
        head.learn([task_id(3)])
        places.add(int(head.taken(found, 5)[0][3:]))
        clock.advance(MOMENT)
    assert places == {STEP * n for n in range(STEPS)}


def test_losing_what_was_no_claim_changes_nothing():
    head = ClaimOffset(FakeClock())
    head.taken(found, 5)
    for _ in range(50):
        head.learn([task_id(77)])
        assert head.taken(found, 5) == found(0)


def test_a_short_queue_is_claimed_from_its_head():
    head = ClaimOffset(FakeClock())
    for _ in range(50):
        assert head.taken(lambda first: found(first, 7), 5) == found(0)
        head.learn([task_id(1)])

"""Parts of the MongoDB store that need no server: group commit."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from functools import partial

import pytest

from accord.core.model.errors import Corrupt, Unavailable
from accord.stores.mongodb.database import GroupCommit, WriteConflict
from tests.support.concurrency import in_background
from tests.support.waiting import poll_until


class GatedCommits:
    """Records each commit's arguments and blocks it until the test releases it."""

    def __init__(self, max_size: int = 100) -> None:
        self.groups: list[list[int]] = []
        self.begun = threading.Semaphore(0)
        self.go_on = threading.Semaphore(0)
        self.calls: GroupCommit[int, int] = GroupCommit(self.commit, lambda _: 1, max_size)

    def commit(self, numbers: Sequence[int], *, alone: bool) -> list[int]:
        self.groups.append(list(numbers))
        self.begun.release()
        assert self.go_on.acquire(timeout=30)
        if -1 in numbers:
            raise Corrupt("-1 cannot be stored")
        if -2 in numbers:
            raise Unavailable("there is no primary")
        if -3 in numbers and not alone:
            raise WriteConflict
        return [10 * n for n in numbers]

    def begin(self, *numbers: int):
        """Start one background call per number, in order, and return their result getters."""
        results = []
        for number in numbers:
            results.append(in_background(partial(self.calls.execute, number)))
            poll_until(partial(self.has, number))
        return results

    def has(self, number: int) -> bool:
        """Whether the call is queued or being committed."""
        waiting = [call.argument for call in self.calls._pending]
        return number in waiting or any(number in group for group in self.groups)


def test_calls_during_a_commit_are_batched_into_the_next():
    commits = GatedCommits()
    results = commits.begin(1, 2, 3, 4)
    for _ in range(2):
        commits.go_on.release()
    assert [get_result() for get_result in results] == [10, 20, 30, 40]
    assert commits.groups == [[1], [2, 3, 4]]


def test_commit_size_is_limited():
    commits = GatedCommits(max_size=2)
    results = commits.begin(1, 2, 3, 4)
    for _ in range(3):
        commits.go_on.release()
    assert [get_result() for get_result in results] == [10, 20, 30, 40]
    assert commits.groups == [[1], [2, 3], [4]]


def test_rejected_call_does_not_fail_the_rest_of_its_group():
    commits = GatedCommits()
    results = commits.begin(1, 2, -1, 3)
    for _ in range(5):
        commits.go_on.release()
    assert [results[n]() for n in (0, 1, 3)] == [10, 20, 30]
    with pytest.raises(Corrupt, match="-1 cannot be stored"):
        results[2]()


def test_missing_primary_fails_the_whole_group_without_individual_retries():
    commits = GatedCommits()
    results = commits.begin(1, 2, -2)
    for _ in range(2):
        commits.go_on.release()
    assert results[0]() == 10
    for get_result in results[1:]:
        with pytest.raises(Unavailable):
            get_result()
    assert commits.groups == [[1], [2, -2]]


def test_write_conflict_is_retried_alone_without_blocking_later_calls():
    commits = GatedCommits()
    results = commits.begin(-3)
    commits.go_on.release()  # the shared attempt
    poll_until(lambda: len(commits.groups) == 2)
    results += commits.begin(1)
    assert commits.groups == [[-3], [-3], [1]]
    for _ in range(2):
        commits.go_on.release()
    assert [get_result() for get_result in results] == [-30, 10]


def test_closing_finishes_what_was_accepted_and_accepts_no_more():
    commits = GatedCommits()
    results = commits.begin(1, 2)
    closed = in_background(commits.calls.close)
    poll_until(lambda: commits.calls._closed)
    with pytest.raises(Unavailable):
        commits.calls.execute(3)
    for _ in range(2):
        commits.go_on.release()
    closed()
    assert [get_result() for get_result in results] == [10, 20]

"""Conformance tests for ``ports.store.Store``.

Subclass ``StoreSuite`` under a name that pytest collects and implement ``open_store``.
``DurableStoreSuite`` adds tests for persistent stores. Batches are tested in ``batch_store_suite``,
and the fence in ``fenced_store_suite``.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any

import msgspec
import pytest

from accord.core.lifecycle.batch import BatchQuery
from accord.core.lifecycle.status import MAX_EXACT_TOTAL, Status, TaskPage, TaskQuery, index_of
from accord.core.model.dependencies import NOTIFY_DEPENDENTS_HOLDER, dependency_holder
from accord.core.model.errors import Fenced
from accord.core.model.ids import (
    Digest,
    ExecutorName,
    ProblemName,
    RegistrationId,
    TaskId,
    TokenId,
    UserName,
)
from accord.core.model.limits import DEFAULT_EXECUTE_LIMITS
from accord.core.model.replica import Outcome, Phase, Replica, ReplicaState, Stage
from accord.core.model.reruns import name_loss, rerun_holder
from accord.core.model.result import Content, Feedback, Result, StepResult, Verdict, inline_content
from accord.core.model.serialization import encode
from accord.core.model.spec import CasePackRef, Dependency, Spec, Step
from accord.core.model.task import DependencyOutcome, ErrorMask, Task
from accord.core.model.user import Role, Token, User
from accord.core.scheduling.executor import Credit, Executor, ExecutorState
from accord.core.scheduling.matching import Queue
from accord.core.scheduling.reputation import MovingAverage, Reliability
from accord.ports.clock import Clock
from accord.ports.store import (
    Chunk,
    Fence,
    KeyValue,
    Record,
    RecordKind,
    ReplicaProgress,
    Store,
    TaskScore,
    Writes,
)
from accord.stores import paging
from tests.support.builders import (
    make_finished_replica,
    make_problem,
    make_replica,
    make_sent_replica,
)
from tests.support.clock import FakeClock
from tests.support.concurrency import run_concurrently
from tests.support.samples import (
    START_TIME,
    batch,
    batch_id,
    ended,
    executor,
    failed,
    running,
    succeeded,
    task,
    task_id,
)
from tests.support.store_writes import add_tasks, commit, update_tasks
from tests.support.suites.batch_store_suite import BatchStoreSuite
from tests.support.suites.blob_index_suite import BlobIndexSuite
from tests.support.suites.fenced_store_suite import FencedStoreSuite


def _make_submission(number: int, problem: str = "a", user: str = "alice", **changes: Any) -> Task:
    """A submission to a problem."""
    pack = Content(digest=Digest("e" * 64), size=9)
    tests = CasePackRef(content=pack, case_count=2, points=2.0)
    new = task(number, user=UserName(user), **changes)
    return msgspec.structs.replace(
        new,
        spec=msgspec.structs.replace(
            new.spec, case_pack=tests, problem=make_problem(problem, version=2)
        ),
    )


def queue_key(item: Task) -> str:
    """Return the queue of a task that has a ready replica."""
    ready = index_of(item).ready
    assert ready is not None
    return ready


def make_record(name: str = "e1", class_: str = "any", **changes: Any) -> Reliability:
    """An executor's reliability record."""
    return Reliability(executor=ExecutorName(name), task_class=class_, **changes)


def task_ids(tasks: list[Task]) -> list[TaskId]:
    return [item.id for item in tasks]


class StoreSuite(FencedStoreSuite, BatchStoreSuite, BlobIndexSuite):
    """Tests that every store must pass."""

    def open_store(self, clock: Clock) -> Store:
        """A new, empty store."""
        raise NotImplementedError(f"{type(self).__name__} must say how a store is made")

    def setup_method(self) -> None:
        """Open a store for each test."""
        self.clock = FakeClock()
        self.store = self.open_store(self.clock)

    def teardown_method(self) -> None:
        self.store.close()

    # -- time ----------------------------------------------------------------------------

    def test_now_is_the_time_in_seconds_since_the_epoch(self) -> None:
        assert self.store.now() == START_TIME
        self.clock.advance(2.5)
        assert self.store.now() == START_TIME + 2.5

    def test_now_never_runs_backwards_nor_stands_still(self) -> None:
        self.clock.advance(100)
        before = self.store.now()
        self.clock.set_now(START_TIME)
        assert self.store.now() == before
        self.clock.advance(5)
        assert self.store.now() == before + 5

    # -- add and get ---------------------------------------------------------------------

    def test_added_tasks_are_read_by_id(self) -> None:
        add_tasks(self.store, [task(2), task(1), task(3)])
        assert self.store.get([task_id(1), task_id(3)]) == {
            task_id(1): task(1),
            task_id(3): task(3),
        }

    def test_every_field_of_a_task_is_read_back(self) -> None:
        content = Content(digest=Digest("a" * 64), size=3, inline=b"\x00\xff\n")
        step = StepResult(signal=9, wall_time=1.5, limit="wall", stdout=content)
        result = Result(verdict=Verdict.TIME_LIMIT, execute=step, output_files={"a/ü": content})
        full = task(
            name="Größe 'x' \N{SNOWMAN}",
            labels={"app": "a b", "": "\x00"},
            priority=-100,
            key="k\x00",
            replicas=(ended(0, result), Replica(number=1, not_before=5.0)),
            transition_time=START_TIME + 0.1,
            cancel_requested_at=START_TIME + 0.3,
        )
        add_tasks(self.store, [full])
        assert self.store.get([full.id]) == {full.id: full}

    def test_get_omits_missing_tasks(self) -> None:
        assert self.store.get([task_id(1)]) == {}
        assert self.store.get([]) == {}

    def test_tasks_are_found_by_user_and_key(self) -> None:
        alice, bob = UserName("alice"), UserName("bob")
        add_tasks(
            self.store, [task(1, key="k"), task(2, key="l"), task(3, key="m", user=bob), task(4)]
        )
        found = self.store.tasks_by_key([(alice, "k"), (bob, "k"), (bob, "m"), (alice, "k")])
        assert sorted(task_ids(found)) == [task_id(1), task_id(3)]
        assert self.store.tasks_by_key([]) == []

    def test_keys_may_be_any_string(self) -> None:
        keys = ["k", "k\x00", "k\x00l", 'a"b', "x\\y", "a b", "ü \U0001f600", "1", "01", "[1]"]
        tasks = add_tasks(self.store, [task(n, key=key) for n, key in enumerate(keys)])
        for key, stored in zip(keys, tasks, strict=True):
            assert self.store.tasks_by_key([(stored.user, key)]) == [stored]

    def test_keys_are_unique_per_user_only(self) -> None:
        mine, theirs = task(1, key="k"), task(2, key="k", user=UserName("bob"))
        add_tasks(self.store, [mine, theirs])
        assert self.store.search(TaskQuery()).total == 2

    def test_tasks_without_keys_do_not_conflict(self) -> None:
        add_tasks(self.store, [task(1), task(2)])
        assert self.store.counts() == {Status.PENDING: 2}

    def test_add_stores_all_or_none(self) -> None:
        broken = task(2, canonical=7)  # there is no such replica, so it has no status
        raised = _raises(lambda: add_tasks(self.store, [task(1), broken, task(3)]))
        assert raised
        assert self.store.get([task_id(1), task_id(2), task_id(3)]) == {}
        assert self.store.search(TaskQuery()).total == 0
        assert self.store.counts() == {}

    # -- update --------------------------------------------------------------------------

    def test_an_update_replaces_the_task(self) -> None:
        add_tasks(self.store, [task(1)])
        changed = task(1, replicas=(running(),), version=2)
        commit(self.store, updated=[changed])
        assert self.store.get([changed.id]) == {changed.id: changed}

    # -- purge ---------------------------------------------------------------------------

    def test_purge_removes_tasks(self) -> None:
        add_tasks(self.store, [task(1, key="k", labels={"a": "b"}), task(2)])
        commit(self.store, purged=[task_id(1), task_id(7), task_id(1)])
        assert self.store.get([task_id(1), task_id(2)]) == {task_id(2): task(2)}
        assert self.store.search(TaskQuery(labels={"a": "b"})).total == 0
        assert self.store.counts() == {Status.PENDING: 1}

    def test_purge_removes_progress_and_output(self) -> None:
        add_tasks(self.store, [task(1)])
        self.store.put_progress([_progress(1)])
        self.store.append_output([_chunk(1, b"hello")])
        commit(self.store, purged=[task_id(1)])
        assert self.store.get_progress(task_id(1)) == {}
        assert self.store.output_sizes(task_id(1), 0) == {}

    def test_purge_of_an_unknown_task_changes_nothing(self) -> None:
        self.store.append_output([_chunk(1, b"hello")])
        commit(self.store, purged=[task_id(1)])
        assert self.store.output_sizes(task_id(1), 0) == {"stdout": 5}

    def test_purged_tasks_leave_every_index(self) -> None:
        add_tasks(
            self.store,
            [
                task(1, replicas=(running(), Replica(number=1)), transition_time=START_TIME),
                succeeded(2, assimilate_state=Stage.READY),
            ],
        )
        commit(self.store, purged=[task_id(1), task_id(2)])
        assert self.store.counts() == {}
        assert self.store.queues() == {}
        assert self.store.tasks_held_by(ExecutorName("e1")) == []
        assert self.store.due_tasks(START_TIME + 9, 9) == []
        assert self.store.users_to_assimilate() == []
        assert self.store.search(TaskQuery()) == TaskPage(items=(), total=0)

    def test_the_key_of_a_purged_task_is_free_again(self) -> None:
        add_tasks(self.store, [task(1, key="k")])
        commit(self.store, purged=[task_id(1)])
        add_tasks(self.store, [task(2, key="k")])
        assert self.store.tasks_by_key([(task().user, "k")]) == [task(2, key="k")]

    # -- search --------------------------------------------------------------------------

    def search(self, **query: object) -> list[int]:
        """The numbers of the tasks that a query finds on its first page."""
        page = self.store.search(TaskQuery(**query))  # type: ignore[arg-type]  # a test's own keywords
        return [int(item.id[3:]) for item in page.items]

    def test_a_page_holds_summaries_newest_first(self) -> None:
        add_tasks(self.store, [task(2, name="b"), task(1, name="a"), task(3)])
        page = self.store.search(TaskQuery())
        newest_first = (task(3), task(2, name="b"), task(1, name="a"))
        assert page.items == tuple(index_of(t).summary for t in newest_first)
        assert (page.total, page.total_is_lower_bound, page.next) == (3, False, None)

    def test_search_can_list_oldest_first(self) -> None:
        add_tasks(self.store, [task(2), task(1), task(3)])
        assert self.search(oldest_first=True) == [1, 2, 3]

    def test_pages_follow_each_other_by_their_cursor(self) -> None:
        add_tasks(self.store, [task(n) for n in range(1, 8)])
        for oldest_first, expected in (
            (False, [7, 6, 5, 4, 3, 2, 1]),
            (True, [1, 2, 3, 4, 5, 6, 7]),
        ):
            pages = self._pages(TaskQuery(limit=3, oldest_first=oldest_first))
            assert [[int(i[3:]) for i in page] for page in pages] == [
                expected[:3],
                expected[3:6],
                expected[6:],
            ]

    def _pages(self, query: TaskQuery) -> list[list[TaskId]]:
        pages, cursor = [], query.cursor
        while True:
            page = self.store.search(msgspec.structs.replace(query, cursor=cursor))
            pages.append([item.id for item in page.items])
            cursor = page.next
            if cursor is None:
                return pages

    def test_purge_keys_list_unneeded_tasks_by_problem_and_end(self) -> None:
        done: dict[str, Any] = {"assimilate_state": Stage.DONE, "done_time": START_TIME + 9}
        submission = _make_submission(1, replicas=(ended(),), canonical=0, **done)
        early = succeeded(3, **done | {"done_time": START_TIME + 5})
        needed = [task(4), succeeded(5, has_dependents=True, **done)]
        add_tasks(self.store, [submission, succeeded(2, **done), early, *needed])
        keys = self.store.purge_keys("", "~", 10)
        assert [key.rpartition(" ")[2] for key in keys] == [task_id(3), task_id(2), task_id(1)]
        assert self.store.purge_keys(keys[0], keys[2], 10) == keys[1:2]
        assert self.store.purge_keys("", "~", 1) == keys[:1]

    def test_exactly_full_page_has_no_next_cursor(self) -> None:
        add_tasks(self.store, [task(1), task(2)])
        assert self.store.search(TaskQuery(limit=2)).next is None
        assert self.store.search(TaskQuery(limit=1)).next == task_id(2)

    def test_stale_progress_does_not_affect_a_dead_letter(self) -> None:
        add_tasks(self.store, [failed(1, "No box 17.")])
        self.store.put_progress([_progress(1)])
        (item,) = self.store.search(TaskQuery()).items
        assert item.failure_message == "No box 17."

    def test_dead_letters_are_grouped_by_cause(self) -> None:
        bob = UserName("bob")
        similar = [
            failed(1, "No box 17."),
            failed(2, "No box 4.", user=bob),
            failed(3, "No box 9."),
        ]
        add_tasks(self.store, [*similar, failed(4), succeeded(5), task(6)])

        first, second = self.store.dead_letters(None, 10)
        assert first.name.startswith("internal_fail:internal:")
        assert (first.count, first.latest.id, first.latest.failure_message) == (
            3,
            task_id(3),
            "No box 9.",
        )
        assert second.count == 1
        assert [group.count for group in self.store.dead_letters(bob, 10)] == [1]
        assert len(self.store.dead_letters(None, 1)) == 1

        page = self.store.search(TaskQuery(dead_letter_group=first.name, limit=2))
        assert [item.id for item in page.items] == [task_id(3), task_id(2)]
        assert page.total == 3
        rest = self.store.search(TaskQuery(dead_letter_group=first.name, limit=2, cursor=page.next))
        assert [item.id for item in rest.items] == [task_id(1)]
        mine = TaskQuery(dead_letter_group=first.name, user=bob, status=(Status.FAILED,))
        assert [item.id for item in self.store.search(mine).items] == [task_id(2)]

        replayed = msgspec.structs.replace(
            self.store.get([task_id(4)])[task_id(4)], replayed_by=task_id(6)
        )
        update_tasks(self.store, [replayed])
        assert [group.count for group in self.store.dead_letters(None, 10)] == [3]

    def test_total_covers_all_pages(self) -> None:
        add_tasks(self.store, [task(n) for n in range(1, 8)])
        page = self.store.search(TaskQuery(limit=2, cursor=task_id(4)))
        assert (page.total, len(page.items)) == (7, 2)

    def test_total_is_exact_up_to_the_ceiling_and_flagged_beyond(self) -> None:
        first_batch, statuses = batch_id(1), (Status.PENDING, Status.SUCCESS)
        commit(self.store, added_batches=[batch()])
        for first in range(0, MAX_EXACT_TOTAL, 1000):
            add_tasks(self.store, [task(n, batch=first_batch) for n in range(first, first + 1000)])
        queries = (
            TaskQuery(),
            TaskQuery(since=START_TIME),  # no counter has this total
            TaskQuery(user=UserName("alice"), status=statuses),
            TaskQuery(batch=first_batch),
            TaskQuery(batch=first_batch, status=statuses),
        )

        def totals() -> set[tuple[int, bool]]:
            return {
                (page.total, page.total_is_lower_bound) for page in map(self.store.search, queries)
            }

        assert totals() == {(MAX_EXACT_TOTAL, False)}
        add_tasks(self.store, [succeeded(MAX_EXACT_TOTAL, batch=first_batch, labels={"a": "b"})])
        assert totals() == {(MAX_EXACT_TOTAL, True)}
        assert self.store.search(TaskQuery(batch=first_batch, status=(Status.SUCCESS,))).total == 1
        assert self.store.search(TaskQuery(labels={"a": "b"})).total == 1

    def test_pages_show_each_task_once_while_others_are_added_and_purged(self) -> None:
        add_tasks(self.store, [task(n) for n in range(10, 60)])
        listed, cursor = [], None
        for step in range(100, 200):
            page = self.store.search(TaskQuery(limit=7, cursor=cursor))
            listed += [int(item.id[3:]) for item in page.items]
            add_tasks(self.store, [task(step)])
            commit(self.store, purged=[task_id(listed[-1])])  # the cursor's own task goes
            cursor = page.next
            if cursor is None:
                break
        assert listed == list(range(59, 9, -1))

    def test_search_by_user(self) -> None:
        add_tasks(self.store, [task(1), task(2, user=UserName("bob"))])
        assert self.search(user=UserName("bob")) == [2]
        assert self.search(user=UserName("eve")) == []

    def test_search_by_status(self) -> None:
        add_tasks(self.store, [task(1), task(2, replicas=(running(),)), succeeded(3), task(4)])
        assert self.search(status=(Status.PENDING,)) == [4, 1]
        assert self.search(status=(Status.SUCCESS, Status.RUNNING, Status.SUCCESS)) == [3, 2]
        assert self.search(status=(Status.FAILED,)) == []
        both = TaskQuery(status=(Status.PENDING, Status.SUCCESS), limit=1)
        assert self._pages(both) == [[task_id(n)] for n in (4, 3, 1)]
        assert self.store.search(both).total == 3

    def test_search_by_user_and_status(self) -> None:
        bob = UserName("bob")
        add_tasks(self.store, [task(1, user=bob), succeeded(2, user=bob), task(3)])
        assert self.search(user=bob, status=(Status.PENDING,)) == [1]

    def test_search_by_problem(self) -> None:
        add_tasks(
            self.store,
            [
                _make_submission(1),
                _make_submission(2, "b"),
                task(3),
                _make_submission(4, user="bob"),
            ],
        )
        assert self.search(problem="a") == [4, 1]
        assert self.search(problem="a", user=UserName("bob")) == [4]
        assert self.search(problem="a", status=(Status.PENDING,)) == [4, 1]
        assert self.search(problem="a", status=(Status.SUCCESS,)) == []
        pages = self._pages(TaskQuery(problem=ProblemName("a"), limit=1))
        assert pages == [[task_id(4)], [task_id(1)]]

    def test_attempts_lists_the_submissions_to_these_problems(self) -> None:
        first = _make_submission(1)
        second = _make_submission(2, "b", user="bob", retry_of=task_id(1))
        add_tasks(self.store, [first, second, task(3)])
        a, b, alice = ProblemName("a"), ProblemName("b"), UserName("alice")
        new = TaskScore(task_id(1), a, alice, 2, "pending", None, None, first.add_time)
        assert self.store.task_scores([a]) == [new]
        result = Result(verdict=Verdict.WRONG_ANSWER, points=1.5, execute=StepResult(exit_code=0))
        changes = {"replicas": (ended(0, result),), "canonical": 0}
        update_tasks(self.store, [msgspec.structs.replace(first, **changes)])
        judged = new._replace(status="wrong_answer", points=1.5)
        other = TaskScore(
            task_id(2), b, UserName("bob"), 2, "pending", None, task_id(1), second.add_time
        )
        assert sorted(self.store.task_scores([a, b])) == [judged, other]
        assert self.store.task_scores([a, b], user=alice) == [judged]
        commit(self.store, purged=[task_id(1)])
        assert self.store.task_scores([a]) == []

    def test_a_submission_that_hits_a_limit_without_points_is_a_failed_run(self) -> None:
        names = [ProblemName("a")]
        new = _make_submission(1)
        add_tasks(self.store, [new])
        before = self.store.task_score_fingerprints(names)
        replica = ended(0, Result(verdict=Verdict.TIME_LIMIT, execute=StepResult()))
        update_tasks(self.store, [msgspec.structs.replace(new, replicas=(replica,), canonical=0)])
        assert [score.status for score in self.store.task_scores(names)] == ["run_failed"]
        assert self.store.task_score_fingerprints(names) != before

    def test_attempt_marker_changes_with_the_attempts(self) -> None:
        names = [ProblemName(name) for name in "abc"]
        new = _make_submission(1)
        marks = []

        def changed() -> bool:
            marks.append(self.store.task_score_fingerprints(names).get(names[0]))
            return (
                marks[-1] not in marks[:-1]
                and marks[-1] == self.store.task_score_fingerprints(names)[names[0]]
            )

        add_tasks(self.store, [new, _make_submission(2, "b")])
        assert changed()
        result = Result(verdict=Verdict.WRONG_ANSWER, points=0.0, execute=StepResult(exit_code=0))
        judged = {"replicas": (ended(0, result),), "canonical": 0}
        update_tasks(self.store, [msgspec.structs.replace(new, **judged)])
        assert changed()
        add_tasks(self.store, [_make_submission(3)])
        assert changed()
        update_tasks(
            self.store,
            [msgspec.structs.replace(_make_submission(3), error_mask=int(ErrorMask.CANCELLED))],
        )
        assert changed()
        commit(self.store, purged=[task_id(3), task_id(1)])
        assert set(self.store.task_score_fingerprints(names)) == {names[1]}

    def test_attempt_marker_changes_when_an_autograder_gives_no_points(self) -> None:
        names = [ProblemName("a")]
        new = _make_submission(1)
        add_tasks(self.store, [new])
        before = self.store.task_score_fingerprints(names)
        result = Result(verdict=Verdict.RUNTIME_ERROR, execute=StepResult(exit_code=1))
        ungraded = msgspec.structs.replace(new, replicas=(ended(0, result),), canonical=0)
        update_tasks(self.store, [ungraded])
        assert self.store.task_score_fingerprints(names) != before

    def test_search_reflects_updates(self) -> None:
        add_tasks(self.store, [task(1)])
        update_tasks(self.store, [succeeded(1)])
        assert self.search(status=(Status.PENDING,)) == []
        assert self.search(status=(Status.SUCCESS,)) == [1]

    def test_search_by_labels_requires_all_of_them(self) -> None:
        add_tasks(
            self.store,
            [
                task(1, labels={"app": "x", "env": "y"}),
                task(2, labels={"app": "x"}),
                task(3, labels={"app": "y", "env": "y"}, user=UserName("bob")),
                succeeded(4, labels={"app": "x"}),
            ],
        )
        assert self.search(labels={"app": "x"}) == [4, 2, 1]
        assert self.search(labels={"app": "x", "env": "y"}) == [1]
        assert self.search(labels={"app": "z"}) == []
        assert self.search(labels={"env": "y"}, user=UserName("bob")) == [3]
        assert self.search(labels={"app": "x"}, status=(Status.SUCCESS,)) == [4]
        assert self.store.search(
            TaskQuery(labels={"app": "x"}, limit=1, cursor=task_id(4))
        ).next == (task_id(2))

    def test_labels_may_be_any_string(self) -> None:
        texts = [
            'a"b',
            "it's",
            "x\\y",
            "new\nline",
            "ü \N{SNOWMAN} \U0001f600",
            "",
            "a.b[0]",
            "{}",
            "%",
        ]

        add_tasks(
            self.store, [task(n, labels={text: text}) for n, text in enumerate(texts, start=1)]
        )
        for n, text in enumerate(texts, start=1):
            assert self.search(labels={text: text}) == [n]

        commit(self.store, purged=[task_id(n) for n in range(1, 10)])
        add_tasks(self.store, [task(20)])
        for text in texts:
            assert self.search(labels={text: text}) == []

    def test_executors_may_have_any_name(self) -> None:
        names = [ExecutorName(text) for text in ('a"b', "it's", "x\\y", "ü@host", "a,b")]
        add_tasks(self.store, [task(n, replicas=(running(name),)) for n, name in enumerate(names)])
        for n, name in enumerate(names):
            assert task_ids(self.store.tasks_held_by(name)) == [task_id(n)]
        update_tasks(self.store, [succeeded(n) for n in range(len(names))])
        assert [self.store.tasks_held_by(name) for name in names] == [[]] * len(names)

    def test_search_since_and_until(self) -> None:
        add_tasks(self.store, [task(n) for n in (1, 2, 3)])
        assert self.search(since=START_TIME + 2) == [3, 2]
        assert self.search(until=START_TIME + 2) == [1]
        assert self.search(since=START_TIME + 2, until=START_TIME + 3) == [2]

    def test_search_by_name_substring_ignores_case(self) -> None:
        add_tasks(
            self.store, [task(1, name="Straße 100%"), task(2, name="a_b"), task(3, name="acb")]
        )
        assert self.search(search="STRASSE") == [1]
        assert self.search(search="raß") == [1]

    def test_search_text_has_no_wildcards(self) -> None:
        names = ["100%", "a_b", "acb", "x\\y", "it's", "100"]
        add_tasks(self.store, [task(n, name=name) for n, name in enumerate(names, start=1)])
        for n, text in enumerate(["0%", "a_b", "acb", "\\", "'"], start=1):
            assert self.search(search=text) == [n]
        assert self.search(search="*") == []

    def test_search_by_id_prefix_ignores_case(self) -> None:
        add_tasks(self.store, [task(1), task(23), task(24)])
        assert self.search(search=task_id(23).lower()) == [23]
        assert self.search(search=task_id(20)[:-1].lower()) == [24, 23]
        assert self.search(search=task_id(23)[1:]) == []

    def test_search_filters_are_combined_with_and(self) -> None:
        bob = UserName("bob")
        matching: dict[str, object] = {"user": bob, "labels": {"a": "b"}, "name": "Some name"}
        add_tasks(
            self.store,
            [
                succeeded(1, **matching),
                task(2, **matching),
                succeeded(3, **matching | {"user": UserName("eve")}),
                succeeded(4, **matching | {"labels": {"a": "c"}}),
                succeeded(5, **matching | {"name": "Another"}),
                succeeded(6, **matching),
            ],
        )
        query = {"user": bob, "labels": {"a": "b"}, "search": "some", "status": (Status.SUCCESS,)}
        assert self.search(**query) == [6, 1]
        assert self.search(**query, until=START_TIME + 6) == [1]

    def test_a_task_whose_replica_compiles_is_listed_as_compiling(self) -> None:
        add_tasks(
            self.store, [task(n, replicas=(running(),), user=UserName("bob")) for n in (1, 2, 3)]
        )
        self.store.put_progress([_progress(1, Phase.RUNNING), _progress(2, Phase.COMPILING)])
        statuses = {int(i.id[3:]): i.status for i in self.store.search(TaskQuery()).items}
        assert statuses == {1: Status.RUNNING, 2: Status.COMPILING, 3: Status.RUNNING}
        assert self.search(status=(Status.COMPILING,)) == [2]
        assert self.search(status=(Status.RUNNING,)) == [3, 1]
        assert self.search(status=(Status.RUNNING, Status.COMPILING)) == [3, 2, 1]
        assert self.search(status=(Status.COMPILING,), user=UserName("eve")) == []
        assert self.search(status=(Status.COMPILING,), user=UserName("bob")) == [2]
        both = TaskQuery(status=(Status.RUNNING, Status.COMPILING), limit=1)
        assert self._pages(both) == [[task_id(n)] for n in (3, 2, 1)]
        assert self.store.search(both).total == 3

    def test_a_task_no_longer_compiles_once_its_replica_runs_or_is_over(self) -> None:
        add_tasks(self.store, [task(n, replicas=(running(),)) for n in (1, 2)])
        self.store.put_progress([_progress(1, Phase.COMPILING), _progress(2, Phase.COMPILING)])
        self.store.put_progress([_progress(1, Phase.RUNNING)])
        update_tasks(self.store, [succeeded(2)])
        assert self.search(status=(Status.COMPILING,)) == []
        assert self.search(status=(Status.RUNNING,)) == [1]
        assert self.search(status=(Status.SUCCESS,)) == [2]

    # -- counts --------------------------------------------------------------------------

    def test_counts_by_status_leave_out_statuses_without_tasks(self) -> None:
        assert self.store.counts() == {}
        add_tasks(
            self.store, [task(1), task(2, user=UserName("bob")), task(3, replicas=(running(),))]
        )
        update_tasks(self.store, [succeeded(1)])
        assert self.store.counts() == {Status.PENDING: 1, Status.RUNNING: 1, Status.SUCCESS: 1}
        assert self.store.counts(UserName("bob")) == {Status.PENDING: 1}
        assert self.store.counts(UserName("eve")) == {}

    def test_compiling_counts_as_running(self) -> None:
        add_tasks(self.store, [task(1, replicas=(running(),))])
        self.store.put_progress([_progress(1, Phase.COMPILING)])
        assert self.store.counts() == {Status.RUNNING: 1}

    # -- scheduling queries --------------------------------------------------------------

    def test_usage_is_the_size_of_all_documents_of_a_user(self) -> None:
        ada, bob = UserName("ada"), UserName("bob")
        first, second, other = task(1, user=ada), task(2, user=ada), task(3, user=bob)
        add_tasks(self.store, [first, second, other])
        stored_batch = batch(1, user=ada)
        commit(self.store, added_batches=[stored_batch])
        longer = msgspec.structs.replace(first, name="x" * 1000)
        update_tasks(self.store, [longer])
        commit(self.store, updated_batches=[batch(1, user=ada, total=900, version=2)])
        tasks = self.store.get([first.id, second.id, other.id])
        sizes = {id_: len(encode(document)) for id_, document in tasks.items()}
        (batch_size,) = (len(encode(b)) for b, _ in self.store.batches([stored_batch.id]).values())
        assert self.store.usage_by_user() == {
            ada: sizes[first.id] + sizes[second.id] + batch_size,
            bob: sizes[other.id],
        }
        commit(self.store, purged=list(tasks))
        commit(self.store, purged_batches=[stored_batch.id])
        assert self.store.usage_by_user() == {}

    def test_usage_does_not_depend_on_the_results_of_hidden_test_cases(self) -> None:
        pack = CasePackRef(content=inline_content(b"?"), case_count=1, points=1.0)
        spec = msgspec.structs.replace(task().spec, case_pack=pack, problem=make_problem())

        def submission(message: str) -> Task:
            result = Result(
                verdict=Verdict.WRONG_ANSWER, feedback=Feedback(check="", message=message)
            )
            return task(1, spec=spec, replicas=(make_replica(result=result),))

        add_tasks(self.store, [submission("short")])
        usage = self.store.usage_by_user()
        update_tasks(self.store, [submission("long" * 100)])
        # Only the first version of a document omits its number.
        version_bytes = len(encode("version") + encode(2))
        assert self.store.usage_by_user() == {task().user: usage[task().user] + version_bytes}
        commit(self.store, purged=[task(1).id])
        assert self.store.usage_by_user() == {}

    def test_a_task_with_a_large_spec_stays_whole_through_every_change(self) -> None:
        spec = msgspec.structs.replace(task().spec, data=inline_content(bytes(range(256)) * 80))
        new = task(1, spec=spec, key="k", user=UserName("spec"))
        add_tasks(self.store, [new])
        assert self.store.tasks_by_key([(new.user, "k")]) == [new]
        update_tasks(self.store, [msgspec.structs.replace(new, transition_time=1.0)])
        (stored,) = self.store.due_tasks(1.0, 1)
        assert (stored.id, stored.version, stored.spec) == (new.id, 2, spec)
        assert self.store.usage_by_user()[new.user] == len(encode(stored))
        commit(self.store, purged=[new.id])
        assert self.store.usage_by_user() == {}
        add_tasks(self.store, [task(4, transition_time=1.0)])  # it may take the purged task's place
        assert self.store.due_tasks(1.0, 1) == [task(4, transition_time=1.0)]

    def test_space_reports_free_and_total_bytes(self) -> None:
        space = self.store.disk_space()
        assert 0 < space.free <= space.size

    def test_queues_maps_each_ready_queue_to_its_first_task(self) -> None:
        assert self.store.queues() == {}
        add_tasks(
            self.store,
            [
                task(1, language="c", user=UserName("bob")),
                task(3, language="c"),
                task(2, language="c"),
                task(4, language="c", priority=5),
                task(5, language="go"),
                task(6, language="java", replicas=(running(),)),
                task(7, language="perl", replicas=(Replica(number=0, not_before=START_TIME + 9),)),
            ],
        )
        first = [task(1, language="c", user=UserName("bob")), task(2, language="c")]
        first += [task(4, language="c", priority=5), task(5, language="go")]
        assert self.store.queues() == {queue_key(t): t.id for t in first}
        update_tasks(self.store, [task(n, language="c", replicas=(running(),)) for n in (2, 3)])
        del first[1]
        assert self.store.queues() == {queue_key(t): t.id for t in first}

    def test_a_queue_is_read_in_pages_oldest_first(self) -> None:
        add_tasks(self.store, [task(n) for n in (4, 1, 6, 2)])
        add_tasks(
            self.store, [task(3, priority=5), task(5, language="go"), task(7, user=UserName("bob"))]
        )
        queue = queue_key(task())
        assert self.store.queued_ids(queue, None, 9) == [task_id(n) for n in (1, 2, 4, 6)]
        assert self.store.queued_ids(queue, None, 2) == [task_id(1), task_id(2)]
        assert self.store.queued_ids(queue, task_id(2), 1) == [task_id(4)]
        assert self.store.queued_ids(queue, task_id(3), 9) == [task_id(4), task_id(6)]
        assert self.store.queued_ids(queue, task_id(6), 9) == []

    def _list_queues(self) -> list[list[int]]:
        """Return the numbers of each queue's tasks, starting with the queue of highest priority."""
        queues = sorted(self.store.queues(), key=lambda queue: -Queue.parse(queue).priority)
        return [[int(id_[3:]) for id_ in self.store.queued_ids(q, None, 9)] for q in queues]

    def test_ready_replica_priority_adds_to_task_priority(self) -> None:
        gone = Replica(number=0, state=ReplicaState.OVER, outcome=Outcome.NO_REPLY)
        bumped = [Replica(number=1, priority=5)]
        held = [gone, Replica(number=1, priority=50, not_before=START_TIME + 9)]
        add_tasks(
            self.store,
            [
                task(1, priority=3),
                task(2, replicas=(gone, *bumped)),
                task(3, priority=1, replicas=(*held, Replica(number=2, priority=1))),
                task(4, priority=1000),
                task(5, priority=999, replicas=(Replica(number=0, priority=900),)),
            ],
        )
        assert self._list_queues() == [[4, 5], [2], [1], [3]]  # priority is capped
        update_tasks(self.store, [task(2, replicas=(gone, running("e8", 1)))])
        update_tasks(self.store, [task(1, replicas=(Replica(number=0, priority=-4),))])
        assert self._list_queues() == [[4, 5], [3], [1]]

    def test_an_unknown_queue_is_empty(self) -> None:
        add_tasks(self.store, [task(1)])
        assert self.store.queued_ids(queue_key(task(language="go")), None, 9) == []

    def test_an_assigned_task_leaves_its_queue(self) -> None:
        add_tasks(self.store, [task(1), task(2)])
        update_tasks(self.store, [task(1, replicas=(running(),))])
        assert self.store.queued_ids(queue_key(task()), None, 9) == [task_id(2)]

    def test_a_task_with_another_ready_replica_stays_queued(self) -> None:
        add_tasks(self.store, [task(1)])
        extra = task(1, replicas=(running(), Replica(number=1)))
        update_tasks(self.store, [extra])
        assert queue_key(extra) != queue_key(task())  # the key names the first replica's executor
        assert self.store.queued_ids(queue_key(extra), None, 9) == [extra.id]
        assert self.store.queued_ids(queue_key(task()), None, 9) == []

    def test_queued_counts_ready_tasks_optionally_before_a_given_one(self) -> None:
        add_tasks(self.store, [task(n) for n in range(1, 6)])
        add_tasks(
            self.store, [task(6, priority=1), task(7, user=UserName("bob")), task(8, language="c")]
        )
        update_tasks(self.store, [task(1, replicas=(running(),))])
        queue = queue_key(task())
        assert self.store.count_queued(queue) == 4
        assert [self.store.count_queued(queue, task_id(n)) for n in (2, 3, 5, 9)] == [0, 1, 3, 4]
        assert [self.store.count_queued(queue, limit=limit) for limit in (1, 3, 9)] == [1, 3, 4]
        assert self.store.count_queued("{}") == 0

    def test_due_returns_due_tasks_earliest_first(self) -> None:
        times = {1: 30.0, 2: 10.0, 3: 20.0, 4: 10.0}
        add_tasks(self.store, [task(n, transition_time=START_TIME + t) for n, t in times.items()])
        add_tasks(self.store, [task(5)])  # has no transition time
        assert task_ids(self.store.due_tasks(START_TIME + 20, 9)) == [task_id(n) for n in (2, 4, 3)]
        assert task_ids(self.store.due_tasks(START_TIME + 20, 1)) == [task_id(2)]
        assert self.store.due_tasks(START_TIME + 9.9, 9) == []
        assert len(self.store.due_tasks(START_TIME + 1e9, 9)) == 4

    def test_next_due_is_the_earliest_time_of_all(self) -> None:
        assert self.store.next_due_time() is None
        add_tasks(self.store, [task(1)])
        assert self.store.next_due_time() is None
        add_tasks(
            self.store,
            [task(2, transition_time=START_TIME + 9), task(3, transition_time=START_TIME + 5)],
        )
        assert self.store.next_due_time() == START_TIME + 5
        update_tasks(self.store, [task(3)])
        assert self.store.next_due_time() == START_TIME + 9

    def test_to_assimilate_returns_ready_tasks(self) -> None:
        states = {1: Stage.INIT, 2: Stage.READY, 3: Stage.DONE, 4: Stage.READY}
        add_tasks(self.store, [succeeded(n, assimilate_state=s) for n, s in states.items()])
        user, other = succeeded(1).user, UserName("zed")
        add_tasks(self.store, [succeeded(5, assimilate_state=Stage.READY, user=other)])
        assert self.store.users_to_assimilate() == [user, other]
        assert task_ids(self.store.tasks_to_assimilate(user, 9)) == [task_id(2), task_id(4)]
        assert task_ids(self.store.tasks_to_assimilate(user, 1)) == [task_id(2)]
        assert task_ids(self.store.tasks_to_assimilate(user, 9, task_id(2))) == [task_id(4)]
        update_tasks(self.store, [succeeded(2, assimilate_state=Stage.DONE)])
        assert task_ids(self.store.tasks_to_assimilate(user, 9)) == [task_id(4)]

    def test_held_by_returns_tasks_running_on_the_executor(self) -> None:
        e1, e2 = ExecutorName("e1"), ExecutorName("e2")
        both = task(2, replicas=(running("e1", 0), running("e2", 1), running("e1", 2)))
        add_tasks(self.store, [task(1, replicas=(running("e1"),)), both, task(3)])
        assert task_ids(self.store.tasks_held_by(e1)) == [task_id(1), task_id(2)]
        assert task_ids(self.store.tasks_held_by(e2)) == [task_id(2)]
        update_tasks(self.store, [task(2, replicas=(running("e2", 1),)), succeeded(1)])
        assert self.store.tasks_held_by(e1) == []
        assert task_ids(self.store.tasks_held_by(e2)) == [task_id(2)]
        update_tasks(self.store, [task(3, replicas=(running("e1"),))])
        assert task_ids(self.store.tasks_held_by(e1)) == [task_id(3)]

    def test_tasks_that_ran_again_are_counted_and_listed(self) -> None:
        lost = make_finished_replica(0, Outcome.NO_REPLY, executor_lost=True, over_time=START_TIME)
        replacement = make_sent_replica(1, ready_time=START_TIME, sent_time=START_TIME)
        replicas = (lost, replacement)
        first, second = batch_id(1), batch_id(2)
        reruns = [
            task(1, batch=first, replicas=replicas),
            task(2, batch=first, replicas=replicas),
            task(3, batch=second, replicas=replicas),
            task(4, replicas=replicas, user=UserName("bob")),
            task(5, batch=first, replicas=replicas, retried_by=task_id(6)),
        ]
        add_tasks(self.store, [*reruns, task(6, batch=first, replicas=(running("e1"),))])
        ids = task_ids(reruns)

        def find(**filters: Any) -> list[TaskId]:
            page = self.store.search(TaskQuery(ran_again=True, oldest_first=True, **filters))
            return [summary.id for summary in page.items]

        assert self.store.count_held_by(rerun_holder(first)) == 2
        assert self.store.count_held_by(rerun_holder(batch_id(3))) == 0
        assert find() == sorted(ids)
        assert find(batch=first) == ids[:2]
        assert find(batch=first, cursor=ids[0]) == [ids[1]]
        assert find(batch=second, status=(Status.RUNNING,)) == [ids[2]]
        assert find(status=(Status.SUCCESS,)) == []
        assert find(user=UserName("bob")) == [ids[3]]
        assert self.store.search(TaskQuery(ran_again=True, batch=first, limit=1)).total == 2

    def test_the_tasks_of_a_lost_executor_are_listed_before_they_run_again(self) -> None:
        def lose(registration: str) -> tuple[Replica, ...]:
            fields: dict[str, Any] = {"executor": "e1", "registration": registration}
            return (make_finished_replica(0, Outcome.NO_REPLY, executor_lost=True, **fields),)

        tasks = [
            task(1, replicas=lose("last"), batch=batch_id(1)),
            task(2, replicas=lose("last"), user=UserName("bob")),
            task(3, replicas=lose("earlier")),
            task(4, replicas=(running("e1"),)),
        ]
        add_tasks(self.store, tasks)
        ids = task_ids(tasks)
        loss = name_loss(ExecutorName("e1"), RegistrationId("last"))

        def find(**filters: Any) -> list[TaskId]:
            page = self.store.search(TaskQuery(lost_with=loss, **filters))
            return sorted(summary.id for summary in page.items)

        assert find() == sorted(ids[:2])
        assert find(batch=batch_id(1)) == [ids[0]]
        assert find(user=UserName("bob")) == [ids[1]]
        assert find(status=(Status.SUCCESS,)) == find(ran_again=True) == []

    def test_held_by_indexes_dependents_and_tasks_that_must_notify_them(
        self,
    ) -> None:
        after = (Dependency(id=task_id(1)), Dependency(id=task_id(2)))
        step = Step(command="true", limits=DEFAULT_EXECUTE_LIMITS)
        waits = {"spec": Spec(execute=step, after=after), "replicas": ()}
        waiting = [task(n, **waits) for n in (3, 4, 5)]

        add_tasks(
            self.store, [task(1, has_dependents=True), succeeded(2, has_dependents=True), *waiting]
        )
        assert task_ids(self.store.tasks_held_by(NOTIFY_DEPENDENTS_HOLDER)) == [task_id(2)]
        assert task_ids(self.store.tasks_held_by(dependency_holder(task_id(1)))) == [
            task_id(n) for n in (3, 4, 5)
        ]
        assert len(self.store.tasks_held_by(dependency_holder(task_id(1)), 2)) == 2

        notified = task(3, **waits, dependency_outcomes=(DependencyOutcome(id=task_id(1)),))
        update_tasks(self.store, [notified, succeeded(2)])
        assert task_ids(self.store.tasks_held_by(dependency_holder(task_id(1)))) == [
            task_id(4),
            task_id(5),
        ]
        assert task_ids(self.store.tasks_held_by(dependency_holder(task_id(2)))) == [
            task_id(n) for n in (3, 4, 5)
        ]
        assert self.store.tasks_held_by(NOTIFY_DEPENDENTS_HOLDER) == []

    # -- executors -----------------------------------------------------------------------

    def test_executors_are_listed_by_name(self) -> None:
        assert self.store.executors() == []
        for name in ("b", "a"):
            commit(self.store, executors=[executor(name)])
        assert [e.name for e in self.store.executors()] == ["a", "b"]
        assert self.store.executors()[0] == executor("a")

    def test_a_replaced_executor_keeps_a_newer_last_report(self) -> None:
        first = executor()
        commit(self.store, executors=[first])
        self.store.touch({first.name: START_TIME + 50})
        drained = msgspec.structs.replace(first, state=ExecutorState.DRAINING)
        commit(self.store, executors=[drained])
        assert self._only_executor().state is ExecutorState.DRAINING
        assert self._only_executor().last_report == START_TIME + 50

    def test_touch_raises_the_last_report_and_never_lowers_it(self) -> None:
        commit(self.store, executors=[executor()])
        self.store.touch(
            {ExecutorName("e1"): START_TIME + 9, ExecutorName("unknown"): START_TIME + 9}
        )
        assert self._only_executor().last_report == START_TIME + 9
        self.store.touch({ExecutorName("e1"): START_TIME + 3})
        assert self._only_executor().last_report == START_TIME + 9
        self.store.touch({})

    def _only_executor(self) -> Executor:
        executors = self.store.executors()
        assert len(executors) == 1
        return executors[0]

    def test_an_executor_is_forgotten_before_the_same_commit_stores_it_again(self) -> None:
        commit(self.store, executors=[executor(last_report=9.0)], reliability=[make_record()])
        new, record = executor(last_report=1.0), make_record(class_="c")
        commit(self.store, forgotten_executors=[new.name], executors=[new], reliability=[record])
        assert (self.store.executors(), self.store.reliability()) == ([new], [record])

    # -- reliability and credit ----------------------------------------------------------

    def test_records_of_reliability_are_listed_by_name_and_class(self) -> None:
        assert self.store.reliability() == []
        records = [
            make_record("b", "c"),
            make_record("a", "python", confirmed_results=7),
            make_record("a", "c"),
        ]
        commit(self.store, reliability=records)
        assert self.store.reliability() == [records[2], records[1], records[0]]

    def test_every_field_of_a_record_is_read_back(self) -> None:
        average = MovingAverage(count=3, mean=0.1)
        full = make_record(
            "a", "Größe 'x'", turnaround=average, quota=1, lost_at=START_TIME, credit=0.3
        )
        commit(self.store, reliability=[full])
        assert self.store.reliability() == [full]

    def test_a_record_replaces_that_of_the_same_executor_and_class(self) -> None:
        commit(self.store, reliability=[make_record(), make_record("e2")])
        commit(self.store, reliability=[make_record(confirmed_results=1)])
        assert self.store.reliability() == [make_record(confirmed_results=1), make_record("e2")]

    def test_a_forgotten_executor_leaves_no_record(self) -> None:
        commit(self.store, executors=[executor()])
        commit(self.store, reliability=[make_record("e1"), make_record("e10")])
        commit(self.store, forgotten_executors=[ExecutorName("e1")])
        assert self.store.executors() == []
        assert self.store.reliability() == [make_record("e10")]

    def test_credit_adds_up_by_user_and_owner(self) -> None:
        assert self.store.credit() == Credit()
        commit(self.store, credit=Credit(users={"alice": 1.5}, owners={"lab": 0.5, "alice": 2.0}))
        commit(self.store, credit=Credit(users={"bob": 1.0, "alice": 0.5}))
        commit(self.store, credit=Credit())
        owners = {"alice": 2.0, "lab": 0.5}
        assert self.store.credit() == Credit(users={"alice": 2.0, "bob": 1.0}, owners=owners)

    # -- progress and live output --------------------------------------------------------

    def test_running_returns_the_latest_progress_of_each_replica(self) -> None:
        add_tasks(self.store, [task(1)])
        self.store.put_progress(
            [_progress(1, Phase.FETCHING), _progress(1, Phase.COMPILING, number=1)]
        )
        self.store.put_progress([_progress(1, Phase.RUNNING)])
        self.store.put_progress([])
        assert self.store.get_progress(task_id(1)) == {
            0: _progress(1, Phase.RUNNING),
            1: _progress(1, Phase.COMPILING, number=1),
        }
        assert self.store.get_progress(task_id(2)) == {}

    def test_progress_and_output_never_touch_the_task(self) -> None:
        add_tasks(self.store, [task(1)])
        self.store.put_progress([_progress(1)])
        self.store.append_output([_chunk(1, b"hello")])
        self.store.drop_output(task_id(1))
        assert self.store.get([task_id(1)]) == {task_id(1): task(1)}

    def test_output_is_read_from_an_offset(self) -> None:
        self.store.append_output([_chunk(1, b"hello "), _chunk(1, b"world", 6), _chunk(1, b"", 11)])
        assert self._output(0, 100) == b"hello world"
        assert self._output(4, 4) == b"o wo"
        assert self._output(6, 2) == b"wo"
        assert self._output(11, 9) == b""
        assert self._output(99, 9) == b""
        assert self._output(3, 0) == b""

    def _output(self, offset: int, size: int, number: int = 0, stream: str = "stdout") -> bytes:
        return self.store.output(task_id(1), number, stream, offset, size)

    def test_output_is_separate_per_stream_replica_and_task(self) -> None:
        self.store.append_output([_chunk(1, b"out"), _chunk(1, b"err!", stream="stderr")])
        self.store.append_output([_chunk(1, b"other", number=1), _chunk(2, b"task")])
        assert self._output(0, 9) == b"out"
        assert self._output(0, 9, stream="stderr") == b"err!"
        assert self._output(0, 9, number=1) == b"other"
        assert self.store.output_sizes(task_id(1), 0) == {"stdout": 3, "stderr": 4}
        assert self.store.output_sizes(task_id(1), 7) == {}
        assert self._output(0, 9, number=7) == b""

    def test_a_chunk_that_overlaps_adds_only_what_is_new(self) -> None:
        self.store.append_output([_chunk(1, b"hello")])
        self.store.append_output(
            [_chunk(1, b"hello"), _chunk(1, b"XXo wor", 2), _chunk(1, b"Z", 1)]
        )
        assert self._output(0, 99) == b"hello wor"[:5] + b" wor"
        assert self.store.output_sizes(task_id(1), 0) == {"stdout": 9}

    def test_a_chunk_that_would_leave_a_gap_is_refused_silently(self) -> None:
        self.store.append_output([_chunk(1, b"late", 9)])
        assert self.store.output_sizes(task_id(1), 0) == {}
        self.store.append_output([_chunk(1, b"hello"), _chunk(1, b"late", 6)])
        assert self._output(0, 99) == b"hello"

    def test_output_is_any_bytes(self) -> None:
        data = bytes(range(256)) * 300
        self.store.append_output([_chunk(1, data)])
        assert self._output(0, len(data)) == data

    def test_drop_output_forgets_one_replica_or_all(self) -> None:
        self.store.put_progress([_progress(1), _progress(1, number=1), _progress(2)])
        self.store.append_output([_chunk(1, b"a"), _chunk(1, b"b", number=1), _chunk(2, b"c")])
        self.store.drop_output(task_id(1), 0)
        assert set(self.store.get_progress(task_id(1))) == {1}
        assert self._output(0, 9) == b""
        assert self._output(0, 9, number=1) == b"b"
        self.store.drop_output(task_id(1))
        assert self.store.get_progress(task_id(1)) == {}
        assert self._output(0, 9, number=1) == b""
        assert set(self.store.get_progress(task_id(2))) == {0}
        assert self.store.output_sizes(task_id(2), 0) == {"stdout": 1}
        self.store.drop_output(task_id(9))

    # -- users, tokens, blobs ------------------------------------------------------------

    def test_tokens_are_found_by_id_and_hash_and_listed_oldest_first(self) -> None:
        young, old = _token("a", created=2.0), _token("b", created=1.0)
        for token in (young, old):
            self.store.put_token(token, User(name=token.user))
        assert self.store.tokens() == [old, young]
        assert self.store.token_by_id(TokenId("a")) == young
        assert self.store.token_by_hash("hash-b") == old
        assert self.store.token_by_id(TokenId("c")) is None
        assert self.store.token_by_hash("hash-c") is None

    def test_tokens_and_users_are_found_by_name(self) -> None:
        alice, bob, eve = map(UserName, ("alice", "bob", "eve"))
        tokens = [_token("a"), _token("b"), msgspec.structs.replace(_token("c"), user=bob)]
        for token in tokens:
            self.store.put_token(token, User(name=token.user))
        assert sorted(token.id for token in self.store.tokens_of([alice, eve, alice])) == ["a", "b"]
        assert self.store.find_users([bob, eve, bob]) == [User(name=bob)]
        assert (self.store.tokens_of([]), self.store.find_users([])) == ([], [])

    def test_put_token_replaces_an_existing_token(self) -> None:
        self.store.put_token(_token("a"), User(name=UserName("alice")))
        revoked = msgspec.structs.replace(_token("a"), revoked=9.0)
        self.store.put_token(revoked, User(name=UserName("alice")))
        assert self.store.tokens() == [revoked]
        assert self.store.token_by_hash("hash-a") == revoked

    def test_put_token_creates_a_user_but_only_put_user_changes_it(self) -> None:
        alice = User(name=UserName("alice"), created=1.0)
        self.store.put_token(_token("a"), alice)
        self.store.put_user(User(name=UserName("zoe"), weight=0.5))
        self.store.put_user(heavy := msgspec.structs.replace(alice, weight=3.0))
        self.store.put_token(_token("b"), alice)
        assert self.store.users() == [heavy, User(name=UserName("zoe"), weight=0.5)]

    def test_put_if_absent_keeps_the_first_value(self) -> None:
        assert self.store.put_if_absent("a", b"first\x00\xff") == b"first\x00\xff"
        assert self.store.put_if_absent("a", b"second") == b"first\x00\xff"
        assert self.store.put_if_absent("b", b"") == b""
        assert self.store.put_if_absent("b", b"second") == b""

    def test_concurrent_put_if_absent_calls_return_the_same_value(self) -> None:
        values = run_concurrently(
            [partial(self.store.put_if_absent, "a", bytes([n])) for n in range(8)]
        )
        assert len(set(values)) == 1
        assert self.store.put_if_absent("a", b"later") == values[0]

    def test_compare_and_swap_requires_the_expected_value(self) -> None:
        assert self.store.get_value("a") is None
        assert not self.store.compare_and_swap("a", b"first", b"")
        assert self.store.compare_and_swap("a", b"first", None)
        assert not self.store.compare_and_swap("a", b"second", None)
        assert self.store.compare_and_swap("a", b"second\x00\xff", b"first")
        assert self.store.get_value("a") == b"second\x00\xff"

    def test_exactly_one_concurrent_compare_and_swap_wins(self) -> None:
        self.store.put_if_absent("a", b"first")
        won = run_concurrently([partial(self.store.compare_and_swap, "a", b"second", b"first")] * 8)
        assert sorted(won) == [False] * 7 + [True]

    def test_compare_and_swap_to_none_deletes_the_value(self) -> None:
        self.store.put_if_absent("a", b"first")
        assert not self.store.compare_and_swap("a", None, b"other")
        assert self.store.compare_and_swap("a", None, b"first")
        assert self.store.get_value("a") is None
        assert self.store.compare_and_swap("a", None, None)

    def test_a_page_of_a_scan_is_limited_in_bytes(self) -> None:
        for name in "abcde":
            self.store.put_if_absent(f"large/{name}", bytes(1 << 20))
        assert len(self.store.scan_prefix("large/")) == 4
        assert len(self.store.scan_prefix("large/", "large/d")) == 1

    def test_scan_prefix_lists_values_by_name(self) -> None:
        for name in ("b/2", "a", "b/10", "b", "c/1", "b/é", "b/1"):
            self.store.put_if_absent(name, name.encode())
        entries = self.store.scan_prefix("b/")
        assert [entry.name for entry in entries] == ["b/1", "b/10", "b/2", "b/é"]
        assert [entry.value for entry in entries] == [entry.name.encode() for entry in entries]
        assert [entry.name for entry in self.store.scan_prefix("b/", "b/10", 1)] == ["b/2"]
        assert self.store.scan_prefix("b/", "b/é") == []

    # -- dump ----------------------------------------------------------------------------

    def test_dump_has_all_persistent_records_by_kind(self) -> None:
        tasks = [task(1), succeeded(2, labels={"app": "x"})]
        add_tasks(self.store, tasks)
        commit(self.store, added_batches=[batch(1)])
        commit(self.store, executors=[executor("e1", last_report=3.0)])
        self.store.touch({ExecutorName("e1"): 7.0})
        commit(self.store, reliability=[make_record()])
        commit(self.store, credit=Credit(users={UserName("alice"): 2.0}, owners={"lab": 1.0}))
        self.store.put_token(_token("t1"), User(name=UserName("alice"), weight=2.0))
        self.store.put_if_absent("seed", b"\x00\xff")
        self.store.put_progress([_progress(1)])

        assert [Record(kind, document) for kind, document in self.store.dump()] == [
            *(Record(RecordKind.TASK, encode(item)) for item in tasks),
            Record(RecordKind.BATCH, encode(batch(1))),
            Record(RecordKind.EXECUTOR, encode(executor("e1", last_report=7.0))),
            Record(RecordKind.RELIABILITY, encode(make_record())),
            Record(RecordKind.CREDIT, encode(self.store.credit())),
            Record(RecordKind.USER, encode(User(name=UserName("alice"), weight=2.0))),
            Record(RecordKind.TOKEN, encode(_token("t1"))),
            Record(RecordKind.KEY_VALUE, encode(KeyValue(name="seed", value=b"\x00\xff"))),
        ]

    def test_dump_is_a_snapshot_as_of_its_first_record(self) -> None:
        tasks = [task(n) for n in range(1, 451)]
        add_tasks(self.store, tasks)
        records = self.store.dump()
        first = next(records)
        update_tasks(self.store, [succeeded(449)])
        commit(self.store, purged=[task_id(n) for n in range(300, 440)])
        add_tasks(self.store, [task(900)])
        self.store.put_if_absent("late", b"x")
        assert [first, *records] == [
            *(Record(RecordKind.TASK, encode(item)) for item in tasks),
            Record(RecordKind.CREDIT, encode(Credit())),
        ]

    # -- close ---------------------------------------------------------------------------

    def test_close_may_be_called_twice(self) -> None:
        self.store.close()
        self.store.close()


class DurableStoreSuite(StoreSuite):
    """Additional tests for persistent stores. Within a test, ``open_store`` reopens the same store."""

    def reopen(self) -> None:
        """Close the store and open it again."""
        self.store.close()
        self.store = self.open_store(self.clock)

    @pytest.mark.parametrize("oldest_first", [False, True])
    @pytest.mark.parametrize(
        "filters", [{}, {"status": (Status.PENDING,)}, {"labels": {"a": "b"}}, {"user": "alice"}]
    )
    def test_a_search_that_runs_out_of_time_continues_at_its_cursor(
        self, monkeypatch: pytest.MonkeyPatch, filters: dict[str, Any], oldest_first: bool
    ) -> None:
        names = {n: "needle" if n in (3, 4, 12) else "hay" for n in range(1, 14)}
        add_tasks(self.store, [task(n, name=names[n], labels={"a": "b"}) for n in names])
        monkeypatch.setattr(paging, "_find_rows", paging._search_ranges)
        monkeypatch.setattr(paging, "FIRST_RANGE_TASKS", 3)
        monkeypatch.setattr(paging, "RANGE_SEARCH_SECONDS", 0.0)
        query = TaskQuery(search="needle", oldest_first=oldest_first, **filters)
        assert self.store.search(query).total_is_lower_bound
        pages = self._pages(query)
        assert [] in pages[:-1]
        expected = sorted(map(task_id, (3, 4, 12)), reverse=not oldest_first)
        assert [found for page in pages for found in page] == expected

    def test_everything_survives_reopening(self) -> None:
        changed = task(1, replicas=(running(), Replica(number=1)), transition_time=START_TIME + 5)
        add_tasks(
            self.store, [task(1, key="k", labels={"a": "b"}, transition_time=START_TIME), task(2)]
        )
        update_tasks(self.store, [msgspec.structs.replace(changed, key="k", labels={"a": "b"})])
        commit(self.store, executors=[executor()])
        self.store.touch({ExecutorName("e1"): START_TIME + 7})
        commit(self.store, reliability=[make_record(confirmed_results=3)])
        commit(self.store, credit=Credit(users={"alice": 1.5}, owners={"lab": 0.5}))
        self.store.put_token(_token("a"), User(name=UserName("alice")))
        self.store.append_output([_chunk(1, b"hello")])
        self.store.put_progress([_progress(1, Phase.COMPILING)])
        commit(self.store, added_batches=[batch(key="k", closed=START_TIME)])
        members = [task(3, batch=batch_id(1)), succeeded(4, batch=batch_id(1))]
        add_tasks(self.store, members)
        commit(self.store, added_batches=[batch(2, closed=START_TIME)])
        before = self._snapshot()
        self.reopen()
        assert self._snapshot() == before

    def _snapshot(self) -> list[object]:
        store = self.store
        return [
            store.get([task_id(1), task_id(2)]),
            store.search(TaskQuery()),
            store.search(TaskQuery(labels={"a": "b"})),
            store.search(TaskQuery(status=(Status.COMPILING,))),
            store.counts(),
            store.queues(),
            [store.queued_ids(queue, None, 9) for queue in sorted(store.queues())],
            store.read_fence(),
            store.tasks_by_key([(UserName("alice"), "k")]),
            store.batch_by_key(UserName("alice"), "k"),
            store.tasks_held_by(ExecutorName("e1")),
            store.next_due_time(),
            store.executors(),
            store.reliability(),
            store.credit(),
            store.tokens(),
            store.output(task_id(1), 0, "stdout", 0, 99),
            store.get_progress(task_id(1)),
            store.search_batches(BatchQuery()),
            store.due_batches(9),
            store.batch_tasks(batch_id(1)),
            store.search(TaskQuery(batch=batch_id(1))),
        ]

    def test_a_fence_that_another_open_store_replaced_refuses_the_old_token(self) -> None:
        old = self.take_fence("old")
        with closing(self.open_store(self.clock)) as other:
            assert other.replace_fence(Fence(term=old.term + 1, token="new"), old)
        with pytest.raises(Fenced):
            self.store.commit(old.token, Writes(added=[task(1)]))

    def test_values_survive_reopening(self) -> None:
        self.store.put_if_absent("a", b"first")
        self.reopen()
        assert self.store.put_if_absent("a", b"second") == b"first"

    def test_put_if_absent_is_atomic_across_two_open_stores(self) -> None:
        other = self.open_store(self.clock)
        try:
            for name in "abcdef":
                calls = [
                    partial(s.put_if_absent, name, v)
                    for s, v in ((self.store, b"1"), (other, b"2"))
                ]
                first, second = run_concurrently(calls)
                assert first == second
                assert (
                    self.store.put_if_absent(name, b"later")
                    == other.put_if_absent(name, b"later")
                    == first
                )
        finally:
            other.close()

    def test_close_completes_accepted_writes(self) -> None:
        calls = [partial(_try_add, self.store, task(n)) for n in range(1, 30)]
        results = run_concurrently([*calls, partial(_close, self.store)])
        self.store = self.open_store(self.clock)
        persisted = self.store.get([task_id(n) for n in range(1, 30)])
        acknowledged = {task_id(n) for n, ok in enumerate(results[:-1], start=1) if ok}
        assert set(persisted) == acknowledged


def _try_add(store: Store, item: Task) -> bool:
    return not _raises(lambda: add_tasks(store, [item]))


def _close(store: Store) -> bool:
    store.close()
    return True


def _raises(call: Callable[[], object]) -> bool:
    try:
        call()
    except Exception:  # noqa: BLE001  # each store raises its own error type
        return True
    return False


def _progress(task_number: int, phase: Phase = Phase.RUNNING, number: int = 0) -> ReplicaProgress:
    return ReplicaProgress(
        task=task_id(task_number),
        number=number,
        registration=RegistrationId("s1"),
        phase=phase,
        since=1.5,
    )


def _chunk(
    task_number: int, data: bytes, offset: int = 0, number: int = 0, stream: str = "stdout"
) -> Chunk:
    return Chunk(task=task_id(task_number), number=number, stream=stream, offset=offset, data=data)


def _token(id_: str, created: float = 1.0) -> Token:
    return Token(
        id=TokenId(id_),
        user=UserName("alice"),
        role=Role.SUBMITTER,
        hash=f"hash-{id_}",
        created=created,
    )

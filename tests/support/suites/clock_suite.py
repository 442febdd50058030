"""Conformance tests for the clocks and id generators of ``ports.clock``."""

from __future__ import annotations

import threading
from functools import partial

from accord.core.model import ids
from accord.ports.clock import Clock, IdGenerator
from tests.support.concurrency import in_background, run_concurrently


class ClockSuite:
    """Subclass this and implement ``make_clock`` and ``let_pass``."""

    clock: Clock

    def make_clock(self) -> Clock:
        """The clock."""
        raise NotImplementedError(f"{type(self).__name__} must say how a clock is made")

    def let_pass(self, seconds: float) -> None:
        """Make this much time pass. Called after a thread has started to wait for it."""
        raise NotImplementedError(f"{type(self).__name__} must say how time passes")

    def setup_method(self) -> None:
        """Make a clock for each test."""
        self.clock = self.make_clock()

    def test_now_is_in_seconds_since_the_epoch(self) -> None:
        assert 1.6e9 < self.clock.now() < 1e10

    def test_monotonic_never_runs_backwards(self) -> None:
        times = [self.clock.monotonic() for _ in range(1000)]
        assert times == sorted(times)

    def test_sleep_lasts_its_time(self) -> None:
        before = self.clock.monotonic()
        self.clock.sleep(-1)
        join = in_background(partial(self.clock.sleep, 0.05))
        self.let_pass(0.05)
        join()
        assert self.clock.monotonic() - before >= 0.05

    def test_condition_wait_times_out(self) -> None:
        condition = threading.Condition()
        before = self.clock.monotonic()
        join = in_background(partial(self._wait, condition, 0.05))
        self.let_pass(0.05)
        assert join() is False
        assert self.clock.monotonic() - before >= 0.05

    def _wait(self, condition: threading.Condition, timeout: float | None) -> bool:
        with condition:
            return self.clock.wait(condition, timeout)

    def test_condition_wait_returns_when_notified(self) -> None:
        for timeout in (3600.0, None):
            condition = threading.Condition()
            entered = threading.Event()
            join = in_background(partial(self._wait_entered, condition, timeout, entered))
            entered.wait()
            with condition:  # taken only once the waiter has let go of it
                condition.notify()
            assert join() is True

    def _wait_entered(
        self, condition: threading.Condition, timeout: float | None, entered: threading.Event
    ) -> bool:
        with condition:
            entered.set()
            return self.clock.wait(condition, timeout)

    def test_a_condition_is_held_again_after_the_wait(self) -> None:
        condition = threading.Condition()
        with condition:
            self.clock.wait(condition, 0)
            assert not in_background(lambda: condition.acquire(blocking=False))()

    def test_zero_timeout_returns_immediately(self) -> None:
        assert self._wait(threading.Condition(), 0) is False
        assert self.clock.wait_event(threading.Event(), 0) is False

    def test_event_wait_returns_whether_the_event_is_set(self) -> None:
        event = threading.Event()
        join = in_background(partial(self.clock.wait_event, event, 0.05))
        self.let_pass(0.05)
        assert join() is False
        event.set()
        assert self.clock.wait_event(event, 0) is True
        assert self.clock.wait_event(event, 3600) is True

    def test_waiting_for_an_event_ends_when_it_is_set(self) -> None:
        for timeout in (3600.0, None):
            event = threading.Event()
            joins = [
                in_background(partial(self.clock.wait_event, event, timeout)) for _ in range(3)
            ]
            event.set()
            assert [join() for join in joins] == [True] * 3


class IdsSuite:
    """Subclass this and implement ``make_ids``."""

    ids: IdGenerator

    def make_ids(self) -> IdGenerator:
        """Return the id generator under test."""
        raise NotImplementedError(f"{type(self).__name__} must say how ids are generated")

    def setup_method(self) -> None:
        """Make one for each test."""
        self.ids = self.make_ids()

    def test_task_ids_are_ulids_of_their_time(self) -> None:
        early, late = self.ids.new_task_id(1_700_000_000.0), self.ids.new_task_id(1_700_000_000.001)
        assert ids.parse_task_id(early) == early
        assert early[:10] == "01HF7YAT00"  # by the definition of ULIDs
        assert late[:10] == "01HF7YAT01"

    def test_task_ids_rise_strictly_within_a_millisecond(self) -> None:
        task_ids = [self.ids.new_task_id(1_700_000_000.0) for _ in range(1000)]
        assert task_ids == sorted(set(task_ids))

    def test_task_ids_increase_when_time_runs_backwards(self) -> None:
        task_ids = [self.ids.new_task_id(1_700_000_000.0 - n) for n in range(100)]
        assert task_ids == sorted(set(task_ids))

    def test_task_ids_of_many_threads_are_distinct(self) -> None:
        task_ids = run_concurrently([self._generate_hundred_ids] * 8)
        assert len({id_ for thread_ids in task_ids for id_ in thread_ids}) == 800
        assert all(thread_ids == sorted(thread_ids) for thread_ids in task_ids)

    def _generate_hundred_ids(self) -> list[str]:
        return [self.ids.new_task_id(1_700_000_000.0) for _ in range(100)]

    def test_random_strings_and_tokens_are_unique(self) -> None:
        assert len({self.ids.random_string() for _ in range(100)}) == 100
        tokens = [self.ids.new_token() for _ in range(100)]
        assert len({id_ for id_, _ in tokens}) == len({secret for _, secret in tokens}) == 100

    def test_a_secret_is_long_enough_and_fit_for_a_header(self) -> None:
        _, secret = self.ids.new_token()
        assert len(secret) >= 27  # 160 bits in base 64
        assert set(secret) <= set(
            "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~+/="
        )

    def test_jitter_lies_between_0_and_1(self) -> None:
        assert all(0 <= self.ids.jitter() < 1 for _ in range(1000))

"""A hung report triggers a reconnect, then process exit. An outage triggers neither."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from accord.config import ExecutorSettings, Settings
from accord.core.model.errors import Unavailable
from accord.executor.report_loop import Watchdog
from accord.executor.service import ExecutorService
from accord.ports.reports import Report, ReportResponse
from tests.support.clock import FakeClock, FakeIds
from tests.support.scripted_sandbox import ScriptedSandboxProvider
from tests.support.thread_workers import ThreadLauncher

LEASE_SECONDS = 7.25  # an unusual value that no other timer uses
TIMEOUT_SECONDS = 30.0


class World:
    def __init__(self) -> None:
        self.clock = FakeClock()
        self.rebuilt = 0
        self.gave_up: list[str] = []
        self.watchdog = Watchdog(self.clock, LEASE_SECONDS, self._rebuild, self.gave_up.append)

    def _rebuild(self) -> None:
        self.rebuilt += 1

    def after(self, leases: float) -> tuple[int, bool]:
        """Advance the clock. Return the number of reconnects and whether the watchdog gave up."""
        self.clock.advance(leases * LEASE_SECONDS)
        self.watchdog.check()
        return self.rebuilt, bool(self.gave_up)

    def fails(self, leases: float) -> tuple[int, bool]:
        """Simulate a call that fails after that many leases."""
        try:
            with self.watchdog.watch(0.0):
                state = self.after(leases)
                self._broken()
        except Unavailable:
            return state
        raise AssertionError

    def _broken(self) -> None:
        raise Unavailable


@pytest.fixture
def world() -> World:
    return World()


def test_hung_call_reconnects_once_then_ends_the_process(world):
    with world.watchdog.watch(0.0):
        assert world.after(2.9) == (0, False)
        assert world.after(0.2) == (1, False)
        assert world.after(2.8) == (1, False)
        assert world.after(0.2) == (1, True)


def test_long_poll_counts_as_hung_only_after_its_wait(world):
    with world.watchdog.watch(LEASE_SECONDS):
        assert world.after(3.9) == (0, False)
        assert world.after(0.2) == (1, False)


def test_call_that_hangs_again_after_a_reconnect_continues_the_hang(world):
    assert world.fails(3) == (1, False)
    with world.watchdog.watch(0.0):
        assert world.after(2.9) == (1, False)
        assert world.after(0.2) == (1, True)


@pytest.mark.parametrize("responds", [True, False])
def test_response_or_refusal_after_a_reconnect_ends_the_hang(world, responds):
    assert world.fails(3) == (1, False)
    if responds:
        with world.watchdog.watch(0.0):
            pass
    else:
        assert world.fails(0) == (1, False)
    with world.watchdog.watch(0.0):
        assert world.after(2.9) == (1, False)
        assert world.after(0.2) == (2, False)


def test_an_outage_however_long_is_no_hang(world):
    for _ in range(100):
        assert world.fails(1) == (0, False)
        assert world.after(1) == (0, False)


def test_hung_report_is_detected_while_later_ones_succeed(world):
    with world.watchdog.watch(0.0):
        for _ in range(6):
            with world.watchdog.watch(0.0):
                world.after(1)
    assert (world.rebuilt, bool(world.gave_up)) == (1, True)


class UnresponsiveJudicator:
    """Never responds. ``rebuild`` breaks the pending calls, as a reconnect does."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._connections = 0
        self.calls = 0

    def report(self, report: Report) -> ReportResponse:
        with self._changed:
            self.calls += 1
            self._changed.notify_all()
            own = self._connections
            self._changed.wait_for(lambda: self._connections > own, TIMEOUT_SECONDS)
        raise Unavailable

    def rebuild(self) -> None:
        with self._changed:
            self._connections += 1
            self._changed.notify_all()

    def wait_for_calls(self, number: int) -> None:
        with self._changed:
            assert self._changed.wait_for(lambda: self.calls >= number, TIMEOUT_SECONDS)


def test_executor_gives_up_after_six_leases_without_a_response(tmp_path: Path):
    clock, silent = FakeClock(), UnresponsiveJudicator()
    provider = ScriptedSandboxProvider({})
    executor = ExecutorService(
        Settings(executor=ExecutorSettings(name="e1", slots=1, lease=LEASE_SECONDS, benchmark=1.0)),
        tmp_path,
        judicator=silent,  # type: ignore[arg-type]  # the part that an executor uses
        sandbox=provider,
        workers=ThreadLauncher(provider, clock, FakeIds()),
        clock=clock,
        ids=FakeIds(),
        presets={},
        reconnect=silent.rebuild,
    )

    executor.start()
    silent.wait_for_calls(1)

    for lease in range(1, 7):
        assert executor.failure is None
        clock.wait_for_wait(LEASE_SECONDS)
        clock.advance(LEASE_SECONDS)
        if lease == 3:
            clock.wait_for_wait(0.075)  # the report was broken, and is repeated after that pause
        if lease == 4:
            silent.wait_for_calls(2)

    assert executor.wait()
    assert executor.hung
    assert executor.failure is not None
    executor.stop()

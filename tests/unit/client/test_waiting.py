"""When the reason for a wait is reported."""

from __future__ import annotations

from accord.client.waiting import Stall, StallReporter

QUEUED = Stall("task")


def observe(*checks: tuple[Stall | None, float, str]) -> list[str]:
    """Return the reports after checks, each with its finding, the seconds since the last, and the reason."""
    reports: list[str] = []
    reporter = StallReporter(reports.append)
    for stall, seconds, reason in checks:
        reporter.observe(stall, seconds, {stall.id: reason}.__getitem__ if stall else str)
    return reports


def test_a_short_wait_is_not_reported():
    assert observe((QUEUED, 9, "busy"), (None, 60, "")) == []


def test_short_waits_of_different_tasks_do_not_add_up():
    assert observe(*((Stall(name), 5, "busy") for name in "abcd")) == []


def test_a_slow_fetch_is_reported_sooner():
    assert observe((Stall("task", is_fetching=True), 3, "fetching")) == ["fetching"]


def test_a_reason_is_reported_once_although_its_numbers_change():
    assert observe((QUEUED, 10, "1,200 ahead"), (QUEUED, 60, "7 ahead")) == ["1,200 ahead"]


def test_a_new_reason_is_reported_but_not_at_once():
    checks = (QUEUED, 10, "busy"), (QUEUED, 5, "lost"), (QUEUED, 15, "draining")
    assert observe(*checks) == ["busy", "draining"]


def test_a_wait_after_progress_is_reported_again():
    assert observe((QUEUED, 10, "lost"), (None, 60, ""), (QUEUED, 10, "lost")) == ["lost", "lost"]

"""A sleeping program is sampled rarely, unless it could exceed a limit in the meantime."""

from __future__ import annotations

from typing import Any

import pytest

from accord.config import SandboxSettings
from accord.core.model.limits import MIB
from accord.sandbox.command.limits import LimitEnforcer
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.support.suites.sandbox_suite import execute, open_sandbox
from tests.support.uids import FIRST_UID

ROOMY_LIMITS: dict[str, Any] = {"memory": 1024 * MIB, "disk": 1024 * MIB, "cpu": 30.0, "wall": 30.0}
ORDINARY_SECONDS = 0.03
"""Just above the interval for a busy program."""
MAX_SAMPLES = 20


@pytest.fixture(scope="module")
def provider():
    provider = LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID)
    provider.isolation()  # its self-test must not be recorded
    yield provider
    provider.close()


def longest_interval(provider, monkeypatch, **limits) -> float:
    """Return the longest planned time between two samples of a sleeping program."""
    intervals, sample_usage = [0.0], LimitEnforcer._sample_usage

    def record(run: LimitEnforcer, now: float) -> None:
        sample_usage(run, now)
        intervals.append(run.schedule.next_at - now)
        if len(intervals) > MAX_SAMPLES or intervals[-1] > ORDINARY_SECONDS:
            run.program.kill()

    monkeypatch.setattr(LimitEnforcer, "_sample_usage", record)
    with open_sandbox(provider) as sandbox:
        execute(sandbox, "sleep", "30", cpus=1, **ROOMY_LIMITS | limits)
    return max(intervals)


def test_a_sleeping_program_is_sampled_rarely_if_a_cgroup_bounds_it(provider, monkeypatch):
    has_cgroup = "+cg" in provider.isolation().level
    assert (longest_interval(provider, monkeypatch) > ORDINARY_SECONDS) is has_cgroup


@pytest.mark.parametrize("limit", [{"memory": 32 * MIB}, {"disk": 16 * MIB}, {"wall": 0.3}])
def test_a_sleeping_program_near_a_limit_is_sampled_often(provider, monkeypatch, limit):
    assert longest_interval(provider, monkeypatch, **limit) < ORDINARY_SECONDS

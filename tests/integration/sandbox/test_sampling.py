"""How often a program's usage is sampled, and what a late sample may decide."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Any

import pytest

from accord.config import SandboxSettings
from accord.core.model.limits import MIB
from accord.ports.sandbox import Sandbox
from accord.sandbox.accounting.disk import DiskMeter, DiskUsage
from accord.sandbox.command.limits import LimitEnforcer
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.support.suites.sandbox_suite import bash, execute, open_sandbox, python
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


_FILL_MAPPING = """
import mmap, time
size = 64 << 20
with open("large", "w+b") as file:
    file.truncate(size if {maps_file} else 0)
    mapping = mmap.mmap(file.fileno() if {maps_file} else -1, size)
time.sleep(0.1)
for offset in range(0, size, mmap.PAGESIZE):
    mapping[offset] = 1
time.sleep(0.3)
"""


@pytest.mark.parametrize("cgroup", ["auto", "poll"])
@pytest.mark.parametrize(("maps_file", "limit"), [(True, None), (False, "memory")])
def test_an_outdated_size_of_the_files_decides_no_memory_verdict(
    monkeypatch, cgroup, maps_file, limit
):
    """A busy machine can delay the sampler between its measurements of the files and of the memory."""
    settings = SandboxSettings(cgroup=cgroup)
    measure = DiskMeter.measure

    def measure_late(meter: DiskMeter, roots: Sequence[int], *, fresh: bool) -> Sequence[DiskUsage]:
        return measure(meter, roots, fresh=True) if fresh else [DiskUsage(0, 0)] * 3

    with (
        closing(LinuxSandboxProvider(settings, SystemClock(), FIRST_UID)) as provider,
        open_sandbox(provider, disk=128 * MIB) as sandbox,
    ):
        monkeypatch.setattr(DiskMeter, "measure", measure_late)
        program = _FILL_MAPPING.format(maps_file=maps_file)
        result = python(sandbox, program, memory=40 * MIB, disk=128 * MIB, file=128 * MIB).ran

    assert result.limit == limit, result


@pytest.fixture
def landlock_on_tmpfs() -> Iterator[Sandbox]:
    settings = SandboxSettings(backend="landlock", scratch="/dev/shm")
    with (
        closing(LinuxSandboxProvider(settings, SystemClock(), FIRST_UID)) as provider,
        open_sandbox(provider, disk=64 * MIB) as sandbox,
    ):
        yield sandbox


_REFUSE_TO_PAUSE = """
import mmap, os, time
os.mkfifo("fifo")
if os.fork() == 0:  # waits in the kernel for a child that never gets to exec
    os.posix_spawn("/bin/true", ["true"], {}, file_actions=[(os.POSIX_SPAWN_OPEN, 3, "fifo", 0, 0)])
time.sleep(0.3)
mapping = mmap.mmap(-1, 64 << 20, mmap.MAP_SHARED | mmap.MAP_POPULATE)
time.sleep(5)
"""


@pytest.mark.requires("landlock")
def test_a_program_that_cannot_be_paused_still_exceeds_its_memory(landlock_on_tmpfs):
    limits = {**ROOMY_LIMITS, "memory": 40 * MIB, "disk": 64 * MIB}

    result = python(landlock_on_tmpfs, _REFUSE_TO_PAUSE, **limits).ran

    assert result.limit == "memory", result


@pytest.mark.requires("landlock")
def test_files_that_come_and_go_on_a_tmpfs_do_not_count_as_memory(landlock_on_tmpfs):
    """Under Landlock the files are found by name, and one that is being deleted has none."""
    script = "for n in $(seq 20); do head -c 40000000 /dev/zero > a; rm a; done"
    limits = {**ROOMY_LIMITS, "memory": 8 * MIB, "disk": 64 * MIB, "file": 64 * MIB}

    result = bash(landlock_on_tmpfs, script, **limits).ran

    assert (result.limit, result.exit_code) == (None, 0), result

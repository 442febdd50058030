"""CPU affinity of sandboxed programs."""

import os
import subprocess

import pytest

from accord.sandbox.accounting.procfs import CpuAllocator


@pytest.fixture
def init():
    process = subprocess.Popen(["sleep", "60"])
    yield process.pid
    process.kill()
    process.wait()


@pytest.mark.requires("two CPUs")
def test_program_gets_the_least_busy_cpu(init):
    allocator = CpuAllocator()
    first = allocator.acquire(init, 1)
    second = allocator.acquire(init, 1, first)
    assert os.sched_getaffinity(init) == set(second) != set(first)
    allocator.release([*first, *second])
    assert allocator.acquire(init, 1, second) == second
    allocator.acquire(init, 0)
    assert os.sched_getaffinity(init) == os.sched_getaffinity(0)


def test_pinning_an_exited_process_does_not_raise():
    process = subprocess.Popen(["true"])
    process.wait()
    assert CpuAllocator().acquire(process.pid, 1)

"""CPU affinity of sandboxed programs."""

import os
import subprocess
import threading
from contextlib import closing

import pytest

from accord.config import SandboxSettings
from accord.ports.sandbox import Command
from accord.sandbox.accounting.procfs import CpuAllocator
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.support.suites.sandbox_suite import DISK_BYTES, LIMITS
from tests.support.uids import FIRST_UID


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


@pytest.mark.requires("namespaces")
@pytest.mark.parametrize(("shares_cpus", "load"), [(False, 1), (True, 0)])
def test_a_command_that_shares_its_cpu_leaves_it_free(shares_cpus, load):
    with (
        closing(LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID)) as provider,
        closing(provider.open(0, DISK_BYTES)) as sandbox,
    ):
        loads = []

        def note_load(_output):
            loads.append(sum(provider._cpu_allocator._commands[:]))

        command = Command(
            argv=("echo",), env={}, limits=LIMITS, processors=1, shares_cpus=shares_cpus
        )
        sandbox.run(command, note_load, note_load, threading.Event())
    assert set(loads) == {load}


def test_pinning_an_exited_process_does_not_raise():
    process = subprocess.Popen(["true"])
    process.wait()
    assert CpuAllocator().acquire(process.pid, 1)

"""Which processors programs run on."""

import os
import subprocess

import pytest

from accord.sandbox.accounting.procfs import Processors


@pytest.fixture
def init():
    process = subprocess.Popen(["sleep", "60"])
    yield process.pid
    process.kill()
    process.wait()


@pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="this machine has one processor")
def test_a_program_gets_the_processor_that_is_least_busy(init):
    processors = Processors()
    first = processors.lend(init, 1)
    second = processors.lend(init, 1, first)
    assert os.sched_getaffinity(init) == set(second) != set(first)
    processors.give_back([*first, *second])
    assert processors.lend(init, 1, second) == second
    processors.lend(init, 0)
    assert os.sched_getaffinity(init) == os.sched_getaffinity(0)


def test_a_process_that_is_gone_is_left_to_who_talks_to_it():
    process = subprocess.Popen(["true"])
    process.wait()
    assert Processors().lend(process.pid, 1)

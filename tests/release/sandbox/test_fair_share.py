"""A task with many processes gets no more CPU time than its neighbor."""

from __future__ import annotations

import threading

import pytest

from tests.integration.sandbox.test_backends import make_provider
from tests.support.suites.sandbox_suite import DISK_BYTES, execute

SPINNING = """
import os
for _ in range(15):
    if os.fork() == 0:
        os.setsid()
        break
while True: pass
"""


@pytest.mark.parametrize("cgroup", ["auto", "poll"])
def test_task_with_many_processes_does_not_starve_its_neighbor(cgroup):
    """Compares CPU time, since both share whatever the machine has left. A starved task gets less than a
    tenth.
    """
    provider = make_provider(cgroup=cgroup)
    try:
        provider.isolation()
        assert _cpu_time_ratio(provider, "while True: pass", SPINNING) > 0.12
    finally:
        provider.close()


def _cpu_time_ratio(provider, *programs):
    """Run both programs at once. Return the first one's CPU time divided by the second's."""
    used = {}

    def spin(slot, program):
        sandbox = provider.open(slot, DISK_BYTES)
        used[slot] = execute(sandbox, "python3", "-c", program, wall=8.0, cpu=100.0).ran.cpu_time
        sandbox.close()

    tasks = [threading.Thread(target=spin, args=task) for task in enumerate(programs)]
    for task in tasks:
        task.start()
    for task in tasks:
        task.join()
    return used[0] / used[1]

"""A task with many processes gets no more processor time than its neighbour."""

from __future__ import annotations

import threading

import pytest

from tests.integration.sandbox.test_backends import make
from tests.support.suites.sandbox_suite import DISK, execute

SPINNING = """
import os
for _ in range(15):
    if os.fork() == 0:
        os.setsid()
        break
while True: pass
"""


@pytest.mark.parametrize("cgroup", ["auto", "poll"])
def test_a_task_of_many_processes_does_not_starve_its_neighbour(cgroup):
    """By processor time, of which each gets what the rest of the machine leaves the two. A starved one
    gets less than a tenth.
    """
    made = make(cgroup=cgroup)
    try:
        made.isolation()
        assert _share_of_the_first(made, "while True: pass", SPINNING) > 0.12
    finally:
        made.close()


def _share_of_the_first(made, *programs):
    """Its processor time by that of the second, both at once."""
    used = {}

    def spin(slot, program):
        box = made.open(slot, DISK)
        used[slot] = execute(box, "python3", "-c", program, wall=8.0, cpu=100.0).ran.cpu_time
        box.close()

    tasks = [threading.Thread(target=spin, args=task) for task in enumerate(programs)]
    for task in tasks:
        task.start()
    for task in tasks:
        task.join()
    return used[0] / used[1]

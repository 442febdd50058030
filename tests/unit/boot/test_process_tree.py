"""Waiting for the processes of a node."""

from __future__ import annotations

import psutil

from accord.boot.process_tree import wait_for_processes
from tests.support.clock import FakeClock


def test_all_processes_share_one_timeout():
    """In a container whose pid 1 reaps nothing, every killed process remains as a zombie."""
    clock = FakeClock()

    class Zombie(psutil.Process):
        def wait(self, timeout=None):
            clock.advance(timeout)
            raise psutil.TimeoutExpired(timeout)

    zombies = [Zombie(), Zombie(), Zombie()]

    assert wait_for_processes(zombies, 10.0, clock) == zombies
    assert clock.monotonic() == 10.0

"""Reading the timeout for which a real thread is blocked."""

from __future__ import annotations

import subprocess
import sys

import pytest

from accord.sandbox.accounting import threads
from tests.support.waiting import poll_until

WAITS = {
    "sleep": ("time.sleep(900.5)", True),
    "usleep": ("import ctypes; ctypes.CDLL(None).usleep(900_500_000)", True),
    "select": ("select.select([], [], [], 900.5)", False),
    "poll": ("select.poll().poll(900_500)", False),
    "epoll": ("select.epoll().poll(900.5)", False),
    "futex": ("lock = _thread.allocate_lock(); lock.acquire(); lock.acquire(timeout=900.5)", False),
}


def read_timeout(pid):
    thread = threads.read_thread(pid, pid)
    return thread and threads.read_timeout(thread)


@pytest.mark.parametrize("name", WAITS)
def test_the_timeout_of_a_blocked_thread_is_read(name):
    code, is_sleep = WAITS[name]
    started_at = threads.read_clock()
    with subprocess.Popen(
        [sys.executable, "-Sc", f"import _thread, select, time; {code}"]
    ) as child:
        try:
            timeout = poll_until(lambda: read_timeout(child.pid))
        finally:
            child.kill()
    assert timeout.is_sleep == is_sleep
    if timeout.is_absolute:
        assert started_at - 1 <= timeout.seconds - 900.5 <= threads.read_clock() + 1
    else:
        assert timeout.seconds == pytest.approx(900.5, abs=0.002)

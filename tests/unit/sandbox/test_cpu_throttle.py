"""The limit on the CPU time of the threads that work for one user."""

import threading
from concurrent.futures import ThreadPoolExecutor

from accord.sandbox.cpu_throttle import CpuThrottle
from tests.support.clock import FakeClock


def test_threads_share_one_limit(monkeypatch):
    clock = FakeClock()
    pauses = []
    monkeypatch.setattr(clock, "wait_event", lambda _stop, seconds: pauses.append(seconds))
    monkeypatch.setattr("time.thread_time", lambda: 0.25)
    throttle = CpuThrottle(clock)

    def work_in_new_thread():
        with ThreadPoolExecutor(1) as pool:
            pool.submit(throttle.pause, threading.Event()).result()

    for _ in range(3):
        work_in_new_thread()
    assert pauses == [1.0, 2.0]
    clock.advance(100)  # idle time is saved up for only a second
    for _ in range(2):
        work_in_new_thread()
    assert pauses == [1.0, 2.0, 1.0]

"""A process counts as exited even if a thread has reused its pid."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

from accord.boot import pidfile
from accord.boot.process_tree import wait_for_processes
from accord.system.syscalls import has_pidfds


@pytest.fixture
def thread_id() -> Iterator[int]:
    with ThreadPoolExecutor(1) as pool:
        yield pool.submit(threading.get_native_id).result()


def test_a_recorded_process_is_neither_signalled_nor_awaited(thread_id):
    exited = pidfile.ProcessIdentity(pid=thread_id, start=0, boot="earlier")

    assert not pidfile.send_signal(exited, signal.SIGCONT)
    assert pidfile.wait_for_exit(exited, 0)


def test_only_a_running_process_is_a_survivor(thread_id):
    if not (hasattr(os, "pidfd_open") and has_pidfds()):
        pytest.skip("Without pidfds, psutil cannot tell a running thread from a process.")
    running = psutil.Process()

    assert wait_for_processes([psutil.Process(thread_id), running], 0.01) == [running]

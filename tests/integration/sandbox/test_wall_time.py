"""Waiting for a CPU that other programs use does not count against the wall limit."""

from __future__ import annotations

import os
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import msgspec
import pytest

from accord.config import SandboxSettings
from accord.core.model.errors import Starved
from accord.ports.sandbox import Command
from accord.sandbox.accounting import wall_time
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system import syscalls
from accord.system.clock import SystemClock
from tests.support.suites.sandbox_suite import DISK_BYTES, LIMITS, PATH, execute, open_sandbox
from tests.support.uids import FIRST_UID

pytestmark = pytest.mark.timeout(300)

BUSY_PROCESSES = 5
WALL_SECONDS = 0.5
"""Each program needs about a third of this, and would take twice this beside the busy processes."""
SPIN = """import os, threading, time
def spin(seconds):
    end = time.thread_time() + seconds
    while time.thread_time() < end: pass
"""
PROGRAMS = {
    "one thread": "spin(0.15)",
    "threads": "[threading.Thread(target=spin, args=(0.05,)).start() for _ in range(3)]",
    "processes": "for _ in range(5):\n if not os.fork(): spin(0.03); os._exit(0)\n os.wait()",
}


@pytest.fixture(scope="module", params=["auto", "poll"])
def provider(request):
    """A provider whose sandboxes all run on one CPU."""
    allowed = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(allowed)})
    try:
        provider = LinuxSandboxProvider(
            SandboxSettings(cgroup=request.param), SystemClock(), FIRST_UID
        )
    finally:
        os.sched_setaffinity(0, allowed)
    provider.isolation()
    yield provider
    provider.close()


@pytest.fixture(autouse=True)
def _busy_cpu(provider):
    # A session each, because the scheduler may give a whole session the share of one process.
    argv = ["sh", "-c", "while kill -0 $PPID; do :; done"]
    processes = [subprocess.Popen(argv, start_new_session=True) for _ in range(BUSY_PROCESSES)]
    for process in processes:
        os.sched_setaffinity(process.pid, {min(os.sched_getaffinity(0))})
    yield
    for process in processes:
        process.kill()
        process.wait()


def run_python(provider, code):
    with open_sandbox(provider) as sandbox:
        return execute(sandbox, "python3", "-c", SPIN + code, wall=WALL_SECONDS).ran


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_program_is_not_charged_for_waiting(provider, name):
    result = run_python(provider, PROGRAMS[name])
    assert (result.exit_code, result.limit) == (0, None), result
    assert result.wall_time > 0.14


def test_a_program_is_charged_for_sleeping(provider):
    assert run_python(provider, "time.sleep(5)").limit == "wall"


@pytest.mark.parametrize("sleep", ["time.sleep(0.9)", "ctypes.CDLL(None).usleep(900_000)"])
def test_a_waiting_thread_does_not_hide_the_sleep_of_the_main_thread(provider, sleep):
    spinner = "import ctypes; threading.Thread(target=spin, args=(9,), daemon=True).start()"
    with suppress(Starved):  # on a very busy machine, the run gets no verdict and is repeated
        assert run_python(provider, f"{spinner}\n{sleep}").limit == "wall"


def test_a_sleep_that_another_thread_ends_is_not_charged_in_full(provider):
    worker = "threading.Thread(target=lambda: (spin(0.15), os._exit(0))).start()"
    assert run_python(provider, f"{worker}\ntime.sleep(200)").limit is None


def test_a_program_is_not_charged_while_its_interactor_waits(provider):
    (question_read, question_write), (reply_read, reply_write) = os.pipe(), os.pipe()

    def run(slot, code, pipes, wall):
        limits = msgspec.structs.replace(LIMITS, wall=wall)
        argv = ("python3", "-uc", SPIN + code)
        command = Command(
            argv=argv, env={"PATH": PATH}, limits=limits, pipes=pipes, on_start=started.set
        )
        sandbox = provider.open(slot, DISK_BYTES)
        try:
            return sandbox.run(command, print, print, threading.Event())
        finally:
            sandbox.close()

    started = threading.Event()
    interactor = "for _ in range(15): input(); spin(0.01); print()"
    with ThreadPoolExecutor(1) as pool:
        pool.submit(run, 1, interactor, (question_read, reply_write), 5.0)
        started.wait()
        program = "for _ in range(15): print(); input()"
        result = run(0, program, (reply_read, question_write), WALL_SECONDS)
    for fd in (question_read, question_write, reply_read, reply_write):
        os.close(fd)
    assert (result.exit_code, result.limit) == (0, None), result


def test_a_starved_program_gets_no_verdict(provider, monkeypatch):
    monkeypatch.setattr(wall_time, "STARVATION_WINDOW_SECONDS", 0.3)
    monkeypatch.setattr(wall_time, "MIN_PROGRESS", 0.6)
    with pytest.raises(Starved):
        run_python(provider, "spin(5)")


def test_an_older_child_of_the_init_is_not_taken_for_the_program(monkeypatch):
    monkeypatch.setattr(wall_time, "_MIN_INTERVAL_SECONDS", 0.0)
    meter = wall_time.WallMeter(os.getpid(), [0], limit=0.0)
    assert meter.sample_if_due(0.0) is None, "a busy process was taken for it"
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as program:
        pidfd = syscalls.pidfd_open(program.pid)
        meter.note_started(pidfd)
        assert meter.sample_if_due(0.0) is not None
    os.close(pidfd)

"""Counting the files of a sandbox whose programs have the executor's uid."""

from __future__ import annotations

import os
import signal
import stat
import subprocess

import psutil
import pytest

from accord.core.model.limits import MIB
from accord.sandbox.accounting.disk import WalkingDiskMeter
from tests.support.waiting import poll_until

UID = os.geteuid() or 65534
"""Root can read every directory, so the test acts as another user."""


@pytest.fixture
def program():
    """A process below a shell, which stands for the sandbox's init."""
    with subprocess.Popen(
        ["sh", "-c", "cat; true"], stdin=subprocess.PIPE, user=UID, cwd="/"
    ) as init:
        (child,) = poll_until(psutil.Process(init.pid).children)
        yield child
        child.kill()


@pytest.fixture
def work(tmp_path):
    """A descriptor of a work directory with a file in an unreadable subdirectory."""
    os.chown(tmp_path, UID, -1)
    root = os.open(tmp_path, os.O_RDONLY)
    before = os.geteuid()
    (tmp_path / "locked").mkdir()
    (tmp_path / "locked" / "file").write_bytes(b"x" * 100_000)
    os.chown(tmp_path / "locked", UID, -1)
    (tmp_path / "locked").chmod(0)
    os.seteuid(UID)
    yield root
    os.seteuid(before)
    (tmp_path / "locked").chmod(0o700)
    os.close(root)


def measure_usage(program, work):
    meter = WalkingDiskMeter(program.ppid(), MIB, in_memory=False)
    usage, _, _ = meter.measure([work] * 3, fresh=True)
    return usage


def test_program_is_paused_while_its_directory_mode_is_changed(program, work, monkeypatch):
    states = []

    def record(change):
        def call(*args, **kwargs):
            states.append(program.status())
            change(*args, **kwargs)

        return call

    monkeypatch.setattr(os, "chmod", record(os.chmod))
    monkeypatch.setattr(os, "fchmod", record(os.fchmod))
    usage = measure_usage(program, work)
    monkeypatch.undo()
    assert (usage.file_count, usage.used_bytes >= 100_000) == (2, True)
    assert set(states) == {psutil.STATUS_STOPPED}
    assert stat.S_IMODE(os.stat("locked", dir_fd=work).st_mode) == 0
    assert program.status() != psutil.STATUS_STOPPED


def test_a_program_that_was_stopped_stays_stopped(program, work):
    program.send_signal(signal.SIGSTOP)
    poll_until(lambda: program.status() == psutil.STATUS_STOPPED)
    assert measure_usage(program, work).file_count == 2
    assert program.status() == psutil.STATUS_STOPPED

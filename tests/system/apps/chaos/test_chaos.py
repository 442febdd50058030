"""``accord chaos`` as its users run it: what it says at the end, and that it leaves nothing behind."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psutil
import pytest

from accord.boot.child_server import ETCD, MONGOD, find_program
from accord.core.model.errors import Unavailable
from tests.support.absent import absent
from tests.support.platforms import clean_env
from tests.support.waiting import until
from tests.system.scenes import scene

pytestmark = pytest.mark.timeout(300)
SMALL = ("--judicators", "1", "--executors", "1", "--seed", "3")
START = 120.0
"""Seconds for a cluster to come up on a machine that does much else."""


@pytest.fixture(scope="module", autouse=True)
def programs() -> None:
    """Without the servers there is no cluster."""
    try:
        find_program(ETCD)
        find_program(MONGOD)
    except Unavailable as error:
        absent(error.message)


@contextmanager
def chaos(where: Path, first_uid: int, *options: str) -> Iterator[subprocess.Popen[str]]:
    """The command, under way. Afterwards nothing runs that has to do with its directory."""
    argv = [sys.executable, "-m", "accord", "chaos", *SMALL, "--dir", str(where), *options]
    env = clean_env(ACCORD_EXECUTOR_FIRST_UID=str(first_uid))  # they run side by side
    with subprocess.Popen(argv, stdout=subprocess.PIPE, env=env, text=True) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGTERM)
    assert [p for p in psutil.process_iter(["cmdline"]) if str(where) in str(p.info)] == []
    assert str(where) not in Path("/proc/mounts").read_text()


def report(where: Path) -> dict[str, Any]:
    found: dict[str, Any] = json.loads((where / "report.json").read_text())
    return found


@scene
def test_a_cluster_that_keeps_its_promises_is_told_so_and_only_the_report_stays(folder):
    where = folder / "proof"
    with chaos(
        where, 410000, "--faults", "kill", "--minutes", "0.1", "--programs", "20"
    ) as process:
        said, _ = process.communicate()
    assert process.returncode == 0
    assert "No promise was broken." in said
    assert "work flowed again after" in said
    assert "Right programs that were judged as right: 20." in said
    assert {path.name for path in where.iterdir()} == {"report.html", "report.json"}
    assert report(where)["violations"] == []
    assert report(where)["done"] == report(where)["added"] > 0


@scene
def test_a_history_that_breaks_a_promise_is_refused(folder):
    """Its boxes write down what ran; we write there that a program ran once more."""
    where = folder / "proof"
    ledger = where / "ledgers" / "scene-1"
    with chaos(where, 420000, "--faults", "kill", "--minutes", "5") as process:
        run = until(lambda: ledger.exists() and ledger.read_text().partition("\n")[0], START)
        with ledger.open("a") as file:
            file.write(f"{run}\n")
        said, _ = process.communicate()
    task, replica = str(run).split()
    broken = f"ran twice: replica {replica} of {task} ran 2 times"
    assert process.returncode == 1
    assert broken in said
    assert f"All logs are in {where}" in said
    assert report(where)["violations"] == [broken]
    assert len(report(where)["faults"]) == 1, "it ends where it is fresh"
    assert broken in (where / "report.html").read_text()
    assert task in (where / "history.json").read_text()
    assert task in (where / "nodes" / "judicator-1" / "logs" / "judicator.log").read_text()


@scene
def test_ctrl_c_ends_it_with_a_report_of_what_was(folder):
    where = folder / "proof"
    with chaos(where, 430000, "--faults", "kill", "--minutes", "5") as process:
        lines = process.stdout or ()
        assert any("work flowed again" in line for line in lines)
        until(lambda: (where / "ledgers" / "scene-2").exists(), START)
        process.send_signal(signal.SIGINT)
        process.send_signal(signal.SIGINT)  # by somebody impatient
        said, _ = process.communicate()
    assert process.returncode == 130
    assert "No promise was broken." in said
    assert report(where)["interrupted"]
    assert len(report(where)["faults"]) == 1
    assert {path.name for path in where.iterdir()} == {"report.html", "report.json"}

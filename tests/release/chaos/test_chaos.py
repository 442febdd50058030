"""``make chaos`` as users run it: its final report, and that it leaves nothing behind."""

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

from tests.release.scenes import scene
from tests.support.chaos import nodes
from tests.support.chaos.campaign import Campaign
from tests.support.chaos.cli import running_cluster
from tests.support.chaos.faults import faults_for
from tests.support.requirements import skip_missing_dependency
from tests.support.running_server import clean_env
from tests.support.waiting import poll_until

pytestmark = [pytest.mark.timeout(480), pytest.mark.requires("etcd", "mongod")]
SMALL_CLUSTER = ("--judicators", "1", "--executors", "1")
STARTUP_TIMEOUT_SECONDS = 240.0
"""Enough for a cluster to start on a busy machine."""


@contextmanager
def run_chaos(directory: Path, first_uid: int, *options: str) -> Iterator[subprocess.Popen[str]]:
    """Start the command. On exit, assert that no process or mount refers to its directory."""
    argv = [
        sys.executable,
        "-m",
        "tests.support.chaos",
        *(() if "--standalone" in options else SMALL_CLUSTER),
        *("--seed", "3"),
        "--dir",
        str(directory),
        *options,
    ]
    env = clean_env(ACCORD_EXECUTOR_FIRST_UID=str(first_uid))  # they run side by side
    with subprocess.Popen(argv, stdout=subprocess.PIPE, env=env, text=True) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGTERM)
    assert [p for p in psutil.process_iter(["cmdline"]) if str(directory) in str(p.info)] == []
    assert str(directory) not in Path("/proc/mounts").read_text()


def read_report(directory: Path) -> dict[str, Any]:
    document: dict[str, Any] = json.loads((directory / "report.json").read_text())
    return document


@scene
def test_clean_run_reports_success_and_leaves_only_the_report(base_directory):
    directory = base_directory / "proof"
    options = ("--standalone", "--faults", "kill", "--minutes", "0.1", "--programs", "20")
    with run_chaos(directory, 410000, *options) as process:
        output, _ = process.communicate()
    assert process.returncode == 0, output
    assert "No guarantee was violated." in output
    assert "work flowed again after" in output
    assert f"Verdicts checked: {read_report(directory)['programs']:,}." in output
    assert read_report(directory)["programs"] >= 20
    assert {path.name for path in directory.iterdir()} == {"report.html", "report.json"}
    assert read_report(directory)["violations"] == []
    assert read_report(directory)["done"] == read_report(directory)["added"] > 0


@scene
def test_a_degraded_server_gives_no_wrong_verdict(base_directory):
    if reason := nodes.probe_small_disks() or nodes.probe_private_compiler():
        skip_missing_dependency(reason)
    kinds = ("pause", "oom", "toolchain", "disk", "clock")
    with running_cluster(base_directory, {}, ["partition"]) as machines:
        campaign = Campaign(machines, base_directory / "ledgers", print)
        for fault in (fault for fault in faults_for(standalone=True) if fault.kind in kinds):
            result = campaign.run_fault(fault)
            assert result.violations == []
            assert result.programs > 0


@scene
def test_invariant_violation_fails_the_run(base_directory):
    """Sandboxes record each run in a ledger; the test forges a duplicate entry."""
    directory = base_directory / "proof"
    ledger = directory / "ledgers" / "scene-1"

    with run_chaos(directory, 420000, "--faults", "kill", "--minutes", "5") as process:
        run = poll_until(
            lambda: ledger.exists() and ledger.read_text().partition("\n")[0],
            STARTUP_TIMEOUT_SECONDS,
        )
        with ledger.open("a") as file:
            file.write(f"{run}\n")
        output, _ = process.communicate()

    task, replica = str(run).split()
    broken = f"ran twice: replica {replica} of {task} ran 2 times"
    assert process.returncode == 1
    assert broken in output
    assert f"All logs are in {directory}" in output

    assert read_report(directory)["violations"] == [broken]
    assert len(read_report(directory)["faults"]) == 1, "it stops at the first violation"
    assert broken in (directory / "report.html").read_text()
    assert task in (directory / "history.json").read_text()
    assert task in (directory / "nodes" / "judicator-1" / "logs" / "judicator.log").read_text()


@scene
def test_ctrl_c_stops_with_a_partial_report(base_directory):
    directory = base_directory / "proof"
    with run_chaos(directory, 430000, "--faults", "kill", "--minutes", "5") as process:
        lines = process.stdout or ()
        assert any("work flowed again" in line for line in lines)
        poll_until(lambda: (directory / "ledgers" / "scene-2").exists(), STARTUP_TIMEOUT_SECONDS)
        process.send_signal(signal.SIGINT)
        process.send_signal(signal.SIGINT)  # by somebody impatient
        output, _ = process.communicate()
    assert process.returncode == 130
    assert "No guarantee was violated." in output
    assert read_report(directory)["interrupted"]
    assert len(read_report(directory)["faults"]) == 1
    assert {path.name for path in directory.iterdir()} == {"report.html", "report.json"}

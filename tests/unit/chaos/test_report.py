"""The campaign report, as HTML and as JSON."""

import json
import re

import pytest

from tests.support.chaos.campaign import FaultResult
from tests.support.chaos.report import CampaignReport, render_html, render_json, with_totals
from tests.support.chaos.workspace_workload import WorkspaceTotals


def make_fault(at=0.0, flowed=1.0, **extra) -> FaultResult:
    usual = {"kind": "kill", "description": "the gateway is killed", "target": "gateway-1"}
    counts = {"added": 10, "done": 10, "retried": 1, "violations": []}
    return FaultResult(**{**usual, **counts, "at": at, "recovery_seconds": flowed, **extra})


def make_report(*faults: FaultResult, **extra) -> CampaignReport:
    fixed = {
        "seed": 4711,
        "repeat_command": "make chaos OPTIONS=--seed=4711",
        "started_at": "2026-01-31T12:00:00+00:00",
        "duration_seconds": 100.0,
        "machine": {"processors": "2"},
        "versions": {"etcd": "3.5.16"},
        "nodes": {"judicator": 3, "gateway": 1},
        "violations": [v for fault in faults for v in fault.violations],
    }
    return with_totals(CampaignReport(**{**fixed, "faults": faults, **extra}))


def test_statistics_are_computed_from_the_faults():
    summary = make_report(make_fault(0, 2.0), make_fault(20, 9.0), make_fault(40, 4.0))
    assert (summary.median_recovery_seconds, summary.max_recovery_seconds) == (4.0, 9.0)
    assert (summary.added, summary.done, summary.retried) == (30, 30, 3)
    assert summary.summary == "No guarantee was violated."


def test_fault_without_recovery_has_no_recovery_time():
    summary = make_report(
        make_fault(0, 2.0), make_fault(20, None, violations=["stopped: it hangs"])
    )
    assert (summary.median_recovery_seconds, summary.max_recovery_seconds) == (2.0, 2.0)
    assert summary.summary == "1 guarantee was violated."
    assert "never" in render_html(summary)


def test_the_waits_of_workspaces_are_shown_in_all_and_by_fault():
    totals = WorkspaceTotals(
        workspaces=1, commands=50, restarts=1, max_outage_seconds=12.3, median_wait_seconds=0.4
    )
    faults = make_fault(max_command_wait_seconds=5.6), make_fault()
    page = render_html(make_report(*faults, workspaces=totals))
    assert all(text in page for text in ("12.3 s", "median 0.4 s", "5.6 s"))


def test_campaign_without_faults_proves_nothing():
    assert make_report().summary == "No fault was injected, so nothing was tested."
    assert "nothing was tested" in render_html(make_report())


@pytest.mark.parametrize("interrupted", [False, True])
def test_html_report_is_complete_and_self_contained(interrupted):
    broken = make_fault(40, 4.0, violations=["ran twice: replica 0 of <A>"])
    page = render_html(
        make_report(
            make_fault(20, 9.0),
            broken,
            interrupted=interrupted,
            evidence="/proof",
            skipped={"the disk of a mongod is full": "small disks need root"},
        )
    )

    for text in (
        "1 guarantee was violated.",
        "ran twice: replica 0 of &lt;A&gt;",
        "/proof",
        "the gateway is killed",
        "9.0 s",
        "small disks need root",
        "3 judicators, 1 gateway",
        "etcd 3.5.16",
        "make chaos OPTIONS=--seed=4711",
    ):
        assert text in page
    assert ("; interrupted" in page) == interrupted
    assert not re.search(r"<script|<link|src=|https?://|url\(", page)


def test_json_report_has_the_same_data():
    summary = json.loads(render_json(make_report(make_fault(1.5, 2.0))))
    assert summary["faults"][0]["at"] == 1.5
    assert (summary["seed"], summary["max_recovery_seconds"], summary["violations"]) == (
        4711,
        2.0,
        [],
    )

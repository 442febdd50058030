"""The report says what was, to a person and to a program."""

import json
import re

import pytest

from accord.apps.chaos.campaign import Played
from accord.apps.chaos.report import CampaignReport, as_json, as_page, summed


def played(at=0.0, flowed=1.0, **more) -> Played:
    usual = {"kind": "kill", "what": "the gateway is killed", "whom": "gateway-1"}
    counts = {"added": 10, "done": 10, "again": 1, "violations": []}
    return Played(**{**usual, **counts, "at": at, "flowed": flowed, **more})


def report(*faults: Played, **more) -> CampaignReport:
    fixed = {
        "seed": 4711,
        "again": "accord chaos --seed 4711",
        "began": "2026-01-31T12:00:00+00:00",
        "lasted": 100.0,
        "machine": {"processors": "2"},
        "versions": {"etcd": "3.5.16"},
        "nodes": {"judicator": 3, "gateway": 1},
        "violations": [v for fault in faults for v in fault.violations],
    }
    return summed(CampaignReport(**{**fixed, "faults": faults, **more}))


def test_its_figures_follow_from_the_faults():
    found = report(played(0, 2.0), played(20, 9.0), played(40, 4.0))
    assert (found.median, found.worst) == (4.0, 9.0)
    assert (found.added, found.done, found.again_run) == (30, 30, 3)
    assert found.sentence == "No promise was broken."


def test_work_that_never_flowed_again_has_no_time():
    found = report(played(0, 2.0), played(20, None, violations=["stopped: it hangs"]))
    assert (found.median, found.worst) == (2.0, 2.0)
    assert found.sentence == "1 promise was broken."
    assert "never" in as_page(found)


def test_where_nothing_was_played_nothing_is_proved():
    assert report().sentence == "No fault was played, so nothing is proved."
    assert "nothing is proved" in as_page(report())


@pytest.mark.parametrize("interrupted", [False, True])
def test_the_page_tells_all_and_needs_nothing_but_itself(interrupted):
    broken = played(40, 4.0, violations=["ran twice: replica 0 of <A>"])
    page = as_page(
        report(
            played(20, 9.0),
            broken,
            interrupted=interrupted,
            evidence="/proof",
            left_out={"the disk of a mongod is full": "small disks need root"},
        )
    )
    for told in (
        "1 promise was broken.",
        "ran twice: replica 0 of &lt;A&gt;",
        "/proof",
        "the gateway is killed",
        "9.0 s",
        "small disks need root",
        "3 judicators, 1 gateway",
        "etcd 3.5.16",
        "accord chaos --seed 4711",
    ):
        assert told in page
    assert ("ended before its time" in page) == interrupted
    assert not re.search(r"<script|<link|src=|https?://|url\(", page)


def test_a_program_reads_the_same():
    found = json.loads(as_json(report(played(1.5, 2.0))))
    assert found["faults"][0]["at"] == 1.5
    assert (found["seed"], found["worst"], found["violations"]) == (4711, 2.0, [])

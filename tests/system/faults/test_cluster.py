"""No fault on a single machine loses anything or stops the cluster. ``accord.apps.chaos`` injects the
fault, waits until work resumes, heals the fault and checks the whole history. The recovery time is
printed.
"""

from __future__ import annotations

import os
import random  # noqa: TID251  # makes the seed, which is printed
from collections.abc import Iterator
from functools import partial

import pytest

from accord.apps.chaos import network, nodes
from accord.apps.chaos.campaign import Campaign
from accord.apps.chaos.cli import running_cluster
from accord.apps.chaos.faults import faults_for
from tests.support.requirements import skip_missing_dependency

report_progress = partial(print, end="")
FAULTS = faults_for(standalone=False)
TESTED_ELSEWHERE = (
    "a slot worker hangs",
    "a machine that runs programs is paused",
    "running programs are killed from outside",
    "the C compiler of an executor is missing",
)
"""On a standalone server, which is cheaper. They concern only one executor."""


@pytest.fixture
def campaign(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Campaign]:
    """Three judicators, two executors and a gateway, each on a network of its own."""
    reason = network.probe_namespaces() or nodes.probe_small_disks()
    if reason:
        skip_missing_dependency(reason)
    directory = tmp_path_factory.mktemp("machines")
    counts = {"judicator": 3, "executor": 2, "gateway": 1}
    with running_cluster(directory, counts, ["toolchain"]) as cluster:
        yield Campaign(cluster, directory / "ledgers", report_progress)


@pytest.mark.timeout(120 * len(FAULTS))
def test_nothing_is_lost_after_each_fault(campaign, subtests):
    """One cluster suffers all faults in turn, as a real one does."""
    for fault in (f for f in FAULTS if f.description not in TESTED_ELSEWHERE):
        with subtests.test(fault.description):
            outcome = campaign.run_fault(fault)
            assert outcome.violations == []
            assert outcome.added == outcome.done > 0
            assert outcome.programs > 0
    assert campaign.history.claims, "the judicators' logs record claims"
    assert campaign.history.stored_results, "and of results"
    assert campaign.history.terms, "and of terms"


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_nothing_is_lost_under_consecutive_faults(campaign):
    seed = int(os.environ.get("ACCORD_SEED") or random.SystemRandom().randrange(10**6))
    report_progress(f"seed {seed} (again: ACCORD_SEED={seed})\n")  # shown where it fails
    faults = [fault for fault in FAULTS if fault.kind != "toolchain"]
    campaign.run(faults, seed, 60 * float(os.environ.get("ACCORD_SOAK_MINUTES", "10")))
    assert campaign.violations == []

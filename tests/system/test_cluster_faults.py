"""No fault on a single machine loses anything or stops the cluster.

One cluster suffers the faults in turn, as a real one does. tests/release/faults has the other faults.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

import pytest

from tests.support.chaos import network, nodes
from tests.support.chaos.campaign import Campaign
from tests.support.chaos.cli import running_cluster
from tests.support.chaos.faults import faults_for
from tests.support.requirements import require, skip_missing_dependency

report_progress = partial(print, end="")
FAULTS = {fault.description: fault for fault in faults_for(standalone=False)}
COMMON_FAULTS = ("the leading judicator is killed", "an executor is killed")


@pytest.fixture(scope="module")
def campaign(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Campaign]:
    """Three judicators, two executors and a gateway, each on a network of its own."""
    require("etcd", "mongod", "gcc")
    reason = network.probe_namespaces() or nodes.probe_small_disks()
    if reason:
        skip_missing_dependency(reason)
    directory = tmp_path_factory.mktemp("machines")
    counts = {"judicator": 3, "executor": 2, "gateway": 1}
    with running_cluster(directory, counts, ["toolchain"]) as cluster:
        yield Campaign(cluster, directory / "ledgers", report_progress)


def check_fault(campaign: Campaign, description: str) -> None:
    """Inject a fault under load, wait until work resumes, heal the fault and check the whole history."""
    outcome = campaign.run_fault(FAULTS[description])
    assert outcome.violations == []
    assert outcome.added == outcome.done > 0
    assert outcome.programs > 0
    assert campaign.history.claims, "the judicators' logs record claims"
    assert campaign.history.stored_results, "the judicators' logs record results"
    assert campaign.history.terms, "the judicators' logs record terms"


@pytest.mark.timeout(600)
@pytest.mark.parametrize("description", COMMON_FAULTS)
def test_nothing_is_lost(campaign, description):
    with campaign.use_workspaces(6, pause_seconds=1.0) as workspaces:
        check_fault(campaign, description)
    assert workspaces.find_violations() == []
    if description == "an executor is killed":
        assert workspaces.summarize().restarts > 0

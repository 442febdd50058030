"""Whatever one machine of a cluster suffers, nothing is lost, and work goes on.

``accord.apps.chaos`` brings the harm, waits until new work is done again, heals what it did, and has the
whole history judged. The time until work flowed again is printed.
"""

from __future__ import annotations

import os
import random  # noqa: TID251  # makes the seed, which is printed
from collections.abc import Iterator
from functools import partial

import pytest

from accord.apps.chaos import network, nodes
from accord.apps.chaos.campaign import Campaign
from accord.apps.chaos.cli import running
from accord.apps.chaos.faults import FAULTS
from tests.support.absent import absent

say = partial(print, end="")


@pytest.fixture(scope="module")
def campaign(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Campaign]:
    """Three judicators, two executors and a gateway, each on a network of its own."""
    why = network.missing() or nodes.no_disks()
    if why:
        absent(why)
    folder = tmp_path_factory.mktemp("machines")
    with running(folder, {"judicator": 3, "executor": 2, "gateway": 1}, ()) as found:
        yield Campaign(found, folder / "ledgers", say)


@pytest.mark.timeout(400)
@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.what)
def test_nothing_is_lost_where(campaign, fault):
    played = campaign.play(fault)
    assert played.violations == []
    assert played.added == played.done > 0
    assert campaign.history.claims, "the judicators' logs tell of claims"
    assert campaign.history.taken, "and of results"
    assert campaign.history.terms, "and of terms"


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_nothing_is_lost_where_harm_follows_harm(campaign):
    seed = int(os.environ.get("ACCORD_SEED") or random.SystemRandom().randrange(10**6))
    say(f"seed {seed} (again: ACCORD_SEED={seed})\n")  # shown where it fails
    campaign.run(FAULTS, seed, 60 * float(os.environ.get("ACCORD_SOAK_MINUTES", "10")))
    assert campaign.violations == []

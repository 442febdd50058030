"""The faults that tests/system/test_cluster_faults.py leaves out, on the same kind of cluster."""

from __future__ import annotations

import os
import random  # noqa: TID251  # makes the seed, which is printed

import pytest

from tests.system import test_cluster_faults
from tests.system.test_cluster_faults import COMMON_FAULTS, FAULTS, check_fault, report_progress

campaign = test_cluster_faults.campaign

TESTED_ELSEWHERE = (
    "a slot worker hangs",
    "a machine that runs programs is paused",
    "running programs are killed from outside",
    "the C compiler of an executor is missing",
)
"""On a standalone server, which is cheaper. They concern only one executor."""


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "description", [name for name in FAULTS if name not in (*COMMON_FAULTS, *TESTED_ELSEWHERE)]
)
def test_nothing_is_lost(campaign, description):
    check_fault(campaign, description)


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_nothing_is_lost_under_consecutive_faults(campaign):
    seed = int(os.environ.get("ACCORD_SEED") or random.SystemRandom().randrange(10**6))
    report_progress(f"seed {seed} (again: ACCORD_SEED={seed})\n")  # shown where it fails
    faults = [fault for fault in FAULTS.values() if fault.kind != "toolchain"]
    campaign.run(faults, seed, 60 * float(os.environ.get("ACCORD_SOAK_MINUTES", "10")))
    assert campaign.violations == []

"""The seeded simulation of a cluster."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.support.paths import ROOT
from tests.support.simulation.history import run_history, run_large_history

FIRST_SEED = 8
"""The earlier ones are in tests/unit."""
SEED_COUNT = 40


@pytest.mark.parametrize("seed", range(FIRST_SEED, SEED_COUNT))
def test_history_keeps_every_invariant(seed):
    run_history(seed)


def test_history_with_many_executors_keeps_every_invariant():
    run_large_history(0, executor_count=10, task_count=1_000)


def test_seed_replays_exactly_in_another_process():
    argv = [sys.executable, "-m", "tests.support.simulation", "--seed", "9"]
    environment = os.environ | {"PYTHONHASHSEED": "1"}
    output = subprocess.check_output(argv, cwd=ROOT, env=environment, text=True)
    assert run_history(9)[:16] in output

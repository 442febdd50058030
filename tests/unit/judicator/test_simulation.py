"""The first seeds of the simulation of a cluster. tests/integration and tests/release run more."""

from __future__ import annotations

import pytest

from tests.support.simulation.history import run_history

SEED_COUNT = 8


@pytest.mark.parametrize("seed", range(SEED_COUNT))
def test_history_keeps_every_invariant(seed):
    run_history(seed)

"""Seeds for randomized tests."""

import pytest


def list_seeds(always: int, *, soak: int) -> list[object]:
    """Return ``soak`` seeds as test parameters. All but the first ``always`` run only under make soak."""
    return [n if n < always else pytest.param(n, marks=pytest.mark.soak) for n in range(soak)]

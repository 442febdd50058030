"""Runs the tests of the integration tier again with other fixtures."""

from __future__ import annotations

import inspect
from types import ModuleType


def select_tests(module: ModuleType, *fixtures: str) -> dict[str, object]:
    """Return the module's tests that take one of these fixtures, by name.

    A module that adds them to its globals runs them with its own definitions of the fixtures.
    """
    selected = {
        name: test
        for name, test in vars(module).items()
        if name.startswith("test_") and set(fixtures) & set(inspect.signature(test).parameters)
    }
    assert selected, f"no test of {module.__name__} takes one of {fixtures}"
    return selected

"""Finds which of the packages that the grader provides some Python code may import.

A task with an environment is slower, so only those tasks get one that need it. ``trials/provider.py`` makes
the environment.
"""

from __future__ import annotations

import re

NUMPY = "numpy"
SORTED_CONTAINERS = "sortedcontainers"
PROVIDED_PACKAGES = frozenset((NUMPY, SORTED_CONTAINERS))
"""The data sets' own harnesses and judges have these, so replies rely on them."""

_IMPORT_PATTERN = re.compile(
    rf"""(?:\bimport|\bfrom|[,"'])[\s\\]*+({NUMPY}|{SORTED_CONTAINERS})\b"""
)
"""Also matches a name in quotes, as ``importlib.import_module`` takes it."""
_IMPLIED_NUMPY_PATTERN = re.compile(r"(?<![\w.])(?:numpy\.|allclose\(|array_equal\()")
"""The tester imports NumPy for a test that uses one of these names."""


def find_packages(*sources: str) -> frozenset[str]:
    r"""Return the provided packages that code may import. It need not parse.

    >>> sorted(find_packages("import sys, numpy as np", "def f():\n  from sortedcontainers import *"))
    ['numpy', 'sortedcontainers']
    >>> sorted(find_packages("import numpyro  # faster than numpy"))
    []
    """
    suspects = (code for code in sources if NUMPY in code or SORTED_CONTAINERS in code)
    return frozenset(name for code in suspects for name in _IMPORT_PATTERN.findall(code))


def find_packages_of_tests(*sources: str) -> frozenset[str]:
    """Like ``find_packages``, for code that a tester runs."""
    implied = {NUMPY} if any(map(_IMPLIED_NUMPY_PATTERN.search, sources)) else set()
    return find_packages(*sources) | implied

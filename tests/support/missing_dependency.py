"""Handling of test dependencies that are missing on this machine."""

from __future__ import annotations

import os
from typing import NoReturn

import pytest


def skip_missing_dependency(reason: str) -> NoReturn:
    """Fail the test under ``CI``, skip it elsewhere: a server, browser, compiler or network is missing."""
    if os.environ.get("CI"):
        pytest.fail(reason)
    pytest.skip(reason)

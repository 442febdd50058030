"""The server for the tests of functions."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import joblib
import pytest

from tests.support.other_user import public_directory
from tests.support.running_server import RunningServer, offer_own_python

PACKAGES = str(Path(joblib.__file__).parent.parent)


@pytest.fixture(scope="module")
def events_dir() -> Iterator[Path]:
    """A directory that sandboxes see as /events, so that a test can signal to a running call."""
    with public_directory() as directory:
        yield directory


@pytest.fixture(scope="module")
def sci(tmp_path_factory: pytest.TempPathFactory, events_dir: Path) -> Iterator[RunningServer]:
    """A server whose sandboxes can import the packages of these tests. CPython's tests need five slots."""
    running = RunningServer(
        tmp_path_factory.mktemp("sci") / "data",
        ACCORD_SANDBOX_MOUNTS=json.dumps(
            [{"source": PACKAGES}, {"source": str(events_dir), "target": "/events"}]
        ),
        ACCORD_EXECUTOR_SLOTS="5",
        **offer_own_python(),
    )
    running.start()
    yield running
    running.stop()

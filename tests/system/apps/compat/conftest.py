"""The server that the tests of the compatible APIs share."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until


def serve(data: Path) -> Iterator[RunningServer]:
    """Yield a server with all compatible APIs enabled, whose executor has reported its languages."""
    running = RunningServer(data, ["--compat"])
    running.start()
    poll_until(lambda: running.get("/api/v2/runtimes")[1], 120, "an executor has registered")
    yield running
    running.stop()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningServer]:
    yield from serve(tmp_path_factory.mktemp("compat") / "data")


@pytest.fixture
def dedicated_server(tmp_path: Path) -> Iterator[RunningServer]:
    """A server that the test may kill."""
    yield from serve(tmp_path / "data")

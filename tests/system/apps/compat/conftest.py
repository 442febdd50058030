"""The server that the tests of the compatible APIs share."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningServer]:
    """A server with all compatible APIs enabled, whose executor has reported its languages."""
    running = RunningServer(tmp_path_factory.mktemp("compat") / "data", ["--compat"])
    running.start()
    poll_until(lambda: running.get("/api/v2/runtimes")[1], 120, "an executor has registered")
    yield running
    running.stop()

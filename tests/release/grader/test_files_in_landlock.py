"""The tests of rows with files, in the sandbox of a default container, which has no mounts."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.e2e.grader.test_files import *  # noqa: F403 - pytest runs them with the fixture below
from tests.support.running_server import RunningServer

pytestmark = pytest.mark.requires("landlock")


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningServer]:
    data = tmp_path_factory.mktemp("server") / "data"
    running = RunningServer(data, ["--sandbox-backend=landlock"])
    running.start()
    yield running
    running.stop()

"""The stage on which the scenes of a module are played."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.system.faults.scenes import Stage


@pytest.fixture(scope="module")
def stage(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Stage]:
    """See ``tests.system.faults.scenes``."""
    items = [item for item in request.session.items if item.path == request.path]
    running = Stage(items, lambda: tmp_path_factory.mktemp("scene"))
    yield running
    running.end()

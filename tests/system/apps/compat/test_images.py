"""A compatible API that is given an image runs programs in it, and reports that image's languages."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.command_line import accord
from tests.support.images import MARKER, MARKER_PATH, build_image, entry
from tests.support.running_server import RunningServer

PYTHON = f'#!/bin/sh\n[ "$1" = --version ] && echo Python 3.7.1 || cat {MARKER_PATH}\n'


@pytest.fixture
def server(tmp_path: Path) -> Iterator[RunningServer]:
    options = ["--compat", "--gateway-compat-environments", "piston=old,sandboxfusion=old"]
    running = RunningServer(tmp_path / "data", options)
    running.start()
    yield running
    running.stop()


def test_programs_and_versions_come_from_the_image(server, tmp_path):
    image = build_image(tmp_path, [entry("usr/bin/python3", PYTHON, mode=0o755)])
    created = accord(server, "env", "create", "old", "--image", image, XDG_CACHE_HOME=str(tmp_path))
    assert created.returncode == 0, created.stderr
    _, result = server.post("/api/v2/execute", {"language": "py", "files": [{"content": ""}]})
    assert (result["version"], result["run"]["stdout"]) == ("3.7.1", MARKER)
    _, result = server.post("/run_code", {"language": "python", "code": ""})
    assert result["run_result"]["stdout"] == MARKER

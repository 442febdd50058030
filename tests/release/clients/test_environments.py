"""An environment that brings its own Python, which is downloaded."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.client import AccordClientError, Client
from accord.client.environments import LOCAL_PYTHON_VERSION, create_environment, detect_target
from accord.futures import Executor
from tests.e2e import test_environments
from tests.support.requirements import skip_missing_dependency
from tests.support.running_server import RunningServer

wheel = test_environments.wheel


@pytest.fixture
def client(server: RunningServer) -> Iterator[Client]:
    server.restore()
    with Client(server.url) as opened:
        yield opened


@pytest.mark.timeout(600)
def test_an_environment_brings_a_python_that_no_executor_has(
    server: RunningServer, client: Client, wheel: Path
) -> None:
    others = (
        detect_target(client, candidate)
        for candidate in ("3.12", "3.13", "3.11")
        if candidate != LOCAL_PYTHON_VERSION
    )
    target = next(candidate for candidate in others if candidate.needs_interpreter)
    try:
        create_environment(client, "newer", [str(wheel)], target)
    except AccordClientError as error:
        skip_missing_dependency(f"This needs the network: {error}")
    program = (
        "import bz2, ctypes, lzma, sqlite3, ssl, sys, tiny, zoneinfo\n"
        "print(sys.version[:4], zoneinfo.ZoneInfo('Asia/Tokyo'))"
    )
    task = client.run(program, language="python", environment="newer")
    assert task.stdout == f"{target.version} Asia/Tokyo\n", task.stderr
    assert target.version in client.run(execute="python -V", environment="newer").stdout
    with pytest.raises(RuntimeError, match=f"again with --python {LOCAL_PYTHON_VERSION}"):
        Executor(url=server.url, environment="newer")

"""An environment that brings its own Python, which is downloaded."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.client import AccordClientError, Client
from accord.client.environments import OWN_VERSION, create, target_of
from accord.futures import Executor
from tests.e2e import test_environments
from tests.support.absent import absent
from tests.support.platforms import RunningPlatform

wheel = test_environments.wheel


@pytest.fixture
def client(platform: RunningPlatform) -> Iterator[Client]:
    platform.restore()
    with Client(platform.url) as opened:
        yield opened


@pytest.mark.timeout(600)
def test_an_environment_brings_a_python_that_no_executor_has(
    platform: RunningPlatform, client: Client, wheel: Path
) -> None:
    others = (target_of(client, one) for one in ("3.12", "3.13", "3.11") if one != OWN_VERSION)
    target = next(one for one in others if one.missing)
    try:
        create(client, "newer", [str(wheel)], target)
    except AccordClientError as error:
        absent(f"This needs the network: {error}")
    program = (
        "import bz2, ctypes, lzma, sqlite3, ssl, sys, tiny, zoneinfo\n"
        "print(sys.version[:4], zoneinfo.ZoneInfo('Asia/Tokyo'))"
    )
    task = client.run(program, language="python", environment="newer")
    assert task.stdout == f"{target.version} Asia/Tokyo\n", task.stderr
    assert target.version in client.run(execute="python -V", environment="newer").stdout
    with pytest.raises(RuntimeError, match=f"again with --python {OWN_VERSION}"):
        Executor(platform.url, environment="newer")

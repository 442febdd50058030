"""A proxy between a client's socket and a scripted gateway."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.tls.credentials import GATEWAY_SOCKET_NAME
from tests.integration.gateway.proxy.peers import Clients, Gateway


@pytest.fixture
def gateway(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Gateway]:
    """A gateway that does not listen yet."""
    monkeypatch.chdir(tmp_path)
    Path(GATEWAY_SOCKET_NAME).parent.mkdir()
    running = Gateway()
    yield running
    running.close()


@pytest.fixture
def clients(gateway: Gateway) -> Iterator[Clients]:
    running = Clients()
    yield running
    running.close()

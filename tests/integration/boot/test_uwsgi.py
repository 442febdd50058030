"""uWSGI always listens on the main port, and on the debug port if that is available."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.boot.data_dir import DataLayout
from accord.boot.uwsgi import debug_url, gateway_service
from accord.config import GatewaySettings


def listen_addresses(directory: Path, settings: GatewaySettings) -> list[str]:
    """Return the addresses in the uWSGI config that Boot writes before a start."""
    layout = DataLayout(directory / "data")
    layout.create_dirs()
    gateway_service(settings, layout, {}).prepare()
    lines = (layout.run_dir / "gateway.ini").read_text().splitlines()
    return [line.partition(" = ")[2] for line in lines if line.startswith("http-socket")]


@pytest.fixture
def occupied_socket() -> Iterator[socket.socket]:
    """A listener on a port of the loopback."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


def test_debug_port_in_use_disables_only_the_debug_service(tmp_path, occupied_socket):
    port = occupied_socket.getsockname()[1]
    settings = GatewaySettings(port=7000, debug_port=port)
    assert listen_addresses(tmp_path, settings) == ["127.0.0.1:7000"]
    assert debug_url(settings) == ""
    occupied_socket.close()
    assert listen_addresses(tmp_path, settings) == ["127.0.0.1:7000", f"127.0.0.1:{port}"]
    assert debug_url(settings) == f"http://127.0.0.1:{port}"


@pytest.mark.parametrize("changes", [{"debug": False}, {"port": 65535}])
def test_debug_service_is_omitted_if_disabled_or_without_port(tmp_path, changes):
    settings = GatewaySettings(**changes)
    assert listen_addresses(tmp_path, settings) == [f"127.0.0.1:{settings.port}"]


@pytest.mark.requires("ipv6")
def test_localhost_needs_port_free_on_ipv4_and_ipv6(tmp_path):
    with socket.create_server(("::1", 0), family=socket.AF_INET6) as listener:
        port = listener.getsockname()[1]
        settings = GatewaySettings(port=7000, debug_host="localhost", debug_port=port)
        assert listen_addresses(tmp_path, settings) == ["127.0.0.1:7000"]

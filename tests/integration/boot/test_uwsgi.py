"""What uWSGI is told to listen on: the site always, the debug service where nothing keeps it."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.boot.data_dir import Layout
from accord.boot.uwsgi import debug_url, is_free, service
from accord.config import GatewaySettings


def listens_on(folder: Path, settings: GatewaySettings) -> list[str]:
    """The addresses in the file that Boot writes before a start."""
    layout = Layout(folder / "data")
    layout.make()
    service(settings, layout, {}, ()).prepare()
    lines = (layout.run / "gateway.ini").read_text().splitlines()
    return [line.partition(" = ")[2] for line in lines if line.startswith("http-socket")]


@pytest.fixture
def taken() -> Iterator[socket.socket]:
    """A listener on a port of the loopback."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


def test_a_port_that_is_taken_costs_the_debug_service_and_never_the_site(tmp_path, taken):
    port = taken.getsockname()[1]
    settings = GatewaySettings(port=7000, debug_port=port)
    assert listens_on(tmp_path, settings) == ["127.0.0.1:7000"]
    assert debug_url(settings) == ""
    taken.close()
    assert listens_on(tmp_path, settings) == ["127.0.0.1:7000", f"127.0.0.1:{port}"]
    assert debug_url(settings) == f"http://127.0.0.1:{port}"


@pytest.mark.parametrize("changes", [{"debug": False}, {"port": 65535}])
def test_it_is_left_out_where_it_is_off_or_has_no_port(tmp_path, changes):
    settings = GatewaySettings(**changes)
    assert listens_on(tmp_path, settings) == [f"127.0.0.1:{settings.port}"]


@pytest.mark.skipif(not is_free("::1", 0), reason="This machine has no IPv6.")
def test_by_localhost_both_families_must_be_free(tmp_path):
    with socket.create_server(("::1", 0), family=socket.AF_INET6) as listener:
        port = listener.getsockname()[1]
        settings = GatewaySettings(port=7000, debug_host="localhost", debug_port=port)
        assert listens_on(tmp_path, settings) == ["127.0.0.1:7000"]

"""Which ports of this machine a container may reach."""

import pytest

from accord.apps.docker.cli import parse_port_ranges
from accord.apps.docker.config import Options, parse_container
from accord.apps.docker.errors import BadRequest
from accord.apps.docker.host_ports import HostPorts
from accord.cli.errors import CliError
from accord.system.own_ports import mark_port

PORT = 9
"""No test listens here."""
ALL_PORTS = range(1, 65536)


@pytest.fixture
def lines():
    return []


def test_a_port_that_is_not_named_is_refused_with_a_bounded_number_of_warnings(lines):
    ports = HostPorts([PORT], "", lines.append)

    assert not any(ports.connect(port) for port in (1000, *range(1000, 1100)))
    assert len(lines) == 20
    assert "--forward" in lines[0]


@pytest.mark.parametrize("url", [f"http://localhost:{PORT}", f"http://127.0.0.1:{PORT}/"])
def test_a_range_leaves_out_the_port_of_the_runs_own_server(lines, url):
    assert HostPorts(ALL_PORTS, url, lines.append).connect(PORT) is None
    assert "belongs to an Accord server" in lines[0]


def test_a_range_leaves_out_the_ports_of_other_servers(lines):
    with mark_port(PORT + 1):
        assert HostPorts(ALL_PORTS, "", lines.append).connect(PORT + 1) is None
    assert "belongs to an Accord server" in lines[0]


def test_a_published_port_is_protected_from_every_run_until_it_is_closed():
    ports = HostPorts(ALL_PORTS, "", print)
    other_runs = HostPorts(ALL_PORTS, "", print)

    with ports.protect(PORT + 2):
        assert ports.is_protected(PORT + 2)
        assert other_runs.is_protected(PORT + 2)
    assert not ports.is_protected(PORT + 2)


@pytest.mark.parametrize(
    "text", ["", "0", "65536", "9-8", "1-", "80:80", "http", "1,,2", "1-2-3", "\N{SUPERSCRIPT TWO}"]
)
def test_anything_but_ports_and_ranges_is_refused(text):
    with pytest.raises(CliError, match="9000-9100"):
        parse_port_ranges(text)


def parse_hosts(*entries):
    body = {"HostConfig": {"ExtraHosts": entries}}
    return parse_container(body, Options(default_memory_bytes=1 << 30))[1].list_extra_hosts()


def test_extra_hosts_are_read_as_in_docker():
    assert parse_hosts("a:host-gateway", "b.test:10.0.0.1", "c:::1") == [
        ("a", "host-gateway"),
        ("b.test", "10.0.0.1"),
        ("c", "::1"),
    ]


@pytest.mark.parametrize("entry", ["a", ":10.0.0.1", "a:b", "a b:10.0.0.1", "a\n:::1", "a:::1%\nb"])
def test_an_extra_host_cannot_write_other_lines(entry):
    with pytest.raises(BadRequest):
        parse_hosts(entry)

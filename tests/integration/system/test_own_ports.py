"""The marks on the ports of this machine's servers."""

import socket

import pytest

from accord.system.own_ports import is_own_port, mark_port

IPV6 = pytest.mark.requires("ipv6")


@pytest.fixture
def port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener.getsockname()[1]


@pytest.mark.parametrize(
    "address",
    [
        "127.0.0.1",
        "127.9.9.9",
        "0.0.0.0",  # noqa: S104  # as a destination, it leads to this machine
        *(pytest.param(address, marks=IPV6) for address in ("::1", "::", "::ffff:127.0.0.1")),
    ],
)
def test_a_mark_covers_every_address_of_this_machine(port, address):
    with mark_port(port):
        assert is_own_port(address, port)
    assert not is_own_port(address, port)


def test_the_same_port_of_another_machine_is_not_marked(port):
    with mark_port(port):
        assert not is_own_port("192.0.2.1", port)  # this check sends nothing


def test_a_port_stays_marked_until_its_last_server_has_stopped(port):
    with mark_port(port) as first, mark_port(port):
        first.close()
        assert is_own_port("127.0.0.1", port)

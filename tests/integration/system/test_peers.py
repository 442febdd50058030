"""Which account the kernel names for a connection."""

import os
import select
import socket
import struct
import subprocess
import sys

import pytest

from accord.system.peers import OWNER_UID_ENV_VAR, find_peer_uid, is_from_owner
from tests.support.other_user import connect_as
from tests.support.unprivileged import UID

IPV6 = pytest.mark.requires("ipv6")


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as created:
        yield created


@pytest.mark.parametrize(
    "uid", [os.geteuid(), pytest.param(UID, marks=pytest.mark.requires("root"))]
)
@pytest.mark.parametrize(
    ("listen_host", "connect_host"),
    [
        ("127.0.0.1", "127.0.0.1"),
        ("127.0.0.2", "127.0.0.2"),
        pytest.param("::1", "::1", marks=IPV6),
        pytest.param("127.0.0.1", "::ffff:127.0.0.1", marks=IPV6),
        pytest.param("::ffff:127.0.0.1", "127.0.0.1", marks=IPV6),
    ],
)
def test_the_account_is_named_for_every_kind_of_address(listen_host, connect_host, uid):
    is_ipv6 = ":" in listen_host
    family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
    with (
        socket.create_server((listen_host, 0), family=family, dualstack_ipv6=is_ipv6) as listener,
        connect_as(uid, connect_host, listener.getsockname()[1]),
        listener.accept()[0] as connection,
    ):
        assert find_peer_uid(connection) == uid
        assert is_from_owner(connection) == (uid == os.geteuid())


def test_a_client_that_has_only_finished_sending_keeps_its_account(listener):
    with socket.create_connection(listener.getsockname()) as client, listener.accept()[0] as ours:
        client.shutdown(socket.SHUT_WR)
        assert ours.recv(1) == b""
        assert is_from_owner(ours)


@pytest.mark.parametrize("is_reset", [False, True])
def test_a_closed_socket_is_nobody(listener, is_reset):
    with socket.create_connection(listener.getsockname()) as client, listener.accept()[0] as ours:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_reset, 0))
        client.close()
        assert select.select([ours], [], [], 30)[0]
        assert find_peer_uid(ours) is None


@pytest.mark.requires("root")
@pytest.mark.parametrize(("uid", "is_owner"), [(0, True), (1234, True), (1235, False)])
def test_the_owner_is_the_account_that_started_the_server_and_root(
    listener, monkeypatch, uid, is_owner
):
    monkeypatch.setenv(OWNER_UID_ENV_VAR, "1234")
    with connect_as(uid, *listener.getsockname()), listener.accept()[0] as connection:
        assert is_from_owner(connection) == is_owner


@pytest.mark.requires("namespaces", "unshare")
@pytest.mark.parametrize(("uid", "expected"), [(1000, "True"), (65534, "False")])
def test_the_uid_that_stands_for_all_unmapped_accounts_is_nobody(uid, expected):
    code = "from accord.system.peers import can_identify_owner; print(can_identify_owner())"
    argv = ["unshare", f"--map-user={uid}", sys.executable, "-c", code]
    assert subprocess.check_output(argv, text=True).strip() == expected

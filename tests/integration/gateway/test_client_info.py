"""What the gateway learns about a client from the proxy's connection."""

import socket

import pytest

from accord.gateway.client_info import ClientInfo, read_client_info


@pytest.mark.parametrize("sent", [ClientInfo("10.0.0.7"), ClientInfo("::1", is_owner=True), None])
def test_only_the_name_of_the_proxys_socket_describes_a_client(tmp_path, sent):
    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as proxy_socket:
        listener.bind(str(tmp_path / "s"))
        listener.listen()
        if sent:
            proxy_socket.bind(sent.make_socket_name())
        proxy_socket.connect(str(tmp_path / "s"))

        with listener.accept()[0] as connection:
            received = read_client_info(connection.fileno(), checks_account=True)
    assert received == (sent or ClientInfo(""))

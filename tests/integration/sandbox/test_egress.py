"""The proxy of a sandbox, on a real socket."""

import errno
import socket
from contextlib import closing

from accord.sandbox.egress import EgressProxy, HostRules


def test_the_proxy_outlasts_a_shortage_of_descriptors(monkeypatch):
    listener = socket.create_server(("127.0.0.1", 0))
    address, accept = listener.getsockname(), socket.socket.accept
    errors = [OSError(errno.EMFILE, "Too many open files")]

    def fail_once(self):
        if errors and self.getsockname() == address:
            raise errors.pop()
        return accept(self)

    monkeypatch.setattr(socket.socket, "accept", fail_once)
    with (
        closing(EgressProxy(listener.detach(), HostRules([]))),
        socket.create_connection(address, timeout=30) as client,
        client.makefile("rb") as response,
    ):
        client.sendall(b"CONNECT example.org:443 HTTP/1.1\r\nHost: example.org\r\n\r\n")
        assert b"is not allowed" in response.read()

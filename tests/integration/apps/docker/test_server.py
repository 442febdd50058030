"""The daemon's HTTP, on a real socket."""

import socket

from accord.apps.docker.server import Server
from accord.system.clock import SystemClock


def test_a_long_wait_sends_one_interim_response_because_python_accepts_only_100(tmp_path):
    def dispatch(request):
        for _ in range(101):
            request.extend_timeout()
        request.respond_empty()

    path = tmp_path / "s"
    server = Server(path, dispatch, print, SystemClock())
    with server, socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))
        client.sendall(b"POST / HTTP/1.1\r\nUser-Agent: docker-sdk-python/7.2.0\r\n\r\n")
        client.shutdown(socket.SHUT_WR)
        server.handle_request()
        with client.makefile("rb") as file:
            interim, final, _ = file.read().split(b"\r\n\r\n")
    assert interim == b"HTTP/1.1 100 Continue" + 100 * b" "
    assert final.startswith(b"HTTP/1.1 204 ")

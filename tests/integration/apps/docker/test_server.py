"""The daemon's HTTP, on a real socket."""

import contextlib
import socket
import threading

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


def test_a_request_without_a_thread_is_read_for_its_record(tmp_path, monkeypatch):
    def refuse(_thread):
        raise RuntimeError("can't start new thread")

    failures = []
    path = tmp_path / "s"
    server = Server(
        path, print, lambda request, _cause: failures.append(request.read_json()), SystemClock()
    )
    with server, socket.socket(socket.AF_UNIX) as client, monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        client.connect(str(path))
        client.sendall(b'POST /containers/create HTTP/1.1\r\nContent-Length: 8\r\n\r\n{"a": 1}')
        server.handle_request()
        with client.makefile("rb") as file:
            response = file.read()

    assert response.startswith(b"HTTP/1.1 500 ")
    assert b"can't start new thread" in response
    assert failures == [{"a": 1}]


def test_hundreds_of_clients_can_connect_before_the_first_is_served(tmp_path):
    path = tmp_path / "s"
    with Server(path, print, print, SystemClock()), contextlib.ExitStack() as stack:
        codes = set()
        for _ in range(300):
            client = stack.enter_context(socket.socket(socket.AF_UNIX))
            client.setblocking(False)  # as in the docker command, which fails at a full queue
            codes.add(client.connect_ex(str(path)))

    assert codes == {0}

"""Two ends of a tunnel, with pairs of sockets as the programs' connections."""

import contextlib
import random  # noqa: TID251  # the run's seed sets it for each test
import socket
import threading

import pytest

from accord.system.clock import call_in_thread
from accord.system.tunnel import (
    MAX_CONNECTIONS,
    WINDOW_BYTES,
    BadFrame,
    Kind,
    Tunnel,
    decode_frames,
    encode_frame,
)

OPEN_PORT = 8000


class Ends:
    """Only ``OPEN_PORT`` has a server."""

    def __init__(self, stack):
        self._stack = stack
        self._changed = threading.Condition()
        self._accepted = []
        self._threads = []
        self.sent_bytes = 0
        self.near = Tunnel(self._send_to_far)
        self.far = Tunnel(self.near.receive)
        stack.callback(self.wait_until_ended)

    def _send_to_far(self, frames):
        self.far.receive(frames, self._answer)
        with self._changed:
            self.sent_bytes += sum(len(data) for *_, data in decode_frames(frames))
            self._changed.notify_all()

    def _relay(self, serve):
        program, local = socket.socketpair()
        program.settimeout(30)

        def run():
            with local:
                serve(local)

        self._threads.append(call_in_thread(run))
        return self._stack.enter_context(program)

    def _answer(self, number, port):
        if port != OPEN_PORT:
            self._threads.append(call_in_thread(lambda: self.far.answer(number, None)))
            return
        with self._changed:
            self._accepted.append(self._relay(lambda local: self.far.answer(number, local)))
            self._changed.notify_all()

    def dial(self, port=OPEN_PORT):
        return self._relay(lambda local: self.near.open(port, local))

    def connect(self):
        """Return the sockets of a client and of its server."""
        client = self.dial()
        self.wait_for(lambda: self._accepted)
        return client, self._accepted.pop()

    def wait_for(self, predicate):
        with self._changed:
            assert self._changed.wait_for(predicate, 30)

    def wait_until_ended(self):
        for thread in self._threads:
            thread.result(30)


@pytest.fixture
def ends():
    with contextlib.ExitStack() as stack:
        yield Ends(stack)


def receive_all(connection):
    return b"".join(iter(lambda: connection.recv(1 << 16), b""))


def send_all(connection, data):
    def send():
        connection.sendall(data)
        connection.shutdown(socket.SHUT_WR)

    return call_in_thread(send)


@pytest.mark.parametrize("size", [0, 1, WINDOW_BYTES, 5 * WINDOW_BYTES + 1])
def test_a_response_can_follow_the_end_of_its_request(ends, size):
    request = random.randbytes(size)
    response = random.randbytes(size)
    client, server = ends.connect()

    send_all(client, request)
    assert receive_all(server) == request
    send_all(server, response)
    assert receive_all(client) == response

    ends.wait_until_ended()


def test_a_program_that_does_not_read_holds_up_only_its_own_connection(ends):
    stalled, stalled_server = ends.connect()
    sending = send_all(stalled, bytes(40 * WINDOW_BYTES))
    ends.wait_for(lambda: ends.sent_bytes >= WINDOW_BYTES)

    client, server = ends.connect()
    client.sendall(b"a")
    assert server.recv(1) == b"a"
    assert ends.sent_bytes < 4 * WINDOW_BYTES  # the sockets have buffers too

    assert len(receive_all(stalled_server)) == 40 * WINDOW_BYTES
    sending.result()


def test_a_server_that_leaves_ends_a_client_that_still_sends(ends):
    client, server = ends.connect()
    sending = send_all(client, bytes(40 * WINDOW_BYTES))

    server.close()

    assert isinstance(sending.exception(30), OSError)


def test_a_refused_connection_ends_and_frees_its_place(ends):
    for _ in range(MAX_CONNECTIONS + 1):
        assert receive_all(ends.dial(OPEN_PORT + 1)) == b""
        ends.wait_until_ended()


@pytest.mark.parametrize("has_ended", [True, False])
def test_closing_ends_connections_with_and_without_a_sender(ends, has_ended):
    client, server = ends.connect()
    if has_ended:
        client.shutdown(socket.SHUT_WR)
        assert receive_all(server) == b""

    assert ends.far.has_senders != has_ended
    ends.far.close()
    ends.wait_until_ended()


def test_draining_delivers_what_a_program_has_sent_and_frees_its_place(ends):
    client, server = ends.connect()
    send_all(client, bytes(8 * WINDOW_BYTES))

    draining = call_in_thread(lambda: ends.far.drain(30))

    assert len(receive_all(server)) == 8 * WINDOW_BYTES
    draining.result()
    ends.wait_until_ended()  # although the server has not closed its side


@pytest.mark.parametrize(
    "frames",
    [
        encode_frame(Kind.DATA, 0, data=bytes(WINDOW_BYTES + 1)),
        encode_frame(Kind.END, 0) + encode_frame(Kind.DATA, 0, data=b"a"),
        encode_frame(Kind.OPEN, 0, 80),
        b"".join(encode_frame(Kind.OPEN, 1 + number, 80) for number in range(MAX_CONNECTIONS)),
    ],
    ids=["beyond its credit", "after the end", "same number", "too many"],
)
def test_a_peer_cannot_exceed_the_bounds(frames):
    tunnel = Tunnel(print)
    tunnel.receive(encode_frame(Kind.OPEN, 0, 80), lambda *_: None)

    with pytest.raises(BadFrame):
        tunnel.receive(frames, lambda *_: None)


def test_only_one_end_can_open_connections():
    with pytest.raises(BadFrame):
        Tunnel(print).receive(encode_frame(Kind.OPEN, 0, 80))


def test_frames_come_back_whole_or_are_refused():
    for _ in range(300):
        data = random.randbytes(random.randint(1, 20))
        number = random.getrandbits(64)
        frames = encode_frame(Kind.DATA, number, data=data)
        assert [*decode_frames(2 * frames)] == 2 * [(Kind.DATA, number, len(data), data)]

        with pytest.raises(BadFrame):
            [*decode_frames(frames[: random.randint(1, len(frames) - 1)])]
        with contextlib.suppress(BadFrame):
            Tunnel(print).receive(random.randbytes(random.randint(0, 40)))

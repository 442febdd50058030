"""The executor's buffer of a tunnel's frames."""

import contextlib
import socket
import threading
from typing import Any

import pytest

from accord.apps.workspaces.executor.shares import SharedPool, WorkspaceDescriptors
from accord.apps.workspaces.executor.tunnel import WorkspaceTunnel
from accord.apps.workspaces.protocol import TUNNEL_ID, Control
from accord.core.model.errors import Invalid, SandboxError, TooLarge
from accord.sandbox.cpu_throttle import CpuThrottle
from accord.system.clock import SystemClock, call_in_thread
from accord.system.tunnel import Kind, decode_frames, encode_frame

CLOCK = SystemClock()
PORT = 8000


class Accepted(socket.socket):
    """One of a pair of sockets, which has an address like those that the router accepts."""

    def getsockname(self):
        return "198.19.255.1", PORT


@pytest.fixture
def failures():
    return []


@pytest.fixture
def tunnel(failures):
    """Its workspace has the descriptors for one connection."""
    descriptors = WorkspaceDescriptors(SharedPool("file descriptors", 0, 1.0), "ann")
    opened = WorkspaceTunnel(CLOCK, CpuThrottle(CLOCK), descriptors, failures.append)
    yield opened
    opened.close()


@pytest.fixture
def connect(tunnel):
    with contextlib.ExitStack() as stack:

        def connect_once():
            program, other = socket.socketpair()
            accepted = stack.enter_context(Accepted(fileno=other.detach()))
            relaying = call_in_thread(lambda: tunnel.relay(accepted))
            stack.callback(relaying.result, 30)
            stack.callback(tunnel.close)
            return stack.enter_context(program)

        yield connect_once


def write(tunnel, frames):
    return tunnel.control(Control(process=TUNNEL_ID, data=frames))


def test_frames_stay_until_a_later_read_confirms_them(tunnel, connect):
    connect()

    first = tunnel.read(0, 30)

    assert [*decode_frames(first.chunks[0][1])] == [(Kind.OPEN, 0, PORT, b"")]
    assert tunnel.read(0, 0) == first
    assert not tunnel.read(first.next_offset, 0).chunks
    with pytest.raises(TooLarge):
        tunnel.read(0, 0)


def test_a_client_that_gives_credit_but_does_not_read_fills_only_the_buffer(tunnel, connect):
    program = connect()
    tunnel.read(0, 30)
    write(tunnel, encode_frame(Kind.CREDIT, 0, 1 << 30))

    program.settimeout(0.3)
    with pytest.raises(TimeoutError):
        program.sendall(bytes(4 << 20))


def test_a_connection_waits_for_descriptors(tunnel, connect, failures):
    connect()
    offset = tunnel.read(0, 30).next_offset

    connect()
    write(tunnel, encode_frame(Kind.CLOSE, 0))

    frames = b""
    while encode_frame(Kind.OPEN, 1, PORT) not in frames:
        output = tunnel.read(offset + len(frames), 30)
        frames += output.chunks[0][1]
    assert frames == encode_frame(Kind.CLOSE, 0) + encode_frame(Kind.OPEN, 1, PORT)
    assert not failures


def test_a_connection_without_a_thread_ends_the_container(tunnel, failures, monkeypatch):
    def refuse(_thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    with Accepted(socket.AF_UNIX) as accepted:
        tunnel.relay(accepted)

    assert "failed to forward" in failures[0].message


@pytest.mark.parametrize(
    "fields", [{"data": b"junk"}, {"data": encode_frame(Kind.OPEN, 0, 22)}, {"signal": 9}]
)
def test_a_client_can_only_answer(tunnel, fields: dict[str, Any]):
    with pytest.raises(Invalid):
        tunnel.control(Control(process=TUNNEL_ID, **fields))


def test_a_read_fails_once_the_container_has_ended(tunnel):
    reading = call_in_thread(lambda: tunnel.read(0, 30))

    tunnel.close()

    assert isinstance(reading.exception(10), SandboxError)

"""A client without a URL uses its user's own server, and sends nothing of value to anything else."""

from __future__ import annotations

import http.server
import os
import socket
import stat
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from accord.client import DEFAULT_URL, AccordClientError, Client, Unreachable, local_server
from accord.client.api import resolve_server
from accord.client.local_server import LocalServer, register_server
from tests.support.unprivileged import UID

OWN = LocalServer("http://127.0.0.1:7100", "secret")
LIVE = b'{"problems": []}'
KILLED_SERVER = f"""
import os
from accord.client.local_server import LocalServer, register_server
with register_server(LocalServer({OWN.url!r})):
    os.kill(os.getpid(), 9)
"""
Listen = Callable[[int, bytes], list[str]]


@pytest.fixture(autouse=True)
def records(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory of the records. Nothing listens at the default URL."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.delenv("ACCORD_URL", raising=False)
    monkeypatch.delenv("ACCORD_TOKEN", raising=False)
    monkeypatch.setattr(local_server, "DEFAULT_URL", "http://127.0.0.1:1")
    return tmp_path / "accord" / "servers"


@pytest.fixture
def listen(monkeypatch: pytest.MonkeyPatch) -> Iterator[Listen]:
    """Start a program with a fixed response at the default URL. Return the requests that it gets."""

    def start(status: int, body: bytes) -> list[str]:
        received: list[str] = []

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                received.append(f"{self.requestline}\n{self.headers}")
                self.wfile.write(b"HTTP/1.0 %d x\r\n\r\n%s" % (status, body))

        server = stack.enter_context(http.server.HTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        stack.callback(server.shutdown)
        monkeypatch.setattr(local_server, "DEFAULT_URL", f"http://127.0.0.1:{server.server_port}")
        return received

    with ExitStack() as stack:
        yield start


def test_registered_server_is_found_until_it_stops(records: Path) -> None:
    with register_server(OWN):
        assert resolve_server(None, None) == (OWN.url, "secret")
        assert [stat.S_IMODE(path.stat().st_mode) for path in records.iterdir()] == [0o600]
    with pytest.raises(Unreachable, match="accord up"):
        Client()
    assert list(records.iterdir()) == []


def test_recorded_token_goes_to_its_server_only() -> None:
    with register_server(OWN):
        assert resolve_server(f"{OWN.url}/", None) == (OWN.url, "secret")
        assert resolve_server(None, "mine") == (OWN.url, "mine")
        assert resolve_server("127.0.0.1:7101", None) == ("http://127.0.0.1:7101", None)


def test_record_of_a_killed_server_is_ignored_and_later_deleted(records: Path) -> None:
    subprocess.run([sys.executable, "-c", KILLED_SERVER], check=False)
    (stale,) = records.iterdir()
    with pytest.raises(Unreachable):
        Client()
    with register_server(OWN):
        assert not stale.exists()


def test_record_from_another_machine_or_container_is_ignored_and_kept(records: Path) -> None:
    with register_server(OWN):
        (record,) = records.iterdir()
        foreign = record.rename(record.with_name(f"other-{record.name}"))
        with pytest.raises(Unreachable):
            Client()
    with register_server(OWN):
        assert foreign.exists()


@pytest.mark.requires("root")
def test_record_of_another_user_is_ignored(records: Path) -> None:
    with register_server(OWN):
        os.chown(next(records.iterdir()), UID, UID)
        with pytest.raises(Unreachable):
            Client()


def test_choice_among_several_servers_is_never_arbitrary(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_server, "DEFAULT_URL", DEFAULT_URL)
    with register_server(OWN), register_server(LocalServer("http://127.0.0.1:7200")):
        with pytest.raises(AccordClientError, match=r"7100, .*7200\. Choose one"):
            Client()
        with register_server(LocalServer("http://127.0.0.1:7300", has_default_data=True)):
            assert Client().url == "http://127.0.0.1:7300"
            with register_server(LocalServer(DEFAULT_URL)):
                assert Client().url == DEFAULT_URL


@pytest.mark.parametrize(
    ("status", "body"),
    [
        (200, b"<html>"),
        (200, b'{"status": "ok"}'),
        (200, b"[]"),
        (403, b""),
        (404, b""),
        (500, LIVE),
    ],
)
def test_another_program_on_the_default_port_gets_no_token(
    listen: Listen, status: int, body: bytes
) -> None:
    received = listen(status, body)
    with pytest.raises(Unreachable, match="is not known to be one"):
        Client(token="secret")
    assert "secret" not in "".join(received)


def test_silent_program_on_the_default_port_is_not_a_server(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(local_server, "_PROBE_TIMEOUT_SECONDS", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        monkeypatch.setattr(local_server, "DEFAULT_URL", url)
        with pytest.raises(Unreachable):
            Client()


def test_own_tunnel_on_the_default_port_is_used_unless_a_server_is_registered(
    listen: Listen,
) -> None:
    listen(200, LIVE)
    assert Client().url == local_server.DEFAULT_URL
    with register_server(OWN):
        assert Client().url == OWN.url


@pytest.mark.requires("root")
def test_perfect_impostor_of_another_user_gets_no_request(listen: Listen) -> None:
    os.seteuid(UID)  # a socket belongs to the user who created it
    try:
        received = listen(200, LIVE)
    finally:
        os.seteuid(0)
    with pytest.raises(Unreachable):
        Client()
    assert received == []

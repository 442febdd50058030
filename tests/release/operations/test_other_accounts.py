"""Other local accounts are untrusted: they can reach only the website of ``accord up``."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from accord.client import Client
from tests.support.other_user import public_directory, try_as_other_user
from tests.support.rpc_helpers import PING_RESPONSE, remote_client, serving
from tests.support.running_server import RunningServer, clean_env


@pytest.fixture(scope="module")
def running() -> Iterator[RunningServer]:
    """A server whose data directory path is longer than a Unix socket address may be."""
    with public_directory() as directory:
        data = directory / ("a" * 100) / ("b" * 100)
        data.parent.mkdir()
        server = RunningServer(data)
        server.start()
        server.wait_healthy()
        yield server
        server.stop()


def processes(running: RunningServer) -> list[psutil.Process]:
    """All that belong to it."""
    boot = psutil.Process(running.pids()["boot"])
    return [boot, *boot.children(recursive=True)]


def test_it_works_in_a_directory_with_a_long_name(running: RunningServer) -> None:
    with Client(running.url) as client:
        assert client.run(execute="echo hello").stdout == "hello\n"


def test_nothing_but_the_website_listens_for_others(running: RunningServer) -> None:
    connections = []
    for process in processes(running):
        with suppress(psutil.NoSuchProcess):  # a sandbox of an earlier task
            connections += process.net_connections("all")

    ports = {
        connection.laddr.port
        for connection in connections
        if connection.status == psutil.CONN_LISTEN
    }
    assert ports == {int(url.rpartition(":")[2]) for url in (running.url, running.debug_url)}

    paths = {
        str(connection.laddr)
        for connection in connections
        if connection.family == 1 and connection.laddr
    }
    # Every account can reach an abstract name. Those that lock uids or mark ports accept no connection.
    for name in (path for path in paths if not path.startswith("/")):
        assert name.startswith(("@accord-uid/", "@accord-port/"))
        with socket.socket(socket.AF_UNIX) as client, pytest.raises(ConnectionRefusedError):
            client.connect(name.replace("@", "\0"))


@pytest.mark.requires("root")
def test_others_reach_neither_its_files_nor_its_judicator(running: RunningServer) -> None:
    own = [running.data, *running.data.rglob("*")]
    # Mounted in sandboxes: only what compilers make of their own files.
    libraries = running.data / "executor" / "libraries"
    # The uids of sandboxes pass through these, whose parents are private.
    for name in (
        "environments/layers",
        "scratch/tasks",
        "workspaces/images/layers",
        "workspaces/sandboxes",
    ):
        mounted = running.data / "executor" / name
        own.remove(mounted)
        assert try_as_other_user("open", mounted) == "PermissionError"

    accessible = set()
    for path in own:
        with suppress(FileNotFoundError):  # the spooled result of an earlier task
            if path.lstat().st_mode & 0o077 and not path.is_socket():
                accessible.add(path)
    assert {
        path for path in accessible if path != libraries and libraries not in path.parents
    } == set()
    assert try_as_other_user("open", libraries) == "PermissionError"

    judicator = running.data / "run" / "judicator.d" / "socket"
    assert judicator.is_socket()
    assert try_as_other_user("open", running.data) == "PermissionError"
    for directory in (running.data, *judicator.parents[:2]):
        directory.chmod(0o711)  # so that the socket itself must refuse
    assert try_as_other_user("connect", judicator) == "PermissionError"
    judicator.chmod(0o666)
    assert try_as_other_user("connect", judicator) == ""


def test_a_port_for_the_judicator_is_refused_with_what_to_do(tmp_path: Path) -> None:
    argv = [sys.executable, "-m", "accord", "up", "--port", "0", "--data", str(tmp_path)]
    command = [*argv, "--judicator-host", "192.0.2.1"]
    result = subprocess.run(command, capture_output=True, text=True, env=clean_env(), timeout=60)
    assert result.returncode == 1
    assert "Add --join" in result.stderr


@pytest.mark.requires("root")
def test_only_the_owner_can_connect_even_in_a_world_writable_directory():
    with public_directory() as directory, serving(address=str(directory / "socket")) as server:
        path = Path(server.address)
        assert try_as_other_user("connect", path) == "PermissionError"
        with remote_client(server.address) as owner:
            assert owner.ping() == PING_RESPONSE
        path.chmod(0o666)
        assert try_as_other_user("connect", path) == ""  # so it was the mode that kept it out

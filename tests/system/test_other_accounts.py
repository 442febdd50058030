"""Other accounts of the machine are strangers: of ``accord up`` they reach the website alone."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from accord.client import Client
from tests.support.platforms import RunningPlatform, clean_env
from tests.support.served import PONG, remote, serving
from tests.support.strangers import needs_root, open_folder, stranger


@pytest.fixture(scope="module")
def running() -> Iterator[RunningPlatform]:
    """A platform whose data directory is longer than a socket's address may be."""
    with open_folder() as folder:
        data = folder / ("a" * 100) / ("b" * 100)
        data.parent.mkdir()
        made = RunningPlatform(data)
        made.start()
        made.wait_healthy()
        yield made
        made.stop()


def processes(running: RunningPlatform) -> list[psutil.Process]:
    """All that belong to it."""
    boot = psutil.Process(running.pids()["boot"])
    return [boot, *boot.children(recursive=True)]


def test_it_works_in_a_directory_with_a_long_name(running: RunningPlatform) -> None:
    with Client(running.url) as client:
        assert client.run(execute="echo hello").stdout == "hello\n"


def test_nothing_but_the_website_listens_for_others(running: RunningPlatform) -> None:
    found = [one for process in processes(running) for one in process.net_connections("all")]
    ports = {one.laddr.port for one in found if one.status == psutil.CONN_LISTEN}
    assert ports == {int(url.rpartition(":")[2]) for url in (running.url, running.debug_url)}
    paths = {str(one.laddr) for one in found if one.family == 1 and one.laddr}
    assert {path for path in paths if not path.startswith("/")} == set()  # abstract names


@needs_root
def test_others_reach_neither_its_files_nor_its_judicator(running: RunningPlatform) -> None:
    own = [running.data, *running.data.rglob("*")]
    shown = (
        running.data / "executor" / "libraries"
    )  # to boxes: only what compilers make of their own files
    seen = {path for path in own if path.lstat().st_mode & 0o077 and not path.is_socket()}
    assert {path for path in seen if path != shown and shown not in path.parents} == set()
    assert stranger("open", shown) == "PermissionError"
    judicator = running.data / "run" / "judicator.socket"
    assert judicator.is_socket()
    assert stranger("open", running.data) == "PermissionError"
    for folder in (running.data, judicator.parent):
        folder.chmod(0o711)  # so that the socket itself must refuse
    assert stranger("connect", judicator) == "PermissionError"
    judicator.chmod(0o666)
    assert stranger("connect", judicator) == ""


def test_a_port_for_the_judicator_is_refused_with_what_to_do(tmp_path: Path) -> None:
    argv = [sys.executable, "-m", "accord", "up", "--port", "0", "--data", str(tmp_path)]
    asked = [*argv, "--judicator-host", "192.0.2.1"]
    done = subprocess.run(asked, capture_output=True, text=True, env=clean_env(), timeout=60)
    assert done.returncode == 1
    assert "Add --join" in done.stderr


@needs_root
def test_only_its_owner_reaches_it_also_in_a_folder_of_all():
    with open_folder() as folder, serving(address=str(folder / "socket")) as server:
        path = Path(server.address)
        assert stranger("connect", path) == "PermissionError"
        with remote(server.address) as owner:
            assert owner.ping() == PONG
        path.chmod(0o666)
        assert stranger("connect", path) == ""  # so it was the mode that kept it out

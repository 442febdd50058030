"""User-supplied Python packages: created with the CLI, imported by programs."""

from __future__ import annotations

import io
import os
import tarfile
import zipfile
from pathlib import Path

import pytest

from accord.client import Client, NotFound
from accord.client.environments import create_environment, detect_target
from accord.futures import Executor
from tests.support.command_line import accord
from tests.support.running_server import RunningServer

PRINT_VERSION = "import tiny; print(tiny.version, tiny.__file__)"


def put_environment(client: Client, version: str) -> None:
    """Store an environment with a package that exposes its version."""
    data = f"version = {version!r}".encode()
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w:gz") as tar:
        entry = tarfile.TarInfo("tiny/__init__.py")
        entry.size = len(data)
        tar.addfile(entry, io.BytesIO(data))
    archive.seek(0)
    probe = client.run("import sysconfig; print(sysconfig.get_python_version())", language="python")
    client.put_environment("sci", archive, probe.stdout.strip())


DIST_INFO = "tiny-1.0.dist-info"


@pytest.fixture
def wheel(tmp_path: Path) -> Path:
    """A package as it is downloaded."""
    path = tmp_path / "tiny-1.0-py3-none-any.whl"
    with zipfile.ZipFile(path, "w") as file:
        file.writestr("tiny/__init__.py", "version = '1.0'")
        file.writestr(f"{DIST_INFO}/METADATA", "Metadata-Version: 2.1\nName: tiny\nVersion: 1.0\n")
        file.writestr(f"{DIST_INFO}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        file.writestr(f"{DIST_INFO}/RECORD", "tiny/__init__.py,,\n")
    return path


def test_packages_installed_locally_are_importable_in_the_sandbox(
    server: RunningServer, client: Client, tmp_path: Path, wheel: Path
) -> None:
    (tmp_path / "requirements.txt").write_text(str(wheel))
    result = accord(server, "env", "create", "made", "-r", "requirements.txt", cwd=tmp_path)
    assert (result.returncode, result.stdout) == (0, b"made\n"), result.stderr
    task = client.run(PRINT_VERSION, language="python", environment="made")
    assert task.stdout == "1.0 /env/tiny/__init__.py\n", task.stderr
    starter = f"import subprocess\nsubprocess.run(['python', '-c', {PRINT_VERSION!r}])"
    assert client.run(starter, language="python", environment="made").stdout == task.stdout


def test_retry_keeps_the_original_environment_version(client: Client) -> None:
    put_environment(client, "1.0")
    first = client.run(PRINT_VERSION, language="python", environment="sci")
    put_environment(client, "2.0")
    assert client.wait(client.retry(first.id).id).stdout.startswith("1.0 ")
    assert client.run(PRINT_VERSION, language="python", environment="sci").stdout.startswith("2.0 ")


def test_an_environment_is_read_only_and_for_tasks_that_name_it(client: Client) -> None:
    put_environment(client, "1.0")
    writes = client.run("open('/env/x', 'w')", language="python", environment="sci")
    assert "Read-only file system" in writes.stderr
    assert "No module named" in client.run(PRINT_VERSION, language="python").stderr
    client.delete_environment("sci")
    with pytest.raises(NotFound, match="accord env create"):
        client.submit(PRINT_VERSION, language="python", environment="sci")


@pytest.mark.parametrize(
    "argv",
    [
        ("run", "tells.py"),
        ("map", "python3 tells.py {}", "x"),
        ("batch", "submit", "--template", "tells.py", "--wait"),
    ],
    ids=lambda argv: argv[0],
)
def test_commands_name_an_environment(
    server: RunningServer, client: Client, tmp_path: Path, argv: tuple[str, ...]
) -> None:
    put_environment(client, "1.0")
    (tmp_path / "tells.py").write_text(PRINT_VERSION)
    result = accord(server, *argv, "--environment", "sci", cwd=tmp_path)
    assert result.returncode == 0, result.stderr


def test_functions_have_an_environment_too(
    server: RunningServer, client: Client, wheel: Path
) -> None:
    create_environment(client, "sci", [str(wheel)], detect_target(client))
    with Executor(url=server.url, environment="sci", project=False) as executor:
        assert executor.submit(lambda: __import__("tiny").version).result(100) == "1.0"


def test_packages_target_the_executors_architecture(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("accord.client.environments._LOCAL_MACHINE", "that of a laptop")
    assert detect_target(client).machine == os.uname().machine


def test_environment_with_a_link_is_bad_input(client: Client, tmp_path: Path) -> None:
    link = tarfile.TarInfo("link")
    link.type, link.linkname = tarfile.SYMTYPE, "elsewhere"
    with tarfile.open(tmp_path / "env.tar.gz", "w:gz") as archive:
        archive.addfile(link)
    client.put_environment("with-link", tmp_path / "env.tar.gz")
    task = client.wait(client.submit("", language="python", environment="with-link").id)
    assert (task.status, task.reason) == ("failed", "bad_input")

"""User-supplied Python packages: created with the CLI, imported by programs."""

from __future__ import annotations

import io
import json
import os
import shutil
import tarfile
import zipfile
from pathlib import Path

import pytest

from accord.client import Client, NotFound
from accord.client.environments import detect_target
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
    client.put_environment("sci", archive, "3.11")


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


def version() -> str:
    import tiny  # type: ignore[import-not-found]  # it is in the environment alone

    return str(tiny.version)


def test_functions_have_an_environment_too(server: RunningServer, client: Client) -> None:
    put_environment(client, "3.0")
    with Executor(server.url, environment="sci") as executor:
        assert executor.submit(version).result(100) == "3.0"


def test_functions_find_the_packages_of_their_caller(
    server: RunningServer,
    client: Client,
    tmp_path: Path,
    wheel: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
) -> None:
    packages = tmp_path / "site-packages"
    shutil.unpack_archive(wheel, packages, "zip")
    (packages / DIST_INFO / "direct_url.json").write_text(json.dumps({"url": wheel.as_uri()}))
    monkeypatch.syspath_prepend(packages)
    before = client.environments()
    with Executor(server.url) as executor:
        assert executor.submit(len, "needs none").result(100) == 10
        assert client.environments() == before
        assert list(executor.map(lambda _: version(), range(3))) == ["1.0"] * 3
    assert "Accord installs tiny" in capfd.readouterr().err
    after = client.environments()
    assert len(after) == len(before) + 1
    with Executor(server.url) as executor:  # that of the next run finds it there
        assert executor.submit(version).result(100) == "1.0"
    assert (client.environments(), capfd.readouterr().err) == (after, "")
    with Executor(server.url, environment=None) as executor:
        assert isinstance(executor.submit(version).exception(100), ModuleNotFoundError)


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

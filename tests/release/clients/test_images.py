"""From a private registry to a task in the image, with every part of Accord run by an ordinary user."""

from __future__ import annotations

import base64
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from accord.client import Client
from accord.core.model.images import IMAGE_ARCHITECTURES
from tests.support import unprivileged
from tests.support.images import (
    HTPASSWD,
    LOGIN,
    MARKER,
    MARKER_PATH,
    build_image,
    entry,
    push_image,
    run_registry,
)
from tests.support.other_user import public_directory
from tests.support.running_server import RunningServer, clean_env

pytestmark = [pytest.mark.requires("root"), pytest.mark.timeout(300)]

UID = unprivileged.UID


class Account:
    """An ordinary user with a home directory and a server."""

    def __init__(self, directory: Path) -> None:
        self.home = directory / "home"
        self.home.mkdir()
        os.chown(self.home, UID, UID)
        names = ("HOME", "TMPDIR", "XDG_CACHE_HOME", "XDG_STATE_HOME", "XDG_RUNTIME_DIR")
        self._env = unprivileged.install_server(directory) | dict.fromkeys(names, str(self.home))
        self.server = RunningServer(self.home / "data", (), **self._env)
        self.server.python = (
            *("setpriv", f"--reuid={UID}", f"--regid={UID}", "--clear-groups"),
            *("env", f"--chdir={self.home}", unprivileged.find_python()),
        )

    def create_environment(self, name: str, *image: str) -> subprocess.CompletedProcess[str]:
        argv = [*self.server.python, "-m", "accord", "env", "create", name, "--image", *image]
        env = clean_env(ACCORD_URL=self.server.url, **self._env)
        return subprocess.run(argv, env=env, capture_output=True, text=True, check=False)

    def log_in(self, registry: str) -> None:
        """Write what ``docker login`` does."""
        auths = {registry: {"auth": base64.b64encode(LOGIN.encode()).decode()}}
        (self.home / ".docker").mkdir()
        (self.home / ".docker" / "config.json").write_text(json.dumps({"auths": auths}))


@pytest.fixture
def account() -> Iterator[Account]:
    with public_directory() as directory:
        created = Account(directory)
        try:
            created.server.start()
            yield created
        finally:
            created.server.stop()


def test_an_ordinary_user_runs_tasks_in_an_image_from_a_private_registry(
    account: Account, tmp_path: Path
) -> None:
    image = build_image(
        tmp_path,
        [entry("opt/old"), entry("opt/kept", mode=0o600)],
        [entry("opt/.wh.old"), entry("opt/large", os.urandom(2 << 20))],
        env={"WHO": "ada"},
    )
    with run_registry(tmp_path, HTPASSWD) as registry:
        reference = push_image(image, registry, "lab:1", "--dest-creds", LOGIN, "--format", "v2s2")
        assert "docker login" in account.create_environment("lab", reference).stderr
        account.log_in(registry)

        # The first try pulls everything, and then cannot upload.
        platform = f"linux/{IMAGE_ARCHITECTURES[os.uname().machine]}"
        interrupted = account.create_environment(
            "lab", reference, "--platform", platform, "--token", "wrong"
        )
        assert (interrupted.stdout, "Checking layer 3" in interrupted.stderr) == ("", True), (
            interrupted.stderr
        )
        largest = max(tmp_path.glob("registry/**/data"), key=lambda path: path.stat().st_size)
        shutil.rmtree(largest.parent)  # the second try must not need it
        resumed = account.create_environment("lab", reference)
        assert resumed.stdout == "lab\n", resumed.stderr
        assert "Uploading layer 3 of 3" in resumed.stderr
    assert list(account.home.glob("accord/images/*")) == []

    script = f"cat {MARKER_PATH}; echo $WHO >> /opt/kept; cat /opt/kept; ls /opt"
    layers = account.server.data / "executor" / "environments" / "layers"
    unpacked = []
    for is_restarted in (False, True):
        if is_restarted:
            account.server.stop()
            account.server.start()
        with Client(account.server.url) as client:
            task = client.run(execute=script, environment="lab")
        assert task.stdout == f"{MARKER}ada\nkept\nlarge\n", task.raw
        unpacked.append({(path.name, path.stat().st_uid) for path in layers.iterdir()})
    assert unpacked[0] == unpacked[1]
    assert [owner for _, owner in unpacked[0]] == [UID] * 3

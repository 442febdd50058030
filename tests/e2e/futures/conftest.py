"""Scripts as a researcher runs them: in a directory of their own, with a Python of their own."""

from __future__ import annotations

import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.requirements import require
from tests.support.running_server import RunningServer, clean_env, offer_own_python


class Lab:
    """A project directory."""

    def __init__(self, path: Path, url: str) -> None:
        self.path = path
        self.env = clean_env(ACCORD_URL=url)
        self.python = [sys.executable]
        path.mkdir()

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            (self.path / name).parent.mkdir(parents=True, exist_ok=True)
            (self.path / name).write_text(textwrap.dedent(text))

    def start(self, script: str) -> subprocess.Popen[str]:
        self.write({"main.py": "from accord.futures import Executor\n" + textwrap.dedent(script)})
        return subprocess.Popen(
            [*self.python, "main.py"],
            cwd=self.path,
            env=self.env,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )

    def run(self, script: str) -> tuple[str, str]:
        """Return the stdout and stderr of a script, which must succeed."""
        with self.start(script) as process:
            stdout, stderr = process.communicate()
        assert process.returncode == 0, stderr
        return stdout, stderr


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningServer]:
    """A server that has the caller's Python. The README's example runs on one that may lack it."""
    require("sandbox")
    running = RunningServer(tmp_path_factory.mktemp("server") / "data", (), **offer_own_python())
    running.start()
    running.restore()
    yield running
    running.stop()


@pytest.fixture
def lab(tmp_path: Path, server: RunningServer) -> Lab:
    return Lab(tmp_path / "lab", server.url)

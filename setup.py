"""Adds the server's built parts to the wheel. Everything else about the package is in pyproject.toml."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py

SERVER_PYTHON = tuple(map(int, Path(".python-version").read_text(encoding="utf-8").split(".")))
MAKE_TIMEOUT_SECONDS = 900


class BuildWithServerParts(build_py):
    """Builds the manual, the editor and the native init, if a server could run on this Python.

    The client must install without them, so a failure only warns.
    """

    def run(self) -> None:
        # For an editable installation, the checkout's own make targets build the parts.
        if sys.platform == "linux" and sys.version_info >= SERVER_PYTHON and not self.editable_mode:
            try:
                build_server_parts()
            except (OSError, subprocess.SubprocessError) as error:
                self.warn(f"The server will lack its manual, editor or native init: {error}")
        super().run()


def build_server_parts() -> None:
    """Build the parts below src, with tools that are deleted afterwards."""
    # pip's PYTHONPATH isolates this process, and would hide the packages of the tools' environment.
    env = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    with tempfile.TemporaryDirectory() as tools:
        variables = [f"VENV={tools}", f"PYTHON={sys.executable}"]
        command = ["make", "--keep-going", "server-parts", *variables]
        subprocess.run(command, env=env, check=True, timeout=MAKE_TIMEOUT_SECONDS)


setup(cmdclass={"build_py": BuildWithServerParts})

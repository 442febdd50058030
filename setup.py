"""Adds the server's built parts to the wheel. Everything else about the package is in pyproject.toml."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py

SERVER_PYTHON = tuple(map(int, Path(".python-version").read_text(encoding="utf-8").split(".")))
SERVER_PARTS = (
    "accord/gateway/web/static/editor.js",
    "accord/gateway/web/static/docs/**/*.*",
    "accord/sandbox/guest/native_init-*.so",
)
"""Patterns below src."""
UNUSED_DIRECTORIES = (".git", ".venv", ".*_cache", "__pycache__", "build", "dist", "node_modules")
MAKE_TIMEOUT_SECONDS = 600


class BuildWithServerParts(build_py):
    """Builds the editor, the manual and the native init, if the server runs on this Python.

    The client must install without them, so a failure only warns.
    """

    def run(self) -> None:
        super().run()

        can_serve = sys.platform == "linux" and sys.version_info[:2] == SERVER_PYTHON
        # An editable installation is served from src, where the checkout's own make puts the parts.
        if not can_serve or self.editable_mode or is_complete_sdist():
            return
        try:
            build_server_parts(Path(self.build_lib))
        except (OSError, subprocess.SubprocessError) as error:
            self.warn(f"The server may lack its editor, manual or native init: {error}")


def is_complete_sdist() -> bool:
    has_parts = all(any(Path("src").glob(pattern)) for pattern in SERVER_PARTS)
    return has_parts and Path("PKG-INFO").exists()


def build_server_parts(target: Path) -> None:
    """Add to ``target`` each part that can be built. Raises OSError or SubprocessError if one cannot."""
    # pip's PYTHONPATH isolates this process, and would hide the packages of make's own environment.
    env = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    command = ["make", "--keep-going", "server-parts", f"PYTHON={sys.executable}"]

    # In a copy, because root's files would be in the way of the checkout's owner.
    with tempfile.TemporaryDirectory() as directory:
        copy = Path(directory, "accord")
        shutil.copytree(
            ".", copy, symlinks=True, ignore=shutil.ignore_patterns(*UNUSED_DIRECTORIES)
        )
        make = subprocess.run(command, cwd=copy, env=env, check=False, timeout=MAKE_TIMEOUT_SECONDS)

        for pattern in SERVER_PARTS:
            for path in filter(Path.is_file, (copy / "src").glob(pattern)):
                destination = target / path.relative_to(copy / "src")
                destination.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(path, destination)
    make.check_returncode()


setup(cmdclass={"build_py": BuildWithServerParts})

"""Adds the website's code editor to the wheel. Everything else about the package is in pyproject.toml."""

import shutil
import subprocess
import tempfile
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py

EDITOR_BUNDLE = Path("accord/gateway/web/static/editor.js")
NPM_TIMEOUT_SECONDS = 300


class BuildWithEditor(build_py):
    """Bundles the editor if npm works. The client must install without it, so a failure only warns."""

    def run(self) -> None:
        super().run()
        if self.editable_mode:  # a checkout is served from src, where "make editor" puts the bundle
            return
        try:
            bundle = build_editor()
        except (OSError, subprocess.SubprocessError) as error:
            self.warn(f"The website's editor was not built, which needs Node and npm: {error}")
        else:
            Path(self.build_lib, EDITOR_BUNDLE).write_bytes(bundle)


def build_editor() -> bytes:
    """Return the bundle. It is built in a copy, so that the source tree stays unchanged."""
    npm = shutil.which("npm") or "npm"  # on Windows it is npm.cmd
    with tempfile.TemporaryDirectory() as root:
        copy = Path(root, "editor")
        shutil.copytree("editor", copy, ignore=shutil.ignore_patterns("node_modules"))
        for arguments in (["ci", "--no-audit", "--no-fund"], ["run", "build"]):
            subprocess.run([npm, *arguments], cwd=copy, check=True, timeout=NPM_TIMEOUT_SECONDS)
        return Path(root, "src", EDITOR_BUNDLE).read_bytes()


setup(cmdclass={"build_py": BuildWithEditor})

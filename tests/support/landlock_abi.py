"""Runs a command in which Accord sees an older version of Landlock: ``python3 FILE ABI COMMAND...``

Sandboxes then request only that version's rights and scopes, so the kernel really leaves open what an
older one would. A seccomp filter cannot fake the version: it can only make a call fail, unless it has a
listener, and the sandbox needs the only one. This script therefore replaces ``landlock_version`` through
a ``sitecustomize`` module, in every Python process that inherits PYTHONPATH.

It needs only the standard library.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path

_SITE_MODULE = """
import sys
from importlib.machinery import PathFinder

class Finder:
    @staticmethod
    def find_spec(name, path, target=None):
        if name != "accord.sandbox.launch.landlock":
            return None
        spec = PathFinder.find_spec(name, path)
        execute = spec.loader.exec_module

        def execute_and_patch(module):
            execute(module)
            version = min({abi}, module.landlock_version())
            module.landlock_version = lambda: version

        spec.loader.exec_module = execute_and_patch
        return spec

sys.meta_path.insert(0, Finder)
"""


def write_site_module(directory: Path, abi: int) -> None:
    """Make each Python that has ``directory`` on its PYTHONPATH use at most this version."""
    module = directory / "sitecustomize.py"
    module.write_text(_SITE_MODULE.format(abi=abi))
    module.chmod(0o644)
    directory.chmod(0o755)


def main(abi: str, *command: str) -> int:
    """Return the command's exit code, as a shell reports it."""
    # Not in TMPDIR, which the command's other users may be unable to enter.
    with tempfile.TemporaryDirectory(prefix="accord-landlock-abi-", dir="/tmp") as directory:
        write_site_module(Path(directory), int(abi))
        python_path = os.pathsep.join(filter(None, [directory, os.environ.get("PYTHONPATH")]))
        code = subprocess.call(command, env={**os.environ, "PYTHONPATH": python_path})
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))

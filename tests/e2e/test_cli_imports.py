"""A command starts quickly, because it imports neither the apps nor the other commands."""

import subprocess
import sys

PROGRAM = """
import sys
from accord.entrypoints.cli import build_app
build_app(sys.argv[1])
print(*sys.modules)
"""


def test_a_command_imports_only_itself():
    argv = [sys.executable, "-c", PROGRAM, "run"]
    loaded = subprocess.run(argv, capture_output=True, text=True, check=True).stdout.split()
    assert "accord.cli.user.run" in loaded
    others = ("accord.apps", "accord.cli.admin", "accord.cli.user.batch", "psutil")
    assert [name for name in loaded if name.startswith(others)] == []

"""A command starts quickly, because it imports neither the apps nor the other commands."""

import subprocess
import sys

import pytest

PROGRAM = """
import sys
from accord.entrypoints.cli import build_app
build_app(sys.argv[1:])
print(*sys.modules)
"""


def test_a_command_imports_only_itself():
    argv = [sys.executable, "-c", PROGRAM, "run"]
    loaded = subprocess.run(argv, capture_output=True, text=True, check=True).stdout.split()
    assert "accord.cli.user.run" in loaded
    others = ("accord.apps", "accord.cli.admin", "accord.cli.user.batch", "psutil")
    assert [name for name in loaded if name.startswith(others)] == []


@pytest.mark.parametrize("word", ["--help", "help", "--version", "version"])
def test_help_and_version_import_no_library(word):
    argv = [sys.executable, "-X", "importtime", "-m", "accord", word]
    imported = subprocess.run(argv, capture_output=True, text=True, check=True).stderr.split()
    assert "accord.entrypoints.cli" in imported
    assert not {"typer", "msgspec", "accord.client"} & set(imported)

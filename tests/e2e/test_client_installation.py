"""A client installation works without the server's packages, and without what only Unix has."""

import os
import re
import subprocess
import sys
import tomllib
from importlib import metadata

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from accord.entrypoints.cli import APP_COMMANDS, KERNEL_COMMANDS
from tests.support.paths import ROOT
from tests.support.running_server import clean_env

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
UNIX_MODULES = ("fcntl", "grp", "pty", "pwd", "resource", "syslog", "termios", "tty")
PRELUDE = """
import os, select, signal, socket, sys
import asyncio, getpass, shutil, subprocess, tempfile  # these choose by platform as they are imported
for name in sys.argv.pop(1).split():
    sys.modules[name] = None
for module, names in (
    (os, "fork geteuid getuid killpg pread sched_getaffinity uname O_CLOEXEC O_NOFOLLOW O_PATH"),
    (select, "epoll poll"),
    (signal, "SIGCHLD SIGKILL SIGPIPE SIGUSR1"),
    (socket, "AF_UNIX"),
):
    for name in names.split():
        delattr(module, name)
"""
ACCORD = "from accord.entrypoints.main import main; main()"


def list_other_modules() -> list[str]:
    """Return the installed top-level modules that ``pip install .`` would not bring."""
    needed, to_visit = {"accord"}, list(PROJECT["dependencies"])
    while to_visit:
        requirement = Requirement(to_visit.pop())
        name = canonicalize_name(requirement.name)
        if name not in needed and (not requirement.marker or requirement.marker.evaluate()):
            needed.add(name)
            to_visit += metadata.requires(name) or ()
    return [
        module
        for module, owners in metadata.packages_distributions().items()
        if not needed & set(map(canonicalize_name, owners))
    ]


@pytest.fixture(scope="module")
def client_python():
    blocked = " ".join([*UNIX_MODULES, *list_other_modules()])

    def run(code, *arguments, stdin=""):
        argv = [sys.executable, "-c", PRELUDE + code, blocked, *arguments]
        return subprocess.run(argv, input=stdin, capture_output=True, text=True, env=clean_env())

    return run


def test_the_sdk_and_the_user_commands_import(client_python):
    modules = {
        command.target.partition(":")[0]
        for command in (*KERNEL_COMMANDS, *APP_COMMANDS)
        if not command.needs_server_extra
    }
    for package in ("client", "futures"):
        for path in (ROOT / "src" / "accord" / package).rglob("[a-z]*.py"):
            modules.add(".".join(path.relative_to(ROOT / "src").with_suffix("").parts))
    result = client_python(f"import {', '.join(modules)}")
    assert result.stderr == ""


def test_a_client_runs_programs_on_a_server(client_python, server):
    arguments = ("run", "-", "-l", "python", "--url", server.url)
    result = client_python(ACCORD, *arguments, stdin="print(6 * 7)")
    assert (result.returncode, result.stdout, result.stderr) == (0, "42\n", "")
    result = client_python(ACCORD, "show", "0" * 26, "--url", server.url)
    assert (result.returncode, "Unexpected" in result.stderr) == (1, False), result.stderr


def test_the_help_marks_the_server_commands(client_python):
    assert re.search(r"\bup +Needs the server extra", client_python(ACCORD, "--help-all").stdout)


@pytest.mark.parametrize(
    "command", ["up --port 7100", "cluster up --help", "run - -l python", "serve node"]
)
def test_a_server_command_says_how_to_get_the_extra(client_python, command):
    result = client_python(ACCORD, *command.split())
    assert result.returncode == os.EX_UNAVAILABLE
    assert result.stderr.endswith(f" -e '{ROOT}[server]'\n")

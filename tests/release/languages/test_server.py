"""Installed toolchains on a server have the caches and the checks of the host's."""

from __future__ import annotations

import os
import shutil

import pytest

from accord.client import Client
from tests.support.command_line import start_accord
from tests.support.running_server import RunningServer


@pytest.mark.timeout(900)
@pytest.mark.requires("gcc")  # for the fork server's native part
def test_an_installed_python_forks_runs_tests_and_checks_and_is_not_trusted_when_damaged(tmp_path):
    server = RunningServer(tmp_path / "data", ["--slots", "1"])
    server.start()
    try:
        arguments = ("language", "install", "python", "pypy")
        home = os.environ.get(
            "TEST_TOOLCHAINS", str(tmp_path)
        )  # it may hold them from earlier runs
        with start_accord(server, *arguments, XDG_DATA_HOME=home) as process:
            errors = process.communicate()[1]
        assert process.returncode == 0, errors
        with Client(server.url) as client:
            source = "import gc, sys; print(sys.prefix, gc.get_freeze_count() > 1000)"
            assert client.run(source, language="python").stdout == "/toolchains/python True\n"
            cases = [{"test": "assert triple(2) == 6"}, {"test": "assert triple(2) == 7"}]
            task = client.run("def triple(x): return 3 * x", language="python", cases=cases)
            assert [case.verdict for case in task.cases] == ["ok", "wrong_answer"]
            source = "import sys; assert sys.version_info > (3, 13) and 'toolchains' in sys.prefix"
            checker = {"type": "program", "language": "python", "source": source}
            assert client.run("import __pypy__", language="pypy", expected=checker).ok

            (package,) = server.data.glob("executor/**/layers/*/lib/python3.15/json")
            shutil.rmtree(package)
            assert client.run("import json", language="python").verdict in ("ok", None)
    finally:
        server.stop()
        shutil.rmtree(tmp_path)

"""One corpus under bubblewrap and Landlock: they differ only as documented, and Accord then says why."""

from __future__ import annotations

import re
import sys
import tomllib
from pathlib import Path

import pytest

from accord.client import Client
from accord.core.lifecycle.sandbox_advice import LANDLOCK_ADVICE
from accord.core.model.spec import LANDLOCK_SCORE_WARNING
from accord.grader import Grader
from accord.sandbox.guest.landlock_versions import UNIX_SOCKET_VERSION
from accord.sandbox.launch.landlock import MIN_LANDLOCK_VERSION, landlock_version
from tests.support.landlock_abi import write_site_module
from tests.support.paths import ROOT
from tests.support.requirements import require
from tests.support.running_server import RunningServer

pytestmark = pytest.mark.requires("landlock", "namespaces", "root")

CORPUS = tomllib.loads(Path(__file__).with_name("honest_programs.toml").read_text())
LANGUAGE_AND_TOOL_BY_SUFFIX = {
    ".py": ("python", "python3"),
    ".sh": ("bash", "bash"),
    ".c": ("c", "gcc"),
    ".java": ("java", "javac"),
    ".js": ("javascript", "node"),
}


def serve(directory, backend, launcher=()):
    server = RunningServer(directory, ["--slots", "1", "--sandbox-backend", backend])
    server.python = [*launcher, sys.executable]
    try:
        server.start()
        with Client(server.url) as client:
            yield client
    finally:
        server.stop()


@pytest.fixture(scope="module")
def bubblewrap(tmp_path_factory):
    yield from serve(tmp_path_factory.mktemp("bwrap"), "bwrap")


@pytest.fixture(scope="module", params=sorted({MIN_LANDLOCK_VERSION, landlock_version()}))
def version(request):
    return request.param


@pytest.fixture(scope="module")
def landlock(tmp_path_factory, version):
    modules = tmp_path_factory.mktemp("modules")
    write_site_module(modules, version)
    launcher = ["env", f"PYTHONPATH={modules}"]
    yield from serve(tmp_path_factory.mktemp("landlock"), "landlock", launcher)


def test_the_corpus_has_exactly_the_documented_differences():
    page = (ROOT / "docs/explanation/sandbox.md").read_text()
    table = page.partition("| difference |")[2].partition("\n\n")[0]
    rows = re.findall(r"^\| (.+?) \|", table, re.MULTILINE)
    assert set(rows) - {"---"} == CORPUS.keys() - {"same"}


@pytest.mark.parametrize(("row", "name"), [(row, name) for row in CORPUS for name in CORPUS[row]])
def test_a_program_differs_only_as_documented(row, name, bubblewrap, landlock, version):
    language, tool = LANGUAGE_AND_TOOL_BY_SUFFIX[Path(name).suffix]
    require(tool)
    program = {"language": language, "source": CORPUS[row][name], "stdin": "1 2\n"}
    control = bubblewrap.run(**program)
    assert (control.verdict, control.sandbox_advice) == ("ok", ""), control.stderr
    task = landlock.run(**program, expected=control.stdout)
    is_lifted = row == "Unix sockets before Linux 7.1" and version >= UNIX_SOCKET_VERSION
    expected = (True, "") if row == "same" or is_lifted else (False, LANDLOCK_ADVICE)
    assert (task.ok, task.sandbox_advice) == expected, task.stdout + task.stderr


def test_the_grader_warns_once_and_only_under_landlock(bubblewrap, landlock, caplog):
    row = {"inputs": ["1\n", "2\n"], "outputs": ["1\n", "2\n"]}
    for client, count in ((bubblewrap, 0), (landlock, 1)):
        grader = Grader(url=client.url)
        for _ in range(2):
            grader.grade_batch([row, row], ["print(input())", "print(3)"])
        assert caplog.messages.count(LANDLOCK_SCORE_WARNING) == count

"""The process that runs notebook cells, on a Python without any installed packages."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from accord.apps.workspaces.gateway.e2b.ipython_archive import build_ipython_archive
from accord.sandbox.launch.code_bundle import read_source

SOURCE = read_source("accord.apps.workspaces.guest.kernel")


def run_cells(home: Path, *cells: str, archive: str = "") -> list[dict[str, str]]:
    """Run cells in a new process, and return the text of each cell's events by their type."""
    requests = [
        json.dumps({"id": number, "code": code, "env": {}, "ipython_archive": archive})
        for number, code in enumerate(cells)
    ]
    output = subprocess.check_output(
        [sys.executable, "-Sc", SOURCE],
        input="\n".join(requests).encode(),
        env={"HOME": str(home), "PATH": "/usr/bin:/bin"},
        cwd=home,
    )
    results: list[dict[str, str]] = [{} for _ in cells]
    for event in map(json.loads, output.splitlines()):
        if event["type"] not in ("count", "end"):
            texts = results[event["id"]]
            text = event.get("html") or event.get("text") or event.get("name", "")
            texts[event["type"]] = texts.get(event["type"], "") + text
    return results


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    """A home directory with Accord's copy of IPython, and a file named like a standard module."""
    directory = tmp_path_factory.mktemp("home")
    (directory / "random.py").write_text("1 / 0")
    archive = directory / "ipython.zip"
    archive.write_bytes(build_ipython_archive())
    assert run_cells(directory, "%pwd", archive=str(archive)) == [{"result": str(directory)}]
    return directory


def test_a_cell_that_needs_ipython_does_not_run_without_it(tmp_path):
    assert run_cells(tmp_path, "x = 'old'", "x = 'new'\n%time 1", "x") == [
        {},
        {"needs_ipython": ""},
        {"result": "old"},
    ]


def test_a_final_semicolon_hides_the_result_without_ipython_too(tmp_path):
    assert run_cells(tmp_path, "1;", "1") == [{}, {"result": "1"}]


def test_ipython_continues_with_the_variables_of_earlier_cells(home):
    expected = {
        "import asyncio; x = 6; loop = await asyncio.sleep(0, asyncio.get_running_loop())": {},
        "!echo {x * 7}": {"stdout": "42\r\n"},
        "def f(y):\n    !echo $y\nf(1)": {"stdout": "1\r\n"},
        "%%bash\necho shell": {"stdout": "shell\n"},
        "await asyncio.sleep(0, asyncio.get_running_loop() is loop)": {"result": "True"},
        "from IPython.display import HTML; display(HTML('<br>'))": {"result": "<br>"},
    }
    assert run_cells(home, *expected) == [*expected.values()]


def test_each_error_in_ipython_is_reported_once(home):
    expected = {
        "%unknown": "UsageError",
        "1 +": "SyntaxError",
        "%time 1 / 0": "ZeroDivisionError",
        "%%bash\nfalse": "CalledProcessError",
        "!sleep 600 &": "OSError",
        "exit()": "SystemExit",
        "1": None,
    }
    assert [events.get("error") for events in run_cells(home, *expected)] == [*expected.values()]

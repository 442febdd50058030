"""A problem package is judged as Kattis's own tools judge it."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
from examples.run import load_examples, start_example

from accord.client import Client
from tests.support.missing_dependency import skip_missing_dependency
from tests.support.paths import ROOT
from tests.support.running_server import clean_env

EXAMPLES = ROOT / "examples"


LANGUAGES_YAML = """\
python3: {compile: "python3 -m py_compile {files}", run: 'python3 "{mainfile}"'}
"""
"""By default problemtools runs Python with PyPy, which is rarely installed."""


@pytest.mark.timeout(400)
def test_example_verdicts_match_its_directories_and_problemtools(server, tmp_path):
    example = load_examples(EXAMPLES)["fewcoins"]
    with Client(server.url) as client:
        result = start_example(client, EXAMPLES / "fewcoins", "fewcoins", example)()
    assert result.as_expected, result.expectation
    verifyproblem = Path(sys.executable).with_name("verifyproblem")
    if not verifyproblem.exists():
        skip_missing_dependency("problemtools is not there. make test-system installs it.")
    (tmp_path / "problemtools").mkdir()
    (tmp_path / "problemtools/languages.yaml").write_text(LANGUAGES_YAML)
    process = subprocess.run(
        [str(verifyproblem), "-t1", "-dsecret/[34]", "-psubmissions", str(EXAMPLES / "fewcoins")],
        capture_output=True,
        text=True,
        check=False,
        env=clean_env(XDG_CONFIG_HOME=str(tmp_path)),
    )
    verdicts = re.findall(r"^ +(\w+)/\S+ \(.*?\) OK: (\w+)", process.stdout, flags=re.MULTILINE)
    assert sorted(verdicts) == [
        ("accepted", "AC"),
        ("accepted", "AC"),
        ("time_limit_exceeded", "TLE"),
        ("wrong_answer", "WA"),
    ], process.stdout + process.stderr

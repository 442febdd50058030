"""A problem package is judged as Kattis's own tools judge it."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest
from examples.run import begin, load_examples

from accord.client import Client
from tests.support.absent import absent
from tests.support.paths import ROOT
from tests.support.platforms import clean_env

EXAMPLES = ROOT / "examples"


PYTHON = """\
python3: {compile: "python3 -m py_compile {files}", run: 'python3 "{mainfile}"'}
"""
"""By default problemtools runs Python in PyPy, which is seldom there."""


@pytest.mark.timeout(400)
def test_the_example_is_judged_as_its_folders_say_and_as_problemtools_does(platform, tmp_path):
    example = load_examples(EXAMPLES)["fewcoins"]
    with Client(platform.url) as client:
        result = begin(client, EXAMPLES / "fewcoins", "fewcoins", example)()
    assert result.as_expected, result.wanted
    control = Path(sys.executable).with_name("verifyproblem")
    if not control.exists():
        absent("problemtools is not there. make test-system installs it.")
    (tmp_path / "problemtools").mkdir()
    (tmp_path / "problemtools/languages.yaml").write_text(PYTHON)
    done = subprocess.run(
        [str(control), "-t1", "-dsecret/[34]", "-psubmissions", str(EXAMPLES / "fewcoins")],
        capture_output=True,
        text=True,
        check=False,
        env=clean_env(XDG_CONFIG_HOME=str(tmp_path)),
    )
    verdicts = re.findall(r"^ +(\w+)/\S+ \(.*?\) OK: (\w+)", done.stdout, flags=re.MULTILINE)
    assert sorted(verdicts) == [
        ("accepted", "AC"),
        ("accepted", "AC"),
        ("time_limit_exceeded", "TLE"),
        ("wrong_answer", "WA"),
    ], done.stdout + done.stderr

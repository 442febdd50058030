"""The commands of the guide to grading homework."""

from __future__ import annotations

import csv
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from accord.cli.admin.launcher import find_free_ports
from tests.support.paths import ROOT
from tests.support.running_server import RunningServer, clean_env

GUIDE = ROOT / "docs" / "howto" / "teaching" / "grading.md"


EXPECTED_FAILURES = [
    "accord problem push sum --course algorithms",
    "accord problem submit sum grace.py",
]
"""Commands that fail on purpose: the guide starts with a wrong expected output, and Grace's program is
wrong.
"""


@pytest.mark.timeout(400)
def test_homework_guide_works_as_written(tmp_path: Path) -> None:
    guides = (GUIDE, GUIDE.with_name("running-a-course.md"), GUIDE.with_name("contests.md"))
    text = "".join(guide.read_text(encoding="utf-8") for guide in guides)
    blocks = re.findall(r"```sh\n(.*?)```", text, flags=re.DOTALL)
    setup, up = blocks[0].strip().rsplit("\n", 1)

    data = tmp_path / "data"
    path = f"{Path(sys.executable).parent}:/usr/bin:/bin"
    data.mkdir()
    env = clean_env(ACCORD_DATA=str(data), PATH=path)
    directory = tmp_path / "home"
    directory.mkdir()
    subprocess.run(["bash", "-ec", setup], cwd=directory, env=env, check=True)

    ports = zip(("judicator", "executor"), find_free_ports(2), strict=True)
    options = [f"--{service}-metrics-port={port}" for service, port in ports]
    server = RunningServer(data, [*shlex.split(up)[2:], *options])
    try:
        server.start()
        script = "\n".join(["trap 'echo \"failed: $BASH_COMMAND\"' ERR", *blocks[1:]])
        result = subprocess.run(
            ["bash", "-c", script],
            cwd=directory,
            env={**env, "ACCORD_URL": server.url},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
    finally:
        server.stop()

    output = result.stdout
    assert (
        re.findall(r"^failed: .*(accord (?:problem|course) .*)", output, flags=re.MULTILINE)
        == EXPECTED_FAILURES
    ), output
    assert "expected -1, got -2." in " ".join(output.split())
    assert "wrong_answer 1 of 2 points" in output

    scores = list(csv.DictReader((directory / "scores.csv").read_text().splitlines()))
    assert {row["user"]: row["sum"] for row in scores} == {
        "grace@uni.example": "1",
        "alan@uni.example": "",
    }
    corrected = re.search(
        r"^algorithms/sum +grace@uni.example +2/3 .* 1 +2 +1/2 *$", output, flags=re.MULTILINE
    )
    assert corrected, output

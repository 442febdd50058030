"""The page for teachers is true: its commands are run as they stand there, in their order."""

from __future__ import annotations

import csv
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from accord.cli.admin.launcher import free_ports
from tests.support.paths import ROOT
from tests.support.platforms import RunningPlatform, clean_env

PAGE = ROOT / "docs" / "howto" / "homework.md"
FAIL = ["accord problem push sum --course algorithms", "accord problem submit sum grace.py"]
"""Commands that fail on purpose: the page has a wrong answer at first, and Grace a wrong program."""


@pytest.mark.timeout(400)
def test_a_class_is_graded_as_the_page_says(tmp_path: Path) -> None:
    blocks = re.findall(r"```sh\n(.*?)```", PAGE.read_text(encoding="utf-8"), flags=re.DOTALL)
    begin, up = blocks[0].strip().rsplit("\n", 1)
    data = tmp_path / "data"
    path = f"{Path(sys.executable).parent}:/usr/bin:/bin"
    env = clean_env(ACCORD_DATA=str(data), PATH=path)
    folder = tmp_path / "home"
    folder.mkdir()
    subprocess.run(["bash", "-ec", begin], cwd=folder, env=env, check=True)
    ports = zip(("judicator", "executor"), free_ports(2), strict=True)
    options = [f"--{service}-metrics-port={port}" for service, port in ports]
    platform = RunningPlatform(data, [*shlex.split(up)[2:], *options])
    try:
        platform.start()
        script = "\n".join(["trap 'echo \"failed: $BASH_COMMAND\"' ERR", *blocks[1:]])
        done = subprocess.run(
            ["bash", "-c", script],
            cwd=folder,
            env={**env, "ACCORD_URL": platform.url},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
    finally:
        platform.stop()
    said = done.stdout
    assert re.findall(r"^failed: .*(accord problem .*)", said, flags=re.MULTILINE) == FAIL, said
    assert "expected -1, got -2." in " ".join(said.split())
    assert "wrong_answer 1 of 2 points" in said
    scores = list(csv.DictReader((folder / "scores.csv").read_text().splitlines()))
    assert {row["user"]: row["sum"] for row in scores} == {
        "grace@uni.example": "1",
        "alan@uni.example": "",
    }
    corrected = re.search(r"^grace@uni.example +2/3 .* 1 +2 *$", said, flags=re.MULTILINE)
    assert corrected, said

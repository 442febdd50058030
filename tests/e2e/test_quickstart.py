"""The first minutes with Accord: one program without a platform, then the examples."""

from __future__ import annotations

import shutil
import subprocess
import sys

import pytest
from examples.run import SKIPPED

from tests.support.absent import absent
from tests.support.command_line import run_accord
from tests.support.paths import ROOT
from tests.support.platforms import clean_env

EXAMPLES = ROOT / "examples"


def test_run_brings_a_platform_up_where_there_is_none_and_leaves_nothing(tmp_path):
    env = {"TMPDIR": str(tmp_path), "XDG_DATA_HOME": str(tmp_path / "share")}
    done = run_accord(None, "run", "-", "-l", "python", stdin=b"print(6 * 7)", **env)
    assert (done.returncode, done.stdout, done.stderr) == (0, b"42\n", b"")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.timeout(900)
def test_make_run_starts_a_platform_on_which_every_example_ends_as_expected(tmp_path):
    for tool in ("make", "gcc", "g++"):
        if shutil.which(tool) is None:
            absent(f"There is no {tool} here. make deps-system installs it.")
    for name in ("Makefile", "constraints.txt", "examples", "pyproject.toml"):
        (tmp_path / name).symlink_to(ROOT / name)
    (tmp_path / ".venv").symlink_to(sys.prefix)  # and it is new enough
    done = subprocess.run(
        ["make", "--old-file=.venv/.run", "run"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        env=clean_env(),
    )
    assert done.returncode == 0, done.stdout + done.stderr
    ended_well = {line.split()[1] for line in done.stdout.splitlines() if line.startswith("✓")}
    assert ended_well == {path.parent.name for path in EXAMPLES.glob("*/example.toml")}
    assert "The website is at http://" in done.stdout


def test_the_crawler_says_that_tasks_have_no_network(platform):
    crawler = EXAMPLES / "comic_crawler" / "crawl.py"
    done = subprocess.run(
        [sys.executable, crawler, platform.url], capture_output=True, timeout=100, env=clean_env()
    )
    assert done.returncode == SKIPPED, done.stderr
    assert b"may not use the network" in done.stdout

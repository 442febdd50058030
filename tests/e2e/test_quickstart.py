"""The first minutes with Accord: one program without a server, then the examples."""

from __future__ import annotations

import subprocess
import sys

import pytest
from examples.run import SKIP_EXIT_CODE

from tests.support.command_line import run_accord
from tests.support.paths import ROOT
from tests.support.running_server import clean_env

EXAMPLES = ROOT / "examples"


@pytest.mark.parametrize("options", [[], ["--quorum", "2", "--set", "redundancy.distinct=none"]])
def test_run_needs_no_server_and_cleans_up(tmp_path, options):
    env = {"TMPDIR": str(tmp_path), "XDG_DATA_HOME": str(tmp_path / "share")}
    result = run_accord(None, "run", "-", "-l", "python", *options, stdin=b"print(6 * 7)", **env)
    assert (result.returncode, result.stdout, result.stderr) == (0, b"42\n", b"")
    assert list(tmp_path.iterdir()) == []


def test_crawler_reports_that_tasks_have_no_network(server):
    crawler = EXAMPLES / "comic_crawler" / "crawl.py"
    result = subprocess.run(
        [sys.executable, crawler, server.url], capture_output=True, timeout=100, env=clean_env()
    )
    assert result.returncode == SKIP_EXIT_CODE, result.stderr
    assert b"may not use the network" in result.stdout

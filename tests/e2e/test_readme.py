"""Each job of the README works as written, on the shared server."""

import os
import sys

import pytest

from tests.support.paths import ROOT
from tests.support.readme import JOBS, run_block
from tests.support.requirements import require
from tests.support.running_server import clean_env


@pytest.mark.parametrize("block", JOBS, ids=lambda block: " ".join(block.script.split()[:2]))
def test_a_job_of_the_readme_works(server, block, tmp_path):
    if block.script.startswith("curl"):
        require("curl")
    if "accord workspace" in block.script:
        require("namespaces", "uid range", "layers")
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    (tmp_path / ".venv").symlink_to(sys.prefix)
    env = clean_env(PATH=f"{sys.prefix}/bin:{os.environ['PATH']}", ACCORD_URL=server.url)
    run_block(block, tmp_path, env, int(server.url.rpartition(":")[2]))

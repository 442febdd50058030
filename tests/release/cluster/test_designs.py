"""Each "see it work" of the page about the three designs shows what the page says."""

import os
import re
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest

from accord.cli.admin.launcher import find_free_ports
from tests.support.paths import ROOT
from tests.support.readme import Block, run_block
from tests.support.running_server import clean_env
from tests.support.waiting import poll_until

PAGE = (ROOT / "docs" / "explanation" / "designs.md").read_text(encoding="utf-8")
(SETUP,) = re.findall(r"^```sh\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)
DEMONSTRATIONS = re.findall(r"^\|.*\|.*\|.*\| (.*`) \|$", PAGE, re.MULTILINE)
"""The last cell of each row that has four."""
SOON_SECONDS = 60.0


def check_demonstration(cell: str, directory: Path, env: Mapping[str, str]) -> None:
    """Run a cell's commands. The last one must print the text that the cell ends with."""
    *preparation, command, expected = re.findall(r"`(.+?)`", cell)

    def run(script: str) -> str:
        # Some commands are meant to fail, so only their output counts.
        argv = ["bash", "-c", f"exec 2>&1 </dev/null\n{script}"]
        return subprocess.run(argv, cwd=directory, env=env, capture_output=True, text=True).stdout

    # The last command can use the variables that the others have set.
    prepared = run("\n".join([*preparation, "declare -p ID > variables 2> /dev/null"]))
    command = f". ./variables\n{command}"

    if " soon shows " in cell:
        poll_until(lambda: expected in run(command), SOON_SECONDS, f"{cell}\n{prepared}")
    else:
        assert expected in run(command), f"{cell}\n{prepared}"


@pytest.mark.requires("curl")
@pytest.mark.timeout(1200)
def test_each_part_of_the_designs_can_be_seen_to_work(tmp_path):
    port, _, debug_port = find_free_ports(3)
    (tmp_path / "hello.py").write_text('print("hello", 6 * 7)')
    env = clean_env(PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    # The file deleter takes too long here. Its own tests use a fake clock.
    cells = [cell for cell in DEMONSTRATIONS if "minutes later" not in cell]
    assert cells

    try:
        run_block(Block(SETUP), tmp_path, env, port)
        (exports,) = re.findall(r"^export (.*)", SETUP.replace("7100", str(port)), re.MULTILINE)
        env.update(assignment.split("=") for assignment in exports.split())

        # Some rows look at the task of the row above, so they run in the page's order.
        for cell in cells:
            check_demonstration(cell.replace("7102", str(debug_port)), tmp_path, env)
    finally:
        run_block(Block("accord cluster down --dir designs-cluster || true"), tmp_path, env)

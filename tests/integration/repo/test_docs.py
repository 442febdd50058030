"""The generated parts of the docs are current."""

import subprocess
import sys

from tests.support.paths import ROOT


def test_the_tables_that_follow_from_the_code_are_up_to_date():
    done = subprocess.run(
        [sys.executable, "docs/generate.py", "--check"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, f"run python docs/generate.py\n{done.stdout}{done.stderr}"

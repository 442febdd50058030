"""The generated parts of the docs are current."""

import subprocess
import sys

from tests.support.paths import ROOT


def test_generated_tables_are_up_to_date():
    completed = subprocess.run(
        [sys.executable, "docs/generate.py", "--check"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert completed.returncode == 0, (
        f"run python docs/generate.py\n{completed.stdout}{completed.stderr}"
    )

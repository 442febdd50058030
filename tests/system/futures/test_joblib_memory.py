"""``joblib.Memory`` in scripts whose loops run on Accord."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.running_server import RunningServer
from tests.system.futures.conftest import PACKAGES

SCRIPT = """
import accord.joblib
from joblib import Parallel, delayed, parallel_config

parallel_config("accord", url={url!r}, environment=None, env={{"PYTHONPATH": {packages!r}}})
{definition}
for count in {counts}:
    print(Parallel(n_jobs=2)(delayed(compute)(n % 3) for n in range(count)))
"""
DEFINITION = """
from joblib import Memory

@Memory({location!r}, verbose=0).cache
def compute(n):
    print("computed")
    return {expression}
"""


def run_loops(
    server: RunningServer, directory: Path, definition: str, counts: list[int]
) -> subprocess.CompletedProcess[str]:
    script = SCRIPT.format(url=server.url, packages=PACKAGES, definition=definition, counts=counts)
    (directory / "job.py").write_text(script)
    command = [sys.executable, "-B", "job.py"]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)


def test_a_later_loop_finds_the_results_of_an_earlier_one(
    sci: RunningServer, tmp_path: Path
) -> None:
    definition = DEFINITION.format(location="cache", expression="n * n")

    finished = run_loops(sci, tmp_path, definition, [6, 3])

    assert finished.stdout.endswith("[0, 1, 4, 0, 1, 4]\n[0, 1, 4]\n"), finished.stderr


def test_the_results_of_a_changed_function_are_not_used(sci: RunningServer, tmp_path: Path) -> None:
    run_loops(sci, tmp_path, DEFINITION.format(location="cache", expression="n * n"), [3])

    # The first loop replaces only some of the results.
    finished = run_loops(
        sci, tmp_path, DEFINITION.format(location="cache", expression="-n"), [2, 3]
    )

    assert finished.stdout.endswith("[0, -1]\ncomputed\n[0, -1, -2]\n"), finished.stderr


@pytest.mark.parametrize("is_imported", [False, True])
def test_a_cache_that_is_not_sent_is_refused(
    sci: RunningServer, tmp_path: Path, is_imported: bool
) -> None:
    definition = DEFINITION.format(location=".cache", expression="n")
    (tmp_path / "library.py").write_text(definition)

    finished = run_loops(
        sci, tmp_path, "from library import compute" if is_imported else definition, [1]
    )

    assert "Calls cannot use the joblib.Memory" in finished.stderr
    assert "as with Memory('cache')" in finished.stderr
    assert is_imported or "computed" not in finished.stdout

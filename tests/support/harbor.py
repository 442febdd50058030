"""Runs Harbor, unmodified, against Accord's E2B API."""

from __future__ import annotations

import functools
import json
import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.support.conda_programs import install_for_tests
from tests.support.repository_images import Instance

_PACKAGES = ("harbor[e2b]==0.26.0", "e2b==2.68.0")
_REPOSITORY_VERIFIER = """#!/bin/bash
set -e
source /opt/miniconda3/bin/activate testbed
git apply /tests/test.patch
status=0
pytest -q $(git diff --name-only 'tests/test_*') || status=$?
# A status above 1 means that the tests did not run, which must not pass for a reward of 0.
[ $status -le 1 ]
echo $((1 - status)) > /logs/verifier/reward.txt
"""


@functools.cache
def install_harbor() -> Path:
    """Return the command. It has its own environment, because it needs a newer Python than Accord."""
    programs = install_for_tests("harbor", "python 3.12.*", "uv")
    install = ["pip", "install", "--quiet", f"--python={programs}/python3", *_PACKAGES]
    subprocess.run([programs / "uv", *install], check=True)
    return programs / "harbor"


def start_trial(
    directory: Path, files: Mapping[str, str], agent: str, url: str, token: str = ""
) -> subprocess.Popen[bytes]:
    """Write ``files``, which include the directory ``task``, and start an agent on that task."""
    arguments = ["run", "-p", "task", "-e", "e2b", "-a", agent, "-o", "jobs"]
    return start_harbor(directory, files, arguments, url, token)


def start_harbor(
    directory: Path, files: Mapping[str, str], arguments: Sequence[str], url: str, token: str = ""
) -> subprocess.Popen[bytes]:
    """Write ``files`` into the directory, and start Harbor there."""
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    env = {
        **os.environ,
        "E2B_API_URL": url,
        "E2B_SANDBOX_URL": url,
        "E2B_API_KEY": token or "none",
        "HARBOR_TELEMETRY": "0",
        "PYTHONPATH": str(directory),
    }
    argv = [str(install_harbor()), *arguments]
    return subprocess.Popen(argv, cwd=directory, env=env, stdin=subprocess.PIPE)


def read_result(directory: Path) -> Any:
    (path,) = directory.glob("jobs/*/*/result.json")
    return json.loads(path.read_text())


def run_trial(
    directory: Path, files: Mapping[str, str], agent: str, url: str, token: str = ""
) -> float:
    """Return a trial's reward. Fails the test if the trial raises an exception."""
    start_trial(directory, files, agent, url, token).communicate()
    result = read_result(directory)
    assert result["exception_info"] is None, result["exception_info"]["exception_traceback"]
    return float(result["verifier_result"]["rewards"]["reward"])


def make_repository_task(instance: Instance) -> dict[str, str]:
    """Return a task's files. The agent ``oracle`` applies the gold patch, and ``nop`` the empty one."""
    return {
        "task/task.toml": 'version = "1.0"\n[environment]\ncpus = 1\nmemory_mb = 1024\n',
        "task/instruction.md": f"Fix bug {instance.number}.",
        "task/environment/Dockerfile": f"FROM {instance.name}\nWORKDIR /testbed\nRUN mkdir -p /logs\n",
        "task/solution/gold.patch": instance.read_patch("gold"),
        "task/solution/solve.sh": "#!/bin/bash\ngit apply /solution/gold.patch\n",
        "task/tests/test.patch": instance.read_patch("test"),
        "task/tests/test.sh": _REPOSITORY_VERIFIER,
    }

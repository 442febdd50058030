"""The guide's line for TRL and its setting for verl, in the real trainers."""

from __future__ import annotations

import json
import os
import re
import subprocess
import tomllib
from pathlib import Path
from typing import Any

import pytest

from tests.release.bare_machine import install_python
from tests.support.paths import ROOT
from tests.support.running_server import clean_env

pytestmark = pytest.mark.timeout(1800)

TRAINER_PACKAGES = ("trl==1.21.1", "verl==0.10.0", "torch==2.16.0", "transformers==5.18.0")
TRAINER_PYTHON = "3.12"
"""The newest that verl supports, and therefore the oldest that Accord does."""
MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
METRICS = ("time_limit", "error", "no_code", "skipped")


@pytest.fixture(scope="module")
def python(tmp_path_factory) -> Path:
    """A Python with the trainers and without the server's packages. ``TESTS_TRAINERS_VENV`` keeps it."""
    directory = Path(os.environ.get("TESTS_TRAINERS_VENV") or tmp_path_factory.mktemp("trainers"))
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    base = install_python(TRAINER_PYTHON) / "bin/python3"
    subprocess.run([base, "-m", "venv", directory], check=True)
    install = [str(directory / "bin/pip"), "install", "--quiet", "--no-compile"]
    subprocess.run([*install, *TRAINER_PACKAGES, *project["dependencies"]], check=True)
    return directory / "bin/python"


def run(python: Path, server, directory: Path, script: str, *args: str) -> Any:
    """Run a script of this directory, and return what it has written to result.json."""
    env = clean_env(ACCORD_URL=server.url, PYTHONPATH=str(ROOT / "src"))
    argv = [str(python), str(Path(__file__).with_name(script)), MODEL, *args]
    subprocess.run(argv, cwd=directory, env=env, check=True)
    return json.loads((directory / "result.json").read_text())


def test_grpo_learns_from_the_graders_rewards(python, server, tmp_path):
    steps = run(python, server, tmp_path, "train_with_trl.py")
    assert all(0 <= step[f"rewards/tests/{name}"] <= 1 for step in steps for name in METRICS)
    assert sorted(step["rewards/tests/skipped"] for step in steps) == [0, 0, 0, 1]
    means = [step["rewards/tests/mean"] for step in steps if not step["rewards/tests/skipped"]]
    assert 0 < sum(means) < len(means)
    assert any(step["grad_norm"] > 0 for step in steps)


def test_verls_reward_managers_behave_as_the_guide_says(python, server, tmp_path):
    guide = (ROOT / "docs/howto/training/rewards.md").read_text(encoding="utf-8")
    settings = re.findall(r"\+?reward\.custom_reward_function[^\s`]+", guide)
    results, metrics = run(python, server, tmp_path, "score_with_verl.py", *settings)
    assert [metrics["code"][name]["mean@3"] for name in METRICS] == [0, 0, 1 / 3, 0]
    rewards = [1, 0.5, 0]
    assert results == {
        **{name: [rewards, "raised"] for name in ("naive", "dapo", "older naive", "older batch")},
        **{name: [rewards, [0, 0, 0]] for name in ("rate_limited", "older prime")},
    }

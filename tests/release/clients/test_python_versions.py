"""The client works with the oldest and the newest Python that it supports, whatever the server runs."""

import subprocess

import pytest

from tests.release.bare_machine import clone_checkout, install_python
from tests.support.paths import ROOT
from tests.support.readme import JOBS, run_block
from tests.support.running_server import clean_env


@pytest.mark.timeout(900)
@pytest.mark.requires("git")
@pytest.mark.parametrize("version", ["3.12", "3.15"])
def test_the_python_programs_of_the_readme_work(server, tmp_path, version):
    checkout = tmp_path / "checkout"
    clone_checkout(checkout)
    venv = tmp_path / "venv"
    subprocess.run([install_python(version) / "bin/python3", "-m", "venv", venv], check=True)
    install = [f"{venv}/bin/pip", "install", "--quiet", "--only-binary=:all:"]
    subprocess.run([*install, f"--constraint={ROOT / 'constraints.txt'}", checkout], check=True)

    work = tmp_path / "work"
    work.mkdir()
    env = clean_env(ACCORD_URL=server.url, PATH=f"{venv}/bin:/usr/bin:/bin", PYTHONPATH="")
    jobs = [job for job in JOBS if job.script.startswith("python -c")]
    assert any("Grader" in job.script for job in jobs)
    for job in jobs:
        run_block(job, work, env)

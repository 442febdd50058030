"""What Slurm's commands get from the judicator. ``tests/release`` has the tests with a real Slurm."""

import os

from accord.apps.autoscale.scalers.slurm import SlurmScaler
from accord.apps.autoscale.settings import PoolSettings
from accord.config import Settings
from tests.support.clock import FakeClock, FakeIds


def test_a_job_does_not_inherit_the_keys_of_the_bucket(tmp_path, monkeypatch):
    for name, script in {"squeue": "", "sbatch": f"env > {tmp_path}/env; echo 1"}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    for name in ("AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "SBATCH_QOS"):
        monkeypatch.setenv(name, "value")

    pool = PoolSettings(name="hpc", scaler="slurm", maximum=1)
    SlurmScaler(pool, Settings(), FakeClock(), FakeIds(), cluster_id="c", create_token=str).grow(1)

    inherited = (tmp_path / "env").read_text()
    assert "SBATCH_QOS=value" in inherited
    assert "AWS_" not in inherited

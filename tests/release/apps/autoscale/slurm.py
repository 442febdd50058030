"""A real Slurm cluster with one node on this machine, from Debian's packages."""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from accord.cli.admin.launcher import find_free_ports
from tests.support.requirements import require
from tests.support.waiting import poll_until

_CONFIG = """
ClusterName=test
SlurmctldHost={host}(127.0.0.1)
SlurmUser=root
AuthInfo=socket={directory}/munge.socket
StateSaveLocation={directory}/state
SlurmdSpoolDir={directory}/spool
SlurmctldPidFile={directory}/slurmctld.pid
SlurmdPidFile={directory}/slurmd.pid
SlurmctldPort={ports[0]}
SlurmdPort={ports[1]}
ProctrackType=proctrack/linuxproc
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SchedulerParameters=batch_sched_delay=0,sched_interval=1
SlurmdParameters=config_overrides
ReturnToService=2
NodeName={host} NodeAddr=127.0.0.1 CPUs=4 State=UNKNOWN
PartitionName=short Nodes=ALL MaxTime=10 State=UP
PartitionName=closed Nodes=ALL Default=YES State=DOWN
"""
"""Jobs in the default partition never start."""


class Slurm:
    """Runs Slurm's commands as root. ``env`` lets other processes reach the same cluster."""

    def __init__(self, directory: Path) -> None:
        self.env = {"SLURM_CONF": str(directory / "slurm.conf")}

    def run(self, *argv: str) -> str:
        env = {**os.environ, **self.env}
        return subprocess.run(argv, env=env, capture_output=True, text=True, check=False).stdout

    def list_jobs(self, columns: str = "%j") -> list[str]:
        """Return a line for each job that has not ended, in the format of squeue."""
        return self.run("squeue", "--noheader", f"--format={columns}").splitlines()

    def cancel_all(self) -> None:
        self.run("scancel", *self.list_jobs("%i"))
        poll_until(lambda: not self.list_jobs(), 90, description="all jobs have ended")


@contextmanager
def run_slurm(directory: Path) -> Iterator[Slurm]:
    """Start the daemons, with their files and logs in a directory that every user can enter."""
    require("munged", "slurmctld", "slurmd", "sbatch")
    for name in ("state", "spool"):
        (directory / name).mkdir()
    host, key = socket.gethostname().partition(".")[0], directory / "munge.key"
    config = _CONFIG.format(host=host, directory=directory, ports=find_free_ports(2))
    (directory / "slurm.conf").write_text(config)
    key.write_bytes(os.urandom(128))
    key.chmod(0o600)
    slurm = Slurm(directory)
    with ExitStack() as stack:

        def start(name: str, *options: str) -> None:
            log = stack.enter_context((directory / f"{name}.log").open("w"))
            argv, env = [f"/usr/sbin/{name}", *options], {**os.environ, **slurm.env}
            process = subprocess.Popen(argv, cwd=directory, env=env, stdout=log, stderr=log)
            stack.enter_context(process)
            stack.callback(process.kill)

        files = (f"--{kind}-file={directory}/munge.{kind}" for kind in ("key", "pid", "seed"))
        start("munged", "--foreground", "--force", f"--socket={directory}/munge.socket", *files)
        poll_until((directory / "munge.socket").exists, description="munged listens")
        start("slurmctld", "-D", "-c")
        start("slurmd", "-D")
        poll_until(
            lambda: slurm.run("sinfo", "--noheader", "--format=%t").strip() == "idle",
            90,
            description="the node is idle",
        )
        stack.callback(slurm.cancel_all)
        yield slurm

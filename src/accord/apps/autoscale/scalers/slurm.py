"""Run executors as Slurm batch jobs, each of which runs ``accord node join`` until it is cancelled.

Slurm's queue is the only record of the jobs. They need this Python and the user's home directory at the
same paths as the judicator has, which is usual on a cluster.
"""

from __future__ import annotations

import contextlib
import math
import os
import shlex
import subprocess
import sys
from collections.abc import Callable, Collection
from pathlib import Path
from typing import NamedTuple

import msgspec

from accord.apps.autoscale.settings import SLURM_STOP_SECONDS, PoolSettings
from accord.boot.services import service_environment
from accord.config import NodeSettings, Settings, dump
from accord.core.model.backoff import exponential_delay
from accord.core.model.errors import Unavailable
from accord.core.model.ids import ExecutorName
from accord.ports.clock import Clock, IdGenerator
from accord.system import logs

QUEUE_CACHE_SECONDS = 10.0
"""How long the list of Slurm jobs is cached. All users of a cluster share its controller, so
squeue(1) asks that it not be called in a tight loop.
"""
_COMMAND_TIMEOUT_SECONDS = 10.0
_MAX_JOBS_PER_CALL = 20
"""The most jobs that one call of ``grow`` submits, which keeps the call short. The next pass
submits more.
"""
_BACKOFF_SECONDS = (10.0, 300.0)
"""The first and the longest delay after a job has failed."""
_LIVE_STATES = frozenset({"PENDING", "CONFIGURING", "RUNNING", "RESIZING", "SUSPENDED", "STOPPED"})
_FAILED_STATES = frozenset({"FAILED", "BOOT_FAIL", "OUT_OF_MEMORY"})
_ORDINARY_REASONS = frozenset({"None", "Priority", "Resources", "BeginTime", "Prolog"})
"""The normal reasons for a Slurm job to be pending. A job that is pending for any other reason may
need the user's attention.
"""
_JOB_SCRIPT = """#!/bin/sh
# A shell that a signal kills does not run its EXIT trap.
data=
trap 'exit 143' TERM
trap 'rm -rf "$data"' EXIT
data=$(mktemp -d) || exit
printf %s {config} > "$data/settings.json"
printf %s {token} > "$data/token"
trap 'kill -TERM $executor; signalled=1' TERM
{python} -m accord node join "$data/token" --config "$data/settings.json" --data "$data/node" \\
  --executor-slots {slots} &
executor=$!
# A signal interrupts wait, but the job must last until the executor has drained.
while signalled=; wait $executor; status=$?; [ "$signalled" ]; do :; done
exit $status
"""

_replace = msgspec.structs.replace
_log = logs.get_logger("scaling")


class _Job(NamedTuple):
    id: str
    state: str
    reason: str


class SlurmScaler:
    """Submits and cancels the jobs of one pool.

    ``cluster_id`` distinguishes its jobs from those of the user's other servers. ``create_token``
    returns a join token for one executor. Only ``close`` may be called concurrently with other
    methods.
    """

    def __init__(
        self,
        pool: PoolSettings,
        settings: Settings,
        clock: Clock,
        ids: IdGenerator,
        *,
        cluster_id: str,
        create_token: Callable[[], str],
    ) -> None:
        self._pool = pool
        self._settings = settings
        self._clock = clock
        self._ids = ids
        self._create_token = create_token
        self._comment = f"accord-{cluster_id}-{pool.name}"
        self._jobs: dict[ExecutorName, _Job] = {}
        self._listed_at = -math.inf
        self._failures = 0
        self._failure_message = ""
        self._retry_at = 0.0
        self._closed = False

    def list_machines(self) -> list[ExecutorName]:
        """Return the pending and running jobs.

        Changes made by others appear after ``QUEUE_CACHE_SECONDS``.
        """
        if self._clock.monotonic() >= self._listed_at + QUEUE_CACHE_SECONDS:
            self._read_queue()
        return sorted(name for name, job in self._jobs.items() if job.state in _LIVE_STATES)

    def _read_queue(self) -> None:
        options = (f"--user={os.getuid()}", "--all", "--states=all", "--noheader")
        jobs = {}
        for line in self._run("squeue", *options, "--format=%k|%j|%i|%T|%r").splitlines():
            if line.startswith(f"{self._comment}|"):
                _, name, *fields = line.split("|", 4)
                jobs[ExecutorName(name)] = _Job(*fields)
        for name, known in self._jobs.items():
            state = jobs.get(name, known).state
            if state in _FAILED_STATES and known.state not in _FAILED_STATES:
                self._record_failure(name, jobs[name])
            elif state == known.state == "RUNNING" and self._clock.monotonic() >= self._retry_at:
                self._failures = 0
                self._failure_message = ""
        self._jobs = jobs
        self._listed_at = self._clock.monotonic()

    def _record_failure(self, name: ExecutorName, job: _Job) -> None:
        self._failures += 1
        delay = exponential_delay(self._failures, *_BACKOFF_SECONDS)
        self._retry_at = self._clock.monotonic() + delay
        reason = _read_last_line(_output_path(name)) or "It wrote nothing."
        self._failure_message = (
            f"Slurm job {job.id} ended as {job.state}: {reason} See {_output_path(name)}."
        )
        extra = {"action": "executor_exited", "executor": name, "reason": self._failure_message}
        _log.warning("An executor of a pool has ended unexpectedly", extra=extra)

    def last_error(self) -> str:
        held = (
            f"Slurm does not start job {job.id}: {job.reason}. See scontrol show job {job.id}."
            for job in self._jobs.values()
            if job.state == "PENDING" and job.reason not in _ORDINARY_REASONS
        )
        return self._failure_message or next(held, "")

    def grow(self, total: int) -> None:
        """Submit the missing jobs. Raises Unavailable while backing off after a failed one."""
        missing = total - len(self.list_machines())
        if missing > 0 and self._clock.monotonic() < self._retry_at:
            raise Unavailable(self._failure_message)
        for _ in range(min(missing, _MAX_JOBS_PER_CALL)):
            if not self._closed:
                self._submit(ExecutorName(f"{self._pool.name}-{self._ids.random_string()[-8:]}"))

    def _submit(self, name: ExecutorName) -> None:
        pool = self._pool
        output_path = _output_path(name)
        try:
            output_path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise Unavailable(
                f"The directory for the jobs' output cannot be created: {error}. Run the judicator as "
                "a user who may submit jobs, and who has a home directory."
            ) from error

        warning_seconds = math.ceil(self._settings.executor.drain + SLURM_STOP_SECONDS)
        options = {
            "partition": pool.partition,
            "account": pool.account,
            "cpus-per-task": pool.slots,
            "time": math.ceil(pool.time_limit / 60),
            "signal": f"B:TERM@{warning_seconds}",  # B: the batch script alone, not the programs
            "job-name": name,
            "comment": self._comment,
            "chdir": "/",
            "output": str(output_path).replace("%", "%%"),
        }

        # Accord's options come last, so that they win. Requeueing is disabled, because a requeued
        # job would reuse its executor's name and its join token.
        argv = [*pool.sbatch_options, "--parsable", "--no-requeue", "--nodes=1", "--ntasks=1"]
        argv += [f"--{option}={value}" for option, value in options.items() if value]

        job_id = self._run("sbatch", *argv, script=self._build_script(name)).partition(";")[0]
        self._jobs[name] = _Job(job_id.strip(), "PENDING", "None")

    def _build_script(self, name: ExecutorName) -> str:
        """Return the job's script, which contains the join token.

        Only the job's user can read a script, whereas other users could see a token on a command
        line.
        """
        base = self._settings
        # Do not use cgroups. One from the user's systemd would move the programs out of the job,
        # where Slurm cannot account for them.
        sandbox = _replace(base.sandbox, cgroup="poll")
        executor = _replace(base.executor, metrics_port=0)
        settings = Settings(
            log_level=base.log_level,
            node=NodeSettings(name=name),
            executor=executor,
            sandbox=sandbox,
        )
        return _JOB_SCRIPT.format(
            config=shlex.quote(dump(settings)),
            token=shlex.quote(self._create_token()),
            python=shlex.quote(sys.executable),
            slots=self._pool.slots or '"$SLURM_CPUS_ON_NODE"',
        )

    def remove(self, names: Collection[ExecutorName]) -> None:
        """Cancel these jobs. Slurm signals all their processes, so any running task is run again."""
        existing = [name for name in self.list_machines() if name in names]
        if existing:
            self._run("scancel", *(self._jobs[name].id for name in existing))
        for name in existing:
            self._jobs[name] = self._jobs[name]._replace(state="CANCELLED")

    def close(self) -> None:
        """Cancel the jobs of a single-machine server, which would idle until their time limit."""
        was_closed, self._closed = self._closed, True
        # In a cluster, the jobs keep running, and another judicator takes them over.
        if was_closed or self._settings.node.role:
            return
        self._listed_at = -math.inf
        try:
            self.remove(self.list_machines())
        except Unavailable as error:
            extra = {"action": "scaling_failed", "pool": self._pool.name, "reason": error.message}
            _log.warning("The pool's jobs could not be cancelled; use scancel", extra=extra)

    def _run(self, program: str, *arguments: str, script: str = "") -> str:
        """Run a Slurm command and return its output. Raises Unavailable with Slurm's own message."""
        # A job inherits the environment of sbatch, and an executor must not get the bucket's keys.
        inherited = service_environment(uses_bucket=False)
        # These variables would filter the jobs that are listed or cancelled.
        env = {k: v for k, v in inherited.items() if not k.startswith(("SQUEUE_", "SCANCEL_"))}

        try:
            completed = subprocess.run(
                [program, *arguments],
                input=script,
                capture_output=True,
                text=True,
                errors="replace",
                env=env,
                timeout=_COMMAND_TIMEOUT_SECONDS,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            self._listed_at = -math.inf  # the command may have taken effect
            raise Unavailable(f"Slurm does not respond to {program}.") from error
        except OSError as error:
            raise Unavailable(
                f"{program} cannot be run: {error.strerror}. Start Accord on a login node, with Slurm's "
                "commands on PATH."
            ) from error

        if completed.returncode:
            reason = " ".join(completed.stderr.split())[:500].rstrip(".")
            raise Unavailable(f"Slurm refuses to scale pool {self._pool.name}: {reason}.")
        return completed.stdout


def _output_path(name: ExecutorName) -> Path:
    """Return the file for a job's output.

    It is in the home directory, which compute nodes share with this machine, unlike Accord's data
    directory.
    """
    state_dir = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")  # noqa: PTH111 - never raises
    return Path(state_dir, "accord", "slurm", f"{name}.out")


def _read_last_line(path: Path) -> str:
    with contextlib.suppress(OSError):  # the job may have failed before it created the file
        return path.read_text(encoding="utf-8", errors="replace").strip().rpartition("\n")[2][:500]
    return ""

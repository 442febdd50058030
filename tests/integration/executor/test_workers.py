"""Slot workers are real processes: each may die or hang, and its programs die with it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from accord.config import SandboxSettings
from accord.core.lifecycle.status import Status, status_of
from accord.core.model.ids import TaskId
from accord.core.model.limits import Limits
from accord.core.model.policy import Policy
from accord.core.model.result import ErrorClass, inline_content
from accord.core.model.spec import Case
from accord.executor.workers import handle
from accord.executor.workers.zygote import WORKER_NAME_PREFIX
from accord.sandbox.accounting.hierarchy import pid_namespace
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system.clock import SystemClock
from tests.support.builders import make_spec, make_step
from tests.support.uids import FIRST_UID
from tests.support.virtual_cluster import VirtualCluster
from tests.support.waiting import poll_until

HANG_ONCE = '[ "$ACCORD_REPLICA" = 0 ] && exec sleep 3141; cat'


@pytest.fixture(scope="module")
def cluster(tmp_path_factory) -> Iterator[VirtualCluster]:
    cluster = VirtualCluster(tmp_path_factory.mktemp("server"), Policy(initial_retry_delay=0.01))
    cluster.executor(LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID), slots=2)
    yield cluster
    cluster.close()


def start_hanging_task(
    cluster: VirtualCluster, programs: int
) -> tuple[TaskId, list[psutil.Process]]:
    """Start a task with one or three test cases. Return once it hangs on one or two slots."""
    cases = tuple(Case(stdin=inline_content(b"%d" % n)) for n in range(2 * programs - 1))
    step = make_step(command=HANG_ONCE, limits=Limits(wall=600.0))
    task_id = cluster.add(spec=make_spec(execute=step, cases=cases))

    def find_programs() -> list[psutil.Process] | None:
        with suppress(psutil.NoSuchProcess):
            found = [p for p in psutil.Process().children(recursive=True) if "3141" in p.cmdline()]
            return found if len(found) == programs else None
        return None

    return task_id, poll_until(find_programs, 60, "the programs run")


def worker_of(program: psutil.Process) -> psutil.Process:
    return next(p for p in program.parents() if p.name().startswith(WORKER_NAME_PREFIX))


def wait_until_gone(programs: list[psutil.Process]) -> None:
    poll_until(lambda: not any(p.is_running() for p in programs), 60, "the programs are gone")


@pytest.mark.parametrize("victim", ["first worker", "second worker", "zygote"])
def test_a_killed_worker_fails_only_its_replica_and_leaves_nothing(cluster, victim):
    task_id, programs = start_hanging_task(cluster, 2)
    worker = worker_of(programs[victim == "second worker"])
    (worker.parents()[0] if victim == "zygote" else worker).kill()
    task = cluster.done(task_id)
    assert status_of(task) is Status.SUCCESS
    assert task.replicas[0].error_class is ErrorClass.INTERNAL_FAIL
    assert "worker process" in task.replicas[0].message
    assert task.replicas[1].result.execute.stdout.inline == b"012"
    wait_until_gone(programs)
    pattern = f"accord-{pid_namespace()}-{worker.pid}-*"
    poll_until(lambda: not any(cgroups_at(depth, pattern) for depth in range(1, 5)))


def cgroups_at(depth: int, pattern: str) -> list[Path]:
    with suppress(FileNotFoundError):  # other tests remove theirs meanwhile
        return list(Path("/sys/fs/cgroup").glob("*/" * (depth - 1) + pattern))
    return []


def test_a_cancel_kills_the_programs_of_a_worker_that_hangs(cluster, monkeypatch):
    monkeypatch.setattr(handle, "STOP_TIMEOUT_SECONDS", 0.1)
    task_id, programs = start_hanging_task(cluster, 1)
    worker_of(programs[0]).suspend()
    cluster.judicator.cancel(task_id)
    assert status_of(cluster.done(task_id)) is Status.CANCELLED
    wait_until_gone(programs)


def test_a_hung_worker_does_not_hold_its_task(tmp_path, monkeypatch):
    monkeypatch.setattr(handle, "RESPONSE_TIMEOUT_SECONDS", 3)
    cluster = VirtualCluster(tmp_path, Policy(initial_retry_delay=0.01))
    try:
        cluster.executor(LinuxSandboxProvider(SandboxSettings(), SystemClock(), FIRST_UID + 2))
        task_id, programs = start_hanging_task(cluster, 1)
        worker_of(programs[0]).suspend()
        task = cluster.done(task_id)
    finally:
        cluster.close()
    assert status_of(task) is Status.SUCCESS
    assert "hung" in task.replicas[0].message
    wait_until_gone(programs)


def test_a_program_that_is_killed_from_outside_runs_again(cluster):
    task_id, programs = start_hanging_task(cluster, 1)
    programs[0].kill()
    task = cluster.done(task_id)
    assert status_of(task) is Status.SUCCESS
    assert task.replicas[0].error_class is ErrorClass.INTERRUPTED

"""Tasks leak nothing, however many ran and however they ended: no process, mount, cgroup, key, descriptor,
thread or file.
"""

from __future__ import annotations

import os
import signal
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from random import Random  # noqa: TID251 - seeded

import pytest

from accord.core.lifecycle.status import Status
from accord.core.model.ids import TaskId, UserName
from accord.core.model.limits import MIB, Limits
from accord.core.model.policy import Policy
from accord.core.model.result import inline_content
from accord.core.model.task import NewTask
from tests.release.faults.lone_executor import TIMEOUT_SECONDS, StandaloneExecutor
from tests.support.archives import make_zip
from tests.support.builders import make_compile_step, make_new_task, make_spec, make_step
from tests.support.rpc_helpers import serving
from tests.support.virtual_cluster import VirtualCluster
from tests.support.waiting import poll_until

pytestmark = pytest.mark.timeout(900)

FIRST_UID = 1_000_000 + 10 * os.getpid()
"""Derived from the pid, so that concurrent test runs use different uids."""
USERS = ("ann", "bob", "cyn")
SHORT, LONG = Limits(wall=0.2), Limits(wall=3600.0)
STATUS_BY_SCRIPT = {
    "true": Status.SUCCESS,
    "echo $RANDOM; cat data/in > /dev/null": Status.SUCCESS,
    "mkdir -p out/d; echo $RANDOM > out/a; seq 3000 > out/d/b": Status.SUCCESS,
    "mkdir -p out; echo $RANDOM > out/a; ln -s /etc/passwd out/c": Status.RUN_FAILED,
    "echo x > x; echo x > /tmp/x; echo x > /dev/shm/x; chmod 0 /tmp/x": Status.SUCCESS,
    "ipcmk -M 1000; ipcmk -Q; ipcmk -S 3; true": Status.SUCCESS,
    "setsid sleep 600 & nohup sleep 600 & sleep 600 & true": Status.SUCCESS,
    "seq 100000; exit 7": Status.RUN_FAILED,
    "kill -9 $$": Status.RUN_FAILED,
    "for n in 1 2 3 4 5; do sleep 600 & done; sleep 600": Status.RUN_FAILED,
    "exec sleep 601": Status.CANCELLED,
}
"""The second to last script hits its wall limit; the last is cancelled."""


def generate_tasks(count: int, seed: int) -> Iterator[tuple[NewTask, Status]]:
    """Yield a reproducible mix of tasks, each with its expected status."""
    rng = Random(seed)
    data = inline_content(make_zip({"in": b"data"}))
    for number in range(count):
        text, end = rng.choice([*STATUS_BY_SCRIPT.items()])
        spec = make_spec(
            execute=make_step(command=text, limits=SHORT if text.endswith("sleep 600") else LONG),
            data=data if "data/" in text else None,
            outputs=("out/**",) if "out/" in text else (),
        )
        if number % 8 == 0:  # a step that fails is not kept for others, one that does not is
            broken = rng.random() < 0.5
            step = make_compile_step(command=f"echo {rng.randrange(4)} > built; exit {broken:d}")
            spec = make_spec(execute=make_step(command="cat built"), compile=step)
            end = Status.COMPILE_FAILED if broken else Status.SUCCESS
        yield make_new_task(user=UserName(rng.choice(USERS)), spec=spec), end


class Workload:
    """Submits tasks and checks how they end."""

    def __init__(self, cluster: VirtualCluster) -> None:
        self._judicator = cluster.judicator
        self._seed = 0
        self.ended: Counter[Status] = Counter()

    def submit(self, count: int) -> dict[TaskId, Status]:
        """Add ``count`` tasks. Return the expected status by task id."""
        self._seed += 1
        expected: dict[TaskId, Status] = {}
        planned = list(generate_tasks(count, self._seed))
        for at in range(0, count, 100):
            added = self._judicator.add([new for new, _ in planned[at : at + 100]])
            expected |= {
                t.id: end for t, (_, end) in zip(added, planned[at : at + 100], strict=True)
            }
        return expected

    def finish(self, expected: dict[TaskId, Status]) -> None:
        """Wait for the tasks. Of those to be cancelled, cancel half at once and the rest as soon as they
        run.
        """
        to_cancel = [task_id for task_id, end in expected.items() if end is Status.CANCELLED]
        for task_id in to_cancel[::2]:
            self._judicator.cancel(task_id)
        poll_until(
            partial(self._cancel_started, to_cancel[1::2]),
            TIMEOUT_SECONDS + len(expected),
            "tasks to begin",
        )
        for task_id, end in expected.items():
            view = self._judicator.get(task_id, 60.0)
            assert view.status is end, (view.task.spec, self._judicator.explain(task_id))
            self.ended[end] += 1

    def _cancel_started(self, ids: list[TaskId]) -> bool:
        for task_id in filter(self.has_started, [*ids]):
            self._judicator.cancel(task_id)
            ids.remove(task_id)
        return not ids

    def run(self, count: int) -> None:
        self.finish(self.submit(count))

    def have_started(self, ids: list[TaskId], count: int) -> bool:
        """Whether so many have begun."""
        return sum(map(self.has_started, ids)) >= count

    def has_started(self, task_id: TaskId) -> bool:
        return self._judicator.get(task_id).status is not Status.PENDING


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[VirtualCluster]:
    virtual = VirtualCluster(tmp_path, Policy(initial_retry_delay=0.01))  # for "kill -9"
    yield virtual
    virtual.close()


@pytest.fixture
def standalone(cluster: VirtualCluster, tmp_path: Path) -> Iterator[StandaloneExecutor]:
    with serving(cluster.judicator, address=str(tmp_path / "judicator")) as server:
        executor = StandaloneExecutor(tmp_path / "lone", server.address, FIRST_UID)
        yield executor
        executor.stop(signal.SIGKILL)


def run_and_count(standalone: StandaloneExecutor, work: Workload, rounds: int, each: int) -> None:
    """Warm up the caches, then run ``rounds`` rounds of ``each`` tasks. Resource usage must not grow, and
    nothing may be left at the end.
    """
    standalone.start()
    work.run(40)
    assert {"processes", "temporary files"} & {*standalone.leftovers()}, "what is there is seen"
    limits = {name: count + 4 for name, count in standalone.resource_usage().items()}
    resident = standalone.resident_bytes()
    for _ in range(rounds):
        work.run(each)
        poll_until(
            lambda: all(
                count <= limits[name] for name, count in standalone.resource_usage().items()
            ),
            TIMEOUT_SECONDS,
            f"no more than {limits}: {standalone.resource_usage()}",
        )
    assert standalone.resident_bytes() < resident + 32 * MIB
    standalone.stop()
    assert standalone.leftovers() == {}


def restart_and_count(
    standalone: StandaloneExecutor, work: Workload, restarts: int, each: int
) -> None:
    """Kill or stop the executor with work under way, and start it again."""
    for number in range(restarts):
        standalone.start()
        expected = work.submit(each)
        poll_until(
            partial(work.have_started, [*expected], len(standalone.uids)),
            TIMEOUT_SECONDS,
            "some to begin",
        )
        standalone.stop(signal.SIGKILL if number % 2 == 0 else signal.SIGTERM)
        poll_until(
            lambda: "processes" not in standalone.leftovers(),
            TIMEOUT_SECONDS,
            "every process to end",
        )
        standalone.start()
        work.finish(expected)
        standalone.stop()
        assert standalone.leftovers() == {}


def test_some_hundred_tasks_leave_nothing(standalone, cluster):
    work = Workload(cluster)
    run_and_count(standalone, work, rounds=2, each=50)
    restart_and_count(standalone, work, restarts=1, each=30)
    assert len(work.ended) >= 4


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_ten_thousand_tasks_leave_nothing(standalone, cluster):
    work = Workload(cluster)
    run_and_count(standalone, work, rounds=18, each=500)
    restart_and_count(standalone, work, restarts=10, each=100)
    assert work.ended.total() > 10_000

"""However many tasks an executor has run, however they ended, nothing of them is left: no process,
mount, control group, key, descriptor, thread or file.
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
from accord.core.model.result import content
from accord.core.model.task import NewTask
from tests.support.archives import zipped
from tests.support.builders import a_compile_step, a_new_task, a_spec, a_step
from tests.support.served import serving
from tests.support.virtual_platform import Platform
from tests.support.waiting import until
from tests.system.faults.lone_executor import PATIENCE, LoneExecutor

pytestmark = pytest.mark.timeout(900)

FIRST_UID = 1_000_000 + 10 * os.getpid()
"""Nobody else's: whoever runs these tests beside us has users of their own."""
USERS = ("ann", "bob", "cyn")
SHORT, LONG = Limits(wall=0.2), Limits(wall=3600.0)
ENDS = {
    "true": Status.SUCCESS,
    "echo $RANDOM; cat data/in > /dev/null": Status.SUCCESS,
    "mkdir -p out/d; echo $RANDOM > out/a; seq 3000 > out/d/b; ln -s /etc/passwd out/c": Status.SUCCESS,
    "echo x > x; echo x > /tmp/x; echo x > /dev/shm/x; chmod 0 /tmp/x": Status.SUCCESS,
    "ipcmk -M 1000; ipcmk -Q; ipcmk -S 3; true": Status.SUCCESS,
    "setsid sleep 600 & nohup sleep 600 & sleep 600 & true": Status.SUCCESS,
    "seq 100000; exit 7": Status.RUN_FAILED,
    "kill -9 $$": Status.RUN_FAILED,
    "for n in 1 2 3 4 5; do sleep 600 & done; sleep 600": Status.RUN_FAILED,
    "exec sleep 601": Status.CANCELLED,
}
"""Scripts, by how each ends: the last but one by its wall limit, the last because it is cancelled."""


def tasks(count: int, seed: int) -> Iterator[tuple[NewTask, Status]]:
    """So many of a mix, the same for a seed, each with how it must end."""
    chance = Random(seed)
    data = content(zipped({"in": b"data"}))
    for number in range(count):
        text, end = chance.choice([*ENDS.items()])
        spec = a_spec(
            execute=a_step(command=text, limits=SHORT if text.endswith("sleep 600") else LONG),
            data=data if "data/" in text else None,
            outputs=("out/**",) if "out/" in text else (),
        )
        if number % 8 == 0:  # a step that fails is not kept for others, one that does not is
            broken = chance.random() < 0.5
            step = a_compile_step(command=f"echo {chance.randrange(4)} > built; exit {broken:d}")
            spec = a_spec(execute=a_step(command="cat built"), compile=step)
            end = Status.COMPILE_FAILED if broken else Status.SUCCESS
        yield a_new_task(user=UserName(chance.choice(USERS)), spec=spec), end


class Work:
    """Hands out tasks, and sees how they end."""

    def __init__(self, platform: Platform) -> None:
        self._judicator = platform.judicator
        self._seed = 0
        self.ended: Counter[Status] = Counter()

    def begin(self, count: int) -> dict[TaskId, Status]:
        """Add so many tasks; how each must end, by its id."""
        self._seed += 1
        wanted: dict[TaskId, Status] = {}
        made = list(tasks(count, self._seed))
        for at in range(0, count, 100):
            added = self._judicator.add([new for new, _ in made[at : at + 100]])
            wanted |= {t.id: end for t, (_, end) in zip(added, made[at : at + 100], strict=True)}
        return wanted

    def finish(self, wanted: dict[TaskId, Status]) -> None:
        """See them to their ends. Those that want it are cancelled: half of them at once, wherever
        they are, the others as soon as they run.
        """
        unwanted = [id_ for id_, end in wanted.items() if end is Status.CANCELLED]
        for id_ in unwanted[::2]:
            self._judicator.cancel(id_)
        until(partial(self._none_runs_of, unwanted[1::2]), PATIENCE + len(wanted), "tasks to begin")
        for id_, end in wanted.items():
            view = self._judicator.get(id_, 60.0)
            assert view.status is end, (view.task.spec, self._judicator.explain(id_))
            self.ended[end] += 1

    def _none_runs_of(self, ids: list[TaskId]) -> bool:
        for id_ in filter(self.begun, [*ids]):
            self._judicator.cancel(id_)
            ids.remove(id_)
        return not ids

    def run(self, count: int) -> None:
        self.finish(self.begin(count))

    def under_way(self, ids: list[TaskId], count: int) -> bool:
        """Whether so many have begun."""
        return sum(map(self.begun, ids)) >= count

    def begun(self, id_: TaskId) -> bool:
        return self._judicator.get(id_).status is not Status.PENDING


@pytest.fixture
def platform(tmp_path: Path) -> Iterator[Platform]:
    made = Platform(tmp_path)
    yield made
    made.close()


@pytest.fixture
def lone(platform: Platform, tmp_path: Path) -> Iterator[LoneExecutor]:
    with serving(platform.judicator, address=str(tmp_path / "judicator")) as server:
        made = LoneExecutor(tmp_path / "lone", server.address, FIRST_UID)
        yield made
        made.stop(signal.SIGKILL)


def run_and_count(lone: LoneExecutor, work: Work, rounds: int, each: int) -> None:
    """Run so many tasks in each of so many rounds, after some that fill what is kept. After each
    round the executor uses no more than after the first; at its end there is nothing.
    """
    lone.start()
    work.run(40)
    assert {"processes", "temporary files"} & {*lone.remains()}, "what is there is seen"
    most = {what: count + 4 for what, count in lone.uses().items()}
    resident = lone.resident()
    for _ in range(rounds):
        work.run(each)
        until(
            lambda: all(count <= most[what] for what, count in lone.uses().items()),
            PATIENCE,
            f"no more than {most}: {lone.uses()}",
        )
    assert lone.resident() < resident + 32 * MIB
    lone.stop()
    assert lone.remains() == {}


def restart_and_count(lone: LoneExecutor, work: Work, restarts: int, each: int) -> None:
    """Kill or stop the executor with work under way, and start it again."""
    for number in range(restarts):
        lone.start()
        wanted = work.begin(each)
        until(partial(work.under_way, [*wanted], len(lone.uids)), PATIENCE, "some to begin")
        lone.stop(signal.SIGKILL if number % 2 == 0 else signal.SIGTERM)
        until(lambda: "processes" not in lone.remains(), PATIENCE, "every process to end")
        lone.start()
        work.finish(wanted)
        lone.stop()
        assert lone.remains() == {}


def test_some_hundred_tasks_leave_nothing(lone, platform):
    work = Work(platform)
    run_and_count(lone, work, rounds=2, each=50)
    restart_and_count(lone, work, restarts=1, each=30)
    assert len(work.ended) >= 4


@pytest.mark.soak
@pytest.mark.timeout(0)
def test_ten_thousand_tasks_leave_nothing(lone, platform):
    work = Work(platform)
    run_and_count(lone, work, rounds=18, each=500)
    restart_and_count(lone, work, restarts=10, each=100)
    assert work.ended.total() > 10_000

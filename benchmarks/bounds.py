"""What bounds the figures of short tasks: ``python -m benchmarks.bounds``.

Each line is the work of ``benchmarks.echo`` with a part of Accord taken away. No change to that part can
make the whole better than this line.
"""

from __future__ import annotations

import statistics
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import closing
from typing import Any

from accord.client import Client
from accord.clock import SystemClock
from accord.config import SandboxSettings
from accord.core.lifecycle.admission import check_task
from accord.core.lifecycle.events import Assimilated, Claimed, Event, Reported
from accord.core.lifecycle.state_machine import decide, submitted
from accord.core.lifecycle.status import index_of
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId, ulid
from accord.core.model.limits import CAPS, Limits
from accord.core.model.policy import Policy
from accord.core.model.result import Result, StepResult, Verdict
from accord.core.model.spec import Spec, Step
from accord.core.model.task import NewTask
from accord.core.model.user import LOCAL_USER
from accord.executor.toolchains import environment
from accord.ports.sandbox import Command
from accord.rpc.client import RemoteJudicator
from accord.sandbox.linux import LinuxSandbox
from benchmarks.echo import BATCH, CLIENTS, ROUNDS, SINGLES, TASKS, control
from benchmarks.simulated import executors, platform

ARGV = ("/bin/echo", "1")
NEW = NewTask(user=LOCAL_USER, spec=Spec(execute=Step(command=ARGV, limits=Limits())))


def box_rate(slot: int) -> float:
    """Runs a second in one box, which gets nothing else to do."""
    command = Command(argv=ARGV, env=environment(), limits=Limits(), last=True)
    said, stop = bytearray(), threading.Event()
    with closing(LinuxSandbox(SandboxSettings(), SystemClock(), 200_000 + slot)) as sandbox:

        def run() -> None:
            with closing(sandbox.open(0, Limits().disk, user="ann")) as box:
                assert box.run(command, said.extend, said.extend, stop).exit_code == 0

        return 1000 / statistics.mean(times(run, BATCH))


def one_life(policy: Policy = Policy()) -> None:
    """Decide all that becomes of a task, without store, documents and requests."""
    who: dict[str, Any] = {
        "executor": ExecutorName("e"),
        "registration": RegistrationId("r"),
        "number": 0,
    }
    end = Result(verdict=Verdict.OK, execute=StepResult(exit_code=0))
    check_task(NEW, CAPS)
    task = submitted(NEW, TaskId(ulid(1)), 1.0, policy)
    index_of(task)
    writes: list[list[Event]] = [[Claimed(**who)], [Reported(**who, end=end), Assimilated()]]
    for events in writes:
        for event in events:
            task = decide(task, event, 2.0, policy).task
        index_of(task)
    assert task.done_time


def times(work: Callable[[], object], count: int) -> list[float]:
    """Milliseconds of each call but the first."""
    found = []
    for _ in range(count + 1):
        began = time.perf_counter()
        work()
        found.append(1000 * (time.perf_counter() - began))
    return found[1:]


def without_boxes(before: float) -> dict[str, float]:
    """The figures of a platform whose executor reports results and runs nothing."""
    with platform() as served, executors(served.judicator, 1, 1, 64):
        clients = [Client(served.url) for _ in range(CLIENTS)]
        first, judicator = clients[0], RemoteJudicator(lambda: [served.judicator])

        def batch() -> None:
            made = first.create_batch(tasks=[{"execute": {"command": ARGV}}] * BATCH)
            assert len([*first.batch_results(first.wait_batch(made.id).id)]) == BATCH

        def many() -> None:
            with ThreadPoolExecutor(CLIENTS) as pool:
                list(pool.map(lambda n: clients[n % CLIENTS].run(execute=ARGV), range(TASKS)))

        def by_thrift() -> None:
            assert judicator.get(judicator.add([NEW])[0].id, 10.0).status.done

        found = {
            "no executor: a batch ÷ control": 1000 * BATCH / times(batch, 1)[0] / before,
            f"no executor: {CLIENTS} clients ÷ control": 1000 * TASKS / times(many, 1)[0] / before,
            "no executor: one task, ms": statistics.median(
                times(lambda: first.run(execute=ARGV), SINGLES)
            ),
            "no executor, no HTTP: one task, ms": statistics.median(times(by_thrift, SINGLES)),
        }
        for client in clients:
            client.close()
        judicator.close()
    return found


def main() -> None:
    rounds = defaultdict(list)
    for _ in range(ROUNDS):
        before = control()
        with ProcessPoolExecutor(2) as pool:
            rates = list(pool.map(box_rate, range(2)))
        rounds["control, per second"].append(before)
        rounds["boxes alone: runs ÷ control"].append(sum(rates) / before)
        rounds["boxes alone: one run, ms"].append(1000 / statistics.mean(rates))
        rounds["rules alone: tasks a second"].append(1000 / statistics.mean(times(one_life, BATCH)))
        for name, figure in without_boxes(control()).items():
            rounds[name].append(figure)
    for name, figures in rounds.items():
        each = ", ".join(f"{figure:.2f}" for figure in figures)
        print(f"{name:38} {statistics.median(figures):8.2f}   ({each})")


if __name__ == "__main__":
    main()

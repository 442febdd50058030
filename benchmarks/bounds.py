"""Performance ceilings for short tasks: ``python -m benchmarks.bounds``.

Each row is the workload of ``benchmarks.echo`` with one component removed. No optimization of that
component can beat its row.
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
from accord.core.lifecycle.state_machine import create_task, decide
from accord.core.lifecycle.status import index_of
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId, encode_ulid
from accord.core.model.limits import DEFAULT_MAX_LIMITS, Limits
from accord.core.model.policy import Policy
from accord.core.model.result import Result, StepResult, Verdict
from accord.core.model.spec import Spec, Step
from accord.core.model.task import NewTask
from accord.core.model.user import LOCAL_USER
from accord.executor.toolchains import sandbox_env
from accord.ports.sandbox import Command
from accord.rpc.client import RemoteJudicator
from accord.sandbox.linux import LinuxSandboxProvider
from benchmarks.echo import (
    CLIENTS,
    ECHO_BATCH_SIZE,
    LATENCY_SAMPLES,
    ROUNDS,
    TASKS,
    measure_spawn_rate,
)
from benchmarks.simulated import simulated_executors, start_drained_server

ARGV = ("/bin/echo", "1")
ECHO_TASK = NewTask(user=LOCAL_USER, spec=Spec(execute=Step(command=ARGV, limits=Limits())))


def measure_sandbox_rate(slot: int) -> float:
    """Return runs per second in one dedicated sandbox."""
    command = Command(argv=ARGV, env=sandbox_env(), limits=Limits(), is_last=True)
    output, stop = bytearray(), threading.Event()
    with closing(
        LinuxSandboxProvider(SandboxSettings(), SystemClock(), 200_000 + slot)
    ) as provider:

        def run() -> None:
            with closing(provider.open(0, Limits().disk, user="ann")) as sandbox:
                assert sandbox.run(command, output.extend, output.extend, stop).exit_code == 0

        return 1000 / statistics.mean(time_calls_ms(run, ECHO_BATCH_SIZE))


def run_task_lifecycle(policy: Policy = Policy()) -> None:
    """Take one task through the state machine, without storage, serialization or requests."""
    replica_fields: dict[str, Any] = {
        "executor": ExecutorName("e"),
        "registration": RegistrationId("r"),
        "number": 0,
    }
    result = Result(verdict=Verdict.OK, execute=StepResult(exit_code=0))
    check_task(ECHO_TASK, DEFAULT_MAX_LIMITS)
    task = create_task(ECHO_TASK, TaskId(encode_ulid(1)), 1.0, policy)
    index_of(task)
    writes: list[list[Event]] = [
        [Claimed(**replica_fields)],
        [Reported(**replica_fields, end=result), Assimilated()],
    ]
    for events in writes:
        for event in events:
            task = decide(task, event, 2.0, policy).task
        index_of(task)
    assert task.done_time


def time_calls_ms(work: Callable[[], object], count: int) -> list[float]:
    """Return the milliseconds of ``count`` calls, after one warm-up call."""
    durations = []
    for _ in range(count + 1):
        start = time.perf_counter()
        work()
        durations.append(1000 * (time.perf_counter() - start))
    return durations[1:]


def measure_without_sandboxes(control_rate: float) -> dict[str, float]:
    """Measure a server whose executor reports results without running anything."""
    with start_drained_server() as server, simulated_executors(server.judicator, 1, 1, 64):
        clients = [Client(server.url) for _ in range(CLIENTS)]
        first, judicator = clients[0], RemoteJudicator(lambda: [server.judicator])

        def run_batch() -> None:
            created = first.create_batch(tasks=[{"execute": {"command": ARGV}}] * ECHO_BATCH_SIZE)
            assert len([*first.batch_results(first.wait_batch(created.id).id)]) == ECHO_BATCH_SIZE

        def run_concurrently() -> None:
            with ThreadPoolExecutor(CLIENTS) as pool:
                list(pool.map(lambda n: clients[n % CLIENTS].run(execute=ARGV), range(TASKS)))

        def run_over_thrift() -> None:
            assert judicator.get(judicator.add([ECHO_TASK])[0].id, 10.0).status.done

        figures = {
            "no executor: a batch ÷ control": 1000
            * ECHO_BATCH_SIZE
            / time_calls_ms(run_batch, 1)[0]
            / control_rate,
            f"no executor: {CLIENTS} clients ÷ control": 1000
            * TASKS
            / time_calls_ms(run_concurrently, 1)[0]
            / control_rate,
            "no executor: one task, ms": statistics.median(
                time_calls_ms(lambda: first.run(execute=ARGV), LATENCY_SAMPLES)
            ),
            "no executor, no HTTP: one task, ms": statistics.median(
                time_calls_ms(run_over_thrift, LATENCY_SAMPLES)
            ),
        }
        for client in clients:
            client.close()
        judicator.close()
    return figures


def main() -> None:
    rounds = defaultdict(list)
    for _ in range(ROUNDS):
        control_rate = measure_spawn_rate()
        with ProcessPoolExecutor(2) as pool:
            rates = list(pool.map(measure_sandbox_rate, range(2)))
        rounds["control, per second"].append(control_rate)
        rounds["sandbox only: runs ÷ control"].append(sum(rates) / control_rate)
        rounds["sandbox only: one run, ms"].append(1000 / statistics.mean(rates))
        rounds["rules only: tasks a second"].append(
            1000 / statistics.mean(time_calls_ms(run_task_lifecycle, ECHO_BATCH_SIZE))
        )
        for name, figure in measure_without_sandboxes(measure_spawn_rate()).items():
            rounds[name].append(figure)
    for name, figures in rounds.items():
        per_round = ", ".join(f"{figure:.2f}" for figure in figures)
        print(f"{name:38} {statistics.median(figures):8.2f}   ({per_round})")


if __name__ == "__main__":
    main()

"""The judicator's CPU time per task on a large machine: ``python -m benchmarks.capacity [SCENARIO ...]``.

``benchmarks.scale_up`` runs real programs, so on a small machine each task reaches the judicator alone. On
a large one, tasks share its wake-ups and commits. Here the executor's real job table and report loop drive
many slots that only wait for 90 ms, and then report 20 test cases. Single requests go to the judicator
directly, with the calls and the task that a gateway would send.
"""

from __future__ import annotations

import argparse
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import psutil
from msgspec.structs import replace

from accord.client import Client
from accord.clock import SystemClock, SystemIds
from accord.config import ExecutorSettings
from accord.core.grading.cases import combine_case_results
from accord.core.model.ids import ExecutorName, RegistrationId, TaskId
from accord.core.model.result import (
    EMPTY_CONTENT,
    CaseResult,
    Result,
    StepResult,
    Verdict,
    inline_content,
)
from accord.core.model.task import NewTask
from accord.core.scheduling.executor import ExecutorInfo, Isolation
from accord.core.scheduling.matching import ExecutorResources
from accord.executor.job_table import JobTable
from accord.executor.report_loop import Outbox, Poller, Pusher, RegistrationState, Watchdog
from accord.executor.slots.dispatcher import SlotDispatcher
from accord.executor.spool import Spool
from accord.ports.reports import FinishedReplica
from accord.rpc.client import RemoteJudicator
from benchmarks.jobs import PYTHON_SOURCE, make_sources
from benchmarks.scale_up import CASE_COUNT, cpu_seconds, make_inline_cases
from benchmarks.simulated import BenchmarkServer, start_drained_server

RUN_SECONDS = 0.09
SLOTS = 64
TASKS = 3_000
CLIENTS_PER_SLOT = 2
MEMORY_BYTES = 1 << 42


def make_result() -> Result:
    seconds = RUN_SECONDS / CASE_COUNT
    step = StepResult(exit_code=0, wall_time=seconds, cpu_time=seconds, peak_memory=9 << 20)
    case = CaseResult(verdict=Verdict.OK, exit_code=0, wall_time=seconds, cpu_time=seconds)
    stdout = inline_content(b"12345\n" * CASE_COUNT)
    result = combine_case_results(
        None, [case] * CASE_COUNT, [step] * CASE_COUNT, stdout, EMPTY_CONTENT
    )
    return replace(result, points=float(CASE_COUNT))


def run_slot(dispatcher: SlotDispatcher, result: Result) -> None:
    while (activity := dispatcher.take()) is not None:
        time.sleep(RUN_SECONDS)
        (task, number), registration = activity.job.key, activity.job.registration
        finished = FinishedReplica(task=task, number=number, registration=registration, end=result)
        dispatcher.finish(activity, finished)


@contextmanager
def waiting_executor(address: str, slots: int) -> Iterator[None]:
    """Run an executor whose slots wait instead of running programs."""
    clock, settings = SystemClock(), ExecutorSettings()
    info = ExecutorInfo(
        name=ExecutorName("large"),
        instance_key="large",
        registration=RegistrationId("large"),
        languages={"python": "3"},
        cores=slots,
        memory=MEMORY_BYTES,
        slots=slots,
        isolation=Isolation(level="bwrap+cgv2"),
    )
    jobs = JobTable(clock, ExecutorResources(slots, slots, MEMORY_BYTES))
    dispatcher, result = SlotDispatcher(jobs, clock), make_result()
    watchdog = Watchdog(clock, settings.lease, lambda: None, print)
    state = RegistrationState(info, jobs, clock, SystemIds(), print, watchdog)
    with (
        tempfile.TemporaryDirectory() as spool,
        closing(RemoteJudicator(lambda: [address])) as remote,
    ):
        poller = Poller(state, remote, settings)
        pusher = Pusher(state, remote, Outbox(jobs, Spool(Path(spool)), clock), settings)
        for target in (
            *(poller.run, poller.run, pusher.run),
            *[lambda: run_slot(dispatcher, result)] * slots,
        ):
            threading.Thread(target=target, daemon=True).start()
        try:
            yield
        finally:
            jobs.close()


def judge_batch(server: BenchmarkServer, count: int, _slots: int) -> None:
    programs = [
        {"language": "python", "source": source} for source in make_sources("python", count)
    ]
    with Client(server.url) as client:
        batch = client.wait_batch(client.submit_all_to("scale", programs).id, timeout=3600)
    assert batch.counts["success"] == count, batch


def judge_requests(server: BenchmarkServer, count: int, slots: int) -> None:
    with Client(server.url) as client:
        model_id = client.run(PYTHON_SOURCE, language="python", cases=make_inline_cases()).id
    clients = CLIENTS_PER_SLOT * slots
    with closing(RemoteJudicator(lambda: [server.judicator], max_idle=clients)) as judicator:
        model = judicator.get(TaskId(model_id)).task

        def judge(_: int) -> None:
            (task,) = judicator.add([NewTask(user=model.user, spec=model.spec)])
            assert judicator.get(task.id, 60.0).status == "success"

        with ThreadPoolExecutor(clients) as pool:
            list(pool.map(judge, range(count)))


SCENARIOS: dict[str, Callable[[BenchmarkServer, int, int], None]] = {
    "batch": judge_batch,
    "requests": judge_requests,
}


def measure_cores(scenarios: Iterable[str], slots: int, tasks: int) -> dict[str, float]:
    """Print the judicator's CPU time per task. Return, by scenario, the cores that it can keep busy."""
    cores = {}
    with start_drained_server() as server, waiting_executor(server.judicator, slots):
        with Client(server.url) as client:
            client.put_problem("scale", {"groups": [{"cases": make_inline_cases()}]})
        judicator = psutil.Process(server.pid_of("judicator"))
        for name in scenarios:
            SCENARIOS[name](server, 4 * slots, slots)  # warm up
            cpu_before, start = cpu_seconds(judicator), time.perf_counter()
            SCENARIOS[name](server, tasks, slots)
            rate = tasks / (time.perf_counter() - start)
            seconds = (cpu_seconds(judicator) - cpu_before) / tasks
            cores[name] = RUN_SECONDS / seconds
            print(
                f"{name}: {rate:.0f} tasks/s, judicator {1000 * seconds:.2f} ms per task, "
                f"enough for {cores[name]:.0f} cores",
                flush=True,
            )
    return cores


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--tasks", type=int, default=TASKS)
    parser.add_argument("--slots", type=int, default=SLOTS)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=", ".join(SCENARIOS))
    options = parser.parse_args()
    measure_cores(options.scenarios or SCENARIOS, options.slots, options.tasks)


if __name__ == "__main__":
    main()

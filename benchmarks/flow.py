"""Throughput of very short tasks between a judicator and a distant executor.

The judicator is real and durable (SQLite). The transport is Thrift on loopback, with a round-trip delay
added to each report. Sandboxes are scripted to sleep. This isolates the report loop: polls and pushes per
task, and slot utilization. The control disables prefetching.
"""

from __future__ import annotations

import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support.memory.registry import MemoryRegistry
from tests.support.scripted_sandbox import ScriptedProgram, ScriptedSandboxProvider
from tests.support.thread_workers import ThreadLauncher

from accord.clock import SystemClock, SystemIds
from accord.config import ExecutorSettings, Settings
from accord.core.model.ids import UserName
from accord.core.model.limits import Limits
from accord.core.model.spec import Spec, Step
from accord.core.model.task import NewTask
from accord.core.scheduling.executor import PrefetchController
from accord.executor.service import ExecutorService
from accord.judicator.service import JudicatorService
from accord.judicator.signing import StoreSigner
from accord.ports.reports import Report, ReportResponse
from accord.rpc.client import RemoteJudicator
from accord.rpc.server import RpcServer
from accord.stores.sqlite.blobs import FileBlobStore
from accord.stores.sqlite.store import SqliteStore

ROUNDS = 3
TASKS = 200
SLOTS = 2
SCENARIOS = ((0.0, 0.005), (0.02, 0.005), (0.1, 0.02), (0.02, 0.1))
"""Pairs of round-trip time and run time, in seconds."""


class DelayedJudicator:
    """A judicator client that adds network latency and counts reports."""

    def __init__(self, inner: RemoteJudicator, round_trip: float) -> None:
        self._inner = inner
        self._round_trip = round_trip
        self.reports = 0

    def report(self, report: Report) -> ReportResponse:
        self.reports += bool(report.poll or report.finished)  # heartbeats are not counted
        time.sleep(self._round_trip / 2)
        try:
            return self._inner.report(report)
        finally:
            time.sleep(self._round_trip / 2)


@contextmanager
def _start_judicator(directory: Path) -> Iterator[tuple[JudicatorService, str]]:
    clock = SystemClock()
    store = SqliteStore(directory / "accord.db", clock)
    judicator = JudicatorService(
        store=store,
        blobs=FileBlobStore(directory / "blobs", clock),
        registry=MemoryRegistry(clock),
        clock=clock,
        ids=SystemIds(),
        signer=StoreSigner(store),
        spool=directory / "uploads",
    )
    server = RpcServer(judicator.served, "127.0.0.1:0", clock)
    judicator.start()
    server.start()
    try:
        yield judicator, server.address
    finally:
        judicator.stop()
        server.stop()
        store.close()


def _sleep_script(seconds: float) -> Callable[..., ScriptedProgram]:
    def act(_command: object) -> ScriptedProgram:
        time.sleep(seconds)
        return ScriptedProgram(stdout=b"hello\n")

    return act


def measure_scenario(round_trip: float, run_seconds: float) -> tuple[float, float, float, float]:
    """Return tasks per second, polls per task, pushes per task, and slot utilization."""
    with tempfile.TemporaryDirectory() as data, ExitStack() as stack:
        judicator, address = stack.enter_context(_start_judicator(Path(data)))
        polls, pushes = (
            DelayedJudicator(RemoteJudicator(lambda: [address]), round_trip) for _ in range(2)
        )
        provider = ScriptedSandboxProvider({"say": _sleep_script(run_seconds)})
        executor = ExecutorService(
            Settings(executor=ExecutorSettings(name="e1", slots=SLOTS, benchmark=1.0)),
            Path(data) / "executor",
            polls=polls,  # type: ignore[arg-type]  # the part that an executor uses
            pushes=pushes,  # type: ignore[arg-type]  # as above
            sandbox=provider,
            workers=ThreadLauncher(provider, SystemClock(), SystemIds()),
            clock=SystemClock(),
            ids=SystemIds(),
            presets={},
        )
        new_task = NewTask(
            user=UserName("bench"), spec=Spec(execute=Step(command=("say",), limits=Limits()))
        )
        ids = [task.id for _ in range(TASKS // 100) for task in judicator.add([new_task] * 100)]
        executor.start()
        stack.callback(executor.stop)
        start = time.perf_counter()
        for task_id in ids:
            assert judicator.get(task_id, 60.0).status.done
        elapsed = time.perf_counter() - start
        reports_per_task = polls.reports / TASKS, pushes.reports / TASKS
        return TASKS / elapsed, *reports_per_task, TASKS * run_seconds / elapsed / SLOTS


def main() -> None:
    original = PrefetchController.short_run_seconds
    for round_trip, run_seconds in SCENARIOS:
        print(f"round trip {1000 * round_trip:.0f} ms, runs of {1000 * run_seconds:.0f} ms")
        for name, prefetch in (("no prefetch", property(lambda _: 0.0)), ("prefetch", original)):
            setattr(PrefetchController, "short_run_seconds", prefetch)  # noqa: B010  # mypy rejects assigning to a property
            figures = zip(
                *(measure_scenario(round_trip, run_seconds) for _ in range(ROUNDS)), strict=True
            )
            rate, polls, pushes, busy = map(statistics.median, figures)
            print(
                f"  {name}: {rate:.0f} tasks/s, {polls:.2f} polls and {pushes:.2f} pushes a task, "
                f"slots busy {100 * busy:.0f} %"
            )


if __name__ == "__main__":
    main()

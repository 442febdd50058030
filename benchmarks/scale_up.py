"""How many cores one server can keep busy: ``python -m benchmarks.scale_up [SCENARIO ...]``.

A Python process uses at most one core. So the cores of programs that can be kept busy are the programs'
CPU time divided by that of the busiest process that all slots share, which even a small machine can
measure. The programs' CPU time is what their results report, without the sandboxes' own work.
"""

from __future__ import annotations

import argparse
import json
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from accord.client import Client
from accord.config import default_gateway_processes
from accord.executor.workers.template import WORKER_NAME_PREFIX
from benchmarks.echo import start_server
from benchmarks.judging import PYTHON_SOURCE, make_cases

CASE_COUNT = 20
TASKS = 300
CLIENTS = 16
LARGE_MACHINE_CORES = 64
MANY_SLOTS = 128
SLEEP_SECONDS = 0.2
SLEEP_ROUNDS = 12
"""Tasks per slot. Submitting the batch and its uneven end leave slots idle for about 1.5 s in all."""
SLEEP_SOURCE = (
    f"#include <unistd.h>\nint main(void) {{ return usleep({SLEEP_SECONDS * 1e6:.0f}); }}\n"
)
IDLE_SECONDS = 15.0
SERVICES = ("executor", "judicator", "gateway")
MIB = 1 << 20


class Server:
    """A running server and its processes."""

    def __init__(self, url: str, data: Path) -> None:
        self.url = url
        self._data = data

    def process(self, service: str) -> psutil.Process:
        return psutil.Process(json.loads((self._data / f"run/{service}.pid").read_bytes())["pid"])

    def shared_cpu_seconds(self) -> dict[str, float]:
        """Return each service's CPU time so far: all processes of the gateway, and one of the others."""
        gateway = self.process("gateway")
        processes = {
            "executor": [self.process("executor")],
            "judicator": [self.process("judicator")],
            "gateway": [gateway, *gateway.children(recursive=True)],
        }
        return {name: sum(map(cpu_seconds, family)) for name, family in processes.items()}

    def cpu_seconds_by_role(self) -> Counter[str]:
        """Return the CPU time of the services, the workers, and the living sandboxes with their programs."""
        totals: Counter[str] = Counter(self.shared_cpu_seconds())
        for process in self.process("executor").children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                role = "workers" if process.name().startswith(WORKER_NAME_PREFIX) else "sandboxes"
                totals[role] += sum(process.cpu_times()[:4])  # type: ignore[assignment]  # Counter is typed for integers
        return totals

    def all_processes(self) -> list[psutil.Process]:
        boot = self.process("executor").parent()
        assert boot is not None
        return [boot, *boot.children(recursive=True)]


def cpu_seconds(process: psutil.Process) -> float:
    """Return the CPU time of a process from its clock, because /proc rounds to 10 ms."""
    return time.clock_gettime(~process.pid << 3 | 2)  # the ID that clock_getcpuclockid(3) returns


@contextmanager
def open_server(slots: int) -> Iterator[Server]:
    with (
        tempfile.TemporaryDirectory() as data,
        start_server("--executor-slots", str(slots), data=data) as (url, _),
    ):
        yield Server(url, Path(data))


def make_inline_cases() -> list[dict[str, str]]:
    cases = [{"stdin": stdin, "expected": expected} for stdin, expected in make_cases()[:2]]
    return [
        case | {"stdin": case["stdin"] + " " * number}
        for number, case in enumerate(cases * (CASE_COUNT // 2))
    ]


def make_sources(count: int) -> list[str]:
    return [f"{PYTHON_SOURCE}# {time.time()} {number}\n" for number in range(count)]


def judge_batch(client: Client, count: int) -> Callable[[], float]:
    """Judge a batch against a problem. Return a function that reads the programs' CPU seconds."""
    programs = [{"language": "python", "source": source} for source in make_sources(count)]
    batch = client.wait_batch(client.submit_all_to("scale", programs).id, timeout=3600)
    assert batch.counts["success"] == count, batch
    return lambda: sum(result["cpu_time"] for result in client.batch_results(batch.id))


def judge_requests(client: Client, count: int) -> Callable[[], float]:
    """Like ``judge_batch``, with one request for each program and its test cases."""
    cases = make_inline_cases()

    def judge(source: str) -> float:
        task = client.run(source, language="python", cases=cases)
        assert task.verdict == "ok", task.raw
        return float(task.raw["cpu_time"])

    with ThreadPoolExecutor(CLIENTS) as pool:
        total = sum(pool.map(judge, make_sources(count)))
    return lambda: total


def measure_cores(
    judge: Callable[[Client, int], Callable[[], float]], slots: int, count: int
) -> float:
    """Print each shared process's CPU time per task. Return the cores that the busiest one can serve."""
    with open_server(slots) as server, Client(server.url) as client:
        client.put_problem("scale", {"groups": [{"cases": make_inline_cases()}]})
        judge(client, 20)  # start the workers and sandboxes
        before = server.shared_cpu_seconds()
        read_program_seconds = judge(client, count)
        after = server.shared_cpu_seconds()
        program_ms = 1000 * read_program_seconds() / count
    gateways = default_gateway_processes(LARGE_MACHINE_CORES)
    shared_ms = {name: 1000 * (after[name] - before[name]) / count for name in SERVICES}
    print(f"  CPU per task: programs {program_ms:.1f} ms")
    print(
        f"    gateway {shared_ms['gateway']:.2f} ms in all. A machine with {LARGE_MACHINE_CORES} "
        f"cores has {gateways} gateway processes, so each takes:"
    )
    shared_ms["gateway"] /= gateways
    for name, ms in sorted(shared_ms.items(), key=lambda item: item[0] != "gateway"):
        print(f"    {name} {ms:.2f} ms, enough for {program_ms / ms:.1f} cores")
    cores = program_ms / max(shared_ms.values())
    print(f"  cores of programs that can be kept busy: {cores:.1f}")
    return cores


def measure_many_slots(slots: int) -> None:
    """Print the slots' utilization with a program that sleeps, then the cost of the idle server."""
    count = slots * SLEEP_ROUNDS
    with open_server(slots) as server, Client(server.url) as client:
        print_idle_cost(server, slots, "before the first task")
        # Identical test cases would run only once.
        cases = [{"stdin": str(number), "expected": ""} for number in range(CASE_COUNT)]
        client.put_problem("sleep", {"groups": [{"cases": cases}]})
        program = {"language": "c", "source": SLEEP_SOURCE}
        for size in (slots, count):  # the first batch starts the workers and sandboxes
            cpu_before, idle_before = server.cpu_seconds_by_role(), psutil.cpu_times().idle
            start = time.perf_counter()
            batch = client.wait_batch(client.submit_all_to("sleep", [program] * size).id, 3600)
            elapsed = time.perf_counter() - start
            idle_cores = (psutil.cpu_times().idle - idle_before) / elapsed
            assert batch.counts["success"] == size, batch
        busy_seconds = count * CASE_COUNT * SLEEP_SECONDS
        print(f"  slot utilization: {100 * busy_seconds / (slots * elapsed):.0f} %")
        print(f"  idle meanwhile: {idle_cores:.2f} cores")
        cpu_used = server.cpu_seconds_by_role() - cpu_before
        case_ms = {role: 1000 * spent / count / CASE_COUNT for role, spent in cpu_used.items()}
        cores = sum(case_ms.values()) / 1000 * slots / SLEEP_SECONDS
        print("  ms of CPU per test case:", ", ".join(f"{r} {ms:.2f}" for r, ms in case_ms.items()))
        print(f"  full utilization would take {cores:.1f} cores of {psutil.cpu_count()}")
        print_idle_cost(server, slots, "after the last task")


def print_idle_cost(server: Server, slots: int, moment: str) -> None:
    time.sleep(12)  # until the last results are stored, and the spare sandboxes are destroyed
    processes = server.all_processes()
    before = sum(map(cpu_seconds, processes))
    time.sleep(IDLE_SECONDS)
    cpu_percent = 100 * (sum(map(cpu_seconds, processes)) - before) / IDLE_SECONDS
    slot_processes = server.process("executor").children(recursive=True)
    private_mib = sum(process.memory_full_info().uss for process in slot_processes) / MIB
    print(
        f"  idle, {moment}: {cpu_percent:.1f} % of a core, "
        f"{private_mib / slots:.1f} MiB of private memory per slot, with its sandboxes"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--tasks", type=int, default=TASKS)
    parser.add_argument(
        "--slots", type=int, default=0, help=f"0: one per core, or {MANY_SLOTS} for slots"
    )
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help="batch, requests, slots")
    options = parser.parse_args()
    scenarios: dict[str, Callable[[], object]] = {
        "batch": lambda: measure_cores(judge_batch, options.slots, options.tasks),
        "requests": lambda: measure_cores(judge_requests, options.slots, options.tasks),
        "slots": lambda: measure_many_slots(options.slots or MANY_SLOTS),
    }
    for name in options.scenarios or scenarios:
        print(f"{name}:", flush=True)
        scenarios[name]()


if __name__ == "__main__":
    main()

"""Verdicts on a busy machine: programs at 90 % of their time limit must pass, and at 130 % must fail.

Half of those that must fail compute, and half sleep. The server and the busy processes use the CPUs that
this process may use, so ``taskset`` confines both. Exits with 1 if any verdict is wrong.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from accord.client import Client, Task, spec
from benchmarks.server import private_env

MEMORY_BYTES = 96 << 20
SOURCES = {
    "c": """#include <stdio.h>
#include <time.h>
#include <unistd.h>
int main(void) {
    int cpu_ms, sleep_ms;
    if (scanf("%d %d", &cpu_ms, &sleep_ms) != 2) return 1;
    while (clock() < cpu_ms * 1000L) for (volatile int i = 0; i < 100000; i++);
    usleep(sleep_ms * 1000);
}
""",
    "python": """import time
cpu_ms, sleep_ms = map(int, input().split())
while time.process_time() < cpu_ms / 1000:
    sum(range(10000))
time.sleep(sleep_ms / 1000)
""",
    "java": """public class Main {
    static volatile int sink;
    public static void main(String[] args) throws Exception {
        String[] ms = new String(System.in.readAllBytes()).trim().split(" ");
        long cpuMs = Long.parseLong(ms[0]);
        while (ProcessHandle.current().info().totalCpuDuration().get().toMillis() < cpuMs - 10)
            for (int i = 0; i < 200000; i++) sink = i;
        Thread.sleep(Long.parseLong(ms[1]));
    }
}
""",
}
"""Each computes until it has used the given CPU time, then sleeps. Java's clock omits up to 20 ms."""
KINDS = {
    "computes 90 %": (0.9, 0.0, "ok"),
    "computes 130 %": (1.3, 0.0, "time_limit"),
    "sleeps 130 %": (0.0, 1.3, "time_limit"),
}
"""The fractions of the limit spent computing and sleeping, and the correct verdict."""


@contextmanager
def start_server(slots: int) -> Iterator[str]:
    """Start a temporary server and yield its URL."""
    with tempfile.TemporaryDirectory() as data:
        argv = [sys.executable, "-m", "accord", "up", "--json", "--port", "0", "--data", data]
        env = {**private_env(data), "ACCORD_EXECUTOR_SLOTS": str(slots)}
        process = subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, env=env)
        try:
            assert process.stdout is not None
            yield json.loads(process.stdout.readline())["url"]
        finally:
            process.terminate()
            process.wait()


@contextmanager
def keep_cpus_busy(per_cpu: int) -> Iterator[None]:
    """Run busy loops, each in its own session: the scheduler may treat a session as one process."""
    processes = []
    try:
        for cpu in [*os.sched_getaffinity(0)] * per_cpu:
            argv = ["sh", "-c", "while kill -0 $PPID; do :; done"]
            processes.append(subprocess.Popen(argv, start_new_session=True))
            os.sched_setaffinity(processes[-1].pid, {cpu})
        yield
    finally:
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()


def run_programs(client: Client, programs: Sequence[tuple[str, str]], limit: float) -> list[Task]:
    """Run (kind, language) pairs, and return the finished tasks. Each is named after its kind."""
    specs = [
        spec(
            name=kind,
            language=language,
            source=SOURCES[language],
            stdin=" ".join(str(round(share * limit * 1000)) for share in KINDS[kind][:2]),
            limits={"cpu": limit, "memory": MEMORY_BYTES},
        )
        for kind, language in programs
    ]
    batch = client.create_batch(tasks=specs)
    client.wait_batch(batch.id, timeout=7200)
    return [client.get(task.id) for task in client.list(batch=batch.id)]


def print_results(tasks: Sequence[Task]) -> int:
    """Print one row per kind and language, and return the number of wrong verdicts."""
    wrong_count = 0
    print("program | language | correct | retried | CPU time | wall time")
    for kind, language in itertools.product(KINDS, SOURCES):
        group = [task for task in tasks if (task.name, task.language) == (kind, language)]
        correct = sum(task.verdict == KINDS[kind][2] for task in group)
        wrong_count += len(group) - correct
        retried = sum(len(task.replicas) > 1 for task in group)
        times = (
            [task.cpu_time or 0.0 for task in group],
            [task.wall_time or 0.0 for task in group],
        )
        ranges = (f"{min(row, default=0):.3f} to {max(row, default=0):.3f} s" for row in times)
        print(kind, language, f"{correct} of {len(group)}", retried, *ranges, sep=" | ")
    retries = Counter(replica.message for task in tasks for replica in task.replicas[:-1])
    for message, count in retries.items():
        print(f"{count} retried after: {message}")
    return wrong_count


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--programs", type=int, default=200, help="that must pass; as many must fail"
    )
    parser.add_argument("--busy", type=int, default=30, help="busy processes per CPU")
    parser.add_argument("--limit", type=float, default=0.5, help="the time limit in seconds")
    parser.add_argument("--slots", type=int, default=16, help="per CPU; more finish sooner")
    options = parser.parse_args()
    passing, *failing = KINDS
    languages = itertools.islice(itertools.cycle(SOURCES), options.programs)
    programs = [
        (kind, language)
        for language, failing_kind in zip(languages, itertools.cycle(failing))
        for kind in (passing, failing_kind)
    ]
    cpu_count = len(os.sched_getaffinity(0))
    with start_server(options.slots * cpu_count) as url, Client(url) as client:
        run_programs(
            client, [(passing, language) for language in SOURCES], options.limit
        )  # compiles
        started_at = time.perf_counter()
        with keep_cpus_busy(options.busy):
            tasks = run_programs(client, programs, options.limit)
        elapsed = time.perf_counter() - started_at
        isolation = client.executors()[0].isolation
    print(
        f"uid {os.geteuid()}, {isolation}, {cpu_count} CPUs with {options.busy} busy processes and "
        f"{options.slots} slots each, limit {options.limit:g} s, {elapsed:.0f} s in all"
    )
    sys.exit(bool(print_results(tasks)))


if __name__ == "__main__":
    main()

"""The table that opens docs/benchmarks.md, measured in one run: ``python -m benchmarks [--rounds N]``.

Each round measures every row once, so that drift affects all rows alike. The table goes to stdout, as
Markdown, and the details go to stderr. The other modules of this package measure more, one subject each.
"""

from __future__ import annotations

import argparse
import statistics
import sys
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing, redirect_stdout
from functools import partial
from typing import NamedTuple

from accord.client import Client
from accord.clock import SystemClock
from accord.config import SandboxSettings
from accord.sandbox.linux import LinuxSandboxProvider
from benchmarks import capacity, echo, judging, sandbox, scale_up

ROUNDS = 3


class Metric(NamedTuple):
    """A row of the table."""

    description: str
    unit: str
    module: str
    """The benchmark that measures it alone."""


def measure_sandboxes() -> Iterator[tuple[Metric, float]]:
    metric = partial(Metric, unit="ms", module="sandbox")
    with closing(LinuxSandboxProvider(SandboxSettings(), SystemClock())) as provider:
        sandbox.time_sandboxed_run(provider, "ann")
        reused = sandbox.measure(provider, "ann", sandbox.PAIRS)
        new = sandbox.measure(provider, "", sandbox.PAIRS // 20)
    yield metric("overhead of a reused sandbox over a bare process"), 1000 * reused
    yield metric("overhead of a new sandbox"), 1000 * new


def measure_short_tasks() -> Iterator[tuple[Metric, float]]:
    metric = partial(Metric, module="echo")
    control = echo.measure_spawn_rate()
    with echo.start_server() as (url, startup_seconds):
        with Client(url) as client:
            echo.run_echo(client, 0)
        clients = echo.measure_client_rate(url)
        batch = echo.measure_batch_rate(url)
        latency_ms = statistics.median(echo.measure_latencies_ms(url))
    yield metric("`accord up`, until it is ready", "s"), startup_seconds
    yield metric("one `echo` task over HTTP, from submission to stored result", "ms"), latency_ms
    yield metric(f"`echo` tasks from {echo.CLIENTS} clients", "per second"), clients
    yield metric("`echo` tasks in a batch", "per second"), batch
    yield metric("the same ÷ bare processes", "times"), batch / control


def measure_judging() -> Iterator[tuple[Metric, float]]:
    metric = partial(Metric, module="judging")
    workload = judging.WORKLOADS["python"]
    sources = partial(judging.unique_sources, workload)
    control = judging.measure_rate(partial(judging.judge_unsandboxed, workload), sources("bare"), 2)
    with echo.start_server() as (url, _):
        judging.measure_client_rate(url, workload, sources("first")[:2])
        batch = judging.measure_batch_rate(url, workload, sources("batch"))
    yield metric(f"Python programs judged on {judging.CASE_COUNT} test cases", "per second"), batch
    yield metric("the same ÷ bare Python processes", "times"), batch / control


def measure_cores() -> Iterator[tuple[Metric, float]]:
    metric = partial(Metric, unit="cores")
    judges = {"a batch": scale_up.judge_batch, "single requests": scale_up.judge_requests}
    for name, judge in judges.items():
        cores = scale_up.measure_cores(judge, 0, scale_up.TASKS)
        yield metric(f"cores that one server can keep busy: {name}", module="scale_up"), cores
    loaded = capacity.measure_cores(capacity.SCENARIOS, capacity.SLOTS, capacity.TASKS)
    for name, cores in zip(judges, loaded.values(), strict=True):
        description = f"the same for a judicator with {capacity.SLOTS} simulated slots: {name}"
        yield metric(description, module="capacity"), cores


def format_figure(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 else f"{value:#.2g}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--rounds", type=int, default=ROUNDS)
    options = parser.parse_args()
    samples: defaultdict[Metric, list[float]] = defaultdict(list)
    with redirect_stdout(sys.stderr):
        for _ in range(options.rounds):
            for measure in (measure_sandboxes, measure_short_tasks, measure_judging, measure_cores):
                for metric, value in measure():
                    samples[metric].append(value)
    print("| metric | median | range | benchmark |\n| --- | --- | --- | --- |")
    for metric, values in samples.items():
        median, low, high = map(
            format_figure, (statistics.median(values), min(values), max(values))
        )
        cells = metric.description, f"**{median}** {metric.unit}", f"{low} to {high}"
        print("|", " | ".join(cells), f"| `{metric.module}` |")


if __name__ == "__main__":
    main()

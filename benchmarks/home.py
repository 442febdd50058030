"""The home page of a busy cluster: ``python -m benchmarks.home [--machines N] [--picture FILE]``.

200 simulated slots finish up to 1,000 runs per second for a minute, and a tenth of the runs fail. Then
they stop, so that the page's CPU time can be measured separately. Requires Chromium.
"""

from __future__ import annotations

import argparse
import random
import re
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
from playwright.sync_api import Page, sync_playwright

from accord.client import Client
from accord.core.model.result import Result, StepResult, Verdict
from benchmarks.simulated import BenchmarkServer, SimulatedExecutor, start_drained_server

SLOTS = 200
RUNS_PER_SECOND = 1000
PAGE_LOADS = 5


def random_result() -> Result:
    failed = random.random() < 0.1
    step = StepResult(exit_code=int(failed), wall_time=random.uniform(0.1, 0.25))
    return Result(verdict=Verdict.RUNTIME_ERROR if failed else Verdict.OK, execute=step)


def run_executor(executor: SimulatedExecutor, slots: int, stop: threading.Event) -> None:
    """Finish one machine's share of the runs, prefetching as real executors do for short tasks."""
    due = time.monotonic() + random.random()
    while not stop.is_set():
        assignments = executor.claim(4 * slots, 1.0)
        due += len(assignments) / slots * SLOTS / RUNS_PER_SECOND
        stop.wait(due - time.monotonic())
        executor.finish(assignments, random_result)
    executor.close()


def load_home_page(server: BenchmarkServer, times: int) -> list[httpx.Response]:
    """Request the page repeatedly, slowly enough that its caches expire in between."""
    responses = []
    with httpx.Client(timeout=60) as client:
        for _ in range(times):
            time.sleep(1.1)
            responses.append(client.get(server.url).raise_for_status())
    return responses


def measure_browser_cpu(page: Page, url: str) -> float:
    """Return the fraction of a core that the open page uses in its tab."""
    page.goto(url)
    devtools = page.context.new_cdp_session(page)
    devtools.send("Performance.enable", {"timeDomain": "threadTicks"})
    page.wait_for_timeout(6000)
    metrics = devtools.send("Performance.getMetrics")["metrics"]
    return (
        next(float(metric["value"]) for metric in metrics if metric["name"] == "TaskDuration") / 6
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--machines", type=int, default=25)
    parser.add_argument("--picture")
    options = parser.parse_args()
    slots, stop = SLOTS // options.machines, threading.Event()
    with (
        start_drained_server() as server,
        Client(server.url) as client,
        sync_playwright() as playwright,
    ):
        page = playwright.chromium.launch(executable_path="/usr/bin/chromium").new_page()
        for _ in range(80):
            client.create_batch(tasks=[{"execute": {"command": ["true"]}}] * RUNS_PER_SECOND)
        names = [f"node-{number:03}" for number in range(options.machines)]
        with ThreadPoolExecutor(len(names)) as pool:
            try:
                for name in names:
                    pool.submit(
                        run_executor, SimulatedExecutor(server.judicator, name, slots), slots, stop
                    )
                time.sleep(55)
                under_load = load_home_page(server, PAGE_LOADS)
            finally:
                stop.set()
        before = server.cpu_seconds()
        load_home_page(server, PAGE_LOADS)
        for service, seconds in server.cpu_seconds().items():
            print(f"{service}: {1000 * (seconds - before[service]) / PAGE_LOADS:.0f} ms a page")
        print(f"browser: {measure_browser_cpu(page, server.url):.0%} of a core")
        if options.picture:
            page.screenshot(path=options.picture, full_page=True)
    text, latency = (
        under_load[-1].text,
        statistics.median(response.elapsed.total_seconds() for response in under_load),
    )
    print(re.findall(r"([\d,]+)</strong> runs", text)[0], "runs in the last minute")
    print(f"under load: {len(text) / 1000:.0f} kB in {1000 * latency:.0f} ms")


if __name__ == "__main__":
    main()

"""The first page on a full cluster: ``python -m benchmarks.home [--machines N] [--picture FILE]``.

200 simulated slots end up to 1,000 runs a second for a minute; a tenth of them fail. Then they pause, so that
the processor time of the page can be told from that of the runs. It needs Chromium.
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
from benchmarks.simulated import Served, Simulated, platform

SLOTS = 200
RATE = 1000
LOOKS = 5


def result() -> Result:
    failed = random.random() < 0.1
    step = StepResult(exit_code=int(failed), wall_time=random.uniform(0.1, 0.25))
    return Result(verdict=Verdict.RUNTIME_ERROR if failed else Verdict.OK, execute=step)


def work(executor: Simulated, slots: int, stop: threading.Event) -> None:
    """End a machine's share of the runs. It takes tasks ahead, as real executors do with short ones."""
    due = time.monotonic() + random.random()
    while not stop.is_set():
        given = executor.claim(4 * slots, 1.0)
        due += len(given) / slots * SLOTS / RATE
        stop.wait(due - time.monotonic())
        executor.finish(given, result)
    executor.close()


def look(served: Served, times: int) -> list[httpx.Response]:
    """Ask for the page, so seldom that nothing of it is cached."""
    found = []
    with httpx.Client(timeout=60) as client:
        for _ in range(times):
            time.sleep(1.1)
            found.append(client.get(served.url).raise_for_status())
    return found


def in_browser(page: Page, url: str) -> float:
    """Return the part of a core that the open page takes in its tab."""
    page.goto(url)
    tools = page.context.new_cdp_session(page)
    tools.send("Performance.enable", {"timeDomain": "threadTicks"})
    page.wait_for_timeout(6000)
    metrics = tools.send("Performance.getMetrics")["metrics"]
    return next(float(one["value"]) for one in metrics if one["name"] == "TaskDuration") / 6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--machines", type=int, default=25)
    parser.add_argument("--picture")
    options = parser.parse_args()
    slots, stop = SLOTS // options.machines, threading.Event()
    with platform() as served, Client(served.url) as client, sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path="/usr/bin/chromium").new_page()
        for _ in range(80):
            client.create_batch(tasks=[{"execute": {"command": ["true"]}}] * RATE)
        names = [f"node-{number:03}" for number in range(options.machines)]
        with ThreadPoolExecutor(len(names)) as pool:
            try:
                for name in names:
                    pool.submit(work, Simulated(served.judicator, name, slots), slots, stop)
                time.sleep(55)
                under_load = look(served, LOOKS)
            finally:
                stop.set()
        before = served.processor()
        look(served, LOOKS)
        for service, seconds in served.processor().items():
            print(f"{service}: {1000 * (seconds - before[service]) / LOOKS:.0f} ms a page")
        print(f"browser: {in_browser(page, served.url):.0%} of a core")
        if options.picture:
            page.screenshot(path=options.picture, full_page=True)
    text, took = (
        under_load[-1].text,
        statistics.median(one.elapsed.total_seconds() for one in under_load),
    )
    print(re.findall(r"([\d,]+)</strong> runs", text)[0], "runs in the last minute")
    print(f"under load: {len(text) / 1000:.0f} kB in {1000 * took:.0f} ms")


if __name__ == "__main__":
    main()

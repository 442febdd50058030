"""The first page on a full cluster: ``python -m benchmarks.home [--machines N] [--picture FILE]``.

200 simulated slots end up to 1,000 runs a second for a minute; a tenth of them fail. Then they pause, so that
the processor time of the page can be told from that of the runs. It needs Chromium.

A busy machine does not reach this rate. With ``--made-up``, a judicator is only told of such a minute, and
the page is made in this process.
"""

from __future__ import annotations

import argparse
import random
import re
import statistics
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
from msgspec.structs import replace
from playwright.sync_api import Page, sync_playwright
from tests.gateway.site import Executor, a_site
from tests.support.builders import a_task, a_task_id, sent

from accord.client import Client
from accord.core.replica import ReplicaState, Result, StepResult, Verdict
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


def made_up(machines: int) -> None:
    """Print the processor time of a page after a minute at the full rate."""

    class Machine(Executor):
        def _info(self):
            return replace(super()._info(), slots=SLOTS // machines)

    with tempfile.TemporaryDirectory() as folder, a_site(Path(folder)) as site:
        all_ = [Machine(site.judicator, f"node-{number:03}") for number in range(machines)]
        for one in all_:
            one._report(poll=False)
        site.get("/")
        site.judicator.stop()  # or it would miss their reports
        runs, task, now = site.judicator.shared.runs, a_task(), time.time()
        for number in range(1, 60 * RATE + 1):
            own, at = replace(task, id=a_task_id(number)), now - 60 + number / RATE
            replica = replace(sent(), executor=all_[number % machines].name)
            runs._note(own, replica, at)
            runs._note(own, replace(replica, state=ReplicaState.OVER, result=result()), at)
        site.store.now = lambda: now  # type: ignore[method-assign]  # the minute stands still
        took = []
        for _ in range(LOOKS):
            time.sleep(1.1)
            before = time.thread_time()
            text = site.get("/").text
            took.append(time.thread_time() - before)
    tell(text, statistics.median(took))


def tell(text: str, seconds: float) -> None:
    runs = re.findall(r"([\d,]+)</strong> runs", text)[0]
    print(f"{runs} runs in the last minute: {len(text) / 1000:.0f} kB in {1000 * seconds:.0f} ms")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--machines", type=int, default=25)
    parser.add_argument("--picture")
    parser.add_argument("--made-up", action="store_true")
    options = parser.parse_args()
    if options.made_up:
        made_up(options.machines)
        return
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
    tell(under_load[-1].text, statistics.median(r.elapsed.total_seconds() for r in under_load))


if __name__ == "__main__":
    main()

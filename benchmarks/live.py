"""The latency of live output, from the program that writes it to the reader.

A sandboxed program prints the time 50 times, and a reader on the same machine subtracts it. The readers
are the API's event stream, ``accord logs -f``, and the task page in Chromium, if installed.
"""

from __future__ import annotations

import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from accord.client import Client
from benchmarks.echo import start_server

LINES = 50
LINE_INTERVALS_SECONDS = (0.5, 0.05)
"""One line per push, and several lines per push."""
PROGRAM = """
import sys, time
time.sleep(4)  # until the reader has connected
for _ in range(int(sys.argv[1])):
    print(time.time(), flush=True)
    time.sleep(float(sys.argv[2]))
time.sleep(1)
"""
CHROMIUM = Path("/usr/bin/chromium")
OBSERVER_SCRIPT = """() => {
  window.seen = [];
  const pane = document.getElementById("live-output");
  new MutationObserver((changes) => {
    for (const change of changes) for (const node of change.addedNodes) {
      for (const line of node.textContent.split("\\n")) if (line) window.seen.push(Date.now() / 1000 - line);
    }
  }).observe(pane, {childList: true});
}"""


def event_stream_delays(client: Client, task_id: str) -> Iterator[float]:
    """Yield each line's delay in seconds, read from the API's event stream."""
    for event in client.events(task_id):
        if event.stream == "stdout":
            now = time.time()
            yield from (now - float(line) for line in event.data.split())


def cli_delays(client: Client, task_id: str) -> Iterator[float]:
    """Yield each line's delay in seconds, read from ``accord logs -f``."""
    argv = [sys.executable, "-m", "accord", "logs", "-f", task_id, "--url", client.url]
    with subprocess.Popen(argv, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        for line in process.stdout:
            yield time.time() - float(line)


def web_page_delays(client: Client, task_id: str) -> Iterator[float]:
    """Yield each line's delay in seconds, read from the task page."""
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=CHROMIUM, args=["--headless", "--no-sandbox", "--disable-gpu"]
        )
        page = browser.new_page()
        page.goto(f"{client.url}/tasks/{task_id}", wait_until="commit")
        page.wait_for_selector("#live-output", state="attached")
        page.evaluate(OBSERVER_SCRIPT)
        while len(delays := page.evaluate("window.seen")) < LINES:
            time.sleep(0.1)
        yield from delays
        browser.close()


def main() -> None:
    readers: dict[str, Callable[[Client, str], Iterator[float]]] = {
        "events": event_stream_delays,
        "logs -f": cli_delays,
    }
    if CHROMIUM.exists():
        readers["page"] = web_page_delays
    with start_server() as (url, _), Client(url) as client:
        client.run("print()", language="python")
        for interval in LINE_INTERVALS_SECONDS:
            for name, read in readers.items():
                task = client.submit(PROGRAM, language="python", args=[str(LINES), str(interval)])
                delays_ms = sorted(1000 * seconds for seconds in read(client, task.id))
                client.wait(task.id)
                print(
                    f"a line each {1000 * interval:.0f} ms, {name}: {len(delays_ms)} lines, "
                    f"median {statistics.median(delays_ms):.0f} ms, worst {delays_ms[-1]:.0f} ms"
                )


if __name__ == "__main__":
    main()

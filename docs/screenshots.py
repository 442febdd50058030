"""Takes the screenshots for the README and the docs: python docs/screenshots.py [DIRECTORY].

Starts a temporary server and runs some programs. Requires Chromium (make deps-system).
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from playwright.sync_api import Browser, sync_playwright

from accord.client import Client

VIEWPORT: Any = {"width": 1200, "height": 720}
SQUARES_SOURCE = "for n in range(1, 9):\n    print(n, n * n if n != 6 else n * 7)\n"
SIMULATION_SOURCE = """import random, sys, time
time.sleep(random.expovariate(0.7))
sys.exit(random.random() < 0.1)
"""


def main(directory: Path) -> None:
    """Write the screenshots to ``directory``."""
    with tempfile.TemporaryDirectory() as data:
        argv = [sys.executable, "-m", "accord", "up", "--json", "--port", "0", "--data", data]
        env = {**os.environ, "XDG_STATE_HOME": data}  # hides this server from other commands
        with subprocess.Popen(
            [*argv, "--slots", "8"], stdout=subprocess.PIPE, text=True, env=env
        ) as accord:
            try:
                url = json.loads(next(iter(accord.stdout or ())))["url"]
                with sync_playwright() as playwright:
                    take_screenshots(
                        playwright.chromium.launch(executable_path="/usr/bin/chromium"),
                        url,
                        directory,
                    )
            finally:
                accord.terminate()


def take_screenshots(browser: Browser, url: str, directory: Path) -> None:
    """Run sample programs and capture the pages that show them."""
    page = browser.new_page(base_url=url, viewport=VIEWPORT)
    page.set_default_timeout(120_000)
    page.goto("/submit")
    page.locator("form[data-ready]").wait_for()
    page.get_by_role("button", name="Run", exact=True).click()
    page.locator("#verdict").wait_for()
    page.screenshot(path=directory / "run.png")
    with Client(url) as client:
        expected_text = "".join(f"{n} {n * n}\n" for n in range(1, 9))
        expected = {"type": "lines", "text": expected_text}
        wrong_task = client.run(
            SQUARES_SOURCE, language="python", name="squares", expected=expected
        )
        page.goto(f"/tasks/{wrong_task.id}")
        page.screenshot(path=directory / "task.png")
        runs = [
            client.submit(SIMULATION_SOURCE, language="python", name=f"simulation {n}")
            for n in range(360)
        ]
        client.wait(runs[310].id)
        page.goto("/")
        page.screenshot(path=directory / "home.png")
        client.wait(runs[-1].id)
        page.emulate_media(color_scheme="dark")
        page.goto("/tasks")
        page.screenshot(path=directory / "tasks.png")


if __name__ == "__main__":
    main(Path(sys.argv[1]) if len(sys.argv) > 1 else Path(__file__).parent / "img")

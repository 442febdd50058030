"""Takes the pictures of the website for README and docs: python docs/screenshots.py [FOLDER].

It starts a platform of its own, runs some programs, and needs Chromium (make deps-system).
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from playwright.sync_api import Browser, sync_playwright

from accord.client import Client

SIZE: Any = {"width": 1200, "height": 720}
SQUARES = "for n in range(1, 9):\n    print(n, n * n if n != 6 else n * 7)\n"
SIMULATION = """import random, sys, time
time.sleep(random.expovariate(0.7))
sys.exit(random.random() < 0.1)
"""


def main(folder: Path) -> None:
    """Write the pictures into the folder."""
    with tempfile.TemporaryDirectory() as data:
        argv = [sys.executable, "-m", "accord", "up", "--json", "--port", "0", "--data", data]
        with subprocess.Popen([*argv, "--slots", "8"], stdout=subprocess.PIPE, text=True) as accord:
            try:
                url = json.loads(next(iter(accord.stdout or ())))["url"]
                with sync_playwright() as playwright:
                    take(
                        playwright.chromium.launch(executable_path="/usr/bin/chromium"), url, folder
                    )
            finally:
                accord.terminate()


def take(browser: Browser, url: str, folder: Path) -> None:
    """Run programs, and take a picture of each page that shows them best."""
    page = browser.new_page(base_url=url, viewport=SIZE)
    page.set_default_timeout(120_000)
    page.goto("/submit")
    page.locator("form[data-ready]").wait_for()
    page.get_by_role("button", name="Run", exact=True).click()
    page.locator("#verdict").wait_for()
    page.screenshot(path=folder / "run.png")
    with Client(url) as client:
        answer = "".join(f"{n} {n * n}\n" for n in range(1, 9))
        checked = {"type": "lines", "text": answer}
        wrong = client.run(SQUARES, language="python", name="squares", expected=checked)
        page.goto(f"/tasks/{wrong.id}")
        page.screenshot(path=folder / "task.png")
        runs = [
            client.submit(SIMULATION, language="python", name=f"simulation {n}") for n in range(360)
        ]
        client.wait(runs[310].id)
        page.goto("/")
        page.screenshot(path=folder / "home.png")
        client.wait(runs[-1].id)
        page.emulate_media(color_scheme="dark")
        page.goto("/tasks")
        page.screenshot(path=folder / "tasks.png")


if __name__ == "__main__":
    main(Path(sys.argv[1]) if len(sys.argv) > 1 else Path(__file__).parent / "img")

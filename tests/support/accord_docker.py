"""A running ``accord docker``, whose socket the test uses itself."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.running_server import clean_env


def run_script(script: str, env: Mapping[str, str], cwd: Path | None = None) -> str:
    """Return both outputs of a bash script."""
    return subprocess.run(
        ["bash", "-c", script],
        env=env,
        cwd=cwd,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=100,
        check=False,
    ).stdout.strip()


class Daemon:
    """Its command waits until ``finish``.

    A busy machine can delay any call, so delays are left out wherever a method's name does not include them.
    """

    def __init__(self, process: subprocess.Popen[str]) -> None:
        assert process.stdout
        assert process.stderr
        self.process = process
        self.host = process.stdout.readline().strip()
        assert self.host, process.stderr.read()
        self._records_path = Path(process.stdout.readline().strip())
        self.env = clean_env(DOCKER_HOST=self.host)

    def run(self, script: str) -> str:
        return run_script(script, self.env)

    def read_all_records(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self._records_path.read_text().splitlines()]

    def read_delays(self) -> list[dict[str, Any]]:
        return [record for record in self.read_all_records() if record["event"] == "delay"]

    def read_records(self) -> list[dict[str, Any]]:
        return [record for record in self.read_all_records() if record["event"] != "delay"]

    def list_events(self) -> list[str]:
        return [record["event"] for record in self.read_records()]

    def read_warning(self) -> str:
        """Return the next line of its standard error."""
        assert self.process.stderr
        return next(filter(_is_no_delay, iter(self.process.stderr.readline, "")), "")

    def finish(self) -> tuple[int, str]:
        """Return its exit code and its standard error."""
        _, stderr = self.process.communicate()
        return self.process.returncode, "".join(filter(_is_no_delay, stderr.splitlines(True)))


def _is_no_delay(line: str) -> bool:
    return not line.startswith("accord docker: delayed ")


@contextmanager
def open_daemon(url: str, *options: str) -> Iterator[Daemon]:
    argv = [sys.executable, "-m", "accord", "docker", "--url", url, *options]
    with subprocess.Popen(
        [*argv, "--", "sh", "-c", "printenv DOCKER_HOST ACCORD_DOCKER_RECORDS; exec cat"],
        env=clean_env(),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        yield Daemon(process)

"""Ends a run's command and workspaces if ``accord docker`` itself is killed."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from accord.apps.docker.gateway import Gateway
from accord.client import Client
from accord.client.workspaces import WorkspaceClient
from accord.system.clock import SystemClock


@contextlib.contextmanager
def clean_up_if_killed(
    url: str, token: str | None, run_id: str, directory: Path, command_pid: int | None
) -> Iterator[None]:
    """Run this module unless the block ends normally. Until then, only a shell waits on a pipe."""
    argv = [sys.executable, "-P", "-m", __name__, run_id, str(directory), str(command_pid or "")]
    with subprocess.Popen(
        ["/bin/sh", "-c", 'read -r line || exec "$@"', "sh", *argv],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        env={**os.environ, "ACCORD_URL": url, "ACCORD_TOKEN": token or ""},
        start_new_session=True,
    ) as watcher:
        yield
        watcher.communicate(b"\n")


def _clean_up(run_id: str, directory: str, command_pid: str) -> None:
    # Without its daemon, a harness would record a failure for each remaining instance.
    if command_pid:
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(command_pid), signal.SIGTERM)

    shutil.rmtree(directory, ignore_errors=True)
    with Client() as client:
        Gateway(WorkspaceClient(client), run_id, SystemClock()).delete_all_workspaces()


if __name__ == "__main__":
    _clean_up(*sys.argv[1:])

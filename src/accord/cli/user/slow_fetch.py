"""Tells the user why a task has not begun, while its executor fetches large files such as a toolchain."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from accord.cli.errors import print_error
from accord.client import AccordClientError, Client

_POLL_INTERVAL_SECONDS = 1.5


@contextmanager
def explain_slow_fetch(client: Client, task_id: str) -> Iterator[None]:
    """During the block, print the task's explanation once if fetching its files takes long."""
    done = threading.Event()
    threading.Thread(target=_watch, args=(client, task_id, done), daemon=True).start()
    try:
        yield
    finally:
        done.set()


def _watch(client: Client, task_id: str, done: threading.Event) -> None:
    was_fetching = False
    with suppress(AccordClientError):  # the caller's own requests report it
        while not done.wait(_POLL_INTERVAL_SECONDS):
            phases = {replica.phase for replica in client.get(task_id).replicas if replica.phase}
            if phases - {"fetching"}:
                return
            if phases and was_fetching:
                print_error(client.explain(task_id))
                return
            was_fetching = bool(phases)

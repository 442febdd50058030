"""A node's etcd service as a process of its own: ``python etcd_node.py SETTINGS NAMES``.

It is ``accord serve etcd`` with two additions: the file NAMES says which addresses a name stands for,
and where the settings' folder has a file ``freeze`` with the action of a log line, this process and
its children are stopped (SIGSTOP) the moment that line is logged.
"""

from __future__ import annotations

import json
import logging
import os
import signal
import sys
import threading
from pathlib import Path

import psutil

from accord import logs
from accord.boot import etcd
from accord.boot.etcd import discovery, service
from accord.boot.signals import Signals
from accord.config import load


class Freeze(logging.Handler):
    """Stops everything at a line."""

    def __init__(self, wanted: Path) -> None:
        super().__init__()
        self._wanted = wanted

    def emit(self, record: logging.LogRecord) -> None:
        try:
            wanted = self._wanted.read_text(encoding="ascii")
        except FileNotFoundError:
            return
        if wanted != getattr(record, "action", None):
            return
        self._wanted.rename(self._wanted.with_suffix(".done"))
        for child in psutil.Process().children():
            child.suspend()
        os.kill(os.getpid(), signal.SIGSTOP)


def main(config: Path, names: Path) -> None:
    settings = load(config, {}, {})
    logs.set_up("etcd")
    logging.getLogger().addHandler(Freeze(Path(settings.data, "freeze")))
    # what takes half a minute for people must not take that long for tests
    service.IDLE_LEARNER, service.UNANSWERED = 4.0, 8.0
    discovery.GONE, discovery.SETTLED, discovery.PROMISE = 3.0, 1.0, 4.0
    stop = threading.Event()
    with Signals(first=stop.set):
        etcd.run(settings, stop, lambda name: json.loads(names.read_text()).get(name, []))


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))

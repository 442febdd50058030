"""The mains of Boot's children: ``accord serve SERVICE|node --config FILE``."""

from __future__ import annotations

import argparse
import ctypes
import faulthandler
import gc
import os
import resource
import signal
import sys
import threading
from collections.abc import Callable
from pathlib import Path

from accord import logs
from accord.boot import uwsgi
from accord.boot.data_dir import Layout
from accord.boot.process import PARENT
from accord.boot.services import SERVICES
from accord.boot.signals import Signals
from accord.config import GatewaySettings, Settings, load
from accord.core.model.errors import AccordError, Unavailable

CANNOT_START = 78
"""As sysexits.h: something is wrong with the configuration or the machine."""
HUNG = 75
"""As sysexits.h: the executor's reports hang, and a new process may fare better."""
_PR_SET_PDEATHSIG = 1
_FILES = 4
"""Files of a gateway for each connection that it keeps: one to a judicator, and as many at the door."""


def serve(argv: list[str]) -> int:
    """Run one service until SIGTERM; returns its exit code."""
    parser = argparse.ArgumentParser(prog="accord serve")
    parser.add_argument("service", choices=(*SERVICES, "front", "node"))
    parser.add_argument("--config", type=Path, required=True)
    chosen = parser.parse_args(argv)
    if chosen.service == "node":
        from accord.cli.admin.launcher import run_node
        from accord.cli.errors import guarded

        return guarded(lambda: run_node(load(chosen.config, {}, {})))
    end_with_parent()
    faulthandler.enable()  # Boot keeps what it writes, should a library written in C crash us
    try:
        settings = load(chosen.config, {}, {})
        logs.set_up(chosen.service, settings.log_level)
        if chosen.service == "front":
            from accord.entrypoints import proxy

            proxy.run(settings)
        if chosen.service == "gateway":
            _become_uwsgi(settings.gateway)
        _run(chosen.service, settings)
    except AccordError as error:
        logs.set_up(chosen.service)
        logs.get(chosen.service).error(
            error.message, extra={"action": "cannot_start", "code": error.code}
        )
        hung = chosen.service == "executor" and isinstance(error, Unavailable)
        return HUNG if hung else CANNOT_START
    return 0


def end_with_parent() -> None:
    """Have the kernel send SIGTERM when Boot dies; end at once where it is dead already."""
    parent = os.environ.get(PARENT)
    if parent is None:
        return
    ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)
    if os.getppid() != int(parent):
        sys.exit(0)


def _allow_files(gateway: GatewaySettings) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = gateway.concurrency * _FILES + gateway.held * 2
    if soft != resource.RLIM_INFINITY and soft < wanted:
        most = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, hard))


def _become_uwsgi(gateway: GatewaySettings) -> None:
    _allow_files(gateway)
    # exec keeps the pid that Boot knows, and the wish to end with the parent
    argv = [sys.executable, *uwsgi.RUN, "--ini", "gateway.ini"]
    os.execv(sys.executable, argv)  # noqa: S606  # there is nothing for a shell to do


def _run(service: str, settings: Settings) -> None:
    stop = threading.Event()
    with Signals(first=stop.set):
        _main(service)(settings, stop)


def _keep_imported() -> None:
    """Have Python look for unused cycles seldom, and never among what was imported: tasks come and go by
    thousands, and few are cycles.
    """
    gc.freeze()
    gc.set_threshold(50_000, 20, 100)


def _main(service: str) -> Callable[[Settings, threading.Event], None]:
    if service == "etcd":
        from accord.boot import etcd

        return etcd.run
    if service == "mongodb":
        from accord.boot import mongodb

        return mongodb.run
    if service == "judicator":
        from accord.entrypoints import judicator

        _keep_imported()
        return judicator.run
    from accord.entrypoints import executor

    _keep_imported()

    def run_executor(settings: Settings, stop: threading.Event) -> None:
        executor.run(settings, stop, Layout(Path(settings.data)).sign(service).touch)

    return run_executor

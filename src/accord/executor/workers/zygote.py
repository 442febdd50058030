"""The process that workers are forked from, so that they start in milliseconds and share their memory.

It has no threads, and none of the executor's connections or keys. It exits when the executor disconnects,
and the kernel then kills the workers. A worker's sandboxes die with it (see ``sandbox.launch.spawner``).

It receives the setup once, and then for each worker a slot number and the descriptors of its
``WorkerSockets``. It responds with None and the worker's pidfd, or with an error message.
"""

from __future__ import annotations

import ctypes
import faulthandler
import gc
import os
import signal
import threading
from contextlib import suppress
from multiprocessing import reduction
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NoReturn

from accord.core.grading.case_pack import TestSet
from accord.core.model.errors import SandboxError
from accord.core.model.spec import Spec, content_fields
from accord.executor.workers.messages import WorkerSetup, WorkerSockets
from accord.executor.workers.worker import Worker
from accord.sandbox.linux import LinuxSandboxProvider
from accord.system import logs, syscalls
from accord.system.clock import SystemClock, SystemIds

WORKER_NAME_PREFIX = "accord-slot-"
"""A worker's name in ``ps`` and ``top`` is this prefix followed by the slot's number."""
_PR_SET_PDEATHSIG = 1

_log = logs.get_logger("executor.worker")


def main(fd: int) -> NoReturn:
    """Serve the executor at the other end of the socket ``fd``."""
    os.set_inheritable(fd, False)
    faulthandler.enable()
    syscalls.keep_freed_buffers()
    with suppress(EOFError, ConnectionError):
        _serve(Connection(fd))
    os._exit(0)


def _serve(executor: Connection) -> None:
    setup, sandbox_setup = executor.recv()
    logs.configure("executor", setup.settings.log_level)
    threading.excepthook = logs.exit_on_thread_error  # the forked workers inherit it

    provider: LinuxSandboxProvider | SandboxError
    try:
        provider = LinuxSandboxProvider.from_setup(sandbox_setup, SystemClock(), setup.slots)
    except SandboxError as error:
        provider = error

    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the kernel then reaps the workers
    for type_ in (Spec, TestSet):  # otherwise each worker evaluates their annotations itself
        content_fields(type_)
    gc.freeze()  # a garbage collection in a worker would copy every page that has an object
    gc.enable()

    while True:
        slot = executor.recv()
        connections = WorkerSockets(*(_receive_connection(executor) for _ in WorkerSockets._fields))
        if isinstance(provider, SandboxError):
            executor.send(provider.message)
            return

        zygote_pid = os.getpid()
        try:
            if (pid := os.fork()) == 0:
                executor.close()
                _run_worker(slot, connections, setup, provider, zygote_pid)
            pidfd = syscalls.pidfd_open(pid)
        except OSError as error:
            executor.send(error.strerror)
        else:
            executor.send(None)
            reduction.send_handle(executor, pidfd, os.getppid())
            os.close(pidfd)
        connections.close()


def _receive_connection(executor: Connection) -> Connection:
    fd = reduction.recv_handle(executor)
    os.set_inheritable(fd, False)
    return Connection(fd)


def _run_worker(
    slot: int,
    connections: WorkerSockets,
    setup: WorkerSetup,
    provider: LinuxSandboxProvider,
    zygote_pid: int,
) -> NoReturn:
    try:
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        if os.getppid() == zygote_pid:  # the zygote may have died before prctl took effect
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            # Linux may give a whole session the CPU share of one process. With its own session, the
            # worker can check resource usage on time.
            os.setsid()
            with suppress(OSError):  # the name is only a convenience
                Path("/proc/self/comm").write_text(f"{WORKER_NAME_PREFIX}{slot}")
            provider.select_slot(slot)
            Worker(slot, connections, setup, provider, SystemClock(), SystemIds(), _crash).run()
            provider.close()
            os._exit(0)
    except Exception:  # noqa: BLE001 - a fork must never return to the zygote's loop
        _log.exception("A slot worker failed", extra={"action": "slot_failed", "slot": slot})
    finally:
        _crash()


def _crash() -> NoReturn:
    os._exit(1)

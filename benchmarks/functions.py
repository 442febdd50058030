"""The CPU time per call of ``accord.futures`` and of the joblib backend, against local pools.

It counts the caller, the workers and all of the server's processes. Needs numpy and scikit-learn.
``python -m benchmarks.functions [trivial] [shared] [grid]`` runs only some of the workloads.
"""

from __future__ import annotations

import contextlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from operator import getitem
from pathlib import Path
from typing import Any

import joblib
import numpy as np
import psutil
from joblib.externals.loky import get_reusable_executor

import accord.joblib  # noqa: F401  # registers the backend
from accord.client import Client
from accord.futures import Executor

ROUNDS = 3
WORKERS = 2
PACKAGES = str(Path(joblib.__file__).parent.parent)
"""Mounted into the sandboxes, so that the benchmark need not build an environment first."""


@contextlib.contextmanager
def start_server() -> Iterator[str]:
    with tempfile.TemporaryDirectory() as data:
        argv = [sys.executable, "-m", "accord", "up", "--json", "--port", "0", "--data", data]
        settings = {"ACCORD_SANDBOX_MOUNTS": json.dumps([{"source": PACKAGES}])}
        env = {**os.environ, **settings, "ACCORD_EXECUTOR_SLOTS": str(WORKERS)}
        with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, env=env) as process:
            try:
                assert process.stdout is not None
                yield json.loads(process.stdout.readline())["url"]
            finally:
                process.terminate()


def read_cpu_seconds() -> dict[psutil.Process, float]:
    """Return the CPU time of this process and of each descendant, with that of the children it has reaped."""
    seconds = {}
    for process in [psutil.Process(), *psutil.Process().children(recursive=True)]:
        with contextlib.suppress(psutil.NoSuchProcess):
            seconds[process] = sum(process.cpu_times()[:4])
    return seconds


def measure(work: Callable[[], object], server: set[psutil.Process] | None) -> float:
    """Return the CPU seconds of all processes, except for those of a ``server`` that only stands by."""
    before = read_cpu_seconds()
    work()
    after = read_cpu_seconds()
    ignored = server or set()
    return sum(v for p, v in after.items() if p not in ignored) - sum(
        v for p, v in before.items() if p not in ignored
    )


def measure_accord(work: Callable[[], object], client: Client) -> float:
    """Sandboxes may be gone before they are read. Their tasks' CPU time is then the better bound."""

    def read_seconds() -> tuple[dict[psutil.Process, float], dict[psutil.Process, float]]:
        """Return that of each host process, and of each sandbox with all that ever ran in it."""
        own_namespace = os.readlink("/proc/self/ns/pid")  # noqa: PTH115
        host: dict[psutil.Process, float] = {}
        sandboxes: dict[psutil.Process, float] = {}
        inits: dict[str, psutil.Process] = {}
        for process in psutil.Process().children(recursive=True):  # parents come first
            with contextlib.suppress(psutil.NoSuchProcess, FileNotFoundError):
                namespace = os.readlink(f"/proc/{process.pid}/ns/pid")  # noqa: PTH115
                if namespace == own_namespace:
                    host[process] = sum(process.cpu_times()[:2])
                else:
                    init = inits.setdefault(namespace, process)
                    sandboxes[init] = sandboxes.get(init, 0.0) + sum(process.cpu_times()[:4])
        return host, sandboxes

    older = {batch.id for batch in client.batches()}
    before, caller_before = read_seconds(), time.process_time()
    work()
    caller = time.process_time() - caller_before
    host, sandboxes = (
        sum(max(0.0, seconds - old.get(process, 0.0)) for process, seconds in new.items())
        for old, new in zip(before, read_seconds(), strict=True)
    )
    batches = [batch.id for batch in client.batches() if batch.id not in older]
    tasks = [result for batch in batches for result in client.batch_results(batch)]
    sandboxes = max(sandboxes, sum(result["cpu_time"] for result in tasks))
    print(
        f"  caller {caller:.2f} s, server {host:.2f} s, sandboxes {sandboxes:.2f} s, {len(tasks)} tasks"
    )
    return float(caller + host + sandboxes)


def run_pool(create: Callable[[], Any], calls: int, function: Any, *shared: Any) -> None:
    with create() as pool:
        for future in [pool.submit(function, *shared, n) for n in range(calls)]:
            future.result()


def run_loop(calls: int, function: Any, *shared: Any) -> None:
    joblib.Parallel(WORKERS)(joblib.delayed(function)(*shared, n) for n in range(calls))


def search_grid(backend: str, **options: Any) -> None:
    """The example of the documentation: 20 fits."""
    from sklearn.datasets import load_iris
    from sklearn.linear_model import LogisticRegression
    from sklearn.model_selection import GridSearchCV

    search = GridSearchCV(LogisticRegression(max_iter=500), {"C": [0.01, 0.1, 1, 10]})
    with joblib.parallel_config(backend, n_jobs=WORKERS, **options):
        search.fit(*load_iris(return_X_y=True))


def main() -> None:
    wanted = sys.argv[1:] or ["trivial", "shared", "grid"]
    with start_server() as url, Client(url) as client:
        options: dict[str, Any] = {"url": url, "environment": None, "project": False}
        options["env"] = {"PYTHONPATH": PACKAGES}
        remote = partial(Executor, **options)
        run_pool(remote, WORKERS, abs)

        def compare(
            title: str,
            calls: int,
            ours: Callable[[], object],
            control: Callable[[], object],
            *,
            cold: bool = False,
        ) -> None:
            rounds = []
            for _ in range(ROUNDS):
                if cold:  # any other task ends the warm workers
                    get_reusable_executor().shutdown()
                    run_pool(remote, WORKERS, time.sleep)
                theirs = measure(control, server)
                rounds.append((measure_accord(ours, client), theirs))
            accord_ms, control_ms = (
                1000 * statistics.median(side) / calls for side in zip(*rounds, strict=True)
            )
            print(
                f"{title}: {accord_ms:.2f} ms a call; control {control_ms:.2f} ms; "
                f"ratio {accord_ms / control_ms:.2f}"
            )

        server = set(psutil.Process().children(recursive=True))
        if "trivial" in wanted:
            local = partial(ProcessPoolExecutor, WORKERS)
            compare(
                "2,000 trivial calls",
                2000,
                partial(run_pool, remote, 2000, abs),
                partial(run_pool, local, 2000, abs),
            )
        if "shared" in wanted:
            array = np.arange(12_500_000, dtype=float)

            def share_new_array() -> None:
                array[0] += 1
                run_pool(remote, 50, getitem, array)

            run_loop(WORKERS, getitem, array[:5])
            control = partial(run_loop, 50, getitem, array)
            compare("50 calls, a new 100 MB array", 50, share_new_array, control)
            compare(
                "50 calls, a known 100 MB array",
                50,
                partial(run_pool, remote, 50, getitem, array),
                control,
            )
        if "grid" in wanted:
            search_grid("sequential")
            searches = partial(search_grid, "accord", **options), partial(search_grid, "loky")
            compare("GridSearchCV, new workers", 20, *searches, cold=True)
            compare("GridSearchCV, warm workers", 20, *searches)


if __name__ == "__main__":
    main()

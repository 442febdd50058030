"""Runs CPython's tests of executors on Accord's. ``test_suites`` starts it beside the package ``test``."""

from __future__ import annotations

import importlib
import os
import sys
import time
import unittest
from pathlib import Path
from typing import Any

from test.support import script_helper  # type: ignore[import-not-found]  # it has no types

MIXINS = {
    "ExecutorTest": "executor",
    "WaitTests": "test_wait",
    "AsCompletedTests": "test_as_completed",
    "ExecutorShutdownTest": "test_shutdown",
    "InitializerMixin": "test_init",
    "FailingInitializerMixin": "test_init",
}
"""The tests that CPython runs on each of its executors, with their modules."""
DEFINE_EXECUTOR = """
import concurrent.futures, functools, accord.futures
class AccordExecutor(accord.futures.Executor):
    __init__ = functools.partialmethod(accord.futures.Executor.__init__, environment=None)
concurrent.futures.AccordExecutor = AccordExecutor
"""
"""Some tests start a Python that imports the executor by name from ``concurrent.futures``."""


class FileEvent:
    """An event that a test sets and a call waits for. Sandboxes see ``EVENTS_DIR`` as /events."""

    def __init__(self) -> None:
        self._name = os.urandom(8).hex()

    def set(self) -> None:
        Path(os.environ["EVENTS_DIR"], self._name).touch()

    def wait(self) -> bool:
        while not Path("/events", self._name).exists():
            time.sleep(0.01)  # noqa: TID251  # a sandbox has no Clock
        return True


def find(name: str, module: str) -> Any:
    return getattr(importlib.import_module(f"test.test_concurrent_futures.{module}"), name)


def main() -> None:
    namespace: dict[str, Any] = {}
    exec(DEFINE_EXECUTOR, namespace)  # noqa: S102
    run_python = script_helper.assert_python_ok
    script_helper.assert_python_ok = lambda option, code: run_python(
        option, DEFINE_EXECUTOR + code, __isolated=False
    )
    bases = find("ExecutorMixin", "util"), find("BaseTestCase", "util")
    suite = unittest.TestSuite()
    attributes = {"executor_type": namespace["AccordExecutor"], "create_event": FileEvent}
    for name, module in MIXINS.items():
        case = type(name, (find(name, module), *bases), attributes)
        suite.addTests(unittest.defaultTestLoader.loadTestsFromTestCase(case))
    sys.exit(not unittest.TextTestRunner(verbosity=2).run(suite).wasSuccessful())


if __name__ == "__main__":
    main()

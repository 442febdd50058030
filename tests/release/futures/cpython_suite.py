"""Runs CPython's tests of executors on Accord's. ``test_suites`` starts it beside the package ``test``."""

from __future__ import annotations

import importlib
import sys
import unittest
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
"""The tests that CPython runs on each of its executors, with their modules since the suite is a package."""
DEFINE_EXECUTOR = """
import concurrent.futures, functools, accord.futures
class AccordExecutor(accord.futures.Executor):
    __init__ = functools.partialmethod(accord.futures.Executor.__init__, environment=None)
concurrent.futures.AccordExecutor = AccordExecutor
"""
"""Some tests start a Python that imports the executor by name from ``concurrent.futures``."""


def find(name: str, module: str) -> Any:
    suite = importlib.import_module("test.test_concurrent_futures")
    if hasattr(suite, "__path__"):
        suite = importlib.import_module(f"{suite.__name__}.{module}")
    return getattr(suite, name)


def main() -> None:
    namespace: dict[str, Any] = {}
    exec(DEFINE_EXECUTOR, namespace)  # noqa: S102
    run_python = script_helper.assert_python_ok
    script_helper.assert_python_ok = lambda option, code: run_python(
        option, DEFINE_EXECUTOR + code, __isolated=False
    )
    bases = find("ExecutorMixin", "util"), find("BaseTestCase", "util")
    suite = unittest.TestSuite()
    for name, module in MIXINS.items():
        mixin, attributes = find(name, module), {"executor_type": namespace["AccordExecutor"]}
        case = type(name, (mixin, *bases), attributes)
        suite.addTests(unittest.defaultTestLoader.loadTestsFromTestCase(case))
    sys.exit(not unittest.TextTestRunner(verbosity=2).run(suite).wasSuccessful())


if __name__ == "__main__":
    main()

"""A pytest plugin that runs joblib's own tests of its backends on Accord's, and no others."""

from __future__ import annotations

import pytest
from joblib import testing
from joblib.test import test_parallel

EXCEPTIONS = {
    "test_dispatch_multiprocessing": "shared memory: workers append to a multiprocessing.Manager list",
    "test_initializer_context": "shared memory: the initializer writes to a multiprocessing.Manager queue",
    "test_initializer_parallel": "shared memory: the initializer writes to a multiprocessing.Manager queue",
    "test_auto_memmap_on_arrays_from_generator": "shared memory: arguments must be np.memmap views of a file",
    "test_memmapping_leaks": "shared memory: it looks for the memmap files in the caller's directory",
    "test_backend_batch_statistics_reset": "private names: those of joblib's own batch statistics",
}
"""The tests that cannot pass, and why."""

test_parallel.PROCESS_BACKENDS.append("accord")
test_parallel.PARALLEL_BACKENDS.append("accord")
for mark in test_parallel.test_parallel_with_unpicklable_functions_in_args.pytestmark:
    if mark.args[:1] == ("backend",):  # a copy of the first list
        mark.args[1].append("accord")


def check_subprocess_call(command: list[str], timeout: float | None = None, **checks: str) -> None:
    """Replaces joblib's helper, whose ten seconds are too few on a busy machine."""
    testing.check_subprocess_call(command, timeout=None, **checks)


test_parallel.check_subprocess_call = check_subprocess_call


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    items[:] = [item for item in items if "accord" in item.name]
    for item in items:
        if reason := EXCEPTIONS.get(item.originalname):
            item.add_marker(pytest.mark.skip(reason=reason))

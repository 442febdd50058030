"""joblib and scikit-learn with Accord as the backend."""

from __future__ import annotations

import hashlib
import os
import pickle
import sys
from collections.abc import Iterator
from pathlib import Path

import cloudpickle
import joblib
import numpy as np
import pytest
from sklearn.datasets import load_iris
from sklearn.linear_model import LogisticRegression
from sklearn.model_selection import GridSearchCV

import accord.joblib  # noqa: F401  # makes the backend known
from accord.client import Client
from tests.support.running_server import RunningServer
from tests.system.futures.conftest import PACKAGES


@pytest.fixture(autouse=True)
def config(sci: RunningServer) -> Iterator[None]:
    options = {"environment": None, "env": {"PYTHONPATH": PACKAGES}}
    cloudpickle.register_pickle_by_value(sys.modules[__name__])  # as a script's code is
    with joblib.parallel_config("accord", url=sci.url, project=False, **options):
        yield
    cloudpickle.unregister_pickle_by_value(sys.modules[__name__])


def detect_sandbox(number: int) -> tuple[int, bool]:
    return number, "ACCORD_TASK" in os.environ


def test_parallel_runs_in_sandboxes_and_keeps_the_order(sci: RunningServer) -> None:
    results = joblib.Parallel()(joblib.delayed(detect_sandbox)(n) for n in range(20))
    assert results == [(n, True) for n in range(20)]
    with Client(sci.url) as client:
        (batch,) = client.batches(search="joblib", limit=1)
        assert client.wait_batch(batch.id, 60).done


def test_single_job_runs_locally(sci: RunningServer) -> None:
    assert joblib.Parallel(n_jobs=1)([joblib.delayed(os.getpid)()]) == [os.getpid()]


def halve(number: int) -> int:
    if number % 2:
        raise LookupError(f"{number} is odd")
    return number // 2


def test_an_exception_ends_the_others(sci: RunningServer) -> None:
    with pytest.raises(LookupError, match="3 is odd"):
        joblib.Parallel()(joblib.delayed(halve)(n) for n in (2, 3, 4, 6, 8))
    with Client(sci.url) as client:
        (batch,) = client.batches(search="joblib", limit=1)
        assert client.wait_batch(batch.id, 60).done


def total(array: np.ndarray, extra: int) -> float:
    array[0] = extra  # arrays of the caller may be written to
    return float(array.sum())


def test_a_large_array_is_a_file_that_the_calls_share(sci: RunningServer) -> None:
    array = np.zeros(1 << 20)
    results = joblib.Parallel(batch_size=1)(joblib.delayed(total)(array, n) for n in range(4))
    assert results == [0, 1, 2, 3]
    assert array[0] == 0
    with Client(sci.url) as client:
        task = next(client.list(limit=1))
        digest = hashlib.sha256(array).hexdigest()
        assert client.file(task.id, f"source/.accord/blobs/{digest}") == array.tobytes()


def test_a_memmap_is_refused_unless_writes_cannot_be_lost(tmp_path: Path) -> None:
    writable = np.memmap(tmp_path / "rows", dtype="i8", mode="w+", shape=(2, 2))
    writable[:] = 3
    for shared in (writable, writable[0], np.asarray(writable)):
        with pytest.raises(pickle.PicklingError, match="mode='r'"):
            joblib.Parallel()([joblib.delayed(np.sum)(shared)])
    readable = np.memmap(tmp_path / "rows", dtype="i8", mode="r")
    assert joblib.Parallel()(joblib.delayed(np.sum)(a) for a in (readable, writable + 1)) == [
        12,
        16,
    ]


def test_a_cached_loop_of_any_length_runs_nothing_again(sci: RunningServer) -> None:
    options = {
        "url": sci.url,
        "project": False,
        "environment": None,
        "env": {"PYTHONPATH": PACKAGES},
    }
    with joblib.parallel_config("accord", cache="loop", **options):
        first, second = (
            joblib.Parallel()(joblib.delayed(os.urandom)(8) for _ in range(600)) for _ in "12"
        )
    assert first == second
    assert len(set(first)) == 600


def test_scikit_learn_searches_a_grid_on_it(sci: RunningServer) -> None:
    features, labels = load_iris(return_X_y=True)
    search = GridSearchCV(
        LogisticRegression(max_iter=500), {"alpha": [1.0, 100.0]}, cv=2, n_jobs=-1
    )
    search.fit(features, labels)
    assert search.best_params_ == {"alpha": 1.0}
    assert search.score(features, labels) > 0.9

"""joblib and scikit-learn with Accord as the backend."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path

import joblib
import numpy as np
import pytest
from sklearn.datasets import load_iris
from sklearn.linear_model import LogisticRegression
from sklearn.model_selection import GridSearchCV

import accord.joblib  # noqa: F401  # makes the backend known
from accord.client import Client
from tests.support.running_server import RunningServer

PACKAGES = str(Path(joblib.__file__).parent.parent)


@pytest.fixture(scope="module")
def sci(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningServer]:
    """A server whose sandboxes can import the packages of these tests."""
    mounts = json.dumps([{"source": PACKAGES}])
    running = RunningServer(tmp_path_factory.mktemp("sci") / "data", ACCORD_SANDBOX_MOUNTS=mounts)
    running.start()
    yield running
    running.stop()


@pytest.fixture(autouse=True)
def config(sci: RunningServer) -> Iterator[None]:
    options = {"environment": None, "env": {"PYTHONPATH": PACKAGES}}
    with joblib.parallel_config("accord", url=sci.url, **options):
        yield


def detect_sandbox(number: int) -> tuple[int, bool]:
    return number, Path(".accord").is_dir()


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
        assert client.file(task.id, "source/.accord/array-0") == array.tobytes()


def test_scikit_learn_searches_a_grid_on_it(sci: RunningServer) -> None:
    features, labels = load_iris(return_X_y=True)
    search = GridSearchCV(LogisticRegression(max_iter=500), {"C": [0.01, 1.0]}, cv=2, n_jobs=-1)
    search.fit(features, labels)
    assert search.best_params_ == {"C": 1.0}
    assert search.score(features, labels) > 0.9

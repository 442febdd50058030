"""joblib and scikit-learn on the platform."""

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
from tests.support.platforms import RunningPlatform

PACKAGES = str(Path(joblib.__file__).parent.parent)


@pytest.fixture(scope="module")
def sci(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningPlatform]:
    """A platform whose boxes see the packages of these tests."""
    mounts = json.dumps([{"source": PACKAGES}])
    running = RunningPlatform(tmp_path_factory.mktemp("sci") / "data", ACCORD_SANDBOX_MOUNTS=mounts)
    running.start()
    yield running
    running.stop()


@pytest.fixture(autouse=True)
def config(sci: RunningPlatform) -> Iterator[None]:
    there = {"environment": None, "env": {"PYTHONPATH": PACKAGES}}
    with joblib.parallel_config("accord", url=sci.url, **there):
        yield


def place(number: int) -> tuple[int, bool]:
    return number, Path(".accord").is_dir()


def test_parallel_runs_in_boxes_and_keeps_the_order(sci: RunningPlatform) -> None:
    found = joblib.Parallel()(joblib.delayed(place)(n) for n in range(20))
    assert found == [(n, True) for n in range(20)]
    with Client(sci.url) as client:
        (batch,) = client.batches(text="joblib", limit=1)
    assert batch.done


def test_one_job_runs_here(sci: RunningPlatform) -> None:
    assert joblib.Parallel(n_jobs=1)([joblib.delayed(os.getpid)()]) == [os.getpid()]


def halved(number: int) -> int:
    if number % 2:
        raise LookupError(f"{number} is odd")
    return number // 2


def test_an_exception_ends_the_others(sci: RunningPlatform) -> None:
    with pytest.raises(LookupError, match="3 is odd"):
        joblib.Parallel()(joblib.delayed(halved)(n) for n in (2, 3, 4, 6, 8))
    with Client(sci.url) as client:
        (batch,) = client.batches(text="joblib", limit=1)
        assert client.wait_batch(batch.id, 60).done


def total(array: np.ndarray, more: int) -> float:
    array[0] = more  # arrays of the caller may be written to
    return float(array.sum())


def test_a_large_array_is_a_file_that_the_calls_share(sci: RunningPlatform) -> None:
    array = np.zeros(1 << 20)
    found = joblib.Parallel(batch_size=1)(joblib.delayed(total)(array, n) for n in range(4))
    assert found == [0, 1, 2, 3]
    assert array[0] == 0
    with Client(sci.url) as client:
        task = next(client.list(limit=1))
        assert client.file(task.id, "source/.accord/array-0") == array.tobytes()


def test_scikit_learn_searches_a_grid_on_it(sci: RunningPlatform) -> None:
    given, answers = load_iris(return_X_y=True)
    search = GridSearchCV(LogisticRegression(max_iter=500), {"C": [0.01, 1.0]}, cv=2, n_jobs=-1)
    search.fit(given, answers)
    assert search.best_params_ == {"C": 1.0}
    assert search.score(given, answers) > 0.9

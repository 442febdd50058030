"""The progress bar for remote function calls."""

from __future__ import annotations

import pytest

from accord.futures.executor import Executor, RemoteFuture, _ProgressBar


def test_the_bar_counts_each_call_of_a_task(capsys: pytest.CaptureFixture[str]) -> None:
    bar, futures = _ProgressBar("sweep"), [RemoteFuture[int](), RemoteFuture[int]()]
    for future, calls in zip(futures, (10, 3), strict=True):
        bar.add(future, calls)
    futures[0].set_result(1)
    bar.stop()
    stderr = capsys.readouterr().err
    assert "sweep" in stderr
    assert "10/13" in stderr


def test_public_functions_need_the_risk_accepted_by_name() -> None:
    with pytest.raises(ValueError, match="allow_volunteer_pickles=True"):
        Executor(public=True)

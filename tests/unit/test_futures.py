"""The progress bar of functions."""

from __future__ import annotations

import pytest

from accord.futures.executor import RemoteFuture, _Bar


def test_the_bar_counts_each_call_of_a_task(capsys: pytest.CaptureFixture[str]) -> None:
    bar, futures = _Bar("sweep"), [RemoteFuture[int](), RemoteFuture[int]()]
    for future, calls in zip(futures, (10, 3), strict=True):
        bar.add(future, calls)
    futures[0].set_result(1)
    bar.end()
    shown = capsys.readouterr().err
    assert "sweep" in shown
    assert "10/13" in shown

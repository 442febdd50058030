"""The arguments of the executor, and its progress bar."""

from __future__ import annotations

from concurrent.futures import Future

import pytest

from accord.futures import Executor
from accord.futures.progress import CallProgressBar


def test_the_bar_counts_finished_calls(capsys: pytest.CaptureFixture[str]) -> None:
    bar, futures = CallProgressBar("sweep"), [Future[int]() for _ in range(3)]
    for future in futures:
        bar.add(future)
    futures[0].set_result(1)
    bar.stop()
    stderr = capsys.readouterr().err
    assert "sweep" in stderr
    assert "1/3" in stderr


def test_public_functions_need_the_risk_accepted_by_name() -> None:
    with pytest.raises(ValueError, match="allow_volunteer_pickles=True"):
        Executor(public=True)


@pytest.mark.parametrize(
    ("options", "error", "message"),
    [
        ({"n_workers": 2}, TypeError, "n_workers"),
        ({"max_workers": "http://lab"}, TypeError, "url="),
        ({"max_workers": 0}, ValueError, "greater than 0"),
        ({"initializer": 3}, TypeError, "callable"),
        ({"cache": True}, ValueError, "must be a name"),
        ({"cache_ignores_edits": True}, ValueError, "needs a cache"),
        ({"project": "/no/such"}, ValueError, "must be a directory"),
        ({"files": {"../x": ""}}, ValueError, "inside the working directory"),
    ],
)
def test_wrong_arguments_are_rejected_at_construction(options, error, message) -> None:
    with pytest.raises(error, match=message):
        Executor(**options)

"""Python functions on the platform, by the interface of concurrent.futures."""

from __future__ import annotations

import io
import os
import subprocess
import sys
import threading
import weakref
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, CancelledError, as_completed, wait
from pathlib import Path
from typing import Any

import pytest

from accord.client import Client, Invalid
from accord.futures import Executor, RemoteFuture, TaskFailed
from tests.support.platforms import RunningPlatform, clean_env
from tests.support.waiting import until

PATIENCE = 120.0


@pytest.fixture(scope="module")
def executor(platform: RunningPlatform) -> Iterator[Executor]:
    with Executor(platform.url, files={"given.txt": "from the caller"}) as opened:
        yield opened


class Odd(Exception):
    """Of this module, which no executor has."""

    def __init__(self, number: int) -> None:
        super().__init__(f"{number} is odd")
        self.number = number


def halved(number: int) -> int:
    if number % 2:
        raise Odd(number)
    return number // 2


def test_a_call_has_its_result_and_what_it_printed(
    executor: Executor, platform: RunningPlatform
) -> None:
    def told(*args: int, **kwargs: int) -> tuple[int, str]:
        sys.stdout.write("printed there")
        return sum(args) + sum(kwargs.values()), Path("given.txt").read_text()

    future = executor.submit(told, 1, 2, three=3)
    assert future.result(PATIENCE) == (6, "from the caller")
    assert future.done()
    assert not future.cancel()
    with Client(platform.url) as client:
        assert client.get(future.task).stdout == "printed there"


def test_map_keeps_the_order_whatever_the_size_of_chunks(executor: Executor) -> None:
    expected = [n // 2 for n in range(0, 40, 2)]
    for size in (1, 7, 100):
        assert list(executor.map(halved, range(0, 40, 2), chunksize=size)) == expected
    assert list(executor.map(max, [1, 5], [4, 2, 9])) == [4, 5]
    assert list(executor.map(halved, [])) == []
    with pytest.raises(ValueError, match="chunksize"):
        executor.map(halved, [1], chunksize=0)


def test_map_keeps_no_result_that_was_taken(executor: Executor) -> None:
    for made in executor.map(Odd, range(4), chunksize=2):
        seen = weakref.ref(made)
        del made
        assert seen() is None


ENDS = """
from accord.futures import Executor

Executor().submit(pow, 2, 5).add_done_callback(lambda done: print(done.result()))
"""


def test_a_program_that_ends_waits_for_its_calls(platform: RunningPlatform) -> None:
    argv = [sys.executable, "-c", ENDS]
    env = clean_env(ACCORD_URL=platform.url)
    done = subprocess.run(argv, env=env, capture_output=True, timeout=PATIENCE, check=True)
    assert (done.stdout, done.stderr) == (b"32\n", b"")


def test_an_exception_is_raised_here_with_its_traceback_from_there(executor: Executor) -> None:
    results = executor.map(halved, [4, 3, 8])
    assert next(results) == 2
    with pytest.raises(Odd) as caught:
        next(results)
    assert caught.value.number == 3
    assert "in halved" in str(caught.value.__cause__)


def lasts(seconds: float) -> None:
    threading.Event().wait(seconds)


def test_calls_are_completed_as_they_end(platform: RunningPlatform) -> None:
    executor = Executor(platform.url)
    try:
        slow = executor.submit(lasts, 600)
        quick = executor.submit(halved, 2)
        both: list[RemoteFuture[Any]] = [slow, quick]
        ended, left = wait(both, PATIENCE, FIRST_COMPLETED)
        assert (ended, left) == ({quick}, {slow})
        with pytest.raises(TimeoutError):
            slow.result(0)
    finally:
        executor.abort()


def test_a_cancelled_call_ends_on_the_platform_too(platform: RunningPlatform) -> None:
    seen = threading.Event()
    with Client(platform.url) as client, Executor(platform.url) as executor:
        older = {one.id for one in client.batches()}
        futures = [executor.submit(lasts, 600) for _ in range(12)]
        (batch,) = until(
            lambda: [b for b in client.batches() if b.id not in older and b.total == len(futures)],
            what="every call is a task",
        )
        futures[-1].add_done_callback(lambda _: seen.set())
        assert futures[-1].cancel()
        assert seen.wait(PATIENCE)
        with pytest.raises(CancelledError):
            futures[-1].result(0)
        executor.shutdown(wait=False, cancel_futures=True)
        client.cancel_batch(batch.id)  # those that run already
        for future in as_completed(futures, PATIENCE):
            assert future.cancelled() or isinstance(future.exception(), TaskFailed)
        with pytest.raises(RuntimeError, match="after shutdown"):
            executor.submit(halved, 2)
    assert client.batch(batch.id).done


def test_large_arguments_and_results_travel(executor: Executor) -> None:
    data = os.urandom(3 << 20)
    assert executor.submit(lambda given: given[::-1], data).result(PATIENCE) == data[::-1]


def test_who_ends_without_a_result_says_why(executor: Executor) -> None:
    died = executor.submit(os._exit, 7)
    odd = executor.submit(threading.Lock)
    with pytest.raises(TaskFailed, match=r"exit code 7.*Task 0"):
        died.result(PATIENCE)
    with pytest.raises(TypeError, match="result of the function cannot be pickled"):
        odd.result(PATIENCE)
    with pytest.raises(TypeError, match="pickle"):
        executor.submit(halved, threading.Lock())


def test_what_the_platform_refuses_is_told_by_each_call(platform: RunningPlatform) -> None:
    with Executor(platform.url, limits={"wall": -1}) as executor:
        refused = executor.submit(halved, 2)
        with pytest.raises(Invalid, match="wall"):
            refused.result(PATIENCE)


def test_the_caller_is_told_why_nothing_begins(
    platform: RunningPlatform, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("accord.client.batch_watcher._PATIENCE", 0.0)
    monkeypatch.setattr(sys, "stderr", said := io.StringIO())
    executor = Executor(platform.url, requires={"tags": ["quantum"]})
    try:
        executor.submit(halved, 2)
        until(lambda: "quantum" in said.getvalue(), what="the reason is told")
    finally:
        executor.abort()


def test_a_module_travels_also_from_a_folder_that_is_called_accord(
    executor: Executor, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "accord").mkdir()
    (tmp_path / "accord" / "my_model.py").write_text("def answer(): return 42")
    monkeypatch.syspath_prepend(tmp_path / "accord")
    assert executor.submit(__import__("my_model").answer).result(PATIENCE) == 42

"""Running Python functions remotely through the concurrent.futures interface."""

from __future__ import annotations

import functools
import hashlib
import operator
import os
import pickle
import subprocess
import sys
import threading
import weakref
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, CancelledError, as_completed, wait
from pathlib import Path
from typing import Any

import cloudpickle
import pytest

from accord.client import Client, Invalid, Unschedulable
from accord.client.batch_watcher import BatchWatcher
from accord.futures import Executor, RemoteError, RemoteFuture, TaskFailed
from tests.support.running_server import RunningServer, clean_env
from tests.support.waiting import poll_until

TIMEOUT_SECONDS = 120.0


def open_executor(server: RunningServer, *args: Any, **options: Any) -> Executor:
    return Executor(*args, url=server.url, project=False, **options)


@pytest.fixture(scope="module", autouse=True)
def _pickle_this_module_by_value() -> Iterator[None]:
    """As a script's code is. To import this module, workers would need pytest."""
    cloudpickle.register_pickle_by_value(sys.modules[__name__])
    yield
    cloudpickle.unregister_pickle_by_value(sys.modules[__name__])


@pytest.fixture(scope="module")
def executor(server: RunningServer) -> Iterator[Executor]:
    with open_executor(server, files={"given.txt": "from the caller"}) as opened:
        yield opened


class OddNumberError(Exception):
    """Its constructor does not take its ``args``."""

    def __init__(self, number: int) -> None:
        super().__init__(f"{number} is odd")
        self.number = number


def halve(number: int) -> int:
    if number % 2:
        raise OddNumberError(number)
    return number // 2


def test_call_returns_result_and_captures_stdout(executor: Executor, server: RunningServer) -> None:
    def add_and_print(*args: int, **kwargs: int) -> tuple[int, str]:
        sys.stdout.write("printed there")
        return sum(args) + sum(kwargs.values()), Path("given.txt").read_text()

    future = executor.submit(add_and_print, 1, 2, three=3)
    assert future.result(TIMEOUT_SECONDS) == (6, "from the caller")
    assert future.done()
    assert not future.cancel()
    with Client(server.url) as client:
        assert client.get(future.task).stdout == "printed there"


def test_map_keeps_the_order_whatever_the_size_of_chunks(executor: Executor) -> None:
    expected = [n // 2 for n in range(0, 40, 2)]
    for size in (1, 7, 100):
        assert list(executor.map(halve, range(0, 40, 2), chunksize=size)) == expected
    assert list(executor.map(max, [1, 5], [4, 2, 9])) == [4, 5]
    assert list(executor.map(halve, [])) == []
    with pytest.raises(ValueError, match="chunksize"):
        executor.map(halve, [1], chunksize=0)


def test_map_releases_consumed_results(executor: Executor) -> None:
    for result in executor.map(OddNumberError, range(4), chunksize=2):
        reference = weakref.ref(result)
        del result
        assert reference() is None


EXITING_PROGRAM = """
from accord.futures import Executor

Executor(project=False).submit(pow, 2, 5).add_done_callback(lambda done: print(done.result()))
"""


def test_exiting_program_waits_for_its_calls(server: RunningServer) -> None:
    argv = [sys.executable, "-c", EXITING_PROGRAM]
    env = clean_env(ACCORD_URL=server.url)
    result = subprocess.run(argv, env=env, capture_output=True, timeout=TIMEOUT_SECONDS, check=True)
    assert (result.stdout, result.stderr) == (b"32\n", b"")


def test_exception_is_reraised_with_remote_traceback(executor: Executor) -> None:
    results = executor.map(halve, [4, 3, 8])
    assert next(results) == 2
    with pytest.raises(OddNumberError) as caught:
        next(results)
    assert (caught.value.number, str(caught.value)) == (3, "3 is odd")
    assert "in halve" in str(caught.value.__cause__)


def block_for(seconds: float) -> None:
    threading.Event().wait(seconds)


def test_futures_complete_independently_of_submission_order(server: RunningServer) -> None:
    executor = open_executor(server)
    try:
        slow = executor.submit(block_for, 600)
        quick = executor.submit(halve, 2)
        both: list[RemoteFuture[Any]] = [slow, quick]
        done, not_done = wait(both, TIMEOUT_SECONDS, FIRST_COMPLETED)
        assert (done, not_done) == ({quick}, {slow})
        with pytest.raises(TimeoutError):
            slow.result(0)
    finally:
        executor.abort()


def test_cancelled_call_is_cancelled_on_the_server(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("accord.futures.dispatcher._SLOW_AFTER_SECONDS", 0.0)
    callback_called = threading.Event()
    with Client(server.url) as client, open_executor(server, cache="cancelled") as executor:
        older = {one.id for one in client.batches()}
        futures = [executor.submit(block_for, 600) for _ in range(executor._max_workers + 3)]
        (batch,) = poll_until(
            lambda: [b for b in client.batches() if b.id not in older and b.total == len(futures)],
            description="every call is a task",
        )

        futures[-1].add_done_callback(lambda _: callback_called.set())
        assert futures[-1].cancel()
        assert callback_called.wait(TIMEOUT_SECONDS)
        with pytest.raises(CancelledError):
            futures[-1].result(0)
        poll_until(lambda: client.batch(batch.id).counts.get("cancelled"))

        executor.shutdown(wait=False, cancel_futures=True)
        client.cancel_batch(batch.id)  # those that run already
        for future in as_completed(futures, TIMEOUT_SECONDS):
            assert future.cancelled() or isinstance(future.exception(), TaskFailed)

        with pytest.raises(RuntimeError, match="after shutdown"):
            executor.submit(halve, 2)
    assert client.wait_batch(batch.id, TIMEOUT_SECONDS).done


def test_large_arguments_and_results_round_trip(executor: Executor) -> None:
    data = os.urandom(3 << 20)
    assert executor.submit(lambda given: given[::-1], data).result(TIMEOUT_SECONDS) == data[::-1]


def test_call_without_a_result_raises_the_cause(executor: Executor) -> None:
    died = executor.submit(os._exit, 7)
    unpicklable = executor.submit(threading.Lock)
    with pytest.raises(TaskFailed, match=r"exit code 7.*Task 0"):
        died.result(TIMEOUT_SECONDS)
    with pytest.raises(pickle.PicklingError, match="result of the function cannot be pickled"):
        unpicklable.result(TIMEOUT_SECONDS)
    with pytest.raises(TypeError, match="pickle"):
        executor.submit(halve, threading.Lock())


def test_server_rejection_is_raised_by_the_future(server: RunningServer) -> None:
    with open_executor(server, limits={"wall": -1}) as executor:
        refused = executor.submit(halve, 2)
        with pytest.raises(Invalid, match="wall"):
            refused.result(TIMEOUT_SECONDS)


def test_call_that_no_executor_can_run_raises_the_reason(server: RunningServer) -> None:
    executor = open_executor(server, requires={"tags": ["quantum"]})
    try:
        with pytest.raises(Unschedulable, match="tag quantum"):
            executor.submit(halve, 2).result(TIMEOUT_SECONDS)
    finally:
        executor.abort()


def test_module_is_uploaded_from_a_directory_named_accord(
    server: RunningServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "accord").mkdir()
    (tmp_path / "accord" / "my_model.py").write_text("def answer(): return 42")
    monkeypatch.syspath_prepend(tmp_path / "accord")
    with Executor(url=server.url, project=tmp_path / "accord") as executor:
        assert executor.submit(__import__("my_model").answer).result(TIMEOUT_SECONDS) == 42


def test_short_calls_share_tasks_and_a_crash_fails_only_its_own_call(server: RunningServer) -> None:
    def crash_at_250(number: int) -> int:
        return os._exit(7) if number == 250 else number

    with open_executor(server) as executor:
        futures = executor.submit_all((crash_at_250, [n], {}) for n in range(500))
    assert [n for n, future in enumerate(futures) if future.exception()] == [250]
    assert all(future.result() == n for n, future in enumerate(futures) if n != 250)
    assert len({future.task for future in futures}) < 100


def count_calls() -> int:
    os.environ["CALLS"] = str(int(os.environ.get("CALLS", "0")) + 1)
    return int(os.environ["CALLS"])


def test_workers_stay_alive_up_to_max_tasks_per_child(server: RunningServer) -> None:
    with open_executor(server, 1, max_tasks_per_child=2) as executor:
        counts = [executor.submit(count_calls) for _ in range(9)]
    assert {future.result() for future in counts} == {1, 2}


def test_map_with_a_buffersize_takes_arguments_as_results_are_taken(executor: Executor) -> None:
    numbers = iter(range(100))
    results = executor.map(abs, numbers, buffersize=2)
    assert (next(results), next(numbers)) == (0, 3)


def test_argument_that_changes_between_calls_is_sent_again(executor: Executor) -> None:
    data = bytearray(9 << 20)  # too large to be compared whole
    for value in (1, 2):
        data[12345] = value
        assert executor.submit(lambda x: x[12345], data).result(TIMEOUT_SECONDS) == value


def test_each_call_gets_its_own_copy_of_a_bound_object(executor: Executor) -> None:
    append = functools.partial(operator.iadd, [])
    assert list(executor.map(append, ["a"] * 9, timeout=TIMEOUT_SECONDS)) == [["a"]] * 9


def test_exception_that_cannot_be_pickled_keeps_its_message(executor: Executor) -> None:
    def fail() -> None:
        raise ValueError("it went wrong", threading.Lock())

    error = executor.submit(fail).exception(TIMEOUT_SECONDS)
    assert isinstance(error, RemoteError)
    assert "ValueError: ('it went wrong'" in str(error)
    assert "raise ValueError(" in str(error.__cause__)


def test_calls_go_on_in_a_new_batch_if_the_server_has_closed_theirs(
    server: RunningServer, client: Client
) -> None:
    with open_executor(server, name="slept") as executor:
        executor.submit(halve, 2).result(TIMEOUT_SECONDS)
        client.close_batch(next(client.batches(search="slept")).id)
        assert executor.submit(halve, 4).result(TIMEOUT_SECONDS) == 2


@pytest.mark.parametrize("has_later_call", [False, True])
def test_an_executor_outlives_the_deletion_of_its_batch_and_files(
    server, client, monkeypatch, has_later_call
):
    data = os.urandom(300_000)
    given = os.urandom(300_000)
    with open_executor(server, name="tidied", files={"given": given}) as executor:
        executor.submit(len, data).result(TIMEOUT_SECONDS)
        batch = client.close_batch(next(client.batches(search="tidied")).id)
        client.purge_batch(client.wait_batch(batch.id, TIMEOUT_SECONDS).id)
        server.remove_blobs([hashlib.sha256(content).hexdigest() for content in (data, given)])
        monkeypatch.setattr("accord.futures.pickling._RENEW_INTERVAL_SECONDS", 0)
        if has_later_call:
            assert executor.submit(len, data).result(TIMEOUT_SECONDS) == len(data)
    assert executor._dispatcher.error is None


def test_only_the_calls_whose_results_were_deleted_fail(server, client, monkeypatch):
    poll = BatchWatcher.poll

    def delete_then_poll(watcher):
        batch = client.batch(watcher._batch_id)
        if batch.name != "unread":  # the shared executor may still watch an earlier test's calls
            return poll(watcher)
        monkeypatch.undo()
        poll_until(lambda: client.batch(batch.id).total)
        client.purge_batch(client.wait_batch(client.close_batch(batch.id).id, TIMEOUT_SECONDS).id)
        return poll(watcher)

    monkeypatch.setattr(BatchWatcher, "poll", delete_then_poll)
    with open_executor(server, name="unread") as executor:
        with pytest.raises(TaskFailed, match="was deleted"):
            executor.submit(halve, 2).result(TIMEOUT_SECONDS)
        assert executor.submit(halve, 4).result(TIMEOUT_SECONDS) == 2


def test_replicas_of_a_group_agree(server: RunningServer) -> None:
    with open_executor(server, redundancy={"min_quorum": 2, "distinct": "none"}) as executor:
        assert list(executor.map(halve, range(0, 20, 2), chunksize=5)) == list(range(10))


def test_comparator_that_ignores_results_is_refused(server: RunningServer) -> None:
    with pytest.raises(ValueError, match="does not compare the results"):
        open_executor(server, redundancy={"min_quorum": 2, "comparator": "numbers"})

"""Concurrent calls of a grader share a batch, and nothing else."""

from __future__ import annotations

import asyncio
import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from accord.client import Client, Invalid, Unavailable
from accord.grader import Grader, NoVerdict
from accord.grader.verdicts import runner, sharing
from accord.grader.verdicts.runner import TaskRunner
from accord.grader.verl import compute_score
from tests.e2e.grader.test_grader import ASSERTIONS, HALF_RIGHT, RIGHT, ROW
from tests.support.waiting import poll_until

ENDLESS = "import time; time.sleep(99)"
TRUE = {"execute": {"command": ["true"]}}


@pytest.fixture
def _always_share(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sharing, "MIN_CONCURRENT_CALLS", 1)


def run_call(task_runner: TaskRunner, fields: dict[str, Any]) -> Any:
    with task_runner.track_call():
        return task_runner.run("call", [fields])[0]


def find_reply(client: Client, problem: str) -> Any:
    return poll_until(lambda: next(client.list(label=[f"problem:{problem}", "sample:0"]), None), 60)


def test_verls_concurrent_calls_share_batches_and_get_their_own_rewards(server, client):
    def score(reply: str) -> Any:
        return compute_score("code", reply, ASSERTIONS, None, url=server.url, name="shared")

    with ThreadPoolExecutor(24) as pool:
        scores = list(pool.map(score, [RIGHT, HALF_RIGHT, HALF_RIGHT] * 16))

    assert scores == [1, 0, 0] * 16
    batch_ids = [task.batch for task in client.list(label=["grader:shared"]) if task.batch]
    assert len(batch_ids) >= 2 * len(set(batch_ids)) > 0
    assert all(client.wait_batch(batch_id, 30).done for batch_id in set(batch_ids))


def test_a_lone_call_gets_no_batch(server, client):
    assert not client.get(Grader(server.url).grade(ROW, RIGHT).task_id).batch


@pytest.mark.usefixtures("_always_share")
@pytest.mark.parametrize("is_advancing", [False, True])
def test_a_slow_reply_delays_no_other_and_is_cancelled_with_its_call(
    server, client, monkeypatch, is_advancing
):
    monkeypatch.setattr(runner, "_POLL_SECONDS", 2.0)
    monkeypatch.setattr(TaskRunner, "_is_advancing", lambda *_: is_advancing)
    grader = Grader(server.url, limits={"wall": 100})
    name = f"slow-{is_advancing}"

    async def overtake_and_cancel() -> tuple[Any, Any]:
        call = asyncio.create_task(grader.agrade({**ROW, "id": name}, ENDLESS))
        slow = await asyncio.to_thread(find_reply, client, name)
        reward = await grader.agrade(ROW, RIGHT)
        call.cancel()
        return slow, reward

    slow, reward = asyncio.run(overtake_and_cancel())

    assert reward.value == 1
    assert slow.batch
    assert not is_advancing or client.get(reward.task_id).batch == slow.batch
    assert client.wait(slow.id, 30).status == "cancelled"


@pytest.mark.usefixtures("_always_share")
def test_a_call_fails_if_someone_cancels_its_shared_task(server, client):
    with ThreadPoolExecutor() as pool:
        call = pool.submit(Grader(server.url).grade, {**ROW, "id": "stopped"}, ENDLESS)
        client.cancel(find_reply(client, "stopped").id)
        with pytest.raises(NoVerdict, match="Someone has cancelled"):
            call.result(60)


@pytest.mark.usefixtures("_always_share")
def test_only_the_call_whose_task_is_rejected_gets_the_error(server, client, monkeypatch):
    task_runner = TaskRunner(server.url, None)
    added: queue.Queue[object] = queue.Queue()
    all_added = threading.Event()
    add = sharing.SharedBatch.add

    def add_and_tell(*arguments: Any) -> Any:
        added.put(ticket := add(*arguments))
        return ticket

    monkeypatch.setattr(sharing.SharedBatch, "add", add_and_tell)
    monkeypatch.setattr(sharing, "_pause", lambda _: all_added.wait(60))
    good = {**TRUE, "labels": {"beside": "rejected"}}

    with ThreadPoolExecutor() as pool:
        calls = []
        for fields in (good, {**TRUE, "limits": {"wall": -1}}, good):
            calls.append(pool.submit(run_call, task_runner, fields))
            added.get(timeout=60)
        all_added.set()

    assert isinstance(calls[1].exception(), Invalid)
    assert calls[0].result().passed
    assert calls[2].result().passed
    assert client.get(calls[0].result().task_id).batch
    assert client.count(label=["beside:rejected"]) == 2


@pytest.mark.usefixtures("_always_share")
@pytest.mark.parametrize("method", ["create_batch", "extend_batch", "finished_results"])
def test_a_call_goes_on_by_itself_if_a_shared_request_fails(server, monkeypatch, method):
    def fail(*_: object, **__: object) -> None:
        raise Unavailable("The server is restarting.")

    monkeypatch.setattr(Client, method, fail)
    assert run_call(TaskRunner(server.url, None), TRUE).passed


@pytest.mark.usefixtures("_always_share")
def test_a_task_whose_call_leaves_during_the_request_is_cancelled(server, client, monkeypatch):
    is_sending, has_left = threading.Event(), threading.Event()
    extend = Client.extend_batch

    def extend_later(*arguments: Any, **options: Any) -> Any:
        is_sending.set()
        has_left.wait(60)
        return extend(*arguments, **options)

    monkeypatch.setattr(Client, "extend_batch", extend_later)
    evictable: queue.Queue[str] = queue.Queue()
    batches = sharing.BatchSharing(Client(server.url), 60, evictable.put)

    with batches.offer({"execute": {"command": ["sleep", "99"]}}) as ticket:
        assert ticket
        is_sending.wait(60)
        assert ticket.batch.leave(ticket) == ""
        has_left.set()
        ticket.batch.release()

    assert client.wait_batch(evictable.get(timeout=60), 30).counts["cancelled"] == 1


@pytest.mark.usefixtures("_always_share")
def test_a_batch_is_evictable_only_after_its_calls_have_read_their_tasks(
    server, client, monkeypatch
):
    monkeypatch.setattr(sharing, "_WAIT_SECONDS", 60.0)  # so only a finished task ends the request
    evictable: queue.Queue[str] = queue.Queue()
    batches = sharing.BatchSharing(Client(server.url), 60, evictable.put)

    with batches.offer(TRUE) as ticket:
        assert ticket
        assert ticket.ended.wait(30)
    assert ticket.result
    batch = client.wait_batch(client.get(ticket.result["id"]).batch, 30)

    assert evictable.empty()
    ticket.batch.release()
    assert evictable.get(timeout=60) == batch.id

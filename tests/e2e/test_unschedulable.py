"""Whoever waits for a task that no executor can run gets the reason instead."""

import pytest

from accord.client import Client, Unschedulable, spec
from tests.support.command_line import accord

TASK = spec(execute="true", requires={"tags": ["quantum"]})
REASON = "No executor has tag quantum"


def test_waiting_for_a_task_raises_and_leaves_it_queued(server):
    with Client(server.url) as client:
        with pytest.raises(Unschedulable, match=REASON) as raised:
            client.run(execute="true", requires={"tags": ["quantum"]}, timeout=20)
        task_id = raised.value.document["id"]
        with pytest.raises(Unschedulable, match=REASON):
            client.wait(task_id)
        with pytest.raises(Unschedulable, match=REASON):
            list(client.events(task_id))
        with pytest.raises(AssertionError, match=REASON):
            server.wait_done(task_id)
        assert client.get(task_id).status == "pending"
        client.cancel(task_id)


def test_waiting_for_a_batch_raises(server):
    with Client(server.url) as client:
        batch = client.create_batch(tasks=[TASK])
        with pytest.raises(Unschedulable, match=REASON):
            client.wait_batch(batch.id, 20)
        with pytest.raises(Unschedulable, match=REASON):
            list(client.batch_events(batch.id))
        client.cancel_batch(batch.id)
        assert client.wait_batch(batch.id).status == "cancelled"


def test_run_prints_the_reason_and_cancels_its_task(server):
    options = ("-l", "bash", "--set", 'requires.tags=["quantum"]')
    result = accord(server, "run", "-", *options, stdin=b"true")
    assert result.returncode == 69
    assert REASON in result.stderr.decode()
    task_id = result.stderr.decode().partition("Task ")[2].split()[0]
    assert server.wait_done(task_id)["status"] == "cancelled"

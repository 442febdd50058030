"""A sweep creates every task exactly once, although its work generator is killed repeatedly."""

from __future__ import annotations

import random  # noqa: TID251  # seeded, and the seed is printed
import secrets  # noqa: TID251  # makes the seed
from functools import partial

from accord.client import Client
from tests.support.running_server import RunningServer
from tests.support.waiting import poll_until

TASK_COUNT = 150
KILL_COUNT = 3


def test_a_sweep_survives_kills_of_the_judicator_at_random(server: RunningServer) -> None:
    seed = secrets.randbits(32)
    print(f"seed {seed}")  # noqa: T201 - so that a failure can be repeated
    rng = random.Random(seed)

    with Client(server.url) as client:
        before = {task.id for task in client.list()}
        batch = client.create_batch(
            template={"execute": {"command": ["/bin/echo", "{n}"]}},
            parameters={"n": {"range": [0, TASK_COUNT]}},
            reduce={"execute": {"command": "wc -l < data/results.jsonl"}},
            cushion=10,
        )

        for kill in range(KILL_COUNT):
            target = rng.randrange(
                kill * TASK_COUNT // KILL_COUNT, (kill + 1) * TASK_COUNT // KILL_COUNT
            )
            poll_until(partial(has_done, client, batch.id, target), 60)
            old_pid = server.kill("judicator")
            server.wait_replaced("judicator", old_pid)
            server.wait_healthy()

        batch = client.wait_batch(batch.id, 90)
        results = list(client.batch_results(batch.id))
        assert batch.counts == {"success": TASK_COUNT}
        assert [(line["index"], line["parameters"], line["stdout"]) for line in results] == [
            (n, {"n": n}, f"{n}\n") for n in range(TASK_COUNT)
        ]

        created = {task.id for task in client.list()} - before
        assert len(created) == TASK_COUNT + 1  # the reduce task, once
        assert client.get(str(batch.reduce_task)).stdout == f"{TASK_COUNT}\n"


def has_done(client: Client, batch_id: str, count: int) -> bool:
    """Return whether at least ``count`` tasks of the batch have succeeded."""
    return client.batch(batch_id).counts.get("success", 0) >= count

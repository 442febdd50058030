"""One user cannot fill the disk, and the server keeps working while it is full."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
import requests

from accord.client import Client, Requirements, StorageFull
from tests.support.requirements import require, skip_missing_dependency
from tests.support.running_server import RunningServer, clean_env
from tests.support.waiting import poll_until

MIB = 1 << 20
UNSATISFIABLE: Requirements = {"tags": ["no-such-machine"]}
"""Requirements that no executor meets, so the task stays pending."""


def accord(*argv: str | Path, **env: str) -> str:
    """What a command prints."""
    command = [sys.executable, "-m", "accord", *map(str, argv)]
    return subprocess.run(
        command, capture_output=True, text=True, timeout=100, env=clean_env(**env), check=True
    ).stdout.strip()


@contextmanager
def serving(data: Path, **env: str) -> Iterator[RunningServer]:
    """Run a server with these settings."""
    running = RunningServer(data, **env)
    running.start()
    try:
        yield running
    finally:
        running.stop()


def fill_storage(client: Client, size: int) -> list[str]:
    """Submit pending tasks with inputs of ``size`` bytes until storage is full. Return their ids."""
    ids: list[str] = []
    while True:
        try:
            task = client.submit(
                "cat", language="bash", stdin=os.urandom(size), requires=UNSATISFIABLE
            )
        except StorageFull:
            return ids
        ids.append(task.id)


def can_run_task(client: Client) -> bool:
    """Whether a small task is taken and succeeds."""
    return client.run("echo 1", language="bash").status == "success"


def is_accepted(client: Client) -> bool:
    try:
        return can_run_task(client)
    except StorageFull:
        return False


def test_full_quota_blocks_only_its_user_and_purging_frees_it(tmp_path):
    data = tmp_path / "data"
    data.mkdir()
    ada, bob = (accord("token", "create", "--user", u, "--data", data) for u in ("ada", "bob"))
    limits = {"ACCORD_GATEWAY_TOKENS": "true", "ACCORD_JUDICATOR_USER_STORAGE": str(8 * MIB)}

    with serving(data, **limits) as server:
        env = {"ACCORD_URL": server.url, "ACCORD_TOKEN": ada}
        with Client(server.url, ada) as client, Client(server.url, bob) as other:
            ids = fill_storage(client, 3 * MIB)
            assert len(ids) == 2
            assert can_run_task(other)
            assert "6 MiB" in accord("user", "storage", **env)

            for task_id in ids:
                client.cancel(task_id)
            assert accord("delete", "--done", **env) == "2 tasks and 0 batches deleted"
            poll_until(
                lambda: client.storage()["items"][0]["used"] == 0,
                90.0,
                description="the files are gone",
            )
            assert can_run_task(client)


def fill_disk(file: Path) -> None:
    """Write until the disk takes nothing more."""
    with file.open("wb", buffering=0) as written, suppress(OSError):
        while written.write(b"x" * 4096):
            pass
    assert shutil.disk_usage(file.parent).free == 0


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 200 MiB."""
    mount_point = tmp_path / "small"
    mount_point.mkdir()
    require("mounts")
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=200m", "accord-test", mount_point], check=False
    )
    if mounted.returncode:
        skip_missing_dependency("no file system can be mounted here")
    yield mount_point
    subprocess.run(["umount", "--lazy", mount_point], check=True)


def test_tasks_finish_and_can_be_cancelled_and_purged_on_a_full_disk(small_disk):
    # nobody has a limit of their own here, so that the reserve is what is left
    with (
        serving(small_disk / "data", ACCORD_JUDICATOR_USER_STORAGE=str(1 << 40)) as server,
        Client(server.url) as client,
    ):
        running = client.submit("sleep 5; head -c 1000000 /dev/zero", language="bash")
        ids = fill_storage(client, 20 * MIB)
        assert client.wait(running.id).status == "success"
        fill_disk(small_disk / "of another program")
        for name in ("tasks", "batches", "courses", "problems", "executors", "dead-letters"):
            # the first request of a route needs room for its counters
            assert requests.get(f"{server.url}/api/v1/{name}", timeout=60).ok
        poll_until(lambda: client.health()["status"] == "degraded", description="it is noticed")
        assert requests.get(f"{server.url}/api/v1/live", timeout=60).ok
        assert requests.get(f"{server.url}/api/v1/ready", timeout=60).status_code == 503
        for task_id in ids:
            assert client.cancel(task_id).status == "cancelled"
        for task_id in ids:
            client.purge(task_id)
        poll_until(lambda: is_accepted(client), 90.0, description="new tasks are accepted again")


def test_large_outputs_leave_room_to_cancel_and_purge(small_disk):
    task = {"execute": {"command": "head -c 15M /dev/urandom"}, "limits": {"output": 16 * MIB}}
    with (
        serving(small_disk / "data", ACCORD_JUDICATOR_USER_STORAGE=str(1 << 40)) as server,
        Client(server.url) as client,
    ):
        batches = f"{server.url}/api/v1/batches"
        batch = requests.post(batches, json={"tasks": [task] * 30}, timeout=60).json()["id"]
        poll_until(lambda: shutil.disk_usage(small_disk).free < 40 * MIB, 60.0, "the disk fills")
        assert requests.delete(f"{batches}/{batch}", timeout=60).ok
        assert requests.get(f"{batches}/{batch}?wait=50", timeout=60).json()["done"]
        client.purge_batch(batch)
        poll_until(lambda: is_accepted(client), 60.0, "tasks run again")
        # These fit only in the space of the purged outputs, which a shortage frees early.
        batch = client.create_batch(tasks=[task] * 5).id
        client.wait_batch(batch)
        assert [result["status"] for result in client.batch_results(batch)] == ["success"] * 5


def test_a_disk_without_inodes_is_full(small_disk):
    with serving(small_disk / "data") as server, Client(server.url) as client:
        done = client.run("echo 1", language="bash")
        stats = os.statvfs(small_disk)
        options = f"remount,nr_inodes={stats.f_files - stats.f_ffree + 5}"
        subprocess.run(["mount", "-o", options, small_disk], check=True)
        with pytest.raises(StorageFull):
            client.submit("cat", language="bash", stdin=os.urandom(MIB))
        client.purge(done.id)
        subprocess.run(["mount", "-o", "remount,nr_inodes=9000", small_disk], check=True)
        poll_until(lambda: is_accepted(client), 60.0, "tasks run again")

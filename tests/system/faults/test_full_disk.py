"""One user cannot fill the disk, and while it is full the platform goes on."""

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

from accord.client import Client, StorageFull
from tests.support.absent import absent
from tests.support.platforms import RunningPlatform, clean_env
from tests.support.waiting import until

MIB = 1 << 20
NOWHERE = {"tags": ["no-such-machine"]}
"""What no executor has, so that a task waits."""


def accord(*argv: str | Path, **env: str) -> str:
    """What a command prints."""
    command = [sys.executable, "-m", "accord", *map(str, argv)]
    return subprocess.run(
        command, capture_output=True, text=True, timeout=100, env=clean_env(**env), check=True
    ).stdout.strip()


@contextmanager
def serving(data: Path, **env: str) -> Iterator[RunningPlatform]:
    """A platform with these settings."""
    running = RunningPlatform(data, **env)
    running.start()
    try:
        yield running
    finally:
        running.stop()


def fill(client: Client, size: int) -> list[str]:
    """Submit tasks that wait, with inputs of that size, until there is no room for more; their ids."""
    ids: list[str] = []
    while True:
        try:
            task = client.submit("cat", language="bash", stdin=os.urandom(size), requires=NOWHERE)
        except StorageFull:
            return ids
        ids.append(task.id)


def works(client: Client) -> bool:
    """Whether a small task is taken and succeeds."""
    return client.run("echo 1", language="bash").status == "success"


def test_who_has_filled_the_own_storage_keeps_nobody_else_and_purges_to_go_on(tmp_path):
    data = tmp_path / "data"
    ada, bob = (accord("token", "create", "--user", u, "--data", data) for u in ("ada", "bob"))
    limits = {"ACCORD_GATEWAY_TOKENS": "true", "ACCORD_JUDICATOR_USER_STORAGE": str(8 * MIB)}
    with serving(data, **limits) as platform:
        env = {"ACCORD_URL": platform.url, "ACCORD_TOKEN": ada}
        with Client(platform.url, ada) as client, Client(platform.url, bob) as other:
            ids = fill(client, 3 * MIB)
            assert len(ids) == 2
            assert works(other)
            assert "6 MiB" in accord("storage", **env)
            for id_ in ids:
                client.cancel(id_)
            assert accord("purge", "--done", **env) == "2 tasks and 0 batches deleted"
            until(
                lambda: client.storage()["items"][0]["used"] == 0, 90.0, what="the files are gone"
            )
            assert works(client)


def fill_up(file: Path) -> None:
    """Write until the disk takes nothing more."""
    with file.open("wb", buffering=0) as written, suppress(OSError):
        while written.write(b"x" * 4096):
            pass
    assert shutil.disk_usage(file.parent).free == 0


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 200 MiB."""
    place = tmp_path / "small"
    place.mkdir()
    if os.geteuid() != 0:
        pytest.skip("only root can mount a small file system")
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=200m", "accord-test", place], check=False
    )
    if mounted.returncode:
        absent("no file system can be mounted here")
    yield place
    subprocess.run(["umount", "--lazy", place], check=True)


def test_on_a_full_disk_tasks_end_and_are_cancelled_and_purged_until_there_is_room(small_disk):
    # nobody has a limit of their own here, so that the reserve is what is left
    with (
        serving(small_disk / "data", ACCORD_JUDICATOR_USER_STORAGE=str(1 << 40)) as platform,
        Client(platform.url) as client,
    ):
        running = client.submit("sleep 5; head -c 1000000 /dev/zero", language="bash")
        ids = fill(client, 20 * MIB)
        assert client.wait(running.id).status == "success"
        fill_up(small_disk / "of another program")
        for name in ("tasks", "batches", "courses", "problems", "executors", "dead"):
            # the first request of a route needs room for its counters
            assert requests.get(f"{platform.url}/api/v1/{name}", timeout=60).ok
        assert client.health()["status"] == "ok"
        for id_ in ids:
            assert client.cancel(id_).status == "cancelled"
        for id_ in ids:
            client.purge(id_)

        def accepted() -> bool:
            try:
                return works(client)
            except StorageFull:
                return False

        until(accepted, 90.0, what="new tasks are accepted again")

"""An idle leader on an old store ÷ on an empty one: ``python -m benchmarks.old_store [--tasks N]``.

The old store has a million finished tasks, and a blob for every five of them. Its backup is restored
into SQLite and into MongoDB. Each then runs beside an empty store of the same kind. This takes about an hour.
"""

from __future__ import annotations

import argparse
import hashlib
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
from msgspec.structs import replace

from accord import config
from accord.boot.data_dir import DataLayout
from accord.client import Client
from accord.core.model.ids import Digest, TaskId
from accord.core.model.result import Content
from accord.core.model.user import LOCAL_USER, MIN_CHARGED_FILE_BYTES
from accord.ports.store import Writes
from accord.stores.factory import find_local_blob, open_storage
from accord.system.clock import SystemIds
from benchmarks.capacity import start_cluster
from benchmarks.server import describe_ratio, read_service_cpu_seconds, start_server

TASKS = 1_000_000
TASKS_PER_BLOB = 5
BLOBS_PER_COMMIT = 200
ROUNDS = 3
ROUND_SECONDS = 60
TIMEOUT_SECONDS = 3600


@contextmanager
def print_duration(step: str) -> Iterator[None]:
    started = time.monotonic()
    yield
    print(f"{step}: {time.monotonic() - started:.0f} s", flush=True)


def run_admin(command: str, backup: Path, data: Path) -> None:
    with print_duration(command):
        argv = [sys.executable, "-m", "accord", "admin", command, str(backup), "--data", str(data)]
        subprocess.run(argv, check=True)


def write_blob(data: Path, content: bytes) -> Content:
    """Write a blob's files as the blob store does, but without waiting for the disk."""
    digest = Digest(hashlib.sha256(content).hexdigest())
    path = find_local_blob(data, digest)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    path.with_suffix(f".{LOCAL_USER}").touch()
    return Content(digest=digest, size=len(content))


def fill_store(data: Path, blob_count: int) -> None:
    """Run one task, and store copies of it with other inputs."""
    with start_server(data=str(data)) as url, Client(url) as client:
        task_id = TaskId(client.run(execute="true").id)
    ids = SystemIds()
    with open_storage(config.load(None, {}, {"data": str(data)})) as (store, _):
        model = store.get([task_id])[task_id]
        token = store.read_fence().token
        for first in range(0, blob_count, BLOBS_PER_COMMIT):
            tasks = []
            for number in range(first, min(first + BLOBS_PER_COMMIT, blob_count)):
                step = replace(model.spec.execute, stdin=write_blob(data, b"%d" % number))
                task = replace(model, spec=replace(model.spec, execute=step), key=None)
                tasks += [
                    replace(task, id=ids.new_task_id(store.now())) for _ in range(TASKS_PER_BLOB)
                ]
            store.commit(token, Writes(added=tasks))


def read_resident_mib(data: Path) -> float:
    identity = DataLayout(data).pid_file("judicator").read_if_alive()
    assert identity
    return psutil.Process(identity.pid).memory_info().rss / (1 << 20)


def compare(url: str, old: Path, empty: Path, blob_count: int) -> None:
    """Print the two leaders' idle cost. Then delete the tasks of one blob, and time its release."""
    with Client(url) as client:
        client.tolerate_outages(TIMEOUT_SECONDS)

        def wait_for_charge(count: int) -> None:
            while (
                sum(item["files"] for item in client.storage()["items"])
                != count * MIN_CHARGED_FILE_BYTES
            ):
                time.sleep(1)

        with print_duration("first scan"):
            wait_for_charge(blob_count)
        rounds = []
        for _ in range(ROUNDS):
            before = [read_service_cpu_seconds(data, "judicator") for data in (old, empty)]
            time.sleep(ROUND_SECONDS)
            after = [read_service_cpu_seconds(data, "judicator") for data in (old, empty)]
            rounds.append(
                [1000 * (a - b) / ROUND_SECONDS for a, b in zip(after, before, strict=True)]
            )
        print(f"idle CPU time: {describe_ratio(rounds, 'ms per second')}")
        old_mib, empty_mib = read_resident_mib(old), read_resident_mib(empty)
        print(f"memory: {old_mib:.0f} MiB against {empty_mib:.0f}, ratio {old_mib / empty_mib:.2f}")
        with print_duration("from deleting a blob's tasks to the freed quota"):
            for task in list(client.list(limit=TASKS_PER_BLOB)):
                client.purge(task.id)
            wait_for_charge(blob_count - 1)


def compare_on_sqlite(root: Path, backup: Path, blob_count: int) -> None:
    old, empty = root / "old-server", root / "empty-server"
    run_admin("restore", backup, old)
    # The first scan fills SQLite's page cache, so compare again after a restart.
    for count in (blob_count, blob_count - 1):
        with start_server(data=str(old)) as url, start_server(data=str(empty)):
            compare(url, old, empty, count)


def compare_on_mongodb(root: Path, backup: Path, blob_count: int) -> None:
    directories = root / "old-cluster", root / "empty-cluster"
    for directory in directories:
        directory.mkdir()
        (directory / "settings.toml").touch()
    with start_cluster(directories[0], 1) as old:
        data = old.data_directories[0]
        run_admin("restore", backup, data)
        with start_cluster(directories[1], 1) as empty:
            compare(old.url, data, empty.data_directories[0], blob_count)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--tasks", type=int, default=TASKS)
    blob_count = parser.parse_args().tasks // TASKS_PER_BLOB
    with tempfile.TemporaryDirectory() as name:
        root = Path(name)
        backup = root / "backup.tar.gz"
        with print_duration("filling"):
            fill_store(root / "source", blob_count)
        run_admin("backup", backup, root / "source")
        print("SQLite")
        compare_on_sqlite(root, backup, blob_count)
        print("MongoDB")
        compare_on_mongodb(root, backup, blob_count)


if __name__ == "__main__":
    main()

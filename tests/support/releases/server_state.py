"""A data directory and a backup that a real server wrote, and what its API said about them.

The keys in them were made for the recording, and protect nothing.
"""

from __future__ import annotations

import csv
import hashlib
import json
import tarfile
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any

from accord.client import Client
from accord.clock import SystemClock
from accord.core.model.ids import TokenId, UserName
from accord.core.model.user import Role, Token, User, hash_token
from accord.stores.sqlite.store import SqliteStore
from tests.support.command_line import run_accord
from tests.support.running_server import RunningServer

DATA_FILE_NAME = "data.tar.xz"
BACKUP_FILE_NAME = "backup.tar.gz"
FACTS_FILE_NAME = "state.json"
TOKEN = "recorded-token-of-grace"
PENDING_TAG = "after-upgrade"
"""One task waits for an executor with this tag."""
_CENTURY_SECONDS = 100 * 365 * 86400
SETTINGS = {
    "ACCORD_POLICY_DELETE_DELAY": str(_CENTURY_SECONDS),
    "ACCORD_POLICY_UNSENDABLE_AFTER": str(_CENTURY_SECONDS),
    "ACCORD_EXECUTOR_NAME": "recorder",
}
"""Environment variables for every server on the recording, which must not expire."""
_OMITTED_DIRS = ("logs", "run")
"""They hold paths and process IDs of the recording machine."""


def describe(url: str, subjects: dict[str, Any]) -> dict[str, Any]:
    """Return what users can read of the recorded tasks, batch and course, without text for people."""
    with Client(url) as admin, Client(url, token=TOKEN) as student:
        tasks = [admin.get(task_id) for task_id in subjects["finished"]]
        submission = student.get(subjects["submission"])
        return {
            "tasks": [[t.status, t.verdict, t.exit_code, t.stdout, t.labels] for t in tasks],
            "file": hashlib.sha256(admin.file(tasks[0].id, "outputs/big.txt")).hexdigest(),
            "batch": [result["stdout"] for result in admin.batch_results(subjects["batch"])],
            "submission": [submission.user, submission.verdict, submission.score],
            "scores": list(csv.DictReader(admin.course_scores_csv("algorithms").splitlines())),
            "key": admin.cluster_key(),
        }


def record(directory: Path) -> None:
    with tempfile.TemporaryDirectory() as temp_dir:
        server = RunningServer(Path(temp_dir, "data"), **SETTINGS)
        server.start()
        try:
            with Client(server.url) as client:
                subjects = _populate(client, server.data)
            facts = {"subjects": subjects, "description": describe(server.url, subjects)}
        finally:
            server.stop()
        backup = str(directory / BACKUP_FILE_NAME)
        run_accord(None, "backup", backup, "--data", str(server.data)).check_returncode()
        with tarfile.open(directory / DATA_FILE_NAME, "w:xz") as archive:
            for path in sorted(server.data.iterdir()):
                if path.name not in _OMITTED_DIRS:
                    archive.add(path, path.name)
    (directory / FACTS_FILE_NAME).write_text(json.dumps(facts, indent=2) + "\n")


def _populate(client: Client, data: Path) -> dict[str, Any]:
    finished = [
        client.run("seq 20000 > big.txt", language="bash", outputs=["big.txt"], labels={"a": "b"}),
        client.run("echo partial; exit 3", language="bash"),
        client.run("echo 41", language="bash", cases=[{"stdin": "", "expected": "42\n"}]),
    ]
    batch = client.create_batch(tasks=[{"execute": {"command": f"echo {n}"}} for n in range(3)])
    client.wait_batch(batch.id)
    client.add_students("algorithms", ["grace"])  # that token expires, so she gets another
    _store_token(data)
    cases = [{"stdin": f"{n}\n", "expected": f"{2 * n}\n"} for n in (2, 3)]
    problem = {"groups": [{"cases": cases}], "audience": {"courses": ["algorithms"]}}
    client.put_problem("double", problem)
    with Client(client.url, token=TOKEN) as grace:
        submission = grace.wait(grace.submit_to("double", "echo 4", language="bash").id)
    pending = client.submit("echo resumed", language="bash", requires={"tags": [PENDING_TAG]})
    return {
        "finished": [task.id for task in finished],
        "batch": batch.id,
        "submission": submission.id,
        "pending": pending.id,
    }


def _store_token(data: Path) -> None:
    """Give Grace ``TOKEN``. Unlike a random one, it cannot be mistaken for a leaked secret."""
    user, digest = User(name=UserName("grace"), created=0.0), hash_token(TOKEN)
    token = Token(id=TokenId("t"), user=user.name, role=Role.SUBMITTER, hash=digest, created=0.0)
    with closing(SqliteStore(data / "store" / "accord.db", SystemClock())) as store:
        store.put_token(token, user)

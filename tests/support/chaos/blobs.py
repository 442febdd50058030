"""Damages a stored blob, and checks that it is neither served nor judged.

``python -m tests.support.chaos.blobs CONFIG DIGEST`` does the damage. It must run in the node's network.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import sys
from collections.abc import Callable
from pathlib import Path

from accord.client import AccordClientError, Client
from accord.config import Settings, load
from accord.stores.factory import mongo_client, store_path
from accord.stores.mongodb.database import DATABASE_NAME
from accord.system.clock import SystemIds, poll_until
from tests.support.chaos.invariants import Violation

_TIMEOUT_SECONDS = 120.0
_LINES = 40_000
_DAMAGE = b"????"


def check_damaged_input(client: Client, damage: Callable[[str], None]) -> None:
    """Damage the input of a task, and repair it by another upload. Raises Violation or TimeoutError.

    ``damage`` is called with the blob's digest.
    """
    content = f"{SystemIds().random_string()}\n".encode() * _LINES
    digest = hashlib.sha256(content).hexdigest()
    reference = client.upload(io.BytesIO(content))

    # The dependency keeps executors from fetching the input before it is damaged.
    gate = client.submit(execute="sleep 600", limits={"wall": 600})
    task = client.submit(
        execute="sha256sum",
        stdin=reference,
        expected=f"{digest}  -\n",
        after=[{"id": gate.id, "on": "end"}],
        priority=1,
    )

    damage(digest)
    client.cancel(gate.id)
    with contextlib.suppress(AccordClientError):
        if client.file(task.id, "stdin") != content:
            raise Violation(f"corrupt: the damaged input of {task.id} was served as good")

    poll_until(
        lambda: any(replica["outcome"] for replica in client.get(task.id).raw["replicas"]),
        _TIMEOUT_SECONDS,
        f"{task.id} is attempted",
    )

    client.upload(io.BytesIO(content))
    if (task := client.wait(task.id, _TIMEOUT_SECONDS)).verdict != "ok":
        raise Violation(
            f"wrong verdict: {task.id} ended as {task.status} after its input was repaired"
        )


def damage_blob(settings: Settings, digest: str) -> None:
    """Overwrite the first bytes of a blob, behind the store's back."""
    if not settings.node.role:
        (path,) = store_path(settings).parent.glob(f"blobs/*/*/{digest}")
        with path.open("r+b") as file:
            file.write(_DAMAGE)
        return
    with mongo_client(settings) as client:
        chunks, first = client[DATABASE_NAME]["blobs.chunks"], {"files_id": digest, "n": 0}
        (chunk,) = chunks.find(first)
        chunks.update_one(first, {"$set": {"data": _DAMAGE + chunk["data"][len(_DAMAGE) :]}})


if __name__ == "__main__":
    damage_blob(load(Path(sys.argv[1]), {}, {}), sys.argv[2])

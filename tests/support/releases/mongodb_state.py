"""The collections and indexes that a cluster's store wrote to a real MongoDB, and what it read from them.

They hold the recorded backup, and what a backup lacks: a running task with its output, and a dead letter.
"""

from __future__ import annotations

import hashlib
import json
import lzma
from contextlib import closing
from pathlib import Path
from typing import Any

from bson import json_util

from accord.clock import SystemClock
from accord.core.lifecycle.batch import BatchQuery
from accord.core.lifecycle.status import Status, TaskQuery
from accord.core.model.ids import ExecutorName, ProblemName, RegistrationId, UserName
from accord.core.model.replica import Phase
from accord.core.model.user import hash_token
from accord.ports.blobs import BlobStore
from accord.ports.store import Chunk, ReplicaProgress, ScoresQuery, Store
from accord.stores.backup import restore_backup
from accord.stores.mongodb.blobs import GridFsBlobStore
from accord.stores.mongodb.client import Client
from accord.stores.mongodb.store import MongoStore
from tests.support import mongodb_server, samples
from tests.support.releases import server_state
from tests.support.releases.messages import to_json

FILE_NAME = "mongodb.json.xz"
DATABASE = "release"
RUNNING_TASK = samples.task(
    1, key="once", replicas=(samples.running("e1"),), transition_time=samples.START_TIME
)
_LIMIT = 100
"""More than there is of anything."""


def describe(store: Store, blobs: BlobStore) -> Any:
    """Return, as JSON, the answers that come from each collection and from each field that is indexed."""
    summaries = store.search(TaskQuery(limit=_LIMIT))
    batches = store.search_batches(BatchQuery(limit=_LIMIT))
    queries = (
        TaskQuery(user=UserName("grace")),
        TaskQuery(status=(Status.SUCCESS,)),
        TaskQuery(labels={"a": "b"}),
        TaskQuery(batch=batches[0][0].id, slowest_first=True),
    )
    answers = {
        "summaries": summaries,
        "tasks": store.get([summary.id for summary in summaries.items]),
        "searches": [[item.id for item in store.search(query).items] for query in queries],
        "counts": store.counts(),
        "usage": [store.usage_by_user(), blobs.usage_by_user()],
        "queues": store.queues(),
        "due": [task.id for task in store.due_tasks(samples.START_TIME, _LIMIT)],
        "held": [task.id for task in store.tasks_held_by(ExecutorName("e1"))],
        "dead letters": store.dead_letters(None, _LIMIT),
        "attempts": store.attempts(ScoresQuery(problems=(ProblemName("double"),))),
        "batches": batches,
        "progress": store.get_progress(RUNNING_TASK.id),
        "output": store.output(RUNNING_TASK.id, 0, "stdout", 0, _LIMIT),
        "executors": [store.executors(), store.reliability(), store.credit()],
        "accounts": [store.users(), store.tokens()],
        "token": store.token_by_hash(hash_token(server_state.TOKEN)),
        "values": store.scan_prefix(""),
        "referenced blobs": sorted(set(store.referenced_blob_digests())),
        "blobs": {
            digest: [hashlib.sha256(b"".join(blobs.read(digest))).hexdigest(), blobs.users(digest)]
            for digest in blobs.digests()
        },
    }
    return json.loads(json.dumps(to_json(answers)))


def record(directory: Path) -> None:
    """Record after ``server_state``, whose backup this reads."""
    with mongodb_server.replica_set(members=1) as servers:
        client, clock = servers.client, SystemClock()
        blobs = GridFsBlobStore(client, clock, DATABASE)
        with closing(MongoStore(client, clock, database=DATABASE, restoring=True)) as store:
            restore_backup(directory / server_state.BACKUP_FILE_NAME, store, blobs)
            _add_unfinished_work(store)
        with closing(MongoStore(client, clock, database=DATABASE)) as store:
            description = describe(store, blobs)
        collections = {
            name: {
                "indexes": list(client[DATABASE][name].list_indexes()),
                "documents": list(client[DATABASE][name].find()),
            }
            for name in sorted(client[DATABASE].list_collection_names())
        }
    # The canonical form keeps BSON's types.
    text = json_util.dumps(collections, json_options=json_util.CANONICAL_JSON_OPTIONS)
    recording = {"collections": json.loads(text), "description": description}
    (directory / FILE_NAME).write_bytes(lzma.compress(json.dumps(recording).encode()))


def _add_unfinished_work(store: Store) -> None:
    task = RUNNING_TASK.id
    store.add([RUNNING_TASK, samples.failed(2)])
    registration = RegistrationId("s1")
    store.put_progress(
        [ReplicaProgress(task=task, number=0, registration=registration, phase=Phase.COMPILING)]
    )
    store.append_output([Chunk(task=task, number=0, stream="stdout", offset=0, data=b"so far")])


def load(directory: Path, client: Client) -> Any:
    """Fill the empty ``DATABASE`` with a recording, and return the recorded ``describe``."""
    recording = json.loads(lzma.decompress((directory / FILE_NAME).read_bytes()))
    for name, collection in json_util.loads(json.dumps(recording["collections"])).items():
        client[DATABASE].command("createIndexes", name, indexes=collection["indexes"])
        if collection["documents"]:
            client[DATABASE][name].insert_many(collection["documents"])
    return recording["description"]

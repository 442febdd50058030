"""The current store continues from the MongoDB collections of every recorded release."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from accord.clock import SystemClock
from accord.core.lifecycle.batch import BatchQuery
from accord.stores.mongodb.blobs import GridFsBlobStore
from accord.stores.mongodb.schema import COLLECTIONS
from accord.stores.mongodb.store import MongoStore
from tests.support.releases import RELEASES, find_changes, mongodb_state
from tests.support.releases.mongodb_state import DATABASE, RUNNING_TASK
from tests.support.samples import task_id


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_recorded_collections_are_read_and_continued(replica_set, release):
    client, clock = replica_set.client, SystemClock()
    client.drop_database(DATABASE)
    recorded = mongodb_state.load(release, client)
    with closing(MongoStore(client, clock, database=DATABASE)) as store:
        current = mongodb_state.describe(store, GridFsBlobStore(client, clock, DATABASE))
        assert find_changes(recorded, current) == []

        for name, indexes in COLLECTIONS.items():
            existing = client[DATABASE][name].index_information()
            for index in (index.document for index in indexes):
                keys = existing.get(index["name"], {}).get("key")
                assert keys == list(index["key"].items()), "A new index needs a migration."

        (same_key,) = store.add([replace(RUNNING_TASK, id=task_id(3))])
        assert same_key.id == RUNNING_TASK.id
        (pending,) = store.claimable_tasks(list(store.queues()), 10)
        assert store.apply([pending]) == [True]
        assert not any(store.recount(batch.id) for batch, _ in store.search_batches(BatchQuery()))

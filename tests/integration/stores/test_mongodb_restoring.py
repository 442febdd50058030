"""While a backup is restored, judicators stay away, and of two restores one goes on."""

import pytest

from accord.clock import SystemClock
from accord.core.model.errors import Unavailable
from accord.stores.mongodb.backup import RestoreMark
from accord.stores.mongodb.store import MongoStore

DATABASE = "restoring"


def test_a_restore_that_is_begun_again_takes_over_from_the_first(replica_set):
    first, second = (RestoreMark(replica_set.client, DATABASE) for _ in range(2))
    first.begin()
    first.check()
    second.begin()
    with pytest.raises(Unavailable, match="goes on alone"):
        first.check()
    first.end()  # it ends late, and must not call the judicators in
    with pytest.raises(Unavailable, match="is being restored"):
        MongoStore(replica_set.client, SystemClock(), database=DATABASE)
    second.check()
    second.end()
    MongoStore(replica_set.client, SystemClock(), database=DATABASE).close()

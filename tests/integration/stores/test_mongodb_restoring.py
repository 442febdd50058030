"""Judicators cannot start during a restore, and only the later of two restores continues."""

import pytest

from accord.clock import SystemClock
from accord.core.model.errors import Unavailable
from accord.stores.mongodb.backup import RestoreMarker
from accord.stores.mongodb.store import MongoStore

DATABASE = "restoring"


def test_second_restore_takes_over_from_the_first(replica_set):
    first, second = (RestoreMarker(replica_set.client, DATABASE) for _ in range(2))
    first.acquire()
    first.check_ownership()
    second.acquire()
    with pytest.raises(Unavailable, match="taken over"):
        first.check_ownership()
    first.release()  # ending late must not let judicators start
    with pytest.raises(Unavailable, match="is being restored"):
        MongoStore(replica_set.client, SystemClock(), database=DATABASE)
    second.check_ownership()
    second.release()
    MongoStore(replica_set.client, SystemClock(), database=DATABASE).close()
